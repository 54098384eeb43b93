//! The public interface of a queue. [`Queue`] holds the entries and the state of each feature, and
//! passes every call on to the part that implements it.

mod inputs;

use crate::activity::Activity;
use crate::backlog::BacklogView;
use crate::browse::Browsers;
use crate::consumers::ConsumerId;
use crate::context::Context;
use crate::counts::Stats;
use crate::discard::Discards;
use crate::dispatch_pass::DispatchPass;
use crate::duplicates::{DuplicateDetection, Duplicates, IdBounds};
use crate::entries::{Entries, Setting};
use crate::entry::{Event, State};
use crate::eviction::Eviction;
use crate::footprint::Lazy;
use crate::in_use::InUse;
use crate::indexed::IndexedEntries;
use crate::input::{Answer, DeliveryKey, Effect, Enqueue, Input, Turn};
use crate::inspect::EntryView;
use crate::intake::{self, Intake};
use crate::lanes::{
    Arrival, Arrivals, Arrived, Backlog, Departed, Departure, Departures, LaneCursor, Lanes,
    Reclaim, Resolved,
};
use crate::latency::Latency;
use crate::limits::{Limit, OpenWork, Overflow};
use crate::marks::Marks;
use crate::matching::{Contents, MatchingStats, NoContents};
use crate::operator::{Commands, MoveKind, Removals};
use crate::options::{ConsumerOptions, Passive};
use crate::overdue::Overdue;
use crate::paging::Window;
use crate::rejected;
use crate::relocate::{RelocationAnswers, Relocations};
use crate::retention::{Actor, Remover, RetentionMut, RetentionRef};
use crate::settle::{EarlierDeliveries, Settlement};
use crate::slot::Slot;
use crate::subscribers::{Subscribers, SubscribersRef};
use crate::suspects::Suspects;
use crate::timers::Backoff;
use crate::transactions::{PartItem, Parts, Transactions};
use crate::waits::{AwaitedTickets, Deadlines};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use packhorse_model::{
    BrokerId, Content, Head, LaneId, OnFull, Origin, Outcome, Overlay, Planted, Policy, QueueId,
    QueueName, QueueSettings, Reason, Resident, ReturnCause, Seed, Sequence, TxnId, planted,
};
use packhorse_store::{
    Batch, HandoverRun, LoadEntries, LoadedEntries, Meta, Op, OriginRun, RecoveredEntry,
    RecoveredLane, RecoveredPage, Ticket,
};

/// A queue: a state machine without I/O, owned by one shard.
///
/// # Layers
///
/// A queue keeps its entries in three layers. Each contains the next, and none knows the ones
/// before it.
///
/// | layer | holds |
/// |---|---|
/// | [`IndexedEntries`] | consumers, timers, matcher and pager, which follow each state change |
/// | [`Entries`] | lists, sequence numbers, histories, identity and settings |
/// | [`Capacity`](crate::Capacity) | counts and limits |
///
/// The queue itself adds the owners that act on the entries: marks, suspects, transactions,
/// duplicates, relocations, operators' commands, browsers and lanes. Each has private state, and
/// borrows only what it needs for one call.
///
/// # Kinds of methods
///
/// - **A. Settings and recovery**, such as [`set_policy`](Self::set_policy) and
///   [`recover_lane`](Self::recover_lane).
/// - **B. Inputs** say what has happened: [`handle`](Self::handle), the answers
///   [`on_page_loaded`](Self::on_page_loaded) and [`on_prefix_loaded`](Self::on_prefix_loaded),
///   calls for lanes such as [`arrive`](Self::arrive), and operators' commands such as
///   [`remove_as`](Self::remove_as).
/// - **C. Dispatch**: [`dispatch_with`](Self::dispatch_with) does the work that inputs have left,
///   within a budget, and gives entries to consumers.
/// - **D. Polling** tells what the queue needs next, such as
///   [`take_page_load`](Self::take_page_load) and [`awaits`](Self::awaits).
/// - **E. Memory**: [`spill`](Self::spill), [`vacate`](Self::vacate) and
///   [`shrink_to_fit`](Self::shrink_to_fit).
/// - **F. Queries**, such as [`stats`](Self::stats), change no entry and may be called at any time.
///
/// # Calling order
///
/// After a start, pass the entries ([`Input::Recovered`], [`Queue::recover_page`]), then the
/// branches in doubt and the lanes, and last the back-offs. Then, in each turn that concerns the
/// queue:
///
/// 1. Pass the inputs (B).
/// 2. Dispatch (C). Do so again in the next turn if it returns true, and at
///    [`next_deadline`](Self::next_deadline).
/// 3. Run the [`Effect`]s of both steps.
/// 4. With a paged store, call [`page_out`](Self::page_out) and
///    [`take_page_load`](Self::take_page_load).
/// 5. If the queue [`waits`](Self::waits), pass [`Input::Durable`] once the ticket that it
///    [`awaits`](Self::awaits) is durable.
#[derive(Debug)]
pub struct Queue {
    entries: IndexedEntries,
    marks: Marks,
    suspects: Lazy<Suspects>,
    transactions: Lazy<Transactions>,
    duplicates: Lazy<Duplicates>,
    relocations: Lazy<Relocations>,
    commands: Lazy<Commands>,
    browsers: Lazy<Browsers>,
    lanes: Lazy<Lanes>,
    /// An operator has paused delivery.
    paused: bool,
    /// Caches [`Activity::has_pending_work`], so that a plain dispatch tests one flag.
    has_pending_work: bool,
}

const _: () = assert!(size_of::<Queue>() <= 312, "an empty queue must stay small");

impl<'a> From<&'a mut Queue> for crate::KnownIds<'a> {
    fn from(queue: &'a mut Queue) -> Self {
        Self {
            queue: queue.entries.id(),
            duplicates: &mut queue.duplicates,
        }
    }
}

impl Queue {
    // Creation and settings.

    /// Returns an empty queue. The sequence numbers from `next` up to `reserved` must be durably
    /// reserved for it. With `dead_letters`, delivery limits do not apply and nothing moves on to
    /// another dead-letter queue.
    pub fn new(
        id: QueueId,
        name: QueueName,
        settings: QueueSettings,
        next: Sequence,
        reserved: Sequence,
        dead_letters: bool,
    ) -> Queue {
        let mut queue = Queue {
            entries: IndexedEntries::new(Entries::new(id, name, settings, next, reserved)),
            paused: false,
            marks: Marks::default(),
            suspects: Lazy::default(),
            transactions: Lazy::default(),
            duplicates: Lazy::default(),
            commands: Lazy::default(),
            relocations: Lazy::default(),
            browsers: Lazy::default(),
            lanes: Lazy::default(),
            has_pending_work: false,
        };
        queue.configure(Setting::DeadLetters(dead_letters));
        queue
    }

    /// Returns the queue's id.
    #[inline]
    pub fn id(&self) -> QueueId {
        self.entries.id()
    }

    /// Returns the queue's name.
    #[inline]
    pub fn name(&self) -> &QueueName {
        self.entries.base.name()
    }

    /// Returns the queue's own settings.
    #[inline]
    pub fn settings(&self) -> &QueueSettings {
        self.entries.base.settings()
    }

    /// Returns the settings in force.
    #[inline]
    pub fn policy(&self) -> &Policy {
        self.entries.base.policy()
    }

    /// Returns whether this is a dead-letter queue.
    #[inline]
    pub fn dead_letters(&self) -> bool {
        self.entries.base.dead_letters()
    }

    /// Replaces the settings in force, without writing a record. The delay and time to live of
    /// queued messages do not change.
    pub fn set_policy(&mut self, policy: Arc<Policy>) {
        self.configure(Setting::Policy(policy));
    }

