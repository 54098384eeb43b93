//! The entries of a queue: their lists, their sequence numbers, their histories, and the one place
//! where a state changes.

use crate::counts::PackedCounts;
use crate::discard::{DiscardReason, Discards};
use crate::entry::{Event, Record, State, Transition};
use crate::footprint::{Empty, Lazy};
use crate::history::{Histories, History, NONE};
use crate::input::{DeliveryKey, Enqueue, Turn};
use crate::limits::Capacity;
use crate::list::{List, Place};
use crate::returns::ReturnOrder;
use crate::settle::Past;
use crate::slot::{Flag, Packed, Slot};
use crate::timers::Timers;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use bytes::Bytes;
use core::num::NonZeroU64;
use packhorse_model::{
    Content, EntryKey, Head, HeadFlags, Origin, Overlay, Planted, Policy, QueueId, QueueKind,
    QueueName, QueueSettings, QueueType, Sequence, SortedSet, planted,
};
use packhorse_store::{
    Batch, Load, Loaded, Op, OriginRun, RESERVE, RecoveredEntry, Runs, Stored, Summary, Ticket,
};

/// The level of messages without a priority.
const DEFAULT_LEVEL: u8 = 4;

/// The range of a level's latest load. Once `middle` is delivered, the bodies after `last` are
/// requested.
#[derive(Clone, Copy, Debug)]
struct ReadAhead {
    middle: Sequence,
    last: Sequence,
}

/// An entry that must not be delivered until `ticket` is durable.
#[derive(Clone, Copy, Debug)]
struct Hold {
    ticket: Ticket,
    level: u8,
    sequence: Sequence,
}

/// A reservation of the sequence numbers below `up_to`, which becomes durable with `ticket`.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    ticket: Ticket,
    up_to: NonZeroU64,
}

/// One priority level.
#[derive(Debug, Default)]
struct Level {
    list: List,
    /// Entries that become visible when these tickets are durable; both ascend.
    staged: VecDeque<(Ticket, Sequence)>,
    /// The load of bodies that is in flight.
    loading: Option<Load>,
    ahead: Option<ReadAhead>,
}

type Levels = [Option<Box<Level>>; 10];

impl Empty for Levels {
    const EMPTY: &'static Levels = &[const { None }; 10];
}

/// The collections that are empty while messages simply flow. They share one allocation.
#[derive(Debug, Default)]
struct Rare {
    /// Returned and suspect entries that wait for their record to be durable, by ascending ticket.
    held: VecDeque<Hold>,
    damaged: SortedSet<(u8, Sequence)>,
    /// Discards that the queue's owner has not taken yet.
    discards: Discards,
    /// Origins of the live entries that arrived over a lane.
    origins: Runs<Bytes>,
    return_order: ReturnOrder,
}

impl Empty for Rare {
    const EMPTY: &'static Rare = &Rare {
        held: VecDeque::new(),
        damaged: SortedSet::new(),
        discards: Discards::NONE,
        origins: Runs::new(),
        return_order: ReturnOrder::EMPTY,
    };
}

impl Rare {
    /// An empty queue has only outdated returns, so those do not count.
    fn is_unused(&self, is_queue_empty: bool) -> bool {
        let Rare {
            held,
            damaged,
            discards,
            origins,
            return_order,
        } = self;
        held.is_empty()
            && damaged.is_empty()
            && discards.total() == 0
            && origins.is_empty()
            && (is_queue_empty || return_order.is_empty())
    }
}

/// Returns the record that stores an entry's counts and overlay.
#[inline]
fn redeliver_op(queue: QueueId, sequence: Sequence, history: &History) -> Op {
    let forgotten = u32::from(history.deliveries > 1 && planted(Planted::ForgetCount));
    Op::Redeliver {
        entry: EntryKey { queue, sequence },
        deliveries: history.deliveries - forgotten,
        attempts: history.attempts.saturating_sub(forgotten),
        overlay: history.overlay.clone(),
    }
}

/// Estimates the length of a page's delayed entries.
fn delayed_bytes(page: &Summary) -> u64 {
    page.bytes.div_ceil(page.count.max(1)) * page.delayed
}

/// A transition that has happened, with what the indexes need to follow it.
pub(crate) struct Change {
    pub(crate) from: State,
    pub(crate) to: State,
    pub(crate) sequence: Sequence,
    pub(crate) flags: HeadFlags,
    pub(crate) is_restricted: bool,
    pub(crate) is_timed: bool,
    /// The entry now waits for its `Redeliver` record.
    pub(crate) is_held: bool,
    /// The entry is ready again after a failed delivery.
    pub(crate) owes_backoff: bool,
}

/// Read access to the entries that leaves the counts free to change.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    levels: &'a Levels,
    histories: &'a Histories,
    origins: &'a Runs<Bytes>,
}

