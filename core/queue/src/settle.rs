//! Settlement: what a consumer's outcome does to the entry that it was given.
//!
//! An outcome names a delivery rather than an entry, so a late or repeated one has no effect
//! (invariant 2).

mod retain;

pub use retain::EarlierDeliveries;

use crate::context::Context;
use crate::entry::{Event, State};
use crate::footprint::Lazy;
use crate::history::{NOBODY, NONE};
use crate::input::DeliveryKey;
use crate::list::Place;
use crate::losses;
use crate::relocate::{Cause, Relocations};
use crate::slot::Flag;
use crate::suspects::Suspects;
use crate::transactions::{Destination, OnCommit};
use alloc::boxed::Box;
use alloc::string::String;
use bytes::Bytes;
use packhorse_model::{Outcome, Reason};

/// How an entry comes back.
struct Return {
    event: Event,
    undeliverable_here: bool,
    annotations: Bytes,
    /// The dead letter's detail, if this return reaches the delivery limit.
    detail: String,
}

impl Return {
    fn plain(event: Event) -> Return {
        Return {
            event,
            undeliverable_here: false,
            annotations: Bytes::new(),
            detail: String::new(),
        }
    }
}

/// What an outcome means under this queue's settings.
enum Verdict {
    Acknowledged,
    Back(Return),
    /// The entry goes to the dead-letter queue, with this detail.
    Rejected(String),
}

/// Ends deliveries: removes their entries, requeues them, or sends them to the dead-letter queue.
pub(crate) struct Settlement<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) suspects: &'a mut Lazy<Suspects>,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
}

impl Settlement<'_, '_> {
    /// Applies an outcome. Returns false if the key is stale.
    #[inline(always)]
    pub(crate) fn settle(&mut self, key: DeliveryKey, outcome: Outcome) -> bool {
        let Some(place) = self.delivery(key) else {
            return false;
        };

        if matches!(outcome, Outcome::Acknowledge) {
            self.acknowledge(key.level, place);
        } else {
            self.apply_verdict(key, place, outcome);
        }
        true
    }

    #[inline(always)]
    fn acknowledge(&mut self, level: u8, place: Place) {
        if self.cx.entries.base.has_retention() {
            let history = self.cx.entries.slot(level, place).packed.history;
            let consumer = self.cx.entries.history(history).consumer;
            self.cx
                .entries
                .retain_acknowledged(level, place, consumer, self.cx.turn);
        }

        self.release_delivery(level, place);
        self.cx.entries.acknowledge(level, place, self.cx.turn);
    }

    /// Applies an outcome whose meaning may depend on the queue's settings.
    #[inline(never)]
    fn apply_verdict(&mut self, key: DeliveryKey, place: Place, mut outcome: Outcome) {
        let history = self.cx.entries.slot(key.level, place).packed.history;
        if let Outcome::ReturnLost { attempted } = &mut outcome
            && *attempted
        {
            *attempted = !losses::waive_attempt(&mut self.cx, history);
        }

        match self.verdict(history, outcome) {
            Verdict::Acknowledged => self.acknowledge(key.level, place),
            Verdict::Back(back) => self.return_delivery(key, place, back),
            Verdict::Rejected(detail) => {
                let actor = self.cx.entries.holder_of(key.level, place).clone();
                self.release_delivery(key.level, place);
                let cause = Cause::DeadLetter {
                    reason: Reason::Rejected,
                    detail,
                };
                self.relocations
                    .begin_relocation(&mut self.cx, key, place, cause);
                self.relocations.set_actor(key.level, key.sequence, actor);
            }
        }
    }

    /// Decides whether an outcome removes, requeues or dead-letters its entry.
    #[inline]
    fn verdict(&self, history: u32, outcome: Outcome) -> Verdict {
        Verdict::Back(match outcome {
            Outcome::Acknowledge => return Verdict::Acknowledged,

            Outcome::ReturnUnseen => Return::plain(Event::ReturnUnseen),
            Outcome::ReturnLost { attempted: true } => Return::plain(Event::ReturnSeen),
            Outcome::ReturnLost { attempted: false } => Return::plain(Event::ReturnLost),
            Outcome::ReturnSeen {
                undeliverable_here,
                annotations,
            } => Return {
                undeliverable_here,
                annotations,
                ..Return::plain(Event::ReturnSeen)
            },
            Outcome::ReturnModified {
                undeliverable_here,
                annotations,
            } => {
                let event = if annotations.is_empty() {
                    Event::ReturnUnseen
                } else {
                    Event::ReturnModified
                };
                Return {
                    undeliverable_here,
                    annotations,
                    ..Return::plain(event)
                }
            }

            // The client may have given up only because the broker refused what it sent.
            Outcome::Reject { .. } | Outcome::Fail { .. }
                if self.is_excused(history) && !self.cx.entries.base.dead_letters() =>
            {
                Return::plain(Event::ReturnSeen)
            }

            // A queue with a redelivery delay retries a failed message instead of rejecting it.
            Outcome::Fail { detail, is_charged }
                if self.cx.entries.policy().redelivery_delay_ms > 0
                    && !self.cx.entries.base.dead_letters() =>
            {
                // An attempt that has already been counted must not be counted again.
                let event = if is_charged {
                    Event::ReturnUnseen
                } else {
                    Event::ReturnSeen
                };
                Return {
                    detail,
                    ..Return::plain(event)
                }
            }

            // A rejected message stays in a dead-letter queue. Its consumer is excluded, because it
            // would reject the message forever.
            Outcome::Reject { .. } | Outcome::Fail { .. }
                if self.cx.entries.base.dead_letters() =>
            {
                Return {
                    undeliverable_here: true,
                    ..Return::plain(Event::ReturnSeen)
                }
            }
            Outcome::Reject { detail } | Outcome::Fail { detail, .. } => {
                return Verdict::Rejected(detail);
            }
        })
    }

