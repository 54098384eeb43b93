//! Settlement: the peer's dispositions, and the commands that settle deliveries.

use alloc::format;

use super::connection::Connection;
use super::emit::Emit;
use super::event::{Decision, Fault};
use super::params::Misuse;
use super::ranges::Settlement;
use super::serial::Serial;
use super::unsettled::decision_of;
use super::{LinkId, SessionId};
use crate::codec::{DeliveryState, Disposition, Role};

impl Connection {
    /// Applies the peer's `disposition` to the unsettled deliveries in its range, and collects
    /// their outcomes for the caller.
    //= amqp10 2.7.6
    pub(crate) fn on_disposition(
        &mut self,
        channel: u16,
        disposition: &Disposition<'_>,
    ) -> Result<Option<Emit>, Fault> {
        let Some(session) =
            self.sessions
                .recipient(channel, "disposition", &self.settings.limits)?
        else {
            return Ok(None);
        };

        let id = session.id();
        let first = Serial(disposition.first);
        let last = Serial(disposition.last.unwrap_or(disposition.first));
        if first.after(last) {
            let text = format!(
                "invalid disposition range: first ({}) is after last ({})",
                first.0, last.0
            );
            return Ok(self.fail_session(id, Fault::invalid(text)));
        }

        let decision = decision_of(disposition.state.as_ref());
        if !disposition.settled && matches!(decision, Decision::None | Decision::Received) {
            //= amqp10 3.4 (not terminal: no change)
            return Ok(None);
        }

        // If the peer speaks as the receiver, the deliveries are ones that we sent.
        let ours = disposition.role == Role::Receiver;
        if ours {
            // The source's list of outcomes also restricts the outcome inside a transactional
            // state.
            let inner = match &disposition.state {
                Some(DeliveryState::Transactional(state)) => state
                    .outcome
                    .map_or(Decision::None, |outcome| decision_of(Some(&outcome.into()))),
                _ => decision,
            };
            let settled = disposition.settled;
            let outcomes = &mut self.outcomes;
            let forbidden = session.unsettled.on_outcome(
                first..=last,
                settled,
                decision,
                inner,
                &self.links,
                outcomes,
            );
            if let Some(link) = forbidden {
                let text = format!("outcome {inner:?} is not among the source's outcomes");
                let failed = self.fail_link(link, Fault::not_allowed(text));
                self.pending.extend(failed);
            }
        } else if disposition.settled {
            session
                .unsettled
                .on_sender_settled(first..=last, decision, &mut self.outcomes);
        }

        let count = self.outcomes.len() as u32;
        // A transactional disposition that matches no delivery is reported, because the transaction
        // relies on it.
        let must_report_empty =
            ours && decision == Decision::Transactional && self.pending.is_empty();
        if count == 0 && !must_report_empty {
            return Ok(self.pending.pop_front());
        }
        Ok(Some(Emit::Disposition {
            session: id,
            ours,
            count,
            is_accepted: decision == Decision::Accepted,
        }))
    }

    /// Sets the caller's token for an incoming delivery. It is returned in the outcome when the
    /// peer settles.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`]. A delivery that is settled already is not an error.
    pub fn set_incoming_token(
        &mut self,
        link: LinkId,
        delivery_id: u32,
        token: u64,
    ) -> Result<(), Misuse> {
        let session = self.link_session(link).ok_or(Misuse::NoLink)?;
        if let Some(session) = self.sessions.get_mut(session) {
            session
                .unsettled
                .set_incoming_token(link, Serial(delivery_id), token);
        }
        Ok(())
    }

    /// Sets the state of an incoming delivery, and settles it if `settled`. `flush` sends the
    /// disposition, merged with those of consecutive deliveries that have the same state.
    ///
    /// Returns whether the delivery was still unsettled. If not, nothing happens.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::NoLink`] (we have sent our `detach`, which no disposition may
    /// follow).
    ///
    //= amqp10 2.8.3
    pub fn settle_incoming(
        &mut self,
        link: LinkId,
        delivery_id: u32,
        state: Option<&DeliveryState<'_>>,
        settled: bool,
    ) -> Result<bool, Misuse> {
        self.settle_incoming_as(link, delivery_id, state, settled, 0)
    }

