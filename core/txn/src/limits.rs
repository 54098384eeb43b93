//! Transaction limits and settings, and the errors that report an exceeded limit.

use core::fmt;
use packhorse_model::{BrokerId, ShardId, TxnId};

/// Identifies a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Open transactions per connection, counting both local transactions and branches.
    OpenPerConnection,
    /// Bytes staged in one transaction.
    StagedBytes,
    /// Total number of branches, including prepared ones.
    Branches,
    /// Pending requests for one branch.
    Waiting,
}

impl Limit {
    /// Returns what a client that reached this limit should do next.
    fn advice(self) -> &'static str {
        match self {
            Limit::OpenPerConnection => "commit or roll back one of them first",
            Limit::StagedBytes => "commit the work in smaller transactions",
            Limit::Branches => {
                "complete some branches first; in-doubt branches need their transaction manager or an operator"
            }
            Limit::Waiting => "wait for the pending responses",
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Limit::OpenPerConnection => "open transactions per connection",
            Limit::StagedBytes => "bytes staged in a transaction",
            Limit::Branches => "XA branches",
            Limit::Waiting => "pending requests for a branch",
        })
    }
}

/// The error for a request that would exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The limit that was reached.
    pub limit: Limit,
    /// The configured maximum.
    pub value: u64,
    /// The value that the request would have resulted in.
    pub wanted: u64,
    /// The affected transaction, if it already exists.
    pub txn: Option<TxnId>,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(txn) = self.txn {
            write!(f, "transaction {txn}: ")?;
        }
        write!(
            f,
            "{}: {} exceeds the limit of {}; ",
            self.limit, self.wanted, self.value
        )?;
        f.write_str(self.limit.advice())
    }
}

/// Settings of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The shard that the coordinator runs on.
    pub shard: ShardId,
    /// The store's run number, which increases with every start.
    pub run: u64,
    /// This broker's id.
    pub broker: BrokerId,
    /// Maximum open transactions per connection.
    pub open_per_connection_max: u32,
    /// Maximum bytes staged per transaction.
    pub staged_bytes_max: u64,
    /// Maximum number of branches.
    pub branches_max: u32,
    /// Maximum pending requests for one branch.
    pub waiting_max: u32,
    /// Timeout in ms for a branch that does not request one. 0 disables it.
    pub branch_timeout_ms: u64,
    /// Upper bound in ms for the timeout of a branch. 0 means no bound.
    pub branch_timeout_max_ms: u64,
    /// Timeout in ms for a local transaction. 0 disables it.
    pub local_timeout_ms: u64,
    /// How long the outcome of a completed branch is remembered, ms of broker time.
    pub memory_ms: u64,
    /// Maximum number of remembered outcomes. Durable and non-durable outcomes are counted
    /// separately.
    pub memory_max: u32,
}

impl Config {
    /// Returns the default settings.
    #[must_use]
    pub fn new(shard: ShardId, run: u64, broker: BrokerId) -> Config {
        Config {
            shard,
            run,
            broker,
            open_per_connection_max: 1_000,
            staged_bytes_max: 2 << 30,
            branches_max: 100_000,
            waiting_max: 1_000,
            branch_timeout_ms: 300_000,
            branch_timeout_max_ms: 0,
            local_timeout_ms: 0,
            memory_ms: 600_000,
            memory_max: 100_000,
        }
    }
}
