//! Group commit: collects batches into blocks, and tracks each block until it is durable.
//!
//! A block takes all waiting batches, up to 1 MiB. A second block begins during a flush only if
//! much is waiting or the flush is slow, because splitting the waiting batches makes two half-empty
//! flushes. Blocks become durable in order.

use super::InitialState;
use super::overlap::{Flush, OverlapPolicy};
use super::pages::PageBatch;
use super::shards::Shards;
use crate::block::{self, BlockHeader, HEADER};
use crate::bytes_io::zero_pieces;
use crate::checkpoint::LogPosition;
use crate::index::Place;
use crate::preallocator::Segment;
use crate::record::{Encoded, Record, Records, stop_meta};
use bytes::Bytes;
use packhorse_model::{BrokerClock, EntryKey, LargeId, Now, QueueId, Sequence};
use packhorse_store::{StoreStatus, Ticket};
use std::collections::VecDeque;

/// Maximum size of a block, which saturates the disk's bandwidth. A larger batch is a block of its
/// own.
const BLOCK_BYTES: u64 = 1 << 20;
/// A second flush begins beside a running one if this many bytes are waiting.
const OVERLAP_BYTES: u64 = 256 * 1024;
/// After this long without work an empty block follows, which proves to recovery that the last
/// block was confirmed.
const IDLE_US: u64 = 1_000_000;

/// A batch that is in no block yet.
#[derive(Debug)]
struct Waiting {
    shard: u16,
    ticket: Ticket,
    batch: Encoded,
    at_us: u64,
}

/// A block that is being flushed, or that waits for an earlier one to be flushed.
#[derive(Debug)]
struct InFlight {
    number: u64,
    /// The bytes of its batches, as counted in `unflushed_bytes`.
    bytes: u64,
    started_us: u64,
    is_flushed: bool,
    /// Another flush was running when it began.
    is_overlapping: bool,
    /// Its write includes zeros in the place of the next block, which they could overwrite.
    is_pre_writing: bool,
    /// The last ticket of each shard in it.
    tickets: Vec<(u16, Ticket)>,
    /// Files of large messages that may be deleted once it is durable.
    unlinks: Vec<LargeId>,
    end: Place,
}

/// How many flushes are running. At most two overlap.
enum Flushes {
    None,
    One {
        started_us: u64,
    },
    /// No further flush may begin.
    Saturated,
}

/// The size and batches of the next block, before pages are added.
pub(super) struct BlockPlan {
    pub(super) batches: usize,
    pub(super) meta_bytes: usize,
    /// Header, metadata and content, without padding.
    pub(super) length: u64,
    /// The entries that its batches relocate.
    pub(super) relocated: Vec<EntryKey>,
    batch_bytes: u64,
    is_stop: bool,
}

/// An encoded block.
pub(super) struct Block {
    pub(super) header: BlockHeader,
    /// The header with the metadata, then content and padding.
    pub(super) pieces: Vec<Bytes>,
    /// Where the block's content begins.
    pub(super) content: Place,
    /// Where the block's index pages begin.
    pub(super) pages: Place,
    /// Its size on disk beyond the bytes of its batches.
    pub(super) overhead_bytes: u64,
}

impl Block {
    pub(super) fn meta(&self) -> &[u8] {
        &self.pieces[0][HEADER..]
    }
}

/// The end of the chain of blocks, and the batches that are not durable yet.
#[derive(Default)]
pub(super) struct Writer {
    store: [u8; 16],
    run: u32,
    clock: BrokerClock,

    waiting: VecDeque<Waiting>,
    waiting_bytes: u64,
    /// Waiting batches that a client waits for.
    waiting_urgent: usize,
    in_flight: VecDeque<InFlight>,
    unflushed_bytes: u64,

    /// The number and the header checksum of the last block that was built.
    last_block: u64,
    chain: u32,
    durable_block: u64,
    durable_end: Place,
    /// The last block holds no batch, so it proves that all batches were confirmed.
    ends_without_batch: bool,
    /// The last block records a graceful shutdown.
    is_stopped: bool,
    is_closing: bool,

    last_flush_us: u64,
    overlap: OverlapPolicy,
    status: StoreStatus,
}

