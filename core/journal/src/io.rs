//! Disk operations as plain data: the journal's requests and their results. File names are relative
//! to the data directory.
//!
//! This module must not know about file handles, threads or time. The journal's driver may run the
//! operations in any order, and reports each completion. The journal issues an operation only after
//! those that must precede it.

use crate::index::Place;
use bytes::Bytes;
use std::fmt;

/// A directory within the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Dir {
    /// The data directory itself.
    Root,
    /// Segments in use.
    Journal,
    /// Preallocated spare segments.
    Pool,
    /// Large messages.
    Large,
    /// Large messages that no entry referred to at startup.
    Attic,
}

impl Dir {
    /// All directories, parents first.
    pub const ALL: [Dir; 5] = [Dir::Root, Dir::Journal, Dir::Pool, Dir::Large, Dir::Attic];

    /// The path within the data directory; empty for the root.
    pub fn path(self) -> &'static str {
        match self {
            Dir::Root => "",
            Dir::Journal => "journal",
            Dir::Pool => "pool",
            Dir::Large => "large",
            Dir::Attic => "large/attic",
        }
    }

    /// Returns the parent directory.
    pub fn parent(self) -> Dir {
        match self {
            Dir::Root | Dir::Journal | Dir::Pool | Dir::Large => Dir::Root,
            Dir::Attic => Dir::Large,
        }
    }
}

/// One of the two checkpoint files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// The file `ckpt.A`.
    A,
    /// The file `ckpt.B`.
    B,
}

impl Slot {
    /// Both slots.
    pub const ALL: [Slot; 2] = [Slot::A, Slot::B];

    /// Returns the other slot.
    #[must_use]
    pub fn other(self) -> Slot {
        match self {
            Slot::A => Slot::B,
            Slot::B => Slot::A,
        }
    }
}

/// A file of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// `STORE`: format and identity.
    Store,
    /// `STORE.tmp`: the `STORE` file while it is being created.
    StoreTemp,
    /// `ckpt.A` and `ckpt.B`: checkpoints, written alternately.
    Checkpoint(Slot),
    /// `journal/<id>.seg`.
    Segment(u32),
    /// `pool/<n>.free`.
    Pool(u32),
    /// `pool/<n>.tmp`: a spare segment while it is being zero-filled.
    PoolTemp(u32),
    /// `large/<id>`.
    Large(u64),
    /// `large/attic/<id>`.
    Attic(u64),
    /// `reserve.A` and `reserve.B`: space for a checkpoint that has not been written yet.
    SpareCheckpoint(Slot),
    /// `reserve.start`: space that a start on a full disk releases as a last resort.
    Ballast,
    /// `HEAD`: the last block known to be durable.
    Head,
}

impl FileName {
    /// Returns the directory that contains the file.
    pub fn dir(self) -> Dir {
        match self {
            FileName::Store | FileName::StoreTemp | FileName::Checkpoint(_) => Dir::Root,
            FileName::SpareCheckpoint(_) | FileName::Ballast | FileName::Head => Dir::Root,
            FileName::Segment(_) => Dir::Journal,
            FileName::Pool(_) | FileName::PoolTemp(_) => Dir::Pool,
            FileName::Large(_) => Dir::Large,
            FileName::Attic(_) => Dir::Attic,
        }
    }

