//! The entries of a queue: their lists, their sequence numbers, their histories, and the one place
//! where a state changes.

mod adding;
mod durability;
mod loads;
mod settings;
mod top_priority;
mod transitions;

pub(crate) use top_priority::HIGHEST_LEVEL;

use crate::backlog::Sparing;
use crate::consumers::MAX_BLOCKED_CREDIT;
use crate::counts::PackedCounts;
use crate::discard::Discards;
use crate::entry::State;
use crate::footprint::{Empty, Lazy};
use crate::history::{Histories, History, NONE};
use crate::input::{DeliveryKey, Turn};
use crate::limits::{Capacity, Usage};
use crate::list::{List, Place};
use crate::paging::SequenceSet;
use crate::rejected::RejectedEntries;
use crate::retention::Retention;
use crate::returns::ReturnOrder;
use crate::settle::EarlierDeliveries;
use crate::slot::{Flag, Slot};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use bytes::Bytes;
use core::num::NonZeroU64;
use packhorse_model::{
    EntryKey, HeadFlags, Origin, Overlay, Policy, QueueId, QueueName, QueueSettings, QueueType,
    Sequence, SortedMap, SortedSet,
};
use packhorse_store::{Batch, Load, Op, OriginRun, Runs, Ticket};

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
    /// The entries that wait for a flush, each with the ticket that makes it ready, in order.
    staged: VecDeque<(Ticket, Sequence)>,
    /// The load of bodies that is in flight.
    loading: Option<Load>,
    ahead: Option<ReadAhead>,
}

impl Level {
    #[cold]
    #[inline(never)]
    fn allocate() -> Box<Level> {
        Box::default()
    }
}

type Levels = [Option<Box<Level>>; 10];

impl Empty for Levels {
    const EMPTY: &'static Levels = &[const { None }; 10];
}

/// The collections that are empty while messages simply flow. They share one allocation.
#[derive(Debug, Default)]
struct RareCollections {
    /// Returned and suspect entries that wait for their record to be durable, by ascending ticket.
    held: VecDeque<Hold>,
    /// The level and the sequence number of each entry whose body cannot be read.
    damaged: SortedSet<(u8, Sequence)>,
    /// Discards that the queue's owner has not taken yet.
    discards: Discards,
    /// Origins of the live entries that arrived over a lane.
    origins: Runs<Bytes>,
    return_order: ReturnOrder,
    /// The ready entries whose priority is above the highest level, by priority. No set is empty.
    top_priorities: SortedMap<u8, SequenceSet>,
    rejected: RejectedEntries,
    /// The reserved copies that have been neither released nor abandoned.
    undecided_copies: Usage,
    retention: Retention,
}

impl Empty for RareCollections {
    const EMPTY: &'static RareCollections = &RareCollections {
        held: VecDeque::new(),
        damaged: SortedSet::new(),
        discards: Discards::NONE,
        origins: Runs::new(),
        return_order: ReturnOrder::EMPTY,
        top_priorities: SortedMap::new(),
        rejected: RejectedEntries::EMPTY,
        retention: Retention::EMPTY,
        undecided_copies: Usage {
            messages: 0,
            bytes: 0,
        },
    };
}

impl RareCollections {
    /// Returns whether the allocation can be freed. In an empty queue, `return_order` and
    /// `top_priorities` name only entries that are gone, and so do not count.
    fn is_unused(&self, is_queue_empty: bool) -> bool {
        let RareCollections {
            held,
            damaged,
            discards,
            origins,
            return_order,
            top_priorities,
            rejected,
            undecided_copies,
            retention,
        } = self;
        undecided_copies.messages == 0
            && held.is_empty()
            && retention.is_unused()
            && damaged.is_empty()
            && discards.total() == 0
            && origins.is_empty()
            && rejected.is_empty()
            && (is_queue_empty || return_order.is_empty())
            && (is_queue_empty || top_priorities.is_empty())
    }
}

