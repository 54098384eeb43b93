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
use crate::relocate::{Cause, Relocations};
use crate::slot::Flag;
use crate::suspects::Suspects;
use crate::transactions::{Destination, OnCommit};
use crate::verdict::{Charge, Verdict};
use alloc::boxed::Box;
use alloc::string::String;
use bytes::Bytes;
use packhorse_model::{Outcome, Reason, ReturnCause};

/// How an entry comes back.
struct Return {
    cause: ReturnCause,
    /// The client has asked to remove the message.
    is_rejection: bool,
    undeliverable_here: bool,
    annotations: Bytes,
    /// The dead letter's detail, if this return reaches the delivery limit.
    detail: String,
}

impl Return {
    fn plain(cause: ReturnCause) -> Return {
        Return {
            cause,
            is_rejection: false,
            undeliverable_here: false,
            annotations: Bytes::new(),
            detail: String::new(),
        }
    }
}

/// What an outcome means under this queue's settings.
enum Action {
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
            self.apply_outcome(key, place, outcome);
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
    fn apply_outcome(&mut self, key: DeliveryKey, place: Place, outcome: Outcome) {
        let history = self.cx.entries.slot(key.level, place).packed.history;
        match self.action_for(history, outcome) {
            Action::Acknowledged => self.acknowledge(key.level, place),
            Action::Back(back) => self.return_delivery(key, place, back),
            Action::Rejected(detail) => {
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
    fn action_for(&self, history: u32, outcome: Outcome) -> Action {
        Action::Back(match outcome {
            Outcome::Acknowledge => return Action::Acknowledged,

            Outcome::Return {
                cause,
                undeliverable_here,
                annotations,
            } => Return {
                undeliverable_here,
                annotations,
                ..Return::plain(cause)
            },

            // The client may have given up only because the broker refused what it sent.
            Outcome::Reject { .. } | Outcome::Fail { .. }
                if self.is_excused(history) && !self.cx.entries.base.dead_letters() =>
            {
                Return {
                    is_rejection: true,
                    ..Return::plain(ReturnCause::Refused)
                }
            }

            // A queue with a redelivery delay retries a failed message instead of rejecting it.
            Outcome::Fail { detail, is_charged }
                if self.cx.entries.policy().redelivery_delay_ms > 0
                    && !self.cx.entries.base.dead_letters() =>
            {
                // An attempt that has already been counted must not be counted again.
                let cause = if is_charged {
                    ReturnCause::Unseen
                } else {
                    ReturnCause::Failed
                };
                Return {
                    detail,
                    ..Return::plain(cause)
                }
            }

            // A rejected message stays in a dead-letter queue. Its consumer is excluded, because it
            // would reject the message forever.
            Outcome::Reject { .. } | Outcome::Fail { .. }
                if self.cx.entries.base.dead_letters() =>
            {
                Return {
                    undeliverable_here: true,
                    ..Return::plain(ReturnCause::Failed)
                }
            }
            Outcome::Reject { detail } | Outcome::Fail { detail, .. } => {
                return Action::Rejected(detail);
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

        let back = match self.action_for(history_index, outcome) {
            Action::Acknowledged => return None,
            Action::Rejected(detail) => {
                return Some(Box::new(letter(Reason::Rejected, detail, None)));
            }
            Action::Back(back) => back,
        };

        let mut overlay = None;
        if !back.annotations.is_empty() {
            let mut changed = history.overlay.clone().unwrap_or_default();
            changed.annotations = back.annotations;
            overlay = Some(changed);
        }

        let verdict = Verdict::of(&self.cx, history_index, back.cause);
        if verdict.reaches_limit {
            return Some(Box::new(letter(
                Reason::DeliveryLimit,
                back.detail,
                overlay,
            )));
        }

        let refused_by = if back.undeliverable_here {
            Some(self.cx.entries.consumers().get(history.consumer).id)
        } else {
            None
        };
        Some(Box::new(OnCommit {
            destination: Destination::Back(verdict),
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

        let verdict = match destination {
            Destination::DeadLetter { reason, detail } => {
                let cause = Cause::DeadLetter { reason, detail };
                self.relocations.divert(&mut self.cx, level, place, cause);
                return;
            }
            Destination::Back(verdict) => verdict,
        };

        // A consumer that has left needs no exclusion, because its id is never reused.
        if let Some(consumer) = refused_by.and_then(|id| self.cx.entries.consumers().index(id)) {
            self.cx.entries.exclude(consumer, level, place);
        }

        let event = match verdict.charge {
            Charge::Nothing => Event::CommitUnseen,
            Charge::Flag => Event::ReturnLost,
            Charge::Attempt => Event::CommitSeen,
        };
        verdict.record(&mut self.cx, index);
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

        let verdict = Verdict::of(&self.cx, history_index, back.cause);
        if verdict.reaches_limit || self.is_over_delivery_limit(consumer, history_index) {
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

        let mut event = match verdict.charge {
            Charge::Nothing if has_annotations => Event::ReturnModified,
            Charge::Nothing => Event::ReturnUnseen,
            Charge::Flag => Event::ReturnLost,
            Charge::Attempt => Event::ReturnSeen,
        };
        verdict.record(&mut self.cx, history_index);
        let history = self.cx.entries.history_mut(history_index);
        history.excused_rejections = if back.is_rejection {
            history.excused_rejections.saturating_add(1)
        } else {
            0
        };
        let needs_history =
            event != Event::ReturnUnseen || history.is_needed() || history.owes_backoff;

        // The return of a suspect needs a record, or it would be blamed for the next crash.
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
    #[inline]
    fn return_oldest(&mut self, index: u32) {
        let consumer = self.cx.entries.consumers().get(index);
        let cause = consumer.leaving.expect("it is leaving");
        let oldest = consumer.chain.first;
        let history = self.cx.entries.history(oldest);
        let key = DeliveryKey {
            sequence: history.sequence,
            epoch: history.epoch,
            level: history.level,
        };

        let place = self
            .delivery(key)
            .expect("what a consumer holds is acquired");
        self.return_delivery(key, place, Return::plain(cause));
        self.cx.entries.consumers_mut().on_oldest_returned(index);
    }
}
