//! The framing of methods, content and heartbeats.

use crate::field::Field;
use crate::{Error, Method, Properties};

/// A client's first bytes.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// The lowest limit on frames that peers can agree on.
pub const MIN_FRAME_BYTES: usize = 4096;
/// The bytes of a frame beside its payload: the type (1), the channel (2), the payload's length (4)
/// and the end marker (1).
pub const FRAME_OVERHEAD: usize = 8;

const METHOD_FRAME: u8 = 1;
const HEADER_FRAME: u8 = 2;
const BODY_FRAME: u8 = 3;
const HEARTBEAT_FRAME: u8 = 8;
const FRAME_END: u8 = 0xce;

/// The only class that has content.
const BASIC_CLASS: u16 = 60;

/// A frame without its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A request, a response or the start of a message.
    Method(Method<'a>),
    /// The length of a message's body, and its properties.
    Header(u64, Properties<'a>),
    /// A part of a body.
    Body(&'a [u8]),
    /// A heartbeat, which has no payload.
    Heartbeat,
}

impl<'a> Frame<'a> {
    /// Takes a frame and its channel off `input`, unless it is incomplete.
    ///
    /// # Errors
    /// If the frame is malformed, or as soon as its payload is known to exceed `max_bytes`. Like
    /// RabbitMQ, this does not count the overhead, because some clients do not.
    #[inline]
    pub fn decode(
        input: &mut &'a [u8],
        max_bytes: usize,
    ) -> Result<Option<(u16, Frame<'a>)>, Error> {
        if input.len() < FRAME_OVERHEAD {
            return Ok(None);
        }

        // Read from a copy, so that `input` stays as it is if the frame is incomplete.
        let mut cursor = *input;
        let kind = u8::read(&mut cursor)?;
        let channel = u16::read(&mut cursor)?;
        let length = u32::read(&mut cursor)? as usize;
        if length > max_bytes {
            return Err(Error::FrameTooLarge(
                length.saturating_add(FRAME_OVERHEAD),
                max_bytes,
            ));
        }

        let Some((mut payload, [end, rest @ ..])) = cursor.split_at_checked(length) else {
            return Ok(None);
        };
        if *end != FRAME_END {
            return Err(Error::FrameEnd(*end));
        }

        let frame = match kind {
            METHOD_FRAME => Frame::Method(Method::read(&mut payload)?),
            HEADER_FRAME => {
                let class = u16::read(&mut payload)?;
                let _weight = u16::read(&mut payload)?;
                if class != BASIC_CLASS {
                    return Err(Error::Class(class));
                }

                let body_length = u64::read(&mut payload)?;
                Frame::Header(body_length, Properties::decode(&mut payload)?)
            }
            BODY_FRAME => Frame::Body(std::mem::take(&mut payload)),
            HEARTBEAT_FRAME => Frame::Heartbeat,
            _ => return Err(Error::FrameType(kind)),
        };

        *input = rest;
        if !payload.is_empty() {
            return Err(Error::Length);
        }
        Ok(Some((channel, frame)))
    }

    /// Appends the frame, and returns its size.
    #[inline]
    pub fn encode(&self, channel: u16, out: &mut Vec<u8>) -> usize {
        // The type and the length are filled in after the payload is written.
        let start = out.len();
        let [channel_high, channel_low] = channel.to_be_bytes();
        out.extend_from_slice(&[0, channel_high, channel_low, 0, 0, 0, 0]);

        let kind = match self {
            Frame::Method(method) => {
                method.write(out);
                METHOD_FRAME
            }
            Frame::Header(body_length, properties) => {
                // The class, then a weight of 0.
                (u32::from(BASIC_CLASS) << 16).write(out);
                body_length.write(out);
                properties.encode(out);
                HEADER_FRAME
            }
            Frame::Body(bytes) => {
                out.extend_from_slice(bytes);
                BODY_FRAME
            }
            Frame::Heartbeat => HEARTBEAT_FRAME,
        };
        out[start] = kind;
        out.push(FRAME_END);

        let size = out.len() - start;
        let payload_length = (size - FRAME_OVERHEAD) as u32;
        out[start + 3..start + 7].copy_from_slice(&payload_length.to_be_bytes());
        size
    }

    /// Appends a body as frames of at most `max_bytes`.
    pub fn encode_body(body: &[u8], max_bytes: usize, channel: u16, out: &mut Vec<u8>) {
        for part in body.chunks(max_bytes - FRAME_OVERHEAD) {
            Frame::Body(part).encode(channel, out);
        }
    }
}
