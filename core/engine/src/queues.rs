//! The queues of one shard: their table, the requests that they serve, and the effects that they
//! produce.
//!
//! What a queue does with its entries is up to `packhorse_queue`. A request for a queue of another
//! shard is forwarded by mail, so callers need not know where a queue lives.

mod auto_delete;
mod backpressure;
mod capacity;
mod clock;
mod contents;
mod copies;
mod deletions;
mod driver;
mod duplicates;
mod in_transit;
mod lapse_marks;
mod limits;
mod memory;
mod operator;
mod overflow;
mod paging;
mod preservation;
mod publish;
mod rates;
mod recovery;
mod refusals;
mod relocation;
mod remote_homes;
mod reserved_ids;
mod retention;
mod retired;
mod seals;
mod slots;
mod spans;
mod staged;
mod subscribers;
mod temporary;
mod terminating;
mod topics;
mod tracer;
mod unchecked_ids;
mod waiting;
mod watch;

pub use in_transit::{InTransit, TransitRecord};
pub use preservation::{Preservation, PreservationStep};
pub use relocation::Move;
pub use remote_homes::RemoteHomes;
pub use reserved_ids::connection_id_of;
pub use retention::{Retention, can_lend_together, check_retention_formats};
pub use seals::arrivals;
pub use topics::Subscriptions;
pub use watch::{Demand, POLL_WAIT_MS, capacity_for_peers, needs_home};

use crate::command::{Alarm, Blocked, Command, Rates, Spans};
use crate::context::Context;
use crate::delivery_marker::DeliveryMarker;
use crate::error::{Error, ErrorKind};
use crate::io::Level;
use crate::mail::{
    AdminMail, Body, DefinitionsMail, LinkRef, Message, NewTemporary, QueueDefinition, QueuesMail,
    REGISTRY, Receipt, ReplayMail, Request, TopologyMail,
};
use crate::options::Options;
use crate::publish::{Reservations, Rounds};
use crate::retained::{ListReport, Remover};
use crate::topology::{FIRST_RESERVE, Topology};
use auto_delete::AutoDelete;
use backpressure::Backpressure;
use clock::ClockWatch;
use copies::{CheckedTarget, Copier};
use deletions::PostponedDeletions;
use driver::{Action, Driver};
use duplicates::IdBudget;
use lapse_marks::LapseMarks;
use memory::Memory;
use operator::Operator;
use packhorse_model::{OnFull, Outcome, QueueId, QueueKind, Seed, Sequence, TxnId};
use packhorse_queue::{
    ConsumerId, Contents, DeliveryKey, DiscardReason, Effect, Input, Queue, Turn, Window,
};
use packhorse_store::{Loaded, LoadedEntries, Meta, Ticket};
use paging::Paging;
use publish::Publisher;
use rates::Meters;
use recovery::Recovery;
use retention::{Lists, Reply};
use retired::Retired;
use slots::Admission;
use subscribers::Consumers;
use temporary::Temporaries;
use terminating::{Evictions, EvictionsMut, Evictor};
use topics::{TopicView, Topics, TopicsMut};
use tracer::Tracer;
use unchecked_ids::UncheckedIds;
use watch::Watches;

/// Maximum entries per dispatch call, so that links can send and renew credit between calls.
const DISPATCH_RUN: u32 = 64;

/// Holds the owners of a shard's queue state, and calls them in order. Its methods are of five
/// kinds:
///
/// 1. **Views** lend one owner the others that it needs: [`QueueSet::publisher`],
///    [`QueueSet::consumers`], [`QueueSet::topics`], [`QueueSet::topics_mut`],
///    [`QueueSet::subscriptions`], [`QueueSet::operator`] and [`QueueSet::recovery`].
/// 2. **Queries** such as [`QueueSet::get`] and [`QueueSet::demand`] change nothing.
/// 3. **The life of a queue** ([`QueueSet::create`], [`QueueSet::insert`], [`QueueSet::delete`])
///    concerns all owners.
/// 4. **Inputs** ([`QueueSet::request`], [`QueueSet::on_mail`], the store's events) go to the owner
///    that they address.
/// 5. **The turn** calls [`QueueSet::tick`], then [`QueueSet::dispatch`] while
///    [`QueueSet::has_ready`], and then [`QueueSet::evict_bodies`] and
///    [`QueueSet::send_to_shards`]. The next turn is due at [`QueueSet::next_deadline`].
#[derive(Default)]
pub struct QueueSet {
    driver: Driver,
    backpressure: Backpressure,
    id_budget: IdBudget,
    unchecked_ids: UncheckedIds,
    reservations: Reservations,
    /// The buffer of a [`Copier`].
    checked_targets: Vec<CheckedTarget>,
    topics: Topics,
    watches: Watches,
    auto_delete: AutoDelete,
    deletions: PostponedDeletions,
    evictions: Evictions,
    lapse_marks: LapseMarks,
    /// The queues that belong to one connection of AMQP 0-9-1 or STOMP.
    exclusive: packhorse_model::SortedSet<QueueId>,
    temporaries: Temporaries,
    memory: Memory,
    meters: Meters,
    retired: Retired,
    lists: Lists,
    clock: ClockWatch,
    delivery_marker: DeliveryMarker,
    /// See [`Options::crashed_queue`].
    crashed_queue: Option<QueueId>,
}

impl QueueSet {
    /// Creates a set without queues.
    pub fn new(seed: Seed) -> QueueSet {
        let mut queues = QueueSet {
            driver: Driver::new(seed),
            ..QueueSet::default()
        };
        queues.set_options(&Options::default());
        queues
    }

    /// Applies the options for tracing, recovery and producers whose queue is full.
    pub fn set_options(&mut self, options: &Options) {
        self.crashed_queue = options.crashed_queue;
        self.driver.tracer = options.tracing.then(Tracer::default);
        self.backpressure
            .waiting
            .set_relay_timeout(options.block_timeout_ms);
        self.backpressure
            .overflows
            .set_allowance(options.overflow_bytes);
    }

    /// Sets the window of entries that a deep queue keeps in memory.
    pub fn configure_paging(&mut self, cx: &Context, window: Option<Window>) {
        self.driver.paging = Paging::configure(self.driver.paging.take(), cx, window);
    }

