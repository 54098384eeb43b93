//! An in-memory store for tests and simulations. It is the reference model for the other stores.
//!
//! A [`Memory`] is the store, and each shard has a [`MemoryStore`] handle to it. Batches become
//! durable immediately or when the test flushes them. A crash keeps all durable batches and an
//! arbitrary prefix of each shard's other batches.
#![expect(
    clippy::disallowed_types,
    reason = "the handles of all shards and the test share one store, on one thread"
)]

use crate::image::Image;
use crate::{
    Batch, Capacity, Event, Failure, LargeOp, Load, LoadEntries, LoadLarge, Op, Recovered,
    Remember, Store, StoreStatus, Ticket,
};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::RefCell;
use packhorse_model::{BrokerId, EntryKey, ShardId};

/// A submitted batch that is not yet durable.
#[derive(Debug)]
struct PendingBatch {
    /// The position in the submission order of all shards.
    number: u64,
    ops: Vec<Op>,
    pieces: Vec<Bytes>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Shard {
    submitted: Ticket,
    durable: Ticket,
    waiting: VecDeque<PendingBatch>,
    events: Vec<Event>,
    /// `LargeSynced` events to report with the next flush.
    syncing: Vec<Event>,
    /// `LargeLoaded` events that [`Memory::hold_parts`] delays.
    parts: Vec<Event>,
    recovered: Option<Cursor>,
    /// Recovered transaction and lane state that has not been returned yet.
    unreported: VecDeque<Recovered>,
}

/// The progress of a shard's recovery.
#[derive(Clone, Copy, Debug)]
enum Cursor {
    Queues(usize),
    Entries(Option<EntryKey>),
    /// Returning the items in the shard's `unreported` list.
    Transactions,
}

#[derive(Debug)]
struct World {
    image: Image,
    shards: Vec<Shard>,
    submitted: u64,
    auto: bool,
    hold_parts: bool,
    hold_files: bool,
    failed: bool,
    page_entries: Option<usize>,
    capacity: Capacity,
    broker: BrokerId,
    run: u64,
    started_at_ms: u64,
    now_ms: u64,
    status: StoreStatus,
}

/// The in-memory store, as a test controls it. Clones are cheap and refer to the same store.
#[derive(Clone, Debug)]
pub struct Memory {
    world: Rc<RefCell<World>>,
}

/// One shard's handle.
#[derive(Debug)]
pub struct MemoryStore {
    world: Rc<RefCell<World>>,
    shard: usize,
}

impl Memory {
    /// Creates an empty store for `shards` shards, in its first run. With `auto`, batches are
    /// durable as soon as they are submitted. Otherwise [`Memory::flush`] makes them durable.
    pub fn new(shards: u16, auto: bool) -> Memory {
        Memory::remembering(shards, auto, Remember::default())
    }

    /// Like [`Memory::new`], with custom limits on remembered state.
    pub fn remembering(shards: u16, auto: bool, remember: Remember) -> Memory {
        let mut image = Image::new(remember);
        image.start(None, 0);
        Memory::from_image(image, shards, auto, 1, 0)
    }

    fn from_image(image: Image, shards: u16, auto: bool, run: u64, started_at_ms: u64) -> Memory {
        let shards = (0..shards).map(|_| Shard::default()).collect();
        let world = World {
            image,
            shards,
            submitted: 0,
            auto,
            hold_parts: false,
            hold_files: false,
            failed: false,
            page_entries: None,
            capacity: Capacity::UNLIMITED,
            broker: BrokerId(*b"memory of broker"),
            run,
            started_at_ms,
            now_ms: started_at_ms,
            status: StoreStatus::default(),
        };
        Memory {
            world: Rc::new(RefCell::new(world)),
        }
    }

    /// The handle of a shard.
    pub fn handle(&self, shard: ShardId) -> MemoryStore {
        MemoryStore {
            world: self.world.clone(),
            shard: usize::from(shard.0),
        }
    }

