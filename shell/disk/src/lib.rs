//! The durable store on files: runs the journal's disk operations with a few threads, and gives
//! each shard its handle.
//!
//! This crate owns the data directory: its lock, its open files and the threads that read and write
//! them. The journal decides what is written and in which order. Nothing here knows the journal's
//! format, brokers or protocols.
//!
//! - [`DiskStore`] is an open data directory with its threads, and [`ShardStore`] is one shard's
//!   handle on it.
//! - [`Files`] turns the journal's operations into system calls, and [`Lock`] keeps other processes
//!   out.
//! - [`Maintenance`] starts a [`Backup`] or a [`Scrub`] of a running store. A [`Destination`]
//!   receives a backup.
//! - [`StoppedStore`] verifies, dumps and salvages a directory, and [`OfflineDirectory`] opens one
//!   for a migration.
//! - [`ReplicatedFiles`] takes the place of [`Files`] in a replica set.
//!
//! Start reading at [`DiskStore::open`] in `store.rs`. Then follow a batch from
//! `ShardStore::submit` to `store/direct.rs`, where a shard writes a small block itself, and to
//! `store/flushers.rs`, where a thread writes any other.

mod backup;
mod descriptors;
mod destination;
mod files;
mod head;
mod lock;
mod migration;
mod read_only;
mod repair;
mod replicated;
mod restored;
mod rewrite;
mod store;

pub use descriptors::{Descriptors, descriptor_budget};
pub use destination::{CopyError, Destination};
pub use files::{Files, allocate, io_error, measure_volume, read_at};
#[cfg(feature = "failpoints")]
pub use files::{Probe, watch};
pub use lock::Lock;
pub use migration::{OfflineDirectory, check_active};
pub use packhorse_journal::repair::{Findings, Gap, Message, Messages, Progress};
pub use packhorse_journal::{
    Checkpoints, Compaction, JournalError as OpenError, Paging, Safeguards, check_segment_bytes,
};
pub use repair::StoppedStore;
pub use replicated::{MEMBER_SEAL, ReplicatedFiles, is_member_directory};
pub use restored::backup_id;
pub use rewrite::{Rewrite, rewrite_backup};
pub use store::{
    Backup, BackupRefusal, DiskStore, Maintenance, OpenOptions, OpenReport, Scrub, ScrubReport,
    ShardStore,
};

/// The directory of a cluster's catalog log, which the runtime keeps beside the journal. Backups
/// and migrations omit it, because a node must never vote with an outdated log.
pub const CATALOG_DIR: &str = "catalog";

/// The users, which the runtime keeps beside the journal.
pub const USERS_FILE: &str = "users.toml";

/// Describes the failure of the operation `op` on `path`.
fn fault(
    op: &'static str,
    path: impl AsRef<std::path::Path>,
) -> impl FnOnce(std::io::Error) -> OpenError {
    move |error| OpenError::Fault {
        op,
        path: path.as_ref().display().to_string(),
        error: error.to_string(),
    }
}
