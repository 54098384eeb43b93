//! What a replica remembers, and the records that change it.

use crate::codec::{Codec, enum_codec, struct_codec};
use crate::types::{Entry, EntryId, ReplicaId, Snapshot, Vote};
use bytes::Bytes;
use openraft::LogIdOptionExt;
use std::collections::BTreeMap;

/// Says which log is stored, and by whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) log_id: u64,
    pub(crate) replica: ReplicaId,
}
struct_codec!(Identity { log_id, replica });

pub(super) enum Record {
    Identity(Identity),
    Vote(Vote),
    Snapshot(Snapshot),
    /// Removes the entries up to and including this one.
    Purge(EntryId),
    Entry(Entry),
    /// Removes the entries after this one.
    Truncate(Option<EntryId>),
    Committed(Option<EntryId>),
}
enum_codec!(Record {
    1 => Identity(identity),
    2 => Vote(vote),
    3 => Snapshot(snapshot),
    4 => Purge(last),
    5 => Entry(entry),
    6 => Truncate(last),
    7 => Committed(last),
});

#[derive(Default)]
pub(super) struct Content {
    pub(super) identity: Option<Identity>,
    pub(super) vote: Option<Vote>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) purged: Option<EntryId>,
    /// By index.
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) committed: Option<EntryId>,
}

impl Content {
    pub(super) fn replay(mut records: Bytes) -> Option<Content> {
        let mut content = Content::default();
        while !records.is_empty() {
            content.apply(Record::decode(&mut records)?);
        }
        Some(content)
    }

    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Identity(identity) => self.identity = Some(identity),
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Snapshot(snapshot) => {
                // The leader's snapshot can overtake one that was being built here.
                let stored = self
                    .snapshot
                    .as_ref()
                    .and_then(|stored| stored.meta.last_log_id);
                if snapshot.meta.last_log_id >= stored {
                    self.snapshot = Some(snapshot);
                }
            }
            Record::Purge(last) => {
                self.entries.retain(|index, _| *index > last.index);
                self.purged = Some(last);
            }
            Record::Entry(entry) => {
                self.entries.insert(entry.log_id.index, entry);
            }
            Record::Truncate(last) => self.entries.retain(|index, _| *index < last.next_index()),
            Record::Committed(last) => self.committed = last,
        }
    }

    /// Returns the fewest records that replay to this content.
    pub(super) fn compact(&self) -> Vec<u8> {
        let head = [
            self.identity.map(Record::Identity),
            self.vote.map(Record::Vote),
            self.snapshot.clone().map(Record::Snapshot),
            self.purged.map(Record::Purge),
            Some(Record::Committed(self.committed)),
        ];
        let entries = self.entries.values().cloned().map(Record::Entry);

        let mut out = Vec::new();
        for record in head.into_iter().flatten().chain(entries) {
            record.encode(&mut out);
        }
        out
    }
}
