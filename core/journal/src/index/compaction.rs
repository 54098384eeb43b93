//! The index's part of compaction: finds what refers to a set of segments, and makes it refer to
//! copies.
//!
//! The search runs in slices while the index changes, so it can miss an entry that moves behind its
//! cursor. That entry keeps its segment alive until a later search finds it.

use super::{Entry, Index, Place, Stored};
use crate::page::{Extent, Page, PageKey, Paged};
use crate::record::transactions::Work;
use crate::transactions::{Part, StoredWork};
use packhorse_model::{QueueId, Sequence, SortedSet, TxnId};
use std::sync::Arc;

/// A queue, a page or a transaction's part costs a slice as much as this many entries.
const ITEM_COST: usize = 4;

/// Something that keeps one of the searched segments alive.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pinned {
    Body(Reference),
    /// A page that lies in such a segment, or whose entries have bodies there. Only the entries
    /// from the sequence `from` on remain to be moved.
    Page {
        queue: QueueId,
        key: PageKey,
        from: Sequence,
    },
}

/// A reference to a body from memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reference {
    pub(crate) queue: QueueId,
    /// A message that a transaction adds is described as a volatile entry whose sequence is its
    /// index.
    pub(crate) entry: Entry,
    /// The operation that adds the message, or `None` if the message is an entry of the queue.
    work: Option<(TxnId, Position)>,
}

/// The position of an operation in a transaction's part.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    list: usize,
    /// The index within that list.
    at: usize,
}

/// Where a search continues.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cursor {
    /// The parts of open transactions, and then those of branches.
    Parts {
        in_doubt: bool,
        from: Option<(TxnId, QueueId)>,
        position: Position,
    },
    QueueAfter(Option<QueueId>),
    Entries {
        queue: QueueId,
        from: Sequence,
    },
    Pages {
        queue: QueueId,
        after: Option<PageKey>,
    },
    Done,
}

impl Default for Cursor {
    fn default() -> Cursor {
        Cursor::Parts {
            in_doubt: false,
            from: None,
            position: Position::default(),
        }
    }
}

impl Cursor {
    pub(crate) fn is_done(&self) -> bool {
        matches!(self, Cursor::Done)
    }
}

/// One slice of a search.
struct Slice<'a> {
    segments: &'a SortedSet<u32>,
    /// How many more entries this slice may visit.
    budget: usize,
    found: Vec<Pinned>,
}

impl Slice<'_> {
    /// Searches a part from `start`. Returns where to continue, unless the part is finished.
    fn search_part(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        part: &Part,
        start: Position,
    ) -> Option<Position> {
        for (list, works) in part.lists.iter().enumerate().skip(start.list) {
            let first = if list == start.list { start.at } else { 0 };
            for (at, work) in works.iter().enumerate().skip(first) {
                let position = Position { list, at };
                if self.budget == 0 {
                    return Some(position);
                }
                self.budget -= 1;

                if let Work::Add {
                    index,
                    head,
                    content: Stored::Body { place, length, crc },
                } = *work
                    && self.segments.contains(&place.segment)
                {
                    let mut entry = Entry {
                        sequence: index.into(),
                        place,
                        length,
                        crc,
                        head,
                    };
                    entry.set_volatile();
                    self.found.push(Pinned::Body(Reference {
                        queue,
                        entry,
                        work: Some((txn, position)),
                    }));
                }
            }
        }
        None
    }
}

impl Index {
    /// Looks at about `budget` entries, and returns what among them lies in `segments`.
    pub(crate) fn find_pinned(
        &self,
        cursor: &mut Cursor,
        segments: &SortedSet<u32>,
        budget: usize,
    ) -> Vec<Pinned> {
        let mut slice = Slice {
            segments,
            budget: budget.max(1),
            found: Vec::new(),
        };

        while slice.budget > 0 {
            *cursor = match *cursor {
                Cursor::Parts {
                    in_doubt,
                    from,
                    position,
                } => self.search_parts(in_doubt, from, position, &mut slice),
                Cursor::QueueAfter(before) => {
                    slice.budget = slice.budget.saturating_sub(ITEM_COST);
                    self.queue_after(before)
                        .map_or(Cursor::Done, |queue| Cursor::Entries { queue, from: 0 })
                }
                Cursor::Entries { queue, from } => self.search_entries(queue, from, &mut slice),
                Cursor::Pages { queue, after } => self.search_pages(queue, after, &mut slice),
                Cursor::Done => break,
            };
        }
        slice.found
    }

    /// Searches the parts of prepared branches if `in_doubt`, and else those of open transactions.
    /// Resumes at `position` in the part `from`, and returns where the search continues.
    fn search_parts(
        &self,
        in_doubt: bool,
        from: Option<(TxnId, QueueId)>,
        position: Position,
        slice: &mut Slice<'_>,
    ) -> Cursor {
        let mut open = self
            .transactions
            .open
            .iter_from(from)
            .map(|(key, open)| (*key, &open.part));
        let branches = self
            .transactions
            .branches
            .iter_from(from.map(|(txn, _)| txn));
        let mut branches = branches
            .flat_map(|(txn, branch)| branch.parts.iter().map(|(id, part)| ((*txn, *id), part)));
        let parts: &mut dyn Iterator<Item = _> = if in_doubt { &mut branches } else { &mut open };

        for (key, part) in parts.filter(|(key, _)| Some(*key) >= from) {
            let (txn, queue) = key;
            let start = if Some(key) == from {
                position
            } else {
                Position::default()
            };
            if let Some(position) = slice.search_part(txn, queue, part, start) {
                return Cursor::Parts {
                    in_doubt,
                    from: Some(key),
                    position,
                };
            }
            slice.budget = slice.budget.saturating_sub(ITEM_COST);
        }

        if in_doubt {
            Cursor::QueueAfter(None)
        } else {
            Cursor::Parts {
                in_doubt: true,
                from: None,
                position: Position::default(),
            }
        }
    }

