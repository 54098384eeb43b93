//! Creates a queue on an address for a client: first its anycast rule, and then the queue.

use crate::links::Broker;
use packhorse_access::Right;
use packhorse_catalog::{Command, Kind};
use packhorse_engine::command::ForwardingRule;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, Answer, Body, LinkRef, LinksMail, NewAnycastQueue, OpenStep, REGISTRY, Receipt,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::{Outcomes, RouteChange, Rule, Waiter, command_in_host};
use packhorse_model::{Address, Host, Pattern, QueueKind};

/// Takes the next step of a request. The request returns here once its rule is in force.
pub(super) fn create(broker: &mut Broker<'_>, request: Box<NewAnycastQueue>) {
    let NewAnycastQueue { link, tag, .. } = *request;
    if request.has_rule {
        let Some(tag) = tag else {
            return broker
                .cx
                .outbox
                .send(link.shard, OpenStep::Resolve.of(link));
        };

        // The queue may have stood for its address before, or another request has created it.
        let receipt = Receipt { link, tag };
        let address = Address::Queue(request.queue);
        if let Some(queue) = broker.topology.directory().by_address(&address) {
            let id = queue.id;
            return broker.confirm_existing(receipt, id);
        }

        let waiter = Waiter::Receipt(receipt);
        return broker
            .topology
            .require_address(broker.cx, &request.user, address, waiter);
    }
    if broker.cx.may_await_read_lease() {
        return broker.cx.when_current(Due::mail(REGISTRY, mail(request)));
    }

    let command = match check(broker, &request).and_then(|()| add_rules(broker, &request)) {
        Ok(command) => command,
        Err(error) => return refusal(link, tag, error).send(&mut broker.cx.outbox),
    };

    let mut next = request.clone();
    next.has_rule = true;
    let outcomes = Outcomes {
        done: Due::mail(REGISTRY, mail(next)),
        retry: mail(request),
        fail: move |error| refusal(link, tag, error),
    };
    RouteChange::Command(command).submit(broker.cx, broker.topology, outcomes);
}

fn mail(request: Box<NewAnycastQueue>) -> Body {
    AgentMail::CreateAnycastQueue(request).into()
}

fn refusal(link: LinkRef, tag: Option<u64>, error: Error) -> Due {
    let answer = match tag {
        Some(tag) => Receipt { link, tag }.refusal(error),
        None => Answer::Ended(error),
    };
    Due::mail(
        link.shard,
        Body::Links(LinksMail::Answer { to: link, answer }),
    )
}

/// Checks that the user may take the messages of the address, and may create the queue.
fn check(broker: &Broker<'_>, request: &NewAnycastQueue) -> Result<(), Error> {
    let NewAnycastQueue {
        user,
        address,
        queue,
        ..
    } = request;
    if Host::of(address.as_str()) != Host::of(queue.as_str()) {
        let text = format!("queue \"{queue}\" must be in the virtual host of \"{address}\"");
        return Err(Error::new(ErrorKind::Invalid, text));
    }

    let addresses = broker.addresses();
    broker.cx.authorize(user, Right::Create, address.as_str())?;
    broker
        .cx
        .authorize(user, Right::Receive, address.as_str())?;
    addresses.check_not_exclusive(request.link, address.as_str())?;
    addresses.check_new_destination(user, &Address::Queue(queue.clone()))?;

    // A queue without a filter shares the role of its address.
    if request.selector.is_none()
        && broker
            .topology
            .is_dead_letter_queue(&broker.cx.config, address)
    {
        broker
            .topology
            .authorize_dead_letter_role(broker.cx, user, queue)?;
    }

    // The rule exists if an equal request has come first. A queue that only stands for its address
    // is not taken either.
    let rules = broker.topology.forwarding();
    let stands_for_address = queue == address && rules.stand_in(queue).is_some();
    let is_taken = broker
        .topology
        .directory()
        .by_name(queue.as_str())
        .is_some()
        && rules.anycast_queue(queue.as_str()).is_none()
        && !stands_for_address;
    if is_taken {
        let text = format!("the queue \"{queue}\" exists");
        return Err(Error::new(ErrorKind::Locked, text));
    }

    broker
        .topology
        .check_creation(broker.cx, user.user(), QueueKind::Queue, queue)
}

/// Returns the command that puts the queue on its address.
fn add_rules(broker: &Broker<'_>, request: &NewAnycastQueue) -> Result<Command, Error> {
    let address = request.address.as_str();
    let queue = request.queue.as_str();
    let mut command = command_in_host(broker.cx, queue);

    // A queue with the address's own name has had all messages so far, and keeps a share of them.
    let is_first = broker.addresses().anycast_queues(address).is_empty();
    let has_own_queue = broker.topology.directory().by_name(address).is_some()
        && broker.addresses().anycast_queue(address).is_none()
        && !Pattern::of_topic(&request.address).has_wildcards();
    if is_first && has_own_queue {
        let rule = ForwardingRule::anycast(address, address, None);
        command = add_rule(broker, command, &rule)?;
    }

    let rule = ForwardingRule::anycast(address, queue, request.selector.clone());
    add_rule(broker, command, &rule)
}

fn add_rule(
    broker: &Broker<'_>,
    command: Command,
    definition: &ForwardingRule,
) -> Result<Command, Error> {
    let name = &definition.name;
    let rule = Rule::new(definition).map_err(|why| Error::new(ErrorKind::Invalid, why))?;
    let rules = broker.topology.forwarding();
    rules
        .check(name, &rule)
        .map_err(|why| Error::new(ErrorKind::Limit, why))?;

    let value = rule.encode();
    let old = broker.cx.catalog.value(Kind::Forward, name);
    if old.is_some_and(|old| *old != value) {
        let text = format!("queue {name:?} needs a forwarding rule of its name, which is taken");
        return Err(Error::new(ErrorKind::Locked, text));
    }

    let unchanged = broker.cx.catalog.unchanged(Kind::Forward, name);
    Ok(command.require(unchanged).put(Kind::Forward, name, value))
}
