//! The broker's settings as plain data. `shell/runtime` reads them from files, flags and the
//! environment.

use packhorse_model::{BrokerId, QueueName, ShardId};
use packhorse_queue::IdBounds;
use std::fmt::Display;
use std::ops::RangeInclusive;

/// The version that clients of AMQP 0-9-1 are told, because they choose features by it.
pub const RABBITMQ_VERSION: &str = "4.2.0";

const DAY_MS: u64 = 86_400_000;

/// Limits and defaults of a node (`docs/reference/configuration.md`). All sizes in bytes, times in
/// ms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The broker's name in reports, and its container id in AMQP 1.0.
    pub broker_name: String,
    /// Number of shards, 1 to 64.
    pub shards: u16,
    /// Largest message accepted.
    pub max_message_bytes: u64,
    /// The largest frame that the broker accepts, 512 B to 16 MiB.
    pub max_frame_bytes: u32,
    /// Largest frame before and including `open`.
    pub max_frame_before_open_bytes: u32,
    /// Maximum links per connection.
    pub max_links: u32,
    /// Maximum sessions per connection.
    pub max_sessions: u16,
    /// Maximum credit of one producer link.
    pub link_credit_max: u32,
    /// Limit on a producer link's credit multiplied by its mean message size.
    pub link_credit_bytes: u64,
    /// Memory for cached bodies, queues and connections, all shards together.
    pub memory_bytes: u64,
    /// Buffered output at which a connection gets no further deliveries.
    pub max_output_bytes: usize,
    /// The idle timeout that the broker announces to peers. 0 disables it.
    pub idle_timeout_ms: u32,
    /// Deadline for the first byte of a connection.
    pub first_byte_timeout_ms: u32,
    /// Deadline for the login, from the first byte.
    pub sasl_timeout_ms: u32,
    /// Time allowed between the login and the `open` frame. 0 means no limit, which suits Qpid JMS,
    /// because it sends `open` only on first use. With 0, a peer that skips the login must still
    /// send `open` within `sasl_timeout_ms`.
    pub open_timeout_ms: u32,
    /// Delivery limit of queues created on first use; 0 = none.
    pub delivery_limit: u32,
    /// Name of the default dead-letter queue.
    pub dead_letter_queue: String,
    /// Whether attaching to a name creates the queue.
    pub auto_create: bool,
    /// How many duplicate ids of messages each queue remembers, and for how long.
    pub duplicate_ids: IdBounds,
    /// Maximum duplicate ids that all queues of a shard remember together. The store applies the
    /// same limit to all shards together. Configuration files cannot set it.
    pub all_duplicate_ids: u32,
    /// The limits and timeouts of transactions.
    pub transactions: TransactionConfig,
}

/// The limits and timeouts of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// Maximum bytes staged in one transaction.
    pub max_staged_bytes: u64,
    /// Memory for the bodies of all open transactions, divided evenly among the shards. A body
    /// stays in memory until it is written or its transaction ends. Non-persistent bodies are never
    /// written.
    pub max_memory_bytes: u64,
    /// Maximum open transactions per connection, including XA branches.
    pub max_open_per_connection: u32,
    /// Maximum XA branches, including those in doubt.
    pub max_branches: u32,
    /// Timeout of a local transaction; 0 = none.
    pub local_timeout_ms: u64,
    /// How long an XA branch may take to prepare if it sets no timeout itself; 0 = no limit.
    pub branch_timeout_ms: u64,
    /// The longest timeout that a branch may ask for. 0 means no limit.
    pub max_branch_timeout_ms: u64,
    /// How long the outcome of a completed branch is remembered.
    pub remember_ms: u64,
    /// How many outcomes are remembered.
    pub max_remembered: u32,
    /// A branch that is in doubt for longer raises an alarm; 0 = never.
    pub in_doubt_alarm_ms: u64,
}

