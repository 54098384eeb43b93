//! The byte stream of a connection: reads, writes, shutdown and readiness.
//!
//! Only the transport knows what a short read or write means. For TCP the socket is drained or
//! full; a layered transport such as TLS may hold more bytes in its own buffers. The reactor
//! therefore asks and never infers.

mod pipe;
mod tcp;
mod websocket;

use crate::Mailbox;
use mio::event::Event;
use mio::{Registry, Token};
use packhorse_broker::Lost;
use packhorse_tls::Session;
pub use pipe::Pipe;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
pub use tcp::tune_socket;
pub(crate) use tcp::{Tcp, endpoint};
pub(crate) use websocket::WebSocket;

/// A non-blocking byte stream.
pub(crate) enum Transport {
    Tcp(Tcp),
    Tls(Tcp, Box<Session>),
    /// Runs over one of the other two.
    WebSocket(Box<WebSocket>),
}

impl Transport {
    fn socket(&mut self) -> &mut Tcp {
        match self {
            Transport::Tcp(tcp) | Transport::Tls(tcp, _) => tcp,
            Transport::WebSocket(websocket) => websocket.lower_mut().socket(),
        }
    }

    /// A socket reports to `registry`, and a pipe to `mailbox`.
    pub(crate) fn register(
        &mut self,
        registry: &Registry,
        mailbox: &Arc<Mailbox>,
        token: Token,
    ) -> io::Result<()> {
        self.socket().register(registry, mailbox, token)
    }

    pub(crate) fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.socket().deregister(registry)
    }

    /// Records a [`Post::Ready`](crate::Post::Ready).
    pub(crate) fn on_pipe_ready(&mut self) {
        self.socket().on_pipe_ready();
    }

    /// Returns why the relay of this connection has ended its input, if it has.
    pub(crate) fn relay_loss(&mut self) -> Option<Lost> {
        self.socket().relay_loss()
    }

    /// Records a readiness event.
    pub(crate) fn on_event(&mut self, event: &Event) {
        self.socket().on_event(event);
    }

    /// Lifts the limits that apply before a login. `is_authenticated` is called only while there
    /// are any.
    pub(crate) fn update_limits(&mut self, is_authenticated: impl FnOnce() -> bool) {
        if let Transport::WebSocket(websocket) = self {
            websocket.update_limits(is_authenticated);
        }
    }

    /// Returns whether input may still be buffered, so that `read` must be called without waiting
    /// for an event.
    #[inline]
    pub(crate) fn has_input(&self) -> bool {
        match self {
            Transport::Tcp(tcp) => tcp.readable,
            Transport::Tls(tcp, session) => tcp.readable || session.has_input(),
            Transport::WebSocket(websocket) => websocket.has_input(),
        }
    }

    /// Returns whether a write can make progress before the next event.
    #[inline]
    pub(crate) fn is_writable(&self) -> bool {
        match self {
            Transport::Tcp(tcp) | Transport::Tls(tcp, _) => tcp.writable,
            Transport::WebSocket(websocket) => websocket.lower().is_writable(),
        }
    }

    /// Reads a bounded amount. `Ok(0)` is the end of the stream. `has_input` can be true even after
    /// `WouldBlock`.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Transport::Tcp(tcp) => tcp.read(buffer),
            Transport::Tls(tcp, session) => session.read(tcp, buffer),
            Transport::WebSocket(websocket) => websocket.read(buffer),
        }
    }

    /// Writes once and returns how many bytes were accepted, possibly none. An error is final, but
    /// what the peer sent before it can still be read.
    pub(crate) fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let result = match self {
            Transport::Tcp(tcp) => tcp.write_vectored(slices),
            Transport::Tls(tcp, session) => session.write(tcp, slices),
            Transport::WebSocket(websocket) => websocket.write(slices),
        };
        match result {
            Err(error) if is_transient(&error) => Ok(0),
            result => result,
        }
    }

    /// Returns whether accepted output has yet to reach the socket. A `write`, even of nothing,
    /// moves it on.
    #[inline]
    pub(crate) fn has_buffered_output(&self) -> bool {
        match self {
            Transport::Tcp(_) => false,
            Transport::Tls(_, session) => session.has_output(),
            Transport::WebSocket(websocket) => websocket.has_buffered_output(),
        }
    }

    pub(crate) fn descriptor(&mut self) -> Option<BorrowedFd<'_>> {
        self.socket().descriptor()
    }

    /// Ends the outgoing direction of each layer. After `WouldBlock`, call this again when the
    /// transport is writable.
    pub(crate) fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Transport::Tcp(tcp) => tcp.shutdown(),
            Transport::Tls(tcp, session) => {
                session.close();
                session.flush(tcp)?;
                tcp.shutdown()
            }
            Transport::WebSocket(websocket) => websocket.shutdown(),
        }
    }
}

/// Returns whether the operation can be repeated later.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
