//! The journal's files as a replica set offers them, and the mark of a member's data directory.

use bytes::Bytes;
use packhorse_journal::{Dir, DiskOp, FileName, IoError, IoResult, JournalError, LogHead};
use std::fmt::Debug;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The content of `STORE` in a member's data directory. Older releases refuse it as format 1001.
pub const MEMBER_SEAL: &[u8] = b"phSTORE\n\xe9\x03\0\0member of a replica set\n";

/// Files whose changes count as durable once a majority of a replica set has flushed them. Several
/// threads use them at once.
pub trait ReplicatedFiles: Debug + Send + Sync {
    /// Lists the files in `dir` with their sizes in bytes.
    fn list(&self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError>;

    /// Reads up to `length` bytes; fewer only at the end of the file.
    fn read(&self, name: FileName, offset: u64, length: u32) -> Result<Bytes, IoError>;

    /// Like [`ReplicatedFiles::read`], but returns `None` while the content is damaged and a member that
    /// may have it intact is away. The caller repeats the read later.
    fn read_or_defer(
        &self,
        name: FileName,
        offset: u64,
        length: u32,
    ) -> Result<Option<Bytes>, IoError> {
        self.read(name, offset, length).map(Some)
    }

    /// Runs one operation to its end.
    fn run(&self, op: DiskOp) -> IoResult;

    /// Begins to write a block, and `head` with it. It does not wait, and must be called in the
    /// order of the blocks. Returns the argument for [`ReplicatedFiles::await_block`].
    fn begin_block(&self, block: DiskOp, head: LogHead) -> u64;

    /// Waits until a block is durable.
    fn await_block(&self, number: u64) -> IoResult;

    /// Returns whether this member has stopped leading. All operations fail from then on.
    fn has_ended(&self) -> bool;

    /// Returns the content of the users file, if there is one.
    fn users(&self) -> Option<Bytes>;

    /// Returns the id of the backup that the set was founded from, if it was.
    fn backup_id(&self) -> Option<String>;
}

/// Returns whether `dir` has the [`MEMBER_SEAL`].
pub fn is_member_directory(dir: &Path) -> bool {
    let mut start = [0; MEMBER_SEAL.len()];
    let read = File::open(dir.join(FileName::Store.to_string()))
        .and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == MEMBER_SEAL
}

pub(crate) fn refuse_member(dir: &Path) -> Result<(), JournalError> {
    if is_member_directory(dir) {
        return Err(JournalError::ReplicaSetMember {
            dir: dir.display().to_string(),
        });
    }
    Ok(())
}
