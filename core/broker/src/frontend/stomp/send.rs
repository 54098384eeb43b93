//! `SEND`. One producer without an address carries all of a connection's messages.
//!
//! A large body of bytes streams into its file. Text is buffered, because it is stored with its length in front.

use super::input::Wait;
use super::{Connection, invalid, name};
use crate::content::MAX_WHOLE_BYTES;
use crate::content::stomp::{Arrival, Body, Incoming};
use crate::error::{Error, ErrorKind};
use crate::links::{Broker, LARGE_FROM_BYTES, Producer, Publish, Published};
use crate::mail::{LinkRef, Pacing, Payload, ProducerSignal};
use bytes::Bytes;
use packhorse_model::Identity;
use std::fmt::Write;

const OPENED: &str = "the producer opens before the first message";

pub(super) struct Sender {
    pub(super) producer: Box<Producer>,
    /// Set while a body streams into its file.
    streaming: Option<Arrival>,
    /// Reused buffers.
    body: Vec<u8>,
    content: Vec<u8>,
    address: String,
    message_id: String,
}

impl Sender {
    pub(super) fn buffered(&self) -> usize {
        self.body.len()
    }

    /// Forgets the message that is arriving.
    pub(super) fn discard(&mut self, broker: &mut Broker<'_>) {
        (self.streaming, self.body) = (None, Vec::new());
        broker.abort_large(&mut self.producer);
    }

    pub(super) fn shrink(&mut self) {
        self.body.shrink_to_fit();
        self.content = Vec::new();
    }
}

impl Connection {
    pub(super) fn on_producer_opened(&mut self, mut producer: Box<Producer>) {
        producer.waive_credit();
        self.wait = None;
        if !producer.is_relay() {
            return self.temporaries.add_owner(producer);
        }
        let (body, content, address, message_id) = Default::default();
        self.sender = Some(Box::new(Sender { producer, streaming: None, body, content, address, message_id }));
    }

    /// Handles the headers.
    pub(super) fn begin_send(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        if self.sender.is_none() {
            let link = self.next_link()?;
            return self.open_producer(broker, link, None);
        }
        if let Some(length) = self.frame.content_length().filter(|length| *length > LARGE_FROM_BYTES as u64)
            && !Body::is_declared_text(&self.frame)?
        {
            let arrival = self.encode(broker, Body { is_text: false, length: length as u32 })?;
            let sender = self.sender.as_mut().expect(OPENED);
            sender.streaming = Some(arrival);
            broker.write_large(&mut sender.producer, Bytes::copy_from_slice(&sender.content))?;
        }
        Ok(())
    }

    pub(super) fn on_body(&mut self, broker: &mut Broker<'_>, piece: &[u8]) -> Result<(), Error> {
        let sender = self.sender.as_mut().expect(OPENED);
        if sender.streaming.is_some() {
            return broker.write_large(&mut sender.producer, Bytes::copy_from_slice(piece));
        }
        if (sender.body.len() + piece.len()) as u64 > MAX_WHOLE_BYTES {
            let advice = "send a larger one as bytes, with content-length";
            let error = invalid(format!("a text body must be at most {MAX_WHOLE_BYTES} bytes; {advice}"));
            return Err(self.fatal(broker, error));
        }
        sender.body.extend_from_slice(piece);
        Ok(())
    }

    /// Addresses the message, and puts what precedes its body into `content`.
    fn encode(&mut self, broker: &mut Broker<'_>, body: Body) -> Result<Arrival, Error> {
        let sender = self.sender.as_deref_mut().expect(OPENED);
        let to = self.temporaries.destination(broker, &self.frame, &mut sender.address)?;
        broker.address_message(&mut sender.producer, &sender.address, false)?;
        sender.message_id.clear();
        let _ = write!(sender.message_id, "{}:{}", self.peer.session, self.frame_number);
        let message = Incoming {
            frame: &self.frame,
            message_id: &sender.message_id,
            to,
            reply_to: name(&self.frame, "reply-to")?.map(|text| self.temporaries.resolve(text, false)),
            default_durable: sender.producer.default_durable(),
            broker_ms: broker.broker_ms(),
            wall_ms: broker.wall_ms(),
        };
        let result = message.encode(body, &mut sender.content).map_err(Error::from);
        // A malformed header also closes the connection in ActiveMQ Classic.
        result.map_err(|error| if error.kind == ErrorKind::Invalid { self.fatal(broker, error) } else { error })
    }

    /// Completes the content of a buffered message: in `content`, or in a file if it is large.
    fn encode_buffered(&mut self, broker: &mut Broker<'_>) -> Result<Arrival, Error> {
        let body = &self.sender.as_ref().expect(OPENED).body;
        // What is not UTF-8 cannot be stored as text, and arrives intact as bytes.
        let is_text = Body::is_declared_text(&self.frame)? && str::from_utf8(body).is_ok();
        let arrival = self.encode(broker, Body { is_text, length: body.len() as u32 })?;
        let Sender { producer, streaming, body, content, .. } = self.sender.as_deref_mut().expect(OPENED);
        if content.len() + body.len() <= LARGE_FROM_BYTES {
            content.append(body);
            return Ok(arrival);
        }
        *streaming = Some(arrival);
        broker.write_large(producer, Bytes::copy_from_slice(content))?;
        let body = Bytes::from(std::mem::take(body));
        body.chunks(LARGE_FROM_BYTES).try_for_each(|chunk| broker.write_large(producer, body.slice_ref(chunk)))?;
        Ok(arrival)
    }

    pub(super) fn finish_send(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let txn = self.transaction()?;
        let Arrival { head, duplicate_id } = match self.sender.as_ref().expect(OPENED).streaming {
            Some(arrival) => arrival,
            None => self.encode_buffered(broker)?,
        };
        let Sender { producer, streaming, content, .. } = self.sender.as_deref_mut().expect(OPENED);
        let payload = if streaming.take().is_some() { broker.finish_large(producer) } else { Payload::Slice(content) };
        let identity = duplicate_id.filter(|_| broker.config().duplicate_ids.max > 0).map(Identity::Id);
        let confirm = if txn.is_none() { self.receipts.expect_answer(self.frame_number) } else { None };
        let pacing = if confirm.is_some() || txn.is_some() { Pacing::Refusable } else { Pacing::Unrefusable };
        let result =
            broker.publish(producer, &mut self.txns, Publish { head, payload, confirm, identity, txn, pacing });
        self.wait = producer.has_backlog().then_some(Wait::Backlog);
        check(result)
    }

    pub(super) fn on_signal(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        signal: ProducerSignal,
    ) -> Result<(), Error> {
        let Some(sender) = self.sender.as_mut().filter(|sender| sender.producer.link() == link) else { return Ok(()) };
        broker.on_signal(&mut sender.producer, &self.txns, signal, 0);
        let Some((_, result)) = broker.publish_backlog(&mut sender.producer, &mut self.txns) else { return Ok(()) };
        self.wait = None;
        check(result)
    }
}

fn check(result: Published) -> Result<(), Error> {
    if let Published::Refused(error) = result { Err(error) } else { Ok(()) }
}
