//! A raw AMQP peer, which sends the frames that a test builds and reads the replies one by one. It is for input that a
//! real client would never send.

use packhorse_client_core::Limits;
use packhorse_client_core::codec::{
    Attach, AttachTarget, Begin, Close, DeliveryState, Detach, Disposition, End, Error, Flow,
    FrameHeader, FrameKind, Open, PROTOCOL_HEADER, Performative, Role, SASL_PROTOCOL_HEADER,
    SaslInit, SaslPerformative, Source, Symbols, Target, Transfer,
};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for a reply that the broker must send.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a write must block before a flood counts as stopped.
const BLOCKED: Duration = Duration::from_millis(300);

/// An `open` with default settings and no capabilities.
pub const OPEN: Open<'static> = Open {
    container_id: "hostile",
    hostname: None,
    max_frame_size: u32::MAX,
    channel_max: u16::MAX,
    idle_time_out: None,
    outgoing_locales: Symbols::EMPTY,
    incoming_locales: Symbols::EMPTY,
    offered_capabilities: Symbols::EMPTY,
    desired_capabilities: Symbols::EMPTY,
    properties: None,
};

/// A summary of one frame or protocol header from the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// `header`, `empty`, or the name of the performative.
    pub what: &'static str,
    /// The channel.
    pub channel: u16,
    /// The link handle, if the frame has one.
    pub handle: Option<u32>,
    /// The link-credit of a flow.
    pub credit: Option<u32>,
    /// The delivery-id of a transfer or the first of a disposition.
    pub delivery: Option<u32>,
    /// The outcome of a disposition, or the code of a SASL outcome.
    pub state: String,
    /// The error's condition and description. Also set for a rejection.
    pub error: Option<(String, String)>,
}

impl Heard {
    /// Returns the error condition, or an empty string.
    pub fn condition(&self) -> &str {
        self.error.as_ref().map_or("", |(condition, _)| condition)
    }
}

/// A blocking TCP connection to the broker, without a protocol engine.
pub struct Peer {
    stream: TcpStream,
    held: Vec<u8>,
    /// The broker has ended the connection.
    ended: bool,
}

impl Peer {
    /// Connects without sending anything.
    pub fn connect(to: SocketAddr) -> Peer {
        let stream = TcpStream::connect(to)
            .unwrap_or_else(|error| panic!("{to}: {error}: the broker does not listen"));
        stream.set_read_timeout(Some(TIMEOUT)).expect("not zero");
        stream.set_write_timeout(Some(TIMEOUT)).expect("not zero");
        stream.set_nodelay(true).expect("a TCP socket");
        Peer {
            stream,
            held: Vec::new(),
            ended: false,
        }
    }

    /// Connects, logs in and opens with a unique container id. Reads up to the broker's `open`.
    pub fn opened(to: SocketAddr) -> Peer {
        let mut peer = Peer::connect(to);
        let port = peer.stream.local_addr().map_or(0, |address| address.port());
        peer.log_in()
            .open(&Open {
                container_id: &format!("hostile-{port}"),
                ..OPEN
            })
            .until("open");
        peer
    }

    /// Like [`Peer::opened`], and also begins a session on channel 0.
    pub fn begun(to: SocketAddr) -> Peer {
        let mut peer = Peer::opened(to);
        peer.begin(0).until("begin");
        peer
    }

    // ---- sending ----

