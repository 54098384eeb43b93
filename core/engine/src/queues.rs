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
mod dispatcher;
mod driver;
mod duplicates;
mod id_holders;
mod in_transit;
mod lapse_marks;
mod lifecycle;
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
mod requests;
mod reserved_ids;
mod retention;
mod retired;
mod seals;
mod sent_back;
mod slots;
mod spans;
mod staged;
mod store_events;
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
pub use remote_homes::{ForwardedSend, HeldReply, RemoteHomes, refusing_limit};
pub use reserved_ids::connection_id_of;
pub use retention::{Retention, can_lend_together, check_retention_formats};
pub use seals::arrivals;
pub use topics::Subscriptions;
pub use watch::{Demand, POLL_WAIT_MS, capacity_for_peers, needs_home};

use crate::command::{Alarm, Blocked, Command, Rates, Spans};
use crate::context::Context;
use crate::delivery_marker::DeliveryMarker;
use crate::error::{Error, ErrorKind};
use crate::mail::{
    Body, DefinitionsMail, LinkRef, Message, QueuesMail, REGISTRY, Receipt, Request,
};
use crate::options::Options;
use crate::publish::{Reservations, Rounds};
use crate::retained::{ListReport, Remover};
use crate::topology::Topology;
use auto_delete::AutoDelete;
use backpressure::Backpressure;
use clock::ClockWatch;
use copies::{CheckedTarget, Copier};
use deletions::PostponedDeletions;
use dispatcher::Dispatcher;
use driver::{Action, Driver};
use duplicates::IdBudget;
use lapse_marks::LapseMarks;
use lifecycle::Lifecycle;
use memory::Memory;
use operator::Operator;
use packhorse_model::{Outcome, QueueId, QueueKind, Seed, Sequence, TxnId};
use packhorse_queue::{
    ConsumerId, Contents, DeliveryKey, DiscardReason, Effect, Queue, Turn, Window,
};
use packhorse_store::Meta;
use paging::Paging;
use publish::Publisher;
use rates::Meters;
use recovery::QueueRestorer;
use requests::Requests;
use retention::{Lists, Reply};
use retired::Retired;
use slots::Admission;
use store_events::StoreEvents;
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
/// 3. **The life of a queue** ([`QueueSet::lifecycle`]) concerns almost all owners.
/// 4. **Inputs** ([`QueueSet::request`], [`QueueSet::on_mail`], [`QueueSet::store_events`]) go to
///    the owner that they address.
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
    pub fn recovery(&mut self) -> QueueRestorer<'_> {
        QueueRestorer {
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

    /// Borrows what adding and deleting queues needs.
    #[inline]
    pub fn lifecycle(&mut self) -> Lifecycle<'_> {
        Lifecycle {
            driver: &mut self.driver,
            backpressure: &mut self.backpressure,
            topics: &mut self.topics,
            auto_delete: &mut self.auto_delete,
            unchecked_ids: &mut self.unchecked_ids,
            watches: &mut self.watches,
            exclusive: &mut self.exclusive,
            lapse_marks: &mut self.lapse_marks,
            memory: &mut self.memory,
            lists: &mut self.lists,
            meters: &mut self.meters,
            deletions: &mut self.deletions,
            retired: &mut self.retired,
            temporaries: &mut self.temporaries,
        }
    }

    /// Borrows what serving a request needs.
    #[inline]
    fn requests(&mut self) -> Requests<'_> {
        Requests {
            publisher: Publisher {
                driver: &mut self.driver,
                id_budget: &mut self.id_budget,
                backpressure: &mut self.backpressure,
                topics: &mut self.topics,
                auto_delete: &mut self.auto_delete,
                reservations: &mut self.reservations,
                unchecked_ids: &mut self.unchecked_ids,
            },
            watches: &mut self.watches,
        }
    }

    /// Borrows what dispatching a queue needs.
    #[inline]
    fn dispatcher(&mut self) -> Dispatcher<'_> {
        Dispatcher {
            publisher: Publisher {
                driver: &mut self.driver,
                id_budget: &mut self.id_budget,
                backpressure: &mut self.backpressure,
                topics: &mut self.topics,
                auto_delete: &mut self.auto_delete,
                reservations: &mut self.reservations,
                unchecked_ids: &mut self.unchecked_ids,
            },
            watches: &mut self.watches,
            lapse_marks: &mut self.lapse_marks,
            memory: &mut self.memory,
            lists: &mut self.lists,
            meters: &mut self.meters,
            delivery_marker: &self.delivery_marker,
        }
    }

    /// Borrows what the events of the store need.
    #[inline]
    pub fn store_events(&mut self) -> StoreEvents<'_> {
        StoreEvents {
            driver: &mut self.driver,
            memory: &mut self.memory,
            lists: &mut self.lists,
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
            if slots[source]
                .capacity()
                .is_filled_by(slots[slot].capacity().occupancy())
            {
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
                .change(cx, id, |queue, _, _| queue.indexed_mut().unpin(command));
        }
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
        self.lifecycle().delete(cx, id, DiscardReason::QueueDeleted);
    }

    /// Returns whether a postponed deletion still has to wait.
    pub fn awaits_dead_letters(&self, id: QueueId) -> bool {
        self.deletions.is_waiting(&self.driver.slots, id)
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

    /// Begins a purge of the sequence numbers `below` a limit. It ends with `CommandStep::Purged`.
    pub fn purge(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        command: u64,
        remover: &Remover,
        below: u64,
    ) {
        self.driver.change(cx, id, |queue, _, _| {
            queue.remove_as(remover).purge(command, below)
        });
    }

    /// Handles mail for the queues.
    pub fn on_mail(&mut self, cx: &mut Context, topology: &mut Topology, mail: QueuesMail) {
        match mail {
            QueuesMail::Request { queue, request } => self.request(cx, queue, request),
            QueuesMail::Topics(mail) => self.subscriptions(cx, topology).on_topics_mail(mail),
            QueuesMail::Target(mail) => self.subscriptions(cx, topology).on_target_mail(mail),
            QueuesMail::Round(mail) => self.copier().on_mail(cx, mail),
            QueuesMail::Ids(mail) => self.publisher().on_ids_mail(cx, *mail),

            QueuesMail::Create(queue) => self.lifecycle().create(cx, topology, queue),
            QueuesMail::CreateTemporary(new) => {
                self.lifecycle().create_temporary(cx, topology, new)
            }
            // This link did not create the destination, so it must not delete it.
            QueuesMail::DeleteTemporary(_, Some(creator))
                if self.temporaries.take_refusal(creator) => {}
            QueuesMail::DeleteTemporary(name, _) => {
                if let Some(id) = topology.temporary(&name) {
                    self.lifecycle().delete_temporary(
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
                        queue
                            .subscribers_mut()
                            .on_prefix_loaded(key.sequence, is_read, turn, out)
                    });
                    self.driver.on_prefix_read(cx, key, is_read);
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

        self.requests().serve(cx, id, request);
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
            self.dispatcher().dispatch_queue(cx, topology, slot);
        }
        self.driver.slots.recycle(ready);

        self.lifecycle().resume_temporary_deletions(cx);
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
        self.driver.pass_on_topic_replies(cx);
    }

    /// Returns whether [`QueueSet::send_to_shards`] has work.
    pub fn has_unsent(&self) -> bool {
        self.driver.remote_homes.has_new_topic_replies()
            || self.driver.rounds.has_draft()
            || self.reservations.has_unsent_votes()
            || self.topics.has_unsent()
    }

    /// Returns whether a dead letter on this shard may still have to request a position in its
    /// target queue.
    pub fn has_unoffered_letters(&self) -> bool {
        self.driver.has_unoffered_letters()
    }

    /// Brings the body cache back within its budget.
    pub fn evict_bodies(&mut self, cx: &mut Context) {
        // First free the buffers that the queues have mostly consumed. This writes nothing.
        cx.storage.release_unclaimed(|level, key, buffer, copy| {
            let Some(slot) = self.driver.slots.find(key.queue) else {
                return true;
            };
            self.driver.slots[slot]
                .eviction(buffer)
                .vacate(level, key.sequence, copy)
        });

        // If that is not enough, evict live bodies, and spill non-persistent ones to the store.
        cx.storage.evict(|level, key, buffer, batch| {
            let slot = self.driver.slots.find(key.queue)?;
            let spilled = self.driver.slots[slot]
                .eviction(buffer)
                .spill(level, key.sequence)?;

            self.driver.slots[slot].entries_mut().register(batch);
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
