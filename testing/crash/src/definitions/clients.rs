//! Minimal blocking clients for HTTP, AMQP 0-9-1 and STOMP. `None` stands for any failure.

use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Properties, Table};
use packhorse_test_support::ReservedPort;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(super) const USER: &str = "admin";
pub(super) const PASSWORD: &str = "secret";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than a slow node lets two requests wait, one after the other.
const SLOW_TIMEOUT: Duration = Duration::from_secs(90);
const CHANNEL: u16 = 1;
const FRAME_BYTES: usize = 4096;
/// The reply code for another connection's exclusive queue.
const RESOURCE_LOCKED: u16 = 405;

/// The times at which a node has refused, closed or not answered a client, and how. The answer that
/// a name has another owner is no refusal.
#[derive(Clone, Default)]
pub(super) struct Refusals(Arc<Mutex<Vec<(Instant, String)>>>);

impl Refusals {
    pub(super) fn add(&self, text: String) {
        self.0.lock().unwrap().push((Instant::now(), text));
    }

    pub(super) fn take(&self) -> Vec<(Instant, String)> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    /// Returns the value of a result, or records its error.
    fn check<T>(&self, protocol: &str, result: io::Result<T>) -> Option<T> {
        result
            .inspect_err(|error| self.add(format!("{protocol}: {error}")))
            .ok()
    }
}

/// A node's ports, which stay reserved while it is down.
pub(super) struct Ports {
    pub(super) amqp: ReservedPort,
    pub(super) stomp: ReservedPort,
    pub(super) http: ReservedPort,
    pub(super) refusals: Refusals,
    /// How long clients wait for an answer.
    timeout: Duration,
}

impl Ports {
    pub(super) fn reserve() -> Ports {
        Ports {
            amqp: ReservedPort::any(),
            stomp: ReservedPort::any(),
            http: ReservedPort::any(),
            refusals: Refusals::default(),
            timeout: TIMEOUT,
        }
    }

    pub(super) fn allow_for_slow_disk(&mut self) {
        self.timeout = SLOW_TIMEOUT;
    }

    /// Returns whether the node is ready, if it answers.
    pub(super) fn readiness(&self) -> Option<bool> {
        let (status, _) = crate::http::request(self.http.address(), "GET", "/readyz", "").ok()?;
        Some(status == 200)
    }

    /// Returns the status and body of a response. Without a response, the status is 0.
    pub(super) fn request(&self, method: &str, resource: &str, body: &Value) -> (u16, Value) {
        let to = format!("{USER}:{PASSWORD}@{}", self.http.address());
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, body) =
            crate::http::request(to, method, &format!("/api/v1/{resource}"), &body)
                .unwrap_or_default();

        if matches!(status, 0 | 401 | 403 | 429 | 500..) {
            self.refusals.add(format!(
                "{method} {resource}: status {status}, {}",
                body["detail"]
            ));
        }
        (status, body)
    }

    /// Returns the status of a request that needs nothing but a valid token.
    pub(super) fn try_token(&self, token: &str) -> Option<u16> {
        let status = self.request_with_token(token);
        if !matches!(status, Some(200 | 401)) {
            self.refusals
                .add(format!("a request with a token: status {status:?}"));
        }
        status
    }

    fn request_with_token(&self, token: &str) -> Option<u16> {
        let mut socket = connect_with_timeout(self.http.address(), self.timeout)?;
        let request = format!(
            "GET /api/v1/listeners HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\r\n"
        );
        socket.get_mut().write_all(request.as_bytes()).ok()?;

        let mut line = String::new();
        socket.read_line(&mut line).ok()?;
        line.split(' ').nth(1)?.parse().ok()
    }

    fn connect(&self, port: &ReservedPort) -> Option<BufReader<TcpStream>> {
        let socket = connect_with_timeout(port.address(), self.timeout);
        if socket.is_none() {
            self.refusals
                .add(format!("no connection to {}", port.address()));
        }
        socket
    }

    /// Returns the body of a successful response.
    pub(super) fn call(&self, method: &str, resource: &str, body: &Value) -> Option<Value> {
        let (status, body) = self.request(method, resource, body);
        (200..300).contains(&status).then_some(body)
    }
}

#[cfg(test)]
pub(super) fn connect(address: SocketAddr) -> Option<BufReader<TcpStream>> {
    connect_with_timeout(address, TIMEOUT)
}

