//! Links on which the peer receives: passes its credit on, and sends deliveries whole or in chunks.

use super::errors::Refused;
use super::link::{Kind, Link};
use super::rollback::Tags;
use super::{Connection, txn_id};
use crate::content::amqp10::{Front, Stamp, put_front};
use crate::content::needs_conversion;
use crate::content::stream::{Progress, Target};
use crate::frontend::clip;
use crate::io::Level;
use crate::links::{Broker, Consumer, DeliveryId, Window};
use crate::mail::Deliver;
use bytes::{Buf, Bytes};
use packhorse_amqp10::codec::{DeliveryState, Map, TransactionalState};
use packhorse_amqp10::engine::{self, LinkId, Misuse, Piece, SHARE_FROM_BYTES, SendParams, SessionId};
use packhorse_model::{Content, EntryKey};

/// Size above which a body is sent in chunks, so that the output stays within its limit.
const WHOLE_UP_TO_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct Outbound {
    pub(super) consumer: Box<Consumer>,
    pub(super) tags: Option<Box<Tags>>,
    sending: Option<Box<Sending>>,
}

impl Outbound {
    pub(super) fn new(consumer: Box<Consumer>, tags: Option<Box<Tags>>) -> Outbound {
        Outbound { consumer, tags, sending: None }
    }

    /// Aborts the delivery in progress, if any.
    pub(super) fn abort(&mut self, engine: &mut engine::Connection, link: LinkId) {
        if self.sending.take().is_some() {
            let _ = engine.abort_delivery(link);
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.consumer.shrink_to_fit();
        if let Some(tags) = self.tags.as_mut().filter(|_| self.consumer.in_flight() == 0) {
            tags.forget_deliveries();
        }
    }

    pub(super) fn is_sending(&self) -> bool {
        self.sending.is_some()
    }
}

/// The unsent part of a delivery that is sent in chunks.
#[derive(Debug, Default)]
struct Sending {
    header: Vec<u8>,
    chunk: Bytes,
    /// The source of a large message's header, and its length, until the first chunk has been read.
    unrendered: Option<(Front, u64)>,
    delivery: Option<DeliveryId>,
}

impl Sending {
    /// Sends as much as the engine takes. Returns whether the delivery is complete.
    fn send(&mut self, engine: &mut engine::Connection, link: LinkId, more_follows: bool) -> Result<bool, Misuse> {
        if !self.header.is_empty() {
            let sent = engine.send_chunk(link, Piece::Copy(&self.header), self.chunk.is_empty() && !more_follows)?;
            self.header.drain(..sent.consumed);
            if sent.done || !self.header.is_empty() {
                return Ok(sent.done);
            }
        }
        if self.chunk.is_empty() && more_follows {
            return Ok(false);
        }
        let sent = engine.send_chunk(link, Piece::Share(&self.chunk), !more_follows)?;
        self.chunk.advance(sent.consumed);
        Ok(sent.done)
    }
}

pub(super) fn window(engine: &engine::Connection, link: LinkId) -> Window {
    Window { credit: engine.credit(link), drain: engine.draining(link) }
}

impl Connection {
    /// `opened` is the link's session, if the frame has also opened its window.
    pub(super) fn on_flow(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        properties: Option<Map<'_>>,
        opened: Option<SessionId>,
    ) {
        //= amqp10 4.4.3
        let id =
            properties.and_then(|properties| properties.get("txn-id")).map(|id| id.as_binary().unwrap_or_default());
        match self.links.get(token) {
            Some(Link { kind: Kind::Opening { credit_txn, .. }, .. }) => *credit_txn = id.map(Vec::from),
            // A blocked link waits for its turn, even if its own frame opens the window.
            _ if opened.is_some() && self.blocked.contains(&token) => _ = self.note_credit(broker, token, id),
            _ => self.on_credit(broker, token, id),
        }
        if opened.is_some() {
            self.unblock(broker, opened);
        }
    }

