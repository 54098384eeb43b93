//! The state machine. Equal proposals in equal order give equal states.

mod deletions;
mod execution;
mod records;
mod snapshot;

pub(crate) use snapshot::Header;
pub use snapshot::fuzz;

use crate::{
    Command, Disposal, Holder, Key, Kind, LEGACY_GENERATION, Lease, LogId, Outcome, Proposal,
    Record,
};
use bytes::Bytes;
use deletions::Deletions;
use execution::Execution;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use records::Records;
use std::borrow::Cow;

/// How far a new log's position and revisions at least jump, to pass what the old log has reached
/// without the founder's knowledge.
const FOUNDING_GAP: u64 = 1 << 32;
/// The range of the further, random jump of revisions. It keeps the generations of unrelated logs
/// apart.
const REVISION_SPREAD: u64 = 1 << 48;

wire_struct! {
    /// What the log knows about a node.
    #[derive(Default)]
    pub struct NodeState {
        /// The run of its last proposal.
        pub run: u64,
        /// The number of its last proposal.
        pub sequence: u64,
        /// The position that it had in force at its last proposal.
        pub applied: u64,
        /// The results of its last proposal's commands.
        pub outcomes: Vec<Outcome>,
        /// Its lease.
        pub lease: Lease,
        /// The latest revision when its lease last ended.
        pub lease_end_revision: u64,
        /// Its last proposal was a graceful shutdown.
        pub is_stopped: bool,
        /// It may have had prepared XA branches at that shutdown.
        pub has_prepared_branches: bool,
    }
}

/// What a proposal has changed.
#[derive(Debug, Default)]
pub struct Applied {
    pub(crate) changes: Vec<Change>,
    /// A node has joined, left, started or stopped, or has another kind of lease.
    pub has_changed_nodes: bool,
    /// The proposal was more than a renewal.
    pub has_commands: bool,
}

/// One put or deletion.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) old: Option<Record>,
    /// Set if the generation of `old` has ended.
    pub(crate) disposal: Option<Disposal>,
}

/// The records and nodes of a cluster at one position of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    log_id: LogId,
    position: u64,
    last_change: u64,
    founding_position: u64,
    /// Generations up to this one were created before this log.
    founding_revision: u64,
    last_revision: u64,
    /// Includes former members, so that their repeated proposals stay harmless.
    nodes: SortedMap<BrokerId, NodeState>,
    records: Records,
    deletions: Deletions,
}

impl State {
    /// Returns the id of the state's log, or 0 if it has never been in one.
    pub fn log_id(&self) -> LogId {
        self.log_id
    }

    /// Returns the position, which rises by one with each accepted proposal.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the position of the last proposal that did more than renew a lease.
    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Returns the number of this log's entries after `position`, up to the last change.
    pub fn lag(&self, position: u64) -> u64 {
        self.last_change
            .saturating_sub(position.max(self.founding_position))
    }

    /// Returns a record.
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Record> {
        self.records.get(kind, name)
    }

