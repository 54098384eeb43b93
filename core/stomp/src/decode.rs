//! Turns a byte stream into frames, wherever it is cut.

use crate::frame::HeaderSpan;
use crate::{Command, Frame, Version};
use std::ffi::CStr;
use std::ops::Range;

/// Headers whose text must match that of other clients, such as the name of a destination.
///
/// Version 1.0 has no escapes, but some clients escape a colon anyway. It is decoded only in these
/// headers.
const REFERENCE_HEADERS: [&str; 4] = ["destination", "reply-to", "correlation-id", "selector"];

/// Limits on one frame.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Size of the command and all headers.
    pub head_bytes: usize,
    /// Number of headers, including repeated ones.
    pub headers: usize,
    /// Size of the body.
    pub body_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            head_bytes: 128 << 10,
            headers: 1000,
            body_bytes: 1 << 30,
        }
    }
}

/// A violation of the protocol or of a limit. It never quotes a header that could be a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum Error {
    #[error("{0:?} is not a STOMP command")]
    UnknownCommand(String),
    #[error(
        "the input is not a STOMP frame: the command and headers must be UTF-8 text that ends with an empty line"
    )]
    NotText,
    #[error("header {0} must have the form name:value")]
    MalformedHeader(usize),
    #[error(r"header {0} has an undefined escape sequence; write a backslash as \\")]
    UndefinedEscape(usize),
    #[error("the command and headers of a frame must be at most {0} bytes")]
    HeadTooLarge(usize),
    #[error("a frame must have at most {0} headers")]
    TooManyHeaders(usize),
    #[error("content-length must be a number of bytes, got {0:?}")]
    InvalidLength(String),
    #[error("a body must be at most {limit} bytes, got {length}")]
    BodyTooLarge { limit: u64, length: u64 },
    #[error(
        "NUL must follow the {0} bytes that content-length states; it counts bytes, not characters"
    )]
    Unterminated(u64),
}

/// A step in decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// The [`Frame`] is complete, and stays unchanged up to [`Event::End`].
    Head,
    /// The next piece of the body.
    Body(&'a [u8]),
    /// The frame has ended.
    End,
}

/// The part of a frame that the decoder expects next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Command,
    Headers,
    Body {
        received: u64,
    },
}

/// Decodes one direction of a connection. It cannot continue after an error.
#[derive(Default)]
pub struct Decoder {
    /// The negotiated version. It may change between frames.
    pub version: Version,
    /// The limits on one frame. They may change between frames.
    pub limits: Limits,
    state: State,
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
    /// The bytes of this frame's command and headers so far.
    head_bytes: usize,
}

