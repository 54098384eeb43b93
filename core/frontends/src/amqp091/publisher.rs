//! A channel's messages on their way in, with their returns and confirms.

use super::returns::LargeReturn;
use super::shared::{Shared, Wait};
use super::{FRAME_ERROR, NO_ROUTE, PRECONDITION_FAILED, Stop, UNEXPECTED_FRAME, refuse};
use bytes::Bytes;
use packhorse_amqp091::{Frame, Method, Properties, Table};
use packhorse_content::amqp091::{DIRECT_REPLY_TO, Envelope, Incoming};
use packhorse_content::stream::CHUNK_BYTES;
use packhorse_content::view::Arrival;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Answer, CloseReason, LinkRef, Pacing, Payload, ProducerSignal, Receipt, TxnHandle,
};
use packhorse_model::{Host, Identity, QueueName};
use packhorse_session::links::{Broker, LARGE_FROM_BYTES, LinkSpec, Producer, Published, Spool};
use packhorse_session::session::{Body, Link, Message, Upload};

/// The class id and method id of `basic.publish`.
pub(super) const PUBLISH: (u16, u16) = (60, 40);
const MAX_BODY_BYTES: u64 = 128 << 20;
/// Once a connection has published this many bytes in one turn, counting each queue's copy, its
/// input waits for the next turn. The store can then write the batch.
const TURN_BYTES: usize = 8 << 20;
/// The maximum buffer capacity that a channel keeps between messages.
const KEPT_BYTES: usize = 256 << 10;

/// How the body of an arriving message is handled. Routing decides this before the body arrives.
enum BodyHandling {
    /// The body is collected in memory, and published to this number of queues.
    Stored {
        copies: usize,
    },
    /// The body is large, and streams into the files of its queues.
    Uploaded,
    /// The message is mandatory and unroutable, so it goes back to the client.
    Returned,
    /// As `Returned`, for a large body, which is spooled until it is complete.
    Spooled(Box<Spool>),
    /// The message is unroutable, and is discarded.
    Dropped,
    Refused(Box<Error>),
}

/// The next frame that the publisher expects.
#[derive(Default)]
enum Expects {
    #[default]
    Method,
    Header {
        is_mandatory: bool,
    },
    Body {
        arrival: Arrival,
        missing: usize,
        handling: BodyHandling,
    },
}

/// A large unroutable message that is being sent back. It is confirmed only after that.
struct Returning {
    frames: LargeReturn,
    arrival: Arrival,
    txn: Option<TxnHandle>,
}

#[derive(Default)]
pub(super) struct Publisher {
    channel: u16,
    pub(super) relay: Option<Box<Producer>>,
    pub(super) confirms: bool,
    expects: Expects,
    returning: Option<Box<Returning>>,
    exchange: String,
    key: String,
    /// The part of the arriving message that is in memory, in its stored form. For a message that
    /// goes back to the client, this holds the frames of `basic.return` instead.
    content: Vec<u8>,
    /// The number of messages since `confirm.select`, which is also the latest confirm tag.
    published: u64,
    /// The number of messages that have been acked or nacked.
    answered: u64,
    /// The highest tag that has been acked or nacked.
    highest: u64,
    /// The confirm tag of the latest mandatory message that went to exactly one queue.
    last_mandatory_tag: u64,
}

impl Publisher {
    pub(super) fn new(channel: u16) -> Publisher {
        Publisher {
            channel,
            ..Publisher::default()
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.expects, Expects::Method)
    }

    pub(super) fn has_link(&self, link: LinkRef) -> bool {
        self.relay
            .as_ref()
            .is_some_and(|relay| relay.producer_state().link == link)
    }

    pub(super) fn owes_confirms(&self) -> bool {
        self.answered < self.published
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        match &self.expects {
            Expects::Body {
                handling: BodyHandling::Spooled(body),
                ..
            } => self.content.len() + body.buffered_bytes(),
            _ => self.content.len(),
        }
    }

    pub(super) fn shrink(&mut self) {
        self.content.shrink_to_fit();
    }

    /// Runs `basic.publish`, whose content follows. The channel's first message opens its link.
    pub(super) fn begin(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        exchange: &str,
        key: &str,
        is_mandatory: bool,
    ) -> Result<(), Stop> {
        if self.relay.is_none() {
            let Some(Link::Producer(relay)) = shared.opened.take() else {
                let link = shared.next_link(self.channel)?;
                return shared.begin_open(broker, link, None, LinkSpec::PRODUCER);
            };
            self.relay = Some(relay);
        }

        // This only checks that the name does not reach into another virtual host.
        if !Host::of(exchange).is_default() {
            shared.qualify(exchange)?;
        }

        exchange.clone_into(&mut self.exchange);
        key.clone_into(&mut self.key);
        self.expects = Expects::Header { is_mandatory };
        Ok(())
    }

