//! Raft's vote, entries and snapshot. All are kept in memory, and changes are recorded in files.

mod content;
mod files;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use content::Identity;

use crate::{Host, lock};
use bytes::Bytes;
use content::{Content, Record};
use files::{Files, Found};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, LogState, RaftLogReader};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::{Sighting, Watermark};
use packhorse_consensus::types::{
    Entry, EntryId, LeaderId, Membership, Proposal, Snapshot, SnapshotMeta, StoredMembership,
    Types, Vote,
};
use packhorse_model::BrokerId;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::sync::{oneshot, watch};
use writer::{OnDurable, Write, Writer};

/// The entries for one call to a follower end with the proposal that takes them to this size.
const BATCH_BYTES: usize = 1 << 20;
/// Proposals make a snapshot due when they are as large as the last one, within these bounds. So
/// their memory follows the size of the catalog, and not the rate of changes.
const MIN_SNAPSHOT_BYTES: usize = 512 << 10;
const MAX_SNAPSHOT_BYTES: usize = 8 << 20;

/// A shared handle on a replica's storage.
#[derive(Clone, Default)]
pub(crate) struct Storage(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    content: Content,
    /// Records that have been applied to `content`, and join the next write.
    unwritten: Vec<u8>,
    /// Whether the next write replaces all records.
    must_compact: bool,
    /// The size of the proposals that were appended since the last snapshot.
    appended_bytes: usize,
    /// `None` if the log is kept only in memory.
    writer: Option<Writer>,
    votes: watch::Sender<Option<Vote>>,
}

impl Inner {
    fn record(&mut self, record: Record) {
        record.encode(&mut self.unwritten);
        self.content.apply(record);
    }

    fn write(&mut self, on_durable: OnDurable) {
        let unwritten = std::mem::take(&mut self.unwritten);
        let replaces = std::mem::take(&mut self.must_compact);
        let Some(writer) = &self.writer else {
            return on_durable();
        };

        let records = if replaces {
            self.content.compact()
        } else {
            unwritten
        };
        writer.submit(Write {
            records,
            replaces,
            on_durable,
        });
    }
}

impl Storage {
    /// Reads the log in `dir`. A log that may have lost a write is treated as missing.
    pub(crate) fn open(dir: &Path, host: &Arc<Host>) -> io::Result<Storage> {
        let (files, found) = writer::retry_while_full(host, || Files::open(dir))?;
        let content = match found {
            Found::Nothing => Content::default(),
            Found::Original(records) => Content::replay(records).ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    "it holds an unknown record; use the version that wrote it",
                )
            })?,
            Found::Copy(_) => {
                tracing::warn!(
                    "the catalog log in {} is a copy and may be outdated: this node votes again once it has fetched the log from its cluster",
                    dir.display()
                );
                Content::default()
            }
            Found::Damaged => {
                tracing::error!(
                    "the catalog log in {} is damaged: this node votes again once it has fetched the log from its cluster; check the disk",
                    dir.display()
                );
                Content::default()
            }
        };

        let inner = Inner {
            must_compact: content.identity.is_none() || files.has_older_format(),
            content,
            unwritten: Vec::new(),
            appended_bytes: 0,
            writer: Some(Writer::start(files, Arc::clone(host))?),
            votes: watch::Sender::default(),
        };
        Ok(Storage(Arc::new(Mutex::new(inner))))
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        lock(&self.0).content.identity
    }

    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        lock(&self.0).content.snapshot.clone()
    }

    /// Returns the proposals that follow an entry, whether or not they are committed.
    pub(crate) fn proposals_after(&self, entry: Option<EntryId>) -> Vec<Proposal> {
        let content = &lock(&self.0).content;
        let mut proposals = Vec::new();
        for (_, entry) in content.entries.range(entry.next_index()..) {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                proposals.push(proposal.clone());
            }
        }
        proposals
    }

    /// Returns a signal for each vote that is stored from now on, which comes before its flush.
    pub(crate) fn watch_votes(&self) -> watch::Receiver<Option<Vote>> {
        lock(&self.0).votes.subscribe()
    }

    pub(crate) fn watermark(&self) -> Watermark {
        let inner = lock(&self.0);
        inner
            .writer
            .as_ref()
            .map(Writer::watermark)
            .unwrap_or_default()
    }

    pub(crate) fn sighting(&self, peer: BrokerId) -> Option<Sighting> {
        lock(&self.0).content.sightings.get(&peer).copied()
    }

    /// Stores a peer's watermark with the next write. A write of its own would raise this replica's
    /// watermark, and two peers would never come to rest.
    pub(crate) fn note_sighting(&self, sighting: Sighting) {
        let known = self.sighting(sighting.replica.broker);
        if known.is_none_or(|known| sighting.supersedes(&known)) {
            lock(&self.0).record(Record::Sighting(sighting));
        }
    }

    /// Returns whether a leader that is not outdated has `entry` in place of a committed one.
    pub(crate) fn is_contradicted(&self, leader: LeaderId, entry: EntryId) -> bool {
        let content = &lock(&self.0).content;
        content.vote.is_some_and(|vote| vote.leader_id <= leader)
            && content
                .committed
                .is_some_and(|last| entry.index <= last.index && entry.leader_id > last.leader_id)
    }

    /// Returns whether the log has this proposal among its uncommitted entries.
    pub(crate) fn is_pending(&self, proposal: &Proposal) -> bool {
        let content = &lock(&self.0).content;
        let mut uncommitted = content.entries.range(content.committed.next_index()..);
        uncommitted.any(
            |(_, entry)| matches!(&entry.payload, EntryPayload::Normal(other) if other == proposal),
        )
    }

    /// Returns whether large proposals call for a snapshot before their number does.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let inner = lock(&self.0);
        let last = inner.content.snapshot.as_ref();
        let bytes = last.map_or(0, |last| last.snapshot.len());
        inner.appended_bytes >= bytes.clamp(MIN_SNAPSHOT_BYTES, MAX_SNAPSHOT_BYTES)
    }

    /// Forgets everything, from the next write on.
    pub(crate) fn reset(&self, identity: Option<Identity>) {
        let mut inner = lock(&self.0);
        inner.content = Content {
            identity,
            ..Content::default()
        };
        inner.must_compact = true;
    }

    /// Begins a log at the encoded catalog `state`, with this replica as the only voter. The first
    /// entry counts as purged, so every other replica starts from a snapshot.
    pub(crate) fn found(&self, identity: Identity, name: &str, state: Bytes) {
        let replica = identity.replica;
        let first = EntryId::new(
            LeaderId {
                term: 1,
                node_id: replica,
            },
            0,
        );
        let membership = Membership::from(BTreeMap::from([(replica, name.to_owned())]));
        let meta = SnapshotMeta {
            last_log_id: Some(first),
            last_membership: StoredMembership::new(Some(first), membership),
        };

        self.reset(Some(identity));
        let content = &mut lock(&self.0).content;
        content.vote = Some(Vote::new_committed(1, replica));
        content.snapshot = Some(Snapshot {
            meta,
            snapshot: state,
        });
        content.purged = Some(first);
    }

    /// Stores a snapshot with the next write, which is never later than the purge that it allows.
    pub(crate) fn set_snapshot(&self, snapshot: Snapshot) {
        let mut inner = lock(&self.0);
        inner.content.apply(Record::Snapshot(snapshot));
        inner.appended_bytes = 0;
        inner.must_compact = true;
    }

    /// Starts to write all changes.
    pub(crate) fn write(&self) {
        lock(&self.0).write(Box::new(|| {}));
    }

    /// Waits for the writes that have been started, and starts none.
    pub(crate) async fn await_writes(&self) -> io::Result<()> {
        let (on_durable, durable) = durability();
        match &lock(&self.0).writer {
            Some(writer) => writer.submit(Write {
                records: Vec::new(),
                replaces: false,
                on_durable,
            }),
            None => on_durable(),
        }
        durable.await
    }

    /// Makes all changes durable.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let (on_durable, durable) = durability();
        lock(&self.0).write(on_durable);
        durable.await
    }
}

