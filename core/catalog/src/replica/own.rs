//! *Own records*: claims that apply on their node before the log has them, such as a server-named
//! exclusive queue. One that comes and goes during an outage leaves nothing behind.

use crate::{Command, Condition, Disposal, Key, Kind, Operation, Outcome, Record};
use bytes::Bytes;
use packhorse_model::{SortedMap, SortedSet};

#[derive(Debug)]
struct OwnRecord {
    /// `None` if the record was removed here, and the log may still have it.
    record: Option<Record>,
    /// Makes the log agree with `record`.
    command: Command,
    /// Orders the commands, so that a queue is registered before its bindings.
    number: u64,
    was_proposed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct OwnRecords {
    records: SortedMap<Key, OwnRecord>,
    /// The records whose command the log has yet to apply, by their numbers.
    pending: SortedMap<u64, Key>,
    last_number: u64,
    /// The records that the other nodes have dropped for a while, until a service takes note.
    pub(super) expired: SortedSet<Key>,
}

impl OwnRecords {
    /// Returns the record that applies on this node, given the state's.
    pub(super) fn overlay<'a>(
        &'a self,
        kind: Kind,
        name: &str,
        shared: Option<&'a Record>,
    ) -> Option<&'a Record> {
        if self.records.is_empty() {
            return shared;
        }
        let Some(own) = self.records.get(&Key::new(kind, name)) else {
            return shared;
        };

        let record = own.record.as_ref()?;
        Some(shared.unwrap_or(record))
    }

    /// Returns the disposal of a record that was removed here, and that the log may still have.
    pub(super) fn removal(&self, key: &Key) -> Option<Disposal> {
        match self.records.get(key)?.command.operations.last()? {
            Operation::Delete { disposal, .. } => Some(*disposal),
            _ => None,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.records
            .iter()
            .filter_map(|(key, own)| Some((key, own.record.as_ref()?)))
    }

    pub(super) fn list<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Record)> {
        self.records
            .range(Key::new(kind, prefix)..)
            .take_while(move |(key, _)| key.kind == kind && key.name.starts_with(prefix))
            .filter_map(|(key, own)| Some((key.name.as_str(), own.record.as_ref()?)))
    }

    pub(super) fn put(&mut self, key: Key, value: Bytes, prerequisites: Command) {
        let was_proposed = self.take(&key).is_some_and(|old| old.was_proposed);
        // The claim is unconditional, because a log may have been founded with the record in it.
        let command = prerequisites.with(Operation::Claim {
            key: key.clone(),
            value: value.clone(),
        });
        let record = Record {
            value,
            generation: 0,
            revision: 0,
            position: 0,
            holder: None,
        };
        self.insert(key, Some(record), command, was_proposed);
    }

    pub(super) fn remove(&mut self, key: &Key, disposal: Disposal) {
        let was_proposed = self.take(key).is_some_and(|old| old.was_proposed);

        // The command also tells this node what to do with its messages.
        if was_proposed || disposal == Disposal::DeadLetter {
            let command = Command::new()
                .require(Condition::Claimable(key.clone()))
                .delete(key.kind, &key.name, disposal);
            self.insert(key.clone(), None, command, was_proposed);
        }
    }

    fn insert(&mut self, key: Key, record: Option<Record>, command: Command, was_proposed: bool) {
        self.last_number += 1;
        let number = self.last_number;
        self.pending.insert(number, key.clone());
        self.records.insert(
            key,
            OwnRecord {
                record,
                command,
                number,
                was_proposed,
            },
        );
    }

    fn take(&mut self, key: &Key) -> Option<OwnRecord> {
        let own = self.records.remove(key)?;
        self.pending.remove(&own.number);
        Some(own)
    }

    /// Ends a registered record that a command has deleted.
    pub(super) fn on_deleted(&mut self, key: &Key) {
        if self
            .records
            .get(key)
            .is_some_and(|own| !self.pending.contains_key(&own.number))
        {
            self.records.remove(key);
        }
    }

    pub(super) fn register_again(&mut self, key: &Key, disposal: Disposal) {
        let Some(own) = self.records.get(key) else {
            return;
        };
        self.pending.insert(own.number, key.clone());

        // `Keep` means that the node has entered another log, which never had the record.
        if disposal != Disposal::Keep {
            self.expired.insert(key.clone());
        }
    }

    /// Returns the number of the latest put or removal.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Returns the number of the oldest put or removal that the log has yet to apply.
    pub(crate) fn oldest_pending(&self) -> Option<u64> {
        self.pending.keys().next().copied()
    }

    /// Offers the pending commands to `add` in order, until it returns false.
    pub(crate) fn propose(&mut self, mut add: impl FnMut(u64, &Command) -> bool) {
        for (&number, key) in &self.pending {
            let own = self.records.get_mut(key).expect("a pending record exists");
            if !add(number, &own.command) {
                return;
            }
            own.was_proposed = true;
        }
    }

    /// Takes in the outcome of a command. `is_in_log` says whether the log has a record now.
    /// Returns the key if it has stopped being an own record.
    pub(crate) fn on_outcome(
        &mut self,
        number: u64,
        outcome: Outcome,
        is_in_log: impl Fn(&Key) -> bool,
    ) -> Option<Key> {
        let key = self.pending.get(&number)?.clone();
        if outcome != Outcome::Accepted || self.removal(&key).is_some() {
            self.take(&key);
            return Some(key);
        }

        // If the outcome comes from a snapshot, the claim may have expired since.
        if is_in_log(&key) {
            self.pending.remove(&number);
        }
        None
    }
}
