//! Remembers what each disk operation is for, from when it is handed out until its result arrives.

use super::reads::Read;
use crate::io::{DiskOp, IoId, Subject};
use crate::preallocator::PreallocatorTask;
use packhorse_model::LargeId;

/// The purpose of a disk operation, which decides the component that gets its result.
#[derive(Debug)]
pub(super) enum Work {
    Block {
        number: u64,
    },
    Preallocator(PreallocatorTask),
    Checkpoint,
    Compaction,
    Large {
        id: LargeId,
        is_unlink: bool,
    },
    /// The deletion of a large message's file.
    Remove,
    Measure,
    Read(Read),
}

/// A disk operation that was handed out. `verb` and `subject` describe it if it fails.
#[derive(Debug)]
pub(super) struct Running {
    id: IoId,
    pub(super) work: Work,
    pub(super) verb: &'static str,
    pub(super) subject: Subject,
}

/// The running disk operations of all lanes.
#[derive(Default)]
pub(super) struct Operations {
    running: Vec<Running>,
    last_id: u64,
}

impl Operations {
    /// Registers an operation, and returns the id under which its result will arrive.
    #[inline]
    pub(super) fn begin(&mut self, work: Work, op: &DiskOp) -> IoId {
        self.last_id += 1;
        let id = IoId(self.last_id);
        self.running.push(Running {
            id,
            work,
            verb: op.verb(),
            subject: op.subject(),
        });
        id
    }

    /// Removes and returns the operation with this id, if it is running.
    #[inline]
    pub(super) fn finish(&mut self, id: IoId) -> Option<Running> {
        let at = self.running.iter().position(|running| running.id == id)?;
        Some(self.running.swap_remove(at))
    }

    /// Returns whether a read, or an operation on the file of a large message, is running.
    pub(super) fn has_read_or_large_file(&self) -> bool {
        self.running.iter().any(|running| {
            matches!(
                running.work,
                Work::Large { .. } | Work::Remove | Work::Read(_)
            )
        })
    }
}
