//! The state of a mirror after some entry: its table of files, and its values.

use super::files::checksums_length;
use crate::change::{Change, Key, Path, Value};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use packhorse_consensus::types::SnapshotMeta;
use std::collections::BTreeMap;

/// File systems allocate space in about this unit.
const BLOCK_BYTES: u64 = 4096;

/// It is the same on all members that have applied the same entry, and serves as Raft's snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Manifest {
    /// A random number that the founder has chosen, or 0 before the first snapshot.
    pub(crate) set_id: u64,
    pub(crate) meta: SnapshotMeta,
    /// The number of the proposal that is applied next, if it comes from the same leader.
    pub(crate) next_proposal: u64,
    pub(crate) next_file: u64,
    pub(crate) files: BTreeMap<Path, FileEntry>,
    pub(crate) values: BTreeMap<Key, Bytes>,
}
struct_codec!(Manifest {
    set_id,
    meta,
    next_proposal,
    next_file,
    files,
    values
});

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct FileEntry {
    pub(crate) number: u64,
    pub(crate) length: u64,
    /// The index of the last entry that has changed the content.
    pub(crate) changed: u64,
}
struct_codec!(FileEntry {
    number,
    length,
    changed
});

impl FileEntry {
    /// Returns the space that the file and its checksums take.
    pub(crate) fn disk_bytes(self) -> u64 {
        let content_bytes = self.length.next_multiple_of(BLOCK_BYTES);
        content_bytes + checksums_length(self.length).next_multiple_of(BLOCK_BYTES)
    }
}

/// What a change has done to one file.
#[derive(Default)]
pub(super) struct Replacement {
    pub(super) before: Option<FileEntry>,
    pub(super) after: Option<FileEntry>,
}

impl Manifest {
    pub(crate) fn applied(&self) -> Option<u64> {
        self.meta.last_log_id.map(|entry| entry.index)
    }

    /// Returns the space that the files and their checksums take.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.files.values().map(|file| file.disk_bytes()).sum()
    }

    /// Enters a file under a new number. Returns the file that had the path before.
    pub(crate) fn add_file(&mut self, path: Path, length: u64, changed: u64) -> Option<FileEntry> {
        let number = self.next_file;
        self.next_file += 1;
        let file = FileEntry {
            number,
            length,
            changed,
        };
        self.files.insert(path, file)
    }

    /// Returns the number of the file whose content `change` alters.
    pub(super) fn target(&self, change: &Change) -> Option<u64> {
        let path = match change {
            Change::Create(_) => return Some(self.next_file),
            Change::Write(write) => &write.path,
            Change::Truncate(file) => &file.path,
            Change::Rename(_) | Change::Unlink(_) | Change::Set(_) => return None,
        };
        self.files.get(path).map(|file| file.number)
    }

    /// Records a change of the entry at `index`. One that names a missing file does nothing.
    pub(super) fn record(&mut self, change: &Change, index: u64) -> Replacement {
        match change {
            Change::Create(file) => Replacement {
                before: self.add_file(file.path.clone(), file.length, index),
                after: self.files.get(&file.path).copied(),
            },
            Change::Write(write) => {
                let end = write.offset + write.length();
                self.resize(&write.path, index, |length| length.max(end))
            }
            Change::Truncate(file) => self.resize(&file.path, index, |_| file.length),

            Change::Rename(rename) => {
                let moved = self.files.remove(&rename.from);
                Replacement {
                    before: moved.and_then(|file| self.files.insert(rename.to.clone(), file)),
                    after: None,
                }
            }
            Change::Unlink(path) => Replacement {
                before: self.files.remove(path),
                after: None,
            },

            Change::Set(Value { key, content }) => {
                match content {
                    // The copy keeps a small value from pinning the entry that it came in.
                    Some(content) => self.values.insert(*key, Bytes::copy_from_slice(content)),
                    None => self.values.remove(key),
                };
                Replacement::default()
            }
        }
    }

    fn resize(&mut self, path: &Path, index: u64, length: impl Fn(u64) -> u64) -> Replacement {
        let Some(file) = self.files.get_mut(path) else {
            return Replacement::default();
        };

        let before = *file;
        file.length = length(before.length);
        file.changed = index;
        Replacement {
            before: Some(before),
            after: Some(*file),
        }
    }
}
