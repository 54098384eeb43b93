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

/// A segment of the journal begins with this, and each of its blocks with [`BLOCK_MAGIC`].
const SEGMENT_MAGIC: &[u8] = b"phSEGMNT";
const BLOCK_MAGIC: &[u8] = b"phBK";
const BLOCK_ALIGNMENT: usize = 4096;
/// The offsets of two fields in the header of a block.
const BLOCK_NUMBER: usize = 8;
const BLOCK_TIME: usize = 24;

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

/// A block of the journal.
struct Block {
    number: u64,
    path: PathBuf,
    offset: usize,
}

/// Flips a byte in the header of the journal's last block. Recovery would correct a single bit.
pub(super) fn flip_last_block(data: &Path) -> io::Result<()> {
    let mut blocks = Vec::new();
    for path in list(data, MIRROR)? {
        match fs::read(&path) {
            Ok(content) => blocks.extend(find_blocks(&path, &content)),
            // The member is running, and may have deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }

    let last = blocks.into_iter().max_by_key(|block| block.number);
    let last = last.ok_or_else(|| io::Error::other("the journal has no blocks"))?;

    let file = File::options().read(true).write(true).open(&last.path)?;
    let offset = (last.offset + BLOCK_TIME) as u64;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[!byte[0]], offset)
}

fn find_blocks(path: &Path, content: &[u8]) -> Vec<Block> {
    let mut blocks = Vec::new();
    if !content.starts_with(SEGMENT_MAGIC) {
        return blocks;
    }

    for (index, unit) in content.chunks(BLOCK_ALIGNMENT).enumerate() {
        if unit.starts_with(BLOCK_MAGIC)
            && let Some(number) = unit[BLOCK_NUMBER..].first_chunk()
        {
            blocks.push(Block {
                number: u64::from_le_bytes(*number),
                path: path.to_owned(),
                offset: index * BLOCK_ALIGNMENT,
            });
        }
    }
    blocks
}
