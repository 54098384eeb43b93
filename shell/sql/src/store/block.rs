//! The row changes of one group commit, as arguments of `packhorse.apply`.
//!
//! Changes to messages run in rounds of three steps: insert, change, delete. Each goes into the
//! earliest step after the last one that touches the same message, so ordinary traffic needs one
//! insert and one delete per block.

mod moved;
mod steps;

pub(super) use moved::MovedKeys;
pub(super) use steps::{INSERT_REFS, STEP_ROWS, with_insert_params};

use super::outbox::Settlement;
use super::pages::PageChanges;
use super::ranges::Ranges;
use crate::codec::{HeadBytes, Hex, StoredOverlay, StoredRedelivery, checksum, head_bytes};
use crate::connection::Param;
use crate::error::Error;
use crate::fence::{Fence, Transaction};
use bytes::Bytes;
use moved::{MovedSteps, of_round, push_span};
use packhorse_model::{EntryKey, Head, QueueId, Sequence, SortedMap};
use packhorse_store::{Run, Runs};
use serde::Serialize;
use serde_json::value::RawValue;
use std::ops::{Not, Range};
use tokio_postgres::types::Type;

const APPLY: &str = "SELECT packhorse.apply($1, $2, $3, $4, $5, $6::jsonb, $7, $8, $9, $10, $11, $12, $13, $14, $15, \
                     $16, $17, $18, $19, $20, $21, $22, $23, $24)";
/// A block that only adds one message, as most do when sends arrive one at a time. The server would
/// spend more on the arrays of [`APPLY`] than on the row.
const INSERT_ONE: &str = "
    INSERT INTO packhorse.ref (node, queue, sequence, head, level, volatile, length, body, crc, bytes)
    SELECT $1, $5, $6, $7, $8, $9, $10, $11, $12, $13 FROM packhorse.fence($1, $2, $3, $4)";

#[derive(Clone, Copy)]
enum Step {
    Insert,
    Change,
    Delete,
}

/// The steps of one round.
const STEPS: i32 = 3;
/// A block takes no further batch once it has this many rounds, or [`MAX_ROWS`] changes to
/// messages.
const MAX_ROUNDS: i32 = 16;
const MAX_ROWS: u64 = 32_768;
/// The same for moved messages, so that a purge or a restore delays other confirms only briefly.
const MAX_MOVED_MESSAGES: u64 = 2048;

/// A closed range of one queue's messages.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Span {
    queue: u64,
    first: Sequence,
    last: Sequence,
}

impl Span {
    pub(super) fn new(queue: QueueId, first: Sequence, last: Sequence) -> Span {
        // Sequence numbers are stored as `bigint`.
        let max = i64::MAX as u64;
        Span {
            queue: queue.0,
            first: first.min(max),
            last: last.min(max),
        }
    }

    /// Returns the span of `count` messages, unless that is 0.
    pub(super) fn counted(queue: QueueId, first: Sequence, count: u64) -> Option<Span> {
        let last = first.saturating_add(count.checked_sub(1)?);
        Some(Span::new(queue, first, last))
    }

    /// Appends `next` if it follows directly.
    fn try_extend(&mut self, next: Span) -> bool {
        let follows = self.queue == next.queue && self.last + 1 == next.first;
        if follows {
            self.last = next.last;
        }
        follows
    }
}

impl From<EntryKey> for Span {
    fn from(key: EntryKey) -> Span {
        Span::new(key.queue, key.sequence, key.sequence)
    }
}

/// A case of `packhorse.change_refs`.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Change {
    /// Inserts the messages that these rows of `work` add.
    Commit {
        versions: Ranges,
    },
    Hold,
    Redeliver(StoredRedelivery),
    Relocate {
        to_queue: u64,
        to_sequence: Sequence,
        head: Hex<Head>,
        level: u8,
        deliveries: u32,
        attempts: u32,
        overlay: Box<StoredOverlay>,
    },
    /// Copies the messages into a retention queue of their queue.
    Retain {
        to_queue: u64,
        left_ms: u64,
        deliveries: u32,
        overlay: Box<StoredOverlay>,
    },
    State {
        state: char,
    },
    Origin {
        route: Hex<Bytes>,
        origin_offset: i64,
    },
    ExactMark {
        marked_ms: i64,
    },
    Restart {
        deliveries: u32,
        blame: Option<u32>,
    },
}

