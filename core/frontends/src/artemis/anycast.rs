//! Creates anycast queues. One that has another address than its name, a filter or wildcards also
//! gets an anycast rule (`docs/guides/forwarding.md`).

use super::destinations::Declaration;
use super::filters::{parse_selector, refuse_difference};
use super::replies::{Replies, Reply};
use super::shared::Shared;
use super::{Stop, refuse};
use packhorse_artemis::Filter;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::NewAnycastQueue;
use packhorse_model::{Address, QueueName};
use packhorse_session::links::{Broker, is_wildcard_queue};

pub(super) fn has_wildcards(address: &str) -> bool {
    address
        .split('.')
        .any(|segment| matches!(segment, "*" | "#"))
}

/// Returns whether an anycast rule has put `queue` on `address`.
pub(super) fn is_on_address(broker: &Broker<'_>, queue: &str, address: &str) -> bool {
    let found = broker.addresses().anycast_queue(queue);
    found.is_some_and(|found| found.address.as_str() == address)
}

/// Returns whether an address has anycast queues, and none of them has the address's name.
pub(super) fn lacks_own_queue(broker: &Broker<'_>, address: &str) -> bool {
    let addresses = broker.addresses();
    addresses.anycast_queue(address).is_none() && !addresses.anycast_queues(address).is_empty()
}

pub(super) fn create_queue(
    broker: &mut Broker<'_>,
    shared: &Shared,
    replies: &Replies,
    new: &Declaration,
) -> Result<Reply, Stop> {
    if new.is_temporary {
        return refuse(
            ErrorKind::NotImplemented,
            "a temporary anycast queue must have the name of its address, and no filter",
        );
    }
    if new.filter.no_local.is_some() {
        return refuse(
            ErrorKind::NotImplemented,
            "the filter of an anycast queue cannot leave out a connection's messages",
        );
    }

    let user = shared.session.peer.user.clone();
    if !needs_rule(broker, new) {
        // The JMS client creates the queue before it sends.
        if new.is_auto_created && broker.find_existing(&user, &new.name, None).is_topic {
            let name = QueueName::new(&new.name).map_err(Error::from)?;
            broker
                .addresses()
                .check_routing_type(&Address::Queue(name))?;
        }
        broker.create_destination(replies.receipt(), &user, &format!("queue://{}", new.name))?;
        return Ok(Reply::After(1));
    }

    refuse_difference(&new.filter)?;

    // What the filter leaves out is discarded, so it must divide as on Artemis.
    let selector = parse_selector(&new.filter.with_exact_division())?;
    broker.create_anycast_queue(NewAnycastQueue {
        link: replies.receipt().link,
        tag: Some(replies.receipt().tag),
        user,
        address: QueueName::new(&new.address).map_err(Error::from)?,
        queue: QueueName::new(&new.name).map_err(Error::from)?,
        selector: selector.map(|selector| selector.text().into()),
        has_rule: false,
    });
    Ok(Reply::After(1))
}

fn needs_rule(broker: &Broker<'_>, new: &Declaration) -> bool {
    if new.filter != Filter::default() || is_wildcard_queue(&new.address) {
        return true;
    }
    new.name != new.address || lacks_own_queue(broker, &new.address)
}
