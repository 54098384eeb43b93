//! Minimal blocking clients for HTTP, AMQP 0-9-1 and STOMP. `None` stands for any failure.

use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Properties, Table};
use packhorse_test_support::ReservedPort;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub(super) const USER: &str = "admin";
pub(super) const PASSWORD: &str = "secret";
const TIMEOUT: Duration = Duration::from_secs(30);
const CHANNEL: u16 = 1;
const FRAME_BYTES: usize = 4096;

/// A node's ports, which stay reserved while it is down.
pub(super) struct Ports {
    pub(super) amqp: ReservedPort,
    pub(super) stomp: ReservedPort,
    pub(super) http: ReservedPort,
}

impl Ports {
    pub(super) fn reserve() -> Ports {
        Ports {
            amqp: ReservedPort::any(),
            stomp: ReservedPort::any(),
            http: ReservedPort::any(),
        }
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
        crate::http::request(to, method, &format!("/api/v1/{resource}"), &body).unwrap_or_default()
    }

    /// Returns the status of a request that needs nothing but a valid token.
    pub(super) fn try_token(&self, token: &str) -> Option<u16> {
        let mut socket = connect(self.http.address())?;
        let request = format!(
            "GET /api/v1/listeners HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\r\n"
        );
        socket.get_mut().write_all(request.as_bytes()).ok()?;

        let mut line = String::new();
        socket.read_line(&mut line).ok()?;
        line.split(' ').nth(1)?.parse().ok()
    }

    /// Returns the body of a successful response.
    pub(super) fn call(&self, method: &str, resource: &str, body: &Value) -> Option<Value> {
        let (status, body) = self.request(method, resource, body);
        (200..300).contains(&status).then_some(body)
    }
}

pub(super) fn connect(address: SocketAddr) -> Option<BufReader<TcpStream>> {
    let socket = TcpStream::connect(address).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    socket.set_nodelay(true).ok()?;
    Some(BufReader::new(socket))
}

/// An AMQP 0-9-1 connection with one channel, which has publisher confirms.
pub(super) struct Channel(BufReader<TcpStream>);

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

        let mut channel = Channel(connect(ports.amqp.address())?);
        channel.exchange(&out, |reply| matches!(reply, Method::ConfirmSelectOk))?;
        Some(channel)
    }

    /// Declares an exclusive queue. Only its owner can do that again.
    pub(super) fn declare_exclusive(&mut self, queue: &str) -> Option<()> {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: false,
            exclusive: true,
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
        Frame::Method(publish).encode(CHANNEL, &mut out);
        Frame::Header(body.len() as u64, properties).encode(CHANNEL, &mut out);
        Frame::encode_body(body.as_bytes(), FRAME_BYTES, CHANNEL, &mut out);
        self.exchange(&out, |reply| matches!(reply, Method::Ack { .. }))
    }

    pub(super) fn exchange(
        &mut self,
        request: &[u8],
        is_reply: fn(&Method<'_>) -> bool,
    ) -> Option<()> {
        self.0.get_mut().write_all(request).ok()?;
        loop {
            let mut start = [0; FRAME_OVERHEAD - 1];
            self.0.read_exact(&mut start).ok()?;
            let [_, _, _, length @ ..] = start;
            let mut frame = start.to_vec();
            (&mut self.0)
                .take(u64::from(u32::from_be_bytes(length)) + 1)
                .read_to_end(&mut frame)
                .ok()?;

            match Frame::decode(&mut &frame[..], FRAME_BYTES).ok()??.1 {
                Frame::Method(
                    Method::Close { .. } | Method::ChannelClose { .. } | Method::Nack { .. },
                ) => return None,
                Frame::Method(method) if is_reply(&method) => return Some(()),
                _ => {}
            }
        }
    }
}

/// A STOMP connection with a client id, unless that is empty.
pub(super) struct Stomp(BufReader<TcpStream>);

impl Stomp {
    pub(super) fn connect(ports: &Ports, client_id: &str) -> Option<Stomp> {
        let mut stomp = Stomp(connect(ports.stomp.address())?);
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
        self.0.get_mut().write_all(request.as_bytes()).ok()?;
        let mut frame = Vec::new();
        self.0.read_until(0, &mut frame).ok()?;
        frame
            .trim_ascii_start()
            .starts_with(reply.as_bytes())
            .then_some(())
    }
}