    /// Returns the records whose names start with `prefix`, in name order.
    pub fn list<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Record)> {
        self.records.list(kind, prefix)
    }

    /// Returns all records, ordered by kind and name.
    pub fn records(&self) -> impl Iterator<Item = (Kind, &str, &Record)> {
        self.records.iter()
    }

    /// Returns the ids and names of the members.
    pub fn members(&self) -> impl Iterator<Item = (BrokerId, &str)> {
        let members = self.records.members().iter();
        members.filter_map(|(node, value)| Some((*node, <&str>::decode(value).ok()?)))
    }

    /// Returns whether a node is a member.
    pub fn is_member(&self, node: BrokerId) -> bool {
        self.records.members().contains_key(&node)
    }

    /// Returns what the log knows about a present or former member.
    pub fn node(&self, node: BrokerId) -> Option<&NodeState> {
        self.nodes.get(&node)
    }

    pub(crate) fn nodes(&self) -> &SortedMap<BrokerId, NodeState> {
        &self.nodes
    }

    /// Returns a node's lease. A limited one stays in the state until its claims have expired.
    pub fn lease(&self, node: BrokerId) -> Lease {
        self.node(node).map_or(Lease::None, |node| node.lease)
    }

    /// Returns whether a node has claims that stand for connections.
    pub(crate) fn has_claims_of_clients(&self, node: BrokerId) -> bool {
        let mut claims = self.records.claims_of(node);
        claims.any(|key| key.kind != Kind::Home)
    }

    /// Returns what `node` must do with its messages for a generation that is not in the state.
    pub fn disposal(&self, node: BrokerId, key: &Key, generation: u64) -> Disposal {
        if let Some(disposal) = self.deletions.find(node, key, generation) {
            return disposal;
        }

        let is_of_this_log = self.log_id != 0
            && self.founding_revision < generation
            && generation <= self.last_revision;
        if is_of_this_log || self.deletions.was_inherited(key, generation) {
            Disposal::DeadLetter
        } else {
            Disposal::Keep
        }
    }

    /// Returns how many deletions the state remembers until `node` has applied them.
    pub fn unapplied_deletions(&self, node: BrokerId) -> usize {
        self.deletions.count(node)
    }

    /// Applies an encoded [`Proposal`]. Returns `None` and changes nothing if it is malformed, for
    /// another log, or not its node's next one.
    pub fn apply(&mut self, bytes: &[u8]) -> Option<Applied> {
        let proposal = Proposal::decode(bytes).ok()?;
        let last_sequence = self.node(proposal.node).map_or(0, |node| node.sequence);
        if proposal.log_id != self.log_id || proposal.sequence.checked_sub(1) != Some(last_sequence)
        {
            return None;
        }

        self.position += 1;
        self.deletions.forget(proposal.node, proposal.applied);
        let applied = Execution::of_proposal(self, &proposal);
        if applied.has_changed_nodes || !applied.changes.is_empty() {
            self.last_change = self.position;
        }
        Some(applied)
    }

    /// Applies a command outside any log. A claim becomes an ordinary record.
    pub(crate) fn execute(&mut self, command: &Command) -> (Outcome, Applied) {
        self.skip_revisions_of_log();
        Execution::of_command(self, command)
    }

    /// Returns the keys whose values these commands would change. This copies the whole state.
    pub(crate) fn keys_changed_by<'a>(
        &self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> SortedSet<Key> {
        let mut trial = Cow::Borrowed(self);
        let mut keys = SortedSet::new();
        for command in commands {
            let (_, applied) = Execution::of_command(trial.to_mut(), command);
            for Change { key, old, .. } in applied.changes {
                let new = trial.get(key.kind, &key.name);
                if old.as_ref().map(|record| &record.value) != new.map(|record| &record.value) {
                    keys.insert(key);
                }
            }
        }
        keys
    }

    /// Precedes a change outside the log, which goes on elsewhere and must never take the new
    /// generations for its own.
    fn skip_revisions_of_log(&mut self) {
        if self.log_id != 0 {
            self.last_revision = self
                .last_revision
                .max(self.founding_revision + REVISION_SPREAD);
        }
    }

    /// Returns whether a record was last put outside the state's log.
    pub fn is_local_change(&self, record: &Record) -> bool {
        self.log_id != 0 && record.revision > self.founding_revision + REVISION_SPREAD
    }

    /// Returns the first state of a new log: this one, changed by `command`.
    ///
    /// Each member starts with `lease`, or with a longer limited one that it has. That must cover
    /// the time for which it may still take itself to be current. `log_id` must be random, and not 0.
    #[must_use]
    pub fn refounded(&self, log_id: LogId, command: &Command, lease: Lease) -> State {
        let mut state = self.clone();
        state.log_id = log_id;
        state.position += FOUNDING_GAP;
        state.last_change = state.position;
        state.founding_position = state.position;
        state.last_revision += FOUNDING_GAP + log_id % REVISION_SPREAD;
        state.founding_revision = state.last_revision;
        Execution::of_command(&mut state, command);

        for member in Vec::from_iter(state.members().map(|(member, _)| member)) {
            let node = state.nodes.entry(member).or_default();
            node.lease = lease.or_longer(node.lease);
            node.applied = 0;
        }
        state
    }

    /// Sets or deletes one record of a release without a log. Nothing cascades.
    pub(crate) fn import(&mut self, key: Key, value: Option<Bytes>, disposal: Disposal) -> Change {
        let Some(value) = value else {
            let old = self.records.remove(&key);
            return Change {
                key,
                old,
                disposal: Some(disposal),
            };
        };

        self.skip_revisions_of_log();
        let record = Record {
            value,
            generation: LEGACY_GENERATION,
            revision: self.next_revision(),
            position: self.position,
            holder: None,
        };
        let old = self.records.insert(&key, record);
        Change {
            key,
            old,
            disposal: None,
        }
    }

    /// Returns the changes that turn this state into `new` on `node`.
    pub(crate) fn changes_to(&self, new: &State, node: BrokerId) -> Vec<Change> {
        let disposal_of = |key: &Key, old: &Record| {
            if self.is_local_change(old) {
                return Disposal::Keep;
            }

            let generation = old.generation;
            if new.log_id == self.log_id {
                return new.disposal(node, key, generation);
            }
            // Two brokers may have given a name the same generation before either had a log. So
            // only a deletion that the new log has remembered for this node counts.
            new.deletions
                .find(node, key, generation)
                .unwrap_or(Disposal::Keep)
        };

        let mut changes = Vec::new();
        for (kind, name, old) in self.records() {
            let successor = new.get(kind, name);
            if successor == Some(old) {
                continue;
            }

            let key = Key::new(kind, name);
            let has_ended = successor.is_none_or(|record| record.generation != old.generation);
            let disposal = has_ended.then(|| disposal_of(&key, old));
            changes.push(Change {
                key,
                old: Some(old.clone()),
                disposal,
            });
        }

        for (kind, name, _) in new.records() {
            if self.get(kind, name).is_none() {
                changes.push(Change {
                    key: Key::new(kind, name),
                    old: None,
                    disposal: None,
                });
            }
        }
        changes
    }

    /// Creates or updates a record.
    fn set(&mut self, key: &Key, value: Bytes, holder: Option<Holder>) -> Change {
        let revision = self.next_revision();
        let old = self.get(key.kind, &key.name);
        let record = Record {
            value,
            generation: old.map_or(revision, |old| old.generation),
            revision,
            position: self.position,
            holder,
        };

        Change {
            key: key.clone(),
            old: self.records.insert(key, record),
            disposal: None,
        }
    }

    fn next_revision(&mut self) -> u64 {
        self.last_revision = self.last_revision.max(LEGACY_GENERATION) + 1;
        self.last_revision
    }
}
