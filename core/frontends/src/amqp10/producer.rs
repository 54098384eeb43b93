//! Links on which the peer sends: publishes its deliveries, answers them and issues credit.

use super::errors::Refused;
use super::link::{Kind, Link};
use super::transfer::{Envelope, FrameBuffer, Partial};
use super::{Connection, txn_id};
use packhorse_amqp10::codec::{self, DeliveryState, Outcome, Rejected, TransactionalState};
use packhorse_amqp10::engine::{self, TransferEvent};
use packhorse_amqp10::producer::Tag;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, Numbering, Payload, ProducerSignal, TxnHandle};
use packhorse_model::{Identity, Numbered, SortedSet};
use packhorse_session::links::{Broker, Producer, Published, TxnMark};
use packhorse_session::session::{self, Body, Upload};
use packhorse_txn::Cause;

/// A link on which the peer sends.
#[derive(Debug)]
pub(super) struct Inbound {
    pub(super) producer: Box<Producer>,
    /// The delivery in progress. `None` in the middle of a delivery means that it was refused.
    partial: Option<Box<Partial>>,
    /// Deliveries that the sender wants settled at once although the link settles second.
    settle_first: SortedSet<u32>,
    /// Set if the producer numbers its messages.
    numbering: Option<Box<Numbering>>,
}

impl Inbound {
    pub(super) fn new(producer: Box<Producer>, numbering: Option<Numbering>) -> Inbound {
        Inbound {
            producer,
            partial: None,
            settle_first: SortedSet::new(),
            numbering: numbering.map(Box::new),
        }
    }

    /// Returns the transaction of the delivery in progress.
    pub(super) fn partial_txn(&self) -> Option<TxnHandle> {
        self.partial.as_ref()?.envelope.txn
    }
}

/// Returns the identity of a numbered message, and moves the producer's next number past it.
#[inline]
fn record_number(numbering: &mut Numbering, Tag { number, lowest }: Tag) -> Identity {
    let fresh = number >= numbering.next;
    numbering.next = numbering.next.max(number.saturating_add(1));
    Identity::Number(Numbered {
        producer: numbering.producer,
        number,
        lowest,
        fresh,
    })
}

impl Link {
    /// Sends the outcome of a delivery. If `state_key` is not 0, equal keys must mean equal states.
    /// The engine can then merge dispositions without comparing their states.
    #[inline]
    pub(super) fn settle_incoming(
        &mut self,
        engine: &mut engine::Connection,
        tag: u64,
        state: &DeliveryState<'_>,
        state_key: u64,
    ) {
        let settled = match &mut self.kind {
            Kind::Producer(inbound) if self.wire.settles_second => {
                inbound.settle_first.remove(&(tag as u32))
            }
            _ => !self.wire.settles_second,
        };
        let _ =
            engine.settle_incoming_as(self.wire.id, tag as u32, Some(state), settled, state_key);
    }
}

impl Connection {
    /// Handles a `transfer`. A message of one frame is published straight from the input, and a
    /// longer one is collected first.
    pub(super) fn on_transfer(
        &mut self,
        broker: &mut Broker<'_>,
        frame: &TransferEvent<'_>,
        buffer: FrameBuffer<'_>,
    ) {
        let token = frame.token;
        let Some((wire, inbound)) = self.links.inbound(token) else {
            // The only other links that receive transfers are those to the coordinator.
            return self.on_request_frame(broker, frame);
        };
        if frame.aborted {
            inbound.partial = None;
            let _ = self
                .session
                .upload(broker, &mut inbound.producer, Upload::Abort);
            return self.renew_producer_credit(broker, token);
        }

        let completes_delivery = frame.last && (frame.first || inbound.partial.is_some());
        if wire.settles_second && frame.settle_first && completes_delivery && !frame.settled {
            inbound.settle_first.insert(frame.delivery_id);
        }

        let mut identity = None;
        if frame.first
            && let Some(numbering) = inbound.numbering.as_deref_mut()
        {
            let Some(tag) = Tag::read(frame.tag) else {
                let why = "a numbered producer's delivery-tag must be the message's number followed by the lowest \
                           unconfirmed number, 8 bytes each";
                return self.fail_link(broker, token, &Refused::new("amqp:invalid-field", why));
            };
            identity = Some(record_number(numbering, tag));
        }

        let mut envelope = Envelope::new(frame, identity);
        if frame.first && frame.last {
            let read = envelope
                .update(broker, &self.session.txns, frame)
                .and_then(|()| {
                    let addresses = &mut self.session.addresses;
                    envelope.read(
                        broker,
                        addresses,
                        &mut inbound.producer,
                        frame.payload,
                        &self.limits,
                    )
                });
            match read {
                Ok((head, start)) => {
                    wire.owed += u32::from(envelope.confirm.is_some());
                    let content = &frame.payload[start..];
                    let payload = match buffer.try_share(content) {
                        Some(shared) => Payload::Shared(shared),
                        None => Payload::Slice(content),
                    };
                    let message = envelope.message(head, Body::Small(payload));
                    let result = self
                        .session
                        .publish(broker, &mut inbound.producer, message)
                        .unwrap_or_else(Published::Refused);
                    self.after_publish(broker, token, envelope.confirm, envelope.txn, result);
                }
                Err(why) => self.refuse_delivery(broker, token, &envelope, frame.tag, why),
            }
        } else {
            if frame.first {
                inbound.partial = Some(Box::new(Partial::new(envelope, frame.tag)));
            }
            self.on_fragment(broker, frame, buffer);
        }

        self.renew_producer_credit(broker, token);
    }