    pub(super) fn on_credit(&mut self, broker: &mut Broker<'_>, token: u64, txn_id: Option<&[u8]>) {
        if self.note_credit(broker, token, txn_id) {
            self.resume(broker, token);
        }
    }

    /// Records the transaction that the link's credit is for. Returns whether the link is still open.
    fn note_credit(&mut self, broker: &mut Broker<'_>, token: u64, txn_id: Option<&[u8]>) -> bool {
        let Some((_, outbound)) = self.links.outbound(token) else { return false };
        let txn = txn_id.map(|id| txn_id::resolve(&self.txns, id)).transpose();
        let result = txn.and_then(|txn| Ok(outbound.consumer.on_credit(&mut self.txns, txn)?));
        result.inspect_err(|why| self.fail_link(broker, token, why)).is_ok()
    }

    pub(super) fn on_drained(&mut self, broker: &mut Broker<'_>, token: u64, limit: u64) {
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        broker.on_drained(&mut outbound.consumer, limit, window(&self.engine, wire.id));
        if finish_drain(&mut self.engine, wire.id, outbound) {
            broker.grant(&mut outbound.consumer, window(&self.engine, wire.id));
        }
    }

    #[inline]
    pub(super) fn on_deliver(&mut self, broker: &mut Broker<'_>, token: u64, deliver: Deliver) {
        // The queue takes back the deliveries of a closed link.
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        if let Some(deliver) = broker.on_deliver(&mut outbound.consumer, deliver, self.engine.sendable(wire.id)) {
            self.send(broker, token, deliver);
            if let Some((wire, outbound)) = self.links.outbound(token) {
                broker.regrant(&mut outbound.consumer, || window(&self.engine, wire.id));
            }
        } else if outbound.consumer.has_pending() {
            self.block(broker, token);
        }
    }

    fn block(&mut self, broker: &mut Broker<'_>, token: u64) {
        if let Some((wire, outbound)) = self.links.outbound(token)
            && outbound.consumer.set_blocked(true)
        {
            self.blocked.push(token);
            broker.grant(&mut outbound.consumer, window(&self.engine, wire.id));
        }
    }

    /// Resumes the blocked links of one session, or of all. The first that sends may fill the window, so it comes last next time.
    pub(super) fn unblock(&mut self, broker: &mut Broker<'_>, session: Option<SessionId>) {
        let mut first = None;
        for token in std::mem::take(&mut self.blocked) {
            let Some((wire, outbound)) = self.links.outbound(token) else { continue };
            if session.is_some_and(|session| session != wire.session) {
                self.blocked.push(token);
            } else {
                outbound.consumer.set_blocked(false);
                let written = self.engine.output_len();
                self.resume(broker, token);
                first = first.or((self.engine.output_len() > written).then_some(token));
            }
        }
        if let Some(index) = self.blocked.iter().position(|token| Some(*token) == first) {
            self.blocked[index..].rotate_left(1);
        }
    }

    /// Sends what waits on a link. If all of it fits, the queue may dispatch more.
    fn resume(&mut self, broker: &mut Broker<'_>, token: u64) {
        if self.links.outbound(token).is_some_and(|(_, outbound)| outbound.consumer.set_blocked(false)) {
            self.blocked.retain(|blocked| *blocked != token);
        }
        self.send_chunks(broker, token);
        while let Some((wire, outbound)) = self.links.outbound(token).filter(|(_, outbound)| !outbound.is_sending()) {
            if outbound.consumer.has_pending() && !self.engine.sendable(wire.id) {
                return self.block(broker, token);
            }
            let Some(next) = outbound.consumer.pop_pending() else {
                finish_drain(&mut self.engine, wire.id, outbound);
                return broker.grant(&mut outbound.consumer, window(&self.engine, wire.id));
            };
            self.send(broker, token, next);
        }
    }