/// A transition that has happened, with what the indexes need to follow it.
pub(crate) struct Change {
    pub(crate) from: State,
    pub(crate) to: State,
    pub(crate) sequence: Sequence,
    pub(crate) flags: HeadFlags,
    /// Some consumer has refused the entry.
    pub(crate) is_restricted: bool,
    /// The entry has a time to live or a delay.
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
    /// This queue is the dead-letter queue of another.
    dead_letters: bool,
    /// This queue passes its messages on to subscriptions.
    fans_out: bool,
    /// One of those subscriptions is a quorum queue, so all messages are persisted.
    feeds_quorum_queue: bool,
    /// How many messages consumers on other nodes have asked for.
    peer_credit: u16,
    sparing: Sparing,
    /// A non-persistent entry has become ready since the queue was last empty.
    pub(crate) may_have_non_persistent: bool,
    pub(crate) capacity: Capacity,
    levels: Lazy<Levels>,
    /// One bit for each level that exists.
    level_bits: u16,
    histories: Lazy<Histories>,
    rare: Lazy<RareCollections>,
    /// The sequence number of the next entry.
    next: Sequence,
    /// Sequence numbers below this one are durably reserved, so no later start assigns them.
    reserved: Sequence,
    /// A reservation that is not durable yet.
    reserving: Option<Reservation>,
    /// The next [`crate::DeliveryKey::epoch`].
    epoch: u32,
    /// Whether the store knows the queue. A transient one is unknown until it stores a body.
    registered: bool,
    /// The ticket of the latest batch that stored a non-persistent body.
    volatile: Ticket,
    /// The highest ticket that the queue knows to be durable.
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
            sparing: Sparing::Nothing,
            may_have_non_persistent: false,
            capacity: Capacity::default(),
            levels: Lazy::default(),
            level_bits: 0,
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

    /// Sets how many messages consumers on other nodes have asked for, up to 65,535. Dispatch after
    /// setting it to 0, because limits and expiry then apply to the messages that were kept for them.
    pub fn set_peer_credit(&mut self, credit: u32) {
        self.peer_credit = u16::try_from(credit).unwrap_or(u16::MAX);
    }

    /// Returns how many messages consumers on other nodes have asked for.
    pub fn peer_credit(&self) -> u32 {
        self.peer_credit.into()
    }

    /// Returns how many messages a rule must leave alone, because consumers on other nodes wait for
    /// them or may do so. `needed` is the least sparing that covers that rule.
    pub(crate) fn awaited_elsewhere(&self, needed: Sparing) -> u64 {
        let spared = if self.sparing >= needed {
            MAX_BLOCKED_CREDIT
        } else {
            0
        };
        spared.max(self.peer_credit.into())
    }

    /// Notes that a consumer has just returned an entry. A quorum queue redelivers entries in the
    /// order of their returns, and other queues ignore this.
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

