//! Exclusive use of a data directory.

use crate::fault;
use packhorse_journal::JournalError;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The lock of a data directory, held until it is dropped or the process ends.
///
/// The directory itself is locked, because anyone can delete a lock file. `LOCK` is locked too, for
/// earlier versions and for network file systems.
#[derive(Debug)]
pub struct Lock {
    dir: Arc<File>,
    _file: Option<File>,
}

impl Lock {
    /// Takes the lock, creating the directory if necessary.
    ///
    /// # Errors
    /// [`JournalError::InUseBy`] if another process holds the lock; [`JournalError::InUse`] if this
    /// process or an unknown one does.
    pub fn take(dir: &Path) -> Result<Lock, JournalError> {
        let path = dir.join("LOCK");
        make_dir(dir).map_err(fault("create", dir))?;

        let directory = File::open(dir).map_err(fault("open", dir))?;
        // Any other error means that the file system cannot lock a directory.
        if let Err(TryLockError::WouldBlock) = directory.try_lock() {
            return Err(in_use(dir, &directory));
        }

        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(fault("open", &path))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use(dir, &file)),
            Err(TryLockError::Error(error)) => return Err(fault("lock", &path)(error)),
        }

        // Only error messages use the pid, so a full disk must not fail the start here.
        let pid_line = format!("{:>10}\n", std::process::id());
        let _ = file.write_all_at(pid_line.as_bytes(), 0);

        Ok(Lock {
            dir: Arc::new(directory),
            _file: Some(file),
        })
    }

    /// Takes a lock that excludes only writers, and changes nothing in the directory.
    pub(crate) fn share(dir: &Path) -> Result<Lock, JournalError> {
        let directory = File::open(dir).map_err(fault("open", dir))?;
        let file = File::open(dir.join("LOCK")).ok();

        for handle in [&directory].into_iter().chain(&file) {
            if let Err(TryLockError::WouldBlock) = handle.try_lock_shared() {
                return Err(in_use(dir, handle));
            }
        }

        Ok(Lock {
            dir: Arc::new(directory),
            _file: file,
        })
    }

    /// The locked directory. The lock lasts as long as this handle does.
    pub(crate) fn directory(&self) -> Arc<File> {
        Arc::clone(&self.dir)
    }
}

/// Builds the error for a lock that is taken. The holder's pid comes from the system, or else from
/// the file `LOCK`.
fn in_use(dir: &Path, locked: &File) -> JournalError {
    let holder = packhorse_os::lock_holder(locked).or_else(|| {
        fs::read_to_string(dir.join("LOCK"))
            .ok()?
            .trim()
            .parse()
            .ok()
    });

    let dir = dir.display().to_string();
    match holder {
        Some(pid) if pid != std::process::id() => JournalError::InUseBy { dir, pid },
        _ => JournalError::InUse { dir },
    }
}

/// Creates a directory durably: its name is synced, and so are the names of the parents that were
/// created for it.
///
/// An existing name is synced as well, because the process that created it may have been killed
/// before its sync.
pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    let mut to_sync = vec![dir.to_owned()];
    let existed = dir.exists();
    while let Some(parent) = to_sync.last().and_then(|dir| parent_of(dir))
        && !parent.exists()
    {
        to_sync.push(parent);
    }

    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    for parent in to_sync.iter().filter_map(|dir| parent_of(dir)) {
        let folder = match File::open(&parent) {
            Ok(folder) => folder,
            // A process that may not read the parent has not created a name in it: somebody else
            // did that earlier.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => continue,
            Err(error) => return Err(error),
        };

        match folder.sync_all() {
            Err(error) if existed && is_sync_unsupported(&error) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Returns the directory that holds the name of `dir`.
fn parent_of(dir: &Path) -> Option<PathBuf> {
    let parent = dir.parent()?;
    if parent.as_os_str().is_empty() {
        Some(PathBuf::from("."))
    } else {
        Some(parent.to_owned())
    }
}

/// Returns whether a file system has refused a sync because it has nothing to sync. A read-only one
/// does, such as squashfs above a mounted volume.
fn is_sync_unsupported(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidInput | ErrorKind::ReadOnlyFilesystem
    )
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    /// Like squashfs, procfs refuses to sync a directory.
    #[test]
    fn an_existing_directory_is_usable_below_a_file_system_that_cannot_sync() {
        super::make_dir("/proc/self".as_ref()).unwrap();
    }
}
