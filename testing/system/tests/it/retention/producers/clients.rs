//! One persistent send over each protocol that the command line does not speak.
//!
//! Each function logs in as the user of its protocol's name, sends a message with the correlation id
//! `id`, waits for the confirm, and returns the address of its socket.

use crate::common::Broker;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

const PASSWORD: &str = "hunter2";

fn connect(broker: &Broker, listener: &str) -> TcpStream {
    TcpStream::connect(broker.facts[listener][0].as_str().unwrap()).unwrap()
}

/// Reads until `is_complete` accepts all that has been read.
fn read_until(mut socket: &TcpStream, is_complete: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut received = Vec::new();
    while !is_complete(&received) {
        let mut byte = [0];
        socket.read_exact(&mut byte).unwrap();
        received.extend(byte);
    }
    received
}

/// Sends in a transaction.
pub(super) fn stomp(broker: &Broker, queue: &str, id: &str) -> SocketAddr {
    let mut socket = connect(broker, "stomp");
    let frames = format!(
        "CONNECT\naccept-version:1.2\nlogin:stomp\npasscode:{PASSWORD}\n\n\0\
         BEGIN\ntransaction:t\n\n\0\
         SEND\ndestination:/queue/{queue}\ntransaction:t\npersistent:true\ncorrelation-id:{id}\n\n{id}\0\
         COMMIT\ntransaction:t\nreceipt:1\n\n\0"
    );
    socket.write_all(frames.as_bytes()).unwrap();

    let mut lines = BufReader::new(&socket).lines();
    assert!(lines.any(|line| line.unwrap() == "receipt-id:1"));
    socket.local_addr().unwrap()
}

pub(super) fn amqp091(broker: &Broker, exchange: &str, key: &str, id: &str) -> SocketAddr {
    use packhorse_amqp091::Method;
    use packhorse_amqp091_client::{Client, Login, Publish};

    let socket = TcpStream::connect(broker.amqp()).unwrap();
    let address = socket.local_addr().unwrap();
    let mut client = Client::new(socket, &Login::new("amqp-0-9-1", PASSWORD));
    client.send(Method::ConfirmSelect { no_wait: true });

    let mut message = Publish::persistent(exchange, key, id.as_bytes());
    message.properties.correlation_id = Some(id.as_bytes());
    client.publish(&message);
    client.wait_for_confirms().unwrap();
    address
}

pub(super) fn openwire(broker: &Broker, queue: &str, id: &str) -> SocketAddr {
    use packhorse_openwire::*;

    let connection_id = "ID:test";
    let producer_id = || ProducerId {
        connection_id: connection_id.into(),
        session_id: 1,
        value: 1,
    };
    let frames = [
        Frame::new(WireFormatInfo {
            version: 12,
            ..Default::default()
        }),
        Frame::new(ConnectionInfo {
            connection_id: ConnectionId {
                value: connection_id.into(),
            },
            client_id: Some("shop".into()),
            user_name: Some("openwire".into()),
            password: Some(Secret(PASSWORD.into())),
            ..Default::default()
        }),
        Frame::new(SessionInfo {
            session_id: SessionId {
                connection_id: connection_id.into(),
                value: 1,
            },
        }),
        Frame::new(ProducerInfo {
            producer_id: producer_id(),
            ..Default::default()
        }),
        Frame::request(
            1,
            Message {
                kind: MessageKind::Bytes,
                producer_id: producer_id(),
                destination: Destination {
                    kind: DestinationKind::Queue,
                    name: queue.into(),
                },
                message_id: MessageId {
                    producer_id: producer_id(),
                    producer_sequence_id: 1,
                    ..Default::default()
                },
                correlation_id: Some(id.into()),
                persistent: true,
                ..Default::default()
            },
        ),
    ];

    let mut out = Vec::new();
    for frame in &frames {
        frame.encode(&mut out);
    }
    let mut socket = connect(broker, "openwire");
    socket.write_all(&out).unwrap();

    loop {
        let frame = read_until(&socket, |received| {
            let parts = received.split_first_chunk();
            parts.is_some_and(|(length, rest)| u32::from_be_bytes(*length) as usize == rest.len())
        });

        match Frame::decode(&frame).map(|frame| frame.command) {
            Ok(Command::Response(_)) => return socket.local_addr().unwrap(),
            Ok(Command::ExceptionResponse(error)) => panic!("{error:?}"),
            _ => {}
        }
    }
}

pub(super) fn core(broker: &Broker, queue: &str, id: &str) -> SocketAddr {
    use crate::artemis::Client;
    use packhorse_artemis::*;

    const CHANNEL: i64 = 10;
    let mut client = Client::connect(broker);
    assert_eq!(client.log_in(CHANNEL, "core", PASSWORD), None);

    let mut properties = Vec::new();
    let mut address = Vec::new();
    let mut properties = PropertyWriter::new(&mut properties);
    properties.put_text(property::CORRELATION_ID, &[id]);
    let header = Header {
        address: Some(Text::new(queue, &mut address)),
        durable: true,
        properties: properties.finish(),
        ..Header::default()
    };
    let send = Packet::Send {
        message: Message {
            body: id.as_bytes(),
            header,
        },
        responds: true,
        correlation: 1,
    };
    assert_eq!(client.call(CHANNEL, &send), None);
    client.0.local_addr().unwrap()
}