    /// Handles one frame of a delivery that has several.
    fn on_fragment(
        &mut self,
        broker: &mut Broker<'_>,
        frame: &TransferEvent<'_>,
        buffer: FrameBuffer<'_>,
    ) {
        let Some((wire, inbound)) = self.links.inbound(frame.token) else {
            return;
        };
        let Some(mut partial) = inbound.partial.take() else {
            return;
        };

        let updated = partial.envelope.update(broker, &self.session.txns, frame);
        let pushed = updated.and_then(|()| {
            partial.push(
                broker,
                &mut self.session,
                &mut inbound.producer,
                frame,
                buffer,
                &self.limits,
            )
        });
        match pushed {
            Ok(None) => {
                self.coordinators
                    .note_partial_delivery(partial.envelope.txn);
                inbound.partial = Some(partial);
            }
            Ok(Some(message)) => {
                wire.owed += u32::from(message.confirm.is_some());
                let result = self
                    .session
                    .publish(broker, &mut inbound.producer, message)
                    .unwrap_or_else(Published::Refused);
                self.after_publish(
                    broker,
                    frame.token,
                    partial.envelope.confirm,
                    partial.envelope.txn,
                    result,
                );
            }
            Err(why) => {
                let _ = self
                    .session
                    .upload(broker, &mut inbound.producer, Upload::Abort);
                self.refuse_delivery(broker, frame.token, &partial.envelope, &partial.tag, why);
            }
        }
    }

    /// Answers a delivery whose result is already known.
    #[inline]
    fn after_publish(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        confirm: Option<u64>,
        txn: Option<TxnHandle>,
        result: Published,
    ) {
        match (result, confirm) {
            (Published::Pending, _) | (Published::Staged(..), None) => return,

            (Published::Staged(txn, handle), Some(tag)) => {
                let state = TransactionalState {
                    txn_id: &txn_id::encode(txn, handle),
                    outcome: Some(Outcome::Accepted),
                };
                if let Some(link) = self.links.get(token) {
                    link.settle_incoming(
                        &mut self.engine,
                        tag,
                        &DeliveryState::Transactional(state),
                        handle.0,
                    );
                }
            }

            (Published::Refused(error), _) => {
                self.reject(broker, token, confirm, txn, &error.into())
            }
        }

        self.links.answered(token, u32::from(confirm.is_some()));
    }

    /// Refuses a delivery that was not published, which fails its transaction.
    #[cold]
    fn refuse_delivery(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        envelope: &Envelope,
        tag: &[u8],
        mut why: Refused,
    ) {
        // A relay carries messages for many destinations. If the refusal detaches it, the peer
        // needs the delivery tag to tell which message was at fault.
        if self
            .links
            .inbound(token)
            .is_some_and(|(_, inbound)| inbound.producer.producer_state().is_relay)
        {
            why = why.with_info("delivery-tag", |out| codec::put_binary(out, tag));
        }

        if let Some(handle) = envelope.txn {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
        }
        let text = format!("a message was rejected: {why}");
        broker.log(Level::Warn, self.id, text);
        self.reject(broker, token, envelope.confirm, envelope.txn, &why);
    }

