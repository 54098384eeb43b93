//! Settlement: the peer's dispositions, and the commands that settle deliveries.

use alloc::format;

use super::connection::Connection;
use super::emit::{Emit, Kind};
use super::event::{Decision, Fault};
use super::ranges::Settlement;
use super::serial::Serial;
use super::terms::Misuse;
use super::unsettled::decision_of;
use super::{LinkId, SessionId};
use crate::codec::{DeliveryState, Disposition, Role};

impl Connection {
    //= amqp10 2.7.6
    pub(crate) fn on_disposition(
        &mut self,
        channel: u16,
        disposition: &Disposition<'_>,
        frame: &[u8],
        body: &[u8],
    ) -> Result<Option<Emit>, Fault> {
        let Some(session) = self.sessions.recipient(channel, "disposition", &self.set.limits)? else { return Ok(None) };
        let id = session.id();
        let first = Serial(disposition.first);
        let last = Serial(disposition.last.unwrap_or(disposition.first));
        if first.after(last) {
            let text = format!("invalid disposition range: first ({}) is after last ({})", first.0, last.0);
            return Ok(self.fail_session(id, Fault::new("amqp:invalid-field", text)));
        }
        let decision = decision_of(disposition.state.as_ref());
        if !disposition.settled && matches!(decision, Decision::None | Decision::Received) {
            //= amqp10 3.4 (not terminal: no change)
            return Ok(None);
        }
        let ours = disposition.role == Role::Receiver;
        if ours {
            // The outcome inside a transaction is bound by the source as well.
            let inner = match &disposition.state {
                Some(DeliveryState::Transactional(state)) => {
                    state.outcome.map_or(Decision::None, |outcome| decision_of(Some(&outcome.into())))
                }
                _ => decision,
            };
            let (settled, outcomes) = (disposition.settled, &mut self.outcomes);
            let forbidden =
                session.unsettled.on_outcome((first, last), settled, decision, inner, &self.links, outcomes);
            if let Some(link) = forbidden {
                let text = format!("outcome {inner:?} is not among the source's outcomes");
                let failed = self.fail_link(link, Fault::new("amqp:not-allowed", text));
                self.pending.extend(failed);
            }
        } else if disposition.settled {
            session.unsettled.on_sender_settled((first, last), decision, &mut self.outcomes);
        }
        let count = self.outcomes.len() as u32;
        // In a transaction it matters that nothing was found: what its work assumes does not hold.
        let stale = ours && decision == Decision::Transactional && self.pending.is_empty();
        if count == 0 && !stale {
            return Ok(self.pending.pop_front());
        }
        Ok(Some(Emit::framed(Kind::Disposition { session: id, ours, count }, frame, body)))
    }

    /// Sets the caller's number for a delivery that came, for the outcome in which the peer settles it.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`]. A delivery that is settled already is not an error.
    pub fn set_incoming_token(&mut self, link: LinkId, delivery_id: u32, token: u64) -> Result<(), Misuse> {
        if let Some(session) = self.sessions.get_mut(self.link_session(link).ok_or(Misuse::NoLink)?) {
            session.unsettled.set_incoming_token(link, Serial(delivery_id), token);
        }
        Ok(())
    }

    /// Gives a state to a delivery that came, and settles it if `settled`. Goes out with `flush`, in a range with its
    /// neighbors where those are alike.
    ///
    /// Tells whether the delivery was still unsettled; if not, nothing happens.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::NoLink`] (our `detach` is out: nothing may follow it).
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

    /// The same, with a number for the state: on this connection one number always stands for one state, so that neighbors with the
    /// same number are alike, and are not compared. 0: it has none.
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
        if !self.usable() {
            return Err(Misuse::NotOpen);
        }
        let id = self.links.get(link).and_then(|link| link.session_until_detach()).ok_or(Misuse::NoLink)?;
        let (unsettled, delivery) =
            (&mut self.sessions.get_mut(id).ok_or(Misuse::NoLink)?.unsettled, Serial(delivery_id));
        if !unsettled.has_incoming(link, delivery) {
            return Ok(false);
        }
        if settled {
            unsettled.remove_incoming(delivery);
        }
        let settlement = Settlement { role: Role::Receiver, delivery, state, settled, state_key: number };
        self.sessions.dispose(id, &settlement, &self.set.limits, &mut self.out);
        Ok(true)
    }

    /// Settles a delivery of ours after the peer told its outcome ([`DeliveryOutcome`] not settled). Goes out with `flush`,
    /// in a range with its neighbors.
    ///
    /// Tells whether the delivery was still unsettled; if not, nothing happens.
    ///
    /// # Errors
    ///
    /// [`Misuse::NotOpen`], [`Misuse::NoSession`].
    pub fn settle_outgoing(&mut self, session: SessionId, delivery_id: u32) -> Result<bool, Misuse> {
        if !self.usable() {
            return Err(Misuse::NotOpen);
        }
        let holder =
            self.sessions.get_mut(session).filter(|session| !session.has_sent_end()).ok_or(Misuse::NoSession)?;
        let delivery = Serial(delivery_id);
        let Some(link) = holder.unsettled.remove_outgoing(delivery) else { return Ok(false) };
        // No disposition for a link's deliveries may follow our `detach`.
        if self.links.get(link).and_then(|link| link.session_until_detach()).is_some() {
            let settlement = Settlement { role: Role::Sender, delivery, state: None, settled: true, state_key: 0 };
            self.sessions.dispose(session, &settlement, &self.set.limits, &mut self.out);
        }
        Ok(true)
    }
}