    /// Parses the base name of a file in `dir`. Returns `None` for a file that does not belong to
    /// the journal.
    pub fn parse(dir: Dir, base: &str) -> Option<FileName> {
        let number = |suffix: &str| {
            base.strip_suffix(suffix)
                .and_then(|n| n.parse::<u32>().ok())
        };
        let name = match dir {
            Dir::Root => match base {
                "STORE" => FileName::Store,
                "STORE.tmp" => FileName::StoreTemp,
                "ckpt.A" => FileName::Checkpoint(Slot::A),
                "ckpt.B" => FileName::Checkpoint(Slot::B),
                "reserve.A" => FileName::SpareCheckpoint(Slot::A),
                "reserve.B" => FileName::SpareCheckpoint(Slot::B),
                "reserve.start" => FileName::Ballast,
                "HEAD" => FileName::Head,
                _ => return None,
            },
            Dir::Journal => FileName::Segment(number(".seg")?),
            Dir::Pool => match number(".free") {
                Some(n) => FileName::Pool(n),
                None => FileName::PoolTemp(number(".tmp")?),
            },
            Dir::Large => FileName::Large(u64::from_str_radix(base, 16).ok()?),
            Dir::Attic => FileName::Attic(u64::from_str_radix(base, 16).ok()?),
        };

        // Accept only the canonical spelling. Otherwise `1.seg` and `00000001.seg` would name the
        // same segment.
        if name.to_string().rsplit('/').next() != Some(base) {
            return None;
        }
        Some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Store => f.write_str("STORE"),
            FileName::StoreTemp => f.write_str("STORE.tmp"),
            FileName::Checkpoint(slot) => write!(f, "ckpt.{slot:?}"),
            FileName::SpareCheckpoint(slot) => write!(f, "reserve.{slot:?}"),
            FileName::Ballast => f.write_str("reserve.start"),
            FileName::Head => f.write_str("HEAD"),
            FileName::Segment(n) => write!(f, "journal/{n:08}.seg"),
            FileName::Pool(n) => write!(f, "pool/{n:08}.free"),
            FileName::PoolTemp(n) => write!(f, "pool/{n:08}.tmp"),
            FileName::Large(id) => write!(f, "large/{id:016x}"),
            FileName::Attic(id) => write!(f, "large/attic/{id:016x}"),
        }
    }
}

/// The number of an operation, echoed with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoId(pub u64);

/// The worker that runs an operation. Lanes never wait for one another. They are unrelated to the
/// lanes that move messages between brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Block writes: producers wait for them. At most two in flight.
    Flush,
    /// All other writes: upcoming and spare segments, large messages and checkpoints.
    Side,
    /// Reads for consumers.
    Read,
}

/// A disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// Creates a directory, unless it exists. Used only at startup.
    CreateDir {
        /// The directory.
        dir: Dir,
    },
    /// Creates a new file and allocates `length` bytes for it.
    Create {
        /// The file.
        name: FileName,
        /// The bytes to allocate, or 0 for none. They read as zeros until they are written.
        length: u64,
    },
    /// Writes `pieces` consecutively, starting at `offset`.
    Write {
        /// The file.
        name: FileName,
        /// The byte offset of the first piece.
        offset: u64,
        /// The bytes.
        pieces: Vec<Bytes>,
        /// Whether to make the file's data durable afterwards (`fdatasync`).
        sync: bool,
    },
    /// Makes a file's data durable.
    Sync {
        /// The file.
        name: FileName,
    },
    /// Evicts a file's clean pages from the page cache, so that later reads come from the device.
    /// Used only at startup.
    Uncache {
        /// The file.
        name: FileName,
    },
    /// Makes a directory's entries durable.
    SyncDir {
        /// The directory.
        dir: Dir,
    },
    /// Renames a file.
    Rename {
        /// The old name.
        from: FileName,
        /// The new name, which must not exist.
        to: FileName,
    },
    /// Removes a file, if it exists.
    Unlink {
        /// The file.
        name: FileName,
    },
    /// Reads up to `length` bytes; fewer only at the end of the file.
    Read {
        /// The file.
        name: FileName,
        /// Offset of the first byte.
        offset: u64,
        /// Maximum number of bytes.
        length: u32,
    },
    /// Shortens a file. Used only at startup.
    Truncate {
        /// The file.
        name: FileName,
        /// The new length in bytes.
        length: u64,
    },
    /// Measures the file system. Answered by [`IoDone::Measured`], or by [`IoDone::Done`] if its
    /// size is unknown.
    Measure,
}

impl DiskOp {
    /// Returns the read of `length` bytes at a place in the journal.
    pub(crate) fn read_at(place: Place, length: u32) -> DiskOp {
        DiskOp::Read {
            name: FileName::Segment(place.segment),
            offset: place.offset.into(),
            length,
        }
    }

