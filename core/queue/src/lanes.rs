//! A queue's part in lanes: entries that leave for other brokers, and entries that arrive from
//! them.
//!
//! The lane protocol is the caller's job: it opens and closes epochs, numbers the handovers and
//! detects repeated transfers.
//!
//! - A *handover* is the move of one entry. It has a number within an *epoch*, which is one attach
//!   of the lane, and lasts until the peer has answered.
//! - An epoch's *floor* is the lowest number that the receiver still accepts.
//! - An entry is *reclaimed* when it is taken back from a lane. That happens *in doubt* if the peer
//!   may have the message too.

mod arrive;
mod cursor;
mod leave;
mod lent;
mod resolve;
mod view;

pub(crate) use arrive::Arrivals;
pub use arrive::{Arrival, Arrived};
pub(crate) use cursor::Returns;
pub use cursor::{Backlog, LaneCursor};
pub use leave::{Departed, Departure, Departures};
pub use resolve::{Receiver, Reclaim, Resolved};
pub use view::LanesMut;

use crate::entry::{Event, State};
use crate::footprint::Empty;
use crate::history::NONE;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::slot::Slot;
use core::ops::Range;
use packhorse_model::{LaneId, Sequence, SortedMap};
use packhorse_store::{Handover, HandoverRun, OriginRun, RecoveredLane, Runs, is_loan_lane};

/// The handovers of a queue that no peer has answered yet.
#[derive(Debug, Default)]
pub struct Lanes {
    /// Unanswered handovers by lane and epoch. No value is empty.
    handovers: SortedMap<(LaneId, u64), Runs<Handover>>,
    /// How many of those entries are [lent](lent), and the length of their contents.
    lent: (u64, u64),
}

impl Empty for Lanes {
    const EMPTY: &'static Lanes = &Lanes {
        handovers: SortedMap::new(),
        lent: (0, 0),
    };
}

impl Lanes {
    pub(crate) fn is_empty(&self) -> bool {
        self.handovers.is_empty()
    }

    fn add_handover(&mut self, lane: LaneId, epoch: u64, run: HandoverRun) {
        self.handovers.entry((lane, epoch)).or_default().insert(run);
    }

    /// Returns the lane, epoch and numbers of any run of unanswered handovers.
    fn first_run(&self) -> Option<(LaneId, u64, Range<u64>)> {
        let (&(lane, epoch), runs) = self.handovers.first_key_value()?;
        Some((lane, epoch, runs.iter_from(0).next()?.keys()))
    }

    /// Returns the lane, epoch and number of an entry's unanswered handover.
    pub(crate) fn handover_of(&self, sequence: Sequence) -> Option<(LaneId, u64, u64)> {
        self.handovers.iter().find_map(|(&(lane, epoch), runs)| {
            runs.iter_from(0)
                .find_map(|run| run.key_of(sequence))
                .map(|number| (lane, epoch, number))
        })
    }

    /// Returns whether a waiting entry was reclaimed in doubt, so that the peer's answer may still
    /// remove it. Such an entry always has a history, which is cheaper to test.
    #[inline]
    pub(crate) fn awaits_answer_for(&self, slot: &Slot) -> bool {
        slot.packed.history != NONE && self.handover_of(slot.sequence).is_some()
    }

    /// The unanswered handovers of a lane with their epochs, ascending.
    pub fn handovers(&self, lane: LaneId) -> impl Iterator<Item = (u64, &HandoverRun)> {
        let epochs = self.handovers.range((lane, 0)..=(lane, u64::MAX));
        epochs.flat_map(|((_, epoch), runs)| runs.iter_from(0).map(|run| (*epoch, run)))
    }

    /// Returns the lane over which an entry is moving. Without a `sequence`, returns any lane that
    /// has a moving entry.
    pub fn lane_of(&self, sequence: Option<Sequence>) -> Option<LaneId> {
        let is_match = |run: &HandoverRun| {
            run.tag == Handover::Moving && sequence.is_none_or(|at| run.key_of(at).is_some())
        };
        self.handovers
            .iter()
            .find(|((lane, _), runs)| !is_loan_lane(*lane) && runs.iter_from(0).any(is_match))
            .map(|((lane, _), _)| *lane)
    }

    /// Returns the handovers of all moving entries that are not lent, with their lanes and epochs.
    pub fn moving_runs(&self) -> impl Iterator<Item = (LaneId, u64, &HandoverRun)> {
        self.handovers.iter().flat_map(|(&(lane, epoch), runs)| {
            let moving = runs
                .iter_from(0)
                .filter(move |run| run.tag == Handover::Moving && !is_loan_lane(lane));
            moving.map(move |run| (lane, epoch, run))
        })
    }

    /// The number of entries that are moving over a lane.
    pub fn moving_on(&self, lane: LaneId) -> u64 {
        self.handovers(lane)
            .filter(|(_, run)| run.tag == Handover::Moving)
            .map(|(_, run)| run.count)
            .sum()
    }

    /// Restores a lane's handovers, and makes their entries `Moving` again.
    pub(crate) fn recover_lane(
        &mut self,
        entries: &mut IndexedEntries,
        lane: &RecoveredLane,
        turn: &mut Turn<'_>,
    ) {
        for open in &lane.open {
            for run in &open.handovers {
                self.add_handover(lane.id, open.epoch, run.clone());
                // The peer's answer must find these entries in memory.
                if let Some(pager) = entries.pager_mut() {
                    for sequence in sequences(run) {
                        pager.need(sequence);
                    }
                }
                if run.tag == Handover::Moving {
                    for sequence in sequences(run) {
                        let length = recover_moving(entries, sequence, turn);
                        if is_loan_lane(lane.id) {
                            self.lent = (self.lent.0 + 1, self.lent.1 + length);
                        }
                    }
                }
            }
        }
    }

    pub(crate) fn audit(&self, entries: &IndexedEntries) -> Result<(), &'static str> {
        let is_moving = |sequence| matches!(entries.find_live(sequence), Some((.., State::Moving)));
        let runs = self.handovers.values().flat_map(|runs| runs.iter_from(0));
        let mut moving = 0;
        for run in runs.filter(|run| run.tag == Handover::Moving) {
            moving += run.count;
            if !sequences(run).all(is_moving) {
                return Err("a handover names an entry that is not moving");
            }
        }

        if moving != entries.counts().of(State::Moving) {
            return Err("moving entries and handovers differ in number");
        }

        let exists = |sequence| entries.find_live(sequence).is_some() || entries.is_paged(sequence);
        let origins = entries.base.origins().iter_from(0);
        if !origins.flat_map(OriginRun::keys).all(exists) {
            return Err("an origin has no entry");
        }
        Ok(())
    }
}

/// Returns the sequence numbers of the entries in a run of handovers.
fn sequences(run: &HandoverRun) -> impl Iterator<Item = Sequence> {
    run.keys().map(|number| run.value_of(number))
}

/// Puts a recovered entry back into the state `Moving`, and returns the length of its content.
fn recover_moving(entries: &mut IndexedEntries, sequence: Sequence, turn: &mut Turn<'_>) -> u64 {
    let was_delayed = matches!(entries.find_live(sequence), Some((.., State::Scheduled)));
    entries.end_delay(sequence, turn);

    let (level, place, _) = entries
        .find_live(sequence)
        .expect("a moving entry is recovered");
    entries.transition_or_panic(level, place, Event::Leave, turn);
    if was_delayed {
        leave::keep_delay(entries, level, place);
    }
    entries.slot(level, place).packed.length()
}