impl Default for TransactionConfig {
    fn default() -> TransactionConfig {
        TransactionConfig {
            max_staged_bytes: 2 << 30,
            max_memory_bytes: 256 << 20,
            max_open_per_connection: 1_000,
            max_branches: 100_000,
            local_timeout_ms: 0,
            branch_timeout_ms: 300_000,
            max_branch_timeout_ms: 0,
            remember_ms: 600_000,
            max_remembered: 100_000,
            in_doubt_alarm_ms: 3_600_000,
        }
    }
}

impl TransactionConfig {
    /// Returns the configuration for the home of a shard's transactions.
    #[must_use]
    pub fn home(&self, shard: ShardId, run: u64, broker: BrokerId) -> packhorse_txn::Config {
        packhorse_txn::Config {
            open_per_connection_max: self.max_open_per_connection,
            staged_bytes_max: self.max_staged_bytes,
            branches_max: self.max_branches,
            branch_timeout_ms: self.branch_timeout_ms,
            branch_timeout_max_ms: self.max_branch_timeout_ms,
            local_timeout_ms: self.local_timeout_ms,
            memory_ms: self.remember_ms,
            memory_max: self.max_remembered,
            ..packhorse_txn::Config::new(shard, run, broker)
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            broker_name: "packhorse".into(),
            shards: 1,
            max_message_bytes: 1 << 30,
            max_frame_bytes: 1 << 20,
            max_frame_before_open_bytes: 8 << 10,
            max_links: 65_536,
            max_sessions: 1024,
            link_credit_max: 5000,
            link_credit_bytes: 8 << 20,
            memory_bytes: 256 << 20,
            max_output_bytes: 1 << 20,
            idle_timeout_ms: 60_000,
            first_byte_timeout_ms: 5_000,
            sasl_timeout_ms: 10_000,
            open_timeout_ms: 0,
            delivery_limit: 10,
            dead_letter_queue: "DLQ".into(),
            auto_create: true,
            duplicate_ids: IdBounds::default(),
            all_duplicate_ids: 500_000,
            transactions: TransactionConfig::default(),
        }
    }
}

/// A setting outside its bounds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} = {value}: {rule}")]
pub struct ConfigError {
    /// The setting's name in configuration files.
    pub setting: &'static str,
    /// The value given.
    pub value: String,
    /// The rule it breaks.
    pub rule: String,
}

pub(crate) fn invalid(
    setting: &'static str,
    value: impl Display,
    rule: impl Display,
) -> ConfigError {
    ConfigError {
        setting,
        value: value.to_string(),
        rule: rule.to_string(),
    }
}

pub(crate) fn check_range(
    setting: &'static str,
    value: u64,
    range: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(invalid(
        setting,
        value,
        format!("must be {} to {}", range.start(), range.end()),
    ))
}

impl Config {
    /// Checks every bound.
    pub fn check(&self) -> Result<(), ConfigError> {
        check_range("broker.shards", u64::from(self.shards), 1..=64)?;
        self.check_limits()?;
        self.check_queues()?;
        self.check_transactions()
    }

