//! A scripted OpenWire client. A message's number is its producer sequence number.

use crate::world::World;
use packhorse_broker::{Lost, Protocol};
use packhorse_openwire::*;
use std::collections::BTreeMap;

pub(crate) const OK: &str = "ok";
pub(crate) const PENDING: &str = "pending";
pub(super) const ROLLED_BACK: &str = "javax.jms.TransactionRolledBackException";
pub(super) const NO_DESTINATION: &str = "javax.jms.InvalidDestinationException";
pub(super) const NO_RESOURCE: &str = "javax.jms.ResourceAllocationException";
pub(super) const FAILED: &str = "javax.jms.JMSException";
pub(super) const DENIED: &str = "java.lang.SecurityException";

pub(crate) struct Jms {
    pub(super) pipe: usize,
    name: &'static str,
    pub(super) last_command: i32,
    /// Results by command id: `ok`, a vote, a number of xids, an XA error code or an exception's
    /// class.
    results: BTreeMap<i32, String>,
    /// Unsolicited frames that the test has not looked at.
    events: Vec<String>,
    pub(super) frames: Vec<Vec<u8>>,
    /// The text of the latest exception.
    pub(super) error: String,
}

pub(super) fn destination(text: &str) -> Destination<'_> {
    let (kind, name) = match text.split_once("://") {
        Some(("topic", name)) => (DestinationKind::Topic, name),
        Some(("temp-queue", name)) => (DestinationKind::TempQueue, name),
        Some(("temp-topic", name)) => (DestinationKind::TempTopic, name),
        _ => (DestinationKind::Queue, text),
    };
    Destination {
        kind,
        name: name.into(),
    }
}

pub(super) fn producer(value: i64) -> ProducerId<'static> {
    ProducerId {
        connection_id: "ID:test".into(),
        session_id: 1,
        value,
    }
}

pub(super) fn consumer(value: i64) -> ConsumerId<'static> {
    ConsumerId {
        connection_id: "ID:test".into(),
        session_id: 1,
        value,
    }
}

pub(crate) fn message(to: &str, number: i64) -> Message<'_> {
    Message {
        kind: MessageKind::Bytes,
        producer_id: producer(1),
        destination: destination(to),
        message_id: MessageId {
            producer_id: producer(1),
            producer_sequence_id: number,
            ..MessageId::default()
        },
        persistent: true,
        priority: 4,
        ..Message::default()
    }
}

pub(super) fn consume(from: &str, prefetch_size: i32) -> ConsumerInfo<'_> {
    ConsumerInfo {
        consumer_id: consumer(1),
        destination: destination(from),
        prefetch_size,
        ..ConsumerInfo::default()
    }
}

pub(super) fn close_consumer(last_delivered_sequence_id: i64) -> RemoveInfo<'static> {
    RemoveInfo {
        object_id: ObjectId::Consumer(consumer(1)),
        last_delivered_sequence_id,
    }
}

pub(super) fn ack(kind: AckKind, first: i64, last: i64) -> MessageAck<'static> {
    let [first_message_id, last_message_id] =
        [first, last].map(|number| Some(message("", number).message_id));
    MessageAck {
        consumer_id: consumer(1),
        kind,
        first_message_id,
        last_message_id,
        ..MessageAck::default()
    }
}

pub(super) fn login(name: &str) -> ConnectionInfo<'_> {
    ConnectionInfo {
        connection_id: ConnectionId { value: name.into() },
        client_id: Some(name.into()),
        ..ConnectionInfo::default()
    }
}

pub(crate) fn local(value: i64) -> Option<TransactionId<'static>> {
    Some(TransactionId::Local(LocalTransactionId {
        value,
        ..LocalTransactionId::default()
    }))
}

pub(super) fn branch(name: &str) -> Option<TransactionId<'_>> {
    let id = XaTransactionId {
        format_id: 1,
        global_transaction_id: name.as_bytes(),
        branch_qualifier: b"b",
    };
    Some(TransactionId::Xa(id))
}

pub(crate) fn txn(
    operation: TransactionOperation,
    transaction_id: Option<TransactionId<'_>>,
) -> TransactionInfo<'_> {
    TransactionInfo {
        connection_id: None,
        transaction_id,
        operation,
    }
}

