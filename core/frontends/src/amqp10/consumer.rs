//! Links on which the peer receives: encodes what their pumps deliver, and gives blocked links
//! their turns.

use super::errors::Refused;
use super::link::{Kind, Link, Wire};
use super::plain::Plain;
use super::rollback::Tags;
use super::{Connection, txn_id};
use bytes::{Buf, Bytes};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{DeliveryState, Map, TransactionalState};
use packhorse_amqp10::engine::{self, LinkId, Misuse, Piece, SendParams, SessionId};
use packhorse_content::amqp10::{Front, Stamp, put_front};
use packhorse_content::stream::{Outline, Target};
use packhorse_engine::mail::Answer;
use packhorse_model::EntryKey;
use packhorse_session::links::{Broker, Window};
use packhorse_session::session::{Delivery, Pump, Sink, Unsent, clip};

/// Size above which a body is sent in chunks, so that the output stays within its limit.
const WHOLE_UP_TO_BYTES: usize = 256 << 10;

/// A link on which the peer receives.
#[derive(Debug)]
pub(super) struct Outbound {
    pub(super) pump: Pump,
    pub(super) tags: Option<Box<Tags>>,
    sending: Option<Box<Sending>>,
    /// The link is listed in [`Outflow::blocked`].
    is_blocked: bool,
}

impl Outbound {
    pub(super) fn new(pump: Pump, tags: Option<Box<Tags>>) -> Outbound {
        Outbound {
            pump,
            tags,
            sending: None,
            is_blocked: false,
        }
    }

    /// Aborts the delivery in progress, if any.
    pub(super) fn abort(&mut self, engine: &mut engine::Connection, link: LinkId) {
        if self.sending.take().is_some() {
            let _ = engine.abort_delivery(link);
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.pump.consumer.free_spare();
        if let Some(tags) = self.tags.as_mut()
            && self.pump.consumer.state().in_flight == 0
        {
            tags.forget_deliveries();
        }
    }

    pub(super) fn uses_rollback_extension(&self) -> bool {
        self.tags.is_some()
    }

    pub(super) fn is_sending(&self) -> bool {
        self.sending.is_some()
    }
}

/// What a blocked link does when it gets credit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfBlocked {
    /// The link tries to send at once.
    Retry,
    /// The link keeps its place among the blocked links, which `unblock` resumes in order.
    AwaitTurn,
}

/// The unsent part of a delivery that is sent in chunks.
#[derive(Debug, Default)]
struct Sending {
    header: Vec<u8>,
    chunk: Bytes,
    /// Nothing follows `chunk`.
    is_last: bool,
    /// The data from which a large message's header is encoded, and the length of the stored
    /// content. Encoding needs the first chunk, so this is kept until that has been read.
    unrendered: Option<(Front, u64)>,
}

impl Sending {
    /// Sets the next chunk to send. With the first chunk, this also encodes the header. `length` is
    /// then used in place of the stored content's length, if it is given.
    fn push(&mut self, chunk: Bytes, length: Option<u64>, broker_ms: u64, limits: &Limits) {
        let mut skip = 0;
        if let Some((front, stored_length)) = self.unrendered.take() {
            let length = length.unwrap_or(stored_length);
            skip =
                put_front(&mut self.header, &front, &chunk, length, broker_ms, limits).unwrap_or(0);
        }
        self.chunk = chunk.slice(skip..);
    }

    /// Sends as much as the engine takes. Returns whether the delivery is complete.
    fn send(&mut self, engine: &mut engine::Connection, link: LinkId) -> Result<bool, Misuse> {
        if !self.header.is_empty() {
            let sent = engine.send_chunk(
                link,
                Piece::Copy(&self.header),
                self.chunk.is_empty() && self.is_last,
            )?;
            self.header.drain(..sent.consumed);
            if sent.done || !self.header.is_empty() {
                return Ok(sent.done);
            }
        }

        if self.chunk.is_empty() && !self.is_last {
            return Ok(false);
        }
        let sent = engine.send_chunk(link, Piece::Share(&self.chunk), self.is_last)?;
        self.chunk.advance(sent.consumed);
        Ok(sent.done)
    }
}

/// What the consumer links of a connection share.
#[derive(Default)]
pub(super) struct Outflow {
    /// Links that wait for the session window, for space in the output or for a chunk, oldest
    /// first.
    blocked: Vec<u64>,
    /// Reused buffer for the header of an outgoing message.
    header: Vec<u8>,
}

