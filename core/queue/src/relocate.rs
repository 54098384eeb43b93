//! The source's side of a *relocation*: the move of an entry to a dead-letter queue, an expiry
//! queue, or a queue that an operator has named.
//!
//! The entry stays here, scheduled or acquired without a consumer, until one record moves it
//! between both queues. A dead letter that its target refuses is offered again later.
//!
//! Nothing is durable before that record, so after a crash the entry is ready here again. The
//! exception is an entry that a committed transaction has rejected: the commit's record restarts
//! its relocation.

mod answers;
mod expiry;
mod retries;

pub(crate) use answers::RelocationAnswers;
pub(crate) use retries::Target;

use crate::backlog::Sparing;
use crate::consumers::{Demand, MAX_BLOCKED_CREDIT};
use crate::context::Context;
use crate::discard::DiscardReason;
use crate::entries::Entries;
use crate::entry::{Event, State};
use crate::footprint::Empty;
use crate::indexed::IndexedEntries;
use crate::input::{DeliveryKey, Effect, Relocation, Turn};
use crate::inspect::EntryView;
use crate::limits::Usage;
use crate::list::Place;
use crate::marks::Marks;
use crate::operator::MoveKind;
use crate::retention::{Actor, OutcomeKind, Removal, Remover, Section};
use crate::slot::{Flag, Slot};
use alloc::boxed::Box;
use alloc::string::String;
use bytes::Bytes;
use packhorse_model::{
    DeadLetter, EntryKey, Planted, QueueName, Reason, Sequence, SortedMap, planted,
};
use packhorse_store::Op;

/// How long an entry that the dead-letter queue could not take waits before it is offered again,
/// µs.
pub const RETRY_US: u64 = 1_000_000;

/// The detail of a dead letter whose reason is `broker-crash`.
pub(crate) const CRASH_DETAIL: &str =
    "the broker crashed right after delivering the message, three times in a row";

/// Why an entry leaves for another queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The entry goes to the dead-letter queue, or to the expiry queue if it has expired.
    DeadLetter { reason: Reason, detail: String },
    /// The entry goes to the queue that an operator has named.
    Move { token: u64, kind: MoveKind },
}

/// An entry on its way to another queue.
#[derive(Debug)]
struct PendingRelocation {
    /// The epoch in the key with which the target must answer.
    epoch: u32,
    cause: Cause,
    /// Annotations that replace the entry's own in the target queue.
    annotations: Option<Bytes>,
    /// The consumer or operator that has caused the relocation.
    actor: Actor,
    /// The target's name, in a queue with retention.
    target: Option<QueueName>,
}

impl PendingRelocation {
    fn new(epoch: u32, cause: Cause) -> PendingRelocation {
        PendingRelocation {
            epoch,
            cause,
            annotations: None,
            actor: Actor::NOBODY,
            target: None,
        }
    }

    /// Describes the relocation for the entry's retained copy.
    fn removal(&self) -> Removal {
        let (kind, ends_delivery) = match self.cause {
            Cause::DeadLetter { reason, .. } => {
                (OutcomeKind::DeadLettered(reason), ends_delivery(reason))
            }
            Cause::Move { .. } => (OutcomeKind::Moved, false),
        };

        let mut outcome = self.actor.outcome(kind);
        if let Some(target) = &self.target {
            outcome.target = target.as_str().into();
        }
        Removal {
            section: Section::History,
            outcome: outcome.encode(),
            ends_delivery,
        }
    }
}

/// Returns whether a dead letter's last delivery has yet to be counted. Recovery has counted one
/// that ended in a crash, and the other reasons involve no delivery.
fn ends_delivery(reason: Reason) -> bool {
    matches!(reason, Reason::Rejected | Reason::DeliveryLimit)
}

/// The entries that are on their way to other queues.
#[derive(Debug, Default)]
pub struct Relocations {
    pending: SortedMap<(u8, Sequence), PendingRelocation>,
    /// The total content length of the pending entries.
    bytes: u64,
    /// Each target has its own retry schedule, so that neither blocks the other.
    dead_letters: Target,
    expired: Target,
}

