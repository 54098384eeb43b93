//! The threads around the journal, and each shard's handle on it.
//!
//! There are two flushers, a *side* thread for everything else that writes, a thread that syncs
//! large messages for it, and a thread for reads. An operation is taken from the log under the
//! lock, runs without the lock, and is reported under the lock again. The lock is thus held for
//! microseconds, and never over a system call on a file.

mod backup;
mod direct;
mod flushers;
mod maintenance;
mod medium;
mod pressure;
mod scrub;
mod workers;
mod writes;

pub use backup::{Backup, BackupRefusal};
use direct::{DirectWriter, DirectWrites};
use flushers::Flushers;
use maintenance::CompactionObserver;
pub use maintenance::Maintenance;
use medium::Medium;
use pressure::Pressure;
pub use scrub::{Scrub, ScrubReport};
use writes::WriteGate;

use crate::files::Files;
use crate::lock::Lock;
use crate::replicated::ReplicatedFiles;
use packhorse_journal::{
    Checkpoints, Encoded, IoId, IoResult, JournalError, Lane, Log, Options, Safeguards, Startup,
    recover,
};
use packhorse_model::{BrokerClock, BrokerId, Now, ShardId, TxnId};
use packhorse_store::{
    Batch, Capacity, Event, Failure, LargeOp, Load, LoadEntries, LoadLarge, Predecessor, Recovered,
    Remember, Store, StoreStatus, Ticket, UncleanExit,
};
use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const POISONED: &str = "a panic under this lock ends the process";

/// How to open a store.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The data directory. It is created if it does not exist.
    pub dir: PathBuf,
    /// The number of shards, at least one.
    pub shards: u16,
    /// The size of a segment in bytes, a multiple of 4096.
    pub segment_bytes: u64,
    /// Pre-written segments kept in reserve.
    pub spare_segments: u32,
    /// The seed for salts and for a new store's identity. It must come from the system's
    /// randomness.
    pub seed: u64,
    /// When checkpoints are taken.
    pub checkpoints: Checkpoints,
    /// How much is remembered of transactions that are completed.
    pub remember: Remember,
    /// See [`Options::broker_ms`].
    pub broker_ms: Option<u64>,
    /// The journal's files, if a replica set has them instead of `dir`.
    pub replicated: Option<Arc<dyn ReplicatedFiles>>,
}

impl OpenOptions {
    /// Returns the journal's default options for this directory.
    pub fn new(dir: impl Into<PathBuf>, shards: u16, seed: u64) -> OpenOptions {
        let Options {
            shards,
            segment_bytes,
            spare_segments,
            seed,
            checkpoints,
            remember,
            ..
        } = Options::new(shards, seed);
        OpenOptions {
            dir: dir.into(),
            shards,
            segment_bytes,
            spare_segments,
            seed,
            checkpoints,
            remember,
            broker_ms: None,
            replicated: None,
        }
    }
}

/// What a start found and how long it took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenReport {
    /// The store's identity, drawn when it was made; it never changes.
    pub store: [u8; 16],
    /// Entries of all queues.
    pub messages: u64,
    /// Entries among them that may have been with a consumer when the process died.
    pub suspects: u64,
    /// The number of queues.
    pub queues: u64,
    /// Bytes of the segments in use.
    pub bytes: u64,
    /// How long recovery took, in milliseconds.
    pub recovery_ms: u64,
    /// The number of this start.
    pub run: u64,
    /// A torn tail that was cut off: segment and offset. Nothing in it had been confirmed.
    pub torn: Option<(String, u64)>,
    /// Last blocks in which one wrong bit was repaired: segment and offset.
    pub mended: Vec<(String, u64)>,
    /// Large messages without an entry, moved to `large/attic`.
    pub orphans: u64,
}

/// Tells a shard that it has events to poll.
pub(crate) type Wake = Arc<dyn Fn(ShardId) + Send + Sync>;

/// Everything that the store's lock protects.
struct State {
    log: Log,
    stop: bool,
    flushers: Flushers,
    direct: DirectWrites,
    /// The number of threads in [`Shared::wait_until`].
    waiters: usize,
    compaction_observer: Option<CompactionObserver>,
}

/// What the store's threads and the shards share.
struct Shared {
    state: Mutex<State>,
    /// The flushers sleep on this.
    flush: Condvar,
    /// Ends a flusher's polling. It is written under the lock.
    flush_wanted: AtomicBool,
    write_gate: WriteGate,
    pressure: Pressure,
    /// The side thread sleeps on this.
    side: Condvar,
    /// The read thread sleeps on this.
    read: Condvar,
    /// Callers of [`Shared::wait_until`] sleep on this.
    progress: Condvar,
    medium: Medium,
    /// Monotonic time 0.
    origin: Instant,
    wake: Wake,
    /// Dropped last, when no thread can write any more.
    _lock: Arc<Lock>,
}