    /// Sets whether batches submitted from now on are durable immediately.
    pub fn set_auto(&self, auto: bool) {
        self.world.borrow_mut().auto = auto;
    }

    /// While `hold` is true, delays the replies to large-message reads. Passing `false` releases
    /// them in request order.
    pub fn hold_parts(&self, hold: bool) {
        let mut world = self.world.borrow_mut();
        world.hold_parts = hold;
        if !hold {
            for shard in &mut world.shards {
                shard.events.append(&mut shard.parts);
            }
        }
    }

    /// While `hold` is true, large-message files do not become durable, even if batches do. Passing
    /// `false` releases them.
    pub fn hold_files(&self, hold: bool) {
        let mut world = self.world.borrow_mut();
        world.hold_files = hold;
        if !hold {
            for shard in &mut world.shards {
                shard.events.append(&mut shard.syncing);
            }
        }
    }

    /// Returns whether an event waits for a shard's next poll.
    pub fn has_events(&self) -> bool {
        self.world
            .borrow()
            .shards
            .iter()
            .any(|shard| !shard.events.is_empty())
    }

    /// Returns the number of batches that all shards have submitted.
    pub fn submitted(&self) -> u64 {
        self.world.borrow().submitted
    }

    /// Makes up to `count` more batches of a shard durable, and returns how many it flushed.
    pub fn flush(&self, shard: ShardId, count: usize) -> usize {
        self.world.borrow_mut().flush(usize::from(shard.0), count)
    }

    /// Makes all submitted batches durable.
    pub fn flush_all(&self) {
        let mut world = self.world.borrow_mut();
        for shard in 0..world.shards.len() {
            world.flush(shard, usize::MAX);
        }
    }

    /// Simulates a store failure: nothing more becomes durable, and every shard gets
    /// [`Event::Failed`].
    pub fn fail(&self, what: &str) {
        let mut world = self.world.borrow_mut();
        world.failed = true;
        for shard in &mut world.shards {
            shard.events.push(Event::Failed(Failure {
                what: String::from(what),
            }));
        }
    }

    /// Sends [`Event::Shortfall`] to every shard.
    pub fn report_shortfall(&self, shortfall: crate::Shortfall) {
        for shard in &mut self.world.borrow_mut().shards {
            shard.events.push(Event::Shortfall(shortfall));
        }
    }

    /// Sends [`Event::LowSpace`] to every shard, and leaves no capacity for bodies while `low`.
    /// Batches still become durable.
    pub fn set_low_space(&self, low: bool) {
        self.world.borrow_mut().capacity.body_bytes = if low { 0 } else { u64::MAX };
        for shard in &mut self.world.borrow_mut().shards {
            shard.events.push(Event::LowSpace { low });
        }
    }

    /// Sets what [`Store::broker`] returns, in this run and all later ones.
    pub fn set_broker(&self, broker: BrokerId) {
        self.world.borrow_mut().broker = broker;
    }

    /// Makes the store [paged](Store::is_paged), in this run and all later ones. Call it before
    /// recovery.
    pub fn set_paged(&self, page_entries: usize) {
        self.world.borrow_mut().page_entries = Some(page_entries);
    }

    /// Sets what [`Store::capacity`] returns.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.world.borrow_mut().capacity = capacity;
    }

    /// Returns the number of large-message files, including incomplete ones.
    pub fn large_files(&self) -> usize {
        self.world.borrow().image.large_files()
    }

    /// Returns the number of transaction parts that were written ahead and are not yet committed,
    /// prepared or dropped.
    pub fn parts_ahead(&self) -> usize {
        self.world.borrow().image.parts_ahead()
    }

    /// Truncates every large-message file to `length` bytes. A length of 0 deletes the files.
    pub fn cut_large_files(&self, length: usize) {
        self.world.borrow_mut().image.cut_large_files(length);
    }

    /// Sets the broker time, from which the next run continues.
    pub fn set_broker_time_ms(&self, now_ms: u64) {
        self.world.borrow_mut().now_ms = now_ms;
    }