impl Outflow {
    pub(super) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.header = Vec::new();
    }
}

pub(super) fn window(engine: &engine::Connection, link: LinkId) -> Window {
    Window {
        credit: engine.credit(link),
        drain: engine.draining(link),
    }
}

/// Encodes the deliveries of one link while its pump runs.
struct Sender<'a> {
    engine: &'a mut engine::Connection,
    limits: &'a Limits,
    header: &'a mut Vec<u8>,
    wire: &'a Wire,
    tags: &'a mut Option<Box<Tags>>,
    sending: &'a mut Option<Box<Sending>>,
    /// The bridge that the link belongs to, and the link's token.
    bridge: Option<(&'a mut Plain, u64)>,
    /// Why the link must be detached.
    failure: Option<Misuse>,
}

impl Sender<'_> {
    /// Prepares the fields of a delivery's first `transfer` and the data for its message header,
    /// and calls `send` with both.
    #[inline]
    fn with_params(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        send: impl FnOnce(&mut Self, &SendParams<'_>, Front, &mut Delivery) -> Result<(), Misuse>,
    ) -> Result<(), Unsent> {
        let message = &mut delivery.message;
        let txn_id = delivery
            .txn
            .map(|(txn, handle)| txn_id::encode(txn, handle));
        let state = txn_id.as_ref().map(|id| {
            DeliveryState::Transactional(TransactionalState {
                txn_id: id,
                outcome: None,
            })
        });
        let tag = self.tags.as_mut().map(|tags| tags.assign(delivery.id));
        let params = SendParams {
            tag: tag.as_ref().map(|tag| &tag[..]),
            token: delivery.id.map_or(0, |id| id.0 as u64),
            settled: delivery.id.is_none(),
            format: message.head.delivery_format(),
            state: state.as_ref(),
            ..SendParams::default()
        };

        let stamp = self.bridge.as_mut().map(|(plain, token)| {
            plain.wake(*token);
            let entry = EntryKey {
                queue: delivery.queue,
                sequence: message.key.sequence,
            };
            Stamp::new(broker.env().id, entry, &message.head)
        });
        let front = Front {
            head: message.head,
            deliveries: message.deliveries,
            overlay: std::mem::take(&mut message.overlay),
            stamp,
            qualifies_reply_to: !self.wire.is_jms,
            adds_replay_property: self.wire.is_jms,
        };
        send(self, &params, front, delivery)
            .map_err(|misuse| self.refuse(delivery, misuse, delivery.message.content.length()))
    }

    /// Skips a message that is too large for the peer. Any other error ends the link.
    #[cold]
    fn refuse(&mut self, delivery: &Delivery, misuse: Misuse, length: u64) -> Unsent {
        // A pre-settled message cannot be skipped without losing it silently.
        let is_pre_settled = delivery.id.is_none();
        if misuse != Misuse::TooLarge || is_pre_settled {
            return self.fail(misuse);
        }

        self.abort();
        let name = clip(&self.wire.name);
        let max = self.engine.peer_max_message_size(self.wire.id).unwrap_or(0);
        Unsent::TooLarge(format!(
            "link \"{name}\" accepts messages of at most {max} bytes, so a message of {length} bytes was skipped"
        ))
    }

    fn fail(&mut self, misuse: Misuse) -> Unsent {
        self.failure = Some(misuse);
        Unsent::Failed
    }

    fn exceeds_peer_limit(&self, length: u64) -> bool {
        self.engine
            .peer_max_message_size(self.wire.id)
            .is_some_and(|max| max > 0 && length > max)
    }

    fn begin_chunks(&mut self, params: &SendParams<'_>, sending: Sending) -> Result<(), Misuse> {
        self.engine.begin_delivery(self.wire.id, params)?;
        *self.sending = Some(Box::new(sending));
        Ok(())
    }

    /// Continues the delivery in progress, if there is one.
    #[inline]
    fn flush(&mut self) -> Result<(), Unsent> {
        let Some(sending) = self.sending.as_mut() else {
            return Ok(());
        };
        let is_complete = sending
            .send(self.engine, self.wire.id)
            .map_err(|misuse| self.fail(misuse))?;
        if is_complete {
            *self.sending = None;
        }
        Ok(())
    }
}

