//! What the API needs when the store is a data directory.

use packhorse_broker::Alarm;
use serde::Serialize;
use utoipa::ToSchema;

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

/// The background check of stored messages.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ScrubStatus {
    /// Complete passes since the start.
    pub passes: u64,
    /// Bytes read since the start.
    pub read_bytes: u64,
    /// Stored messages that were found damaged. At most 1000 messages or index pages are counted.
    pub damaged_messages: u64,
}

/// Journal compaction since the start.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct CompactionStatus {
    /// Number of segments that compaction has emptied.
    pub segments: u64,
    /// Total size of these segments.
    pub emptied_bytes: u64,
    /// Bytes written to copy what was live in them.
    pub written_bytes: u64,
    /// Message bodies and index pages that were left in place because they were damaged or unreadable.
    pub read_errors: u64,
}

/// Space on the volume of the data directory.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct DiskStatus {
    /// Space for new data, not counting the reserve.
    pub free_bytes: u64,
    /// Producers are paused when `free_bytes` falls below this.
    pub watermark_bytes: u64,
    /// Preallocated space that lets consumers continue on a full disk.
    pub reserve_bytes: u64,
}
