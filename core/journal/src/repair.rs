//! Reads a stopped store that may be damaged: verifies it, lists its messages, or salvages them
//! into a new store.
//!
//! The store is first read exactly as a start reads it. Only if that fails is it read again,
//! skipping what is unreadable. The source is never written to.

mod blocks;
pub(crate) mod content;
pub(crate) mod driver;
mod findings;
mod layout;
mod replay;
mod salvage;
mod source;
mod staging;
mod walk;

use crate::error::JournalError;
use crate::index::Stored;
use crate::io::{BlockingDisk, FileName};
use crate::recover::{Replayed, replay_as_start};
use crate::replay_state::ReplayState;
use bytes::Bytes;
use layout::Layout;
use packhorse_model::{Map, QueueId, QueueName, Xid};
use packhorse_store::{RecoveredEntry, RecoveredOp};
use source::Source;
use walk::Item;

pub use findings::{Findings, Gap, Messages, Progress, Sequences};
pub(crate) use staging::is_unfinished;
pub use staging::{begin_copy, finish_copy, is_current_format};

/// A stored message.
#[derive(Debug)]
pub struct Message<'a> {
    /// Its queue.
    pub queue: &'a QueueName,
    /// The in-doubt branch that adds it. Its sequence is then its index in the branch.
    pub branch: Option<&'a Xid>,
    /// Its key, head and delivery counts.
    pub entry: &'a RecoveredEntry,
    /// `None` if it is damaged. Empty for a large message.
    pub body: Option<&'a Bytes>,
}

/// A store whose checkpoint and log have been read.
pub struct Inspection<'a> {
    source: Source<'a>,
    layout: Layout,
    replay_state: ReplayState,
    /// Broker time and wall time of the last block, in ms.
    time: Option<(u64, i64)>,
    /// The operations of branches that no walk has visited, by queue.
    work: Map<QueueId, Vec<(RecoveredOp, Option<Stored>)>>,
    findings: Findings,
}

impl<'a> Inspection<'a> {
    /// Reads the checkpoints, the log after the newest one, and the index pages.
    ///
    /// # Errors
    /// The directory is no store, has a newer format or is an unfinished copy. Damage is not an
    /// error.
    pub fn open(
        disk: &'a mut dyn BlockingDisk,
        progress: &'a mut dyn FnMut(Progress),
    ) -> Result<Inspection<'a>, JournalError> {
        let mut source = Source::new(disk, progress);
        let mut findings = Findings::default();
        let layout = Layout::read(&mut source, &mut findings)?;

        let strict = replay_strictly(&mut source, &layout, &mut findings);
        let Replayed {
            mut replay_state,
            time,
            torn,
            corrected,
        } = match strict {
            Some(replayed) => replayed,
            None => replay::replay(&mut source, &layout, &mut findings)?,
        };

        if let Some((file, offset)) = torn {
            findings.warnings.push(format!(
                "{file} ends with an incomplete write at byte {offset}, which recovery discards"
            ));
        }
        for (id, offset) in corrected {
            let file = FileName::Segment(id);
            findings.problems.push(format!(
                "{file} has one wrong bit in the block at byte {offset}, which is correctable"
            ));
        }

        replay::end_run(&mut replay_state, &mut source, &layout)?;
        findings.queues = replay_state
            .queue_ids()
            .filter(|id| !replay_state.is_hidden(*id))
            .count() as u64;
        findings.branches = replay_state.branches_in_doubt();
        source.progress.total_messages = replay_state.message_count();

        let mut work: Map<QueueId, Vec<_>> = Map::default();
        for (op, stored) in replay_state.branch_ops() {
            work.entry(op.queue).or_default().push((op, stored));
        }

        Ok(Inspection {
            source,
            layout,
            replay_state,
            time,
            work,
            findings,
        })
    }

    /// Returns whether a queue, topic or subscription has this name.
    pub fn has_queue(&self, name: &str) -> bool {
        self.replay_state
            .queue_ids()
            .any(|id| self.replay_state.queue_name(id).as_str() == name)
    }

    /// Checks the content of every message.
    ///
    /// # Errors
    /// An index page that was readable no longer is.
    pub fn verify(mut self) -> Result<Findings, JournalError> {
        let queues: Vec<QueueId> = self.replay_state.queue_ids().collect();
        self.walk(&queues, &mut |_, _| Ok(true))?;
        Ok(self.finish())
    }

    /// Visits the messages of one queue or of all, queue by queue and in order, until `visit`
    /// returns false.
    ///
    /// # Errors
    /// As [`Inspection::verify`].
    pub fn dump(
        mut self,
        only: Option<&str>,
        visit: &mut dyn FnMut(Message<'_>) -> bool,
    ) -> Result<Findings, JournalError> {
        let is_wanted = |id: &QueueId| {
            only.is_none_or(|name| self.replay_state.queue_name(*id).as_str() == name)
        };

        for id in self
            .replay_state
            .queue_ids()
            .filter(is_wanted)
            .collect::<Vec<_>>()
        {
            let is_complete = self.walk(&[id], &mut |replay_state, item| {
                let queue = replay_state.queue_name(id);
                Ok(match item {
                    Item::Entry(entry, body) => visit(Message {
                        queue,
                        branch: None,
                        entry: &entry,
                        body: body.as_ref(),
                    }),
                    Item::Work(op, body) => walk::added_entry(&op).is_none_or(|entry| {
                        visit(Message {
                            queue,
                            branch: replay_state.xid(op.txn),
                            entry: &entry,
                            body: body.as_ref(),
                        })
                    }),
                    Item::Large(_) => true,
                })
            })?;

            if !is_complete {
                break;
            }
        }

        Ok(self.finish())
    }

    fn finish(mut self) -> Findings {
        for (file, (offset, error)) in self.source.unreadable {
            self.findings
                .problems
                .push(format!("{file} cannot be read at byte {offset}: {error}"));
        }
        self.findings
    }
}

/// Reads the store as a start does. Returns `None` if it is damaged and needs the tolerant replay.
fn replay_strictly(
    source: &mut Source<'_>,
    layout: &Layout,
    findings: &mut Findings,
) -> Option<Replayed> {
    let mut replayed = match replay_as_start(source) {
        Ok(replayed) => replayed,
        Err(error) => {
            findings.problems.push(describe(error));
            return None;
        }
    };

    // A start does not read every page, and only the tolerant replay can rebuild a damaged one.
    let read = &mut |extent| layout.read_page(source, extent);
    if !replayed.replay_state.take_damaged_pages(read).is_empty() {
        return None;
    }
    Some(replayed)
}

/// Describes why a start fails, without the advice.
fn describe(error: JournalError) -> String {
    match error {
        JournalError::Damaged {
            segment,
            offset,
            what,
            ..
        } => format!("{segment} is damaged at byte {offset}: {what}"),
        JournalError::OtherFormat { file, found, .. } => format!("{file} holds {found}"),
        JournalError::CheckpointLost { covers } => {
            format!("no usable checkpoint replaces the log before block {covers}")
        }
        other => other.to_string(),
    }
}
