//! The receiving end of a lane.

use crate::Action::{Send, Write};
use crate::TargetAction;
use crate::wire::{Conflict, MessageRefusal, Request, Response};
use alloc::vec::Vec;

/// A durable change at the target, other than the arrival of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TargetRecord {
    /// This epoch is open, and all earlier ones take no more messages.
    Fence(u64),
    /// The floors of this epoch and of all earlier ones are forgotten.
    Close(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Intake {
    #[default]
    Detached,
    Open,
    /// The message at the floor was refused, and the source has not voided it yet.
    Refused,
}

/// The receiving end of a lane. It must outlive its queue, as a *tomb*, for as long as [`Target::is_open`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    intake: Intake,
    epoch: u64,
    /// The floor of each open epoch, in ascending order. Every number below a floor is stored or void.
    floors: Vec<(u64, u64)>,
    /// The floor that the source was last told.
    confirmed: u64,
}

impl Target {
    /// Restores a target from its log: its highest epoch, and the floors of the open ones in ascending order.
    pub fn recover(epoch: u64, floors: Vec<(u64, u64)>) -> Target {
        Target {
            epoch,
            floors,
            ..Target::default()
        }
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the next number of the current epoch.
    pub fn floor(&self) -> u64 {
        self.floor_of(self.epoch)
    }

    /// Returns whether the source may still ask which messages were stored.
    pub fn is_open(&self) -> bool {
        !self.floors.is_empty()
    }

    /// Returns whether this is the one message that may be stored or refused now. Any other must be dropped.
    pub fn expects(&self, epoch: u64, number: u64) -> bool {
        self.intake == Intake::Open && self.floors.last() == Some(&(epoch, number))
    }

    /// Notes that the host has written the expected message, in one record with its epoch and number.
    pub fn arrive(&mut self) {
        self.raise_floor(self.floor().saturating_add(1));
    }

    /// Refuses the expected message, and with it all that the source has sent behind it.
    pub fn refuse(&mut self, reason: MessageRefusal, out: &mut Vec<TargetAction>) {
        self.intake = Intake::Refused;
        out.push(Send(Response::Refuse {
            epoch: self.epoch,
            number: self.floor(),
            reason,
        }));
    }

    /// Confirms all arrivals since the last call.
    pub fn confirm(&mut self, out: &mut Vec<TargetAction>) {
        if self.intake != Intake::Detached && self.confirmed < self.floor() {
            self.confirmed = self.floor();
            out.push(Send(Response::Confirm {
                epoch: self.epoch,
                floor: self.confirmed,
            }));
        }
    }

    /// Handles a frame from the source.
    pub fn handle(&mut self, request: Request, out: &mut Vec<TargetAction>) {
        match request {
            Request::Propose {
                epoch,
                used,
                issued,
            } => match self.check(epoch, used, issued) {
                Ok(()) => self.fence(epoch, used, out),
                Err(conflict) => out.push(Send(Response::Conflict { epoch, conflict })),
            },
            // No record is needed: the source has reclaimed these numbers durably, so an answer may count them or not.
            Request::Void { epoch, from, to } => {
                if self.intake != Intake::Detached
                    && epoch == self.epoch
                    && (from..to).contains(&self.floor())
                {
                    self.intake = Intake::Open;
                    self.raise_floor(to);
                }
            }
            Request::Close { epoch } => self.close(epoch.min(self.epoch), out),
        }
    }

    fn check(&self, epoch: u64, used: u64, issued: u64) -> Result<(), Conflict> {
        let never_issued =
            |&(open, floor): &(u64, u64)| floor > 0 && (open, floor) > (used, issued);
        if epoch <= self.epoch || self.floors.iter().any(never_issued) {
            Err(Conflict::SourceOlder)
        } else if self.epoch < used {
            Err(Conflict::TargetOlder)
        } else {
            Ok(())
        }
    }

    fn fence(&mut self, epoch: u64, used: u64, out: &mut Vec<TargetAction>) {
        // Only `used` can be in doubt, so the list stays short even if no `Close` ever arrives.
        self.close(used.saturating_sub(1), out);
        self.floors.retain(|&(open, _)| open == used);
        self.floors.push((epoch, 0));
        (self.epoch, self.intake, self.confirmed) = (epoch, Intake::Open, 0);
        out.push(Write(TargetRecord::Fence(epoch)));
        out.push(Send(Response::Answer {
            epoch,
            floor: self.floor_of(used),
        }));
    }

    fn close(&mut self, epoch: u64, out: &mut Vec<TargetAction>) {
        if self.floors.first().is_some_and(|&(open, _)| open <= epoch) {
            self.floors.retain(|&(open, _)| open > epoch);
            out.push(Write(TargetRecord::Close(epoch)));
        }
        if !self.is_open() {
            self.intake = Intake::Detached;
        }
    }

    fn floor_of(&self, epoch: u64) -> u64 {
        self.floors
            .iter()
            .find(|(open, _)| *open == epoch)
            .map_or(0, |(_, floor)| *floor)
    }

    fn raise_floor(&mut self, to: u64) {
        self.floors
            .last_mut()
            .expect("an attached target has an open epoch")
            .1 = to;
    }
}