    /// Returns what a commit will do with a delivery that is settled in a transaction, or `None` if
    /// it just removes the entry.
    pub(crate) fn on_commit(
        &self,
        key: DeliveryKey,
        place: Place,
        outcome: Outcome,
    ) -> Option<Box<OnCommit>> {
        let history_index = self.cx.entries.slot(key.level, place).packed.history;
        let history = self.cx.entries.history(history_index);
        let letter = |reason, detail, overlay| OnCommit {
            destination: Destination::DeadLetter { reason, detail },
            overlay,
            refused_by: None,
        };

        let back = match self.verdict(history_index, outcome) {
            Verdict::Acknowledged => return None,
            Verdict::Rejected(detail) => {
                return Some(Box::new(letter(Reason::Rejected, detail, None)));
            }
            Verdict::Back(back) => back,
        };

        let mut overlay = None;
        if !back.annotations.is_empty() {
            let mut changed = history.overlay.clone().unwrap_or_default();
            changed.annotations = back.annotations;
            overlay = Some(changed);
        }

        let is_seen = !matches!(back.event, Event::ReturnUnseen | Event::ReturnModified);
        if is_seen && self.is_last_attempt(history_index) {
            return Some(Box::new(letter(
                Reason::DeliveryLimit,
                back.detail,
                overlay,
            )));
        }

        let event = if is_seen {
            Event::CommitSeen
        } else {
            Event::CommitUnseen
        };
        let refused_by = if back.undeliverable_here {
            Some(self.cx.entries.consumers().get(history.consumer).id)
        } else {
            None
        };
        Some(Box::new(OnCommit {
            destination: Destination::Back(event),
            overlay,
            refused_by,
        }))
    }

    /// Applies a result of [`Settlement::on_commit`], once the transaction has committed.
    pub(crate) fn commit_outcome(&mut self, level: u8, place: Place, on_commit: OnCommit) {
        let OnCommit {
            destination,
            overlay,
            refused_by,
        } = on_commit;
        let index = self.cx.entries.slot(level, place).packed.history;

        if overlay.is_some() {
            self.cx.entries.history_mut(index).overlay = overlay;
            let slot = self.cx.entries.slot_mut(level, place);
            slot.packed.set(Flag::Overlay, true);
        }

        let event = match destination {
            Destination::DeadLetter { reason, detail } => {
                let cause = Cause::DeadLetter { reason, detail };
                self.relocations.divert(&mut self.cx, level, place, cause);
                return;
            }
            Destination::Back(event) => event,
        };

        // A consumer that has left needs no exclusion, because its id is never reused.
        if let Some(consumer) = refused_by.and_then(|id| self.cx.entries.consumers().index(id)) {
            self.cx.entries.exclude(consumer, level, place);
        }
        self.cx.transition(level, place, event);

        if !self.cx.entries.history(index).is_needed() {
            self.cx.entries.base.drop_history(level, place);
        }
        self.cx.entries.base.record_return(level, place);
    }

    /// Marks an entry as damaged because its body could not be sent. Returns false if the key is
    /// stale.
    pub(crate) fn unreadable(&mut self, key: DeliveryKey) -> bool {
        let Some(place) = self.delivery(key) else {
            return false;
        };

        self.release_delivery(key.level, place);
        self.cx
            .entries
            .set_aside(key.level, place, self.cx.turn, self.cx.out);
        true
    }

    /// The place of the entry that a consumer holds under this key.
    #[inline(always)]
    pub(crate) fn delivery(&self, key: DeliveryKey) -> Option<Place> {
        let place = self.cx.entries.find(key.level, key.sequence)?;
        let slot = self.cx.entries.slot(key.level, place);
        if slot.packed.state() != State::Acquired {
            return None;
        }

        let history = self.cx.entries.history(slot.packed.history);
        if history.epoch != key.epoch || history.consumer == NOBODY {
            return None;
        }
        Some(place)
    }

