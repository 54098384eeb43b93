//! The definition of a subscription, and requests to the registry, which owns all topics and
//! decides on subscriptions.

use super::{Body, LinkRef, Principal, QueueDefinition, QueuesMail, Receipt, Report, Subscription};
use packhorse_catalog::{Decision, stable_hash};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{Pattern, QueueId, QueueName};
use packhorse_queue::{ConsumerOptions, DiscardReason};
use packhorse_selector::Selector;
use std::sync::Arc;

/// The hash of a client id, by which a no-local subscription recognizes its own client's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientKey(pub u64);

impl ClientKey {
    /// The publisher of a message that no local client has sent.
    pub const NONE: ClientKey = ClientKey(0);

    /// Returns the key of a client id. The result is never [`ClientKey::NONE`].
    pub fn of(client_id: &str) -> ClientKey {
        ClientKey(stable_hash(client_id.as_bytes()).max(1))
    }
}

wire_struct! {
    /// The identity of a durable or shared subscription. Durable and non-durable ones have separate
    /// namespaces.
    #[derive(PartialOrd, Ord)]
    pub struct SubscriptionKey {
        /// `None` if every client may use the name.
        pub client_id: Option<String>,
        pub name: String,
        pub durable: bool,
    }
}

/// Maximum members of a composite destination.
pub const MAX_MEMBERS: usize = 256;

impl SubscriptionKey {
    /// Returns the key for member `index` of a durable subscription to a composite destination. The
    /// first member has the plain name. The others append a control character and the index, so
    /// that they do not collide with ordinary names.
    pub fn of_member(client_id: Option<&str>, name: &str, index: usize) -> SubscriptionKey {
        let name = if index == 0 {
            name.into()
        } else {
            format!("{name}\u{1f}{index}")
        };
        SubscriptionKey {
            client_id: client_id.map(String::from),
            name,
            durable: true,
        }
    }

    /// Returns the keys of the members of a durable composite that come before this one.
    pub(crate) fn preceding_members(&self) -> impl Iterator<Item = SubscriptionKey> {
        // Undo `of_member`. A name without its separator has no index, and no preceding members.
        let (name, index) = self.name.rsplit_once('\u{1f}').unwrap_or_default();
        let count = index.parse().unwrap_or(0).min(MAX_MEMBERS);
        (0..count)
            .map(move |index| SubscriptionKey::of_member(self.client_id.as_deref(), name, index))
    }

    pub(crate) fn digest(&self) -> u64 {
        stable_hash(&self.encode())
    }
}

impl std::fmt::Display for SubscriptionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "subscription {:?}", self.name)?;
        if let Some(client_id) = &self.client_id {
            write!(f, " of client {client_id:?}")?;
        }
        Ok(())
    }
}

/// Defines a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// `None` for a subscription that belongs to one link.
    pub key: Option<SubscriptionKey>,
    pub shared: bool,
    pub topic: Pattern,
    pub selector: Option<Arc<Selector>>,
    /// The client whose messages are left out.
    pub no_local: Option<ClientKey>,
    pub origin: Origin,
}

wire_enum! {
    /// Who has defined a subscription. A later variant overrides an earlier one.
    #[derive(Copy, Default, PartialOrd, Ord)]
    pub enum Definer {
        /// The subscription was stored by a release that did not record its definer.
        #[default]
        0 => Unknown,
        1 => Client,
        2 => Operator,
    }
}

wire_struct! {
    /// Who defined a subscription, and how. This does not affect which messages the subscription
    /// takes. It is therefore left out of the encoding of a [`Binding`], whose hash identifies the
    /// subscription among nodes.
    #[derive(Default)]
    pub struct Origin {
        pub definer: Definer,
        /// The filter as an Artemis Core client wrote it, if it cannot be rebuilt exactly from the
        /// selector.
        pub core_filter: Option<String>,
    }
}

impl Origin {
    /// Merges two origins of the same subscription: keeps the higher-ranking definer, and the newer
    /// filter if there is one.
    pub(crate) fn merge(&self, newer: &Origin) -> Origin {
        Origin {
            definer: self.definer.max(newer.definer),
            core_filter: newer
                .core_filter
                .clone()
                .or_else(|| self.core_filter.clone()),
        }
    }

    /// Appends the origin as the last field of a value, which older releases ignore.
    pub(crate) fn put_trailing(&self, out: &mut Vec<u8>) {
        if *self != Origin::default() {
            self.put(out);
        }
    }

    pub(crate) fn get_trailing(input: &mut &[u8]) -> Result<Origin, Malformed> {
        if input.is_empty() {
            Ok(Origin::default())
        } else {
            Origin::get(input)
        }
    }
}

impl Binding {
    /// Returns the stored form, which includes the origin.
    pub(crate) fn to_stored(&self) -> Vec<u8> {
        let mut out = self.encode();
        self.origin.put_trailing(&mut out);
        out
    }

    pub(crate) fn from_stored(mut input: &[u8]) -> Result<Binding, Malformed> {
        let binding = Binding::get(&mut input)?;
        Ok(Binding {
            origin: Origin::get_trailing(&mut input)?,
            ..binding
        })
    }

