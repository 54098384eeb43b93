//! Turns the data directory of a single broker into that of a member, and back.
//!
//! Both directions give the files their new names as hard links, and then replace `STORE`. That one
//! rename decides what the directory is, so an interrupted conversion leaves it as it was.

use crate::change::{Key, Path as FilePath};
use crate::disk::{Directory, Disk, Name};
use crate::end::End;
use crate::log::{Identity, LogFiles, Record};
use crate::members::Members;
use crate::mirror::{Manifest, Mirror};
use crate::storage;
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{
    EntryId, LeaderId, Membership, ReplicaId, SnapshotMeta, StoredMembership, random,
};
use packhorse_disk::{Files, Lock, MEMBER_SEAL, USERS_FILE, is_member_directory};
use packhorse_journal::{BlockingDisk, Dir, FileName};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Marks a mirror that may have entries which were never committed.
const RECOVERY_MARK: &str = "RECOVERING";
const BACKUP_FILE: &str = "BACKUP";
/// The files of a single broker that a set keeps as values.
const VALUE_FILES: [(Key, &str); 3] = [
    (Key::Head, "HEAD"),
    (Key::Users, USERS_FILE),
    (Key::Backup, BACKUP_FILE),
];
/// The entries that one read takes from the log.
const REPLAY_BYTES: u64 = 8 << 20;

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    Nothing,
    /// The journal of a single broker.
    Journal,
    /// A member's files, which may be empty or damaged.
    Replica,
}

fn store_path(data: &Path) -> PathBuf {
    data.join(FileName::Store.to_string())
}

