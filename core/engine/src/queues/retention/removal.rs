//! The steps that trimming, erasing and lending share. Each checks a bucket out, takes entries from
//! it, and checks the others in.

use super::io::Wait;
use super::list::List;
use crate::context::Context;
use packhorse_model::{Sequence, sort_by_key};
use packhorse_queue::Section;
use packhorse_store::RecoveredEntry;

pub(super) fn check_out(list: &mut List, section: Section, bucket: Sequence) -> Option<Wait> {
    let retention_queue = section.of(list.queue);
    list.directory_mut(section)
        .check_out(retention_queue, bucket)
}

/// Removes entries of a bucket that is checked out.
pub(super) fn remove(
    list: &mut List,
    cx: &mut Context,
    section: Section,
    entries: &mut [RecoveredEntry],
) {
    sort_by_key(entries, |entry| entry.key.sequence);
    for entry in entries {
        let batch = cx.storage.batch();
        if !list.is_unstored(section, entry.key.sequence) {
            batch.acknowledge(entry.key.queue, entry.key.sequence);
        }
        batch.require_flush();
        list.subtract(section, entry);
    }
}

/// Puts back the entries of a bucket that stay.
pub(super) fn check_in(
    list: &mut List,
    cx: &mut Context,
    section: Section,
    bucket: Sequence,
    kept: &[RecoveredEntry],
) {
    let written = cx.storage.last_written();
    list.written = written;

    let is_stored = kept
        .iter()
        .any(|entry| !list.is_unstored(section, entry.key.sequence));

    let directory = list.directory_mut(section);
    directory.check_in(bucket, kept, is_stored, written);
    let is_empty = directory.buckets().is_empty();
    let takes_space = directory.oldest_stored_bucket().is_some();
    if !directory.buckets().contains_key(&bucket) {
        list.index.remove_gap(section, bucket);
    }

    if !takes_space {
        list.owed_bytes[section as usize] = 0;
    }
    if is_empty && section == Section::Undo {
        list.is_changed |= list.losses.clear_volatile();
    }
}
