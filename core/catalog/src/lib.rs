//! The definitions and claims that the nodes of a cluster share, as a state machine over an ordered
//! log.
//!
//! - A [`Command`] changes records atomically if its conditions hold.
//! - The [`State`] applies commands in log order, with the same result on every node.
//! - A [`Catalog`] is one node's stored copy of the state. Each [`Kind`] of record has a *service*
//!   in the broker, and a change is *in force* once its service has carried it out.
//! - A [`Participant`] proposes a node's commands to the [`log`], and keeps the leases.
//!
//! A change is *acknowledged* when every other node has it in force or has lost its lease. A node
//! is *current* while no change can be acknowledged without it. Start reading at [`State::apply`],
//! then [`Participant::update`].

mod command;
mod consumer_state;
pub mod contract;
mod declarations;
mod fence;
mod ignored_arguments;
mod kind;
pub mod legacy;
pub mod log;
pub mod model;
mod participant;
mod proposal;
mod record;
mod replica;
mod state;

pub use command::{Command, Condition, Disposal, Operation};
pub use consumer_state::ConsumerState;
pub use declarations::{DeclaredQueue, Exchange, ExchangeBinding, ExchangeKind, HashInput};
pub use ignored_arguments::IgnoredArguments;
pub use kind::Kind;
pub use participant::{
    Decision, LogPhase, MAX_SLOWNESS_MS, Participant, REQUEST_TIMEOUT_MS, ReadLease, RequestId,
    Unavailable,
};
pub use proposal::{Lease, LogId, Outcome, Proposal};
pub use record::{Holder, Key, LEGACY_GENERATION, Record};
pub use replica::{Catalog, Mark, Mode};
pub use state::{Applied, NodeState, State, fuzz};

use packhorse_model::{BrokerId, DuplicateId};

/// Returns a hash that is the same in every run and on every broker.
pub fn stable_hash(bytes: &[u8]) -> u64 {
    u128::from_be_bytes(DuplicateId::of(bytes).0) as u64
}

/// Returns a broker id as operators see it, which is also the name of a member's record.
pub fn hex(broker: BrokerId) -> String {
    format!("{:032x}", u128::from_be_bytes(broker.0))
}

/// Parses a broker id in hexadecimal, ignoring hyphens.
pub fn parse_hex(text: &str) -> Option<BrokerId> {
    u128::from_str_radix(&text.replace('-', ""), 16)
        .ok()
        .map(|id| BrokerId(id.to_be_bytes()))
}
