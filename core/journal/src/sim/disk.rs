//! A simulated disk that loses what a real one may lose in a crash: unsynced writes, partly and in
//! any order, and directory entries that were not synced. A file's new size may also survive
//! without its data. Synced data is never lost.
//!
//! Operations take virtual time. The driver starts them and polls for completions. The seed
//! determines all behavior.

mod volume;

use crate::bytes_io::Rng;
use crate::head::LogHead;
use crate::io::{
    BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoErrorKind, IoId, IoResult,
};
use crate::sim::injection::{Failure, FaultHit, InjectedFault, InjectedFaults};
use bytes::Bytes;
use packhorse_model::{Planted, planted};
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

    /// Starts an operation and applies any fault. Also returns the injected delay in µs.
    fn begin(&mut self, id: IoId, op: DiskOp) -> (Running, u64) {
        self.ops += 1;
        let mut running = Running {
            id,
            result: Ok(IoDone::Done),
            sync: None,
            sync_dir: None,
            slowed_by: None,
        };

        // Count down the matching operations. The last one becomes the point of the power cut.
        if let Some((fits, left, when)) = &mut self.crash_on
            && fits(&op)
        {
            *left -= 1;
            if *left == 0 {
                self.crash_at = Some((self.ops, *when));
                self.crash_on = None;
            }
        }

        // From the power cut on, every operation fails. The one that it hits may still take effect.
        if let Some((at, when)) = self.crash_at
            && self.ops >= at
        {
            let here = self.ops == at;
            self.crashed = true;
            if here && when != When::Before {
                let _lost = self.apply_to_cache(&op, &mut running);
                if when == When::After {
                    let _unreported = self.end(running.clone());
                }
            }
            running.sync = None;
            running.sync_dir = None;
            running.result = Err(IoError {
                kind: IoErrorKind::Other,
                text: "the power is gone".into(),
            });
            return (running, 0);
        }

        if let Some(at) = self.faults.iter().position(|fault| fault.op == self.ops) {
            let fault = self.faults.remove(at);
            // A failed write or sync may have done anything from nothing to everything. The pages
            // that a failed sync covered count as clean afterwards, and are never written again.
            if fault.kind != IoErrorKind::NoSpace {
                let _lost = self.apply_to_cache(&op, &mut running);
                self.drop_unsynced(&mut running);
            }
            running.result = injected_error(fault.kind);
            return (running, 0);
        }

        // Apply the faults that select operations by kind instead of by number.
        let mut stalled = 0;
        match self.injected_faults.strike(&op) {
            Some(Failure::Slow(injection, delay_us)) => {
                stalled = delay_us;
                running.slowed_by = Some(injection);
            }
            Some(Failure::Write) => {
                self.write_partially(op, &mut running);
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            Some(Failure::Unsynced) => {
                let _reported_as_failed = self.apply_to_cache(&op, &mut running);
                running.sync = None;
                running.sync_dir = None;
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            Some(Failure::Error) => {
                self.fail_operation(&op, &mut running);
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            None => {}
        }

        if let Err(error) = self.apply_to_cache(&op, &mut running) {
            if error.kind == IoErrorKind::NoSpace {
                self.injected_faults.no_space();
            }
            running.result = Err(error);
        }
        (running, stalled)
    }

    /// Applies a failed write: a random prefix of it, which is everything, nothing or ends at a
    /// sector boundary.
    fn write_partially(&mut self, op: DiskOp, running: &mut Running) {
        let DiskOp::Write {
            name,
            offset,
            pieces,
            ..
        } = op
        else {
            return;
        };

        let bytes = pieces.concat();
        let kept = (self.rng.next() % (bytes.len() as u64 + 1)) as usize;
        let kept = if kept < bytes.len() {
            kept.saturating_sub((offset as usize + kept) % SECTOR)
        } else {
            kept
        };
        let pieces = vec![Bytes::copy_from_slice(&bytes[..kept])];
        let _reported_as_failed = self.apply_to_cache(
            &DiskOp::Write {
                name,
                offset,
                pieces,
                sync: false,
            },
            running,
        );
    }

    /// Applies a failed operation. A write still reaches the cache, but the pages that a failed
    /// sync covered count as clean and are never written again. Other operations have no effect.
    fn fail_operation(&mut self, op: &DiskOp, running: &mut Running) {
        if matches!(
            op,
            DiskOp::Write { .. } | DiskOp::Sync { .. } | DiskOp::SyncDir { .. }
        ) {
            let _reported_as_failed = self.apply_to_cache(op, running);
        }
        self.drop_unsynced(running);
    }

    /// Discards the writes that a failed sync covered, except those that another running sync is
    /// already writing.
    fn drop_unsynced(&mut self, running: &mut Running) {
        running.sync_dir = None;
        let Some((id, up_to)) = running.sync.take() else {
            return;
        };

        // A sync covers its file's writes up to a number. Find the highest among the other syncs.
        let others = self
            .running
            .values()
            .filter_map(|other| other.sync.filter(|(file, _)| *file == id));
        let under_way = others.map(|(_, covers)| covers).max().unwrap_or(0);
        let file = self.files.get_mut(&id).expect("a file being synced exists");
        file.unsynced
            .retain(|write| write.number > up_to || write.number <= under_way);
    }

    /// Applies an operation's immediate effect on the cache, and notes in `running` what its
    /// completion will make durable.
    fn apply_to_cache(&mut self, op: &DiskOp, running: &mut Running) -> Result<(), IoError> {
        self.check_space(op)?;
        match op {
            DiskOp::CreateDir { .. } => {}
            DiskOp::Measure => {
                running.result = Ok(self.volume().map_or(IoDone::Done, IoDone::Measured))
            }
            DiskOp::Truncate { name, length } => {
                let id = self.find(*name)?;
                let file = self.files.get_mut(&id).expect("a named file exists");
                for side in [&mut file.data, &mut file.synced] {
                    Arc::make_mut(side).truncate(*length as usize);
                }
            }
            DiskOp::Create { name, length } => {
                if self.names.contains_key(name) {
                    return Err(IoError {
                        kind: IoErrorKind::Other,
                        text: format!("{name} exists"),
                    });
                }
                if let Some(free) = &mut self.free_bytes {
                    match free.checked_sub(*length) {
                        Some(rest) => *free = rest,
                        None => {
                            return Err(IoError {
                                kind: IoErrorKind::NoSpace,
                                text: "no space".into(),
                            });
                        }
                    }
                }

                let file = self.next_file;
                self.next_file += 1;
                let data = Arc::new(vec![0; *length as usize]);
                self.files.insert(
                    file,
                    File {
                        data,
                        ..File::default()
                    },
                );
                self.names.insert(*name, file);
                self.name_op(NameOp::Create(*name, file));
            }
            DiskOp::Write {
                name,
                offset,
                pieces,
                sync,
            } => {
                let id = self.find(*name)?;
                let bytes = pieces.concat();
                let file = self.files.get_mut(&id).expect("a named file exists");
                put(Arc::make_mut(&mut file.data), *offset as usize, &bytes);
                file.writes += 1;
                file.unsynced.push(Unsynced {
                    number: file.writes,
                    offset: *offset as usize,
                    bytes,
                });
                if *sync && !skips_flush(*name) {
                    running.sync = Some((id, file.writes));
                }
            }
            DiskOp::Sync { name } => {
                let id = self.find(*name)?;
                if !skips_flush(*name) {
                    running.sync = Some((id, self.files[&id].writes));
                }
            }
            DiskOp::Uncache { name } => {
                let id = self.find(*name)?;
                let file = self.files.get_mut(&id).expect("a named file exists");
                let mut data = file.synced.to_vec();
                data.resize(file.data.len().max(data.len()), 0);
                // Dirty pages are not evicted.
                for write in file.unsynced.iter() {
                    put(&mut data, write.offset, &write.bytes);
                }
                file.data = Arc::new(data);
            }
            DiskOp::SyncDir { dir } => running.sync_dir = Some((*dir, self.next_name_op)),
            DiskOp::Rename { from, to } => {
                let file = self.find(*from)?;
                self.names.remove(from);
                self.names.insert(*to, file);
                self.name_op(NameOp::Rename(*to, file));
            }
            DiskOp::Unlink { name } => {
                if self.names.remove(name).is_some() {
                    self.name_op(NameOp::Unlink(*name));
                }
            }
            DiskOp::Read {
                name,
                offset,
                length,
            } => {
                let data = &self.files[&self.find(*name)?].data;
                let from = (*offset as usize).min(data.len());
                let to = (from + *length as usize).min(data.len());
                running.result = Ok(IoDone::Read(Bytes::copy_from_slice(&data[from..to])));
            }
        }
        Ok(())
    }

    /// Completes an operation. Only now does a sync make anything durable.
    fn end(&mut self, running: Running) -> IoResult {
        if let Some((id, up_to)) = running.sync
            && let Some(file) = self.files.get_mut(&id)
        {
            // Another sync may already have covered some of these writes. Later writes wait for
            // their own sync.
            let size = file.data.len();
            let synced = Arc::make_mut(&mut file.synced);
            synced.resize(size.max(synced.len()), 0);
            file.unsynced.retain(|write| {
                if write.number <= up_to {
                    put(synced, write.offset, &write.bytes);
                }
                write.number > up_to
            });
        }

        if let Some((dir, before)) = running.sync_dir {
            let names = &mut self.synced_names;
            let mut named = Vec::new();
            self.name_ops.retain(|(number, op)| {
                let is_durable = *number < before && op.dir() == dir;
                if is_durable {
                    op.apply(names);
                    named.extend(op.file().map(|file| (file, *number)));
                }
                !is_durable
            });

            // A durable name supersedes all earlier names of the file, whether or not they were
            // durable.
            let is_superseded = |number: u64, op: &NameOp| {
                named
                    .iter()
                    .any(|(file, synced)| op.file() == Some(*file) && number < *synced)
            };
            self.name_ops
                .retain(|(number, op)| !is_superseded(*number, op));
        }
        running.result
    }

    fn find(&self, name: FileName) -> Result<u64, IoError> {
        let not_found = || IoError {
            kind: IoErrorKind::NotFound,
            text: format!("{name} is not there"),
        };
        self.names.get(&name).copied().ok_or_else(not_found)
    }

    fn name_op(&mut self, op: NameOp) {
        self.name_ops.push((self.next_name_op, op));
        self.next_name_op += 1;
    }

    /// Returns the disk as it is after a crash. No operation is running and, after a power cut,
    /// nothing is unsynced.
    #[must_use]
    pub fn crash(&self, mode: CrashMode, seed: u64) -> SimDisk {
        let mut rng = Rng::new(seed);
        if mode == CrashMode::Kill {
            return SimDisk {
                rng: Rng::new(rng.next()),
                crash_at: None,
                crash_on: None,
                crashed: false,
                running: BTreeMap::new(),
                faults: Vec::new(),
                injected_faults: self.injected_faults.lasting(),
                slow: 1,
                ..self.clone()
            };
        }

        // Decide which unsynced directory changes survive, and then what each file still holds.
        let mut names = self.synced_names.clone();
        for (_, op) in &self.name_ops {
            let kept = mode != CrashMode::Lose && rng.next().is_multiple_of(2);
            // A rename cannot survive if the creation of its file was lost.
            let possible = match op {
                NameOp::Rename(_, file) => names.values().any(|named| named == file),
                NameOp::Create(..) | NameOp::Unlink(_) => true,
            };
            if kept && possible {
                op.apply(&mut names);
            }
        }

        let mut after = SimDisk::new(rng.next());
        after.now_us = self.now_us;
        after.next_file = self.next_file;
        after.free_bytes = self.free_bytes;
        after.volume = self.volume;
        after.injected_faults = self.injected_faults.lasting();
        for file in names.values() {
            let before = &self.files[file];
            let data = match mode {
                CrashMode::Torn(grain) => Arc::new(torn(before, grain, &mut rng)),
                CrashMode::Kill | CrashMode::Lose => before.synced.clone(),
            };
            after.files.insert(
                *file,
                File {
                    synced: data.clone(),
                    data,
                    ..File::default()
                },
            );
        }
        after.synced_names = names.clone();
        after.names = names;
        after
    }
}

fn injected_error(kind: IoErrorKind) -> IoResult {
    Err(IoError {
        kind,
        text: "injected error".into(),
    })
}

/// Returns a file's content after a power cut. Each unsynced write is lost, kept, or kept in random
/// pieces of `grain` bytes.
fn torn(file: &File, grain: usize, rng: &mut Rng) -> Vec<u8> {
    let mut data = file.synced.to_vec();
    // The file's new size may be durable without its data.
    if rng.next().is_multiple_of(2) {
        data.resize(file.data.len().max(data.len()), 0);
    }

    for Unsynced { offset, bytes, .. } in &file.unsynced {
        let fate = rng.next() % 4;
        let mut at = 0;
        while at < bytes.len() {
            // Pieces are aligned to the device's boundaries, not to the start of the write.
            let place = offset + at;
            let n = (grain - place % grain).min(bytes.len() - at);
            let kept = match fate {
                0 => false,
                1 => true,
                _ => rng.next().is_multiple_of(2),
            };
            if kept {
                put(&mut data, place, &bytes[at..at + n]);
            }
            at += n;
        }
    }
    data
}

/// Returns whether the planted fault skips this file's sync. The real disk's flush has the same
/// fault.
fn skips_flush(name: FileName) -> bool {
    matches!(name, FileName::Segment(_)) && planted(Planted::SkipFlush)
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
mod tests {
    use super::*;
    use crate::sim::injection::{Effect, Verb};

    const NAME: FileName = FileName::Segment(1);

    fn write(disk: &mut SimDisk, offset: u64, byte: u8, n: usize, sync: bool) {
        disk.run(DiskOp::Write {
            name: NAME,
            offset,
            pieces: vec![Bytes::from(vec![byte; n])],
            sync,
        })
        .unwrap();
    }

    fn disk() -> SimDisk {
        let mut disk = SimDisk::new(1);
        disk.run(DiskOp::Create {
            name: NAME,
            length: 16384,
        })
        .unwrap();
        write(&mut disk, 0, 1, 8192, true);
        disk.run(DiskOp::SyncDir { dir: Dir::Journal }).unwrap();
        disk
    }

    #[test]
    fn a_crash_keeps_synced_data_and_may_lose_unsynced_data() {
        let mut disk = disk();
        write(&mut disk, 4096, 2, 8192, false);
        for seed in 0..20 {
            for mode in [
                CrashMode::Kill,
                CrashMode::Lose,
                CrashMode::Torn(512),
                CrashMode::Torn(4096),
            ] {
                let left = disk.crash(mode, seed);
                let data = left.content(NAME).unwrap();
                assert!(data[..4096].iter().all(|b| *b == 1));
                assert!(data[4096..8192].iter().all(|b| *b == 1 || *b == 2));
                let grain = if let CrashMode::Torn(grain) = mode {
                    grain
                } else {
                    4096
                };
                assert!(
                    data[4096..12288]
                        .chunks(grain)
                        .all(|c| c.iter().all(|b| *b == c[0])),
                    "{mode:?}"
                );
                match mode {
                    CrashMode::Kill => assert!(data[4096..12288].iter().all(|b| *b == 2)),
                    CrashMode::Lose => assert!(data[8192..].iter().all(|b| *b == 0)),
                    CrashMode::Torn(_) => {}
                }
            }
        }
        let all: Vec<Vec<u8>> = (0..40)
            .map(|seed| {
                disk.crash(CrashMode::Torn(512), seed)
                    .content(NAME)
                    .unwrap()
                    .to_vec()
            })
            .collect();
        assert!(
            all.iter().any(|d| d.len() > 8192
                && d[4096..12288].contains(&1)
                && d[4096..12288].contains(&2))
        );
    }

    #[test]
    fn file_names_are_durable_once_their_directory_is_synced() {
        let mut disk = disk();
        disk.run(DiskOp::Rename {
            from: NAME,
            to: FileName::Pool(1),
        })
        .unwrap();
        assert!(disk.crash(CrashMode::Lose, 0).content(NAME).is_some());
        assert!(
            disk.crash(CrashMode::Kill, 0)
                .content(FileName::Pool(1))
                .is_some()
        );
        let kept = (0..32)
            .filter(|s| disk.crash(CrashMode::Torn(512), *s).content(NAME).is_some())
            .count();
        assert!((1..31).contains(&kept), "{kept}");
        disk.run(DiskOp::SyncDir { dir: Dir::Pool }).unwrap();
        let left = disk.crash(CrashMode::Lose, 0);
        assert!(left.content(NAME).is_none() && left.content(FileName::Pool(1)).is_some());
        // A file whose name was never synced is lost, even if its data was.
        disk.run(DiskOp::Create {
            name: FileName::Large(1),
            length: 0,
        })
        .unwrap();
        disk.run(DiskOp::Sync {
            name: FileName::Large(1),
        })
        .unwrap();
        assert!(
            disk.crash(CrashMode::Lose, 0)
                .content(FileName::Large(1))
                .is_none()
        );
    }

    /// A file is renamed into another directory and back. Syncing the other directory last must not
    /// restore the intermediate name, which would put a live segment among the spare ones.
    #[test]
    fn a_durable_name_is_not_undone_by_an_earlier_operation() {
        let free = FileName::Pool(1);
        let again = FileName::Segment(2);
        let mut disk = disk();
        disk.run(DiskOp::Rename {
            from: NAME,
            to: free,
        })
        .unwrap();
        disk.run(DiskOp::Rename {
            from: free,
            to: again,
        })
        .unwrap();
        for dir in [Dir::Journal, Dir::Pool] {
            disk.run(DiskOp::SyncDir { dir }).unwrap();
            for mode in [CrashMode::Lose, CrashMode::Torn(512)] {
                let left = disk.crash(mode, 5);
                assert_eq!(
                    left.names().collect::<Vec<_>>(),
                    [again],
                    "{dir:?} {mode:?}"
                );
            }
        }
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it() {
        let mut disk = disk();
        let mut start = |id, offset, byte: u8| {
            let pieces = vec![Bytes::from(vec![byte; 512])];
            disk.start(
                IoId(id),
                DiskOp::Write {
                    name: NAME,
                    offset,
                    pieces,
                    sync: true,
                },
            );
        };
        start(1, 0, 2);
        start(2, 512, 3);
        disk.finish(IoId(2));
        disk.run(DiskOp::Write {
            name: NAME,
            offset: 1024,
            pieces: vec![Bytes::from(vec![4; 512])],
            sync: false,
        })
        .unwrap();
        disk.finish(IoId(1));
        let left = disk.crash(CrashMode::Lose, 0);
        let data = left.content(NAME).unwrap();
        assert_eq!(
            (data[0], data[512], data[1024]),
            (2, 3, 1),
            "the third write has no sync of its own"
        );
    }

    #[test]
    fn a_failed_sync_loses_the_writes_that_it_covered() {
        let mut disk = disk();
        write(&mut disk, 0, 3, 512, false);
        disk.inject(SimFault {
            op: disk.ops() + 1,
            kind: IoErrorKind::Other,
        });
        assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
        disk.run(DiskOp::Sync { name: NAME }).unwrap();
        assert_eq!(disk.content(NAME).unwrap()[0], 3, "the cache shows it");
        let mut without_cache = disk.crash(CrashMode::Kill, 0);
        assert_eq!(
            without_cache.content(NAME).unwrap()[0],
            3,
            "the next process sees it too"
        );
        without_cache.run(DiskOp::Uncache { name: NAME }).unwrap();
        assert_eq!(without_cache.content(NAME).unwrap()[0], 1);
        assert_eq!(
            disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
            1,
            "the medium does not have it"
        );
    }

    #[test]
    fn power_fails_at_the_requested_operation() {
        for (when, synced) in [(When::Before, 1), (When::During, 1), (When::After, 9)] {
            let mut disk = disk();
            disk.crash_at(2, when);
            disk.run(DiskOp::Sync { name: NAME }).unwrap();
            let op = DiskOp::Write {
                name: NAME,
                offset: 0,
                pieces: vec![Bytes::from_static(&[9])],
                sync: true,
            };
            assert!(disk.run(op).is_err() && disk.crashed());
            assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
            assert_eq!(
                disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
                synced,
                "{when:?}"
            );
            let kept = disk.crash(CrashMode::Kill, 0).content(NAME).unwrap()[0];
            assert_eq!(kept, if when == When::Before { 1 } else { 9 });
        }
    }

    #[test]
    fn power_fails_at_the_matching_operation() {
        let mut disk = disk();
        disk.crash_on(|op| matches!(op, DiskOp::Write { .. }), 2, When::Before);
        disk.run(DiskOp::Sync { name: NAME }).unwrap();
        write(&mut disk, 0, 7, 1, true);
        disk.run(DiskOp::Sync { name: NAME }).unwrap();
        let op = DiskOp::Write {
            name: NAME,
            offset: 0,
            pieces: vec![Bytes::from_static(&[9])],
            sync: true,
        };
        assert!(disk.run(op).is_err() && disk.crashed());
        assert_eq!(disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0], 7);
    }

    /// A real disk never writes part of a sector. A partial sector in a segment's header would make
    /// recovery refuse the store.
    #[test]
    fn a_failed_write_leaves_whole_sectors() {
        let mut kept = Vec::new();
        for seed in 0..200 {
            let mut disk = SimDisk {
                rng: Rng::new(seed),
                ..disk()
            };
            disk.inject_fault(InjectedFault {
                id: 1,
                verb: Verb::Write,
                effect: Effect::Error,
                times: 1,
            });
            let op = DiskOp::Write {
                name: NAME,
                offset: 700,
                pieces: vec![Bytes::from(vec![5; 3000])],
                sync: true,
            };
            assert!(disk.run(op).is_err());
            let there = disk
                .content(NAME)
                .unwrap()
                .iter()
                .filter(|byte| **byte == 5)
                .count();
            assert!(
                there == 0 || there == 3000 || (700 + there).is_multiple_of(SECTOR),
                "{there} bytes of a write at 700"
            );
            kept.push(there);
        }
        assert!(kept.contains(&0) && kept.iter().any(|n| (1..3000).contains(n)));
    }

    #[test]
    fn a_failed_sync_may_leave_its_writes_to_the_next_one() {
        let mut disk = disk();
        write(&mut disk, 0, 3, 512, false);
        disk.inject_fault(InjectedFault {
            id: 1,
            verb: Verb::Sync,
            effect: Effect::Unsynced,
            times: 1,
        });
        assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
        assert_eq!(
            disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
            1,
            "it is not safe"
        );
        let mut left = disk.crash(CrashMode::Kill, 0);
        left.run(DiskOp::Uncache { name: NAME }).unwrap();
        assert_eq!(left.content(NAME).unwrap()[0], 3, "it is dirty still");
        left.run(DiskOp::Sync { name: NAME }).unwrap();
        assert_eq!(left.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0], 3);
    }

    #[test]
    fn space_is_counted_when_files_are_made() {
        let mut disk = disk();
        disk.set_free_bytes(Some(100));
        let error = disk
            .run(DiskOp::Create {
                name: FileName::Pool(1),
                length: 101,
            })
            .unwrap_err();
        assert_eq!(error.kind, IoErrorKind::NoSpace);
        disk.run(DiskOp::Create {
            name: FileName::Pool(1),
            length: 100,
        })
        .unwrap();
    }

    #[test]
    fn operations_complete_in_time_order() {
        let mut disk = disk();
        for n in 0..10 {
            disk.start(IoId(n), DiskOp::Sync { name: NAME });
        }
        let mut before = 0;
        let mut ended = Vec::new();
        while let Some(at) = disk.next_completion() {
            assert!(at >= before);
            assert!(disk.advance(at - 1).is_none());
            ended.push(disk.advance(at).unwrap().0);
            before = at;
        }
        assert_eq!(ended.len(), 10);
        assert!(!ended.is_sorted(), "seeded times overtake one another");
    }
}
