//! Encrypts and decrypts for a socket that the caller owns and polls.

use std::cell::RefCell;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};

/// Maximum size of one socket read.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// By itself rustls reads 4 KiB per system call. A buffer per thread avoids that and costs a
    /// connection nothing.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// One side of a TLS connection. It buffers at most one record of input and 64 KiB of output.
pub struct Session {
    connection: rustls::Connection,
    has_input: bool,
}

impl Session {
    /// Wraps a connection at any stage of its handshake.
    pub fn new(connection: impl Into<rustls::Connection>) -> Session {
        Session {
            connection: connection.into(),
            has_input: true,
        }
    }

    /// Returns the state of the connection.
    pub fn state(&self) -> &rustls::CommonState {
        &self.connection
    }

    /// Returns the [`binding`](crate::peers::binding) of a session whose handshake is complete.
    pub fn binding(&self) -> io::Result<[u8; 32]> {
        let binding = match &self.connection {
            rustls::Connection::Client(client) => crate::peers::binding(client),
            rustls::Connection::Server(server) => crate::peers::binding(server),
        };
        binding.map_err(io::Error::other)
    }

    /// Runs the handshake to its end. After `WouldBlock`, call this again when the socket is ready.
    pub fn handshake(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        self.flush(socket)?;
        while self.connection.is_handshaking() {
            if self.connection.read_tls(socket)? == 0 {
                return Err(io::Error::new(
                    ErrorKind::UnexpectedEof,
                    "the peer closed the connection",
                ));
            }

            // Flush even after a failure, because the output is then the alert that tells the peer
            // why.
            let processed = self.process();
            let flushed = self.flush(socket);
            processed?;
            flushed?;
        }
        Ok(())
    }

    /// Returns whether `read` may have a result even if the socket is not readable.
    pub fn has_input(&self) -> bool {
        self.has_input
    }

    /// Returns whether encrypted output waits for `flush`.
    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Reads the socket at most once, and fails with `WouldBlock` if that completes no record.
    ///
    /// `Ok(0)` is the end of the stream, with or without `close_notify`: the protocol above must
    /// detect truncation.
    pub fn read(&mut self, socket: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.take_plaintext(buffer);
        if filled == 0 && self.connection.wants_read() {
            self.has_input = false;
            filled = CIPHERTEXT.with_borrow_mut(|ciphertext| {
                let max_bytes = buffer.len().min(READ_BYTES);
                let length = socket.read(&mut ciphertext[..max_bytes])?;
                self.decrypt(&ciphertext[..length], buffer)
            })?;
        }

        // rustls wants no input while it holds plaintext, and after `close_notify`.
        self.has_input = filled > 0 && !self.connection.wants_read();
        Ok(filled)
    }

    /// Copies the next bytes of input without consuming them. Returns their number, which is 0 at
    /// the end of the stream.
    pub fn peek(&mut self, socket: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        while self.connection.wants_read() && self.connection.read_tls(socket)? > 0 {
            self.process()?;
        }
        self.has_input = true;

        let mut reader = self.connection.reader();
        let mut plaintext = reader.fill_buf().unwrap_or_default();
        plaintext.read(buffer)
    }

    /// Decrypts into `buffer`, and returns the number of bytes there. Empty `ciphertext` is the end
    /// of the stream.
    ///
    /// `ciphertext` must be no longer than `buffer`, so that the excess is at most the one record
    /// that rustls can hold.
    fn decrypt(&mut self, mut ciphertext: &[u8], buffer: &mut [u8]) -> io::Result<usize> {
        if ciphertext.is_empty() {
            return Ok(0);
        }

        let mut filled = 0;
        while !ciphertext.is_empty() && self.connection.read_tls(&mut ciphertext)? > 0 {
            self.process()?;
            filled += self.take_plaintext(&mut buffer[filled..]);
        }

        if filled == 0 && self.connection.wants_read() {
            Err(ErrorKind::WouldBlock.into())
        } else {
            Ok(filled)
        }
    }

    /// Moves what rustls has decrypted into `buffer`, and returns the number of bytes.
    fn take_plaintext(&mut self, buffer: &mut [u8]) -> usize {
        self.connection.reader().read(buffer).unwrap_or(0)
    }

    /// Has rustls handle the records that it has read.
    fn process(&mut self) -> io::Result<()> {
        self.connection
            .process_new_packets()
            .map(drop)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }

    /// Encrypts as much as the output buffer takes, possibly nothing, and writes as much as the
    /// socket takes.
    pub fn write(&mut self, socket: &mut impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let accepted = self.connection.writer().write_vectored(slices)?;
        match self.flush(socket) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(accepted),
        }
    }

    /// Writes all buffered output.
    pub fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Buffers `close_notify`, unless that was done before.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }
}