fn wall_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as i64)
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(POISONED)
    }

    fn now(&self) -> Now {
        // The monotonic clock is read first. A pause between the two readings can then only make
        // the broker's clock late after the next start, and never early.
        let mono_us = (packhorse_os::continuous_now() - self.origin).as_micros() as u64;
        Now {
            mono_us,
            wall_ms: wall_ms(),
        }
    }

    /// Reports an operation's result to the log, releases the lock, and wakes the threads and
    /// shards that are affected.
    fn report(
        &self,
        mut state: MutexGuard<'_, State>,
        lane: Lane,
        id: IoId,
        result: IoResult,
        wakes: &mut Vec<ShardId>,
    ) {
        let now = self.now();
        state.log.on_io(id, result, now);
        state.log.take_wakes(wakes);

        // A flusher that reports looks for its next block anyway, so only other threads wake one.
        if lane != Lane::Flush && flushers::must_wake(self, &mut state, now) {
            self.flush.notify_one();
        }
        self.notify_workers(&state);

        let head = state.log.head();
        drop(state);
        if lane == Lane::Flush
            && let Medium::Local(files) = &self.medium
        {
            files.record_head(head, None);
        }

        for shard in wakes.drain(..) {
            (self.wake)(shard);
        }
    }

    /// Publishes the pressure, wakes the side and read threads if they have work, and wakes all
    /// waiters.
    fn notify_workers(&self, state: &State) {
        self.pressure.publish(&state.log);

        if state.log.side_due() {
            self.side.notify_one();
        }
        if state.log.read_due() {
            self.read.notify_one();
        }
        if state.waiters > 0 {
            self.progress.notify_all();
        }
    }

    /// Waits until `is_done` holds or the store has failed. Both are checked after each operation.
    fn wait_until(
        &self,
        mut state: MutexGuard<'_, State>,
        is_done: impl Fn(&Log) -> bool,
    ) -> Result<(), Failure> {
        state.waiters += 1;
        let mut state = self
            .progress
            .wait_while(state, |state| {
                state.log.failed().is_none() && !is_done(&state.log)
            })
            .expect(POISONED);
        state.waiters -= 1;

        match state.log.failed() {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Releases the lock after a change, and wakes a flusher if that calls for one.
    fn release(&self, mut state: MutexGuard<'_, State>, now: Now) {
        self.pressure.publish(&state.log);
        let must_wake = flushers::must_wake(self, &mut state, now);
        drop(state);

        if must_wake {
            self.flush.notify_one();
        }
    }
}

/// An open data directory and its threads. Dropped, it stops at once, as if the process were
/// killed; [`DiskStore::shutdown`] stops it gracefully.
pub struct DiskStore {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl DiskStore {
    /// Locks, recovers and opens a data directory. `wake` is called from the store's threads,
    /// without any lock held, when [`Store::poll`] of a shard has something; it must be quick.
    ///
    /// The shards count monotonic time from `origin`. `exit` says how the previous run ended if it
    /// did not shut down gracefully.
    ///
    /// # Errors
    /// See [`JournalError`]; its text is meant for operators.
    pub fn open(
        origin: Instant,
        options: &OpenOptions,
        safeguards: Safeguards,
        wake: Wake,
        exit: UncleanExit,
    ) -> Result<(DiskStore, Vec<ShardStore>, OpenReport), JournalError> {
        let lock = Arc::new(Lock::take(&options.dir)?);
        crate::migration::check_active(&options.dir)?;
        DiskStore::open_locked(origin, lock, options, safeguards, wake, exit, None)
    }

    /// Recovers a directory whose lock the caller has taken, and starts the threads.
    ///
    /// # Errors
    /// See [`JournalError`].
    pub fn open_locked(
        origin: Instant,
        lock: Arc<Lock>,
        options: &OpenOptions,
        safeguards: Safeguards,
        wake: Wake,
        exit: UncleanExit,
        predecessor: Option<Predecessor>,
    ) -> Result<(DiskStore, Vec<ShardStore>, OpenReport), JournalError> {
        let mut medium = match &options.replicated {
            Some(files) => Medium::Replicated(Arc::clone(files)),
            None => {
                let mut files = Files::new(&options.dir);
                files.await_direct_writes();
                Medium::Local(files)
            }
        };

        // A caller that serves the directory fails if `BACKUP` is unreadable. It does so only after
        // the store's own errors.
        let backup = match &options.replicated {
            Some(files) => files.backup_id(),
            None => crate::backup_id(&options.dir).unwrap_or_default(),
        };

        let wall_ms = wall_ms();
        let started = Instant::now();
        let now = Now {
            mono_us: (packhorse_os::continuous_now() - origin).as_micros() as u64,
            wall_ms,
        };
        let journal = Options {
            shards: options.shards.max(1),
            segment_bytes: options.segment_bytes,
            spare_segments: options.spare_segments,
            checkpoints: options.checkpoints,
            remember: options.remember,
            broker_ms: options.broker_ms,
            backup,
            ..Options::new(options.shards, options.seed)
        };
        let startup = Startup {
            safeguards,
            exit,
            predecessor,
        };
        let recovery = recover(&mut medium, &journal, now, startup)?;
        if let Medium::Local(files) = &mut medium {
            files.restore_reserve();
        }

        let report = OpenReport {
            store: recovery.log.store(),
            messages: recovery.report.messages,
            suspects: recovery.report.suspects,
            queues: recovery.report.queues,
            bytes: recovery.report.bytes,
            recovery_ms: started.elapsed().as_millis() as u64,
            run: recovery.log.run(),
            torn: recovery.report.torn,
            mended: recovery.report.mended,
            orphans: recovery.report.orphans,
        };
        let run = recovery.log.run();
        let clock = recovery.log.clock();

        let shared = Arc::new(Shared {
            pressure: Pressure::of(&recovery.log),
            state: Mutex::new(State {
                log: recovery.log,
                stop: false,
                flushers: Flushers::new(),
                direct: DirectWrites::default(),
                waiters: 0,
                compaction_observer: None,
            }),
            flush: Condvar::new(),
            flush_wanted: AtomicBool::new(false),
            write_gate: WriteGate::default(),
            side: Condvar::new(),
            read: Condvar::new(),
            progress: Condvar::new(),
            medium,
            origin,
            wake,
            _lock: lock,
        });

        // If a thread cannot be started, dropping the store stops the earlier ones.
        let mut store = DiskStore {
            shared: shared.clone(),
            threads: Vec::new(),
        };
        store.start_threads()?;

        let shards = (0..journal.shards)
            .map(|shard| ShardStore {
                shared: shared.clone(),
                shard: ShardId(shard),
                next_ticket: Ticket(1),
                run,
                clock,
                direct: None,
            })
            .collect();

        Ok((store, shards, report))
    }

    fn start_threads(&mut self) -> Result<(), JournalError> {
        // Without a buffer, the channel takes a sync only while its thread is idle.
        let (sender, receiver) = mpsc::sync_channel(0);

        self.spawn("flush-1", |shared| flushers::run(shared, 0))?;
        self.spawn("flush-2", |shared| flushers::run(shared, 1))?;
        self.spawn("store-side", move |shared| {
            workers::run_side(shared, &sender)
        })?;
        self.spawn("store-sync", move |shared| {
            workers::run_syncs(shared, &receiver)
        })?;
        self.spawn("store-read", workers::run_reads)
    }

    fn spawn(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&Shared) + Send + 'static,
    ) -> Result<(), JournalError> {
        let shared = self.shared.clone();
        let thread = std::thread::Builder::new()
            .name(name.into())
            .spawn(move || run(&shared))
            .map_err(crate::fault("start the thread", name))?;

        self.threads.push(thread);
        Ok(())
    }

    /// Makes a flusher poll for up to `limit` before it sleeps, while batches follow each other
    /// that closely.
    pub fn set_busy_poll(&self, limit: Duration) {
        self.shared.lock().flushers.set_busy_poll(limit);
    }

    /// Returns whether the journal's file system gains from [`DiskStore::enable_direct_writes`].
    pub fn suits_direct_writes(&self) -> bool {
        matches!(&self.shared.medium, Medium::Local(files) if files.suits_direct_writes())
    }

    /// Lets the shards write small blocks themselves. Each must then also be polled when its
    /// [descriptor](ShardStore::descriptor) becomes readable, until it is dropped. If the system
    /// refuses such a write later, `on_fallback` gets the reason and the store's threads take over.
    ///
    /// # Errors
    /// io_uring is not available. The store keeps working.
    pub fn enable_direct_writes(
        &self,
        shards: &mut [ShardStore],
        on_fallback: fn(&io::Error),
    ) -> io::Result<()> {
        // Either all shards get a writer or none does.
        let writers = shards
            .iter()
            .map(|store| DirectWriter::new(self.shared.clone(), store.shard))
            .collect::<io::Result<Vec<_>>>()?;
        for (writer, store) in writers.into_iter().zip(shards) {
            store.direct = Some(writer);
        }

        self.bypass_page_cache(on_fallback);
        Ok(())
    }

    /// Lets the store's threads write blocks with direct I/O, which needs no io_uring. If the system
    /// refuses such a write, `on_fallback` gets the reason and they return to the page cache.
    pub fn bypass_page_cache(&self, on_fallback: fn(&io::Error)) {
        self.shared.medium.local().prepare_direct_writes();
        self.shared.lock().direct.enable(on_fallback);
    }

    /// Makes everything durable that was submitted, takes a checkpoint, and stops.
    ///
    /// # Errors
    /// The store had failed, or failed now.
    pub fn shutdown(self) -> Result<(), Failure> {
        let mut state = self.shared.lock();
        state.log.close();
        self.shared.flush.notify_all();
        self.shared.side.notify_one();
        self.shared.wait_until(state, Log::settled)
    }

    /// Waits until everything submitted so far is durable and everything asked for is answered.
    ///
    /// # Errors
    /// The store had failed, or failed now.
    pub fn settle(&self) -> Result<(), Failure> {
        self.shared.wait_until(self.shared.lock(), Log::quiet)
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        if let Ok(mut state) = self.shared.state.lock() {
            state.stop = true;
        }

        self.shared.flush.notify_all();
        self.shared.side.notify_all();
        self.shared.read.notify_all();

        for thread in self.threads.drain(..) {
            // A thread that panicked has already reported it.
            drop(thread.join());
        }
    }
}

/// One shard's handle on a [`DiskStore`].
pub struct ShardStore {
    shared: Arc<Shared>,
    shard: ShardId,
    next_ticket: Ticket,
    run: u64,
    clock: BrokerClock,
    direct: Option<DirectWriter>,
}

impl ShardStore {
    /// Returns the descriptor that becomes readable when a direct write has ended. It is open as
    /// long as this handle lives.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.direct.as_ref().map(DirectWriter::descriptor)
    }

    /// See [`Log::export`].
    pub fn export(&mut self, load: Load, txn: Option<TxnId>) {
        self.read(|log| log.export(self.shard, load, txn));
    }

    /// Makes a read request under the lock, and wakes the read thread if the request needs the
    /// disk.
    fn read(&self, request: impl FnOnce(&mut Log)) {
        let mut wakes = Vec::new();
        let mut state = self.shared.lock();
        request(&mut state.log);
        state.log.take_wakes(&mut wakes);
        let is_read_due = state.log.read_due();
        drop(state);

        if is_read_due {
            self.shared.read.notify_one();
        }

        // An answer without a read is there at once; the caller may poll only when woken.
        for shard in wakes {
            (self.shared.wake)(shard);
        }
    }
}