    /// Handles a content header or a body frame, and publishes the message when it is complete.
    pub(super) fn on_content(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        frame: &Frame<'_>,
        reply_queue: Option<&QueueName>,
        txn: Option<TxnHandle>,
    ) -> Result<(), Stop> {
        match (&mut self.expects, *frame) {
            (&mut Expects::Header { is_mandatory }, Frame::Header(length, mut properties)) => {
                let limit = broker.env().config.max_message_bytes.min(MAX_BODY_BYTES);
                if length > limit {
                    let text =
                        format!("message size {length} is larger than configured max size {limit}");
                    return refuse(PRECONDITION_FAILED, text);
                }
                if properties.reply_to == Some(DIRECT_REPLY_TO.as_bytes()) {
                    let Some(name) = reply_queue else {
                        return refuse(PRECONDITION_FAILED, "fast reply consumer does not exist");
                    };
                    properties.reply_to = Some(name.as_str().as_bytes());
                }
                self.expects =
                    self.route(broker, shared, properties, length as u32, is_mandatory, txn)?;
            }
            (Expects::Body { missing, .. }, Frame::Body(part)) if part.len() > *missing => {
                let text = format!(
                    "the body must end after {missing} more bytes, got {}",
                    part.len()
                );
                return refuse(FRAME_ERROR, text);
            }
            (
                Expects::Body {
                    missing, handling, ..
                },
                Frame::Body(part),
            ) => {
                *missing -= part.len();
                match handling {
                    BodyHandling::Stored { .. } => self.content.extend_from_slice(part),
                    BodyHandling::Uploaded => {
                        self.content.extend_from_slice(part);
                        if *missing == 0 || self.content.len() as u64 >= CHUNK_BYTES {
                            let relay = self.relay.as_mut().expect("the message has begun");
                            let chunk = Upload::Append(Bytes::copy_from_slice(&self.content));
                            self.content.clear();
                            if let Err(error) = shared.session.upload(broker, relay, chunk) {
                                *handling = BodyHandling::Refused(error.into());
                            }
                        }
                    }
                    BodyHandling::Spooled(body) => {
                        body.append(broker, shared.session.peer.origin, part)
                    }
                    BodyHandling::Returned => Frame::encode_body(
                        part,
                        shared.frame_bytes,
                        self.channel,
                        &mut self.content,
                    ),
                    BodyHandling::Dropped | BodyHandling::Refused(_) => {}
                }
            }
            _ => {
                return refuse(
                    UNEXPECTED_FRAME,
                    "a message must be basic.publish, a content header and its body, in this order",
                );
            }
        }

        if let Expects::Body { missing: 0, .. } = self.expects
            && let Expects::Body {
                arrival, handling, ..
            } = std::mem::take(&mut self.expects)
        {
            self.finish(broker, shared, arrival, handling, txn)?;
        }
        Ok(())
    }

    /// Routes a message when its content header arrives, and encodes all but the body into
    /// `content`. Returns the state in which the body is received.
    fn route(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        properties: Properties<'_>,
        length: u32,
        is_mandatory: bool,
        txn: Option<TxnHandle>,
    ) -> Result<Expects, Stop> {
        // A large message is written while it arrives, so it cannot wait for space afterwards.
        if length as usize > LARGE_FROM_BYTES && broker.is_disk_full() {
            shared.await_space(broker);
            return Err(Stop::Again);
        }

        let relay = self.relay.as_mut().expect("the message has begun");
        let envelope = Envelope {
            exchange: &self.exchange,
            key: &self.key,
        };
        broker
            .check_message(relay, None, || properties.user_id)
            .or_else(|error| refuse(PRECONDITION_FAILED, error.text))?;

        let peer = &shared.session.peer;
        let headers = properties.headers.unwrap_or_default();
        let mut refusal = None;
        if let Err(error) = broker.check_routes(&peer.host_prefix, envelope, headers) {
            let receipt = Receipt {
                link: peer.origin,
                tag: 0,
            };
            if broker.await_routes(receipt) {
                return shared.retry_after(Wait::Answers(1));
            }
            // A message that gets no answer follows the bindings that this node knows.
            if self.confirms || txn.is_some() {
                broker.note_refused_send();
                refusal = Some(error);
            }
        }

        let routed = match refusal {
            Some(error) => Err(error),
            None => relay.address_exchange(broker, (&peer.host_prefix, envelope), &properties, &[]),
        };
        if let Some(handle) = txn
            && routed.is_ok()
        {
            let txns = &mut shared.session.txns;
            relay.note_exchange(broker, txns, handle, &peer.host_prefix, envelope.exchange);
        }

        let handling = match routed {
            Ok(routing) if routing.copies > 0 => BodyHandling::Stored {
                copies: routing.copies,
            },
            Ok(_) if is_mandatory => BodyHandling::Returned,
            Ok(_) => BodyHandling::Dropped,
            Err(error) if error.kind == ErrorKind::NotJoined => BodyHandling::Refused(error.into()),
            Err(error) => return Err(error.into()),
        };
        if is_mandatory && matches!(handling, BodyHandling::Stored { copies: 1 }) {
            // This is the tag that `finish` will give the message.
            self.last_mandatory_tag = self.published + u64::from(self.confirms);
        }

        let mut stored = properties;
        if broker.env().populates_user_id
            && let Some(user) = shared.session.peer.user.user()
        {
            stored.user_id = Some(user.as_bytes());
        }
        let incoming = Incoming {
            envelope,
            properties: stored,
            length,
            broker_ms: broker.env().broker_ms,
        };
        let arrival = incoming
            .encode(&mut shared.buffers, &mut self.content)
            .map_err(Error::from)?;
        if let BodyHandling::Returned = handling {
            self.encode_return(properties, length);
        }

        let is_large = length > 0 && self.content.len() + length as usize > LARGE_FROM_BYTES;
        let handling = match handling {
            BodyHandling::Stored { .. } if is_large => BodyHandling::Uploaded,
            BodyHandling::Returned if is_large => BodyHandling::Spooled(Box::default()),
            handling => handling,
        };
        Ok(Expects::Body {
            arrival,
            missing: length as usize,
            handling,
        })
    }

