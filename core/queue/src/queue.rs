//! [`Queue`] holds the entries and the state of each feature. It has the operations that span several
//! of them, and lends out views for the others.

mod inputs;

use crate::activity::Activity;
use crate::backlog::BacklogView;
use crate::browse::Browsers;
use crate::consumers::ConsumerId;
use crate::context::Context;
use crate::counts::Stats;
use crate::dispatch_pass::DispatchPass;
use crate::duplicates::{DuplicateDetection, Duplicates, IdBounds};
use crate::entries::{Entries, Setting};
use crate::entry::{Event, State};
use crate::eviction::Eviction;
use crate::footprint::Lazy;
use crate::in_use::InUse;
use crate::indexed::IndexedEntries;
use crate::input::{Answer, DeliveryKey, Effect, Enqueue, Input, Turn};
use crate::intake::{self, Intake};
use crate::lanes::{Departures, Lanes, LanesMut};
use crate::limits::{Capacity, OpenWork};
use crate::marks::Marks;
use crate::matching::{Contents, NoContents};
use crate::operator::{Commands, Removals};
use crate::overdue::Overdue;
use crate::paging::Window;
use crate::rejected;
use crate::relocate::{RelocationAnswers, Relocations};
use crate::retention::{Remover, RetentionMut, RetentionRef};
use crate::settle::Settlement;
use crate::slot::Slot;
use crate::subscribers::{Subscribers, SubscribersRef};
use crate::suspects::Suspects;
use crate::transactions::{PartItem, Parts, Transactions};
use crate::waits::{AwaitedTickets, Deadlines};
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{
    Outcome, Planted, Policy, QueueId, QueueName, QueueSettings, ReturnCause, Sequence, TxnId,
    planted,
};
use packhorse_store::{LoadEntries, LoadedEntries, Op, RecoveredEntry, Ticket};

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
/// # Views
///
/// | for | use |
/// |---|---|
/// | single entries, pages, consumers, groups and peers' demand | [`indexed`](Self::indexed) |
/// | settings, sequence numbers and histories | [`entries`](Self::entries) |
/// | limits | [`capacity`](Self::capacity), [`backlog_view`](Self::backlog_view) |
/// | credit and options of consumers and browsers | [`subscribers`](Self::subscribers) |
/// | lanes | [`lanes`](Self::lanes), [`departures`](Self::departures) |
/// | transactions and dead letters | [`transactions`](Self::transactions), [`relocations`](Self::relocations) |
/// | operators | [`remove_as`](Self::remove_as), [`retention`](Self::retention) |
/// | freeing a buffer | [`eviction`](Self::eviction) |
///
/// # Calling order
///
/// After a start, pass the entries ([`Input::Recovered`], [`IndexedEntries::recover_page`]), then the
/// branches in doubt and the lanes, and last the back-offs. Then, in each turn that concerns the
/// queue:
///
/// 1. Pass the inputs, by [`handle`](Self::handle) or through a view.
/// 2. [Dispatch](Self::dispatch_with). Do so again in the next turn if it returns true, and at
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
        let was_browser = self.subscribers_mut().remove(consumer, cause);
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
            lanes: &self.lanes,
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

    // Paging.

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
        let may_need_sweep =
            self.entries.has_pager() || self.entries.resident() > window.threshold();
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

    // Fan-out to subscriptions.

    /// Dead-letters the entry that
    /// [`IndexedEntries::next_to_pass_on`](crate::IndexedEntries::next_to_pass_on) returned,
    /// because it has no copies.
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

    /// Returns whether a message that exceeds a limit is to become a dead letter. It does not while
    /// the dead-letter queue is full, because it would have to wait here, beyond all limits.
    pub fn can_dead_letter_rejected(&self) -> bool {
        rejected::can_dead_letter(&self.entries.base, &self.relocations)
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

    /// Returns the queue's statistics. Lent entries count on the node that has borrowed them.
    pub fn stats(&self) -> Stats {
        let mut stats = self.activity().stats();
        let (lent, lent_bytes) = self.lanes.lent();
        stats.moving -= lent;
        stats.depth -= lent;
        stats.bytes -= lent_bytes;
        stats.moved_total += lent;
        stats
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

    /// Returns the lowest sequence number that is ready, staged or yet to be assigned.
    pub fn backlog_floor(&mut self) -> Sequence {
        self.entries.backlog_floor(self.transactions.first_drawn())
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

    // Queries: entries on their way to other queues.

    /// Returns a view of the entries that must still leave for another queue.
    pub fn overdue(&self) -> Overdue<'_> {
        Overdue {
            entries: &self.entries,
            is_expiry_queue_full: self.relocations.waiting_for_expiry_queue() > 0,
            is_dead_letter_queue_full: self.relocations.waiting_for_room() > 0,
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

    // Queries: transactions.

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

    /// Lists what an undecided transaction adds here, then what it removes: up to `max` items from
    /// index `from`.
    pub fn part(&self, txn: TxnId, from: usize, max: usize) -> Vec<PartItem> {
        self.transactions.part(&self.entries.base, txn, from, max)
    }

    /// Returns whether open transactions alone leave no capacity for a message of `length` bytes,
    /// and whether any has consumed here. Visits every undecided transaction.
    pub fn open_work(&self, length: u64) -> OpenWork {
        self.transactions
            .open_work(&self.entries.base.capacity, length)
    }

    // Views.

    /// Returns the entries with their consumers, timers, matcher and pages.
    #[inline]
    pub fn indexed(&self) -> &IndexedEntries {
        &self.entries
    }

    /// As [`Queue::indexed`], for changes.
    #[inline]
    pub fn indexed_mut(&mut self) -> &mut IndexedEntries {
        &mut self.entries
    }

    /// Returns the entries with their settings and histories.
    #[inline]
    pub fn entries(&self) -> &Entries {
        &self.entries.base
    }

    /// As [`Queue::entries`], for changes.
    #[inline]
    pub fn entries_mut(&mut self) -> &mut Entries {
        &mut self.entries.base
    }

    /// Returns the counts and limits.
    #[inline]
    pub fn capacity(&self) -> &Capacity {
        &self.entries.base.capacity
    }

    /// As [`Queue::capacity`], for changes.
    #[inline]
    pub fn capacity_mut(&mut self) -> &mut Capacity {
        &mut self.entries.base.capacity
    }

    /// Returns the parts that transactions have here.
    #[inline]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Returns the entries that are on their way to other queues.
    #[inline]
    pub fn relocations(&self) -> &Relocations {
        &self.relocations
    }

    /// Returns the entries that are on their way to other brokers.
    #[inline]
    pub fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    /// Borrows the queue for an arrival, or for a peer's answer.
    #[inline]
    pub fn lanes_mut(&mut self) -> LanesMut<'_> {
        LanesMut {
            lanes: &mut self.lanes,
            entries: &mut self.entries,
            marks: &mut self.marks,
            relocations: &mut self.relocations,
            transactions: &self.transactions,
        }
    }

    /// Borrows the queue to ask whether it is in use.
    #[inline]
    pub fn activity(&self) -> Activity<'_> {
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

    /// As [`Queue::subscribers`], for changes.
    #[inline]
    pub fn subscribers_mut(&mut self) -> Subscribers<'_> {
        Subscribers {
            entries: &mut self.entries,
            browsers: &mut self.browsers,
        }
    }

    /// Returns the consumers and browsers.
    #[inline]
    pub fn subscribers(&self) -> SubscribersRef<'_> {
        SubscribersRef {
            entries: &self.entries,
            browsers: &self.browsers,
        }
    }

    /// Borrows the queue to free `buffer`.
    #[inline]
    pub fn eviction(&mut self, buffer: u64) -> Eviction<'_> {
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

    /// Borrows the queue to compare its ready messages with the demand for them.
    #[inline]
    pub fn backlog_view(&self) -> BacklogView<'_> {
        BacklogView {
            entries: &self.entries,
            transactions: &self.transactions,
            paused: self.paused,
        }
    }

    /// Borrows the queue to hand entries to a lane.
    #[inline]
    pub fn departures<'a, 't>(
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