impl<'a> Reader<'a> {
    pub(crate) fn list(self, level: u8) -> Option<&'a List> {
        self.levels
            .get(usize::from(level))?
            .as_ref()
            .map(|level| &level.list)
    }

    pub(crate) fn history_of(self, slot: &Slot) -> Option<&'a History> {
        (slot.packed.history != NONE).then(|| self.histories.get(slot.packed.history))
    }

    pub(crate) fn origin(self, sequence: Sequence) -> Option<Origin> {
        self.origins.get(sequence).map(|(sequence, route)| Origin {
            route: route.clone(),
            sequence,
        })
    }
}

/// The entries of a queue, with the identity and the settings under which they are stored.
#[derive(Debug)]
pub struct Entries {
    id: QueueId,
    name: QueueName,
    policy: Arc<Policy>,
    /// It is some queue's dead-letter queue.
    dead_letters: bool,
    /// It passes its messages on to subscriptions.
    fans_out: bool,
    /// See [`Entries::set_feeds_quorum_queue`].
    feeds_quorum_queue: bool,
    /// See [`Entries::set_peer_credit`].
    peer_credit: u32,
    pub(crate) capacity: Capacity,
    levels: Lazy<Levels>,
    /// One bit for each level that exists.
    used: u16,
    histories: Lazy<Histories>,
    rare: Lazy<Rare>,
    next: Sequence,
    /// Numbers below this one are durably reserved.
    reserved: Sequence,
    /// A reservation that is not durable yet.
    reserving: Option<Reservation>,
    /// The next [`crate::DeliveryKey::epoch`].
    epoch: u32,
    /// Whether the store knows the queue. A transient one is unknown until it stores a body.
    registered: bool,
    /// The ticket of the latest batch that stored a non-persistent body.
    volatile: Ticket,
    durable: Ticket,
}

impl Entries {
    pub(crate) fn new(
        id: QueueId,
        name: QueueName,
        settings: QueueSettings,
        next: Sequence,
        reserved: Sequence,
    ) -> Entries {
        Entries {
            id,
            name,
            policy: Arc::new(settings.into()),
            dead_letters: false,
            fans_out: false,
            feeds_quorum_queue: false,
            peer_credit: 0,
            capacity: Capacity::default(),
            levels: Lazy::default(),
            used: 0,
            histories: Lazy::default(),
            rare: Lazy::default(),
            next,
            reserved,
            reserving: None,
            epoch: 0,
            registered: !id.is_transient(),
            volatile: Ticket(0),
            durable: Ticket(0),
        }
    }

    /// Returns the queue's id.
    pub fn id(&self) -> QueueId {
        self.id
    }

    /// Returns the queue's name.
    pub fn name(&self) -> &QueueName {
        &self.name
    }

    /// Returns the queue's own settings.
    pub fn settings(&self) -> &QueueSettings {
        &self.policy.queue
    }

    /// Returns the settings in force.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns whether this is a dead-letter queue.
    pub fn dead_letters(&self) -> bool {
        self.dead_letters
    }

    /// Says how many messages consumers on other nodes have asked for. Dispatch again after setting
    /// it to 0.
    pub fn set_peer_credit(&mut self, credit: u32) {
        self.peer_credit = credit;
    }

    /// Returns what [`Entries::set_peer_credit`] has set.
    pub fn peer_credit(&self) -> u32 {
        self.peer_credit
    }

    /// Says whether the queue fans out to a quorum queue, and so must persist all of its messages
    /// too.
    pub fn set_feeds_quorum_queue(&mut self, feeds_quorum_queue: bool) {
        self.feeds_quorum_queue = feeds_quorum_queue;
    }

    /// Makes an arriving message persistent if the queue persists all of its messages.
    #[inline]
    pub fn apply_durability(&self, head: &mut Head) {
        if self.policy.queue_type == Some(QueueType::Quorum) || self.feeds_quorum_queue {
            head.flags = head.flags.with(HeadFlags::PERSISTENT);
        }
    }

    /// Notes that an entry has just returned from a consumer.
    pub(crate) fn record_return(&mut self, level: u8, place: Place) {
        if self.policy.queue_type != Some(QueueType::Quorum) {
            return;
        }

        let slot = self.slot(level, place);
        let Some(history) = self.history_of(slot) else {
            return;
        };
        let key = DeliveryKey {
            sequence: slot.sequence,
            epoch: history.epoch,
            level,
        };

        let mut order = core::mem::take(&mut self.rare.return_order);
        order.push(self.reader(), key, self.counts().of(State::Available));
        self.rare.return_order = order;
    }

    /// Returns the priority level and the place of the ready entry that returned first, if this is
    /// a quorum queue.
    #[inline]
    pub(crate) fn first_returned(&mut self) -> Option<(u8, Place)> {
        if self.rare.return_order.is_empty() {
            return None;
        }
        self.find_first_returned()
    }

    #[cold]
    fn find_first_returned(&mut self) -> Option<(u8, Place)> {
        let mut order = core::mem::take(&mut self.rare.return_order);
        let first = order.first(self.reader());
        self.rare.return_order = order;
        first
    }