impl Sink for Sender<'_> {
    const SHARE_FROM_BYTES: u64 = engine::SHARE_FROM_BYTES as u64;

    fn target(&self) -> Target {
        Target::Amqp10
    }

    fn window(&self) -> Window {
        window(self.engine, self.wire.id)
    }

    #[inline]
    fn can_begin(&self) -> bool {
        self.engine.sendable(self.wire.id)
    }

    fn can_continue(&self) -> bool {
        self.sending
            .as_ref()
            .is_none_or(|sending| sending.chunk.is_empty() && !sending.is_last)
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        let withheld = self
            .sending
            .as_ref()
            .map_or(0, |sending| sending.chunk.len());
        self.engine.output_len() + withheld
    }

    fn is_suspended(&self) -> bool {
        self.sending.is_some()
    }

    /// Sends a message that is in memory: in one piece if it fits, and otherwise in chunks.
    #[inline]
    fn send(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent> {
        self.with_params(broker, delivery, |this, params, front, delivery| {
            let id = this.wire.id;
            let length = delivery.message.content.length();
            this.header.clear();
            let skip = put_front(
                this.header,
                &front,
                content,
                length,
                broker.env().broker_ms,
                this.limits,
            )
            .unwrap_or(0);

            // The new header replaces the first `skip` bytes of the stored content.
            let rest = &content[skip..];
            let mut shared = delivery.message.body.take();
            if let Some(bytes) = &mut shared {
                bytes.advance(skip);
            }

            if content.len() <= WHOLE_UP_TO_BYTES
                && this.engine.fits(id, this.header.len() + rest.len())
            {
                let piece = shared.as_ref().map_or(Piece::Copy(rest), Piece::Share);
                return this
                    .engine
                    .send(id, params, &[Piece::Copy(this.header), piece])
                    .map(drop);
            }

            let chunk = shared.unwrap_or_else(|| Bytes::copy_from_slice(rest));
            let sending = Sending {
                header: this.header.clone(),
                chunk,
                is_last: true,
                unrendered: None,
            };
            this.begin_chunks(params, sending)
        })?;
        self.flush()
    }

    fn announce(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        is_converted: bool,
    ) -> Result<(), Unsent> {
        self.with_params(broker, delivery, |this, params, front, delivery| {
            let length = delivery.message.content.length();
            if !is_converted && this.exceeds_peer_limit(length) {
                return Err(Misuse::TooLarge);
            }
            let sending = Sending {
                unrendered: Some((front, length)),
                ..Sending::default()
            };
            this.begin_chunks(params, sending)
        })
    }

    fn begin(
        &mut self,
        broker: &Broker<'_>,
        delivery: &Delivery,
        outline: &Outline,
    ) -> Result<bool, Unsent> {
        let Some(sending) = self.sending.as_mut() else {
            return Ok(false);
        };
        sending.push(
            outline.fields.clone(),
            Some(outline.fields.len() as u64),
            broker.env().broker_ms,
            self.limits,
        );

        let length = (sending.header.len() + sending.chunk.len()) as u64 + outline.length;
        if self.exceeds_peer_limit(length) {
            return Err(self.refuse(delivery, Misuse::TooLarge, length));
        }
        self.flush()?;
        Ok(false)
    }

    fn append(&mut self, broker: &Broker<'_>, chunk: Bytes, is_last: bool) -> Result<(), Unsent> {
        if let Some(sending) = self.sending.as_mut() {
            sending.push(chunk, None, broker.env().broker_ms, self.limits);
            sending.is_last = is_last;
        }
        self.flush()
    }

    fn abort(&mut self) {
        if self.sending.take().is_some() {
            let _ = self.engine.abort_delivery(self.wire.id);
        }
    }

    fn drained(&mut self) {
        let _ = self.engine.drained(self.wire.id);
    }
}

impl Connection {
    /// Handles a consumer's `flow`. `opened` is the link's session, if the frame has also opened
    /// its window.
    pub(super) fn on_flow(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        properties: Option<Map<'_>>,
        opened: Option<SessionId>,
    ) {
        if self.stale_prefetch.is_some() {
            self.check_prefetch_on_flow(broker, token);
            self.check_suspects_on_flow(broker, token);
        }

        //= amqp10 4.4.3
        let id = properties
            .and_then(|properties| properties.get("txn-id"))
            .map(|id| id.as_binary().unwrap_or_default());
        match self.links.get(token) {
            Some(Link {
                kind: Kind::Opening(opening),
                ..
            }) => opening.credit_txn = id.map(Vec::from),
            // A blocked link waits for its turn, even if its own frame opens the window.
            _ if opened.is_some() => self.use_credit(broker, token, id, IfBlocked::AwaitTurn),
            _ => self.use_credit(broker, token, id, IfBlocked::Retry),
        }
        if opened.is_some() {
            self.unblock(broker, opened);
        }
    }

