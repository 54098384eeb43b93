//! The connection of `send`, `receive` and `tx prepare`, and the exit codes for the client
//! library's errors.

use crate::End;
use crate::client::credentials::ADVICE;
use crate::client::endpoint::Endpoint;
use crate::client::options::Amqp;
use crate::client::tls::{handshake_failed, no_broker};
use packhorse_client::{ConnectOptions, Connection, ConsumerOptions, Error, ErrorKind, Message};
use packhorse_client_core::{Credentials, Draft, Misuse};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time allowed for the TCP connection.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the login, and for the close.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without any frame, heartbeats included, after which the broker counts as gone.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects and runs `command` on this thread. The socket is served only while `command` awaits
/// something.
pub(crate) fn run(
    amqp: &Amqp,
    client_id: Option<String>,
    command: impl AsyncFnOnce(&Connection) -> Result<(), End>,
) -> Result<(), End> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| End::Unreachable(format!("cannot start the client: {error}")))?;

    let result = runtime.block_on(async { command(&connect(amqp, client_id).await?).await });
    // A name lookup that has timed out may still be running.
    runtime.shutdown_background();
    result
}

async fn connect(amqp: &Amqp, client_id: Option<String>) -> Result<Connection, End> {
    let endpoint = Endpoint::amqp(&amqp.amqp)?;
    let options = match amqp.tls.load(&endpoint)? {
        Some(tls) => ConnectOptions::new(format!("amqps://{endpoint}"))?.tls_config(tls.config),
        None => ConnectOptions::new(format!("amqp://{endpoint}"))?,
    };

    // Each command limits its own waits, since a full queue or a large message may take any time.
    let mut options = options
        .dialer(dial)
        .reconnect(false)
        .allow_plaintext(true)
        .idle_timeout(IDLE_TIMEOUT)
        .connect_timeout(Duration::MAX)
        .request_timeout(Duration::MAX);
    if let Some(client_id) = client_id {
        options = options.client_id(client_id);
    }
    if let Some((user, password)) = credentials(amqp, &endpoint).password {
        options = options.credentials(user, password);
    }

    let Ok(connected) = timeout(REPLY_TIMEOUT, options.connect()).await else {
        return Err(not_amqp(&endpoint));
    };
    connected.map_err(|error| connect_failed(&endpoint, &error))
}

fn connect_failed(endpoint: &Endpoint, error: &Error) -> End {
    let cause = cause(error);
    match (error.kind(), error.condition()) {
        (ErrorKind::Tls, _) => handshake_failed(endpoint, "--amqp", cause),
        (ErrorKind::Unreachable, None) => no_broker(endpoint, "--amqp", cause),
        (ErrorKind::Unauthorized, None) => login_refused(cause),
        _ => End::Refused(cause),
    }
}

/// Connects to the first address of `host` that answers.
async fn dial(host: String, port: u16) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
    for address in tokio::net::lookup_host((host, port)).await? {
        match timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}

/// Closes cleanly. All earlier settlements have reached the broker when this returns.
pub(crate) async fn close(connection: &Connection) -> Result<(), End> {
    match timeout(REPLY_TIMEOUT, connection.close()).await {
        Ok(closed) => Ok(closed?),
        Err(_) => Err(End::Unreachable(
            "the broker did not respond to the close".into(),
        )),
    }
}

pub(crate) fn container_id(purpose: &str) -> String {
    format!("packhorse-{purpose}-{}", std::process::id())
}

pub(crate) fn credentials(amqp: &Amqp, endpoint: &Endpoint) -> Credentials {
    let certificate = endpoint.tls && amqp.tls.cert.is_some();
    Credentials {
        certificate,
        // With a certificate, a user name without a password does not ask for a password login.
        password: amqp
            .login
            .resolve(endpoint)
            .filter(|(_, password)| !(certificate && password.is_empty())),
        // Many other brokers offer nothing else. SCRAM is preferred wherever it is offered.
        allow_plain: true,
        ..Credentials::default()
    }
}

/// Returns options that fetch only what is asked for, and take any message, however large or
/// malformed.
pub(crate) fn consumer_options() -> ConsumerOptions {
    ConsumerOptions::new()
        .prefetch(0)
        .max_message_bytes(usize::MAX)
        .accept_undecodable(true)
}

pub(crate) fn encode(draft: &Draft<'_>) -> Result<Message, End> {
    let mut encoded = Vec::new();
    draft.encode(&mut encoded);
    Ok(Message::from_encoded(encoded)?)
}

pub(crate) fn not_amqp(endpoint: &Endpoint) -> End {
    End::Unreachable(format!("{endpoint} does not answer like an AMQP broker"))
}

pub(crate) fn login_refused(cause: impl std::fmt::Display) -> End {
    End::Refused(format!("{cause} ({ADVICE})"))
}

/// Returns the text of an error without its outermost context.
pub(crate) fn cause(error: &Error) -> String {
    let text = error.to_string();
    text.split_once(": ")
        .map_or(&*text, |(_, cause)| cause)
        .into()
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        let text = if error.kind() == ErrorKind::InDoubt {
            cause(&error)
        } else {
            error.to_string()
        };
        match (error.kind(), error.condition()) {
            (ErrorKind::InvalidArgument, _) => End::Usage(text),
            (ErrorKind::ConnectionLost | ErrorKind::InDoubt | ErrorKind::Tls, None) => {
                End::Unreachable(format!("the connection to the broker was lost: {text}"))
            }
            (ErrorKind::TooLarge, None) => End::Refused(format!("{} ({text})", Misuse::TooLarge)),
            _ => End::Refused(text),
        }
    }
}
