//! Keeps a directory from being opened while a backup or a salvage fills it.
//!
//! Its `STORE` is a marker, which every version refuses. The real one waits as `STORE.tmp` until
//! everything else is durable.

use super::driver::run;
use crate::error::JournalError;
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoResult};
use crate::segment::{decode_store, encode_store};
use bytes::Bytes;

const MARKER: &[u8] = b"unfinished Packhorse backup or salvage\n";

/// Returns whether this content of `STORE` is the marker.
pub(crate) fn is_unfinished(store: &[u8]) -> bool {
    store == MARKER
}

/// Returns whether this content of `STORE` names the format that this version writes.
pub fn is_current_format(store: &[u8]) -> bool {
    decode_store(store).is_ok_and(|identity| encode_store(identity) == store)
}

/// Marks a directory without `STORE` as unfinished, and creates its folders.
///
/// # Errors
/// The disk has failed or is full.
pub fn begin_copy(disk: &mut dyn BlockingDisk) -> Result<(), JournalError> {
    let name = FileName::Store;
    let mark = [
        DiskOp::CreateDir { dir: Dir::Root },
        DiskOp::Create { name, length: 0 },
        DiskOp::Write {
            name,
            offset: 0,
            pieces: vec![Bytes::from_static(MARKER)],
            sync: true,
        },
        DiskOp::SyncDir { dir: Dir::Root },
    ];

    for op in mark {
        run(disk, op)?;
    }
    for dir in Dir::ALL {
        run(disk, DiskOp::CreateDir { dir })?;
    }
    Ok(())
}

/// Turns an unfinished directory into a store. The content of all its files must be durable.
///
/// # Errors
/// The disk has failed.
pub fn finish_copy(disk: &mut dyn BlockingDisk) -> Result<(), JournalError> {
    // Every name must be durable before the marker goes.
    for dir in Dir::ALL {
        run(disk, DiskOp::SyncDir { dir })?;
    }

    let publish = [
        DiskOp::Unlink {
            name: FileName::Store,
        },
        DiskOp::Rename {
            from: FileName::StoreTemp,
            to: FileName::Store,
        },
        DiskOp::SyncDir { dir: Dir::Root },
    ];
    for op in publish {
        run(disk, op)?;
    }
    Ok(())
}

/// An unfinished directory as a new log sees it: empty, and without a size, so that the log
/// allocates no reserve.
pub(super) struct Unfinished<'a>(pub(super) &'a mut dyn BlockingDisk);

impl BlockingDisk for Unfinished<'_> {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        Ok(self
            .0
            .list(dir)?
            .into_iter()
            .filter(|(name, _)| *name != FileName::Store)
            .collect())
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        match op {
            DiskOp::Rename {
                to: FileName::Store,
                ..
            }
            | DiskOp::Measure => Ok(IoDone::Done),
            op => self.0.run(op),
        }
    }
}
