//! OpenWire, with the commands that activemq-client sends. The connection has one session.

mod consumer;

use super::{Connection, Delivery, Event, Receiver, SCHEDULED_DELAY, Transport, unknown_link};
use crate::client::{Branch, Lost, Said};
use crate::message::{DUPLICATE_ID, Outgoing};
use consumer::{Audit, Consumer, Poison, throwable};
use packhorse_client_core::transaction::Request;
use packhorse_client_core::{Decision, Numbering, Verdict};
use packhorse_openwire::{
    self as wire, AckKind, Command, ConnectionId, ConnectionInfo, ConsumerInfo, Destination,
    DestinationKind, Frame, LocalTransactionId, MapWriter, Message, MessageAck, MessageDispatch,
    MessageId, MessageKind, MessagePull, ObjectId, Primitive, ProducerId, ProducerInfo, RemoveInfo,
    SessionId, SessionInfo, Throwable, TransactionId, TransactionInfo,
    TransactionOperation as Operation, WireFormatInfo, XaTransactionId, frame_length,
};
use std::collections::{BTreeMap, VecDeque};

const SESSION: i64 = 1;
/// What the library reports for an exception that carries no XA code.
const XAER_RMFAIL: i32 = -7;

/// What a `failover:` client keeps from one socket to the next.
#[derive(Debug, Default)]
pub struct FailoverState {
    has_connected: bool,
    audit: Audit,
}

/// A command that waits for its response.
#[derive(Debug)]
enum Pending {
    Login,
    Open {
        link: u64,
    },
    Send {
        link: u64,
        sequence: u64,
    },
    Ack {
        link: u64,
        delivery: u32,
    },
    CloseConsumer {
        link: u64,
    },
    Transaction {
        link: u64,
        tx: Vec<u8>,
        operation: Operation,
    },
    Close,
}

/// A transaction. Its id is its key in [`OpenWire::transactions`].
#[derive(Debug)]
struct Transaction {
    /// `None` for a local transaction.
    branch: Option<Branch>,
    local_number: i64,
    /// The deliveries that the transaction has consumed.
    received: Vec<Received>,
    /// How many of these have been acknowledged.
    acknowledged: usize,
}

/// A delivery that a transaction has consumed. The order of the fields sorts deliveries by consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Received {
    link: u64,
    /// The value in the consumer's id, which changes when the link is opened again.
    consumer: i64,
    delivery: u32,
}

impl Received {
    /// Returns whether `next` is the following delivery to the same consumer.
    fn is_followed_by(&self, next: &Received) -> bool {
        self.link == next.link
            && self.consumer == next.consumer
            && self.delivery + 1 == next.delivery
    }
}