/// Returns what a new consumer gets from a queue, and leaves it there.
pub(super) fn peek(world: &mut World, queue: &str) -> String {
    let mut jms = Jms::connect(world, "peek");
    jms.ok(world, consume(queue, 1000));
    jms.close(world);
    jms.events(world)
}

impl Jms {
    pub(super) fn dial(world: &mut World, name: &'static str, format: WireFormatInfo<'_>) -> Jms {
        let pipe = world.pipe_for(Protocol::OpenWire);
        let (results, events, frames, error) = Default::default();
        let mut jms = Jms {
            pipe,
            name,
            last_command: 0,
            results,
            events,
            frames,
            error,
        };
        jms.tell(world, format);
        jms
    }

    pub(super) fn negotiated(world: &mut World, name: &'static str) -> Jms {
        Jms::dial(
            world,
            name,
            WireFormatInfo {
                version: 12,
                ..WireFormatInfo::default()
            },
        )
    }

    pub(crate) fn connect(world: &mut World, name: &'static str) -> Jms {
        Jms::connect_with(world, name, login(name))
    }

    pub(crate) fn network_connector(world: &mut World) -> Jms {
        let mut bridge = Jms::negotiated(world, "bridge");
        let info = BrokerInfo {
            network_connection: true,
            ..BrokerInfo::default()
        };
        bridge.tell(world, info);

        // A node admits a generated client id without its cluster.
        let login = ConnectionInfo {
            client_id: Some("ID:classic-40001-1700000000000-1:1".into()),
            ..login("bridge")
        };
        bridge.tell(world, login);
        bridge
    }

    /// Logs in, and opens session 1 with the anonymous producer 1.
    pub(super) fn connect_with(
        world: &mut World,
        name: &'static str,
        info: ConnectionInfo<'_>,
    ) -> Jms {
        let mut jms = Jms::negotiated(world, name);
        jms.tell(world, info);

        jms.tell(
            world,
            SessionInfo {
                session_id: SessionId {
                    connection_id: name.into(),
                    value: 1,
                },
            },
        );
        jms.ok(
            world,
            ProducerInfo {
                producer_id: producer(1),
                ..ProducerInfo::default()
            },
        );

        jms
    }

