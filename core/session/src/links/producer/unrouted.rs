//! Messages for exchanges and topics on a cluster node that is not current.
//!
//! Such a node may lack bindings that the cluster has acknowledged, so it must not confirm a message
//! that it has routed. During a short lapse, such as an election, the message waits. After that it
//! is refused. If its sender would not learn of a refusal, it follows the known bindings instead.
//!
//! The node may also lack a forwarding rule, which can be all that takes a topic's messages. Rules
//! apply before a message reaches its topic, so it must wait and be refused here.

use super::routed::{ForeignProperties, envelope_of};
use super::upload::Upload;
use super::{Backlogged, Plan, Producer, Publish};
use crate::links::relay::{Addressee, Recipient};
use crate::links::{Broker, TxnWork};
use packhorse_content::amqp091::{Envelope, queue_of, routing_keys};
use packhorse_content::table::Table;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Body, LinksMail, ProducerSignal, Receipt};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::Topology;
use packhorse_model::{Address, Host, Planted, QueueId, QueueKind, Temporary, planted};

/// A backlogged message that waits for its node to be current.
#[derive(Debug)]
pub(super) struct Unrouted {
    pub(super) to: Addressee,
    /// The fields and the spare files of a large message.
    pub(super) upload: Option<Box<Upload>>,
}

impl Broker<'_> {
    /// Fails if the cluster may have routes for a message that this node does not know. `prefix` is
    /// that of the message's virtual host.
    #[inline]
    pub fn check_routes(
        &self,
        prefix: &str,
        to: Envelope<'_>,
        headers: Table<'_>,
    ) -> Result<(), Error> {
        if self.cx.knows_routes() || self.names_known_queues(prefix, to, headers) {
            return Ok(());
        }
        Err(stale_routes(to.exchange))
    }

    /// Returns whether a message goes through the default exchange, and only to known queues.
    #[cold]
    fn names_known_queues(&self, prefix: &str, to: Envelope<'_>, headers: Table<'_>) -> bool {
        if !to.exchange.is_empty() {
            return false;
        }
        if Temporary::parse(queue_of(to.key)).is_some() {
            return true;
        }

        let directory = self.topology.directory();
        let mut keys = routing_keys(headers).chain([to.key]);
        keys.all(|key| directory.by_name(&Host::of(prefix).qualify(key)).is_some())
    }

    /// Returns whether a node that may lack routes can take a message for a destination without rules.
    #[cold]
    pub(super) fn knows_enough_for(&self, queue: QueueId) -> bool {
        queue.kind() != QueueKind::Topic && (queue.is_transient() || !self.cx.has_never_joined())
    }

    /// Settles `receipt` when [`Broker::check_routes`] is worth repeating. Returns false, and no
    /// answer follows, if this node has not been current for too long.
    pub fn await_routes(&mut self, receipt: Receipt) -> bool {
        let may_wait = self.cx.may_await_routes();
        if may_wait {
            self.cx.when_routes_are_known(Due::Settled(receipt));
        }
        may_wait
    }

    /// Records that a sender is told the error of [`Broker::check_routes`].
    pub fn note_refused_send(&mut self) {
        self.cx.share_refusal();
    }

    /// Returns whether a message must wait before it is routed. Fails if it can neither wait nor be
    /// routed.
    #[cold]
    pub(super) fn must_await_routes(
        &self,
        from: &Producer,
        to: &Addressee,
        message: &Publish<'_>,
    ) -> Result<bool, Error> {
        let may_wait = !from.closed && self.cx.may_await_routes();
        let is_answered = message.confirm.is_some() || message.txn.is_some();

        // Any queue may have a rule that copies its messages.
        if self.cx.has_never_joined()
            && is_answered
            && !is_temporary(to)
            && !planted(Planted::RouteBeforeJoin)
        {
            return if may_wait {
                Ok(true)
            } else {
                Err(never_joined())
            };
        }

        let Addressee::Exchange(address) = to else {
            // A topic stores a message that it cannot refuse, which is safer than waiting in memory.
            if !is_answered || planted(Planted::RouteBeforeJoin) {
                return Ok(false);
            }
            return self.must_await_rules(from, to);
        };
        let (prefix, envelope) = envelope_of(address);
        let properties = ForeignProperties::of(&message.head, from.fields_of(message));
        let headers = properties.get().headers.unwrap_or_default();
        let Err(error) = self.check_routes(prefix, envelope, headers) else {
            return Ok(false);
        };

        if may_wait {
            return Ok(true);
        }
        if is_answered { Err(error) } else { Ok(false) }
    }

    /// Like [`Broker::must_await_routes`], for a message to queues and topics that is answered.
    fn must_await_rules(&self, from: &Producer, to: &Addressee) -> Result<bool, Error> {
        if !may_reach_topic(self.topology, to) {
            return Ok(false);
        }
        if !from.is_closed_by_shutdown && self.cx.may_await_routes() {
            return Ok(true);
        }

        let sources = self.addresses_of(to);
        let targets = self.topology.forwarding().possible_targets(&sources);
        match sources
            .iter()
            .chain(&targets)
            .find(|address| is_shared_topic(address))
        {
            Some(topic) => Err(stale_subscriptions(topic)),
            None => Ok(false),
        }
    }

    /// Plans the first message of the backlog again if it is unrouted. If it must go on waiting,
    /// orders a signal for the next attempt.
    pub(super) fn route_backlog(&mut self, from: &mut Producer, txns: &mut TxnWork) {
        let is_unrouted = |first: &mut Backlogged| matches!(first.to, Plan::Unrouted(_));
        let Some(Backlogged {
            mut message,
            to: Plan::Unrouted(unrouted),
            mut unsynced,
            position,
        }) = from.backlog.pop_front_if(is_unrouted)
        else {
            return;
        };
        let had_file = message.payload.file().is_some();
        from.backlog_bytes -= message.payload.bytes_in_memory();

        // A later message may be arriving. Set its state aside, because planning uses those fields.
        let arriving_upload = std::mem::replace(&mut from.upload, unrouted.upload);
        let arriving_addressee = from.relay.as_mut().and_then(|relay| relay.next.take());
        let to = self.plan(from, unrouted.to, txns, &mut message);
        from.upload = arriving_upload;
        if let Some(relay) = &mut from.relay {
            relay.next = arriving_addressee;
        }

        if !had_file {
            unsynced.extend(message.payload.file());
        }
        match &to {
            Plan::Copies(copies) => unsynced.extend(&copies.files),
            Plan::Unrouted(_) => self.retry_when_current(from),
            _ => {}
        }

        from.backlog_bytes += message.payload.bytes_in_memory();
        from.backlog.push_front(Backlogged {
            message,
            to,
            unsynced,
            position,
        });
    }

    fn retry_when_current(&mut self, from: &mut Producer) {
        if from.awaits_retry {
            return;
        }
        from.awaits_retry = true;

        let retry = LinksMail::Backlog {
            link: from.link,
            signal: ProducerSignal::Backlogged,
        };
        self.cx
            .when_routes_are_known(Due::mail(from.link.shard, Body::Links(retry)));
    }
}

