//! The content of Raft's entries: changes to the journal's files, and to a few small values.

use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::{enum_codec, struct_codec};
use packhorse_journal::{Dir, FileName};

/// A leader numbers its proposals from 0, and a mirror applies only the next number. Raft may refuse
/// one proposal and accept later ones, which would otherwise leave a gap in the journal.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    /// They take effect together. At most one of them concerns a file.
    pub(crate) changes: Vec<Change>,
}
struct_codec!(Numbered { number, changes });

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Create(Length),
    Write(Write),
    Truncate(Length),
    Rename(Rename),
    Unlink(Path),
    Set(Value),
}
enum_codec!(Change {
    1 => Create(file),
    2 => Write(write),
    3 => Truncate(file),
    4 => Rename(rename),
    5 => Unlink(path),
    6 => Set(value),
});

/// A file's path in the data directory of a single broker. It is text, so that a member can store
/// the files of a newer journal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path(pub(crate) String);
struct_codec!(Path { 0 });

impl From<FileName> for Path {
    fn from(name: FileName) -> Path {
        Path(name.to_string())
    }
}

impl Path {
    /// Returns the journal's name for the file, if it is in `dir`.
    pub(crate) fn name_in(&self, dir: Dir) -> Option<FileName> {
        let (parent, base) = self.0.rsplit_once('/').unwrap_or(("", &self.0));
        if parent != dir.path() {
            return None;
        }
        FileName::parse(dir, base)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Length {
    pub(crate) path: Path,
    pub(crate) length: u64,
}
struct_codec!(Length { path, length });

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rename {
    pub(crate) from: Path,
    pub(crate) to: Path,
}
struct_codec!(Rename { from, to });

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Write {
    pub(crate) path: Path,
    pub(crate) offset: u64,
    pub(crate) pieces: Pieces,
    /// The number of zero bytes that follow the pieces.
    pub(crate) zeros: u32,
}
struct_codec!(Write {
    path,
    offset,
    pieces,
    zeros
});

impl Write {
    pub(crate) fn length(&self) -> u64 {
        self.pieces.length() as u64 + u64::from(self.zeros)
    }
}

/// Consecutive bytes, which are encoded as one piece.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Pieces(pub(crate) Vec<Bytes>);

impl Pieces {
    pub(crate) fn length(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Copies nothing if there is one piece, as there is after decoding.
    pub(crate) fn joined(&self) -> Bytes {
        match &self.0[..] {
            [only] => only.clone(),
            pieces => pieces.concat().into(),
        }
    }
}

impl Codec for Pieces {
    fn encode(&self, out: &mut Vec<u8>) {
        let length = self.length();
        out.reserve(length + 128);
        (length as u32).encode(out);
        for piece in &self.0 {
            out.extend_from_slice(piece);
        }
    }

    fn decode(input: &mut Bytes) -> Option<Pieces> {
        Some(Pieces(vec![Bytes::decode(input)?]))
    }
}

/// The name of a small value that the manifest holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The journal's file `HEAD`. A member whose disk has lost the journal's end still has this, so
    /// its recovery reports damage, and does not cut the journal on all members.
    Head,
    /// The names and addresses of the members.
    Members,
    /// The users file.
    Users,
    /// The id of the backup that the set was restored from.
    Backup,
    /// The id of the queue from which the last leader was delivering when it crashed.
    CrashedQueue,
    /// The name of the member that continues as a single broker, once the set is dissolved.
    Successor,
}
enum_codec!(Key {
    1 => Head,
    2 => Members,
    3 => Users,
    4 => Backup,
    5 => CrashedQueue,
    6 => Successor,
});

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Value {
    pub(crate) key: Key,
    /// `None` removes the value.
    pub(crate) content: Option<Bytes>,
}
struct_codec!(Value { key, content });
