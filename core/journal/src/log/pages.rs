//! The log's part of paging: adds new pages to blocks, and reads pages for loads, relocations and refreshes.

use super::{Log, Work};
use crate::index::{Draft, Lookup, Place};
use crate::io::{DiskOp, FileName, IoDone, IoError, IoErrorKind, IoResult};
use crate::page::{Extent, PageKey};
use crate::record::{BATCH_BYTES, pages_meta};
use bytes::Bytes;
use packhorse_model::{EntryKey, QueueId};
use std::collections::BTreeMap;

/// A block may page one entry for so many bytes of its metadata, which is more than it can add, and a few pages besides.
const META_BYTES_PER_ENTRY: usize = 32;
const EXTRA_PAGES: usize = 4;

/// Reads of pages and what waits for them.
#[derive(Debug, Default)]
pub(super) struct PageReads {
    waiters: BTreeMap<Place, Vec<Waiter>>,
    /// Pages that the next block waits for.
    blocking: usize,
    /// Stale pages that are being refreshed, one at a time.
    round: Vec<(QueueId, PageKey)>,
    refreshing: bool,
    pub(super) next_round_us: Option<u64>,
}

#[derive(Debug)]
pub(super) enum Waiter {
    Lookup(u16, Lookup),
    Relocation(Vec<EntryKey>),
    Refresh(PageKey),
}

/// The pages that end a block, as a batch of their own.
#[derive(Default)]
pub(super) struct PageBatch {
    pub(super) drafts: Vec<Draft>,
    pub(super) meta: Vec<u8>,
    pub(super) content: u64,
}

impl PageReads {
    pub(super) fn is_blocking(&self) -> bool {
        self.blocking > 0
    }
}

impl Log {
    fn may_write_pages(&self) -> bool {
        !self.closing && self.blocked.is_none() && self.capacity().body_bytes > 0
    }

    /// Returns whether pages need a block even if no batch waits, as after an upgrade or a large commit.
    pub(super) fn pages_due(&self) -> bool {
        self.index.is_overfull() && self.may_write_pages()
    }

    /// The pages for a block that has `meta` bytes of metadata and `length` bytes in all.
    pub(super) fn draft_pages(&mut self, meta: usize, length: u64) -> PageBatch {
        if !self.may_write_pages() {
            return PageBatch::default();
        }
        let budget = meta / META_BYTES_PER_ENTRY + EXTRA_PAGES * self.index.pager.rules.page_entries;
        let room = ((self.active.size - self.active.offset - length) as usize).saturating_sub(BATCH_BYTES);
        let drafts = self.index.draft_pages(budget, room, self.supply.room() as usize);
        if drafts.is_empty() {
            return PageBatch::default();
        }
        let pages: Vec<_> = drafts.iter().map(|draft| (draft.queue, draft.page.extent)).collect();
        let content = pages.iter().map(|(_, extent)| u64::from(extent.length)).sum();
        PageBatch { drafts, meta: pages_meta(&pages), content }
    }

    /// Prepares the index for relocations. Returns false if pages must be read first.
    pub(super) fn resolve_sources(&mut self, keys: &[EntryKey]) -> bool {
        if !keys.is_empty() {
            for (extent, keys) in self.index.resolve_sources(keys) {
                self.pages.blocking += 1;
                self.await_page(keys[0].queue, extent, Waiter::Relocation(keys));
            }
        }
        !self.pages.is_blocking()
    }

    /// Trims the cache, and schedules the refresh and the checkpoint that changes to pages call for.
    pub(super) fn tend_pages(&mut self, now_us: u64) {
        let pager = &mut self.index.pager;
        pager.trim_cache(self.durable_end);
        if !pager.stale.is_empty() && self.pages.next_round_us.is_none() {
            self.pages.next_round_us = Some(now_us + pager.rules.refresh_us());
            self.side = true;
        }
        if pager.wants_checkpoint(self.checkpoints.every_entries()) {
            self.checkpoints.make_due();
        }
    }

