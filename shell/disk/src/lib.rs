//! The durable store on files: runs the journal's disk operations with a few threads, and gives each shard its handle.
//!
//! [`DiskStore::open`] locks a data directory, recovers it and starts the threads. The journal decides what is written and in
//! which order; nothing here knows the format. Must not know: brokers, protocols.

mod descriptors;
mod files;
mod lock;
mod migration;
mod store;

pub use descriptors::descriptor_budget;
pub use files::Files;
#[cfg(feature = "failpoints")]
pub use files::{Probe, watch};
pub use lock::Lock;
pub use migration::OfflineDirectory;
pub use packhorse_journal::{
    Checkpoints, Compaction, JournalError as OpenError, Paging, Safeguards, check_segment_bytes,
};
pub use store::{DiskStore, Maintenance, OpenOptions, OpenReport, ShardStore};
