//! One consumer link, and the frames of its deliveries. Frames cannot be interleaved, so a
//! connection sends one large message at a time.

use super::shared::Shared;
use bytes::Bytes;
use packhorse_amqp091::{Frame, Method};
use packhorse_content::amqp091::{Buffers, describe};
use packhorse_content::stream::{Outline, Target};
use packhorse_content::view::{self, Outgoing};
use packhorse_engine::mail::{Answer, LinkRef};
use packhorse_model::{FullName, QueueName};
use packhorse_session::links::{Broker, DeliveryId, Window};
use packhorse_session::session::{Delivery, Output, Piece, Pump, Sink, Stored, Unsent};
use std::collections::VecDeque;

/// The limit on unacknowledged messages when the client sets none.
pub(super) const MAX_PREFETCH: u32 = 1 << 20;
/// The same for a quorum queue, as in RabbitMQ. It bounds how many messages a closing channel charges.
const QUORUM_PREFETCH: u32 = 2_000;

pub(super) enum Mode {
    /// The link serves the consumer with this tag.
    Consuming(Box<str>),
    /// A `basic.get` waits for its message. The number is the count of remaining messages to
    /// report.
    Fetching(u32),
    /// The link only holds unacknowledged messages.
    Idle,
}

/// A subscriber's settings, and its count of unacknowledged deliveries.
pub(super) struct Terms {
    pub(super) link: LinkRef,
    pub(super) queue: QueueName,
    pub(super) mode: Mode,
    pub(super) no_ack: bool,
    /// Whether redeliveries carry the header `x-delivery-count`.
    pub(super) shows_count: bool,
    pub(super) is_quorum: bool,
    /// The channel's prefetch count when the subscriber began.
    pub(super) prefetch: u32,
    pub(super) unacked: u32,
}

/// A delivery that the client has to acknowledge.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) tag: u64,
    pub(super) subscriber: u32,
    pub(super) delivery: DeliveryId,
    /// Whether the message went to a consumer rather than to `basic.get`. Only such deliveries
    /// count towards the global prefetch.
    pub(super) is_consumed: bool,
}

/// A channel's deliveries, and its limits on them.
pub(super) struct Ledger {
    /// The unacknowledged deliveries, in the order of their tags.
    pub(super) unacked: VecDeque<Sent>,
    pub(super) last_tag: u64,
    /// What `last_tag` was when the client first requeued a delivery, since its latest
    /// `basic.consume`.
    pub(super) last_tag_at_requeue: Option<u64>,
    /// The tag that the client has last requeued since then.
    pub(super) last_requeued: Option<u64>,
    /// The large message that is being sent. It cannot be acknowledged yet.
    unfinished: Option<Sent>,
    /// The limit for all consumers of the channel together, or `u32::MAX` if there is none.
    pub(super) global_prefetch: u32,
    /// The unsettled deliveries that count towards the global prefetch.
    pub(super) consumed: u32,
    /// The subscribers that had to give a message back because the global prefetch was used up.
    /// One unit of the credit that becomes free is reserved for each, in this
    /// order.
    pub(super) passed_over: VecDeque<u32>,
    /// A subscriber has given up its reservation, so the others may have more credit.
    pub(super) has_released_reservation: bool,
    /// A prefetch count that was set after the latest `basic.consume`, and therefore applies to the
    /// running consumers. It can only raise their limits. With a lower limit, messages that
    /// RabbitMQ would deliver could expire in the queue.
    pub(super) late_prefetch: Option<u32>,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            unacked: VecDeque::new(),
            last_tag: 0,
            last_tag_at_requeue: None,
            last_requeued: None,
            unfinished: None,
            global_prefetch: u32::MAX,
            consumed: 0,
            passed_over: VecDeque::new(),
            has_released_reservation: false,
            late_prefetch: None,
        }
    }
}

impl Ledger {
    #[inline]
    pub(super) fn has_global_prefetch(&self) -> bool {
        self.global_prefetch != u32::MAX
    }

    /// Returns how many messages the global prefetch allows a subscriber.
    #[inline]
    fn free_for(&self, subscriber: u32) -> u32 {
        let reservations_ahead = self
            .passed_over
            .iter()
            .take_while(|other| **other != subscriber)
            .count();
        self.global_prefetch
            .saturating_sub(self.consumed)
            .saturating_sub(reservations_ahead as u32)
    }

    pub(super) fn release_reservation(&mut self, subscriber: u32) {
        let before = self.passed_over.len();
        self.passed_over.retain(|other| *other != subscriber);
        self.has_released_reservation |= self.passed_over.len() < before;
    }

