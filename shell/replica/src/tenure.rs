//! One member's time as the active broker: the journal's disk operations become proposals, and its
//! reads come from the local mirror.
//!
//! An operation is complete when a majority has flushed it and the mirror has applied it. As on a
//! disk, a write without a sync returns earlier, and later reads and syncs wait for it.

mod lease;
pub(crate) mod proposer;
mod split;

use crate::change::{Change, Key, Length, Numbered, Path, Rename, Value};
use crate::disk::is_zeros;
use crate::lock;
use crate::mirror::{FileEntry, Manifest, Mirror, checksums_length};
use crate::restore::Restorer;
use crate::timing::Timing;
use bytes::Bytes;
use lease::Lease;
use packhorse_consensus::types::LeaderId;
use packhorse_disk::{ReplicatedFiles, io_error};
use packhorse_journal::{
    Dir, DiskOp, FileName, IoDone, IoError, IoErrorKind, IoResult, LogHead, Volume,
};
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Space that is left for the manifest and the file system's metadata.
const MARGIN_BYTES: u64 = 128 << 10;
/// A write without a sync waits while this many bytes of such writes are not applied. The limit is
/// lower on a small volume, because the followers' reserve must have room for them.
const MAX_EARLY_BYTES: u64 = 4 << 20;
const MIN_EARLY_BYTES: u64 = 256 << 10;

/// The journal's files for as long as this member leads. Every operation fails once that has ended,
/// and may have taken effect nevertheless.
pub struct Tenure {
    pub(crate) leader: LeaderId,
    mirror: Arc<Mirror>,
    restorer: Restorer,
    lease: Lease,
    queue: Mutex<Queue>,
    has_queued: Notify,
    /// The [capacity](Mirror::capacity_bytes) that enough followers have for a majority.
    followers_capacity: AtomicU64,
    has_ended: AtomicBool,
}

#[derive(Default)]
struct Queue {
    next_number: u64,
    /// The proposals that the proposer has yet to take.
    proposals: VecDeque<Numbered>,
    /// The writes that have returned and may not be applied, oldest first.
    early: VecDeque<EarlyWrite>,
}

#[derive(Clone, Copy)]
struct EarlyWrite {
    name: FileName,
    number: u64,
    bytes: u64,
}

impl Queue {
    /// Returns the number of the proposal.
    fn push(&mut self, changes: Vec<Change>) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        self.proposals.push_back(Numbered { number, changes });
        number
    }

    fn early_bytes(&self) -> u64 {
        self.early.iter().map(|write| write.bytes).sum()
    }
}

impl fmt::Debug for Tenure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the tenure of term {}", self.leader.term)
    }
}

fn ended() -> IoError {
    IoError {
        kind: IoErrorKind::Other,
        text: "this member no longer leads the replica set".into(),
    }
}

fn set(key: Key, content: Option<Bytes>) -> Change {
    Change::Set(Value { key, content })
}

impl Tenure {
    /// The mirror must have applied the leader's first entry.
    pub(crate) fn new(
        leader: LeaderId,
        mirror: Arc<Mirror>,
        restorer: Restorer,
        timing: Timing,
    ) -> Tenure {
        Tenure {
            leader,
            mirror,
            restorer,
            lease: Lease::new(timing),
            queue: Mutex::default(),
            has_queued: Notify::new(),
            followers_capacity: AtomicU64::new(u64::MAX),
            has_ended: AtomicBool::new(false),
        }
    }

    /// Returns Raft's term.
    pub fn term(&self) -> u64 {
        self.leader.term
    }

    /// Returns whether this member has stopped leading. That is final.
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Returns whether no other member can be leading. If that is in doubt, it first waits a few
    /// seconds for a majority to answer.
    #[inline]
    pub fn may_serve(&self) -> bool {
        self.lease.is_valid() || self.lease.await_renewal()
    }

    /// Like [`Tenure::may_serve`], but does not wait.
    pub fn has_lease(&self) -> bool {
        self.lease.is_valid()
    }

    /// Returns whether [`Tenure::may_serve`] would refuse without waiting.
    pub fn is_suspended(&self) -> bool {
        self.lease.is_overdue()
    }

