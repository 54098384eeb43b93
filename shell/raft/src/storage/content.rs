//! What a replica remembers, and the records that change it.

use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{Entry, EntryId, ReplicaId, Snapshot, Vote};
use packhorse_consensus::{enum_codec, struct_codec};
use packhorse_model::{BrokerId, SortedMap};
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
    Sighting(Sighting),
}
enum_codec!(Record {
    1 => Identity(identity),
    2 => Vote(vote),
    3 => Snapshot(snapshot),
    4 => Purge(last),
    5 => Entry(entry),
    6 => Truncate(last),
    7 => Committed(last),
    8 => Sighting(sighting),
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
    /// The latest of each peer. A snapshot drops those that are not in its membership.
    pub(super) sightings: SortedMap<BrokerId, Sighting>,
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
                    let membership = snapshot.meta.last_membership.membership();
                    self.sightings
                        .retain(|_, sighting| membership.get_node(&sighting.replica).is_some());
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
            Record::Truncate(last) => self
                .entries
                .retain(|index, _| last.is_some_and(|last| *index <= last.index)),
            Record::Committed(last) => self.committed = last,
            Record::Sighting(sighting) => {
                self.sightings.insert(sighting.replica.broker, sighting);
            }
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
        let sightings = self.sightings.values().copied().map(Record::Sighting);

        let mut out = Vec::new();
        for record in head.into_iter().flatten().chain(entries).chain(sightings) {
            record.encode(&mut out);
        }
        out
    }
}