impl Change {
    /// Returns the keys that this change to `span` creates in another queue.
    fn target(&self, span: Span) -> Option<Span> {
        match *self {
            Change::Relocate {
                to_queue,
                to_sequence,
                ..
            } => Some(Span::new(QueueId(to_queue), to_sequence, to_sequence)),
            Change::Retain { to_queue, .. } => Some(Span {
                queue: to_queue,
                ..span
            }),
            _ => None,
        }
    }
}

#[derive(Serialize)]
struct SpanChange<C = Change> {
    #[serde(flatten)]
    span: Span,
    #[serde(flatten)]
    change: C,
}

impl SpanChange {
    /// Equal changes to adjacent messages are merged.
    fn append_to(self, changes: &mut Vec<SpanChange>) {
        if let Some(last) = changes.last_mut()
            && last.change == self.change
            && last.span.try_extend(self.span)
        {
            return;
        }
        changes.push(self);
    }
}

/// Where a message's content is stored.
pub(super) enum Location {
    Inline(Bytes),
    Body { id: i64, length: u64 },
}

/// A new row of `ref`.
pub(super) struct Insert {
    round: i32,
    queue: i64,
    sequence: i64,
    head: HeadBytes,
    level: i16,
    volatile: bool,
    length: i64,
    body: Option<i64>,
    bytes: Option<Bytes>,
}

impl Insert {
    /// Sends this row as a whole block.
    async fn send_alone(&self, fence: &mut Fence, tip: i64, broker_ms: u64) -> Result<(), Error> {
        let bytes = self.bytes.as_deref();
        let params: [Param<'_>; _] = [
            (&(broker_ms as i64), Type::INT8),
            (&self.queue, Type::INT8),
            (&self.sequence, Type::INT8),
            (&self.head.as_slice(), Type::BYTEA),
            (&self.level, Type::INT2),
            (&self.volatile, Type::BOOL),
            (&self.length, Type::INT8),
            (&self.body, Type::INT8),
            (&bytes.map(checksum), Type::INT4),
            (&bytes, Type::BYTEA),
        ];
        fence.send(tip, INSERT_ONE, &params).await
    }
}

/// Rows of `ref` to delete.
struct Delete {
    round: i32,
    span: Span,
}

/// A new row of `body` (without a start) or `chunk`.
struct Piece {
    body: i64,
    start: Option<i64>,
    bytes: Option<Bytes>,
}

/// The part of a block that travels as JSON.
#[derive(Default, Serialize)]
pub(super) struct More {
    /// The changes to messages, indexed by round.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<Vec<SpanChange>>,
    #[serde(flatten)]
    moved: MovedSteps,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) work: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Ranges::is_empty")]
    pub(super) dropped_work: Ranges,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) tables: Vec<Box<RawValue>>,
    /// The rows that `tables` adds and drops.
    #[serde(skip)]
    pub(super) table_rows: usize,
    /// Bodies to delete unless something refers to them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) released: Vec<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_queue: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) deleted_queues: Vec<u64>,
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) sweep: bool,
    #[serde(skip_serializing_if = "Settlement::is_empty")]
    pub(super) outbox: Settlement,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pages: Option<PageChanges>,
}

pub(super) fn json(value: &impl Serialize) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("rows have only string keys")
}

/// The row changes that one transaction commits.
#[derive(Default)]
pub(super) struct Block {
    /// By queue, the last step that touches each message, counted over all rounds.
    touched: SortedMap<u64, Runs<i32>>,
    rounds: i32,
    /// An upper bound for the changes to messages.
    rows: u64,
    /// An upper bound for the messages that it moves without their rows.
    moved_messages: u64,
    /// Includes the moves of this block and of all earlier ones.
    pub(super) moved_keys: MovedKeys,
    inserts: Vec<Insert>,
    deletes: Vec<Delete>,
    pieces: Vec<Piece>,
    pub(super) more: More,
}

impl Block {
    pub(super) fn new(moved_keys: MovedKeys) -> Block {
        Block {
            moved_keys,
            ..Block::default()
        }
    }