    /// Sends raw bytes. It is not an error if the broker has closed the connection.
    pub fn say(&mut self, bytes: &[u8]) -> &mut Peer {
        match self.stream.write_all(bytes) {
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("the broker takes no bytes for {} s", TIMEOUT.as_secs())
            }
            _ => self,
        }
    }

    /// Writes `bytes` up to `most` times, or until the broker stops reading. Returns the number of bytes written.
    pub fn flood(&mut self, bytes: &[u8], most: usize) -> usize {
        self.stream
            .set_write_timeout(Some(BLOCKED))
            .expect("not zero");
        let mut taken = 0;

        'all: for _ in 0..most {
            let mut at = 0;
            while at < bytes.len() {
                match self.stream.write(&bytes[at..]) {
                    Ok(n) => at += n,
                    Err(e) if e.kind() == ErrorKind::Interrupted => {}
                    Err(_) => {
                        taken += at;
                        break 'all;
                    }
                }
            }
            taken += at;
        }

        self.stream
            .set_write_timeout(Some(TIMEOUT))
            .expect("not zero");
        taken
    }

    /// Sends an AMQP frame.
    pub fn frame(&mut self, channel: u16, fill: impl FnOnce(&mut Vec<u8>)) -> &mut Peer {
        let bytes = frame(channel, fill);
        self.say(&bytes)
    }

    /// Sends a SASL frame.
    pub fn sasl(&mut self, fill: impl FnOnce(&mut Vec<u8>)) -> &mut Peer {
        let mut bytes = Vec::new();
        FrameHeader::encode(&mut bytes, FrameKind::Sasl, 0, fill);
        self.say(&bytes)
    }

    /// Sends the SASL header, an ANONYMOUS login and the AMQP header.
    pub fn log_in(&mut self) -> &mut Peer {
        let bytes = log_in();
        self.say(&bytes)
    }

    /// Sends an `open`.
    pub fn open(&mut self, open: &Open<'_>) -> &mut Peer {
        self.frame(0, |out| open.encode(out))
    }

    /// Sends a `begin` with the largest windows.
    pub fn begin(&mut self, channel: u16) -> &mut Peer {
        self.frame(channel, |out| begin().encode(out))
    }

    /// Sends the `attach` of a sending link, on channel 0.
    pub fn sender(&mut self, handle: u32, address: &str) -> &mut Peer {
        let bytes = frame(0, |out| {
            sender(&format!("out-{handle}"), handle, address).encode(out)
        });
        self.say(&bytes)
    }

    /// Sends the `attach` of a receiving link, on channel 0.
    pub fn receiver(&mut self, handle: u32, address: &str) -> &mut Peer {
        let bytes = frame(0, |out| {
            receiver(&format!("in-{handle}"), handle, address).encode(out)
        });
        self.say(&bytes)
    }

    /// Sends a `flow` for a link on channel 0.
    pub fn flow(&mut self, handle: u32, delivery_count: u32, credit: u32) -> &mut Peer {
        self.frame(0, |out| flow(handle, delivery_count, credit).encode(out))
    }

    /// Sends a whole message on channel 0, unsettled.
    pub fn transfer(&mut self, handle: u32, delivery: u32, message: &[u8]) -> &mut Peer {
        let bytes = transfer(handle, delivery, message);
        self.say(&bytes)
    }

    /// Settles a range of the broker's deliveries on channel 0.
    pub fn settle(&mut self, first: u32, last: u32, state: DeliveryState<'_>) -> &mut Peer {
        let disposition = Disposition {
            role: Role::Receiver,
            first,
            last: Some(last),
            settled: true,
            state: Some(state),
            batchable: false,
        };
        self.frame(0, |out| disposition.encode(out))
    }

    /// Shuts down the sending side, so that the broker need not wait for a `close`.
    pub fn hang_up(&mut self) -> &mut Peer {
        let _ = self.stream.shutdown(Shutdown::Write);
        self
    }

    // ---- receiving ----

    /// Returns whether the broker has closed the socket, without blocking.
    pub fn is_ended(&mut self) -> bool {
        if !self.ended {
            self.stream.set_nonblocking(true).expect("a socket");
            while self.read() == Some(true) {}
            self.stream.set_nonblocking(false).expect("a socket");
        }
        self.ended
    }

    /// Reads once. Returns true if bytes arrived, false at the end of the stream, and `None` on a timeout.
    fn read(&mut self) -> Option<bool> {
        let mut buffer = [0; 64 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => self.ended = true,
            Ok(n) => {
                self.held.extend_from_slice(&buffer[..n]);
                return Some(true);
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return None;
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => return Some(true),
            // A reset also ends the connection.
            Err(_) => self.ended = true,
        }
        Some(false)
    }

    /// Returns the broker's next frame, or `None` once it has closed the socket.
    pub fn hear(&mut self) -> Option<Heard> {
        loop {
            if let Some(size) = next_frame_size(&self.held) {
                let frame: Vec<u8> = self.held.drain(..size).collect();
                return Some(summarize(&frame));
            }

            if self.ended {
                assert!(
                    self.held.is_empty(),
                    "the broker ended amid a frame: {}",
                    self.held.escape_ascii()
                );
                return None;
            }

            if self.read().is_none() {
                panic!(
                    "the broker says nothing for {} s and does not end the connection",
                    TIMEOUT.as_secs()
                );
            }
        }
    }

    /// Reads up to the first frame named `what`, which must arrive before the connection ends.
    pub fn until(&mut self, what: &str) -> Heard {
        let mut all = Vec::new();
        while let Some(heard) = self.hear() {
            if heard.what == what {
                return heard;
            }
            all.push(heard);
        }
        panic!("the broker ended the connection without {what}; it said {all:?}")
    }

    /// Reads up to the first frame with one of these names, which must arrive before the connection ends.
    pub fn until_any(&mut self, what: &[&str]) -> Heard {
        loop {
            let heard = self
                .hear()
                .unwrap_or_else(|| panic!("the end without {what:?}"));
            if what.contains(&heard.what) {
                return heard;
            }
        }
    }

    /// Reads up to the broker's `close`, replies to it, and asserts that no frame follows. Returns the `close`.
    pub fn closed(&mut self) -> Heard {
        let reply = self.until("close");
        let rest = self.say(&close()).rest();
        assert!(rest.is_empty(), "nothing comes after close: {rest:?}");
        reply
    }

    /// Reads until the broker has answered an `attach` and granted credit, and returns the credit. Handles are not
    /// compared, because the broker chooses its own.
    pub fn until_credit(&mut self) -> u32 {
        self.until("attach");
        loop {
            if let Some(credit) = self.until("flow").credit.filter(|credit| *credit > 0) {
                return credit;
            }
        }
    }

    /// Returns all frames until the connection ends.
    pub fn rest(&mut self) -> Vec<Heard> {
        let mut all = Vec::new();
        while let Some(heard) = self.hear() {
            all.push(heard);
        }
        all
    }

    /// Discards input until the connection ends. Returns false on a timeout.
    pub fn ends(&mut self) -> bool {
        loop {
            self.held.clear();
            match self.read() {
                Some(true) => {}
                Some(false) => return true,
                None => return false,
            }
        }
    }
}

