//! The HTTP request that opens a WebSocket: its size, origin and subprotocol.

use crate::transport::{Transport, is_transient};
use packhorse_broker::Greeting;
use std::io::{self, ErrorKind, IoSlice};
use std::net::IpAddr;
use std::sync::Arc;
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::uri::Authority;
use tungstenite::http::{HeaderName, HeaderValue, StatusCode, header};

/// Maximum size of the request.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// The rules of a WebSocket listener.
#[derive(Clone, Debug)]
pub struct WebSocketOptions {
    /// Accepted subprotocols, in order of preference. A client may also offer none.
    pub subprotocols: &'static [&'static str],
    /// The name of the protocol inside, for messages.
    pub protocol: &'static str,
    /// Origins of web pages that may connect, such as `https://app.example.com`, or `*` for all.
    pub allowed_origins: Vec<String>,
    /// Maximum size of an incoming message, which is buffered whole.
    pub max_message_bytes: usize,
    /// The same limit until the peer has logged in.
    pub max_message_before_login_bytes: usize,
    /// Accept text messages, and send each slice of output as one message, which is text if it is
    /// valid UTF-8.
    pub text_frames: bool,
}

impl WebSocketOptions {
    /// Returns the default rules, which admit no foreign origin.
    pub fn new(subprotocols: &'static [&'static str]) -> WebSocketOptions {
        WebSocketOptions {
            subprotocols,
            protocol: "AMQP",
            allowed_origins: Vec::new(),
            max_message_bytes: 16 << 20,
            max_message_before_login_bytes: 16 << 10,
            text_frames: false,
        }
    }
}

struct Refusal(StatusCode, String);

impl From<tungstenite::Error> for Refusal {
    fn from(error: tungstenite::Error) -> Refusal {
        Refusal(
            StatusCode::BAD_REQUEST,
            format!("this port accepts only WebSocket connections: {error}"),
        )
    }
}

/// Reads the request into `received` and answers it. On success, `received` keeps what followed the
/// request. `foreign` is set if the client speaks a known protocol that the listener does not
/// serve.
///
/// Returns the options that apply: the fallback, if there is one and the client offers no
/// subprotocol of the first.
pub(crate) fn upgrade<'a>(
    transport: &mut Transport,
    received: &mut Vec<u8>,
    foreign: &mut Option<Greeting>,
    mut options: &'a Arc<WebSocketOptions>,
    fallback: Option<&'a Arc<WebSocketOptions>>,
    loopback: bool,
) -> io::Result<Arc<WebSocketOptions>> {
    read_request(transport, received)?;

    let greeting = Greeting::detect(received).filter(|greeting| *greeting != Greeting::WebSocket);
    let response = match Request::try_parse(received) {
        // The start of another protocol can look like an incomplete request.
        Ok(None) if greeting.is_some_and(|greeting| greeting != Greeting::Http) => Err(Refusal(
            StatusCode::BAD_REQUEST,
            "this port accepts only WebSocket connections".into(),
        )),
        Ok(None) if received.len() < MAX_REQUEST_BYTES => return Err(ErrorKind::WouldBlock.into()),
        Ok(None) => Err(Refusal(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            format!("a WebSocket request must be at most {MAX_REQUEST_BYTES} bytes"),
        )),
        Ok(Some((length, request))) => {
            let is_offered =
                subprotocols(&request).any(|name| options.subprotocols.contains(&name));
            if !is_offered && let Some(fallback) = fallback {
                options = fallback;
            }

            let rebindable = loopback && matches!(transport, Transport::Tcp(_));
            let response = check_origin(&request, options, rebindable)
                .and_then(|()| accept(&request, options));
            if response.is_ok() {
                received.drain(..length);
            }
            response
        }
        Err(error) => Err(error.into()),
    };

    match response {
        Ok(response) => {
            send(transport, &response)?;
            Ok(Arc::clone(options))
        }
        Err(Refusal(status, mut reason)) => {
            *foreign = if status == StatusCode::BAD_REQUEST {
                greeting
            } else {
                None
            };
            if let Some(greeting) = foreign {
                reason = format!(
                    "{reason}; {}",
                    greeting.explain(&format!("{} over WebSocket", options.protocol))
                );
            }
            send_refusal(transport, status, &reason)?;
            Err(io::Error::other(reason))
        }
    }
}

