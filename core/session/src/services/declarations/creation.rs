//! The steps of a declaration whose queue does not exist.

use super::is_clustered;
use super::records::{NewQueue, authorize_route};
use super::request::Request;
use super::step::{Purpose, Step, Wait, propose};
use crate::links::Broker;
use crate::services::DECLARATION_LINK;
use packhorse_access::Right;
use packhorse_catalog::{DeclaredQueue, Kind};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::Receipt;
use packhorse_engine::topology::{Waiter, check_current, check_queue_type, new_declaration};
use packhorse_model::PolicyPatch;

/// Checks the user's rights, and begins to create the declared queue with the settings `own`.
pub(super) fn begin(
    request: &Request,
    broker: &mut Broker<'_>,
    id: u64,
    new: &DeclaredQueue,
    own: &PolicyPatch,
) -> Result<Step, Error> {
    let user = &request.user;
    let name = request.name.as_str();
    broker
        .topology
        .authorize_queue_method(broker.cx, user, Right::Create, name)?;
    if broker.topology.directory().by_name(name).is_some() {
        let text = format!("the name '{name}' is reserved for a queue of the broker");
        return Err(Error::new(ErrorKind::Unauthorized, text));
    }
    authorize_route(broker, user, name, new)?;
    check_queue_type(broker.cx, name, new)?;

    let declaration = new_declaration(&broker.cx.access, user, name, new);
    if is_clustered(broker) {
        let records = NewQueue {
            name,
            queue: broker
                .topology
                .new_queue_record(broker.cx, user, &request.name, own)?,
            declaration,
            is_exclusive: new.owner.is_some(),
        };
        return create_in_cluster(request, broker, records);
    }

    let waiter = Waiter::Receipt(Receipt {
        link: DECLARATION_LINK,
        tag: id,
    });
    let is_new =
        broker
            .topology
            .declare(broker.cx, user, request.name.clone(), own.clone(), waiter)?;
    if is_new {
        broker
            .topology
            .record_declaration(broker.cx, name, declaration);
    }
    Ok(Step::Wait(Wait::Creation))
}

fn create_in_cluster(
    request: &Request,
    broker: &mut Broker<'_>,
    records: NewQueue<'_>,
) -> Result<Step, Error> {
    if broker.cx.catalog.get(Kind::Queue, records.name).is_some() {
        let why = "exists in the cluster, but not on this node; try again later";
        return Err(request.error(ErrorKind::NotJoined, why));
    }

    if request.is_own(broker) {
        records.put_own(broker.cx);
        return Ok(Step::Wait(Wait::Reconciliation));
    }
    check_current(broker.cx)?;
    Ok(propose(Purpose::Create, records.into_command(broker)))
}
