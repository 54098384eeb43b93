//! Finds the node that a link is about to attach to, for protocols that describe it in their reply.

use super::Broker;
use crate::error::Error;
use crate::mail::{Binding, LinkRef, SubscriptionKey};
use std::sync::Arc;

pub(crate) enum NodeQuery<'a> {
    /// `bare_is_topic` says whether a name without a prefix means a topic. With `None`, the directory decides.
    Address { address: &'a str, bare_is_topic: Option<bool> },
    /// A new temporary destination, which is created when `link` opens with its address.
    ///
    /// The link must be closed as `Opening` if that open fails, even at once.
    Temporary { link: LinkRef, is_topic: bool },
    /// The topic of an existing durable subscription.
    Subscription(SubscriptionKey),
}

#[derive(Default)]
pub(crate) struct FoundNode {
    /// The address, unless the query has given it or there is no such subscription.
    pub(crate) address: Option<String>,
    pub(crate) bare_is_topic: bool,
    pub(crate) is_topic: bool,
    pub(crate) binding: Option<Arc<Binding>>,
    /// Why there is no such subscription.
    pub(crate) missing: Option<Error>,
}

impl Broker<'_> {
    pub(crate) fn find_node(&mut self, query: NodeQuery<'_>) -> FoundNode {
        match query {
            NodeQuery::Address { address, bare_is_topic } => {
                let bare_is_topic = bare_is_topic.unwrap_or_else(|| self.addresses().is_only_topic(address));
                let is_topic = self.addresses().means_topic(address, bare_is_topic);
                FoundNode { bare_is_topic, is_topic, ..FoundNode::default() }
            }
            NodeQuery::Temporary { link, is_topic } => {
                let address = Some(self.name_temporary(link, is_topic).to_string());
                FoundNode { address, bare_is_topic: is_topic, is_topic, ..FoundNode::default() }
            }
            NodeQuery::Subscription(key) => {
                let binding = self.topology.subscriptions().by_key(&key).map(|(_, binding)| binding.clone());
                let address = binding.as_ref().map(|binding| match binding.topic.as_str() {
                    topic if !topic.contains('/') && self.addresses().means_topic(topic, true) => topic.into(),
                    topic => format!("topic://{topic}"),
                });
                let text = || {
                    format!(
                        "the attach has no source, and there is no durable subscription {:?}",
                        &key.name[..key.name.floor_char_boundary(255)]
                    )
                };
                let missing = binding.is_none().then(|| self.cx.not_found(text()));
                FoundNode { address, bare_is_topic: true, is_topic: true, binding, missing }
            }
        }
    }
}
