//! The queue of the read lane, and what waits for index pages.

use crate::index::{Index, Lookup, Place};
use crate::io::DiskOp;
use crate::page::{Extent, PageKey};
use packhorse_model::{EntryKey, Map, QueueId};
use packhorse_store::LoadLarge;
use std::collections::VecDeque;

/// How many reads of bodies may run before each part of a large message.
const BODY_READS_PER_PART: usize = 8;

/// What a read is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// One of the reads of a load.
    Bodies {
        job: u64,
        read: usize,
    },
    Page {
        queue: QueueId,
        extent: Extent,
    },
    Large {
        shard: u16,
        load: LoadLarge,
    },
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) purpose: Purpose,
    pub(super) op: DiskOp,
    pub(super) is_retry: bool,
}

/// Something that continues when a page has been read.
#[derive(Debug)]
pub(super) enum Waiter {
    /// A shard's load.
    Lookup(u16, Lookup),
    /// The next block, which relocates these entries.
    Relocation(Vec<EntryKey>),
    Refresh(PageKey),
}

/// Reads that have not begun. A page is read once, however many wait for it.
#[derive(Debug, Default)]
pub(super) struct Reads {
    queue: VecDeque<Read>,
    waiters: Map<Place, Vec<Waiter>>,
    /// The number of [`Waiter::Relocation`]s.
    blocking: usize,
}

impl Reads {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether the next block waits for a page.
    pub(super) fn is_blocking(&self) -> bool {
        self.blocking > 0
    }

    pub(super) fn pop(&mut self) -> Option<Read> {
        self.queue.pop_front()
    }

    pub(super) fn clear(&mut self) {
        self.queue.clear();
    }

    pub(super) fn push(&mut self, purpose: Purpose, op: DiskOp) {
        self.insert(Read {
            purpose,
            op,
            is_retry: false,
        });
    }

    pub(super) fn retry(&mut self, read: Read) {
        self.insert(Read {
            is_retry: true,
            ..read
        });
    }

    /// Queues a read by priority. Pages go first, because a block may be waiting for one.
    ///
    /// A part of a large message overtakes all but a few body reads. Its parts are requested one at
    /// a time, so it would otherwise wait for the whole queue once per part, and delay the messages
    /// behind it.
    fn insert(&mut self, read: Read) {
        let is_page = |read: &&Read| matches!(read.purpose, Purpose::Page { .. });
        let is_body = |read: &&Read| matches!(read.purpose, Purpose::Bodies { .. });
        let at = match read.purpose {
            Purpose::Page { .. } => self.queue.iter().take_while(is_page).count(),
            Purpose::Large { .. } => {
                let trailing_bodies = self.queue.iter().rev().take_while(is_body).count();
                let overtaken = trailing_bodies.saturating_sub(BODY_READS_PER_PART);
                self.queue.len() - overtaken
            }
            Purpose::Bodies { .. } => self.queue.len(),
        };
        self.queue.insert(at, read);
    }

    /// Adds a waiter for a page. The first waiter queues the read.
    pub(super) fn await_page(&mut self, queue: QueueId, extent: Extent, waiter: Waiter) {
        let waiters = self.waiters.entry(extent.place).or_default();
        waiters.push(waiter);
        if waiters.len() == 1 {
            self.push(
                Purpose::Page { queue, extent },
                DiskOp::read_at(extent.place, extent.length),
            );
        }
    }

    /// Removes and returns what waits for the page at `place`.
    pub(super) fn take_waiters(&mut self, place: Place) -> Vec<Waiter> {
        let waiters = self.waiters.remove(&place).unwrap_or_default();
        self.blocking -= waiters
            .iter()
            .filter(|waiter| matches!(waiter, Waiter::Relocation(_)))
            .count();
        waiters
    }

    /// Prepares the index to relocate these entries. Returns false if pages must be read first.
    pub(super) fn resolve_sources(&mut self, keys: &[EntryKey], index: &mut Index) -> bool {
        if !keys.is_empty() {
            for (extent, keys) in index.resolve_sources(keys) {
                self.blocking += 1;
                self.await_page(keys[0].queue, extent, Waiter::Relocation(keys));
            }
        }
        !self.is_blocking()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::LargeId;

    #[test]
    fn parts_of_large_messages_take_turns_with_a_backlog_of_bodies() {
        let mut reads = Reads::default();
        for read in 0..1000 {
            reads.push(Purpose::Bodies { job: 0, read }, DiskOp::Measure);
        }
        for token in 0..3 {
            let load = LoadLarge {
                token,
                id: LargeId(1),
                offset: 0,
                length: 1,
            };
            reads.push(Purpose::Large { shard: 0, load }, DiskOp::Measure);
        }
        let parts = std::iter::from_fn(|| reads.pop())
            .enumerate()
            .filter_map(|(at, read)| match read.purpose {
                Purpose::Large { load, .. } => Some((load.token, at)),
                _ => None,
            });
        assert_eq!(Vec::from_iter(parts), [(0, 8), (1, 17), (2, 26)]);
    }
}