    /// Returns whether the block should take no further batch, because it is much work for its
    /// size.
    pub(super) fn is_full(&self) -> bool {
        self.rounds >= MAX_ROUNDS
            || self.rows >= MAX_ROWS
            || self.moved_messages >= MAX_MOVED_MESSAGES
    }

    /// Returns the queue and range of all touched messages, and whether they end up deleted.
    pub(super) fn touched(&self) -> impl Iterator<Item = (u64, Range<Sequence>, bool)> {
        let runs = self
            .touched
            .iter()
            .flat_map(|(queue, runs)| runs.iter_from(0).map(|run| (*queue, run)));
        runs.map(|(queue, run)| (queue, run.keys(), run.tag % STEPS == Step::Delete as i32))
    }

    /// Schedules `step` for the messages of `spans`, and returns its round. That is the first round
    /// in which the step comes after every earlier change to those messages.
    fn schedule(&mut self, step: Step, spans: &[Span]) -> i32 {
        // Steps are numbered across rounds, as `round * STEPS + step`.
        let last_step = spans.iter().filter_map(|span| self.last_step(span)).max();
        let round = match last_step {
            Some(last) => (last + STEPS - step as i32) / STEPS,
            None => 0,
        };

        for &Span { queue, first, last } in spans {
            let run = Run {
                first,
                count: (last + 1).saturating_sub(first),
                value: first,
                tag: round * STEPS + step as i32,
            };
            self.rows = self.rows.saturating_add(run.count);
            self.touched.entry(queue).or_default().insert(run);
        }

        self.rounds = self.rounds.max(round + 1);
        round
    }

    /// Returns the last step that touches a message of `span`, counted over all rounds.
    fn last_step(&self, span: &Span) -> Option<i32> {
        let runs = self.touched.get(&span.queue)?;
        runs.iter_from(span.first)
            .take_while(|run| run.first <= span.last)
            .map(|run| run.tag)
            .max()
    }

    pub(super) fn insert(&mut self, key: EntryKey, head: &Head, content: Location, volatile: bool) {
        let round = self.schedule(Step::Insert, &[key.into()]);
        self.require_own_rows(key.into(), round);

        let (length, body, bytes) = match content {
            Location::Inline(bytes) => (bytes.len() as i64, None, Some(bytes)),
            Location::Body { id, length } => (length as i64, Some(id), None),
        };

        self.inserts.push(Insert {
            round,
            queue: key.queue.0 as i64,
            sequence: key.sequence as i64,
            head: head_bytes(head),
            level: head.level().into(),
            volatile,
            length,
            body,
            bytes,
        });
    }

    /// Schedules a change to the rows of messages.
    pub(super) fn change(&mut self, span: impl Into<Span>, change: Change) {
        let span = span.into();
        let spans: &[Span] = match change.target(span) {
            Some(target) => &[span, target],
            None => &[span],
        };

        let round = self.schedule(Step::Change, spans);
        for &span in spans {
            self.require_own_rows(span, round);
        }
        SpanChange { span, change }.append_to(of_round(&mut self.more.changes, round));
    }

    pub(super) fn delete(&mut self, span: impl Into<Span>) {
        let span = span.into();
        let round = self.schedule(Step::Delete, &[span]);
        if self.moved_keys.may_overlap(span) {
            push_span(of_round(&mut self.more.moved.moved_deletes, round), span);
            return;
        }

        if let Some(last) = self.deletes.last_mut()
            && last.round == round
            && last.span.try_extend(span)
        {
            return;
        }
        self.deletes.push(Delete { round, span });
    }

    /// Adds a row to `body`. A large body has no bytes there.
    pub(super) fn add_body(&mut self, id: i64, bytes: Option<Bytes>) {
        self.pieces.push(Piece {
            body: id,
            start: None,
            bytes,
        });
    }

    pub(super) fn add_chunk(&mut self, body: i64, start: u64, bytes: Bytes) {
        self.pieces.push(Piece {
            body,
            start: Some(start as i64),
            bytes: Some(bytes),
        });
    }

    /// Returns when the block is durable. The first `inserted` rows are in a transaction that the
    /// fence has adopted.
    pub(super) async fn commit(
        self,
        fence: &mut Fence,
        broker_ms: u64,
        inserted: usize,
        on_full: impl FnMut(bool),
    ) -> Result<(), Error> {
        if self.needs_steps() {
            let steps = async |transaction: &mut Transaction<'_>| {
                self.apply_in_steps(transaction, broker_ms).await
            };
            return fence.commit_in_steps(steps, on_full).await;
        }