    /// Sets whether this is a dead-letter queue.
    pub fn set_dead_letters(&mut self, dead_letters: bool) {
        self.configure(Setting::DeadLetters(dead_letters));
    }

    /// Sets whether the queue passes its messages on to subscriptions. If so, it leaves delays,
    /// expiry and overflow to them.
    pub fn set_fans_out(&mut self, fans_out: bool) {
        self.configure(Setting::FansOut(fans_out));
    }

    /// Pauses or resumes delivery. The caller stores the setting.
    pub fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// Keeps the present entries from expiring or becoming due, for the rest of this run. The queue
    /// must have no consumers.
    pub fn stop_timers(&mut self) {
        self.entries.stop_timers();
    }

    /// Delivers no further persistent message until the store has accepted a new dispatch mark.
    /// That proves that no other process has taken the queue over.
    pub fn require_new_mark(&mut self) {
        self.marks.require_new();
    }

    /// Returns whether delivery to consumers and lanes is paused.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Sets how many duplicate ids the queue remembers, and for how long.
    pub fn remember_ids(&mut self, bounds: IdBounds) {
        self.duplicate_detection().set_bounds(bounds);
    }

    /// Gives a consumer or browser its options, directly after it has subscribed. A browser uses
    /// only the selector.
    pub fn set_consumer_options(&mut self, id: ConsumerId, options: ConsumerOptions) {
        self.subscribers().set_options(id, options);
    }

    /// Marks a consumer as passive, so that other consumers do not wait for it as the exclusive
    /// one. This cannot be undone. Dispatch afterwards.
    #[inline]
    pub fn set_passive(&mut self, id: ConsumerId, passive: Passive) {
        self.entries.set_passive(id, passive);
    }

    /// Sets the seed under which group ids and property values are hashed. Call it before the first
    /// dispatch.
    #[inline]
    pub fn set_seed(&mut self, seed: Seed) {
        self.entries.set_seed(seed);
    }

    /// Sets whether the queue fans out to a quorum queue. If so, it persists all of its messages,
    /// as the quorum queue does.
    #[inline]
    pub fn set_feeds_quorum_queue(&mut self, feeds_quorum_queue: bool) {
        self.entries.base.set_feeds_quorum_queue(feeds_quorum_queue);
    }

    /// Makes an arriving message persistent if the queue persists all of its messages.
    #[inline]
    pub fn apply_durability(&self, head: &mut Head) {
        self.entries.base.apply_durability(head);
    }

    /// Applies the queue's settings to a newly published message: the range of priorities, the
    /// default delay, and the default and maximum time to live.
    #[inline]
    pub fn apply_default_times(&self, head: &mut Head) {
        self.entries.base.apply_default_times(head);
    }

    /// Applies the time to live that [`Self::apply_default_times`] omits because it may be outdated.
    pub fn apply_provisional_ttl(&self, head: &mut Head) {
        self.entries.base.apply_provisional_ttl(head);
    }

    fn store_settings(&mut self, settings: QueueSettings, turn: &mut Turn<'_>) {
        self.configure(Setting::Own(settings.clone()));
        turn.batch.push(Op::QueueChange {
            id: self.entries.id(),
            settings,
        });
    }

    fn configure(&mut self, setting: Setting) {
        self.entries.configure(setting);
        self.has_pending_work = self.activity().has_pending_work();
    }

    // Recovery.

    /// Restores the handovers of a lane of this queue, after all entries.
    pub fn recover_lane(&mut self, lane: &RecoveredLane, turn: &mut Turn<'_>) {
        self.lanes.recover_lane(&mut self.entries, lane, turn);
    }

    /// Restores entries that stay in the store.
    #[inline]
    pub fn recover_page(&mut self, page: RecoveredPage, turn: &Turn<'_>) {
        self.entries.recover_page(page, turn);
    }

    /// As [`Self::recover_page`], but merges the page with the preceding one if neither has a timer
    /// and together they have at most `joined` entries.
    #[inline]
    pub fn recover_joined_page(&mut self, page: RecoveredPage, joined: u64, turn: &Turn<'_>) {
        self.entries.recover_joined_page(page, joined, turn);
    }

    /// Restores the origins of recovered entries.
    #[inline]
    pub fn recover_origins(&mut self, run: OriginRun) {
        self.entries.base.recover_origins(run);
    }

    /// Restores the stored time of a commit, from which its messages' time to live counts. Call it
    /// after all entries are recovered.
    #[inline]
    pub fn recover_commit_time(&mut self, meta: &Meta, turn: &Turn<'_>) {
        self.entries.recover_commit_time(meta, turn);
    }

    /// Restores a redelivery delay, after all entries, branches and lanes.
    #[inline]
    pub fn recover_backoff(&mut self, backoff: Backoff, turn: &mut Turn<'_>) {
        self.entries.recover_backoff(backoff, turn);
    }

    /// Sets the delivery count and the overlay of an entry that was enqueued in this turn.
    #[inline]
    pub fn restore_history(
        &mut self,
        sequence: Sequence,
        deliveries: u32,
        overlay: Option<Box<Overlay>>,
        turn: &mut Turn<'_>,
    ) {
        self.entries
            .base
            .restore_history(sequence, deliveries, overlay, turn);
    }

    #[inline]
    fn recover_entry(&mut self, entry: RecoveredEntry, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        let cx = &mut Context::new(&mut self.entries, turn, out);
        intake::recover(cx, &mut self.suspects, &mut self.relocations, entry);
    }

    // Inputs.

    /// Applies an input. Work that it leaves is done by the next dispatch.
    pub fn handle(
        &mut self,
        input: Input<'_>,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Answer {
        inputs::apply(self, input, turn, out)
    }

    /// Applies [`Input::Enqueue`], and returns the new entry's sequence number.
    #[inline(never)]
    pub fn enqueue(&mut self, message: Enqueue, turn: &mut Turn<'_>) -> Sequence {
        self.intake(turn).enqueue(message)
    }