    /// Simulates a crash and returns the store restarted with `shards` shards. Each shard keeps a
    /// prefix of its non-durable batches, chosen by `seed`. Existing handles still refer to the old
    /// store, like those of a dead process.
    pub fn crash(&self, shards: u16, seed: u64) -> Memory {
        let crashed_ms = self.world.borrow().now_ms;
        self.next_run(shards, seed, Some(crashed_ms))
    }

    /// Returns the store after a restart. `crashed_ms` is `None` after a graceful shutdown.
    fn next_run(&self, shards: u16, seed: u64, crashed_ms: Option<u64>) -> Memory {
        let world = self.world.borrow();
        let mut image = world.image.clone();
        let mut kept: Vec<&PendingBatch> = Vec::new();
        for (index, shard) in world.shards.iter().enumerate() {
            let survivors =
                mix(seed.wrapping_add(index as u64)) as usize % (shard.waiting.len() + 1);
            kept.extend(shard.waiting.iter().take(survivors));
        }

        kept.sort_by_key(|waiting| waiting.number);
        for waiting in kept {
            image.apply(&waiting.ops, &waiting.pieces);
        }
        image.start(crashed_ms, world.now_ms);

        let next = Memory::from_image(image, shards, world.auto, world.run + 1, world.now_ms);
        next.set_broker(world.broker);
        next.world.borrow_mut().page_entries = world.page_entries;
        next
    }

    /// Simulates a graceful shutdown and returns the store restarted with `shards` shards.
    pub fn restart(&self, shards: u16) -> Memory {
        self.flush_all();
        self.next_run(shards, 0, None)
    }
}

impl World {
    fn flush(&mut self, shard: usize, count: usize) -> usize {
        if self.failed {
            return 0;
        }

        if !self.hold_files {
            let state = &mut self.shards[shard];
            state.events.append(&mut state.syncing);
        }

        let mut flushed = 0;
        while flushed < count
            && let Some(waiting) = self.shards[shard].waiting.pop_front()
        {
            self.image.apply(&waiting.ops, &waiting.pieces);
            self.shards[shard].durable = self.shards[shard].durable.next();
            self.status.written_bytes += waiting.bytes;
            flushed += 1;
        }

        if flushed > 0 {
            self.status.flushes += 1;
            self.status.durable_block += 1;
            let up_to = self.shards[shard].durable;
            match self.shards[shard].events.last_mut() {
                Some(Event::Durable { up_to: last }) => *last = up_to,
                _ => self.shards[shard].events.push(Event::Durable { up_to }),
            }
        }
        flushed
    }
}

