//! Hands ready entries to a lane.

use super::Lanes;
use super::cursor::{Backlog, LaneCursor, SKIP_BUDGET};
use crate::context::Context;
use crate::entry::Event;
use crate::footprint::Lazy;
use crate::indexed::{IndexedEntries, LOAD_BYTES};
use crate::input::Effect;
use crate::list::Place;
use crate::matching::{Contents, Merge};
use crate::slot::Slot;
use crate::timers::Timer;
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{Content, Head, HeadFlags, LaneId, Origin, Overlay, Sequence};
use packhorse_store::{Handover, LaneOp, Load, Op, Run};

/// Bodies per load of delayed entries, whose due times may be in any order.
const DELAYED_LOAD_COUNT: u32 = 32;

/// A lane's request for entries.
#[derive(Clone, Copy, Debug)]
pub struct Departure {
    /// The lane.
    pub lane: LaneId,
    /// An epoch that is open in the store.
    pub epoch: u64,
    /// The number for the first entry. The others follow without gaps.
    pub first_number: u64,
    /// Maximum entries.
    pub max_count: u64,
    /// No further entry is taken once the contents reach this length, so the last one may exceed
    /// it.
    pub max_bytes: u64,
}

/// An entry that has become `Moving`. It may be sent when the turn's batch is durable.
#[derive(Clone, Debug, PartialEq)]
pub struct Departed {
    /// The entry's number in the epoch.
    pub number: u64,
    /// The entry's sequence number in this queue.
    pub sequence: Sequence,
    /// The entry's head.
    pub head: Head,
    /// The entry's content. A body is resident in this turn.
    pub content: Content,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Attempts so far.
    pub attempts: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<Box<Overlay>>,
    /// The entry's origin, if it arrived over a lane.
    pub origin: Option<Origin>,
}

/// Takes entries out of the queue for a lane.
pub struct Departures<'a, 't> {
    pub(crate) lanes: &'a mut Lazy<Lanes>,
    pub(crate) cx: Context<'a, 't>,
    /// No entry may leave before the next dispatch.
    pub(crate) is_blocked: bool,
}

impl Departures<'_, '_> {
    /// Hands `eligible` entries to a lane, in queue order. They become `Moving`, are appended to
    /// `departed`, and are recorded by a [`packhorse_store::LaneOp::Leave`].
    ///
    /// Returns whether more are left. If that is [`Backlog::Ready`] although the limits of
    /// `departure` were not reached, the next entry waits for its body or for unfinished work. Then
    /// call again after the next dispatch.
    pub fn leave(
        &mut self,
        departure: Departure,
        cursor: &mut LaneCursor,
        mut eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        departed: &mut Vec<Departed>,
    ) -> Backlog {
        let mut budget = SKIP_BUDGET;
        self.leave_each(departure, departed, |entries, previous, _| {
            if let Some((level, sequence)) = previous {
                cursor.advance(level, sequence);
            }
            cursor.next_eligible(entries, &mut budget, &mut eligible)
        })
    }

    /// As [`Departures::leave`](crate::Departures::leave), within the
    /// [demand](crate::IndexedEntries::set_peer_demand) of the lane's peer. Returns the entries.
    pub fn leave_matching(
        &mut self,
        departure: Departure,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        contents: &mut dyn Contents,
    ) -> Vec<Departed> {
        let mut departed = Vec::new();
        let peer = departure.lane.peer;
        if !self.cx.entries.matching().restricts(peer) {
            self.leave(departure, cursor, eligible, &mut departed);
            return departed;
        }

        let cx = &mut self.cx;
        let merge = Merge::begin(cx.entries, peer, cursor, eligible, contents, cx.turn);
        if let Some(mut merge) = merge {
            self.leave_each(departure, &mut departed, |entries, _, out| {
                merge.next(entries, out)
            });
        }
        departed
    }

