//! Tells which members of an older release can still open the journal.

use crate::change::Path;
use crate::local::Local;
use packhorse_journal::{FORMAT, FileName};

/// Where the header of a segment has its format, in every release.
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

    // Each run begins a segment. The very last one may not have its header yet.
    let segments = Path::from(FileName::Segment(0))..=Path::from(FileName::Segment(99_999_999));
    let newest = storage.mirror.with(|manifest| {
        let files = manifest.files.range(segments).rev().take(2);
        Vec::from_iter(files.map(|(_, file)| file.number))
    });

    newest.into_iter().any(|number| {
        let read = storage.mirror.read(number, FORMAT_OFFSET, 4);
        read.is_ok_and(|read| read.is_intact && *read.bytes == FORMAT.to_le_bytes())
    })
}
