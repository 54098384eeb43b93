//! Maps Core's addresses and queues to queues, topics and subscriptions.
//!
//! An anycast queue is a queue, a multicast address is a topic, and a multicast queue is a shared
//! subscription.

use super::anycast::{self, has_wildcards, lacks_own_queue};
use super::filters::{self, parse_selector};
use super::named_temporaries::NamedTemporaries;
use super::replies::{Replies, Reply};
use super::shared::{Shared, Wait};
use super::{QUEUE_EXISTS, SUBSCRIPTION_DIFFERS, Stop, refuse};
use packhorse_artemis::{
    ANYCAST, AddressInfo, Filter, MULTICAST, Packet, QueueInfo, SubscriptionName, Text,
};
use packhorse_content::artemis::{is_generated_name, parse_uuid, temporary_name};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{ClientKey, CloseReason, Principal, Subscription, SubscriptionKey};
use packhorse_engine::options::Unprefixed;
use packhorse_model::{Outcome, QueueName, SortedMap, Temporary};
use packhorse_queue::ConsumerOptions;
use packhorse_selector::Selector;
use packhorse_session::links::{
    Broker, ConsumerSpec, Existing, LinkSpec, TopicSpec, is_wildcard_queue,
};
use packhorse_session::session::{Link, clip};

/// The JMS client creates a temporary topic as a queue with this filter.
const NO_MESSAGES: &str = "_AMQX=-1";
/// The interval at which a reconnected client's request is retried, while its old connection still
/// owns the temporary destination.
const RETRY_MS: u64 = 20;
const MAX_RETRIES: u32 = 250;
const UUID_BYTES: usize = 36;

/// What a Core queue stands for.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) name: String,
    /// The address of a queue or the topic of a subscription, under the client's name for it.
    pub(super) address: String,
    pub(super) subscription: Option<SubscriptionKey>,
    filter: Filter,
    /// The filter's text, if [`Filter::is_ambiguous`].
    spelling: Option<String>,
    is_temporary: bool,
    /// An operator has defined the subscription.
    is_configured: bool,
}

/// Tells a queue from a subscription of the same name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SourceKey {
    name: String,
    is_subscription: bool,
}

/// Why a client gets the description of a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Described {
    ForQuery,
    ForConsumer,
}

/// A request for a queue.
pub(super) struct Declaration {
    pub(super) address: String,
    pub(super) name: String,
    pub(super) filter: Filter,
    /// The filter's text, if [`Filter::is_ambiguous`].
    pub(super) spelling: Option<String>,
    /// The request states a routing type if one of these two is set.
    pub(super) is_anycast: bool,
    pub(super) is_multicast: bool,
    pub(super) is_durable: bool,
    pub(super) is_temporary: bool,
    pub(super) is_auto_created: bool,
    /// The request may join a subscription that exists.
    pub(super) is_shared: bool,
    /// The client repeats the request after a reconnect.
    pub(super) is_restored: bool,
}

/// A temporary destination, under the broker's name for it.
struct TemporaryName {
    name: QueueName,
    is_topic: bool,
}

impl TemporaryName {
    #[inline]
    fn of(broker: &Broker<'_>, alias: &str, is_topic: bool) -> TemporaryName {
        let name = temporary_name(alias, is_topic, broker.env().id);
        TemporaryName { name, is_topic }
    }
}

struct OwnTemporary {
    name: QueueName,
    is_topic: bool,
    owner: Link,
}

/// A non-durable subscription that this connection has created or joined.
struct Transient {
    source: Source,
    /// A consumer link without credit, which keeps the subscription alive until the client's own
    /// consumer opens. For a temporary queue of the Core API it stays open even then, because such
    /// a queue can serve several consumers one after the other.
    anchor: Option<Link>,
}

/// The names that only this connection knows.
#[derive(Default)]
pub(super) struct Destinations {
    temporaries: SortedMap<String, OwnTemporary>,
    aliases: SortedMap<QueueName, String>,
    named: NamedTemporaries,
    /// The connection's non-durable subscriptions.
    transients: SortedMap<String, Transient>,
    /// How many consumers the connection has of each queue.
    consumers: SortedMap<SourceKey, i32>,
    /// The address that the client has asked about last, if it has a prefix such as `jms.topic.`.
    prefixed_address: Option<String>,
    retries: u32,
}

