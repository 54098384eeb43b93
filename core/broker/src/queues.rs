//! The queues of one shard: their table, the requests that they serve, and the effects that they produce.
//!
//! What a queue does with its entries is up to `packhorse_queue`. A request for a queue of another shard is forwarded
//! by mail, so callers need not know where a queue lives.

mod auto_delete;
mod blocked;
mod capacity;
mod clock;
mod contents;
mod discards;
mod duplicates;
mod limits;
mod memory;
mod notices;
mod operator;
mod overflow;
mod paging;
mod publish;
mod rates;
mod relocation;
mod retired;
mod schedule;
mod spans;
mod staged;
mod subscribers;
mod temporary;
mod topics;
mod waiting;
mod watch;

pub(crate) use relocation::Move;
pub(crate) use topics::subscribes_to;
pub(crate) use watch::{Demand, POLL_WAIT_MS, capacity_for_peers};

use crate::context::Context;
use crate::io::Level;
use crate::mail::{AdminMail, Body, QueueDefinition, QueuesMail, Request, TopologyMail};
use crate::options::Options;
use crate::storage::Due;
use crate::topology::{FIRST_RESERVE, Topology};
use auto_delete::AutoDelete;
use capacity::{Claim, Producers};
use clock::ClockWatch;
use contents::{Prefixes, ShardContents};
use duplicates::IdBudget;
use memory::{Footprint, Memory};
use notices::Notices;
use overflow::Overflow;
use packhorse_model::{Map, OnFull, QueueId, QueueKind, Seed, Sequence};
use packhorse_queue::{self as queue, Backoff, DiscardReason, Discards, Input, Lazy, Queue};
use packhorse_store::{Loaded, Meta, Recovered, Ticket};
use paging::Paging;
use rates::Meter;
use relocation::Relocations;
use retired::Retired;
use schedule::{Schedule, Scheduled};
use staged::Staged;
use subscribers::Subscribers;
use temporary::ReservedIds;
use topics::{Source, Topics};
use waiting::Waiting;
use watch::Watch;

/// Maximum entries per dispatch call, so that links can send and renew credit between calls.
const DISPATCH_RUN: u32 = 64;

#[derive(Debug)]
struct QueueSlot {
    queue: Queue,
    scheduled: Scheduled,
    producers: Lazy<Producers>,
    waiting: Lazy<Waiting>,
    /// Set while producers without credit keep the queue above its limits.
    overflow: Option<Box<Overflow>>,
    watch: Lazy<Watch>,
    /// Set if the queue fans out.
    source: Option<Box<Source>>,
    auto_delete: Option<Box<AutoDelete>>,
    meter: Option<Box<Meter>>,
    /// Its share of the entries that [`Paging`] counts as used.
    resident: u32,
    footprint: Lazy<Footprint>,
}

pub(crate) struct QueueSet {
    slots: slab::Slab<QueueSlot>,
    by_id: Map<QueueId, usize>,
    schedule: Schedule,
    subscribers: Subscribers,
    relocations: Relocations,
    staged: Staged,
    topics: Topics,
    retired: Retired,
    reserved_ids: ReservedIds,
    discards: Discards,
    id_budget: IdBudget,
    notices: Notices,
    clock: ClockWatch,
    prefixes: Prefixes,
    /// Set if the store is paged.
    paging: Option<Paging>,
    memory: Memory,
    /// Memory of the messages that wait for capacity in all queues.
    waiting_bytes: u64,
    /// How long a relayed message waits for capacity.
    relay_timeout_us: u64,
    /// The overflow allowance of each queue.
    overflow_bytes: u64,
    /// Queues that lanes must look at.
    changed: Vec<QueueId>,
    /// Reused buffer for the effects of one queue.
    effects: Vec<queue::Effect>,
}

impl QueueSet {
    pub(crate) fn new(seed: Seed) -> QueueSet {
        QueueSet {
            slots: slab::Slab::new(),
            by_id: seed.map(),
            schedule: Schedule::default(),
            subscribers: Subscribers::new(seed),
            relocations: Relocations::default(),
            staged: Staged::default(),
            topics: Topics::default(),
            retired: Retired::default(),
            reserved_ids: ReservedIds::default(),
            discards: Discards::default(),
            id_budget: IdBudget::default(),
            notices: Notices::default(),
            clock: ClockWatch::default(),
            prefixes: Prefixes::default(),
            paging: None,
            memory: Memory::default(),
            waiting_bytes: 0,
            relay_timeout_us: Options::default().block_timeout_ms * 1000,
            overflow_bytes: Options::default().overflow_bytes,
            changed: Vec::new(),
            effects: Vec::new(),
        }
    }

