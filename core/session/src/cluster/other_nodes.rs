//! Lets the rows of the store's outbox reach the topics and subscriptions that other nodes have
//! stored in the shared database. Runs only on the registry.

use crate::links::{Broker, Producer};
use packhorse_engine::mail::{Body, LanesMail, Principal};
use packhorse_engine::topology::Waiter;
use packhorse_model::{Address, QueueKind, QueueName};
use packhorse_store::OtherNode;

impl Broker<'_> {
    /// Returns the name in an address if no such destination exists here, but another node may have
    /// a topic of that name.
    pub fn unknown_topic(&self, address: &str) -> Option<QueueName> {
        let parsed = self
            .addresses()
            .parse_address(address, self.addresses().is_only_topic(address))
            .ok()?;
        let has_no_prefix = parsed.name().as_str() == address;
        let may_be_topic = parsed.kind() == QueueKind::Topic || has_no_prefix;
        let is_missing = matches!(self.topology.resolve(&parsed), Ok(None));
        (may_be_topic && is_missing && !parsed.name().is_temporary()).then(|| parsed.name().clone())
    }

    /// Begins to create a topic that another node has, whether or not topics are created on first
    /// use.
    pub fn copy_topic(&mut self, name: QueueName) {
        self.topology.require_address(
            self.cx,
            &Principal::System,
            Address::Topic(name),
            Waiter::Nobody,
        );
    }

    /// Returns the name of a producer's topic, if it has one.
    pub fn topic_of(&self, producer: &Producer) -> Option<&QueueName> {
        let queue = self.topology.directory().by_id(producer.route.queue)?;
        (queue.id.kind() == QueueKind::Topic).then_some(&queue.name)
    }

    /// Returns whether the producer's messages would now reach the subscriptions on `nodes`. If
    /// routes to those nodes are missing, asks for them to be created.
    pub fn require_routes(&mut self, producer: &Producer, nodes: Vec<OtherNode>) -> bool {
        let topic = producer.route.queue;
        if !self
            .queues
            .topics()
            .reaches_all(self.topology, topic, &nodes)
        {
            self.cx.outbox.post(Body::Lanes(LanesMail::Missed(nodes)));
            return false;
        }
        !self.queues.topics().awaits_routes(self.cx, topic)
    }
}