// ---- frames ----

/// Encodes one AMQP frame.
pub(crate) fn frame(channel: u16, fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    FrameHeader::encode(&mut bytes, FrameKind::Amqp, channel, fill);
    bytes
}

/// Encodes the SASL header, an ANONYMOUS login and the AMQP header.
pub(crate) fn log_in() -> Vec<u8> {
    let mut bytes = SASL_PROTOCOL_HEADER.to_vec();
    FrameHeader::encode(&mut bytes, FrameKind::Sasl, 0, |out| {
        SaslInit {
            mechanism: "ANONYMOUS",
            initial_response: None,
            hostname: None,
        }
        .encode(out);
    });
    bytes.extend_from_slice(&PROTOCOL_HEADER);
    bytes
}

pub(crate) fn begin() -> Begin<'static> {
    Begin {
        incoming_window: u32::MAX >> 1,
        outgoing_window: u32::MAX >> 1,
        ..Begin::default()
    }
}

pub(crate) fn sender<'a>(name: &'a str, handle: u32, address: &'a str) -> Attach<'a> {
    Attach {
        name,
        handle,
        role: Role::Sender,
        source: Some(Source::default()),
        target: Some(AttachTarget::Target(Target {
            address: Some(address),
            ..Target::default()
        })),
        initial_delivery_count: Some(0),
        ..Attach::default()
    }
}

pub(crate) fn receiver<'a>(name: &'a str, handle: u32, address: &'a str) -> Attach<'a> {
    Attach {
        name,
        handle,
        role: Role::Receiver,
        source: Some(Source {
            address: Some(address),
            ..Source::default()
        }),
        target: Some(AttachTarget::Target(Target::default())),
        ..Attach::default()
    }
}

