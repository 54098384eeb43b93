//! Queues and their statistics.

use crate::impact::Impact;
use crate::settings::Settings;
use serde::{Deserialize, Serialize};

keywords! {
    /// A limit of a queue.
    pub enum QueueLimit {
        Messages = "messages",
        Bytes = "bytes",
    }
}

/// Statistics and settings of a queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Queue {
    pub name: String,
    pub id: String,
    /// The shard that owns the queue.
    pub shard: u16,
    #[serde(flatten)]
    pub counts: Counts,
    /// Age of the oldest message; null if the queue is empty.
    pub oldest_age_ms: Option<u64>,
    /// Whether an operator has paused delivery.
    pub paused: bool,
    /// Whether the queue has reached a limit.
    pub full: bool,
    /// The limit that was reached; null if the queue is not full.
    pub full_limit: Option<QueueLimit>,
    /// The node that is the queue's home now. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home_node: Option<String>,
    /// Transfers of messages to other nodes. Absent outside a cluster of several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transferred_total: Option<u64>,
    /// Messages that have left and are retained. This and the next five fields are absent
    /// if the queue has neither retention nor retained messages, and in the response to a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_bytes: Option<u64>,
    /// The part of `retained` that a restore would bring back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_bytes: Option<u64>,
    /// Non-persistent messages that have left since the start, outside of transactions, and are not retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unretained_total: Option<u64>,
    /// How far back retention really reaches, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_since_ms: Option<i64>,
    pub settings: Settings,
    /// What the change does. Only the response to a PATCH has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// Present if a change is valid, but probably needs attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

merge_rules!(Queue {
    Own: name, id, shard, settings, impact, warnings;
    Flattened(Counts): counts;
    Max: oldest_age_ms, retained_since_ms;
    Any: paused, full;
    First: full_limit, home_node;
    Sum: transferred_total, retained, retained_bytes, restorable, restorable_bytes, unretained_total;
});

/// Statistics of one queue, or their sums over all queues.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Counts {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages waiting for their delivery time.
    pub scheduled: u64,
    /// Messages delivered to consumers and not yet settled.
    pub acquired: u64,
    /// Messages settled in a transaction that has not completed.
    pub removing: u64,
    /// Messages being moved to another queue.
    pub moving: u64,
    /// Messages set aside because they cannot be read.
    pub damaged: u64,
    /// Messages received but not yet durable or committed.
    pub staged: u64,
    /// The part of `staged` that in-doubt branches add.
    pub prepared_in: u64,
    /// The part of `removing` that in-doubt branches remove.
    pub prepared_out: u64,
    /// The sum of `ready`, `scheduled`, `acquired`, `removing`, `moving` and `damaged`.
    pub depth: u64,
    /// Size of queued messages in bytes.
    pub bytes: u64,
    /// Attached consumers.
    pub consumers: u64,
    /// Unused link credit of consumers.
    pub credit: u64,
    /// Producers that wait because a limit is reached.
    pub blocked_producers: u64,
    /// Messages enqueued.
    pub enqueued_total: u64,
    /// Messages acknowledged by consumers.
    pub acknowledged_total: u64,
    /// Repeated deliveries of messages.
    pub redelivered_total: u64,
    /// Messages discarded as duplicates.
    pub duplicates_total: u64,
    /// Messages expired.
    pub expired_total: u64,
    /// Messages moved to a dead-letter queue.
    pub dead_lettered_total: u64,
    /// Messages purged.
    pub purged_total: u64,
    /// Messages moved to another queue by an operator.
    pub moved_total: u64,
}

merge_rules!(Counts {
    Sum: ready, scheduled, acquired, removing, moving, damaged, staged, prepared_in, prepared_out,
        depth, bytes, consumers, credit, blocked_producers, enqueued_total, acknowledged_total,
        redelivered_total, duplicates_total, expired_total, dead_lettered_total, purged_total,
        moved_total;
});

/// One page of queues.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct QueuePage {
    pub queues: Vec<Queue>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// The result of deleting or purging a queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Removed {
    /// Name of the queue.
    pub name: String,
    /// Number of messages removed.
    pub messages: u64,
    /// A deletion for one node has only purged that node, because others may use the queue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
}

/// Whether a queue is paused.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Paused {
    pub name: String,
    pub paused: bool,
}

responses!(Queue, QueuePage, Removed, Paused);
pages!(QueuePage.queues: Queue);