    fn check_limits(&self) -> Result<(), ConfigError> {
        check_range(
            "limits.max_message_bytes",
            self.max_message_bytes,
            1..=1 << 40,
        )?;
        check_range(
            "limits.max_frame_bytes",
            u64::from(self.max_frame_bytes),
            512..=16 << 20,
        )?;
        check_range(
            "limits.max_frame_before_open_bytes",
            u64::from(self.max_frame_before_open_bytes),
            512..=1 << 20,
        )?;

        check_range("limits.max_links", u64::from(self.max_links), 1..=1 << 20)?;
        check_range(
            "limits.max_sessions",
            u64::from(self.max_sessions),
            1..=65_535,
        )?;
        check_range(
            "limits.link_credit_max",
            u64::from(self.link_credit_max),
            1..=1 << 20,
        )?;
        check_range(
            "limits.link_credit_bytes",
            self.link_credit_bytes,
            1..=1 << 40,
        )?;

        check_range("limits.memory_bytes", self.memory_bytes, 16 << 20..=1 << 50)?;
        check_range(
            "limits.max_output_bytes",
            self.max_output_bytes as u64,
            64 << 10..=1 << 30,
        )?;

        check_range(
            "limits.idle_timeout_ms",
            u64::from(self.idle_timeout_ms),
            0..=86_400_000,
        )?;
        check_range(
            "limits.first_byte_timeout_ms",
            u64::from(self.first_byte_timeout_ms),
            10..=3_600_000,
        )?;
        check_range(
            "limits.sasl_timeout_ms",
            u64::from(self.sasl_timeout_ms),
            10..=3_600_000,
        )?;
        check_range(
            "limits.open_timeout_ms",
            u64::from(self.open_timeout_ms),
            0..=3_600_000,
        )
    }

    fn check_queues(&self) -> Result<(), ConfigError> {
        QueueName::new(&self.dead_letter_queue)
            .map_err(|why| invalid("queues.dead_letter", &self.dead_letter_queue, why))?;

        let IdBounds { max, keep_ms } = self.duplicate_ids;
        check_range("queues.duplicate_ids", u64::from(max), 0..=500_000)?;
        // The store keeps no duplicate id for longer than a day.
        check_range("queues.duplicate_ids_keep_ms", keep_ms, 1_000..=DAY_MS)
    }

    fn check_transactions(&self) -> Result<(), ConfigError> {
        let tx = &self.transactions;
        check_range(
            "transactions.max_staged_bytes",
            tx.max_staged_bytes,
            64 << 10..=1 << 40,
        )?;

        // The memory is divided among the shards, and each share must hold the largest message that
        // is kept in memory (1 MiB).
        let least = u64::from(self.shards) << 20;
        check_range(
            "transactions.max_memory_bytes",
            tx.max_memory_bytes,
            least..=1 << 40,
        )?;

        check_range(
            "transactions.max_open_per_connection",
            u64::from(tx.max_open_per_connection),
            1..=1 << 20,
        )?;
        check_range(
            "transactions.max_branches",
            u64::from(tx.max_branches),
            1..=1 << 24,
        )?;
        check_range(
            "transactions.local_timeout_ms",
            tx.local_timeout_ms,
            0..=365 * DAY_MS,
        )?;
        check_range(
            "transactions.branch_timeout_ms",
            tx.branch_timeout_ms,
            0..=365 * DAY_MS,
        )?;
        check_range(
            "transactions.max_branch_timeout_ms",
            tx.max_branch_timeout_ms,
            0..=365 * DAY_MS,
        )?;
        check_range(
            "transactions.remember_ms",
            tx.remember_ms,
            1_000..=7 * DAY_MS,
        )?;
        check_range(
            "transactions.max_remembered",
            u64::from(tx.max_remembered),
            1..=1 << 24,
        )?;
        check_range(
            "transactions.in_doubt_alarm_ms",
            tx.in_doubt_alarm_ms,
            0..=365 * DAY_MS,
        )?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_within_every_bound() {
        assert_eq!(Config::default().check(), Ok(()));
    }

    #[test]
    fn a_value_outside_its_bounds_is_named_with_the_rule() {
        let error = Config {
            max_frame_bytes: 511,
            ..Config::default()
        }
        .check()
        .unwrap_err();
        assert_eq!(
            error.to_string(),
            "limits.max_frame_bytes = 511: must be 512 to 16777216"
        );
        let error = Config {
            shards: 0,
            ..Config::default()
        }
        .check()
        .unwrap_err();
        assert_eq!(error.setting, "broker.shards");
        let error = Config {
            dead_letter_queue: "a\nb".into(),
            ..Config::default()
        }
        .check()
        .unwrap_err();
        assert_eq!(error.setting, "queues.dead_letter");
    }
}