pub(crate) fn holding(data: &Path) -> io::Result<Holding> {
    let has_replica = Directory::path_in(data).try_exists()?;
    if store_path(data).try_exists()? && !is_member_directory(data) {
        // Without any other file of a journal, this is a member whose seal is damaged.
        let files = journal_files(data)?;
        if !has_replica || files.iter().any(|(name, _)| *name != FileName::Store) {
            return Ok(Holding::Journal);
        }
    }
    if has_replica {
        return Ok(Holding::Replica);
    }

    // The files of a journal that has lost `STORE` must not be taken for leftovers.
    if let Some((name, _)) = journal_files(data)?.first()
        && !is_member_directory(data)
    {
        let text = format!(
            "the data directory has {name} but no STORE file; run `packhorse journal verify DIR`, or use an empty directory"
        );
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    Ok(Holding::Nothing)
}

/// Fails if [`recover`] has begun to change the directory and has not finished.
pub(crate) fn refuse_unfinished_recovery(data: &Path) -> Result<(), End> {
    if !Directory::path_in(data).join(RECOVERY_MARK).try_exists()? {
        return Ok(());
    }
    Err(End::Data(format!(
        "`packhorse replica recover` was interrupted in {}; run it again, or start this member with an empty directory",
        data.display()
    )))
}

pub(crate) fn has_users_file(data: &Path) -> bool {
    data.join(USERS_FILE).symlink_metadata().is_ok()
}

fn journal_files(data: &Path) -> io::Result<Vec<(FileName, u64)>> {
    let mut files = Files::new(data);
    let mut all = Vec::new();
    for dir in Dir::ALL {
        let listed = files.list(dir);
        all.extend(listed.map_err(|error| io::Error::other(error.text))?);
    }
    Ok(all)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Replaces a file in the data directory, atomically and durably.
fn replace_file(data: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = data.join(format!("{name}.converted"));
    ignore_missing(fs::remove_file(&temporary))?;

    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;

    fs::rename(temporary, data.join(name))?;
    sync_dir(data)
}

fn link(from: &Path, to: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(to))?;
    fs::hard_link(from, to).map_err(|error| {
        let text = format!(
            "cannot link {} to {}: {error}; the whole data directory must be on one file system with hard links",
            from.display(),
            to.display()
        );
        io::Error::new(error.kind(), text)
    })
}

/// Marks the directory as a member's, so that no single broker opens it.
pub(crate) fn seal(data: &Path) -> io::Result<()> {
    if is_member_directory(data) {
        return Ok(());
    }
    replace_file(data, &FileName::Store.to_string(), MEMBER_SEAL)
}

/// Removes the names that the journal's files had, or have got from an interrupted way back.
pub(crate) fn remove_journal_names(data: &Path) -> io::Result<()> {
    for (name, _) in journal_files(data)? {
        if name != FileName::Store {
            fs::remove_file(data.join(name.to_string()))?;
        }
    }
    Ok(())
}

/// Begins a set whose only voter is `founder`, from the journal and the users in `data`, if there are
/// any. Its first entry counts as purged, so the others start with a copy.
pub(crate) fn found(
    data: &Path,
    founder: Identity,
    name: &str,
    members: &Members,
    log_bytes: u64,
) -> io::Result<()> {
    let mut manifest = first_manifest(founder.set_id, founder.replica, name, members);
    for (key, file) in VALUE_FILES {
        match fs::read(data.join(file)) {
            // A dangling link must not result in a set that needs no login.
            Err(error) if error.kind() == ErrorKind::NotFound && !data.join(file).is_symlink() => {}
            content => {
                manifest.values.insert(key, Bytes::from(content?));
            }
        }
    }

    let has_journal = holding(data)? == Holding::Journal;
    ignore_missing(fs::remove_dir_all(Directory::path_in(data)))?;
    let directory = Arc::new(Directory::open(data)?);
    if has_journal {
        link_into_mirror(data, &directory, &mut manifest)?;
    }

    // The manifest comes last, because it makes an empty directory a member's.
    let first = manifest.meta.last_log_id.expect("it has just been set");
    let (mut log, _) = LogFiles::open(
        directory.clone(),
        storage::layout(&*directory, log_bytes),
        None,
    )?;
    log.append(&[Record::Identity(founder), Record::Purge(first)])?;

    // Opening the mirror computes the checksums, and flushes what a killed broker has left unflushed.
    Mirror::open(directory)?.install(manifest)?;

    seal(data)?;
    for (_, file) in VALUE_FILES {
        ignore_missing(fs::remove_file(data.join(file)))?;
    }
    remove_journal_names(data)
}

fn first_manifest(set_id: u64, founder: ReplicaId, name: &str, members: &Members) -> Manifest {
    let leader = LeaderId {
        term: 0,
        node_id: founder,
    };
    let first = Some(EntryId::new(leader, 0));
    let membership = Membership::from(BTreeMap::from([(founder, name.to_owned())]));

    Manifest {
        set_id,
        meta: SnapshotMeta {
            last_log_id: first,
            last_membership: StoredMembership::new(first, membership),
        },
        values: BTreeMap::from([(Key::Members, members.to_bytes())]),
        ..Manifest::default()
    }
}

fn link_into_mirror(data: &Path, directory: &Directory, manifest: &mut Manifest) -> io::Result<()> {
    for (name, length) in journal_files(data)? {
        if name == FileName::Head {
            continue;
        }

        let target = Name::File(manifest.next_file);
        link(&data.join(name.to_string()), &directory.path_of(target))?;
        manifest.add_file(name.into(), length, 0);
    }
    Ok(())
}

/// Makes `data` the directory of a single broker, with the mirror's files.
pub(crate) fn export(data: &Path, mirror: &Mirror, is_restored: bool) -> io::Result<()> {
    mirror.checkpoint()?;
    let mut manifest = mirror.with(Manifest::clone);
    let directory = Directory::open(data)?;
    let store = manifest.files.remove(&FilePath::from(FileName::Store));
    let store = store
        .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "this member has no journal yet"))?;

    for dir in Dir::ALL {
        let path = data.join(dir.path());
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    remove_journal_names(data)?;
    for (path, file) in &manifest.files {
        if Dir::ALL.iter().all(|dir| path.name_in(*dir).is_none()) {
            let text = format!(
                "the journal has the unknown file {:?}; use the version that wrote it",
                path.0
            );
            return Err(io::Error::new(ErrorKind::InvalidData, text));
        }
        link(
            &directory.path_of(Name::File(file.number)),
            &data.join(&path.0),
        )?;
    }
    for dir in Dir::ALL {
        sync_dir(&data.join(dir.path()))?;
    }

    if is_restored {
        let id = format!("{:016x}\n", random()?);
        manifest.values.insert(Key::Backup, id.into());
    }
    for (key, file) in VALUE_FILES {
        match manifest.values.get(&key) {
            Some(content) => replace_file(data, file, content)?,
            None => ignore_missing(fs::remove_file(data.join(file)))?,
        }
    }

    let content = fs::read(directory.path_of(Name::File(store.number)))?;
    replace_file(data, &FileName::Store.to_string(), &content)?;
    fs::remove_dir_all(Directory::path_in(data))
}

