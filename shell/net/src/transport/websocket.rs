//! A byte stream carried in WebSocket messages. The boundaries of incoming messages have no
//! meaning.

use super::Transport;
use crate::WebSocketOptions;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use tungstenite::error::{CapacityError, ProtocolError};
use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tungstenite::{Bytes, Error, Message};

/// Size of one read from the lower transport, and of an idle connection's buffer.
const READ_BYTES: usize = 8 << 10;
/// Reads from the lower transport per call. Without a limit, endless empty fragments would occupy
/// the shard.
const READS_PER_CALL: u8 = 8;
/// Maximum size of an outgoing message. Common clients refuse larger ones by default.
const WRITE_BYTES: usize = 32 << 10;
/// Maximum size of an outgoing message with [`WebSocketOptions::text_frames`]. It is large because
/// some STOMP clients cannot join a frame from several messages.
const WRITE_FRAME_BYTES: usize = 2 << 20;

/// The server's side of an upgraded connection.
pub(crate) struct WebSocket {
    socket: tungstenite::WebSocket<Lower>,
    /// The rest of the last message.
    unread: Bytes,
    /// More messages may be buffered.
    has_input: bool,
    /// The message size limit that takes effect once the peer has logged in.
    limit_after_login: Option<usize>,
    text_frames: bool,
}

impl WebSocket {
    /// `received` is what followed the upgrade request.
    pub(crate) fn new(
        transport: Transport,
        received: Vec<u8>,
        options: &WebSocketOptions,
    ) -> WebSocket {
        let max_write_bytes = if options.text_frames {
            WRITE_FRAME_BYTES
        } else {
            WRITE_BYTES
        };
        let limit = Some(options.max_message_before_login_bytes);
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(WRITE_BYTES + max_write_bytes)
            .max_frame_size(limit)
            .max_message_size(limit);

        let lower = Lower {
            transport,
            reads_left: 0,
            blocked: false,
        };
        let socket = tungstenite::WebSocket::from_partially_read(
            lower,
            received,
            Role::Server,
            Some(config),
        );

        WebSocket {
            socket,
            unread: Bytes::new(),
            has_input: true,
            limit_after_login: Some(options.max_message_bytes),
            text_frames: options.text_frames,
        }
    }

    pub(super) fn lower(&self) -> &Transport {
        &self.socket.get_ref().transport
    }

    pub(super) fn lower_mut(&mut self) -> &mut Transport {
        &mut self.socket.get_mut().transport
    }

    pub(super) fn update_limits(&mut self, is_authenticated: impl FnOnce() -> bool) {
        if self.limit_after_login.is_some() && is_authenticated() {
            let limit = self.limit_after_login.take();
            self.socket.set_config(|config| {
                config.max_frame_size = limit;
                config.max_message_size = limit;
            });
        }
    }

    pub(super) fn has_input(&self) -> bool {
        self.has_input || self.lower().has_input()
    }

    pub(super) fn has_buffered_output(&self) -> bool {
        self.socket.get_ref().blocked || self.lower().has_buffered_output()
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            let Some(message) = self.next_message()? else {
                return Ok(0);
            };
            self.unread = message;
        }

        let bytes = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    /// Returns a message that is not empty, or `None` at the end of the stream.
    fn next_message(&mut self) -> io::Result<Option<Bytes>> {
        self.socket.get_mut().reads_left = READS_PER_CALL;
        let message = self.socket.read();
        self.has_input = message.is_ok();

        let (code, reason) = match message {
            Ok(Message::Binary(bytes)) if !bytes.is_empty() => return Ok(Some(bytes)),
            Ok(Message::Text(text)) if self.text_frames && !text.is_empty() => {
                return Ok(Some(text.into()));
            }
            Ok(Message::Close(_))
            | Err(Error::ConnectionClosed | Error::AlreadyClosed)
            | Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)) => return Ok(None),
            Ok(Message::Text(_)) if !self.text_frames => (
                CloseCode::Unsupported,
                "WebSocket messages must be binary, got text".into(),
            ),
            // A ping, a pong or an empty message has no bytes for the stream.
            Ok(_) => return Err(ErrorKind::WouldBlock.into()),
            Err(Error::Io(error)) => return Err(error),
            Err(Error::Capacity(CapacityError::MessageTooLong { size, max_size })) => {
                let rule = match self.limit_after_login {
                    Some(_) => "before the login",
                    None => "(websocket.max_message_bytes)",
                };
                (
                    CloseCode::Size,
                    format!(
                        "a WebSocket message must be at most {max_size} bytes {rule}, got {size}"
                    ),
                )
            }
            Err(error) => (CloseCode::Protocol, error.to_string()),
        };

        // The connection ends whether or not the peer can be told why.
        let _ = self.close(code, &reason);
        Err(io::Error::new(ErrorKind::InvalidData, reason))
    }

    /// Sends the start of `slices` as one message, and returns the bytes taken. With text frames, a
    /// message never spans two slices.
    pub(super) fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.has_buffered_output() {
            sent(self.socket.flush())?;
            self.socket.get_mut().flush()?;
        }

        let mut lengths = slices.iter().map(|slice| slice.len());
        let length = if self.text_frames {
            lengths
                .find(|length| *length > 0)
                .unwrap_or(0)
                .min(WRITE_FRAME_BYTES)
        } else {
            lengths.sum::<usize>().min(WRITE_BYTES)
        };

        // No data may follow the peer's close frame, so it is dropped.
        if length == 0 || !self.socket.can_write() {
            return Ok(length);
        }

        let mut message = Vec::with_capacity(length);
        for slice in slices {
            message.extend_from_slice(&slice[..slice.len().min(length - message.len())]);
        }
        let message = if self.text_frames {
            String::from_utf8(message)
                .map_or_else(|error| Message::binary(error.into_bytes()), Message::text)
        } else {
            Message::binary(message)
        };

        match sent(self.socket.write(message)) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(length),
        }
    }

    pub(super) fn shutdown(&mut self) -> io::Result<()> {
        self.close(CloseCode::Normal, "")?;
        self.lower_mut().shutdown()
    }

    fn close(&mut self, code: CloseCode, reason: &str) -> io::Result<()> {
        const MAX_REASON_BYTES: usize = 123;
        let reason = reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].into();
        sent(self.socket.close(Some(CloseFrame { code, reason })))
    }
}

/// Converts the result of a write. After `WouldBlock`, tungstenite has buffered the message.
fn sent(result: tungstenite::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) | Err(Error::ConnectionClosed) => Ok(()),
        Err(Error::Io(error)) => Err(error),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// The lower transport, as the stream that tungstenite expects.
struct Lower {
    transport: Transport,
    reads_left: u8,
    /// The last write left output in tungstenite's buffer.
    blocked: bool,
}

impl Read for Lower {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.reads_left == 0 || !self.transport.has_input() {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.reads_left -= 1;
        self.transport.read(buffer)
    }
}

impl Write for Lower {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut accepted = 0;
        while accepted == 0 && self.transport.is_writable() {
            accepted = self.transport.write(&[IoSlice::new(bytes)])?;
        }
        self.blocked = accepted < bytes.len();
        if accepted == 0 {
            Err(ErrorKind::WouldBlock.into())
        } else {
            Ok(accepted)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.transport.has_buffered_output() {
            self.transport.write(&[])?;
        }
        Ok(())
    }
}
