//! The journal: the durable store, as a state machine over disk operations. It implements records,
//! blocks, segments, group commit, checkpoints, compaction and recovery.
//!
//! [`recover()`] opens a [`Log`]. The log takes batches ([`Encoded`]), hands out disk operations
//! ([`DiskOp`]) on three lanes, takes their results, and releases events in order. Its driver
//! supplies the files, threads and clocks: real ones in `shell/disk`, simulated ones with the `sim`
//! feature.
//!
//! Must not know: the rules of queues, protocols, file handles.
//!
//! The format is described in `docs/formats/journal.md`.
//!
//! # Where to start reading
//!
//! 1. `record.rs` encodes a batch, and `log/blocks.rs` groups batches into the block that one flush
//!    writes.
//! 2. `log.rs` connects all parts. `log/flush_lane.rs` is the path to a confirm.
//! 3. `index.rs` applies each record, and knows where every body is.
//! 4. `recover.rs` opens a data directory. `recover/scan.rs` tells a torn tail from damage.
//! 5. `checkpointer.rs` and `compaction.rs` let segments be freed, and [`repair`] reads a damaged
//!    store.
//!
//! # Terms
//!
//! - A *run* lasts from one start of the store to its shutdown or crash.
//! - A *place* is a segment and an offset in it.
//! - A *cold* segment holds the copies that compaction makes, and is not part of the log.

mod block;
mod bytes_io;
mod checkpoint;
mod checkpointer;
mod compaction;
mod error;
mod head;
mod index;
mod io;
mod lanes;
mod large;
mod line;
mod load;
mod log;
mod options;
mod page;
mod preallocator;
mod record;
mod recover;
pub mod repair;
mod replay_state;
mod scrub;
mod segment;
mod segment_counts;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
mod space;
mod transactions;
mod values;
mod watched;

pub use checkpointer::Checkpoints;
pub use compaction::Compaction;
pub use error::JournalError;
pub use head::LogHead;
pub use io::{
    BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoErrorKind, IoId, IoResult, Lane, Slot,
    Subject, Volume,
};
pub use log::Log;
pub use options::Options;
pub use page::Paging;
pub use record::Encoded;
pub use recover::{OpenedJournal, Report, Safeguards, Startup, recover};
pub use scrub::{ScrubCursor, ScrubDamage, ScrubStep};
pub use segment::VERSION as FORMAT;
pub use snapshot::{Snapshot, SnapshotFile};
pub use space::{Space, check_segment_bytes, watermark_bytes};