/// What [`recover`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The term of the last change that the member had. Of two survivors, the one with the later term
    /// has more, and the index decides only between equal terms.
    pub last_term: u64,
    /// The index of that change.
    pub last_index: u64,
    /// Whether the directory was converted. A dry run leaves that to a later call.
    pub is_converted: bool,
}

/// Turns the directory of a stopped member into that of a single broker, with all that its log has.
/// It then counts as a restored backup. A dry run changes nothing that a start would not.
///
/// # Errors
/// The directory is in use, is no member's, or holds an unfinished copy.
pub fn recover(data: &Path, is_dry_run: bool) -> Result<Recovered, End> {
    if holding(data)? != Holding::Replica {
        return Err(End::Data(format!(
            "{} is not the data directory of a member of a replica set",
            data.display()
        )));
    }

    let lock = Lock::take(data)?;
    let recovered = recover_locked(data, is_dry_run);
    let returned = return_to_owner(data, &fs::metadata(data)?);
    drop(lock);

    let recovered = recovered?;
    returned?;
    Ok(recovered)
}

/// Gives what root has created below `dir` to the owner of the data directory, as whom the broker runs.
fn return_to_owner(dir: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if owner.uid() == 0 {
        return Ok(());
    }

    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if entry.file_name() == "lost+found" {
            continue;
        }

        if metadata.is_dir() {
            return_to_owner(&entry.path(), owner)?;
        }
        if metadata.uid() == 0 {
            match lchown(entry.path(), Some(owner.uid()), Some(owner.gid())) {
                // This process is not root's, and so has not created it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                result => result?,
            }
        }
    }
    Ok(())
}

fn recover_locked(data: &Path, is_dry_run: bool) -> Result<Recovered, End> {
    let disk: Arc<dyn Disk> = Arc::new(Directory::open(data)?);
    let (log, mirror) = storage::open_parts(&disk, 0, drop)?;
    log.stop();

    let applied = mirror.with(|manifest| manifest.meta.last_log_id);
    let last = log.with(|state| state.last).max(applied);
    let Some(last) = last.filter(|last| mirror.is_complete_at(last.index)) else {
        return Err(End::Data(format!(
            "the member in {} has not finished catching up, or its log is damaged; recover from another member, or from a backup",
            data.display()
        )));
    };

    if !is_dry_run {
        disk.remove(Name::Reserve)?;
        replace_file(&Directory::path_in(data), RECOVERY_MARK, b"")?;
        while mirror.applied() < Some(last.index) {
            let next = mirror.applied().map_or(0, |index| index + 1);
            for entry in log.read_blocking(next.., REPLAY_BYTES)? {
                mirror.apply(&entry)?;
            }
        }
        export(data, &mirror, true)?;
    }
    Ok(Recovered {
        last_term: last.leader_id.term,
        last_index: last.index,
        is_converted: !is_dry_run,
    })
}
