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
/// The directory itself is locked, because anyone can delete a lock file. `LOCK` is locked too, for earlier versions and for
/// network file systems.
#[derive(Debug)]
pub struct Lock {
    dir: Arc<File>,
    _file: Option<File>,
}

impl Lock {
    /// Takes the lock, creating the directory if necessary.
    ///
    /// # Errors
    /// [`JournalError::InUseBy`] if another process holds the lock; [`JournalError::InUse`] if this process or an unknown one does.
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
            .open(&path);
        let file = file.map_err(fault("open", &path))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use(dir, &file)),
            Err(TryLockError::Error(e)) => return Err(fault("lock", &path)(e)),
        }
        // Only error messages use the pid, so a full disk must not fail the start here.
        let _ = file.write_all_at(format!("{:>10}\n", std::process::id()).as_bytes(), 0);
        Ok(Lock {
            dir: Arc::new(directory),
            _file: Some(file),
        })
    }

    /// Takes a lock that excludes only writers, and changes nothing in the directory.
    pub(crate) fn share(dir: &Path) -> Result<Lock, JournalError> {
        let directory = File::open(dir).map_err(fault("open", dir))?;
        let file = File::open(dir.join("LOCK")).ok();
        let is_held =
            |file: &&File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        if let Some(locked) = [&directory].into_iter().chain(&file).find(is_held) {
            return Err(in_use(dir, locked));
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

/// Makes a directory that stays: its name, and those of the folders made for it, are synced. A name that was there is synced as
/// well, because a process that made it may have been killed before it could.
pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    let above = |dir: &Path| match dir.parent() {
        Some(above) if above.as_os_str().is_empty() => Some(PathBuf::from(".")),
        above => above.map(Path::to_owned),
    };
    let (mut names, existed) = (vec![dir.to_owned()], dir.exists());
    while let Some(parent) = names.last().and_then(|dir| above(dir))
        && !parent.exists()
    {
        names.push(parent);
    }
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for parent in names.iter().filter_map(|dir| above(dir)) {
        match File::open(&parent) {
            Ok(folder) => match folder.sync_all() {
                // A read-only file system, such as squashfs above a mounted volume, has nothing to sync and refuses to.
                Err(error)
                    if existed
                        && matches!(
                            error.kind(),
                            ErrorKind::InvalidInput | ErrorKind::ReadOnlyFilesystem
                        ) => {}
                result => result?,
            },
            // Whoever may not read it has not made a name in it: that was done before, by somebody else.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    /// Like squashfs, procfs refuses to sync a directory.
    #[test]
    fn an_existing_directory_is_usable_below_a_file_system_that_cannot_sync() {
        super::make_dir("/proc/self".as_ref()).unwrap();
    }
}
