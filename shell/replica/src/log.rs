//! Raft's vote and entries. A change takes effect in memory at once, and a thread flushes the
//! changes that have accumulated.

mod entries;
mod files;
mod frames;
mod openraft_storage;
mod record;
mod recovery;

pub(crate) use files::{Layout, LogFiles};
pub(crate) use record::{Identity, Record, State};

use crate::disk::{self, Disk};
use crate::reserve::Reserve;
use crate::{POISONED, lock};
use entries::{Entries, Source};
use packhorse_consensus::rollback::{Sighting, Watermark};
use packhorse_consensus::types::{Entry, EntryId};
use packhorse_model::BrokerId;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The pause before a write that found the disk full is repeated.
const SPACE_RETRY: Duration = Duration::from_millis(200);
/// A commit that no other record has taken along within this time is flushed by itself.
const COMMIT_DELAY: Duration = Duration::from_millis(20);
/// Beyond this number of entries, the oldest file is purged, which bounds the index in memory.
const MAX_ENTRIES: usize = 200_000;
/// A follower takes no entries while this much is committed and not applied, or a quarter of the log.
/// Raft reads all of that into memory, and the mirror's reserve must have room for it.
const MAX_UNAPPLIED_BYTES: u64 = 16 << 20;

type OnDurable = Box<dyn FnOnce() + Send>;

