//! The delivery pump: takes one consumer's messages from its queue to the front end, and passes
//! credit back.
//!
//! A message in memory is sent whole. A large one is read in chunks, converted if necessary, and
//! sent as the output drains. A pump that cannot send is *blocked*: its queue dispatches nothing
//! more to it, and other links are unaffected.

use super::download::{Download, Failure};
use crate::cluster::Holder;
use crate::links::{Broker, Consumer, DeliveryId, Settlement, TxnWork, UNCONVERTIBLE, Window};
use bytes::Bytes;
use packhorse_content as content;
use packhorse_content::stream::{Outline, Progress, Target};
use packhorse_engine::error::Error;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Answer, CloseReason, Deliver, TxnHandle};
use packhorse_model::{Content, Outcome, QueueId, TxnId};
use packhorse_queue::DeliveryKey;

/// A message that is being sent.
#[derive(Debug)]
pub struct Delivery {
    /// The id for settling the delivery, or `None` if it is pre-settled.
    pub id: Option<DeliveryId>,
    /// The transaction that it is acquired in.
    pub txn: Option<(TxnId, TxnHandle)>,
    /// The queue that delivers.
    pub queue: QueueId,
    /// The message as the queue has delivered it.
    pub message: Deliver,
    /// The node that has the message, if the consumer browses a whole cluster.
    pub holder: Option<Holder>,
}

