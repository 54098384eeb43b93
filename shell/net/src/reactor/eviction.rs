//! At the connection limit, closes the connections that have had time to log in and have not.

use super::{Ending, Reactor, lost};
use crate::accept::LogThrottle;
use crate::admission::{GRACE_US, RECHECK_US};
use crate::{Host, Machine};
use packhorse_broker::Lost;
use packhorse_model::{ConnectionId, Now};
use std::collections::VecDeque;

const REASON: &str = "amqp.max_connections are open";

/// The connections of a shard that need a login and are not known to have one.
#[derive(Default)]
pub(super) struct PendingLogins {
    /// Each with the end of its grace in monotonic µs, oldest first.
    queue: VecDeque<(ConnectionId, u64)>,
    next_check_us: u64,
    log: LogThrottle,
}

impl PendingLogins {
    pub(super) fn push(&mut self, connection: ConnectionId, now: Now) {
        self.queue.push_back((connection, now.mono_us + GRACE_US));
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        if self.queue.is_empty() {
            None
        } else {
            Some(self.next_check_us)
        }
    }
}

impl<M: Machine, H: Host> Reactor<M, H> {
    /// Forgets the connections that have logged in. At the connection limit, it also closes those
    /// whose time for a login is over.
    pub(super) fn evict_pending_logins(&mut self, now: Now) {
        let is_due = self
            .pending_logins
            .next_deadline()
            .is_some_and(|at| at <= now.mono_us);
        if !is_due {
            return;
        }
        self.pending_logins.next_check_us = now.mono_us + RECHECK_US;

        let is_crowded = self.distributor.is_crowded();
        let is_exhausted = self.distributor.is_exhausted(&*self.host);
        self.pending_logins.queue.retain(|&(id, grace_ends_us)| {
            let Some(connection) = self.connections.get_mut(&id.0) else {
                return false;
            };
            if connection.is_open() && self.machine.is_authenticated(id) {
                connection.slot.unauthenticated = None;
                return false;
            }
            let must_give_way = if connection.slot.is_for_nodes {
                is_exhausted
            } else {
                is_crowded
            };
            if !must_give_way || now.mono_us < grace_ends_us {
                return true;
            }

            // The machine has already been told about a connection that was reset.
            let reset = Ending {
                id: id.0,
                abort: true,
            };
            if connection.is_open() && !self.ending.contains(&reset) {
                self.machine.handle(
                    lost(id.0, Lost::Error(REASON.into())),
                    now,
                    &mut self.effects,
                );
            }
            self.connections.remove(&id.0);
            self.pending_logins.log.warn(&*self.host, |count| {
                format!("closed {count} connections without a login: {REASON}")
            });
            false
        });
    }
}