    /// Sets or removes a value, and waits until a majority has it.
    ///
    /// # Errors
    /// The tenure has ended.
    pub fn set(&self, key: Key, content: Option<Bytes>) -> Result<(), IoError> {
        self.commit(set(key, content)).map(drop)
    }

    /// Like [`Tenure::set`], but does not wait. Returns the argument for [`Tenure::has_applied`].
    pub fn begin_set(&self, key: Key, content: Option<Bytes>) -> u64 {
        self.propose(set(key, content))
    }

    /// Returns whether a proposal has taken effect.
    pub fn has_applied(&self, number: u64) -> bool {
        self.mirror.with(|manifest| self.is_in(manifest, number))
    }

    fn is_in(&self, manifest: &Manifest, number: u64) -> bool {
        let last = manifest.meta.last_log_id;
        last.is_some_and(|entry| entry.leader_id == self.leader) && number < manifest.next_proposal
    }

    /// Deletes the large messages that a recovery has found no entry for. A single broker keeps them in
    /// case its last block was damaged rather than torn, which a set can tell.
    ///
    /// # Errors
    /// The tenure has ended.
    pub fn empty_attic(&self) -> Result<(), IoError> {
        for (name, _) in self.list(Dir::Attic)? {
            self.propose(Change::Unlink(name.into()));
        }
        Ok(())
    }

    /// Makes the first proposal, which changes nothing but differs from that of any other tenure.
    pub(crate) fn propose_fingerprint(&self, random: u64) {
        self.propose(Change::Unlink(Path(format!("{random:016x}"))));
    }

    pub(crate) fn renew_lease(&self, sent: Instant, duration: Duration) {
        self.lease.renew(sent, duration);
    }

    pub(crate) fn set_followers_capacity(&self, bytes: u64) {
        self.followers_capacity.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        // Output stops before any operation fails, so that no client is told of a refusal.
        self.lease.end();
        self.has_ended.store(true, Ordering::Release);
        self.mirror.wake_waiters();
    }

    fn take_queued(&self) -> Option<Numbered> {
        lock(&self.queue).proposals.pop_front()
    }

    /// Waits for the next proposal, for a test that stands in for Raft.
    #[cfg(test)]
    pub(crate) async fn next_queued(&self) -> Numbered {
        loop {
            match self.take_queued() {
                Some(proposal) => return proposal,
                None => self.has_queued.notified().await,
            }
        }
    }

    fn propose(&self, change: Change) -> u64 {
        let number = lock(&self.queue).push(vec![change]);
        self.has_queued.notify_one();
        number
    }

    /// Proposes a write, with `last_change` in its last part. Returns the number of that.
    fn propose_write(
        &self,
        name: FileName,
        offset: u64,
        pieces: Vec<Bytes>,
        last_change: Option<Change>,
    ) -> u64 {
        let mut writes = split::split(&name.into(), offset, pieces);
        let last = writes.pop().map(Change::Write);

        let mut queue = lock(&self.queue);
        for write in writes {
            queue.push(vec![Change::Write(write)]);
        }
        let number = queue.push(last.into_iter().chain(last_change).collect());
        drop(queue);

        self.has_queued.notify_one();
        number
    }

    fn await_applied(&self, number: u64) -> IoResult {
        self.mirror.wait_for(|manifest| {
            if self.is_in(manifest, number) {
                Some(Ok(IoDone::Done))
            } else if self.has_ended() {
                Some(Err(ended()))
            } else {
                None
            }
        })
    }

    fn commit(&self, change: Change) -> IoResult {
        self.await_applied(self.propose(change))
    }

    /// Waits for the writes that have returned early, to one file or to all.
    fn await_early_writes(&self, name: Option<FileName>) -> IoResult {
        let queue = lock(&self.queue);
        let mut early = queue.early.iter();
        let last = early.rfind(|write| name.is_none_or(|name| write.name == name));
        let last = last.map(|write| write.number);
        drop(queue);

        last.map_or(Ok(IoDone::Done), |number| self.await_applied(number))
    }