    pub(crate) fn set_options(&mut self, options: &Options) {
        self.relay_timeout_us = options.block_timeout_ms.saturating_mul(1000);
        self.overflow_bytes = options.overflow_bytes;
    }

    #[inline]
    fn slot(&self, id: QueueId) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// Returns a queue of this shard, unless its deletion has begun.
    pub(crate) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.slot(id).map(|slot| &self.slots[slot].queue)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Queue> {
        self.slots.iter().map(|(_, slot)| &slot.queue)
    }

    /// Adds a new or recovered queue that may use the sequence numbers from `next` to `reserved`.
    pub(crate) fn insert(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        queue: QueueDefinition,
        next: Sequence,
        reserved: Sequence,
    ) {
        let policy = topology.initial_policy(&cx.config, &queue);
        let QueueDefinition { id, name, settings } = queue;
        let is_dead_letter_queue = id.kind() == QueueKind::Queue && topology.is_dead_letter_queue(&cx.config, &name);
        let mut queue = Queue::new(id, name, (*settings).clone(), next, reserved, is_dead_letter_queue);
        queue.set_policy(policy);
        queue.set_seed(*self.by_id.hasher());
        queue.remember_ids(cx.config.duplicate_ids);
        let slot = self.slots.insert(QueueSlot {
            queue,
            scheduled: Scheduled::default(),
            producers: Lazy::default(),
            waiting: Lazy::default(),
            overflow: None,
            watch: Lazy::default(),
            source: None,
            auto_delete: None,
            meter: None,
            resident: 0,
            footprint: Lazy::default(),
        });
        self.by_id.insert(id, slot);
        if id.kind() == QueueKind::Topic {
            self.add_topic(cx, slot);
        } else if id.has_virtual_topic() {
            self.bind_virtual(cx, slot);
        }
        if self.slots[slot].queue.policy().auto_delete {
            self.schedule.wake(slot, &mut self.slots[slot].scheduled);
        }
        self.changed.push(id);
    }

    /// Adds a new queue of this shard, and tells all shards. Unless it is transient, its record must be durable.
    pub(crate) fn create(&mut self, cx: &mut Context, topology: &mut Topology, queue: QueueDefinition) {
        let reserved = if queue.id.is_transient() { Sequence::MAX } else { FIRST_RESERVE };
        self.insert(cx, topology, queue.clone(), 1, reserved);
        topology.announce(cx, &queue);
    }

    /// Restores recovered content to its queue.
    pub(crate) fn recover(&mut self, cx: &mut Context, recovered: Recovered) {
        match recovered {
            Recovered::Entry(entry) => self.apply_to(cx, entry.key.queue, Input::Recovered(entry)),
            Recovered::Page(page) => {
                self.change(cx, page.queue, |queue, turn, _| queue.recover_page(*page, turn));
            }
            Recovered::Producer(producer) => self.apply_to(cx, producer.queue, Input::RecoveredProducer(producer)),
            Recovered::DuplicateId { queue, id, at_ms } => {
                self.id_budget.track(queue);
                self.apply_to(cx, queue, Input::RecoveredId(id, at_ms));
            }
            Recovered::BranchOp(op) => self.recover_branch_op(cx, op),
            Recovered::Origins { queue, run } => drop(self.lend(cx, queue, |queue, _, _| queue.recover_origins(run))),
            other => unreachable!("not the content of a queue: {other:?}"),
        }
    }

    /// Deletes a queue at once, because nothing may follow its last record. The name is free when that is durable.
    /// Its messages are discarded for `reason`.
    pub(crate) fn delete(&mut self, cx: &mut Context, id: QueueId, reason: DiscardReason) {
        self.delete_explained(cx, id, reason, reason.description());
    }