    /// Searches a queue's entries in memory for bodies in the slice's segments. Returns where the
    /// search continues.
    fn search_entries(&self, queue: QueueId, from: Sequence, slice: &mut Slice<'_>) -> Cursor {
        let Some(index) = self.queues.get(&queue) else {
            return Cursor::Pages { queue, after: None };
        };

        for entry in index.entries_from(from, None) {
            if slice.budget == 0 {
                return Cursor::Entries {
                    queue,
                    from: entry.sequence,
                };
            }
            slice.budget -= 1;

            if slice.segments.contains(&entry.place.segment) {
                slice.found.push(Pinned::Body(Reference {
                    queue,
                    entry: *entry,
                    work: None,
                }));
            }
        }
        Cursor::Pages { queue, after: None }
    }

    /// Searches a queue for pages that use the slice's segments. Returns where the search
    /// continues.
    fn search_pages(
        &self,
        queue: QueueId,
        after: Option<PageKey>,
        slice: &mut Slice<'_>,
    ) -> Cursor {
        let Some(index) = self.queues.get(&queue) else {
            return Cursor::QueueAfter(Some(queue));
        };

        for (key, page) in index.pages.iter_after(after) {
            if page
                .pins()
                .any(|used| slice.segments.contains(&used.segment))
            {
                slice.found.push(Pinned::Page {
                    queue,
                    key,
                    from: 0,
                });
            }

            slice.budget = slice
                .budget
                .saturating_sub(ITEM_COST + page.usage().count());
            if slice.budget == 0 {
                return Cursor::Pages {
                    queue,
                    after: Some(key),
                };
            }
        }
        Cursor::QueueAfter(Some(queue))
    }

    pub(crate) fn page(&self, queue: QueueId, key: PageKey) -> Option<&Page> {
        self.queues.get(&queue)?.pages.get(key)
    }

    /// The bodies and pages in a segment, and their bytes. A shared body counts for each of its
    /// entries.
    pub(crate) fn occupancy(&self, segment: u32) -> (u64, u64) {
        self.live.sized(segment)
    }

    /// Returns whether places may change: no checkpoint walks the index, and no decided transaction
    /// is partly applied.
    pub(crate) fn can_move(&self) -> bool {
        self.can_page() && !self.is_behind()
    }

    /// Makes a reference point to a copy of its body, unless it has gone or changed since it was
    /// found.
    pub(crate) fn move_body(&mut self, reference: &Reference, to: Place) {
        let from = reference.entry.place;
        let length = reference.entry.without_flags().length;

        if let Some((place, found_length)) = self.body_mut(reference)
            && *place == from
            && found_length == length
        {
            *place = to;
            self.live.add_sized(to.segment, 1, length.into());
            self.live.take(from.segment, 1, length.into());
        }
    }

    /// Returns the current place and length of the referenced body, if the reference still exists.
    fn body_mut(&mut self, reference: &Reference) -> Option<(&mut Place, u32)> {
        let Reference { queue, entry, work } = *reference;
        match work {
            Some((txn, position)) => match self.work_mut(txn, queue, position) {
                Some(Work::Add {
                    content: Stored::Body { place, length, .. },
                    ..
                }) => Some((place, *length)),
                _ => None,
            },
            None => self.queues.get_mut(&queue).and_then(|index| {
                let own = index
                    .levels
                    .iter_mut()
                    .find_map(|(_, line)| line.get_mut(entry.sequence))?;
                let length = own.without_flags().length;
                Some((&mut own.place, length))
            }),
        }
    }

    /// Finds an operation of a transaction, whether that is prepared or still open.
    fn work_mut(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        Position { list, at }: Position,
    ) -> Option<&mut StoredWork> {
        let part = match self.transactions.branches.get_mut(&txn) {
            Some(branch) => branch.parts.get_mut(&queue)?,
            None => &mut self.transactions.open.get_mut(&(txn, queue))?.part,
        };
        Arc::make_mut(part.lists.get_mut(list)?).get_mut(at)
    }

    /// Replaces the bytes of the page at `old`, unless it has gone. The bytes at `new` hold
    /// `entries`.
    pub(crate) fn move_page(
        &mut self,
        queue: QueueId,
        key: PageKey,
        old: Extent,
        new: Extent,
        entries: &[Paged],
    ) {
        let page = self
            .queues
            .get_mut(&queue)
            .and_then(|index| index.pages.get_mut(key));
        let Some(page) = page.filter(|page| page.extent == old) else {
            return;
        };

        for used in page.pins() {
            self.live.take(used.segment, used.bodies.into(), used.bytes);
        }
        page.replace_bytes(new, entries);
        for used in page.pins() {
            self.live
                .add_sized(used.segment, used.bodies.into(), used.bytes);
        }

        // The cached entries that the next block relocates may hold outdated positions on disk, so
        // they must be looked up again.
        self.pager.sources.clear();
    }
}