/// What an encoder makes a message from.
#[derive(Clone, Copy)]
pub enum Stored<'a> {
    /// The complete content.
    Whole(&'a [u8]),
    /// The body follows in chunks.
    Outline(&'a Outline),
}

/// Why a sink has not taken a delivery.
#[derive(Debug)]
pub enum Unsent {
    /// The protocol cannot carry the message, which is dead-lettered.
    Unconvertible(Error),
    /// The message is too large for this consumer. It is left to others, and this text is logged. A
    /// sink must not return this for a pre-settled delivery.
    TooLarge(String),
    /// The pump stops, and the front end must close the link.
    Failed,
}

/// The front end's side of a pump: the peer's flow state, and the encoder.
///
/// A delivery is either one [`Sink::send`], or [`Sink::announce`], [`Sink::begin`] and one
/// [`Sink::append`] per chunk. `begin` is left out for content that needs no conversion, and
/// [`Sink::abort`] may end the sequence early.
pub trait Sink {
    /// A body of this length or more comes with [`Deliver::body`] set, so that the sink can keep it
    /// without a copy.
    const SHARE_FROM_BYTES: u64 = u64::MAX;

    /// Returns the format that messages are converted to.
    fn target(&self) -> Target;

    /// Returns how much the link may send.
    fn window(&self) -> Window;

    /// Returns whether credit and output allow a new delivery.
    fn can_begin(&self) -> bool;

    /// Returns whether the sink has passed on all that it was given, and can take the next part of
    /// a large message.
    fn can_continue(&self) -> bool;

    /// Returns how many bytes the socket must take, at least, to have all that the sink was given.
    fn unwritten_bytes(&self) -> usize;

    /// Returns whether the link is blocked even if no delivery waits.
    fn is_suspended(&self) -> bool {
        false
    }

    /// Returns whether a delivery gets the default outcome as soon as it is written.
    fn settles_when_written(&self) -> bool {
        false
    }

    /// Encodes a message whose content is in memory.
    fn send(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent>;

    /// Tells of a large message before any of it is read.
    fn announce(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        is_converted: bool,
    ) -> Result<(), Unsent>;

    /// Encodes what precedes the body. Returns whether that completes the delivery.
    fn begin(
        &mut self,
        broker: &Broker<'_>,
        delivery: &Delivery,
        outline: &Outline,
    ) -> Result<bool, Unsent>;

    /// Encodes the next chunk of a large message.
    fn append(&mut self, broker: &Broker<'_>, chunk: Bytes, is_last: bool) -> Result<(), Unsent>;

    /// The large message is damaged or cannot be converted.
    fn abort(&mut self);

    /// The queue has nothing more for the drain that [`Sink::window`] asks for.
    fn drained(&mut self) {}
}

/// A large message that is being sent.
#[derive(Debug)]
struct Streaming {
    delivery: Delivery,
    download: Download,
    /// The converted message's outline, while it waits for the sink to be ready for
    /// [`Sink::begin`].
    outline: Option<Outline>,
    /// The next read yields a chunk for the sink.
    has_begun: bool,
}

/// The sink has failed, and its link is about to be closed.
struct Stopped;

/// The result of converting a message to AMQP in memory.
enum Conversion {
    /// The message now has its converted body.
    Done,
    /// The message is too large, and must be converted in chunks.
    InChunks,
    /// The message cannot be converted, and was dead-lettered.
    Rejected,
}

/// Sends the deliveries of one consumer through a [`Sink`], one at a time.
#[derive(Debug)]
pub struct Pump {
    /// The consumer whose deliveries these are.
    pub consumer: Box<Consumer>,
    streaming: Option<Box<Streaming>>,
    /// A read is in progress for a large message that has been taken back.
    has_stale_read: bool,
    /// The consumer's user is paused, so no delivery begins.
    is_paused: bool,
}

impl From<Box<Consumer>> for Pump {
    fn from(consumer: Box<Consumer>) -> Pump {
        Pump {
            consumer,
            streaming: None,
            has_stale_read: false,
            is_paused: false,
        }
    }
}

impl Pump {
    /// Handles an answer for the link. Without one, sends what waits and passes the peer's credit
    /// on.
    ///
    /// Returns whether the pump is blocked. It must then run again when the sink can take more.
    #[inline]
    pub fn pump(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        answer: Option<Answer>,
        sink: &mut impl Sink,
    ) -> bool {
        self.is_paused = broker.is_paused(txns);
        broker.delivery_marker().enter(self.consumer.state().queue);
        let result = match answer {
            Some(Answer::Deliver(message)) => self.on_deliver(broker, txns, message, sink),
            answer => self.resume(broker, txns, answer, sink),
        };
        broker.delivery_marker().leave();

        // A stopped pump does not count as blocked, because its link is about to close.
        result.unwrap_or(false)
    }

    /// Sends a new delivery or keeps it pending, and renews the queue's credit. Returns whether the
    /// pump is blocked.
    #[inline]
    fn on_deliver(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        message: Deliver,
        sink: &mut impl Sink,
    ) -> Result<bool, Stopped> {
        let can_send = !self.is_paused && self.streaming.is_none() && sink.can_begin();
        if let Some(message) = self.consumer.on_deliver(broker, message, can_send) {
            self.send(broker, txns, message, sink)?;
        }

        let is_blocked = self.is_blocked(sink);
        let has_changed = self.consumer.set_blocked(is_blocked);
        if has_changed {
            self.consumer.pass_credit(broker, sink.window());
        } else {
            self.consumer.top_up_credit(broker, || sink.window());
        }
        Ok(is_blocked)
    }

    /// Handles any answer but a delivery, and sends what is pending. Returns whether the pump is
    /// blocked.
    fn resume(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        answer: Option<Answer>,
        sink: &mut impl Sink,
    ) -> Result<bool, Stopped> {
        match answer {
            Some(Answer::Drained { limit }) => {
                self.consumer.on_drained(broker, limit, sink.window());
                if self.finish_drain(sink) {
                    self.consumer.pass_credit(broker, sink.window());
                }
                return Ok(self.is_blocked(sink));
            }
            Some(Answer::LargeLoaded(_)) if self.has_stale_read => self.has_stale_read = false,
            Some(Answer::LargeLoaded(chunk)) => self.on_large_loaded(broker, txns, chunk, sink)?,
            _ => {}
        }

        self.continue_streaming(broker, txns, sink)?;
        while !self.is_paused
            && self.streaming.is_none()
            && self.consumer.has_pending()
            && sink.can_begin()
            && let Some(message) = self.consumer.pop_pending()
        {
            self.send(broker, txns, message, sink)?;
        }
        self.finish_drain(sink);

        let is_blocked = self.is_blocked(sink);
        let has_changed = self.consumer.set_blocked(is_blocked);
        if has_changed || !is_blocked {
            self.consumer.pass_credit(broker, sink.window());
        }
        Ok(is_blocked)
    }

    #[inline]
    fn is_blocked(&self, sink: &impl Sink) -> bool {
        self.is_paused
            || self.streaming.is_some()
            || self.consumer.has_pending()
            || sink.is_suspended()
    }

    /// Answers the peer's drain if it is complete. Returns whether it was.
    fn finish_drain(&mut self, sink: &mut impl Sink) -> bool {
        let is_complete =
            !self.is_blocked(sink) && sink.window().drain && self.consumer.take_drained();
        if is_complete {
            sink.drained();
        }
        is_complete
    }

    /// Sends a delivery whole, or begins to read it.
    #[inline]
    fn send<S: Sink>(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        mut message: Deliver,
        sink: &mut S,
    ) -> Result<(), Stopped> {
        let target = sink.target();
        let mut converts_in_chunks = false;
        // The OpenWire encoder converts a body in memory itself.
        if !matches!(target, Target::OpenWire(_)) && content::needs_conversion(&message.head) {
            match self.convert(broker, &mut message) {
                Conversion::Done => {}
                Conversion::InChunks => converts_in_chunks = true,
                Conversion::Rejected => return Ok(()),
            }
        }

        let (id, txn) = self.consumer.register_delivery(txns, &message);
        let mut delivery = Delivery {
            id,
            txn,
            queue: self.consumer.state().queue,
            message,
            holder: None,
        };
        if let Some(holder) = self.consumer.holder_of(broker, delivery.message.key) {
            delivery.queue = holder.queue;
            delivery.holder = Some(holder);
            // The head's times are on the clock of the node that has the message. Convert them only
            // for AMQP 1.0: the other encoders derive the message id from the unchanged head, and
            // use that node's clock themselves.
            if target == Target::Amqp10 {
                delivery.message.head =
                    holder.localize(delivery.message.head, broker.env().broker_ms);
            }
        }

        let place = match delivery.message.content {
            Content::Body(place) if !converts_in_chunks => place,
            _ => {
                let is_converted = converts_in_chunks || target != Target::Amqp10;
                return self.announce(broker, txns, delivery, is_converted, sink);
            }
        };

        if u64::from(place.length) >= S::SHARE_FROM_BYTES && delivery.message.body.is_none() {
            delivery.message.body = Some(broker.share_body(place));
        }
        let shared = delivery.message.body.clone();
        let content = shared.as_deref().unwrap_or_else(|| broker.body(place));
        let sent = sink.send(broker, &mut delivery, content);
        self.end(broker, txns, &delivery, sent, sink)
    }

    /// Replaces a body in memory with its AMQP form.
    #[inline(never)]
    fn convert(&mut self, broker: &mut Broker<'_>, message: &mut Deliver) -> Conversion {
        let Content::Body(place) = &mut message.content else {
            return Conversion::InChunks;
        };

        let stored = message
            .body
            .as_deref()
            .unwrap_or_else(|| broker.body(*place));
        let body = match content::to_amqp10(&message.head, stored) {
            Ok(Some(body)) => body,
            Ok(None) => return Conversion::InChunks,
            Err(why) => {
                self.reject(broker, message.key, None, &why.into());
                return Conversion::Rejected;
            }
        };

        // The queue keeps a pre-settled message that needs conversion, so that it can be
        // dead-lettered if that fails. The conversion has succeeded, so remove it now.
        if self.consumer.state().subscription.pre_settled {
            self.consumer
                .end_with(broker, message.key, None, Outcome::Acknowledge);
        }
        place.length = body.len() as u32;
        message.body = Some(body);
        Conversion::Done
    }

    /// Tells the sink of a large message, and begins to read it.
    #[cold]
    fn announce(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        mut delivery: Delivery,
        is_converted: bool,
        sink: &mut impl Sink,
    ) -> Result<(), Stopped> {
        if let Err(why) = sink.announce(broker, &mut delivery, is_converted) {
            return self.refuse(broker, &delivery, why);
        }

        let target = is_converted.then(|| sink.target());
        let state = self.consumer.state();
        let download = Download::new(
            broker,
            state.link,
            &delivery.message,
            delivery.holder,
            target,
            state.subscription.browses,
        );
        self.streaming = Some(Box::new(Streaming {
            delivery,
            download,
            outline: None,
            has_begun: !is_converted,
        }));
        self.continue_streaming(broker, txns, sink)
    }

    /// Passes a chunk of the large message to the sink, or ends the delivery if the chunk cannot be
    /// read or converted.
    fn on_large_loaded(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        chunk: Option<Bytes>,
        sink: &mut impl Sink,
    ) -> Result<(), Stopped> {
        let Some(Streaming {
            delivery,
            download,
            outline,
            ..
        }) = self.streaming.as_deref_mut()
        else {
            return Ok(());
        };

        match download.on_loaded(broker, chunk) {
            Ok(Progress::Preparing) => {}
            Ok(Progress::Ready(ready)) => *outline = Some(ready),
            Ok(Progress::Chunk(chunk)) => {
                let is_last = !download.has_unread();
                let sent = sink.append(broker, chunk, is_last);
                // Ending a pre-settled delivery removes its message, so `continue_streaming` does
                // that only after the sink has passed on the last chunk.
                let is_pre_settled = delivery.id.is_none();
                if sent.is_err() || (is_last && !is_pre_settled) {
                    return self.end_streaming(broker, txns, sent, sink);
                }
            }
            Err(Failure::Unconvertible(error)) => {
                sink.abort();
                return self.end_streaming(broker, txns, Err(Unsent::Unconvertible(error)), sink);
            }
            Err(Failure::Unreadable) => {
                sink.abort();
                self.consumer
                    .end_unreadable(broker, delivery.message.key, delivery.id);
                self.drop_streaming(broker);
            }
        }
        Ok(())
    }

    /// Begins a large message that is ready, and reads on while the sink can take more.
    fn continue_streaming(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        sink: &mut impl Sink,
    ) -> Result<(), Stopped> {
        let Some(Streaming {
            delivery,
            download,
            outline,
            has_begun,
        }) = self.streaming.as_deref_mut()
        else {
            return Ok(());
        };

        if outline.is_some()
            && sink.can_continue()
            && let Some(outline) = outline.take()
        {
            match sink.begin(broker, delivery, &outline) {
                Ok(is_complete) => {
                    if is_complete {
                        return self.end_streaming(broker, txns, Ok(()), sink);
                    }
                    *has_begun = true;
                }
                Err(why) => return self.end_streaming(broker, txns, Err(why), sink),
            }
        }

        let waits_for_sink = outline.is_some() || (*has_begun && !sink.can_continue());
        if waits_for_sink {
            return Ok(());
        }

        if !download.has_unread() {
            return self.end_streaming(broker, txns, Ok(()), sink);
        }
        if !self.has_stale_read {
            download.read(broker);
        }
        Ok(())
    }

    /// Gives up the large message, if there is one. Returns whether the answer to a read is still
    /// to come.
    fn drop_streaming(&mut self, broker: &mut Broker<'_>) -> bool {
        match self.streaming.take() {
            Some(streaming) => streaming.download.release(broker),
            None => false,
        }
    }

    fn end_streaming(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        sent: Result<(), Unsent>,
        sink: &impl Sink,
    ) -> Result<(), Stopped> {
        let Streaming {
            delivery, download, ..
        } = *self
            .streaming
            .take()
            .expect("a large message is being sent");
        download.release(broker);

        // The queue keeps a pre-settled large message until it has been sent.
        let is_pre_settled = delivery.id.is_none();
        if sent.is_ok() && is_pre_settled {
            self.consumer
                .end_with(broker, delivery.message.key, None, Outcome::Acknowledge);
        }
        self.end(broker, txns, &delivery, sent, sink)
    }

    /// Acts on the sink's result for a delivery that is complete or has failed.
    #[inline]
    fn end(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        delivery: &Delivery,
        sent: Result<(), Unsent>,
        sink: &impl Sink,
    ) -> Result<(), Stopped> {
        if let Err(why) = sent {
            return self.refuse(broker, delivery, why);
        }

        let Some(delivery) = delivery.id else {
            return Ok(());
        };

        if sink.settles_when_written() {
            let settlement = Settlement {
                delivery,
                outcome: None,
                confirm: None,
                txn: None,
            };
            self.consumer.settle(broker, txns, settlement);
        } else {
            self.consumer
                .on_encoded(txns, delivery, sink.unwritten_bytes());
        }
        Ok(())
    }

    /// Handles a delivery that the sink has not taken: dead-letters it, leaves it to other
    /// consumers, or stops the pump.
    #[cold]
    fn refuse(
        &mut self,
        broker: &mut Broker<'_>,
        delivery: &Delivery,
        why: Unsent,
    ) -> Result<(), Stopped> {
        match (why, delivery.id) {
            (Unsent::Unconvertible(error), id) => {
                self.reject(broker, delivery.message.key, id, &error)
            }
            (Unsent::TooLarge(text), Some(id)) => {
                broker.log(Level::Warn, self.consumer.state().link.connection, text);
                self.consumer.pass_over(broker, id);
            }
            (Unsent::TooLarge(_) | Unsent::Failed, _) => return Err(Stopped),
        }
        Ok(())
    }

    /// Dead-letters a message that the consumer's protocol cannot carry. A browser only skips it.
    #[cold]
    fn reject(
        &mut self,
        broker: &mut Broker<'_>,
        key: DeliveryKey,
        id: Option<DeliveryId>,
        why: &Error,
    ) {
        let detail = format!("{UNCONVERTIBLE}: {}", why.text);
        broker.log(
            Level::Warn,
            self.consumer.state().link.connection,
            format!("message {} {detail}", key.sequence),
        );
        self.consumer
            .end_with(broker, key, id, Outcome::Reject { detail });
    }

    /// Gives all deliveries of a halted consumer back to the queue, and stops reading a large
    /// message in progress.
    pub fn take_back(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &TxnWork,
        was_seen: &dyn Fn(DeliveryId) -> bool,
    ) {
        self.consumer.take_back(broker, txns, was_seen);
        self.has_stale_read |= self.drop_streaming(broker);
    }

    pub(super) fn close(
        mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        reason: CloseReason,
    ) {
        self.drop_streaming(broker);
        self.consumer.leave_queue(broker, txns, reason);
    }
}
