//! Retained messages: their outcomes, traces, replays and restores.

use crate::messages::SequenceNumber;
use serde::{Deserialize, Serialize};

/// How a retained message left its queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Retained {
    /// `acknowledged`, `dead-lettered`, `moved`, `forwarded`, or the reason for a discard, such as `purged`.
    pub outcome: String,
    /// Why it was dead-lettered.
    pub reason: Option<String>,
    /// Milliseconds since 1970.
    pub left_ms: i64,
    pub user: Option<String>,
    pub consumer: Option<String>,
    /// The queue that it went to.
    pub target: Option<String>,
    /// Deliveries, including the last.
    pub deliveries: u32,
    /// Whether a restore would bring it back.
    pub restorable: bool,
}

/// What retention and undo keep. Sizes are those of the messages, so a shared body counts for each.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RetainedSpace {
    /// Messages that have left their queue and are kept, including restorable ones.
    pub retained: u64,
    pub retained_bytes: u64,
    /// The part of `retained` that a restore would bring back.
    pub restorable: u64,
    pub restorable_bytes: u64,
    /// The part of `retained_bytes` that belongs to deleted queues.
    pub deleted_queue_bytes: u64,
}

merge_rules!(RetainedSpace {
    Sum: retained, retained_bytes, restorable, restorable_bytes, deleted_queue_bytes;
});

/// The messages with one message id or correlation id, and where they were looked for.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Trace {
    /// At most 1000 for each node.
    pub copies: Vec<TracedCopy>,
    /// Messages that no queue took. At most 10 for each node, from those since its start.
    #[serde(default)]
    pub unroutable: Vec<Unroutable>,
    /// At most 1000 for each node. Unfinished searches come first, and then queues with retention.
    pub searched: Vec<SearchedQueue>,
    /// Further queues that `searched` omits.
    pub unlisted: u64,
    /// Whether the search ended early, at its time limit or at the limit on copies.
    pub partial: bool,
}

merge_rules!(Trace {
    Own: copies, unroutable, searched;
    Sum: unlisted;
    Any: partial;
});

impl Trace {
    /// Returns whether a message with the id is known to have found no queue.
    pub fn is_unroutable(&self) -> bool {
        self.unroutable.iter().any(|message| message.has_id)
    }

    /// Orders the copies of all nodes by when they left. Those that still wait come last.
    /// Drops the unroutable messages that were only a guess, if the id was found.
    pub fn sort(&mut self) {
        if !self.copies.is_empty() || self.is_unroutable() {
            self.unroutable.retain(|message| message.has_id);
        }

        packhorse_model::sort_by_key(&mut self.copies, |copy| {
            let left_ms = copy
                .retained
                .as_ref()
                .map_or(i64::MAX, |retained| retained.left_ms);
            (left_ms, copy.arrived_ms)
        });
    }
}

/// A message that is or was in one queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TracedCopy {
    pub queue: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether the queue has been deleted.
    pub deleted: bool,
    pub sequence: String,
    pub message_id: Option<String>,
    pub correlation_id: Option<String>,
    /// Its state in the queue, or its outcome if it has left.
    pub state: String,
    /// Milliseconds since 1970.
    pub arrived_ms: i64,
    pub retained: Option<Retained>,
    /// Null if it was not recorded, as in a queue without retention.
    pub producer: Option<TracedProducer>,
    pub timeline: Vec<TraceEvent>,
}

/// Who has sent a message.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TracedProducer {
    /// The user whom the broker has authenticated.
    pub user: Option<String>,
    /// The name that a client without an account has given.
    pub unverified_user: Option<String>,
    /// The protocol of the connection, or `http`.
    pub protocol: String,
    /// The network address. Over HTTP it has no port.
    pub peer: Option<String>,
    /// The id that the connection had on its node.
    pub connection_id: Option<String>,
    /// The name that the client has given itself.
    pub client: Option<String>,
    /// The node that accepted the message.
    pub node: Option<String>,
}

/// A message that no binding or filter matched.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Unroutable {
    /// The exchange or address that it was sent to.
    pub address: String,
    /// Null unless `address` is an exchange.
    pub routing_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Milliseconds since 1970.
    pub at_ms: i64,
    /// Whether it has the traced id. Otherwise it is the latest of so many that the broker has forgotten earlier ones.
    pub has_id: bool,
    pub producer: Option<TracedProducer>,
    /// The same in words.
    pub text: String,
}

/// Something that happened to a message.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TraceEvent {
    /// Milliseconds since 1970; null for the present state.
    pub at_ms: Option<i64>,
    pub text: String,
}

/// What a trace could see of one queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SearchedQueue {
    pub queue: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether the queue has been deleted.
    pub deleted: bool,
    /// Since when it has the persistent messages that left, in milliseconds since 1970; null without retention.
    pub since_ms: Option<i64>,
    /// Whether some of its messages were not searched.
    pub partial: bool,
    /// The same in words.
    pub coverage: String,
}