        // Take the order out, because `push` borrows all of the entries.
        let mut order = core::mem::take(&mut self.rare.return_order);
        order.push(self.reader(), key, self.counts().of(State::Available));
        self.rare.return_order = order;
    }

    /// Returns the priority level and the place of the ready entry that returned first.
    pub(crate) fn first_returned(&mut self) -> Option<(u8, Place)> {
        if self.rare.return_order.is_empty() {
            return None;
        }

        // Take the order out, because `first` borrows all of the entries.
        let mut order = core::mem::take(&mut self.rare.return_order);
        let first = order.first(self.reader());
        self.rare.return_order = order;
        first
    }

    #[inline]
    pub(crate) fn rejected(&self) -> &RejectedEntries {
        &self.rare.rejected
    }

    pub(crate) fn rejected_mut(&mut self) -> &mut RejectedEntries {
        &mut self.rare.rejected
    }

    /// Returns the sequence number that the next entry gets.
    pub fn next_sequence(&self) -> Sequence {
        self.next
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

        // The stored name is made from the id, because a new queue may take the real name before
        // the deletion of this one is stored.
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

    /// Returns the annotations and the dead-letter record that an entry has got since it was
    /// stored.
    pub fn overlay(&self, level: u8, sequence: Sequence) -> Option<&Overlay> {
        self.history_of(self.slot_at(level, sequence)?)?
            .overlay
            .as_deref()
    }

    /// Returns how the earlier deliveries of an entry ended, with no attempts if it is gone.
    #[cold]
    pub fn past(&self, key: DeliveryKey) -> EarlierDeliveries {
        let slot = self.slot_at(key.level, key.sequence);
        let history = slot.and_then(|slot| self.history_of(slot));
        let attempts = history.map_or(0, |history| history.attempts);

        let delay_ms = if attempts > 0 {
            self.policy.backoff_ms(attempts)
        } else {
            0
        };
        EarlierDeliveries {
            attempts,
            delay_ms: delay_ms.try_into().unwrap_or(u32::MAX),
            has_queue_type: self.policy.queue_type.is_some(),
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
        let mut left = self.level_bits;
        core::iter::from_fn(move || {
            let level = left.trailing_zeros() as usize;
            // Clear the lowest set bit.
            left &= left.wrapping_sub(1);
            self.levels.get(level)?.as_deref()
        })
    }

    /// Returns a level, which is created if necessary.
    #[inline(always)]
    fn level_mut(&mut self, level: u8) -> &mut Level {
        let at = &mut self.levels[usize::from(level)];
        if at.is_none() {
            self.level_bits |= 1 << level;
        }
        at.get_or_insert_with(Level::allocate)
    }

    /// Returns a level's list. Panics if the level does not exist.
    pub(crate) fn list(&self, level: u8) -> &List {
        &self.levels[usize::from(level)]
            .as_ref()
            .expect("a level with an entry")
            .list
    }

    /// Returns a level's list. Panics if the level does not exist.
    pub(crate) fn list_mut(&mut self, level: u8) -> &mut List {
        &mut self.levels[usize::from(level)]
            .as_mut()
            .expect("a level with an entry")
            .list
    }

    /// Returns the place of a resident entry, or of its tombstone.
    #[inline]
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
        for level in (0..10).filter(|level| self.level_bits & (1 << level) != 0) {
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
        self.level_bits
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

    /// Returns a reader, and the counter to increase for each message whose fields are read.
    pub(crate) fn counting_reader(&mut self) -> (Reader<'_>, &mut u64) {
        let reader = Reader {
            levels: &self.levels,
            histories: &self.histories,
            origins: &self.rare.origins,
        };
        (reader, &mut self.capacity.counts_mut().examined)
    }

    #[inline]
    pub(crate) fn retention(&self) -> &Retention {
        &self.rare.retention
    }

    pub(crate) fn retention_mut(&mut self) -> &mut Retention {
        &mut self.rare.retention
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

    /// Borrows a slot together with the histories.
    #[inline(always)]
    pub(crate) fn split_slot(
        &mut self,
        level: u8,
        place: Place,
    ) -> (&mut Slot, &mut Lazy<Histories>) {
        let level = self.levels[usize::from(level)]
            .as_mut()
            .expect("a level with an entry");
        (level.list.slot_mut(place), &mut self.histories)
    }

    /// Returns the history of an entry, which is created if necessary.
    pub(crate) fn ensure_history(&mut self, level: u8, place: Place) -> &mut History {
        let (Slot { sequence, packed }, histories) = self.split_slot(level, place);
        if packed.history == NONE {
            packed.history = histories.add(level, *sequence);
        }
        histories.get_mut(packed.history)
    }

    /// Gives a history to a slot that is not in its list yet, unless there is nothing to record.
    #[inline(always)]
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

    // Upkeep.

    /// Frees the memory that is kept for reuse. `is_empty` says that the queue has no entries and
    /// no pager.
    pub(crate) fn release_memory(&mut self, is_empty: bool) {
        for (index, allocation) in self.levels.allocated().into_iter().flatten().enumerate() {
            let Some(level) = allocation else {
                continue;
            };
            let is_unused =
                is_empty && level.loading.is_none() && !level.list.returns.has_cursors();
            if is_unused {
                *allocation = None;
                self.level_bits &= !(1 << index);
            } else {
                level.list.shrink_to_fit();
                level.staged.shrink_to_fit();
            }
        }

        self.counts_mut().pack();
        self.histories.release_if(|histories| histories.len() == 0);
        self.rare.release_if(|rare| rare.is_unused(is_empty));
        self.levels.release_if(|_| self.level_bits == 0);
    }

    /// Checks the lists, the histories and the counts. The caller passes the entries that have no
    /// slot: their number per state in `counted`, and their total length in `bytes`.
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

    /// Sets which rules leave the ready entries alone. Dispatch after lowering it.
    pub fn set_sparing(&mut self, sparing: Sparing) {
        self.sparing = sparing;
    }

    /// Returns what [`Self::set_sparing`] has set.
    pub fn sparing(&self) -> Sparing {
        self.sparing
    }

    /// Returns whether a non-persistent entry has become ready since the queue was last empty.
    #[inline]
    pub fn may_have_non_persistent(&self) -> bool {
        self.may_have_non_persistent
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
