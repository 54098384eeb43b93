//! Merges the messages that a job has read from its cursors into their original order.

use packhorse_engine::mail::{JobContent, JobCursor, JobItem, JobMessage};
use packhorse_model::{LargeId, Sequence};
use std::collections::VecDeque;

/// Maximum messages in one batch.
const BATCH_MESSAGES: usize = 1024;
/// How much later a transfer between nodes can make a message seem to have arrived.
const ARRIVAL_ERROR_MS: u64 = 1_000;

/// What has been read ahead of one cursor.
#[derive(Debug, Default)]
struct Feed {
    items: VecDeque<JobItem>,
    /// Where reading continues, unless it is complete.
    next: Option<Sequence>,
}

/// One feed for each cursor of a job, with the same index.
#[derive(Debug, Default)]
pub(super) struct Feeds(Vec<Feed>);

impl Feeds {
    /// Adds the feeds of new cursors.
    pub(super) fn extend(&mut self, cursors: &[JobCursor]) {
        for cursor in cursors.iter().skip(self.0.len()) {
            self.0.push(Feed {
                items: VecDeque::new(),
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
    ) {
        let feed = &mut self.0[cursor];
        let items = messages.into_iter().map(|message| JobItem {
            cursor,
            message,
            copy: None,
        });
        feed.items.extend(items);
        feed.next = next;
    }

    /// Returns the earliest message that has been read.
    pub(super) fn first(&mut self) -> Option<&mut JobItem> {
        let heads = self.0.iter_mut().filter_map(|feed| feed.items.front_mut());
        heads.reduce(|first, other| {
            if precedes(&other.message, &first.message) {
                other
            } else {
                first
            }
        })
    }

    /// Takes the next messages, up to one that must be read or whose file must be copied.
    pub(super) fn take_batch(&mut self) -> Vec<JobItem> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_MESSAGES
            && self.next_read().is_none()
            && let Some(first) = self.first()
            && (first.copy.is_some() || !matches!(first.message.content, JobContent::File { .. }))
        {
            let cursor = first.cursor;
            batch.extend(self.0[cursor].items.pop_front());
        }
        batch
    }

    /// Returns the end of a batch that the target has not taken.
    pub(super) fn put_back(&mut self, items: Vec<JobItem>) {
        for item in items.into_iter().rev() {
            self.0[item.cursor].items.push_front(item);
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

/// Compares messages of different cursors, whose sequence numbers say nothing. If they arrived at
/// about the same time, the order in which they left is the one that consumers have seen.
fn precedes(one: &JobMessage, other: &JobMessage) -> bool {
    if one.head.arrived_ms.abs_diff(other.head.arrived_ms) > ARRIVAL_ERROR_MS {
        one.head.arrived_ms < other.head.arrived_ms
    } else {
        one.left_ms < other.left_ms
    }
}
