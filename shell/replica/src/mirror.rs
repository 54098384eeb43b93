//! A member's copy of the journal's files.
//!
//! Entries change the files without a flush, because the log has them. A checkpoint flushes the
//! files and stores the manifest, and a start applies the log from there. The files may then be
//! ahead of the manifest, which is harmless: repeating positioned writes in order gives the same
//! result, a rename changes only the manifest, and a file is deleted only after a checkpoint.

mod files;
mod history;
mod manifest;
mod slots;

pub(crate) use files::{Checked, Files, PAGE_BYTES, checksums_length};
pub(crate) use history::{History, Term};
pub(crate) use manifest::{FileEntry, Manifest};
pub(crate) use slots::Stored;

use crate::change::{Change, Key, Numbered, Path};
use crate::disk::{Disk, Name};
use crate::reserve::Reserve;
use crate::{POISONED, lock};
use bytes::Bytes;
use manifest::Replacement;
use openraft::EntryPayload;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{Entry, EntryId, Snapshot, StoredMembership};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Condvar, Mutex};

/// The value of `complete_at` while it is not known.
const UNKNOWN: u64 = u64::MAX;

pub(crate) struct Mirror {
    files: Files,
    pub(crate) history: History,
    pub(crate) reserve: Arc<Reserve>,
    state: Mutex<State>,
    /// Notified after each entry.
    applied: Condvar,
    /// Held while files are changed, so that a repair cannot undo an entry.
    writing: Mutex<()>,
    /// Held throughout a checkpoint.
    saved: Mutex<Saved>,
    /// The manifest of the last checkpoint.
    snapshot: Mutex<Snapshot>,
}

/// What the last checkpoint has stored beside the manifest.
struct Saved {
    generation: u64,
    complete_at: u64,
}

#[derive(Default)]
struct State {
    manifest: Manifest,
    complete_at: u64,
    /// The manifest's files, by number.
    by_number: BTreeMap<u64, FileEntry>,
    /// The disk space of the manifest's files.
    used_bytes: u64,
    /// The file that an entry is changing now.
    changing: Option<u64>,
    unsynced: BTreeSet<u64>,
    /// The files that the next checkpoint deletes.
    unlinked: Vec<FileEntry>,
    /// The size of the entries since the last checkpoint.
    new_bytes: u64,
    /// The last copy from a leader, unless it was installed.
    copy: Option<Copying>,
    obsolete: Obsolete,
}

/// The files that a later committed manifest has unlinked.
#[derive(Clone, Default)]
struct Obsolete {
    /// The index of that manifest.
    unlinked_at: Option<u64>,
    next_file: u64,
    kept: BTreeSet<u64>,
}

impl Obsolete {
    fn contains(&self, number: u64) -> bool {
        number < self.next_file && !self.kept.contains(&number)
    }
}

/// One round of copying files from a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Copying {
    number: u64,
    /// An entry has been applied since it began, so its files and the entries no longer agree.
    is_overtaken: bool,
}

fn overtaken() -> io::Error {
    io::Error::other("entries were applied during the copy")
}

impl State {
    fn set_manifest(&mut self, manifest: Manifest) {
        let files = manifest.files.values();
        self.used_bytes = manifest.disk_bytes();
        self.by_number = files.map(|file| (file.number, *file)).collect();
        self.manifest = manifest;
    }

    fn record(&mut self, change: &Change, index: u64) {
        let Replacement { before, after } = self.manifest.record(change, index);
        if let Some(file) = before {
            self.used_bytes -= file.disk_bytes();
            if after.is_none_or(|after| after.number != file.number) {
                self.by_number.remove(&file.number);
                self.unsynced.remove(&file.number);
                self.unlinked.push(file);
            }
        }
        if let Some(file) = after {
            self.used_bytes += file.disk_bytes();
            self.by_number.insert(file.number, file);
            self.unsynced.insert(file.number);
        }
    }

    /// Returns the number of the proposal that `entry` must have in order to count.
    fn expected_proposal(&self, entry: EntryId) -> u64 {
        match self.manifest.meta.last_log_id {
            Some(last) if last.leader_id == entry.leader_id => self.manifest.next_proposal,
            _ => 0,
        }
    }
}

/// What a checkpoint would store and free.
pub(crate) struct Backlog {
    pub(crate) entry_bytes: u64,
    pub(crate) has_unlinked: bool,
}

