//! The payloads of [`Control::Joining`] (`docs/formats/node-life-cycle.md`).

use super::handshake;
use bytes::Bytes;
use packhorse_catalog::{Key, LogId};
use packhorse_engine::command::Hazard;
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_lane::wire::{Control, Wire};
use packhorse_lane::{wire_enum, wire_struct};

wire_enum! {
    pub(super) enum JoinFrame {
        /// Sent once the sender has verified the receiver, and again after each change.
        1 => Summary(summary: LogSummary),
        /// The next definitions of a joining broker.
        2 => Offers(offers: Vec<Offer>),
        /// Ends the offers, and asks the receiver to propose them.
        3 => Apply { is_restored: bool },
        /// The log has the joining broker's definitions.
        4 => Admitted,
        /// The joining broker stays out, and nothing has changed.
        5 => Conflicts(conflicts: Vec<Conflict>),
    }
}

wire_struct! {
    /// What a node tells its peers about its log.
    #[derive(Default)]
    pub(super) struct LogSummary {
        /// The log that the node is in or is entering, or 0.
        pub(super) log: LogId,
        /// The log that its catalog comes from, or 0.
        pub(super) catalog_log: LogId,
        /// The position of the catalog's last change. It is 0 while the node has a majority.
        pub(super) position: u64,
        /// The logs that `catalog_log` has replaced after they lost their majority.
        pub(super) predecessors: Vec<LogId>,
        /// The log that the node founds as soon as its peers follow it.
        pub(super) next_log: Option<LogId>,
        pub(super) has_majority: bool,
        /// No other node is in its log.
        pub(super) is_sole_member: bool,
        /// The node has definitions, and has never shared a log with another.
        pub(super) has_served_alone: bool,
        /// Its settings make it the node that others join.
        pub(super) is_first_seed: bool,
        /// It is connected to each of its seeds.
        pub(super) reaches_seeds: bool,
        /// Its catalog is that of a release without a log.
        pub(super) is_upgrading: bool,
        pub(super) shares_database: bool,
    }
}

wire_struct! {
    /// One definition of a joining broker.
    pub(super) struct Offer {
        pub(super) key: Key,
        /// `None` stands for the missing declaration of a queue.
        pub(super) value: Option<Bytes>,
        /// An operator has chosen the cluster's version.
        pub(super) gives_way: bool,
    }
}

wire_struct! {
    /// A name that a joining broker and the cluster define differently.
    pub(super) struct Conflict {
        pub(super) key: Key,
        /// Completes a sentence that begins with the kind and the name.
        pub(super) difference: String,
        /// An operator may choose a version, because that replaces no subscription or owner.
        pub(super) is_resolvable: bool,
        /// How the cluster's version could remove the joining broker's messages.
        pub(super) hazard_to_joiner: Option<Hazard>,
        /// How the joining broker's version could remove the cluster's messages.
        pub(super) hazard_to_cluster: Option<Hazard>,
    }
}

impl JoinFrame {
    pub(super) fn send(&self, cx: &mut Context, session: SessionRef) {
        handshake::send(cx, session, Control::Joining(self.encode().into()));
    }
}

impl Conflict {
    pub(super) fn describe(&self) -> String {
        let Key { kind, name } = &self.key;
        format!("{} {name:?} {}", kind.name(), self.difference)
    }
}
