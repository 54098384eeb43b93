//! Plans the reads that load message bodies, and completes the loads.

use super::pages::Waiter;
use super::{Log, Work};
use crate::index::{Entry, Lookup, Request};
use crate::io::{IoDone, IoResult};
use crate::large;
use crate::load::LoadJob;
use crate::record::{Record, Records};
use packhorse_model::{QueueId, Sequence, ShardId, TxnId};
use packhorse_store::{Event, Load, LoadEntries, LoadLarge, LoadedEntries, RecoveredEntry};

impl Log {
    pub(super) fn read_large(&mut self, shard: u16, load: LoadLarge, again: bool) {
        let op = large::read_op(load.id, load.offset, load.length);
        self.reads.push_back((Work::LargeRead { shard, load, again }, op));
    }

    /// Takes a request for entries.
    pub fn load_entries(&mut self, shard: ShardId, load: LoadEntries) {
        if self.failed.is_none() {
            self.plan_load(shard.0, Request::Entries(load));
        }
    }

    pub(super) fn plan_load(&mut self, shard: u16, request: Request) {
        self.continue_load(shard, Lookup::new(request));
    }

    pub(super) fn continue_load(&mut self, shard: u16, mut lookup: Lookup) {
        let Lookup { queue, request, .. } = lookup;
        if self.index.is_behind_in(queue) {
            return self.parked.push_back((self.next_block - 1, shard, request));
        }
        let (gone, earlier) = (self.waiting_acknowledgements(queue), lookup.found.len());
        if let Some(extent) = self.index.search(&mut lookup, |n| gone.iter().any(|r| r.0 <= n && n <= r.1)) {
            return self.await_page(queue, extent, Waiter::Lookup(shard, lookup));
        }
        match request {
            Request::Entries(load) => {
                let entries = lookup.found.into_iter().map(|e| RecoveredEntry { suspect: None, ..e.recovered(queue) });
                self.tell(shard, Event::EntriesLoaded(Box::new(LoadedEntries { load, entries: entries.collect() })));
            }
            Request::Bodies(load) | Request::Export(load) => {
                let entries: Vec<Entry> = lookup.found.into_iter().map(|paged| paged.entry).collect();
                let is_outdated = |entry: &Entry| {
                    !self.index.contains(queue, entry.sequence) || !self.segments.contains_key(&entry.place.segment)
                };
                if entries[..earlier].iter().any(is_outdated) {
                    // Removed or compacted while the search waited.
                    self.plan_load(shard, request);
                } else if entries.iter().any(|entry| entry.length > 0 && !self.durable_end.covers(entry.place)) {
                    // Being written: readable once it is durable.
                    self.parked.push_back((self.next_block - 1, shard, request));
                } else {
                    self.start_load(shard, load, entries);
                }
            }
        }
    }

    /// Like [`Log::load`], for all priority levels and including entries that a branch holds. With `txn`, it loads the
    /// messages that this prepared branch adds to the queue, numbered by their index. No batch may be in flight.
    pub fn export(&mut self, shard: ShardId, load: Load, txn: Option<TxnId>) {
        match txn {
            Some(txn) => self.start_load(shard.0, load, self.index.export(&load, txn)),
            None => self.plan_load(shard.0, Request::Export(load)),
        }
    }

    fn start_load(&mut self, shard: u16, load: Load, entries: Vec<Entry>) {
        let (job, ops) = LoadJob::new(shard, load, entries);
        if job.done() {
            self.tell(shard, job.finish());
            return;
        }
        let id = self.next_job;
        self.next_job += 1;
        self.jobs.insert(id, job);
        let reads = ops.into_iter().enumerate().map(|(read, op)| (Work::Read { job: id, read, again: false }, op));
        self.reads.extend(reads);
    }

    /// Ranges of a queue that batches acknowledge which are in no block yet.
    fn waiting_acknowledgements(&self, queue: QueueId) -> Vec<(Sequence, Sequence)> {
        let mut gone = Vec::new();
        for waiting in &self.waiting {
            let mut records = Records::new(&waiting.batch.meta);
            while let Ok(Some(record)) = records.next() {
                match record {
                    Record::Acknowledge { queue: q, ranges } if q == queue => gone.extend(ranges),
                    Record::Transaction(record) => {
                        gone.extend(record.removed(queue).map(|sequence| (sequence, sequence)))
                    }
                    _ => {}
                }
            }
        }
        gone
    }

    pub(super) fn read_done(&mut self, id: u64, read: usize, result: IoResult) {
        let bytes = match result {
            Ok(IoDone::Read(bytes)) => Some(bytes),
            _ => None,
        };
        let job = self.jobs.get_mut(&id).expect("a job is kept until its last read");
        if job.on_read(read, bytes) {
            let job = self.jobs.remove(&id).expect("it was just used");
            let shard = job.shard;
            self.tell(shard, job.finish());
        }
    }
}