/// A part of a file, as [`Mirror::read_chunk`] has found it.
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    /// It passes its checksums.
    pub(crate) is_intact: bool,
    /// The file's [`FileEntry::changed`], unless an entry has changed it during the read.
    pub(crate) changed: Option<u64>,
    /// An entry has written a part of its change, and waits for disk space to write the rest.
    is_half_written: bool,
}

impl Chunk {
    pub(crate) fn is_damaged(&self) -> bool {
        !self.is_intact && !self.is_half_written
    }
}

impl Mirror {
    /// Opens the mirror at its last checkpoint. Without one, it is empty.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> io::Result<Mirror> {
        let stored = slots::load(&*disk)?.unwrap_or_default();
        let mut state = State {
            complete_at: stored.complete_at,
            ..State::default()
        };
        state.set_manifest(stored.manifest.clone());

        let mirror = Mirror {
            history: History::open(Arc::clone(&disk)),
            reserve: Arc::new(Reserve::new(Arc::clone(&disk))),
            files: Files::new(disk),
            state: Mutex::new(state),
            applied: Condvar::new(),
            writing: Mutex::default(),
            saved: Mutex::new(Saved {
                generation: stored.generation,
                complete_at: stored.complete_at,
            }),
            snapshot: Mutex::new(snapshot_of(&stored.manifest)),
        };
        mirror.remove_strays()?;
        mirror.adopt_unchecked_files()?;
        Ok(mirror)
    }

    /// Computes the checksums of a mirror that has none at all.
    fn adopt_unchecked_files(&self) -> io::Result<()> {
        let names = self.disk().list()?;
        if names.iter().any(|name| matches!(name, Name::Checksums(_))) {
            return Ok(());
        }

        for name in names {
            if let Name::File(number) = name {
                self.files.adopt(number)?;
            }
        }
        Ok(())
    }

    /// Deletes the files that the manifest has had and no longer has. A file with a later number
    /// stays, for a replay or an interrupted copy.
    fn remove_strays(&self) -> io::Result<()> {
        self.files.remove_where(|number| {
            let state = lock(&self.state);
            number < state.manifest.next_file && !state.by_number.contains_key(&number)
        })
    }

    /// Returns whether the disk lacks a file of the manifest.
    pub(crate) fn lacks_files(&self) -> io::Result<bool> {
        let names = self.disk().list()?;
        let state = lock(&self.state);
        let mut numbers = state.by_number.keys();
        Ok(numbers.any(|number| names.binary_search(&Name::File(*number)).is_err()))
    }

    /// Returns whether the disk has any file of a journal, whether or not the manifest knows it.
    pub(crate) fn has_any_file(&self) -> io::Result<bool> {
        let names = self.disk().list()?;
        Ok(names.iter().any(|name| matches!(name, Name::File(_))))
    }

    pub(crate) fn files(&self) -> &Files {
        &self.files
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.files.disk()
    }

    /// Looks at the present manifest.
    pub(crate) fn with<T>(&self, look: impl FnOnce(&Manifest) -> T) -> T {
        look(&lock(&self.state).manifest)
    }

    /// Waits until `look` returns something. It is called after each entry and each
    /// [`Mirror::wake_waiters`].
    pub(crate) fn wait_for<T>(&self, mut look: impl FnMut(&Manifest) -> Option<T>) -> T {
        let mut state = lock(&self.state);
        loop {
            if let Some(result) = look(&state.manifest) {
                return result;
            }
            state = self.applied.wait(state).expect(POISONED);
        }
    }

    pub(crate) fn wake_waiters(&self) {
        drop(lock(&self.state));
        self.applied.notify_all();
    }

    pub(crate) fn applied(&self) -> Option<u64> {
        self.with(Manifest::applied)
    }

    pub(crate) fn value(&self, key: Key) -> Option<Bytes> {
        self.with(|manifest| manifest.values.get(&key).cloned())
    }

    pub(crate) fn file(&self, path: &Path) -> Option<FileEntry> {
        self.with(|manifest| manifest.files.get(path).copied())
    }

    pub(crate) fn file_by_number(&self, number: u64) -> Option<FileEntry> {
        lock(&self.state).by_number.get(&number).copied()
    }

    /// Returns the first file whose number is at least `number`.
    pub(crate) fn file_from(&self, number: u64) -> Option<FileEntry> {
        let state = lock(&self.state);
        state
            .by_number
            .range(number..)
            .next()
            .map(|(_, file)| *file)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        lock(&self.state).used_bytes
    }

    /// Returns how much space the journal's files could have on this disk, if that is known. It does
    /// not depend on how far the mirror has come.
    pub(crate) fn capacity_bytes(&self) -> Option<u64> {
        let bytes = self.capacity_with_reserve()?;
        Some(bytes.saturating_sub(self.reserve.deficit_bytes()))
    }

    /// Like [`Mirror::capacity_bytes`], but includes what the reserve has given up.
    pub(crate) fn capacity_with_reserve(&self) -> Option<u64> {
        let free_bytes = self.disk().volume()?.free_bytes;
        let state = lock(&self.state);
        let is_obsolete = |file: &&FileEntry| state.obsolete.contains(file.number);
        let unlinked = state.unlinked.iter().filter(|file| !is_obsolete(file));
        let mut taken = state.used_bytes + unlinked.map(|file| file.disk_bytes()).sum::<u64>();

        // Until their entries unlink them, the manifest lists the obsolete files, which take no space.
        if state.manifest.applied() < state.obsolete.unlinked_at {
            let obsolete = state.by_number.values().filter(is_obsolete);
            taken -= obsolete.map(|file| file.disk_bytes()).sum::<u64>();
        }
        Some(free_bytes + taken)
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let state = lock(&self.state);
        Backlog {
            entry_bytes: state.new_bytes,
            has_unlinked: !state.unlinked.is_empty(),
        }
    }

    /// Applies the next committed entry, which the log must have flushed. After an error, the call
    /// can be repeated.
    pub(crate) fn apply(&self, entry: &Entry) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let mut state = lock(&self.state);
        if let Some(copy) = &mut state.copy {
            copy.is_overtaken = true;
        }
        let mut next_proposal = state.expected_proposal(entry.log_id);
        drop(state);

        let mut changes = Vec::new();
        let mut entry_bytes = 0;

        if let EntryPayload::Normal(proposal) = &entry.payload {
            let proposal_bytes = proposal.0.clone();
            entry_bytes = proposal_bytes.len() as u64;
            let numbered = Numbered::from_bytes(proposal_bytes).ok_or_else(|| {
                let text = "the log holds an unknown change; use the version of the other members";
                io::Error::new(ErrorKind::InvalidData, text)
            })?;
            if numbered.number == next_proposal {
                next_proposal += 1;
                changes = crate::planted::leave_gap(numbered);
            }
        }
        for change in &changes {
            self.change_file(change)?;
        }

        // A checkpoint must see all of an entry or nothing.
        let mut state = lock(&self.state);
        for change in &changes {
            state.record(change, entry.log_id.index);
        }
        if let EntryPayload::Membership(membership) = &entry.payload {
            state.manifest.meta.last_membership =
                StoredMembership::new(Some(entry.log_id), membership.clone());
        }
        state.manifest.meta.last_log_id = Some(entry.log_id);
        state.manifest.next_proposal = next_proposal;
        state.changing = None;
        state.new_bytes += entry_bytes;
        drop(state);

        self.applied.notify_all();
        Ok(())
    }

    fn change_file(&self, change: &Change) -> io::Result<()> {
        let mut state = lock(&self.state);
        let Some(number) = state.manifest.target(change) else {
            return Ok(());
        };
        state.changing = Some(number);
        let is_obsolete = state.obsolete.contains(number);
        drop(state);

        // A later entry unlinks the file. Until then, checkpoints expect it to exist.
        if is_obsolete {
            return self.files.allocate(number, 0);
        }

        match self.write_change(number, change) {
            // After a start from the older of the two manifests, a later entry unlinks the file.
            // Otherwise it is lost, which the comparison with the other members finds.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.files.allocate(number, 0)?;
                self.write_change(number, change)
            }
            result => result,
        }
    }

    fn write_change(&self, number: u64, change: &Change) -> io::Result<()> {
        match change {
            Change::Create(file) => {
                // A replay finds the file with later content.
                self.files.allocate(number, 0)?;
                self.files.set_length(number, 0)?;
                self.files.allocate(number, file.length)
            }
            Change::Write(write) => {
                let bytes = write.pieces.joined();
                self.files
                    .write(number, write.offset, &bytes, write.zeros.into())
            }
            Change::Truncate(file) => self.files.set_length(number, file.length),
            Change::Rename(_) | Change::Unlink(_) | Change::Set(_) => Ok(()),
        }
    }

    /// Makes the present state durable, and returns it. After an error, the call can be repeated.
    pub(crate) fn checkpoint(&self) -> io::Result<Snapshot> {
        let mut saved = lock(&self.saved);
        let state = lock(&self.state);
        let next = Stored {
            generation: saved.generation + 1,
            complete_at: state.complete_at,
            manifest: state.manifest.clone(),
        };
        let unsynced = state.unsynced.clone();
        let unlinked_count = state.unlinked.len();
        let entry_bytes = state.new_bytes;
        drop(state);

        for number in unsynced {
            self.files.sync(number)?;
        }
        self.save(&mut saved, &next)?;

        let applied = next.manifest.applied();
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        state
            .unsynced
            .retain(|number| Some(state.by_number[number].changed) > applied);
        state.new_bytes -= entry_bytes;
        let unlinked = Vec::from_iter(state.unlinked.drain(..unlinked_count));
        drop(guard);

        for file in unlinked {
            self.files.remove(file.number)?;
        }
        Ok(lock(&self.snapshot).clone())
    }

    fn save(&self, saved: &mut Saved, next: &Stored) -> io::Result<()> {
        slots::save(self.disk(), next)?;
        saved.generation = next.generation;
        saved.complete_at = next.complete_at;

        let snapshot = snapshot_of(&next.manifest);
        *lock(&self.snapshot) = snapshot;
        Ok(())
    }

    /// Returns the manifest of the last checkpoint, if there was one.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        let snapshot = lock(&self.snapshot).clone();
        snapshot.meta.last_log_id?;
        Some(snapshot)
    }

    /// Deletes the files that a committed manifest has unlinked, because no later state needs them and
    /// their space may be needed. The entries up to that manifest no longer write to them, and the
    /// mirror is incomplete from now on.
    pub(crate) fn remove_obsolete(&self, target: &Manifest) -> io::Result<()> {
        let _writing = lock(&self.writing);
        lock(&self.state).complete_at = UNKNOWN;
        self.checkpoint()?;

        let obsolete = Obsolete {
            unlinked_at: target.applied(),
            next_file: target.next_file,
            kept: target.files.values().map(|file| file.number).collect(),
        };
        lock(&self.state).obsolete = obsolete.clone();
        self.files.remove_where(|number| obsolete.contains(number))
    }

    /// Begins to copy the files of a committed manifest, and ends any earlier round.
    pub(crate) fn begin_copy(&self, target: &Manifest) -> io::Result<Copying> {
        self.remove_obsolete(target)?;

        let _writing = lock(&self.writing);
        let copy = Copying {
            number: lock(&self.saved).generation,
            is_overtaken: false,
        };
        lock(&self.state).copy = Some(copy);
        Ok(copy)
    }

    /// Changes files for a copy, unless an entry or another copy has come in between.
    pub(crate) fn continue_copy<T>(
        &self,
        copy: Copying,
        change: impl FnOnce(&Files) -> io::Result<T>,
    ) -> io::Result<T> {
        let _writing = lock(&self.writing);
        if lock(&self.state).copy != Some(copy) {
            return Err(overtaken());
        }
        change(&self.files)
    }

    /// Returns whether an entry has been applied since the last copy began.
    pub(crate) fn is_copy_overtaken(&self) -> bool {
        lock(&self.state).copy.is_some_and(|copy| copy.is_overtaken)
    }

    /// Replaces the manifest durably. Its files must be synced, and have their content of that time
    /// or a later one.
    pub(crate) fn install(&self, manifest: Manifest) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let mut saved = lock(&self.saved);
        if self.is_copy_overtaken() {
            return Err(overtaken());
        }

        // The files that a copy has kept may have changes that only the discarded log has flushed.
        let unsynced = lock(&self.state).unsynced.clone();
        for number in unsynced {
            self.files.sync(number)?;
        }

        let next = Stored {
            generation: saved.generation + 1,
            complete_at: lock(&self.state).complete_at,
            manifest,
        };
        self.save(&mut saved, &next)?;

        let mut state = State {
            complete_at: next.complete_at,
            ..State::default()
        };
        state.set_manifest(next.manifest);
        *lock(&self.state) = state;
        self.remove_strays()
    }

    /// Returns whether applying the member's own log gives a journal that can be opened. That is not
    /// so while files have content from entries that the log lacks.
    pub(crate) fn is_complete(&self) -> bool {
        self.applied()
            .is_some_and(|index| self.is_complete_at(index))
    }

    /// Returns whether the mirror will be complete once it has applied the entry at `index`.
    pub(crate) fn is_complete_at(&self, index: u64) -> bool {
        let state = lock(&self.state);
        state.manifest.applied().is_some() && index >= state.complete_at
    }

    /// Records durably that the files may have content from any committed entry.
    pub(crate) fn mark_incomplete(&self) -> io::Result<()> {
        lock(&self.state).complete_at = UNKNOWN;
        if lock(&self.saved).complete_at != UNKNOWN {
            self.checkpoint()?;
        }
        Ok(())
    }

    /// Notes that no file has content from an entry after `index`.
    pub(crate) fn limit_content_to(&self, index: u64) {
        let mut state = lock(&self.state);
        state.complete_at = state.complete_at.min(index);
    }

    /// Returns whether the mirror is complete, but the stored manifest does not say so yet.
    pub(crate) fn has_become_complete(&self) -> bool {
        let saved = self.saved.try_lock();
        self.is_complete() && saved.is_ok_and(|saved| saved.complete_at == UNKNOWN)
    }

    /// Reads up to `length` bytes of a file, and checks them.
    pub(crate) fn read(&self, number: u64, offset: u64, length: u32) -> io::Result<Checked> {
        let read = self.files.read(number, offset, length)?;
        if read.is_intact {
            return Ok(read);
        }

        // An entry may have come between the content and its checksums.
        let _writing = lock(&self.writing);
        self.files.read(number, offset, length)
    }

    /// Reads a part of a file for another member. Returns `None` if the file is unlinked, and fails
    /// if the disk has less of it than it should.
    pub(crate) fn read_chunk(
        &self,
        number: u64,
        offset: u64,
        length: u32,
    ) -> io::Result<Option<Chunk>> {
        let Some(before) = self.file_by_number(number) else {
            return Ok(None);
        };

        let mut read = self.files.read(number, offset, length);
        let mut is_half_written = false;
        if !read.as_ref().is_ok_and(|read| read.is_intact) {
            // With this lock, an entry can be in the middle of a change only because that has failed.
            let _writing = lock(&self.writing);
            is_half_written = lock(&self.state).changing == Some(number);
            read = self.files.read(number, offset, length);
        }

        let state = lock(&self.state);
        let Some(after) = state.by_number.get(&number).copied() else {
            return Ok(None);
        };
        let is_steady = after == before && state.changing != Some(number);
        drop(state);

        let Checked { bytes, is_intact } = read?;
        let expected = after.length.saturating_sub(offset).min(length.into());
        if is_steady && (bytes.len() as u64) < expected {
            let text = format!("replica/{} is too short", Name::File(number));
            return Err(io::Error::new(ErrorKind::UnexpectedEof, text));
        }

        let changed = if is_steady { Some(after.changed) } else { None };
        Ok(Some(Chunk {
            bytes,
            is_intact,
            changed,
            is_half_written,
        }))
    }

    /// Overwrites a part of `file` durably. Returns false if an entry has changed the file since.
    pub(crate) fn repair(&self, file: FileEntry, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        let writing = lock(&self.writing);
        if self.file_by_number(file.number) != Some(file) {
            return Ok(false);
        }
        self.files.allocate(file.number, 0)?;
        self.files.write(file.number, offset, bytes, 0)?;
        drop(writing);

        self.sync_repaired(file.number)?;
        Ok(true)
    }

    /// Like [`Files::restore`], but durable. Returns whether any page was replaced.
    pub(crate) fn restore(&self, number: u64, offset: u64, other: &[u8]) -> io::Result<bool> {
        let writing = lock(&self.writing);
        let Some(file) = self.file_by_number(number) else {
            return Ok(false);
        };

        // The other member's file may be longer by now.
        let length = other.len().min(file.length.saturating_sub(offset) as usize);
        if self.files.restore(number, offset, &other[..length])? == 0 {
            return Ok(false);
        }
        drop(writing);

        self.sync_repaired(number)?;
        Ok(true)
    }

    /// Like [`Files::restore_length`], with the length that the manifest has now.
    pub(crate) fn restore_length(&self, number: u64) -> io::Result<()> {
        let _writing = lock(&self.writing);
        match self.file_by_number(number) {
            Some(file) => self.files.restore_length(number, file.length),
            None => Ok(()),
        }
    }

    fn sync_repaired(&self, number: u64) -> io::Result<()> {
        // No checkpoint deletes the file meanwhile.
        let _saved = lock(&self.saved);
        if self.file_by_number(number).is_some() {
            self.files.sync(number)?;
            self.disk().sync_names()?;
        }
        Ok(())
    }
}

fn snapshot_of(manifest: &Manifest) -> Snapshot {
    Snapshot {
        meta: manifest.meta.clone(),
        snapshot: manifest.to_bytes(),
    }
}