    /// Returns whether a time to live counts from when the message becomes ready, as in RabbitMQ.
    /// Otherwise it counts from the send, as in JMS, and also runs during a transaction or a flush.
    #[inline]
    pub(crate) fn ttl_starts_when_ready(&self, head: &Head) -> bool {
        head.has_relative_ttl()
            && (head.flags.has(HeadFlags::TTL_IMPLIED) || self.policy.queue_type.is_some())
    }

    /// Gives a newly published message the queue's delay and time to live, where it has none of its
    /// own.
    #[inline]
    pub fn apply_default_times(&self, head: &mut Head) {
        let Policy {
            ttl_ms,
            delivery_delay_ms,
            prioritized,
            max_ttl_ms,
            max_priority,
            ..
        } = *self.policy;

        if !prioritized {
            head.ignore_priority();
        } else if max_priority != 0 {
            head.scale_priority(max_priority);
        } else if self.policy.queue_type == Some(QueueType::Quorum) {
            head.reduce_to_two_levels();
        }

        if self.dead_letters {
            head.ttl_ms = 0;
            return;
        }

        if delivery_delay_ms != 0 && head.due_ms().is_none() {
            head.delay_by(delivery_delay_ms);
        }
        if ttl_ms != 0 && head.ttl_ms == 0 {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
            head.expire_at(head.arrived_ms + ttl_ms);
        }
        if max_ttl_ms != 0
            && head
                .expires_ms()
                .is_none_or(|at_ms| at_ms > head.arrived_ms + max_ttl_ms)
        {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
            head.expire_at(head.arrived_ms + max_ttl_ms);
        }
    }

    /// Returns the sequence number that the next entry gets.
    pub fn next_sequence(&self) -> Sequence {
        self.next
    }

    /// Returns whether an entry waits for a flush.
    #[inline]
    pub fn has_unflushed(&self) -> bool {
        self.used_levels().any(|level| !level.staged.is_empty())
    }

    /// Returns one of the entries that are set aside as unreadable.
    pub fn any_damaged(&self) -> Option<Sequence> {
        self.rare.damaged.first().map(|(_, sequence)| *sequence)
    }

    /// Makes sure that the store knows the queue. Call it before handing the store a spilled body.
    pub fn register(&mut self, batch: &mut Batch) {
        if self.registered {
            return;
        }
        self.registered = true;

        // The real name may be used again before the deletion of this queue is stored.
        let name = QueueName::new(&alloc::format!("$transient.{}", self.id))
            .expect("the name is short and printable");
        batch.push(Op::QueueCreate {
            id: self.id,
            name,
            settings: QueueSettings::default(),
            reserved: 0,
        });
    }

    /// Returns where an entry comes from, if it has arrived from another broker.
    pub fn origin_of(&self, sequence: Sequence) -> Option<Origin> {
        self.reader().origin(sequence)
    }

    /// Restores the origins of recovered entries.
    pub fn recover_origins(&mut self, run: OriginRun) {
        self.rare.origins.insert(run);
    }

    /// Returns what was discarded since the last call.
    pub fn take_discards(&mut self) -> Discards {
        let discards = self
            .rare
            .allocated()
            .map(|rare| core::mem::take(&mut rare.discards))
            .unwrap_or_default();

        let removed = core::mem::take(&mut self.capacity.counts_mut().unreported);
        assert_eq!(
            removed,
            discards.total(),
            "queue {}: every discarded message has a reason",
            self.name
        );
        discards
    }

    /// What was added to an entry since it was stored.
    pub fn overlay(&self, level: u8, sequence: Sequence) -> Option<&Overlay> {
        self.history_of(self.slot_at(level, sequence)?)?
            .overlay
            .as_deref()
    }

    /// Returns the past of a delivery, or the default if the entry has left the queue.
    #[cold]
    pub fn past(&self, key: DeliveryKey) -> Past {
        let Some(history) = self
            .slot_at(key.level, key.sequence)
            .and_then(|slot| self.history_of(slot))
        else {
            return Past::default();
        };

        let has_failed = history.attempts > 0;
        let delay_ms = if has_failed {
            self.policy.backoff_ms(history.attempts)
        } else {
            0
        };
        Past {
            has_failed,
            is_recovered: history.is_recovered,
            delay_ms: delay_ms.try_into().unwrap_or(u32::MAX),
        }
    }

    /// Sets the delivery count and the overlay of an entry that was enqueued in this turn.
    pub fn restore_history(
        &mut self,
        sequence: Sequence,
        deliveries: u32,
        overlay: Option<Box<Overlay>>,
        turn: &mut Turn<'_>,
    ) {
        let Some((level, place, _)) = self.find_live(sequence) else {
            return;
        };

        let packed = &mut self.slot_mut(level, place).packed;
        packed.set(Flag::Overlay, overlay.is_some());
        if packed.persistent() {
            let entry = EntryKey {
                queue: self.id,
                sequence,
            };
            turn.batch.push(Op::Redeliver {
                entry,
                deliveries,
                attempts: 0,
                overlay: overlay.clone(),
            });
        }

        let history = self.ensure_history(level, place);
        history.deliveries = deliveries;
        history.overlay = overlay;
    }

