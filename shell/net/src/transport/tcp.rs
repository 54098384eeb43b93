//! A non-blocking socket that remembers its readiness, because events are edge-triggered.

use mio::event::Event;
use mio::net::TcpStream;
use packhorse_broker::Endpoint;
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

pub(crate) struct Tcp {
    pub(super) stream: TcpStream,
    pub(super) readable: bool,
    /// An end of stream or an error follows the unread bytes, and no further event will announce
    /// it.
    end_pending: bool,
    pub(super) writable: bool,
}

impl Tcp {
    pub(crate) fn new(stream: TcpStream) -> Tcp {
        // The socket works without these options, and a dead one fails at the first read.
        let socket = SockRef::from(&stream);
        let _ = socket.set_tcp_nodelay(true);
        let probes = TcpKeepalive::new()
            .with_time(Duration::from_secs(60))
            .with_interval(Duration::from_secs(10));
        let _ = socket.set_tcp_keepalive(&probes);

        Tcp {
            stream,
            readable: false,
            end_pending: false,
            writable: true,
        }
    }

    pub(crate) fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.peek(buffer)
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        let ended = event.is_read_closed() || event.is_error();
        self.end_pending |= ended;
        self.readable |= ended || event.is_readable();
        self.writable |= event.is_writable();
    }
}

impl Read for Tcp {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.stream.read(buffer);
        self.readable = match &result {
            Ok(0) => false,
            // A short read has drained the socket, unless the end of the stream is still to be
            // read.
            Ok(bytes) => *bytes == buffer.len() || self.end_pending,
            Err(error) => error.kind() == ErrorKind::Interrupted,
        };
        result
    }
}

impl Write for Tcp {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        // Unlike `writev`, the socket calls bypass the kernel's file layer.
        let socket = SockRef::from(&self.stream);
        let result = match slices {
            [bytes] => socket.send(bytes),
            _ => socket.send_vectored(slices),
        };

        match result.as_ref().map_err(io::Error::kind) {
            // A short write means that the socket's buffer is full.
            Ok(&bytes) => {
                self.writable = bytes == slices.iter().map(|slice| slice.len()).sum::<usize>()
            }
            Err(ErrorKind::WouldBlock) => self.writable = false,
            Err(ErrorKind::Interrupted) => {}
            Err(_) => {
                // Make the reactor read the remaining input, up to the error.
                self.readable = true;
                self.end_pending = true;
            }
        }
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Describes the ends of a connection for its shard.
pub(crate) fn endpoint(peer: SocketAddr, local: SocketAddr) -> Endpoint {
    let loopback =
        peer.ip().to_canonical().is_loopback() && local.ip().to_canonical().is_loopback();
    Endpoint {
        peer: peer.to_string(),
        local: local.to_string(),
        loopback,
    }
}