    /// Applies [`Input::Settle`]. Returns false if the key is stale.
    #[inline(never)]
    pub fn settle(
        &mut self,
        key: DeliveryKey,
        outcome: Outcome,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> bool {
        self.settlement(turn, out).settle(key, outcome)
    }

    /// Sets the credit that a consumer will get as soon as its present credit is used. Call it
    /// after [`Input::Credit`], which resets it.
    #[inline]
    pub fn expect_credit(&mut self, id: ConsumerId, further: u32) {
        self.subscribers().expect_credit(id, further);
    }

    /// Replaces the annotations that a relocating entry will have in its target queue.
    pub fn annotate_relocation(&mut self, key: DeliveryKey, annotations: bytes::Bytes) {
        if let Some(relocations) = self.relocations.allocated() {
            relocations.annotate(key, annotations);
        }
    }

    /// Uses up a sequence number, for an entry that only the store gets.
    pub fn skip_sequence(&mut self, turn: &mut Turn<'_>) -> Sequence {
        let (sequence, _) = self.entries.base.draw(1, turn);
        sequence
    }

    /// Restores the entries that [`Queue::take_page_load`] has requested. Returns how many of them
    /// the store has lost, which is 0 unless it is damaged.
    pub fn on_page_loaded(&mut self, loaded: LoadedEntries, turn: &mut Turn<'_>) -> u64 {
        let Some(missing) = self.entries.paging().on_loaded(loaded, turn) else {
            return 0;
        };

        if let Some(commands) = self.commands.allocated() {
            commands.rewind_purge();
        }
        missing
    }

    /// Continues after [`Contents::inspect`] has read the start of a large message. An unreadable
    /// one is set aside.
    pub fn on_prefix_loaded(
        &mut self,
        sequence: Sequence,
        readable: bool,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        self.subscribers()
            .on_prefix_loaded(sequence, readable, turn, out);
    }

    #[inline]
    fn on_durable(&mut self, up_to: Ticket, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        self.release_durable(up_to, turn);
        if self.transactions.awaits().is_some() {
            self.parts(turn, out).parts_durable(up_to);
        }
        self.dead_letter_rejected(turn, out);
    }

    fn release_durable(&mut self, up_to: Ticket, turn: &mut Turn<'_>) {
        let intake = Intake {
            entries: &mut self.entries,
            marks: &mut self.marks,
            turn,
        };
        intake.on_durable(up_to, &self.suspects);
    }

    #[inline]
    fn end_reservation(
        &mut self,
        level: u8,
        sequence: Sequence,
        event: Event,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        self.entries.end_reservation(level, sequence, event, turn);
        self.dead_letter_rejected(turn, out);
    }

    /// Makes the entry that was just added a dead letter, because the queue was full. No consumer
    /// gets it. See [`Queue::can_dead_letter_rejected`].
    pub fn reject_entry(
        &mut self,
        level: u8,
        sequence: Sequence,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let cx = &mut Context::new(&mut self.entries, turn, out);
        rejected::add(cx, &mut self.relocations, level, sequence);
    }

    #[inline]
    fn dead_letter_rejected(&mut self, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        if !self.entries.base.rejected().is_empty() {
            let cx = &mut Context::new(&mut self.entries, turn, out);
            rejected::dead_letter_ready(cx, &mut self.relocations);
        }
    }

    fn add_browser(&mut self, consumer: ConsumerId) {
        self.browsers.add(consumer);
        self.has_pending_work = true;
    }

    fn unsubscribe(&mut self, consumer: ConsumerId, cause: ReturnCause) {
        let was_browser = self.subscribers().remove(consumer, cause);
        if was_browser {
            self.has_pending_work = self.activity().has_pending_work();
        }
    }

    /// Lets the next dispatch carry out the transactions that an input has decided.
    #[inline]
    fn note_decided_parts(&mut self) {
        self.has_pending_work |= self.transactions.has_decided();
    }

    fn delete(&mut self, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        self.transactions.discard_files(out);
        self.entries.delete_from_store(turn);
    }

    // Dispatch.

    /// Returns abandoned deliveries, does the pending work, and gives entries to consumers, until
    /// `budget` entries were touched. Returns whether more can be done at once; then call it again
    /// in the next turn.
    pub fn dispatch(&mut self, turn: &mut Turn<'_>, budget: u32, out: &mut Vec<Effect>) -> bool {
        self.dispatch_with(&mut NoContents, turn, budget, out)
    }

    /// As [`Queue::dispatch`], with the fields that selectors, groups and last values need.
    pub fn dispatch_with(
        &mut self,
        contents: &mut dyn Contents,
        turn: &mut Turn<'_>,
        budget: u32,
        out: &mut Vec<Effect>,
    ) -> bool {
        if planted(Planted::ShowEarly) {
            // The fault treats every batch before this turn's as durable.
            self.release_durable(Ticket(turn.ticket.0 - 1), turn);
        }

        let dispatch_pass = DispatchPass {
            cx: Context::new(&mut self.entries, turn, out),
            contents,
            marks: &mut self.marks,
            suspects: &mut self.suspects,
            transactions: &mut self.transactions,
            duplicates: &mut self.duplicates,
            relocations: &mut self.relocations,
            commands: &mut self.commands,
            browsers: &mut self.browsers,
            has_pending_work: &mut self.has_pending_work,
            paused: self.paused,
        };
        dispatch_pass.run(budget)
    }

    // Polling.

    /// Returns the lowest ticket that the queue waits for.
    pub fn awaits(&self) -> Option<Ticket> {
        self.awaited_tickets().lowest()
    }

    /// Returns whether the queue waits for a ticket. This is cheaper than [`Queue::awaits`], and
    /// can be called after each message.
    #[inline]
    pub fn waits(&self) -> bool {
        self.awaited_tickets().any()
    }

    /// Returns when [`Queue::dispatch`] has work even without an input, in monotonic microseconds.
    #[inline]
    pub fn next_deadline(&self) -> Option<u64> {
        let deadlines = Deadlines {
            entries: &self.entries,
            suspects: &self.suspects,
            relocations: &self.relocations,
        };
        deadlines.earliest()
    }

    /// Returns whether [`Queue::take_discards`] has anything to report.
    #[inline]
    pub fn has_discards(&self) -> bool {
        self.entries.base.capacity.has_discards()
    }

    /// Returns what was discarded since the last call.
    #[inline]
    pub fn take_discards(&mut self) -> Discards {
        self.entries.base.take_discards()
    }

    // Paging.

    /// Returns the number of entries that only the store has, and the length of their contents.
    #[inline]
    pub fn paged(&self) -> (u64, u64) {
        self.entries.paged()
    }

    /// Returns the number of entries in memory, in any state, and the bytes of their bodies.
    #[inline]
    pub fn unpaged(&self) -> (u64, u64) {
        self.entries.unpaged()
    }

    /// Returns the number of ready and scheduled entries in memory, which is what a
    /// [`crate::Window`] limits.
    #[inline]
    pub fn resident(&self) -> u64 {
        self.entries.resident()
    }

    /// Returns the first paged entry at or above `from`. Methods that list or name entries see only
    /// resident ones.
    #[inline]
    pub fn first_paged(&self, from: Sequence) -> Option<Sequence> {
        self.entries.first_paged(from)
    }

    /// Returns whether any message from `first` to `last` is still in the queue, in whatever state.
    pub fn has_any_between(&self, first: Sequence, last: Sequence) -> bool {
        self.entries.has_any_between(first, last)
    }

    /// Returns whether only the store has this entry.
    #[inline]
    pub fn is_paged(&self, sequence: Sequence) -> bool {
        self.entries.is_paged(sequence)
    }

    /// Loads entries, and keeps them in memory until [`Queue::unpin`].
    #[inline]
    pub fn pin(&mut self, token: u64, sequences: impl IntoIterator<Item = Sequence>) {
        self.entries.pin(token, sequences);
    }

    /// Releases the entries that were pinned with this token.
    #[inline]
    pub fn unpin(&mut self, token: u64) {
        self.entries.unpin(token);
    }

    /// Returns whether a pinned entry may not be loaded yet.
    #[inline]
    pub fn is_loading_pins(&self) -> bool {
        self.entries.is_loading_pins()
    }

    /// Returns the next request for paged entries. Pass it to the store once the returned ticket is
    /// durable, because the store may not have the entries earlier.
    ///
    /// Call this after each dispatch, and after every other call that searches or pins entries.
    #[inline]
    pub fn take_page_load(&mut self, window: Window) -> Option<(LoadEntries, Ticket)> {
        if self.entries.has_pager() {
            self.begin_page_load(window)
        } else {
            None
        }
    }

    #[inline(never)]
    fn begin_page_load(&mut self, window: Window) -> Option<(LoadEntries, Ticket)> {
        self.entries
            .paging()
            .begin_load(window, self.relocations.expiry_queue())
    }

    /// Drops entries that exceed `window` from memory. Returns whether more can be done at once.
    ///
    /// Call it after the effects of each dispatch have run, and only with a paged store.
    #[inline]
    pub fn page_out(&mut self, window: Window, turn: &mut Turn<'_>) -> bool {
        let may_need_sweep = self.entries.has_pager() || self.resident() > window.threshold();
        may_need_sweep && self.sweep(window, turn)
    }

    #[inline(never)]
    fn sweep(&mut self, window: Window, turn: &mut Turn<'_>) -> bool {
        let in_use = InUse {
            relocations: &self.relocations,
            suspects: &self.suspects,
            lanes: &self.lanes,
        };
        let is_in_use = |entries: &Entries, slot: &Slot| in_use.contains(entries, slot);
        self.entries.paging().sweep(window, &is_in_use, turn)
    }

    // Lanes.

    /// Stores a message and raises the lane's floor in the same batch. Ignores the queue's limits.
    ///
    /// A message that comes home while its entry is still moving proves that the peer stored it,
    /// which ends that handover.
    pub fn arrive(&mut self, arrival: Arrival, turn: &mut Turn<'_>) -> Arrived {
        let mut arrivals = Arrivals {
            lanes: &mut self.lanes,
            entries: &mut self.entries,
            marks: &mut self.marks,
            turn,
            first_drawn: self.transactions.first_drawn(),
        };
        arrivals.arrive(arrival)
    }

    /// Hands `eligible` entries to a lane, in queue order. They become `Moving`, are appended to
    /// `departed`, and are recorded by a [`packhorse_store::LaneOp::Leave`].
    ///
    /// Returns whether more are left. If that is [`Backlog::Ready`] although the limits of
    /// `departure` were not reached, the next entry waits for its body or for unfinished work. Then
    /// call again after the next dispatch.
    pub fn leave(
        &mut self,
        departure: Departure,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        departed: &mut Vec<Departed>,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Backlog {
        self.departures(turn, out)
            .leave(departure, cursor, eligible, departed)
    }

    /// As [`Queue::leave`], within the [demand](Queue::set_peer_demand) of the lane's peer. Returns
    /// the entries.
    pub fn leave_matching(
        &mut self,
        departure: Departure,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        contents: &mut dyn Contents,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Departed> {
        self.departures(turn, out)
            .leave_matching(departure, cursor, eligible, contents)
    }

    /// As [`Queue::leave`], for entries that are not due yet. Their heads have the due time.
    pub fn leave_delayed(
        &mut self,
        departure: Departure,
        skips_persistent: bool,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Departed> {
        self.departures(turn, out)
            .leave_delayed(departure, skips_persistent, eligible)
    }

    /// As [`Queue::leave`], for entries that came over lanes, the newest first. Each call looks at
    /// all of them.
    pub fn leave_newest(
        &mut self,
        departure: Departure,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Departed> {
        self.departures(turn, out).leave_newest(departure, eligible)
    }

    /// Returns whether a ready entry is `eligible`, which is called with its sequence number,
    /// length and origin.
    pub fn backlog(
        &mut self,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> Backlog {
        cursor.backlog(&mut self.entries, eligible)
    }

    /// As [`Queue::backlog`], for the entries that the peer's selectors and groups allow. Also
    /// returns [`Backlog::Ready`] if the answer is unknown until the next dispatch.
    pub fn backlog_matching(
        &mut self,
        peer: BrokerId,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        contents: &mut dyn Contents,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Backlog {
        cursor.backlog_matching(&mut self.entries, peer, eligible, contents, turn, out)
    }

    /// Removes the entries that the peer has stored under these numbers. Does not force a flush.
    pub fn left(
        &mut self,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        turn: &mut Turn<'_>,
    ) -> Resolved {
        self.lanes
            .left(&mut self.entries, lane, epoch, numbers, None, turn)
    }

    /// As [`Queue::left`], for entries that leave the cluster, and so have an outcome.
    pub fn forwarded(
        &mut self,
        bridge: &Actor,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        turn: &mut Turn<'_>,
    ) -> Resolved {
        self.lanes
            .left(&mut self.entries, lane, epoch, numbers, Some(bridge), turn)
    }

    /// Takes entries back at their original positions, and returns their sequence numbers.
    pub fn reclaim(
        &mut self,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        how: Reclaim<'_>,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Sequence> {
        let cx = &mut Context::new(&mut self.entries, turn, out);
        self.lanes
            .reclaim(cx, &mut self.relocations, lane, epoch, numbers, how)
    }

    /// Takes back the entries of all lanes, whether or not the peers have them.
    pub fn reclaim_all(&mut self, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        // A mutable borrow allocates the lanes' state, so a queue without any must skip it.
        if let Some(lanes) = self.lanes.allocated() {
            let cx = &mut Context::new(&mut self.entries, turn, out);
            lanes.reclaim_all(cx, &mut self.relocations);
        }
    }

    /// Returns the handovers of all moving entries, with their lanes and epochs.
    pub fn moving_runs(&self) -> impl Iterator<Item = (LaneId, u64, &HandoverRun)> {
        self.lanes.moving_runs()
    }

    /// The unanswered handovers of a lane with their epochs, ascending.
    pub fn handovers(&self, lane: LaneId) -> impl Iterator<Item = (u64, &HandoverRun)> {
        self.lanes.handovers(lane)
    }

    /// Returns the lane over which an entry is moving. Without a `sequence`, returns any lane that
    /// has a moving entry.
    pub fn lane_of(&self, sequence: Option<Sequence>) -> Option<LaneId> {
        self.lanes.lane_of(sequence)
    }

    /// The number of entries that are moving over a lane.
    pub fn moving_on(&self, lane: LaneId) -> u64 {
        self.lanes.moving_on(lane)
    }

    /// Returns the consumers' credit by selector, where the empty selector matches every message.
    /// Returns `None` if any message can use any credit.
    ///
    /// With `prefetches`, a consumer that has no ready match counts with a credit of at least one.
    pub fn selector_demand(&self, prefetches: bool) -> Option<BTreeMap<&str, u64>> {
        if !self.has_selector_demand() {
            return None;
        }
        self.entries
            .matching()
            .selector_demand(&self.entries, prefetches)
    }

    /// Returns whether [`Queue::selector_demand`] would return `Some`.
    pub fn has_selector_demand(&self) -> bool {
        !self.paused && self.entries.matching().has_selector_demand()
    }

    /// Returns where an entry comes from, if it has arrived from another broker.
    #[inline]
    pub fn origin_of(&self, sequence: Sequence) -> Option<Origin> {
        self.entries.base.origin_of(sequence)
    }

    /// Sets how many messages consumers on other nodes have asked for, up to 65,535. Dispatch after
    /// setting it to 0, because limits and expiry then apply to the messages that were kept for them.
    #[inline]
    pub fn set_peer_credit(&mut self, credit: u32) {
        self.entries.base.set_peer_credit(credit);
    }

    /// Returns how many messages consumers on other nodes have asked for.
    #[inline]
    pub fn peer_credit(&self) -> u32 {
        self.entries.base.peer_credit()
    }

    /// Sets how many messages consumers on other nodes were last known to wait for, also on nodes that
    /// are out of contact. The queue does not drop those. Dispatch after lowering it.
    pub fn set_last_peer_credit(&mut self, credit: u16) {
        self.entries.base.last_peer_credit = credit;
    }

    /// Returns what [`Queue::set_last_peer_credit`] has set.
    pub fn last_peer_credit(&self) -> u16 {
        self.entries.base.last_peer_credit
    }

    /// Sets whether [`Queue::last_peer_credit`] also keeps messages from expiring. Dispatch after
    /// clearing it.
    pub fn set_last_peer_credit_recent(&mut self, is_recent: bool) {
        self.entries.base.is_last_peer_credit_recent = is_recent;
    }

    /// Returns what [`Queue::set_last_peer_credit_recent`] has set.
    pub fn is_last_peer_credit_recent(&self) -> bool {
        self.entries.base.is_last_peer_credit_recent
    }

    /// Sets a peer's selectors, each with its credit. [`crate::Queue::leave_matching`] then gives
    /// the peer only matching messages, of groups that nobody else owns. An empty list lifts both
    /// restrictions.
    ///
    /// `is_confirmed` says that no message is on its way to the peer, so none is deducted from the
    /// credit.
    #[inline]
    pub fn set_peer_demand(
        &mut self,
        id: BrokerId,
        demand: &[(String, u64)],
        is_confirmed: bool,
        now_ms: u64,
    ) {
        self.entries
            .set_peer_demand(id, demand, is_confirmed, now_ms);
    }

    /// Returns the peers that were given to [`Queue::set_peer_demand`] and not yet removed.
    #[inline]
    pub fn peers(&self) -> impl Iterator<Item = BrokerId> {
        self.entries.peers()
    }

    /// Notes whether a peer only borrows the messages of its groups.
    #[inline]
    pub fn set_peer_borrows(&mut self, id: BrokerId, borrows: bool) {
        self.entries.set_peer_borrows(id, borrows);
    }

    /// Returns the broker that a group has moved to.
    #[inline]
    pub fn group_peer(&self, group: &str) -> Option<BrokerId> {
        self.entries.group_peer(group)
    }

    /// Returns since when a peer has owned groups whose consumers have left, in monotonic
    /// milliseconds.
    #[inline]
    pub fn orphaned_groups_ms(&self, id: BrokerId) -> Option<u64> {
        self.entries.orphaned_groups_ms(id)
    }

    /// Releases the groups whose consumers have left, and removes the peer if it has no demand.
    #[inline]
    pub fn release_orphaned_groups(&mut self, id: BrokerId) {
        self.entries.release_orphaned_groups(id);
    }

    /// Returns true once after a call for a peer has left work for [`Queue::dispatch_with`].
    #[inline]
    pub fn take_dispatch_request(&mut self) -> bool {
        self.entries.take_dispatch_request()
    }

    /// Notes that the entry that has just arrived is from another node of the cluster.
    pub fn count_transfer_in(&mut self) {
        // A transient queue has no record to wait for.
        let is_staged = !self.id().is_transient();
        self.entries.counts_mut().on_transfer_in(is_staged);
    }

    /// Notes that this many of the entries that have left went to another node of the cluster.
    pub fn count_transfers_out(&mut self, count: u64) {
        self.entries.counts_mut().transferred_out += count;
    }

    // Fan-out to subscriptions.

    /// Makes the entries of earlier batches ready without waiting for their flush, so that a busy
    /// topic catches up with its publishers.
    ///
    /// No consumer sees a persistent message too early: its copies in the subscriptions are written
    /// in a later batch, and wait for that flush.
    #[inline]
    pub fn release_submitted(&mut self, turn: &mut Turn<'_>) {
        self.entries.release_submitted(turn);
    }

    /// Returns the oldest ready entry. If its body is not resident, requests that and returns
    /// `None`.
    #[inline]
    pub fn next_to_pass_on(
        &mut self,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Option<(Sequence, Head, Content)> {
        self.entries.next_to_pass_on(turn, out)
    }

    /// Removes the entry that [`Queue::next_to_pass_on`] returned. Its copies must be in the turn's
    /// batch already.
    #[inline]
    pub fn remove_passed_on(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        self.entries.remove_passed_on(level, sequence, turn);
    }

    /// Dead-letters the entry that [`Queue::next_to_pass_on`] returned, because it has no copies.
    #[cold]
    pub fn dead_letter_unrouted(
        &mut self,
        level: u8,
        sequence: Sequence,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let cx = &mut Context::new(&mut self.entries, turn, out);
        self.relocations.dead_letter_unrouted(cx, level, sequence);
    }

    /// Sets the `(messages, bytes)` of the fullest subscription that this queue fans out to. They
    /// count against this queue's limits.
    #[inline]
    pub fn set_downstream(&mut self, occupancy: (u64, u64)) {
        self.entries.base.capacity.set_downstream(occupancy);
    }

    /// Returns whether this queue is full because of a subscription with these `(messages, bytes)`:
    /// no other subscription has more of whichever has reached its limit.
    #[inline]
    pub fn is_filled_by(&self, occupancy: (u64, u64)) -> bool {
        self.entries.base.capacity.is_filled_by(occupancy)
    }

    // Operators' commands and shutdown.

    /// Returns whether these entries may be deleted or moved now. If not, ask again when the turn's
    /// batch is durable.
    ///
    /// A crash can undo a removal after later entries were delivered. The restored entries are then
    /// out of order, so they need a dispatch mark that flags them as redelivered. A mark flags
    /// their neighbors too, so none is written while the queue delivers nothing.
    pub fn prepare_removal(&mut self, sequences: &[Sequence], turn: &mut Turn<'_>) -> bool {
        let delivers_nothing = self.paused || self.entries.consumers().len() == 0;
        delivers_nothing || self.marks.prepare_removal(&self.entries, sequences, turn)
    }

    /// Borrows the queue for a purge, a move or a deletion whose outcomes name `remover`.
    pub fn remove_as<'a>(&'a mut self, remover: &'a Remover) -> Removals<'a> {
        Removals {
            remover,
            entries: &mut self.entries,
            relocations: &mut self.relocations,
            commands: &mut self.commands,
            has_pending_work: &mut self.has_pending_work,
        }
    }

    /// Returns how many entries a running purge has removed, or `None` if it has ended. With
    /// `stop`, the purge removes no more.
    pub fn purge_progress(&mut self, token: u64, stop: bool) -> Option<u64> {
        self.commands.allocated()?.purge_progress(token, stop)
    }

    /// Returns the token of each running purge, and how many entries it has removed.
    pub fn purges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.commands.purges()
    }

    /// Stops charging attempts for rollbacks, because the broker is about to end all open
    /// transactions.
    pub fn excuse_rollbacks(&mut self) {
        let may_roll_back = self.entries.consumers().len() > 0 || !self.transactions.is_empty();
        if may_roll_back {
            self.transactions.excuse_rollbacks();
        }
    }

    /// Undoes [`Queue::excuse_rollbacks`], because the broker goes on after all.
    pub fn count_rollbacks(&mut self) {
        if self.transactions.excuses_rollbacks() {
            self.transactions.count_rollbacks();
        }
    }

    /// Ends the marks of this run, so that the start after a graceful shutdown flags only entries
    /// whose delivery has no recorded outcome. Any later dispatch writes a new mark first.
    pub fn clear_marks(&mut self, turn: &mut Turn<'_>) {
        self.marks
            .clear(&self.entries.base, &self.relocations, turn);
    }

    // Retention.

    /// Borrows the queue for questions about its retention.
    #[inline]
    pub fn retention(&self) -> RetentionRef<'_> {
        RetentionRef {
            entries: &self.entries.base,
            transactions: &self.transactions,
        }
    }

    /// Borrows the queue for the owner of its retained messages.
    pub fn retention_mut(&mut self) -> RetentionMut<'_> {
        RetentionMut {
            entries: &mut self.entries,
            transactions: &mut self.transactions,
            relocations: &mut self.relocations,
        }
    }

    // Limits.

    /// Returns whether the queue has limits, so that producers must ask for their credit.
    #[inline]
    pub fn limited(&self) -> bool {
        self.entries.base.capacity.limited()
    }

    /// Returns the limit that is reached, if any.
    #[inline]
    pub fn full(&self) -> Option<Limit> {
        self.entries.base.capacity.full()
    }

    /// Returns what the queue would drop at once with the settings in `policy`.
    pub fn overflow_under(&self, policy: &Policy) -> Overflow {
        self.entries.base.overflow_under(policy)
    }

    /// Returns what the queue does when it is full. A dead-letter queue blocks instead of dropping.
    #[inline]
    pub fn on_full(&self) -> OnFull {
        self.entries.base.capacity.on_full()
    }

    /// Returns whether the queue has a limit at which it drops its oldest entries.
    #[inline]
    pub fn drops_oldest(&self) -> bool {
        self.entries.base.capacity.drops()
    }

    /// Returns which hard limit (twice the configured one) the queue would exceed with one
    /// more message of `length` bytes.
    #[inline]
    pub fn exceeds_hard_limit(&self, length: u64) -> Option<Limit> {
        self.entries.base.capacity.exceeds_hard_limit(length)
    }

    /// Returns whether a message of `length` bytes is by itself larger than twice the byte limit.
    #[inline]
    pub fn never_fits(&self, length: u64) -> bool {
        self.entries.base.capacity.never_fits(length)
    }

    /// Returns how many more messages, and how many more bytes, fit within twice the limits. `None`
    /// means no limit.
    #[inline]
    pub fn free_below_hard_limit(&self) -> (Option<u64>, Option<u64>) {
        self.entries.base.capacity.free_below_hard_limit()
    }

    /// Returns how many more messages, and how many more bytes, fit within the limits. `None` means
    /// no limit.
    #[inline]
    pub fn free_capacity(&self) -> (Option<u64>, Option<u64>) {
        self.entries.base.capacity.free_capacity()
    }

    /// Returns whether the queue holds strictly more than a limit allows.
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.entries.base.capacity.is_over_limit()
    }

    /// Returns the messages and the bytes that the queue holds above its limits.
    #[inline]
    pub fn excess(&self) -> (u64, u64) {
        self.entries.base.capacity.excess()
    }

    /// Returns whether the queue would still be full after `messages` and `bytes` were removed.
    #[inline]
    pub fn is_full_without(&self, messages: u64, bytes: u64) -> bool {
        self.entries.base.capacity.is_full_without(messages, bytes)
    }

    /// Returns the limit for which a message of `length` bytes must be rejected, if any.
    #[inline]
    pub fn refuses(&self, length: u64) -> Option<Limit> {
        self.entries.base.capacity.refuses(length)
    }

    /// Returns whether the queue needs [`Queue::measure_header`] for each arriving message.
    #[inline]
    pub fn limits_bodies(&self) -> bool {
        self.entries.base.capacity.limits_bodies()
    }

    /// Records the header size of the next message, which a limit on bodies does not count.
    #[inline]
    pub fn measure_header(&mut self, bytes: u64) {
        self.entries.base.capacity.measure_header(bytes);
    }

    /// Returns whether the queue accepts an entry of `length` bytes from another queue.
    #[inline]
    pub fn takes(&self, length: u64) -> bool {
        self.entries.base.capacity.takes(length)
    }

    /// Returns whether an entry of `length` bytes fits without pushing another out.
    pub fn fits(&self, length: u64) -> bool {
        self.entries.base.capacity.fits(length)
    }

    /// Returns the messages and bytes that count against the limits.
    #[inline]
    pub fn occupancy(&self) -> (u64, u64) {
        self.entries.base.capacity.occupancy()
    }

    /// Returns the limit for which a published message must be rejected, if any. `body_length` is
    /// called only for a queue that limits the bodies of its ready messages.
    pub fn refuses_publish(
        &self,
        head: &Head,
        length: u64,
        body_length: impl FnOnce() -> u64,
        is_transacted: bool,
    ) -> Option<Limit> {
        self.backlog_view()
            .refuses_publish(head, length, body_length, is_transacted)
    }

    /// Returns whether a message that exceeds a limit is to become a dead letter. It does not while
    /// the dead-letter queue is full, because it would have to wait here, beyond all limits.
    pub fn can_dead_letter_rejected(&self) -> bool {
        rejected::can_dead_letter(&self.entries.base, &self.relocations)
    }

    /// Returns how many more messages of `mean_bytes` fit, including those that consumers would
    /// take at once. Returns `None` unless the queue limits only ready messages and rejects the
    /// excess.
    pub fn free_for_backlog(&self, mean_bytes: u64) -> Option<u64> {
        self.backlog_view().free_for_backlog(mean_bytes)
    }

    /// Divides the free capacity among `producers`, whose messages average `mean_bytes`. Returns
    /// the credit of each, which is at least one, or `None` while they must wait.
    pub fn share(&self, producers: u64, mean_bytes: u64) -> Option<u64> {
        self.entries.base.capacity.credit_share(
            producers,
            mean_bytes,
            self.relocations.is_target_full(),
        )
    }

    // Memory.

    /// Returns an entry's head and body if `buffer`, which the shard is about to evict, has the
    /// only copy. The caller must then write a volatile `Enqueue` in the turn's batch, because the
    /// entry now counts as stored.
    pub fn spill(
        &mut self,
        level: u8,
        sequence: Sequence,
        buffer: u64,
    ) -> Option<(Head, Resident)> {
        self.eviction(buffer).spill(level, sequence)
    }

    /// Replaces an entry's body by a `copy` if `buffer` has the only one. Returns false if the
    /// entry may still need the buffer, because a relocation or a commit in progress refers to it
    /// too.
    pub fn vacate(
        &mut self,
        level: u8,
        sequence: Sequence,
        buffer: u64,
        copy: &mut dyn FnMut(Resident) -> Resident,
    ) -> bool {
        self.eviction(buffer).vacate(level, sequence, copy)
    }

    /// Makes sure that the store knows the queue. Call it before handing the store a spilled body.
    #[inline]
    pub fn register(&mut self, batch: &mut Batch) {
        self.entries.base.register(batch);
    }

    /// Estimates the memory of the entries and their indexes, without bodies.
    #[inline]
    pub fn index_bytes(&self) -> u64 {
        self.entries.index_bytes()
    }

    /// Forgets the older half of the duplicate ids.
    pub fn forget_half_of_ids(&mut self) {
        if let Some(duplicates) = self.duplicates.allocated() {
            duplicates.ids.forget_half();
        }
    }

    /// Frees memory that is kept for reuse. Call it when the queue has been idle for a while.
    pub fn shrink_to_fit(&mut self) {
        let is_empty = self.entries.release_memory();
        self.browsers.release_if(|browsers| browsers.len() == 0);
        self.transactions
            .release_if(|transactions| transactions.is_empty());
        self.lanes.release_if(|lanes| lanes.is_empty());

        if is_empty && self.entries.consumers().len() == 0 {
            self.marks.release_memory();
        }
        if let Some(relocations) = self.relocations.allocated()
            && relocations.prepare_release(is_empty)
        {
            self.relocations = Lazy::default();
        }
        self.suspects.release_if(|_| is_empty);
        self.commands.release_if(Commands::is_empty);
    }

    // Queries: the queue as a whole.

    /// Returns the queue's statistics.
    pub fn stats(&self) -> Stats {
        self.activity().stats()
    }

    /// Returns the queue's latency histograms.
    #[inline]
    pub fn latency(&self) -> Latency {
        self.entries.base.capacity.latency()
    }

    /// Returns the statistics of selectors, groups and last values.
    #[inline]
    pub fn matching_stats(&self) -> MatchingStats {
        self.entries.matching_stats()
    }

    /// Returns the totals `(enqueued, acknowledged)`, or `None` if no entry is ready or unsettled.
    #[inline]
    pub fn totals_during_backlog(&self) -> Option<(u64, u64)> {
        self.entries.base.capacity.totals_during_backlog()
    }

    /// Returns the sequence number that the next entry gets.
    #[inline]
    pub fn next_sequence(&self) -> Sequence {
        self.entries.base.next_sequence()
    }

    /// Counts the entries that wait for a flush, here or on another shard. Some of them may be
    /// confirmed already.
    pub fn count_unflushed(&self) -> u64 {
        self.entries.base.count_unflushed()
    }

    /// Returns whether consumers wait for the end of an [`Input::ReserveCopy`].
    pub fn awaits_copy(&self) -> bool {
        self.entries.base.awaits_copy()
    }

    /// Returns whether an entry waits for a flush.
    #[inline]
    pub fn has_unflushed(&self) -> bool {
        self.entries.base.has_unflushed()
    }

    /// The number of ready entries.
    pub fn ready(&self) -> u64 {
        self.entries.counts().of(State::Available)
    }

    /// Returns whether a message that bypassed the queue would overtake one in it.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.ready() > 0 || self.entries.base.has_unflushed() || self.transactions.has_decided()
    }

    /// Returns whether a ready entry in memory can expire.
    #[inline]
    pub fn has_expiring(&self) -> bool {
        self.entries.timers().has_expiring()
    }

    /// Returns whether a non-persistent entry has become ready since the queue was last empty.
    #[inline]
    pub fn may_have_non_persistent(&self) -> bool {
        self.entries.base.may_have_non_persistent
    }

    /// Returns whether a non-persistent entry is delayed. It looks at all delayed entries in memory.
    pub fn has_delayed_non_persistent(&self) -> bool {
        crate::lanes::has_delayed_non_persistent(&self.entries)
    }

    /// Returns the lowest sequence number that is ready, staged or yet to be assigned.
    pub fn backlog_floor(&mut self) -> Sequence {
        self.entries.backlog_floor(self.transactions.first_drawn())
    }

    /// Returns whether the queue has no messages, consumers, browsers, transactions or running
    /// operations.
    pub fn is_unused(&self) -> bool {
        self.activity().is_unused()
    }

    /// Returns whether deleting the queue now would interrupt a transaction, a dead letter or an
    /// operator's command.
    pub fn has_work_in_progress(&self) -> bool {
        self.activity().has_work_in_progress(&self.relocations)
    }

    /// Returns how many duplicate ids are known at this broker time, in milliseconds.
    pub fn ids_known(&mut self, now_ms: u64) -> usize {
        self.duplicates
            .allocated()
            .map_or(0, |duplicates| duplicates.ids.known(now_ms))
    }

    /// Checks the invariants by visiting every entry, and describes a violation. For tests and
    /// simulations.
    pub fn audit(&self) -> Result<(), &'static str> {
        let staged = self
            .transactions
            .audit(&self.entries.base, &self.duplicates)?;
        let relocating = self.relocations.audit(&self.entries.base)?;
        self.entries.audit_indexes(staged, relocating)?;

        if self.waits() != self.awaits().is_some() {
            return Err("whether it waits is not what it waits for");
        }
        if self.has_pending_work != self.activity().has_pending_work() {
            return Err("what is to be done in a dispatch is not known");
        }
        self.lanes.audit(&self.entries)
    }

    // Queries: consumers.

    /// Credit that a consumer has left.
    pub fn credit_of(&self, consumer: ConsumerId) -> u64 {
        self.subscribers_ref().credit_of(consumer)
    }

    /// Returns whether a drain is complete: nothing that the consumer could get is ready, or about
    /// to be loaded or returned.
    pub fn quiet_for(&self, consumer: ConsumerId) -> bool {
        self.activity().is_drained_for(consumer)
    }

    /// Returns the options of a consumer or browser. `None` stands for the defaults.
    pub fn consumer_options(&self, id: ConsumerId) -> Option<&ConsumerOptions> {
        self.subscribers_ref().options(id)
    }

    /// Returns the attached consumers, without browsers.
    #[inline]
    pub fn consumer_ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.entries.consumer_ids()
    }

    /// The number of consumers and the sum of their credit, without browsers.
    #[inline]
    pub fn consumer_demand(&self) -> (u64, u64) {
        self.entries.consumer_demand()
    }

    /// Returns the consumers' credit, including what their links have yet to pass on, for example
    /// because a client is not reading.
    #[inline]
    pub fn max_demand(&self) -> u64 {
        self.entries.consumers().max_demand()
    }

    /// Returns the part of [`Queue::max_demand`] that any message can use. Visits every consumer if
    /// one has a selector or is exclusive.
    pub fn local_demand(&self) -> u64 {
        self.backlog_view().local_demand()
    }

    /// Returns the active exclusive consumer, if there is one.
    #[inline]
    pub fn exclusive_consumer(&self) -> Option<ConsumerId> {
        self.entries.exclusive_consumer()
    }

    /// Returns the consumer that gets the messages of a group.
    #[inline]
    pub fn group_owner(&self, group: &str) -> Option<ConsumerId> {
        self.entries.group_owner(group)
    }

    /// Returns whether any message group has an owner or a ready message.
    #[inline]
    pub fn has_groups(&self) -> bool {
        self.entries.has_groups()
    }

    /// Returns whether each consumer searches for its next message, as selectors, groups and
    /// consumer priorities require. Otherwise consumers take turns for the first message.
    #[inline]
    pub fn is_matching(&self) -> bool {
        self.entries.is_matching()
    }

    /// Returns whether a consumer has asked not to get an entry again.
    #[inline]
    pub fn has_refused(&self, consumer: ConsumerId, entry: &EntryView<'_>) -> bool {
        self.entries.has_refused(consumer, entry)
    }

    /// Returns the number of ready entries that may never use the consumers' credit. That is all of
    /// them if the consumers are selective or have refused every one, and otherwise 0.
    #[inline]
    pub fn unwanted(&self) -> u64 {
        self.entries.unwanted()
    }

    /// Returns the names of a consumer and its user.
    pub fn actor_of(&self, consumer: ConsumerId) -> Option<&Actor> {
        self.entries.consumers().actor_of(consumer)
    }

    /// Returns how fast a consumer works, at this broker time.
    pub fn pace_of(&self, consumer: ConsumerId, now_ms: u64) -> Option<crate::Pace> {
        self.entries
            .consumers()
            .pace_of(consumer, self.entries.base.histories(), now_ms)
    }

    // Queries: single entries.

    /// Returns the entry with this sequence number, unless it is gone or paged.
    #[inline]
    pub fn entry(&self, sequence: Sequence) -> Option<EntryView<'_>> {
        self.entries.entry(sequence)
    }