        let send = async |fence: &mut Fence, tip| {
            // Only the first attempt has the adopted transaction. Any later one sends all rows.
            let first = if fence.has_adopted() { inserted } else { 0 };
            self.send(fence, tip, broker_ms, &self.inserts[first..])
                .await
        };
        fence.commit_once(send, on_full).await
    }

    /// Sends the block as one statement.
    async fn send(
        &self,
        fence: &mut Fence,
        tip: i64,
        broker_ms: u64,
        inserts: &[Insert],
    ) -> Result<(), Error> {
        let Block {
            rounds,
            deletes,
            pieces,
            more,
            ..
        } = self;
        let sql = if more.pages.is_some() {
            &format!("{APPLY}, packhorse.update_pages($1, $6::jsonb -> 'pages')")
        } else {
            APPLY
        };

        let more = json(more);
        let only_inserts = deletes.is_empty() && pieces.is_empty() && more.get() == "{}";
        if only_inserts && let [insert] = inserts {
            return insert.send_alone(fence, tip, broker_ms).await;
        }

        let params: [Param<'_>; _] = [
            (&(broker_ms as i64), Type::INT8),
            (rounds, Type::INT4),
            (&more.get(), Type::TEXT),
            // New messages.
            (&column(inserts, |row| row.round), Type::INT4_ARRAY),
            (&column(inserts, |row| row.queue), Type::INT8_ARRAY),
            (&column(inserts, |row| row.sequence), Type::INT8_ARRAY),
            (
                &column(inserts, |row| row.head.as_slice()),
                Type::BYTEA_ARRAY,
            ),
            (&column(inserts, |row| row.level), Type::INT2_ARRAY),
            (&column(inserts, |row| row.volatile), Type::BOOL_ARRAY),
            (&column(inserts, |row| row.length), Type::INT8_ARRAY),
            (&column(inserts, |row| row.body), Type::INT8_ARRAY),
            (
                &column(inserts, |row| row.bytes.as_deref().map(checksum)),
                Type::INT4_ARRAY,
            ),
            (
                &column(inserts, |row| row.bytes.as_deref()),
                Type::BYTEA_ARRAY,
            ),
            // Deleted messages.
            (&column(deletes, |row| row.round), Type::INT4_ARRAY),
            (
                &column(deletes, |row| row.span.queue as i64),
                Type::INT8_ARRAY,
            ),
            (
                &column(deletes, |row| row.span.first as i64),
                Type::INT8_ARRAY,
            ),
            (
                &column(deletes, |row| row.span.last as i64),
                Type::INT8_ARRAY,
            ),
            // Bodies and chunks.
            (&column(pieces, |row| row.body), Type::INT8_ARRAY),
            (&column(pieces, |row| row.start), Type::INT8_ARRAY),
            (
                &column(pieces, |row| row.bytes.as_deref().map(checksum)),
                Type::INT4_ARRAY,
            ),
            (
                &column(pieces, |row| row.bytes.as_deref()),
                Type::BYTEA_ARRAY,
            ),
        ];
        fence.send(tip, sql, &params).await
    }
}

/// Returns one column of `rows`, as an array parameter.
fn column<'a, R, T>(rows: &'a [R], field: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().map(field).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_to_the_same_message_need_another_round() {
        let mut block = Block::default();
        let mut round =
            |step, first, last| block.schedule(step, &[Span::new(QueueId(1), first, last)]);
        for n in 0..100 {
            assert_eq!(
                (
                    round(Step::Insert, n, n),
                    round(Step::Change, n, n),
                    round(Step::Delete, n, n)
                ),
                (0, 0, 0)
            );
        }
        assert_eq!(round(Step::Insert, 7, 7), 1);
        assert_eq!(
            (round(Step::Change, 0, 50), round(Step::Change, 50, 60)),
            (1, 2)
        );
        assert_eq!(
            (
                round(Step::Insert, 100, 100),
                round(Step::Delete, 0, u64::MAX)
            ),
            (0, 2)
        );
    }
}
