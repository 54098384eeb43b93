//! Makes a queue that an operator or another protocol has created a quorum queue, when a client
//! declares it as one. Only accepting the declaration would lose the client's transient messages
//! at the next restart.

use super::request::Request;
use super::step::{Purpose, Step, propose};
use super::{find, is_clustered};
use crate::links::Broker;
use packhorse_access::Right;
use packhorse_catalog::{DeclaredQueue, Kind};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::topology::{
    check_current, check_queue_type, command_in_host, new_declaration,
};

/// Returns whether a declaration asks for a quorum queue and nothing else.
pub(super) fn is_plain_quorum(new: &DeclaredQueue) -> bool {
    new.durable
        && !new.auto_delete
        && new.owner.is_none()
        && new.applied_arguments().count() == 1
        && new.argument("x-queue-type") == Some("quorum")
}

/// Records the type of a queue that has no declaration. The queue keeps its settings.
pub(super) fn begin(request: &Request, broker: &mut Broker<'_>) -> Result<Step, Error> {
    let name = request.name.as_str();
    broker.cx.authorize(&request.user, Right::Create, name)?;

    // Other policies apply to a quorum queue, and their size limit may erase retained messages.
    if let Some(queue) = find(broker, &request.name)
        && broker
            .topology
            .retains_less_as_quorum(&broker.cx.config, queue)
    {
        broker.cx.authorize(&request.user, Right::Manage, name)?;
    }

    // Without the prefix `x-`, the queue's other clients need not repeat the argument.
    let declared = DeclaredQueue {
        durable: true,
        arguments: vec![("queue-type".into(), "quorum".into())],
        ..DeclaredQueue::default()
    };
    check_queue_type(broker.cx, name, &declared)?;
    let value = new_declaration(&broker.cx.access, &request.user, name, &declared);
    let command = command_in_host(broker.cx, name);
    if !is_clustered(broker) {
        let command = command.put(Kind::DeclaredQueue, name, value);
        broker.topology.change_routes(broker.cx, &command);
        return Ok(Step::Begin);
    }

    check_current(broker.cx)?;
    let unsettled = || request.error(ErrorKind::NotJoined, "is being changed; try again later");
    if broker.cx.catalog.get(Kind::DeclaredQueue, name).is_some() {
        return Err(unsettled());
    }

    let command = match broker.cx.catalog.get(Kind::Queue, name) {
        Some(record) => command.if_generation(Kind::Queue, name, record.generation),
        // The queue is provisional, so register it too.
        None => {
            let queue = find(broker, &request.name).ok_or_else(unsettled)?;
            let registration = broker.topology.registration(broker.cx, queue);
            let (_, _, record) = registration.ok_or_else(unsettled)?;
            command.put_if_absent(Kind::Queue, name, record)
        }
    };
    let command =
        command
            .if_absent(Kind::DeclaredQueue, name)
            .put(Kind::DeclaredQueue, name, value);
    Ok(propose(Purpose::Adopt, command))
}
