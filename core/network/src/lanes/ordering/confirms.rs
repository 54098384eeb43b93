//! Holds confirms and commit replies until the home has their messages. A message that a client
//! sends after such a reply therefore follows them in the queue, whichever node takes it.

use crate::lanes::Env;
use packhorse_engine::mail::Due;
use packhorse_model::{BrokerId, Origin, Sequence};
use packhorse_queue::Queue;
use packhorse_queue::entry::State;
use packhorse_store::Ticket;
use std::collections::VecDeque;

/// The longest wait for a home that is slow, full, silent or not chosen yet.
const TIMEOUT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(in crate::lanes) struct HeldConfirms {
    waiters: VecDeque<Waiter>,
    /// All messages with a lower sequence number have reached the home, or need not go there.
    floor: Sequence,
    /// After a timeout, replies are not held until `floor` reaches this sequence number. A slow
    /// home thus delays producers only once.
    overdue_below: Sequence,
    /// A backup or an export kept the messages on this node when the timeout was last checked.
    was_on_hold: bool,
}

#[derive(Debug)]
struct Waiter {
    /// The reply waits for all messages with a lower sequence number.
    below: Sequence,
    /// The local write that must also be durable before the reply is sent.
    stored_by: Ticket,
    deadline_ms: u64,
    reply: Due,
}

impl HeldConfirms {
    /// Holds a reply until the home has all messages that are in the queue now.
    pub(in crate::lanes) fn hold(&mut self, env: &Env<'_>, reply: Due) {
        self.waiters.push_back(Waiter {
            below: env
                .queue()
                .map_or(0, |queue| queue.entries().next_sequence()),
            stored_by: env.cx.storage.last_written(),
            deadline_ms: env.now_ms() + TIMEOUT_MS,
            reply,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Releases the replies whose messages have left.
    pub(super) fn release_forwarded(&mut self, env: &mut Env<'_>, home: Option<BrokerId>) {
        let Some(queue) = env.queue() else { return };
        let Some(newest) = self.waiters.back() else {
            return;
        };

        self.floor = first_unsent(queue, self.floor, home).unwrap_or(newest.below);
        self.release(env, self.floor);
    }

    /// Releases all replies and forgets an earlier timeout, when there is no home to wait for.
    pub(super) fn reset(&mut self, env: &mut Env<'_>) {
        self.overdue_below = 0;
        self.release_all(env);
    }

    /// Releases all replies if one has waited too long. The time of a [hold](crate::lanes::holds)
    /// does not count, or a copy of the queue would change its order.
    pub(super) fn release_overdue(&mut self, env: &mut Env<'_>) {
        let is_on_hold = env.is_held();
        if self.was_on_hold && !is_on_hold {
            for waiter in &mut self.waiters {
                waiter.deadline_ms = env.now_ms() + TIMEOUT_MS;
            }
        }
        self.was_on_hold = is_on_hold;

        if !is_on_hold
            && let Some(oldest) = self.waiters.front()
            && let Some(newest) = self.waiters.back()
            && env.has_reached(oldest.deadline_ms)
        {
            self.overdue_below = newest.below;
            self.release_all(env);
        }
        if self.floor < self.overdue_below {
            self.release_all(env);
        }
    }

    pub(super) fn release_all(&mut self, env: &mut Env<'_>) {
        self.release(env, Sequence::MAX);
    }

    fn release(&mut self, env: &mut Env<'_>, floor: Sequence) {
        while let Some(waiter) = self.waiters.pop_front_if(|waiter| waiter.below <= floor) {
            if waiter.stored_by <= env.cx.storage.durable() {
                waiter.reply.send(&mut env.cx.outbox);
            } else {
                env.cx.when_durable(waiter.reply);
            }
        }
    }
}

/// Returns the first entry, at or after `from`, that may still have to go to the home. Messages
/// that the home has lent need not, but paged entries always count.
fn first_unsent(queue: &Queue, from: Sequence, home: Option<BrokerId>) -> Option<Sequence> {
    let is_lent = |origin: Origin| home.is_some() && Origin::lender(&origin.route) == home;
    let waiting = queue.indexed().entries(from).filter(|entry| {
        matches!(
            entry.state,
            State::Staged | State::Available | State::Moving
        )
    });
    let resident = waiting
        .map(|entry| entry.sequence)
        .find(|sequence| !queue.entries().origin_of(*sequence).is_some_and(is_lent));
    resident
        .into_iter()
        .chain(queue.indexed().first_paged(from))
        .min()
}