fn connect_with_timeout(address: SocketAddr, timeout: Duration) -> Option<BufReader<TcpStream>> {
    let socket = TcpStream::connect(address).ok()?;
    socket.set_read_timeout(Some(timeout)).ok()?;
    socket.set_nodelay(true).ok()?;
    Some(BufReader::new(socket))
}

/// An AMQP 0-9-1 connection with one channel, which has publisher confirms.
pub(super) struct Channel {
    socket: BufReader<TcpStream>,
    refusals: Refusals,
    /// The sequence number of the latest publish.
    published: u64,
}

impl Channel {
    pub(super) fn open(ports: &Ports) -> Option<Channel> {
        let login = format!("\0{USER}\0{PASSWORD}");
        let mut out = PROTOCOL_HEADER.to_vec();
        for method in [
            Method::StartOk {
                properties: Table(&[]),
                mechanism: "PLAIN",
                response: login.as_bytes(),
                locale: "",
            },
            Method::TuneOk {
                channel_max: 0,
                frame_max: FRAME_BYTES as u32,
                heartbeat: 0,
            },
            Method::Open {
                virtual_host: "/",
                capabilities: "",
                insist: false,
            },
        ] {
            Frame::Method(method).encode(0, &mut out);
        }
        for method in [
            Method::ChannelOpen,
            Method::ConfirmSelect { no_wait: false },
        ] {
            Frame::Method(method).encode(CHANNEL, &mut out);
        }

        let mut channel = Channel {
            socket: ports.connect(&ports.amqp)?,
            refusals: ports.refusals.clone(),
            published: 0,
        };
        channel.exchange(&out, |reply| matches!(reply, Method::ConfirmSelectOk))?;
        Some(channel)
    }

    /// Declares an exclusive queue. Only its owner can do that again.
    pub(super) fn declare_exclusive(&mut self, queue: &str) -> Option<()> {
        self.declare_queue(queue, true)
    }

    pub(super) fn declare_durable(&mut self, queue: &str) -> Option<()> {
        self.declare_queue(queue, false)
    }

    fn declare_queue(&mut self, queue: &str, exclusive: bool) -> Option<()> {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: !exclusive,
            exclusive,
            auto_delete: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(declare, |reply| {
            matches!(reply, Method::QueueDeclareOk { .. })
        })
    }