    /// Hands over the entries that `next` finds, up to the limits of `departure`. `next` gets the
    /// level and sequence number of the entry that has just left, so that it can move past it.
    fn leave_each(
        &mut self,
        departure: Departure,
        departed: &mut Vec<Departed>,
        mut next: impl FnMut(
            &mut IndexedEntries,
            Option<(u8, Sequence)>,
            &mut Vec<Effect>,
        ) -> Result<(u8, Place), Backlog>,
    ) -> Backlog {
        let Departure {
            lane,
            epoch,
            first_number,
            max_count,
            max_bytes,
        } = departure;
        let mut number = first_number;
        let mut bytes = 0;
        let mut previous = None;
        let mut persistent = Vec::new();
        let mut volatile = Vec::new();

        let backlog = loop {
            let (level, place) = match next(self.cx.entries, previous, self.cx.out) {
                Ok(found) => found,
                Err(backlog) => break backlog,
            };
            if self.is_blocked || number - first_number >= max_count || bytes >= max_bytes {
                break Backlog::Ready;
            }

            let slot = *self.cx.entries.slot(level, place);
            if !slot.packed.resident(self.cx.turn.oldest_resident) {
                self.cx.entries.load(level, slot.sequence, self.cx.out);
                break Backlog::Ready;
            }

            self.cx.transition(level, place, Event::Leave);
            previous = Some((level, slot.sequence));
            self.cx.entries.load_ahead(
                level,
                slot.sequence,
                self.cx.turn.oldest_resident,
                self.cx.out,
            );

            departed.push(self.departed(number, &slot));
            let runs = if slot.packed.persistent() {
                &mut persistent
            } else {
                &mut volatile
            };
            Run::single(number, slot.sequence, Handover::Moving).append_to(runs);
            number += 1;
            bytes += slot.packed.length();
        };

        // Only persistent entries survive a restart, so only their handovers are stored.
        if number > first_number {
            for run in persistent.iter().cloned().chain(volatile) {
                self.lanes.add_handover(lane, epoch, run);
            }
            self.cx.turn.batch.push(Op::lane(
                lane,
                LaneOp::Leave {
                    epoch,
                    floor: number,
                    handovers: persistent,
                },
            ));
        }
        backlog
    }

    /// Takes entries that wait for a delay or a back-off, the earliest first. Their heads keep the
    /// due time.
    pub fn leave_delayed(
        &mut self,
        departure: Departure,
        mut eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> Vec<Departed> {
        let mut departed = Vec::new();
        let mut bytes = 0;
        let mut cursor = Timer::default();

        while !self.is_blocked
            && (departed.len() as u64) < departure.max_count
            && bytes < departure.max_bytes
        {
            let timers = self.cx.entries.timers();
            let Some((sequence, level)) = timers.delayed_below(Sequence::MAX, &mut cursor) else {
                // No delayed entry is left in memory, but a page may have more.
                self.cx.entries.want_page_below(Sequence::MAX);
                break;
            };

            let place = self
                .cx
                .entries
                .find(level, sequence)
                .expect("a scheduled entry is in its list");
            let packed = self.cx.entries.slot(level, place).packed;
            let due_ms = cursor.at_ms;
            cursor.sequence += 1;

            let origin = self.cx.entries.base.origin_of(sequence);
            if !eligible(sequence, packed.length(), origin.as_ref()) {
                continue;
            }
            if !packed.resident(self.cx.turn.oldest_resident) {
                self.load_delayed(level, sequence);
                break;
            }

            let number = departure.first_number + departed.len() as u64;
            let single = Departure {
                first_number: number,
                max_count: 1,
                ..departure
            };
            self.leave_before_due(single, level, place, due_ms, &mut departed);
            bytes += packed.length();
        }
        departed
    }

    /// Hands over one resident, scheduled entry, and puts its due time in the head that is sent.
    fn leave_before_due(
        &mut self,
        departure: Departure,
        level: u8,
        place: Place,
        due_ms: u64,
        departed: &mut Vec<Departed>,
    ) {
        // Only a ready entry can leave, so its delay must end first.
        self.cx.transition(level, place, Event::Due);
        self.leave_each(departure, departed, |_, _, _| Ok((level, place)));
        keep_delay(self.cx.entries, level, place);

        // A delayed head is due one millisecond after its time of arrival.
        let head = &mut departed.last_mut().expect("a resident entry leaves").head;
        head.delay_by(due_ms.saturating_sub(head.arrived_ms + 1));
        head.flags = head.flags.with(HeadFlags::DELAYED);
    }

    /// Requests the bodies from the delayed entry `from` on, unless the level has a load in flight.
    fn load_delayed(&mut self, level: u8, from: Sequence) {
        if !self.cx.entries.base.is_loading(level) {
            let load = Load {
                queue: self.cx.entries.id(),
                level,
                from,
                count: DELAYED_LOAD_COUNT,
                bytes: LOAD_BYTES,
            };
            self.cx.entries.base.begin_load(load);
            self.cx.out.push(Effect::Load(load));
        }
    }

    fn departed(&self, number: u64, slot: &Slot) -> Departed {
        let history = self.cx.entries.base.history_of(slot);
        Departed {
            number,
            sequence: slot.sequence,
            head: slot.packed.head(),
            content: slot.packed.content(),
            deliveries: history.map_or(0, |history| history.deliveries),
            attempts: history.map_or(0, |history| history.attempts),
            overlay: history.and_then(|history| history.overlay.clone()),
            origin: self.cx.entries.base.origin_of(slot.sequence),
        }
    }
}

/// Makes a moving entry wait for its due time again if it is reclaimed.
pub(super) fn keep_delay(entries: &mut IndexedEntries, level: u8, place: Place) {
    entries.slot_mut(level, place).packed.set_delayed(true);
}