    /// Like [`Connection::settle_incoming`], but `number` identifies the state, so that states with
    /// the same number are merged without comparing them. A number must always mean the same state
    /// on one connection. 0 means no number.
    ///
    /// # Errors
    ///
    /// As [`Connection::settle_incoming`].
    pub fn settle_incoming_as(
        &mut self,
        link: LinkId,
        delivery_id: u32,
        state: Option<&DeliveryState<'_>>,
        settled: bool,
        number: u64,
    ) -> Result<bool, Misuse> {
        let session = self.settling_session(link)?;
        let settlement = Settlement {
            role: Role::Receiver,
            delivery: Serial(delivery_id),
            state,
            settled,
            state_key: number,
        };
        self.dispose_incoming(session, link, &settlement)
    }

    /// Accepts and settles `count` incoming deliveries with consecutive ids, beginning at `first`.
    /// It has the effect of one [`Connection::settle_incoming`] for each, but is faster.
    ///
    /// # Errors
    ///
    /// As [`Connection::settle_incoming`].
    pub fn accept_incoming(&mut self, link: LinkId, first: u32, count: u32) -> Result<(), Misuse> {
        let session = self.settling_session(link)?;
        for offset in 0..count {
            let settlement = Settlement {
                role: Role::Receiver,
                delivery: Serial(first).plus(offset),
                state: Some(&DeliveryState::Accepted),
                settled: true,
                state_key: 0,
            };
            self.dispose_incoming(session, link, &settlement)?;
        }
        Ok(())
    }

    /// Returns the session of a link whose deliveries may still be settled.
    #[inline]
    fn settling_session(&self, link: LinkId) -> Result<SessionId, Misuse> {
        self.check_open()?;
        self.links
            .get(link)
            .and_then(|link| link.session_until_detach())
            .ok_or(Misuse::NoLink)
    }

    /// Applies our disposition of an incoming delivery. Returns whether that was still unsettled.
    #[inline(always)]
    fn dispose_incoming(
        &mut self,
        session: SessionId,
        link: LinkId,
        settlement: &Settlement<'_>,
    ) -> Result<bool, Misuse> {
        let owner = self.sessions.get_mut(session).ok_or(Misuse::NoLink)?;
        if !owner.unsettled.has_incoming(link, settlement.delivery) {
            return Ok(false);
        }

        if settlement.settled {
            owner.unsettled.remove_incoming(settlement.delivery);
        }
        self.sessions
            .dispose(session, settlement, &self.settings.limits, &mut self.out);
        Ok(true)
    }

    /// Settles an outgoing delivery after a [`crate::engine::DeliveryOutcome`] that is not
    /// `settled`. `flush` sends the disposition, merged with those of consecutive deliveries.
    ///
    /// Returns whether the delivery was still unsettled. If not, nothing happens.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::NoSession`].
    pub fn settle_outgoing(
        &mut self,
        session: SessionId,
        delivery_id: u32,
    ) -> Result<bool, Misuse> {
        self.check_open()?;
        let owner = self
            .sessions
            .get_mut(session)
            .filter(|session| !session.has_sent_end())
            .ok_or(Misuse::NoSession)?;

        let delivery = Serial(delivery_id);
        let Some(link) = owner.unsettled.remove_outgoing(delivery) else {
            return Ok(false);
        };

        // No disposition for a link's deliveries may follow our `detach`.
        if let Some(link) = self.links.get(link)
            && link.session_until_detach().is_some()
        {
            let settlement = Settlement {
                role: Role::Sender,
                delivery,
                state: None,
                settled: true,
                state_key: 0,
            };
            self.sessions
                .dispose(session, &settlement, &self.settings.limits, &mut self.out);
        }
        Ok(true)
    }
}
