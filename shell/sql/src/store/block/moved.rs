//! The steps of a block for messages that move without their rows, which the table `moved` lists.
//!
//! The usual statements take a row for the message of its key. The writer therefore keeps track of
//! the keys for which that may be wrong, and gives only those the slower steps.

use super::{Block, Change, Span, SpanChange, Step};
use crate::Error;
use crate::store::reader::Reader;
use packhorse_model::{QueueId, Sequence, SortedMap};
use serde::Serialize;

/// Returns each queue with moved messages or lent rows, and the end of the last such page.
const READ_ENDS: &str = "
    SELECT key.queue, (max(key.page) + 1) << 10
    FROM packhorse.moved, LATERAL (VALUES (queue, page), (row_queue, row_page)) key (queue, page)
    WHERE node = $1 GROUP BY 1";

/// Covers the keys of all moved messages and lent rows.
#[derive(Default)]
pub(in crate::store) struct MovedKeys {
    /// By queue, the sequence number after the last such key.
    ends: SortedMap<u64, Sequence>,
}

impl MovedKeys {
    pub(in crate::store) async fn read(reader: &mut Reader) -> Result<MovedKeys, Error> {
        let mut keys = MovedKeys::default();
        for row in reader.query(READ_ENDS, &[]).await? {
            let queue: i64 = row.get(0);
            let end: i64 = row.get(1);
            keys.ends.insert(queue as u64, end as u64);
        }
        Ok(keys)
    }

    pub(super) fn may_overlap(&self, span: Span) -> bool {
        self.ends
            .get(&span.queue)
            .is_some_and(|end| span.first < *end)
    }

    fn add(&mut self, span: Span) {
        let end = self.ends.entry(span.queue).or_default();
        *end = (*end).max(span.last + 1);
    }

    /// The caller must not delete messages of this queue afterwards, because its rows may be lent.
    pub(in crate::store) fn on_queue_deleted(&mut self, queue: QueueId) {
        self.ends.remove(&queue.0);
    }
}

/// The steps, each indexed by round.
#[derive(Default, Serialize)]
pub(super) struct MovedSteps {
    /// Keys whose messages get their own rows, before the round's inserts and changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) rewrites: Vec<Vec<Span>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) moves: Vec<Vec<SpanChange>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) moved_deletes: Vec<Vec<Span>>,
}

/// Returns the list of a round, and adds it if it is missing.
pub(super) fn of_round<T>(rounds: &mut Vec<Vec<T>>, round: i32) -> &mut Vec<T> {
    let round = round as usize;
    if rounds.len() <= round {
        rounds.resize_with(round + 1, Vec::new);
    }
    &mut rounds[round]
}

/// Appends a span, or extends the last one.
pub(super) fn push_span(spans: &mut Vec<Span>, span: Span) {
    if let Some(last) = spans.last_mut()
        && last.try_extend(span)
    {
        return;
    }
    spans.push(span);
}

impl Block {
    /// Schedules a [`Change::Retain`] or [`Change::Relocate`] that leaves the rows as they are.
    /// Unlike a copy, it takes the messages out of their queue.
    pub(in crate::store) fn move_messages(&mut self, span: impl Into<Span>, change: Change) {
        let span = span.into();
        let target = change.target(span).expect("a move has a target");
        let round = self.schedule(Step::Change, &[span, target]);

        self.moved_keys.add(span);
        self.moved_keys.add(target);
        self.moved_messages += span.rows();
        SpanChange { span, change }.append_to(of_round(&mut self.more.moved.moves, round));
    }

    /// Makes sure that the messages of `span` are exactly its rows when `round` begins.
    pub(super) fn require_own_rows(&mut self, span: Span, round: i32) {
        if self.moved_keys.may_overlap(span) {
            push_span(of_round(&mut self.more.moved.rewrites, round), span);
        }
    }
}
