//! The new data directory that a backup or a salvage fills.

use crate::{Files, Lock, USERS_FILE};
use packhorse_journal::repair::{begin_copy, finish_copy};
use packhorse_journal::{Dir, FileName, JournalError};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Why a backup or a salvage has failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The target is unsuitable, for this reason.
    #[error("{0}")]
    Target(String),
    /// A disk has failed or is full, or the source is no usable store.
    #[error("{}", journal_text(.0))]
    Journal(#[from] JournalError),
    /// The broker has aborted the backup, or the connection to the broker was lost.
    #[error("{0}")]
    Interrupted(String),
}

fn journal_text(error: &JournalError) -> String {
    match error {
        JournalError::NoSpace { path, .. } => {
            format!("the target disk is full at {path}; free some space or choose another target")
        }
        error => error.to_string(),
    }
}

/// A directory that no broker opens until it is finished. Dropped before that, it is removed again.
pub struct Destination {
    dir: PathBuf,
    pub(crate) files: Files,
    /// Whether the directory was there before. If so, only its content is removed.
    existed: bool,
    is_finished: bool,
    _lock: Lock,
}

/// Describes the failure of the operation `op` on `path`, and tells a full disk from other faults.
pub(crate) fn fault(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    let path = path.display().to_string();
    move |error| match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            JournalError::NoSpace { needed: 0, path }
        }
        _ => JournalError::Fault {
            op,
            path,
            error: error.to_string(),
        },
    }
}

/// Returns whether `dir`, which need not exist yet, is inside `source` once links are resolved.
fn is_inside(dir: &Path, source: Option<&Path>) -> bool {
    let existing_ancestor = std::path::absolute(dir).ok().and_then(|dir| {
        dir.ancestors()
            .find_map(|ancestor| ancestor.canonicalize().ok())
    });
    let source = source.and_then(|source| source.canonicalize().ok());

    match (existing_ancestor, source) {
        (Some(ancestor), Some(source)) => ancestor.starts_with(source),
        _ => false,
    }
}

/// Fails if `dir` holds anything but `lost+found` and `own_file`. Returns whether `dir` exists.
fn check_empty(dir: &Path, own_file: Option<&str>) -> Result<bool, CopyError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(unsuitable(dir, &format!("cannot be used: {error}"))),
    };

    let is_empty = entries.flatten().all(|entry| {
        entry.file_name() == "lost+found" || own_file.is_some_and(|name| entry.file_name() == name)
    });
    if !is_empty {
        return Err(unsuitable(
            dir,
            "is not empty; choose a new or empty directory",
        ));
    }
    Ok(true)
}

fn unsuitable(dir: &Path, why: &str) -> CopyError {
    CopyError::Target(format!("the target {} {why}", dir.display()))
}

/// Returns whether a copy can have created this file at the top of its directory.
fn is_own_file(name: &str) -> bool {
    FileName::parse(Dir::Root, name).is_some()
        || ["LOCK", USERS_FILE, crate::restored::NAME].contains(&name)
}

impl Destination {
    /// Claims a directory that is empty or does not exist. It must not be inside `source`.
    ///
    /// # Errors
    /// The directory is unsuitable or cannot be written.
    pub fn create(dir: &Path, source: Option<&Path>) -> Result<Destination, CopyError> {
        if is_inside(dir, source) {
            return Err(unsuitable(
                dir,
                "is inside the source; choose a directory outside it",
            ));
        }

        let existed = check_empty(dir, None)?;
        let lock = Lock::take(dir)?;
        // Another process may have filled it before the lock was taken, and its files must not be
        // removed.
        check_empty(dir, Some("LOCK"))?;

        let mut target = Destination {
            dir: dir.into(),
            files: Files::new(dir),
            existed,
            is_finished: false,
            _lock: lock,
        };
        begin_copy(&mut target.files)?;
        Ok(target)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Creates a file that only its owner can read.
    pub(crate) fn create_file(&self, name: &str) -> io::Result<File> {
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.dir.join(name))
    }

    /// Adds the users and makes the directory a store. The content of all other files must be
    /// durable.
    pub(crate) fn finish(mut self, users: Option<&[u8]>) -> Result<(), JournalError> {
        if let Some(users) = users {
            let write = |mut file: File| file.write_all(users).and_then(|()| file.sync_all());
            self.create_file(USERS_FILE)
                .and_then(write)
                .map_err(fault("write", &self.dir.join(USERS_FILE)))?;
        }

        finish_copy(&mut self.files)?;
        self.is_finished = true;
        Ok(())
    }

    /// Removes the unfinished copy. `STORE` goes last, so that a broker still refuses what a failed
    /// removal leaves.
    fn remove(&self) -> io::Result<()> {
        let store = self.dir.join(FileName::Store.to_string());
        for entry in fs::read_dir(&self.dir)? {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            let name = name.to_string_lossy();
            if Dir::ALL.iter().any(|dir| dir.path() == name) {
                fs::remove_dir_all(path)?;
            } else if path != store && is_own_file(&name) {
                fs::remove_file(path)?;
            }
        }
        let _ = fs::remove_file(store);

        if self.existed {
            Ok(())
        } else {
            fs::remove_dir(&self.dir)
        }
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if !self.is_finished {
            // The error that led here is the one to report.
            let _ = self.remove();
        }
    }
}