    /// Reads the next stale page, if one is due.
    pub(super) fn refresh_pages(&mut self, now_us: u64) {
        if self.pages.next_round_us.take_if(|at| *at <= now_us).is_some() {
            self.pages.round.append(&mut self.index.pager.stale);
        }
        while !self.pages.refreshing
            && !self.closing
            && self.index.can_page()
            && let Some((queue, key)) = self.pages.round.pop()
        {
            match self.index.stale_extent(queue, key) {
                Some(extent) if self.durable_end.covers(extent.place) => {
                    self.pages.refreshing = true;
                    self.await_page(queue, extent, Waiter::Refresh(key));
                }
                Some(_) => {
                    self.index.pager.stale.push((queue, key));
                    self.tend_pages(now_us);
                }
                None => {}
            }
        }
    }

    pub(super) fn await_page(&mut self, queue: QueueId, extent: Extent, waiter: Waiter) {
        let waiters = self.pages.waiters.entry(extent.place).or_default();
        waiters.push(waiter);
        if waiters.len() == 1 {
            self.read_page(queue, extent, false);
        }
    }

    /// Pages go ahead of bodies, because a block may be waiting.
    fn read_page(&mut self, queue: QueueId, extent: Extent, again: bool) {
        let Extent { place, length, .. } = extent;
        let op = DiskOp::Read { name: FileName::Segment(place.segment), offset: place.offset.into(), length };
        let at = self.reads.iter().take_while(|(work, _)| matches!(work, Work::Page { .. })).count();
        self.reads.insert(at, (Work::Page { queue, extent, again }, op));
    }

    /// Continues what waited for a page. An error ends the log, which cannot tell what the page's entries were.
    pub(super) fn page_done(
        &mut self,
        queue: QueueId,
        extent: Extent,
        again: bool,
        result: IoResult,
    ) -> Result<(), IoError> {
        let bytes = match result {
            Ok(IoDone::Read(bytes)) if extent.matches(&bytes) => {
                self.index.pager.cache(extent.place, bytes.clone());
                bytes
            }
            Err(_) if !again => {
                self.read_page(queue, extent, true);
                return Ok(());
            }
            other => {
                self.check_unneeded(queue, extent, other.as_ref().err().map_or("wrong checksum", |error| &error.text))?;
                Bytes::new()
            }
        };
        for waiter in self.pages.waiters.remove(&extent.place).unwrap_or_default() {
            match waiter {
                Waiter::Lookup(shard, mut lookup) => {
                    lookup.pages.push((extent.place, bytes.clone()));
                    self.continue_load(shard, lookup);
                }
                Waiter::Relocation(keys) => {
                    self.pages.blocking -= 1;
                    self.resolve_sources(&keys);
                }
                Waiter::Refresh(key) => self.refresh_page(queue, key, extent, &bytes)?,
            }
        }
        self.index.pager.trim_cache(self.durable_end);
        Ok(())
    }

    fn refresh_page(&mut self, queue: QueueId, key: PageKey, extent: Extent, bytes: &[u8]) -> Result<(), IoError> {
        (self.pages.refreshing, self.side) = (false, true);
        if !self.index.can_page() || self.closing || self.index.stale_extent(queue, key) != Some(extent) {
            self.pages.round.push((queue, key));
            return Ok(());
        }
        // Only a checkpoint frees the segments that the page releases.
        self.checkpoints.block(0, true);
        self.index.refresh_page(queue, key, bytes).or_else(|_| self.check_unneeded(queue, extent, "wrong content"))
    }

    /// Fails if an unreadable page still has entries. Otherwise its segment may have been recycled during the read.
    fn check_unneeded(&self, queue: QueueId, extent: Extent, cause: &str) -> Result<(), IoError> {
        let Some(what) = self.index.describe_damage(queue, extent) else { return Ok(()) };
        let text = format!("{cause} at offset {}: {what}; run `packhorse journal verify`", extent.place.offset);
        Err(IoError { kind: IoErrorKind::Other, text })
    }
}
