//! Messages on a connection: each is its length, and then its encoding.

use super::Stream;
use bytes::{Buf, BytesMut};
use packhorse_consensus::codec::Codec;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

/// The largest messages hold a manifest or the users.
const MAX_MESSAGE_BYTES: usize = 512 << 20;
const READ_BYTES: usize = 64 << 10;
const LENGTH_BYTES: usize = 4;

pub(crate) struct Reader {
    stream: ReadHalf<Box<dyn Stream>>,
    buffer: BytesMut,
}

pub(crate) struct Writer {
    stream: WriteHalf<Box<dyn Stream>>,
    buffer: Vec<u8>,
}

pub(crate) fn split(stream: Box<dyn Stream>) -> (Reader, Writer) {
    let (read, write) = tokio::io::split(stream);
    let reader = Reader {
        stream: read,
        buffer: BytesMut::new(),
    };
    let writer = Writer {
        stream: write,
        buffer: Vec::new(),
    };
    (reader, writer)
}

pub(crate) fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it has sent an unknown message")
}

impl Reader {
    /// Returns the next message. Dropping the future loses nothing.
    pub(crate) async fn receive<T: Codec>(&mut self) -> io::Result<T> {
        loop {
            let mut missing = READ_BYTES;
            if let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() {
                let length = u32::from_le_bytes(*length) as usize;
                if length > MAX_MESSAGE_BYTES {
                    return Err(unexpected());
                }

                missing = (LENGTH_BYTES + length).saturating_sub(self.buffer.len());
                if missing == 0 {
                    self.buffer.advance(LENGTH_BYTES);
                    let message = self.buffer.split_to(length).freeze();
                    return T::from_bytes(message).ok_or_else(unexpected);
                }
            }

            self.buffer.reserve(missing);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                let text = "it has closed the connection";
                return Err(io::Error::new(ErrorKind::UnexpectedEof, text));
            }
        }
    }
}

impl Writer {
    /// Returns the size of the message. If the future is dropped, the connection must be too.
    pub(crate) async fn send(&mut self, message: &impl Codec) -> io::Result<usize> {
        self.buffer.clear();
        self.buffer.extend_from_slice(&[0; LENGTH_BYTES]);
        message.encode(&mut self.buffer);
        let length = self.buffer.len() - LENGTH_BYTES;
        self.buffer[..LENGTH_BYTES].copy_from_slice(&(length as u32).to_le_bytes());

        self.stream.write_all(&self.buffer).await?;
        self.stream.flush().await?;
        Ok(length)
    }
}
