//! The catalog as Raft's state machine. It serves for snapshots, and passes the accepted proposals
//! on to the broker, which applies them to a state of its own.

use crate::storage::Storage;
use crate::{Host, lock};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use packhorse_catalog::State;
use packhorse_catalog::log::{self, LogEvent};
use packhorse_consensus::types::{
    Entry, EntryId, Proposal, Snapshot, SnapshotMeta, StoredMembership, Types,
};
use packhorse_model::BrokerId;
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

#[derive(Clone)]
pub(crate) struct StateMachine {
    applied: Arc<Mutex<Applied>>,
    storage: Storage,
    /// Notified when the leader, the voters or the members may have changed.
    changed: Arc<Notify>,
}

#[derive(Default)]
struct Applied {
    state: State,
    meta: SnapshotMeta,
    /// `None` during recovery, whose result is reported as one snapshot.
    host: Option<Arc<Host>>,
}

pub(crate) fn decode_state(bytes: &[u8]) -> io::Result<State> {
    State::decode(bytes).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "a snapshot has an unknown format; use the version that wrote it",
        )
    })
}

impl StateMachine {
    /// Starts from the stored snapshot.
    pub(crate) fn new(storage: Storage, changed: Arc<Notify>) -> io::Result<StateMachine> {
        let mut applied = Applied::default();
        if let Some(Snapshot { meta, snapshot }) = storage.snapshot() {
            applied.state = decode_state(&snapshot)?;
            applied.meta = meta;
        }
        Ok(StateMachine {
            applied: Arc::new(Mutex::new(applied)),
            storage,
            changed,
        })
    }

    /// Reports the present state, if there is one, and from now on each change.
    pub(crate) fn report_to(&self, host: Arc<Host>) {
        let mut applied = lock(&self.applied);
        if applied.meta.last_log_id.is_some() {
            host.emit(LogEvent::Snapshot(applied.state.encode().into()));
        }
        applied.host = Some(host);
    }

    pub(crate) fn position(&self) -> u64 {
        lock(&self.applied).state.position()
    }

    pub(crate) fn members(&self) -> Vec<BrokerId> {
        lock(&self.applied)
            .state
            .members()
            .map(|(member, _)| member)
            .collect()
    }

    /// Applies an entry, and returns it if it is a proposal that the catalog accepts.
    fn apply_entry(&self, entry: Entry) -> Option<log::Entry> {
        let mut applied = lock(&self.applied);
        applied.meta.last_log_id = Some(entry.log_id);

        match entry.payload {
            EntryPayload::Normal(Proposal(bytes)) => {
                if applied.state.apply(&bytes)?.has_changed_nodes {
                    self.changed.notify_one();
                }
                return Some(log::Entry {
                    position: applied.state.position(),
                    bytes,
                });
            }
            EntryPayload::Membership(membership) => {
                applied.meta.last_membership =
                    StoredMembership::new(Some(entry.log_id), membership);
            }
            // The first entry of each leader.
            EntryPayload::Blank => {}
        }

        self.changed.notify_one();
        None
    }
}

impl Applied {
    fn report(&self, event: LogEvent) {
        if let Some(host) = &self.host {
            host.emit(event);
        }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<EntryId>, StoredMembership)> {
        let meta = &lock(&self.applied).meta;
        Ok((meta.last_log_id, meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let last_change = lock(&self.applied).state.last_change();
        let mut accepted = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            accepted.extend(self.apply_entry(entry));
            if let Some(responder) = responder {
                responder.send(());
            }
        }

        // Raft applies what a majority has stored. If the broker stored a change before this replica
        // has, the next start after a crash would take the log for one that has lost entries.
        if lock(&self.applied).state.last_change() != last_change {
            self.storage.await_writes().await?;
        }

        if !accepted.is_empty() {
            lock(&self.applied).report(LogEvent::Entries(accepted));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let applied = lock(&self.applied);
        let snapshot = Snapshot {
            meta: applied.meta.clone(),
            snapshot: applied.state.encode().into(),
        };
        SnapshotBuilder {
            snapshot,
            storage: self.storage.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, bytes: Bytes) -> io::Result<()> {
        let state = decode_state(&bytes)?;
        self.storage.set_snapshot(Snapshot {
            meta: meta.clone(),
            snapshot: bytes.clone(),
        });
        self.storage.flush().await?;

        let mut applied = lock(&self.applied);
        applied.state = state;
        applied.meta = meta.clone();
        applied.report(LogEvent::Snapshot(bytes));
        self.changed.notify_one();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.storage.snapshot())
    }
}

/// A snapshot that has been taken and is not stored yet.
pub(crate) struct SnapshotBuilder {
    snapshot: Snapshot,
    storage: Storage,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.storage.set_snapshot(self.snapshot.clone());
        Ok(self.snapshot.clone())
    }
}
