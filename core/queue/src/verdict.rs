//! Decides what a return does to a message (`docs/decisions/0067-return-causes.md`).
//!
//! | The cause | Flag | Attempt |
//! |---|---|---|
//! | The application has reported a failure | yes | yes |
//! | It may have crashed on the message | yes | under a chosen limit, or else a growing delay |
//! | The broker, the network or another message | yes | no |
//! | The client says that it never saw the message | no | no |

use crate::context::Context;
use crate::history::History;
use crate::input::Effect;
use packhorse_model::{DelayedRetryType, Policy, QueueType, ReturnCause};

const FIRST_DELAY_MS: u64 = 10_000;
/// The longest delay must outlast a supervisor's wait before it restarts a crashed process.
const MAX_DOUBLINGS: u32 = 7;
/// This many consecutive messages get different delays, which splits up a batch.
const SPREAD: u64 = 16;
const FIRST_EXCUSE_DELAY_MS: u64 = 1_000;
const MAX_EXCUSE_DOUBLINGS: u32 = 6;

/// What a return does to a message's counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Charge {
    /// Both counts stay.
    #[default]
    Nothing,
    /// The message is flagged as redelivered. Repeated flags raise its delivery count only once,
    /// because some clients give a message up by that count.
    Flag,
    /// The delivery count rises, and the message uses an attempt.
    Attempt,
}

/// What a return does to a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) charge: Charge,
    /// The message has used its last attempt.
    pub(crate) reaches_limit: bool,
    /// The message waits for the queue's redelivery delay.
    waits: bool,
    /// The message has lost a consumer without using an attempt.
    is_free_loss: bool,
    /// The application has reported a failure that is excused, and other messages may pass this one.
    is_excused_failure: bool,
    /// A flag raises the delivery count every time, as RabbitMQ's `x-delivery-count` requires.
    counts_delivery: bool,
}

impl Verdict {
    /// Returns the verdict behind the counts that a prepared branch has stored.
    pub(crate) fn recovered(charge: Charge) -> Verdict {
        Verdict {
            charge,
            waits: charge == Charge::Attempt,
            ..Verdict::default()
        }
    }

    /// Judges the return of the entry with the history `index`. Nothing else flags a returned
    /// message or charges it an attempt.
    pub(crate) fn of(cx: &Context<'_, '_>, index: u32, cause: ReturnCause) -> Verdict {
        use ReturnCause::{
            Abandoned, Failed, Interrupted, Lost, Refused, Released, Requeued, Unseen,
        };

        let policy = cx.entries.policy();
        let history = cx.entries.history(index);
        let is_dead_letter = cx.entries.base.dead_letters();
        let retry_type = policy.delayed_retry.map(|retry| retry.applies_to);

        let is_reported = matches!(cause, Failed | Requeued);
        let cause = match cause {
            // While the broker refuses sends, consumers fail on healthy messages.
            Failed | Requeued | Lost | Abandoned if history.is_excused(cx.turn.refusal_ends_ms) => {
                Refused
            }
            // Delayed retries came with RabbitMQ 4.3, for which `basic.nack` is no failure.
            Requeued if retry_type.is_some() => Interrupted,
            cause => cause,
        };

        let is_limit_chosen = !policy.has_default_delivery_limit;
        let counts_every_return = policy.has_rabbitmq_delivery_limit && retry_type.is_none();
        let charge = match cause {
            Failed | Requeued => Charge::Attempt,
            Lost if is_limit_chosen => Charge::Attempt,
            Abandoned if is_limit_chosen && counts_every_return => Charge::Attempt,
            Lost | Abandoned | Refused | Interrupted => Charge::Flag,
            Released | Unseen => Charge::Nothing,
        };

        let waits = match cause {
            Failed | Requeued | Lost => retry_type != Some(DelayedRetryType::Returned),
            // Without a delay, the next delivery would end at once for the same cause.
            Abandoned | Refused => true,
            Interrupted | Released => matches!(
                retry_type,
                Some(DelayedRetryType::All | DelayedRetryType::Returned)
            ),
            Unseen => false,
        };

        let limit = cx.entries.base.settings().delivery_limit;
        let is_last_attempt = limit > 0 && history.attempts.saturating_add(1) >= limit;
        let is_only_flagged = charge == Charge::Flag;
        // With one active consumer all messages keep their order, so none may pass a delayed one.
        let may_be_passed = !is_dead_letter && !cx.entries.has_had_exclusive_consumer();
        Verdict {
            charge,
            reaches_limit: charge == Charge::Attempt && is_last_attempt && !is_dead_letter,
            waits,
            is_free_loss: cause == Lost && is_only_flagged && may_be_passed,
            is_excused_failure: is_reported && cause == Refused && may_be_passed,
            counts_delivery: matches!(cause, Lost | Abandoned)
                && is_only_flagged
                && policy.queue_type == Some(QueueType::Quorum),
        }
    }

