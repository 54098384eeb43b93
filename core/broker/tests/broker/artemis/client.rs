//! A scripted Core client. It works in one session at a time, [`Core::channel`].
//!
//! Methods that take part in a request return its [`Response`], which is [`Response::Pending`]
//! while the broker withholds it. [`Core::response`] fetches it later.

pub(crate) mod adapter;

pub(crate) use super::message::{CoreMessage, Property, message};

use crate::world::World;
use packhorse_artemis::*;
use packhorse_broker::{Lost, Protocol};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The types of the client's exceptions.
pub(crate) const NO_QUEUE: i32 = 100;
pub(crate) const QUEUE_EXISTS: i32 = 101;
pub(crate) const INVALID_FILTER: i32 = 103;
pub(crate) const ILLEGAL_STATE: i32 = 104;
pub(crate) const DENIED: i32 = 105;
pub(crate) const ROLLED_BACK: i32 = 111;
pub(crate) const SUBSCRIPTION_DIFFERS: i32 = 118;
pub(crate) const ADDRESS_FULL: i32 = 210;
pub(crate) const UNSUPPORTED: i32 = 213;
pub(crate) const GENERIC: i32 = 999;

/// The consumer credit that switches flow control off.
pub(crate) const UNLIMITED: i32 = -1;

/// How a session sends and acknowledges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    AutoCommit,
    /// Acknowledgements take effect at a commit, and sends at once.
    ClientAcknowledge,
    PreAcknowledge,
    Transacted,
    Xa,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Response {
    Pending,
    Done,
    Exception {
        code: i32,
        text: String,
    },
    Queue(QueueDescription),
    Address(AddressDescription),
    /// The code of an XA result. `XA_OK` is [`Response::Done`].
    Xa(i32),
    /// The global ids of the prepared branches.
    Xids(Vec<String>),
    /// Any other packet, in its debug form.
    Other(String),
}

impl Response {
    /// Asserts that the request has succeeded.
    #[track_caller]
    pub(crate) fn ok(self) {
        assert!(
            matches!(self, Response::Done | Response::Queue(_)),
            "expected success, got {self:?}"
        );
    }

