//! The addresses of Artemis: `ADDRESS::QUEUE` for one queue or subscription of an address, and
//! prefixes such as `jms.queue.`.
//!
//! A queue or topic that has the whole text as its name always takes precedence.

use super::{Addresses, Broker, ConsumerSpec};
use packhorse_content::artemis::SubscriptionName;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::SubscriptionKey;
use packhorse_engine::options::Unprefixed;
use packhorse_engine::topology::{AnycastQueue, Route, check_publishable};
use packhorse_model::{Address, Host, Pattern, QueueId, QueueKind, QueueName};

/// The durable subscription that `TOPIC::NAME` stands for.
pub(super) struct NamedSubscription {
    pub(super) topic: QueueName,
    key: SubscriptionKey,
    /// `None` if the topic has no such subscription.
    queue: Option<QueueId>,
}

/// The parts of `ADDRESS::QUEUE`, for a queue that no anycast rule has put on that address.
pub(super) struct UnboundQueue {
    pub(super) address: QueueName,
    pub(super) queue: QueueName,
}

/// Returns whether a queue is meant to get the messages of all queues that match its name. The
/// wildcards of a virtual topic's queue select topics instead.
pub fn is_wildcard_queue(name: &str) -> bool {
    name.split('.').any(|segment| matches!(segment, "*" | "#")) && !name.contains(".VirtualTopic.")
}

/// Returns an address without `queue://` or `topic://`, and whether its scheme was the latter.
fn split_scheme(text: &str) -> (&str, Option<bool>) {
    if let Some(name) = text.strip_prefix("queue://") {
        (name, Some(false))
    } else if let Some(name) = text.strip_prefix("topic://") {
        (name, Some(true))
    } else {
        (text, None)
    }
}

impl<'a> Addresses<'a> {
    fn is_literal(&self, name: &str) -> bool {
        let directory = self.topology.directory();
        let queue = directory.by_name(name);
        queue.is_some_and(|queue| queue.id.kind() == QueueKind::Queue)
            || directory.topic(name).is_some()
    }