    // Settings and roles.

    /// Changes the settings in force, the dead-letter role or the fan-out role, and then the limits
    /// that follow from them.
    pub(crate) fn configure(&mut self, setting: Setting) {
        match setting {
            Setting::Policy(policy) => self.policy = policy,
            Setting::Own(settings) => Arc::make_mut(&mut self.policy).queue = settings,
            Setting::DeadLetters(dead_letters) => self.dead_letters = dead_letters,
            Setting::FansOut(fans_out) => {
                self.fans_out = fans_out;
                self.capacity.set_downstream((0, 0));
            }
        }
        self.capacity
            .set_limits(&self.policy, self.dead_letters, self.fans_out);
    }

    /// Returns whether delays and expiry apply here. A topic leaves them to its subscriptions,
    /// unless it is transient: then it may feed a lane, which carries no delay.
    pub(crate) fn runs_timers(&self) -> bool {
        !self.fans_out && (self.id.kind() != QueueKind::Topic || self.id.is_transient())
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.registered
    }

    // Lookups.

    #[inline(always)]
    pub(crate) fn counts(&self) -> &PackedCounts {
        self.capacity.counts()
    }

    #[inline(always)]
    pub(crate) fn counts_mut(&mut self) -> &mut PackedCounts {
        self.capacity.counts_mut()
    }

    /// Returns the existing levels, from the lowest.
    #[inline]
    fn used_levels(&self) -> impl Iterator<Item = &Level> {
        let mut left = self.used;
        core::iter::from_fn(move || {
            let level = left.trailing_zeros() as usize;
            left &= left.wrapping_sub(1);
            self.levels.get(level)?.as_deref()
        })
    }

    fn level_mut(&mut self, level: u8) -> &mut Level {
        let at = &mut self.levels[usize::from(level)];
        if at.is_none() {
            self.used |= 1 << level;
        }
        at.get_or_insert_default()
    }

    /// The list of a level that holds an entry.
    pub(crate) fn list(&self, level: u8) -> &List {
        &self.levels[usize::from(level)]
            .as_ref()
            .expect("a level with an entry")
            .list
    }

    /// The list of a level that holds an entry.
    pub(crate) fn list_mut(&mut self, level: u8) -> &mut List {
        &mut self.levels[usize::from(level)]
            .as_mut()
            .expect("a level with an entry")
            .list
    }

    pub(crate) fn find(&self, level: u8, sequence: Sequence) -> Option<Place> {
        self.levels
            .get(usize::from(level))?
            .as_ref()?
            .list
            .find(sequence)
    }

    /// Returns the level, place and state of the entry with this sequence number, unless it is
    /// gone.
    pub(crate) fn find_live(&self, sequence: Sequence) -> Option<(u8, Place, State)> {
        for level in (0..10).filter(|level| self.used & (1 << level) != 0) {
            let Some(place) = self.find(level, sequence) else {
                continue;
            };
            let state = self.slot(level, place).packed.state();
            if state != State::Gone {
                return Some((level, place, state));
            }
        }
        None
    }

    /// One bit for each level that exists.
    pub(crate) fn level_bits(&self) -> u16 {
        self.used
    }

    /// The lists that exist, from the lowest level.
    #[inline]
    pub(crate) fn lists(&self) -> impl Iterator<Item = &List> {
        self.used_levels().map(|level| &level.list)
    }

    /// The list of a level, which is created if necessary.
    pub(crate) fn ensure_list(&mut self, level: u8) -> &mut List {
        &mut self.level_mut(level).list
    }

    #[inline]
    pub(crate) fn try_list_mut(&mut self, level: u8) -> Option<&mut List> {
        self.levels[usize::from(level)]
            .as_mut()
            .map(|level| &mut level.list)
    }

    #[inline]
    pub(crate) fn slot(&self, level: u8, place: Place) -> &Slot {
        self.list(level).slot(place)
    }

    #[inline]
    pub(crate) fn slot_mut(&mut self, level: u8, place: Place) -> &mut Slot {
        self.list_mut(level).slot_mut(place)
    }

    /// The slot with this number, which may be a tombstone.
    pub(crate) fn slot_at(&self, level: u8, sequence: Sequence) -> Option<&Slot> {
        self.find(level, sequence)
            .map(|place| self.slot(level, place))
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader {
            levels: &self.levels,
            histories: &self.histories,
            origins: &self.rare.origins,
        }
    }

    /// Returns a reader, and the total of messages whose fields were read.
    pub(crate) fn counting_reader(&mut self) -> (Reader<'_>, &mut u64) {
        let reader = Reader {
            levels: &self.levels,
            histories: &self.histories,
            origins: &self.rare.origins,
        };
        (reader, &mut self.capacity.counts_mut().examined)
    }

    pub(crate) fn origins(&self) -> &Runs<Bytes> {
        &self.rare.origins
    }

