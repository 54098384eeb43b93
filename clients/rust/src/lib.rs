//! An async AMQP 1.0 client with transactions, ordered rollback and failover.
//!
//! ```
//! # packhorse_client_tests::example(async |url| {
//! let connection = packhorse_client::connect(url).await?;
//! let session = connection.session().await?;
//! session.producer("greetings").await?.send("hello").await?;
//! let message = session.consumer("greetings").await?.receive().await?;
//! assert_eq!(message.text()?, "hello");
//! connection.close().await
//! # });
//! ```
//!
//! A [`Connection`] has [`Session`]s, and a session has [`Producer`]s and [`Consumer`]s. All are
//! cheap to clone, can be shared between tasks, and keep working across reconnects. One tokio task
//! per connection owns the socket. It never runs a message handler, so a handler may commit, roll
//! back and send freely.
//!
//! Start with [`connect`] or [`ConnectOptions`], and then [`Session`]. This crate owns the sockets,
//! timers and handles. The protocol state is in the crate `packhorse-client-core`; in the source,
//! `shared.rs` shows how handles and the task use it.
//!
//! # Errors
//!
//! Each method lists the [`ErrorKind`]s that are specific to it. Besides those, any call can fail
//! with
//!
//! * [`Closed`](ErrorKind::Closed) after the application has closed the handle or one of its
//!   parents,
//! * [`Timeout`](ErrorKind::Timeout) after [`ConnectOptions::request_timeout`], and
//! * the error that ended the link, session or connection for good, such as
//!   [`ConnectionLost`](ErrorKind::ConnectionLost) after reconnecting has failed. Retry on a new
//!   handle then.
//!
//! # Dropping
//!
//! Dropping the last clone of a handle closes it in the background, once its children are gone too.
//! A transacted or XA session does not wait for its children: it rolls back at once. Await
//! [`Connection::close`] before the program ends, so that the last acknowledgements reach the
//! broker.

/// Emits a `tracing` event if that feature is on.
macro_rules! event {
    ($level:ident, $($fields:tt)*) => {
        #[cfg(feature = "tracing")]
        tracing::$level!($($fields)*);
    };
}

#[cfg(feature = "blocking")]
pub mod blocking;
mod body;
mod browser;
mod connection;
mod consumer;
mod delivery;
mod driver;
mod failover;
mod listener;
mod message;
mod options;
mod producer;
mod request;
mod session;
mod shared;
mod transport;
mod url;
mod value;
mod xa;

pub use body::BodyReader;
pub use browser::Browser;
pub use bytes::Bytes;
pub use connection::{Connection, ConnectionStatus, connect};
pub use consumer::Consumer;
pub use delivery::Delivery;
pub use listener::HandlerResult;
pub use message::Message;
pub use options::ConnectOptions;
pub use packhorse_client_core::session::{
    AckMode, Address, BrokerInfo, ConsumerOptions, ConsumerStatus, Error, ErrorKind,
    FailoverServer, Outcome, ProducerOptions, ProducerStatus, Subscription, Xid,
};
pub use packhorse_client_core::{Mechanism, Numbering};
#[cfg(feature = "tls")]
pub use packhorse_tls::rustls;
pub use producer::Producer;
pub use request::{Requester, Responder};
pub use session::Session;
pub use shared::Confirm;
pub use value::{MessageId, Value};
pub use xa::{Vote, XaSession};

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidArgument, text)
}
