//! Tells a network fault from a message that breaks the connection of a `failover:` client.
//!
//! A client that has reconnected was evidently not crashed by its messages, so they use no delivery
//! attempt if it is lost again. But a client also drops its socket when it cannot read a message,
//! and that message must use attempts. To tell the cases apart, the broker follows each run of
//! redeliveries with a *probe*: a keep-alive that asks for a response.

#[derive(Debug, Default)]
pub(super) struct Probe {
    /// A redelivery was dispatched after the latest probe.
    is_due: bool,
    is_unanswered: bool,
}

impl Probe {
    pub(super) fn on_dispatch(&mut self, is_redelivery: bool) {
        self.is_due |= is_redelivery;
    }

    /// Returns whether a probe must be sent now.
    pub(super) fn take_due(&mut self) -> bool {
        let sends = self.is_due && !self.is_unanswered;
        if sends {
            *self = Probe {
                is_due: false,
                is_unanswered: true,
            };
        }
        sends
    }

    pub(super) fn on_answer(&mut self) {
        self.is_unanswered = false;
    }

    /// Returns whether an answered probe shows that the client has read every redelivery.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_due && !self.is_unanswered
    }
}
