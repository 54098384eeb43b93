//! Marks the messages that a deleted queue had fetched from other nodes, so that a restore can put
//! them back among the messages that they were ahead of (`docs/decisions/0060-replay-and-undo.md`).

use super::origin;
use crate::entries::Entries;
use crate::entry::State;
use crate::input::Turn;
use crate::slot::Flag;
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, EntryKey, Origin, Sequence};
use packhorse_store::{Op, OriginRun};

/// Marks the entries that have come from the queue's part on `node`.
///
/// In a queue that `has_home`, only borrowed entries count, because the home decides the order of
/// all others.
pub(super) fn mark(entries: &mut Entries, node: BrokerId, has_home: bool, turn: &mut Turn<'_>) {
    // A route begins with the id of the lender, or else with that of the message's first broker.
    let is_fetched = |run: &&OriginRun| {
        run.tag.starts_with(&node.0) && (!has_home || Origin::lender(&run.tag).is_some())
    };
    let runs = entries.origins().iter_from(0).filter(is_fetched);

    let mut sequences = Vec::new();
    for sequence in runs.flat_map(OriginRun::keys) {
        // A backlog that is too long for memory, as after a drain, stays together on this node.
        if entries.find_live(sequence).is_none() {
            return;
        }
        sequences.push(sequence);
    }

    for sequence in sequences {
        mark_entry(entries, sequence, turn);
    }
}

/// Replaces an entry's origin with a mark in its overlay, which its retained copy inherits.
fn mark_entry(entries: &mut Entries, sequence: Sequence, turn: &mut Turn<'_>) {
    let Some((level, place, state)) = entries.find_live(sequence) else {
        return;
    };
    if state == State::Damaged {
        return;
    }

    let slot = *entries.slot(level, place);
    let own = entries
        .history_of(&slot)
        .and_then(|history| history.overlay.as_deref());
    let Some(marked) = entries.mark_origin(sequence, origin::Kind::Fetched, own) else {
        return;
    };
    entries.forget_origin(sequence);

    let queue = entries.id();
    let history = entries.ensure_history(level, place);
    history.overlay = Some(Box::new(marked));
    if slot.packed.has(Flag::Stored) {
        turn.batch.push(Op::Redeliver {
            entry: EntryKey { queue, sequence },
            deliveries: history.deliveries,
            attempts: history.attempts,
            overlay: history.overlay.clone(),
        });
    }
}