    /// Writes a command that asks for no response. It arrives together with those that follow.
    pub(super) fn tell<'a>(&mut self, world: &mut World, command: impl Into<Command<'a>>) {
        Frame::new(command).encode(&mut world.pipes[self.pipe].to_broker);
    }

    pub(crate) fn request<'a>(
        &mut self,
        world: &mut World,
        command: impl Into<Command<'a>>,
    ) -> i32 {
        self.last_command += 1;
        Frame::request(self.last_command, command).encode(&mut world.pipes[self.pipe].to_broker);
        self.last_command
    }

    pub(crate) fn result(&mut self, world: &mut World, command: i32) -> &str {
        self.read(world);
        self.results.get(&command).map_or(PENDING, String::as_str)
    }

    pub(super) fn call<'a>(
        &mut self,
        world: &mut World,
        command: impl Into<Command<'a>>,
    ) -> String {
        let id = self.request(world, command);
        self.result(world, id).into()
    }

    #[track_caller]
    pub(crate) fn ok<'a>(&mut self, world: &mut World, command: impl Into<Command<'a>>) {
        assert_eq!(self.call(world, command), OK, "{}", self.error);
    }

    pub(super) fn fill(
        &mut self,
        world: &mut World,
        to: &str,
        numbers: impl IntoIterator<Item = i64>,
    ) {
        numbers
            .into_iter()
            .for_each(|number| self.ok(world, message(to, number)));
    }

    pub(super) fn close(&mut self, world: &mut World) {
        let object_id = ObjectId::Connection(login(self.name).connection_id);
        self.ok(
            world,
            RemoveInfo {
                object_id,
                last_delivered_sequence_id: -1,
            },
        );
    }

    pub(super) fn cut(&mut self, world: &mut World) {
        world.run();
        world.cut_pipe(self.pipe, Lost::Eof);
        world.run();
    }

    pub(super) fn is_closed(&mut self, world: &mut World) -> bool {
        self.read(world);
        world.pipes[self.pipe].closed
    }

    /// Returns the new events. A dispatch is its number with a star per earlier delivery.
    pub(super) fn events(&mut self, world: &mut World) -> String {
        self.read(world);
        std::mem::take(&mut self.events).join(" ")
    }

    pub(super) fn messages(&self) -> Vec<Message<'_>> {
        let message = |frame| {
            if let Command::MessageDispatch(dispatch) = frame {
                dispatch.message
            } else {
                None
            }
        };
        self.frames
            .iter()
            .filter_map(|bytes| message(Frame::decode(bytes).unwrap().command))
            .collect()
    }

    /// Returns the id under which a message was last delivered, or else the id that it was sent with.
    pub(super) fn latest_id(&self, number: i64) -> MessageId<'static> {
        let id_in = |bytes: &Vec<u8>| match Frame::decode(bytes.clone().leak()).unwrap().command {
            Command::MessageDispatch(dispatch) => Some(dispatch.message?.message_id),
            _ => None,
        };
        self.frames
            .iter()
            .filter_map(id_in)
            .rfind(|id| id.producer_sequence_id == number)
            .unwrap_or(message("", number).message_id)
    }

    /// As [`ack`], but names the latest deliveries, which may have been renumbered.
    pub(super) fn ack(&self, kind: AckKind, first: i64, last: i64) -> MessageAck<'static> {
        MessageAck {
            first_message_id: Some(self.latest_id(first)),
            last_message_id: Some(self.latest_id(last)),
            ..ack(kind, first, last)
        }
    }

    fn read(&mut self, world: &mut World) {
        world.run();
        let input = &mut world.pipes[self.pipe].from_broker;

        while let Some(length) = frame_length(input)
            .unwrap()
            .filter(|length| *length <= input.len())
        {
            let bytes: Vec<u8> = input.drain(..length).collect();
            let Ok(frame) = Frame::decode(&bytes) else {
                self.events.push(advisory_topic(&bytes));
                continue;
            };

            match self.describe(&frame.command) {
                Some((Some(id), result)) => {
                    assert!(self.results.insert(id, result).is_none(), "two responses")
                }
                event => self.events.extend(event.map(|(_, text)| text)),
            }
            self.frames.push(bytes);
        }
    }

    fn describe(&mut self, command: &Command<'_>) -> Option<(Option<i32>, String)> {
        Some(match command {
            Command::Response(response) => (Some(response.correlation_id), OK.into()),
            Command::IntegerResponse(response) => (
                Some(response.correlation_id),
                format!("vote {}", response.result),
            ),
            Command::DataArrayResponse(scan) => (
                Some(scan.correlation_id),
                format!("{} xids", scan.data.iter().count()),
            ),
            Command::ExceptionResponse(response) => (
                Some(response.correlation_id),
                self.catch(response.exception),
            ),
            Command::ConnectionError(error) => (None, self.catch(error.exception?)),
            Command::ProducerAck(ack) => (None, format!("window+{}", ack.size)),
            Command::ConsumerControl(ConsumerControl { close: true, .. }) => {
                (None, "closed".into())
            }
            Command::KeepAliveInfo => (None, "heartbeat".into()),
            Command::MessageDispatch(MessageDispatch {
                message,
                redelivery_counter,
                ..
            }) => (
                None,
                match message {
                    None => "end".into(),
                    Some(Message {
                        data_structure: Some(info),
                        ..
                    }) => {
                        format!("{:?}:{}", info.operation, info.destination)
                    }
                    Some(message) => format!(
                        "{}{}",
                        message.message_id.producer_sequence_id,
                        "*".repeat(*redelivery_counter as usize)
                    ),
                },
            ),
            _ => return None,
        })
    }

    fn catch(&mut self, exception: Throwable<'_>) -> String {
        self.error = exception.message.unwrap().to_string();
        match self.error.rsplit_once("xaErrorCode:") {
            Some((_, code)) if exception.class == "javax.transaction.xa.XAException" => {
                format!("xa {code}")
            }
            _ => exception.class.to_string(),
        }
    }
}

/// Returns the end of the topic of an advisory whose subject the codec can only encode. The
/// message's copy of the name follows that of the consumer.
fn advisory_topic(frame: &[u8]) -> String {
    let prefix = b"ActiveMQ.Advisory.";
    let at = frame
        .windows(prefix.len())
        .rposition(|it| it == prefix)
        .expect("other frames can be decoded");
    String::from_utf8_lossy(&frame[at + prefix.len()..at + usize::from(frame[at - 1])]).into()
}