    /// Forgets the early writes that are applied, and waits until few enough are left.
    fn limit_early_writes(&self) -> IoResult {
        let max_bytes =
            (self.mirror.reserve.target_bytes() / 4).clamp(MIN_EARLY_BYTES, MAX_EARLY_BYTES);
        loop {
            let mut queue = lock(&self.queue);
            let Some(oldest) = queue.early.front().map(|write| write.number) else {
                return Ok(IoDone::Done);
            };
            if self.has_applied(oldest) {
                queue.early.pop_front();
                continue;
            }
            if queue.early_bytes() <= max_bytes {
                return Ok(IoDone::Done);
            }

            drop(queue);
            self.await_applied(oldest)?;
        }
    }

    fn file(&self, name: FileName) -> Result<FileEntry, IoError> {
        let file = self.mirror.file(&name.into());
        file.ok_or_else(|| io_error(ErrorKind::NotFound.into()))
    }

    /// Returns the space that this member and enough followers for a majority all have.
    fn volume(&self) -> Option<Volume> {
        let total_bytes = self.mirror.disk().volume()?.total_bytes;
        let own_capacity = self.mirror.capacity_bytes()?;
        let capacity = own_capacity.min(self.followers_capacity.load(Ordering::Relaxed));

        let early_bytes = lock(&self.queue).early_bytes();
        let taken = self.mirror.used_bytes() + early_bytes + MARGIN_BYTES;
        Some(Volume {
            total_bytes,
            free_bytes: capacity.saturating_sub(taken),
        })
    }