/// Returns the branch that an XA request names, and the operation on it.
fn xa_operation(request: &Request<'_>) -> (Branch, Operation) {
    let branch = match request {
        Request::Start(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        Request::End(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        Request::Prepare(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        Request::Commit(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        Request::Rollback(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        Request::Forget(xa) => Branch::of(xa.format_id, xa.global_id, xa.branch_qualifier),
        _ => unreachable!("OpenWire has no {request:?}"),
    };

    let operation = match request {
        Request::Start(_) => Operation::Begin,
        Request::End(_) => Operation::End,
        Request::Prepare(_) => Operation::Prepare,
        Request::Commit(xa) if xa.one_phase => Operation::CommitOnePhase,
        Request::Commit(_) => Operation::CommitTwoPhase,
        Request::Rollback(_) => Operation::Rollback,
        _ => Operation::Forget,
    };
    (branch, operation)
}

impl Transaction {
    fn id<'a>(&'a self, connection: &'a str) -> TransactionId<'a> {
        let connection_id = ConnectionId {
            value: connection.into(),
        };
        let local = TransactionId::Local(LocalTransactionId {
            value: self.local_number,
            connection_id,
        });
        self.branch.as_ref().map_or(local, |branch| {
            let (format_id, global_transaction_id, branch_qualifier) = branch.parts();
            TransactionId::Xa(XaTransactionId {
                format_id,
                global_transaction_id,
                branch_qualifier,
            })
        })
    }
}

/// Numbers and writes commands.
struct Commands {
    transport: Transport,
    last_id: i32,
    pending: BTreeMap<i32, Pending>,
}

impl Commands {
    /// Asks for a response if there is something `pending`.
    fn send<'a>(&mut self, command: impl Into<Command<'a>>, pending: Option<Pending>) {
        self.last_id += 1;
        let frame = Frame {
            command_id: self.last_id,
            response_required: pending.is_some(),
            command: command.into(),
        };
        frame.encode(&mut self.transport.output);
        self.pending
            .extend(pending.map(|pending| (self.last_id, pending)));
    }
}

/// An OpenWire connection.
pub struct OpenWire {
    id: String,
    commands: Commands,
    failover: Option<FailoverState>,
    is_open: bool,
    /// The start of an incomplete frame.
    input: Vec<u8>,
    events: VecDeque<Event>,
    /// The address of each producing link.
    producers: BTreeMap<u64, String>,
    consumers: BTreeMap<u64, Consumer>,
    transactions: BTreeMap<Vec<u8>, Transaction>,
    /// The source of the numbers of consumers and local transactions.
    last_number: i64,
}

fn destination(address: &str) -> Destination<'_> {
    match address.strip_prefix("topic://") {
        Some(name) => Destination {
            kind: DestinationKind::Topic,
            name: name.into(),
        },
        None => Destination {
            kind: DestinationKind::Queue,
            name: address.into(),
        },
    }
}

fn producer_id(connection: &str, value: u64) -> ProducerId<'_> {
    ProducerId {
        connection_id: connection.into(),
        session_id: SESSION,
        value: value as i64,
    }
}

/// The library applies no limit on arrival to a message with the property `redeliveryDelay`. The model ignores a delay
/// of zero, which would hide a delivery count that restarts have raised.
fn is_retried_by_broker(message: &Message<'_>) -> bool {
    let delay = message
        .properties()
        .ok()
        .and_then(|properties| properties.get("redeliveryDelay")?.as_integer());
    delay.is_some_and(|ms| ms > 0)
}

fn describe(exception: Throwable<'_>) -> String {
    format!(
        "{}: {}",
        exception.class,
        exception.message.unwrap_or_default()
    )
}

impl OpenWire {
    /// Starts the login. `id` must be new for each socket, unless the client fails over.
    pub fn new(
        id: String,
        client_id: Option<&str>,
        failover: Option<FailoverState>,
        idle_ms: u32,
        now_ms: u64,
    ) -> OpenWire {
        let mut commands = Commands {
            transport: Transport::new(idle_ms, now_ms),
            last_id: 0,
            pending: BTreeMap::new(),
        };
        let max_inactivity_duration = idle_ms.into();
        let wire_format_info = WireFormatInfo {
            version: wire::VERSION,
            max_inactivity_duration,
            ..Default::default()
        };
        commands.send(wire_format_info, None);

        let login = ConnectionInfo {
            connection_id: ConnectionId {
                value: id.as_str().into(),
            },
            client_id: client_id.map(Into::into),
            fault_tolerant: failover.is_some(),
            failover_reconnect: failover.as_ref().is_some_and(|state| state.has_connected),
            ..ConnectionInfo::default()
        };
        commands.send(login, Some(Pending::Login));

        let (input, events, producers, consumers, transactions) = Default::default();
        OpenWire {
            id,
            commands,
            failover,
            is_open: false,
            input,
            events,
            producers,
            consumers,
            transactions,
            last_number: 0,
        }
    }

    fn finish(&mut self, error: Option<String>) {
        self.commands.transport.is_finished = true;
        self.events.push_back(Event::Closed { error });
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), String> {
        match frame.command {
            Command::KeepAliveInfo if frame.response_required => {
                self.commands.send(Command::KeepAliveInfo, None)
            }
            Command::Response(response) => {
                self.on_response(response.correlation_id, Ok((0, Vec::new())))?
            }
            Command::IntegerResponse(vote) => {
                self.on_response(vote.correlation_id, Ok((vote.result, Vec::new())))?
            }
            Command::DataArrayResponse(scan) => {
                let read = |xid: XaTransactionId<'_>| {
                    Branch::of(
                        xid.format_id,
                        xid.global_transaction_id,
                        xid.branch_qualifier,
                    )
                };
                self.on_response(
                    scan.correlation_id,
                    Ok((0, scan.data.iter().map(read).collect())),
                )?;
            }
            Command::ExceptionResponse(failure) => {
                self.on_response(failure.correlation_id, Err(describe(failure.exception)))?
            }
            Command::MessageDispatch(dispatch) => self.on_dispatch(&dispatch),
            Command::ConnectionError(error) => {
                self.finish(Some(describe(error.exception.unwrap_or_default())))
            }
            Command::ConsumerControl(control) if control.close => {
                self.finish(Some("the broker closed a consumer".into()))
            }
            Command::ShutdownInfo => self.finish(Some("the broker is shutting down".into())),
            _ => {}
        }
        Ok(())
    }

    fn on_response(
        &mut self,
        id: i32,
        result: Result<(i32, Vec<Branch>), String>,
    ) -> Result<(), String> {
        let pending = self
            .commands
            .pending
            .remove(&id)
            .ok_or_else(|| format!("command {id} awaits no response"))?;
        let event = match (pending, result) {
            (
                Pending::Transaction {
                    link,
                    tx,
                    operation,
                },
                result,
            ) => {
                self.on_transaction_result(link, &tx, operation, result);
                return Ok(());
            }
            (Pending::Send { link, sequence }, result) => {
                let decision = if result.is_ok() {
                    Decision::Accepted
                } else {
                    Decision::Rejected
                };
                Event::Outcome {
                    link,
                    sequence,
                    decision,
                    reason: result.err().unwrap_or_default(),
                }
            }
            (_, Err(error)) => {
                self.finish(Some(error));
                return Ok(());
            }
            (Pending::Login, _) => {
                self.is_open = true;
                if let Some(failover) = &mut self.failover {
                    failover.has_connected = true;
                }
                let session_id = SessionId {
                    connection_id: self.id.as_str().into(),
                    value: SESSION,
                };
                self.commands.send(SessionInfo { session_id }, None);
                Event::Opened { broker: None }
            }
            (Pending::Open { link }, _) => Event::Attached {
                link,
                temporary: None,
            },
            (Pending::Ack { link, delivery }, _) if self.consumers.contains_key(&link) => {
                Event::Confirmed { link, delivery }
            }
            (Pending::Ack { .. }, _) => return Ok(()),
            (Pending::CloseConsumer { link }, _) => Event::LinkEnded { link, error: None },
            (Pending::Close, _) => {
                self.commands.send(Command::ShutdownInfo, None);
                self.finish(None);
                return Ok(());
            }
        };
        self.events.push_back(event);
        Ok(())
    }

    fn on_dispatch(&mut self, dispatch: &MessageDispatch<'_>) {
        let addressed = self
            .consumers
            .iter_mut()
            .find(|(_, consumer)| consumer.value == dispatch.consumer_id.value);
        let Some((&link, consumer)) = addressed else {
            return;
        };

        let pulls = consumer.prefetch == 0;
        if let Some(message) = &dispatch.message {
            let redeliveries = message.redelivery_counter as u32;
            let body = message.content.unwrap_or_default();
            let delivery = consumer.receive(link, &message.message_id, redeliveries, body);
            let is_retry = redeliveries > 0 && is_retried_by_broker(message);
            match self.present(delivery, is_retry, Event::Delivered) {
                // The library keeps waiting for an answer to its pull.
                Some(Poison::Duplicate) => return,
                Some(Poison::RedeliveryLimit) | None => {}
            }
        }
        self.events.extend(pulls.then_some(Event::Drained { link }));
    }

    /// Gives a buffered delivery to the application, unless the library poisons it.
    fn present(
        &mut self,
        delivery: Delivery,
        is_retry: bool,
        event: fn(Delivery) -> Event,
    ) -> Option<Poison> {
        let consumer = self.consumers.get_mut(&delivery.link)?;
        let number = delivery.number;
        let poison = consumer.check(number, self.failover.as_ref().map(|state| &state.audit));
        let Some(poison) = poison.filter(|poison| !is_retry || *poison != Poison::RedeliveryLimit)
        else {
            self.events.push_back(event(delivery));
            return None;
        };

        let ack = consumer.ack(&self.id, AckKind::Poison, number, number)?;
        let message_ack = MessageAck {
            poison_cause: Some(throwable(poison.cause())),
            ..ack
        };
        self.commands.send(message_ack, None);
        consumer.remove(number, None);
        self.events.push_back(Event::Poisoned(delivery));
        Some(poison)
    }

    fn begin(&mut self, link: u64, branch: Option<Branch>) {
        self.last_number += 1;
        let tx = branch
            .as_ref()
            .map_or_else(|| self.last_number.to_string(), Branch::name)
            .into_bytes();
        let new = Transaction {
            branch,
            local_number: self.last_number,
            received: Vec::new(),
            acknowledged: 0,
        };

        let id = self
            .transactions
            .entry(tx.clone())
            .or_insert(new)
            .id(&self.id);

        // The library does not wait for a begin. The broker reports its failure at the end.
        let transaction_info = TransactionInfo {
            connection_id: None,
            transaction_id: Some(id),
            operation: Operation::Begin,
        };
        self.commands.send(transaction_info, None);
        self.events.push_back(Event::Answer {
            link,
            said: Said::Declared(tx),
        });
    }

    /// Ends or decides an XA branch, which may have been started on an earlier connection.
    fn conclude_branch(
        &mut self,
        link: u64,
        branch: Branch,
        operation: Operation,
    ) -> Result<(), Lost> {
        let tx = branch.name().into_bytes();
        let recovered = Transaction {
            branch: Some(branch),
            local_number: 0,
            received: Vec::new(),
            acknowledged: 0,
        };
        self.transactions.entry(tx.clone()).or_insert(recovered);

        self.conclude(link, tx, operation)
    }

    /// Sends the acks that the transaction has held back, and then the command that ends or decides it.
    fn conclude(&mut self, link: u64, tx: Vec<u8>, operation: Operation) -> Result<(), Lost> {
        let transaction = self
            .transactions
            .get_mut(&tx)
            .ok_or("the transaction has not begun")?;
        let start = std::mem::replace(&mut transaction.acknowledged, transaction.received.len());
        transaction.received[start..].sort_unstable();

        let transaction_id = Some(transaction.id(&self.id));
        // One ack covers each run of consecutive deliveries.
        for run in transaction.received[start..].chunk_by(Received::is_followed_by) {
            let first = run[0];
            let last = run[run.len() - 1];
            let ack = self
                .consumers
                .get_mut(&first.link)
                .filter(|consumer| consumer.value == first.consumer)
                .and_then(|consumer| {
                    consumer.ack(&self.id, AckKind::Standard, first.delivery, last.delivery)
                })
                .ok_or("a transaction has lost its consumer")?;

            let ack = MessageAck {
                transaction_id,
                ..ack
            };
            self.commands.send(ack, None);
        }

        let pending = Pending::Transaction {
            link,
            tx,
            operation,
        };
        let transaction_info = TransactionInfo {
            connection_id: None,
            transaction_id,
            operation,
        };
        self.commands.send(transaction_info, Some(pending));
        Ok(())
    }

    fn on_transaction_result(
        &mut self,
        link: u64,
        tx: &[u8],
        operation: Operation,
        result: Result<(i32, Vec<Branch>), String>,
    ) {
        let is_local = self
            .transactions
            .get(tx)
            .is_some_and(|transaction| transaction.branch.is_none());
        let said = match result {
            Ok(_) if is_local => Said::Done,
            Ok((code, branches)) => Said::Code(code, branches, false),
            Err(error) if is_local && error.contains("TransactionRolledBackException") => {
                Said::Refused("amqp:transaction:rollback".into())
            }
            Err(error) if is_local => return self.finish(Some(error)),
            Err(error) => {
                let code = error
                    .rsplit_once("xaErrorCode:")
                    .and_then(|(_, code)| code.parse().ok());
                Said::Code(code.unwrap_or(XAER_RMFAIL), Vec::new(), false)
            }
        };

        let committed = match (&said, operation) {
            (
                Said::Done | Said::Code(0, ..),
                Operation::CommitOnePhase | Operation::CommitTwoPhase,
            ) => Some(true),
            (Said::Done | Said::Code(0, ..), Operation::Rollback) | (Said::Refused(_), _) => {
                Some(false)
            }
            _ => None,
        };

        self.events.push_back(Event::Answer { link, said });
        if let Some(committed) = committed
            && let Some(transaction) = self.transactions.remove(tx)
        {
            for received in transaction.received {
                self.on_outcome(received, committed);
            }
        }
    }

    fn on_outcome(&mut self, received: Received, committed: bool) {
        let number = received.delivery;
        let Some(consumer) = self
            .consumers
            .get_mut(&received.link)
            .filter(|consumer| consumer.value == received.consumer)
        else {
            return;
        };

        if committed {
            consumer.remove(number, self.failover.as_mut().map(|state| &mut state.audit));
        } else if let Some((delivery, is_reported)) = consumer.roll_back(number) {
            if is_reported
                && let Some(ack) = consumer.ack(&self.id, AckKind::Redelivered, number, number)
            {
                self.commands.send(ack, None);
            }
            self.present(delivery, false, Event::Retained);
        }
    }
}

impl Connection for OpenWire {
    fn next(&mut self, fresh: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String> {
        if !fresh.is_empty() {
            self.commands.transport.received_ms = now_ms;
        }
        while self.events.is_empty() && !self.commands.transport.is_finished {
            let length = frame_length(&self.input).map_err(|error| error.to_string())?;
            if length == Some(self.input.len()) {
                let mut frame = std::mem::take(&mut self.input);
                self.on_frame(Frame::decode(&frame).map_err(|error| error.to_string())?)?;
                frame.clear();
                self.input = frame;
            } else if fresh.is_empty() {
                break;
            } else {
                let (taken, rest) = fresh.split_at(
                    fresh
                        .len()
                        .min(length.unwrap_or(size_of::<i32>()) - self.input.len()),
                );
                self.input.extend_from_slice(taken);
                *fresh = rest;
            }
        }
        Ok(self.events.pop_front())
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn open_sender(&mut self, link: u64, address: &str, _: Option<&Numbering>) -> Result<(), Lost> {
        let producer_id = producer_id(&self.id, link);
        let destination = Some(destination(address));
        let producer_info = ProducerInfo {
            producer_id,
            destination,
            ..Default::default()
        };
        self.commands
            .send(producer_info, Some(Pending::Open { link }));
        self.producers.insert(link, address.into());
        Ok(())
    }

    fn can_send(&self, _link: u64) -> bool {
        self.is_open && self.commands.transport.can_send()
    }

    fn send(&mut self, link: u64, message: &Outgoing<'_>) -> Result<bool, Lost> {
        let Outgoing {
            id,
            shape,
            labels,
            times,
            ..
        } = *message;

        let mut properties = Vec::new();
        let mut map = MapWriter::new(&mut properties);
        // The broker recognizes what a `failover:` client resends by its message id.
        if message.has_duplicate_id && self.failover.is_none() {
            map.put_utf8(DUPLICATE_ID, &id.to_string());
        }
        if times.delay_ms > 0 {
            map.put(SCHEDULED_DELAY, Primitive::Long(times.delay_ms.into()));
        }

        let address = self
            .producers
            .get(&link)
            .ok_or_else(|| unknown_link(link))?;
        let transaction = message.tx.and_then(|tx| self.transactions.get(tx));
        let command = Message {
            kind: MessageKind::Bytes,
            producer_id: producer_id(&self.id, link),
            destination: destination(address),
            transaction_id: transaction.map(|transaction| transaction.id(&self.id)),
            message_id: MessageId {
                producer_id: producer_id(&self.id, id.producer.into()),
                producer_sequence_id: id.sequence as i64,
                ..MessageId::default()
            },
            group_id: labels.group.map(Into::into),
            group_sequence: if labels.closes_group { -1 } else { 0 },
            persistent: shape.persistent,
            expiration: message.expires_wall_ms.unwrap_or(0),
            priority: shape.priority as i8,
            jms_type: labels.color.map(Into::into),
            content: Some(message.body),
            marshalled_properties: Some(&properties),
            ..Message::default()
        };

        let wants_outcome = !shape.settled;
        let pending = Pending::Send {
            link,
            sequence: id.sequence,
        };
        self.commands
            .send(command, wants_outcome.then_some(pending));
        Ok(true)
    }

    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost> {
        self.last_number += 1;
        let consumer = Consumer::new(self.last_number, receiver);
        let info = ConsumerInfo {
            consumer_id: consumer.id(&self.id),
            browser: receiver.browses,
            destination: destination(receiver.address),
            prefetch_size: receiver.credit as i32,
            selector: receiver.selector.map(Into::into),
            subscription_name: receiver.subscription.map(Into::into),
            exclusive: receiver.exclusive,
            priority: receiver.priority as i8,
            ..ConsumerInfo::default()
        };
        self.commands.send(info, Some(Pending::Open { link }));
        self.consumers.insert(link, consumer);
        Ok(())
    }

    fn credit(&self, link: u64) -> Option<u32> {
        self.consumers.get(&link).map(Consumer::credit)
    }

    fn grant(&mut self, link: u64, credit: u32) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        consumer.wants_message = consumer.prefetch == 0 && credit > 0;
        Ok(())
    }

    fn drain(&mut self, link: u64) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;

        if std::mem::take(&mut consumer.wants_message) {
            let consumer_id = consumer.id(&self.id);
            let destination = Some(destination(&consumer.address));
            let message_pull = MessagePull {
                consumer_id,
                destination,
                timeout: -1,
                ..MessagePull::default()
            };
            self.commands.send(message_pull, None);
        } else {
            self.events.push_back(Event::Drained { link });
        }
        Ok(())
    }

    fn settle(
        &mut self,
        link: u64,
        delivery: u32,
        verdict: Verdict<'_>,
        tx: Option<&[u8]>,
    ) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        let transaction = tx.and_then(|tx| self.transactions.get_mut(tx));
        let (kind, poison_cause) = match (verdict, &transaction) {
            (Verdict::Accept, Some(_)) => (AckKind::Delivered, None),
            (Verdict::Accept, None) if consumer.is_oldest(delivery) => (AckKind::Standard, None),
            (Verdict::Accept, None) => (AckKind::Individual, None),
            (Verdict::Reject { description, .. }, None) => {
                (AckKind::Poison, Some(throwable(description)))
            }
            _ => unreachable!("OpenWire has no {verdict:?}"),
        };

        let pending =
            (consumer.confirms && transaction.is_none()).then_some(Pending::Ack { link, delivery });
        let ack = consumer
            .ack(&self.id, kind, delivery, delivery)
            .ok_or("the delivery is already settled")?;
        let message_ack = MessageAck {
            poison_cause,
            ..ack
        };
        self.commands.send(message_ack, pending);
        if let Some(transaction) = transaction {
            transaction.received.push(Received {
                link,
                consumer: consumer.value,
                delivery,
            });
        } else {
            let state = self.failover.as_mut().filter(|_| kind != AckKind::Poison);
            consumer.remove(delivery, state.map(|state| &mut state.audit));
        }
        Ok(())
    }

    fn close_receiver(&mut self, link: u64, last_seen: Option<u32>) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .remove(&link)
            .ok_or_else(|| unknown_link(link))?;
        let info = RemoveInfo {
            object_id: ObjectId::Consumer(consumer.id(&self.id)),
            last_delivered_sequence_id: last_seen
                .and_then(|number| consumer.broker_sequence(number))
                .unwrap_or(-1),
        };

        // A late response to an ack could be taken for one of the next consumer on this link.
        let is_own_ack =
            |pending: &Pending| matches!(pending, Pending::Ack { link: own, .. } if *own == link);
        for pending in self
            .commands
            .pending
            .values_mut()
            .filter(|pending| is_own_ack(pending))
        {
            *pending = Pending::Ack {
                link: u64::MAX,
                delivery: 0,
            };
        }

        self.commands
            .send(info, Some(Pending::CloseConsumer { link }));
        Ok(())
    }

    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost> {
        match request {
            Request::Declare => self.begin(link, None),
            Request::Discharge(discharge) => {
                let operation = if discharge.fail {
                    Operation::Rollback
                } else {
                    Operation::CommitOnePhase
                };
                self.conclude(link, discharge.txn_id.to_vec(), operation)?;
            }
            Request::Recover(_) => {
                let operation = Operation::Recover;
                let info = TransactionInfo {
                    operation,
                    ..TransactionInfo::default()
                };
                let pending = Pending::Transaction {
                    link,
                    tx: Vec::new(),
                    operation,
                };
                self.commands.send(info, Some(pending));
            }
            _ => match xa_operation(request) {
                (branch, Operation::Begin) => self.begin(link, Some(branch)),
                (branch, operation) => self.conclude_branch(link, branch, operation)?,
            },
        }
        Ok(())
    }

    fn close(&mut self, _now_ms: u64) -> Result<(), Lost> {
        self.consumers.clear();
        let object_id = ObjectId::Connection(ConnectionId {
            value: self.id.as_str().into(),
        });
        let remove_info = RemoveInfo {
            object_id,
            last_delivered_sequence_id: -1,
        };
        self.commands.send(remove_info, Some(Pending::Close));
        Ok(())
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.commands.transport.deadline_ms()
    }

    fn flush(&mut self, now_ms: u64) -> Result<(), Lost> {
        if self.commands.transport.tick(now_ms)? {
            self.commands.send(Command::KeepAliveInfo, None);
        }
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        self.commands.transport.take_output(out, limit)
    }

    fn take_failover_state(&mut self) -> Option<FailoverState> {
        self.failover.take()
    }

    fn is_finished(&self) -> bool {
        self.commands.transport.is_finished
    }
}
