//! The shards' store in a world: the memory store, with an outbox and exact control over flushes.
#![expect(
    clippy::disallowed_types,
    reason = "the handles of all shards and the test share this state, on one thread"
)]

use super::World;
use super::outbox::Outbox;
use packhorse_model::{BrokerId, ShardId};
use packhorse_store::{
    Batch, Capacity, Event, LargeOp, Load, LoadEntries, LoadLarge, Memory, MemoryStore,
    OutboxRequest, Recovered, Store, StoreStatus, Ticket,
};
use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

/// What the handles of one run share.
#[derive(Clone, Default)]
pub(super) struct SharedStore(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    withholds_batches: bool,
    /// Batches that the memory store has not seen, oldest first.
    withheld: Vec<(ShardId, Batch)>,
    submitted: u64,
    background_loads: u64,
    body_bytes: usize,
    outbox: Outbox,
}

impl SharedStore {
    pub(super) fn handle(&self, memory: &Memory, shard: ShardId) -> WorldStore {
        WorldStore {
            memory: memory.handle(shard),
            shard,
            state: self.0.clone(),
        }
    }

    /// Returns the number of batches that all shards have submitted.
    pub(super) fn submitted(&self) -> u64 {
        self.0.borrow().submitted
    }

    /// Counts the loads of entries and of retained bodies. They come in chains without other effects.
    pub(super) fn background_loads(&self) -> u64 {
        self.0.borrow().background_loads
    }

    /// Returns what outlasts the broker's process.
    pub(super) fn next_run(&self) -> SharedStore {
        let next = SharedStore::default();
        next.0.borrow_mut().outbox = self.0.borrow().outbox.next_run();
        next
    }
}

impl World {
    /// Until the next start, only [`World::flush_one`] makes a batch durable. Unlike after
    /// [`World::hold_store`], a crash loses all the others.
    pub(crate) fn withhold_batches(&mut self) {
        self.store.0.borrow_mut().withholds_batches = true;
    }

    /// Makes the oldest withheld batch durable, but one of `slow_shard` only if no other waits.
    /// Returns whether there was a batch.
    pub(crate) fn flush_one(&mut self, slow_shard: usize) -> bool {
        let withheld = &mut self.store.0.borrow_mut().withheld;
        if withheld.is_empty() {
            return false;
        }

        let next = withheld
            .iter()
            .position(|(shard, _)| usize::from(shard.0) != slow_shard);
        let (shard, batch) = withheld.remove(next.unwrap_or(0));
        self.memory.handle(shard).submit(batch);
        true
    }

    /// Returns the bytes of messages that the store was given in this run, in batches and files.
    pub(crate) fn body_bytes_written(&self) -> usize {
        self.store.0.borrow().body_bytes
    }

    pub(crate) fn outbox(&self) -> RefMut<'_, Outbox> {
        RefMut::map(self.store.0.borrow_mut(), |state| &mut state.outbox)
    }
}

/// One shard's handle.
pub(super) struct WorldStore {
    memory: MemoryStore,
    shard: ShardId,
    state: Rc<RefCell<State>>,
}

impl Store for WorldStore {
    fn next_ticket(&self) -> Ticket {
        let state = self.state.borrow();
        let withheld = state
            .withheld
            .iter()
            .filter(|(shard, _)| *shard == self.shard);
        Ticket(self.memory.next_ticket().0 + withheld.count() as u64)
    }

    fn submit(&mut self, mut batch: Batch) -> Ticket {
        let ticket = self.next_ticket();
        let mut state = self.state.borrow_mut();
        state.submitted += 1;
        state.body_bytes += batch.content_bytes();
        state.outbox.record_deletions(&mut batch);

        if state.withholds_batches {
            state.withheld.push((self.shard, batch));
        } else {
            self.memory.submit(batch);
        }
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        if let LargeOp::Chunk { bytes, .. } = &op {
            self.state.borrow_mut().body_bytes += bytes.len();
        }
        self.memory.large(op);
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        self.memory.poll(out);
        if self.shard == ShardId(0) {
            out.append(&mut self.state.borrow_mut().outbox.events);
        }
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        let has_more = self.memory.recover(limit, out);
        self.state.borrow_mut().outbox.recover_deletions(out);
        has_more
    }

    fn outbox(&mut self, address: Arc<str>, request: OutboxRequest) {
        self.state.borrow_mut().outbox.answer(address, request);
    }

    fn load(&mut self, load: Load) {
        self.state.borrow_mut().background_loads += u64::from(load.queue.is_retention_queue());
        self.memory.load(load);
    }

    fn is_paged(&self) -> bool {
        self.memory.is_paged()
    }

    fn load_entries(&mut self, load: LoadEntries) {
        self.state.borrow_mut().background_loads += 1;
        self.memory.load_entries(load);
    }

    fn load_large(&mut self, load: LoadLarge) {
        self.memory.load_large(load);
    }

    fn broker(&self) -> BrokerId {
        self.memory.broker()
    }

    fn run(&self) -> u64 {
        self.memory.run()
    }

    fn started_at_ms(&self) -> u64 {
        self.memory.started_at_ms()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.memory.unflushed_bytes()
    }

    fn capacity(&self) -> Capacity {
        self.memory.capacity()
    }

    fn status(&self) -> StoreStatus {
        self.memory.status()
    }
}
