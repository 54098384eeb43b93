//! The deadlines of one connection, in the caller's milliseconds.
//!
//! It tracks the handshake timeouts and the times of the last input and output. It reads no clock.

use super::event::{Fault, Told};

/// What one handshake deadline waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Header,
    Sasl,
    Open,
    Close,
}

/// The deadline for one step of the handshake.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    step: Wait,
    at: u64,
    timeout_ms: u32,
}

impl Deadline {
    fn new(step: Wait, start: u64, timeout_ms: u32) -> Self {
        Self {
            step,
            at: start + u64::from(timeout_ms),
            timeout_ms,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Timer {
    wait: Option<Deadline>,
    /// Our idle timeout: twice the `idle-time-out` that we announce. 0 means none.
    idle_timeout_ms: u64,
    /// The heartbeat interval: half the peer's `idle-time-out`. 0 means none.
    heartbeat_ms: u64,
    last_input: u64,
    last_output: u64,
    reading: bool,
    open: bool,
}

impl Timer {
    pub(crate) fn new(now: u64, idle_ms: u32, wait: Wait, wait_ms: u32) -> Self {
        Self {
            wait: Some(Deadline::new(wait, now, wait_ms)),
            idle_timeout_ms: 2 * u64::from(idle_ms),
            heartbeat_ms: 0,
            last_input: now,
            last_output: now,
            reading: true,
            open: false,
        }
    }

    /// Waits for the next step of the handshake.
    pub(crate) fn wait(&mut self, now: u64, wait: Wait, ms: u32) {
        self.wait = Some(Deadline::new(wait, now, ms));
    }

    /// Starts the timeout for the peer's `open` after its login, counted from its last input. 0
    /// means no timeout.
    pub(crate) fn logged_in(&mut self, ms: u32) {
        if ms == 0 {
            self.wait = None;
        } else {
            self.wait(self.last_input, Wait::Open, ms);
        }
    }

    /// Starts the idle timeout and heartbeats, after both sides have sent their `open`.
    pub(crate) fn opened(&mut self, now: u64) {
        self.wait = None;
        self.open = true;
        self.last_input = now;
        self.last_output = now;
    }

    pub(crate) fn set_peer_idle_timeout(&mut self, ms: u32) {
        self.heartbeat_ms = u64::from(ms / 2);
    }

    pub(crate) fn on_input(&mut self, now: u64) {
        self.last_input = now;
    }

    pub(crate) fn on_output(&mut self, now: u64) {
        self.last_output = now;
    }

    pub(crate) fn set_reading(&mut self, reading: bool, now: u64) {
        if reading && !self.reading {
            self.last_input = now;
        }
        self.reading = reading;
    }

    fn idle_at(&self) -> Option<u64> {
        if !self.open || !self.reading || self.idle_timeout_ms == 0 {
            return None;
        }
        Some(self.last_input + self.idle_timeout_ms)
    }

    fn heartbeat_at(&self) -> Option<u64> {
        if !self.open || self.heartbeat_ms == 0 {
            return None;
        }
        Some(self.last_output + self.heartbeat_ms)
    }

    /// Returns the earliest time at which [`Timer::expired`] or [`Timer::is_heartbeat_due`] fires.
    pub(crate) fn deadline(&self, may_send: bool, closing: bool) -> Option<u64> {
        let wait = self.wait.map(|deadline| deadline.at);
        let idle = if closing { None } else { self.idle_at() };
        let heartbeat = if may_send { self.heartbeat_at() } else { None };
        [wait, idle, heartbeat].into_iter().flatten().min()
    }

    pub(crate) fn is_heartbeat_due(&self, now: u64) -> bool {
        self.heartbeat_at().is_some_and(|at| now >= at)
    }

    /// Returns the timeout that has expired, if any. Before the protocol header and during SASL, no
    /// frame can report it.
    pub(crate) fn expired(&self, now: u64, closing: bool) -> Option<Fault> {
        if let Some(deadline) = self.wait
            && now >= deadline.at
        {
            let ms = deadline.timeout_ms;
            let (what, told) = match deadline.step {
                Wait::Header => ("the protocol header", Told::Silence),
                Wait::Sasl => ("the login", Told::Silence),
                Wait::Open => ("the open frame", Told::Frame),
                Wait::Close => ("the close frame", Told::Silence),
            };
            let text = alloc::format!("timed out after {ms} ms waiting for {what}");
            return Some(Fault::told("amqp:resource-limit-exceeded", text, told));
        }

        if self.idle_at().is_some_and(|at| now >= at) && !closing {
            //= amqp10 2.4.5
            let text = alloc::format!(
                "idle timeout: no frame received for {} ms",
                self.idle_timeout_ms
            );
            return Some(Fault::new("amqp:resource-limit-exceeded", text));
        }
        None
    }
}
