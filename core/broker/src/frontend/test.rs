//! A line-based front end for tests, with one producer and one consumer. It uses nothing but the
//! session layer and [`Broker`].
//!
//! Commands: `login USER`, `produce ADDRESS`, `consume ADDRESS`, `send TEXT`, `chunk TEXT`,
//! `finish`, `ack N`, `begin`, `commit` and `rollback`.

use bytes::Bytes;
use packhorse_content::stream::{Outline, Target};
use packhorse_engine::command::ClientKind;
use packhorse_engine::config::Config;
use packhorse_engine::io::{Endpoint, Security};
use packhorse_engine::mail::{
    Answer, CloseReason, LinkRef, Pacing, Payload, Subscription, TxnAnswer, TxnHandle,
};
use packhorse_model::{ContentFormat, Head, HeadFlags, Outcome, ReturnCause};
use packhorse_queue::DeliveryKey;
use packhorse_sasl::Mechanism;
use packhorse_session::frontend::{Closing, Frontend, Inspect, Report, Unwritten};
use packhorse_session::links::{
    Asker, Broker, ConsumerSpec, DeliveryId, Event, LinkSpec, Producer, Published, Settlement,
    TxnRequest, TxnResponse, Window, XaMode,
};
use packhorse_session::session::{
    Body, Credentials, Delivery, Link, LoginStep, Message, Notice, Part, Pump, Session,
    SessionOptions, Sink, Status, Unsent, Upload,
};

/// A delivery that the consumer has received.
#[derive(Clone, Debug)]
pub(crate) struct Got {
    pub(crate) text: String,
    pub(crate) key: DeliveryKey,
    pub(crate) deliveries: u32,
    id: DeliveryId,
}

/// Appends each delivery to a list.
struct Collector<'a>(&'a mut Vec<Got>);

impl Sink for Collector<'_> {
    fn target(&self) -> Target {
        Target::Amqp10
    }

    fn window(&self) -> Window {
        Window {
            credit: 1_000_000,
            drain: false,
        }
    }

    fn can_begin(&self) -> bool {
        true
    }

    fn can_continue(&self) -> bool {
        true
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        0
    }

    fn send(
        &mut self,
        _: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent> {
        let text = String::from_utf8_lossy(content).into();
        let message = &delivery.message;
        self.0.push(Got {
            text,
            key: message.key,
            deliveries: message.deliveries,
            id: delivery.id.unwrap(),
        });
        Ok(())
    }

    fn announce(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        _: bool,
    ) -> Result<(), Unsent> {
        self.send(broker, delivery, &[])
    }

    fn begin(&mut self, _: &Broker<'_>, _: &Delivery, _: &Outline) -> Result<bool, Unsent> {
        unreachable!("these tests convert nothing")
    }

    fn append(&mut self, _: &Broker<'_>, chunk: Bytes, _: bool) -> Result<(), Unsent> {
        self.0
            .last_mut()
            .unwrap()
            .text
            .push_str(&String::from_utf8_lossy(&chunk));
        Ok(())
    }

    fn abort(&mut self) {
        panic!("no chunk");
    }
}

pub(crate) struct Connection {
    pub(super) session: Session,
    producer: Option<Box<Producer>>,
    consumer: Option<Pump>,
    txn: Option<TxnHandle>,
    sent: u64,
    output: String,
    closed: bool,
    pub(crate) got: Vec<Got>,
    /// Answers to requests that a test made directly at a coordinator, in this connection's name.
    pub(crate) foreign_answers: Vec<TxnAnswer>,
}

pub(crate) fn head(persistent: bool) -> Head {
    let flags = if persistent {
        HeadFlags::PERSISTENT
    } else {
        HeadFlags::default()
    };
    Head {
        arrived_ms: 1,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags,
        format: ContentFormat::Amqp10,
    }
}

impl Connection {
    pub(crate) fn new(broker: &Broker<'_>, origin: LinkRef) -> Connection {
        let endpoint = Endpoint {
            peer: "test".into(),
            local: String::new(),
            loopback: true,
            binding: None,
        };
        let options = Connection::session_options(broker.config());
        let mut session = Session::new(broker, origin, &endpoint, &Security::default(), 0, options);
        session.peer.is_authenticated = true;
        session.peer.client_id = format!("{:?}", origin.connection).into();
        session.peer.user = Default::default();
        Connection {
            session,
            producer: None,
            consumer: None,
            txn: None,
            sent: 0,
            output: String::new(),
            closed: false,
            got: Vec::new(),
            foreign_answers: Vec::new(),
        }
    }

