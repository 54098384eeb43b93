//! TLS, WebSocket and outgoing connections.

use crate::{World, pattern, world};
use packhorse_certs::Authority;
use packhorse_net::{Bound, HandshakeLimits, Handshaker, Layers, Limits, WebSocketOptions};
use packhorse_tls::rustls::{ClientConnection, StreamOwned};
use packhorse_tls::{ClientOptions, ServerOptions, SharedServerTls, server_name};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::{Message, WebSocket};

const NEVER: Duration = Duration::from_secs(3600);
/// More than socket buffers hold.
const BIG: usize = 6_000_000;

#[derive(Clone, Copy, PartialEq)]
enum Scheme {
    Tls,
    Ws,
    Wss,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

struct Server {
    world: World,
    scheme: Scheme,
    address: SocketAddr,
    handshaker: Handshaker,
    ca: Authority,
    dir: tempfile::TempDir,
}

impl Server {
    fn start(scheme: Scheme) -> Server {
        Server::with_limits(scheme, HandshakeLimits::new(100, 100, NEVER))
    }

    fn with_limits(scheme: Scheme, limits: HandshakeLimits) -> Server {
        Server::with_layers(scheme, limits, |_| {})
    }

    fn with_layers(
        scheme: Scheme,
        limits: HandshakeLimits,
        adjust: impl FnOnce(&mut Layers),
    ) -> Server {
        let world = world(
            2,
            Limits {
                connections: limits.connections,
                linger: NEVER,
            },
        );

        let dir = tempfile::tempdir().unwrap();
        let ca = Authority::new(&dir);
        let files = ca.server(&["localhost"]);
        let tls = ServerOptions {
            cert_file: files.cert,
            key_file: Some(files.key),
            client_ca_file: Some(ca.cert.clone()),
            ..ServerOptions::default()
        };

        let mut websocket = WebSocketOptions::new(&["lines"]);
        websocket.allowed_origins = vec!["https://App.example/".into()];
        websocket.max_message_bytes = 200_000;

        let mut layers = Layers {
            tls: (scheme != Scheme::Ws).then(|| SharedServerTls::new(tls.load().unwrap())),
            tls_preamble: Some(*b"STARTTLS"),
            websocket: (scheme != Scheme::Tls).then(|| websocket.into()),
            ..Layers::default()
        };
        adjust(&mut layers);

        let bound = Bound::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.address();
        let listeners = vec![(bound.listen().unwrap(), layers)];
        let handshaker = Handshaker::start(
            listeners,
            world.admission.clone(),
            limits,
            Arc::clone(&world.host),
        )
        .unwrap();

        Server {
            world,
            scheme,
            address,
            handshaker,
            ca,
            dir,
        }
    }

    fn tcp(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        stream
    }

    fn stream(&self) -> Box<dyn Stream> {
        if self.scheme == Scheme::Ws {
            return Box::new(self.tcp());
        }
        self.encrypt(self.tcp())
    }

    fn encrypt(&self, tcp: TcpStream) -> Box<dyn Stream> {
        let options = ClientOptions {
            ca_file: Some(self.ca.cert.clone()),
            ..ClientOptions::default()
        };
        let connection =
            ClientConnection::new(options.load().unwrap(), server_name("localhost").unwrap())
                .unwrap();
        Box::new(StreamOwned::new(connection, tcp))
    }

    fn websocket(&self) -> WebSocket<Box<dyn Stream>> {
        tungstenite::client("ws://localhost/any/path", self.stream())
            .unwrap()
            .0
    }

    fn await_report(&self, expected: &str) {
        let mut reports = Vec::new();
        while !reports
            .last()
            .is_some_and(|report: &String| report.contains(expected))
        {
            let report = self.world.reports.recv_timeout(Duration::from_secs(60));
            reports.push(report.unwrap_or_else(|_| panic!("no {expected:?} in {reports:?}")));
        }
    }
}

fn assert_closed(mut stream: TcpStream) {
    let end = stream
        .read_to_end(&mut Vec::new())
        .map_err(|error| error.kind());
    assert!(
        matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset)),
        "{end:?}"
    );
}

fn ask(socket: &mut WebSocket<impl Stream>, lines: impl Into<String>) -> Message {
    socket.send(Message::binary(lines.into())).unwrap();
    socket.read().unwrap()
}