    /// Sends a delivery whole, or begins to send it in chunks. The link must be able to send.
    fn send(&mut self, broker: &mut Broker<'_>, token: u64, mut deliver: Deliver) {
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        let mut is_streamed = false;
        if needs_conversion(&deliver.head) {
            let Some(is_whole) = broker.convert_to_amqp10(&mut outbound.consumer, &mut deliver) else { return };
            is_streamed = !is_whole;
        }
        let (delivery, txn) = outbound.consumer.begin_delivery(&mut self.txns, &deliver);
        if is_streamed {
            broker.begin_conversion(&mut outbound.consumer, &deliver, delivery, Target::Amqp10);
        }
        let txn_id = txn.map(|(txn, handle)| txn_id::encode(txn, handle));
        let state =
            txn_id.as_ref().map(|id| DeliveryState::Transactional(TransactionalState { txn_id: id, outcome: None }));
        let tag = outbound.tags.as_mut().map(|tags| tags.assign(delivery));
        let params = SendParams {
            tag: tag.as_ref().map(|tag| &tag[..]),
            token: delivery.map_or(0, |id| id.0 as u64),
            settled: delivery.is_none(),
            format: deliver.head.message_format,
            state: state.as_ref(),
            ..SendParams::default()
        };
        let (id, length) = (wire.id, deliver.content.length());
        let stamp = self.remote.as_mut().and_then(|remote| remote.plain.as_mut()).map(|plain| {
            plain.wake(token);
            let entry = EntryKey { queue: outbound.consumer.queue(), sequence: deliver.key.sequence };
            Stamp::new(broker.id(), entry, &deliver.head)
        });
        let front = Front {
            head: deliver.head,
            deliveries: deliver.deliveries,
            overlay: deliver.overlay,
            stamp,
            qualifies_reply_to: !wire.is_jms,
        };
        let mut begin = |engine: &mut engine::Connection, rest| {
            engine.begin_delivery(id, &params).map(|()| outbound.sending = Some(Box::new(rest)))
        };
        let result = match deliver.content {
            Content::Large { .. } if !is_streamed && exceeds_peer_limit(&self.engine, id, length) => {
                Err(Misuse::TooLarge)
            }
            Content::Body(place) if !is_streamed => {
                let shared =
                    deliver.body.or_else(|| (length >= SHARE_FROM_BYTES as u64).then(|| broker.share_body(place)));
                let content = shared.as_deref().unwrap_or_else(|| broker.body(place));
                self.header.clear();
                let skip =
                    put_front(&mut self.header, &front, content, length, broker.broker_ms(), &self.limits).unwrap_or(0);
                let (rest, shared_rest) = (&content[skip..], shared.as_ref().map(|bytes| bytes.slice(skip..)));
                if length <= WHOLE_UP_TO_BYTES && self.engine.fits(id, self.header.len() + rest.len()) {
                    let piece = shared_rest.as_ref().map_or(Piece::Copy(rest), Piece::Share);
                    self.engine.send(id, &params, &[Piece::Copy(&self.header), piece]).map(drop)
                } else {
                    let chunk = shared_rest.unwrap_or_else(|| Bytes::copy_from_slice(rest));
                    begin(&mut self.engine, Sending { header: self.header.clone(), chunk, ..Sending::default() })
                }
            }
            _ => begin(&mut self.engine, Sending { unrendered: Some((front, length)), delivery, ..Sending::default() }),
        };
        match (result, delivery) {
            (Ok(()), _) if outbound.is_sending() => self.send_chunks(broker, token),
            (Ok(()), _) => {}
            (Err(Misuse::TooLarge), Some(delivery)) => self.pass_over(broker, token, delivery, length),
            // A pre-settled message cannot be passed over without losing it silently.
            (Err(misuse), _) => self.fail_sending(broker, token, id, misuse),
        }
    }

