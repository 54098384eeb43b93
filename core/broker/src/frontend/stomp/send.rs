//! `SEND`. A large body of bytes streams into its file. Text is buffered, because it is stored with its length in front.

use super::destinations::{destination, members, resolve};
use super::{Connection, invalid};
use crate::content::MAX_WHOLE_BYTES;
use crate::content::stomp::{Arrival, Body, Incoming, TRANSFORMATION, transform};
use crate::error::{Error, ErrorKind};
use crate::links::{Broker, LARGE_FROM_BYTES};
use crate::mail::{Pacing, Payload};
use crate::session::{self, Command, Message};
use bytes::Bytes;
use packhorse_model::Identity;
use std::fmt::Write;

/// The message that is arriving.
#[derive(Default)]
pub(crate) struct Sender {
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

    pub(super) fn discard(&mut self) {
        (self.streaming, self.body) = (None, Vec::new());
    }

    pub(crate) fn shrink(&mut self) {
        self.body.shrink_to_fit();
        self.content = Vec::new();
    }
}

impl Connection {
    /// Handles the headers.
    pub(super) fn begin_send(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        if !self.channel.channel_state().has_relay {
            return self.prepare_with(broker, Command::OpenRelay);
        }
        if let Some(length) = self.frame.content_length().filter(|length| *length > LARGE_FROM_BYTES as u64)
            && !Body::is_declared_text(&self.frame)?
        {
            self.sender.streaming = Some(self.encode(broker, Body { is_text: false, length: length as u32 })?);
            self.prepare_with(broker, Command::Upload(Bytes::copy_from_slice(&self.sender.content)))?;
        }
        Ok(())
    }

    pub(super) fn on_body(&mut self, broker: &mut Broker<'_>, piece: &[u8]) -> Result<(), Error> {
        if self.sender.streaming.is_some() {
            return self.prepare_with(broker, Command::Upload(Bytes::copy_from_slice(piece)));
        }
        if (self.sender.body.len() + piece.len()) as u64 > MAX_WHOLE_BYTES {
            let advice = "send a larger one as bytes, with content-length";
            let error = invalid(format!("a text body must be at most {MAX_WHOLE_BYTES} bytes; {advice}"));
            return Err(self.fatal(broker, error));
        }
        self.sender.body.extend_from_slice(piece);
        Ok(())
    }

    /// Addresses the message, and puts what precedes its body into `content`.
    fn encode(&mut self, broker: &mut Broker<'_>, body: Body) -> Result<Arrival, Error> {
        let name = self.frame.get(TRANSFORMATION).filter(|name| body.is_text && *name != "jms-byte");
        let transformed = name.map(|name| transform(name, &self.sender.body).map(|map| self.sender.body = map));
        let (Sender { content, address, message_id, .. }, channel) = (&mut self.sender, &mut self.channel);
        let (number, env) = (channel.channel_state().command, broker.env());
        let (mut members, mut others) = (members(&self.frame)?, Vec::new());
        let to = destination(broker, &channel.temporaries, &self.frame, members.next().unwrap_or_default(), address)?;
        for member in members {
            destination(broker, &channel.temporaries, &self.frame, member, others.push_mut(String::new()))?;
        }
        let default_durable = channel.producers.address_next(broker, address, others)?;
        message_id.clear();
        let _ = write!(message_id, "{}:{number}", self.handshake.session);
        let message = Incoming {
            frame: &self.frame,
            message_id,
            to,
            reply_to: self.frame.identifier("reply-to")?.map(|text| resolve(&channel.temporaries, text, false)),
            default_durable,
            transformed,
            user: channel.session.peer.user.user().filter(|_| env.populates_user_id).map(|name| &**name),
            broker_ms: env.broker_ms,
            wall_ms: env.wall_ms,
        };
        let result = message.encode(body, content).map_err(Error::from);
        // A malformed header also closes the connection in ActiveMQ Classic.
        result.map_err(|error| if error.kind == ErrorKind::Invalid { self.fatal(broker, error) } else { error })
    }

    pub(super) fn finish_send(&mut self, broker: &mut Broker<'_>) -> Result<bool, Error> {
        let (txn, streamed) = (self.transaction()?, self.sender.streaming.take());
        let Arrival { head, duplicate_id } = match streamed {
            Some(arrival) => arrival,
            None => {
                // What is not UTF-8 cannot be stored as text, and arrives intact as bytes.
                let is_text = Body::is_declared_text(&self.frame)? && str::from_utf8(&self.sender.body).is_ok();
                self.encode(broker, Body { is_text, length: self.sender.body.len() as u32 })?
            }
        };
        let Sender { body, content, .. } = &mut self.sender;
        let body = if streamed.is_some() {
            session::Body::Uploaded
        } else if content.len() + body.len() > LARGE_FROM_BYTES {
            session::Body::Large(content, std::mem::take(body).into())
        } else {
            content.append(body);
            session::Body::Small(Payload::Slice(content))
        };
        let identity = duplicate_id.filter(|_| broker.env().config.duplicate_ids.max > 0).map(Identity::Id);
        let message = Message { head, body, confirm: None, identity, txn, pacing: Pacing::Refusable };
        self.channel.run_command(broker, Command::Publish(message), self.frame.get("receipt"))
    }
}
