//! The values of the records for the exchanges, bindings and queues of AMQP 0-9-1.

use crate::IgnoredArguments;
use bytes::Bytes;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::BrokerId;

wire_enum! {
    /// How an exchange chooses among its bindings.
    #[derive(Default)]
    pub enum ExchangeKind {
        /// The routing key equals the binding key.
        #[default]
        0 => Direct,
        /// Every binding matches.
        1 => Fanout,
        /// The binding key is a pattern.
        2 => Topic,
        /// The headers match the binding's arguments.
        3 => Headers,
        /// A hash of the message chooses one binding. The binding keys are weights.
        4 => ConsistentHash(input: HashInput),
    }
}

wire_enum! {
    /// The part of a message that a consistent-hash exchange hashes.
    pub enum HashInput {
        /// The routing key.
        0 => RoutingKey,
        /// The header with this name.
        1 => Header(name: String),
        /// The property `message-id`.
        2 => MessageId,
        /// The property `correlation-id`.
        3 => CorrelationId,
        /// The property `timestamp`.
        4 => Timestamp,
    }
}

impl HashInput {
    /// Returns the value of the argument `hash-header` that stands for this input.
    pub fn header(&self) -> Option<&str> {
        match self {
            HashInput::Header(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the value of the argument `hash-property` that stands for this input.
    pub fn property(&self) -> Option<&'static str> {
        match self {
            HashInput::MessageId => Some("message_id"),
            HashInput::CorrelationId => Some("correlation_id"),
            HashInput::Timestamp => Some("timestamp"),
            HashInput::RoutingKey | HashInput::Header(_) => None,
        }
    }

    /// The inverse of [`HashInput::property`].
    pub fn by_property(name: &str) -> Option<HashInput> {
        use HashInput::{CorrelationId, MessageId, Timestamp};
        [MessageId, CorrelationId, Timestamp]
            .into_iter()
            .find(|input| input.property() == Some(name))
    }
}

impl ExchangeKind {
    /// Returns the type's name in AMQP 0-9-1.
    pub fn name(&self) -> &'static str {
        match self {
            ExchangeKind::Direct => "direct",
            ExchangeKind::Fanout => "fanout",
            ExchangeKind::Topic => "topic",
            ExchangeKind::Headers => "headers",
            ExchangeKind::ConsistentHash(_) => "x-consistent-hash",
        }
    }

    /// Returns what the exchange hashes, if it is a consistent-hash exchange.
    pub fn hash_input(&self) -> Option<&HashInput> {
        match self {
            ExchangeKind::ConsistentHash(input) => Some(input),
            _ => None,
        }
    }

    /// Returns the type with this name. A consistent-hash exchange hashes the routing key.
    pub fn by_name(name: &str) -> Option<ExchangeKind> {
        use ExchangeKind::{ConsistentHash, Direct, Fanout, Headers, Topic};
        let by_hash = ConsistentHash(HashInput::RoutingKey);
        [Direct, Fanout, Topic, Headers, by_hash]
            .into_iter()
            .find(|kind| kind.name() == name)
    }
}

wire_struct! {
    /// What a declaration says about an exchange.
    #[derive(Default)]
    pub struct Exchange {
        /// The exchange's type.
        pub kind: ExchangeKind,
        /// The exchange honors the header `x-delay`.
        pub delays: bool,
        /// The client has declared the exchange durable. The flag only has to match in later
        /// declarations, because every exchange is stored.
        pub durable: bool,
        /// The exchange is deleted with its last binding.
        pub auto_delete: bool,
        /// Clients cannot publish to the exchange. Only other exchanges and dead letters reach it.
        pub internal: bool,
        /// The exchange for messages that match no binding.
        pub alternate: Option<String>,
        /// The user who has declared the exchange.
        pub creator: Option<String>,
        /// The arguments that have no effect.
        pub ignored_arguments: IgnoredArguments,
    }
}

wire_struct! {
    /// A route from an exchange to a queue or another exchange.
    #[derive(Default, PartialOrd, Ord)]
    pub struct ExchangeBinding {
        /// The name of the exchange that routes.
        pub source: String,
        /// The destination is an exchange.
        pub to_exchange: bool,
        /// The name of the queue or exchange that receives.
        pub destination: String,
        /// The binding key.
        pub key: String,
        /// A field table, sorted by name.
        pub arguments: Bytes,
    }
}

wire_struct! {
    /// What a declaration says about a queue beyond its settings.
    #[derive(Default)]
    pub struct DeclaredQueue {
        /// The client has declared the queue durable.
        pub durable: bool,
        /// The queue is deleted when its last consumer leaves.
        pub auto_delete: bool,
        /// The owner of an exclusive queue, as `(node, (incarnation, connection))`.
        pub owner: Option<(BrokerId, (u64, u64))>,
        /// The arguments that have an effect, as text. Those without `x-` are from a policy, and
        /// clients do not repeat them. One further entry may hold the [`IgnoredArguments`].
        pub arguments: Vec<(String, String)>,
        /// The user who has declared the queue, as `Principal::for_other_node` in `core/access`
        /// names it.
        pub creator: Option<String>,
    }
}

impl DeclaredQueue {
    /// Returns the value of an `x-` argument. If the client has not set it, returns the policy's
    /// value, which has the same name without `x-`.
    pub fn effective(&self, name: &str) -> Option<&str> {
        self.argument(name)
            .or_else(|| self.argument(name.strip_prefix("x-")?))
    }

    /// Returns the value of the argument with exactly this name.
    pub fn argument(&self, name: &str) -> Option<&str> {
        self.arguments
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns how long the queue may stay unused before it is deleted.
    pub fn expires_ms(&self) -> Option<u64> {
        self.effective("x-expires")?.parse().ok()
    }

    /// Returns the dead-letter exchange, and the routing key for dead letters if one is set.
    pub fn dead_letter_route(&self) -> Option<(&str, Option<&str>)> {
        Some((
            self.effective("x-dead-letter-exchange")?,
            self.effective("x-dead-letter-routing-key"),
        ))
    }
}

impl ExchangeBinding {
    /// Estimates the binding's memory on one shard, in bytes.
    pub fn weight(&self) -> usize {
        const BYTES_PER_BINDING: usize = 512;
        const BYTES_PER_KEY_WORD: usize = 96;

        let texts =
            self.source.len() + self.destination.len() + self.key.len() + self.arguments.len();
        let key_words = self.key.split('.').count();
        BYTES_PER_BINDING + texts + BYTES_PER_KEY_WORD * key_words
    }
}