    /// Removes a configured prefix from an address. Returns `None` if it has none.
    #[inline]
    pub fn strip_prefix<'t>(&self, text: &'t str) -> Option<Unprefixed<'t>> {
        if self.topology.prefixes().is_empty() {
            return None;
        }

        let (name, _) = split_scheme(text);
        let unprefixed = self.topology.prefixes().strip(name)?;
        if self.is_literal(name) {
            return None;
        }
        Some(unprefixed)
    }

    /// Returns where the queue of this name is, if an anycast rule has put it on an address.
    pub fn anycast_queue(self, name: &str) -> Option<AnycastQueue<'a>> {
        self.topology.forwarding().anycast_queue(name)
    }

    /// Returns the names of the queues that anycast rules have put on an address.
    pub fn anycast_queues(&self, address: &str) -> Vec<String> {
        let Ok(address) = QueueName::new(address) else {
            return Vec::new();
        };
        let queues = self.topology.forwarding().anycast_queues(&address);
        queues.map(|queue| queue.name.to_string()).collect()
    }

    pub(super) fn has_anycast_queues(&self, address: &str) -> bool {
        let rules = self.topology.forwarding();
        QueueName::new(address).is_ok_and(|address| rules.stand_in(&address).is_some())
    }

    /// Returns whether an address is `ADDRESS::QUEUE` for a queue on that address.
    pub(super) fn is_qualified(&self, text: &str) -> bool {
        let unprefixed = self.strip_prefix(text);
        let text = unprefixed.map_or(text, |unprefixed| unprefixed.name);
        self.qualified_queue(text).is_some()
    }

    /// Returns the queue that `ADDRESS::QUEUE` names, if it is on that address.
    pub(super) fn qualified_queue(&self, text: &str) -> Option<Address> {
        let (whole, _) = split_scheme(text);
        let (address, name) = whole.split_once("::")?;
        let queue = self.anycast_queue(name)?;

        if queue.address.as_str() != address || self.is_literal(whole) {
            return None;
        }
        Some(Address::Queue(queue.name.clone()))
    }

    /// Splits `ADDRESS::QUEUE` if it can only mean an anycast queue, and is not a
    /// [`Addresses::qualified_queue`].
    pub(super) fn unbound_queue(&self, text: &str, bare_is_topic: bool) -> Option<UnboundQueue> {
        if !self.topology.has_artemis_addresses() {
            return None;
        }

        let (whole, is_topic) = match self.strip_prefix(text) {
            Some(Unprefixed { name, is_topic }) => (name, Some(is_topic)),
            None => split_scheme(text),
        };
        let (address, queue) = whole.split_once("::")?;
        let has_other_meaning = is_topic.unwrap_or(bare_is_topic)
            || whole.starts_with('/')
            || Host::of(address) != Host::of(queue)
            || self.topology.directory().by_name(whole).is_some()
            || self.qualified_queue(whole).is_some();
        if has_other_meaning {
            return None;
        }

        Some(UnboundQueue {
            address: QueueName::new(address).ok()?,
            queue: QueueName::new(queue).ok()?,
        })
    }

    /// Returns whether a queue needs a new anycast rule. Any other is reached by its name alone.
    fn needs_rule(&self, unbound: &UnboundQueue) -> bool {
        unbound.address != unbound.queue
            && self
                .topology
                .directory()
                .by_name(unbound.queue.as_str())
                .is_none()
    }

    /// Returns the address of a queue, or fails if it would have to be put on its address first.
    pub(super) fn address_of_unbound(&self, unbound: UnboundQueue) -> Result<Address, Error> {
        if self.needs_rule(&unbound) {
            let UnboundQueue { address, queue } = unbound;
            let text = format!("the address \"{address}\" has no queue \"{queue}\"");
            return Err(self.cx.not_found(text));
        }
        Ok(Address::Queue(unbound.queue))
    }

    /// Returns the anycast queue that a consumer of `text` is to create. It creates none that would
    /// take the place of a topic, or a share of other queues' dead letters.
    pub(super) fn new_anycast_queue(
        &self,
        text: &str,
        bare_is_topic: bool,
    ) -> Option<UnboundQueue> {
        let unbound = self.unbound_queue(text, bare_is_topic)?;
        let may_create = self.needs_rule(&unbound)
            && !self.is_only_topic(unbound.address.as_str())
            && !self
                .topology
                .is_dead_letter_queue(&self.cx.config, &unbound.address);
        may_create.then_some(unbound)
    }

    /// Fails if a client would create a destination whose name is that of the other kind, because
    /// the existing consumers would not get its messages.
    pub fn check_routing_type(&self, address: &Address) -> Result<(), Error> {
        if !self.topology.has_artemis_addresses() {
            return Ok(());
        }

        let directory = self.topology.directory();
        let name = address.name().as_str();
        let (has_other_kind, routing_type) = match address {
            Address::Queue(_) => (directory.topic(name).is_some(), "ANYCAST"),
            Address::Topic(_) => (directory.by_name(name).is_some(), "MULTICAST"),
        };
        let is_forwarded = self.topology.forwarding().of(address).next().is_some();
        if !has_other_kind || is_forwarded || directory.by_address(address).is_some() {
            return Ok(());
        }

        let kind = address.kind();
        let text = format!(
            "\"{name}\" exists, but does not support {routing_type} routing; to use it as a {kind} too, create that first"
        );
        Err(self.cx.not_found(text))
    }

    /// Returns whether an address is `TOPIC::NAME` for a subscription that exists.
    pub fn is_subscription(&self, text: &str) -> bool {
        let named = self.named_subscription(text, super::BARE_IS_QUEUE);
        named.is_some_and(|named| named.queue.is_some())
    }

    /// Returns the subscription that `TOPIC::NAME` names. One that does not exist is returned only
    /// if the text cannot mean anything else.
    pub(super) fn named_subscription(
        &self,
        text: &str,
        bare_is_topic: bool,
    ) -> Option<NamedSubscription> {
        if !text.contains("::") {
            return None;
        }

        let (whole, scheme_is_topic, bare_is_topic) = match self.strip_prefix(text) {
            Some(Unprefixed { name, is_topic }) => (name, None, is_topic),
            None => {
                let (name, scheme_is_topic) = split_scheme(text);
                (name, scheme_is_topic, bare_is_topic)
            }
        };
        if self.is_literal(whole) || self.qualified_queue(whole).is_some() {
            return None;
        }

        let (address, name) = whole.split_once("::")?;
        let topic = Pattern::of_topic(&QueueName::new(address).ok()?);
        let key = self.key_of(whole, name);
        let queue = match self.topology.subscriptions().by_key(&key) {
            Some((id, binding)) if binding.topic == topic => Some(id),
            _ => None,
        };

        let has_topic = self.topology.directory().topic(address).is_some();
        let means_subscription = match scheme_is_topic {
            // `A::A` also spells the queue `A`, which comes first.
            _ if address == name && scheme_is_topic != Some(true) && !bare_is_topic => {
                queue.is_some() && self.topology.directory().by_name(name).is_none()
            }
            _ if queue.is_some() => true,
            Some(is_topic) => is_topic && (has_topic || self.topology.has_artemis_addresses()),
            None => bare_is_topic || has_topic,
        };
        if !means_subscription {
            return None;
        }

        Some(NamedSubscription {
            topic: topic.as_name().clone(),
            key,
            queue,
        })
    }

    /// Returns the key of the subscription `name`. `whole` may also be the name that operators see
    /// for the subscription's queue.
    fn key_of(&self, whole: &str, name: &str) -> SubscriptionKey {
        if let Some(queue) = self.topology.directory().by_name(whole)
            && let Some(binding) = self.topology.subscriptions().by_id(queue.id)
            && let Some(key) = &binding.key
            && key.durable
        {
            return key.clone();
        }

        let durable = true;
        let SubscriptionName { client_id, name } = SubscriptionName::parse(name, durable);
        SubscriptionKey {
            client_id,
            name,
            durable,
        }
    }

    /// Returns the route for messages to a single subscription. The caller must have checked the
    /// right to send to its topic.
    pub(super) fn route_to_subscription(&self, named: &NamedSubscription) -> Result<Route, Error> {
        check_publishable(&Address::Topic(named.topic.clone()))?;

        let route = named.queue.and_then(|queue| self.topology.route(queue));
        route.ok_or_else(|| {
            let text = format!("topic \"{}\" has no durable {}", named.topic, named.key);
            self.cx.not_found(text)
        })
    }
}

impl Broker<'_> {
    /// Makes a consumer join a subscription by its name. The consumer's selector becomes that of a
    /// new subscription. For an existing one, it only chooses among the stored messages.
    pub(super) fn join_by_name(
        &self,
        named: &NamedSubscription,
        spec: &mut ConsumerSpec,
    ) -> Result<(), Error> {
        let topic = &mut *spec.topic;
        topic.key = Some(named.key.clone());
        topic.shared = true;
        topic.keeps_existing = true;
        topic.outlives_link = true;

        let subscriptions = self.topology.subscriptions();
        let Some(binding) = named.queue.and_then(|queue| subscriptions.by_id(queue)) else {
            return Ok(());
        };
        if topic.no_local.is_some() && topic.no_local != binding.no_local {
            let text = format!("a consumer of {} cannot add no-local to it", named.key);
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }

        topic.no_local = binding.no_local;
        topic.consumer_selector = spec.options.selector.take();
        spec.options.selector = binding.selector.clone();
        Ok(())
    }
}
