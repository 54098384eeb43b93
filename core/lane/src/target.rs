//! The receiving end of a lane.

use crate::Action::{Send, Write};
use crate::TargetAction;
use crate::wire::{Conflict, MessageRefusal, Request, Response};
use alloc::vec::Vec;
use core::ops::Range;

/// A durable change at the target, other than the arrival of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TargetRecord {
    /// This epoch is open, and all earlier ones take no more messages.
    Fence(u64),
    /// The floors of this epoch and of all earlier ones are forgotten.
    Close(u64),
}

/// An epoch that the source may still ask about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OpenEpoch {
    epoch: u64,
    /// Every number below the floor is stored or void.
    floor: u64,
}

/// Whether a target takes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Intake {
    /// No source has attached since the target was restored, or the source has closed the lane.
    #[default]
    Detached,
    /// The message at the floor may be stored.
    Open,
    /// The message at the floor was refused, and the source has not voided it yet.
    Refused,
}

/// The receiving end of a lane. While it [is open](Target::is_open), it must be kept even if its
/// queue is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    intake: Intake,
    epoch: u64,
    /// In ascending order.
    open_epochs: Vec<OpenEpoch>,
    /// The floor that the source was last told.
    confirmed: u64,
}

impl Target {
    /// Restores a target from its log: its highest epoch, and the floors of the open ones in
    /// ascending order.
    pub fn recover(epoch: u64, floors: Vec<(u64, u64)>) -> Target {
        let open_epochs = floors
            .into_iter()
            .map(|(epoch, floor)| OpenEpoch { epoch, floor })
            .collect();
        Target {
            epoch,
            open_epochs,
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
        !self.open_epochs.is_empty()
    }

    /// Returns whether this is the one message that may be stored or refused now. Any other must be
    /// dropped.
    pub fn expects(&self, epoch: u64, number: u64) -> bool {
        let expected = OpenEpoch {
            epoch,
            floor: number,
        };
        self.intake == Intake::Open && self.open_epochs.last() == Some(&expected)
    }

    /// Notes that the host has written the expected message, in one record with its epoch and
    /// number.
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
            } => match self.check_proposal(epoch, used, issued) {
                Ok(()) => self.fence(epoch, used, out),
                Err(conflict) => out.push(Send(Response::Conflict { epoch, conflict })),
            },
            Request::Void { epoch, from, to } => self.skip_void(epoch, from..to),
            Request::Close { epoch } => self.close(epoch.min(self.epoch), out),
        }
    }

    /// Checks that neither end has lost part of its log. The source proposes `epoch`, and says that
    /// it last sent messages in the epoch `used`, where it `issued` that many numbers.
    fn check_proposal(&self, epoch: u64, used: u64, issued: u64) -> Result<(), Conflict> {
        // The target has stored messages that the source does not remember sending.
        let is_beyond_source =
            |open: &OpenEpoch| open.floor > 0 && (open.epoch, open.floor) > (used, issued);

        if epoch <= self.epoch || self.open_epochs.iter().any(is_beyond_source) {
            Err(Conflict::SourceOlder)
        } else if self.epoch < used {
            Err(Conflict::TargetOlder)
        } else {
            Ok(())
        }
    }

    /// Raises the floor past numbers that the source has taken back, and takes messages again.
    ///
    /// No record is needed: the source has reclaimed these numbers durably, so an answer may count
    /// them or not.
    fn skip_void(&mut self, epoch: u64, numbers: Range<u64>) {
        if self.intake != Intake::Detached && epoch == self.epoch && numbers.contains(&self.floor())
        {
            self.intake = Intake::Open;
            self.raise_floor(numbers.end);
        }
    }

    /// Opens `epoch`, so that all earlier epochs take no more messages. Answers with the final
    /// floor of `used`, the last epoch in which the source sent any.
    fn fence(&mut self, epoch: u64, used: u64, out: &mut Vec<TargetAction>) {
        // Only `used` can be in doubt, so the list stays short even if no `Close` ever arrives.
        self.close(used.saturating_sub(1), out);
        self.open_epochs.retain(|open| open.epoch == used);
        self.open_epochs.push(OpenEpoch { epoch, floor: 0 });

        self.epoch = epoch;
        self.intake = Intake::Open;
        self.confirmed = 0;

        out.push(Write(TargetRecord::Fence(epoch)));
        out.push(Send(Response::Answer {
            epoch,
            floor: self.floor_of(used),
        }));
    }

    /// Forgets the floors of `epoch` and of all earlier epochs.
    fn close(&mut self, epoch: u64, out: &mut Vec<TargetAction>) {
        if self
            .open_epochs
            .first()
            .is_some_and(|oldest| oldest.epoch <= epoch)
        {
            self.open_epochs.retain(|open| open.epoch > epoch);
            out.push(Write(TargetRecord::Close(epoch)));
        }

        if !self.is_open() {
            self.intake = Intake::Detached;
        }
    }

    /// Returns the floor of an open epoch, or 0 for any other.
    fn floor_of(&self, epoch: u64) -> u64 {
        self.open_epochs
            .iter()
            .find(|open| open.epoch == epoch)
            .map_or(0, |open| open.floor)
    }

    fn raise_floor(&mut self, to: u64) {
        let current = self
            .open_epochs
            .last_mut()
            .expect("an attached target has an open epoch");
        current.floor = to;
    }
}