    /// Records the transaction that the link's credit is for, and sends what the credit allows.
    pub(super) fn use_credit(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        txn_id: Option<&[u8]>,
        if_blocked: IfBlocked,
    ) {
        let Some((wire, outbound)) = self.links.outbound(token) else {
            return;
        };

        let txns = &mut self.session.txns;
        let txn = match txn_id.map(|id| txn_id::resolve(txns, id)).transpose() {
            Ok(Some(_)) if wire.is_pre_settled => {
                let why = "pre-settled deliveries cannot be acquired in a transaction; attach without that mode";
                return self.fail_link(broker, token, &Refused::new("amqp:not-implemented", why));
            }
            Ok(txn) => txn,
            Err(why) => return self.fail_link(broker, token, &why),
        };

        outbound.pump.consumer.on_credit(txns, txn);
        let awaits_turn = if_blocked == IfBlocked::AwaitTurn && outbound.is_blocked;
        if !awaits_turn {
            self.run_pump(broker, token, None);
        }
    }

    /// Runs a link's pump with an `answer` from its queue. Without an answer, the pump sends the
    /// waiting deliveries and passes the peer's credit on to the queue.
    #[inline]
    pub(super) fn run_pump(&mut self, broker: &mut Broker<'_>, token: u64, answer: Option<Answer>) {
        // The queue takes back the deliveries of a closed link.
        let Some((wire, outbound)) = self.links.outbound(token) else {
            return;
        };
        let Outbound {
            pump,
            tags,
            sending,
            is_blocked,
        } = outbound;
        let Outflow { blocked, header } = &mut self.outflow;
        let bridge = self
            .remote
            .as_mut()
            .and_then(|remote| Some((remote.plain.as_mut()?, token)));
        let engine = &mut self.engine;
        let limits = &self.limits;
        let mut sender = Sender {
            engine,
            limits,
            header,
            wire,
            tags,
            sending,
            bridge,
            failure: None,
        };

        // A new message or a drain does not change a blocked link's place. Any other run is its
        // turn, after which it goes to the end of the list if it blocks again.
        let has_turn = !matches!(answer, Some(Answer::Deliver(_) | Answer::Drained { .. }));
        if has_turn && *is_blocked {
            *is_blocked = false;
            blocked.retain(|other| *other != token);
        }

        let has_failed = has_turn && sender.flush().is_err();
        let blocks = if has_failed {
            false
        } else {
            pump.pump(broker, &mut self.session.txns, answer, &mut sender)
        };
        if let Some(misuse) = sender.failure {
            let id = wire.id;
            self.fail_sending(broker, token, id, misuse);
        } else if blocks && !*is_blocked {
            *is_blocked = true;
            blocked.push(token);
        }
    }

    /// Resumes the blocked links of one session, or of all sessions. The first link that sends may
    /// use up the whole window, so for fairness it moves to the end of the list.
    pub(super) fn unblock(&mut self, broker: &mut Broker<'_>, session: Option<SessionId>) {
        let mut first_to_send = None;
        for token in std::mem::take(&mut self.outflow.blocked) {
            let Some((wire, outbound)) = self.links.outbound(token) else {
                continue;
            };
            if session.is_some_and(|session| session != wire.session) {
                self.outflow.blocked.push(token);
            } else {
                outbound.is_blocked = false;
                let written = self.engine.output_len();
                self.run_pump(broker, token, None);
                let has_sent = self.engine.output_len() > written;
                if has_sent && first_to_send.is_none() {
                    first_to_send = Some(token);
                }
            }
        }

        if let Some(index) = self
            .outflow
            .blocked
            .iter()
            .position(|token| Some(*token) == first_to_send)
        {
            self.outflow.blocked[index..].rotate_left(1);
        }
    }

    #[cold]
    fn fail_sending(&mut self, broker: &mut Broker<'_>, token: u64, id: LinkId, misuse: Misuse) {
        let why = if misuse == Misuse::TooLarge {
            let _ = self.engine.abort_delivery(id);
            let max = self.engine.peer_max_message_size(id).unwrap_or(0);
            let text =
                format!("the next message exceeds the link's max-message-size of {max} bytes");
            Refused::new("amqp:link:message-size-exceeded", text)
        } else {
            let text = format!("a delivery could not be sent: {misuse}");
            Refused::new("amqp:internal-error", text)
        };
        self.fail_link(broker, token, &why);
    }
}
