//! Stores messages that arrive over a lane: at the tail, or at their original position if they
//! return to their origin.

use super::Lanes;
use crate::entry::{Event, State};
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Enqueue, Turn};
use crate::list::Place;
use crate::marks::Marks;
use crate::slot::{Flag, Packed, Slot};
use alloc::vec::Vec;
use packhorse_model::{BrokerId, EntryKey, LaneId, Origin, Sequence};
use packhorse_store::{Handover, LaneOp, Op, Run};

/// How far a message's time of arrival may drift on a round trip to other brokers, whose clocks run
/// at different speeds.
const CLOCK_TOLERANCE_MS: u64 = 100;

/// A message from a lane. The caller has checked that its number is the next one of the current
/// epoch.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The lane.
    pub lane: LaneId,
    /// An epoch that is open in the store.
    pub epoch: u64,
    /// The message's number. The epoch's floor rises above it.
    pub number: u64,
    /// The message. Its overlay is stored with it.
    pub message: Enqueue,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Attempts so far.
    pub attempts: u32,
    /// Where the message comes from. The queue keeps this as long as the entry, so the route should
    /// not be a slice of a large buffer.
    pub origin: Origin,
    /// This is the message's first queue, so it returns to the sequence number in `origin`.
    pub home: bool,
}

/// The result of [`LanesMut::arrive`](crate::LanesMut::arrive).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrived {
    /// The entry has this sequence number, and becomes ready when the turn's batch is durable.
    Stored(Sequence),
    /// The message returned to its origin, but it was reclaimed in doubt and is still here. Only
    /// the floor was raised, and the caller discards the content.
    Duplicate,
}

/// Where an arriving message belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Tail,
    Original(Sequence),
}

/// Takes messages from lanes into the queue.
pub(crate) struct Arrivals<'a, 't> {
    pub(crate) lanes: &'a mut Lazy<Lanes>,
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) marks: &'a mut Marks,
    pub(crate) turn: &'a mut Turn<'t>,
    /// From this sequence number on, a commit in progress may still add entries.
    pub(crate) first_drawn: Option<Sequence>,
}

impl Arrivals<'_, '_> {
    /// Stores a message, and raises its epoch's floor in the same batch.
    pub(crate) fn arrive(&mut self, arrival: Arrival) -> Arrived {
        let Arrival {
            lane,
            epoch,
            number,
            message,
            mut deliveries,
            attempts,
            origin,
            home: is_returning,
        } = arrival;

        let mut op = self.take_arrive_op(lane, epoch);
        let Op::Lane(lane_op) = &mut op else {
            unreachable!("the operation belongs to a lane")
        };
        let LaneOp::Arrive { floor, origins, .. } = &mut lane_op.1 else {
            unreachable!("the operation is an arrival")
        };
        *floor = number.saturating_add(1).max(*floor);

        let position = if is_returning {
            self.vacate_original_position(lane.peer, origin.sequence, &message, &mut deliveries)
        } else {
            Some(Position::Tail)
        };
        let mut arrived = Arrived::Duplicate;
        if let Some(position) = position {
            let persistent = message.head.persistent();
            let sequence = self.stage_arrival(position, message, deliveries, attempts);
            // Lent messages travel in the order of their returns.
            if deliveries > 0
                && Origin::lender(&origin.route).is_some()
                && let Some((level, place, _)) = self.entries.find_live(sequence)
            {
                self.entries.base.record_return(level, place);
            }

            let run = Run::single(sequence, origin.sequence, origin.route);
            if persistent {
                run.clone().append_to(origins);
            }
            self.entries.base.recover_origins(run);
            arrived = Arrived::Stored(sequence);
        }

        self.turn.batch.push(op);
        arrived
    }

    /// Takes an epoch's `Arrive` operation off the end of the batch, or creates one. Consecutive
    /// arrivals share the operation, which must follow all of their messages.
    fn take_arrive_op(&mut self, lane: LaneId, epoch: u64) -> Op {
        let is_same_epoch =
            |op: &LaneOp| matches!(op, LaneOp::Arrive { epoch: other, .. } if *other == epoch);
        let earlier = self
            .turn
            .batch
            .pop_if(|op| matches!(op, Op::Lane(op) if op.0 == lane && is_same_epoch(&op.1)));

        earlier.unwrap_or_else(|| {
            Op::lane(
                lane,
                LaneOp::Arrive {
                    epoch,
                    floor: 0,
                    origins: Vec::new(),
                },
            )
        })
    }

    /// Returns whether a message that returns to its origin can have had the position `sequence`,
    /// which the peer has named. `occupant` is the entry that is there now.
    fn is_plausible_position(
        &self,
        sequence: Sequence,
        occupant: Option<(u8, Place, State)>,
        message: &Enqueue,
    ) -> bool {
        if let Some((level, place, _)) = occupant {
            let packed = &self.entries.slot(level, place).packed;
            // After a restore from a backup, a newer message may have the same sequence number.
            let is_newer =
                message.head.arrived_ms.saturating_add(CLOCK_TOLERANCE_MS) < packed.arrived_ms;
            let is_other_message = is_newer
                || level != message.head.level()
                || packed.length() != message.content.length()
                || packed.persistent() != message.head.persistent();
            if is_other_message {
                return false;
            }
        }

        let was_assigned = sequence < self.entries.base.next_sequence();
        let may_belong_to_commit = self.first_drawn.is_some_and(|first| first <= sequence);
        !self.entries.is_paged(sequence) && was_assigned && !may_belong_to_commit
    }