impl Store for ShardStore {
    fn next_ticket(&self) -> Ticket {
        self.next_ticket
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        let batch = Encoded::new(batch);

        let mut state = self.shared.lock();
        let now = self.shared.now();
        let ticket = state.log.submit(self.shard, batch, now);
        match &mut self.direct {
            Some(direct) => direct.flush(&self.shared, state, now),
            None => self.shared.release(state, now),
        }

        debug_assert_eq!(ticket, self.next_ticket);
        self.next_ticket = ticket.next();
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        let mut state = self.shared.lock();
        state.log.large(self.shard, op);
        self.shared.pressure.publish(&state.log);
        drop(state);

        self.shared.side.notify_one();
    }

    fn load(&mut self, load: Load) {
        self.read(|log| log.load(self.shard, load));
    }

    fn is_paged(&self) -> bool {
        self.shared.lock().log.is_paged()
    }

    fn load_entries(&mut self, load: LoadEntries) {
        self.read(|log| log.load_entries(self.shard, load));
    }

    fn load_large(&mut self, load: LoadLarge) {
        self.shared.lock().log.load_large(self.shard, load);
        self.shared.read.notify_one();
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        let has_completed = self.direct.as_mut().is_some_and(DirectWriter::try_complete);
        let mut state = self.shared.lock();
        state.log.poll(self.shard, out);

        // The next block may have been waiting for the write that has just ended.
        if has_completed && let Some(direct) = &mut self.direct {
            direct.flush(&self.shared, state, self.shared.now());
        }
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        self.shared.lock().log.recover(self.shard, limit, out)
    }

    fn broker(&self) -> BrokerId {
        BrokerId(self.shared.lock().log.store())
    }

    fn run(&self) -> u64 {
        self.run
    }

    fn started_at_ms(&self) -> u64 {
        self.clock.started_at_ms()
    }

    fn clock(&self) -> BrokerClock {
        self.clock
    }

    fn unflushed_bytes(&self) -> u64 {
        self.shared.pressure.unflushed_bytes()
    }

    fn capacity(&self) -> Capacity {
        self.shared.pressure.capacity()
    }

    fn status(&self) -> StoreStatus {
        self.shared.lock().log.status()
    }
}