impl Writer {
    pub(super) fn new(initial: &InitialState) -> Writer {
        Writer {
            store: initial.store,
            run: initial.run,
            clock: BrokerClock::new(initial.started_at_ms, initial.now.mono_us),
            last_block: initial.next_block - 1,
            chain: initial.chain,
            durable_block: initial.next_block - 1,
            durable_end: initial.active.end(),
            last_flush_us: initial.now.mono_us,
            ..Writer::default()
        }
    }

    pub(super) fn store(&self) -> [u8; 16] {
        self.store
    }

    pub(super) fn run(&self) -> u32 {
        self.run
    }

    pub(super) fn clock(&self) -> BrokerClock {
        self.clock
    }

    pub(super) fn last_block(&self) -> u64 {
        self.last_block
    }

    pub(super) fn durable_block(&self) -> u64 {
        self.durable_block
    }

    /// Everything before this place can be read.
    pub(super) fn durable_end(&self) -> Place {
        self.durable_end
    }

    pub(super) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes
    }

    pub(super) fn status(&self) -> StoreStatus {
        StoreStatus {
            durable_block: self.durable_block,
            ..self.status
        }
    }

    /// Describes the log up to the last block, which ends at `place`, for a checkpoint.
    pub(super) fn position(&self, place: Place, now: Now) -> LogPosition {
        LogPosition {
            store: self.store,
            run: self.run,
            block: self.last_block,
            chain: self.chain,
            place,
            broker_ms: self.clock.broker_ms(now.mono_us),
            wall_ms: now.wall_ms,
            stopped: self.is_stopped,
        }
    }

    /// Returns whether all batches and blocks are durable.
    pub(super) fn is_drained(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn is_staggering(&self) -> bool {
        self.overlap.is_staggering()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Returns whether the last block of a graceful shutdown is durable.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closing && self.ends_without_batch && self.is_drained()
    }

    pub(super) fn close(&mut self) {
        self.is_closing = true;
        // Force one more block, which records the shutdown.
        self.ends_without_batch = false;
    }

    pub(super) fn discard_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Queues a batch. Returns its size.
    pub(super) fn submit(
        &mut self,
        shard: u16,
        ticket: Ticket,
        mut batch: Encoded,
        now_us: u64,
    ) -> u64 {
        batch.stamp(shard, ticket.0);
        let bytes = batch.bytes() as u64;

        self.status.content_bytes += u64::from(batch.content);
        self.waiting_bytes += bytes;
        self.unflushed_bytes += bytes;
        self.waiting_urgent += usize::from(batch.urgent);

        self.waiting.push_back(Waiting {
            shard,
            ticket,
            batch,
            at_us: now_us,
        });
        bytes
    }

    /// The inclusive ranges of a queue that waiting batches acknowledge. The index does not reflect
    /// them yet.
    pub(super) fn waiting_acknowledgements(&self, queue: QueueId) -> Vec<(Sequence, Sequence)> {
        let mut acknowledged = Vec::new();
        for waiting in &self.waiting {
            let mut records = Records::new(&waiting.batch.meta);
            while let Ok(Some(record)) = records.next() {
                match record {
                    Record::Acknowledge { queue: id, ranges } if id == queue => {
                        acknowledged.extend(ranges)
                    }
                    Record::Transaction(record) => acknowledged
                        .extend(record.removed(queue).map(|sequence| (sequence, sequence))),
                    _ => {}
                }
            }
        }
        acknowledged
    }

    #[inline]
    fn running_flushes(&self) -> Flushes {
        let mut running = self.in_flight.iter().filter(|block| !block.is_flushed);
        let Some(oldest) = running.next() else {
            return Flushes::None;
        };
        if oldest.is_pre_writing || running.next().is_some() {
            return Flushes::Saturated;
        }
        Flushes::One {
            started_us: oldest.started_us,
        }
    }

    /// Returns whether a block should be built now. A batch that is not urgent may wait for
    /// `lazy_us`. `wants_empty_block` is asked only if there is nothing else to do.
    pub(super) fn is_due(
        &self,
        now_us: u64,
        lazy_us: u64,
        wants_empty_block: impl FnOnce() -> bool,
    ) -> bool {
        let is_due_at_once = match self.running_flushes() {
            Flushes::None if self.waiting.is_empty() => {
                let needs_stop_block = self.is_closing && !self.ends_without_batch;
                needs_stop_block || wants_empty_block()
            }
            Flushes::None => {
                self.waiting_urgent > 0 || self.is_closing || self.waiting_bytes >= BLOCK_BYTES
            }
            Flushes::One { .. } => self.waiting_bytes >= OVERLAP_BYTES,
            Flushes::Saturated => false,
        };

        is_due_at_once
            || self
                .next_deadline(lazy_us)
                .is_some_and(|at_us| at_us <= now_us)
    }

    /// When a block becomes due if nothing else happens.
    pub(super) fn next_deadline(&self, lazy_us: u64) -> Option<u64> {
        match (self.running_flushes(), self.waiting.front()) {
            (Flushes::None, Some(first)) => Some(first.at_us + lazy_us),
            // An idle log ends with an empty block, which proves that the last batch was confirmed.
            (Flushes::None, None) if !self.ends_without_batch => Some(self.last_flush_us + IDLE_US),
            // A client waits behind a slow flush, so a second one begins beside it.
            (Flushes::One { started_us }, Some(_)) if self.waiting_urgent > 0 => {
                Some(started_us + self.overlap.delay_us())
            }
            _ => None,
        }
    }

    /// Chooses the batches of the next block: at least one if any waits, and more up to
    /// `max_bytes`. If the first one fits in `preferred_bytes`, so does the block.
    pub(super) fn plan(&self, max_bytes: u64, preferred_bytes: Option<u64>) -> BlockPlan {
        let mut limit = BLOCK_BYTES.min(max_bytes);
        if let Some(preferred) = preferred_bytes
            && let Some(first) = self.waiting.front()
            && (HEADER + first.batch.bytes()) as u64 <= preferred
        {
            limit = limit.min(preferred);
        }

        let mut batches = 0;
        let mut meta_bytes = 0;
        let mut length = HEADER as u64;

        for Waiting { batch, .. } in &self.waiting {
            let bytes = batch.bytes() as u64;
            if batches > 0 && length + bytes > limit {
                break;
            }
            batches += 1;
            meta_bytes += batch.meta.len();
            length += bytes;
        }

        let relocated = self
            .waiting
            .range(..batches)
            .flat_map(|waiting| &waiting.batch.relocated)
            .copied()
            .collect();
        let batch_bytes = length - HEADER as u64;

        let is_stop = batches == 0 && self.is_closing;
        if is_stop {
            meta_bytes = stop_meta().len();
            length += meta_bytes as u64;
        }

        BlockPlan {
            batches,
            meta_bytes,
            length,
            relocated,
            batch_bytes,
            is_stop,
        }
    }

    /// Encodes the planned block for the end of `segment`, and counts it as being flushed.
    pub(super) fn build(
        &mut self,
        plan: &BlockPlan,
        pages: &PageBatch,
        segment: &Segment,
        now: Now,
    ) -> Block {
        let meta_bytes = plan.meta_bytes + pages.meta.len();
        let length = plan.length + pages.meta.len() as u64 + pages.content;

        // The first piece holds the header and all metadata. It is filled in last, because the
        // header has the metadata's checksum.
        let mut head = Vec::with_capacity(HEADER + meta_bytes);
        head.resize(HEADER, 0);
        let mut pieces = Vec::with_capacity(2 + plan.batches);
        pieces.push(Bytes::new());

        // Move the batches into the block, and keep each shard's last ticket for the confirm.
        let mut tickets: Vec<(u16, Ticket)> = Vec::new();
        for waiting in self.waiting.drain(..plan.batches) {
            head.extend_from_slice(&waiting.batch.meta);
            pieces.extend(
                waiting
                    .batch
                    .pieces
                    .into_iter()
                    .filter(|piece| !piece.is_empty()),
            );
            self.waiting_urgent -= usize::from(waiting.batch.urgent);
            match tickets
                .iter_mut()
                .find(|(shard, _)| *shard == waiting.shard)
            {
                Some((_, ticket)) => *ticket = waiting.ticket,
                None => tickets.push((waiting.shard, waiting.ticket)),
            }
        }
        self.waiting_bytes -= plan.batch_bytes;

        head.extend_from_slice(&pages.meta);
        pieces.extend(pages.drafts.iter().map(|draft| draft.bytes.clone()));
        if plan.is_stop {
            head.extend(stop_meta());
        }

        self.last_block += 1;
        let header = BlockHeader {
            run: self.run,
            number: self.last_block,
            durable: self.durable_block,
            broker_ms: self.clock.broker_ms(now.mono_us),
            wall_ms: now.wall_ms,
            length: u32::try_from(length).expect("a batch is limited to 2 GiB"),
            meta: meta_bytes as u32,
            count: (plan.batches + usize::from(!pages.drafts.is_empty())) as u32,
            previous: self.chain,
        };
        self.chain = block::finish(&mut head, &header, segment.salt);
        pieces[0] = Bytes::from(head);
        pieces.extend(block::padding(length));

        self.ends_without_batch = plan.batches == 0;
        self.is_stopped = plan.is_stop;
        self.status.written_bytes += header.padded();

        let place = |offset: u64| Place {
            segment: segment.id,
            offset: (segment.offset + offset) as u32,
        };
        self.in_flight.push_back(InFlight {
            number: header.number,
            bytes: plan.batch_bytes,
            started_us: now.mono_us,
            is_flushed: false,
            is_overlapping: !self.in_flight.is_empty(),
            is_pre_writing: false,
            tickets,
            unlinks: Vec::new(),
            end: place(header.padded()),
        });

        let content = place((HEADER + meta_bytes) as u64);
        let pages = place(length - pages.content);
        Block {
            header,
            pieces,
            content,
            pages,
            overhead_bytes: header.padded() - plan.batch_bytes,
        }
    }

    /// Extends the write of the block that was just built with zeros. The next block then waits
    /// until that write has ended.
    pub(super) fn append_zeros(&mut self, block: &mut Block, bytes: u64) {
        if bytes == 0 {
            return;
        }

        block.pieces.extend(zero_pieces(bytes));
        let in_flight = self.in_flight.back_mut().expect("a block was just built");
        in_flight.is_pre_writing = true;
    }

    /// Keeps files of large messages until the last block is durable. Returns them if it is durable
    /// already.
    pub(super) fn defer_unlinks(&mut self, mut unlinks: Vec<LargeId>) -> Vec<LargeId> {
        if let Some(last) = self.in_flight.back_mut() {
            last.unlinks.append(&mut unlinks);
        }
        unlinks
    }

    /// Ends the flush of a block, and confirms the tickets of all blocks that are durable now.
    /// Returns the files of large messages that these blocks release.
    pub(super) fn on_flushed(
        &mut self,
        number: u64,
        now_us: u64,
        shards: &mut Shards,
    ) -> Vec<LargeId> {
        let block = self
            .in_flight
            .iter_mut()
            .find(|block| block.number == number)
            .expect("the block is in flight");
        block.is_flushed = true;

        let flush_us = now_us.saturating_sub(block.started_us);
        self.status.flushes += 1;
        self.status.flush_us_total += flush_us;
        self.status.flush_us_max = self.status.flush_us_max.max(flush_us);
        self.last_flush_us = now_us;
        if !block.is_pre_writing {
            self.overlap.on_flushed(&Flush {
                duration_us: flush_us,
                bytes: block.bytes,
                is_overlapping: block.is_overlapping,
            });
        }

        // Flushes can finish out of order. Recovery stops at the first missing block, so a block is
        // durable only once all earlier ones are flushed too.
        let mut unlinks = Vec::new();
        while let Some(block) = self.in_flight.pop_front_if(|block| block.is_flushed) {
            self.durable_block = block.number;
            self.durable_end = block.end;
            self.unflushed_bytes -= block.bytes;
            unlinks.extend(block.unlinks);
            for (shard, ticket) in block.tickets {
                shards.set_durable(shard, ticket);
            }
        }
        unlinks
    }
}
