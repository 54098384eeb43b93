//! A record of the catalog, and its key.

use crate::Kind;
use bytes::Bytes;
use packhorse_lane::wire_struct;
use packhorse_model::BrokerId;

/// The generation of every record that was taken over from a release without a log.
pub const LEGACY_GENERATION: u64 = 1;

/// Begins the name of a subscription's home. No queue's name has a control character.
const SUBSCRIPTION_HOME: &str = "\t";

wire_struct! {
    /// Identifies a record.
    #[derive(PartialOrd, Ord)]
    pub struct Key {
        /// The namespace of the name.
        pub kind: Kind,
        /// What is defined.
        pub name: String,
    }
}

impl Key {
    /// Returns the key of the record that pauses this queue or subscription.
    #[must_use]
    pub fn pause(&self) -> Key {
        Key::new(Kind::Pause, &format!("{}:{}", self.kind as u8, self.name))
    }

    /// Returns the queue or subscription that a [`Kind::Pause`] record of this name pauses.
    pub fn paused_by(name: &str) -> Option<Key> {
        let (kind, name) = name.split_once(':')?;
        Some(Key::new(Kind::from_number(kind.parse().ok()?)?, name))
    }

    /// Creates a key.
    pub fn new(kind: Kind, name: &str) -> Key {
        Key {
            kind,
            name: name.to_owned(),
        }
    }

    /// Returns the key of the home of this queue or subscription.
    pub fn home(&self) -> Key {
        match self.kind {
            Kind::Subscription => Key {
                kind: Kind::Home,
                name: [SUBSCRIPTION_HOME, &self.name].concat(),
            },
            _ => Key::new(Kind::Home, &self.name),
        }
    }

    /// Returns the key of the queue or subscription whose home has this name.
    pub fn of_home(name: &str) -> Key {
        match name.strip_prefix(SUBSCRIPTION_HOME) {
            Some(name) => Key::new(Kind::Subscription, name),
            None => Key::new(Kind::Queue, name),
        }
    }
}

wire_struct! {
    /// A definition or a claim.
    pub struct Record {
        /// The encoding depends on the kind.
        pub value: Bytes,
        /// Identifies this creation of the name, and is higher for a later one. It is 0 for an own
        /// record that the log does not have.
        pub generation: u64,
        /// Rises with each put, even of an equal value. No two records of a state share one.
        pub revision: u64,
        /// The log's position at the last put.
        pub position: u64,
        /// Makes the record a *claim*, which ends with its holder's run or lease.
        pub holder: Option<Holder>,
    }
}

wire_struct! {
    /// One run of a node.
    #[derive(Copy)]
    pub struct Holder {
        /// The node.
        pub node: BrokerId,
        /// The node's incarnation. Runs have no order.
        pub run: u64,
    }
}