    /// Detaches an entry from its consumer, and ends its isolation period if it has one.
    #[inline(always)]
    pub(crate) fn release_delivery(&mut self, level: u8, place: Place) {
        let slot = self.cx.entries.slot(level, place);
        let index = slot.packed.history;
        let sequence = slot.sequence;
        let (consumers, histories) = self.cx.entries.split_consumers();
        consumers.detach(histories, index, self.cx.turn.broker_ms);

        if self.suspects.has_isolation() {
            self.suspects.end_isolation(level, sequence);
        }
    }

    /// Requeues an entry, or dead-letters it if it has reached the delivery limit.
    fn return_delivery(&mut self, key: DeliveryKey, place: Place, back: Return) {
        let level = key.level;
        let history_index = self.cx.entries.slot(level, place).packed.history;
        let consumer = self.cx.entries.history(history_index).consumer;
        self.release_delivery(level, place);

        let has_annotations = !back.annotations.is_empty();
        if has_annotations {
            let history = self.cx.entries.history_mut(history_index);
            history.overlay.get_or_insert_default().annotations = back.annotations;
        }

        let has_failed_last_attempt =
            back.event == Event::ReturnSeen && self.is_last_attempt(history_index);
        if has_failed_last_attempt || self.is_over_delivery_limit(consumer, history_index) {
            let cause = Cause::DeadLetter {
                reason: Reason::DeliveryLimit,
                detail: back.detail,
            };
            self.relocations
                .begin_relocation(&mut self.cx, key, place, cause);
            let actor = self.cx.entries.consumers().get(consumer).actor.clone();
            self.relocations.set_actor(level, key.sequence, actor);
            return;
        }

        if back.undeliverable_here {
            self.cx.entries.exclude(consumer, level, place);
        }
        let needs_history =
            back.event != Event::ReturnUnseen || self.cx.entries.history(history_index).is_needed();

        // The return of a suspect needs a record, or it would be blamed for the next crash.
        let mut event = back.event;
        if event == Event::ReturnUnseen
            && self
                .suspects
                .is_suspect(&self.cx.entries.base, key.sequence, history_index)
        {
            event = Event::ReturnModified;
        }

        if has_annotations {
            let slot = self.cx.entries.slot_mut(level, place);
            slot.packed.set(Flag::Overlay, true);
        }
        if !needs_history {
            self.cx.entries.base.drop_history(level, place);
        }

        self.cx.transition(level, place, event);
        self.cx.entries.base.record_return(level, place);
    }

    fn is_excused(&self, history: u32) -> bool {
        let history = self.cx.entries.history(history);
        history.is_excused(self.cx.turn.refusal_ends_ms)
    }

    /// Returns whether one more failed attempt reaches the delivery limit.
    pub(crate) fn is_last_attempt(&self, history: u32) -> bool {
        let limit = self.cx.entries.base.settings().delivery_limit;
        limit > 0
            && self.cx.entries.history(history).attempts.saturating_add(1) >= limit
            && !self.is_excused(history)
            && !self.cx.entries.base.dead_letters()
    }

    /// Requeues the deliveries of consumers that have left, oldest first. Returns false if `work`
    /// ran out.
    pub(crate) fn return_abandoned(&mut self, work: &mut u32) -> bool {
        while let Some(index) = self.cx.entries.consumers().leaving() {
            loop {
                if *work == 0 {
                    return false;
                }

                let consumer = self.cx.entries.consumers().get(index);
                if consumer.chain.first != NONE {
                    self.return_oldest(index);
                } else {
                    // Once all deliveries are requeued, only the consumer's exclusions are left.
                    let had_exclusion = self.cx.entries.forget_exclusion(consumer.id);
                    if !had_exclusion {
                        break;
                    }
                }
                *work -= 1;
            }
            self.cx.entries.consumers_mut().finish_leaving();
        }
        true
    }

    /// Requeues the oldest delivery of a consumer that has left.
    ///
    /// Only a lost consumer's oldest delivery can count as a failed attempt, because a sequential
    /// application was processing that one.
    #[inline]
    fn return_oldest(&mut self, index: u32) {
        let consumer = self.cx.entries.consumers().get(index);
        let leaving = consumer.leaving.expect("it is leaving");
        let oldest = consumer.chain.first;
        let history = self.cx.entries.history(oldest);
        let key = DeliveryKey {
            sequence: history.sequence,
            epoch: history.epoch,
            level: history.level,
        };
        let event = if !leaving.lost {
            Event::ReturnUnseen
        } else if leaving.is_oldest_requeued || losses::waive_attempt(&mut self.cx, oldest) {
            Event::ReturnLost
        } else {
            Event::ReturnSeen
        };

        let place = self
            .delivery(key)
            .expect("what a consumer holds is acquired");
        self.return_delivery(key, place, Return::plain(event));
        self.cx.entries.consumers_mut().on_oldest_returned(index);
    }
}