    /// Returns the selector as the client wrote it, trimmed and without anything that a protocol
    /// has added. Returns an empty string if there is no selector.
    pub fn written_selector(&self) -> &str {
        self.selector
            .as_deref()
            .map_or("", Selector::written_text)
            .trim()
    }

    /// Returns whether the subscription outlives its consumers.
    pub fn is_durable(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.durable)
    }

    /// Returns the selector's source text.
    pub fn selector_text(&self) -> Option<&str> {
        self.selector.as_deref().map(Selector::text)
    }

    /// Returns the hash that identifies a named subscription in a cluster, or `None` if it has no
    /// name. The hash covers the name, the topic and the filters, but not `shared`.
    pub fn digest(&self) -> Option<u64> {
        self.key.as_ref()?;

        let unshared = Binding {
            shared: false,
            ..self.clone()
        };
        Some(stable_hash(&unshared.encode()))
    }

    /// Returns whether both have the same topic, selector and no-local client.
    pub fn takes_same_messages(&self, other: &Binding) -> bool {
        self.topic == other.topic
            && self.selector == other.selector
            && self.no_local == other.no_local
    }
}

impl Wire<'_> for Binding {
    fn put(&self, out: &mut Vec<u8>) {
        self.key.put(out);
        self.shared.put(out);
        self.topic.put(out);
        self.selector_text().put(out);
        self.no_local.map(|client| client.0).put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Binding, Malformed> {
        let parse = |text| {
            Selector::parse(text)
                .map(Arc::new)
                .map_err(|_| Malformed("selector"))
        };
        Ok(Binding {
            key: Wire::get(input)?,
            shared: Wire::get(input)?,
            topic: Pattern::of_topic(&QueueName::get(input)?),
            selector: Option::<&str>::get(input)?.map(parse).transpose()?,
            no_local: Option::<u64>::get(input)?.map(ClientKey),
            origin: Origin::default(),
        })
    }
}

/// A link's request to consume from a subscription, which is created or replaced as needed.
#[derive(Debug)]
pub struct Join {
    pub from: LinkRef,
    pub user: Principal,
    pub binding: Binding,
    /// The link has looked the subscription up, usually to remove it. It must exist and have no
    /// other consumer.
    pub is_lookup: bool,
    /// An existing subscription keeps its filters, even if a client has defined it.
    pub keeps_existing: bool,
    /// A new subscription begins with the messages that its topics have retained.
    pub is_retroactive: bool,
    /// The patterns of the earlier members of a composite destination. The subscription skips the
    /// topics that they match, so that the consumer gets each message once.
    pub preceding: Vec<Pattern>,
    pub subscription: Subscription,
    pub options: ConsumerOptions,
}

/// Mail about topics and their subscriptions.
#[derive(Debug)]
pub enum TopicsMail {
    /// Answered by `Subscribed` or `Ended`.
    Join(Box<Join>),
    /// Ends a durable subscription whose link a client has closed, unless it has other consumers.
    /// Answered by `Unsubscribed` when that is durable, or by `Rejected` if the user may not remove
    /// it.
    EndUnused(QueueId, Principal, Receipt),
    /// Ends a subscription, whether or not it has consumers.
    End(QueueId, DiscardReason),
    /// Ends a durable subscription for a client, and fails if it has a consumer.
    Remove(Box<SubscriptionKey>, Principal, Receipt),
    /// A `Join`, `EndUnused` or `Remove` that returns from a detour through the shards of the
    /// subscription's consumers. Any `Left` that was already on its way has arrived before it.
    Synchronized(Box<(SubscriptionKey, TopicsMail)>),
    /// A `Join`, `EndUnused` or `Remove` on whose change the cluster has decided.
    Decided(Box<(SubscriptionKey, TopicsMail, Decision)>),
    /// The record of a new queue of a virtual topic is durable.
    CreateVirtual(QueueDefinition),
    /// A consumer has left a subscription.
    Left(QueueId),
    /// The shard of a subscription or a virtual-topic queue has deleted it.
    Deleted(QueueId),
    /// Asks the registry to answer with `Polled` once it has sent this queue the copies of all
    /// messages accepted so far.
    Poll(QueueId),
    Report(Box<Report>),
}

impl From<TopicsMail> for Body {
    fn from(mail: TopicsMail) -> Body {
        Body::Queues(QueuesMail::Topics(mail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_subscription_is_stable() {
        let stored = b"\x01\x01\0\0\0\x01c\0\0\0\x01s\x01\0\0\0\0\x02t*\x01\0\0\0\x03a=1\x01\0\0\0\0\0\0\0\x07";
        let binding = Binding::decode(stored).unwrap();
        assert_eq!(
            binding.key,
            Some(SubscriptionKey {
                client_id: Some("c".into()),
                name: "s".into(),
                durable: true
            })
        );
        assert_eq!(
            (binding.topic.as_str(), binding.selector_text()),
            ("t*", Some("a=1"))
        );
        assert_eq!(
            (binding.shared, binding.no_local, binding.encode()),
            (false, Some(ClientKey(7)), stored.to_vec())
        );
        assert_eq!(
            Binding::from_stored(stored).unwrap().origin,
            Origin::default()
        );
    }
}