impl Empty for Relocations {
    const EMPTY: &'static Relocations = &Relocations {
        pending: SortedMap::new(),
        bytes: 0,
        dead_letters: Target::EMPTY,
        expired: Target::EMPTY,
    };
}

impl Relocations {
    /// Sends a ready entry on its way to another queue.
    pub(crate) fn divert(
        &mut self,
        cx: &mut Context<'_, '_>,
        level: u8,
        place: Place,
        cause: Cause,
    ) {
        cx.transition(level, place, Event::Divert);
        let key = DeliveryKey {
            sequence: cx.entries.slot(level, place).sequence,
            epoch: cx.entries.base.next_epoch(),
            level,
        };
        self.begin_relocation(cx, key, place, cause);
    }

    /// Dead-letters a ready entry of a topic, because no subscription has taken a copy.
    pub(crate) fn dead_letter_unrouted(
        &mut self,
        cx: &mut Context<'_, '_>,
        level: u8,
        sequence: Sequence,
    ) {
        let place = cx
            .entries
            .find(level, sequence)
            .expect("a ready entry is in its list");

        let cause = Cause::DeadLetter {
            reason: Reason::Rejected,
            detail: "no subscription matches the message".into(),
        };
        self.divert(cx, level, place, cause);
    }

    /// Resumes the dead-lettering of a recovered entry. The first dispatch offers it.
    #[cold]
    pub(crate) fn resume_dead_letter(
        &mut self,
        cx: &mut Context<'_, '_>,
        slot: &Slot,
        letter: DeadLetter,
    ) {
        let level = slot.packed.level();
        let sequence = slot.sequence;
        let place = cx
            .entries
            .find(level, sequence)
            .expect("it was just put in");
        cx.entries.slot_mut(level, place).packed.set_delayed(false);

        let cause = Cause::DeadLetter {
            reason: letter.reason,
            detail: letter.detail,
        };
        self.divert_later(cx, level, place, cause);
        self.dead_letters
            .schedule((sequence, level), cx.turn.now.mono_us);
    }

    /// As [`Relocations::divert`], but the caller schedules the offer.
    fn divert_later(&mut self, cx: &mut Context<'_, '_>, level: u8, place: Place, cause: Cause) {
        cx.transition(level, place, Event::Divert);

        let Slot { sequence, packed } = *cx.entries.slot(level, place);
        self.bytes += packed.length();
        let pending = PendingRelocation::new(cx.entries.base.next_epoch(), cause);
        self.pending.insert((level, sequence), pending);
    }

    /// Offers an entry that no consumer holds to its target queue.
    pub(crate) fn begin_relocation(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: DeliveryKey,
        place: Place,
        cause: Cause,
    ) {
        let relocation = relocation(&cx.entries.base, key, place, &cause);
        self.pending.insert(
            (key.level, key.sequence),
            PendingRelocation::new(key.epoch, cause),
        );
        self.bytes += relocation.content.length();
        cx.out.push(Effect::Relocate(Box::new(relocation)));
    }

    pub(crate) fn annotate(&mut self, key: DeliveryKey, annotations: Bytes) {
        if let Some(pending) = self.pending.get_mut(&(key.level, key.sequence))
            && pending.epoch == key.epoch
        {
            pending.annotations = Some(annotations);
        }
    }

    /// Notes who has sent an entry on its way, if it is.
    pub(crate) fn set_actor(&mut self, level: u8, sequence: Sequence, actor: Actor) {
        if let Some(pending) = self.pending.get_mut(&(level, sequence)) {
            pending.actor = actor;
        }
    }

    pub(crate) fn set_target(&mut self, level: u8, sequence: Sequence, target: &QueueName) {
        if let Some(pending) = self.pending.get_mut(&(level, sequence)) {
            pending.target = Some(target.clone());
        }
    }

    /// Forgets that an entry is on its way, if it is.
    fn end_relocation(
        &mut self,
        entries: &Entries,
        level: u8,
        sequence: Sequence,
        place: Place,
    ) -> Option<PendingRelocation> {
        let pending = self.pending.remove(&(level, sequence))?;
        self.dead_letters.remove((sequence, level));
        self.expired.remove((sequence, level));
        self.bytes -= entries.slot(level, place).packed.length();
        Some(pending)
    }

