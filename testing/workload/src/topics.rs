//! State shared by the topic's publishers and subscribers. Deliveries are checked by [`FanOut`] and by invariant I15 of
//! the history.

use crate::Protocol;
use packhorse_history::{FanOut, MessageId};
use std::collections::BTreeSet;

/// The address that publishers send to.
pub const TOPIC: &str = "topic://net.topics.prices";

/// The body prefix of a probe, which only tests the route from a broker to the subscriptions.
pub const PROBE: &[u8] = b"probe from ";

/// The producer in the id of a topic's message. No link has this number.
pub const PUBLISHER: u32 = u32::MAX - 1;

/// Returns the id in the history of the topic's message with this number.
pub fn published(number: u64) -> MessageId {
    MessageId::new(PUBLISHER, number)
}

/// Returns the name of a subscription, at the broker and in the history.
pub fn subscription_name(index: usize) -> String {
    format!("s{index}")
}

/// A subscription.
#[derive(Debug, Default)]
pub struct Listener {
    /// The broker that hosts the subscription.
    pub host: usize,
    /// A topic or a pattern.
    pub address: &'static str,
    /// The protocol of the subscribers. Each protocol names a durable subscription differently.
    pub protocol: Protocol,
    /// The subscription outlives its client.
    pub is_durable: bool,
    /// The subscription uses [`FanOut::SELECTOR`].
    pub is_selective: bool,
    /// The broker has confirmed the subscription.
    pub is_subscribed: bool,
    /// The brokers whose probes it has received.
    pub reached_from: BTreeSet<usize>,
}

/// The state of the topic workload.
#[derive(Debug, Default)]
pub struct Topics {
    /// What was published and received.
    pub oracle: FanOut,
    /// The subscriptions, by their index in the oracle.
    pub listeners: Vec<Listener>,
}

impl Topics {
    /// Adds a subscription, and returns its index.
    pub fn add(&mut self, listener: Listener) -> usize {
        let index = self.oracle.subscribe(listener.is_selective);
        self.listeners.push(listener);
        index
    }

    /// Returns whether the brokers have confirmed all subscriptions.
    pub fn are_subscribed(&self) -> bool {
        self.listeners.iter().all(|listener| listener.is_subscribed)
    }
}
