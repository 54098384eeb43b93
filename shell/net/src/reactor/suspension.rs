//! Closes all connections while the host may not serve, without sending their pending output. Tells
//! the machine of such times, and of pauses of the process.

use super::{Reactor, lost};
use crate::{Host, Machine};
use packhorse_broker::{Input, Lost, Mail};
use packhorse_model::Now;
use std::time::Duration;

/// A turn that begins this much too late shows that the process was paused.
const PAUSE: Duration = Duration::from_secs(2);

/// What the reactor needs to notice that it has not served its clients.
#[derive(Default)]
pub(super) struct Outages {
    is_suspended: bool,
    /// When the previous turn began, in monotonic microseconds.
    previous_turn_us: Option<u64>,
    /// How long the reactor meant to sleep at most since then.
    timeout: Option<Duration>,
}

impl Outages {
    pub(super) fn expect_turn_after(&mut self, timeout: Option<Duration>) {
        self.timeout = timeout;
    }

    fn is_late(&self, now: Now) -> bool {
        let (Some(previous_us), Some(timeout)) = (self.previous_turn_us, self.timeout) else {
            return false;
        };
        Duration::from_micros(now.mono_us.saturating_sub(previous_us)) > timeout + PAUSE
    }
}

impl<M: Machine, H: Host> Reactor<M, H> {
    /// Tells the machine that a suspension has begun or ended, or that a pause is over. This must
    /// precede the turn, whose timers and lost connections may be their consequences.
    pub(super) fn report_outage(&mut self, now: Now) {
        let is_suspended = !self.host.may_serve();
        if is_suspended != self.outages.is_suspended || self.outages.is_late(now) {
            let input = Input::Mail(Mail::serving(!is_suspended));
            self.machine.handle(input, now, &mut self.effects);
        }

        // The handshake thread has to close or reopen the listeners.
        if is_suspended != self.outages.is_suspended
            && let Some(handshaker) = &self.handshaker
        {
            handshaker.mailbox().wake();
        }

        self.outages.is_suspended = is_suspended;
        self.outages.previous_turn_us = Some(now.mono_us);
    }

    pub(super) fn close_all_if_suspended(&mut self, now: Now) {
        if self.host.may_serve() || self.connections.is_empty() {
            return;
        }

        for (id, connection) in self.connections.drain() {
            if connection.is_open() && !self.ending.iter().any(|ending| ending.id == id) {
                self.machine
                    .handle(lost(id, Lost::Suspended), now, &mut self.effects);
            }
        }

        // The machine needs another turn to act on the lost connections.
        self.mailboxes[usize::from(self.shard.0)].wake();
    }
}
