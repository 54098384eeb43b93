//! The scrub: checks the bodies, index pages and large messages of a running log, a little at a
//! time.
//!
//! [`crate::Log::next_scrub_step`] copies locations under the lock, and [`ScrubStep::check`] reads
//! without it. Files may be recycled meanwhile, so a failed check counts only if
//! [`crate::Log::is_still_stored`] afterwards.

use crate::index::{Place, Stored};
use crate::io::{BlockingDisk, FileName};
use crate::page::{Extent, Page, PageKey};
use crate::repair::content::{self, LargeHeader};
use crate::transactions::StoredWork;
use packhorse_model::{QueueId, QueueName, Sequence, TxnId};
use std::sync::Arc;

/// The position of a pass over the index.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubCursor(pub(crate) Stage);

/// What the scrub checks next. `last` is the queue's highest sequence when its turn began, so that
/// producers cannot keep the pass there.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Stage {
    #[default]
    First,
    After(QueueId),
    Entries {
        queue: QueueId,
        from: Sequence,
        last: Sequence,
    },
    Pages {
        queue: QueueId,
        after: Option<PageKey>,
        last: Sequence,
    },
    /// Scrubbing in-doubt branches, continuing after this part.
    Branches(Option<(TxnId, QueueId)>),
}

/// The messages that one step checks.
#[derive(Debug)]
pub(crate) enum Subject {
    Entries(Vec<(Sequence, Stored)>),
    Page(Page),
    Branch(TxnId, Vec<Arc<Vec<StoredWork>>>),
}

/// One step of the scrub: some messages of one queue, or no work.
#[derive(Debug)]
pub struct ScrubStep {
    pub(crate) store: [u8; 16],
    /// Bodies from here on are still being written, and are skipped.
    pub(crate) durable_end: Place,
    pub(crate) work: Option<(QueueId, QueueName, Subject)>,
}

/// A message or an index page that failed its check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubDamage {
    /// The queue.
    pub queue: QueueName,
    /// The damaged file.
    pub file: FileName,
    /// The first and last sequence, or index in the branch. They differ only for a page.
    pub sequences: (Sequence, Sequence),
    /// The number of messages.
    pub messages: u64,
    /// The in-doubt branch that adds the message.
    pub branch: Option<TxnId>,
    pub(crate) id: QueueId,
    pub(crate) page: Option<Extent>,
}

impl ScrubDamage {
    /// Returns whether an index page is damaged, rather than a message.
    pub fn is_page(&self) -> bool {
        self.page.is_some()
    }
}

impl ScrubStep {
    /// Reads and checks the messages.
    pub fn check(self, disk: &mut dyn BlockingDisk) -> Vec<ScrubDamage> {
        let Some((id, queue, subject)) = self.work else {
            return Vec::new();
        };

        let read =
            &mut |name, offset, length| content::read_around_errors(disk, name, offset, length).0;
        let (branch, mut messages) = match subject {
            Subject::Entries(entries) => (None, entries),
            Subject::Page(page) => {
                let file = FileName::Segment(page.extent.place.segment);
                let Extent { place, length, .. } = page.extent;
                let Ok(entries) = page.read(&read(file, place.offset.into(), length)) else {
                    return vec![ScrubDamage {
                        queue,
                        file,
                        sequences: (page.members.first(), page.members.last()),
                        messages: page.members.len() as u64,
                        branch: None,
                        id,
                        page: Some(page.extent),
                    }];
                };
                let bodies = entries
                    .iter()
                    .map(|paged| (paged.entry.sequence, paged.entry.stored(None)));
                (None, bodies.collect())
            }
            Subject::Branch(txn, lists) => {
                let added =
                    lists
                        .iter()
                        .flat_map(|list| list.iter())
                        .filter_map(|work| match *work {
                            StoredWork::Add { index, content, .. } => Some((index.into(), content)),
                            _ => None,
                        });
                (Some(txn), added.collect())
            }
        };
        messages.retain(|(_, stored)| match stored {
            Stored::Body { place, .. } => self.durable_end.covers(*place),
            Stored::Large { .. } => true,
        });

        let contents: Vec<Stored> = messages.iter().map(|(_, stored)| *stored).collect();
        let mut is_intact = vec![true; contents.len()];
        content::read_bodies(read, &contents, |position, body| {
            is_intact[position] = body.is_some()
        });

        let mut damage = Vec::new();
        for ((sequence, stored), is_intact) in messages.into_iter().zip(is_intact) {
            let (file, is_intact) = match stored {
                Stored::Body { place, .. } => (FileName::Segment(place.segment), is_intact),
                Stored::Large { id, length } => {
                    let is_intact = content::large_header(read, id, &self.store)
                        == LargeHeader::Intact
                        && content::large_parts(read, id, length).all(|part| part.is_some());
                    (FileName::Large(id.0), is_intact)
                }
            };
            if !is_intact {
                damage.push(ScrubDamage {
                    queue: queue.clone(),
                    file,
                    sequences: (sequence, sequence),
                    messages: 1,
                    branch,
                    id,
                    page: None,
                });
            }
        }
        damage
    }
}
