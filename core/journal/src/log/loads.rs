//! Answers the shards' requests for entries and bodies.

use super::blocks::Writer;
use super::reads::{Purpose, Reads, Waiter};
use super::segments::Segments;
use super::shards::Shards;
use crate::index::{Entry, Index, Lookup, Request};
use crate::load::LoadJob;
use bytes::Bytes;
use packhorse_model::Map;
use packhorse_store::{Event, Load, LoadedEntries, RecoveredEntry};
use std::collections::VecDeque;

/// What a load looks at, and where its reads and its answer go.
pub(super) struct LoadContext<'a> {
    pub(super) index: &'a Index,
    pub(super) writer: &'a Writer,
    pub(super) segments: &'a Segments,
    pub(super) reads: &'a mut Reads,
    pub(super) shards: &'a mut Shards,
}

/// A load that is tried again once `block` is durable and applied to the index.
#[derive(Debug)]
struct ParkedLoad {
    block: u64,
    shard: u16,
    request: Request,
}

/// Loads that wait for their bodies to be read, or for blocks to become durable.
#[derive(Debug, Default)]
pub(super) struct Loads {
    jobs: Map<u64, LoadJob>,
    next_job: u64,
    parked: VecDeque<ParkedLoad>,
}

impl Loads {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.parked.is_empty()
    }

    pub(super) fn reads_from(&self, segment: u32) -> bool {
        self.jobs.values().any(|job| job.reads_from(segment))
    }

    /// Begins or continues the search for a load's entries. Once it is complete, answers the load
    /// or reads the bodies.
    pub(super) fn search(&mut self, shard: u16, mut lookup: Lookup, cx: &mut LoadContext<'_>) {
        let Lookup { queue, request, .. } = lookup;
        if cx.index.is_behind_in(queue) {
            self.park(shard, request, cx.writer);
            return;
        }

        // Skip entries whose acknowledgement is submitted but has not reached the index yet.
        let acknowledged = cx.writer.waiting_acknowledgements(queue);
        let is_acknowledged = |sequence| {
            acknowledged
                .iter()
                .any(|&(first, last)| first <= sequence && sequence <= last)
        };
        let found_earlier = lookup.found.len();
        if let Some(extent) = cx.index.search(&mut lookup, is_acknowledged) {
            cx.reads
                .await_page(queue, extent, Waiter::Lookup(shard, lookup));
            return;
        }

        match request {
            Request::Entries(load) => {
                let entries = lookup
                    .found
                    .into_iter()
                    .map(|entry| RecoveredEntry {
                        suspect: None,
                        ..entry.recovered(queue)
                    })
                    .collect();
                let loaded = Box::new(LoadedEntries { load, entries });
                cx.shards.send(shard, Event::EntriesLoaded(loaded));
            }
            Request::Bodies(load) | Request::Export(load) => {
                let entries: Vec<Entry> =
                    lookup.found.into_iter().map(|paged| paged.entry).collect();
                let is_outdated = |entry: &Entry| {
                    !cx.index.contains(queue, entry.sequence)
                        || !cx.segments.all().contains_key(&entry.place.segment)
                };
                let is_unflushed = |entry: &Entry| {
                    entry.length > 0 && !cx.writer.durable_end().covers(entry.place)
                };

                if entries[..found_earlier].iter().any(is_outdated) {
                    // An entry was removed or compacted while the search waited for a page.
                    self.search(shard, Lookup::new(request), cx);
                } else if entries.iter().any(is_unflushed) {
                    // A body can be read only once its block is durable.
                    self.park(shard, request, cx.writer);
                } else {
                    self.read_bodies(shard, load, entries, cx);
                }
            }
        }
    }

    fn park(&mut self, shard: u16, request: Request, writer: &Writer) {
        self.parked.push_back(ParkedLoad {
            block: writer.last_block(),
            shard,
            request,
        });
    }

    /// Queues the reads of these entries' bodies. Answers the load at once if it needs no read.
    pub(super) fn read_bodies(
        &mut self,
        shard: u16,
        load: Load,
        entries: Vec<Entry>,
        cx: &mut LoadContext<'_>,
    ) {
        let (job, ops) = LoadJob::new(shard, load, entries);
        if job.is_done() {
            return cx.shards.send(shard, job.finish());
        }

        let id = self.next_job;
        self.next_job += 1;
        self.jobs.insert(id, job);
        for (read, op) in ops.into_iter().enumerate() {
            cx.reads.push(Purpose::Bodies { job: id, read }, op);
        }
    }

    /// Ends one read of a load. `bytes` is `None` if it failed.
    pub(super) fn on_read(
        &mut self,
        id: u64,
        read: usize,
        bytes: Option<Bytes>,
        shards: &mut Shards,
    ) {
        let job = self
            .jobs
            .get_mut(&id)
            .expect("a job is kept until its last read");
        if job.on_read(read, bytes) {
            let job = self.jobs.remove(&id).expect("it was just used");
            shards.send(job.shard, job.finish());
        }
    }

    /// Retries the parked loads whose blocks are durable and applied.
    pub(super) fn unpark(&mut self, cx: &mut LoadContext<'_>) {
        while !cx.index.is_behind()
            && let Some(ParkedLoad { shard, request, .. }) = self
                .parked
                .pop_front_if(|load| load.block <= cx.writer.durable_block())
        {
            self.search(shard, Lookup::new(request), cx);
        }
    }
}
