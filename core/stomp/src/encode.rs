//! Writes frames. Headers are escaped so that no text in them can end a line or a frame early.

use crate::{Command, HeartBeat, Version};
use std::fmt::{self, Display, Write};

/// What follows the body of a frame.
pub const FRAME_END: &[u8] = b"\0";
/// [`FRAME_END`] with the optional line feed, which the client of ActiveMQ Classic waits for.
pub const FRAME_END_LINE: &[u8] = b"\0\n";
/// A heart-beat, which may be sent between frames.
pub const HEART_BEAT: &[u8] = b"\n";

/// Appends one frame to a buffer.
pub struct FrameWriter<'a> {
    out: &'a mut Vec<u8>,
    version: Version,
    end: &'static [u8],
}

impl<'a> FrameWriter<'a> {
    /// Writes the command.
    pub fn new(out: &'a mut Vec<u8>, version: Version, command: Command) -> FrameWriter<'a> {
        out.extend_from_slice(command.name().as_bytes());
        out.push(b'\n');
        FrameWriter {
            out,
            version: command.syntax(version),
            end: FRAME_END,
        }
    }

    /// Chooses what [`FrameWriter::finish`] writes after the body.
    #[must_use]
    pub fn ending_with(self, end: &'static [u8]) -> FrameWriter<'a> {
        FrameWriter { end, ..self }
    }

    /// Writes a header. NUL becomes U+FFFD, and in version 1.0 a line break stays visible as its
    /// escape sequence.
    pub fn header(&mut self, name: &str, value: impl Display) -> &mut Self {
        // Writing to memory cannot fail.
        let mut name_writer = EscapingWriter {
            out: self.out,
            version: self.version,
            is_name: true,
        };
        let _ = name_writer.write_str(name);
        self.out.push(b':');

        let mut value_writer = EscapingWriter {
            out: self.out,
            version: self.version,
            is_name: false,
        };
        let _ = write!(value_writer, "{value}");
        self.out.push(b'\n');
        self
    }

    /// Writes a header if it has a value.
    pub fn optional(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    /// Ends the headers and writes the start of the body. The caller must append the rest and
    /// [`FRAME_END`].
    pub fn begin_body(&mut self, start: &[u8]) {
        // Also make room for the empty line and the end of the frame.
        self.out.reserve(start.len() + 3);
        self.out.push(b'\n');
        self.out.extend_from_slice(start);
    }

    /// Completes the frame. A body that contains NUL needs a `content-length` header.
    pub fn finish(&mut self, body: &[u8]) {
        self.begin_body(body);
        self.out.extend_from_slice(self.end);
    }
}

/// Writes the frames of a server on one connection.
#[derive(Clone, Copy, Debug)]
pub struct ServerEncoder {
    /// The negotiated version.
    pub version: Version,
    end: &'static [u8],
}

impl ServerEncoder {
    /// As in ActiveMQ Classic, a line feed follows each frame except over WebSocket.
    pub fn new(is_websocket: bool) -> ServerEncoder {
        ServerEncoder {
            version: Version::default(),
            end: if is_websocket {
                FRAME_END
            } else {
                FRAME_END_LINE
            },
        }
    }

    /// Returns what follows the body of a frame.
    pub fn frame_end(&self) -> &'static [u8] {
        self.end
    }

    /// Begins a frame.
    #[inline]
    pub fn frame<'a>(&self, out: &'a mut Vec<u8>, command: Command) -> FrameWriter<'a> {
        FrameWriter::new(out, self.version, command).ending_with(self.end)
    }

    /// Writes a `CONNECTED`.
    pub fn connected(&self, out: &mut Vec<u8>, server: &str, session: &str, heart_beat: HeartBeat) {
        let has_heart_beats = self.version > Version::V1_0;
        self.frame(out, Command::Connected)
            .header("version", self.version.name())
            .header("server", server)
            .header("session", session)
            .optional("heart-beat", has_heart_beats.then_some(heart_beat))
            .finish(&[]);
    }

    /// Writes an `ERROR`. Before the login, set `lists_versions` to tell the client which versions
    /// are supported.
    pub fn error(
        &self,
        out: &mut Vec<u8>,
        text: &str,
        receipt: Option<&str>,
        lists_versions: bool,
    ) {
        self.frame(out, Command::Error)
            .header("message", text)
            .optional("receipt-id", receipt)
            .optional("version", lists_versions.then_some("1.0,1.1,1.2"))
            // Without the charset, stompit 1.0 throws an exception that the application cannot
            // catch.
            .header("content-type", "text/plain;charset=utf-8")
            .header("content-length", text.len())
            .finish(text.as_bytes());
    }
}

/// Appends a header's name or value with the escape sequences of `version`.
struct EscapingWriter<'a> {
    out: &'a mut Vec<u8>,
    version: Version,
    is_name: bool,
}

impl Write for EscapingWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let has_escapes = self.version > Version::V1_0;
        for byte in text.bytes() {
            match byte {
                0 => self.out.extend_from_slice("\u{fffd}".as_bytes()),
                b'\n' => self.out.extend_from_slice(br"\n"),
                b'\r' if self.version != Version::V1_1 => self.out.extend_from_slice(br"\r"),
                b':' if has_escapes || self.is_name => self.out.extend_from_slice(br"\c"),
                b'\\' if has_escapes => self.out.extend_from_slice(br"\\"),
                _ => self.out.push(byte),
            }
        }
        Ok(())
    }
}
