//! `SEND`. A large body of bytes streams into its file. Text is spooled, because it is stored with
//! its length in front.

use super::channel::Command;
use super::destinations::{BareNames, destination, members, resolve};
use super::{Connection, invalid, rabbitmq};
use bytes::Bytes;
use packhorse_content::MAX_WHOLE_BYTES;
use packhorse_content::stomp::{Body, Incoming, TRANSFORMATION, check_transformation, transform};
use packhorse_content::stream::Importer;
use packhorse_content::view::Arrival;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::Pacing;
use packhorse_model::Identity;
use packhorse_session::links::{Broker, LARGE_FROM_BYTES, Spool};
use packhorse_session::session::{self, Message};
use std::fmt::Write;

/// The message that is arriving.
#[derive(Default)]
pub(crate) struct Sender {
    /// Set while a body streams into its file.
    streaming: Option<Arrival>,
    /// Collects a body that does not stream into its file.
    body: Spool,
    bare_names: BareNames,
    /// Reused buffers.
    content: Vec<u8>,
    address: String,
    message_id: String,
}

impl Sender {
    pub(super) fn discard(&mut self, broker: &mut Broker<'_>) {
        self.streaming = None;
        self.body.clear(broker);
    }

    pub(crate) fn shrink(&mut self) {
        self.body.shrink();
        self.content = Vec::new();
    }
}

impl Connection {
    /// Handles the headers of a `SEND`: opens the relay, or begins to stream a large body of bytes.
    pub(super) fn begin_send(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        if !self.channel.channel_state().has_relay {
            return self.prepare_with(broker, Command::OpenRelay);
        }
        if let Some(length) = self.frame.content_length()
            && length > LARGE_FROM_BYTES as u64
            && !Body::is_declared_text(&self.frame)?
        {
            let body = Body {
                is_text: false,
                length: length as u32,
            };
            self.sender.streaming = Some(self.encode(broker, body, None)?);
            let front = Bytes::copy_from_slice(&self.sender.content);
            self.prepare_with(broker, Command::Upload(front))?;
        }
        Ok(())
    }

    pub(super) fn on_body(&mut self, broker: &mut Broker<'_>, piece: &[u8]) -> Result<(), Error> {
        if self.sender.streaming.is_some() {
            return self.prepare_with(broker, Command::Upload(Bytes::copy_from_slice(piece)));
        }
        if self.sender.body.length() + piece.len() as u64 > MAX_WHOLE_BYTES {
            let advice = "send a larger one as bytes, with content-length";
            let error = invalid(format!(
                "a text body must be at most {MAX_WHOLE_BYTES} bytes; {advice}"
            ));
            return Err(self.fatal(broker, error));
        }

        self.sender
            .body
            .append(broker, self.channel.session.peer.origin, piece);
        Ok(())
    }

    /// Addresses the message, and puts what precedes its body into `content`.
    fn encode(
        &mut self,
        broker: &mut Broker<'_>,
        body: Body,
        transformed: Option<Result<(), String>>,
    ) -> Result<Arrival, Error> {
        let Sender {
            content,
            bare_names,
            address,
            message_id,
            ..
        } = &mut self.sender;
        let channel = &mut self.channel;
        let number = channel.channel_state().command;

        let peer = &channel.session.peer;
        let is_rabbitmq = rabbitmq::maps_topics(broker, peer);
        let mut members = members(&self.frame, is_rabbitmq)?;
        let mut others = Vec::new();
        let to = destination(
            broker,
            peer,
            &channel.temporaries,
            &self.frame,
            members.next().unwrap_or_default(),
            bare_names,
            address,
        )?;
        for member in members {
            let address = others.push_mut(String::new());
            destination(
                broker,
                peer,
                &channel.temporaries,
                &self.frame,
                member,
                bare_names,
                address,
            )?;
            *address = peer.qualify(broker, address, false)?.into_owned();
        }
        let address = channel.session.addresses.qualify(broker, address, false)?;
        let default_durable = channel.producers.address_next(broker, address, others)?;
        // For ActiveMQ's applications, `expiration` is an ordinary property.
        let ttl_ms = if self.frame.get("expiration").is_some()
            && channel.producers.relay().is_next_for_amqp091(broker)
        {
            rabbitmq::ttl_ms(&self.frame)?
        } else {
            None
        };

        message_id.clear();
        if is_rabbitmq && let Some(id) = self.frame.identifier("amqp-message-id")? {
            message_id.push_str(id);
        } else {
            let _ = write!(message_id, "{}:{number}", self.handshake.session);
        }

        let mut stated_user = None;
        if is_rabbitmq && let Some(name) = self.frame.get("user-id") {
            broker.check_message(channel.producers.relay(), None, || Some(name.as_bytes()))?;
            stated_user = Some(name);
        }

        let env = broker.env();
        let user = match channel.session.peer.user.user() {
            Some(name) if env.populates_user_id => Some(&**name),
            _ => stated_user,
        };
        let bare_is_topic = false;
        let reply_to = self
            .frame
            .identifier("reply-to")?
            .map(|text| resolve(&channel.temporaries, text, bare_is_topic));
        let message = Incoming {
            frame: &self.frame,
            message_id,
            to,
            reply_to,
            default_durable,
            transformed,
            is_rabbitmq,
            user,
            broker_ms: env.broker_ms,
            wall_ms: env.wall_ms,
        };

        match message
            .encode_with_ttl(body, ttl_ms, content)
            .map_err(Error::from)
        {
            // A malformed header also closes the connection in ActiveMQ Classic.
            Err(error) if error.kind == ErrorKind::Invalid => Err(self.fatal(broker, error)),
            result => result,
        }
    }

