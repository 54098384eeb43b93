//! The links of a transactional client. It sends to several queues and acknowledges deliveries in the same transaction.
//! Deliveries held between transactions are kept for the next one.

use super::controller::{Controller, Tx};
use super::intake::{In, LinkState, Returned};
use super::outlet::Out;
use super::{Around, ClientConnection, Lost};
use crate::connection::Event;
use crate::draw::Draw;

/// The first link number for consuming links.
const FIRST_RECEIVER_LINK: u64 = 100;

/// The producing and consuming links of a client, and their current transaction.
pub struct Work {
    senders: Vec<Out>,
    pub(super) receivers: Vec<In>,
    tx: Option<Tx>,
}

impl Work {
    /// Returns the work on these links.
    pub fn new(senders: Vec<Out>, mut receivers: Vec<In>) -> Work {
        for input in receivers.iter_mut() {
            input.transacted = true;
        }
        Work {
            senders,
            receivers,
            tx: None,
        }
    }

    /// Attaches the links that are not attached.
    pub(super) fn attach(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        for (link, out) in self
            .senders
            .iter_mut()
            .enumerate()
            .filter(|(_, out)| out.link.is_none())
        {
            out.attach(conn, link as u64, around)?;
        }

        for (at, input) in self
            .receivers
            .iter_mut()
            .enumerate()
            .filter(|(_, input)| input.state == LinkState::Detached)
        {
            input.attach(conn, FIRST_RECEIVER_LINK + at as u64, around)?;
        }
        Ok(())
    }

    /// Handles an event that affects these links.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        draw: &mut Draw,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if let Some(input) = event.link().and_then(|link| {
            self.receivers
                .get_mut(link.checked_sub(FIRST_RECEIVER_LINK)? as usize)
        }) {
            return input.on_event(event, draw, around);
        }

        match event {
            Event::Outcome {
                link,
                sequence,
                decision,
                reason,
            } if self.senders[link as usize].link.is_some() => {
                self.senders[link as usize].on_outcome(sequence, decision, &reason, around);
            }
            Event::Closed { error } => {
                for input in self
                    .receivers
                    .iter_mut()
                    .filter(|input| input.state == LinkState::Closing)
                {
                    input.on_ended(error.is_none(), around);
                }
            }
            Event::LinkEnded { error, .. } => {
                return Err(format!(
                    "the broker ended a link of a transaction: {error:?}"
                ));
            }
            Event::SessionEnded { error } => {
                return Err(format!("the broker ended a session: {error:?}"));
            }
            _ => {}
        }
        Ok(())
    }

    /// Sets or clears the transaction for subsequent sends and settlements.
    pub(super) fn set_transaction(&mut self, tx: Option<&Tx>) {
        for out in &mut self.senders {
            out.tx = tx.cloned();
        }
        for input in &mut self.receivers {
            input.tx = tx.cloned();
        }
        self.tx = tx.cloned();
    }

    /// Leaves the current branch, which any connection may then complete at any time.
    pub(super) fn leave_branch(&mut self, around: &mut Around<'_>) {
        for returned in self.take_returned().iter() {
            returned.on_commit_possible(around);
        }
        self.set_transaction(None);
    }

    /// Takes the deliveries that were released, modified or rejected in the transaction that is about to end.
    pub(super) fn take_returned(&mut self) -> Vec<Returned> {
        self.receivers
            .iter_mut()
            .flat_map(|input| std::mem::take(&mut input.returned))
            .collect()
    }

    /// Returns the broker's id for the current transaction.
    pub(super) fn tx_id(&self) -> Vec<u8> {
        self.tx.as_ref().map_or_else(Vec::new, |tx| tx.id.clone())
    }

    /// Randomly sends a few messages and settles a few deliveries.
    pub(super) fn step(
        &mut self,
        conn: &mut ClientConnection,
        draw: &mut Draw,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if draw.chance(70) && !self.senders.is_empty() {
            let at = draw.below(self.senders.len());
            let limit = draw.range(1, 5);
            self.senders[at].more(limit);
            self.senders[at].send(conn, limit, draw, around)?;
        }

        for input in self
            .receivers
            .iter_mut()
            .filter(|input| input.state == LinkState::Attached)
        {
            if draw.chance(60) {
                let all = draw.chance(50);
                input.settle(conn, all, draw, around)?;
            }
        }
        Ok(())
    }

    /// Renews credit and continues partly sent messages.
    pub(super) fn service_links(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        for input in self
            .receivers
            .iter_mut()
            .filter(|input| input.state == LinkState::Attached)
        {
            input.grant(conn, around)?;
        }
        self.senders.iter_mut().try_for_each(|out| out.push(conn))
    }

    /// Services the links and returns whether the client can take a step. It cannot while the controller is unable to
    /// send a request, or if it is `done`, in which case this advances its shutdown.
    pub(super) fn prepare_step(
        &mut self,
        controller: &Controller,
        conn: &mut ClientConnection,
        done: bool,
        around: &mut Around<'_>,
    ) -> Result<bool, Lost> {
        self.service_links(conn, around)?;
        if !controller.is_free(conn) {
            return Ok(false);
        }
        if done {
            self.set_transaction(None);
            if self.shut_down_links(conn, around)? {
                conn.close(around)?;
            }
        }
        Ok(!done)
    }

    /// Returns whether no message is partly sent.
    pub(super) fn is_at_message_boundary(&self) -> bool {
        self.senders.iter().all(Out::is_at_message_boundary)
    }

    /// Advances the graceful shutdown of the links, which returns held deliveries to their queues. Returns whether it
    /// is complete.
    pub(super) fn shut_down_links(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<bool, Lost> {
        for input in &mut self.receivers {
            match input.state {
                LinkState::Attached => input.drain(conn)?,
                LinkState::Drained => input.detach(conn, around)?,
                _ => {}
            }
        }

        let gone = self
            .receivers
            .iter()
            .all(|input| input.state == LinkState::Detached);
        if gone {
            for out in &mut self.senders {
                out.lost(around);
            }
        }
        Ok(gone)
    }

    /// Closes the connection gracefully without first settling or detaching.
    pub(super) fn close(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        for out in &mut self.senders {
            out.lost(around);
        }
        for input in &mut self.receivers {
            input.end_with_session(true, around);
        }
        conn.close(around)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        self.set_transaction(None);
        for out in &mut self.senders {
            out.lost(around);
        }
        for input in &mut self.receivers {
            input.end_with_session(false, around);
            input.state = LinkState::Detached;
            input.stale.clear();
        }
    }

    /// Returns the number of unconfirmed sends and outstanding deliveries.
    pub(super) fn in_flight(&self) -> u64 {
        self.senders.iter().map(Out::unconfirmed).sum::<u64>()
            + self.receivers.iter().map(In::in_flight).sum::<u64>()
    }
}
