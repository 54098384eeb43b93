//! The records of the log, and the state that they add up to.

use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{Entry, EntryId, ReplicaId, Vote};
use packhorse_consensus::{enum_codec, struct_codec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) set_id: u64,
    pub(crate) replica: ReplicaId,
}
struct_codec!(Identity { set_id, replica });

/// All of the log but its entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) identity: Option<Identity>,
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<EntryId>,
    pub(crate) committed: Option<EntryId>,
    /// The last entry, which may be purged.
    pub(crate) last: Option<EntryId>,
    /// The latest one of each other member.
    pub(crate) sightings: Vec<Sighting>,
}
struct_codec!(State {
    identity,
    vote,
    purged,
    committed,
    last,
    sightings
});

#[derive(Clone, Debug)]
pub(crate) enum Record {
    /// Begins each file, so that the earlier files are needed only for their entries.
    State(Box<State>),
    Identity(Identity),
    Vote(Vote),
    Entry(Entry),
    /// Drops the entries after this one.
    Truncate(Option<EntryId>),
    /// Drops the entries up to this one.
    Purge(EntryId),
    Committed(Option<EntryId>),
    Sighting(Sighting),
}
enum_codec!(Record {
    1 => State(state),
    2 => Identity(identity),
    3 => Vote(vote),
    4 => Entry(entry),
    5 => Truncate(last),
    6 => Purge(last),
    7 => Committed(last),
    8 => Sighting(sighting),
});

impl State {
    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::State(state) => self.clone_from(state),
            Record::Identity(identity) => self.identity = Some(*identity),
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Entry(entry) => self.last = Some(entry.log_id),
            Record::Truncate(last) => {
                if index(*last) < index(self.last) {
                    self.last = self.purged.max(*last);
                }
            }
            Record::Purge(last) => {
                self.purged = Some(*last);
                if index(self.last) <= Some(last.index) {
                    self.last = Some(*last);
                }
            }
            Record::Committed(last) => self.committed = *last,
            Record::Sighting(sighting) => {
                let member = sighting.replica.broker;
                self.sightings
                    .retain(|known| known.replica.broker != member);
                self.sightings.push(*sighting);
            }
        }
    }
}

pub(super) fn index(entry: Option<EntryId>) -> Option<u64> {
    entry.map(|entry| entry.index)
}
