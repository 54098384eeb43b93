//! The few requests of AMQP 0-9-1, OpenWire and Core that only the scenarios make.

use crate::definitions::clients::{Channel, connect};
use crate::nodes::Node;
use packhorse_amqp091::{Method, Table};
use packhorse_artemis::{self as artemis, Packet};
use packhorse_openwire::{self as openwire, Command, TransactionOperation};
use std::collections::BTreeSet;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

impl Channel {
    pub(super) fn call(
        &mut self,
        method: Method<'_>,
        is_reply: fn(&Method<'_>) -> bool,
    ) -> Option<()> {
        self.request(|client| client.call(method, is_reply))
    }

    /// Binds a queue to `amq.direct`, with its name as the key.
    #[track_caller]
    pub(super) fn bind(&mut self, queue: &str) {
        self.request(|client| client.bind(queue, "amq.direct", queue))
            .expect("the queue is bound");
    }

    pub(super) fn unbind(&mut self, queue: &str) -> Option<()> {
        let unbind = Method::QueueUnbind {
            queue,
            exchange: "amq.direct",
            key: queue,
            arguments: Table(&[]),
        };
        self.call(unbind, |reply| matches!(reply, Method::QueueUnbindOk))
    }

    /// Declares an auto-delete queue, binds it and consumes from it.
    #[track_caller]
    pub(super) fn subscribe(&mut self, queue: &str) {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: false,
            exclusive: false,
            auto_delete: true,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(declare, |reply| {
            matches!(reply, Method::QueueDeclareOk { .. })
        })
        .expect("the queue is declared");
        self.bind(queue);

        let consume = Method::Consume {
            queue,
            consumer: "",
            no_local: false,
            no_ack: true,
            exclusive: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(consume, |reply| matches!(reply, Method::ConsumeOk { .. }))
            .expect("the consumer is accepted");
    }

    #[track_caller]
    pub(super) fn await_delivery(&mut self) {
        self.request(|client| client.wait_for(|method| matches!(method, Method::Deliver { .. })))
            .expect("a message arrives");
    }

    #[track_caller]
    pub(super) fn close(mut self) {
        let close = Method::ChannelClose {
            code: 200,
            text: "",
            class: 0,
            method: 0,
        };
        self.call(close, |reply| matches!(reply, Method::ChannelCloseOk))
            .expect("the channel closes");
    }
}

/// Reads a frame of OpenWire or Core. Both begin with the length of the rest.
fn read_frame(socket: &mut BufReader<TcpStream>) -> Vec<u8> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).expect("a frame arrives");

    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    socket
        .read_exact(&mut frame[4..])
        .expect("the frame is complete");
    frame
}

/// Logs in over Core, and waits until the node has named `count` ports to fail over to.
pub(super) fn core_failover_ports(node: &Node, count: usize) -> BTreeSet<u16> {
    let mut out = artemis::HANDSHAKE.to_vec();
    let subscription = Packet::SubscribeTopology {
        is_server: false,
        version: artemis::VERSION,
    };
    subscription.encode(artemis::PING_CHANNEL, &mut out);

    let session = artemis::NewSession {
        channel: 10,
        version: artemis::VERSION,
        confirmation_window: -1,
        ..Default::default()
    };
    Packet::CreateSession { session }.encode(artemis::CONTROL_CHANNEL, &mut out);

    let mut socket = connect(node.broker().amqp()).unwrap();
    socket.get_mut().write_all(&out).unwrap();

    let mut ports = BTreeSet::new();
    while ports.len() < count {
        let bytes = read_frame(&mut socket);
        let frame = artemis::Frame::decode(&bytes, usize::MAX).unwrap().unwrap();
        if let Packet::Topology { member } = frame.packet
            && let Some(backup) = member.backup
        {
            let port = backup
                .parameters
                .iter()
                .find(|setting| setting.name == "port");
            ports.insert(port.unwrap().value.parse().unwrap());
        }
    }
    ports
}

/// An OpenWire connection. Each of its XA branches sends to the queue of the branch's name.
pub(super) struct Jms {
    socket: BufReader<TcpStream>,
    id: &'static str,
    last_command: i32,
}