/// Which retained messages to replay or restore, and where to.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReplayArguments {
    /// Only messages that left the queue at this time or later, such as `1h` or `2026-03-01 14:30`. UTC unless it names a zone.
    pub since: Option<String>,
    /// Only messages that left the queue at this time or earlier.
    pub until: Option<String>,
    /// A JMS selector.
    pub selector: Option<String>,
    /// Comma-separated outcomes, such as `acknowledged`.
    pub outcome: Option<String>,
    /// Only count the messages. The operation's `total` is the result.
    pub dry_run: Option<bool>,
    /// The target, if it is not the same queue.
    pub to: Option<String>,
    /// For a restore: which `removal` to undo. By default that of the existing queue's messages, or else the latest.
    pub removal: Option<String>,
    /// For a replay: take the messages of the deleted queue of this name, and not of its successor. Needs `to`.
    pub deleted: Option<bool>,
    /// For a replay: only these messages, as the list of retained messages names them. At most 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequences: Option<Vec<SequenceNumber>>,
    /// For a replay: text that the body contains, in any case. At most 1000 messages of a node may match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// For a replay: also take the messages whose copies from an earlier replay are still in the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub again: Option<bool>,
}

/// Which retained messages to erase.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EraseArguments {
    /// Only messages that left the queue at this time or later, such as `1h` or `2026-03-01 14:30`. UTC unless it names a zone.
    pub since: Option<String>,
    /// Only messages that left the queue at this time or earlier.
    pub until: Option<String>,
    /// A JMS selector.
    pub selector: Option<String>,
    /// Comma-separated outcomes, such as `acknowledged`.
    pub outcome: Option<String>,
    /// Only count the messages. The operation's `total` is the result.
    pub dry_run: Option<bool>,
    /// Text that the body contains, in any case.
    pub search: Option<String>,
    /// Required to erase without a condition.
    pub all: Option<bool>,
}

/// What operators have removed and can still restore.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RestorableList {
    /// One page, newest first. The first pages have the latest deleted queues, and the last ones the purges.
    pub removals: Vec<Restorable>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
    /// A restore with this `since` undoes only the removals that follow this response.
    pub next_since_ms: i64,
}

merge_rules!(RestorableList {
    Own: removals, next;
    Min: next_since_ms;
});

impl RestorableList {
    /// See [`Restorable::merge`].
    pub fn merged(self) -> Vec<Restorable> {
        Restorable::merge(self.removals)
    }
}

/// A deleted queue, or the messages that were purged or deleted from an existing one.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Restorable {
    pub queue: String,
    /// Identifies it among those of the same name, on all nodes.
    pub removal: String,
    /// Whether the queue itself was deleted.
    pub deleted: bool,
    pub messages: u64,
    /// Milliseconds since 1970.
    pub removed_ms: i64,
    /// Until when all of it is kept, unless the disk fills.
    pub until_ms: i64,
    /// Who deleted the queue.
    pub user: Option<String>,
    /// A suggested target, if the queue was exclusive to a connection and so cannot return.
    pub to: Option<String>,
}

impl Restorable {
    /// Adds up the parts that the nodes have of each removal. The newest comes first.
    pub fn merge(mut parts: Vec<Restorable>) -> Vec<Restorable> {
        packhorse_model::sort_by(&mut parts, |a, b| {
            (&a.queue, &a.removal).cmp(&(&b.queue, &b.removal))
        });

        let mut merged = Vec::<Restorable>::new();
        for part in parts {
            match merged.last_mut() {
                Some(sum) if sum.queue == part.queue && sum.removal == part.removal => {
                    sum.messages = sum.messages.saturating_add(part.messages);
                    sum.until_ms = sum.until_ms.min(part.until_ms);
                }
                _ => merged.push(part),
            }
        }

        packhorse_model::sort_by(&mut merged, |a, b| b.removed_ms.cmp(&a.removed_ms));
        merged
    }

    /// Returns the key that divides the list into pages. It is the same on all nodes, so it omits the
    /// time of a purge, which is not.
    pub fn page_key(&self) -> String {
        if !self.deleted {
            return format!("purged:{}", self.queue);
        }

        let newest_first = i64::MAX - self.removed_ms.max(0);
        format!("deleted:{newest_first:019}:{}:{}", self.removal, self.queue)
    }

    /// Returns whether a text has the form of a [`Restorable::page_key`].
    pub fn is_page_key(text: &str) -> bool {
        text.starts_with("purged:") || text.starts_with("deleted:")
    }
}

responses!(Trace, RestorableList, Restorable, RetainedSpace);
pages!(RestorableList.removals: Restorable);
