//! A consumer: takes transfers, hands messages to the application, and gives back what it does not
//! need.

use super::context::{Context, RequestId};
use super::credit::Credit;
use super::inbox::{Buffered, Envelope, Extent, Inbox, Presettled};
use super::link::{Link, LinkState};
use super::terminus::Terminus;
use super::unsettled::Unsettled;
use super::{DeliveryKey, Error, ErrorKind, Incoming, Outcome, Reply};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{Attach, DeliveryState};
use packhorse_amqp10::engine::{LinkId, SessionId, TransferEvent};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp10::rollback::{self, Enrollment, Position, Tag};

/// How far a buffer may exceed `prefetch_bytes` before the session is paused. It is more than
/// socket buffers hold, so a broker that honors lowered credit stays below it.
const MAX_EXCESS_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Running,
    /// The application's drain is at the broker.
    Draining,
    /// Arrivals are not wanted, and are released once the link is quiet.
    Stopping,
    /// A rollback request that restores this credit is at the broker.
    RollingBack(u32),
}

pub(super) struct Consumer {
    pub(super) link: Link,
    pub(super) terminus: Terminus,
    pub(super) inbox: Inbox,
    pub(super) unsettled: Unsettled,
    pub(super) credit: Credit,
    /// The address in the broker's reply.
    pub(super) address: Option<String>,
    /// Drain requests that have not been sent.
    pub(super) queued_drains: Vec<RequestId>,
    sent_drains: Vec<RequestId>,
    flow: Flow,
    /// Whether the broker offers the rollback extension on this link.
    is_enrolled: bool,
    pub(super) has_created: bool,
    /// The tag id of the last delivery that reached the application, for the rollback extension.
    last_seen: Option<u64>,
    /// The delivery-ids of discarded messages that have yet to be released.
    unwanted: Vec<u32>,
    next_serial: u64,
    /// Deliveries with a lower serial are stale.
    valid_from: u64,
}

impl Consumer {
    pub(super) fn new(link: Link, terminus: Terminus) -> Consumer {
        Consumer {
            link,
            terminus,
            inbox: Inbox::default(),
            unsettled: Unsettled::default(),
            credit: Credit::default(),
            address: None,
            queued_drains: Vec::new(),
            sent_drains: Vec::new(),
            flow: Flow::Running,
            is_enrolled: false,
            has_created: false,
            last_seen: None,
            unwanted: Vec::new(),
            next_serial: 0,
            valid_from: 0,
        }
    }

    /// Returns whether the consumer is closed but its link has not ended.
    pub(super) fn is_lingering(&self) -> bool {
        self.link.is_closing() && self.link.state != LinkState::Detached
    }

    pub(super) fn is_enrolled(&self) -> bool {
        self.is_enrolled
    }

    pub(super) fn attach(&mut self, cx: &mut Context, session: SessionId, epoch: u32) {
        let enrollment = Enrollment {
            consumer: self.link.key.number,
            first: Tag {
                epoch,
                ..cx.config.first_tag
            },
        };
        let result = self.terminus.attach(cx, session, &self.link, enrollment);
        if let Err(error) = self.link.on_attach_sent(result) {
            self.fail(cx, &error);
        }
    }

    pub(super) fn on_attached(&mut self, cx: &mut Context, id: LinkId, reply: &Attach<'_>) {
        // Without a source the reply is a refusal, and the `detach` with the reason follows.
        let Some(source) = &reply.source else { return };
        if let Err(error) = self.terminus.verify(source) {
            return self.fail(cx, &error);
        }

        self.address = source.address.map(String::from);
        self.is_enrolled = reply.offered_capabilities.contains(rollback::CAPABILITY);
        self.has_created |= reply
            .offered_capabilities
            .contains(packhorse_amqp10::CREATED_CAPABILITY);
        self.credit.set_outstanding(cx.engine(), id, 0);
        self.link.on_attached(cx, id);
    }