impl Jms {
    pub(super) fn connect(node: &Node, id: &'static str) -> Jms {
        Jms::log_in(node, id, false)
    }

    /// Connects as a client does that has failed over, and replays its branches.
    pub(super) fn reconnect(node: &Node, id: &'static str) -> Jms {
        Jms::log_in(node, id, true)
    }

    fn log_in(node: &Node, id: &'static str, failover_reconnect: bool) -> Jms {
        let socket = connect(node.broker().openwire()).unwrap();
        let mut jms = Jms {
            socket,
            id,
            last_command: 0,
        };

        jms.tell(openwire::WireFormatInfo {
            version: 12,
            ..Default::default()
        });
        jms.tell(openwire::ConnectionInfo {
            connection_id: openwire::ConnectionId { value: id.into() },
            client_id: Some(id.into()),
            failover_reconnect,
            ..Default::default()
        });
        jms.tell(openwire::SessionInfo {
            session_id: openwire::SessionId {
                connection_id: id.into(),
                value: 1,
            },
        });

        let producer = openwire::ProducerInfo {
            producer_id: jms.producer(),
            ..Default::default()
        };
        assert!(jms.call(producer), "{id} cannot log in");
        jms
    }

    fn producer(&self) -> openwire::ProducerId<'static> {
        openwire::ProducerId {
            connection_id: self.id.into(),
            session_id: 1,
            value: 1,
        }
    }

    /// Starts or joins a branch, sends a message, and ends. Like Atomikos, it ignores the outcome.
    pub(super) fn work(&mut self, branch: &str) {
        self.tell(step(TransactionOperation::Begin, Some(branch)));
        self.tell(openwire::Message {
            kind: openwire::MessageKind::Bytes,
            producer_id: self.producer(),
            destination: openwire::Destination {
                kind: openwire::DestinationKind::Queue,
                name: branch.into(),
            },
            message_id: openwire::MessageId {
                producer_id: self.producer(),
                producer_sequence_id: 1,
                ..Default::default()
            },
            transaction_id: Some(xid(branch)),
            persistent: true,
            ..Default::default()
        });
        self.call(step(TransactionOperation::End, Some(branch)));
    }

    /// Returns whether both phases have succeeded.
    pub(super) fn commit(&mut self, branch: &str) -> bool {
        self.call(step(TransactionOperation::Prepare, Some(branch)))
            && self.call(step(TransactionOperation::CommitTwoPhase, Some(branch)))
    }

    pub(super) fn can_recover(&mut self) -> bool {
        self.call(step(TransactionOperation::Recover, None))
    }

    fn tell<'a>(&mut self, command: impl Into<Command<'a>>) {
        self.write(&openwire::Frame::new(command));
    }

    /// Returns whether the response is a success.
    fn call<'a>(&mut self, command: impl Into<Command<'a>>) -> bool {
        self.last_command += 1;
        self.write(&openwire::Frame::request(self.last_command, command));

        loop {
            let bytes = read_frame(&mut self.socket);
            match openwire::Frame::decode(&bytes).map(|frame| frame.command) {
                Ok(Command::ExceptionResponse(_)) => return false,
                Ok(
                    Command::Response(_)
                    | Command::IntegerResponse(_)
                    | Command::DataArrayResponse(_),
                ) => return true,
                _ => {}
            }
        }
    }

    fn write(&mut self, frame: &openwire::Frame<'_>) {
        let mut out = Vec::new();
        frame.encode(&mut out);
        self.socket.get_mut().write_all(&out).unwrap();
    }
}

fn xid(branch: &str) -> openwire::TransactionId<'_> {
    openwire::TransactionId::Xa(openwire::XaTransactionId {
        format_id: 1,
        global_transaction_id: branch.as_bytes(),
        branch_qualifier: b"b",
    })
}

fn step(operation: TransactionOperation, branch: Option<&str>) -> openwire::TransactionInfo<'_> {
    openwire::TransactionInfo {
        connection_id: None,
        transaction_id: branch.map(xid),
        operation,
    }
}
