//! Peak memory while many consumers read large messages slowly, for every pair of protocols.
//!
//! The consumers write their protocol's opening by hand and only count what arrives, because a client library reads
//! as fast as it can.

use super::broker::Broker;
use super::{Options, Part, Result, Results};
use crate::stats::print_target;

use packhorse_amqp10::codec::{self, ValueWriter};
use packhorse_openwire::{
    Command, ConnectionId, ConnectionInfo, ConsumerId, ConsumerInfo, Destination, DestinationKind,
    Frame, Message, MessageId, MessageKind, ProducerId, SessionId, SessionInfo, Text,
    WireFormatInfo,
};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const CONSUMERS: usize = 40;
const BODY_BYTES: usize = 30_000_000;
const MAX_MIB: f64 = 384.0;
/// Each slow consumer reads this much in each of `ROUNDS`, in turn with the others.
const READ_BYTES: u64 = 256 << 10;
const ROUNDS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(120);
const QUEUE: &str = "queue://large";
const TOPIC: &str = "topic://news";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Amqp,
    OpenWire,
    Stomp,
}

pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    let system = options.ours(&["--openwire", "127.0.0.1:0", "--stomp", "127.0.0.1:0"]);
    let producers = [
        (Protocol::Amqp, false),
        (Protocol::OpenWire, false),
        (Protocol::Stomp, false),
        (Protocol::OpenWire, true),
    ];

    let mut worst_mib = 0.0_f64;
    for (from, compresses) in producers {
        for to in [Protocol::Amqp, Protocol::OpenWire, Protocol::Stomp] {
            let case = Case {
                broker: Broker::start(options, &system)?,
                from,
                compresses,
                to,
            };
            let peak_mib = case.run().await?;
            let how = if compresses { ", compressed," } else { "" };
            let measure = format!("{from:?}{how} to {to:?}: peak RSS, MiB");
            results.add(Part::Slow, &measure, peak_mib);
            worst_mib = worst_mib.max(peak_mib);
        }
    }

    let target = format!("peak RSS at most {MAX_MIB} MiB");
    print_target(&target, worst_mib <= MAX_MIB);
    if worst_mib > MAX_MIB {
        return Err(format!("peak RSS must be at most {MAX_MIB} MiB, got {worst_mib:.0}").into());
    }
    Ok(())
}

struct Case {
    broker: Broker,
    from: Protocol,
    compresses: bool,
    to: Protocol,
}

impl Case {
    /// Runs subscribers of one text, then browsers and consumers of a queue of bytes. Returns the peak RSS in MiB.
    async fn run(&self) -> Result<f64> {
        let subscribers = self.subscribe(TOPIC, false)?;
        // The subscriptions must exist before the message does.
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.send(TOPIC, true, 1).await?;
        self.read(subscribers)?;
        self.send(QUEUE, false, CONSUMERS + 1).await?;
        self.read(self.subscribe(QUEUE, true)?)?;
        self.read(self.subscribe(QUEUE, false)?)?;
        self.broker.peak_rss_mib()
    }

    /// All consumers but the last read slowly. The last one must get all of its message meanwhile.
    fn read(&self, mut sockets: Vec<TcpStream>) -> Result<()> {
        let fast = sockets.pop().ok_or("there are no consumers")?;
        // An OpenWire consumer gets a compressed body as it is.
        let is_small = self.compresses && self.to == Protocol::OpenWire;
        let (step, whole) = if is_small {
            (1 << 10, 20 << 10)
        } else {
            (READ_BYTES, BODY_BYTES as u64)
        };
        for _ in 0..ROUNDS {
            sockets.iter().try_for_each(|socket| skip(socket, step))?;
            crate::pause(Duration::from_millis(100));
        }
        skip(&fast, whole)
    }

    fn connect(&self, protocol: Protocol, opening: &[u8]) -> Result<TcpStream> {
        let mut socket = TcpStream::connect(
            self.broker
                .listener(&format!("{protocol:?}").to_lowercase())?,
        )?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.write_all(opening)?;
        Ok(socket)
    }

