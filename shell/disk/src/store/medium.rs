//! Where a store's files are: in its data directory, or in a replica set.

use crate::files::Files;
use crate::read_only::ReadOnlyFiles;
use crate::replicated::ReplicatedFiles;
use packhorse_journal::{BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoResult};
use std::sync::Arc;

pub(super) enum Medium {
    Local(Files),
    Replicated(Arc<dyn ReplicatedFiles>),
}

impl Medium {
    /// Returns the files for a write that bypasses the page cache, or chooses not to.
    pub(super) fn local(&self) -> &Files {
        match self {
            Medium::Local(files) => files,
            Medium::Replicated(_) => unreachable!("a replica set does not suit direct writes"),
        }
    }

    pub(super) fn run(&self, op: DiskOp) -> IoResult {
        match self {
            Medium::Local(files) => files.run(op),
            Medium::Replicated(files) => files.run(op),
        }
    }

    /// Like [`Medium::run`], but returns `None` for a read that must be repeated later.
    pub(super) fn run_or_defer(&self, op: DiskOp) -> Option<IoResult> {
        match (self, op) {
            (
                Medium::Replicated(files),
                DiskOp::Read {
                    name,
                    offset,
                    length,
                },
            ) => {
                let read = files.read_or_defer(name, offset, length).transpose()?;
                Some(read.map(IoDone::Read))
            }
            (_, op) => Some(self.run(op)),
        }
    }

    pub(super) fn read_only(&self) -> Option<ReadOnlyFiles> {
        match self {
            Medium::Local(files) => files.read_only().ok(),
            Medium::Replicated(files) => Some(ReadOnlyFiles::replicated(Arc::clone(files))),
        }
    }
}

impl BlockingDisk for Medium {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        match self {
            Medium::Local(files) => files.list(dir),
            Medium::Replicated(files) => files.list(dir),
        }
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        Medium::run(self, op)
    }
}
