//! When a connection must show that it is alive, and when its peer has been silent for too long.

use super::{Notice, Pause, Peer, earliest};

/// What the handshake has agreed on. A duration of 0 turns its timer off.
#[derive(Clone, Copy, Debug, Default)]
pub struct Intervals {
    /// A heartbeat is due after this long without output.
    pub send_ms: u64,
    /// The peer has failed after this long without input.
    pub timeout_ms: u64,
    /// The time that the peer has to start its heartbeats.
    pub initial_delay_ms: u64,
}

/// The heartbeat timers of one connection. All times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    send_ms: u64,
    timeout_ms: u64,
    received_ms: u64,
    sent_ms: u64,
}

impl Heartbeats {
    pub(super) fn start(&mut self, intervals: Intervals, now_ms: u64) {
        *self = Heartbeats {
            send_ms: intervals.send_ms,
            timeout_ms: intervals.timeout_ms,
            received_ms: now_ms + intervals.initial_delay_ms,
            sent_ms: now_ms,
        };
    }

    pub(super) fn on_received(&mut self, now_ms: u64) {
        // During the initial delay, `received_ms` lies in the future.
        self.received_ms = self.received_ms.max(now_ms);
    }

    pub(super) fn on_sent(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
    }

    fn send_at_ms(&self, peer: &Peer) -> Option<u64> {
        (self.send_ms > 0 && !peer.is_lost).then(|| self.sent_ms + self.send_ms)
    }

    fn fail_at_ms(&self, peer: &Peer) -> Option<u64> {
        let is_expected = self.timeout_ms > 0 && !peer.is_lost && peer.pause != Some(Pause::Broker);
        is_expected.then(|| self.received_ms + self.timeout_ms)
    }

    pub(super) fn deadline_ms(&self, peer: &Peer) -> Option<u64> {
        earliest(self.send_at_ms(peer), self.fail_at_ms(peer))
    }

    pub(super) fn poll_timeout(&mut self, peer: &Peer, now_ms: u64) -> Option<Notice> {
        if self.fail_at_ms(peer).is_some_and(|at_ms| at_ms <= now_ms) {
            *self = Heartbeats::default();
            return Some(Notice::IdleTimeout);
        }

        if now_ms < self.send_at_ms(peer)? {
            return None;
        }
        self.sent_ms = now_ms;
        Some(Notice::HeartbeatDue)
    }
}
