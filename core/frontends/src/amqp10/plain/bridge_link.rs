//! The state and back-off of one link of a plain bridge.

use packhorse_amqp10::engine::SessionId;
use packhorse_engine::command::{Stall, Traffic};
use packhorse_model::Outcome;

/// The first and the longest delay of the back-off.
const MIN_RETRY_MS: u64 = 100;
const MAX_RETRY_MS: u64 = 5_000;
/// After this many rejections in a row, the fault is probably the peer's and not the messages'. The
/// link then backs off after each rejection, which slows down the dead-lettering.
const MAX_REJECTIONS: u32 = 10;

#[derive(Default)]
pub(crate) struct BridgeLink {
    /// The name of its queue.
    pub(super) name: String,
    pub(super) window: u32,
    pub(super) token: Option<u64>,
    /// Some brokers refuse a link by ending its session, so a link that was refused retries on one
    /// of its own.
    pub(super) was_refused: bool,
    pub(super) own_session: Option<SessionId>,
    pub(super) retry_at_ms: u64,
    pub(super) retry_delay_ms: u64,
    pub(super) stall: Option<Stall>,
    /// Rejections since the peer last accepted a message.
    pub(super) rejections: u32,
    /// Totals that have not been reported yet.
    pub(super) traffic: Traffic,
}

impl BridgeLink {
    /// Records the peer's answer to a pushed message. Returns its outcome, or `None` if it is to be
    /// sent again.
    pub(super) fn on_answer(
        &mut self,
        answer: Result<Outcome, Stall>,
        now_ms: u64,
    ) -> Option<Outcome> {
        let is_accepted = matches!(answer, Ok(Outcome::Acknowledge));
        self.traffic.sent_total += 1;
        if is_accepted {
            self.traffic.confirmed_total += 1;
        } else {
            self.traffic.refused_total += 1;
        }

        let outcome = match answer {
            Ok(outcome) => outcome,
            Err(why) => {
                self.back_off(why, now_ms);
                return None;
            }
        };
        // During a back-off, a rejected message is sent again instead of being dead-lettered.
        if now_ms < self.retry_at_ms {
            return is_accepted.then_some(outcome);
        }

        self.rejections = if is_accepted {
            0
        } else {
            self.rejections.saturating_add(1)
        };
        if self.rejections < MAX_REJECTIONS {
            self.stall = None;
            self.retry_delay_ms = 0;
        } else {
            let text = "the peer rejects every message; the dead letters have its reason";
            self.back_off(Stall::new("rejected", text), now_ms);
        }
        Some(outcome)
    }

    /// Delays the link's next attempt. Returns whether the reason is a new one.
    pub(super) fn back_off(&mut self, why: Stall, now_ms: u64) -> bool {
        if now_ms >= self.retry_at_ms {
            self.retry_delay_ms = (self.retry_delay_ms * 2).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
            self.retry_at_ms = now_ms + self.retry_delay_ms;
        }
        let is_new = self.stall.as_ref() != Some(&why);
        self.stall = Some(why);
        is_new
    }

    /// Returns how many messages may be in flight. After a failure, one message at a time probes
    /// the peer.
    pub(super) fn current_window(&self, now_ms: u64) -> u32 {
        if self.retry_delay_ms == 0 {
            self.window
        } else if now_ms < self.retry_at_ms {
            0
        } else {
            self.window.min(1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp10::disposition::outcome_of;
    use packhorse_amqp10::codec::{DeliveryState, Rejected};

    #[test]
    fn a_peer_that_rejects_everything_does_not_empty_the_queue() {
        let mut link = BridgeLink {
            window: 1000,
            ..BridgeLink::default()
        };
        let rejected =
            || Ok(outcome_of(&DeliveryState::Rejected(Rejected { error: None })).unwrap());
        assert_eq!(
            (0..1000)
                .filter_map(|_| link.on_answer(rejected(), 0))
                .count(),
            10
        );
        assert_eq!([0, 100].map(|now_ms| link.current_window(now_ms)), [0, 1]);
        assert!(link.on_answer(rejected(), 100).is_some() && link.stall.is_some());
        link.on_answer(Ok(Outcome::Acknowledge), 300);
        assert_eq!((link.current_window(300), link.stall), (1000, None));
    }
}
