//! The read lane: passes bodies, pages and parts of large messages to whatever waits for them.

use super::blocks::Writer;
use super::loads::{LoadContext, Loads};
use super::pages::{Refresher, check_unneeded};
use super::reads::{Purpose, Read, Reads, Waiter};
use super::reclaim::Reclaimer;
use super::segments::Segments;
use super::shards::Shards;
use crate::checkpointer::Checkpointer;
use crate::index::Index;
use crate::io::{IoDone, IoError, IoResult};
use crate::large;
use crate::page::{Extent, PageKey};
use bytes::Bytes;
use packhorse_model::QueueId;
use packhorse_store::Event;

/// The parts of the log that requesting and finishing a read changes.
pub(super) struct ReadLane<'a> {
    pub(super) shards: &'a mut Shards,
    pub(super) index: &'a mut Index,
    pub(super) writer: &'a Writer,
    pub(super) segments: &'a Segments,
    pub(super) reads: &'a mut Reads,
    pub(super) loads: &'a mut Loads,
    pub(super) refresher: &'a mut Refresher,
    pub(super) checkpoints: &'a mut Checkpointer,
    pub(super) reclaimer: &'a mut Reclaimer,
    pub(super) side_due: &'a mut bool,
}

impl ReadLane<'_> {
    /// Passes the result of a read to whatever waits for it.
    pub(super) fn on_read(
        &mut self,
        read: Read,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        if let Purpose::Page { .. } = read.purpose {
            *self.side_due |= self.reclaimer.schedule_soon(now_us);
        }

        // An I/O error may be transient, so the read is repeated once. A wrong checksum would only
        // repeat.
        if result.is_err() && !read.is_retry {
            self.reads.retry(read);
            return Ok(());
        }

        let bytes = |result: IoResult| result.ok()?.into_bytes();
        match read.purpose {
            Purpose::Bodies { job, read } => {
                self.loads.on_read(job, read, bytes(result), self.shards)
            }
            Purpose::Page { queue, extent } => self.on_page_read(queue, extent, result)?,
            Purpose::Large { shard, load } => {
                let bytes = bytes(result)
                    .and_then(|bytes| large::extract(load.id, load.offset, load.length, bytes));
                self.shards.send(
                    shard,
                    Event::LargeLoaded {
                        token: load.token,
                        bytes,
                    },
                );
            }
        }

        Ok(())
    }

    /// Resumes the waiters of a page. If the page is unreadable and still has entries, this returns
    /// an error that ends the log, because the entries are recorded nowhere else.
    fn on_page_read(
        &mut self,
        queue: QueueId,
        extent: Extent,
        result: IoResult,
    ) -> Result<(), IoError> {
        let bytes = match result {
            Ok(IoDone::Read(bytes)) if extent.matches(&bytes) => {
                self.index.pager.cache(extent.place, bytes.clone());
                bytes
            }
            other => {
                let cause = other
                    .as_ref()
                    .err()
                    .map_or("wrong checksum", |error| &error.text);
                check_unneeded(self.index, queue, extent, cause)?;
                Bytes::new()
            }
        };

        for waiter in self.reads.take_waiters(extent.place) {
            match waiter {
                Waiter::Lookup(shard, mut lookup) => {
                    lookup.pages.push((extent.place, bytes.clone()));
                    self.with_loads(|loads, cx| loads.search(shard, lookup, cx));
                }
                Waiter::Relocation(keys) => {
                    self.reads.resolve_sources(&keys, self.index);
                }
                Waiter::Refresh(key) => self.refresh_page(queue, key, extent, &bytes)?,
            }
        }

        self.index.pager.trim_cache(self.writer.durable_end());
        Ok(())
    }

    /// Refreshes a stale page that was just read, if the index still allows it.
    fn refresh_page(
        &mut self,
        queue: QueueId,
        key: PageKey,
        extent: Extent,
        bytes: &Bytes,
    ) -> Result<(), IoError> {
        *self.side_due = true;
        if self.writer.is_closing() || !self.refresher.on_read(queue, key, extent, self.index) {
            return Ok(());
        }

        // Only a checkpoint frees the segments that the page releases.
        self.checkpoints.mark_changed();
        if self.index.refresh_page(queue, key, bytes).is_err() {
            check_unneeded(self.index, queue, extent, "wrong content")?;
        }
        Ok(())
    }

    pub(super) fn with_loads(&mut self, call: impl FnOnce(&mut Loads, &mut LoadContext<'_>)) {
        let mut cx = LoadContext {
            index: self.index,
            writer: self.writer,
            segments: self.segments,
            reads: self.reads,
            shards: self.shards,
        };
        call(self.loads, &mut cx);
    }
}