    /// Returns the name of the transformation that the frame asks for.
    fn transformation(&self) -> Option<&str> {
        self.frame
            .get(TRANSFORMATION)
            .filter(|name| *name != "jms-byte")
    }

    /// Addresses a message whose body is in memory, and puts all of its stored form into `content`.
    fn encode_whole(&mut self, broker: &mut Broker<'_>) -> Result<Arrival, Error> {
        let sent = self.sender.body.in_memory().unwrap_or_default();
        // What is not UTF-8 cannot be stored as text, and arrives intact as bytes.
        let is_text = Body::is_declared_text(&self.frame)? && str::from_utf8(sent).is_ok();
        let body = Body {
            is_text,
            length: sent.len() as u32,
        };

        let (map, transformed) = match self.transformation() {
            Some(name) if is_text => match transform(name, sent) {
                Ok(map) => (Some(map), Some(Ok(()))),
                Err(why) => (None, Some(Err(why))),
            },
            _ => (None, None),
        };

        let arrival = self.encode(broker, body, transformed)?;

        let Sender { body, content, .. } = &mut self.sender;
        content.extend_from_slice(map.as_deref().or(body.in_memory()).unwrap_or_default());
        Ok(arrival)
    }

    /// Addresses a message whose body is in a spool's file. Whether the body is valid UTF-8 is
    /// known only when it is imported, so the fields are encoded twice: for bytes and for text.
    fn encode_spooled(
        &mut self,
        broker: &mut Broker<'_>,
    ) -> Result<(Arrival, session::Body<'static>), Error> {
        let length = self.sender.body.length();
        let as_bytes = Body {
            is_text: false,
            length: length as u32,
        };
        self.encode(broker, as_bytes, None)?;
        let bytes_front = Bytes::copy_from_slice(&self.sender.content);

        let failure = self
            .transformation()
            .and_then(|name| check_transformation(name, length).err());
        let as_text = Body {
            is_text: true,
            length: length as u32,
        };
        let arrival = self.encode(broker, as_text, failure.map(Err))?;

        let importer = Importer::text_or_bytes(
            Bytes::copy_from_slice(&self.sender.content),
            bytes_front,
            length,
        );

        Ok((
            arrival,
            session::Body::Spooled(self.sender.body.open_reader(broker)?, Box::new(importer)),
        ))
    }

    /// Publishes a complete `SEND`, whose body is in its final file, in memory or in a spool.
    pub(super) fn finish_send(&mut self, broker: &mut Broker<'_>) -> Result<bool, Error> {
        let txn = self.transaction()?;
        let (Arrival { head, duplicate_id }, body) =
            if let Some(arrival) = self.sender.streaming.take() {
                (arrival, session::Body::Uploaded)
            } else if self.sender.body.in_memory().is_some() {
                let arrival = self.encode_whole(broker)?;
                (arrival, session::Body::whole(&self.sender.content))
            } else {
                self.encode_spooled(broker)?
            };
        self.sender.body.clear(broker);

        let detects_duplicates = broker.env().config.duplicate_ids.max > 0;
        let identity = if detects_duplicates {
            duplicate_id.map(Identity::Id)
        } else {
            None
        };
        let message = Message {
            head,
            body,
            confirm: None,
            identity,
            txn,
            pacing: Pacing::Refusable,
        };
        self.channel
            .run_command(broker, Command::Publish(message), self.frame.get("receipt"))
    }
}