    /// Returns a damaged entry with a sequence number below `below`.
    pub(crate) fn damaged_below(&self, below: Sequence) -> Option<(u8, Sequence)> {
        (0..10).find_map(|level| {
            self.rare
                .damaged
                .range((level, 0)..(level, below))
                .next()
                .copied()
        })
    }

    // Histories.

    #[inline]
    pub(crate) fn histories(&self) -> &Histories {
        &self.histories
    }

    #[inline]
    pub(crate) fn histories_mut(&mut self) -> &mut Histories {
        &mut self.histories
    }

    pub(crate) fn history_of(&self, slot: &Slot) -> Option<&History> {
        self.reader().history_of(slot)
    }

    /// Returns the history of an entry, which is created if necessary.
    pub(crate) fn ensure_history(&mut self, level: u8, place: Place) -> &mut History {
        let Slot { sequence, packed } = self.levels[usize::from(level)]
            .as_mut()
            .expect("a level with an entry")
            .list
            .slot_mut(place);
        if packed.history == NONE {
            packed.history = self.histories.add(level, *sequence);
        }
        self.histories.get_mut(packed.history)
    }

    /// Gives a history to a slot that is not in its list yet, unless there is nothing to record.
    #[inline]
    pub(crate) fn init_history(
        &mut self,
        slot: &mut Slot,
        deliveries: u32,
        attempts: u32,
        overlay: Option<Box<Overlay>>,
    ) {
        if deliveries > 0 || attempts > 0 || overlay.is_some() {
            slot.packed.set(Flag::Overlay, overlay.is_some());
            slot.packed.history = self.histories.add(slot.packed.level(), slot.sequence);

            let history = self.histories.get_mut(slot.packed.history);
            history.deliveries = deliveries;
            history.attempts = attempts;
            history.overlay = overlay;
        }
    }

    pub(crate) fn drop_history(&mut self, level: u8, place: Place) {
        let index = core::mem::replace(&mut self.slot_mut(level, place).packed.history, NONE);
        self.histories.remove(index);
    }

    /// Returns a new [`crate::DeliveryKey::epoch`].
    #[inline]
    pub(crate) fn next_epoch(&mut self) -> u32 {
        let epoch = self.epoch;
        self.epoch = epoch.wrapping_add(1);
        epoch
    }

    // New entries.

    /// Draws `count` consecutive sequence numbers and returns the first. If their reservation is
    /// not durable yet, also returns its ticket. Their entries must stay hidden until then, or a
    /// later start could draw the numbers again.
    pub(crate) fn draw(&mut self, count: u64, turn: &mut Turn<'_>) -> (Sequence, Option<Ticket>) {
        let first = self.next;
        self.next += count;

        let enough = match self.reserving {
            None => self.next + RESERVE / 2 < self.reserved,
            Some(pending) => self.next <= pending.up_to.get(),
        };
        if !enough {
            let up_to = self.reserved.max(self.next) + RESERVE;
            turn.batch.push(Op::Reserve {
                queue: self.id,
                up_to,
            });
            self.reserving = Some(Reservation {
                ticket: turn.ticket,
                up_to: NonZeroU64::new(up_to).expect("a reservation is not empty"),
            });
        }

        match self.reserving {
            Some(pending) if self.next > self.reserved => (first, Some(pending.ticket)),
            _ => (first, None),
        }
    }

    /// The lowest number that waits for a flush.
    pub(crate) fn first_staged(&self) -> Option<Sequence> {
        self.levels
            .iter()
            .flatten()
            .filter_map(|level| level.staged.front())
            .map(|(_, sequence)| *sequence)
            .min()
    }

    /// Writes an entry's `Enqueue` record, which is volatile for a non-persistent message.
    pub(crate) fn store(
        &mut self,
        sequence: Sequence,
        head: Head,
        content: Stored,
        turn: &mut Turn<'_>,
    ) {
        let volatile = !head.persistent();
        if volatile {
            self.volatile = turn.ticket;
            self.register(turn.batch);
        }

        turn.batch.push(Op::Enqueue {
            queue: self.id,
            sequence,
            head,
            content,
            volatile,
        });
    }

    /// Adds a message at the tail. Returns its slot, which is staged or ready.
    #[inline(always)]
    pub(crate) fn append(&mut self, message: Enqueue, turn: &mut Turn<'_>) -> Slot {
        let Enqueue {
            head,
            content,
            stored,
            overlay,
        } = message;
        let persistent = head.persistent();
        assert!(
            !persistent || stored.is_some(),
            "a persistent message is in the batch"
        );

        let (sequence, reservation) = self.draw(1, turn);
        let level = head.level();
        // A non-persistent entry does not overtake a persistent one that waits for its flush
        // (invariant 4).
        let before = self
            .level_mut(level)
            .staged
            .back()
            .map(|(ticket, _)| *ticket);
        let until = if persistent {
            Some(turn.ticket)
        } else {
            before.max(reservation)
        };

        let state = State::birth(until.is_some());
        let mut slot = Slot {
            sequence,
            packed: Packed::new(head, content, state),
        };
        if let Some(stored) = stored {
            slot.packed.set(Flag::Stored, true);
            self.store(sequence, head, stored, turn);
        }
        self.init_history(&mut slot, 0, 0, overlay);

        self.counts_mut().on_added(state, slot.packed.length());
        if head.due_ms().is_some() && until.is_some() {
            self.counts_mut().unflushed_delayed += 1;
        }

        let level = self.level_mut(level);
        level.list.push(slot);
        if let Some(ticket) = until {
            level.staged.push_back((ticket, sequence));
        }
        slot
    }

