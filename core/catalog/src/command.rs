//! Commands: atomic changes of the catalog, with their preconditions.

use crate::{Key, Kind, hex};
use bytes::Bytes;
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_enum;
use packhorse_model::BrokerId;

wire_enum! {
    /// What a node does with the messages that it still has for a deleted definition.
    #[derive(Copy)]
    pub enum Disposal {
        /// The deletion was meant to destroy them.
        1 => Discard,
        /// The deletion assumed that there were none.
        2 => DeadLetter,
        /// They stay, and their queue is registered again.
        3 => Keep,
    }
}

wire_enum! {
    /// A precondition of a command.
    pub enum Condition {
        /// There is no such record.
        1 => Absent(key: Key),
        /// The record exists.
        2 => Exists(key: Key),
        /// The record exists in this generation.
        3 => Generation { key: Key, generation: u64 },
        /// The record exists in this revision.
        4 => Revision { key: Key, revision: u64 },
        /// The record exists with this value.
        5 => Value { key: Key, value: Bytes },
        /// The record is absent, or a claim of the proposer.
        6 => Claimable(key: Key),
        /// No binding leads from this exchange.
        7 => NoBindings(exchange: String),
        /// Fewer than `limit` records of this kind have a name that starts with `prefix`.
        8 => FewerThan { kind: Kind, prefix: String, limit: u32 },
        /// The node has stopped, or its lease and claims have expired.
        9 => NoLease(node: BrokerId),
    }
}

wire_enum! {
    /// One step of a command. It cannot fail.
    pub enum Operation {
        /// Creates a record or replaces its value. A claim keeps its holder.
        1 => Put { key: Key, value: Bytes },
        /// Creates a record unless it exists.
        2 => PutIfAbsent { key: Key, value: Bytes },
        /// Like `Put`, and makes the proposer the holder.
        3 => Claim { key: Key, value: Bytes },
        /// Deletes a record and all that depends on its name, even if the record itself is absent.
        4 => Delete { key: Key, disposal: Disposal },
        /// Ends a node's lease and claims, unless it has made a proposal after this one.
        5 => Expire { node: BrokerId, sequence: u64 },
        /// Ends the proposer's lease and claims, at a graceful shutdown.
        6 => Stop { has_prepared_branches: bool },
    }
}

/// Operations that run in order if all conditions hold beforehand. Otherwise nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Command {
    /// The preconditions.
    pub conditions: Vec<Condition>,
    /// The changes.
    pub operations: Vec<Operation>,
}

impl Command {
    /// Returns a command that does nothing.
    pub fn new() -> Command {
        Command::default()
    }

    /// Adds a condition.
    pub fn require(mut self, condition: Condition) -> Command {
        self.conditions.push(condition);
        self
    }

    /// Adds [`Condition::Absent`].
    pub fn if_absent(self, kind: Kind, name: &str) -> Command {
        self.require(Condition::Absent(Key::new(kind, name)))
    }

    /// Adds [`Condition::Exists`].
    pub fn if_exists(self, kind: Kind, name: &str) -> Command {
        self.require(Condition::Exists(Key::new(kind, name)))
    }

    /// Adds [`Condition::Generation`].
    pub fn if_generation(self, kind: Kind, name: &str, generation: u64) -> Command {
        let key = Key::new(kind, name);
        self.require(Condition::Generation { key, generation })
    }

    /// Adds [`Condition::Revision`].
    pub fn if_revision(self, kind: Kind, name: &str, revision: u64) -> Command {
        let key = Key::new(kind, name);
        self.require(Condition::Revision { key, revision })
    }

    /// Adds [`Condition::Value`].
    pub fn if_value(self, kind: Kind, name: &str, value: impl Into<Bytes>) -> Command {
        self.require(Condition::Value {
            key: Key::new(kind, name),
            value: value.into(),
        })
    }

    /// Adds an operation.
    pub fn with(mut self, operation: Operation) -> Command {
        self.operations.push(operation);
        self
    }

    /// Adds [`Operation::Put`].
    pub fn put(self, kind: Kind, name: &str, value: impl Into<Bytes>) -> Command {
        self.with(Operation::Put {
            key: Key::new(kind, name),
            value: value.into(),
        })
    }

    /// Adds [`Operation::PutIfAbsent`].
    pub fn put_if_absent(self, kind: Kind, name: &str, value: impl Into<Bytes>) -> Command {
        self.with(Operation::PutIfAbsent {
            key: Key::new(kind, name),
            value: value.into(),
        })
    }

    /// Adds [`Operation::Delete`].
    pub fn delete(self, kind: Kind, name: &str, disposal: Disposal) -> Command {
        let key = Key::new(kind, name);
        self.with(Operation::Delete { key, disposal })
    }

    /// Claims a record, on condition that it is absent or the proposer's already.
    pub fn claim(self, kind: Kind, name: &str, value: impl Into<Bytes>) -> Command {
        let key = Key::new(kind, name);
        self.require(Condition::Claimable(key.clone()))
            .with(Operation::Claim {
                key,
                value: value.into(),
            })
    }

    /// Deletes a claim, on condition that nobody else has taken the name.
    pub fn release(self, kind: Kind, name: &str) -> Command {
        self.require(Condition::Claimable(Key::new(kind, name)))
            .delete(kind, name, Disposal::Discard)
    }

    /// Makes a node a member, or renames it.
    pub fn add_node(self, node: BrokerId, name: &str) -> Command {
        self.put(Kind::Node, &hex(node), name.encode())
    }

    /// Ends a node's membership, lease and claims.
    pub fn remove_node(self, node: BrokerId) -> Command {
        self.delete(Kind::Node, &hex(node), Disposal::Discard)
    }
}

impl Wire<'_> for Command {
    fn put(&self, out: &mut Vec<u8>) {
        self.conditions.put(out);
        self.operations.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Command, Malformed> {
        Ok(Command {
            conditions: get_list(input)?,
            operations: get_list(input)?,
        })
    }
}

/// Decodes a list without the lane protocol's limit on its length, which a whole catalog exceeds.
pub(crate) fn get_list<'a, T: Wire<'a>>(input: &mut &'a [u8]) -> Result<Vec<T>, Malformed> {
    let count = u32::get(input)?;
    (0..count).map(|_| T::get(input)).collect()
}