    /// Returns the exception's type, if the response is an exception.
    pub(crate) fn code(&self) -> Option<i32> {
        match self {
            Response::Exception { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Asserts that the response is an exception of this type whose text contains `words`.
    #[track_caller]
    pub(crate) fn fails(self, expected: i32, words: &str) {
        let is_expected = matches!(&self, Response::Exception { code, text } if *code == expected && text.contains(words));
        assert!(
            is_expected,
            "expected exception {expected} with {words:?}, got {self:?}"
        );
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QueueDescription {
    pub(crate) exists: bool,
    pub(crate) address: String,
    pub(crate) name: String,
    pub(crate) filter: Option<String>,
    pub(crate) is_anycast: bool,
    pub(crate) durable: bool,
    pub(crate) temporary: bool,
    pub(crate) configured: bool,
    pub(crate) auto_create: bool,
    pub(crate) consumers: i32,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AddressDescription {
    pub(crate) exists: bool,
    pub(crate) queues: Vec<String>,
    pub(crate) auto_create: bool,
}

/// A request for a queue. On a multicast address, that is a subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueSpec<'a> {
    pub(crate) address: &'a str,
    pub(crate) name: &'a str,
    pub(crate) filter: Option<&'a str>,
    pub(crate) routing: i8,
    pub(crate) durable: bool,
    pub(crate) temporary: bool,
    /// The JMS client sets this for a queue that its application has only named.
    pub(crate) auto_created: bool,
}

impl<'a> QueueSpec<'a> {
    pub(crate) const fn anycast(name: &'a str) -> QueueSpec<'a> {
        QueueSpec {
            address: name,
            name,
            filter: None,
            routing: ANYCAST,
            durable: true,
            temporary: false,
            auto_created: false,
        }
    }

    /// A durable subscription. JMS names it `CLIENT.NAME`.
    pub(crate) const fn subscription(topic: &'a str, name: &'a str) -> QueueSpec<'a> {
        QueueSpec {
            address: topic,
            routing: MULTICAST,
            ..QueueSpec::anycast(name)
        }
    }

    pub(crate) fn temporary(self) -> QueueSpec<'a> {
        QueueSpec {
            durable: false,
            temporary: true,
            ..self
        }
    }

    pub(crate) fn filter(self, filter: &'a str) -> QueueSpec<'a> {
        QueueSpec {
            filter: Some(filter),
            ..self
        }
    }

    pub(crate) fn encode<'b>(&self, [address, name, filter]: &'b mut [Vec<u8>; 3]) -> NewQueue<'b> {
        NewQueue {
            address: Text::new(self.address, address),
            name: Text::new(self.name, name),
            filter: self.filter.map(|text| Text::new(text, filter)),
            durable: self.durable,
        }
    }
}

/// A request for a consumer or a browser.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerSpec<'a> {
    pub(crate) id: i64,
    pub(crate) queue: &'a str,
    pub(crate) filter: Option<&'a str>,
    pub(crate) browses: bool,
    pub(crate) priority: i32,
}

/// A delivery whose last byte has arrived.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    pub(crate) consumer: i64,
    /// What acknowledgements repeat.
    pub(crate) id: i64,
    /// 1 for the first delivery. A browser gets the number of earlier deliveries.
    pub(crate) count: i32,
    pub(crate) message: CoreMessage,
}

pub(crate) struct Core {
    pub(crate) pipe: usize,
    /// The channel of the session that the methods work in.
    pub(crate) channel: i64,
    /// The user and password for new sessions.
    pub(crate) credentials: Option<(String, String)>,
    pub(crate) deliveries: Vec<Delivery>,
    /// The sum of all producer credit that the broker has granted, in bytes.
    pub(crate) producer_credit: i64,
    pub(crate) pings: usize,
    /// The latest announcement of the broker.
    pub(crate) topology: Vec<Topology>,
    /// The latest command that the broker has confirmed for a confirmation window.
    pub(crate) confirmed: Option<i32>,
    last_channel: i64,
    last_consumer: i64,
    last_correlation: i64,
    /// The responses that the test has not looked at, by channel.
    responses: BTreeMap<i64, VecDeque<Response>>,
    events: Vec<String>,
    /// The channel and the id of each browser.
    browsers: BTreeSet<(i64, i64)>,
    /// Large messages whose last chunk is missing, by channel and consumer.
    unfinished: BTreeMap<(i64, i64), Delivery>,
}

pub(crate) fn xid(name: &str) -> Xid<'_> {
    Xid {
        format: 1,
        qualifier: b"b",
        global: name.as_bytes(),
    }
}

/// Returns what a browser sees in a queue or subscription.
pub(crate) fn peek(world: &mut World, queue: &str) -> String {
    let mut core = Core::connect(world);
    core.create_consumer(
        world,
        ConsumerSpec {
            queue,
            browses: true,
            ..ConsumerSpec::default()
        },
    )
    .ok();
    core.credit(world, 0, UNLIMITED);

    let seen = core.events(world);
    core.close(world);
    seen
}

/// Connections and sessions.
impl Core {
    /// Sends only the handshake.
    pub(crate) fn dial(world: &mut World) -> Core {
        let pipe = world.pipe_for(Protocol::Amqp10);
        world.pipes[pipe].to_broker.extend(HANDSHAKE);
        Core {
            pipe,
            channel: CONTROL_CHANNEL,
            credentials: None,
            deliveries: Vec::new(),
            producer_credit: 0,
            pings: 0,
            topology: Vec::new(),
            confirmed: None,
            last_channel: 9,
            last_consumer: 0,
            last_correlation: 0,
            responses: BTreeMap::new(),
            events: Vec::new(),
            browsers: BTreeSet::new(),
            unfinished: BTreeMap::new(),
        }
    }

    /// Connects with a started auto-commit session.
    pub(crate) fn connect(world: &mut World) -> Core {
        Core::connect_in(world, Mode::AutoCommit)
    }

    pub(crate) fn connect_in(world: &mut World, mode: Mode) -> Core {
        let mut core = Core::dial(world);
        core.open_session(world, mode);
        core
    }