    /// Notes the verdict in an entry's history. The transition for [`Verdict::charge`] must follow.
    pub(crate) fn record(self, cx: &mut Context<'_, '_>, index: u32) {
        let history = cx.entries.history_mut(index);
        history.owes_backoff |= self.waits;
        if self.counts_delivery {
            history.deliveries = history.deliveries.saturating_add(1);
        }
        if self.charge == Charge::Attempt {
            history.free_losses = 0;
            history.excused_failures = 0;
        }
        if self.is_excused_failure {
            history.excused_failures = history.excused_failures.saturating_add(1);
        }
        if self.is_free_loss {
            record_free_loss(cx, index);
        }
    }
}

#[cold]
fn record_free_loss(cx: &mut Context<'_, '_>, index: u32) {
    let history = cx.entries.history_mut(index);
    history.free_losses = history.free_losses.saturating_add(1);
    let sequence = history.sequence;

    let delay_ms = loss_delay_ms(cx.entries.policy(), cx.entries.history(index));
    if delay_ms > 0 {
        cx.entries.history_mut(index).owes_backoff = true;
        cx.out.push(Effect::Postponed { sequence, delay_ms });
    }
}

/// Returns how long an entry waits that would have left its queue if the broker were not refusing sends.
/// Others must pass it, because only their removal frees the disk.
pub(crate) fn excuse_delay_ms(policy: &Policy, history: &History) -> u64 {
    let limit = policy.queue.delivery_limit;
    let failures = history
        .attempts
        .saturating_add(history.excused_failures.into());

    let doublings = if history.excused_rejections > 0 {
        u32::from(history.excused_rejections).checked_sub(2)
    } else if history.excused_failures > 0 && limit > 0 {
        failures.checked_sub(limit)
    } else {
        None
    };
    doublings.map_or(0, |doublings| {
        FIRST_EXCUSE_DELAY_MS << doublings.min(MAX_EXCUSE_DOUBLINGS)
    })
}

/// Returns how long an entry waits because of its lost consumers. The delay begins where a chosen
/// limit would have dead-lettered the entry.
pub(crate) fn loss_delay_ms(policy: &Policy, history: &History) -> u64 {
    let limit = policy.queue.delivery_limit;
    let failures = history.attempts.saturating_add(history.free_losses.into());
    let has_reached_limit = limit != 0 && failures >= limit;
    if !policy.has_default_delivery_limit || history.free_losses == 0 || !has_reached_limit {
        return 0;
    }

    let delay_ms = FIRST_DELAY_MS << (failures - limit).min(MAX_DOUBLINGS);
    delay_ms + delay_ms * (history.sequence % SPREAD) / SPREAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_delay_nothing_without_a_delivery_limit() {
        let mut history = History::default();
        history.attempts = 3;
        history.free_losses = 7;

        let mut policy = Policy {
            has_default_delivery_limit: true,
            ..Policy::default()
        };
        assert_eq!(loss_delay_ms(&policy, &history), FIRST_DELAY_MS);

        policy.queue.delivery_limit = 0;
        assert_eq!(loss_delay_ms(&policy, &history), 0);
    }
}
