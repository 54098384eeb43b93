//! Begins purges, moves and deletions on behalf of one remover.

use super::{Commands, MoveKind};
use crate::context::Context;
use crate::discard::DiscardReason;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::relocate::Relocations;
use crate::retention::Remover;
use alloc::vec::Vec;
use packhorse_model::Sequence;

/// Removes entries on behalf of a [`Remover`]. See [`Queue::remove_as`](crate::Queue::remove_as).
#[derive(Debug)]
pub struct Removals<'a> {
    pub(crate) remover: &'a Remover,
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
    pub(crate) commands: &'a mut Lazy<Commands>,
    pub(crate) has_pending_work: &'a mut bool,
}

impl Removals<'_> {
    /// Removes the entries below the sequence number `below` that no consumer, transaction or lane
    /// holds. Those that consumers hold now stay, even if they return before the purge ends. Answered
    /// by [`Effect::Purged`] with `token`.
    #[cold]
    pub fn purge(self, token: u64, below: Sequence) {
        let below = below.min(self.entries.base.next_sequence());
        self.commands
            .begin_purge(below, token, self.remover.clone());
        *self.has_pending_work = true;
    }

    /// Moves up to `limit` ready entries to another queue, oldest first, with one
    /// [`Effect::Relocate`] each. Answered by [`Effect::Moved`] with `token`. With `strip_ttl`, for a
    /// dead-letter queue, the messages lose their time to live.
    #[cold]
    pub fn move_oldest(self, token: u64, limit: u64, strip_ttl: bool) {
        let kind = MoveKind::Plain { strip_ttl };
        self.commands
            .move_oldest(&self.entries.base, token, limit, kind, &self.remover.actor);
        *self.has_pending_work = true;
    }

    /// As [`Removals::move_oldest`], for those of the given entries that are ready. Call
    /// [`Queue::prepare_removal`](crate::Queue::prepare_removal) first.
    pub fn move_entries(
        self,
        token: u64,
        sequences: &[Sequence],
        kind: MoveKind,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let cx = &mut Context::new(self.entries, turn, out);
        let actor = &self.remover.actor;
        self.commands
            .move_entries(cx, self.relocations, token, sequences, kind, actor);
        *self.has_pending_work = true;
    }

    /// Deletes an entry, unless a consumer, a transaction, a lane or a move has it. Returns whether
    /// it did.
    pub fn delete_entry(self, sequence: Sequence, turn: &mut Turn<'_>) -> bool {
        let Some((level, place, state)) = self.entries.find_live(sequence) else {
            return false;
        };
        if !matches!(state, State::Available | State::Scheduled | State::Damaged) {
            return false;
        }

        // Among relocations, only an operator's move has no dead-letter reason.
        let is_being_moved = self.relocations.contains(level, sequence)
            && self.relocations.reason(level, sequence).is_none();
        if is_being_moved {
            return false;
        }

        let reason = DiscardReason::MessageDeleted;
        self.relocations
            .discard(self.entries, level, place, reason, self.remover, turn);
        true
    }

    /// Empties a queue that has no consumers, and keeps it empty. Entries below `from` are
    /// discarded, and the others become dead letters. With `is_persistent_only`, those that are
    /// not persistent are discarded too.
    pub fn salvage(self, from: Sequence, is_persistent_only: bool) {
        self.commands
            .begin_salvage(from, is_persistent_only, self.remover.clone());
        *self.has_pending_work = true;
    }
}