pub(super) fn filter_of(text: Option<Text<'_>>) -> Filter {
    text.map(|text| Filter::parse(&text.to_string()))
        .unwrap_or_default()
}

pub(super) fn prefix(is_topic: bool) -> &'static str {
    if is_topic { "topic://" } else { "queue://" }
}

fn ends_with_uuid(name: &str) -> bool {
    name.get(name.len().saturating_sub(UUID_BYTES)..)
        .and_then(parse_uuid)
        .is_some()
}

fn key_of(queue: &str, durable: bool) -> SubscriptionKey {
    let SubscriptionName { client_id, name } = SubscriptionName::parse(queue, durable);
    SubscriptionKey {
        client_id,
        name,
        durable,
    }
}

fn look_up<'a>(broker: &'a Broker<'_>, shared: &Shared, name: &str) -> Existing<'a> {
    broker.find_existing(&shared.session.peer.user, name, None)
}

/// Returns the topic of the durable subscription `name`, if the client may read that.
fn topic_of(broker: &Broker<'_>, shared: &Shared, name: &str) -> Option<String> {
    let durable = true;
    let key = key_of(name, durable);
    let existing = broker.find_existing(&shared.session.peer.user, name, Some(&key));
    Some(existing.subscription?.ok()?.binding.topic.to_string())
}

/// Refuses the addresses that mean something else here than in Artemis.
fn check_address(address: &str) -> Result<(), Stop> {
    let why = match address {
        "activemq.management" | "activemq.notifications" => "use the HTTP API",
        _ if address == ">" || address.ends_with(".>") => "write # for any number of segments",
        _ => return Ok(()),
    };
    let text = format!(
        "the address \"{}\" is not supported over Core; {why}",
        clip(address)
    );
    refuse(ErrorKind::NotImplemented, text)
}

/// Returns an address or a name without any prefix such as `jms.queue.`.
fn unprefixed<'a>(broker: &Broker<'_>, text: &'a str) -> &'a str {
    let stripped = broker.addresses().strip_prefix(text);
    stripped.map_or(text, |stripped| stripped.name)
}

/// Returns `TOPIC::NAME` if the topic of `address` has a durable subscription `name`, and otherwise
/// `name`. The name alone would find a queue that has the same one.
pub(super) fn qualify(broker: &Broker<'_>, address: &str, name: &str) -> String {
    let address = unprefixed(broker, address);
    let topic = address.split_once("::").map_or(address, |(topic, _)| topic);

    let qualified = format!("{topic}::{name}");
    if broker.addresses().is_subscription(&qualified) {
        qualified
    } else {
        name.into()
    }
}

impl Source {
    /// Returns whether this is a subscription to a topic, as opposed to a queue.
    #[inline]
    pub(super) fn is_subscription(&self) -> bool {
        self.subscription.is_some()
    }

    fn key(&self) -> SourceKey {
        SourceKey {
            name: self.name.clone(),
            is_subscription: self.is_subscription(),
        }
    }

    /// Completes a queue with the address and the filter of its anycast rule, if it has one.
    fn on_its_address(mut self, broker: &Broker<'_>) -> Source {
        if let Some(queue) = broker.addresses().anycast_queue(&self.name) {
            self.address = queue.address.to_string();
            self.filter.selector = queue.selector.map_or("", Selector::text).into();
        }
        self
    }

    /// Refuses a queue with wildcards in its name that has no anycast rule. Its consumer
    /// would wait in vain for the messages of the matching queues.
    pub(super) fn check_wildcards(&self, broker: &Broker<'_>) -> Result<(), Stop> {
        if self.is_subscription()
            || !is_wildcard_queue(&self.name)
            || broker.addresses().anycast_queue(&self.name).is_some()
        {
            return Ok(());
        }

        let text = format!(
            "the queue \"{}\" was not created as a wildcard queue; delete it first",
            clip(&self.name)
        );
        refuse(ErrorKind::Locked, text)
    }

    fn is_durable_subscription(&self) -> bool {
        self.subscription.as_ref().is_some_and(|key| key.durable)
    }

    /// Returns the text of the filter. Clients delete a durable subscription if this differs from
    /// their own text.
    fn filter_text(&self, shared: &Shared) -> Option<String> {
        if self.spelling.is_some() {
            self.spelling.clone()
        } else if self.filter == Filter::default() {
            None
        } else if shared.is_resource_adapter {
            Some(self.filter.untranslated())
        } else {
            Some(self.filter.to_string())
        }
    }

