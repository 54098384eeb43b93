//! The links of a transactional client. It sends to several queues and acknowledges deliveries in the same transaction.
//! Deliveries held between transactions are kept for the next one.

use super::controller::{Controller, Tx};
use super::intake::{In, Returned, Standing};
use super::outlet::Out;
use super::{Around, Line, Lost};
use crate::connection::Event;
use crate::draw::Draw;

/// The first link number for consuming links.
const INS: u64 = 100;

/// The producing and consuming links of a client, and their current transaction.
pub struct Work {
    outs: Vec<Out>,
    ins: Vec<In>,
    tx: Option<Tx>,
}

impl Work {
    /// Returns the work on these links.
    pub fn new(outs: Vec<Out>, mut ins: Vec<In>) -> Work {
        ins.iter_mut().for_each(|input| input.transacted = true);
        Work { outs, ins, tx: None }
    }

    /// Attaches the links that are not attached.
    pub(super) fn attach(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<(), Lost> {
        for (link, out) in self.outs.iter_mut().enumerate().filter(|(_, out)| out.link.is_none()) {
            out.attach(line, link as u64, around)?;
        }
        for (at, input) in self.ins.iter_mut().enumerate().filter(|(_, input)| input.standing == Standing::None) {
            input.attach(line, INS + at as u64, around)?;
        }
        Ok(())
    }

    /// Handles an event that affects these links.
    pub(super) fn on(&mut self, event: Event, draw: &mut Draw, around: &mut Around<'_>) -> Result<(), Lost> {
        if let Some(input) = event.link().and_then(|link| self.ins.get_mut(link.checked_sub(INS)? as usize)) {
            return input.on(event, draw, around);
        }
        match event {
            Event::Outcome { link, sequence, decision, reason } if self.outs[link as usize].link.is_some() => {
                self.outs[link as usize].answered(sequence, decision, &reason, around);
            }
            Event::Closed { error } => {
                for input in self.ins.iter_mut().filter(|input| input.standing == Standing::Closing) {
                    input.ended(error.is_none(), around);
                }
            }
            Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a link of a transaction: {error:?}"));
            }
            Event::SessionEnded { error } => return Err(format!("the broker ended a session: {error:?}")),
            _ => {}
        }
        Ok(())
    }

    /// Sets or clears the transaction for subsequent sends and settlements.
    pub(super) fn enter(&mut self, tx: Option<&Tx>) {
        self.outs.iter_mut().for_each(|out| out.tx = tx.cloned());
        self.ins.iter_mut().for_each(|input| input.tx = tx.cloned());
        self.tx = tx.cloned();
    }

    /// Leaves the current branch, which any connection may then complete at any time.
    pub(super) fn leaves(&mut self, around: &mut Around<'_>) {
        self.returned().iter().for_each(|one| one.may_happen(around));
        self.enter(None);
    }

    /// Takes the deliveries that were released, modified or rejected in the transaction that is about to end.
    pub(super) fn returned(&mut self) -> Vec<Returned> {
        self.ins.iter_mut().flat_map(|input| std::mem::take(&mut input.returned)).collect()
    }

    /// Returns the broker's id for the current transaction.
    pub(super) fn tx_id(&self) -> Vec<u8> {
        self.tx.as_ref().map_or_else(Vec::new, |tx| tx.id.clone())
    }

    /// Randomly sends a few messages and settles a few deliveries.
    pub(super) fn step(&mut self, line: &mut Line, draw: &mut Draw, around: &mut Around<'_>) -> Result<(), Lost> {
        if draw.chance(70) && !self.outs.is_empty() {
            let (at, most) = (draw.below(self.outs.len()), draw.range(1, 5));
            self.outs[at].more(most);
            self.outs[at].send(line, most, draw, around)?;
        }
        for input in self.ins.iter_mut().filter(|input| input.standing == Standing::Up) {
            if draw.chance(60) {
                let all = draw.chance(50);
                input.settle(line, all, draw, around)?;
            }
        }
        Ok(())
    }

    /// Renews credit and continues partly sent messages.
    pub(super) fn go_on(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<(), Lost> {
        for input in self.ins.iter_mut().filter(|input| input.standing == Standing::Up) {
            input.grant(line, around)?;
        }
        self.outs.iter_mut().try_for_each(|out| out.push(line))
    }

    /// Services the links and returns whether the client can take a step. It cannot while the controller is unable to
    /// send a request, or if it is `done`, in which case this advances its shutdown.
    pub(super) fn is_free(
        &mut self,
        controller: &Controller,
        line: &mut Line,
        done: bool,
        around: &mut Around<'_>,
    ) -> Result<bool, Lost> {
        self.go_on(line, around)?;
        if !controller.is_free(line) {
            return Ok(false);
        }
        if done {
            self.enter(None);
            if self.leave(line, around)? {
                line.close(around)?;
            }
        }
        Ok(!done)
    }

    /// Returns whether no message is partly sent.
    pub(super) fn is_whole(&self) -> bool {
        self.outs.iter().all(Out::is_whole)
    }

    /// Advances the graceful shutdown of the links, which returns held deliveries to their queues. Returns whether it
    /// is complete.
    pub(super) fn leave(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<bool, Lost> {
        for input in &mut self.ins {
            match input.standing {
                Standing::Up => input.drain(line)?,
                Standing::Drained => input.detach(line, around)?,
                _ => {}
            }
        }
        let gone = self.ins.iter().all(|input| input.standing == Standing::None);
        if gone {
            self.outs.iter_mut().for_each(|out| out.lost(around));
        }
        Ok(gone)
    }

    /// Closes the connection gracefully without first settling or detaching.
    pub(super) fn close(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<(), Lost> {
        self.outs.iter_mut().for_each(|out| out.lost(around));
        self.ins.iter_mut().for_each(|input| input.ends(true, around));
        line.close(around)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        self.enter(None);
        self.outs.iter_mut().for_each(|out| out.lost(around));
        for input in &mut self.ins {
            input.ends(false, around);
            input.standing = Standing::None;
            input.stale.clear();
        }
    }

    /// Returns the number of unconfirmed sends and outstanding deliveries.
    pub(super) fn open(&self) -> u64 {
        self.outs.iter().map(Out::unconfirmed).sum::<u64>() + self.ins.iter().map(In::open).sum::<u64>()
    }
}