    /// Logs in with the password `secret`.
    pub(crate) fn connect_as(world: &mut World, user: &str) -> Core {
        let mut core = Core::dial(world);
        core.credentials = Some((user.into(), "secret".into()));
        core.open_session(world, Mode::AutoCommit);
        core
    }

    /// Returns a request for a session on the next channel.
    pub(crate) fn new_session(&mut self, mode: Mode) -> NewSession {
        self.last_channel += 1;
        let (user, password) = self.credentials.clone().unzip();
        NewSession {
            name: format!("session-{}-{}", self.pipe, self.last_channel),
            channel: self.last_channel,
            version: VERSION,
            user,
            password,
            xa: mode == Mode::Xa,
            auto_commit_sends: !matches!(mode, Mode::Transacted | Mode::Xa),
            auto_commit_acks: matches!(mode, Mode::AutoCommit | Mode::PreAcknowledge),
            pre_acknowledge: mode == Mode::PreAcknowledge,
            confirmation_window: -1,
            ..NewSession::default()
        }
    }

    /// Asks for a session, and makes it the current one without starting it.
    pub(crate) fn create_session(&mut self, world: &mut World, session: NewSession) -> Response {
        let channel = session.channel;
        self.channel = CONTROL_CHANNEL;
        let response = self.call(world, Packet::CreateSession { session });
        self.channel = channel;
        response
    }

    /// Creates and starts a session, makes it the current one, and returns its channel.
    #[track_caller]
    pub(crate) fn open_session(&mut self, world: &mut World, mode: Mode) -> i64 {
        let session = self.new_session(mode);
        self.create_session(world, session).ok();
        self.tell(world, Packet::Start);
        self.channel
    }

    /// Says that this is the JMS client, as that does on its first session.
    pub(crate) fn announce_jms(&mut self, world: &mut World) {
        self.call(
            world,
            Packet::Metadata {
                key: "jms-session".into(),
                value: String::new(),
                responds: true,
            },
        )
        .ok();
    }

    pub(crate) fn set_client_id(&mut self, world: &mut World, id: &str) -> Response {
        self.call(
            world,
            Packet::UniqueMetadata {
                key: "jms-client-id".into(),
                value: id.into(),
                responds: true,
            },
        )
    }

    /// Closes the current session, and then the socket.
    #[track_caller]
    pub(crate) fn close(&mut self, world: &mut World) {
        self.call(world, Packet::Close).ok();
        self.cut(world);
    }

    /// Closes the socket without a word.
    pub(crate) fn cut(&mut self, world: &mut World) {
        world.run();
        world.cut_pipe(self.pipe, Lost::Eof);
        world.run();
    }

    pub(crate) fn is_closed(&mut self, world: &mut World) -> bool {
        self.read(world);
        world.pipes[self.pipe].closed
    }
}

/// Queues and queries.
impl Core {
    pub(crate) fn create_queue(&mut self, world: &mut World, spec: QueueSpec<'_>) -> Response {
        let mut buffers = Default::default();
        let packet = Packet::CreateQueue {
            queue: spec.encode(&mut buffers),
            temporary: spec.temporary,
            responds: true,
            auto_created: spec.auto_created,
            routing: spec.routing,
            max_consumers: -1,
            purges: false,
            attributes: QueueAttributes::default(),
        };
        self.call(world, packet)
    }

    /// Creates or joins a shared JMS subscription.
    pub(crate) fn create_shared_queue(
        &mut self,
        world: &mut World,
        spec: QueueSpec<'_>,
    ) -> Response {
        let mut buffers = Default::default();
        let packet = Packet::CreateSharedQueue {
            queue: spec.encode(&mut buffers),
            routing: spec.routing,
            responds: true,
            max_consumers: None,
            purges: None,
            attributes: QueueAttributes::default(),
        };
        self.call(world, packet)
    }

    pub(crate) fn delete_queue(&mut self, world: &mut World, name: &str) -> Response {
        self.call(
            world,
            Packet::DeleteQueue {
                name: Text::new(name, &mut Vec::new()),
            },
        )
    }

