//! An operator's move of ready entries to another queue. As for a dead letter, one record covers
//! both queues.
//!
//! An entry that the target refuses returns to its position. So that it is not overtaken, consumers
//! get nothing while offers are unanswered. They are served between two windows of offers.

use super::Commands;
use crate::context::Context;
use crate::dispatch::Progress;
use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::input::Effect;
use crate::marks::Marks;
use crate::relocate::{Cause, Relocations};
use crate::retention::Actor;
use packhorse_model::Sequence;

/// Maximum entries that a move offers at a time.
const WINDOW: u64 = 256;

/// What a move changes about its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    /// The entries keep their age, delivery count and overlay.
    Plain {
        /// The entries lose their time to live, because the target is a dead-letter queue.
        strip_ttl: bool,
    },
    /// The entries lose their delivery count and dead-letter record.
    Retry {
        /// The entries' new time of arrival, in milliseconds of broker time.
        at_ms: u64,
    },
}

/// A move in progress.
#[derive(Debug)]
pub(super) struct Mover {
    token: u64,
    /// Entries from this sequence number on arrived after the request, and stay.
    below: Sequence,
    /// The number of entries still to offer.
    remaining: u64,
    /// The number of offers left before consumers are served.
    window: u64,
    /// The number of unanswered offers.
    in_flight: u64,
    moved: u64,
    kind: MoveKind,
    actor: Actor,
}

impl Commands {
    /// Begins to move up to `limit` of the entries that are ready now, oldest first.
    #[cold]
    pub(crate) fn move_oldest(
        &mut self,
        entries: &Entries,
        token: u64,
        limit: u64,
        kind: MoveKind,
        actor: &Actor,
    ) {
        let count = limit.min(entries.counts().of(State::Available));
        self.begin_move(token, entries.next_sequence(), count, kind, actor.clone());
    }

    /// Begins to move those of the given entries that are ready.
    pub(crate) fn move_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
        token: u64,
        sequences: &[Sequence],
        kind: MoveKind,
        actor: &Actor,
    ) {
        // All offers are made here, so the move selects no entries and only counts the answers.
        let below = 0;
        let remaining = 0;
        self.begin_move(token, below, remaining, kind, actor.clone());

        for &sequence in sequences {
            if let Some((level, place, State::Available)) = cx.entries.find_live(sequence) {
                self.mover(token).in_flight += 1;
                relocations.divert(cx, level, place, Cause::Move { token, kind });
                relocations.set_actor(level, sequence, actor.clone());
            }
        }
    }

    fn begin_move(
        &mut self,
        token: u64,
        below: Sequence,
        remaining: u64,
        kind: MoveKind,
        actor: Actor,
    ) {
        self.moves.push_back(Mover {
            token,
            below,
            remaining,
            window: remaining.min(WINDOW),
            in_flight: 0,
            moved: 0,
            kind,
            actor,
        });
    }

    /// Continues the moves within the budget `work`.
    pub(crate) fn run_moves(
        &mut self,
        cx: &mut Context<'_, '_>,
        marks: &mut Marks,
        relocations: &mut Lazy<Relocations>,
        work: &mut u32,
    ) -> Progress {
        while let Some(mover) = self.moves.front_mut() {
            let Mover {
                token,
                below,
                remaining,
                window,
                in_flight,
                moved,
                kind,
                ref actor,
            } = *mover;

            let oldest = cx
                .entries
                .oldest_ready()
                .filter(|(_, sequence, _)| remaining > 0 && *sequence < below);
            let Some((level, sequence, place)) = oldest else {
                // No resident entry is left to move, but a page that is being loaded may have one.
                if remaining > 0
                    && let Some((paged_boundary, _)) = cx.entries.first_paged_boundary()
                    && paged_boundary < below
                {
                    return Progress::Blocked;
                }
                if in_flight > 0 {
                    mover.remaining = 0;
                    return Progress::Blocked;
                }

                self.moves.pop_front();
                cx.out.push(Effect::Moved {
                    token,
                    count: moved,
                });
                continue;
            };

            // After each window of offers, wait for the answers and then let consumers have a turn.
            if window == 0 {
                if in_flight > 0 {
                    return Progress::Blocked;
                }
                mover.window = remaining.min(WINDOW);
                return Progress::Yielded;
            }

            let slot = cx.entries.slot(level, place);
            if !marks.may_leave(cx.entries, slot, remaining.min(below - sequence), cx.turn) {
                return Progress::Blocked;
            }
            if *work == 0 {
                return Progress::OutOfBudget;
            }

            *work -= 1;
            mover.remaining = remaining - 1;
            mover.window = window - 1;
            mover.in_flight = in_flight + 1;
            relocations.divert(cx, level, place, Cause::Move { token, kind });
            relocations.set_actor(level, sequence, actor.clone());
        }
        Progress::Done
    }

    /// Returns whether a move has offered an entry that may still be refused.
    pub(crate) fn has_unanswered_move(&self) -> bool {
        self.moves.iter().any(|mover| mover.in_flight > 0)
    }

    fn mover(&mut self, token: u64) -> &mut Mover {
        self.moves
            .iter_mut()
            .find(|mover| mover.token == token)
            .expect("it is under way")
    }

    /// Counts an entry that the target has accepted.
    pub(crate) fn on_move_accepted(&mut self, token: u64) {
        let mover = self.mover(token);
        mover.in_flight -= 1;
        mover.moved += 1;
    }

    /// Ends a move because its target has refused an entry.
    pub(crate) fn on_move_refused(&mut self, token: u64) {
        let mover = self.mover(token);
        mover.in_flight -= 1;
        mover.remaining = 0;
    }
}
