//! Finds the messages that a deleted queue had fetched from other nodes, so that a restore can put
//! them back among the messages that they were ahead of (`docs/decisions/0060-replay-and-undo.md`).

use crate::entries::Entries;
use crate::entry::State;
use crate::history::NOBODY;
use crate::input::Turn;
use crate::slot::{Flag, Slot};
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, EntryKey, Origin, Sequence};
use packhorse_store::{Op, OriginRun};

/// The nodes to which the entries of a deleted queue return at a restore.
#[derive(Debug, Default)]
pub(crate) struct FetchedFrom {
    nodes: Vec<BrokerId>,
    /// The queue has a home, which decides the order of all entries that it has not lent.
    only_borrowed: bool,
}

impl FetchedFrom {
    pub(super) const NOWHERE: FetchedFrom = FetchedFrom {
        nodes: Vec::new(),
        only_borrowed: false,
    };

    /// Selects the `nodes` whose entries return. Each comes with whether it is reachable.
    pub(super) fn select(
        entries: &Entries,
        nodes: &[(BrokerId, bool)],
        has_home: bool,
    ) -> FetchedFrom {
        let mut selected = Vec::new();
        for &(node, is_reachable) in nodes {
            // A drain leaves a backlog, which must not wait for a node that may stay down. A long
            // one stays together here in any case.
            let returns = |sequence| {
                let Some((level, place, _)) = entries.find_live(sequence) else {
                    return false;
                };
                is_reachable || has_home || is_delivered(entries, entries.slot(level, place))
            };

            let runs = entries.origins().iter_from(0);
            let own_runs = runs.filter(|run| leads_to(&run.tag, node, has_home));
            if own_runs.flat_map(OriginRun::keys).all(returns) {
                selected.push(node);
            }
        }

        FetchedFrom {
            nodes: selected,
            only_borrowed: has_home,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns whether an entry that has come by this route returns.
    pub(super) fn includes(&self, route: &[u8]) -> bool {
        self.nodes
            .iter()
            .any(|node| leads_to(route, *node, self.only_borrowed))
    }
}

/// A route begins with the id of the lender, or else with that of the message's first broker.
fn leads_to(route: &[u8], node: BrokerId, only_borrowed: bool) -> bool {
    route.starts_with(&node.0) && (!only_borrowed || Origin::lender(route).is_some())
}

/// Returns whether a consumer, or its transaction, holds an entry.
pub(super) fn is_delivered(entries: &Entries, slot: &Slot) -> bool {
    entries
        .history_of(slot)
        .is_some_and(|history| history.consumer != NOBODY || slot.packed.state() == State::Removing)
}

/// Marks the stored entries that return, because they are retained after the queue has left memory.
pub(super) fn mark_stored(entries: &Entries, turn: &mut Turn<'_>) {
    let fetched_from = &entries.retention().fetched_from;
    let runs = entries.origins().iter_from(0);
    for run in runs.filter(|run| fetched_from.includes(&run.tag)) {
        for sequence in run.keys() {
            if let Some(op) = marking_op(entries, sequence) {
                turn.batch.push(op);
            }
        }
    }
}

fn marking_op(entries: &Entries, sequence: Sequence) -> Option<Op> {
    let (level, place, state) = entries.find_live(sequence)?;
    let slot = entries.slot(level, place);
    if !slot.packed.has(Flag::Stored) || state == State::Damaged {
        return None;
    }

    let history = entries.history_of(slot);
    let own = history.and_then(|history| history.overlay.as_deref());
    let marked = entries.mark_origin(sequence, own)?;
    Some(Op::Redeliver {
        entry: EntryKey {
            queue: entries.id(),
            sequence,
        },
        deliveries: history.map_or(0, |history| history.deliveries),
        attempts: history.map_or(0, |history| history.attempts),
        overlay: Some(Box::new(marked)),
    })
}