    #[inline]
    fn record(&mut self, sent: Option<Sent>) {
        let Some(sent) = sent else { return };
        self.unacked.push_back(sent);
        self.consumed += u32::from(sent.is_consumed);
        if !self.passed_over.is_empty() {
            self.passed_over.retain(|other| *other != sent.subscriber);
        }
    }
}

impl Terms {
    /// Returns how many messages the subscriber's own prefetch count allows.
    fn own_credit(&self, ledger: &Ledger) -> u32 {
        let limit = |count: u32| {
            if self.is_quorum && count == MAX_PREFETCH {
                QUORUM_PREFETCH
            } else {
                count
            }
        };

        let late = ledger.late_prefetch.map_or(0, limit);
        limit(self.prefetch).max(late).saturating_sub(self.unacked)
    }

    /// Returns how many more messages the subscriber may be sent now.
    pub(super) fn allowed(&self, ledger: &Ledger) -> u32 {
        match self.mode {
            Mode::Idle => 0,
            Mode::Fetching(_) => 1,
            Mode::Consuming(_) if self.no_ack => MAX_PREFETCH,
            Mode::Consuming(_) => self
                .own_credit(ledger)
                .min(ledger.free_for(self.link.generation)),
        }
    }
}

pub(super) struct Subscriber {
    pub(super) pump: Pump,
    pub(super) terms: Terms,
    pub(super) awaits_turn: bool,
    /// The running `basic.cancel` has waited for the messages of other nodes.
    pub(super) has_awaited_arrivals: bool,
}

impl Subscriber {
    /// Runs the pump. If the subscriber may not write afterwards, it waits for its turn.
    #[inline]
    pub(super) fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        ledger: &mut Ledger,
        answer: Option<Answer>,
    ) {
        let Shared {
            session,
            output,
            buffers,
            streaming,
            frame_bytes,
            turns,
            ..
        } = shared;
        let mut writer = Writer {
            output,
            buffers,
            streaming,
            frame_bytes: *frame_bytes,
            ledger,
            terms: &mut self.terms,
            may_write: !session.peer.is_lost,
        };
        self.pump
            .pump(broker, &mut session.txns, answer, &mut writer);
        if writer.is_suspended() && !self.awaits_turn {
            self.awaits_turn = true;
            turns.push_back(self.terms.link);
        }

        // Surplus messages go back to the queue, but deliveries that are still on their way would
        // overtake them. So halt the link first; `on_halted` then returns the surplus.
        if self.has_surplus(ledger) && !self.pump.consumer.state().is_halted {
            self.pump.consumer.halt(broker, self.terms.link);
        }
    }

    /// Returns whether the link holds messages that the prefetch does not allow it to send.
    ///
    /// This happens under a global prefetch. Any queue may be the next to have a message, so each
    /// is offered all free credit, and together they can deliver too many.
    #[inline]
    fn has_surplus(&self, ledger: &Ledger) -> bool {
        self.pump.consumer.has_pending()
            && matches!(self.terms.mode, Mode::Consuming(_))
            && self.terms.allowed(ledger) == 0
    }

    /// Leaves the surplus to other consumers, once the queue has stopped dispatching to this one.
    pub(super) fn on_halted(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        ledger: &mut Ledger,
    ) {
        self.run(broker, shared, ledger, None);

        if self.has_surplus(ledger) {
            self.pump.consumer.return_pending(broker);

            let number = self.terms.link.generation;
            if self.terms.own_credit(ledger) > 0 && !ledger.passed_over.contains(&number) {
                ledger.passed_over.push_back(number);
                // The reservation lasts until a drain finds the queue empty, so the result of an
                // earlier drain must be forgotten.
                self.pump.consumer.on_credit(&mut shared.session.txns, None);
            }
        }
        self.pump.consumer.end_halt();
    }
}

struct Writer<'a> {
    output: &'a mut Output,
    buffers: &'a mut Buffers,
    streaming: &'a mut Option<LinkRef>,
    frame_bytes: usize,
    ledger: &'a mut Ledger,
    terms: &'a mut Terms,
    may_write: bool,
}

