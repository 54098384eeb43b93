//! The interface through which a queue's owner keeps its list of retained messages.

use super::fetched::{self, FetchedFrom};
use super::{Keep, Remover, RetentionChange, Section};
use crate::discard::DiscardReason;
use crate::entries::Entries;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::relocate::Relocations;
use crate::transactions::Transactions;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, QueueName, Sequence};
use packhorse_store::{Meta, Op, Retain};

/// Queries a queue's retention. See [`Queue::retention`](crate::Queue::retention).
#[derive(Debug)]
pub struct RetentionRef<'a> {
    pub(crate) entries: &'a Entries,
    pub(crate) transactions: &'a Lazy<Transactions>,
}

impl RetentionRef<'_> {
    /// Returns whether the queue keeps all persistent messages that leave it.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.entries.has_retention()
    }

    /// Returns where a removal keeps its messages, if anywhere.
    pub fn section_for(&self, keep: Keep) -> Option<Section> {
        self.entries.section_for(keep)
    }

    /// Returns whether [`RetentionMut::take_changes`] has anything to report.
    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.entries.retention().changes.is_empty()
    }

    /// Returns how many non-persistent messages have left despite retention, since the process
    /// started. Those that a transaction has removed are not counted.
    pub fn unretained_total(&self) -> u64 {
        self.entries.retention().unretained_total
    }

    /// Returns the earliest time of leaving that a commit in progress may still report.
    pub fn unreported_since_ms(&self) -> Option<u64> {
        self.transactions.retaining_since_ms()
    }
}

/// Acts on a queue's retention. See [`Queue::retention_mut`](crate::Queue::retention_mut).
#[derive(Debug)]
pub struct RetentionMut<'a> {
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) transactions: &'a mut Lazy<Transactions>,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
}

impl RetentionMut<'_> {
    /// Takes what was retained since the last call.
    pub fn take_changes(&mut self) -> impl Iterator<Item = RetentionChange> {
        self.entries.base.retention_mut().changes.drain(..)
    }

    /// Names the target of a relocating entry, for its outcome.
    pub fn name_target(&mut self, sequence: Sequence, target: &QueueName) {
        if let Some((level, ..)) = self.entries.find_live(sequence) {
            self.relocations.set_target(level, sequence, target);
        }
    }

    /// Restores the consumers of a branch in doubt. Returns false if the branch has no part here.
    pub fn recover_actors(&mut self, meta: &Meta) -> bool {
        self.transactions.recover_actors(meta)
    }

    /// Assigns a sequence number that no entry will have, for a retained message of another node.
    pub fn draw_sequence(&mut self, turn: &mut Turn<'_>) -> Sequence {
        let (sequence, _) = self.entries.base.draw(1, turn);
        sequence
    }

    /// Decides which entries a restore takes back to the node that they were fetched from. Call it
    /// when a deletion begins. Each of the other `nodes` comes with whether it is reachable.
    pub fn note_fetched(&mut self, nodes: &[(BrokerId, bool)], has_home: bool) {
        let entries = &mut self.entries.base;
        if !entries.origins().is_empty() && entries.retention().fetched_from.is_empty() {
            let fetched_from = FetchedFrom::select(entries, nodes, has_home);
            entries.retention_mut().fetched_from = fetched_from;
        }
    }

    /// As [`Input::Delete`](crate::Input::Delete), but only marks the stored queue as deleted. The
    /// caller retains its stored entries, and then deletes it. Call
    /// [`LanesMut::reclaim_all`](crate::LanesMut::reclaim_all) first.
    pub fn mark_deleted(
        &mut self,
        reason: DiscardReason,
        remover: &Remover,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        self.entries.base.count_interrupted_deliveries(turn);
        fetched::mark_stored(&self.entries.base, turn);
        self.entries.base.retain_unstored(reason, remover, turn);
        self.transactions.discard_files(out);
        self.entries.delete_stored_times(turn);

        let id = self.entries.id();
        turn.batch.push(Op::QueueChange {
            id,
            settings: Retain::deletion_mark(id),
        });
    }
}