    /// Returns the resident entries of all priorities in sequence order, beginning at `from`.
    #[inline]
    pub fn entries(&self, from: Sequence) -> impl Iterator<Item = EntryView<'_>> {
        self.entries.entries(from)
    }

    /// Returns the lowest sequence number among the ready entries, or a lower bound if that entry
    /// may be paged.
    #[inline]
    pub fn first_ready(&mut self) -> Option<Sequence> {
        self.entries.first_ready()
    }

    /// Returns the annotations and the dead-letter record that an entry has got since it was
    /// stored.
    #[inline]
    pub fn overlay(&self, level: u8, sequence: Sequence) -> Option<&Overlay> {
        self.entries.base.overlay(level, sequence)
    }

    /// Returns how the earlier deliveries of an entry ended, or the default if the entry is gone.
    #[inline]
    pub fn past(&self, key: DeliveryKey) -> EarlierDeliveries {
        self.entries.base.past(key)
    }

    /// Returns the broker time at which an entry's delay or back-off ends, or `None` if it waits
    /// for neither.
    #[inline]
    pub fn due_ms(&self, level: u8, sequence: Sequence) -> Option<u64> {
        self.entries.due_ms(level, sequence)
    }

    /// Returns the broker time at which the next delay or back-off ends. Visits every page.
    #[inline]
    pub fn next_due_ms(&self) -> Option<u64> {
        self.entries.next_due_ms()
    }

    /// Returns when the oldest unsettled delivery began, in milliseconds of broker time. Visits
    /// every consumer.
    #[inline]
    pub fn oldest_acquired_ms(&self) -> Option<u64> {
        self.entries.oldest_acquired_ms()
    }

    /// Returns the entry that has been unsettled for the longest time. Visits every consumer.
    #[inline]
    pub fn longest_held(&self) -> Option<EntryView<'_>> {
        self.entries.longest_held()
    }

    /// Returns one of the entries that are set aside as unreadable.
    #[inline]
    pub fn any_damaged(&self) -> Option<Sequence> {
        self.entries.base.any_damaged()
    }

    // Queries: entries on their way to other queues.

    /// Returns whether the dead-letter queue refused the last entry that it was offered.
    pub fn dead_letter_queue_full(&self) -> bool {
        self.relocations.dead_letter_queue().is_full()
    }

    /// How many entries wait because their dead-letter queue cannot take them.
    pub fn waiting_for_room(&self) -> u64 {
        self.relocations.dead_letter_queue().blocked()
    }

    /// Returns how many expired entries wait because the expiry queue cannot take them.
    pub fn waiting_for_expiry_queue(&self) -> u64 {
        self.relocations.expiry_queue().blocked()
    }

    /// Returns a view of the entries that must still leave for another queue.
    pub fn overdue(&self) -> Overdue<'_> {
        Overdue {
            entries: &self.entries,
            is_expiry_queue_full: self.waiting_for_expiry_queue() > 0,
            is_dead_letter_queue_full: self.waiting_for_room() > 0,
        }
    }

    /// Returns whether deleting the queue now could lose a dead letter whose sequence number is
    /// below `below`. Letters that wait for a full target do not count.
    pub fn has_dead_letters_below(&self, below: Sequence) -> bool {
        // A transaction that is being carried out may still dead-letter the entries that it
        // settled.
        self.transactions.is_ending_part(&self.entries.base)
            || self.relocations.has_dead_letters_below(below)
    }

    /// Returns whether an entry is being offered to another queue, or waits for capacity there.
    pub fn is_relocating(&self, sequence: Sequence) -> bool {
        (0..10).any(|level| self.relocations.contains(level, sequence))
    }

    /// Returns why an entry is on its way to a dead-letter or expiry queue, if it is.
    pub fn leaves_for(&self, entry: &EntryView<'_>) -> Option<Reason> {
        self.relocations.reason(entry.head.level(), entry.sequence)
    }

    // Queries: transactions.

    /// The transactions that have a part here and are not decided.
    pub fn transactions(&self) -> impl Iterator<Item = TxnId> + '_ {
        self.transactions.undecided()
    }

    /// Returns the prepared transactions, which are in doubt. A transient queue reports none,
    /// because its parts are not stored.
    pub fn prepared(&self) -> impl Iterator<Item = TxnId> + '_ {
        let prepared = if self.id().is_transient() {
            None
        } else {
            Some(self.transactions.prepared())
        };
        prepared.into_iter().flatten()
    }

    /// Returns whether a transaction is in doubt here, so that the queue must not be deleted or
    /// emptied as a whole.
    pub fn in_doubt(&self) -> bool {
        self.prepared().next().is_some()
    }

    /// Returns whether the transaction has operations in this queue and can still add more.
    pub fn is_open(&self, txn: TxnId) -> bool {
        self.transactions.is_open(txn)
    }

    /// Returns whether the transaction was rolled back before all of its operations arrived.
    pub fn is_rolled_back(&self, txn: TxnId) -> bool {
        self.transactions.is_rolled_back(txn)
    }

    /// Returns whether an undecided transaction has consumed from this queue.
    pub fn has_consumed(&self, txn: TxnId) -> bool {
        self.transactions.has_consumed(txn)
    }

    /// Lists what an undecided transaction adds here, then what it removes: up to `max` items from
    /// index `from`.
    pub fn part(&self, txn: TxnId, from: usize, max: usize) -> Vec<PartItem> {
        self.transactions.part(&self.entries.base, txn, from, max)
    }

    /// Returns the undecided transaction in which an entry was settled. Visits all such entries.
    pub fn settled_in(&self, sequence: Sequence) -> Option<TxnId> {
        self.transactions.settled_in(sequence)
    }

    /// Returns whether open transactions alone leave no capacity for a message of `length` bytes,
    /// and whether any has consumed here. Visits every undecided transaction.
    pub fn open_work(&self, length: u64) -> OpenWork {
        self.transactions
            .open_work(&self.entries.base.capacity, length)
    }

    /// Returns the number of staged messages that are rolled back but still counted.
    pub fn rolling_back(&self) -> u64 {
        self.transactions.rolling_back()
    }

    // Borrowed views.

    #[inline]
    pub(crate) fn indexed(&self) -> &IndexedEntries {
        &self.entries
    }

    #[inline]
    pub(crate) fn indexed_mut(&mut self) -> &mut IndexedEntries {
        &mut self.entries
    }

    #[inline]
    fn activity(&self) -> Activity<'_> {
        Activity {
            entries: &self.entries,
            transactions: &self.transactions,
            commands: &self.commands,
            browsers: &self.browsers,
            paused: self.paused,
        }
    }

    #[inline]
    fn intake<'a, 't>(&'a mut self, turn: &'a mut Turn<'t>) -> Intake<'a, 't> {
        Intake {
            entries: &mut self.entries,
            marks: &mut self.marks,
            turn,
        }
    }

    #[inline]
    fn subscribers(&mut self) -> Subscribers<'_> {
        Subscribers {
            entries: &mut self.entries,
            browsers: &mut self.browsers,
        }
    }

    #[inline]
    fn subscribers_ref(&self) -> SubscribersRef<'_> {
        SubscribersRef {
            entries: &self.entries,
            browsers: &self.browsers,
        }
    }

    #[inline]
    fn eviction(&mut self, buffer: u64) -> Eviction<'_> {
        Eviction {
            buffer,
            entries: &mut self.entries,
            transactions: &mut self.transactions,
            relocations: &self.relocations,
        }
    }

    #[inline]
    fn settlement<'a, 't>(
        &'a mut self,
        turn: &'a mut Turn<'t>,
        out: &'a mut Vec<Effect>,
    ) -> Settlement<'a, 't> {
        Settlement {
            cx: Context::new(&mut self.entries, turn, out),
            suspects: &mut self.suspects,
            relocations: &mut self.relocations,
        }
    }

    #[inline]
    fn parts<'a, 't>(
        &'a mut self,
        turn: &'a mut Turn<'t>,
        out: &'a mut Vec<Effect>,
    ) -> Parts<'a, 't> {
        Parts {
            cx: Context::new(&mut self.entries, turn, out),
            transactions: &mut self.transactions,
            duplicates: &mut self.duplicates,
            suspects: &mut self.suspects,
            relocations: &mut self.relocations,
        }
    }

    #[inline]
    fn awaited_tickets(&self) -> AwaitedTickets<'_> {
        AwaitedTickets {
            entries: &self.entries,
            marks: &self.marks,
            transactions: &self.transactions,
        }
    }

    #[inline]
    fn duplicate_detection(&mut self) -> DuplicateDetection<'_> {
        DuplicateDetection {
            entries: &mut self.entries,
            duplicates: &mut self.duplicates,
        }
    }

    #[inline]
    fn relocation_answers<'a, 't>(
        &'a mut self,
        turn: &'a mut Turn<'t>,
        out: &'a mut Vec<Effect>,
    ) -> RelocationAnswers<'a, 't> {
        RelocationAnswers {
            cx: Context::new(&mut self.entries, turn, out),
            relocations: &mut self.relocations,
            commands: &mut self.commands,
        }
    }

    #[inline]
    fn backlog_view(&self) -> BacklogView<'_> {
        BacklogView {
            entries: &self.entries,
            transactions: &self.transactions,
            paused: self.paused,
        }
    }

    fn departures<'a, 't>(
        &'a mut self,
        turn: &'a mut Turn<'t>,
        out: &'a mut Vec<Effect>,
    ) -> Departures<'a, 't> {
        let is_blocked = self.activity().blocks_departures(turn);
        Departures {
            lanes: &mut self.lanes,
            cx: Context::new(&mut self.entries, turn, out),
            is_blocked,
        }
    }
}