    pub(super) fn on_rejected(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        tag: u64,
        error: Error,
    ) {
        let logged_by_queue = matches!(
            error.kind,
            ErrorKind::Full | ErrorKind::DiskFull | ErrorKind::NotJoined
        );
        let why = Refused::from(error);
        if !logged_by_queue {
            let text = format!("a message was rejected: {why}");
            broker.log(Level::Warn, self.id, text);
        }

        // A bridge releases the message instead of rejecting it, so that the peer keeps it.
        if logged_by_queue
            && self.plain().is_some()
            && let Some(link) = self.links.get(token)
        {
            link.settle_incoming(&mut self.engine, tag, &DeliveryState::Released, 0);
        } else {
            self.reject(broker, token, Some(tag), None, &why);
        }
        self.links.answered(token, 1);
    }

    /// Rejects a delivery. Detaches instead if the sender has settled it or does not allow that
    /// outcome.
    ///
    /// The outcome of a delivery in a transaction goes inside a `transactional-state`.
    //= amqp10 3.5.3, 4.2, 4.4.1
    #[cold]
    pub(super) fn reject(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        confirm: Option<u64>,
        txn: Option<TxnHandle>,
        why: &Refused,
    ) {
        let (tag, link) = match (confirm, self.links.get(token)) {
            (Some(tag), Some(link)) if link.wire.may_reject => (tag, link),
            _ => return self.fail_link(broker, token, why),
        };

        let txn_id = txn.and_then(|handle| {
            Some(txn_id::encode(
                self.session.txns.txn_state(handle)?.txn,
                handle,
            ))
        });
        let outcome = Outcome::Rejected(Rejected {
            error: Some(why.error()),
        });
        let state = match &txn_id {
            Some(txn_id) => DeliveryState::Transactional(TransactionalState {
                txn_id,
                outcome: Some(outcome),
            }),
            None => outcome.into(),
        };
        link.settle_incoming(&mut self.engine, tag, &state, 0);
    }

    pub(super) fn on_confirmed(&mut self, token: u64, first: u64, last: u64) {
        let count = last + 1 - first;
        if let Some(link) = self.links.get(token) {
            if link.wire.settles_second {
                for tag in first..=last {
                    link.settle_incoming(&mut self.engine, tag, &DeliveryState::Accepted, 0);
                }
            } else {
                let _ = self
                    .engine
                    .accept_incoming(link.wire.id, first as u32, count as u32);
            }
            link.wire.answered(count as u32);
        }
        if let Some(plain) = self.plain() {
            plain.count_received(token, count);
        }
    }

    /// Publishes what is ready in a producer's backlog, and resumes what has waited for that: the
    /// link's credit, its close, and requests to the coordinator.
    pub(super) fn on_signal(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        signal: ProducerSignal,
    ) {
        let Some((wire, inbound)) = self.links.inbound(token) else {
            return;
        };
        let (resumed, credit) = self.session.on_signal(
            broker,
            &mut inbound.producer,
            signal,
            self.engine.credit(wire.id),
        );
        if let Some(credit) = credit {
            let _ = self.engine.grant(wire.id, credit);
        }

        for message in resumed {
            self.after_publish(broker, token, message.confirm, message.txn, message.result);
        }

        self.renew_producer_credit(broker, token);
        if self
            .links
            .inbound(token)
            .is_some_and(|(_, inbound)| inbound.producer.producer_state().is_finished)
        {
            self.close_link(broker, token, CloseReason::Clean);
        }
        self.resume_requests(broker);
    }

    /// Renews a link's credit, unless a delivery is in progress.
    #[inline]
    pub(super) fn renew_producer_credit(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some((wire, inbound)) = self.links.inbound(token) else {
            return;
        };
        if inbound.partial.is_none()
            && let Some(credit) =
                broker.renew_credit(&mut inbound.producer, self.engine.credit(wire.id))
        {
            let _ = self.engine.grant(wire.id, credit);
        }
    }

    pub(super) fn close_inbound(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        inbound: Inbound,
        reason: CloseReason,
    ) {
        // A transaction must not commit without its half-received message.
        if reason == CloseReason::Lost
            && let Some(handle) = inbound.partial_txn()
        {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
        }

        // A producer that still has a backlog is handed back. It stays in the table until that is
        // published.
        if let Some(producer) =
            self.session
                .close_link(broker, session::Link::Producer(inbound.producer), reason)
            && let Some(link) = self.links.get(token)
        {
            link.kind = Kind::Producer(Inbound {
                producer,
                partial: None,
                ..inbound
            });
        }
        if reason == CloseReason::Lost {
            self.resume_requests(broker);
        }
    }
}