    #[track_caller]
    pub(crate) fn query_queue(&mut self, world: &mut World, name: &str) -> QueueDescription {
        match self.call(
            world,
            Packet::QueryQueue {
                name: Text::new(name, &mut Vec::new()),
            },
        ) {
            Response::Queue(description) => description,
            other => panic!("expected a description of the queue {name}, got {other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn query_address(&mut self, world: &mut World, address: &str) -> AddressDescription {
        match self.call(
            world,
            Packet::QueryAddress {
                address: Text::new(address, &mut Vec::new()),
            },
        ) {
            Response::Address(description) => description,
            other => panic!("expected a description of the address {address}, got {other:?}"),
        }
    }
}

/// Sending.
impl Core {
    /// Sends a message and waits for the response.
    pub(crate) fn send(&mut self, world: &mut World, message: &CoreMessage) -> Response {
        self.write_message(world, message, true);
        self.response(world)
    }

    /// Writes a message without running the world. `responds` says whether the client wants a
    /// response.
    pub(crate) fn write_message(
        &mut self,
        world: &mut World,
        message: &CoreMessage,
        responds: bool,
    ) {
        let correlation = self.next_correlation();
        message.with_header(|header| {
            let message = Message {
                body: &message.body,
                header,
            };
            self.tell(
                world,
                Packet::Send {
                    message,
                    responds,
                    correlation,
                },
            );
        });
    }

    #[track_caller]
    pub(crate) fn fill(
        &mut self,
        world: &mut World,
        to: &str,
        numbers: impl IntoIterator<Item = u64>,
    ) {
        for number in numbers {
            self.send(world, &message(to, number)).ok();
        }
    }

    /// Sends a message in chunks of `chunk_bytes`, and waits for the response.
    pub(crate) fn send_large(
        &mut self,
        world: &mut World,
        message: &CoreMessage,
        chunk_bytes: usize,
    ) -> Response {
        self.begin_large(world, message);

        let mut chunks = message.body.chunks(chunk_bytes);
        let last = chunks.next_back().unwrap_or_default();
        for chunk in chunks {
            self.write_chunk(world, chunk, None);
        }
        self.write_chunk(world, last, Some(message.body.len()));
        self.response(world)
    }

    /// Writes the header of a large message.
    pub(crate) fn begin_large(&mut self, world: &mut World, message: &CoreMessage) {
        message.with_header(|header| self.tell(world, Packet::SendLarge { header }));
    }

    /// Writes a chunk. The last one has the length of the whole body, and asks for a response.
    pub(crate) fn write_chunk(
        &mut self,
        world: &mut World,
        bytes: &[u8],
        body_length: Option<usize>,
    ) {
        let end = BodyEnd(body_length.map(|length| length as i64));
        let correlation = self.next_correlation();
        self.tell(
            world,
            Packet::SendChunk {
                bytes,
                end,
                responds: body_length.is_some(),
                correlation,
            },
        );
    }

    /// Asks for producer credit, which arrives in [`Core::producer_credit`].
    pub(crate) fn request_credit(&mut self, world: &mut World, address: &str, bytes: i32) {
        self.tell(
            world,
            Packet::RequestCredit {
                bytes,
                address: Text::new(address, &mut Vec::new()),
            },
        );
        self.read(world);
    }

    fn next_correlation(&mut self) -> i64 {
        self.last_correlation += 1;
        self.last_correlation
    }
}

/// Consuming and transactions.
impl Core {
    /// Creates a consumer without credit.
    pub(crate) fn create_consumer(
        &mut self,
        world: &mut World,
        spec: ConsumerSpec<'_>,
    ) -> Response {
        if spec.browses {
            self.browsers.insert((self.channel, spec.id));
        }

        let [queue, filter] = &mut <[Vec<u8>; 2]>::default();
        let consumer = NewConsumer {
            id: spec.id,
            queue: Text::new(spec.queue, queue),
            filter: spec.filter.map(|text| Text::new(text, filter)),
            browses: spec.browses,
            responds: true,
            priority: spec.priority,
        };
        self.call(world, Packet::CreateConsumer { consumer })
    }

    /// Creates a consumer with unlimited credit, and returns its id. The ids start at 1.
    #[track_caller]
    pub(crate) fn consume(&mut self, world: &mut World, queue: &str) -> i64 {
        self.last_consumer += 1;
        let id = self.last_consumer;
        self.create_consumer(
            world,
            ConsumerSpec {
                id,
                queue,
                ..ConsumerSpec::default()
            },
        )
        .ok();
        self.credit(world, id, UNLIMITED);
        id
    }

    pub(crate) fn credit(&mut self, world: &mut World, consumer: i64, bytes: i32) {
        self.tell(world, Packet::ConsumerCredit { consumer, bytes });
        self.read(world);
    }

    pub(crate) fn close_consumer(&mut self, world: &mut World, consumer: i64) -> Response {
        self.call(world, Packet::CloseConsumer { consumer })
    }

    /// Acknowledges the latest delivery of the message with this number, and all earlier ones of
    /// its consumer.
    #[track_caller]
    pub(crate) fn acknowledge(&mut self, world: &mut World, number: u64) -> Response {
        let Delivery { consumer, id, .. } = *self.delivery(world, number);
        self.call(
            world,
            Packet::Acknowledge {
                consumer,
                id,
                responds: true,
            },
        )
    }

    /// Acknowledges only the latest delivery of the message with this number.
    #[track_caller]
    pub(crate) fn acknowledge_one(&mut self, world: &mut World, number: u64) -> Response {
        let Delivery { consumer, id, .. } = *self.delivery(world, number);
        self.call(
            world,
            Packet::AcknowledgeOne {
                consumer,
                id,
                responds: true,
            },
        )
    }

    /// Returns the latest delivery of the message with this number.
    #[track_caller]
    pub(crate) fn delivery(&mut self, world: &mut World, number: u64) -> &Delivery {
        self.read(world);
        let label = number.to_string();
        self.deliveries
            .iter()
            .rfind(|delivery| delivery.message.label() == label)
            .expect("the message has arrived")
    }

    pub(crate) fn commit(&mut self, world: &mut World) -> Response {
        let correlation = Trailing(Some(self.next_correlation()));
        self.call(world, Packet::Commit { correlation })
    }

    pub(crate) fn roll_back(&mut self, world: &mut World) -> Response {
        self.call(
            world,
            Packet::Rollback {
                has_seen_next: false,
            },
        )
    }

    pub(crate) fn xa_start(&mut self, world: &mut World, branch: &str) -> Response {
        self.call(world, Packet::XaStart { xid: xid(branch) })
    }

    pub(crate) fn xa_end(&mut self, world: &mut World, branch: &str) -> Response {
        self.call(
            world,
            Packet::XaEnd {
                xid: xid(branch),
                fails: false,
            },
        )
    }

    pub(crate) fn xa_prepare(&mut self, world: &mut World, branch: &str) -> Response {
        self.call(world, Packet::XaPrepare { xid: xid(branch) })
    }

    pub(crate) fn xa_commit(
        &mut self,
        world: &mut World,
        branch: &str,
        is_one_phase: bool,
    ) -> Response {
        self.call(
            world,
            Packet::XaCommit {
                xid: xid(branch),
                is_one_phase,
            },
        )
    }

    pub(crate) fn xa_roll_back(&mut self, world: &mut World, branch: &str) -> Response {
        self.call(world, Packet::XaRollback { xid: xid(branch) })
    }
}

/// Packets.
impl Core {
    /// Writes a packet in the current session. It arrives together with those that follow.
    pub(crate) fn tell(&mut self, world: &mut World, packet: Packet<'_>) {
        packet.encode(self.channel, &mut world.pipes[self.pipe].to_broker);
    }

    pub(crate) fn call(&mut self, world: &mut World, packet: Packet<'_>) -> Response {
        self.tell(world, packet);
        self.response(world)
    }

    /// Returns the session's oldest response that the test has not looked at.
    pub(crate) fn response(&mut self, world: &mut World) -> Response {
        self.read(world);
        self.responses
            .entry(self.channel)
            .or_default()
            .pop_front()
            .unwrap_or(Response::Pending)
    }

    /// Returns the new events of all sessions. A delivery is its [label](CoreMessage::label) with a
    /// star per earlier delivery, `empty` answers a forced delivery, and `ended` says that the
    /// broker has closed a consumer.
    pub(crate) fn events(&mut self, world: &mut World) -> String {
        self.read(world);
        std::mem::take(&mut self.events).join(" ")
    }

    /// Runs the world, and takes in what the broker has sent.
    pub(crate) fn read(&mut self, world: &mut World) {
        world.run();

        let input = &mut world.pipes[self.pipe].from_broker;
        let mut used = 0;
        while let Some(frame) = Frame::decode(&input[used..], usize::MAX).unwrap() {
            used += frame.size;
            self.on_packet(frame.channel, frame.packet);
        }
        input.drain(..used);
    }

    fn on_packet(&mut self, channel: i64, packet: Packet<'_>) {
        match packet {
            Packet::Ping { .. } => self.pings += 1,
            Packet::Topology { member } => self.topology.push(member),
            Packet::Confirmed { command } => self.confirmed = Some(command),
            Packet::ProducerCredit { bytes, .. } => self.producer_credit += i64::from(bytes),
            Packet::ConsumerEnded { .. } => self.events.push("ended".into()),
            Packet::Deliver {
                message: Message { body, header },
                consumer,
                count,
            } => {
                let message = CoreMessage::decode(&header, body);
                self.on_delivery(
                    channel,
                    Delivery {
                        consumer,
                        id: header.id,
                        count,
                        message,
                    },
                );
            }
            Packet::DeliverLarge {
                consumer,
                count,
                header,
                ..
            } => {
                let message = CoreMessage::decode(&header, &[]);
                let delivery = Delivery {
                    consumer,
                    id: header.id,
                    count,
                    message,
                };
                self.unfinished.insert((channel, consumer), delivery);
            }
            Packet::DeliverChunk {
                bytes,
                continues,
                consumer,
            } => {
                let mut delivery = self
                    .unfinished
                    .remove(&(channel, consumer))
                    .expect("a chunk follows its header");
                delivery.message.body.extend(bytes);
                if continues {
                    self.unfinished.insert((channel, consumer), delivery);
                } else {
                    self.on_delivery(channel, delivery);
                }
            }
            other => self
                .responses
                .entry(channel)
                .or_default()
                .push_back(response_of(other)),
        }
    }

    fn on_delivery(&mut self, channel: i64, delivery: Delivery) {
        if delivery
            .message
            .property(property::FORCED_DELIVERY)
            .is_some()
        {
            return self.events.push("empty".into());
        }

        let is_browsed = self.browsers.contains(&(channel, delivery.consumer));
        let earlier = if is_browsed {
            delivery.count
        } else {
            delivery.count - 1
        };
        let stars = "*".repeat(earlier as usize);
        self.events
            .push(format!("{}{stars}", delivery.message.label()));
        self.deliveries.push(delivery);
    }
}

fn response_of(packet: Packet<'_>) -> Response {
    match packet {
        Packet::Done { .. } | Packet::SessionCreated { .. } | Packet::XaResult { code: 0, .. } => {
            Response::Done
        }
        Packet::Exception { code, text, .. } => Response::Exception {
            code,
            text: text.unwrap_or_default(),
        },
        Packet::XaResult { code, .. } => Response::Xa(code),
        Packet::XaRecovered { xids } => Response::Xids(
            xids.iter()
                .map(|xid| String::from_utf8_lossy(xid.global).into())
                .collect(),
        ),
        Packet::QueueInfo { info } => Response::Queue(QueueDescription {
            exists: info.exists,
            address: info.address.unwrap_or_default().to_string(),
            name: info.name.unwrap_or_default().to_string(),
            filter: info.filter.map(|text| text.to_string()),
            is_anycast: info.routing == ANYCAST,
            durable: info.durable,
            temporary: info.temporary,
            configured: info.configured == Some(true),
            auto_create: info.auto_create,
            consumers: info.consumers,
        }),
        Packet::AddressInfo { info } => Response::Address(AddressDescription {
            exists: info.exists,
            queues: info.queues.iter().map(Text::to_string).collect(),
            auto_create: info.auto_create,
        }),
        other => Response::Other(format!("{other:?}")),
    }
}
