//! Decompresses and decodes the body of a message.

use crate::wire::{Reader, checked_length};
use crate::{Blob, Error, List, Map, Message, MessageKind, Text};
use miniz_oxide::inflate::stream::{self, InflateState};
use miniz_oxide::inflate::{TINFLStatus, decompress_to_vec_zlib_with_limit};
use miniz_oxide::{DataFormat, MZError, MZFlush, MZStatus};
use std::fmt;

/// A decoded body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'a> {
    /// A plain message has none.
    Empty,
    /// Uninterpreted bytes.
    Bytes(&'a [u8]),
    /// Named values.
    Map(Map<'a>),
    /// A serialized Java object, unless it is null.
    Object(Option<&'a [u8]>),
    /// A series of values.
    Stream(List<'a>),
    /// A string, unless it is null.
    Text(Option<Text<'a>>),
    /// A reference to an external file.
    Blob(Blob<'a>),
}

impl<'a> Message<'a> {
    /// Decodes the body. A compressed one is inflated into `buffer`, up to `max_inflated_bytes`.
    ///
    /// # Errors
    /// Why the content is malformed or too large.
    pub fn body(
        &self,
        buffer: &'a mut Vec<u8>,
        max_inflated_bytes: usize,
    ) -> Result<Body<'a>, Error> {
        let mut content = self.content.unwrap_or_default();
        if self.compressed && !content.is_empty() {
            *buffer = inflate(self.kind, content, max_inflated_bytes)?;
            content = buffer;
        }

        Ok(match (self.kind, content) {
            (MessageKind::Plain, _) => Body::Empty,
            (MessageKind::Bytes, _) => Body::Bytes(content),
            (MessageKind::Map, _) => Body::Map(Map::decode(content)?),
            (MessageKind::Object, []) => Body::Object(None),
            (MessageKind::Object, _) => Body::Object(Some(content)),
            (MessageKind::Stream, _) => Body::Stream(List::decode(content)?),
            // A length of -1 is a null string.
            (MessageKind::Text, [] | [0xff, 0xff, 0xff, 0xff]) => Body::Text(None),
            (MessageKind::Text, _) => {
                let bytes = Reader::new(content).sized()?;
                Body::Text(Some(Text::from_bytes(bytes)?))
            }
            (MessageKind::Blob, _) => Body::Blob(self.blob),
        })
    }
}

/// Decompresses a whole body into at most `limit` bytes.
fn inflate(kind: MessageKind, content: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    // Only a bytes message states its inflated length, before the zlib stream.
    let mut reader = Reader::new(content);
    let stated_length = match kind {
        MessageKind::Bytes => Some(checked_length(reader.read()?)?),
        _ => None,
    };
    if stated_length.is_some_and(|length| length > limit) {
        return Err(Error::InflatedTooLarge(limit));
    }

    // The Java client compresses the spare capacity of a bytes message too, so the stream can
    // exceed the stated length.
    let max_bytes = stated_length.unwrap_or(limit);
    let inflated = match decompress_to_vec_zlib_with_limit(reader.rest(), max_bytes) {
        Ok(inflated) => inflated,
        Err(error) if error.status != TINFLStatus::HasMoreOutput => {
            return Err(Error::InvalidCompression);
        }
        Err(error) if stated_length.is_some() => error.output,
        Err(_) => return Err(Error::InflatedTooLarge(limit)),
    };

    if stated_length.is_some_and(|length| length != inflated.len()) {
        return Err(Error::InvalidCompression);
    }
    Ok(inflated)
}

/// Decompresses a body piece by piece. In a bytes message, the stream follows a 32-bit length.
pub struct Inflater(Box<InflateState>);

impl Inflater {
    /// Appends at most `limit` bytes to `out`, and advances `input`. Returns whether the stream has
    /// ended.
    ///
    /// # Errors
    /// [`Error::InvalidCompression`].
    pub fn inflate(
        &mut self,
        input: &mut &[u8],
        out: &mut Vec<u8>,
        limit: usize,
    ) -> Result<bool, Error> {
        let start = out.len();
        out.resize(start + limit, 0);
        let result = stream::inflate(&mut self.0, input, &mut out[start..], MZFlush::None);
        out.truncate(start + result.bytes_written);
        *input = &input[result.bytes_consumed..];

        match result.status {
            Ok(MZStatus::StreamEnd) => Ok(true),
            Ok(MZStatus::Ok) | Err(MZError::Buf) => Ok(false),
            _ => Err(Error::InvalidCompression),
        }
    }
}

impl Default for Inflater {
    fn default() -> Self {
        Inflater(InflateState::new_boxed(DataFormat::Zlib))
    }
}

impl fmt::Debug for Inflater {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inflater")
    }
}