    /// Returns whether this is an operator's subscription and the client is the resource adapter.
    ///
    /// Unlike the JMS client, the adapter deletes and recreates such a subscription if its filter
    /// differs. To protect the subscription, both requests succeed without an effect.
    fn is_kept_from_adapter(&self, shared: &Shared) -> bool {
        self.is_configured && shared.is_resource_adapter
    }

    /// Checks a request to create a queue with the same name as this one. `is_queue` tells whether
    /// the request is for an anycast queue rather than a subscription.
    fn check_redeclaration(
        &self,
        shared: &Shared,
        new: &Declaration,
        is_queue: bool,
    ) -> Result<(), Stop> {
        let name = clip(&new.name);
        let wants_subscription = !is_queue;
        let is_other_kind = self.is_subscription() != wants_subscription;
        if is_other_kind && !self.is_temporary {
            let text =
                format!("over Core, a queue and a subscription cannot both be named \"{name}\"");
            return refuse(ErrorKind::Locked, text);
        }
        if !new.is_shared && !self.is_kept_from_adapter(shared) {
            return Err(Stop::Failed(
                QUEUE_EXISTS,
                Error::new(ErrorKind::Locked, format!("the queue \"{name}\" exists")),
            ));
        }

        if new.is_durable && self.is_durable_subscription() {
            self.check_join(new)?;
        }
        Ok(())
    }

    /// Checks a request to join this durable subscription. As in Artemis, it never replaces the
    /// subscription.
    fn check_join(&self, new: &Declaration) -> Result<(), Stop> {
        let difference = if self.address != new.address {
            format!("the topic \"{}\"", self.address)
        } else if !self.is_configured && !self.filter.is_equivalent(&new.filter) {
            "another filter".into()
        } else {
            return Ok(());
        };

        let text = format!(
            "the subscription \"{}\" exists with {difference}; unsubscribe first",
            clip(&self.name)
        );
        Err(Stop::Failed(
            SUBSCRIPTION_DIFFERS,
            Error::new(ErrorKind::Locked, text),
        ))
    }

    /// Returns the link specification for a consumer of this queue. `filter` is the consumer's own
    /// filter, as opposed to the subscription's.
    pub(super) fn consumer_spec(
        &self,
        filter: &Filter,
        browses: bool,
        priority: i32,
    ) -> Result<LinkSpec, Stop> {
        // A subscription's filter decides what is stored, and a consumer's own chooses among that.
        let mut consumer_selector = None;
        let mut filter = filter;
        if let Some(key) = &self.subscription {
            if filter.no_local.is_some() && filter.no_local != self.filter.no_local {
                let text = format!("a consumer of {key} cannot add no-local to it");
                return refuse(ErrorKind::NotImplemented, text);
            }
            if *filter != self.filter && filter.with_exact_division() != self.filter {
                consumer_selector = parse_selector(filter)?;
            }
            filter = &self.filter;
        }

        let options = ConsumerOptions {
            priority,
            skips_acquired: browses,
            selector: parse_selector(filter)?,
            ..ConsumerOptions::default()
        };

        let no_local = filter.no_local.as_deref().map(ClientKey::of);
        Ok(LinkSpec::Consumer(ConsumerSpec {
            subscription: Subscription {
                pre_settled: false,
                browses,
                bridges: false,
            },
            options,
            topic: Box::new(TopicSpec {
                key: self.subscription.clone(),
                shared: true,
                no_local,
                // To change a durable subscription, a client deletes it first.
                keeps_existing: self.is_durable_subscription(),
                core_filter: self.spelling.clone(),
                consumer_selector,
                ..TopicSpec::default()
            }),
            default_outcome: Outcome::Acknowledge,
        }))
    }
}

impl Destinations {
    #[inline]
    pub(super) fn is_named_temporary(&self, name: &str) -> bool {
        self.named.contains(name)
    }

