//! The stored state of a list (`docs/formats/retention.md`).

use super::losses::Losses;
use super::timeline::Timeline;
use bytes::Bytes;
use packhorse_lane::wire::Trailing;
use packhorse_lane::wire_struct;
use packhorse_model::{QueueName, Sequence};
use packhorse_queue::Section;

/// Runs of this tier are not merged any further.
pub(super) const MAX_TIER: u8 = 9;

wire_struct! {
    /// What a list must know of its queue, which it may outlive.
    pub(super) struct Record {
        pub(super) name: QueueName,
        pub(super) retain_ms: u64,
        pub(super) retain_bytes: Option<u64>,
        pub(super) undo_ms: u64,
        pub(super) complete_since_ms: Option<u64>,
        pub(super) deleted_ms: Option<u64>,
        pub(super) remains: Option<Remains>,
    }
}

wire_struct! {
    /// The entries of a deleted queue that have yet to be retained.
    pub(super) struct Remains {
        pub(super) is_for_undo: bool,
        pub(super) outcome: Bytes,
        /// The priority level and the sequence number at which they begin.
        pub(super) level: u8,
        pub(super) next: Sequence,
        /// Upper bounds of their number and size.
        pub(super) messages: u64,
        pub(super) bytes: u64,
    }
}

wire_struct! {
    #[derive(Default)]
    pub(super) struct IndexRecord {
        /// The secret key of the hash, so that no producer can fill one chunk with distinct ids.
        pub(super) key: (u64, u64),
        /// For each section, the time before which all its messages are in `runs`.
        pub(super) history_indexed_ms: u64,
        pub(super) undo_indexed_ms: u64,
        pub(super) next_chunk: Sequence,
        pub(super) runs: Vec<Run>,
        pub(super) merge: Option<Merge>,
    }
}

wire_struct! {
    /// Consecutive chunks of the index, each for an equal range of hashes.
    #[derive(Copy)]
    pub(super) struct Run {
        pub(super) first_chunk: Sequence,
        pub(super) tier: u8,
        /// When the last of its messages left.
        pub(super) newest_ms: u64,
    }
}

wire_struct! {
    /// Runs of one tier that are being merged. They serve lookups until `output` is complete.
    pub(super) struct Merge {
        pub(super) inputs: Vec<Run>,
        pub(super) output: Run,
        /// How many chunks of each input are merged.
        pub(super) done: u64,
    }
}

wire_struct! {
    /// The part that version 0.2 did not store.
    #[derive(Default)]
    pub(super) struct Deadlines {
        pub(super) history: Timeline,
        pub(super) undo: Timeline,
        pub(super) losses: Losses,
    }
}

wire_struct! {
    /// The keyed value of a list.
    pub(super) struct StoredList {
        pub(super) record: Record,
        pub(super) index: IndexRecord,
        pub(super) deadlines: Trailing<Deadlines>,
    }
}

impl Remains {
    pub(super) fn section(&self) -> Section {
        if self.is_for_undo {
            Section::Undo
        } else {
            Section::History
        }
    }
}

impl IndexRecord {
    pub(super) fn indexed_ms(&mut self, section: Section) -> &mut u64 {
        match section {
            Section::History => &mut self.history_indexed_ms,
            Section::Undo => &mut self.undo_indexed_ms,
        }
    }
}
