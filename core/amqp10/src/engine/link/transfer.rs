//! Incoming deliveries. Each `transfer` frame is one event, and payloads are never concatenated.
//!
//! This module checks that the frames of a delivery agree, and counts the delivery against our
//! credit.

use alloc::format;

use super::{Link, LinkState, clip_name};
use crate::codec::{ReceiverSettleMode, Role, SenderSettleMode, Transfer};
use crate::engine::connection::Connection;
use crate::engine::emit::{Emit, EmitTransfer, Part, TransferState};
use crate::engine::event::Fault;
use crate::engine::serial::Serial;
use crate::engine::tags::{TAG_MAX, Tag};
use crate::engine::unsettled::Unsettled;

/// An incoming delivery that is not complete yet.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) id: Serial,
    tag: Tag,
    format: u32,
    settled: bool,
    settle_first: bool,
    /// The delivery resumes one that we do not know, so it is ignored.
    ignored: bool,
    /// Payload bytes received so far.
    size: u64,
}

/// The result of checking a transfer. An error detaches the link.
type Checked<T> = Result<T, Fault>;

impl Connection {
    //= amqp10 2.7.5
    pub(crate) fn on_transfer(
        &mut self,
        channel: u16,
        transfer: &Transfer<'_>,
        payload: &[u8],
        frame: &[u8],
    ) -> Result<Option<Emit>, Fault> {
        let Some(session) = self
            .sessions
            .recipient(channel, "transfer", &self.settings.limits)?
        else {
            return Ok(None);
        };

        let session_id = session.id();
        let flow_due = match session.count_incoming() {
            Ok(flow_due) => flow_due,
            Err(fault) => return Ok(self.fail_session(session_id, fault)),
        };
        let id = match session.link_on(transfer.handle, "transfer") {
            Ok(id) => id,
            Err(fault) => return Ok(self.fail_session(session_id, fault)),
        };

        let link = self.links.get_mut(id);
        let Some(link) = link.filter(|link| link.detach_sent.is_none()) else {
            // After our `detach` the frame is dropped, but it has still used the session's window.
            if flow_due {
                self.sessions.mark_dirty(session_id);
            }
            return Ok(None);
        };

        let seed = self.settings.seed;
        let received = link.receive(&mut session.unsettled, seed, transfer, payload, frame);
        if flow_due {
            self.sessions.mark_dirty(session_id);
        }
        let event = match received {
            Ok(event) => event,
            Err(fault) => return Ok(self.fail_link(id, fault)),
        };

        let is_delivery_complete = link.incoming.is_none();
        if is_delivery_complete {
            if link.try_complete_drain() {
                self.pending.push_back(Emit::Drained {
                    link: id,
                    token: link.token,
                });
            }
            if link.flow_due {
                self.links.schedule_flow(id);
            }
        }
        Ok(event.map(Emit::Transfer))
    }
}

impl Link {
    /// Checks and counts one frame. Returns `None` if the caller is not to see it.
    #[inline]
    fn receive(
        &mut self,
        unsettled: &mut Unsettled,
        seed: u64,
        transfer: &Transfer<'_>,
        payload: &[u8],
        frame: &[u8],
    ) -> Checked<Option<EmitTransfer>> {
        if self.role == Role::Sender {
            return Err(Fault::not_allowed(
                "received a transfer from the link's receiver",
            ));
        }

        let last = transfer.aborted || !transfer.more;
        let first = self.incoming.is_none();
        let mut delivery = match self.incoming.take() {
            Some(mut delivery) => {
                delivery.check_continuation(transfer)?;
                delivery
            }
            None => self.begin_incoming(unsettled, seed, transfer, last)?,
        };

        // On a fault the link is closed, and its deliveries are forgotten with it.
        delivery.check_frame(transfer, payload, last, self.snd_mode, self.our_max)?;

        let ignored = delivery.ignored;
        let event = EmitTransfer {
            link: self.id,
            token: self.token,
            delivery_id: delivery.id.0,
            tag: match transfer.delivery_tag {
                Some(tag) if first => Part::of(frame, tag),
                _ => Part::default(),
            },
            format: delivery.format,
            settled: delivery.settled,
            first,
            last,
            aborted: transfer.aborted,
            resume: transfer.resume,
            batchable: transfer.batchable,
            settle_first: delivery.settle_first,
            state: TransferState::of(transfer, frame),
            //= amqp10 2.7.5 (`aborted` takes precedence over `more` and the payload)
            payload: if transfer.aborted {
                Part::default()
            } else {
                Part::of(frame, payload)
            },
        };

        if !last {
            self.incoming = Some(delivery);
        } else if delivery.settled || transfer.aborted {
            unsettled.remove_incoming(delivery.id);
        }

        //= amqp10 2.7.5 (we keep no unsettled map, so every resumed delivery is ignored)
        if ignored { Ok(None) } else { Ok(Some(event)) }
    }

