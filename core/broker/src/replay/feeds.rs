//! Merges the messages that a job has read from its cursors into their original order.

use super::wire::Position;
use packhorse_engine::mail::{JobContent, JobCursor, JobItem, JobMessage, ListId};
use packhorse_engine::queues::can_lend_together;
use packhorse_model::{LargeId, Sequence};
use std::collections::VecDeque;

/// Maximum messages in one batch.
const BATCH_MESSAGES: usize = 1024;
/// How much later a transfer between nodes can make a message seem to have arrived.
const ARRIVAL_ERROR_MS: u64 = 1_000;

/// What has been read ahead of one cursor.
#[derive(Debug)]
struct Feed {
    list: ListId,
    items: VecDeque<JobItem>,
    /// The first positions of `items`, by the queue that they were published to.
    origins: Vec<(ListId, VecDeque<Sequence>)>,
    /// Where reading continues, unless it is complete.
    next: Option<Sequence>,
}

impl Feed {
    fn origin(&mut self, list: ListId) -> &mut VecDeque<Sequence> {
        let index = self.origins.iter().position(|(origin, _)| *origin == list);
        let index = index.unwrap_or(self.origins.len());
        if index == self.origins.len() {
            self.origins.push((list, VecDeque::new()));
        }
        &mut self.origins[index].1
    }

    fn push_back(&mut self, item: JobItem) {
        let position = Position::of(&item.message, self.list);
        self.origin(position.list).push_back(position.sequence);
        self.items.push_back(item);
    }

    fn push_front(&mut self, item: JobItem) {
        let position = Position::of(&item.message, self.list);
        self.origin(position.list).push_front(position.sequence);
        self.items.push_front(item);
    }

    fn pop_front(&mut self) -> Option<JobItem> {
        let item = self.items.pop_front()?;
        let position = Position::of(&item.message, self.list);
        self.origin(position.list).pop_front();
        self.origins.retain(|(_, sequences)| !sequences.is_empty());
        Some(item)
    }

    /// Returns whether the feed's next message from the same first queue lies before `position`.
    fn has_earlier(&self, position: Position) -> bool {
        self.origins.iter().any(|(list, sequences)| {
            *list == position.list
                && sequences
                    .front()
                    .is_some_and(|next| *next < position.sequence)
        })
    }
}

/// One feed for each cursor of a job, with the same index.
#[derive(Debug, Default)]
pub(super) struct Feeds(Vec<Feed>);

impl Feeds {
    /// Adds the feeds of new cursors.
    pub(super) fn extend(&mut self, cursors: &[JobCursor]) {
        for cursor in cursors.iter().skip(self.0.len()) {
            self.0.push(Feed {
                list: cursor.list,
                items: VecDeque::new(),
                origins: Vec::new(),
                next: (cursor.next < cursor.below).then_some(cursor.next),
            });
        }
    }

    /// Returns a cursor that must be read before the next message is known, and from where.
    pub(super) fn next_read(&self) -> Option<(usize, Sequence)> {
        let mut empty = self
            .0
            .iter()
            .enumerate()
            .filter(|(_, feed)| feed.items.is_empty());
        empty.find_map(|(cursor, feed)| Some((cursor, feed.next?)))
    }

    pub(super) fn add_page(
        &mut self,
        cursor: usize,
        messages: Vec<JobMessage>,
        next: Option<Sequence>,
        is_moved: bool,
    ) {
        let feed = &mut self.0[cursor];
        for message in messages {
            feed.push_back(JobItem {
                cursor,
                message,
                copy: None,
                is_moved,
                is_unstored: false,
            });
        }
        feed.next = next;
    }

    /// Returns the earliest message that has been read. Positions order the messages that were
    /// published on one node, and only between nodes do times decide.
    pub(super) fn first(&mut self) -> Option<&mut JobItem> {
        let heads = || self.0.iter().filter_map(|feed| feed.items.front());
        let is_next_of_origin = |item: &&JobItem| {
            let position = Position::of(&item.message, self.0[item.cursor].list);
            !self.0.iter().any(|feed| feed.has_earlier(position))
        };

        let first = earliest(heads().filter(is_next_of_origin)).or_else(|| earliest(heads()))?;
        let cursor = first.cursor;
        self.0[cursor].items.front_mut()
    }

    /// Takes the next messages, up to one that must be read, whose file must be copied, or that
    /// cannot be stored together with the first.
    pub(super) fn take_batch(&mut self) -> Vec<JobItem> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_MESSAGES
            && self.next_read().is_none()
            && let Some(first) = self.first()
            && !needs_file_copy(first)
            && batch.first().is_none_or(|start| fit_together(start, first))
        {
            let cursor = first.cursor;
            batch.extend(self.0[cursor].pop_front());
        }
        batch
    }

    /// Returns the end of a batch that the target has not taken.
    pub(super) fn put_back(&mut self, items: Vec<JobItem>) {
        for item in items.into_iter().rev() {
            self.0[item.cursor].push_front(item);
        }
    }

    /// Drops all feeds. Returns the files that were copied for their messages.
    pub(super) fn clear(&mut self) -> Vec<LargeId> {
        let items = std::mem::take(&mut self.0)
            .into_iter()
            .flat_map(|feed| feed.items);
        items.filter_map(|item| item.copy).collect()
    }
}

pub(super) fn needs_file_copy(item: &JobItem) -> bool {
    matches!(item.message.content, JobContent::File { .. }) && item.copy.is_none() && !item.is_moved
}

/// Returns whether two messages are both copied, or both moved under one loan.
fn fit_together(one: &JobItem, other: &JobItem) -> bool {
    if !one.is_moved && !other.is_moved {
        return true;
    }
    one.cursor == other.cursor && can_lend_together(one.message.sequence, other.message.sequence)
}

fn earliest<'i>(items: impl Iterator<Item = &'i JobItem>) -> Option<&'i JobItem> {
    items.reduce(|first, other| {
        if precedes(&other.message, &first.message) {
            other
        } else {
            first
        }
    })
}

/// Compares messages that were published on different nodes. If they arrived at
/// about the same time, the order in which they left is the one that consumers have seen.
fn precedes(one: &JobMessage, other: &JobMessage) -> bool {
    if one.head.arrived_ms.abs_diff(other.head.arrived_ms) > ARRIVAL_ERROR_MS {
        one.head.arrived_ms < other.head.arrived_ms
    } else {
        one.left_ms < other.left_ms
    }
}