    /// As [`QueueSet::delete`], with a more specific explanation for the log.
    fn delete_explained(&mut self, cx: &mut Context, id: QueueId, reason: DiscardReason, why: &str) {
        self.set_paused(cx, id, false);
        let Some(slot) = self.by_id.remove(&id) else { return };
        self.report_deletion(cx, slot, reason, why);
        if id.belongs_to_topics() {
            self.remove_from_topics(cx, slot);
        }
        self.end_overflow(cx, slot);
        self.apply(cx, slot, Input::Delete);
        self.end_paging(cx, slot);
        cx.outbox.post(Body::Admin(AdminMail::QueueDeleted(id, self.slots[slot].queue.purges().collect())));
        self.retired.add(&self.slots[slot].queue);
        let QueueSlot { scheduled, mut waiting, mut footprint, .. } = self.slots.remove(slot);
        self.memory.remove(cx, &mut footprint);
        self.schedule.remove(slot, &scheduled);
        self.changed.push(id);
        self.reject_deleted(cx, id, std::mem::take(&mut *waiting));
        self.subscribers.remove_queue(cx, slot, id);
        self.relocations.remove_queue(cx, id);
        self.staged.remove_queue(cx, id);
        if id.is_transient() {
            cx.outbox.send_to_all(|| Body::Topology(TopologyMail::Deleted(id)));
        } else {
            cx.when_durable(Due::mail(cx.shard(), Body::Topology(TopologyMail::Deleted(id))));
        }
    }

    /// Restores a redelivery delay, if its queue is on this shard.
    pub(crate) fn recover_backoff(&mut self, cx: &mut Context, meta: &Meta) {
        if let Some(backoff) = Backoff::decode(meta) {
            self.change(cx, backoff.entry.queue, |queue, turn, _| queue.recover_backoff(backoff, turn));
        }
    }

    /// Begins a purge, which ends with [`AdminMail::Purged`].
    pub(crate) fn purge(&mut self, cx: &mut Context, id: QueueId, command: u64) {
        self.apply_to(cx, id, Input::Purge { token: command });
    }

    pub(crate) fn on_mail(&mut self, cx: &mut Context, topology: &mut Topology, mail: QueuesMail) {
        match mail {
            QueuesMail::Request { queue, request } => self.request(cx, queue, request),
            QueuesMail::Topics(mail) => self.on_topics_mail(cx, topology, mail),
            QueuesMail::Create(queue) => self.create(cx, topology, queue),
            QueuesMail::CreateTemporary { name, alias, creator, user } => {
                self.create_temporary(cx, topology, name, alias, creator, user.as_ref())
            }
            QueuesMail::DeleteTemporary(name) => {
                if let Some(id) = topology.temporary(&name) {
                    self.delete_temporary(cx, id, "the link that created the temporary destination has closed");
                }
            }
            QueuesMail::DeadLetterRole { queue, is_dead_letter_queue } => {
                let Some(slot) = self.slot(queue) else { return };
                self.slots[slot].queue.set_dead_letters(is_dead_letter_queue);
                self.schedule.wake(slot, &mut self.slots[slot].scheduled);
            }
            QueuesMail::PolicyChanged(id) => {
                if let Some(policy) = topology.policy(id) {
                    self.change(cx, id, |queue, _, _| queue.set_policy(policy.clone()));
                }
            }
            QueuesMail::NoProducers(id) => self.delete_if_unused(cx, id),
            QueuesMail::ConnectionClosed(connection) => self.release_connection(cx, connection),
            QueuesMail::PrefixRead(key, start) => self.on_prefix_read(cx, key, start),
            QueuesMail::Route(from) => self.route_relocation(cx, topology, from),
            QueuesMail::Reserve { from, to, entry } => self.reserve(cx, from, to, entry),
            QueuesMail::Reserved { from, to, level } => self.write_relocation(cx, from, to, level),
            QueuesMail::NotReserved(from) => self.postpone_relocation(cx, from),
            QueuesMail::Release { to, level, arrived: true } => {
                self.apply_to(cx, to.queue, Input::Arrived { level, sequence: to.sequence });
            }
            QueuesMail::Release { to, level, arrived: false } => {
                self.apply_to(cx, to.queue, Input::Abandon { level, sequence: to.sequence });
            }
        }
    }

