//! Leaves what a trace needs to know of a send: who has sent the message, or that no queue took it.

use super::{Producer, Publish};
use crate::links::Broker;
use packhorse_content::for_each_id;
use packhorse_content::table::Properties;
use packhorse_engine::context::ProducerConnection;
use packhorse_engine::mail::Principal;
use packhorse_engine::topology::DeadEnd;
use packhorse_engine::topology::Route;
use packhorse_model::{Head, ProducerKey, QueueId, QueueKind};

/// The client behind a producer.
#[derive(Debug)]
pub(super) struct Attribution {
    connection: ProducerConnection,
    /// Set by the first message whose producer is recorded.
    key: Option<ProducerKey>,
}

impl Broker<'_> {
    /// Returns whether a message for this destination may reach a queue with retention.
    fn may_retain(&self, id: QueueId) -> bool {
        // A topic chooses its subscriptions later, and possibly on another shard.
        id.kind() == QueueKind::Topic
            || self
                .topology
                .policy(id)
                .is_some_and(|policy| policy.retain_ms != 0)
    }
}

impl Producer {
    /// Names the connection of a client's producer. The broker's own producers have none, so the
    /// messages that they pass on keep their original producer.
    pub fn set_connection(&mut self, connection: ProducerConnection) {
        self.attribution = Some(Attribution {
            connection,
            key: None,
        });
    }

    /// Returns `head` with this producer's key, if a queue with retention may get the message.
    #[inline(never)]
    pub(super) fn attribute(
        &mut self,
        broker: &mut Broker<'_>,
        routes: &[Route],
        head: Head,
    ) -> Head {
        let Some(Attribution { connection, key }) = &mut self.attribution else {
            return head;
        };

        // An exchange may route a delayed message only when it is due.
        let is_delayed = head.due_ms().is_some();
        if !is_delayed && !routes.iter().any(|route| broker.may_retain(route.queue)) {
            return head;
        }

        if !key.is_some_and(|key| broker.cx.producers().contains(key)) {
            *key = broker.cx.record_producer(&self.user, connection);
        }
        head.with_producer(*key)
    }

    fn client(&self) -> Option<(Principal, ProducerConnection)> {
        let connection = &self.attribution.as_ref()?.connection;
        Some((self.user.clone(), connection.clone()))
    }

    /// Remembers a message for which an exchange has no queue.
    #[cold]
    pub(super) fn remember_unbound(
        &self,
        broker: &mut Broker<'_>,
        at: DeadEnd<'_>,
        message: &Properties<'_>,
    ) {
        let ids = [message.message_id, message.correlation_id];
        let hashes = ids.map(|id| Some(broker.cx.hash_id(id?)));
        let unroutable = broker.topology.unroutable_mut();
        unroutable.remember(broker.cx, at, hashes, self.client());
    }

    /// Remembers a message that the filters of all queues of an address refuse.
    #[cold]
    pub(super) fn remember_filtered(
        &self,
        broker: &mut Broker<'_>,
        address: &str,
        message: &Publish<'_>,
    ) {
        let mut hashes = [None; 2];
        let start = self.fields_of(message);
        for_each_id(&message.head, start, message.payload.length(), &mut |id| {
            hashes = [Some(broker.cx.hash_id(id)), hashes[0]];
        });

        let at = DeadEnd {
            name: address,
            routing_key: None,
        };
        let unroutable = broker.topology.unroutable_mut();
        unroutable.remember(broker.cx, at, hashes, self.client());
    }
}