    fn execute(&mut self, broker: &mut Broker<'_>, verb: &str, argument: &str) {
        let session = &mut self.session;
        let origin = session.peer.origin;
        let node = session.peer.link_to(Some(argument), "link".into());
        let asker = Asker {
            link: origin,
            tag: 0,
        };
        match verb {
            "login" => {
                let response = format!("\0{argument}\0");
                let step = session.log_in(
                    broker,
                    Credentials::Sasl(Mechanism::Plain, Some(response.as_bytes())),
                );
                let Ok(LoginStep::Accepted(user, _)) = step else {
                    panic!("a guest is accepted at once: {step:?}")
                };
                session.admit(broker, XaMode::Explicit).unwrap();
                self.say(&format!("hello {}", user.name()));
            }
            "produce" => {
                let link = LinkRef {
                    generation: 1,
                    ..origin
                };
                broker
                    .open_link(link, &session.peer.user, node, LinkSpec::PRODUCER)
                    .unwrap();
            }
            "consume" => {
                let subscription = Subscription {
                    pre_settled: false,
                    browses: false,
                    bridges: false,
                };
                let spec = ConsumerSpec {
                    subscription,
                    options: Default::default(),
                    topic: Box::default(),
                    default_outcome: Outcome::returned(ReturnCause::Unseen),
                };
                let link = LinkRef {
                    generation: 2,
                    ..origin
                };
                broker
                    .open_link(link, &session.peer.user, node, LinkSpec::Consumer(spec))
                    .unwrap();
            }
            "send" => self.publish(broker, Body::Small(Payload::Slice(argument.as_bytes()))),
            "chunk" => {
                let chunk = Upload::Append(argument.to_owned().into());
                session
                    .upload(broker, self.producer.as_mut().unwrap(), chunk)
                    .unwrap();
            }
            "finish" => self.publish(broker, Body::Uploaded),
            "ack" => {
                let index: usize = argument.parse().unwrap();
                let confirm = self.txn.is_none().then_some(index as u64);
                let settlement = Settlement {
                    delivery: self.got[index].id,
                    outcome: Some(Outcome::Acknowledge),
                    confirm,
                    txn: self.txn,
                };
                self.consumer.as_mut().unwrap().consumer.settle(
                    broker,
                    &mut self.session.txns,
                    settlement,
                );
            }
            "begin" => self.session.txns.transact(
                broker,
                asker,
                TxnRequest::Declare {
                    client: node.client_id,
                },
            ),
            "commit" | "rollback" => {
                let request = TxnRequest::Discharge {
                    handle: self.txn.take().unwrap(),
                    fail: verb == "rollback",
                    token: None,
                };
                self.session.txns.transact(broker, asker, request);
            }
            _ => panic!("unknown command {verb}"),
        }
    }

    fn publish(&mut self, broker: &mut Broker<'_>, body: Body<'_>) {
        self.sent += 1;
        let message = Message {
            head: head(true),
            body,
            confirm: Some(self.sent),
            identity: None,
            txn: self.txn,
            pacing: Pacing::Credit,
        };
        let result = self
            .session
            .publish(broker, self.producer.as_mut().unwrap(), message)
            .unwrap();
        self.after_publish(self.sent, result);
    }

    fn after_publish(&mut self, tag: u64, result: Published) {
        match result {
            Published::Pending => {}
            Published::Staged(..) => self.say(&format!("staged {tag}")),
            Published::Refused(error) => self.say(&format!("rejected {tag} {:?}", error.kind)),
        }
    }

