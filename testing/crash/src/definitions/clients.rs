//! Minimal blocking clients for HTTP, AMQP 0-9-1 and STOMP. `None` stands for any failure.

use packhorse_amqp091_client::{Client, Error, Login, Publish};
use packhorse_test_support::ReservedPort;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(super) const USER: &str = "admin";
pub(super) const PASSWORD: &str = "secret";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than a slow node lets two requests wait, one after the other.
const SLOW_TIMEOUT: Duration = Duration::from_secs(90);
const FRAME_BYTES: u32 = 4096;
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

/// An AMQP 0-9-1 client with publisher confirms, whose failures are recorded as refusals.
pub(super) struct Channel {
    client: Client,
    refusals: Refusals,
}

impl Channel {
    pub(super) fn open(ports: &Ports) -> Option<Channel> {
        let socket = ports.connect(&ports.amqp)?.into_inner();
        let login = Login {
            frame_max: FRAME_BYTES,
            ..Login::new(USER, PASSWORD)
        };

        let mut channel = Channel {
            client: Client::new(socket, &login),
            refusals: ports.refusals.clone(),
        };
        channel.request(Client::select_confirms)?;
        Some(channel)
    }

    /// Declares an exclusive queue. Only its owner can do that again.
    pub(super) fn declare_exclusive(&mut self, queue: &str) -> Option<()> {
        self.request(|client| client.declare_exclusive(queue))
    }

    pub(super) fn declare_durable(&mut self, queue: &str) -> Option<()> {
        self.request(|client| client.declare_durable(queue))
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
        for body in bodies {
            let mut message = Publish::persistent(exchange, key, body.as_bytes());
            message.properties.content_type = Some(b"text/plain");
            self.client.publish(&message);
        }
        self.request(Client::wait_for_confirms)
    }

    pub(super) fn consume(&mut self, queue: &str, prefetch_count: u16) -> Option<()> {
        self.request(|client| client.consume(queue, prefetch_count))
    }

    /// Waits for the next delivery, acknowledges it, and returns its body.
    pub(super) fn receive(&mut self) -> Option<String> {
        let body = self.request(Client::receive)?;
        Some(String::from_utf8_lossy(&body).into())
    }

    /// Returns the result of a request, or records its failure.
    pub(super) fn request<T>(
        &mut self,
        request: impl FnOnce(&mut Client) -> Result<T, Error>,
    ) -> Option<T> {
        match request(&mut self.client) {
            Ok(value) => Some(value),
            Err(Error::ChannelClosed {
                code: RESOURCE_LOCKED,
                ..
            }) => None,
            Err(error) => {
                self.refusals.add(format!("AMQP: {error}"));
                None
            }
        }
    }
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
