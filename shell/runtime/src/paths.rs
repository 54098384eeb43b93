//! Paths in settings: home directory expansion, and checks that change nothing on disk.

use rustix::fs::Access;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The entries of a data directory that belong to the store.
const STORE_ENTRIES: &[&str] = &[
    "STORE",
    "HEAD",
    "LOCK",
    "EXIT",
    "ckpt.A",
    "ckpt.B",
    "reserve.A",
    "reserve.B",
    "reserve.start",
    "journal",
    "pool",
    "large",
    "replica",
    packhorse_disk::CATALOG_DIR,
    "users.toml",
    "users.lock",
    "users.new",
];

/// Replaces a leading `~` or `$HOME`. Returns `None` if there is none, or if the home directory is
/// unknown.
pub(crate) fn expand_home(path: &Path) -> Option<PathBuf> {
    let rest = ["~", "$HOME", "${HOME}"]
        .iter()
        .find_map(|prefix| path.strip_prefix(prefix).ok())?;
    Some(std::env::home_dir()?.join(rest))
}

/// Returns whether `dir` holds a store, even a damaged one.
pub(crate) fn holds_store(dir: &Path) -> bool {
    dir.join("STORE").exists() || dir.join("journal").exists()
}

/// Checks that `dir` is a writable directory or can be created.
pub(crate) fn check_data_dir(dir: &Path) -> io::Result<()> {
    for ancestor in std::path::absolute(dir)?.ancestors() {
        match ancestor.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            _ => return check_writable(ancestor),
        }
    }
    Ok(())
}

/// Checks that replacing `file` destroys nothing but an ordinary file outside the store.
pub(crate) fn check_replaceable(file: &Path, data: &Path) -> io::Result<()> {
    let is_special = match file.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => file.to_string_lossy().ends_with('/'),
        metadata => !metadata?.is_file(),
    };
    let file = std::path::absolute(file)?;
    let data = std::path::absolute(data)?;

    if is_special || data.starts_with(&file) {
        return Err(io::Error::other(
            "must be a regular file, not a directory or device",
        ));
    }
    if STORE_ENTRIES
        .iter()
        .any(|entry| file.starts_with(data.join(entry)))
    {
        return Err(io::Error::other(
            "must not be one of the store's files in data.dir",
        ));
    }
    Ok(())
}

/// Checks that `file` can be created once the data directory exists.
pub(crate) fn check_creatable(file: &Path, data: &Path) -> io::Result<()> {
    let mut parent = std::path::absolute(file)?;
    parent.pop();
    if !parent.exists() && std::path::absolute(data)?.starts_with(&parent) {
        return Ok(());
    }
    check_writable(&parent)
}

fn check_writable(dir: &Path) -> io::Result<()> {
    // The trailing dot makes the call fail for anything but a directory.
    rustix::fs::access(dir.join("."), Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        io::Error::other(format!(
            "{} must be a writable directory: {error}",
            dir.display()
        ))
    })
}
