//! The files of a member, behind a trait, so that tests can cut the power at any operation.

mod direct;
mod directory;
#[cfg(test)]
pub(crate) mod simulated;

pub(crate) use directory::Directory;

use bytes::Bytes;
use packhorse_journal::Volume;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;

/// The unit of the log's frames and of the mirror's checksums. It suits direct writes.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The zeros of one write.
const ZEROS_BYTES: usize = 128 << 10;
static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];

/// A file in the directory `replica`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Log(u32),
    /// One of two, which are written alternately.
    Manifest(u8),
    /// A file of the journal. Its number is never reused.
    File(u64),
    /// The checksums of the file with this number.
    Checksums(u64),
    /// The content that a repair has replaced.
    Replaced {
        number: u64,
        offset: u64,
    },
    /// See [`History`](crate::mirror::History).
    History,
    /// See [`Reserve`](crate::reserve::Reserve).
    Reserve,
}

impl Name {
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (kind, rest) = text.split_once('.').unwrap_or((text, ""));
        let name = match kind {
            "history" => Name::History,
            "reserve" => Name::Reserve,
            "log" => Name::Log(rest.parse().ok()?),
            "manifest" => Name::Manifest(rest.parse().ok()?),
            "file" => Name::File(rest.parse().ok()?),
            "checksums" => Name::Checksums(rest.parse().ok()?),
            "replaced" => {
                let (number, offset) = rest.split_once('.')?;
                Name::Replaced {
                    number: number.parse().ok()?,
                    offset: offset.parse().ok()?,
                }
            }
            _ => return None,
        };

        if name.to_string() != text {
            return None;
        }
        Some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Log(slot) => write!(f, "log.{slot}"),
            Name::Manifest(slot) => write!(f, "manifest.{slot}"),
            Name::File(number) => write!(f, "file.{number}"),
            Name::Checksums(number) => write!(f, "checksums.{number}"),
            Name::Replaced { number, offset } => write!(f, "replaced.{number}.{offset}"),
            Name::History => f.write_str("history"),
            Name::Reserve => f.write_str("reserve"),
        }
    }
}

/// A directory of files. A change is durable only after [`Disk::sync`], and a name only after
/// [`Disk::sync_names`].
pub(crate) trait Disk: Send + Sync {
    fn list(&self) -> io::Result<Vec<Name>>;

    /// Creates a file unless it exists, and allocates its first `length` bytes.
    fn allocate(&self, name: Name, length: u64) -> io::Result<()>;

    /// Reads up to `length` bytes; fewer only at the end of the file.
    fn read(&self, name: Name, offset: u64, length: u32) -> io::Result<Bytes>;

    fn write(&self, name: Name, offset: u64, bytes: &[u8]) -> io::Result<()>;

    fn set_length(&self, name: Name, length: u64) -> io::Result<()>;

    /// Its error never counts as a full disk, because a failed flush may have lost data.
    fn sync(&self, name: Name) -> io::Result<()>;

    fn sync_names(&self) -> io::Result<()>;

    /// Removes a file, if it exists.
    fn remove(&self, name: Name) -> io::Result<()>;

    fn volume(&self) -> Option<Volume>;

    /// Writes whole pages that will be flushed at once and hardly ever read, and then `zeros` bytes.
    fn write_pages(&self, name: Name, offset: u64, bytes: &[u8], zeros: usize) -> io::Result<()> {
        write_pages_through_cache(self, name, offset, bytes, zeros)
    }

    /// Begins to write a range out, so that the next flush of the file has less to do.
    fn start_writeback(&self, _name: Name, _range: Range<u64>) {}

    fn write_zeros(&self, name: Name, offset: u64, length: u64) -> io::Result<()> {
        for start in (0..length).step_by(ZEROS_BYTES) {
            let count = (length - start).min(ZEROS_BYTES as u64) as usize;
            self.write(name, offset + start, &ZEROS[..count])?;
        }
        Ok(())
    }
}

fn write_pages_through_cache(
    disk: &(impl Disk + ?Sized),
    name: Name,
    offset: u64,
    bytes: &[u8],
    zeros: usize,
) -> io::Result<()> {
    disk.write(name, offset, bytes)?;

    // Linux would cache one large write as one folio, and scan it for each small flush.
    let end = offset + bytes.len() as u64;
    for start in (0..zeros as u64).step_by(PAGE_BYTES) {
        disk.write(name, end + start, &ZEROS[..PAGE_BYTES])?;
    }
    Ok(())
}

pub(crate) fn is_zeros(bytes: &[u8]) -> bool {
    let mut chunks = bytes.chunks(ZEROS_BYTES);
    chunks.all(|chunk| chunk == &ZEROS[..chunk.len()])
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Returns the error for a file that a later release has written.
pub(crate) fn other_format(name: Name, found: u32, supported: u32) -> io::Error {
    let text = format!(
        "replica/{name} holds format {found}, but this version supports format {supported}; use the version that wrote it"
    );
    io::Error::new(ErrorKind::InvalidData, text)
}
