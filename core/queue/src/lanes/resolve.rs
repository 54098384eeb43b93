//! Ends handovers: the peer has the entries, or they are taken back.
//!
//! A handover is named by lane, epoch and number, never by sequence number, because its entry may
//! have returned and left again. Numbers without a handover are ignored, so every call can be
//! repeated.

use super::{Lanes, sequences};
use crate::context::Context;
use crate::entries::Entries;
use crate::entry::{Event, State};
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::list::Place;
use crate::relocate::{Cause, Relocations};
use crate::retention::Actor;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use packhorse_model::{LaneId, Reason, Sequence};
use packhorse_store::{Handover, HandoverRun, LaneOp, Op, Run};

/// Why entries are taken back from a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaim<'a> {
    /// The peer does not have the messages, and will never accept these numbers. Handovers that
    /// were in doubt are forgotten too.
    Plain,
    /// The peer may have the messages, so they are flagged as redelivered. The handovers of
    /// persistent entries are kept as [`Handover::InDoubt`], so that
    /// [`LanesMut::left`](crate::LanesMut::left) can still remove the local copy.
    InDoubt,
    /// The peer refused them, for this reason. They are dead-lettered, or become ready if this is a
    /// dead-letter queue.
    Refused(&'a str),
    /// The queue's home is full, and dead-letters what it rejects.
    Overflow,
    /// The content cannot be read, so the entries become `Damaged`.
    Unreadable,
}

/// Who has stored the entries of a lane.
#[derive(Clone, Copy, Debug)]
pub enum Receiver<'a> {
    /// Another node, which owns them now.
    Node,
    /// Another node, for its consumers. The queue keeps the persistent entries until they are consumed.
    Borrower,
    /// A broker outside the cluster, so the entries have an outcome.
    Bridge(&'a Actor),
}

/// The result of [`LanesMut::left`](crate::LanesMut::left).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolved {
    /// Entries removed.
    pub count: u64,
    /// The length of their contents.
    pub bytes: u64,
    /// Entries that were reclaimed in doubt and are no longer ready, so that both copies may be
    /// delivered.
    pub duplicated: Vec<Sequence>,
}

impl Lanes {
    /// Removes the entries that the peer has stored under these handover numbers.
    pub(crate) fn left(
        &mut self,
        entries: &mut IndexedEntries,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        receiver: Receiver<'_>,
        turn: &mut Turn<'_>,
    ) -> Resolved {
        let mut resolved = Resolved::default();
        let mut lent = Vec::new();
        for run in self.release(lane, epoch, numbers, turn) {
            for sequence in sequences(&run) {
                if run.tag == Handover::InDoubt {
                    entries.end_delay(sequence, turn);
                }

                let (level, place) = match (run.tag, entries.find_live(sequence)) {
                    (Handover::Moving, found) => {
                        let (level, place, _) = found.expect("a moving entry is in its list");
                        (level, place)
                    }
                    // The reclaimed copy is still ready, so removing it avoids a duplicate.
                    (Handover::InDoubt, Some((level, place, State::Available))) => {
                        entries.transition_or_panic(level, place, Event::Leave, turn);
                        (level, place)
                    }
                    (Handover::InDoubt, _) => {
                        resolved.duplicated.push(sequence);
                        continue;
                    }
                };

                let packed = &entries.slot(level, place).packed;
                resolved.count += 1;
                resolved.bytes += packed.length();
                match receiver {
                    Receiver::Borrower if packed.persistent() => {
                        self.lent = (self.lent.0 + 1, self.lent.1 + packed.length());
                        Run::single(sequence, sequence, Handover::Moving).append_to(&mut lent);
                        continue;
                    }
                    Receiver::Bridge(bridge) if entries.base.has_retention() => {
                        entries.base.retain_forwarded(level, place, bridge, turn);
                    }
                    _ => {}
                }
                entries.transition_or_panic(level, place, Event::Left, turn);
            }
        }

        self.keep_lent(lane, lent, turn);
        resolved
    }

