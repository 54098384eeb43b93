//! A simulated disk that loses what a real one may lose in a crash: unsynced writes, partly and in
//! any order, and directory entries that were not synced. A file's new size may also survive
//! without its data. Synced data is never lost.
//!
//! Operations take virtual time. The driver starts them and polls for completions. The seed
//! determines all behavior.

mod crash;
mod operations;
mod volume;

use crate::bytes_io::Rng;
use crate::head::LogHead;
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoError, IoErrorKind, IoId, IoResult};
use crate::sim::injection::{FaultHit, InjectedFault, InjectedFaults};
use std::collections::BTreeMap;
use std::sync::Arc;
use volume::SimVolume;

/// What a crash does to unsynced state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Only the process dies. All writes stay visible in the page cache, and unsynced ones stay
    /// unsynced.
    Kill,
    /// The power fails, and everything unsynced is lost.
    Lose,
    /// The power fails, and each unsynced directory entry, file size and piece of a write survives
    /// independently. The value is the piece size in bytes: 512, 4096, or `usize::MAX` for whole
    /// writes.
    Torn(usize),
}

/// The number of bytes that a disk writes atomically.
const SECTOR: usize = 512;

/// A predicate that selects disk operations.
type OpFilter = fn(&DiskOp) -> bool;

/// When the power fails, relative to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Before the operation starts.
    Before,
    /// After the operation starts, but before it completes.
    During,
    /// After the operation completes, but before its result is reported.
    After,
}

/// An error to inject into a future operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimFault {
    /// The number of the operation, counted from 1 since the disk was created.
    pub op: u64,
    /// The error that the operation reports.
    pub kind: IoErrorKind,
}

#[derive(Clone, Debug, Default)]
struct File {
    /// The content as seen through the page cache.
    data: Arc<Vec<u8>>,
    /// The content on the device.
    synced: Arc<Vec<u8>>,
    /// The writes that are not yet synced, in order.
    unsynced: Vec<Unsynced>,
    writes: u64,
}

#[derive(Clone, Debug)]
struct Unsynced {
    number: u64,
    offset: usize,
    bytes: Vec<u8>,
}

/// A change to a directory. The number identifies the file, like an inode.
#[derive(Clone, Debug)]
enum NameOp {
    Create(FileName, u64),
    Rename(FileName, u64),
    Unlink(FileName),
}

impl NameOp {
    /// Returns the directory whose sync makes this change durable.
    fn dir(&self) -> Dir {
        match self {
            NameOp::Create(name, _) | NameOp::Unlink(name) | NameOp::Rename(name, _) => name.dir(),
        }
    }

    /// Returns the file that this change gives a name to.
    fn file(&self) -> Option<u64> {
        match self {
            NameOp::Create(_, file) | NameOp::Rename(_, file) => Some(*file),
            NameOp::Unlink(_) => None,
        }
    }

    fn apply(&self, names: &mut BTreeMap<FileName, u64>) {
        match self {
            NameOp::Create(name, file) => {
                names.insert(*name, *file);
            }
            // Remove any previous name of the file, because earlier renames may not be durable.
            NameOp::Rename(to, file) => {
                names.retain(|_, named| named != file);
                names.insert(*to, *file);
            }
            NameOp::Unlink(name) => {
                names.remove(name);
            }
        }
    }
}

#[derive(Clone, Debug)]
struct Running {
    id: IoId,
    result: IoResult,
    /// The file that this operation syncs, and the number of the last write that began before the
    /// sync.
    sync: Option<(u64, u64)>,
    /// The directory that this operation syncs. It covers the name changes below this number.
    sync_dir: Option<(Dir, u64)>,
    /// The id of the injected fault that delays this operation.
    slowed_by: Option<u64>,
}

/// An in-memory disk with a page cache, seeded latencies, power cuts and fault injection.
#[derive(Clone, Debug)]
pub struct SimDisk {
    rng: Rng,
    now_us: u64,
    files: BTreeMap<u64, File>,
    next_file: u64,
    names: BTreeMap<FileName, u64>,
    synced_names: BTreeMap<FileName, u64>,
    /// The directory changes that are not yet synced, each with its number.
    name_ops: Vec<(u64, NameOp)>,
    next_name_op: u64,
    running: BTreeMap<(u64, IoId), Running>,
    ops: u64,
    crash_at: Option<(u64, When)>,
    /// Like `crash_at`, but counting only matching operations. The number includes the operation
    /// that crashes.
    crash_on: Option<(OpFilter, u64, When)>,
    crashed: bool,
    faults: Vec<SimFault>,
    injected_faults: InjectedFaults,
    free_bytes: Option<u64>,
    volume: Option<SimVolume>,
    slow: u64,
}

