//! Lends restorable messages to a restore, which moves their entries into a queue.
//!
//! The target's shard writes those moves, and an entry that had been trimmed or erased meanwhile
//! would arrive without a body. So the loan is the list's one task until the moves are durable.

use super::directory::bucket_of;
use super::io::{Reply, Wait};
use super::list::List;
use super::removal::{check_in, check_out};
use super::worker::answer;
use crate::context::Context;
use crate::retained::{Asker, Found};
use packhorse_model::{Sequence, SortedSet};
use packhorse_queue::Section;
use packhorse_store::{RecoveredEntry, Retain};

/// Returns whether one loan can have both messages.
pub fn can_lend_together(one: Sequence, other: Sequence) -> bool {
    bucket_of(one) == bucket_of(other)
}

pub(super) struct Loan {
    pub(super) asker: Asker,
    wanted: SortedSet<Sequence>,
    /// The store knows of the loan.
    is_announced: bool,
    /// All entries of the bucket, once the asker has been answered.
    entries: Option<Vec<RecoveredEntry>>,
}

impl Loan {
    pub(super) fn new(asker: Asker, sequences: Vec<Sequence>) -> Loan {
        Loan {
            asker,
            wanted: sequences.into_iter().collect(),
            is_announced: false,
            entries: None,
        }
    }

    /// Returns whether the asker may be moving the messages.
    pub(super) fn is_granted(&self) -> bool {
        self.entries.is_some()
    }

    pub(super) fn step(
        &mut self,
        list: &mut List,
        cx: &mut Context,
        reply: Reply<'_>,
    ) -> Option<Wait> {
        let bucket = bucket_of(self.wanted.first().copied().unwrap_or(0));
        match reply {
            Reply::Entries(entries) => {
                let sequences = entries.iter().map(|entry| entry.key.sequence);
                let lent = sequences.filter(|sequence| self.wanted.contains(sequence));
                self.grant(list, cx, lent.collect());
                self.entries = Some(entries);
                Some(Wait::Borrower)
            }
            Reply::Moved(sequences) => {
                let sequences = SortedSet::from_iter(sequences);
                let mut entries = self.entries.take().unwrap_or_default();
                for entry in entries.extract_if(.., |entry| sequences.contains(&entry.key.sequence))
                {
                    list.subtract(Section::Undo, &entry);
                }
                check_in(list, cx, Section::Undo, bucket, &entries);
                None
            }
            // PostgreSQL's writer deletes restorable messages by itself when its disk is full. After
            // this operation it spares them, so those that are loaded next will still be there.
            Reply::Proceed if !self.is_announced => {
                self.is_announced = true;
                let batch = cx.storage.batch();
                batch.push(Retain::create(Section::Undo.of(list.queue)));
                Some(Wait::Flush)
            }
            Reply::Proceed | Reply::Bodies(_) | Reply::File(_) => {
                let wait = check_out(list, Section::Undo, bucket);
                if wait.is_none() {
                    self.grant(list, cx, Vec::new());
                }
                wait
            }
        }
    }

    fn grant(&self, list: &List, cx: &mut Context, lent: Vec<Sequence>) {
        let mut unstored = lent.clone();
        unstored.retain(|sequence| list.is_unstored(Section::Undo, *sequence));

        let found = Found {
            lent,
            unstored,
            ..Found::nothing(list.queue)
        };
        cx.outbox.post(answer(self.asker, found));
    }
}