/// Appends the available input to `received`, up to [`MAX_REQUEST_BYTES`] in all.
fn read_request(transport: &mut Transport, received: &mut Vec<u8>) -> io::Result<()> {
    let mut buffer = [0; MAX_REQUEST_BYTES];
    while transport.has_input() && received.len() < MAX_REQUEST_BYTES {
        let free = &mut buffer[received.len()..];
        match transport.read(free) {
            Ok(0) => {
                return Err(io::Error::new(
                    ErrorKind::UnexpectedEof,
                    "the peer closed the connection",
                ));
            }
            Ok(length) => received.extend_from_slice(&free[..length]),
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn send_refusal(transport: &mut Transport, status: StatusCode, reason: &str) -> io::Result<()> {
    let headers = "connection: close\r\ncontent-type: text/plain\r\nsec-websocket-version: 13";
    let length = reason.len() + 1;
    let response =
        format!("HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{reason}\n");
    send(transport, response.as_bytes())
}

/// Writes a response. A new connection has buffer space for it, so a short write is a failure.
fn send(transport: &mut Transport, response: &[u8]) -> io::Result<()> {
    let written = transport.write(&[IoSlice::new(response)])?;
    if written == response.len() {
        Ok(())
    } else {
        Err(ErrorKind::WriteZero.into())
    }
}

fn values(request: &Request, name: HeaderName) -> impl Iterator<Item = &str> {
    request
        .headers()
        .get_all(name)
        .into_iter()
        .map(|value| value.to_str().unwrap_or("?"))
}

fn subprotocols(request: &Request) -> impl Iterator<Item = &str> {
    values(request, header::SEC_WEBSOCKET_PROTOCOL)
        .flat_map(|list| list.split(','))
        .map(str::trim)
}

fn accept(request: &Request, options: &WebSocketOptions) -> Result<Vec<u8>, Refusal> {
    let mut response = create_response(request)?;
    let offered = Vec::from_iter(subprotocols(request));
    if let Some(chosen) = options
        .subprotocols
        .iter()
        .find(|name| offered.contains(name))
    {
        response.headers_mut().insert(
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static(chosen),
        );
    } else if let Some(first) = offered.first() {
        let reason = format!(
            "the WebSocket subprotocol must be {}, got {first:.40}",
            options.subprotocols.join(" or ")
        );
        return Err(Refusal(StatusCode::BAD_REQUEST, reason));
    }

    let mut bytes = Vec::new();
    write_response(&mut bytes, &response)?;
    Ok(bytes)
}

/// Refuses a request from a web page that is not allowed, which could otherwise use its browser's
/// network position or client certificate.
///
/// Clients that are not browsers send no origin, or one that equals the `Host` header. A page can
/// achieve the latter by pointing its DNS name at loopback. So on a `rebindable` connection, the
/// host must also be an IP address or `localhost`.
fn check_origin(
    request: &Request,
    options: &WebSocketOptions,
    rebindable: bool,
) -> Result<(), Refusal> {
    let Some(origin) = values(request, header::ORIGIN).next() else {
        return Ok(());
    };
    let origin = origin.trim_end_matches('/');

    let is_own = |host: Authority| {
        let name = host.host();
        let is_local =
            name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_same = origin
            .split_once("://")
            .is_some_and(|(_, authority)| host == authority);
        is_same && (is_local || !rebindable)
    };
    let is_listed = |allowed: &String| {
        allowed == "*" || allowed.trim_end_matches('/').eq_ignore_ascii_case(origin)
    };

    if options.allowed_origins.iter().any(is_listed)
        || values(request, header::HOST)
            .flat_map(str::parse)
            .any(is_own)
    {
        return Ok(());
    }
    Err(Refusal(
        StatusCode::FORBIDDEN,
        format!("the origin {origin:.200} is not in websocket.allowed_origins"),
    ))
}
