//! Reads the content of every message in a snapshot.

use crate::session::Session;
use crate::snapshot::{Digest, Snapshot};
use crate::{Error, ErrorKind, Tally};
use bytes::Bytes;
use packhorse_model::{Content, LargeId, QueueId, Sequence, TxnId};
use packhorse_store::{LargeOp, Load, LoadLarge, Loaded, RecoveredEntry, RecoveredWork};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Memory for reading ahead, shared by all queues.
const READ_AHEAD_BYTES: usize = 64 << 20;
const READ_BYTES: u32 = 1 << 20;

/// What a walk visits.
///
/// The bytes are empty if there is no content, or if it came before as [`Item::Large`].
pub(crate) enum Item<'a> {
    Large(LargeOp),
    Entry(&'a RecoveredEntry, Bytes),
    Work(TxnId, QueueId, &'a RecoveredWork, Bytes),
}

type Visit<'a> = &'a mut dyn FnMut(Item<'_>, Tally) -> Result<(), Error>;

/// Visits all entries, then all prepared work. Returns a digest of the whole store.
pub(crate) fn walk(
    session: &mut Session,
    snapshot: &Snapshot,
    visit: Visit<'_>,
) -> Result<(Digest, Tally), Error> {
    let mut walk = Walk {
        session,
        snapshot,
        visit,
        digest: snapshot.digest_of_facts(),
        tally: Tally {
            total: snapshot.messages(),
            ..Tally::default()
        },
        pages: BTreeMap::new(),
        large: BTreeSet::new(),
    };

    walk.entries()?;
    walk.work()?;
    Ok((walk.digest, walk.tally))
}

struct Walk<'a> {
    session: &'a mut Session,
    snapshot: &'a Snapshot,
    visit: Visit<'a>,
    digest: Digest,
    tally: Tally,
    /// The bodies that were last read of each queue.
    pages: BTreeMap<QueueId, Loaded>,
    /// Large contents that were visited.
    large: BTreeSet<LargeId>,
}

/// The next entry of one queue. Cursors are ordered by its arrival time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    arrived_ms: u64,
    queue: QueueId,
    index: usize,
}

/// Returns the body of a message, unless the page lacks it or it is damaged.
fn find_body(page: &Loaded, sequence: Sequence) -> Option<Bytes> {
    let index = page
        .bodies
        .binary_search_by_key(&sequence, |body| body.sequence)
        .ok()?;
    let (offset, length) = page.bodies[index].range?;
    Some(
        page.buffer
            .slice(offset as usize..(offset + length) as usize),
    )
}

impl Walk<'_> {
    /// Merges the queues by arrival time. That brings the copies of a topic's message together, so
    /// that the target can store their content once.
    fn entries(&mut self) -> Result<(), Error> {
        let queues = &self.snapshot.entries;
        let cursor = |queue: QueueId, index: usize| {
            let arrived_ms = queues[&queue].get(index)?.head.arrived_ms;
            Some(Reverse(Cursor {
                arrived_ms,
                queue,
                index,
            }))
        };
        let mut cursors: BinaryHeap<_> = queues
            .keys()
            .filter_map(|queue| cursor(*queue, 0))
            .collect();

        while let Some(Reverse(Cursor { queue, index, .. })) = cursors.pop() {
            let entry = &queues[&queue][index];
            let bytes = self.content(None, queue, entry.key.sequence, entry.content)?;
            self.digest.add(entry, &bytes);
            (self.visit)(Item::Entry(entry, bytes), self.tally)?;

            if let Some(next) = cursor(queue, index + 1) {
                cursors.push(next);
            } else {
                self.pages.remove(&queue);
            }
        }
        Ok(())
    }

    /// Visits the operations of prepared branches.
    fn work(&mut self) -> Result<(), Error> {
        for (&(txn, queue), part) in &self.snapshot.work {
            for (position, work) in part.iter().enumerate() {
                let bytes = match *work {
                    RecoveredWork::Enqueue { index, content, .. } => {
                        self.content(Some(txn), queue, index.into(), content)?
                    }
                    _ => Bytes::new(),
                };
                self.digest.add((txn, queue, position, work), &bytes);
                (self.visit)(Item::Work(txn, queue, work, bytes), self.tally)?;
            }
            self.pages.clear();
        }
        Ok(())
    }

    /// Reads and counts the content of a message. With `txn`, `number` is its index among that
    /// branch's additions.
    fn content(
        &mut self,
        txn: Option<TxnId>,
        queue: QueueId,
        number: Sequence,
        content: Content,
    ) -> Result<Bytes, Error> {
        let bytes = match content {
            Content::Body(_) => self.body(txn, queue, number)?,
            Content::Large { id, length } => {
                // Content that several messages share is visited only once.
                let is_new = self.large.insert(id);
                if is_new && !self.visit_large(id, length)? {
                    None
                } else {
                    Some(Bytes::new())
                }
            }
        };

        let Some(bytes) = bytes else {
            let queue = self.snapshot.queue_name(queue);
            return Err(ErrorKind::Data.error(match txn {
                None => format!(
                    "message {number} of queue {queue:?} is damaged; delete it and migrate again"
                ),
                Some(_) => format!(
                    "a prepared message for queue {queue:?} is damaged; decide its branch first"
                ),
            }));
        };

        self.tally.messages += 1;
        self.tally.bytes += bytes.len() as u64;
        Ok(bytes)
    }

    /// Returns a body from the queue's current page, or else reads a page that begins with it.
    fn body(
        &mut self,
        txn: Option<TxnId>,
        queue: QueueId,
        from: Sequence,
    ) -> Result<Option<Bytes>, Error> {
        if let Some(page) = self.pages.get(&queue)
            && let Some(bytes) = find_body(page, from)
        {
            return Ok(Some(bytes));
        }

        let share = READ_AHEAD_BYTES / (self.pages.len() + 1);
        let load = Load {
            queue,
            level: 0,
            from,
            count: 1024,
            bytes: READ_BYTES.min(share as u32),
        };
        let page = self.session.export(load, txn)?;

        let bytes = find_body(&page, from);
        self.pages.insert(queue, page);
        Ok(bytes)
    }

    /// Visits large content chunk by chunk. Returns whether it is intact.
    fn visit_large(&mut self, id: LargeId, length: u64) -> Result<bool, Error> {
        (self.visit)(Item::Large(LargeOp::Begin { id }), self.tally)?;

        for offset in (0..length).step_by(READ_BYTES as usize) {
            let size = (length - offset).min(READ_BYTES.into());
            let bytes = self.session.load_large(LoadLarge {
                token: 0,
                id,
                offset,
                length: size as u32,
            })?;
            let Some(bytes) = bytes.filter(|bytes| bytes.len() as u64 == size) else {
                return Ok(false);
            };

            self.digest.add((id, offset), &bytes);
            self.tally.bytes += size;
            (self.visit)(Item::Large(LargeOp::Chunk { id, bytes }), self.tally)?;
        }

        (self.visit)(Item::Large(LargeOp::End { id }), self.tally)?;
        Ok(true)
    }
}
