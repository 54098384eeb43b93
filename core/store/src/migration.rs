//! What a store records when a broker moves into or out of it.

use packhorse_model::BrokerId;

/// Whether a store may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The store is the target of an unfinished migration.
    Incomplete,
    /// The store may be served.
    Active,
    /// The broker has moved to another store.
    Sealed,
}

impl Phase {
    /// Returns the stored name.
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Incomplete => "incomplete",
            Phase::Active => "active",
            Phase::Sealed => "sealed",
        }
    }

    /// The inverse of [`Phase::as_str`].
    pub fn parse(name: &str) -> Option<Phase> {
        [Phase::Incomplete, Phase::Active, Phase::Sealed]
            .into_iter()
            .find(|phase| phase.as_str() == name)
    }
}

/// A store's part in its latest migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migration {
    /// The state of this store.
    pub phase: Phase,
    /// The broker that moves.
    pub broker: BrokerId,
    /// Identifies one attempt. A source is sealed with the id of the copy that was verified.
    pub id: u128,
}

/// What a new store continues from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// The broker's id.
    pub broker: BrokerId,
    /// The last run. The ids of transactions and large messages contain it.
    pub run: u64,
    /// The current broker time in milliseconds.
    pub broker_ms: u64,
}