impl SimDisk {
    /// An empty disk.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk {
            rng: Rng::new(seed),
            now_us: 0,
            files: BTreeMap::new(),
            next_file: 1,
            names: BTreeMap::new(),
            synced_names: BTreeMap::new(),
            name_ops: Vec::new(),
            next_name_op: 0,
            running: BTreeMap::new(),
            ops: 0,
            crash_at: None,
            crash_on: None,
            crashed: false,
            faults: Vec::new(),
            injected_faults: InjectedFaults::default(),
            free_bytes: None,
            volume: None,
            slow: 1,
        }
    }

    /// Returns the number of operations started so far.
    pub fn ops(&self) -> u64 {
        self.ops
    }

    /// Cuts the power at the `n`-th operation from now, where 1 is the next. That operation and all
    /// later ones report an error.
    pub fn crash_at(&mut self, n: u64, when: When) {
        self.crash_at = Some((self.ops + n, when));
    }

    /// Like [`SimDisk::crash_at`], but counts only the operations that `fits` accepts.
    pub fn crash_on(&mut self, fits: fn(&DiskOp) -> bool, n: u64, when: When) {
        self.crash_on = Some((fits, n, when));
    }

    /// Cancels a scheduled power cut.
    pub fn crash_never(&mut self) {
        self.crash_at = None;
        self.crash_on = None;
    }

    /// Returns whether the power has been cut.
    pub fn crashed(&self) -> bool {
        self.crashed
    }

    /// Schedules the failure of one operation.
    pub fn inject(&mut self, fault: SimFault) {
        self.faults.push(fault);
    }

    /// Makes the next operations of a kind fail or take longer.
    pub fn inject_fault(&mut self, injection: InjectedFault) {
        self.injected_faults.plant(injection);
    }

    /// Cancels the remaining occurrences of one injected fault. If it is delaying running
    /// operations, returns the virtual time in µs at which the last of them ends.
    pub fn spare(&mut self, id: u64) -> Option<u64> {
        self.injected_faults.spare(id);
        self.running
            .iter()
            .rev()
            .find(|(_, running)| running.slowed_by == Some(id))
            .map(|((at, _), _)| *at)
    }

    /// Cancels the remaining occurrences of all faults added with [`SimDisk::inject_fault`].
    pub fn repair(&mut self) {
        self.injected_faults.clear();
    }

    /// Appends the operations that an injected fault or a full disk has hit since the last call.
    pub fn take_fault_hits(&mut self, out: &mut Vec<FaultHit>) {
        self.injected_faults.take_fault_hits(out);
    }

    /// Returns whether an operation is running, or a file other than `HEAD` has unsynced writes.
    pub fn busy(&self) -> bool {
        let head = self.names.get(&FileName::Head);
        !self.running.is_empty()
            || self
                .files
                .iter()
                .any(|(id, file)| Some(id) != head && !file.unsynced.is_empty())
    }

    /// Returns the total size of all files.
    pub fn bytes(&self) -> u64 {
        self.names
            .values()
            .map(|file| self.files[file].data.len() as u64)
            .sum()
    }

    /// Limits how many more bytes creating files can allocate. `None` removes the limit.
    pub fn set_free_bytes(&mut self, bytes: Option<u64>) {
        self.free_bytes = bytes;
    }

    /// Operations begun from now on take `factor` times as long.
    pub fn set_slow(&mut self, factor: u64) {
        self.slow = factor.max(1);
    }

    /// Sets the virtual time. No operation may be running.
    pub fn set_now_us(&mut self, now_us: u64) {
        assert!(
            self.running.is_empty(),
            "time does not jump while operations run"
        );
        self.now_us = now_us;
    }

    /// Returns the virtual time in µs at which the next running operation ends.
    pub fn next_completion(&self) -> Option<u64> {
        self.running.first_key_value().map(|((at, _), _)| *at)
    }

    /// Returns a file's content as seen through the page cache.
    pub fn content(&self, name: FileName) -> Option<&[u8]> {
        self.names.get(&name).map(|file| &self.files[file].data[..])
    }

    /// Returns the names of all files.
    pub fn names(&self) -> impl Iterator<Item = FileName> + '_ {
        self.names.keys().copied()
    }

    /// Corrupts a file from `offset` on, both on the device and in the cache. Unsynced writes are
    /// not changed, and may later overwrite the damage.
    pub fn damage(&mut self, name: FileName, offset: usize, change: impl Fn(&mut [u8])) {
        let file = self
            .files
            .get_mut(&self.names[&name])
            .expect("a named file exists");
        for side in [&mut file.data, &mut file.synced] {
            if side.len() > offset {
                change(&mut Arc::make_mut(side)[offset..]);
            }
        }
    }

    /// Writes a file's unsynced data to the device, as the kernel may do at any time. Call this
    /// before corrupting recently written data.
    pub fn write_back(&mut self, name: FileName) {
        let file = self
            .files
            .get_mut(&self.names[&name])
            .expect("a named file exists");
        let synced = Arc::make_mut(&mut file.synced);
        for write in file.unsynced.drain(..) {
            put(synced, write.offset, &write.bytes);
        }
    }

    /// Durably creates, replaces or, with `None`, removes a file, without a disk operation.
    pub fn plant(&mut self, name: FileName, content: Option<Vec<u8>>) {
        match content {
            Some(content) => {
                let data = Arc::new(content);
                self.files.insert(
                    self.next_file,
                    File {
                        synced: data.clone(),
                        data,
                        ..File::default()
                    },
                );
                self.names.insert(name, self.next_file);
                self.synced_names.insert(name, self.next_file);
                self.next_file += 1;
            }
            None => {
                self.names.remove(&name);
                self.synced_names.remove(&name);
            }
        }
    }

    /// Writes `HEAD` to the cache. This takes no time and does not count as an operation, so no
    /// fault can hit it.
    pub(super) fn record_head(&mut self, head: LogHead) {
        let file = self
            .names
            .get(&FileName::Head)
            .and_then(|id| self.files.get_mut(id));
        if !self.crashed
            && let Some(file) = file
        {
            let bytes = head.encode();
            put(Arc::make_mut(&mut file.data), 0, &bytes);
            file.writes += 1;
            file.unsynced = vec![Unsynced {
                number: file.writes,
                offset: 0,
                bytes,
            }];
        }
    }

    /// Begins an operation.
    pub fn start(&mut self, id: IoId, op: DiskOp) {
        let mean = match &op {
            DiskOp::Write { sync: true, .. } | DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => 400,
            DiskOp::Read { .. } => 80,
            _ => 30,
        };
        // One operation in 16 takes ten times as long as usual.
        let stretch = if self.rng.next().is_multiple_of(16) {
            10
        } else {
            1
        };
        let took = (mean / 2 + self.rng.next() % mean) * stretch * self.slow;

        let (running, stalled) = self.begin(id, op);
        self.running
            .insert((self.now_us + took.max(1) + stalled, id), running);
    }

    /// Advances the time to `now_us`, and completes the next operation that is due by then.
    pub fn advance(&mut self, now_us: u64) -> Option<(IoId, IoResult)> {
        self.now_us = self.now_us.max(now_us);
        let (key, _) = self
            .running
            .first_key_value()
            .filter(|((at, _), _)| *at <= now_us)?;
        let key = *key;
        let running = self.running.remove(&key).expect("it was just seen");
        Some((running.id, self.end(running)))
    }

    /// Completes a running operation immediately and discards its result, to model a crash right
    /// after it.
    pub fn finish(&mut self, id: IoId) {
        let key = self
            .running
            .keys()
            .copied()
            .find(|(_, running_id)| *running_id == id)
            .expect("the operation is running");
        let running = self.running.remove(&key).expect("it was just seen");
        let _unreported = self.end(running);
    }
}

fn put(data: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if data.len() < offset + bytes.len() {
        data.resize(offset + bytes.len(), 0);
    }
    data[offset..offset + bytes.len()].copy_from_slice(bytes);
}

impl BlockingDisk for SimDisk {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        let names = self.names.iter().filter(|(name, _)| name.dir() == dir);
        Ok(names
            .map(|(name, file)| (*name, self.files[file].data.len() as u64))
            .collect())
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        let (running, stalled) = self.begin(IoId(0), op);
        self.now_us += 100 + stalled;
        self.end(running)
    }
}

#[cfg(test)]
mod tests;
