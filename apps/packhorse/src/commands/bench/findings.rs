//! The violations that a run has found.

use packhorse_history::MessageId;
use serde::Serialize;
use std::fmt;

/// Only this many violations are described.
pub(super) const MAX_DESCRIPTIONS: usize = 10;

/// Violations by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Violations {
    /// Confirmed, but never received.
    pub(super) lost: u64,
    /// Received more than once.
    pub(super) duplicated: u64,
    /// Received after a later message of the same producer, on the same link.
    pub(super) reordered: u64,
    /// The body differs from the one that was sent.
    pub(super) corrupt: u64,
    /// Received from another queue than it was sent to.
    pub(super) misrouted: u64,
    /// Rejected or released by the broker.
    pub(super) refused: u64,
}

impl Violations {
    pub(super) fn total(&self) -> u64 {
        let Violations {
            lost,
            duplicated,
            reordered,
            corrupt,
            misrouted,
            refused,
        } = self;
        lost + duplicated + reordered + corrupt + misrouted + refused
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Findings {
    pub(super) violations: Violations,
    #[serde(rename = "violations_told")]
    pub(super) descriptions: Vec<String>,
}

impl Findings {
    /// Keeps the description of a violation if it is among the first. Returns the counters, for the
    /// caller to raise one.
    pub(super) fn record(&mut self, description: fmt::Arguments<'_>) -> &mut Violations {
        if self.descriptions.len() < MAX_DESCRIPTIONS {
            self.descriptions.push(description.to_string());
        }
        &mut self.violations
    }

    pub(super) fn record_corrupt(&mut self, message: MessageId) {
        self.record(format_args!(
            "the body of message {message} differs from the body that was sent"
        ))
        .corrupt += 1;
    }
}