/// Returns a callback for a write, and a future that waits for it.
fn durability() -> (OnDurable, impl Future<Output = io::Result<()>>) {
    let (sender, receiver) = oneshot::channel();
    let on_durable = Box::new(move || {
        // The replica may have stopped meanwhile.
        let _ = sender.send(());
    });
    let durable = async {
        receiver
            .await
            .map_err(|_| io::Error::other("a write has failed"))
    };
    (on_durable, durable)
}

/// Reads the input as a file, and as records, which must survive a compaction.
pub(crate) fn fuzz(input: Bytes) {
    files::fuzz(input.clone());
    if let Some(content) = Content::replay(input) {
        let compacted = Bytes::from(content.compact());
        let replayed = Content::replay(compacted.clone()).expect("compacted records are valid");
        assert_eq!(replayed.compact(), compacted);
    }
}

fn proposal_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        _ => 0,
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        // `BTreeMap::range` would panic on a range that ends before it starts.
        let inner = lock(&self.0);
        let from_start = inner
            .content
            .entries
            .range((range.start_bound().cloned(), Bound::Unbounded));
        let entries = from_start.take_while(|(index, _)| range.contains(*index));
        Ok(entries.map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for entry in self.try_get_log_entries(start..end).await? {
            bytes += proposal_bytes(&entry);
            batch.push(entry);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(batch)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.0).content.vote)
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Storage;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let content = &lock(&self.0).content;
        let last = content
            .entries
            .values()
            .next_back()
            .map(|entry| entry.log_id);
        Ok(LogState {
            last_purged_log_id: content.purged,
            last_log_id: last.or(content.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Storage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        lock(&self.0).record(Record::Vote(*vote));
        lock(&self.0).votes.send_replace(Some(*vote));
        self.flush().await
    }

    /// Costs no flush: a replica that loses this record learns it from the next leader.
    async fn save_committed(&mut self, committed: Option<EntryId>) -> io::Result<()> {
        lock(&self.0).record(Record::Committed(committed));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<EntryId>> {
        Ok(lock(&self.0).content.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let mut inner = lock(&self.0);
        for entry in entries {
            inner.appended_bytes += proposal_bytes(&entry);
            inner.record(Record::Entry(entry));
        }
        inner.write(Box::new(move || callback.io_completed(Ok(()))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<EntryId>) -> io::Result<()> {
        lock(&self.0).record(Record::Truncate(last));
        self.flush().await
    }

    async fn purge(&mut self, last: EntryId) -> io::Result<()> {
        lock(&self.0).record(Record::Purge(last));
        self.write();
        Ok(())
    }
}
