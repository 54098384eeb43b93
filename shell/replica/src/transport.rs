//! The connections between members. Each begins with a handshake in which both ends prove that they
//! know the secret, and then carries either messages or a relayed client.

pub(crate) mod client;
mod commits;
pub(crate) mod connection;
pub(crate) mod handshake;
pub(crate) mod message;
pub(crate) mod resolver;
pub(crate) mod secrets;
pub(crate) mod server;
pub(crate) mod socket;
pub(crate) mod window;

use tokio::io::{AsyncRead, AsyncWrite};

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}
