//! Consumers of topics. Each joins a subscription, and then is an ordinary consumer of that
//! subscription's queue.

use super::{Addresses, BARE_IS_QUEUE, BARE_IS_TOPIC, ConsumerSpec};
use packhorse_engine::mail::{
    Binding, ClientKey, Definer, Join, LinkRef, Origin, Principal, SubscriptionKey, TopicsMail,
};
use packhorse_model::{Address, Pattern, QueueName};
use packhorse_selector::Selector;
use std::sync::Arc;

/// The subscription that a consumer of a topic asks for. The default is one of its own, which ends
/// with the link.
#[derive(Clone, Debug, Default)]
pub struct TopicSpec {
    /// The subscription's name, if it has one.
    pub key: Option<SubscriptionKey>,
    /// Several consumers may share the subscription.
    pub shared: bool,
    /// The client whose own messages the subscription leaves out.
    pub no_local: Option<ClientKey>,
    /// See [`Join::is_lookup`].
    pub is_lookup: bool,
    /// See [`Join::keeps_existing`].
    pub keeps_existing: bool,
    /// See [`Origin::core_filter`].
    pub core_filter: Option<String>,
    /// The consumer asks for the messages that the topic has retained.
    pub is_retroactive: bool,
    /// See [`Join::preceding`].
    pub preceding: Vec<Pattern>,
    /// The consumer takes only those of the subscription's messages that match this selector.
    pub consumer_selector: Option<Arc<Selector>>,
    /// The consumer has named the subscription in its address. Closing its link is then no request
    /// to unsubscribe.
    pub outlives_link: bool,
}

impl ConsumerSpec {
    /// Returns the request to join a subscription. The selector becomes the subscription's, so that
    /// messages which do not match are never stored for it.
    pub(super) fn join(&self, from: LinkRef, user: &Principal, topic: &QueueName) -> TopicsMail {
        let spec = &*self.topic;
        let mut options = self.options.clone();
        let binding = Binding {
            key: spec.key.clone(),
            shared: spec.shared,
            topic: Pattern::of_topic(topic),
            selector: options
                .selector
                .take()
                .filter(|selector| !selector.text().trim().is_empty()),
            no_local: spec.no_local,
            origin: Origin {
                definer: Definer::Client,
                core_filter: spec.core_filter.clone(),
            },
        };
        options.selector = spec.consumer_selector.clone();

        TopicsMail::Join(Box::new(Join {
            from,
            user: user.clone(),
            binding,
            is_lookup: spec.is_lookup,
            keeps_existing: spec.keeps_existing,
            is_retroactive: spec.is_retroactive,
            preceding: spec.preceding.clone(),
            subscription: self.subscription,
            options,
        }))
    }
}

impl Addresses<'_> {
    /// Returns whether a topic has this name and no queue does. This decides what a name without a
    /// prefix means when the peer has not said which kind it wants.
    pub fn is_only_topic(&self, name: &str) -> bool {
        // Cut off the options, unless a queue or a topic has the whole text as its name. They are
        // validated when the link opens.
        let (_, options) = self.split_address(name, BARE_IS_QUEUE);
        let name = if options.is_empty() {
            name
        } else {
            let (topic, _) = self.split_address(name, BARE_IS_TOPIC);
            topic
        };
        self.topology.directory().topic(name).is_some()
            && self.topology.directory().by_name(name).is_none()
    }

    /// Returns whether an address names a topic.
    pub fn means_topic(&self, address: &str, bare_is_topic: bool) -> bool {
        let (name, _options) = self.split_address(address, bare_is_topic);
        if self.named_subscription(name, bare_is_topic).is_some() {
            return bare_is_topic;
        }
        matches!(
            self.parse_address(name, bare_is_topic),
            Ok(Address::Topic(_))
        )
    }
}
