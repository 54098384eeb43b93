//! Consumers whose clients redeliver and expire messages themselves, from their own copies.
//!
//! A rollback gives such a consumer its deliveries back under their old keys, and nothing is
//! dispatched. The delivery limit applies only when an entry returns to the queue.

use super::Settlement;
use crate::entry::{Event, State};
use crate::input::DeliveryKey;
use crate::verdict::{Charge, Verdict};
use alloc::string::String;
use packhorse_model::{Outcome, ReturnCause};

/// How the earlier deliveries of an entry ended. Some clients dead-letter by the delivery count, so
/// their front end must tell failures from interruptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EarlierDeliveries {
    /// The attempts that were charged. With none, the earlier deliveries were only interrupted.
    pub attempts: u32,
    /// The redelivery delay that follows its latest failure.
    pub delay_ms: u32,
    /// The queue was declared over AMQP 0-9-1. Requeuing is routine there, so only the queue's own
    /// delivery limit applies.
    pub has_queue_type: bool,
}

impl Settlement<'_, '_> {
    /// Counts a failed attempt for a message that the client has redelivered from its own copy.
    #[cold]
    pub(crate) fn count_redelivery(&mut self, key: DeliveryKey) {
        let Some(place) = self.delivery(key) else {
            return;
        };

        let history = self.cx.entries.slot(key.level, place).packed.history;
        let verdict = Verdict::of(&self.cx, history, ReturnCause::Failed);
        let event = match verdict.charge {
            Charge::Attempt => Event::Retain,
            Charge::Flag | Charge::Nothing => Event::RetainInterrupted,
        };
        verdict.record(&mut self.cx, history);
        self.cx.transition(key.level, place, event);
    }

    /// Returns whether a delivery has used up its attempts while its consumer retained it.
    pub(crate) fn is_over_delivery_limit(&self, consumer: u32, history: u32) -> bool {
        let entries = &*self.cx.entries;
        if !entries.consumers().get(consumer).retains || entries.base.dead_letters() {
            return false;
        }

        let limit = entries.base.settings().delivery_limit;
        limit > 0 && entries.history(history).attempts >= limit
    }

    /// Expires a delivery whatever the broker's clock says, because its client would only discard
    /// it again.
    #[cold]
    pub(crate) fn expire_delivery(&mut self, key: DeliveryKey) {
        let Some(place) = self.delivery(key) else {
            return;
        };

        let can_expire =
            !self.cx.entries.base.dead_letters() && self.cx.entries.policy().expiry.is_some();
        if !can_expire {
            let detail = String::from("the consumer found it expired");
            self.settle(key, Outcome::Reject { detail });
            return;
        }

        // Requeue the entry without a back-off, because only a ready entry can expire.
        let history = self.cx.entries.slot(key.level, place).packed.history;
        self.cx.entries.history_mut(history).owes_backoff = false;
        self.settle(key, Outcome::returned(ReturnCause::Unseen));

        if self.cx.entries.slot(key.level, place).packed.state() == State::Available {
            self.relocations
                .expire(&mut self.cx, key.level, key.sequence);
        }
    }
}