    /// Checks the first frame of a delivery, uses its credit, and tracks it while it is unsettled
    /// or incomplete.
    #[inline(always)]
    fn begin_incoming(
        &mut self,
        unsettled: &mut Unsettled,
        seed: u64,
        transfer: &Transfer<'_>,
        last: bool,
    ) -> Checked<Incoming> {
        //= amqp10 2.6.7 (a fault only where the credit was never granted)
        if self.state == LinkState::AttachReceived || !self.delivery_count.before(self.limit) {
            return Err(Fault::new(
                "amqp:link:transfer-limit-exceeded",
                format!(
                    "delivery on link \"{}\" exceeds the link credit",
                    clip_name(&self.name)
                ),
            ));
        }
        if self.peer_incomplete && !transfer.resume {
            //= amqp10 2.7.3 (incomplete-unsettled: only resumes)
            return Err(Fault::not_allowed(
                "a link attached with incomplete-unsettled must not start a new delivery",
            ));
        }

        let delivery = Incoming::begin(transfer, self.rcv_mode)?;
        let hash = unsettled.check_unique(
            delivery.id,
            self.id,
            delivery.tag,
            &mut self.highest_tags,
            seed,
        )?;
        self.delivery_count = self.delivery_count.plus(1);

        let is_finished = last && delivery.settled;
        if !is_finished && !transfer.aborted && !delivery.ignored {
            self.had_unsettled = true;
            unsettled.add_incoming(delivery.id, self.id, self.token, delivery.tag, hash);
        }
        Ok(delivery)
    }
}

impl Incoming {
    fn begin(transfer: &Transfer<'_>, mode: ReceiverSettleMode) -> Checked<Self> {
        let id = transfer.delivery_id.ok_or_else(|| {
            Fault::invalid("the first transfer of a delivery must have a delivery-id")
        })?;
        let given = transfer.delivery_tag.ok_or_else(|| {
            Fault::invalid("the first transfer of a delivery must have a delivery-tag")
        })?;
        if given.len() > TAG_MAX {
            let text = format!(
                "delivery-tag must be at most {TAG_MAX} bytes, got {}",
                given.len()
            );
            return Err(Fault::not_allowed(text));
        }

        let mut delivery = Self {
            id: Serial(id),
            tag: Tag::new(given),
            // A missing message-format counts as 0.
            format: transfer.message_format.unwrap_or(0),
            settled: false,
            settle_first: mode == ReceiverSettleMode::First,
            ignored: transfer.resume,
            size: 0,
        };
        delivery.apply_settlement(transfer)?;
        Ok(delivery)
    }

    /// Checks a continuation frame. Each field must be absent or equal to that of the first frame.
    #[inline(never)]
    fn check_continuation(&mut self, transfer: &Transfer<'_>) -> Checked<()> {
        if let Some(id) = transfer.delivery_id
            && Serial(id) != self.id
        {
            return Err(Fault::invalid(format!(
                "delivery-id changed to {id} during delivery {}",
                self.id.0
            )));
        }
        if transfer
            .delivery_tag
            .is_some_and(|tag| tag != self.tag.bytes())
        {
            return Err(Fault::invalid(format!(
                "delivery-tag changed during delivery {}",
                self.id.0
            )));
        }
        if let Some(format) = transfer.message_format
            && format != self.format
        {
            return Err(Fault::invalid(format!(
                "message-format changed to {format} during a delivery with format {}",
                self.format
            )));
        }

        self.apply_settlement(transfer)
    }

    #[inline(always)]
    fn apply_settlement(&mut self, transfer: &Transfer<'_>) -> Checked<()> {
        match transfer.settled {
            Some(true) => self.settled = true,
            Some(false) if self.settled && !transfer.aborted => {
                return Err(became_unsettled(self.id));
            }
            _ => {}
        }

        match transfer.rcv_settle_mode {
            Some(ReceiverSettleMode::First) => self.settle_first = true,
            Some(ReceiverSettleMode::Second) if self.settle_first => {
                return Err(Fault::invalid(
                    "rcv-settle-mode second is not allowed on a link or delivery with mode first",
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds a frame to the delivery's size, and checks the link's settle `mode` and `max` message
    /// size.
    fn check_frame(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        last: bool,
        mode: SenderSettleMode,
        max: u64,
    ) -> Checked<()> {
        if transfer.aborted {
            return Ok(());
        }

        match mode {
            SenderSettleMode::Unsettled if self.settled => {
                return Err(Fault::invalid(
                    "a settled transfer is not allowed on a link with snd-settle-mode unsettled",
                ));
            }
            SenderSettleMode::Settled if last && !self.settled => {
                return Err(Fault::invalid(
                    "an unsettled delivery is not allowed on a link with snd-settle-mode settled",
                ));
            }
            _ => {}
        }

        self.size += payload.len() as u64;
        if max > 0 && self.size > max {
            return Err(too_large(self.size, max));
        }
        Ok(())
    }
}

#[cold]
fn became_unsettled(id: Serial) -> Fault {
    Fault::invalid(format!(
        "delivery {} changed from settled to unsettled",
        id.0
    ))
}

#[cold]
fn too_large(size: u64, max: u64) -> Fault {
    Fault::new(
        "amqp:link:message-size-exceeded",
        format!("message of at least {size} bytes exceeds the max-message-size of {max}"),
    )
}