    /// Frees the original position of a returning message, and returns where to store the
    /// message. Returns `None` for a duplicate of an entry that was reclaimed in doubt.
    fn vacate_original_position(
        &mut self,
        peer: BrokerId,
        sequence: Sequence,
        message: &Enqueue,
        deliveries: &mut u32,
    ) -> Option<Position> {
        let occupant = self.entries.find_live(sequence);
        if !self.is_plausible_position(sequence, occupant, message) {
            return Some(Position::Tail);
        }

        // End all handovers of this entry. Otherwise a late answer to one of them would remove the
        // message that has just come back, which may be the only copy.
        let mut was_in_doubt = false;
        while let Some((lane, epoch, number)) = self.lanes.handover_of(sequence) {
            let released = self
                .lanes
                .release(lane, epoch, number..number + 1, self.turn);
            was_in_doubt |= released.iter().any(|run| run.tag == Handover::InDoubt);
        }
        // The copy that was reclaimed may have been delivered.
        *deliveries = deliveries.saturating_add(u32::from(was_in_doubt));

        match occupant {
            // The message could only come back if the peer had stored it, so the old entry has
            // left.
            Some((level, place, State::Moving)) => {
                self.entries
                    .transition_or_panic(level, place, Event::Left, self.turn)
            }
            Some((.., state)) if was_in_doubt && state != State::Damaged => return None,
            Some(_) => return Some(Position::Tail),
            None if message.head.persistent() && self.entries.base.has_retention() => self
                .entries
                .base
                .withdraw_outcome(sequence, message.content.length(), peer, self.turn),
            None => {}
        }
        Some(Position::Original(sequence))
    }

    /// Adds an entry that waits for the turn's batch. One that is not persistent waits too: if it
    /// were delivered before the floor is durable, a crash would make the source send it again.
    fn stage_arrival(
        &mut self,
        position: Position,
        message: Enqueue,
        deliveries: u32,
        attempts: u32,
    ) -> Sequence {
        let Enqueue {
            head,
            content,
            stored,
            mut overlay,
        } = message;
        assert!(
            !head.persistent() || stored.is_some(),
            "a persistent message is in the batch"
        );

        let sequence = match position {
            Position::Tail => self.entries.base.draw(1, self.turn).0,
            Position::Original(sequence) => sequence,
        };
        let level = head.level();
        let entry = EntryKey {
            queue: self.entries.id(),
            sequence,
        };
        let mut slot = Slot {
            sequence,
            packed: Packed::new(head, content, State::Staged),
        };
        slot.packed.set(Flag::Stored, stored.is_some());

        // Write the records of the message and of its history.
        match stored {
            Some(content) if head.persistent() && position != Position::Tail => {
                self.turn.batch.push(Op::Reinsert {
                    entry,
                    head,
                    content,
                });
                self.marks
                    .on_reinserted(self.entries.id(), sequence, self.turn);
            }
            Some(content) => self.entries.base.store(sequence, head, content, self.turn),
            None => {}
        }

        // Recovery would dead-letter an entry whose record says `leaving`.
        if let Some(overlay) = &mut overlay
            && let Some(letter) = &mut overlay.dead_letter
        {
            letter.leaving = false;
        }
        if head.persistent() && (deliveries > 0 || attempts > 0 || overlay.is_some()) {
            self.turn.batch.push(Op::Redeliver {
                entry,
                deliveries,
                attempts,
                overlay: overlay.clone(),
            });
        }

        self.entries
            .base
            .init_history(&mut slot, deliveries, attempts, overlay);
        let counts = self.entries.counts_mut();
        counts.bodies.note_entry(sequence, content.length());
        counts.on_added(State::Staged, content.length());
        if let Some(matcher) = self.entries.matching_mut().matcher_mut() {
            matcher.on_arrival(level, sequence, head.flags);
        }

        self.insert_staged(position, slot);
        if head.persistent() {
            self.marks.on_stored(self.entries, sequence, self.turn);
        }
        sequence
    }

    /// Puts a staged entry in its list, where it waits until the turn's batch is durable.
    #[inline]
    fn insert_staged(&mut self, position: Position, slot: Slot) {
        let level = slot.packed.level();
        let sequence = slot.sequence;
        match position {
            Position::Tail => self.entries.base.ensure_list(level).push(slot),
            Position::Original(_) => self.entries.base.ensure_list(level).reinsert(slot),
        };

        if self.entries.id().is_transient() {
            // There is no record to wait for.
            self.entries
                .end_reservation(level, sequence, Event::Durable, self.turn);
        } else if position == Position::Tail {
            self.entries.base.stage(level, sequence, self.turn);
        } else {
            // The list of staged entries is in sequence order, so an older position needs a hold.
            self.entries.base.hold(level, sequence, self.turn);
        }
    }
}