#[test]
fn tls_carries_bulk_data_through_a_pause_and_ends_with_close_notify() {
    let server = Server::start(Scheme::Tls);
    let mut stream = server.stream();
    let sent = format!(
        "pause\n{}big {BIG}\ncount\n",
        format!("junk {:5000}\n", "").repeat(200)
    );
    stream.write_all(sent.as_bytes()).unwrap();

    let expected = [
        b"paused\n",
        &pattern(BIG)[..],
        format!("{}\n", sent.len()).as_bytes(),
    ]
    .concat();
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).unwrap();
    assert!(received == expected);

    stream.write_all(b"big 4000000\nclose\n").unwrap();
    assert_eq!(stream.read_to_end(&mut received).unwrap(), 4_000_004);
}

#[test]
fn a_preamble_is_echoed_even_if_it_arrives_in_pieces() {
    let server = Server::start(Scheme::Tls);
    let mut tcp = server.tcp();
    let mut answer = [0; 8];

    tcp.write_all(b"START").unwrap();
    // By the end of a later handshake, the server has seen the first piece.
    server.stream().write_all(b"junk\n").unwrap();
    tcp.write_all(b"TLS").unwrap();
    tcp.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"STARTTLS");

    let mut stream = server.encrypt(tcp);
    stream.write_all(b"close\n").unwrap();
    assert_eq!(std::io::read_to_string(stream).unwrap(), "bye\n");
}

#[test]
fn only_a_get_request_is_taken_for_websocket() {
    for scheme in [Scheme::Ws, Scheme::Wss] {
        let limits = HandshakeLimits::new(100, 100, NEVER);
        let server = Server::with_layers(scheme, limits, |layers| layers.detect_websocket = true);
        assert_eq!(
            ask(&mut server.websocket(), "close\n"),
            Message::binary("bye\n")
        );

        let mut stream = server.stream();
        stream.write_all(b"GARBAGE\nclose\n").unwrap();
        assert_eq!(std::io::read_to_string(stream).unwrap(), "bye\n");
    }
}

#[test]
fn websocket_messages_form_one_stream() {
    for server in [Scheme::Ws, Scheme::Wss].map(Server::start) {
        let mut socket = server.websocket();
        let fragment = |text: &'static str, kind, last| {
            Message::Frame(Frame::message(text, OpCode::Data(kind), last))
        };

        socket.write(fragment("ec", Data::Binary, false)).unwrap();
        for _ in 0..20_000 {
            socket.write(fragment("", Data::Continue, false)).unwrap();
        }
        for message in [
            Message::Ping("p".into()),
            fragment("ho", Data::Continue, true),
            Message::binary(""),
        ] {
            socket.write(message).unwrap();
        }
        assert_eq!(
            ask(&mut socket, format!(" a\nbig {BIG}\n")),
            Message::Pong("p".into())
        );

        let mut received = Vec::new();
        while received.len() < BIG + 2 {
            received.extend_from_slice(&socket.read().unwrap().into_data());
        }
        assert!(received == [b"a\n", &pattern(BIG)[..]].concat());

        assert_eq!(ask(&mut socket, "close\n"), Message::binary("bye\n"));
        assert!(socket.read().unwrap().is_close());

        let mut socket = server.websocket();
        socket.close(None).unwrap();
        assert!(socket.read().unwrap().is_close());
        server.await_report("lost eof after 0");
    }
}

#[test]
fn a_websocket_message_must_be_binary_and_within_the_limit() {
    let server = Server::start(Scheme::Ws);
    for (greeting, limit) in [("echo\n", 16 << 10), ("login\n", 200_000)] {
        let mut socket = server.websocket();
        ask(&mut socket, greeting);
        assert_eq!(
            ask(
                &mut socket,
                format!("junk{}\necho\n", " ".repeat(limit - 10))
            ),
            Message::binary("\n")
        );

        let header = [
            &[0x82, 0xff][..],
            &(limit as u64 + 1).to_be_bytes(),
            &[0; 4],
        ]
        .concat();
        socket.get_mut().write_all(&header).unwrap();
        let Message::Close(Some(close)) = socket.read().unwrap() else {
            panic!("not closed")
        };
        assert!(
            close.code == CloseCode::Size && close.reason.contains(&limit.to_string()),
            "{close}"
        );
    }

    let mut socket = server.websocket();
    socket.send(Message::text("echo\n")).unwrap();
    assert!(
        matches!(socket.read().unwrap(), Message::Close(Some(close)) if close.code == CloseCode::Unsupported)
    );
}