    /// Returns the place of the entry that is being relocated under `key`, unless the key is stale.
    fn pending_place(&self, entries: &Entries, key: DeliveryKey) -> Option<Place> {
        let pending = self.pending.get(&(key.level, key.sequence))?;
        if pending.epoch != key.epoch {
            return None;
        }
        entries.find(key.level, key.sequence)
    }

    /// Writes the record that moves an entry to its reserved position `to`, and removes the entry.
    /// `stored` is whether the store had the body when the target made that reservation.
    ///
    /// Returns why the entry has left, or `None` if the key is stale.
    pub(crate) fn relocate(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: DeliveryKey,
        to: EntryKey,
        stored: bool,
    ) -> Option<Cause> {
        let place = self.pending_place(&cx.entries.base, key)?;
        let pending = self
            .end_relocation(&cx.entries.base, key.level, key.sequence, place)
            .expect("it was just found");
        if cx.entries.base.has_retention() {
            cx.entries
                .base
                .retain(key.level, place, pending.removal(), cx.turn);
        }

        let PendingRelocation {
            cause, annotations, ..
        } = pending;

        let mut relocation = relocation(&cx.entries.base, key, place, &cause);
        if let Some(annotations) = annotations {
            relocation.overlay.annotations = annotations;
        }

        if relocation.stored && (!stored || planted(Planted::ForgetDeadLetterHalf)) {
            // The body was spilled after the target had taken it from memory, so the stored copy is
            // not needed.
            cx.turn.batch.acknowledge(cx.entries.id(), key.sequence);
        } else if relocation.stored {
            cx.turn.batch.push(Op::Relocate {
                from: EntryKey {
                    queue: cx.entries.id(),
                    sequence: key.sequence,
                },
                to,
                head: relocation.head,
                deliveries: relocation.deliveries,
                attempts: 0,
                overlay: relocation.overlay,
            });
        }

        match cause {
            Cause::DeadLetter {
                reason: Reason::Expired,
                ..
            } => {
                self.expired.is_full = false;
                cx.transition(key.level, place, Event::Expire);
            }
            Cause::DeadLetter { .. } => {
                self.dead_letters.is_full = false;
                let is_acquired =
                    cx.entries.slot(key.level, place).packed.state() == State::Acquired;
                let event = if is_acquired && planted(Planted::KeepSource) {
                    Event::ReturnSeen
                } else {
                    Event::DeadLetter
                };
                cx.transition(key.level, place, event);
            }
            Cause::Move { .. } => cx.transition(key.level, place, Event::Move),
        }
        Some(cause)
    }

    /// Handles the target's refusal of an entry. A dead letter is scheduled for another offer. The
    /// entry of an operator's move becomes ready again, and the move's token is returned.
    pub(crate) fn postpone(&mut self, cx: &mut Context<'_, '_>, key: DeliveryKey) -> Option<u64> {
        let place = self.pending_place(&cx.entries.base, key)?;
        if let Cause::Move { token, .. } = self.pending[&(key.level, key.sequence)].cause {
            self.end_relocation(&cx.entries.base, key.level, key.sequence, place);
            cx.transition(key.level, place, Event::Stay);
            return Some(token);
        }

        if cx.entries.slot(key.level, place).packed.state() == State::Acquired {
            cx.transition(key.level, place, Event::Postpone);
        }

        let is_expired = self.reason(key.level, key.sequence) == Some(Reason::Expired);
        let target = if is_expired {
            &mut self.expired
        } else {
            &mut self.dead_letters
        };
        target.schedule((key.sequence, key.level), cx.turn.now.mono_us + RETRY_US);
        target.is_full = true;
        None
    }

    /// Offers the dead letters again whose retry time has come.
    pub(crate) fn retry_dead_letters(&mut self, cx: &mut Context<'_, '_>) {
        while let Some((sequence, level)) = self.dead_letters.pop_due(cx.turn.now.mono_us) {
            self.offer_relocation(cx, level, sequence);
        }
    }

