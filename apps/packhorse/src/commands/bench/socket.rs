//! The load generator's socket, plain or TLS. Each read and write says whether it may block.

use crate::client::amqp::DIAL_TIMEOUT;
use crate::client::endpoint::Endpoint;
use crate::client::tls::Tls;
use packhorse_tls::Session;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

pub(super) struct Socket {
    /// For polling and timeouts only.
    pub(super) tcp: TcpStream,
    tls: Option<Session>,
}

impl Socket {
    pub(super) fn connect(endpoint: &Endpoint, tls: Option<Tls>) -> io::Result<Socket> {
        let mut connected = Err(io::Error::new(
            ErrorKind::InvalidInput,
            "the host has no address",
        ));
        for address in (endpoint.host.as_str(), endpoint.port).to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&address, DIAL_TIMEOUT));
        }
        let mut tcp = connected?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(DIAL_TIMEOUT))?;

        let Some(tls) = tls else {
            return Ok(Socket { tcp, tls: None });
        };

        let mut session = Session::new(tls.connection()?);
        match session.handshake(&mut tcp) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(io::Error::other("the TLS handshake timed out"))
            }
            result => result.map(|()| Socket {
                tcp,
                tls: Some(session),
            }),
        }
    }

    /// Reads once. Even with `wait`, an incomplete TLS record gives `WouldBlock`.
    ///
    /// With a buffer of at least 128 KiB, no decrypted input stays behind, so polling `tcp` is
    /// reliable.
    pub(super) fn read(&mut self, buffer: &mut [u8], wait: bool) -> io::Result<usize> {
        let mut raw = Raw {
            tcp: &self.tcp,
            wait,
        };
        match &mut self.tls {
            Some(session) => session.read(&mut raw, buffer),
            None => raw.read(buffer),
        }
    }

    /// Writes once. Without `wait`, accepted bytes may stay buffered until the next write, which
    /// may be empty.
    pub(super) fn write(&mut self, slices: &[IoSlice<'_>], wait: bool) -> io::Result<usize> {
        let mut raw = Raw {
            tcp: &self.tcp,
            wait,
        };
        match &mut self.tls {
            Some(session) => session
                .flush(&mut raw)
                .and_then(|()| session.write(&mut raw, slices)),
            None => raw.write_vectored(slices),
        }
    }

    pub(super) fn has_buffered_output(&self) -> bool {
        self.tls.as_ref().is_some_and(Session::has_output)
    }
}

struct Raw<'a> {
    tcp: &'a TcpStream,
    wait: bool,
}

impl Read for Raw<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let flags = if self.wait {
            RecvFlags::empty()
        } else {
            RecvFlags::DONTWAIT
        };
        let (_, length) = recv(self.tcp, buffer, flags)?;
        Ok(length)
    }
}

impl Write for Raw<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = if self.wait {
            SendFlags::empty()
        } else {
            SendFlags::DONTWAIT
        };
        Ok(sendmsg(
            self.tcp,
            slices,
            &mut SendAncillaryBuffer::default(),
            flags,
        )?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