    /// Buffers a frame. Fails if the broker aborts a message that the application is already
    /// reading.
    pub(super) fn on_transfer(
        &mut self,
        cx: &mut Context,
        frame: &TransferEvent<'_>,
        epoch: u32,
    ) -> Result<(), Error> {
        if frame.first {
            self.begin_delivery(cx, frame, epoch);
        }

        let serial = self.inbox.arriving();
        self.inbox.push(frame, &self.terminus.options);
        if !self.inbox.is_assembling() {
            self.link.wake(cx);
        }

        let ends_multi_frame_delivery = frame.last && !frame.first;
        if ends_multi_frame_delivery {
            // Credit is sent now, because no `flow` goes out in the middle of a delivery and the
            // next delivery may begin in the same read.
            self.update_credit(cx, frame.link);
            cx.engine().settle_now();
        }

        if frame.aborted
            && let Some(serial) = serial
            && self.unsettled.find(serial).is_some()
        {
            return Err(Error::new(
                ErrorKind::Rejected,
                "the broker aborted a message while it was being read",
            ));
        }
        Ok(())
    }

    fn begin_delivery(&mut self, cx: &mut Context, frame: &TransferEvent<'_>, epoch: u32) {
        // A delivery of an earlier epoch was sent before the last rollback.
        let tag = if self.is_enrolled {
            Tag::read(frame.tag)
        } else {
            None
        };
        let is_current = tag.is_none_or(|tag| tag.epoch == epoch);

        let id = if frame.settled {
            None
        } else {
            Some(frame.delivery_id)
        };
        let envelope = Envelope {
            serial: self.next_serial,
            id,
            tag_id: tag.map(|tag| tag.id),
        };
        self.next_serial += 1;
        let is_wanted = is_current && self.flow != Flow::Stopping;
        self.inbox.begin(envelope, is_wanted);

        match self.flow {
            // The answer to the rollback resets the credit, so there is nothing to count.
            Flow::RollingBack(_) => {}
            _ if !is_current => {
                let _ = cx.engine().discount_delivery(frame.link, frame.delivery_id);
            }
            Flow::Stopping => self.unwanted.extend(id),
            _ => self.credit.requested = self.credit.requested.saturating_sub(1),
        }
    }

    /// Takes the next message, which counts as seen from now on. An error comes with the key of its
    /// message.
    pub(super) fn take(
        &mut self,
        cx: &mut Context,
        generation: u64,
    ) -> Option<Result<Incoming, (DeliveryKey, Error)>> {
        let Buffered {
            envelope,
            bytes,
            extent,
        } = self.inbox.pop()?;
        let key = DeliveryKey {
            consumer: self.link.key,
            serial: envelope.serial,
            generation,
        };

        if extent == Extent::TooLarge {
            self.unwanted.extend(envelope.id);
            let max = self.terminus.options.max_message_bytes;
            let text = format!(
                "the next message exceeds {max} bytes; raise max_message_bytes or use stream_above"
            );
            self.link.fail(cx, &Error::new(ErrorKind::TooLarge, text));
            return self.link.error.clone().map(|error| Err((key, error)));
        }

        let is_streamed = extent == Extent::Streamed;
        self.last_seen = envelope.tag_id;
        match (envelope.id, self.link.attached()) {
            (Some(id), _) if !self.terminus.browses() => self.unsettled.push(envelope.serial, id),
            // A browser accepts its copies only on Packhorse. Another broker may consume what it
            // was asked to copy, and returns those messages if they stay unsettled.
            (Some(id), Some(link)) if cx.is_packhorse() && !is_streamed => {
                let _ = cx
                    .engine()
                    .settle_incoming(link, id, Some(&DeliveryState::Accepted), true);
            }
            _ => {}
        }

        let length = if is_streamed {
            None
        } else {
            Some(bytes.len() as u64)
        };
        let layout = match MessageView::parse_prefix(&bytes, length, &Limits::default()) {
            Ok(view) => view.map(|view| *view.layout()),
            Err(_) if self.terminus.options.accept_undecodable => None,
            Err(why) => {
                let error = Error::new(ErrorKind::Decode, format!("malformed message: {why}"));
                return Some(Err((key, error)));
            }
        };

        Some(Ok(Incoming {
            key,
            bytes,
            layout,
            is_streamed,
        }))
    }

    pub(super) fn is_stale(&self, serial: u64) -> bool {
        serial < self.valid_from && self.terminus.acquires()
    }