    /// Handles [`crate::Input::Reserve`].
    pub(crate) fn reserve(
        &mut self,
        head: Head,
        content: Content,
        stored: bool,
        deliveries: u32,
        overlay: Option<Box<Overlay>>,
        turn: &mut Turn<'_>,
    ) -> Sequence {
        let mut slot = Slot {
            sequence: self.draw(1, turn).0,
            packed: Packed::new(head, content, State::Staged),
        };
        slot.packed.set(Flag::Stored, stored);

        let overlay = overlay.filter(|overlay| **overlay != Overlay::default());
        self.init_history(&mut slot, deliveries, 0, overlay);

        self.counts_mut()
            .on_added(State::Staged, slot.packed.length());
        self.ensure_list(head.level()).push(slot);
        slot.sequence
    }

    /// Converts a stored entry, and registers its history.
    pub(crate) fn unpack(&mut self, entry: RecoveredEntry, state: State) -> Slot {
        let RecoveredEntry {
            key,
            head,
            content,
            deliveries,
            attempts,
            suspect,
            overlay,
        } = entry;
        let mut slot = Slot {
            sequence: key.sequence,
            packed: Packed::new(head, content, state),
        };
        slot.packed.set(Flag::Stored, true);

        let overlay = overlay.filter(|overlay| **overlay != Overlay::default());
        self.init_history(&mut slot, deliveries, attempts, overlay);
        if suspect.is_some() && slot.packed.history == NONE {
            slot.packed.history = self.histories.add(head.level(), key.sequence);
        }
        if slot.packed.history != NONE {
            self.histories.get_mut(slot.packed.history).is_recovered = true;
        }
        slot
    }

    /// Adds a ready entry from before this start.
    pub(crate) fn recover(&mut self, entry: RecoveredEntry) -> Slot {
        let slot = self.unpack(entry, State::Available);
        self.counts_mut().recovered(1, slot.packed.length());

        if !planted(Planted::ReuseSequence) {
            self.next = self.next.max(slot.sequence + 1);
        } else if slot.packed.level() == DEFAULT_LEVEL {
            self.next = slot.sequence + 1;
        }

        self.ensure_list(slot.packed.level()).push(slot);
        slot
    }

    /// Counts the entries of a page from before this start.
    pub(crate) fn recover_summary(&mut self, page: &Summary) {
        self.counts_mut().recovered(page.count, page.bytes);
        self.counts_mut().shift(
            State::Available,
            State::Scheduled,
            page.delayed,
            delayed_bytes(page),
        );
        self.next = self.next.max(page.last + 1);
    }

    // Durability.

    /// The lowest ticket that an entry or a reservation waits for.
    pub(crate) fn awaited_ticket(&self) -> Option<Ticket> {
        let staged = self
            .used_levels()
            .filter_map(|level| level.staged.front().map(|(ticket, _)| *ticket));
        staged
            .chain(self.reserving.map(|pending| pending.ticket))
            .chain(self.rare.held.front().map(|hold| hold.ticket))
            .min()
    }

    #[inline]
    pub(crate) fn awaits_any_ticket(&self) -> bool {
        self.has_unflushed() || self.reserving.is_some() || !self.rare.held.is_empty()
    }

    pub(crate) fn durable(&self) -> Ticket {
        self.durable
    }

    #[inline]
    pub(crate) fn set_durable(&mut self, up_to: Ticket) {
        self.durable = up_to;
        if let Some(pending) = self.reserving
            && pending.ticket <= up_to
        {
            self.reserved = pending.up_to.get();
            self.reserving = None;
        }
    }

    /// Makes the newest entry of a level wait for this turn's batch.
    pub(crate) fn stage(&mut self, level: u8, sequence: Sequence, turn: &Turn<'_>) {
        self.level_mut(level)
            .staged
            .push_back((turn.ticket, sequence));
    }

    /// Returns the first entry of a level that waits for a flush, and stops tracking it, if its
    /// ticket `is_due`.
    #[inline(always)]
    pub(crate) fn pop_staged(
        &mut self,
        level: u8,
        is_due: impl Fn(Ticket) -> bool,
    ) -> Option<Place> {
        let level = self.levels[usize::from(level)].as_mut()?;
        let (_, sequence) = level.staged.pop_front_if(|(ticket, _)| is_due(*ticket))?;
        let place = level
            .list
            .find(sequence)
            .expect("a staged entry is in its list");

        if level.list.slot(place).packed.head().due_ms().is_some() {
            let delayed = &mut self.counts_mut().unflushed_delayed;
            *delayed = delayed.saturating_sub(1);
        }
        Some(place)
    }