    /// Serves a request for a queue of any shard.
    pub(crate) fn request(&mut self, cx: &mut Context, id: QueueId, request: Request) {
        if !cx.owns(id) {
            return forward(cx, id, request);
        }
        match request {
            Request::Publish(message) => self.publish(cx, id, message),
            Request::OpenProducer { from, numbering } => self.open_numbered_producer(cx, id, from, numbering),
            Request::Capacity { from, mean_bytes, bridges } => {
                self.request_capacity(cx, id, from, Claim { mean_bytes, bridges })
            }
            Request::OpenRelay { from } => self.open_relay(id, from),
            Request::CloseProducer { from } => self.close_producer(cx, id, from),
            Request::WithholdCommit(answer) => self.withhold_commit(cx, id, answer),
            Request::PauseIfExhausted(link) => self.pause_if_exhausted(cx, id, link),
            Request::Subscribe { from, subscription, options } => self.subscribe(cx, id, from, subscription, *options),
            Request::Credit { consumer, limit, further, drain } => self.set_credit(cx, consumer, limit, further, drain),
            Request::Halt { consumer, answer_to } => self.halt(cx, consumer, answer_to),
            Request::Settle { key, outcome, receipt } => self.settle(cx, id, key, outcome, receipt),
            Request::Retain { consumer } => self.apply_to(cx, id, Input::Retain { consumer }),
            Request::Redelivered { key } => self.apply_to(cx, id, Input::Redelivered { key }),
            Request::Expire { key } => self.apply_to(cx, id, Input::Expire { key }),
            Request::Unreadable { key } => self.apply_to(cx, id, Input::Unreadable { key }),
            Request::Unsubscribe { consumer, reason } => self.unsubscribe(cx, consumer, reason),
            Request::StageSettle { txn, key, outcome } => self.stage_settle(cx, id, txn, key, outcome),
            Request::StageAccept { txn, keys } => self.stage_accept(cx, id, txn, &keys),
            Request::Gather { txn, operations, purpose } => self.gather(cx, id, txn, operations, purpose),
            Request::Apply { txn, operations, resolution } => self.resolve_part(cx, id, txn, operations, resolution),
            Request::DropRefused { txn, operations } => self.drop_refused(cx, id, txn, operations),
        }
    }

    /// Gives an input to a queue, unless the queue was deleted.
    fn apply_to(&mut self, cx: &mut Context, id: QueueId, input: Input<'_>) {
        if let Some(slot) = self.slot(id) {
            self.apply(cx, slot, input);
        }
    }

    /// Gives an input to a queue and runs its effects.
    #[inline]
    fn apply(&mut self, cx: &mut Context, slot: usize, input: Input<'_>) -> queue::Answer {
        let answer = self.handle(cx, slot, input);
        if !self.effects.is_empty() {
            self.run_effects(cx, slot);
        }
        answer
    }

    /// Gives an input to a queue and schedules the queue. The caller must run the effects.
    fn handle(&mut self, cx: &mut Context, slot: usize, input: Input<'_>) -> queue::Answer {
        let QueueSlot { queue, scheduled, .. } = &mut self.slots[slot];
        let answer = queue.handle(input, &mut cx.storage.turn(cx.now), &mut self.effects);
        self.schedule.await_durable(slot, scheduled, queue);
        self.schedule.wake(slot, scheduled);
        answer
    }

    fn run_effects(&mut self, cx: &mut Context, slot: usize) {
        let QueueSlot { ref queue, ref mut source, .. } = self.slots[slot];
        let mut overlay = None;
        for effect in self.effects.drain(..) {
            match effect {
                queue::Effect::Deliver(deliver) => self.subscribers.deliver(cx, queue, &deliver, overlay.take()),
                queue::Effect::Overlay(next) => overlay = Some(next),
                queue::Effect::Load(load) => cx.storage.load(load),
                queue::Effect::Relocate(relocation) => self.relocations.begin(cx, queue.id(), relocation),
                queue::Effect::Purged { token, count } => {
                    self.relocations.settle_removed(cx, queue);
                    cx.outbox.post(Body::Admin(AdminMail::Purged { id: token, messages: count }));
                }
                queue::Effect::Moved { token, .. } => cx.outbox.post(Body::Admin(AdminMail::Moved { id: token })),
                queue::Effect::Discard(file) => cx.storage.large().abort(file),
                queue::Effect::Ahead(ops) => self.staged.write_ahead(cx, ops),
                queue::Effect::Gathered(part) => self.staged.hand_over(cx, queue.id(), *part, source.as_deref_mut()),
                queue::Effect::Damaged { sequence, .. } => {
                    let text = format!(
                        "queue {}: entry {sequence} is damaged: its body failed its checksum or could not be read",
                        queue.name()
                    );
                    cx.outbox.log(Level::Error, None, text);
                    self.relocations.settle_removed(cx, queue);
                }
            }
        }
    }