    /// Borrows what publishing needs.
    #[inline]
    pub fn publisher(&mut self) -> Publisher<'_> {
        let QueueSet {
            driver,
            id_budget,
            backpressure,
            topics,
            auto_delete,
            reservations,
            unchecked_ids,
            ..
        } = self;
        Publisher {
            driver,
            id_budget,
            backpressure,
            topics,
            auto_delete,
            reservations,
            unchecked_ids,
        }
    }

    /// Returns the view that publishes one message to several queues.
    #[inline]
    pub fn copier(&mut self) -> Copier<'_> {
        let publisher = Publisher {
            driver: &mut self.driver,
            id_budget: &mut self.id_budget,
            backpressure: &mut self.backpressure,
            topics: &mut self.topics,
            auto_delete: &mut self.auto_delete,
            reservations: &mut self.reservations,
            unchecked_ids: &mut self.unchecked_ids,
        };
        Copier {
            publisher,
            checked: &mut self.checked_targets,
        }
    }

    /// Returns the copies that this shard is sending to others.
    #[inline]
    pub fn rounds(&self) -> &Rounds {
        &self.driver.rounds
    }

    /// Borrows [`QueueSet::rounds`] mutably, to order other work relative to those copies.
    pub fn rounds_mut(&mut self) -> &mut Rounds {
        &mut self.driver.rounds
    }

    /// Returns the queues whose home is another node.
    #[inline]
    pub fn remote_homes(&self) -> &RemoteHomes {
        &self.driver.remote_homes
    }

    /// Borrows [`QueueSet::remote_homes`] mutably.
    #[inline]
    pub fn remote_homes_mut(&mut self) -> &mut RemoteHomes {
        &mut self.driver.remote_homes
    }

    /// Returns the messages of deleted queues that another node may have too.
    pub fn in_transit(&self) -> &InTransit {
        &self.driver.in_transit
    }

    /// Borrows [`QueueSet::in_transit`] mutably.
    pub fn in_transit_mut(&mut self) -> &mut InTransit {
        &mut self.driver.in_transit
    }

    /// Returns the marker that tells the crash handler which queue is delivering.
    #[inline]
    pub fn delivery_marker(&self) -> &DeliveryMarker {
        &self.delivery_marker
    }

    /// Takes the spans that await export. Returns `None` without tracing.
    pub fn take_spans(&mut self, wall_ms: i64) -> Option<Spans> {
        Some(self.driver.tracer.as_mut()?.take(wall_ms))
    }

    /// Borrows what serving consumers needs.
    #[inline]
    pub fn consumers<'a>(&'a mut self, cx: &'a mut Context) -> Consumers<'a> {
        Consumers {
            cx,
            driver: &mut self.driver,
            watches: &mut self.watches,
            topics: &mut self.topics,
        }
    }

    /// Borrows the topics for reading.
    pub fn topics(&self) -> TopicView<'_> {
        TopicView {
            topics: &self.topics,
            driver: &self.driver,
        }
    }

    /// Borrows the topics for changing.
    pub fn topics_mut(&mut self) -> TopicsMut<'_> {
        TopicsMut {
            topics: &mut self.topics,
            driver: &mut self.driver,
        }
    }

    /// Borrows what creating and ending subscriptions needs.
    pub fn subscriptions<'a>(
        &'a mut self,
        cx: &'a mut Context,
        topology: &'a mut Topology,
    ) -> Subscriptions<'a> {
        Subscriptions {
            queues: self,
            cx,
            topology,
        }
    }

    /// Borrows what an operator's changes to messages need.
    pub fn operator<'a>(&'a mut self, cx: &'a mut Context) -> Operator<'a> {
        Operator {
            driver: &mut self.driver,
            cx,
        }
    }

    /// Borrows the retained messages.
    pub fn retention<'a>(&'a mut self, cx: &'a mut Context) -> Retention<'a> {
        Retention {
            lists: &mut self.lists,
            driver: &mut self.driver,
            cx,
        }
    }

    /// Borrows what restoring the contents of queues needs.
    pub fn recovery(&mut self) -> Recovery<'_> {
        Recovery {
            driver: &mut self.driver,
            memory: &mut self.memory,
            id_budget: &mut self.id_budget,
            temporaries: &mut self.temporaries,
            crashed_queue: self.crashed_queue,
        }
    }

    /// Borrows what removing the queues that the cluster has deleted needs.
    pub fn evictor<'a>(&'a mut self, cx: &'a mut Context, topology: &'a Topology) -> Evictor<'a> {
        Evictor {
            queues: self,
            cx,
            topology,
        }
    }

    fn evictions_mut(&mut self) -> EvictionsMut<'_> {
        EvictionsMut {
            evictions: &mut self.evictions,
            driver: &mut self.driver,
        }
    }

    fn record_in_transit(&mut self, cx: &mut Context, slot: usize, first_letter: Sequence) {
        let Driver {
            in_transit, slots, ..
        } = &mut self.driver;
        in_transit.record(&mut cx.storage, &slots[slot], first_letter);
    }

    fn driver(&self) -> &Driver {
        &self.driver
    }

    /// Restores where the messages begin that a queue accepted while the node was not current.
    pub fn recover_lapse_mark(&mut self, cx: &Context, meta: &Meta) {
        self.lapse_marks.recover(cx, &mut self.driver.slots, meta);
    }

    /// Resumes the removal of a queue that the cluster has deleted.
    pub fn recover_terminating(&mut self, cx: &mut Context, topology: &mut Topology, meta: &Meta) {
        terminating::recover(self, cx, topology, meta);
    }

    /// Returns a queue of this shard, unless its deletion has begun.
    pub fn get(&self, id: QueueId) -> Option<&Queue> {
        let slot = self.driver.slots.find_live(id)?;
        Some(&self.driver.slots[slot])
    }

    /// As [`QueueSet::get`], but also finds a deleted queue that still has prepared work.
    pub fn get_even_if_terminating(&self, id: QueueId) -> Option<&Queue> {
        self.driver.slots.get(id)
    }

    /// Returns this shard's queues, except the deleted ones.
    pub fn iter(&self) -> impl Iterator<Item = &Queue> {
        let slots = &self.driver.slots;
        let live = slots
            .iter()
            .filter(|(slot, _)| slots.admission(*slot) != Admission::Terminating);
        live.map(|(_, queue)| queue)
    }

    /// Returns the deleted queues that still have prepared work or future dead letters.
    pub fn terminating(&self) -> impl Iterator<Item = &Queue> {
        self.evictions
            .terminating()
            .filter_map(|id| self.driver.slots.get(id))
    }

    /// Returns the link of a consumer.
    pub fn link_of(&self, consumer: ConsumerId) -> Option<LinkRef> {
        self.driver.subscribers.link_of(consumer)
    }

    /// Returns whether only the connection that has declared a queue may take its messages.
    pub fn is_exclusive(&self, id: QueueId) -> bool {
        self.exclusive.contains(&id)
    }

    /// Returns whether a queue continues after this node's shutdown. One that ends with a connection
    /// of this node does not.
    pub fn outlives_node(&self, cx: &Context, topology: &Topology, id: QueueId) -> bool {
        let has_owner_elsewhere = || {
            let declared = topology.exchanges().queues();
            let owner = self
                .get(id)
                .and_then(|queue| declared.get(queue.name().as_str())?.owner);
            owner.is_some_and(|(node, _)| node != cx.storage.broker_id())
        };
        !id.is_transient() && (!self.is_exclusive(id) || has_owner_elsewhere())
    }

    /// Returns whether a queue takes no message until the cluster has decided on its deletion.
    #[inline]
    pub fn is_sealed(&self, id: QueueId) -> bool {
        self.driver.seals.keeps_empty(id)
    }

    /// Ends the consumers of a provisional queue whose name turns out to be exclusive to a
    /// connection on another node.
    pub fn make_exclusive(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(slot) = self.driver.slots.find_live(id)
            && self.exclusive.insert(id)
        {
            let text = "another connection has declared the queue as exclusive";
            self.consumers(cx)
                .evict_all(slot, &Error::new(ErrorKind::Locked, text));
        }
    }

    /// Returns whether any queue of this shard has a consumer.
    pub fn has_consumers(&self) -> bool {
        !self.driver.subscribers.is_empty()
    }

    /// Returns whether an unflushed transaction record may name this queue. A deletion must not
    /// precede that record.
    pub fn has_record_in_flight(&self, id: QueueId) -> bool {
        self.driver.staged.has_record_in_flight(id)
    }

    /// Describes what this shard retains, also of deleted queues.
    pub fn retained_lists(&self, cx: &Context) -> Vec<ListReport> {
        self.lists
            .ids()
            .filter_map(|id| self.retained_list(cx, id))
            .collect()
    }

    /// Describes a queue's retained messages, if it has any or has retention.
    pub fn retained_list(&self, cx: &Context, id: QueueId) -> Option<ListReport> {
        self.lists.report(cx, &self.driver.slots, id)
    }

    /// Returns the statistics of deleted queues.
    pub fn retired(&self) -> &Retired {
        &self.retired
    }

    /// Returns the recent enqueue and acknowledgement rates of a queue, or `None` unless its
    /// consumers are working steadily on a backlog.
    pub fn rates(&self, queue: &Queue, now_us: u64) -> Option<Rates> {
        self.meters
            .rates(self.driver.slots.find(queue.id())?, queue, now_us)
    }

    /// Estimates the memory that the queues use outside the body cache.
    pub fn memory_bytes(&self) -> u64 {
        self.memory
            .estimate(self.driver.slots.iter().len(), self.id_budget.estimate())
            + self.backpressure.waiting.bytes()
            + self.lists.memory_bytes()
    }

    /// Lists the queues and topics of this shard that have blocked producers.
    pub fn blocked(&self) -> impl Iterator<Item = Blocked> {
        self.backpressure.blocked(&self.driver.slots)
    }

    /// Counts the producers that are blocked because a queue is full. For a subscription, this
    /// includes the blocked producers of each topic whose limits it fills.
    pub fn count_blocked(&self, id: QueueId) -> u64 {
        let Some(slot) = self.driver.slots.find(id) else {
            return 0;
        };

        let slots = &self.driver.slots;
        let mut blocked = self.backpressure.blocked_links(slot).len() as u64;
        for source in self.topics.sources_feeding(id) {
            if slots[source].is_filled_by(slots[slot].occupancy()) {
                blocked += self.backpressure.blocked_links(source).len() as u64;
            }
        }
        blocked + self.topics.count_blocked_elsewhere(id)
    }

    /// Returns the alarms about queues that overflow.
    pub fn overflow_alarms(&self) -> impl Iterator<Item = Alarm> {
        self.backpressure.overflows.alarms(&self.driver.slots)
    }

    /// Returns what a queue's consumers ask for, if the queue is on this shard.
    pub fn demand(&self, id: QueueId) -> Option<Demand> {
        let slot = self.driver.slots.find_live(id)?;
        Some(self.watches.demand(slot, &self.driver.slots[slot]))
    }

    /// Sets whether a queue is reported to the lanes (the transfers to other brokers) after each
    /// dispatch, and whether its consumers' drain requests wait for messages from other brokers.
    pub fn watch(&mut self, id: QueueId, is_watched: bool, holds_drains: bool) {
        if let Some(slot) = self.driver.slots.find_live(id) {
            self.watches.set(slot, is_watched, holds_drains);
        }
    }

    /// Takes the queues that were created, deleted, or dispatched while watched.
    pub fn take_changed(&mut self) -> std::vec::Drain<'_, QueueId> {
        self.watches.take_changed()
    }

    /// Runs `act` on a queue without scheduling a dispatch. Use [`QueueSet::change`] if consumers
    /// or producers could notice the result.
    pub fn lend<R>(&mut self, cx: &mut Context, id: QueueId, act: impl Action<R>) -> Option<R> {
        let slot = self.driver.slots.find_live(id)?;
        Some(self.driver.lend(cx, slot, act))
    }

    /// Runs `act` on a queue, and schedules its dispatch.
    pub fn change<R>(&mut self, cx: &mut Context, id: QueueId, act: impl Action<R>) -> Option<R> {
        let slot = self.driver.slots.find_live(id)?;
        self.driver.slots.wake(slot);
        Some(self.driver.lend(cx, slot, act))
    }

    /// As [`QueueSet::lend`], but `act` can also read the fields of messages, for example to
    /// evaluate the selectors of another broker's consumers.
    pub fn lend_with_contents<R>(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        act: impl FnOnce(&mut Queue, &mut dyn Contents, &mut Turn<'_>, &mut Vec<Effect>) -> R,
    ) -> Option<R> {
        let slot = self.driver.slots.find_live(id)?;
        Some(self.driver.lend_with_contents(cx, slot, act))
    }

    /// Keeps entries in memory until [`QueueSet::unpin`]. Returns `false` if some must be paged in
    /// first. The command that `retry` returns then runs once they are loaded.
    pub fn pin(
        &mut self,
        cx: &mut Context,
        command: u64,
        id: QueueId,
        sequences: impl IntoIterator<Item = Sequence>,
        retry: impl FnOnce() -> Command,
    ) -> bool {
        let (Some(slot), Some(paging)) = (self.driver.slots.find(id), &mut self.driver.paging)
        else {
            return true;
        };
        paging.pin(cx, command, &mut self.driver.slots[slot], sequences, retry)
    }

    /// Lets the entries that a command has pinned leave memory.
    pub fn unpin(&mut self, cx: &mut Context, command: u64) {
        if let Some(paging) = &mut self.driver.paging
            && let Some(id) = paging.unpin(command)
        {
            self.driver
                .change(cx, id, |queue, _, _| queue.unpin(command));
        }
    }

    /// Adds a new or recovered queue that may use the sequence numbers from `next` to `reserved`.
    pub fn insert(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        queue: QueueDefinition,
        next: Sequence,
        reserved: Sequence,
    ) {
        let policy = topology.initial_policy(&cx.config, &queue);
        let QueueDefinition { id, name, settings } = queue;
        let is_dead_letter_queue =
            id.kind() == QueueKind::Queue && topology.is_dead_letter_queue(&cx.config, &name);
        let is_exclusive =
            topology.was_exclusive(id) || topology.exchanges().is_exclusive(name.as_str());
        if id.kind() == QueueKind::Queue && is_exclusive {
            self.exclusive.insert(id);
        }

        let mut queue = Queue::new(
            id,
            name,
            (*settings).clone(),
            next,
            reserved,
            is_dead_letter_queue,
        );
        queue.set_policy(topology.acting_policy(&cx.config, id, policy));
        queue.remember_ids(cx.config.duplicate_ids);
        self.lists.on_configured(cx, &queue);

        let slot = self.driver.slots.insert(queue);
        if id.kind() == QueueKind::Topic {
            self.topics_mut().add_topic(cx, slot);
        }
        if self.driver.slots[slot].policy().auto_delete {
            self.driver.slots.wake(slot);
        }
        self.watches.add_queue(id);
    }

    /// Adds a new queue of this shard, and tells all shards. Unless it is transient, its record
    /// must be durable.
    pub fn create(&mut self, cx: &mut Context, topology: &mut Topology, queue: QueueDefinition) {
        let reserved = if queue.id.is_transient() {
            Sequence::MAX
        } else {
            FIRST_RESERVE
        };
        self.insert(cx, topology, queue.clone(), 1, reserved);
        topology.announce(cx, &queue);
    }

    /// Deletes a queue, and discards its messages for `reason`.
    ///
    /// The queue leaves memory at once, because it must write nothing after its deletion record.
    /// Its name becomes free when that record is durable.
    pub fn delete(&mut self, cx: &mut Context, id: QueueId, reason: DiscardReason) {
        let deleter = self.deleter_of(id);
        self.delete_as(cx, id, reason, &deleter);
    }

    /// As [`QueueSet::delete`], for a deletion that was not announced.
    pub fn delete_as(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        reason: DiscardReason,
        deleter: &Remover,
    ) {
        self.delete_explained(cx, id, reason, reason.description(), deleter);
    }

    /// As [`QueueSet::delete`], with a more specific explanation for the log.
    fn delete_explained(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        reason: DiscardReason,
        why: &str,
        deleter: &Remover,
    ) {
        self.operator(cx).set_paused(id, false);
        let Some(slot) = self.driver.slots.begin_deletion(id) else {
            return;
        };

        cx.report_deletion(&mut self.driver.slots[slot], reason, why);
        if self.driver.slots.admission(slot) != Admission::Terminating {
            self.disconnect(cx, slot);
        }

        self.retention(cx).delete_queue(slot, reason, deleter);
        if let Some(paging) = &mut self.driver.paging {
            paging.remove_queue(cx, slot, id);
        }

        self.driver.slots.remove(slot);

        // The slot will be reused, so every owner must forget the queue.
        self.memory.remove_queue(cx, slot);
        self.meters.remove_queue(slot);
        self.auto_delete.remove_queue(slot);
        self.deletions.remove_queue(id);
        self.lapse_marks.remove_queue(cx, id);
        self.exclusive.remove(&id);
        self.unchecked_ids.remove_queue(&mut cx.storage, id);
        self.backpressure.capacity.remove_queue(slot);
        self.backpressure
            .waiting
            .remove_queue(cx, &mut self.driver, slot, id);
        if let Some(tracer) = &mut self.driver.tracer {
            tracer.remove_queue(id, cx.now.wall_ms);
        }
        self.driver.subscribers.remove_queue(cx, slot, id);
        self.driver.relocations.remove_queue(cx, id);
        self.driver.staged.remove_queue(cx, id);

        if id.is_transient() {
            cx.outbox
                .send_to_all(|| Body::Topology(TopologyMail::Deleted(id)));
        } else {
            cx.send_when_durable(cx.shard(), Body::Topology(TopologyMail::Deleted(id)));
        }
    }

    /// Separates a deleted queue from its topics, producers, lanes and commands.
    fn disconnect(&mut self, cx: &mut Context, slot: usize) {
        let id = self.driver.slots[slot].id();
        if id.belongs_to_topics() {
            self.topics_mut().remove_from_topics(cx, slot);
        }

        self.backpressure.overflows.end(cx, slot, id);
        self.backpressure.refusals.remove_queue(slot);
        self.watches.remove_queue(slot, id);

        let purges = self.driver.slots[slot].purges().collect();
        cx.outbox
            .post(Body::Admin(AdminMail::QueueDeleted(id, purges)));
        self.retired.add(&self.driver.slots[slot]);
    }

    /// Continues the automatic deletion of a queue, after no shard has found a producer for it.
    fn delete_if_unused(&mut self, cx: &mut Context, id: QueueId) {
        let Some(queue) = self.get(id) else {
            return;
        };
        if !self.is_idle(id) {
            return;
        }
        if cx.network.cluster.is_some() {
            // The queue may be in use on another node, so the registry decides.
            return cx.outbox.send(REGISTRY, DefinitionsMail::Idle(id).into());
        }

        cx.outbox.info(format!(
            "queue \"{}\" is unused and has auto_delete set",
            queue.name()
        ));
        self.delete(cx, id, DiscardReason::QueueDeleted);
    }

    /// Returns whether a queue is due for automatic deletion, provided that it has no producer.
    /// Queues do not know their producers, so the caller must check that.
    pub fn is_idle(&self, id: QueueId) -> bool {
        let Some(slot) = self.driver.slots.find(id) else {
            return false;
        };
        self.auto_delete.is_due(slot, &self.driver.slots[slot])
            && !self.is_referenced(&self.driver.slots[slot])
    }

    /// Returns whether a subscription or an unflushed transaction record names a queue or topic.
    pub fn is_referenced(&self, queue: &Queue) -> bool {
        let has_subscriptions = queue.id().kind() == QueueKind::Topic
            && self
                .topics()
                .exact_subscriptions(queue.name())
                .next()
                .is_some();
        has_subscriptions || self.has_record_in_flight(queue.id())
    }

    /// Creates a temporary destination, and tells the link that asked for it the result.
    fn create_temporary(&mut self, cx: &mut Context, topology: &mut Topology, new: NewTemporary) {
        if let Some(predecessor) = topology.temporary(&new.name) {
            self.complete_temporary_deletion(cx, predecessor);
        }

        let slots = &self.driver.slots;
        if let Some((queue, announcement)) = self.temporaries.define(cx, topology, slots, new) {
            self.create(cx, topology, queue);
            announcement.send(cx);
        }
    }

    /// Creates a temporary destination only if the connection id in its alias is already reserved
    /// for its user. For an id that an earlier connection of another user has.
    pub fn create_contested_temporary(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        new: NewTemporary,
    ) {
        match self.temporaries.check_contested(&new) {
            Ok(()) => self.create_temporary(cx, topology, new),
            Err(error) => self.temporaries.refuse(cx, new.creator, error),
        }
    }

    /// Reserves for `user` the connection id in the alias of a temporary destination on another
    /// node. Does nothing if the id is already reserved on this node.
    pub fn reserve_alias(
        &mut self,
        cx: &mut Context,
        alias: &str,
        user: Option<&std::sync::Arc<str>>,
    ) {
        self.temporaries.reserve_alias(cx, alias, user);
    }

    /// Returns the queues in which distinct messages may state the same duplicate id.
    pub fn unchecked_ids(&mut self) -> &mut UncheckedIds {
        &mut self.unchecked_ids
    }

    /// Names the operator whose deletion of a queue is decided, and will follow as an eviction or as
    /// the end of a subscription. Purges and moves in the meantime have their own removers.
    pub fn announce_deletion(&mut self, id: QueueId, deleter: Remover) {
        if self.driver.slots.find(id).is_some() {
            self.deletions.announce(id, deleter);
        }
    }

    /// Takes back an announced deletion and its undo record, because the queue stays.
    fn withdraw_deletion(&mut self, cx: &mut Context, id: QueueId) {
        if self.deletions.withdraw(id) {
            cx.outbox.post(ReplayMail::Kept(id).into());
        }
    }

    fn deleter_of(&self, id: QueueId) -> Remover {
        self.deletions.deleter_of(id)
    }

    /// Begins a purge, which ends with `CommandStep::Purged`.
    pub fn purge(&mut self, cx: &mut Context, id: QueueId, command: u64, remover: &Remover) {
        self.driver.change(cx, id, |queue, _, _| {
            queue.remove_as(remover).purge(command)
        });
    }

    /// Handles mail for the queues.
    pub fn on_mail(&mut self, cx: &mut Context, topology: &mut Topology, mail: QueuesMail) {
        match mail {
            QueuesMail::Request { queue, request } => self.request(cx, queue, request),
            QueuesMail::Topics(mail) => self.subscriptions(cx, topology).on_topics_mail(mail),
            QueuesMail::Target(mail) => self.subscriptions(cx, topology).on_target_mail(mail),
            QueuesMail::Round(mail) => self.copier().on_mail(cx, mail),

            QueuesMail::Create(queue) => self.create(cx, topology, queue),
            QueuesMail::CreateTemporary(new) => self.create_temporary(cx, topology, new),
            // This link did not create the destination, so it must not delete it.
            QueuesMail::DeleteTemporary(_, Some(creator))
                if self.temporaries.take_refusal(creator) => {}
            QueuesMail::DeleteTemporary(name, _) => {
                if let Some(id) = topology.temporary(&name) {
                    self.delete_temporary(
                        cx,
                        id,
                        "the link that created the temporary destination has closed",
                    );
                }
            }

            QueuesMail::DeadLetterRole {
                queue,
                is_dead_letter_queue,
            } => {
                let Some(slot) = self.driver.slots.find(queue) else {
                    return;
                };
                self.driver.slots[slot].set_dead_letters(is_dead_letter_queue);
                self.driver.slots.wake(slot);
            }
            QueuesMail::PolicyChanged(id) => {
                if let Some(policy) = topology.policy(id) {
                    let policy = topology.acting_policy(&cx.config, id, policy.clone());
                    self.driver
                        .change(cx, id, |queue, _, _| queue.set_policy(policy));
                }
                if let Some(queue) = self.driver.slots.get(id) {
                    self.lists.on_configured(cx, queue);
                }
            }
            QueuesMail::NoProducers(id) => self.delete_if_unused(cx, id),

            QueuesMail::ConnectionClosed(connection) => self
                .backpressure
                .overflows
                .release_connection(cx, &mut self.driver.slots, connection),
            QueuesMail::ProducerClosed(link) => {
                self.backpressure
                    .overflows
                    .release_producer(cx, &mut self.driver.slots, link)
            }

            QueuesMail::PrefixRead(key, start) => {
                if let Some(is_read) = self.driver.prefixes.on_read(cx, key, start) {
                    self.driver.change(cx, key.queue, |queue, turn, out| {
                        queue.on_prefix_loaded(key.sequence, is_read, turn, out)
                    });
                }
            }

            QueuesMail::RetainedFlushed(id) => self.lists.resume(cx, id, Reply::Proceed),
            QueuesMail::RetainedRead(id, bytes) => self.lists.resume(cx, id, Reply::File(bytes)),

            // The steps of an entry's relocation to another queue.
            QueuesMail::Route(from) => self.driver.route_relocation(cx, topology, from),
            QueuesMail::Reserve { from, to, entry } => {
                self.driver.reserve_position(cx, from, to, entry)
            }
            QueuesMail::Reserved { from, to, level } => {
                self.retention(cx).name_target(topology, from, to.queue);
                self.driver.write_relocation(cx, from, to, level)
            }
            QueuesMail::NotReserved(from) => self.driver.postpone_relocation(cx, from),
        }
    }

    /// Serves a request for a queue of any shard.
    pub fn request(&mut self, cx: &mut Context, id: QueueId, request: Request) {
        if !cx.owns(id) {
            return forward(cx, id, request);
        }

        match request {
            Request::Publish(message) => self.publish(cx, id, message),
            Request::ExpectUncheckedId => {
                if self.get(id).is_some() {
                    self.unchecked_ids.add_queue(&mut cx.storage, id);
                }
            }
            Request::OpenProducer { from, numbering } => self
                .publisher()
                .open_numbered_producer(cx, id, from, numbering),
            Request::Capacity(claim) => {
                self.backpressure
                    .request_capacity(cx, &mut self.driver.slots, id, claim)
            }
            Request::OpenRelay { from } => {
                if let Some(slot) = self.driver.slots.find(id) {
                    self.backpressure.waiting.open_relay(slot, from);
                }
            }
            Request::CloseProducer { from } => {
                self.backpressure
                    .close_producer(cx, &mut self.driver, id, from)
            }
            Request::WithholdCommit(answer) => self.backpressure.overflows.withhold(
                cx,
                &mut self.driver.slots,
                id,
                overflow::Withheld::Commit(answer),
            ),
            Request::AwaitCapacity(to) => self.backpressure.overflows.withhold(
                cx,
                &mut self.driver.slots,
                id,
                overflow::Withheld::Confirm(to.link, to.tag),
            ),
            Request::AwaitCredit(receipt) => {
                self.backpressure
                    .await_credit(cx, &mut self.driver.slots, id, receipt)
            }
            Request::PauseIfExhausted(link) => {
                if let Some(slot) = self.driver.slots.find(id) {
                    let queue = &self.driver.slots[slot];
                    self.backpressure
                        .overflows
                        .pause_if_exhausted(cx, slot, queue, link);
                }
            }
            Request::Subscribe {
                from,
                subscription,
                options,
            } => self
                .consumers(cx)
                .subscribe(id, from, subscription, *options),
            Request::Credit {
                consumer,
                limit,
                further,
                drain,
            } => self
                .consumers(cx)
                .set_credit(consumer, limit, further, drain),
            Request::SetRole(consumer, role) => self.consumers(cx).set_role(consumer, role),
            Request::Halt {
                consumer,
                answer_to,
            } => self.consumers(cx).halt(consumer, answer_to),
            Request::Settle {
                key,
                outcome,
                receipt,
            } => self.settle(cx, id, key, outcome, receipt),
            Request::Input(input) => self.driver.apply_to(cx, id, input),
            Request::Unsubscribe { consumer, reason } => {
                self.consumers(cx).unsubscribe(consumer, reason)
            }
            Request::StageSettle { txn, key, outcome } => {
                self.driver.stage_settle(cx, id, txn, key, outcome)
            }
            Request::StageAccept { txn, keys } => self.driver.stage_accept(cx, id, txn, &keys),
            Request::Gather {
                txn,
                operations,
                purpose,
            } => {
                let Some(slot) = self.driver.slots.find(id) else {
                    return staged::hand_over_deleted(cx, id, txn);
                };

                self.backpressure
                    .waiting
                    .remember_fillers(slot, &self.driver.slots[slot]);
                self.driver.gather(cx, slot, txn, operations, purpose);
            }
            Request::Apply {
                txn,
                operations,
                resolution,
            } => {
                if let Some(tracer) = &mut self.driver.tracer {
                    tracer.resolve(id, txn, resolution, cx.now.wall_ms);
                }

                let buffers = self.driver.staged.resolve(cx, id, txn, resolution);
                self.driver.apply_to(
                    cx,
                    id,
                    Input::Apply {
                        txn,
                        operations,
                        resolution,
                        buffers: &buffers,
                    },
                );
            }
            Request::DropRefused { txn, operations } => {
                self.driver.drop_refused(cx, id, txn, operations)
            }
        }
    }

    /// Publishes a message to a queue of any shard.
    pub fn publish(&mut self, cx: &mut Context, id: QueueId, mut message: Message<'_>) {
        message.head = message.head.for_queue(id);
        if !cx.owns(id) {
            return forward(cx, id, Request::Publish(message.into_owned()));
        }

        self.publisher().publish(cx, id, &mut message);
    }

    /// Settles a delivery from a queue of any shard. See [`Request::Settle`].
    pub fn settle(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        key: DeliveryKey,
        outcome: Outcome,
        receipt: Option<Receipt>,
    ) {
        if !cx.owns(id) {
            let request = Request::Settle {
                key,
                outcome,
                receipt,
            };
            return forward(cx, id, request);
        }

        self.consumers(cx).settle(id, key, outcome, receipt);
    }

    /// Stages the acknowledgement of several deliveries from a queue of any shard.
    pub fn stage_accept(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        txn: TxnId,
        keys: &[DeliveryKey],
    ) {
        self.driver.stage_accept(cx, id, txn, keys);
    }

    /// Dispatches each ready queue once.
    pub fn dispatch(&mut self, cx: &mut Context, topology: &Topology) {
        cx.storage.seal_volatile();

        let ready = self.driver.slots.take_ready();
        for &slot in &ready {
            self.dispatch_queue(cx, topology, slot);
        }
        self.driver.slots.recycle(ready);

        self.resume_temporary_deletions(cx);
        if !self.evictions.is_empty() {
            self.evictor(cx, topology).resume();
        }
        if self.lists.has_ready() {
            self.lists.run(cx, &self.driver.slots);
        }
        if let Some(paging) = &mut self.driver.paging {
            paging.resize_window(&mut self.driver.slots);
        }
    }

    /// Delivers a run of one queue's entries, serves its producers, and schedules its next
    /// dispatch.
    #[inline]
    fn dispatch_queue(&mut self, cx: &mut Context, topology: &Topology, slot: usize) {
        if cx.network.cluster.is_some() {
            self.watches
                .await_home(cx, &mut self.driver.slots[slot], &self.exclusive);
        }
        let queue = &self.driver.slots[slot];
        if queue.on_full() == OnFull::DropOldest {
            self.backpressure
                .waiting
                .check_dead_letter_queue(cx, topology, slot, queue);
        }

        self.delivery_marker.enter(queue.id());
        let mut has_more = self.driver.dispatch(cx, slot);
        self.delivery_marker.leave();

        let belongs_to_topics = self.driver.slots[slot].id().belongs_to_topics();
        let retry_us = if belongs_to_topics {
            self.topics_mut().serve_topics(cx, slot)
        } else {
            None
        };

        // Pass any freed capacity on to the producers.
        let queue = &self.driver.slots[slot];
        self.backpressure.overflows.serve(cx, slot, queue);
        self.backpressure.refusals.on_dispatched(slot, queue);
        if self.backpressure.wants_capacity(slot) {
            has_more |= self.publisher().serve_producers(cx, slot);
        }
        if belongs_to_topics {
            // The fan-out may have copied non-persistent bodies for subscriptions that are
            // dispatched next. Those bodies are readable only once their buffer is sealed.
            cx.storage.seal_volatile();
        }

        if cx.network.cluster.is_some() || topology.has_generations() {
            self.lapse_marks.update(cx, &mut self.driver.slots, slot);
        }

        let queue = &mut self.driver.slots[slot];
        if let Some(paging) = &mut self.driver.paging {
            has_more |= paging.page(cx, slot, queue, self.memory.is_crowded(cx));
        }

        if queue.has_discards() {
            cx.report_discards(queue);
        }
        if queue.retention().has_changes() {
            self.lists.collect(cx, queue);
        }
        self.meters.update(slot, queue, cx.now.mono_us);
        self.memory.update(cx, slot, queue);
        self.watches.on_dispatched(slot, queue.id());

        let auto_delete_us = self.auto_delete.check(cx, slot, queue);
        let deadline = queue
            .next_deadline()
            .into_iter()
            .chain(self.backpressure.capacity.next_deadline(slot))
            .chain(retry_us)
            .chain(auto_delete_us)
            .min();
        self.driver.slots.dispatched(slot, has_more, deadline);
    }

    /// Returns whether any queue waits to be dispatched.
    pub fn has_ready(&self) -> bool {
        self.driver.slots.has_ready()
    }

    /// Mails what this turn has collected for other shards: copies of messages, the answers to
    /// their copies, and occupancy reports. The caller must submit the batch next.
    pub fn send_to_shards(&mut self, cx: &mut Context) {
        if cx.network.cluster.is_some() {
            self.lapse_marks.end_turn(cx, &mut self.driver.slots);
        }

        if cx.config.shards > 1 {
            self.driver.rounds.send_offers(cx);
            self.reservations.send_votes(cx);

            let QueueSet {
                topics,
                driver,
                backpressure,
                ..
            } = self;
            let count_blocked = |slot| backpressure.blocked_links(slot).len() as u64;
            TopicsMut { topics, driver }.send_to_shards(cx, count_blocked);
        }
    }

    /// Returns whether [`QueueSet::send_to_shards`] has work.
    pub fn has_unsent(&self) -> bool {
        self.driver.rounds.has_draft()
            || self.reservations.has_unsent_votes()
            || self.topics.has_unsent()
    }

    /// Tells the waiting queues that all tickets through `up_to` are durable.
    pub fn on_durable(&mut self, cx: &mut Context, up_to: Ticket) {
        let awaiting = self.driver.slots.take_awaiting();
        for &slot in &awaiting {
            if self.driver.slots.is_durable(slot, up_to) {
                self.driver.apply(cx, slot, Input::Durable { up_to });
            }
        }
        self.driver.slots.recycle(awaiting);
    }

    /// Caches bodies that the store has loaded, and tells their queue.
    pub fn on_loaded(&mut self, cx: &mut Context, loaded: &Loaded) {
        let buffer = cx.storage.on_loaded(loaded);
        if let Some(slot) = self.driver.slots.find(loaded.load.queue) {
            self.memory.note_loaded_bytes(cx, slot, loaded);
            self.driver
                .apply(cx, slot, Input::Loaded { buffer, loaded });
        }
    }

    /// Continues a move that waited for a body from the store.
    pub fn on_loaded_for_promotion(&mut self, cx: &mut Context, loaded: &Loaded) {
        self.driver.on_loaded_for_promotion(cx, loaded);
    }

    /// Returns whether a dead letter on this shard may still have to request a position in its
    /// target queue.
    pub fn has_unoffered_letters(&self) -> bool {
        self.driver.has_unoffered_letters()
    }

    /// Gives a loaded page of entries to its queue.
    pub fn on_entries_loaded(&mut self, cx: &mut Context, loaded: LoadedEntries) {
        cx.storage.on_entries_loaded();

        let load = loaded.load;
        if retention::is_for_list(&load) {
            return self.lists.on_entries_loaded(cx, loaded);
        }

        let missing = self.driver.change(cx, load.queue, |queue, turn, _| {
            queue.on_page_loaded(loaded, turn)
        });

        if let (Some(missing @ 1..), Some(queue)) = (missing, self.driver.slots.get(load.queue)) {
            let text = format!(
                "queue \"{}\": the store is damaged: {missing} messages with sequence numbers up to {} are missing",
                queue.name(),
                load.last
            );
            cx.outbox.log(Level::Error, None, text);
        }
    }

    /// Brings the body cache back within its budget.
    pub fn evict_bodies(&mut self, cx: &mut Context) {
        // First free the buffers that the queues have mostly consumed. This writes nothing.
        cx.storage.release_unclaimed(|level, key, buffer, copy| {
            let Some(slot) = self.driver.slots.find(key.queue) else {
                return true;
            };
            self.driver.slots[slot].vacate(level, key.sequence, buffer, copy)
        });

        // If that is not enough, evict live bodies, and spill non-persistent ones to the store.
        cx.storage.evict(|level, key, buffer, batch| {
            let slot = self.driver.slots.find(key.queue)?;
            let spilled = self.driver.slots[slot].spill(level, key.sequence, buffer)?;

            self.driver.slots[slot].register(batch);
            self.driver.relocations.mark_spilled(key);
            if self.driver.paging.is_some() {
                self.driver.slots.wake(slot);
            }
            Some(spilled)
        });
    }

    /// Returns when [`QueueSet::tick`] next has work, in monotonic microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        let timer = self
            .driver
            .slots
            .next_deadline()
            .map(|at_us| self.clock.limit(at_us));
        timer
            .into_iter()
            .chain(self.memory.next_deadline())
            .chain(self.lists.next_deadline())
            .chain(self.driver.seals.next_deadline())
            .min()
    }

    /// Begins a turn: wakes the queues whose timers have expired, and frees idle memory.
    pub fn tick(&mut self, cx: &mut Context) {
        self.topics.begin_turn();
        self.clock
            .check(cx, self.driver.slots.next_deadline().is_some());

        self.driver.slots.wake_expired(cx.now.mono_us);
        self.lists.tick(cx);
        cx.tick_notices();

        let now_us = cx.now.mono_us;
        if self
            .driver
            .seals
            .next_deadline()
            .is_some_and(|at_us| at_us <= now_us)
        {
            self.publisher().expire_seals(cx, now_us);
        }

        self.memory
            .shrink_idle(&mut self.driver.slots, cx.now.mono_us, |slot| {
                self.backpressure.capacity.shrink(slot);
                self.backpressure.waiting.shrink(slot);
                self.meters.shrink(slot);
                self.watches.shrink(slot);
            });
    }

    /// Stops counting rollbacks as failed delivery attempts in all queues, because the broker is
    /// about to end all open transactions itself.
    pub fn excuse_rollbacks(&mut self) {
        for slot in self.driver.slots.occupied() {
            self.driver.slots[slot].excuse_rollbacks();
        }
    }

    /// Undoes [`QueueSet::excuse_rollbacks`].
    pub fn count_rollbacks(&mut self) {
        for slot in self.driver.slots.occupied() {
            self.driver.slots[slot].count_rollbacks();
        }
    }

    /// Makes each queue's next persistent delivery wait for a write to the store.
    pub fn require_new_marks(&mut self) {
        for slot in self.driver.slots.occupied() {
            self.driver.slots[slot].require_new_mark();
        }
    }

    /// Ends the dispatch marks of all queues and the work on retained messages, as the last step of
    /// a graceful shutdown.
    pub fn finish_shutdown(&mut self, cx: &mut Context) {
        self.lists.stop(cx, &self.driver.slots);
        for slot in self.driver.slots.occupied() {
            self.driver
                .lend(cx, slot, |queue, turn, _| queue.clear_marks(turn));
        }
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 5] {
        [
            (
                "rounds",
                self.driver.rounds.table_size() + self.reservations.table_size(),
            ),
            (
                "subscribers",
                self.driver.subscribers.len()
                    + self.topics.transient_len()
                    + self.temporaries.count_refusals(),
            ),
            (
                "bytes that wait for capacity",
                self.backpressure.waiting.bytes() as usize,
            ),
            ("staged parts", self.driver.staged.len()),
            (
                "producers of limited queues",
                self.backpressure.capacity.count_producers()
                    + self.backpressure.waiting.count_relays(),
            ),
        ]
    }
}