impl Writer<'_> {
    /// Encodes a delivery's frames. Returns its record if it needs an acknowledgement.
    fn write(&mut self, delivery: &Delivery, stored: Stored<'_>) -> Option<Sent> {
        let terms = &mut *self.terms;
        let about = &delivery.message;
        let deliveries = if terms.shows_count {
            about.deliveries
        } else {
            0
        };
        let history = view::Delivery {
            head: &about.head,
            deliveries,
            overlay: about.overlay.as_deref(),
        };
        let message = match stored {
            Stored::Whole(content) => Outgoing::whole(history, content),
            Stored::Outline(outline) => Outgoing::streamed(history, outline),
        };
        let (from, properties) = describe(
            &message,
            FullName::parse(terms.queue.as_str()).local(),
            self.buffers,
        );

        let tag = self.ledger.last_tag + 1;
        let redelivered = about.deliveries > 0;
        let exchange = from.exchange;
        let key = from.key;
        let method = match terms.mode {
            Mode::Consuming(ref consumer) => Method::Deliver {
                consumer,
                tag,
                redelivered,
                exchange,
                key,
            },
            Mode::Fetching(messages) => Method::GetOk {
                tag,
                redelivered,
                exchange,
                key,
                messages,
            },
            Mode::Idle => unreachable!("an idle subscriber has no credit"),
        };

        let out = self.output.next_frame();
        let channel = super::channel_of(terms.link);
        Frame::Method(method).encode(channel, out);
        // A content header cannot be split. As in RabbitMQ, it may exceed the client's `frame_max`.
        Frame::Header(message.body.len() as u64 + message.unread, properties).encode(channel, out);
        Frame::encode_body(&message.body, self.frame_bytes, channel, out);

        let is_consumed = matches!(terms.mode, Mode::Consuming(_));
        if !is_consumed {
            // One message completes a `basic.get`.
            terms.mode = Mode::Idle;
        }
        self.ledger.last_tag = tag;
        if terms.no_ack {
            return None;
        }

        terms.unacked += 1;
        delivery.id.map(|delivery| Sent {
            tag,
            subscriber: terms.link.generation,
            delivery,
            is_consumed,
        })
    }

    /// Frees the output after a large message. This subscriber stops writing for now, so that a
    /// waiting method and the other subscribers go first.
    fn end_streaming(&mut self) {
        *self.streaming = None;
        self.may_write = false;
    }
}

impl Sink for Writer<'_> {
    /// Like STOMP, this protocol carries a body as plain bytes.
    fn target(&self) -> Target {
        Target::Stomp
    }

    fn window(&self) -> Window {
        let credit = self.terms.allowed(self.ledger);
        // A subscriber with a reservation asks for a drain. If its queue turns out to be empty,
        // `drained` releases the reservation, and others can use the credit.
        let uses_reservation = credit > 0
            && self
                .ledger
                .passed_over
                .contains(&self.terms.link.generation);
        Window {
            credit,
            drain: uses_reservation || matches!(self.terms.mode, Mode::Fetching(_)),
        }
    }

    fn can_begin(&self) -> bool {
        !self.is_suspended() && self.terms.allowed(self.ledger) > 0
    }

    fn can_continue(&self) -> bool {
        self.may_write && self.output.fill().has_space
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        self.output.unwritten_bytes()
    }

    fn is_suspended(&self) -> bool {
        !self.may_write || !self.output.fill().is_ready || self.streaming.is_some()
    }

    fn settles_when_written(&self) -> bool {
        self.terms.no_ack
    }

    fn send(
        &mut self,
        _: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent> {
        let sent = self.write(delivery, Stored::Whole(content));
        self.ledger.record(sent);
        Ok(())
    }

    fn announce(&mut self, _: &Broker<'_>, _: &mut Delivery, _: bool) -> Result<(), Unsent> {
        *self.streaming = Some(self.terms.link);
        Ok(())
    }

    fn begin(
        &mut self,
        _: &Broker<'_>,
        delivery: &Delivery,
        outline: &Outline,
    ) -> Result<bool, Unsent> {
        self.ledger.unfinished = self.write(delivery, Stored::Outline(outline));
        self.output.stream(Piece::Open {
            trailer: Vec::new(),
        });
        Ok(false)
    }

    fn append(&mut self, _: &Broker<'_>, chunk: Bytes, is_last: bool) -> Result<(), Unsent> {
        let mut frames = Vec::new();
        Frame::encode_body(
            &chunk,
            self.frame_bytes,
            super::channel_of(self.terms.link),
            &mut frames,
        );
        self.output.stream(Piece::Chunk {
            bytes: &frames,
            is_last,
        });
        if is_last {
            let sent = self.ledger.unfinished.take();
            self.ledger.record(sent);
            self.end_streaming();
        }
        Ok(())
    }

    fn abort(&mut self) {
        self.end_streaming();
    }

    /// The queue is empty: a consumer gives up its reservation, and a `basic.get` gets its empty
    /// reply.
    fn drained(&mut self) {
        if let Mode::Consuming(_) = self.terms.mode {
            return self.ledger.release_reservation(self.terms.link.generation);
        }

        self.terms.mode = Mode::Idle;
        Frame::Method(Method::GetEmpty)
            .encode(super::channel_of(self.terms.link), self.output.next_frame());
    }
}