/// Returns whether a sender has addressed a topic that the nodes share, or the source of a rule,
/// which may lead to one.
fn may_reach_topic(topology: &Topology, to: &Addressee) -> bool {
    let may_reach = |address: &Address| {
        is_shared_topic(address) || topology.forwarding().of(address).next().is_some()
    };
    match to {
        Addressee::One(Recipient::Found(route)) => {
            let is_topic = route.queue.kind() == QueueKind::Topic && !route.queue.is_transient();
            is_topic || topology.is_forwarded(route.queue)
        }
        Addressee::One(Recipient::Missing(address)) => may_reach(address),
        Addressee::Several(addresses) => addresses.iter().any(may_reach),
        _ => false,
    }
}

fn is_temporary(to: &Addressee) -> bool {
    matches!(to, Addressee::One(Recipient::Found(route)) if route.queue.is_transient())
}

#[cold]
fn never_joined() -> Error {
    let text = "this node has not joined its cluster, so it does not know its subscriptions and forwarding rules; try \
                again later, or use another node";
    Error::new(ErrorKind::NotJoined, text)
}

fn is_shared_topic(address: &Address) -> bool {
    matches!(address, Address::Topic(name) if !name.is_temporary())
}

#[cold]
fn stale_subscriptions(topic: &Address) -> Error {
    let text = format!(
        "this node has not joined its cluster or is cut off from it, so it does not know the subscriptions and rules of \
         topic \"{}\"; try again later, or use another node",
        topic.name()
    );
    Error::new(ErrorKind::NotJoined, text)
}

#[cold]
fn stale_routes(exchange: &str) -> Error {
    let text = format!(
        "this node is not current with its cluster, so it may not know all routes of exchange {exchange:?}; try again \
         later, or use another node"
    );
    Error::new(ErrorKind::NotJoined, text)
}