    /// Offers an entry whose relocation is pending to its target queue.
    fn offer_relocation(&self, cx: &mut Context<'_, '_>, level: u8, sequence: Sequence) {
        let pending = &self.pending[&(level, sequence)];
        let key = DeliveryKey {
            sequence,
            epoch: pending.epoch,
            level,
        };
        let place = cx
            .entries
            .find(level, sequence)
            .expect("a postponed entry is in its list");

        let relocation = relocation(&cx.entries.base, key, place, &pending.cause);
        cx.out.push(Effect::Relocate(Box::new(relocation)));
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether an entry below `below` is on its way to a dead-letter or expiry queue that
    /// is not full.
    pub(crate) fn has_dead_letters_below(&self, below: Sequence) -> bool {
        let can_leave = |cause: &Cause| match cause {
            Cause::DeadLetter {
                reason: Reason::Expired,
                ..
            } => !self.expired.is_full,
            Cause::DeadLetter { .. } => !self.dead_letters.is_full,
            Cause::Move { .. } => false,
        };
        self.pending
            .iter()
            .any(|((_, sequence), pending)| *sequence < below && can_leave(&pending.cause))
    }

    pub(crate) fn contains(&self, level: u8, sequence: Sequence) -> bool {
        self.pending.contains_key(&(level, sequence))
    }

    /// Returns whether an entry is scheduled because it is on its way to another queue.
    #[inline]
    pub(crate) fn has_scheduled(&self, slot: &Slot) -> bool {
        slot.packed.state() == State::Scheduled && self.contains(slot.packed.level(), slot.sequence)
    }

    /// Returns why an entry is on its way to the dead-letter or expiry queue. An operator's move
    /// has no reason.
    pub(crate) fn reason(&self, level: u8, sequence: Sequence) -> Option<Reason> {
        if let Cause::DeadLetter { reason, .. } = self.pending.get(&(level, sequence))?.cause {
            Some(reason)
        } else {
            None
        }
    }

    pub(crate) fn dead_letter_queue(&self) -> &Target {
        &self.dead_letters
    }

    pub(crate) fn expiry_queue(&self) -> &Target {
        &self.expired
    }

    /// Whether the dead-letter queue cannot take what is dropped, or the expiry queue what has
    /// expired.
    pub(crate) fn is_target_full(&self) -> bool {
        (self.dead_letters.is_full && !self.is_empty()) || self.expired.blocked() > 0
    }

    /// Returns whether the queue must drop an entry, and can.
    pub(crate) fn may_drop(&self, entries: &Entries, demand: Demand) -> bool {
        // With faster links, the consumers would already have the entries that they wait for.
        let elsewhere = entries.awaited_elsewhere(Sparing::FromLimits);
        let awaited = demand.blocked + elsewhere.min(MAX_BLOCKED_CREDIT);
        if entries.counts().of(State::Available) <= awaited {
            return false;
        }

        // A copy that may yet be abandoned must not push a message out.
        let undecided = entries.undecided_copies();
        let leaving = Usage {
            messages: self.pending.len() as u64 + undecided.messages,
            bytes: self.bytes + undecided.bytes,
        };
        entries
            .capacity
            .overflows(leaving, awaited.max(demand.waiting()))
            && !self.is_target_full()
    }

    /// Returns an entry below `below` that waits for an offer.
    pub(crate) fn waiting_below(&self, below: Sequence) -> Option<(Sequence, u8)> {
        [&self.dead_letters, &self.expired]
            .iter()
            .find_map(|target| target.waiting_below(below))
    }

    /// Returns whether this state can be freed. An empty queue first forgets that its expiry queue
    /// was full.
    pub(crate) fn prepare_release(&mut self, is_queue_empty: bool) -> bool {
        if is_queue_empty {
            self.expired.is_full = false;
        }
        self.is_empty() && !self.dead_letters.is_full && !self.expired.is_full
    }

    /// Checks the sum of bytes. Returns how many of the entries are scheduled.
    pub(crate) fn audit(&self, entries: &Entries) -> Result<usize, &'static str> {
        let slots = || {
            self.pending
                .keys()
                .filter_map(|&(level, sequence)| entries.slot_at(level, sequence))
        };
        if self.bytes != slots().map(|slot| slot.packed.length()).sum::<u64>() {
            return Err("the bytes on their way to other queues are miscounted");
        }

        Ok(slots()
            .filter(|slot| slot.packed.state() == State::Scheduled)
            .count())
    }