    /// Replaces `content` with the frames that precede the body of a returned message.
    fn encode_return(&mut self, properties: Properties<'_>, length: u32) {
        self.content.clear();
        let method = Method::Return {
            code: NO_ROUTE.0,
            text: NO_ROUTE.1,
            exchange: &self.exchange,
            key: &self.key,
        };
        Frame::Method(method).encode(self.channel, &mut self.content);

        let headers = properties
            .headers
            .map(|headers| Table::encode(headers.iter().filter(|(name, _)| *name != "BCC")));
        let returned = Properties {
            headers: headers.as_deref().map(Table),
            ..properties
        };
        Frame::Header(length.into(), returned).encode(self.channel, &mut self.content);
    }

    /// Publishes a complete message. An unroutable message is published too, with an empty body, so
    /// that it is confirmed like any other.
    fn finish(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        arrival: Arrival,
        handling: BodyHandling,
        txn: Option<TxnHandle>,
    ) -> Result<(), Stop> {
        if let BodyHandling::Spooled(body) = handling {
            return self.begin_return(broker, shared, arrival, *body, txn);
        }

        self.published += u64::from(self.confirms);
        let confirm = self.confirms.then_some(self.published);
        let relay = self.relay.as_mut().expect("the message has begun");
        let body = match handling {
            BodyHandling::Stored { copies } => {
                shared.copied_bytes += copies * self.content.len();
                Ok(Body::Small(Payload::Slice(&self.content)))
            }
            BodyHandling::Uploaded => Ok(Body::Uploaded),
            BodyHandling::Returned => {
                shared.excess_bytes += self.content.len();
                shared.output.next_frame().append(&mut self.content);
                Ok(Body::Small(Payload::Slice(&[])))
            }
            BodyHandling::Spooled(_) | BodyHandling::Dropped => {
                Ok(Body::Small(Payload::Slice(&[])))
            }
            BodyHandling::Refused(error) => Err(*error),
        };

        let detects_duplicates = broker.env().config.duplicate_ids.max > 0;
        let identity = if detects_duplicates {
            arrival.duplicate_id.map(Identity::Id)
        } else {
            None
        };
        // Clients expect a full disk to block them, and some give up a refused message.
        let pacing = if self.confirms || txn.is_some() {
            Pacing::Blockable
        } else {
            Pacing::Unrefusable
        };
        let result = body.and_then(|body| {
            let message = Message {
                head: arrival.head,
                body,
                confirm,
                identity,
                txn,
                pacing,
            };
            shared.session.publish(broker, relay, message)
        });

        shared.needs_barrier = true;
        shared.wait = if relay.producer_state().has_backlog {
            Some(Wait::Backlog(self.channel))
        } else if shared.copied_bytes > TURN_BYTES {
            Some(Wait::NextTurn)
        } else {
            None
        };
        self.content.clear();
        self.content.shrink_to(KEPT_BYTES);

        match result {
            // A transaction must not commit without the message.
            Err(error) if txn.is_some() => return Err(error.into()),
            Err(error) | Ok(Published::Refused(error)) => {
                self.on_refused(broker, shared, confirm, &error)
            }
            Ok(_) => {}
        }
        Ok(())
    }

