//! The byte stream of a connection: reads, writes, shutdown and readiness.
//!
//! Only the transport knows what a short read or write means. For TCP the socket is drained or
//! full; a layered transport such as TLS may hold more bytes in its own buffers. The reactor
//! therefore asks and never infers.

mod tcp;
mod websocket;

use mio::event::Event;
use mio::{Interest, Registry, Token};
use packhorse_tls::Session;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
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

    pub(crate) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(
            &mut self.socket().stream,
            token,
            Interest::READABLE | Interest::WRITABLE,
        )
    }

    pub(crate) fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        registry.deregister(&mut self.socket().stream)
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

    pub(crate) fn descriptor(&mut self) -> BorrowedFd<'_> {
        self.socket().stream.as_fd()
    }

    /// Ends the outgoing direction of each layer. After `WouldBlock`, call this again when the
    /// transport is writable.
    pub(crate) fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Transport::Tcp(tcp) => tcp.stream.shutdown(Shutdown::Write),
            Transport::Tls(tcp, session) => {
                session.close();
                session.flush(tcp)?;
                tcp.stream.shutdown(Shutdown::Write)
            }
            Transport::WebSocket(websocket) => websocket.shutdown(),
        }
    }
}

/// Returns whether the operation can be repeated later.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
