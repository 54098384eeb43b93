//! Reads, copies and damages the files of a member.

use crate::Random;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// How the names of the journal's files begin. They are the same on all members.
pub(super) const MIRROR: &str = "file.";
/// How the names of the replicated log's files begin.
pub(super) const LOG: &str = "log.";

/// Returns the message for an error on a file or directory.
pub(super) fn describe(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

/// Returns the sorted paths of the replica's files whose names begin with `prefix`.
pub(super) fn list(data: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(data.join("replica"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths)
}

/// Copies the directories and regular files below `from`.
pub(super) fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;

    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Flips a byte in one of the files whose names begin with `prefix`, and returns where.
pub(super) fn flip_byte(data: &Path, prefix: &str, random: &mut Random) -> io::Result<String> {
    let mut paths = list(data, prefix)?;
    while !paths.is_empty() {
        let path = paths.swap_remove(random.below(paths.len()));
        let content = fs::read(&path)?;

        // Files are written ahead with zeros, which nobody reads.
        let Some(last_used) = content.iter().rposition(|byte| *byte != 0) else {
            continue;
        };

        let offset = random.below(last_used + 1);
        let file = File::options().write(true).open(&path)?;
        file.write_all_at(&[!content[offset]], offset as u64)?;
        return Ok(format!("byte {offset} of {}", path.display()));
    }
    Err(io::Error::other(format!("no {prefix}N has any content")))
}