    #[cold]
    fn pass_over(&mut self, broker: &mut Broker<'_>, token: u64, delivery: DeliveryId, length: u64) {
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        let (name, max) = (clip(&wire.name), self.engine.peer_max_message_size(wire.id).unwrap_or(0));
        let text = format!(
            "link \"{name}\" accepts messages of at most {max} bytes, so a message of {length} bytes was skipped"
        );
        broker.log(Level::Warn, self.id, text);
        broker.pass_over(&mut outbound.consumer, delivery);
    }

    #[cold]
    fn fail_sending(&mut self, broker: &mut Broker<'_>, token: u64, id: LinkId, misuse: Misuse) {
        let why = if misuse == Misuse::TooLarge {
            let _ = self.engine.abort_delivery(id);
            let max = self.engine.peer_max_message_size(id).unwrap_or(0);
            Refused::new(
                "amqp:link:message-size-exceeded",
                format!("the next message exceeds the link's max-message-size of {max} bytes"),
            )
        } else {
            Refused::new("amqp:internal-error", format!("a delivery could not be sent: {misuse}"))
        };
        self.fail_link(broker, token, &why);
    }

    /// Continues the delivery in progress, and blocks the link if it cannot be completed now.
    fn send_chunks(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        let (id, Some(sending)) = (wire.id, &mut outbound.sending) else { return };
        match sending.send(&mut self.engine, id, outbound.consumer.has_unread()) {
            Ok(true) => {
                outbound.sending = None;
                broker.end_delivery(&mut outbound.consumer);
            }
            Ok(false) => {
                if sending.chunk.is_empty() {
                    broker.read_large(&mut outbound.consumer);
                }
                self.block(broker, token);
            }
            Err(misuse) => self.fail_sending(broker, token, id, misuse),
        }
    }

    pub(super) fn on_large_loaded(&mut self, broker: &mut Broker<'_>, token: u64, chunk: Option<Bytes>) {
        let Some((wire, outbound)) = self.links.outbound(token) else { return };
        if outbound.consumer.take_stale_read() {
            return self.resume(broker, token);
        }
        let Some(sending) = &mut outbound.sending else { return };
        let render = |sending: &mut Sending, broker: &Broker<'_>, start: &Bytes, whole: Option<u64>| {
            let skip = sending.unrendered.take().and_then(|(front, stored)| {
                put_front(&mut sending.header, &front, start, whole.unwrap_or(stored), broker.broker_ms(), &self.limits)
            });
            sending.chunk = start.slice(skip.unwrap_or(0)..);
        };
        match broker.on_large_loaded(&mut outbound.consumer, chunk) {
            Some(Progress::Preparing) => return,
            Some(Progress::Ready(outline)) => {
                render(sending, broker, &outline.fields, Some(outline.fields.len() as u64));
                let (id, length) = (wire.id, (sending.header.len() + sending.chunk.len()) as u64 + outline.length);
                if exceeds_peer_limit(&self.engine, id, length) {
                    let Some(delivery) = sending.delivery else {
                        return self.fail_sending(broker, token, id, Misuse::TooLarge);
                    };
                    outbound.abort(&mut self.engine, id);
                    self.pass_over(broker, token, delivery, length);
                }
            }
            Some(Progress::Chunk(chunk)) => render(sending, broker, &chunk, None),
            None => outbound.abort(&mut self.engine, wire.id),
        }
        self.resume(broker, token);
    }
}

fn exceeds_peer_limit(engine: &engine::Connection, link: LinkId, length: u64) -> bool {
    engine.peer_max_message_size(link).is_some_and(|max| max > 0 && length > max)
}

/// Answers the peer's drain if it is complete. Returns whether it was.
fn finish_drain(engine: &mut engine::Connection, link: LinkId, outbound: &mut Outbound) -> bool {
    !outbound.is_sending() && engine.draining(link) && outbound.consumer.take_drained() && engine.drained(link).is_ok()
}