    /// Sends the outcome of a delivery, if it has one and has arrived completely.
    pub(super) fn send_outcome(&mut self, cx: &mut Context, serial: u64) {
        if let Some(link) = self.link.attached()
            && let Some(index) = self.unsettled.find(serial)
            && self.inbox.arriving() != Some(serial)
        {
            self.unsettled.send(cx, link, index);
        }
    }

    pub(super) fn settle_all(&mut self, cx: &mut Context, outcome: &Outcome) {
        if let Some(link) = self.link.attached()
            && self.terminus.acquires()
        {
            self.unsettled
                .send_all(cx, link, outcome, self.inbox.arriving());
        }
    }

    /// Stops buffering a body that the application has not read to its end. Returns whether it is
    /// still arriving.
    pub(super) fn skip_unread_body(&mut self, cx: &mut Context) -> bool {
        let Some(serial) = self.inbox.arriving() else {
            return false;
        };
        if self.unsettled.find(serial).is_none() {
            return false;
        }

        self.inbox.discard_body(serial);
        self.link.wake(cx);
        true
    }

    /// Returns whether the next [`Consumer::advance`] would change the credit.
    pub(super) fn is_credit_due(&self, cx: &mut Context) -> bool {
        let due = |id| {
            self.credit
                .due(cx.engine().credit(id), &self.terminus.options, &self.inbox)
        };
        self.flow == Flow::Running && self.link.attached().and_then(due).is_some()
    }

    /// Returns whether the buffer is full and the session's window must close. Link credit cannot
    /// stop a streamed body, nor a broker that ignores lowered credit.
    pub(super) fn needs_pause(&self) -> bool {
        let prefetch_bytes = self.terminus.options.prefetch_bytes;
        let Some(excess) = self.inbox.bytes().checked_sub(prefetch_bytes) else {
            return false;
        };
        self.inbox.is_streaming() || (excess > MAX_EXCESS_BYTES && self.inbox.len() > 2)
    }

    fn is_full(&self) -> bool {
        self.inbox.bytes() >= self.terminus.options.prefetch_bytes
    }

    /// Returns whether the broker has no credit left, and no delivery is being assembled.
    fn is_quiet(&self, cx: &mut Context, id: LinkId) -> bool {
        self.credit.outstanding(cx.engine(), id) == 0
            && (self.inbox.arriving().is_none() || self.inbox.is_streaming())
    }

    /// Issues credit, or proceeds with closing. A closing link stays attached while the session
    /// `is_busy`.
    pub(super) fn advance(&mut self, cx: &mut Context, is_busy: bool) {
        if let Some(id) = self.link.attached() {
            self.credit.repeat_drain_if_due(cx, id);
        }

        let holds_seen = self.terminus.acquires() && self.unsettled.len() > 0;
        let is_needed =
            is_busy || holds_seen || self.unsettled.awaits_confirms() || self.inbox.is_streaming();

        if !self.link.is_usable() {
            self.advance_close(cx, is_needed);
        } else if let Some(id) = self.link.attached() {
            self.update_credit(cx, id);
        }
    }

    /// Detaches the link of a consumer that is closed or has failed. While the link `is_needed` for
    /// earlier deliveries, it is only stopped, and the application's close is answered.
    fn advance_close(&mut self, cx: &mut Context, is_needed: bool) {
        // Packhorse returns the deliveries of a closed link as unseen. Other brokers may count an
        // attempt, so prefetched messages are released first.
        let must_release = !cx.is_packhorse() && self.terminus.acquires();
        let must_stop = self.link.attached().is_some() && (is_needed || must_release);
        if !must_stop {
            return self.detach(cx);
        }

        let is_quiet = self.stop(cx);
        if !is_quiet {
            return;
        }

        self.release_unwanted(cx);
        if is_needed {
            self.link.finish_close(cx);
        } else {
            self.detach(cx);
        }
    }