    /// Keeps an entry that is ready, or has come home, from consumers until this turn's batch is
    /// durable.
    pub(crate) fn hold(&mut self, level: u8, sequence: Sequence, turn: &Turn<'_>) {
        let place = self
            .find(level, sequence)
            .expect("what is ready is in its list");
        self.slot_mut(level, place).packed.set(Flag::Held, true);
        self.rare.held.push_back(Hold {
            ticket: turn.ticket,
            level,
            sequence,
        });
    }

    /// Returns whether a non-persistent body may still be on its way into the store.
    pub(crate) fn volatile_pending(&self) -> bool {
        self.volatile > self.durable
    }

    /// The ticket that the latest held entry waits for.
    pub(crate) fn last_hold(&self) -> Option<Ticket> {
        self.rare.held.back().map(|hold| hold.ticket)
    }

    /// Ends the next hold whose record is durable, and returns its entry.
    #[inline]
    pub(crate) fn pop_held(&mut self) -> Option<(u8, Place)> {
        loop {
            let held = &mut self.rare.allocated()?.held;
            let Hold {
                level, sequence, ..
            } = held.pop_front_if(|hold| hold.ticket <= self.durable)?;

            // The entry may have been purged meanwhile.
            if let Some(place) = self.find(level, sequence) {
                self.slot_mut(level, place).packed.set(Flag::Held, false);
                return Some((level, place));
            }
        }
    }

    // Loads of bodies.

    pub(crate) fn is_loading(&mut self, level: u8) -> bool {
        self.level_mut(level).loading.is_some()
    }

    pub(crate) fn begin_load(&mut self, load: Load) {
        self.level_mut(load.level).loading = Some(load);
    }

    pub(crate) fn end_load(&mut self, Loaded { load, bodies, .. }: &Loaded) {
        let level = self.level_mut(load.level);
        if level.loading == Some(*load) {
            level.loading = None;
        }

        level.ahead = bodies.last().map(|last| ReadAhead {
            middle: bodies[bodies.len() / 2].sequence,
            last: last.sequence,
        });
    }

    /// Returns where the next load should begin, once half of the latest one has been delivered.
    #[inline(always)]
    pub(crate) fn take_read_ahead(
        &mut self,
        level: u8,
        given: Sequence,
        oldest_resident: u64,
    ) -> Option<Sequence> {
        let Level {
            list,
            loading,
            ahead,
            ..
        } = self.level_mut(level);
        let ReadAhead { middle, last } = (*ahead)?;
        if given < middle || loading.is_some() {
            return None;
        }
        *ahead = None;

        let slot = list.after(last)?;
        let is_needed = slot.packed.state() == State::Available
            && !slot.packed.resident(oldest_resident)
            && list
                .pages
                .barrier_from(last)
                .is_none_or(|barrier| barrier > slot.sequence);
        is_needed.then_some(slot.sequence)
    }

    // Changes of state.

    /// Applies `event` to an entry, with its counts, its place among the ready entries and its
    /// record. Nothing else changes the state of an entry in a list. The entry's timer stops first,
    /// because that may write a record too.
    ///
    /// Panics if the event is illegal in the entry's state.
    #[inline(always)]
    pub(crate) fn apply(
        &mut self,
        level: u8,
        place: Place,
        event: Event,
        timers: &mut Lazy<Timers>,
        turn: &mut Turn<'_>,
    ) -> Change {
        let list = &mut self.levels[usize::from(level)]
            .as_mut()
            .expect("a level with an entry")
            .list;
        let slot = list.slot_mut(place);

        let transition = match slot.apply(event) {
            Ok(transition) => transition,
            Err(illegal) => panic!("queue {}: {illegal}", self.name),
        };
        let Transition { from, to, .. } = transition;
        let is_timed = slot.packed.is_timed();
        if is_timed {
            timers.stop(self.id, slot, from, turn);
        }

        let is_restricted = slot.packed.has(Flag::Restricted);
        let flags = slot.packed.head().flags;
        let stored = slot.packed.has(Flag::Stored);
        let persistent = slot.packed.persistent();
        let sequence = slot.sequence;
        let length = slot.packed.length();
        let history = slot.packed.history;
        let deliveries = if history == NONE {
            0
        } else {
            self.histories.get(history).deliveries
        };

        let counts = &mut **self.capacity.counts_mut();
        counts.on_transition(&transition, length, deliveries);
        counts.latency.observe(
            &transition,
            deliveries,
            slot.packed.arrived_ms,
            turn.broker_ms,
        );

        // Write the record.
        let mut is_held = false;
        match transition.record {
            Record::Acknowledge if stored && !planted(Planted::ForgetAcknowledgement) => {
                turn.batch.acknowledge(self.id, sequence)
            }
            // The transaction's record omits a non-persistent entry, so its spilled body is deleted
            // here.
            Record::Decided if transition.to == State::Gone => {
                if stored && !persistent {
                    turn.batch.acknowledge(self.id, sequence);
                }
            }
            Record::Redeliver | Record::Decided => {
                let history = self.histories.get_mut(history);
                history.count(&transition);
                if stored && persistent && transition.record == Record::Redeliver {
                    slot.packed.set(Flag::Held, true);
                    self.rare.held.push_back(Hold {
                        ticket: turn.ticket,
                        level,
                        sequence,
                    });
                    turn.batch.push(redeliver_op(self.id, sequence, history));
                    is_held = true;
                }
            }
            // The record of a relocation names its target: `relocate` writes it.
            Record::None | Record::Acknowledge | Record::Relocate => {}
        }

        // Update the list.
        let mut owes_backoff = false;
        if from == State::Available {
            list.remove_ready(sequence, is_restricted);
        }
        match to {
            State::Available => {
                list.add_ready(sequence, is_restricted);
                if history != NONE {
                    owes_backoff =
                        core::mem::take(&mut self.histories.get_mut(history).owes_backoff);
                }
            }
            State::Gone => {
                // Lookups still find the tombstone, whereas its history is freed or reused.
                list.slot_mut(place).packed.history = NONE;
                list.make_tombstone(place);
                if let Some(rare) = self.rare.allocated()
                    && !rare.origins.is_empty()
                {
                    rare.origins.remove(sequence..sequence + 1);
                }
                if history != NONE {
                    self.histories.remove(history);
                }
            }
            _ => {}
        }

        Change {
            from,
            to,
            sequence,
            flags,
            is_restricted,
            is_timed,
            is_held,
            owes_backoff,
        }
    }