    /// Opens the slow consumers and one more. Each has credit for one message.
    fn subscribe(&self, address: &str, browses: bool) -> Result<Vec<TcpStream>> {
        let mut sockets = Vec::new();
        for number in 0..=CONSUMERS {
            let name = format!("{address}-{browses}-{number}");
            let opening = match self.to {
                Protocol::Amqp => amqp_subscription(&name, address, browses),
                Protocol::OpenWire => openwire_subscription(&name, address, browses),
                Protocol::Stomp => stomp_subscription(address, browses),
            };
            sockets.push(self.connect(self.to, &opening)?);
        }
        Ok(sockets)
    }

    async fn send(&self, address: &str, is_text: bool, count: usize) -> Result<()> {
        let text = "0123456789".repeat(BODY_BYTES / 10);
        match self.from {
            Protocol::Amqp => {
                let producer = self.broker.session().await?.producer(address).await?;
                for _ in 0..count {
                    if is_text {
                        producer.send(text.as_str()).await?
                    } else {
                        producer.send(text.as_bytes()).await?
                    }
                }
            }
            Protocol::OpenWire => self.send_openwire(address, &text, is_text, count)?,
            Protocol::Stomp => {
                let mut socket = self.connect(self.from, STOMP_LOGIN.as_bytes())?;
                let length = if is_text {
                    String::new()
                } else {
                    format!("content-length:{BODY_BYTES}\n")
                };
                let frame = format!("SEND\ndestination:{address}\n{length}\n{text}\0");
                (0..count).try_for_each(|_| socket.write_all(frame.as_bytes()))?;
                socket.write_all(b"DISCONNECT\nreceipt:done\n\n\0")?;

                let mut replies = String::new();
                socket.read_to_string(&mut replies)?;
                if !replies.contains("RECEIPT") {
                    return Err(format!("sending over STOMP failed: {replies}").into());
                }
            }
        }
        Ok(())
    }

    fn send_openwire(&self, address: &str, text: &str, is_text: bool, count: usize) -> Result<()> {
        let kind = if is_text {
            MessageKind::Text
        } else {
            MessageKind::Bytes
        };
        let mut content = Vec::new();
        if is_text {
            Text::from(text).encode_long(&mut content)
        } else {
            content.extend_from_slice(text.as_bytes())
        }

        if self.compresses {
            let length = if is_text {
                &[][..]
            } else {
                &(BODY_BYTES as u32).to_be_bytes()
            };
            content = [
                length,
                &miniz_oxide::deflate::compress_to_vec_zlib(&content, 1),
            ]
            .concat();
        }

        let mut socket = self.connect(self.from, &openwire_login(address))?;
        let producer_id = ProducerId {
            connection_id: address.into(),
            session_id: 1,
            value: 1,
        };

        for producer_sequence_id in 1..=count as i64 {
            let message = Message {
                kind,
                producer_id,
                destination: destination(address),
                message_id: MessageId {
                    producer_id,
                    producer_sequence_id,
                    ..MessageId::default()
                },
                persistent: true,
                content: Some(&content),
                compressed: self.compresses,
                ..Message::default()
            };
            let mut frame = Vec::new();
            Frame::request(1, message).encode(&mut frame);
            socket.write_all(&frame)?;
            await_response(&socket)?;
        }
        Ok(())
    }
}

pub(super) const STOMP_LOGIN: &str = "CONNECT\naccept-version:1.2\n\n\0";

fn skip(socket: &TcpStream, bytes: u64) -> Result<()> {
    match std::io::copy(&mut socket.take(bytes), &mut std::io::sink()) {
        Ok(read) if read == bytes => Ok(()),
        Ok(_) => Err("the broker closed a consumer's connection".into()),
        Err(error) => Err(format!("a consumer makes no progress: {error}").into()),
    }
}