    /// Takes back the entries of all lanes, whether or not the peers have them. Lent ones are left to their
    /// borrowers.
    pub(crate) fn reclaim_all(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
    ) {
        for lane in self.loan_lanes() {
            self.release_lent(cx.entries, lane, 0..Sequence::MAX, cx.turn);
        }
        while let Some((lane, epoch, numbers)) = self.first_run() {
            self.reclaim(cx, relocations, lane, epoch, numbers, Reclaim::Plain);
        }
    }

    /// Takes the entries with these handover numbers back, and returns their sequence numbers.
    pub(crate) fn reclaim(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        how: Reclaim<'_>,
    ) -> Vec<Sequence> {
        let mut reclaimed = Vec::new();
        let mut in_doubt = Vec::new();
        for run in self.release(lane, epoch, numbers, cx.turn) {
            cx.turn.batch.require_flush();
            if run.tag == Handover::InDoubt {
                // These entries were taken back earlier, so only their handovers are left.
                in_doubt.push(run);
                continue;
            }

            for number in run.keys() {
                let sequence = run.value_of(number);
                let (level, place) = find_moving(&cx.entries.base, sequence);
                if cx.entries.slot(level, place).packed.persistent() {
                    Run::single(number, sequence, Handover::InDoubt).append_to(&mut in_doubt);
                }
                reclaim_entry(cx, relocations, level, place, sequence, how);
                reclaimed.push(sequence);
            }
        }

        // All handovers were released above. Restore those that the peer may still answer.
        if how == Reclaim::InDoubt && !in_doubt.is_empty() {
            for run in &in_doubt {
                self.add_handover(lane, epoch, run.clone());
            }
            cx.turn.batch.push(Op::lane(
                lane,
                LaneOp::Leave {
                    epoch,
                    // No new numbers are issued, so the floor does not rise.
                    floor: 0,
                    handovers: in_doubt,
                },
            ));
        }
        reclaimed
    }

    /// Removes handovers from memory and from the store, and returns them.
    pub(super) fn release(
        &mut self,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        turn: &mut Turn<'_>,
    ) -> Vec<HandoverRun> {
        let Some(runs) = self.handovers.get_mut(&(lane, epoch)) else {
            return Vec::new();
        };

        let released: Vec<_> = core::iter::from_fn(|| runs.take_first(numbers.clone())).collect();
        if runs.is_empty() {
            self.handovers.remove(&(lane, epoch));
        }

        if !released.is_empty() {
            turn.batch
                .push(Op::lane(lane, LaneOp::Release { epoch, numbers }));
        }
        released
    }
}

/// Takes back one moving entry, whose handover has been released.
fn reclaim_entry(
    cx: &mut Context<'_, '_>,
    relocations: &mut Lazy<Relocations>,
    level: u8,
    place: Place,
    sequence: Sequence,
    how: Reclaim<'_>,
) {
    if how == Reclaim::InDoubt {
        cx.entries.base.ensure_history(level, place);
        cx.transition(level, place, Event::ReclaimInDoubt);
        return;
    }

    cx.transition(level, place, Event::Reclaim);
    if matches!(
        how,
        Reclaim::Refused(_) | Reclaim::Overflow | Reclaim::Unreadable
    ) {
        // The entry must be ready before it can be dead-lettered or set aside.
        cx.entries.end_delay(sequence, cx.turn);
    }

    match how {
        Reclaim::Refused(detail) if !cx.entries.base.dead_letters() => {
            let cause = Cause::DeadLetter {
                reason: Reason::Refused,
                detail: detail.into(),
            };
            relocations.divert(cx, level, place, cause);
        }
        Reclaim::Overflow => {
            let cause = Cause::DeadLetter {
                reason: Reason::Overflow,
                detail: String::new(),
            };
            relocations.divert(cx, level, place, cause);
        }
        Reclaim::Unreadable => cx.entries.set_aside(level, place, cx.turn, cx.out),
        _ if cx.entries.id().is_transient() => {}
        // Until the release is durable, a crash would restore the entry as moving, without a
        // redelivered flag.
        _ => cx.entries.base.hold(level, sequence, cx.turn),
    }
}

pub(super) fn find_moving(entries: &Entries, sequence: Sequence) -> (u8, Place) {
    let (level, place, _) = entries
        .find_live(sequence)
        .expect("a moving entry is in its list");
    (level, place)
}
