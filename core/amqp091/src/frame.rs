//! The framing of methods, content and heartbeats.

use crate::field::Field;
use crate::{Error, Method, Properties};

/// A client's first bytes.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// The lowest limit on frames that peers can agree on.
pub const MIN_FRAME_BYTES: usize = 4096;
/// The bytes of a frame beside its payload.
pub const FRAME_OVERHEAD: usize = 8;

const END: u8 = 0xce;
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
    /// A sign of life.
    Heartbeat,
}

impl<'a> Frame<'a> {
    /// Takes a frame and its channel off `input`, unless it is incomplete.
    ///
    /// # Errors
    /// If the frame is malformed, or as soon as its payload is known to exceed `max_bytes`. Like RabbitMQ, this does not
    /// count the overhead, because some clients do not.
    #[inline]
    pub fn decode(
        input: &mut &'a [u8],
        max_bytes: usize,
    ) -> Result<Option<(u16, Frame<'a>)>, Error> {
        if input.len() < FRAME_OVERHEAD {
            return Ok(None);
        }
        let rest = &mut &**input;
        let (kind, channel, length) =
            (u8::read(rest)?, u16::read(rest)?, u32::read(rest)? as usize);
        if length > max_bytes {
            return Err(Error::FrameTooLarge(
                length.saturating_add(FRAME_OVERHEAD),
                max_bytes,
            ));
        }
        let Some((mut payload, [end, rest @ ..])) = rest.split_at_checked(length) else {
            return Ok(None);
        };
        let payload = &mut payload;
        let frame = match kind {
            _ if *end != END => return Err(Error::FrameEnd(*end)),
            1 => Frame::Method(Method::read(payload)?),
            2 => match (u16::read(payload)?, u16::read(payload)?) {
                (BASIC_CLASS, _weight) => {
                    Frame::Header(u64::read(payload)?, Properties::decode(payload)?)
                }
                (class, _) => return Err(Error::Class(class)),
            },
            3 => Frame::Body(std::mem::take(payload)),
            8 => Frame::Heartbeat,
            _ => return Err(Error::FrameType(kind)),
        };
        *input = rest;
        if payload.is_empty() {
            Ok(Some((channel, frame)))
        } else {
            Err(Error::Length)
        }
    }

    /// Appends the frame, and returns its size.
    #[inline]
    pub fn encode(&self, channel: u16, out: &mut Vec<u8>) -> usize {
        let (start, [high, low]) = (out.len(), channel.to_be_bytes());
        out.extend_from_slice(&[0, high, low, 0, 0, 0, 0]);
        out[start] = match self {
            Frame::Method(method) => {
                method.write(out);
                1
            }
            Frame::Header(length, properties) => {
                (u32::from(BASIC_CLASS) << 16).write(out);
                length.write(out);
                properties.encode(out);
                2
            }
            Frame::Body(bytes) => {
                out.extend_from_slice(bytes);
                3
            }
            Frame::Heartbeat => 8,
        };
        out.push(END);
        let size = out.len() - start;
        out[start + 3..start + 7].copy_from_slice(&((size - FRAME_OVERHEAD) as u32).to_be_bytes());
        size
    }

    /// Appends a body as frames of at most `max_bytes`.
    pub fn encode_body(body: &[u8], max_bytes: usize, channel: u16, out: &mut Vec<u8>) {
        body.chunks(max_bytes - FRAME_OVERHEAD)
            .for_each(|part| _ = Frame::Body(part).encode(channel, out));
    }
}
