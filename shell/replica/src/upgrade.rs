//! Tells which members of an older release can still open the journal.

use crate::change::Path;
use crate::local::Local;
use packhorse_journal::{FORMAT, FileName, Slot};

/// Where the header of a checkpoint has its format, in every release.
const FORMAT_OFFSET: u64 = 8;

/// Returns whether a member that reads formats up to `newest` would exit if it were elected.
pub(crate) fn is_too_old(local: &Local, newest: u32) -> bool {
    newest < FORMAT && has_current_format(local)
}

/// Returns whether a leader of this release has opened the journal.
pub(crate) fn has_current_format(local: &Local) -> bool {
    let Some(storage) = local.storage.get() else {
        return false;
    };

    [Slot::A, Slot::B].into_iter().any(|slot| {
        let file = storage.mirror.file(&Path::from(FileName::Checkpoint(slot)));
        let read = file.and_then(|file| storage.mirror.read(file.number, FORMAT_OFFSET, 4).ok());
        read.is_some_and(|read| read.is_intact && *read.bytes == FORMAT.to_le_bytes())
    })
}
