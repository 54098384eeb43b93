//! A non-blocking socket that remembers its readiness, because events are edge-triggered.

use super::pipe::{Pipe, Piped};
use crate::Mailbox;
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use packhorse_broker::{Endpoint, Lost};
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

enum Stream {
    Socket(TcpStream),
    /// The socket is at another member of a replica set.
    Pipe(Box<Piped>),
}

pub(crate) struct Tcp {
    stream: Stream,
    pub(super) readable: bool,
    /// An end of stream or an error follows the unread bytes, and no further event will announce
    /// it.
    end_pending: bool,
    pub(super) writable: bool,
}

/// Sets the options of a client's socket.
pub fn tune_socket(socket: BorrowedFd<'_>) {
    // The socket works without these options, and a dead one fails at the first read.
    let socket = SockRef::from(&socket);
    let _ = socket.set_tcp_nodelay(true);
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10));
    let _ = socket.set_tcp_keepalive(&probes);
}

impl Tcp {
    pub(crate) fn new(stream: TcpStream) -> Tcp {
        tune_socket(stream.as_fd());
        Tcp::over(Stream::Socket(stream))
    }

    pub(crate) fn relayed(pipe: Box<dyn Pipe>) -> Tcp {
        Tcp::over(Stream::Pipe(Box::new(Piped::new(pipe))))
    }

    fn over(stream: Stream) -> Tcp {
        Tcp {
            stream,
            readable: false,
            end_pending: false,
            writable: true,
        }
    }

    pub(super) fn register(
        &mut self,
        registry: &Registry,
        mailbox: &Arc<Mailbox>,
        token: Token,
    ) -> io::Result<()> {
        match &mut self.stream {
            Stream::Socket(socket) => {
                registry.register(socket, token, Interest::READABLE | Interest::WRITABLE)
            }
            Stream::Pipe(pipe) => {
                pipe.register(mailbox, token.0 as u64);
                Ok(())
            }
        }
    }

    pub(super) fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match &mut self.stream {
            Stream::Socket(socket) => registry.deregister(socket),
            Stream::Pipe(_) => Ok(()),
        }
    }

    pub(super) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        match &self.stream {
            Stream::Socket(socket) => Some(socket.as_fd()),
            Stream::Pipe(_) => None,
        }
    }

    pub(super) fn shutdown(&mut self) -> io::Result<()> {
        match &mut self.stream {
            Stream::Socket(socket) => socket.shutdown(Shutdown::Write),
            Stream::Pipe(pipe) => {
                pipe.shutdown();
                Ok(())
            }
        }
    }

    pub(crate) fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.stream {
            Stream::Socket(socket) => socket.peek(buffer),
            Stream::Pipe(pipe) => pipe.peek(buffer),
        }
    }

    pub(super) fn relay_loss(&mut self) -> Option<Lost> {
        match &mut self.stream {
            Stream::Socket(_) => None,
            Stream::Pipe(pipe) => pipe.loss(),
        }
    }

    pub(super) fn on_pipe_ready(&mut self) {
        self.readable = true;
        self.writable = true;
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
        let result = match &mut self.stream {
            Stream::Socket(socket) => socket.read(buffer),
            Stream::Pipe(pipe) => {
                // Only a read that would block asks for the next notice.
                let result = pipe.read(buffer);
                self.readable = matches!(result, Ok(1..));
                return result;
            }
        };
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
        let socket = match &mut self.stream {
            Stream::Socket(socket) => SockRef::from(&*socket),
            Stream::Pipe(pipe) => {
                let result = pipe.write(slices);
                self.writable = !result.as_ref().is_err_and(super::is_transient);
                self.readable |= result.is_err();
                return result;
            }
        };

        // Unlike `writev`, the socket calls bypass the kernel's file layer.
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
        binding: None,
    }
}