impl Decoder {
    /// Consumes `input` up to the next event, or all of it. Pass the same `frame` each time.
    ///
    /// # Errors
    /// The input is malformed or exceeds a limit. `frame` then has the headers that were read so
    /// far.
    pub fn next<'a>(
        &mut self,
        input: &mut &'a [u8],
        frame: &mut Frame,
    ) -> Result<Option<Event<'a>>, Error> {
        while !input.is_empty() {
            match self.state {
                State::Body { received } => {
                    return self
                        .read_body(input, frame.content_length, received)
                        .map(Some);
                }
                State::Command => frame.clear(),
                State::Headers => {}
            }

            if self.read_line(input)? {
                self.parse_line(frame)?;
                self.line.clear();
            }
            if let State::Body { .. } = self.state {
                return Ok(Some(Event::Head));
            }
        }

        Ok(None)
    }

    /// Moves input into `self.line`, up to and without the line feed. Returns whether the line is
    /// complete.
    fn read_line(&mut self, input: &mut &[u8]) -> Result<bool, Error> {
        let end = input.iter().position(|byte| matches!(byte, b'\n' | 0));
        let (piece, rest) = input.split_at(end.map_or(input.len(), |at| at + 1));

        self.head_bytes += piece.len();
        if self.head_bytes > self.limits.head_bytes {
            return Err(Error::HeadTooLarge(self.limits.head_bytes));
        }
        // Stopping at NUL also refuses a client of a binary protocol at once, although it may never
        // send a line feed.
        if piece.ends_with(&[0]) {
            return Err(Error::NotText);
        }

        let text_bytes = end.unwrap_or(piece.len());
        self.line.extend_from_slice(&piece[..text_bytes]);
        *input = rest;
        Ok(end.is_some())
    }

    fn parse_line(&mut self, frame: &mut Frame) -> Result<(), Error> {
        let line = self.line.strip_suffix(b"\r").unwrap_or(&self.line);
        let line = str::from_utf8(line).map_err(|_| Error::NotText)?;

        match (self.state, line) {
            // An empty line between frames is a heart-beat.
            (State::Command, "") => self.head_bytes = 0,
            (State::Command, _) => {
                frame.command = Command::parse(line).ok_or_else(|| unknown_command(line))?;
                self.state = State::Headers;
            }
            (_, "") => self.finish_head(frame)?,
            _ => self.parse_header(line, frame)?,
        }
        Ok(())
    }

    /// Handles the empty line that ends the headers.
    fn finish_head(&mut self, frame: &mut Frame) -> Result<(), Error> {
        frame.drop_repeated_headers();
        frame.content_length = frame
            .get("content-length")
            .map(parse_content_length)
            .transpose()?;
        self.check_length(frame.content_length.unwrap_or(0))?;

        self.state = State::Body { received: 0 };
        self.head_bytes = 0;
        Ok(())
    }

    fn parse_header(&self, line: &str, frame: &mut Frame) -> Result<(), Error> {
        // Errors name a header by its number, because its text could be a password.
        let number = frame.headers.len() + 1;
        if number > self.limits.headers {
            return Err(Error::TooManyHeaders(self.limits.headers));
        }

        let (name, value) = line.split_once(':').ok_or(Error::MalformedHeader(number))?;
        if name.trim().is_empty() {
            return Err(Error::MalformedHeader(number));
        }

        let is_v1_0_reference = self.version == Version::V1_0
            && REFERENCE_HEADERS.contains(&name)
            && value.contains(r"\c");
        let unescaped = if is_v1_0_reference {
            guess_unescaped(value)
        } else {
            None
        };
        let value = unescaped.as_deref().unwrap_or(value);

        let name = self
            .append_text(name, frame)
            .ok_or(Error::UndefinedEscape(number))?;
        let value = self
            .append_text(value, frame)
            .ok_or(Error::UndefinedEscape(number))?;
        frame.headers.push(HeaderSpan { name, value });
        Ok(())
    }

    /// Decodes a header's name or value into `frame.text` and returns its place there, or `None`
    /// for an undefined escape.
    fn append_text(&self, text: &str, frame: &mut Frame) -> Option<Range<usize>> {
        let start = frame.text.len();
        match frame.command.syntax(self.version) {
            // Clients of version 1.0 pad their values, but the version of a `CONNECT` is not known
            // yet.
            Version::V1_0 if frame.command == Command::Connect => frame.text.push_str(text),
            Version::V1_0 => frame.text.push_str(text.trim()),
            version => unescape(text, version, &mut frame.text)?,
        }
        Some(start..frame.text.len())
    }

    fn check_length(&self, length: u64) -> Result<(), Error> {
        let limit = self.limits.body_bytes;
        if length > limit {
            Err(Error::BodyTooLarge { limit, length })
        } else {
            Ok(())
        }
    }

    /// Returns the next piece of the body, or consumes the NUL that ends the frame. `input` must
    /// not be empty.
    fn read_body<'a>(
        &mut self,
        input: &mut &'a [u8],
        length: Option<u64>,
        received: u64,
    ) -> Result<Event<'a>, Error> {
        // Without `content-length`, the body ends at the first NUL.
        let piece_bytes = match length {
            Some(length) => (length - received).min(input.len() as u64) as usize,
            None => CStr::from_bytes_until_nul(input).map_or(input.len(), CStr::count_bytes),
        };
        if piece_bytes == 0 {
            *input = input
                .strip_prefix(&[0])
                .ok_or(Error::Unterminated(received))?;
            self.state = State::Command;
            return Ok(Event::End);
        }

        let received = received + piece_bytes as u64;
        let (piece, rest) = input.split_at(piece_bytes);
        self.check_length(received)?;

        self.state = State::Body { received };
        *input = rest;
        Ok(Event::Body(piece))
    }
}

/// Quotes the line only up to a colon, because it could be a header with a password.
fn unknown_command(line: &str) -> Error {
    Error::UnknownCommand(line.chars().take_while(|c| *c != ':').take(20).collect())
}

fn parse_content_length(text: &str) -> Result<u64, Error> {
    text.trim()
        .parse()
        .map_err(|_| Error::InvalidLength(format!("{text:.30}")))
}

/// Decodes a value that looks escaped although it should not be: go-stomp also escapes `CONNECT`
/// and version 1.0.
///
/// Returns `None` if the value has no escapes, cannot be the result of escaping, or would contain a
/// line break.
pub fn guess_unescaped(text: &str) -> Option<String> {
    if !text.contains('\\') || text.contains(':') {
        return None;
    }

    let mut plain = String::new();
    unescape(text, Version::V1_1, &mut plain)?;
    if plain.contains('\n') {
        return None;
    }
    Some(plain)
}

/// Appends `text` with its escape sequences decoded. Returns `None` at a sequence that `version`
/// does not define.
fn unescape(mut text: &str, version: Version, out: &mut String) -> Option<()> {
    while let Some((plain, rest)) = text.split_once('\\') {
        out.push_str(plain);
        out.push(match rest.bytes().next()? {
            b'n' => '\n',
            b'r' if version >= Version::V1_2 => '\r',
            b'c' => ':',
            b'\\' => '\\',
            _ => return None,
        });
        text = &rest[1..];
    }
    out.push_str(text);
    Some(())
}
