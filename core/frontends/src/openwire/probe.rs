//! Tells a network fault from a message that breaks the connection of a `failover:` client.
//!
//! A client that has reconnected has survived its earlier deliveries, so losing it again charges no
//! attempt. The exception is a client that drops the socket because it cannot read a message. To
//! detect that, each run of redeliveries is followed by a keep-alive that asks for a response.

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

    /// Returns whether the client is known to have read all that it was sent again.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_due && !self.is_unanswered
    }
}
