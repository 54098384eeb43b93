//! Link credit and drains, for both roles.
//!
//! This module does not deal with names, termini or deliveries.

use super::{Link, LinkState};
use crate::codec::{Flow, Role};
use crate::engine::LinkId;
use crate::engine::connection::Connection;
use crate::engine::emit::Emit;
use crate::engine::params::Misuse;
use crate::engine::serial::Serial;
use crate::engine::session::Echo;

/// The maximum credit that we issue. Half the range of serial numbers or more would be ambiguous.
const CREDIT_MAX: u32 = 0x7fff_ffff;

impl Link {
    /// Applies the link fields of a `flow`.
    pub(super) fn on_flow(&mut self, flow: &Flow<'_>, window_opened: bool) -> Emit {
        match self.role {
            Role::Sender => {
                if let Some(credit) = flow.link_credit {
                    //= amqp10 2.6.7 (null: our initial-delivery-count, which is 0)
                    let counted = Serial(flow.delivery_count.unwrap_or(0));
                    // Deliveries that the peer had not yet seen use up part of the credit.
                    let in_flight = self.delivery_count.distance(counted);
                    self.credit = i64::from(credit) - i64::from(in_flight);
                }
                self.drain = flow.drain;

                Emit::Credit {
                    link: self.id,
                    token: self.token,
                    credit: self.credit_left(),
                    drain: self.drain,
                    window_opened,
                }
            }
            Role::Receiver => {
                // The count only moves forward, because some senders have not yet counted a
                // delivery in progress.
                if let Some(count) = flow.delivery_count
                    && Serial(count).after(self.delivery_count)
                {
                    self.delivery_count = Serial(count);
                    if self.delivery_count.after(self.limit) {
                        self.limit = self.delivery_count;
                    }
                }

                let drained = self.try_complete_drain();
                let available = flow.available.unwrap_or(0);
                Emit::SenderFlow {
                    link: self.id,
                    token: self.token,
                    available,
                    drained,
                    window_opened,
                }
            }
        }
    }
}

impl Connection {
    /// Receiving link: lets the peer send `credit` more deliveries, replacing any earlier credit.
    /// `flush` sends the `flow`, but never in the middle of a multi-frame delivery.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`], [`Misuse::WrongRole`], [`Misuse::WrongState`] (not accepted yet, or
    /// detached by the peer).
    pub fn grant(&mut self, link: LinkId, credit: u32) -> Result<(), Misuse> {
        let ours = self.receiving(link)?;
        ours.granted_to = ours.delivery_count.plus(credit.min(CREDIT_MAX));
        ours.drain = false;
        ours.drain_sent = false;
        self.links.schedule_flow(link);
        Ok(())
    }

    /// Receiving link: asks the peer to send what it has available and to return the rest of its
    /// credit. The answer is [`crate::engine::Event::SenderFlow`] with `drained`, or
    /// [`crate::engine::Event::Drained`].
    ///
    /// # Errors
    ///
    /// As [`Self::grant`].
    pub fn drain(&mut self, link: LinkId) -> Result<(), Misuse> {
        let ours = self.receiving(link)?;
        ours.drain = true;
        ours.drain_sent = false;
        self.links.schedule_flow(link);
        Ok(())
    }

    /// Sets the delivery-count and credit that both ends have agreed on in a
    /// [rollback](crate::rollback), and ends a drain.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`].
    pub fn reset_credit(
        &mut self,
        link: LinkId,
        delivery_count: u32,
        credit: u32,
    ) -> Result<(), Misuse> {
        let ours = self.usable_link(link)?;
        ours.delivery_count = Serial(delivery_count);
        if ours.role == Role::Sender {
            ours.credit = credit.into();
            ours.drain = false;
            return Ok(());
        }

        ours.limit = ours.delivery_count.plus(credit.min(CREDIT_MAX));
        self.grant(link, credit)
    }

    /// Receiving link: forgets a delivery that an earlier [`Self::reset_credit`] has counted, and
    /// refunds its credit.
    ///
    /// # Errors
    ///
    /// As [`Self::grant`].
    pub fn discount_delivery(&mut self, link: LinkId, delivery_id: u32) -> Result<(), Misuse> {
        let ours = self.receiving(link)?;
        ours.delivery_count = ours.delivery_count.minus(1);
        let session = ours.session;
        let session = self.sessions.get_mut(session).ok_or(Misuse::NoLink)?;
        session.unsettled.remove_incoming(Serial(delivery_id));
        Ok(())
    }

    /// Returns a receiving link on which credit may be issued.
    fn receiving(&mut self, id: LinkId) -> Result<&mut Link, Misuse> {
        let link = self.usable_link(id)?;
        if link.role != Role::Receiver {
            Err(Misuse::WrongRole)
        } else if link.state == LinkState::AttachReceived || link.detach_seen.is_some() {
            Err(Misuse::WrongState)
        } else {
            Ok(link)
        }
    }

    /// Sending link: sets the number of available deliveries, a hint that is sent with the next
    /// `flow`.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`], [`Misuse::WrongRole`].
    pub fn set_available(&mut self, link: LinkId, available: u32) -> Result<(), Misuse> {
        let ours = self.usable_link(link)?;
        if ours.role != Role::Sender {
            return Err(Misuse::WrongRole);
        }
        ours.available = available;
        Ok(())
    }

    /// Sending link: completes a drain by returning the unused credit, and queues the `flow` at
    /// once. Call it after a [`crate::engine::Event::Credit`] with `drain`, once everything
    /// available is sent, even if the credit is 0.
    ///
    /// # Errors
    ///
    /// [`Misuse::NoLink`], [`Misuse::WrongRole`], [`Misuse::WrongState`] (not attached, or a
    /// delivery is in progress).
    ///
    //= amqp10 2.6.7
    pub fn drained(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.usable_link(link)?;
        let ours = self.links.get_mut(link).ok_or(Misuse::NoLink)?;
        if ours.role != Role::Sender {
            return Err(Misuse::WrongRole);
        }
        if !ours.is_live() || ours.outgoing.is_some() {
            return Err(Misuse::WrongState);
        }

        let rest = ours.credit_left();
        ours.delivery_count = ours.delivery_count.plus(rest);
        ours.credit -= i64::from(rest);

        if let Some(session) = self.sessions.get_mut(ours.session)
            && session.is_live()
        {
            session.send_flow(Some(ours), Echo::No, &mut self.out);
        }
        ours.drain = false;
        Ok(())
    }
}