/// A shared handle on the log.
#[derive(Clone)]
pub(crate) struct Log(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    reserve: Arc<Reserve>,
    layout: Layout,
    was_repaired: bool,
    inner: Mutex<Inner>,
    /// The thread waits on this.
    work: Condvar,
    flushed: Condvar,
    /// The term of each vote, before its flush.
    terms: watch::Sender<u64>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Inner {
    state: State,
    entries: Entries,
    unwritten: Vec<Record>,
    on_durable: Vec<OnDurable>,
    /// The committed entry or a sighting has changed. They are written with other records.
    has_notes: bool,
    /// The thread waits without a timeout.
    is_writer_asleep: bool,
    /// Raft was not told of the committed entry at its start, and applies none until it learns anew.
    is_commit_withheld: bool,
    watermark: Watermark,
    used_files: usize,
    /// The highest index in the oldest file.
    oldest_file_end: Option<u64>,
    /// The highest index in the files that the next purge may free. That is at least the oldest file.
    purge_end: Option<u64>,
    /// A flushed entry could not be read back.
    is_damaged: bool,
    is_stopped: bool,
}

impl Inner {
    fn record(&mut self, record: Record) {
        self.state.apply(&record);
        match &record {
            Record::Entry(entry) => self.entries.push(entry.clone()),
            Record::Truncate(last) => self.entries.truncate_after(record::index(*last)),
            Record::Purge(last) => self.entries.purge_through(last.index),
            _ => {}
        }
        self.unwritten.push(record);
    }

    fn take_records(&mut self, durable: &State) -> Vec<Record> {
        let mut records = std::mem::take(&mut self.unwritten);

        // A sighting alone is not written: each write would give the other members a new one to write.
        let is_due = !records.is_empty() || self.state.committed > durable.committed;
        if is_due && std::mem::take(&mut self.has_notes) {
            records.push(Record::Committed(self.state.committed));
            let sightings = self.state.sightings.iter();
            let new = sightings.filter(|sighting| !durable.sightings.contains(sighting));
            records.extend(new.copied().map(Record::Sighting));
        }
        records
    }

    fn follow(&mut self, files: &LogFiles) {
        self.watermark = files.watermark();
        self.used_files = files.used().len();
        self.oldest_file_end = files.used().front().and_then(|file| file.last_index);

        // Purges are 50 ms apart, so freeing one file with each would limit the rate of a small log.
        let surplus = self
            .used_files
            .saturating_sub(files.layout().purge_threshold());
        let purged = files.used().iter().take(surplus + 1);
        self.purge_end = purged.filter_map(|file| file.last_index).max();
    }
}

impl Log {
    /// Reads the log and starts its thread. Also returns whether it has lost flushed entries after
    /// `checkpoint`, which is the last one that the mirror has stored.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        reserve: Arc<Reserve>,
        layout: Layout,
        checkpoint: Option<EntryId>,
        on_failure: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<(Log, bool)> {
        let (files, content) = LogFiles::open(Arc::clone(&disk), layout, checkpoint)?;
        let mut inner = Inner {
            state: files.state().clone(),
            entries: Entries::recovered(content.entries),
            ..Inner::default()
        };
        inner.follow(&files);

        let log = Log(Arc::new(Shared {
            disk,
            reserve,
            layout,
            was_repaired: content.is_repaired,
            inner: Mutex::new(inner),
            work: Condvar::new(),
            flushed: Condvar::new(),
            terms: watch::Sender::default(),
            thread: Mutex::default(),
        }));

        let writer = log.clone();
        let thread = std::thread::Builder::new()
            .name("replica-log".into())
            .spawn(move || {
                if let Err(error) = writer.run_writer(files) {
                    on_failure(error);
                }
                writer.mark_stopped();
            })?;
        *lock(&log.0.thread) = Some(thread);
        Ok((log, content.has_lost_entries))
    }

    fn run_writer(&self, mut files: LogFiles) -> io::Result<()> {
        loop {
            let mut inner = self.await_work(files.state());
            if inner.is_stopped {
                return Ok(());
            }

            let records = inner.take_records(files.state());
            let callbacks = std::mem::take(&mut inner.on_durable);
            drop(inner);

            self.write_all(&mut files, &records)?;
            callbacks.into_iter().for_each(|callback| callback());
        }
    }

    /// Waits until records are submitted, a commit has waited long enough, or the log stops.
    fn await_work(&self, durable: &State) -> MutexGuard<'_, Inner> {
        let is_idle = |inner: &mut Inner| inner.on_durable.is_empty() && !inner.is_stopped;
        let mut inner = lock(&self.0.inner);
        loop {
            let waited = self.0.work.wait_timeout_while(inner, COMMIT_DELAY, is_idle);
            (inner, _) = waited.expect(POISONED);
            if !is_idle(&mut inner) || inner.state.committed > durable.committed {
                return inner;
            }

            inner.is_writer_asleep = true;
            inner = self.0.work.wait(inner).expect(POISONED);
            inner.is_writer_asleep = false;
        }
    }

    fn write_all(&self, files: &mut LogFiles, mut records: &[Record]) -> io::Result<()> {
        while !records.is_empty() {
            // The files are allocated in advance, but grow for a large entry or an uncommitted tail.
            let locations = self.retry_while_full(|| files.append(records))?;

            let mut inner = lock(&self.0.inner);
            for (record, location) in records.iter().zip(&locations) {
                if let Record::Entry(entry) = record {
                    inner.entries.on_flushed(entry.log_id, *location);
                }
            }
            inner.follow(files);
            drop(inner);

            self.0.flushed.notify_all();
            records = &records[locations.len()..];
        }
        Ok(())
    }

    /// Repeats a write of the log or the mirror while it finds the disk full, until the log stops.
    /// Each attempt gets a step of the reserve. Once that is used up, the member looks for obsolete files.
    pub(crate) fn retry_while_full<T>(
        &self,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        // The leader asks for the free space five times a second.
        let await_leader = || {
            for _ in 0..3 {
                self.pause_for_space();
            }
        };

        loop {
            match write() {
                Err(error) if disk::is_full(&error) => {
                    if !self.0.reserve.release(await_leader) && self.pause_for_space() {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// Waits a moment after a write has found the disk full. Returns whether the log has stopped.
    fn pause_for_space(&self) -> bool {
        let inner = lock(&self.0.inner);
        let waited = self
            .0
            .flushed
            .wait_timeout_while(inner, SPACE_RETRY, |inner| !inner.is_stopped);
        waited.expect(POISONED).0.is_stopped
    }

    fn mark_stopped(&self) {
        let mut inner = lock(&self.0.inner);
        inner.is_stopped = true;
        inner.on_durable.clear();
        drop(inner);

        self.0.work.notify_all();
        self.0.flushed.notify_all();
    }

    /// Ends the thread after its present flush. Later changes are not written.
    pub(crate) fn stop(&self) {
        self.mark_stopped();
        let thread = lock(&self.0.thread).take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    /// Applies records, and has them flushed.
    fn submit(&self, records: impl IntoIterator<Item = Record>, on_durable: OnDurable) {
        let mut inner = lock(&self.0.inner);
        for record in records {
            inner.record(record);
        }
        if !inner.is_stopped {
            inner.on_durable.push(on_durable);
        }
        drop(inner);

        self.0.work.notify_one();
    }

    /// Applies records, and waits until they and all earlier ones are durable.
    pub(crate) async fn write(&self, records: Vec<Record>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let on_durable = move || {
            // The caller may have stopped meanwhile.
            let _ = sender.send(());
        };
        self.submit(records, Box::new(on_durable));
        receiver
            .await
            .map_err(|_| io::Error::other("the log has stopped"))
    }

    /// Waits until an entry is flushed. Returns false if the log stops first.
    pub(crate) fn await_flush(&self, entry: EntryId) -> bool {
        let must_wait = |inner: &mut Inner| inner.entries.awaits_flush(entry) && !inner.is_stopped;
        let inner = self.0.flushed.wait_while(lock(&self.0.inner), must_wait);
        !inner.expect(POISONED).is_stopped
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&lock(&self.0.inner).state)
    }

    /// Returns whether the start has found damage. The first write stores the repair.
    pub(crate) fn was_repaired(&self) -> bool {
        self.0.was_repaired
    }

    pub(crate) fn layout(&self) -> Layout {
        self.0.layout
    }

    /// Returns the last entry that this log has or has had, and that is known to be committed. The
    /// `applied` ones are committed too, which the log may not have recorded.
    pub(crate) fn last_committed(&self, applied: [Option<EntryId>; 2]) -> Option<EntryId> {
        let inner = lock(&self.0.inner);

        // A mirror that was copied can be ahead of the log.
        let applied = applied.into_iter().flatten();
        let applied = applied.filter(|id| inner.entries.contains(*id)).max();
        inner.state.committed.max(inner.state.purged).max(applied)
    }

    /// Returns whether the log of a current leader, which has `entry`, lacks one of this log's entries
    /// up to `committed`. Raft rules that out, unless a disk has lost flushed entries.
    pub(crate) fn is_contradicted_by(&self, entry: EntryId, committed: EntryId) -> bool {
        let inner = lock(&self.0.inner);
        let state = &inner.state;
        if entry.index > committed.index {
            return false;
        }

        match inner.entries.id_at(entry.index) {
            Some(own) => own != entry,
            None => state
                .purged
                .is_some_and(|purged| entry.leader_id > purged.leader_id),
        }
    }

    /// Returns whether damage was found since the start. The next start cuts the log there.
    pub(crate) fn is_damaged(&self) -> bool {
        lock(&self.0.inner).is_damaged
    }

    pub(crate) fn watermark(&self) -> Watermark {
        lock(&self.0.inner).watermark
    }

    pub(crate) fn watch_terms(&self) -> watch::Receiver<u64> {
        self.0.terms.subscribe()
    }

    pub(crate) fn sighting(&self, member: BrokerId) -> Option<Sighting> {
        self.with(|state| {
            let mut sightings = state.sightings.iter().copied();
            sightings.find(|sighting| sighting.replica.broker == member)
        })
    }

    /// Stores another member's watermark with the next write.
    pub(crate) fn note_sighting(&self, sighting: Sighting) {
        let known = self.sighting(sighting.replica.broker);
        if known.is_none_or(|known| sighting.supersedes(&known)) {
            self.note(&Record::Sighting(sighting));
        }
    }

    fn note(&self, record: &Record) {
        let mut inner = lock(&self.0.inner);
        inner.state.apply(record);
        inner.has_notes = true;

        if inner.is_writer_asleep && matches!(record, Record::Committed(_)) {
            self.0.work.notify_one();
        }
    }

    /// Returns the size of the entries after `index`, as far as they are not purged.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> u64 {
        let inner = lock(&self.0.inner);
        inner.entries.bytes_between(index, Some(u64::MAX))
    }

    /// Returns the index up to which the log should be purged, once it is three quarters full.
    /// Beyond the oldest file, the entries after `replicated` stay, because a follower still needs them.
    pub(crate) fn due_purge(&self, replicated: Option<u64>) -> Option<u64> {
        let inner = lock(&self.0.inner);
        let is_due = inner.used_files >= self.0.layout.purge_threshold()
            || inner.entries.len() > MAX_ENTRIES;
        if !is_due || inner.used_files < 2 {
            return None;
        }

        // `None` is less than any index.
        let unneeded = inner.purge_end.min(replicated);
        unneeded.max(inner.oldest_file_end)
    }

    /// Returns whether a follower that has the entries up to `stored` keeps the log from being
    /// purged in time.
    pub(crate) fn is_held_back_by(&self, stored: Option<u64>) -> bool {
        let inner = lock(&self.0.inner);
        let is_nearly_full = inner.used_files * 8 >= self.0.layout.files * 7;
        is_nearly_full && stored < inner.oldest_file_end
    }

    /// Returns whether further entries must wait until the mirror, which has come to `applied`, has
    /// caught up. Uncommitted entries never cause that, because only a later one can commit them.
    pub(crate) fn is_full(&self, applied: Option<u64>) -> bool {
        let inner = lock(&self.0.inner);
        if inner.is_commit_withheld {
            return false;
        }

        let committed = record::index(inner.state.committed);
        let lacks_files =
            inner.used_files >= self.0.layout.files && inner.oldest_file_end <= committed;
        let max_bytes = MAX_UNAPPLIED_BYTES.min(self.0.layout.capacity_bytes() / 4);
        lacks_files || inner.entries.bytes_between(applied, committed) > max_bytes
    }

    /// Returns the entries in `range`, ending with the one that takes them to `max_bytes`.
    pub(crate) async fn read(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<Entry>> {
        let sources = lock(&self.0.inner).entries.sources(range, max_bytes);
        if let Some(Source::Disk(..)) = sources.first() {
            let log = self.clone();
            return tokio::task::spawn_blocking(move || log.load(sources)).await?;
        }
        self.load(sources)
    }

    /// Like [`Log::read`], for a thread that may block.
    pub(crate) fn read_blocking(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<Entry>> {
        let sources = lock(&self.0.inner).entries.sources(range, max_bytes);
        self.load(sources)
    }

    fn load(&self, sources: Vec<Source>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(sources.len());
        for source in sources {
            match source {
                Source::Memory(entry) => entries.push(entry),
                Source::Disk(id, location) => match location.read(&*self.0.disk)? {
                    Some(Record::Entry(entry)) if entry.log_id == id => entries.push(entry),
                    // It was purged meanwhile, as were all before it, and its file is reused.
                    _ if !lock(&self.0.inner).entries.contains(id) => entries.clear(),
                    _ => {
                        lock(&self.0.inner).is_damaged = true;
                        let text = format!("entry {} of the log is damaged", id.index);
                        return Err(io::Error::other(text));
                    }
                },
            }
        }
        Ok(entries)
    }
}