    /// Completes a drain, issues the credit that is due, and starts the next drain.
    fn update_credit(&mut self, cx: &mut Context, id: LinkId) {
        if self.flow == Flow::Draining && (self.is_full() || self.is_quiet(cx, id)) {
            self.flow = Flow::Running;
            if self.queued_drains.is_empty() {
                self.credit.requested = 0;
            }
            cx.finish_all(self.sent_drains.drain(..), &Ok(Reply::Done));
            self.link.wake(cx);
        }

        if self.flow != Flow::Running {
            return;
        }

        let current = cx.engine().credit(id);
        if let Some(credit) = self
            .credit
            .due(current, &self.terminus.options, &self.inbox)
        {
            self.credit.grant(cx.engine(), id, credit);
        }

        if self.is_full() || self.is_quiet(cx, id) {
            cx.finish_all(self.queued_drains.drain(..), &Ok(Reply::Done));
        } else if !self.queued_drains.is_empty() {
            self.credit.drain(cx, id);
            self.sent_drains.append(&mut self.queued_drains);
            self.flow = Flow::Draining;
        }
    }

    /// Changes the flow. Drains that are interrupted by this are sent again later.
    fn set_flow(&mut self, flow: Flow) {
        self.flow = flow;
        self.queued_drains.append(&mut self.sent_drains);
    }

    /// Discards the unseen messages and drains the link. Returns whether nothing more can arrive.
    pub(super) fn stop(&mut self, cx: &mut Context) -> bool {
        let Some(id) = self.link.attached() else {
            return true;
        };
        self.set_flow(Flow::Stopping);
        self.inbox.discard_unseen(&mut self.unwanted);
        self.credit.drain(cx, id);
        self.is_quiet(cx, id)
    }

    pub(super) fn release_unwanted(&mut self, cx: &mut Context) {
        let Some(link) = self.link.attached() else {
            return;
        };
        for id in self.unwanted.drain(..) {
            let _ = cx
                .engine()
                .settle_incoming(link, id, Some(&DeliveryState::Released), true);
        }
    }

    /// Returns this consumer's part of a rollback request.
    pub(super) fn position(&self, resumes: bool) -> Position {
        let resumes = resumes && self.link.is_usable();
        let credit = if resumes {
            Credit::window(&self.terminus.options, &self.inbox)
        } else {
            0
        };
        Position {
            consumer: self.link.key.number,
            credit,
            last_seen: self.last_seen,
        }
    }

    pub(super) fn on_rollback_sent(&mut self, cx: &mut Context, position: &Position) {
        self.inbox.discard_unseen(&mut self.unwanted);
        self.restart(cx, &Error::stale());
        self.flow = Flow::RollingBack(position.credit);
    }

    pub(super) fn on_rollback_answered(
        &mut self,
        cx: &mut Context,
        session: SessionId,
        delivery_count: u32,
    ) {
        if let (Some(id), Flow::RollingBack(credit)) = (self.link.attached(), self.flow) {
            cx.engine().forget_deliveries(session, id);
            let _ = cx.engine().reset_credit(id, delivery_count, credit);
            self.credit.set_outstanding(cx.engine(), id, credit);
            self.flow = Flow::Running;
        }
    }

    /// Makes all earlier deliveries stale.
    pub(super) fn restart(&mut self, cx: &mut Context, cause: &Error) {
        self.unsettled.clear(cx, cause);
        self.unwanted.clear();
        self.valid_from = self.next_serial;
        self.last_seen = None;
        self.set_flow(Flow::Running);
        self.link.wake(cx);
    }

    pub(super) fn on_disconnect(&mut self, cx: &mut Context, cause: &Error) {
        self.link.state = LinkState::Detached;
        self.inbox.on_link_lost(Presettled::Keep);
        self.restart(cx, cause);
        // A browser cannot resume where it was.
        let has_received = self.next_serial > 0;
        if self.terminus.browses() && has_received {
            self.fail(cx, cause);
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Context, error: &Error) {
        self.detach(cx);
        self.link.fail(cx, error);
        self.inbox.on_link_lost(Presettled::Discard);
        self.restart(cx, error);
        cx.finish_all(self.queued_drains.drain(..), &Err(error.clone()));
    }

    fn detach(&mut self, cx: &mut Context) {
        self.link.detach(cx, !self.terminus.is_durable());
    }

    /// Returns whether the consumer is closed and can be removed.
    pub(super) fn finish_if_closed(&mut self, cx: &mut Context) -> bool {
        let is_closed = self.link.is_closing() && self.link.state == LinkState::Detached;
        if is_closed {
            self.fail(cx, &Error::closed("consumer"));
            self.link.finish_close(cx);
        }
        is_closed && !self.inbox.has_bodies()
    }
}