    pub(super) fn call(
        &mut self,
        method: Method<'_>,
        is_reply: fn(&Method<'_>) -> bool,
    ) -> Option<()> {
        let mut out = Vec::new();
        Frame::Method(method).encode(CHANNEL, &mut out);
        self.exchange(&out, is_reply)
    }

    /// Publishes a persistent message, and waits for its confirm.
    pub(super) fn publish(&mut self, exchange: &str, key: &str, body: &str) -> Option<()> {
        self.publish_all(exchange, key, [body.into()])
    }

    /// Publishes persistent messages at once, and waits for all confirms.
    pub(super) fn publish_all(
        &mut self,
        exchange: &str,
        key: &str,
        bodies: impl IntoIterator<Item = String>,
    ) -> Option<()> {
        let publish = Method::Publish {
            exchange,
            key,
            mandatory: false,
            immediate: false,
        };
        let properties = Properties {
            delivery_mode: Some(2),
            content_type: Some(b"text/plain"),
            ..Properties::default()
        };

        let mut out = Vec::new();
        let mut unconfirmed = BTreeSet::new();
        for body in bodies {
            Frame::Method(publish).encode(CHANNEL, &mut out);
            Frame::Header(body.len() as u64, properties).encode(CHANNEL, &mut out);
            Frame::encode_body(body.as_bytes(), FRAME_BYTES, CHANNEL, &mut out);
            self.published += 1;
            unconfirmed.insert(self.published);
        }

        self.send(&out)?;
        self.read_until(|frame| {
            if let Frame::Method(Method::Ack { tag, multiple }) = frame {
                unconfirmed.retain(|&number| number > tag || (number < tag && !multiple));
            }
            unconfirmed.is_empty()
        })
    }

    pub(super) fn consume(&mut self, queue: &str, prefetch_count: u16) -> Option<()> {
        let qos = Method::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        };
        self.call(qos, |reply| matches!(reply, Method::QosOk))?;

        let consume = Method::Consume {
            queue,
            consumer: "",
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(consume, |reply| matches!(reply, Method::ConsumeOk { .. }))
    }

    /// Waits for the next delivery, acknowledges it, and returns its body.
    pub(super) fn receive(&mut self) -> Option<String> {
        let mut delivery_tag = 0;
        let mut length = None;
        let mut body = Vec::new();
        self.read_until(|frame| {
            match frame {
                Frame::Method(Method::Deliver { tag, .. }) => delivery_tag = tag,
                Frame::Header(bytes, _) => length = Some(bytes),
                Frame::Body(part) => body.extend_from_slice(part),
                _ => {}
            }
            length == Some(body.len() as u64)
        })?;

        let mut out = Vec::new();
        Frame::Method(Method::Ack {
            tag: delivery_tag,
            multiple: false,
        })
        .encode(CHANNEL, &mut out);
        self.send(&out)?;
        Some(String::from_utf8_lossy(&body).into())
    }

    pub(super) fn exchange(
        &mut self,
        request: &[u8],
        is_reply: fn(&Method<'_>) -> bool,
    ) -> Option<()> {
        self.send(request)?;
        self.read_until(|frame| matches!(frame, Frame::Method(method) if is_reply(&method)))
    }

    fn send(&mut self, bytes: &[u8]) -> Option<()> {
        let written = self.socket.get_mut().write_all(bytes);
        self.refusals.check("AMQP", written)
    }

    fn read_until(&mut self, mut is_last: impl FnMut(Frame<'_>) -> bool) -> Option<()> {
        loop {
            let bytes = self.refusals.check("AMQP", read_frame(&mut self.socket))?;
            let decoded = Frame::decode(&mut &bytes[..], FRAME_BYTES).map_err(io::Error::other);
            let (_, frame) = self.refusals.check("AMQP", decoded)??;

            match frame {
                Frame::Method(Method::ChannelClose {
                    code: RESOURCE_LOCKED,
                    ..
                }) => return None,
                Frame::Method(
                    method @ (Method::Close { .. }
                    | Method::ChannelClose { .. }
                    | Method::Nack { .. }
                    | Method::Cancel { .. }),
                ) => {
                    self.refusals.add(format!("AMQP: {method:?}"));
                    return None;
                }
                _ if is_last(frame) => return Some(()),
                _ => {}
            }
        }
    }
}

fn read_frame(socket: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = [0; FRAME_OVERHEAD - 1];
    socket.read_exact(&mut start)?;
    let [_, _, _, length @ ..] = start;

    let mut frame = start.to_vec();
    frame.resize(FRAME_OVERHEAD + u32::from_be_bytes(length) as usize, 0);
    socket.read_exact(&mut frame[start.len()..])?;
    Ok(frame)
}

/// A STOMP connection with a client id, unless that is empty.
pub(super) struct Stomp {
    socket: BufReader<TcpStream>,
    refusals: Refusals,
}

impl Stomp {
    pub(super) fn connect(ports: &Ports, client_id: &str) -> Option<Stomp> {
        let mut stomp = Stomp {
            socket: ports.connect(&ports.stomp)?,
            refusals: ports.refusals.clone(),
        };
        let request = format!(
            "CONNECT\naccept-version:1.2\nlogin:{USER}\npasscode:{PASSWORD}\nclient-id:{client_id}\n\n\0"
        );
        stomp.exchange(&request, "CONNECTED")?;
        Some(stomp)
    }

    /// Sends a persistent message, and waits for its receipt. Each of `headers` ends its line.
    pub(super) fn send(&mut self, destination: &str, headers: &str, body: &str) -> Option<()> {
        let request = format!(
            "SEND\ndestination:{destination}\npersistent:true\nreceipt:r\n{headers}\n{body}\0"
        );
        self.exchange(&request, "RECEIPT")
    }

    /// Checks that the broker still serves the connection.
    pub(super) fn ping(&mut self) -> Option<()> {
        self.exchange(
            "BEGIN\ntransaction:t\n\n\0ABORT\ntransaction:t\nreceipt:r\n\n\0",
            "RECEIPT",
        )
    }

    fn exchange(&mut self, request: &str, reply: &str) -> Option<()> {
        let written = self.socket.get_mut().write_all(request.as_bytes());
        self.refusals.check("STOMP", written)?;
        let mut frame = Vec::new();
        self.refusals
            .check("STOMP", self.socket.read_until(0, &mut frame))?;

        let frame = String::from_utf8_lossy(frame.trim_ascii_start());
        if frame.starts_with(reply) {
            return Some(());
        }
        if !frame.contains("is in use by another connection") {
            self.refusals
                .add(format!("STOMP: expected {reply}, got {frame:?}"));
        }
        None
    }
}
