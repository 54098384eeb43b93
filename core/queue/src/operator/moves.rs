//! An operator's move of ready entries to another queue: one record for both sides each, as for dead letters.
//!
//! Must not know: which queue takes them, on which shard. What cannot be taken there is ready here again, in its place: until it is
//! known what is taken, consumers get nothing, for what comes back must not find that later ones went before it. They have their turn
//! between one window and the next.

use super::Commands;
use crate::context::Context;
use crate::dispatch::Progress;
use crate::footprint::Lazy;
use crate::input::Effect;
use crate::marks::Marks;
use crate::relocate::{Cause, Relocations};
use packhorse_model::Sequence;

/// Most entries of one move that are offered at once.
const WINDOW: u64 = 256;

/// What a move changes about its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MoveKind {
    /// They keep their age, delivery count and overlay.
    Plain {
        /// They lose their time to live, because the target is a dead-letter queue.
        strip_ttl: bool,
    },
    /// They lose their delivery count and dead-letter record.
    Retry {
        /// Their new time of arrival, in milliseconds of broker time.
        at_ms: u64,
    },
}

/// A move in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mover {
    token: u64,
    /// Entries from here on came after it was asked for.
    below: Sequence,
    /// How many more are to be offered.
    left: u64,
    /// How many of these at once, before consumers have their turn.
    window: u64,
    /// Offered and not answered.
    under_way: u64,
    moved: u64,
    kind: MoveKind,
}

impl Commands {
    /// Begins to move up to `left` ready entries below `below`. The caller may offer others itself.
    #[cold]
    pub(crate) fn begin_move(&mut self, token: u64, below: Sequence, left: u64, kind: MoveKind) {
        self.moves.push_back(Mover {
            token,
            below,
            left,
            window: left.min(WINDOW),
            under_way: 0,
            moved: 0,
            kind,
        });
    }

    /// Goes on with moves as far as `work` goes.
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
                left,
                window,
                under_way,
                moved,
                kind,
            } = *mover;
            let oldest = cx
                .entries
                .oldest_ready()
                .filter(|(_, sequence, _)| left > 0 && *sequence < below);
            let Some((level, sequence, place)) = oldest else {
                if left > 0
                    && cx
                        .entries
                        .first_barrier()
                        .is_some_and(|(barrier, _)| barrier < below)
                {
                    return Progress::Blocked;
                }
                if under_way > 0 {
                    mover.left = 0;
                    return Progress::Blocked;
                }
                self.moves.pop_front();
                cx.out.push(Effect::Moved {
                    token,
                    count: moved,
                });
                continue;
            };
            if window == 0 {
                if under_way > 0 {
                    return Progress::Blocked;
                }
                mover.window = left.min(WINDOW);
                return Progress::Yielded;
            }
            if !marks.may_leave(
                cx.entries,
                cx.entries.slot(level, place),
                left.min(below - sequence),
                cx.turn,
            ) {
                return Progress::Blocked;
            }
            if *work == 0 {
                return Progress::OutOfBudget;
            }
            *work -= 1;
            mover.left = left - 1;
            mover.window = window - 1;
            mover.under_way = under_way + 1;
            relocations.divert(cx, level, place, Cause::Move { token, kind });
        }
        Progress::Done
    }

    /// Whether something was offered that may still come back.
    pub(crate) fn move_is_open(&self) -> bool {
        self.moves.iter().any(|mover| mover.under_way > 0)
    }

    fn mover(&mut self, token: u64) -> &mut Mover {
        self.moves
            .iter_mut()
            .find(|m| m.token == token)
            .expect("it is under way")
    }

    /// An entry that was offered is there now, or cannot be taken: then the move ends.
    pub(crate) fn move_answered(&mut self, token: u64, moved: bool) {
        let mover = self.mover(token);
        mover.under_way -= 1;
        mover.moved += u64::from(moved);
        if !moved {
            mover.left = 0;
        }
    }

    pub(crate) fn on_offered(&mut self, token: u64) {
        self.mover(token).under_way += 1;
    }
}