/// Mails a request to the shard that owns `queue`.
fn forward(cx: &mut Context, queue: QueueId, request: Request) {
    cx.outbox.send(
        cx.outbox.owner(queue),
        Body::Queues(QueuesMail::Request { queue, request }),
    );
}

/// Deletions that wait for dead letters.
impl QueueSet {
    /// Returns whether the deletion of a queue must wait. If so, call it again when
    /// [`QueueSet::awaits_dead_letters`] has become false.
    pub fn must_postpone_deletion(&mut self, id: QueueId) -> bool {
        self.deletions.must_postpone(&self.driver.slots, id)
    }

    /// Returns whether a postponed deletion still has to wait.
    pub fn awaits_dead_letters(&self, id: QueueId) -> bool {
        self.deletions.is_waiting(&self.driver.slots, id)
    }

    /// Deletes a queue once its dead letters have left, and logs `why` if it has other messages.
    pub fn delete_temporary(&mut self, cx: &mut Context, id: QueueId, why: &str) {
        if self.must_postpone_deletion(id) {
            self.deletions.add_temporary(id, why);
        } else {
            self.delete_explained(
                cx,
                id,
                DiscardReason::TemporaryEnded,
                why,
                &Remover::default(),
            );
        }
    }

    /// Carries out the postponed deletion of a temporary destination, either because its dead
    /// letters have left or because its name is needed again.
    fn complete_temporary_deletion(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(why) = self.deletions.take_temporary(id) {
            self.delete_explained(
                cx,
                id,
                DiscardReason::TemporaryEnded,
                &why,
                &Remover::default(),
            );
        }
    }

    #[inline]
    fn resume_temporary_deletions(&mut self, cx: &mut Context) {
        for id in self.deletions.finished_temporaries(&self.driver.slots) {
            self.complete_temporary_deletion(cx, id);
        }
    }
}
