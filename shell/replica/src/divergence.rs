//! A member that has committed entries which its leader lacks.
//!
//! That takes a disk that loses flushed entries while the only other member with them is away. The
//! two journals cannot be merged. So the member moves its copy to a directory of its own, from which
//! an operator can recover the messages, and takes a new copy from the leader.

use crate::conversion::{seal, sync_dir};
use crate::disk::{Directory, Disk, Name};
use crate::end::End;
use crate::local::Local;
use crate::log::{LogFiles, Record};
use crate::mirror::Term;
use crate::storage::Storage;
use packhorse_consensus::types::{EntryId, LeaderId};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PREFIX: &str = "diverged.";

/// What a leader has shown of its log.
pub(crate) struct LeaderLog<'a> {
    pub(crate) leader: LeaderId,
    pub(crate) entries: &'a [EntryId],
    pub(crate) terms: &'a [Term],
}

/// Ends the member if the leader's log contradicts what it has committed. Raft would skip the
/// leader's entries up to there, and a copy would overwrite the member's.
pub(crate) fn check(local: &Local, other: &LeaderLog<'_>) -> io::Result<()> {
    if !is_contradicted(local.storage(), other) {
        return Ok(());
    }

    local.fail(End::Diverged);
    Err(io::Error::other(End::Diverged))
}

fn is_contradicted(storage: &Storage, other: &LeaderLog<'_>) -> bool {
    let Some(committed) = storage.last_committed() else {
        return false;
    };
    let vote = storage.log.with(|state| state.vote);
    let is_deposed = vote.is_some_and(|vote| vote.leader_id > other.leader)
        || committed.leader_id > other.leader;
    if is_deposed {
        return false;
    }

    let mut entries = other.entries.iter();
    entries.any(|entry| storage.log.is_contradicted_by(*entry, committed))
        || other.terms.iter().any(|term| term.excludes(committed))
        || storage.mirror.history.is_repeated_by(other.terms)
}

/// Moves the files of a stopped member to a new directory, which it returns.
///
/// The new log keeps the identity and the vote. The member has acknowledged no entry of the present
/// leader, and the set may need its vote, because the member whose disk has failed loses its own.
pub(crate) fn set_aside(data: &Path, storage: &Storage) -> io::Result<PathBuf> {
    let mut candidates = (1..u32::MAX).map(|number| data.join(format!("{PREFIX}{number}")));
    let unused = candidates.find(|path| !is_in_use(path));
    let target = unused.ok_or(io::ErrorKind::AlreadyExists)?;

    storage.mirror.disk().remove(Name::Reserve)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&target)?;
    seal(&target)?;
    fs::rename(Directory::path_in(data), Directory::path_in(&target))?;
    sync_dir(&target)?;
    sync_dir(data)?;

    let mut records = vec![Record::Identity(storage.identity)];
    records.extend(storage.log.with(|state| state.vote).map(Record::Vote));

    let disk: Arc<dyn Disk> = Arc::new(Directory::open(data)?);
    let (mut log, _) = LogFiles::open(disk, storage.log.layout(), None)?;
    log.continue_after(storage.log.watermark());
    log.append(&records)?;
    Ok(target)
}

/// An interrupted [`set_aside`] leaves at most the seal.
fn is_in_use(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|entries| entries.count() > 1)
}

/// Returns the copies that were set aside, and that no operator has removed.
pub(crate) fn list(data: &Path) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(data).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_in_use(&entry.path()) {
            paths.push(entry.path().display().to_string());
        }
    }

    paths.sort();
    paths
}
