//! Settings beside [`crate::config::Config`].

mod network;
mod prefixes;

pub use network::{
    Bridge, BridgeDirection, BridgeMode, BridgeProtocol, Cluster, DialTls, Encryption,
    FailoverServer, HostPort, LaneOptions, NetworkOptions, Protocol, ReplicaSetOptions,
    RestoreOptions, Secret,
};

pub use packhorse_queue::Window;
pub use prefixes::{AddressPrefixes, Unprefixed};

use crate::config::{ConfigError, check_range};
use packhorse_model::{AddressRule, QueueId, QueueName};

/// Further settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of queues. Existing queues always load, and a dead-letter queue can always be
    /// created.
    pub max_queues: u32,
    /// How many connections may move to the shard of one queue. Unless this is 0, the shell must
    /// call `Shard::take_moves` after each turn.
    pub moved_connections_per_queue: u32,
    /// How much of one queue may stay in memory if the store is paged. `None` derives it from the
    /// memory budget.
    pub window: Option<Window>,
    /// How long a message from a producer without an address waits for a full queue before it is
    /// rejected.
    pub block_timeout_ms: u64,
    /// How much a full queue stores above its limits for producers without credit.
    pub overflow_bytes: u64,
    /// Whether OpenWire clients that do not reveal their JMS package get exceptions of `javax.jms`.
    pub javax_exceptions: bool,
    /// Whether OpenWire, Core and STOMP messages get their sender's name as the user id.
    pub populates_user_id: bool,
    /// Whether STOMP's `/topic/KEY` names a routing key of the exchange `amq.topic`.
    pub stomp_rabbitmq_topics: bool,
    /// Whether a STOMP destination without a prefix means a topic if only a topic has that name.
    pub stomp_bare_topics: bool,
    /// Whether AMQP 1.0's `undeliverable-here` rejects a message of a classic or quorum queue, also
    /// for clients of the virtual host `/`.
    pub amqp_rabbitmq_outcomes: bool,
    /// Whether AMQP 1.0 clients are told that the broker was compiled without optimization.
    pub is_unoptimized: bool,
    /// Whether `::` in a new name always separates an address from its queue, and a sender cannot
    /// create a queue with the name of a topic, or the reverse.
    pub artemis_addresses: bool,
    /// Whether the cron entries of new schedules are read as ActiveMQ Classic reads them.
    pub classic_cron: bool,
    /// The prefixes that are removed from the addresses of clients.
    pub prefixes: AddressPrefixes,
    /// Records spans for [`crate::command::Command::TakeSpans`].
    pub tracing: bool,
    /// Bridges and the cluster.
    pub network: NetworkOptions,
    /// The default expiry queue.
    pub expiry_queue: QueueName,
    /// Whether queues delete expired messages by default.
    pub discard_expired: bool,
    /// Settings by address pattern.
    pub addresses: Vec<AddressRule>,
    /// The queue that the previous run was delivering from when it crashed, if that is known.
    /// Recovery then dead-letters no message of any other queue as the cause of the crash.
    pub crashed_queue: Option<QueueId>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_queues: 500_000,
            moved_connections_per_queue: 0,
            window: None,
            block_timeout_ms: 30_000,
            overflow_bytes: 256 << 20,
            javax_exceptions: false,
            populates_user_id: false,
            stomp_rabbitmq_topics: false,
            stomp_bare_topics: false,
            amqp_rabbitmq_outcomes: false,
            is_unoptimized: false,
            artemis_addresses: false,
            classic_cron: false,
            prefixes: AddressPrefixes::default(),
            tracing: false,
            network: NetworkOptions::default(),
            expiry_queue: QueueName::new("Expiry").expect("the name is valid"),
            discard_expired: false,
            addresses: Vec::new(),
            crashed_queue: None,
        }
    }
}

impl Options {
    /// Checks the range of every setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        check_range(
            "limits.max_queues",
            self.max_queues.into(),
            1..=u32::MAX.into(),
        )?;
        self.network.check()
    }
}