    fn on_answer(&mut self, broker: &mut Broker<'_>, answer: Answer) {
        match (answer, &mut self.consumer) {
            (Answer::Confirmed { first, last }, _) => {
                for tag in first..=last {
                    self.say(&format!("confirmed {tag}"));
                }
            }
            (Answer::Rejected { tag, error }, _) => {
                self.after_publish(tag, Published::Refused(error))
            }
            (Answer::Settled { tag }, _) => self.say(&format!("settled {tag}")),
            (Answer::Ended(error), _) => self.say(&format!("ended {:?}", error.kind)),
            (Answer::Producer(signal), _) if self.producer.is_some() => {
                for resumed in self
                    .session
                    .on_signal(broker, self.producer.as_mut().unwrap(), signal, 0)
                    .0
                {
                    self.after_publish(resumed.confirm.unwrap(), resumed.result);
                }
            }
            (answer @ (Answer::Deliver(_) | Answer::LargeLoaded(_)), Some(pump)) => {
                pump.pump(
                    broker,
                    &mut self.session.txns,
                    Some(answer),
                    &mut Collector(&mut self.got),
                );
            }
            _ => {}
        }
    }

    fn say(&mut self, line: &str) {
        self.output.extend([line, "\n"]);
    }
}

impl Frontend for Connection {
    fn session_options(_: &Config) -> SessionOptions {
        SessionOptions {
            uses_credit: true,
            handshake_timeout_ms: None,
        }
    }

    #[inline]
    fn session(&self) -> &Session {
        &self.session
    }

    #[inline]
    fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    fn receive(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) {
        for line in std::str::from_utf8(bytes).unwrap().lines() {
            let (verb, argument) = line.split_once(' ').unwrap_or((line, ""));
            self.execute(broker, verb, argument);
        }
    }

    fn on_event(&mut self, broker: &mut Broker<'_>, event: Event) {
        match event {
            Event::Login(_) | Event::AccessChanged => {
                unreachable!("these tests configure no users")
            }
            Event::ProducerOpened { producer, .. } => self.producer = Some(producer),
            Event::ConsumerOpened(consumer) => {
                self.consumer.insert(consumer.into()).pump(
                    broker,
                    &mut self.session.txns,
                    None,
                    &mut Collector(&mut self.got),
                );
            }
            Event::Link(_, answer) => self.on_answer(broker, answer),
            Event::Transaction(answer)
                if answer.control() != self.session.peer.origin.control() =>
            {
                self.foreign_answers.push(answer)
            }
            Event::Transaction(answer) => {
                match self.session.txns.on_txn_answer(broker, answer).1.unwrap().1 {
                    TxnResponse::Begun(_, handle) => self.txn = Some(handle),
                    response => self.say(&format!("{response:?}")),
                }
            }
            Event::Directory(_) | Event::Advisory(_) | Event::Declared(..) => {}
            Event::ClientId(_) | Event::Peer(_) | Event::Superseded => {
                self.close(broker, Closing::Shutdown)
            }
        }
    }

    fn on_notice(&mut self, _: &mut Broker<'_>, notice: Notice) {
        unreachable!("these tests configure no users and no timeouts: {notice:?}");
    }

    fn end_turn(&mut self, _: &mut Broker<'_>) -> Status {
        if self.closed {
            Status::Closed
        } else {
            Status::Open { deadline_ms: None }
        }
    }

    fn output(&self) -> Unwritten<'_> {
        Unwritten::Contiguous(self.output.as_bytes())
    }

    fn written(&mut self, _: &mut Broker<'_>, count: usize) -> bool {
        self.output.drain(..count);
        false
    }

    fn close(&mut self, broker: &mut Broker<'_>, _: Closing<'_>) {
        if let Some(mut pump) = self.consumer.take() {
            // No application is behind this front end.
            pump.consumer.report_close_cause(ReturnCause::Unseen);
            self.session
                .close_link(broker, Link::Consumer(pump), CloseReason::Clean);
        }
        if let Some(producer) = self.producer.take() {
            assert!(
                self.session
                    .close_link(broker, Link::Producer(producer), CloseReason::Lost)
                    .is_none()
            );
        }
        self.session.log_out(broker);
        self.closed = true;
    }
}

impl Inspect for Connection {
    fn protocol_name(&self) -> &'static str {
        "test"
    }

    fn report(&self) -> Report {
        let links = usize::from(self.producer.is_some()) + usize::from(self.consumer.is_some());
        Report {
            sessions: 0,
            links,
            transactions: 0,
        }
    }

    fn parts(&self, _: ClientKind) -> Vec<Part<'_>> {
        Vec::new()
    }

    fn dismiss(&mut self, _: &mut Broker<'_>, _: ClientKind, _: u32, _: &str) {}
}