/// Spreads a seed over 64 bits (the finalizer of SplitMix64).
pub(crate) fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl Store for MemoryStore {
    fn next_ticket(&self) -> Ticket {
        self.world.borrow().shards[self.shard].submitted.next()
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        let mut world = self.world.borrow_mut();
        let bytes = batch.content_bytes() as u64;
        let (ops, pieces) = batch.into_parts();
        world.submitted += 1;
        world.status.content_bytes += bytes;
        let number = world.submitted;

        let shard = &mut world.shards[self.shard];
        shard.submitted = shard.submitted.next();
        shard.waiting.push_back(PendingBatch {
            number,
            ops,
            pieces,
            bytes,
        });
        let ticket = shard.submitted;

        if world.auto {
            world.flush(self.shard, usize::MAX);
        }
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        let mut world = self.world.borrow_mut();
        if world.failed {
            return;
        }

        let length = world.image.large(&op);
        let at_once = world.auto && !world.hold_files;
        let shard = &mut world.shards[self.shard];
        let events = &mut shard.events;
        match (op, length) {
            (LargeOp::Chunk { id, .. }, Some(written)) => {
                events.push(Event::LargeWritten { id, written })
            }
            (LargeOp::End { id }, Some(length)) if at_once => {
                events.push(Event::LargeSynced { id, length })
            }
            // Simulates the latency of the sync: the event is reported with the next flush.
            (LargeOp::End { id }, Some(length)) => {
                shard.syncing.push(Event::LargeSynced { id, length })
            }
            (LargeOp::Begin { .. } | LargeOp::Abort { .. }, _) | (_, None) => {}
        }
    }

    fn load(&mut self, load: Load) {
        let mut world = self.world.borrow_mut();
        let loaded = world.image.load(load);
        world.shards[self.shard]
            .events
            .push(Event::Loaded(Box::new(loaded)));
    }

    fn is_paged(&self) -> bool {
        self.world.borrow().page_entries.is_some()
    }

    fn load_entries(&mut self, load: LoadEntries) {
        let mut world = self.world.borrow_mut();
        let loaded = world.image.load_entries(load);
        world.shards[self.shard]
            .events
            .push(Event::EntriesLoaded(Box::new(loaded)));
    }

    fn load_large(&mut self, load: LoadLarge) {
        let mut world = self.world.borrow_mut();
        let bytes = world.image.read_large(load.id, load.offset, load.length);
        let hold = world.hold_parts;
        let shard = &mut world.shards[self.shard];
        let out = if hold {
            &mut shard.parts
        } else {
            &mut shard.events
        };
        out.push(Event::LargeLoaded {
            token: load.token,
            bytes,
        });
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        out.append(&mut self.world.borrow_mut().shards[self.shard].events);
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        let mut world = self.world.borrow_mut();
        let world = &mut *world;
        let shards = world.shards.len() as u16;
        let owned =
            |queue: packhorse_model::QueueId| usize::from(queue.owner(shards).0) == self.shard;

        let mut cursor = world.shards[self.shard]
            .recovered
            .unwrap_or(Cursor::Queues(0));
        let end = out.len() + limit;
        let mut more = true;
        while more && out.len() < end {
            cursor = match cursor {
                Cursor::Queues(at) => {
                    let before = out.len();
                    let queues = world.image.recover_queues();
                    out.extend(queues.into_iter().skip(at).take(end - before));
                    if out.len() == before {
                        Cursor::Entries(None)
                    } else {
                        Cursor::Queues(at + out.len() - before)
                    }
                }
                Cursor::Entries(after) => match world.image.recover_after(after, owned) {
                    Some(entry) => {
                        let mut key = entry.key;
                        // The page is empty if this entry must be reported individually.
                        if let Some(limit) = world.page_entries
                            && let page = world.image.recover_page(key, limit)
                            && let Some(last) = page.sequences.last()
                        {
                            key.sequence = last.end - 1;
                            out.push(Recovered::Page(Box::new(page)));
                        } else {
                            out.push(Recovered::Entry(Box::new(entry)));
                        }
                        Cursor::Entries(Some(key))
                    }
                    None => {
                        let mut rest = world.image.recover_transactions(owned, self.shard == 0);
                        rest.extend(world.image.recover_lanes(owned));
                        world.shards[self.shard].unreported = rest;
                        Cursor::Transactions
                    }
                },
                Cursor::Transactions => {
                    let item = world.shards[self.shard].unreported.pop_front();
                    more = item.is_some();
                    out.extend(item);
                    cursor
                }
            };
        }

        world.shards[self.shard].recovered = Some(cursor);
        more
    }

    fn broker(&self) -> BrokerId {
        self.world.borrow().broker
    }

    fn run(&self) -> u64 {
        self.world.borrow().run
    }

    fn started_at_ms(&self) -> u64 {
        self.world.borrow().started_at_ms
    }

    fn unflushed_bytes(&self) -> u64 {
        self.world
            .borrow()
            .shards
            .iter()
            .flat_map(|shard| &shard.waiting)
            .map(|batch| batch.bytes)
            .sum()
    }

    fn capacity(&self) -> Capacity {
        self.world.borrow().capacity
    }

    fn status(&self) -> StoreStatus {
        self.world.borrow().status
    }
}