    /// Returns the operation as a verb, for error messages.
    pub fn verb(&self) -> &'static str {
        match self {
            DiskOp::CreateDir { .. } | DiskOp::Create { .. } => "create",
            DiskOp::Write { .. } => "write",
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => "sync",
            DiskOp::Uncache { .. } => "drop the cache of",
            DiskOp::Rename { .. } => "rename",
            DiskOp::Unlink { .. } => "remove",
            DiskOp::Read { .. } => "read",
            DiskOp::Truncate { .. } => "truncate",
            DiskOp::Measure => "examine",
        }
    }

    /// Returns the affected file or directory, for error messages.
    pub fn subject(&self) -> Subject {
        match self {
            DiskOp::CreateDir { dir } | DiskOp::SyncDir { dir } => Subject::Dir(*dir),
            DiskOp::Create { name, .. }
            | DiskOp::Write { name, .. }
            | DiskOp::Sync { name }
            | DiskOp::Uncache { name }
            | DiskOp::Unlink { name }
            | DiskOp::Truncate { name, .. }
            | DiskOp::Read { name, .. } => Subject::File(*name),
            DiskOp::Rename { from, .. } => Subject::File(*from),
            DiskOp::Measure => Subject::Dir(Dir::Root),
        }
    }
}

/// The file or directory that an operation affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A directory.
    Dir(Dir),
    /// A file.
    File(FileName),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Dir(Dir::Root) => f.write_str("the data directory"),
            Subject::Dir(dir) => f.write_str(dir.path()),
            Subject::File(name) => name.fmt(f),
        }
    }
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoDone {
    /// The operation completed and returns no data.
    Done,
    /// The bytes that were read.
    Read(Bytes),
    /// The result of [`DiskOp::Measure`].
    Measured(Volume),
}

impl IoDone {
    pub(crate) fn into_bytes(self) -> Option<Bytes> {
        if let IoDone::Read(bytes) = self {
            Some(bytes)
        } else {
            None
        }
    }

    pub(crate) fn volume(&self) -> Option<Volume> {
        if let IoDone::Measured(volume) = self {
            Some(*volume)
        } else {
            None
        }
    }
}

/// The file system that holds the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The total size in bytes.
    pub total_bytes: u64,
    /// Bytes that an unprivileged process can still allocate.
    pub free_bytes: u64,
}

/// The category of a disk error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoErrorKind {
    /// The file system is full.
    NoSpace,
    /// The file does not exist.
    NotFound,
    /// Any other error.
    Other,
}

/// The error of a failed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IoError {
    /// The category of the error.
    pub kind: IoErrorKind,
    /// The operating system's error message.
    pub text: String,
}

/// An operation's result.
pub type IoResult = Result<IoDone, IoError>;

/// Runs disk operations synchronously, one at a time. Recovery uses it at startup.
pub trait BlockingDisk {
    /// Lists the journal's files in `dir` with their sizes in bytes. A missing directory counts as
    /// empty.
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError>;

    /// Runs one operation.
    fn run(&mut self, op: DiskOp) -> IoResult;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_parse_only_in_their_canonical_form() {
        let names = [
            FileName::Store,
            FileName::StoreTemp,
            FileName::Checkpoint(Slot::A),
            FileName::Checkpoint(Slot::B),
            FileName::Segment(7),
            FileName::Segment(123_456_789),
            FileName::Pool(1),
            FileName::PoolTemp(2),
            FileName::Large(0xabc),
            FileName::Attic(u64::MAX),
            FileName::SpareCheckpoint(Slot::A),
            FileName::SpareCheckpoint(Slot::B),
            FileName::Ballast,
            FileName::Head,
        ];
        for name in names {
            let path = name.to_string();
            let base = path.rsplit('/').next().unwrap();
            assert_eq!(FileName::parse(name.dir(), base), Some(name), "{path}");
        }
        for (dir, base) in [
            (Dir::Journal, "1.seg"),
            (Dir::Journal, "00000001.free"),
            (Dir::Large, "attic"),
            (Dir::Root, "LOCK"),
        ] {
            assert_eq!(FileName::parse(dir, base), None, "{base}");
        }
    }
}
