//! The mirror as Raft's state machine. A thread of its own applies the entries, so that a slow disk
//! delays no heartbeat.

use crate::disk;
use crate::log::Log;
use crate::mirror::{Manifest, Mirror};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{EntryResponder, RaftStateMachine};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{Entry, EntryId, Snapshot, SnapshotMeta, StoredMembership, Types};
use std::io;
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

struct Batch {
    entries: Vec<Entry>,
    done: oneshot::Sender<io::Result<()>>,
}

pub(crate) struct StateMachine {
    mirror: Arc<Mirror>,
    log: Log,
    /// The thread ends with this.
    batches: mpsc::Sender<Batch>,
}

impl StateMachine {
    pub(crate) fn start(mirror: Arc<Mirror>, log: Log) -> io::Result<StateMachine> {
        let (batches, received) = mpsc::channel::<Batch>();
        let machine = StateMachine {
            mirror: Arc::clone(&mirror),
            log: log.clone(),
            batches,
        };

        std::thread::Builder::new()
            .name("replica-mirror".into())
            .spawn(move || {
                for Batch { entries, done } in received {
                    mirror.history.record(&entries);

                    let mut entries = entries.into_iter();
                    // Raft may have stopped meanwhile.
                    let _ = done.send(entries.try_for_each(|entry| apply(&mirror, &log, &entry)));
                }
            })?;
        Ok(machine)
    }
}

fn stopped() -> io::Error {
    io::Error::other("the member has stopped")
}

fn apply(mirror: &Mirror, log: &Log, entry: &Entry) -> io::Result<()> {
    // After a crash, the log must be able to repeat every change that a file may have.
    if !log.await_flush(entry.log_id) {
        return Err(stopped());
    }

    log.retry_while_full(|| {
        let result = mirror.apply(entry);
        if result.as_ref().is_err_and(disk::is_full) && mirror.backlog().has_unlinked {
            mirror.checkpoint()?;
            return mirror.apply(entry);
        }
        result
    })
}

pub(crate) fn decode_manifest(bytes: Bytes) -> io::Result<Manifest> {
    Manifest::from_bytes(bytes).ok_or_else(|| {
        let text = "the leader's manifest has an unknown format; use the version of the leader";
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Checkpoint;

    async fn applied_state(&mut self) -> io::Result<(Option<EntryId>, StoredMembership)> {
        let meta = self.mirror.with(|manifest| manifest.meta.clone());
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut stream: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut entries = Vec::new();
        let mut responders = Vec::new();
        while let Some(next) = stream.next().await {
            let (entry, responder) = next?;
            entries.push(entry);
            responders.extend(responder);
        }

        let (done, result) = oneshot::channel();
        self.batches
            .send(Batch { entries, done })
            .map_err(|_| stopped())?;
        result.await.map_err(|_| stopped())??;

        for responder in responders {
            responder.send(());
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Checkpoint {
        Checkpoint {
            mirror: Arc::clone(&self.mirror),
            log: self.log.clone(),
        }
    }

    /// The files have been copied before Raft gets the snapshot.
    async fn install_snapshot(&mut self, _: &SnapshotMeta, bytes: Bytes) -> io::Result<()> {
        let manifest = decode_manifest(bytes)?;
        let mirror = Arc::clone(&self.mirror);
        let log = self.log.clone();
        spawn_blocking(move || log.retry_while_full(|| mirror.install(manifest.clone()))).await?
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.mirror.snapshot())
    }
}

pub(crate) struct Checkpoint {
    mirror: Arc<Mirror>,
    log: Log,
}

impl RaftSnapshotBuilder<Types> for Checkpoint {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mirror = Arc::clone(&self.mirror);
        let log = self.log.clone();
        spawn_blocking(move || log.retry_while_full(|| mirror.checkpoint())).await?
    }
}