    /// Returns the client's name for the temporary destination that the broker calls `name`. This
    /// is the reverse of [`Destinations::temporary`].
    pub(super) fn client_name<'a>(
        &'a self,
        broker: &'a Broker<'_>,
        user: &Principal,
        name: &str,
    ) -> Option<&'a str> {
        // Another connection's temporary topic is not translated. Once that topic has ended, a
        // producer that sends to the client's name for it would create an ordinary topic.
        let is_queue = !Temporary::parse(name)?.is_topic;
        if let Some(alias) = self.aliases.get(name) {
            return Some(alias.as_str());
        }

        let alias = broker.find_existing(user, name, None).own_alias?;
        if is_queue && ends_with_uuid(alias) {
            Some(alias)
        } else {
            None
        }
    }

    /// Returns the broker's name for the temporary destination `alias`, and whether it is a topic.
    /// Another connection's destination is found only if the alias ends with a UUID and both
    /// connections have the same user.
    fn temporary(
        &self,
        broker: &Broker<'_>,
        shared: &Shared,
        alias: &str,
    ) -> Option<TemporaryName> {
        if let Some(own) = self.temporaries.get(alias) {
            return Some(TemporaryName {
                name: own.name.clone(),
                is_topic: own.is_topic,
            });
        }
        if !ends_with_uuid(alias) {
            return None;
        }

        // The alias does not tell a queue from a topic, so try both.
        let candidates = [false, true].map(|is_topic| TemporaryName::of(broker, alias, is_topic));
        candidates.into_iter().find(|candidate| {
            let existing = look_up(broker, shared, candidate.name.as_str());
            existing.own_alias.is_some()
        })
    }

    /// Replaces `out` with the broker's address for messages to `address`. Returns whether that is
    /// a topic.
    pub(super) fn route(
        &self,
        broker: &Broker<'_>,
        shared: &Shared,
        address: &str,
        is_topic: Option<bool>,
        out: &mut String,
    ) -> Result<bool, Stop> {
        let (address, is_topic) = match broker.addresses().strip_prefix(address) {
            Some(unprefixed) => (unprefixed.name, Some(unprefixed.is_topic)),
            None => (address, is_topic),
        };
        check_address(address)?;

        let mut temporary = self.temporary(broker, shared, address);
        let (name, is_topic) = match (address.split_once("::"), is_topic) {
            // `ADDRESS::QUEUE` names one queue of the address.
            (Some((on, queue)), _) if anycast::is_on_address(broker, queue, on) => (address, false),
            (Some((_, queue)), _)
                if is_topic != Some(true)
                    && look_up(broker, shared, queue).is_queue
                    && !broker.addresses().is_subscription(address) =>
            {
                (queue, false)
            }
            // The link layer finds the subscription, or refuses the message.
            (Some((topic, _)), _) if look_up(broker, shared, topic).is_topic => (address, true),
            (Some(_), _) => {
                let text = format!("\"{}\" names no queue and no subscription", clip(address));
                return refuse(ErrorKind::NotFound, text);
            }
            (None, Some(is_topic)) if !is_generated_name(address) => (address, is_topic),
            // The message has no routing type, or its address may be that of a temporary.
            (None, _) => {
                let existing = look_up(broker, shared, address);
                let is_topic = is_topic.unwrap_or(existing.is_topic && !existing.is_queue);
                // A message for a temporary destination that has ended must not create a queue.
                if !existing.is_queue && !existing.is_topic && is_generated_name(address) {
                    temporary.get_or_insert_with(|| TemporaryName::of(broker, address, is_topic));
                }
                (address, is_topic)
            }
        };

        let (name, is_topic) = match &temporary {
            Some(temporary) => (temporary.name.as_str(), temporary.is_topic),
            None => (name, is_topic),
        };
        out.clear();
        out.extend([prefix(is_topic), name]);
        Ok(is_topic)
    }

    /// Returns the address for a consumer's link.
    pub(super) fn address_of(
        &self,
        broker: &Broker<'_>,
        shared: &Shared,
        source: &Source,
    ) -> String {
        let is_topic = source.is_subscription();
        let name = if is_topic {
            &source.address
        } else {
            &source.name
        };

        match self.temporary(broker, shared, name) {
            Some(temporary) => [prefix(is_topic), temporary.name.as_str()].concat(),
            None => [prefix(is_topic), name].concat(),
        }
    }

    /// Looks up `QUEUE` or `ADDRESS::QUEUE`.
    pub(super) fn find(
        &self,
        broker: &Broker<'_>,
        shared: &Shared,
        text: &str,
    ) -> Result<Option<Source>, Stop> {
        let text = unprefixed(broker, text);
        let (address, name) = match text.split_once("::") {
            Some((address, name)) => (Some(address), name),
            None => (None, text),
        };
        let durable = true;
        let key = key_of(name, durable);
        let may_be_queue = !broker.addresses().is_subscription(text);
        let is_temporary = may_be_queue
            && (self.named.contains(name) || self.temporary(broker, shared, name).is_some());
        let existing = broker.find_existing(&shared.session.peer.user, name, Some(&key));
        let queue = Source {
            name: name.into(),
            address: name.into(),
            subscription: None,
            filter: Filter::default(),
            spelling: None,
            is_temporary,
            is_configured: false,
        };

        let found = match self.transients.get(name) {
            Some(transient) => Some(transient.source.clone()),
            None if is_temporary => return Ok(Some(queue)),
            None if may_be_queue && existing.is_queue => {
                return Ok(Some(queue.on_its_address(broker)));
            }
            None => existing.subscription.transpose()?.map(|found| {
                let binding = found.binding;
                let selector = binding.selector.as_deref().map(Selector::written_text);
                let filter = Filter {
                    selector: selector
                        .filter(|text| !text.trim().is_empty())
                        .unwrap_or_default()
                        .into(),
                    // A durable subscription can leave out only its own client's messages.
                    no_local: binding.no_local.and(key.client_id.clone()),
                };
                Source {
                    address: binding.topic.to_string(),
                    subscription: Some(key),
                    filter,
                    spelling: binding.origin.core_filter.clone(),
                    is_configured: found.is_configured,
                    ..queue
                }
            }),
        };

        match (found, address) {
            (Some(source), Some(address)) if source.address != address => refuse(
                ErrorKind::Locked,
                format!("\"{}\" is a subscription to another topic", clip(name)),
            ),
            (found, _) => Ok(found),
        }
    }

    /// Answers a query about a queue, whether or not it exists.
    pub(super) fn describe_queue(
        &self,
        broker: &Broker<'_>,
        shared: &mut Shared,
        replies: &mut Replies,
        name: &str,
        purpose: Described,
    ) -> Result<Reply, Stop> {
        let filter_buffer = &mut Vec::new();
        let address_buffer = &mut Vec::new();
        let name_buffer = &mut Vec::new();

        let source = self.find(broker, shared, name)?;
        let auto_create = look_up(broker, shared, name).auto_creates;
        let mut info = QueueInfo {
            auto_create,
            max_consumers: -1,
            messages: -1,
            configured: Some(false),
            ..QueueInfo::default()
        };

        if let Some(source) = source {
            info.filter = source
                .filter_text(shared)
                .map(|text| Text::new(&text, filter_buffer));
            info.configured = Some(source.is_configured);
            info.consumers = self.consumers.get(&source.key()).copied().unwrap_or(0);

            let Source {
                name,
                address,
                subscription,
                is_temporary,
                ..
            } = source;
            info.exists = true;
            info.temporary = is_temporary;
            info.durable = subscription
                .as_ref()
                .map_or(!is_temporary, |key| key.durable);
            info.routing = if subscription.is_some() {
                MULTICAST
            } else {
                ANYCAST
            };
            info.auto_created = match subscription {
                // This makes the client name the topic before it restores the consumer.
                Some(_) => info.durable && purpose == Described::ForConsumer,
                None => info.durable && auto_create,
            };

            // The JMS client replaces a subscription whose topic is not spelled as its own.
            let address = match &self.prefixed_address {
                Some(prefixed) if unprefixed(broker, prefixed) == address => prefixed,
                _ => &address,
            };
            info.address = Some(Text::new(address, address_buffer));
            info.name = Some(Text::new(&name, name_buffer));
        }

        Ok(replies.give(shared, &Packet::QueueInfo { info }))
    }

    /// Answers a query about an address. Its list of queues has the anycast queues, the one that
    /// `written` names, and this connection's non-durable subscriptions.
    pub(super) fn describe_address(
        &mut self,
        broker: &Broker<'_>,
        shared: &mut Shared,
        replies: &mut Replies,
        written: &str,
    ) -> Result<Reply, Stop> {
        let text = unprefixed(broker, written);
        let address = text.split_once("::").map_or(text, |(address, _)| address);
        check_address(address)?;
        self.prefixed_address = (text != written).then(|| written.into());

        let Existing {
            is_topic,
            is_queue,
            auto_creates: auto_create,
            ..
        } = look_up(broker, shared, address);
        let mut names = Vec::new();
        if is_queue {
            names = broker.addresses().anycast_queues(address);
            names.retain(|name| name != address);
        }

        if address != text {
            names.extend(self.find(broker, shared, text)?.map(|source| source.name));
        } else if (is_queue && !lacks_own_queue(broker, address))
            || self.temporary(broker, shared, address).is_some()
        {
            // The JMS client looks for the name in its own spelling.
            names.push(written.into());
        }
        for Transient { source, .. } in self.transients.values() {
            if source.address == text {
                names.push(source.name.clone());
            }
        }
        names.sort_unstable();
        names.dedup();

        // Each name needs a buffer for its wire form.
        let mut buffers = vec![Vec::new(); names.len()];
        let queues = Vec::from_iter(
            names
                .iter()
                .zip(&mut buffers)
                .map(|(name, buffer)| Text::new(name, buffer)),
        );

        let exists = is_topic || !queues.is_empty() || has_wildcards(address);
        let info = AddressInfo {
            exists,
            queues,
            auto_create_queues: auto_create,
            auto_create,
            purges: false,
            max_consumers: -1,
        };
        Ok(replies.give(shared, &Packet::AddressInfo { info }))
    }

    /// Creates what a Core queue stands for: a temporary destination, a queue or a subscription.
    pub(super) fn declare(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        replies: &Replies,
        mut new: Declaration,
    ) -> Result<Reply, Stop> {
        if let Some(Unprefixed { name, is_topic }) = broker.addresses().strip_prefix(&new.address) {
            new.address = name.into();
            new.is_anycast = !is_topic;
        }
        new.name = unprefixed(broker, &new.name).into();
        if let Some((address, name)) = new.address.split_once("::").or(new.name.split_once("::")) {
            let name = name.to_owned();
            new.address = address.to_owned();
            new.name = name;
        }
        check_address(&new.address)?;

        // The client's old connection may still own the temporary destination.
        if new.is_restored
            && !shared.has_opened_link()
            && !self.temporaries.contains_key(&new.address)
            && self.temporary(broker, shared, &new.address).is_some()
            && self.postpone(broker, shared)
        {
            return Err(Stop::Again);
        }

        let is_own_address = new.name == new.address;
        let is_temporary_topic = new.filter.selector == NO_MESSAGES;
        let is_temporary_queue =
            new.is_temporary && is_own_address && new.filter == Filter::default();
        let is_public = is_temporary_queue && self.is_public_name(broker, shared, &new.name);
        let is_named_queue = is_public && !new.is_multicast;
        // After a reconnect, the existing queue is that of the old connection.
        if is_named_queue && (new.is_restored || shared.is_declared) {
            self.named.create(broker, shared, &new.name)?;
            return Ok(Reply::DONE);
        }

        let is_topic = look_up(broker, shared, &new.address).is_topic;
        // The JMS client takes `TOPIC::QUEUE` for an anycast queue.
        let is_queue = new.is_anycast && (is_own_address || !is_topic || !new.is_auto_created);
        let adds_own_queue = is_queue && is_own_address && lacks_own_queue(broker, &new.address);
        let name = qualify(broker, &new.address, &new.name);
        if !shared.has_opened_link()
            && !adds_own_queue
            && let Some(existing) = self.find(broker, shared, &name)?
        {
            if new.is_restored {
                return Ok(Reply::DONE);
            }
            existing.check_redeclaration(shared, &new, is_queue || is_named_queue)?;
        }

        if is_named_queue {
            self.named.create(broker, shared, &new.name)?;
            return Ok(Reply::DONE);
        }
        if (is_temporary_queue && !is_public)
            || (new.is_temporary && is_own_address && is_temporary_topic)
        {
            self.open_temporary(broker, shared, replies, &new.name, is_temporary_topic)?;
            return Ok(Reply::DONE);
        }
        if is_queue {
            return anycast::create_queue(broker, shared, replies, &new);
        }

        // After a reconnect, the client recreates a subscription but not the temporary topic that
        // it belongs to. So the broker recreates the topic here.
        if new.is_restored
            && !is_topic
            && is_generated_name(&new.address)
            && !self.temporaries.contains_key(&new.address)
        {
            let as_topic = true;
            self.open_temporary(broker, shared, replies, &new.address, as_topic)?;
        }

        // In Artemis, a queue that is neither durable nor temporary outlives its connection, until
        // the broker restarts. Here only a durable subscription can do that.
        let outlives_connection = !new.is_temporary && !new.is_shared && !new.is_restored;
        new.is_durable |=
            outlives_connection && self.temporary(broker, shared, &new.address).is_none();
        self.subscribe(broker, shared, replies, new)
    }

    /// Returns whether all clients are to reach a new temporary queue under its creator's name for
    /// it. Otherwise they need a reply address.
    fn is_public_name(&self, broker: &mut Broker<'_>, shared: &mut Shared, name: &str) -> bool {
        if ends_with_uuid(name) || name.contains(':') || self.temporaries.contains_key(name) {
            return false;
        }
        if broker.may_own(&shared.session.peer.user, name) {
            return true;
        }

        let text = format!(
            "other connections cannot send to the temporary queue \"{}\" by that name, because its \
             creator lacks the rights create and receive on it",
            clip(name)
        );
        shared.warn(broker, &Error::new(ErrorKind::Unauthorized, text));
        false
    }

    /// Makes the running packet try again later. Returns false if the connection has waited long
    /// enough.
    pub(super) fn postpone(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) -> bool {
        let may_wait = self.retries < MAX_RETRIES;
        if may_wait {
            shared.drop_opened(broker);
            self.retries += 1;
            shared.wait = Some(Wait::Until(broker.env().mono_ms + RETRY_MS));
        }
        may_wait
    }

    /// Creates a temporary destination by opening the link that owns it. Records the destination
    /// when the packet runs again with that link.
    fn open_temporary(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        replies: &Replies,
        alias: &str,
        is_topic: bool,
    ) -> Result<(), Stop> {
        // OpenWire's temporary destinations have a colon in their names, and those names are
        // predictable. A Core client must not be able to take one.
        if alias.contains(':') || QueueName::new(alias).is_err() {
            let text = format!(
                "a temporary destination needs a valid queue name without a colon, got {:?}",
                clip(alias)
            );
            return refuse(ErrorKind::Invalid, text);
        }

        let name = temporary_name(alias, is_topic, broker.env().id);
        let Some(owner) = shared.opened.take() else {
            let existing = look_up(broker, shared, name.as_str());
            if existing.is_here {
                let text =
                    format!("the temporary destination \"{alias}\" belongs to another connection");
                return refuse(ErrorKind::Locked, text);
            }
            let link = shared.next_link(replies.receipt().link.link)?;
            broker.adopt_temporary(link, name.clone(), alias.into());
            return shared.begin_open(broker, link, Some(name.as_str()), None, LinkSpec::PRODUCER);
        };

        self.aliases.insert(name.clone(), alias.into());
        self.temporaries.insert(
            alias.into(),
            OwnTemporary {
                name,
                is_topic,
                owner,
            },
        );
        Ok(())
    }

    /// Creates or joins a subscription by opening a consumer link to it. When the packet runs again
    /// with that link, a durable subscription closes it, and any other keeps it as its anchor.
    fn subscribe(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        replies: &Replies,
        new: Declaration,
    ) -> Result<Reply, Stop> {
        let Declaration {
            name,
            address,
            filter,
            spelling,
            is_durable,
            is_temporary,
            ..
        } = new;
        let key = key_of(&name, is_durable);
        if is_durable && filter.no_local.is_some() && filter.no_local != key.client_id {
            return refuse(
                ErrorKind::NotImplemented,
                "a durable subscription can leave out only the messages of its own client id",
            );
        }

        let source = Source {
            subscription: Some(key),
            name,
            address,
            filter,
            spelling,
            is_temporary,
            is_configured: false,
        };
        if !shared.has_opened_link() {
            let limit = broker.env().config.max_links;
            if self.transients.len() >= limit as usize {
                let text =
                    format!("a connection may have {limit} non-durable queues (limits.max_links)");
                return refuse(ErrorKind::Limit, text);
            }
            let link = shared.next_link(replies.receipt().link.link)?;
            let address = self.address_of(broker, shared, &source);
            let browses = false;
            let priority = 0;
            if is_durable {
                filters::refuse_difference(&source.filter)?;
            }
            let spec = source.consumer_spec(&source.filter, browses, priority)?;
            filters::warn_of_difference(broker, shared, &source.filter);
            return shared.begin_open(broker, link, Some(&address), None, spec);
        }

        self.drop_anchor(broker, shared, &source.name);
        if is_durable {
            shared.drop_opened(broker);
            return Ok(replies.when_durable(broker));
        }
        self.transients.insert(
            source.name.clone(),
            Transient {
                source,
                anchor: shared.opened.take(),
            },
        );
        Ok(Reply::DONE)
    }

    fn drop_anchor(&mut self, broker: &mut Broker<'_>, shared: &mut Shared, name: &str) {
        if let Some(anchor) = self
            .transients
            .get_mut(name)
            .and_then(|transient| transient.anchor.take())
        {
            shared.end_link(broker, anchor, CloseReason::Clean);
        }
    }

    pub(super) fn on_consumer_opened(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        source: &Source,
    ) {
        *self.consumers.entry(source.key()).or_default() += 1;
        if shared.is_jms || !source.is_temporary {
            self.drop_anchor(broker, shared, &source.name);
        }
    }

    /// Counts a consumer as closed, and forgets a non-durable subscription that has ended with it.
    pub(super) fn on_consumer_closed(&mut self, source: &Source) {
        let count = self
            .consumers
            .get_mut(&source.key())
            .expect("the consumer was counted");
        *count -= 1;
        if *count == 0 {
            self.consumers.remove(&source.key());
            if self.transients.get(&source.name).is_some_and(|transient| {
                transient.anchor.is_none() && !transient.source.is_temporary
            }) {
                self.transients.remove(&source.name);
            }
        }
    }

    /// Deletes what a Core queue stands for. A JMS client may not delete an ordinary queue: JMS can
    /// only delete subscriptions and temporary destinations, so such a request is a mistake.
    pub(super) fn delete(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        replies: &Replies,
        name: &str,
    ) -> Result<Reply, Stop> {
        let mut source = self.require(broker, shared, name)?;
        if shared.is_jms
            && !source.is_subscription()
            && !source.is_temporary
            && let Some(topic) = topic_of(broker, shared, name)
        {
            source = self.require(broker, shared, &qualify(broker, &topic, name))?;
        }
        if source.is_kept_from_adapter(shared) {
            return Ok(Reply::DONE);
        }

        let has_consumers = self.consumers.contains_key(&source.key());
        let Source {
            name,
            subscription,
            is_temporary,
            ..
        } = source;
        if has_consumers {
            let text = format!("the queue \"{name}\" has consumers");
            return refuse(ErrorKind::Locked, text);
        }

        match subscription {
            Some(key) if key.durable => {
                broker.remove_subscription(replies.receipt(), &shared.session.peer.user, key);
                Ok(Reply::After(1))
            }
            Some(_) => {
                self.drop_anchor(broker, shared, &name);
                self.transients.remove(&name);
                Ok(Reply::DONE)
            }
            None if let Some(own) = self.temporaries.remove(&name) => {
                self.aliases.remove(&own.name);
                shared.end_link(broker, own.owner, CloseReason::Clean);
                Ok(replies.when_durable(broker))
            }
            None if self.named.contains(&name) => {
                self.named.delete(broker, shared, &name)?;
                Ok(Reply::DONE)
            }
            None if shared.is_jms || is_temporary => refuse(
                ErrorKind::NotFound,
                format!(
                    "\"{name}\" is neither a subscription nor this connection's temporary queue"
                ),
            ),
            None => {
                let address = format!("queue://{name}");
                broker.delete_destination(
                    replies.receipt(),
                    &shared.session.peer.user,
                    &address,
                )?;
                Ok(Reply::After(1))
            }
        }
    }

    pub(super) fn require(
        &self,
        broker: &Broker<'_>,
        shared: &Shared,
        name: &str,
    ) -> Result<Source, Stop> {
        match self.find(broker, shared, name)? {
            Some(source) => Ok(source),
            None => refuse(
                ErrorKind::NotFound,
                format!("there is no queue \"{}\"", clip(name)),
            ),
        }
    }

    pub(super) fn close_all(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        reason: CloseReason,
    ) {
        let Destinations {
            temporaries,
            named,
            transients,
            ..
        } = std::mem::take(self);
        let anchors = transients
            .into_values()
            .filter_map(|transient| transient.anchor);
        for link in anchors.chain(temporaries.into_values().map(|own| own.owner)) {
            shared.end_link(broker, link, CloseReason::Clean);
        }

        // After a shutdown, the next start deletes the queues.
        if reason != CloseReason::Shutdown {
            named.release(broker, shared, reason);
        }
    }
}