    pub(crate) fn on_damaged(&mut self, level: u8, sequence: Sequence) {
        self.rare.damaged.insert((level, sequence));
    }

    pub(crate) fn on_discarded(&mut self, level: u8, sequence: Sequence, reason: DiscardReason) {
        self.rare.damaged.remove(&(level, sequence));
        self.rare.discards.add(reason, 1);
    }

    /// Counts the entries of a page that the store does not have as discarded.
    pub(crate) fn on_missing(&mut self, page: &Summary) {
        self.counts_mut().shift(
            State::Scheduled,
            State::Available,
            page.delayed,
            delayed_bytes(page),
        );
        self.counts_mut().lost(page.count, page.bytes);
        self.rare.discards.add(DiscardReason::Missing, page.count);
    }

    // Upkeep.

    /// Frees the memory that is kept for reuse. `is_empty` says that the queue has no entries and
    /// no pager.
    pub(crate) fn release_memory(&mut self, is_empty: bool) {
        for (index, allocation) in self.levels.allocated().into_iter().flatten().enumerate() {
            let Some(level) = allocation else {
                continue;
            };
            if is_empty && level.loading.is_none() && !level.list.returns.has_cursors() {
                *allocation = None;
                self.used &= !(1 << index);
            } else {
                level.list.shrink_to_fit();
                level.staged.shrink_to_fit();
            }
        }

        self.counts_mut().pack();
        self.histories.release_if(|histories| histories.len() == 0);
        self.rare.release_if(|rare| rare.is_unused(is_empty));
        self.levels.release_if(|_| self.used == 0);
    }

    /// Checks the lists, the histories and the counts. `counted` and `bytes` are those of the
    /// entries that have no slot.
    pub(crate) fn audit_counts(
        &self,
        mut counted: [u64; State::ALL.len()],
        mut bytes: u64,
    ) -> Result<(), &'static str> {
        let mut histories = 0;
        for level in self.levels.iter().flatten() {
            level.list.audit()?;
            for slot in level.list.live() {
                counted[slot.packed.state() as usize] += 1;
                if slot.packed.state().in_depth() {
                    bytes += slot.packed.length();
                }
                if slot.packed.history == NONE {
                    continue;
                }

                histories += 1;
                let history = self.histories.get(slot.packed.history);
                if (history.level, history.sequence) != (slot.packed.level(), slot.sequence) {
                    return Err("a history belongs to another entry");
                }
            }
        }

        if State::ALL
            .iter()
            .any(|state| counted[*state as usize] != self.counts().of(*state))
        {
            return Err("a state is miscounted");
        }
        if bytes != self.counts().stats().bytes {
            return Err("the bytes are miscounted");
        }
        if histories != self.histories.len() {
            return Err("a history has no entry");
        }
        if !self.counts().with_totals().conserved() {
            return Err("entries came or went uncounted");
        }
        if self.counts().with_totals().unreported != self.rare.discards.total() {
            return Err("an entry was discarded without a reason");
        }
        Ok(())
    }
}

/// A change of a queue's settings or roles.
pub(crate) enum Setting {
    Policy(Arc<Policy>),
    /// The queue's own settings, which are a part of its policy.
    Own(QueueSettings),
    DeadLetters(bool),
    FansOut(bool),
}
