//! Recognizes a protocol by a client's first bytes, so that a listener can name what it does not
//! serve.

use crate::io::Protocol;

/// The protocol that a client has begun to speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Greeting {
    /// A messaging protocol that Packhorse serves.
    Served(Protocol),
    /// AMQP 0-8 to 0-9-1, the protocol of RabbitMQ's older clients.
    Amqp091,
    /// AMQP 0-10, the protocol of Qpid's older clients.
    Amqp010,
    /// The native protocol of Artemis and HornetQ.
    ArtemisCore,
    /// MQTT 3.1 to 5, also over WebSocket.
    Mqtt,
    /// A TLS handshake, or AMQP's request for one.
    Tls,
    /// An HTTP/1 request that is not for a WebSocket.
    Http,
    /// HTTP/2 without negotiation.
    Http2,
    /// A request for a WebSocket.
    WebSocket,
    /// The header that a load balancer puts before a client's bytes.
    Proxy,
}

/// How many bytes [`Greeting::detect`] looks at.
pub const GREETING_BYTES: usize = 2048;

const HTTP_METHODS: [&str; 8] = [
    "GET ", "HEAD ", "POST ", "PUT ", "PATCH ", "DELETE ", "OPTIONS ", "CONNECT ",
];

impl Greeting {
    /// Returns the protocol that `bytes` begin, if they are enough to tell.
    pub fn detect(bytes: &[u8]) -> Option<Greeting> {
        let bytes = &bytes[..bytes.len().min(GREETING_BYTES)];
        let starts = |prefixes: &[&str]| {
            prefixes
                .iter()
                .any(|prefix| bytes.starts_with(prefix.as_bytes()))
        };
        let has = |text: &str| {
            bytes
                .windows(text.len())
                .any(|window| window.eq_ignore_ascii_case(text.as_bytes()))
        };

        Some(match bytes {
            [b'A', b'M', b'Q', b'P', header @ ..] => match header {
                [0 | 3, 1, 0, 0, ..] => Greeting::Served(Protocol::Amqp10),
                [2, 1, 0, 0, ..] => Greeting::Tls,
                [1, 1, 0, 10, ..] => Greeting::Amqp010,
                [0, 0, 9, ..] | [1, 1, 0 | 8 | 9, ..] => Greeting::Amqp091,
                _ => return None,
            },
            // A `WireFormatInfo`: the length of the frame, its type and the magic.
            [_, _, _, _, 1, rest @ ..] if rest.starts_with(b"ActiveMQ") => {
                Greeting::Served(Protocol::OpenWire)
            }
            // A handshake record, and the major version.
            [0x16, 3, ..] => Greeting::Tls,
            [0x10, ..] if has("\x04MQTT") || has("\x06MQIsdp") => Greeting::Mqtt,
            _ if starts(&["ARTEMIS", "HORNETQ"]) => Greeting::ArtemisCore,
            _ if starts(&["CONNECT\n", "CONNECT\r", "STOMP\n", "STOMP\r"]) => {
                Greeting::Served(Protocol::Stomp)
            }
            _ if starts(&["PROXY ", "\r\n\r\n\0\r\nQUIT\n"]) => Greeting::Proxy,
            _ if starts(&["PRI * HTTP/2"]) => Greeting::Http2,
            _ if !starts(&HTTP_METHODS) || !has(" HTTP/1") => return None,
            _ if has("\nsec-websocket-protocol: mqtt") => Greeting::Mqtt,
            _ if has("\nupgrade: websocket") => Greeting::WebSocket,
            _ => Greeting::Http,
        })
    }

    /// Returns the error text for a client that speaks this protocol to a listener for `served`,
    /// with advice on how to connect instead.
    pub fn explain(self, served: &str) -> String {
        let (name, advice) = match self {
            Greeting::Served(Protocol::Amqp10) => (
                "AMQP 1.0",
                "connect to the port of amqp.listen, or with TLS to that of amqp.listen_tls",
            ),
            Greeting::Served(Protocol::OpenWire) => (
                "OpenWire",
                "connect to the port of openwire.listen, or with TLS to that of openwire.listen_tls",
            ),
            Greeting::Served(Protocol::Stomp) => (
                "STOMP",
                "connect to the port of stomp.listen, or with TLS to that of stomp.listen_tls",
            ),
            Greeting::Amqp091 => (
                "AMQP 0-9-1",
                "use exactly that version with the port of amqp.listen, or with TLS that of amqp.listen_tls",
            ),
            Greeting::Amqp010 => (
                "AMQP 0-10",
                "Packhorse does not support it, so use an AMQP 1.0 client",
            ),
            Greeting::ArtemisCore => (
                "Artemis Core",
                "use an Artemis client from 2.19 on with the port of openwire.listen, or with TLS that of openwire.listen_tls",
            ),
            Greeting::Mqtt => (
                "MQTT",
                "Packhorse does not support it, so use a STOMP or AMQP 1.0 client",
            ),
            Greeting::Tls => (
                "TLS",
                "turn TLS off in the client, or connect to a port of a listen_tls setting",
            ),
            Greeting::Http => (
                "HTTP",
                "the console and the API are on the port of http.listen, or with TLS on that of http.listen_tls",
            ),
            Greeting::Http2 => (
                "HTTP/2",
                "Packhorse does not support it, so use HTTP/1.1 on the port of http.listen",
            ),
            Greeting::WebSocket => (
                "WebSocket",
                "connect to the port of amqp.listen_ws or stomp.listen, or with TLS to that of amqp.listen_wss or \
                 stomp.listen_tls",
            ),
            Greeting::Proxy => (
                "the PROXY protocol",
                "turn it off in the load balancer, or for a messaging port add its address to proxy.trusted",
            ),
        };

        format!("the client speaks {name}, but this port serves {served}; {advice}")
    }
}
