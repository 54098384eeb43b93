//! What the API needs when the store is a data directory.

use packhorse_api::status::{CompactionStatus, DiskStatus, ScrubStatus};
use packhorse_broker::Alarm;

/// The data directory of a running broker.
pub trait DataDirectory: Send + Sync {
    /// Returns the free space, if the file system reports it.
    fn disk(&self) -> Option<DiskStatus>;

    /// Returns what compaction has done since the start, if the store compacts.
    fn compaction(&self) -> Option<CompactionStatus> {
        None
    }

    /// Returns the state of the scrub, unless it is turned off.
    fn scrub(&self) -> Option<ScrubStatus>;

    /// Returns the alarm for damage that the scrub has found.
    fn alarm(&self) -> Option<Alarm>;

    /// Begins a backup. This and each step of the stream may block.
    ///
    /// # Errors
    /// See [`BackupError`].
    fn backup(&self) -> Result<BackupStream, BackupError>;
}

/// The body of a backup, in pieces.
pub type BackupStream = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// Why a backup cannot begin.
#[derive(Debug)]
pub enum BackupError {
    /// Another one is running.
    Busy,
    /// The files cannot be read, for this reason.
    Failed(String),
}