/// Returns a `flow` for a link, with fixed values in the session's fields.
pub(crate) fn flow(handle: u32, delivery_count: u32, credit: u32) -> Flow<'static> {
    Flow {
        next_incoming_id: Some(0),
        incoming_window: u32::MAX >> 1,
        next_outgoing_id: 0,
        outgoing_window: u32::MAX >> 1,
        handle: Some(handle),
        delivery_count: Some(delivery_count),
        link_credit: Some(credit),
        ..Flow::default()
    }
}

pub(crate) fn transfer(handle: u32, delivery: u32, message: &[u8]) -> Vec<u8> {
    let tag = delivery.to_be_bytes();
    frame(0, |out| {
        Transfer {
            handle,
            delivery_id: Some(delivery),
            delivery_tag: Some(&tag),
            ..Transfer::default()
        }
        .encode(out);
        out.extend_from_slice(message);
    })
}

pub(crate) fn detach(handle: u32) -> Vec<u8> {
    frame(0, |out| {
        Detach {
            handle,
            closed: true,
            error: None,
        }
        .encode(out)
    })
}

pub(crate) fn end(channel: u16) -> Vec<u8> {
    frame(channel, |out| End { error: None }.encode(out))
}

pub(crate) fn close() -> Vec<u8> {
    frame(0, |out| Close { error: None }.encode(out))
}

/// Returns the size of the first protocol header or frame in `bytes`, if it is complete.
fn next_frame_size(bytes: &[u8]) -> Option<usize> {
    if bytes.len() < 8 {
        return None;
    }
    let size = if bytes.starts_with(b"AMQP") {
        8
    } else {
        u32::from_be_bytes(bytes[..4].try_into().ok()?) as usize
    };
    assert!(size >= 8, "the broker's frames have at least 8 bytes");
    (bytes.len() >= size).then_some(size)
}

fn summarize(frame: &[u8]) -> Heard {
    if frame.starts_with(b"AMQP") {
        return Heard {
            what: "header",
            channel: frame[4].into(),
            ..Heard::default()
        };
    }

    let limits = Limits {
        frame_bytes: u32::MAX,
        ..Limits::default()
    };
    let channel = u16::from_be_bytes([frame[6], frame[7]]);
    let body = &frame[usize::from(frame[4]) * 4..];

    if frame[5] == 1 {
        let sasl = SaslPerformative::decode(body, &limits).expect("the broker's frames decode");
        let state = match sasl {
            SaslPerformative::SaslOutcome(outcome) => format!("{:?}", outcome.code),
            _ => String::new(),
        };
        return Heard {
            what: sasl.name(),
            state,
            ..Heard::default()
        };
    }

    let decoded = Performative::decode(body, &limits).expect("the broker's frames decode");
    let Some((performative, _)) = decoded else {
        return Heard {
            what: "empty",
            channel,
            ..Heard::default()
        };
    };

    summarize_performative(performative, channel)
}

fn summarize_performative(performative: Performative<'_>, channel: u16) -> Heard {
    let mut heard = Heard {
        what: performative.name(),
        channel,
        ..Heard::default()
    };

    match performative {
        Performative::Attach(attach) => heard.handle = Some(attach.handle),
        Performative::Flow(flow) => {
            heard.handle = flow.handle;
            heard.credit = flow.link_credit;
        }
        Performative::Transfer(transfer) => {
            heard.handle = Some(transfer.handle);
            heard.delivery = transfer.delivery_id;
        }
        Performative::Disposition(disposition) => {
            heard.delivery = Some(disposition.first);
            match disposition.state {
                Some(DeliveryState::Accepted) => heard.state = "accepted".into(),
                Some(DeliveryState::Rejected(rejected)) => {
                    heard.state = "rejected".into();
                    heard.error = rejected.error.map(condition_and_description);
                }
                other => heard.state = format!("{other:?}"),
            }
        }
        Performative::Detach(detach) => {
            heard.handle = Some(detach.handle);
            heard.error = detach.error.map(condition_and_description);
        }
        Performative::End(end) => heard.error = end.error.map(condition_and_description),
        Performative::Close(close) => heard.error = close.error.map(condition_and_description),
        _ => {}
    }
    heard
}

fn condition_and_description(error: Error<'_>) -> (String, String) {
    let description = error.description.unwrap_or_default();
    (error.condition.to_string(), description.to_string())
}
