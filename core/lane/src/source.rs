//! The sending end of a lane.

use crate::Action::{Send, Write};
use crate::SourceAction;
use crate::wire::{Conflict, Request, Response};
use alloc::vec::Vec;
use core::ops::Range;
use packhorse_model::{Planted, planted};

/// A durable change at the source. Messages are named by epoch and number, never by their position
/// in the queue: a message may have returned to its origin before its confirm arrives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SourceRecord {
    /// This epoch has begun, and must never be proposed again.
    Epoch(u64),
    /// The target has the messages with this epoch and these numbers, so they are deleted.
    Left(u64, Range<u64>),
    /// The target will never store the messages with this epoch and these numbers, so they are
    /// available again.
    Reclaim(u64, Range<u64>),
}

/// The state of a [`Source`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The target needs to remember nothing.
    #[default]
    Closed,
    /// Not attached, and the target may still have an open epoch.
    Detached,
    /// Waiting for the answer to a new epoch.
    Proposed,
    /// Messages may leave.
    Active,
    /// The two logs contradict each other, and an operator must decide.
    Conflict(Conflict),
}

/// The sending end of a lane. An epoch issues numbers only after the one before is reconciled, so
/// all moving messages belong to one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Source {
    phase: Phase,
    epoch: u64,
    /// The latest epoch that issued numbers, or 0.
    used: u64,
    /// The numbers of epoch `used` that are neither confirmed nor reclaimed. The end is the count
    /// of all its numbers.
    moving: Range<u64>,
}

impl Source {
    /// Restores a source from its log. `epoch` is its highest epoch, `used` is the latest that sent
    /// messages, and `moving` has the numbers of those that are unresolved.
    pub fn recover(epoch: u64, used: u64, moving: Range<u64>) -> Source {
        Source {
            phase: Phase::Detached,
            epoch,
            used,
            moving,
        }
    }

    /// Returns the state.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the latest epoch that issued numbers, or 0.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Returns the numbers that are neither confirmed nor reclaimed.
    pub fn moving(&self) -> Range<u64> {
        self.moving.clone()
    }

    /// Returns the number of the next message in the current epoch.
    pub fn next_number(&self) -> u64 {
        if self.used == self.epoch {
            self.moving.end
        } else {
            0
        }
    }

    /// Begins a new epoch. Its answer resolves all moving messages.
    pub fn attach(&mut self, out: &mut Vec<SourceAction>) {
        self.epoch += 1;
        self.phase = Phase::Proposed;

        out.push(Write(SourceRecord::Epoch(self.epoch)));
        out.push(Send(Request::Propose {
            epoch: self.epoch,
            used: self.used,
            issued: self.moving.end,
        }));
    }

    /// Notes that the connection is lost.
    pub fn detach(&mut self) {
        if matches!(self.phase, Phase::Proposed | Phase::Active) {
            self.phase = Phase::Detached;
        }
    }

    /// Issues the next `count` numbers. The host records which messages have them, and then sends
    /// those.
    pub fn leave(&mut self, count: u64) -> Range<u64> {
        assert!(
            self.phase == Phase::Active && count > 0,
            "messages leave on an active lane"
        );

        // Each epoch numbers its messages from 0.
        if self.used != self.epoch {
            self.used = self.epoch;
            self.moving = 0..0;
        }

        let first = self.moving.end;
        self.moving.end += count;
        first..self.moving.end
    }

    /// Takes back numbers of the current epoch that were refused or never sent, and lets the target
    /// skip them.
    pub fn withdraw(&self, numbers: Range<u64>, out: &mut Vec<SourceAction>) {
        out.push(Write(SourceRecord::Reclaim(self.epoch, numbers.clone())));
        out.push(Send(Request::Void {
            epoch: self.epoch,
            from: numbers.start,
            to: numbers.end,
        }));
    }

    /// Takes a step towards [`Phase::Closed`]. If messages are moving, call it again after the
    /// answer.
    pub fn close(&mut self, out: &mut Vec<SourceAction>) {
        match self.phase {
            Phase::Closed | Phase::Conflict(_) => {}
            _ if self.moving.is_empty() => {
                self.phase = Phase::Closed;
                out.push(Send(Request::Close { epoch: self.epoch }));
            }
            // The answer to a new epoch resolves the moving messages.
            Phase::Proposed => {}
            Phase::Detached | Phase::Active => self.attach(out),
        }
    }

    /// Handles a frame from the target. A frame of another epoch is ignored.
    pub fn handle(&mut self, response: Response, out: &mut Vec<SourceAction>) {
        if response.epoch() != self.epoch {
            return;
        }

        let is_sending = self.phase == Phase::Active && self.used == self.epoch;
        match response {
            Response::Answer { floor, .. } if self.phase == Phase::Proposed => {
                self.reconcile(floor, out)
            }
            Response::Conflict { conflict, .. } if self.phase == Phase::Proposed => {
                self.phase = Phase::Conflict(conflict)
            }
            Response::Confirm { floor, .. } if is_sending => self.delete_below(floor, out),
            // The target drops everything behind a refused message too, which keeps the order.
            Response::Refuse { number, .. } if is_sending && self.moving.contains(&number) => {
                self.delete_below(number, out);
                let refused = self.take_all();
                self.withdraw(refused, out);
            }
            _ => {}
        }
    }

    /// Resolves all moving messages with the target's final `floor` of their epoch, and activates
    /// the lane.
    fn reconcile(&mut self, floor: u64, out: &mut Vec<SourceAction>) {
        if !self.moving.is_empty() && !planted(Planted::ForwardTwice) {
            self.delete_below(floor, out);
        }

        // The new epoch has fenced the old one, so the target will never store the rest.
        if !self.moving.is_empty() {
            let not_stored = self.take_all();
            out.push(Write(SourceRecord::Reclaim(self.used, not_stored)));
        }

        self.phase = Phase::Active;
        out.push(Send(Request::Close {
            epoch: self.epoch - 1,
        }));
    }

    /// Deletes the moving messages below `floor`, which the target has stored.
    fn delete_below(&mut self, floor: u64, out: &mut Vec<SourceAction>) {
        let stored = self.take_below(floor);
        if !stored.is_empty() {
            out.push(Write(SourceRecord::Left(self.used, stored)));
        }
    }

    /// Removes all numbers from the moving ones, and returns them.
    fn take_all(&mut self) -> Range<u64> {
        self.take_below(u64::MAX)
    }

    /// Removes the numbers below `number` from the moving ones, and returns them.
    fn take_below(&mut self, number: u64) -> Range<u64> {
        let start = self.moving.start;
        let end = number.clamp(start, self.moving.end);
        self.moving.start = end;
        start..end
    }
}