    /// Dispatches each ready queue once.
    pub(crate) fn dispatch(&mut self, cx: &mut Context, topology: &Topology) {
        cx.storage.seal_volatile();
        for slot in self.schedule.take_ready() {
            let QueueSlot { queue, waiting, .. } = &mut self.slots[slot];
            if queue.on_full() == OnFull::DropOldest {
                waiting.check_dead_letter_queue(cx, topology, queue);
            }
            let (mut turn, mut contents) = ShardContents::new(cx, &mut self.prefixes, queue);
            let mut has_more = queue.dispatch_with(&mut contents, &mut turn, DISPATCH_RUN, &mut self.effects);
            self.prefixes.submit_reads(cx);
            self.run_effects(cx, slot);
            let is_ordinary = !self.slots[slot].queue.id().belongs_to_topics();
            let retry_us = if is_ordinary { None } else { self.serve_topics(cx, slot) };
            has_more |= self.serve_producers(cx, slot);
            if !is_ordinary {
                // A fan-out may have given bodies to queues that follow in this round.
                cx.storage.seal_volatile();
            }
            has_more |= self.page(cx, slot);
            if self.slots[slot].queue.has_discards() {
                self.report_discards(cx, slot);
            }
            let QueueSlot { queue, scheduled, producers, watch, auto_delete, meter, footprint, .. } =
                &mut self.slots[slot];
            Meter::update(meter, queue, cx.now.mono_us);
            self.memory.update(cx, slot, queue, footprint);
            if watch.is_watched {
                self.changed.push(queue.id());
            }
            let deadline = queue
                .next_deadline()
                .into_iter()
                .chain(producers.next_deadline())
                .chain(retry_us)
                .chain(AutoDelete::check(auto_delete, cx, queue))
                .min();
            self.schedule.dispatched(slot, scheduled, queue, has_more, deadline);
        }
        self.resize_window();
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.schedule.has_ready()
    }

    pub(crate) fn on_durable(&mut self, cx: &mut Context, up_to: Ticket) {
        for slot in self.schedule.take_awaiting() {
            let QueueSlot { queue, scheduled, .. } = &mut self.slots[slot];
            if self.schedule.is_durable(slot, scheduled, queue, up_to) {
                self.apply(cx, slot, Input::Durable { up_to });
            }
        }
    }

    pub(crate) fn on_loaded(&mut self, cx: &mut Context, loaded: &Loaded) {
        let buffer = cx.storage.on_loaded(loaded);
        self.claim_loaded(cx, loaded);
        self.apply_to(cx, loaded.load.queue, Input::Loaded { buffer, loaded });
    }

    /// Brings the body cache back within its budget.
    pub(crate) fn evict_bodies(&mut self, cx: &mut Context) {
        self.release_unclaimed_bodies(cx);
        cx.storage.evict(|level, key, buffer, batch| {
            let slot = self.slot(key.queue)?;
            let spilled = self.slots[slot].queue.spill(level, key.sequence, buffer)?;
            self.slots[slot].queue.register(batch);
            self.relocations.mark_spilled(key);
            if self.paging.is_some() {
                self.schedule.wake(slot, &mut self.slots[slot].scheduled);
            }
            Some(spilled)
        });
    }

    /// Returns when [`QueueSet::tick`] next has work, in monotonic microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let timer = self.schedule.next_deadline().map(|at_us| self.clock.limit(at_us));
        timer.into_iter().chain(self.notices.next_deadline()).chain(self.memory.next_deadline()).min()
    }

    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.topics.begin_turn();
        self.clock.check(cx, self.schedule.next_deadline().is_some());
        while let Some(slot) = self.schedule.pop_expired(cx.now.mono_us) {
            self.schedule.wake(slot, &mut self.slots[slot].scheduled);
        }
        self.notices.tick(cx);
        self.shrink_idle(cx);
    }

    /// Logs the counts that rate limiting has held back, before a shutdown.
    pub(crate) fn flush_log(&mut self, cx: &mut Context) {
        self.notices.flush(cx);
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 4] {
        [
            ("subscribers", self.subscribers.len() + self.topics.transient_len()),
            ("bytes that wait for capacity", self.waiting_bytes as usize),
            ("staged parts", self.staged.len()),
            (
                "producers of limited queues",
                self.slots.iter().map(|(_, slot)| slot.producers.len() + slot.waiting.relays.len()).sum(),
            ),
        ]
    }
}

/// Mails a request to the shard that owns `queue`.
fn forward(cx: &mut Context, queue: QueueId, request: Request) {
    cx.outbox.send(cx.outbox.owner(queue), Body::Queues(QueuesMail::Request { queue, request }));
}