#[test]
fn an_upgrade_needs_an_allowed_origin_and_subprotocol() {
    let server = Server::start(Scheme::Ws);
    let upgrade = |headers: &str| {
        format!(
            "GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{headers}\r\n\r\n"
        )
    };

    for (request, expected) in [
        (
            upgrade("Sec-WebSocket-Protocol: binary, lines"),
            "sec-websocket-protocol: lines",
        ),
        (
            upgrade("Sec-WebSocket-Protocol: mqtt"),
            "must be lines, got mqtt",
        ),
        (upgrade("Origin: https://app.example"), " 101 "),
        (upgrade("Origin: https://app.example.org"), " 403 "),
        (upgrade("Origin: null"), " 403 "),
        (upgrade("Host: [::1]:1\r\nOrigin: http://[::1]:1"), " 101 "),
        (
            upgrade("Host: localhost:1\r\nOrigin: http://localhost:2"),
            " 403 ",
        ),
        (
            upgrade("Host: rebound.example\r\nOrigin: http://rebound.example"),
            " 403 ",
        ),
        (format!("{:a<16384}", "GET / HTTP/1.1\r\nCookie: "), " 431 "),
        ("GET / HTTP/1.1\r\n\r\n".into(), "only WebSocket"),
        ("AMQP\0\x01\0\0".into(), "only WebSocket"),
    ] {
        let mut stream = server.tcp();
        let mut response = [0; 1024];
        stream.write_all(request.as_bytes()).unwrap();
        let length = stream.read(&mut response).unwrap();
        let response = String::from_utf8_lossy(&response[..length]);
        assert!(response.contains(expected), "{request:.300}: {response}");
    }
}

#[test]
fn stalled_handshakes_make_room_for_good_clients() {
    for (connections, handshakes) in [(100, 6), (8, 100)] {
        let server = Server::with_limits(
            Scheme::Wss,
            HandshakeLimits::new(connections, handshakes, NEVER),
        );
        let mut stalled: Vec<_> = (0..40).map(|_| server.tcp()).collect();
        stalled.drain(..34).for_each(assert_closed);
        server.await_report("6 unfinished handshakes");

        let mut good: Vec<_> = (0..8).map(|_| server.websocket()).collect();
        server.handshaker.stop();
        stalled.into_iter().for_each(assert_closed);
        for socket in &mut good {
            assert_eq!(ask(socket, "echo a\n"), Message::binary("a\n"));
        }
    }
}

#[test]
fn a_slow_large_or_foreign_handshake_is_closed_and_logged() {
    let endless_hello = [&[0x16, 3, 1, 0x10, 0, 1, 0, 0xff, 0][..], &[0; 4092]]
        .concat()
        .repeat(7);
    for (bytes, timeout, expected) in [
        (
            &[0x16, 3, 1][..],
            Duration::from_millis(20),
            "limits.handshake_timeout_ms = 20",
        ),
        (&endless_hello, NEVER, "at most 24576 bytes"),
        (b"AMQP\0\x01\0\0", NEVER, "does not speak TLS"),
    ] {
        let server = Server::with_limits(Scheme::Tls, HandshakeLimits::new(100, 100, timeout));
        let mut stream = server.tcp();
        // The server may close first.
        let _ = stream.write_all(bytes);
        assert_closed(stream);
        server.await_report(expected);
    }
}

#[test]
fn a_dial_connects_or_says_why_not() {
    let server = Server::start(Scheme::Tls);
    let closed = Bound::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let client = server.ca.client("east");
    let stranger = Authority::new(&server.dir);
    let [ca, cert, key, other] =
        [&server.ca.cert, &client.cert, &client.key, &stranger.cert].map(|path| path.display());
    let mut control = server.world.connect();
    let port = server.address.port();

    for (arguments, expected) in [
        (
            format!("localhost {}", server.world.address.port()),
            "round trip",
        ),
        (format!("localhost {port} {ca}"), "round trip"),
        (
            format!("localhost {port} {ca} {cert} {key}"),
            "identity east",
        ),
        (format!("localhost {port} {other}"), "not trusted"),
        (format!("127.0.0.1 {port} {ca}"), "another host name"),
        (
            format!("localhost {port} {ca}.missing"),
            ".missing: cannot read",
        ),
        (format!("127.0.0.1 {}", closed.address().port()), "refused"),
        ("no\0host 1".into(), "dial 7: cannot resolve"),
    ] {
        writeln!(control, "dial {arguments}").unwrap();
        server.await_report(expected);
    }
}
