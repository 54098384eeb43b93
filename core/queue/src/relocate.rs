//! Entries on their way to other queues, seen from the queue they leave: dead letters (`docs/guarantees.md`), and what
//! operators move.
//!
//! Must not know: which queue takes them, on which shard. An entry stays acquired, with no consumer, or scheduled, until
//! the record for both sides is written. If there is no room for a dead letter it stays here, scheduled, and is offered again.
//! Nothing of this way is durable before that record: after a crash the entry is ready here again, and nothing is lost. But what a
//! committed transaction has rejected is on its way again after a start, for the commit's record says so.

mod retries;

pub(crate) use retries::Retries;

use crate::entry::{Event, State};
use crate::input::{DeliveryKey, Effect, Relocation, Turn};
use crate::list::Place;
use crate::operator::MoveKind;
use crate::queue::Queue;
use crate::slot::{Flag, Slot};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{DeadLetter, EntryKey, Planted, Reason, Sequence, planted};
use packhorse_store::Op;

/// How long an entry that the dead-letter queue could not take waits before it is offered again, µs.
pub const RETRY_US: u64 = 1_000_000;

/// The words of a dead letter whose reason is `broker-crash`.
pub(crate) const CRASH_DETAIL: &str = "the broker crashed right after delivering the message, three times in a row";

/// Why an entry leaves for another queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// For the dead-letter queue.
    Letter { reason: Reason, detail: String },
    /// For the queue that an operator named.
    Move { token: u64 },
}

/// An entry on its way to another queue.
#[derive(Debug)]
pub(crate) struct PendingRelocation {
    epoch: u32,
    cause: Cause,
}

impl PendingRelocation {
    /// Returns `None` for an operator's move.
    pub(crate) fn reason(&self) -> Option<Reason> {
        if let Cause::Letter { reason, .. } = self.cause { Some(reason) } else { None }
    }
}

impl Queue {
    /// Sends a ready entry on its way to another queue.
    pub(crate) fn divert(
        &mut self,
        level: u8,
        sequence: Sequence,
        place: Place,
        cause: Cause,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        self.transition_or_panic(level, place, Event::Divert, turn);
        let key = DeliveryKey { sequence, epoch: self.entries.next_epoch(), level };
        self.begin_relocation(key, place, cause, out);
    }

    /// A start found an entry that was on its way to the dead-letter queue: the way begins again with the first dispatch.
    #[cold]
    pub(crate) fn resume_dead_letter(
        &mut self,
        level: u8,
        sequence: Sequence,
        letter: DeadLetter,
        turn: &mut Turn<'_>,
    ) {
        let place = self.entries.find(level, sequence).expect("it was just put in");
        self.entries.slot_mut(level, place).packed.set_delayed(false);
        self.divert_later(level, place, letter.reason, letter.detail, turn);
        self.retries.schedule((sequence, level), turn.now.mono_us);
    }

    /// As [`Queue::divert`], but the caller schedules the offer.
    pub(crate) fn divert_later(
        &mut self,
        level: u8,
        place: Place,
        reason: Reason,
        detail: String,
        turn: &mut Turn<'_>,
    ) {
        self.transition_or_panic(level, place, Event::Divert, turn);
        let sequence = self.entries.slot(level, place).sequence;
        let pending = PendingRelocation { epoch: self.entries.next_epoch(), cause: Cause::Letter { reason, detail } };
        self.rare.relocating_bytes += self.entries.slot(level, place).packed.length();
        self.rare.relocating.insert((level, sequence), pending);
    }

    /// Begins the way to another queue of an entry that nobody holds.
    pub(crate) fn begin_relocation(&mut self, key: DeliveryKey, place: Place, cause: Cause, out: &mut Vec<Effect>) {
        let pending = PendingRelocation { epoch: key.epoch, cause };
        let relocation = self.relocation(key, place, &pending);
        self.rare.relocating.insert((key.level, key.sequence), pending);
        self.rare.relocating_bytes += relocation.content.length();
        out.push(Effect::Relocate(Box::new(relocation)));
    }

    /// It is no longer on its way, if it was.
    pub(crate) fn end_relocation(&mut self, level: u8, sequence: Sequence, place: Place) -> Option<PendingRelocation> {
        let pending = self.rare.relocating.remove(&(level, sequence))?;
        self.retries.remove((sequence, level));
        self.timers.expired.remove((sequence, level));
        self.rare.relocating_bytes -= self.entries.slot(level, place).packed.length();
        Some(pending)
    }

