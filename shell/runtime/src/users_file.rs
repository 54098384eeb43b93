//! Stores users in `users.toml` in the data directory. The broker and offline commands may both
//! write it.

pub(crate) mod format;

use packhorse_access::{Error, ErrorKind, Users};
use packhorse_auth::UserStore;
use packhorse_broker::StoredUsers;
use std::any::Any;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::ErrorKind::{AlreadyExists, NotADirectory, NotFound};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

/// Begins the comment in which a node of a cluster keeps [`StoredUsers::revision`].
const REVISION: &str = "# Keep this line. Cluster revision: ";

/// How much the file can grow by on a full disk.
const SPARE_BYTES: usize = 8 << 10;

/// The metadata by which a change to the users file is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    length: u64,
    changed_s: i64,
    changed_ns: i64,
}

/// The users of one data directory.
#[derive(Clone, Debug)]
pub struct UsersFile {
    dir: PathBuf,
}

impl UsersFile {
    /// Refers to the users in `dir`, which is created by the first change if necessary.
    pub fn new(dir: impl Into<PathBuf>) -> UsersFile {
        let dir = dir.into();
        // A store at the literal path takes precedence over the home directory.
        match crate::paths::expand_home(&dir) {
            Some(expanded) if !crate::paths::holds_store(&dir) => UsersFile { dir: expanded },
            _ => UsersFile { dir },
        }
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether a broker has ever run on the directory.
    pub fn is_used(&self) -> bool {
        crate::paths::holds_store(&self.dir)
    }

    /// Returns the path of the file.
    pub fn path(&self) -> PathBuf {
        self.dir.join("users.toml")
    }

    /// Returns a value that changes whenever the file does, or `None` if there is no file.
    pub(crate) fn version(&self) -> Option<FileVersion> {
        let file = self.path().metadata().ok()?;
        Some(FileVersion {
            inode: file.ino(),
            length: file.len(),
            changed_s: file.ctime(),
            changed_ns: file.ctime_nsec(),
        })
    }

    /// Creates a file that only its owner can read. If root runs this, the file goes to the store's
    /// owner, so that the broker can read it. The path must not exist, so no symbolic link is
    /// followed.
    fn create(&self, path: &Path) -> io::Result<File> {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;

        let store = self.dir.join("STORE");
        let model = store.metadata().or_else(|_| self.dir.metadata())?;
        if let Some(owner) = foreign_owner(model) {
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        Ok(file)
    }

    fn lock_file(&self) -> io::Result<File> {
        create_dir(&std::path::absolute(&self.dir)?)?;
        let path = self.dir.join("users.lock");
        let file = match self.create(&path) {
            Err(error) if error.kind() == AlreadyExists => {
                File::options().write(true).open(path)?
            }
            created => created?,
        };
        file.lock()?;
        Ok(file)
    }

    fn replace(&self, text: &str) -> io::Result<()> {
        let dir = File::open(&self.dir)?;
        let temporary = self.dir.join("users.new");
        let _ = fs::remove_file(&temporary);

        let mut file = self.create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;

        fs::rename(&temporary, self.path())?;
        dir.sync_all()?;

        // This keeps space for the next version, so that access can be revoked on a full disk.
        let filler = vec![b'\n'; text.len() + SPARE_BYTES];
        let _ = self
            .create(&temporary)
            .and_then(|mut file| file.write_all(&filler));
        Ok(())
    }

    pub(crate) fn load_revision(&self) -> Result<Option<StoredUsers>, Error> {
        let path = self.path();
        let text = match read_limited(&path) {
            Ok(text) => text,
            // A dangling link, as to a volume that is not mounted, must not open the broker.
            Err(error)
                if matches!(error.kind(), NotFound | NotADirectory) && !path.is_symlink() =>
            {
                return Ok(None);
            }
            Err(error) => return Err(self.failed("read", &error)),
        };

        let users = format::decode(&text).map_err(|why| {
            ErrorKind::Invalid.error(format!(
                "{}: {why}; correct the file or restore it",
                path.display()
            ))
        })?;
        Ok(Some(StoredUsers {
            users,
            revision: revision(&text),
        }))
    }

    pub(crate) fn save_revision(&self, users: &Users, revision: Option<u64>) -> Result<(), Error> {
        let comment = revision
            .map(|revision| format!("{REVISION}{revision}\n"))
            .unwrap_or_default();
        self.replace(&(comment + &format::encode(users)))
            .map_err(|error| self.failed("write", &error))
    }

    fn failed(&self, action: &str, error: &io::Error) -> Error {
        let denied = error.kind() == io::ErrorKind::PermissionDenied;
        let advice = if denied {
            "; run this as the owner of the data directory and its files"
        } else {
            ""
        };
        ErrorKind::Storage.error(format!(
            "cannot {action} {}: {error}{advice}",
            self.path().display()
        ))
    }
}

fn read_limited(path: &Path) -> io::Result<String> {
    const MAX_BYTES: u64 = 256 << 20;

    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!(
            "it must have at most {MAX_BYTES} bytes"
        )));
    }
    crate::decode_text(&bytes)
}

impl UserStore for UsersFile {
    fn lock(&self) -> Result<Box<dyn Any>, Error> {
        Ok(Box::new(
            self.lock_file()
                .map_err(|error| self.failed("lock", &error))?,
        ))
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        Ok(self.load_revision()?.map(|stored| stored.users))
    }

    fn save(&self, users: &Users) -> Result<(), Error> {
        let current = read_limited(&self.path()).ok();
        self.save_revision(users, current.as_deref().and_then(revision))
    }
}

fn revision(text: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(REVISION)?.trim().parse().ok())
}

/// Returns the metadata `model` if new files must be given to its owner, because this process is
/// root and that owner is not.
fn foreign_owner(model: Metadata) -> Option<Metadata> {
    if rustix::process::geteuid().is_root() && model.uid() != 0 {
        Some(model)
    } else {
        None
    }
}

/// Creates missing directories durably, each with the owner of its parent.
fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    let Some(parent) = dir.parent() else {
        return Ok(());
    };

    create_dir(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if let Some(owner) = foreign_owner(parent.metadata()?) {
        lchown(dir, Some(owner.uid()), Some(owner.gid()))?;
    }
    File::open(parent)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_windows_keeps_its_revision() {
        let dir = tempfile::tempdir().unwrap();
        let file = UsersFile::new(dir.path());
        file.save_revision(&Users::new([0; 32]), Some(7)).unwrap();
        let text = fs::read_to_string(file.path()).unwrap();

        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [marked.into_bytes(), utf16] {
            fs::write(file.path(), bytes).unwrap();
            assert_eq!(file.load_revision().unwrap().unwrap().revision, Some(7));
        }
    }
}