    /// Discards an entry that nobody holds, although it may be on its way to another queue.
    pub(crate) fn discard(
        &mut self,
        entries: &mut IndexedEntries,
        level: u8,
        place: Place,
        reason: DiscardReason,
        remover: &Remover,
        turn: &mut Turn<'_>,
    ) {
        let sequence = entries.slot(level, place).sequence;
        self.end_relocation(&entries.base, level, sequence, place);
        entries.discard(level, place, reason, remover, turn);
    }

    /// Dead-letters ready entries while the queue exceeds a limit. Returns false if `work` ran out.
    pub(crate) fn drop_overflow(
        &mut self,
        cx: &mut Context<'_, '_>,
        marks: &mut Marks,
        demand: Demand,
        work: &mut u32,
    ) -> bool {
        while self.may_drop(&cx.entries.base, demand) {
            let Some((level, place)) = cx.entries.next_to_drop() else {
                break;
            };
            if !marks.may_leave(cx.entries, cx.entries.slot(level, place), 0, cx.turn) {
                break;
            }

            if *work == 0 {
                return false;
            }
            *work -= 1;

            let cause = Cause::DeadLetter {
                reason: Reason::Overflow,
                detail: String::new(),
            };
            self.divert(cx, level, place, cause);
        }
        true
    }

    /// Returns whether the dead-letter queue refused the last entry that it was offered.
    pub fn dead_letter_queue_full(&self) -> bool {
        self.dead_letter_queue().is_full()
    }

    /// How many entries wait because their dead-letter queue cannot take them.
    pub fn waiting_for_room(&self) -> u64 {
        self.dead_letter_queue().blocked()
    }

    /// Returns how many expired entries wait because the expiry queue cannot take them.
    pub fn waiting_for_expiry_queue(&self) -> u64 {
        self.expiry_queue().blocked()
    }

    /// Returns whether an entry is being offered to another queue, or waits for capacity there.
    pub fn is_relocating(&self, sequence: Sequence) -> bool {
        (0..10).any(|level| self.contains(level, sequence))
    }

    /// Returns why an entry is on its way to a dead-letter or expiry queue, if it is.
    pub fn leaves_for(&self, entry: &EntryView<'_>) -> Option<Reason> {
        self.reason(entry.head.level(), entry.sequence)
    }
}

/// Describes an entry as the other queue is to get it.
fn relocation(entries: &Entries, key: DeliveryKey, place: Place, cause: &Cause) -> Relocation {
    let slot = entries.slot(key.level, place);
    let packed = &slot.packed;
    let history = entries.history_of(slot);
    let mut overlay = history
        .and_then(|history| history.overlay.clone())
        .unwrap_or_default();
    let mut deliveries = history.map_or(0, |history| history.deliveries);
    let mut head = packed.head();
    let mut token = None;

    match cause {
        Cause::DeadLetter { reason, detail } => {
            overlay.dead_letter = Some(Box::new(DeadLetter {
                reason: *reason,
                detail: detail.clone(),
                address: entries.name().clone(),
                sequence: key.sequence,
                deliveries: deliveries.saturating_add(u32::from(ends_delivery(*reason))),
                leaving: false,
            }));
            deliveries = 0;
            head.ttl_ms = 0;
        }
        Cause::Move { token: by, kind } => {
            token = Some(*by);
            match *kind {
                MoveKind::Plain { strip_ttl: false } => {}
                MoveKind::Plain { strip_ttl: true } => head.ttl_ms = 0,
                MoveKind::Retry { at_ms } => {
                    head.arrived_ms = at_ms;
                    deliveries = 0;
                    overlay.dead_letter = None;
                }
            }
        }
    }

    Relocation {
        key,
        token,
        head,
        content: packed.content(),
        stored: packed.has(Flag::Stored),
        deliveries,
        overlay,
    }
}
