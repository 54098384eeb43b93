//! A member's log and mirror, opened together.

use crate::disk::{Disk, Name};
use crate::log::{Identity, Layout, Log, Record};
use crate::members::id_of;
use crate::mirror::Mirror;
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{EntryId, ReplicaId, random};
use std::io;
use std::sync::Arc;

/// The log takes at most this fraction of its volume.
const VOLUME_PER_LOG: u64 = 16;
/// Enough for a new segment of the default size, and for the entries that are in flight.
const MAX_RESERVE_BYTES: u64 = 128 << 20;

pub(crate) struct Storage {
    pub(crate) log: Log,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) identity: Identity,
    /// The log as this run has found it.
    pub(crate) start: Sighting,
    /// The index of the last entry that an earlier run may have applied.
    last_at_start: Option<u64>,
}

/// Returns the identity of a copy that has promised nothing yet.
pub(crate) fn new_identity(set_id: u64, name: &str) -> io::Result<Identity> {
    let replica = ReplicaId {
        broker: id_of(name),
        nonce: random()?,
    };
    Ok(Identity { set_id, replica })
}

pub(crate) fn layout(disk: &dyn Disk, log_bytes: u64) -> Layout {
    let volume_bytes = disk.volume().map_or(u64::MAX, |volume| volume.total_bytes);
    Layout::of(log_bytes.min(volume_bytes / VOLUME_PER_LOG))
}

fn reserve_bytes(disk: &dyn Disk, log: Layout) -> u64 {
    let volume_bytes = disk.volume().map_or(0, |volume| volume.total_bytes);
    MAX_RESERVE_BYTES
        .min(2 * log.capacity_bytes())
        .min(volume_bytes / VOLUME_PER_LOG)
}

/// Opens the log and the mirror. If they do not fit together, the log starts anew.
pub(crate) fn open_parts(
    disk: &Arc<dyn Disk>,
    log_bytes: u64,
    on_failure: impl Fn(io::Error) + Clone + Send + 'static,
) -> io::Result<(Log, Mirror)> {
    let layout = layout(&**disk, log_bytes);
    let mirror = Mirror::open(Arc::clone(disk))?;
    let applied = mirror.with(|manifest| manifest.meta.last_log_id);
    let open_log = |checkpoint| {
        let reserve = Arc::clone(&mirror.reserve);
        Log::open(
            Arc::clone(disk),
            reserve,
            layout,
            checkpoint,
            on_failure.clone(),
        )
    };
    let (mut log, mut is_damaged) = open_log(applied)?;

    // The mirror applies only flushed entries, and the log purges only after a checkpoint.
    let (purged, last) = log.with(|state| (state.purged, state.last));
    let index = |entry: Option<EntryId>| entry.map(|entry| entry.index);
    // A crash can come between the installation of a snapshot and the purge that follows it.
    let is_interrupted_copy = last < applied && !mirror.is_complete();
    let has_gap = applied < purged || (last < applied && !is_interrupted_copy);
    let is_inverted = last < applied && index(last) >= index(applied);

    if has_gap || is_inverted {
        log.stop();
        remove_log(&**disk)?;
        (log, _) = open_log(None)?;
        is_damaged = true;
    }

    if is_damaged {
        tracing::error!(
            "the replica's log or manifest is damaged: this member votes again once it has caught up with the others; check the disk"
        );
        mirror.mark_incomplete()?;
    }
    Ok((log, mirror))
}

fn last_index(log: &Log) -> Option<u64> {
    log.with(|state| state.last).map(|entry| entry.index)
}

fn remove_log(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()? {
        if let Name::Log(_) = name {
            disk.remove(name)?;
        }
    }
    disk.sync_names()
}

impl Storage {
    /// Returns the set that the files belong to, if they tell.
    pub(crate) fn set_id(log: &Log, mirror: &Mirror) -> Option<u64> {
        match mirror.with(|manifest| manifest.set_id) {
            0 => log.with(|state| state.identity.map(|identity| identity.set_id)),
            set_id => Some(set_id),
        }
    }

    /// Takes part in a set as the member `name`. A log without an identity gets a new one.
    pub(crate) async fn start(
        log: Log,
        mirror: Mirror,
        set_id: u64,
        name: &str,
        run: u64,
    ) -> io::Result<Storage> {
        let identity = match log.with(|state| state.identity) {
            Some(identity) if identity.set_id == set_id => identity,
            _ => new_identity(set_id, name)?,
        };
        if identity.replica.broker != id_of(name) {
            let text = format!(
                "the data directory belongs to another member than {name}; correct --node, or start this member with an empty directory"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        let start = Sighting {
            replica: identity.replica,
            run,
            watermark: log.watermark(),
        };

        // A needless write would advance the watermark, and so hide a rollback from the others.
        let mut records = Vec::new();
        if log.with(|state| state.identity) != Some(identity) || log.was_repaired() {
            records.push(Record::Identity(identity));
        }

        // A new log begins where the mirror is.
        let applied = mirror.with(|manifest| manifest.meta.last_log_id);
        if log.with(|state| state.last) < applied {
            records.extend(applied.map(Record::Purge));
        }
        log.write(records).await?;
        mirror
            .reserve
            .start(reserve_bytes(mirror.disk(), log.layout()));

        Ok(Storage {
            last_at_start: last_index(&log),
            log,
            mirror: Arc::new(mirror),
            identity,
            start,
        })
    }

    /// Returns whether the files must match the manifest and their checksums. They need not while a
    /// copy is unfinished, nor before the entries that a crash may have interrupted are applied again.
    pub(crate) fn is_mirror_consistent(&self) -> bool {
        // A leader may have removed entries that were never committed.
        let last_to_replay = self.last_at_start.min(last_index(&self.log));
        self.mirror.is_complete() && self.mirror.applied() >= last_to_replay
    }

    /// Returns the last entry that this member has and knows to be committed.
    pub(crate) fn last_committed(&self) -> Option<EntryId> {
        let applied = self.mirror.with(|manifest| manifest.meta.last_log_id);
        let recorded = self.mirror.history.last();
        self.log.last_committed([applied, recorded])
    }

    /// Returns the last applied entry, if this run has received it.
    pub(crate) fn applied_since_start(&self) -> Option<EntryId> {
        let applied = self.mirror.with(|manifest| manifest.meta.last_log_id);
        applied.filter(|entry| Some(entry.index) > self.last_at_start)
    }

    /// Returns whether a follower's further entries must wait for its mirror.
    pub(crate) fn is_full(&self) -> bool {
        self.mirror.reserve.is_pausing() || self.log.is_full(self.mirror.applied())
    }

    /// Returns how far the log is durable now.
    pub(crate) fn sighting(&self) -> Sighting {
        Sighting {
            watermark: self.log.watermark(),
            ..self.start
        }
    }
}
