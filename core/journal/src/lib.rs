//! The journal: the durable store, as a state machine over disk operations. It implements records, blocks, segments,
//! group commit, checkpoints, compaction and recovery.
//!
//! [`recover()`] opens a [`Log`]. The log takes batches ([`Encoded`]), hands out disk operations ([`DiskOp`]) on three
//! lanes, takes their results, and releases events in order. Its driver supplies the files, threads and clocks: real
//! ones in `shell/disk`, simulated ones with the `sim` feature.
//!
//! Must not know: the rules of queues, protocols, file handles.
//!
//! The format is described in `docs/formats/journal.md`.

mod block;
mod bytes_io;
mod checkpoint;
mod checkpointer;
mod compaction;
mod error;
mod fold;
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
mod record;
mod recover;
pub mod repair;
mod scrub;
mod segment;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
mod space;
mod supply;
mod tally;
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
pub use recover::{Recovery, Report, Safeguards, recover, recover_after, recover_with};
pub use scrub::{ScrubCursor, ScrubDamage, ScrubStep};
pub use snapshot::{Snapshot, SnapshotFile};
pub use space::{Space, check_segment_bytes};