    /// A committed change cannot be refused, so the space is checked before it is proposed.
    fn require_space(&self, bytes: u64) -> Result<(), IoError> {
        self.limit_early_writes()?;

        let needed = bytes + checksums_length(bytes);
        if self
            .volume()
            .is_some_and(|volume| volume.free_bytes < needed)
        {
            return Err(io_error(ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    fn write(&self, name: FileName, offset: u64, pieces: Vec<Bytes>, sync: bool) -> IoResult {
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let growth = (offset + bytes).saturating_sub(self.file(name)?.length);
        if growth > 0 {
            self.require_space(growth.min(bytes))?;
        }

        let number = self.propose_write(name, offset, pieces, None);
        if sync {
            return self.await_applied(number);
        }

        lock(&self.queue).early.push_back(EarlyWrite {
            name,
            number,
            bytes,
        });
        self.limit_early_writes()
    }

    /// Reads a file, and first has damaged pages restored. What stays damaged is left to the journal,
    /// unless the read is deferred.
    fn read_restoring(
        &self,
        file: FileEntry,
        offset: u64,
        length: u32,
        may_defer: bool,
    ) -> io::Result<Option<Bytes>> {
        if let Ok(read) = self.mirror.read(file.number, offset, length)
            && read.is_intact
        {
            return Ok(Some(read.bytes));
        }

        // The file may have been unlinked meanwhile.
        if self.mirror.file_by_number(file.number).is_some() {
            let end = file.length.min(offset + u64::from(length));
            if self.restorer.restore(file.number, offset..end, may_defer) {
                return Ok(None);
            }
        }
        Ok(Some(self.mirror.read(file.number, offset, length)?.bytes))
    }

    fn read_file(
        &self,
        name: FileName,
        offset: u64,
        length: u32,
        may_defer: bool,
    ) -> Result<Option<Bytes>, IoError> {
        self.await_early_writes(Some(name))?;
        let bytes = self.read_restoring(self.file(name)?, offset, length, may_defer);

        // The next leader may have changed the file.
        if self.has_ended() {
            return Err(ended());
        }
        bytes.map_err(io_error)
    }

    /// Runs an operation that changes `HEAD`. The journal only ever replaces all of it.
    fn change_head(&self, op: DiskOp) -> IoResult {
        let content = match op {
            DiskOp::Write { pieces, .. } => Some(pieces.concat().into()),
            DiskOp::Unlink { .. } => None,
            _ => Some(Bytes::new()),
        };
        self.commit(set(Key::Head, content))
    }
}

impl ReplicatedFiles for Tenure {
    fn list(&self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        self.await_early_writes(None)?;
        Ok(self.mirror.with(|manifest| {
            let mut files = Vec::new();
            for (path, file) in &manifest.files {
                files.extend(path.name_in(dir).map(|name| (name, file.length)));
            }
            if dir == Dir::Root
                && let Some(head) = manifest.values.get(&Key::Head)
            {
                files.push((FileName::Head, head.len() as u64));
            }

            files.sort_unstable();
            files
        }))
    }

    fn read(&self, name: FileName, offset: u64, length: u32) -> Result<Bytes, IoError> {
        if name == FileName::Head {
            let head = self.mirror.value(Key::Head);
            let head = head.ok_or_else(|| io_error(ErrorKind::NotFound.into()))?;
            let start = head.len().min(offset as usize);
            return Ok(head.slice(start..head.len().min(start + length as usize)));
        }

        let may_defer = false;
        let bytes = self.read_file(name, offset, length, may_defer)?;
        Ok(bytes.expect("it is not deferred"))
    }

    fn read_or_defer(
        &self,
        name: FileName,
        offset: u64,
        length: u32,
    ) -> Result<Option<Bytes>, IoError> {
        let may_defer = true;
        self.read_file(name, offset, length, may_defer)
    }

    fn run(&self, op: DiskOp) -> IoResult {
        if self.has_ended() {
            return Err(ended());
        }

        match op {
            DiskOp::Read {
                name,
                offset,
                length,
            } => self.read(name, offset, length).map(IoDone::Read),
            DiskOp::Measure => Ok(self.volume().map_or(IoDone::Done, IoDone::Measured)),
            DiskOp::Sync { name } => self.await_early_writes(Some(name)),
            DiskOp::CreateDir { .. } | DiskOp::SyncDir { .. } | DiskOp::Uncache { .. } => {
                Ok(IoDone::Done)
            }

            // Pre-writing a spare segment speeds up flushes, which a mirror hardly makes.
            DiskOp::Write {
                name: FileName::PoolTemp(_),
                pieces,
                ..
            } if pieces.iter().all(|piece| is_zeros(piece)) => Ok(IoDone::Done),

            DiskOp::Create { name, .. } | DiskOp::Write { name, .. } | DiskOp::Unlink { name }
                if name == FileName::Head =>
            {
                self.change_head(op)
            }

            DiskOp::Create { name, length } => {
                if self.file(name).is_ok() {
                    return Err(io_error(ErrorKind::AlreadyExists.into()));
                }
                self.require_space(length.max(1))?;
                let path = Path::from(name);
                self.commit(Change::Create(Length { path, length }))
            }
            DiskOp::Write {
                name,
                offset,
                pieces,
                sync,
            } => self.write(name, offset, pieces, sync),
            DiskOp::Truncate { name, length } => {
                self.file(name)?;
                let path = Path::from(name);
                self.commit(Change::Truncate(Length { path, length }))
            }
            DiskOp::Rename { from, to } => {
                self.file(from)?;
                self.commit(Change::Rename(Rename {
                    from: from.into(),
                    to: to.into(),
                }))
            }
            DiskOp::Unlink { name } if self.file(name).is_err() => Ok(IoDone::Done),
            DiskOp::Unlink { name } => self.commit(Change::Unlink(name.into())),
        }
    }

    fn begin_block(&self, block: DiskOp, head: LogHead) -> u64 {
        let DiskOp::Write {
            name,
            offset,
            pieces,
            ..
        } = block
        else {
            unreachable!("a block is one write")
        };

        let head = set(Key::Head, Some(head.encode().into()));
        self.propose_write(name, offset, pieces, crate::planted::omit_head(head))
    }

    fn await_block(&self, number: u64) -> IoResult {
        self.await_applied(number)
    }

    fn has_ended(&self) -> bool {
        Tenure::has_ended(self)
    }

    fn users(&self) -> Option<Bytes> {
        self.mirror.value(Key::Users)
    }

    fn backup_id(&self) -> Option<String> {
        let content = self.mirror.value(Key::Backup)?;
        Some(String::from_utf8_lossy(&content).trim().into())
    }
}