    /// Begins to send a large unroutable message back. The connection's input waits meanwhile,
    /// because the return must precede the message's confirm.
    #[cold]
    fn begin_return(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        arrival: Arrival,
        mut body: Spool,
        txn: Option<TxnHandle>,
    ) -> Result<(), Stop> {
        let length = body.length();
        let reader = body.open_reader(broker);
        body.clear(broker);
        let reader = match reader {
            Ok(reader) => reader,
            Err(error) => {
                return self.finish(
                    broker,
                    shared,
                    arrival,
                    BodyHandling::Refused(error.into()),
                    txn,
                );
            }
        };

        let link = self
            .relay
            .as_ref()
            .expect("the message has begun")
            .producer_state()
            .link;
        let frames = LargeReturn::new(link, std::mem::take(&mut self.content), reader, length);
        self.returning = Some(Box::new(Returning {
            frames,
            arrival,
            txn,
        }));
        shared.turns.push_back(link);
        shared.wait = Some(Wait::Return(self.channel));
        Ok(())
    }

    pub(super) fn continue_return(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if let Some(returning) = &mut self.returning {
            returning.frames.take_turn(broker, shared);
        }
    }

    /// Writes a chunk of the message that is being sent back, and confirms it after the last.
    fn on_return_read(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        chunk: Option<Bytes>,
    ) -> Result<(), Stop> {
        let Some(returning) = &mut self.returning else {
            return Ok(());
        };
        let has_ended = returning.frames.on_read(shared, chunk);
        if has_ended && let Some(returning) = self.returning.take() {
            returning.frames.close(broker, shared);
            return self.finish(
                broker,
                shared,
                returning.arrival,
                BodyHandling::Dropped,
                returning.txn,
            );
        }
        Ok(())
    }

    pub(super) fn handle(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        answer: Answer,
    ) -> Result<(), Stop> {
        match answer {
            Answer::Confirmed { first, last } => self.confirm(shared, first, last),
            Answer::Rejected { tag, error } => self.on_refused(broker, shared, Some(tag), &error),

            Answer::Producer(ProducerSignal::SpoolRead(chunk)) => {
                return self.on_return_read(broker, shared, chunk);
            }
            Answer::Producer(signal) if let Some(relay) = &mut self.relay => {
                let (backlog, _credit) = shared.session.on_signal(broker, relay, signal, 0);
                for resumed in backlog {
                    if shared.wait == Some(Wait::Backlog(self.channel)) {
                        shared.wait = None;
                    }
                    if let Published::Refused(error) = resumed.result {
                        self.on_refused(broker, shared, resumed.confirm, &error);
                    }
                }
            }

            Answer::Ended(error) => return Err(error.into()),
            _ => {}
        }

        Ok(())
    }

    /// Confirms the tags from `first` to `last`. An ack with `multiple` also covers all earlier
    /// tags, so it is used only if those are answered. Otherwise each tag gets its own frame.
    fn confirm(&mut self, shared: &mut Shared, first: u64, last: u64) {
        self.answered += last - first + 1;
        self.highest = self.highest.max(last);

        let has_no_gaps = self.answered == last && self.highest == last;
        if has_no_gaps {
            let method = Method::Ack {
                tag: last,
                multiple: first < last,
            };
            return shared.write(self.channel, method);
        }
        for tag in first..=last {
            let method = Method::Ack {
                tag,
                multiple: false,
            };
            shared.write(self.channel, method)
        }
    }

    #[cold]
    fn on_refused(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        confirm: Option<u64>,
        error: &Error,
    ) {
        // A message whose queue was deleted is still confirmed, as if the deletion had come just
        // after it. Any other queues have stored their copies.
        //
        // The exception is a mandatory message that had only this queue. It is too late to return
        // it, so it gets a nack. Any tag up to `last_mandatory_tag` may be such a message.
        let is_queue_gone = matches!(error.kind, ErrorKind::Deleted | ErrorKind::Lapsed);
        let may_be_mandatory = confirm.is_some_and(|tag| tag <= self.last_mandatory_tag);
        if is_queue_gone && !may_be_mandatory {
            if let Some(tag) = confirm {
                self.confirm(shared, tag, tag);
            }
            return;
        }

        shared.warn(broker, error);
        if let Some(tag) = confirm {
            self.answered += 1;
            self.highest = self.highest.max(tag);
            let method = Method::Nack {
                tag,
                multiple: false,
                requeue: false,
            };
            shared.write(self.channel, method);
        }
    }

    pub(super) fn shut(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        let Publisher {
            relay,
            expects,
            returning,
            ..
        } = std::mem::take(self);
        if let Expects::Body {
            handling: BodyHandling::Spooled(mut body),
            ..
        } = expects
        {
            body.clear(broker);
        }
        if let Some(returning) = returning {
            returning.frames.close(broker, shared);
        }
        if let Some(relay) = relay {
            shared.end_link(broker, Link::Producer(relay), CloseReason::Lost);
        }
    }
}
