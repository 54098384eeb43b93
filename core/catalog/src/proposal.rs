//! The entries of the log.

use crate::Command;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::BrokerId;

/// The random identity of a log. 0 stands for a state that has never been in one.
pub type LogId = u64;

wire_enum! {
    /// For how long after sending a proposal a node relies on it.
    #[derive(Copy, Default)]
    pub enum Lease {
        /// The node is not current, and has no claims.
        #[default]
        0 => None,
        /// The node is current for the first duration, and keeps its claims for the second.
        1 => Limited { current_ms: u64, claims_ms: u64 },
        /// Lasts until the node's next proposal or its removal, even across a restart.
        2 => Unlimited,
    }
}

impl Lease {
    /// Outlasts an election, and lets changes resume within 3 s of a node's failure.
    pub const CURRENT_MS: u64 = 2_400;
    /// Longer than [`Lease::CURRENT_MS`], because losing a claim closes a client's connection.
    pub const CLAIMS_MS: u64 = 7_000;
    /// The lease of a fast node among three or more.
    pub const DEFAULT: Lease = Lease::Limited {
        current_ms: Lease::CURRENT_MS,
        claims_ms: Lease::CLAIMS_MS,
    };

    /// Returns this lease, unless both are limited and `other` is current for longer.
    pub(crate) fn or_longer(self, other: Lease) -> Lease {
        match (self, other) {
            (
                Lease::Limited {
                    current_ms: own, ..
                },
                Lease::Limited { current_ms, .. },
            ) if own < current_ms => other,
            _ => self,
        }
    }
}

wire_struct! {
    /// A node's next commands, and the renewal of its lease.
    pub struct Proposal {
        /// Any other log ignores the proposal.
        pub log_id: LogId,
        /// The proposer.
        pub node: BrokerId,
        /// The proposer's incarnation.
        pub run: u64,
        /// Counts the node's proposals from 1, across its runs. Only the next one is accepted, so a
        /// proposal can be repeated.
        pub sequence: u64,
        /// The position of the last change that is durable and in force on the node.
        pub applied: u64,
        /// Replaces the node's lease, if it is a member after the commands.
        pub lease: Lease,
        /// Each is accepted or rejected by itself.
        pub commands: Vec<Command>,
    }
}

wire_enum! {
    /// The result of applying a command.
    #[derive(Copy)]
    pub enum Outcome {
        /// The operations were carried out.
        0 => Accepted,
        /// The condition with this index did not hold.
        1 => Rejected(condition: u32),
    }
}