    fn relocation(&self, key: DeliveryKey, place: Place, pending: &PendingRelocation) -> Relocation {
        let slot @ Slot { packed, .. } = self.entries.slot(key.level, place);
        // One that was never delivered has none.
        let history = self.entries.history_of(slot);
        let mut overlay = history.and_then(|h| h.overlay.clone()).unwrap_or_default();
        let mut deliveries = history.map_or(0, |h| h.deliveries);
        let mut head = packed.head();
        let mut token = None;
        match &pending.cause {
            Cause::Letter { reason, detail } => {
                // The delivery that ended here counts; those that ended in a crash are counted, and who overflows had none.
                let ended =
                    !matches!(reason, Reason::BrokerCrash | Reason::Overflow | Reason::Refused | Reason::Expired);
                overlay.dead_letter = Some(Box::new(DeadLetter {
                    reason: *reason,
                    detail: detail.clone(),
                    address: self.entries.name().clone(),
                    sequence: key.sequence,
                    deliveries: deliveries.saturating_add(u32::from(ended)),
                    leaving: false,
                }));
                deliveries = 0;
                head.ttl_ms = 0;
            }
            Cause::Move { token: by } => {
                token = Some(*by);
                match self.move_kind(*by) {
                    MoveKind::Plain { strip_ttl: false } => {}
                    MoveKind::Plain { strip_ttl: true } => head.ttl_ms = 0,
                    MoveKind::Retry { at_ms } => (head.arrived_ms, deliveries, overlay.dead_letter) = (at_ms, 0, None),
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

    fn pending_place(&self, key: DeliveryKey) -> Option<Place> {
        let pending = self.rare.relocating.get(&(key.level, key.sequence))?;
        if pending.epoch != key.epoch {
            return None;
        }
        self.entries.find(key.level, key.sequence)
    }

    pub(crate) fn relocate(&mut self, key: DeliveryKey, to: EntryKey, stored: bool, turn: &mut Turn<'_>) -> bool {
        let Some(place) = self.pending_place(key) else { return false };
        let pending = self.end_relocation(key.level, key.sequence, place).expect("it was just found");
        let relocation = self.relocation(key, place, &pending);
        if relocation.stored && (!stored || planted(Planted::ForgetDeadLetterHalf)) {
            // It was spilled while it was under way, and its body went along without the store: the copy there is of no use.
            turn.batch.acknowledge(self.entries.id(), key.sequence);
        } else if relocation.stored {
            turn.batch.push(Op::Relocate {
                from: EntryKey { queue: self.entries.id(), sequence: key.sequence },
                to,
                head: relocation.head,
                deliveries: relocation.deliveries,
                attempts: 0,
                overlay: relocation.overlay,
            });
        }
        match pending.cause {
            Cause::Letter { reason: Reason::Expired, .. } => {
                self.timers.expiry_queue_full = false;
                self.transition_or_panic(key.level, place, Event::Expire, turn);
            }
            Cause::Letter { .. } => {
                self.dead_letter_queue_full = false;
                let held = self.entries.slot(key.level, place).packed.state() == State::Acquired;
                let event = if held && planted(Planted::KeepSource) { Event::ReturnSeen } else { Event::DeadLetter };
                self.transition_or_panic(key.level, place, event, turn);
            }
            Cause::Move { token } => {
                self.move_answered(token, true);
                self.transition_or_panic(key.level, place, Event::Move, turn);
            }
        }
        true
    }

    pub(crate) fn postpone(&mut self, key: DeliveryKey, turn: &mut Turn<'_>) {
        let Some(place) = self.pending_place(key) else { return };
        if let Cause::Move { token } = self.rare.relocating[&(key.level, key.sequence)].cause {
            self.end_relocation(key.level, key.sequence, place);
            self.move_answered(token, false);
            self.transition_or_panic(key.level, place, Event::Stay, turn);
            return;
        }
        if self.entries.slot(key.level, place).packed.state() == State::Acquired {
            self.transition_or_panic(key.level, place, Event::Postpone, turn);
        }
        let (retries, is_full) = match self.rare.relocating[&(key.level, key.sequence)].cause {
            Cause::Letter { reason: Reason::Expired, .. } => {
                let timers = &mut *self.timers;
                (&mut timers.expired, &mut timers.expiry_queue_full)
            }
            _ => (&mut *self.retries, &mut self.dead_letter_queue_full),
        };
        retries.schedule((key.sequence, key.level), turn.now.mono_us + RETRY_US);
        *is_full = true;
    }

    /// Offers again what had no room, when its time has come.
    pub(crate) fn retry_dead_letters(&mut self, turn: &Turn<'_>, out: &mut Vec<Effect>) {
        while let Some((sequence, level)) =
            self.retries.allocated().and_then(|retries| retries.pop_due(turn.now.mono_us))
        {
            self.offer_relocation(level, sequence, out);
        }
    }

    pub(crate) fn offer_relocation(&self, level: u8, sequence: Sequence, out: &mut Vec<Effect>) {
        let pending = &self.rare.relocating[&(level, sequence)];
        let key = DeliveryKey { sequence, epoch: pending.epoch, level };
        let place = self.entries.find(level, sequence).expect("a postponed entry is in its list");
        out.push(Effect::Relocate(Box::new(self.relocation(key, place, pending))));
    }
}
