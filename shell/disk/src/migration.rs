//! A data directory as the source or target of a migration. The file `MIGRATION` says whether it
//! may be served.

use crate::store::Wake;
use crate::{CATALOG_DIR, DiskStore, Lock, OpenOptions, ShardStore, fault};
use packhorse_journal::{Dir, FileName, JournalError, Safeguards};
use packhorse_model::BrokerId;
use packhorse_store::{Migration, Phase, Predecessor, UncleanExit};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

const NAME: &str = "MIGRATION";

/// A locked data directory in any phase.
pub struct OfflineDirectory {
    options: OpenOptions,
    lock: Arc<Lock>,
}

impl OfflineDirectory {
    /// Returns whether a store was ever created in `dir`.
    pub fn has_store(dir: &Path) -> bool {
        dir.join(FileName::Store.to_string())
            .try_exists()
            .unwrap_or(true)
    }

    /// Locks the directory, creating it if necessary.
    pub fn lock(options: OpenOptions) -> Result<OfflineDirectory, JournalError> {
        let lock = Arc::new(Lock::take(&options.dir)?);
        crate::replicated::refuse_member(&options.dir)?;
        Ok(OfflineDirectory { options, lock })
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        &self.options.dir
    }

    /// Returns the record of the latest migration.
    pub fn migration(&self) -> Result<Option<Migration>, JournalError> {
        read(self.path())
    }

    /// Replaces the record durably.
    pub fn record(&self, Migration { phase, broker, id }: Migration) -> Result<(), JournalError> {
        let broker = u128::from_be_bytes(broker.0);
        let line = format!("{} {broker:032x} {id:032x}\n", phase.as_str());
        self.replace_file(NAME, &line)
    }

    /// Replaces a file beside the journal, atomically and durably.
    pub fn replace_file(&self, name: &str, text: &str) -> Result<(), JournalError> {
        let path = self.path().join(name);
        let temporary = self.path().join(format!("{name}.tmp"));

        let replace = || {
            // An interrupted attempt may have left it.
            let _ = fs::remove_file(&temporary);
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;

            fs::rename(&temporary, &path)?;
            File::open(self.path())?.sync_all()
        };
        replace().map_err(fault("write", path))
    }

    /// Returns whether the directory has none of a journal's files.
    pub fn is_empty(&self) -> Result<bool, JournalError> {
        let files = journal_files(self.path()).map_err(fault("list", self.path()))?;
        Ok(files.is_empty())
    }

    /// Opens the journal. With a predecessor, an empty journal that continues that store replaces
    /// any existing one. The shards count monotonic time from `origin`.
    pub fn open(
        &self,
        origin: Instant,
        predecessor: Option<Predecessor>,
        wake: Wake,
    ) -> Result<(DiskStore, Vec<ShardStore>), JournalError> {
        if predecessor.is_some() {
            remove_journal(self.path()).map_err(fault("clear", self.path()))?;
        }

        let (store, shards, _report) = DiskStore::open_locked(
            origin,
            Arc::clone(&self.lock),
            &self.options,
            Safeguards::default(),
            wake,
            UncleanExit::Kill,
            predecessor,
        )?;
        Ok((store, shards))
    }
}

/// Fails if the directory must not be served.
pub fn check_active(dir: &Path) -> Result<(), JournalError> {
    crate::replicated::refuse_member(dir)?;
    match read(dir)?.map(|migration| migration.phase) {
        None | Some(Phase::Active) => Ok(()),
        Some(phase) => Err(JournalError::Migrated {
            dir: dir.display().to_string(),
            sealed: phase == Phase::Sealed,
        }),
    }
}

fn read(dir: &Path) -> Result<Option<Migration>, JournalError> {
    let text = match fs::read_to_string(dir.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(fault("read", dir.join(NAME)))?,
    };

    let migration = parse(&text).ok_or_else(|| JournalError::OtherFormat {
        file: NAME.into(),
        found: "an unknown record".into(),
        known: "a phase and two ids".into(),
    })?;
    Ok(Some(migration))
}

/// Parses the line that [`OfflineDirectory::record`] writes.
fn parse(text: &str) -> Option<Migration> {
    let [phase, broker, id] = text.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };

    let broker = u128::from_str_radix(broker, 16).ok()?;
    let id = u128::from_str_radix(id, 16).ok()?;
    Some(Migration {
        phase: Phase::parse(phase)?,
        broker: BrokerId(broker.to_be_bytes()),
        id,
    })
}

/// Returns those of the journal's directories that exist.
fn folders(root: &Path) -> impl Iterator<Item = (Dir, PathBuf)> {
    Dir::ALL
        .into_iter()
        .map(|dir| (dir, root.join(dir.path())))
        .filter(|(_, path)| path.exists())
}

fn journal_files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for (dir, path) in folders(root) {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_str()
                && FileName::parse(dir, name).is_some()
            {
                files.push(entry.path());
            }
        }
    }
    Ok(files)
}

fn remove_journal(root: &Path) -> io::Result<()> {
    // Without a store, a directory of this name is not the broker's.
    let catalog = root.join(CATALOG_DIR);
    if OfflineDirectory::has_store(root) && catalog.try_exists()? {
        fs::remove_dir_all(catalog)?;
    }

    for file in journal_files(root)? {
        fs::remove_file(file)?;
    }

    for (_, path) in folders(root) {
        File::open(path)?.sync_all()?;
    }
    Ok(())
}