fn destination(address: &str) -> Destination<'_> {
    let kind = if address == TOPIC {
        DestinationKind::Topic
    } else {
        DestinationKind::Queue
    };
    Destination {
        kind,
        name: address.rsplit('/').next().unwrap_or(address).into(),
    }
}

fn stomp_subscription(address: &str, browses: bool) -> Vec<u8> {
    let headers = format!(
        "id:1\ndestination:{address}\nack:client\nactivemq.prefetchSize:1\nbrowser:{browses}"
    );
    format!("{STOMP_LOGIN}SUBSCRIBE\n{headers}\n\n\0").into()
}

fn openwire_subscription(name: &str, address: &str, browses: bool) -> Vec<u8> {
    let consumer = ConsumerInfo {
        consumer_id: ConsumerId {
            connection_id: name.into(),
            session_id: 1,
            value: 1,
        },
        destination: destination(address),
        prefetch_size: 1,
        browser: browses,
        ..ConsumerInfo::default()
    };

    let mut out = openwire_login(name);
    Frame::new(consumer).encode(&mut out);
    out
}

pub(super) fn openwire_login(name: &str) -> Vec<u8> {
    let connection_id = ConnectionId { value: name.into() };
    let mut out = Vec::new();
    Frame::new(WireFormatInfo {
        version: packhorse_openwire::VERSION,
        ..WireFormatInfo::default()
    })
    .encode(&mut out);
    Frame::new(ConnectionInfo {
        connection_id,
        client_id: Some(name.into()),
        ..Default::default()
    })
    .encode(&mut out);
    Frame::new(SessionInfo {
        session_id: SessionId {
            connection_id: name.into(),
            value: 1,
        },
    })
    .encode(&mut out);
    out
}

pub(super) fn await_response(mut socket: &TcpStream) -> Result<()> {
    loop {
        let mut size = [0; 4];
        socket.read_exact(&mut size)?;
        let mut frame = size.to_vec();
        socket
            .take(u32::from_be_bytes(size).into())
            .read_to_end(&mut frame)?;
        match Frame::decode(&frame)?.command {
            Command::Response(_) => return Ok(()),
            Command::ExceptionResponse(response) => {
                return Err(format!("{:?}", response.exception).into());
            }
            _ => {}
        }
    }
}

/// Returns the protocol header, `open`, `begin`, `attach` and `flow`.
fn amqp_subscription(name: &str, address: &str, browses: bool) -> Vec<u8> {
    const WINDOW: u32 = 1 << 30;
    let mut out = b"AMQP\0\x01\0\0".to_vec();
    let mut frame = |code, fields: &dyn Fn(&mut ValueWriter<'_>)| {
        let mut body = Vec::new();
        codec::put_descriptor(&mut body, code);
        ValueWriter::list(&mut body, fields);
        out.extend(
            [
                &(8 + body.len() as u32).to_be_bytes()[..],
                &[2, 0, 0, 0],
                &body,
            ]
            .concat(),
        );
    };

    let numbers = |list: &mut ValueWriter<'_>, all: &[u32]| {
        all.iter()
            .for_each(|number| codec::put_uint(list.next(), *number))
    };
    frame(0x10, &|open| codec::put_string(open.next(), name));
    frame(0x11, &|begin| {
        codec::put_null(begin.next());
        numbers(begin, &[0, WINDOW, WINDOW]);
    });
    frame(0x12, &|attach| {
        codec::put_string(attach.next(), name);
        numbers(attach, &[0]);
        codec::put_boolean(attach.next(), true);
        for _ in 0..2 {
            codec::put_null(attach.next());
        }

        let source = attach.next();
        codec::put_descriptor(source, 0x28);
        ValueWriter::list(source, |source| {
            codec::put_string(source.next(), address);
            if browses {
                for _ in 0..5 {
                    codec::put_null(source.next());
                }
                codec::put_symbol(source.next(), "copy");
            }
        });
    });
    frame(0x13, &|flow| {
        codec::put_null(flow.next());
        numbers(flow, &[WINDOW, 0, WINDOW, 0, 0, 1]);
    });
    out
}
