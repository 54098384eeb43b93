//! Holds confirms and commit replies until the home has their messages. A message that a client sends after such a reply
//! therefore follows them in the queue, whichever node takes it.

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
    /// No message below this one is on its way to the home.
    floor: Sequence,
    /// After a timeout, nothing waits until the floor has reached this.
    overdue_below: Sequence,
}

#[derive(Debug)]
struct Waiter {
    below: Sequence,
    stored_by: Ticket,
    deadline_ms: u64,
    reply: Due,
}

impl HeldConfirms {
    pub(in crate::lanes) fn hold(&mut self, env: &Env<'_>, reply: Due) {
        let (below, stored_by) = (
            env.queue().map_or(0, |queue| queue.next_sequence()),
            env.cx.storage.last_written(),
        );
        self.waiters.push_back(Waiter {
            below,
            stored_by,
            deadline_ms: env.now_ms() + TIMEOUT_MS,
            reply,
        });
    }

    /// Releases the replies whose messages have left, or all if one has waited too long.
    pub(super) fn update(&mut self, env: &mut Env<'_>, home: Option<BrokerId>) {
        let (Some(queue), Some(&Waiter { below: end, .. })) = (env.queue(), self.waiters.back())
        else {
            return;
        };
        self.floor = first_unsent(queue, self.floor, home).unwrap_or(end);
        self.release(env, self.floor);
        if self
            .waiters
            .front()
            .is_some_and(|waiter| env.has_reached(waiter.deadline_ms))
        {
            self.overdue_below = end;
        }
        if self.floor < self.overdue_below {
            self.release_all(env);
        }
    }

    pub(super) fn release_all(&mut self, env: &mut Env<'_>) {
        self.release(env, Sequence::MAX);
    }

    fn release(&mut self, env: &mut Env<'_>, floor: Sequence) {
        while let Some(Waiter {
            stored_by, reply, ..
        }) = self.waiters.pop_front_if(|waiter| waiter.below <= floor)
        {
            if stored_by <= env.cx.storage.durable() {
                reply.send(&mut env.cx.outbox)
            } else {
                env.cx.when_durable(reply)
            }
        }
    }
}

/// Returns the first entry from `from` on that may have yet to reach the home.
fn first_unsent(queue: &Queue, from: Sequence, home: Option<BrokerId>) -> Option<Sequence> {
    let is_lent = |origin: Origin| home.is_some() && Origin::lender(&origin.route) == home;
    let waiting = queue
        .entries(from)
        .filter(|it| matches!(it.state, State::Staged | State::Available | State::Moving));
    let resident = waiting
        .map(|entry| entry.sequence)
        .find(|sequence| !queue.origin_of(*sequence).is_some_and(is_lent));
    resident.into_iter().chain(queue.first_paged(from)).min()
}
