//! The start of a packet that carries a body, so that a server can take a large body off it as it
//! arrives.

use crate::Wire;
use crate::message::FRAME_HEADER_BYTES;

/// The types of [`Packet::Send`](crate::Packet::Send) and
/// [`Packet::SendChunk`](crate::Packet::SendChunk).
const SEND: u8 = 71;
const SEND_CHUNK: u8 = 73;

/// What precedes the body in a `Send` packet, or the bytes in a `SendChunk` packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendStart {
    /// The channel's id.
    pub channel: i64,
    /// Whether the packet is a `SendChunk`.
    pub is_chunk: bool,
    /// The length of the body or chunk.
    pub body_length: usize,
    /// The length of what follows it in the packet.
    pub fields_length: usize,
}

impl SendStart {
    /// The length of a start: the frame's length, its type and channel, and the body's length.
    pub const BYTES: usize = 17;

    /// Returns whether `input` is too short for a start, and may become one.
    #[inline]
    pub fn is_incomplete(input: &[u8]) -> bool {
        // The packet type follows the four bytes of the frame's length.
        input.len() < SendStart::BYTES && matches!(input.get(4), None | Some(&(SEND | SEND_CHUNK)))
    }

    /// Decodes the start of a frame. Returns `None` for any other packet, and if the body does not
    /// fit into the frame.
    #[inline]
    pub fn decode(mut input: &[u8]) -> Option<SendStart> {
        let frame_length = size_of::<u32>() + u32::get(&mut input).ok()? as usize;
        let code = u8::get(&mut input).ok()?;
        let channel = i64::get(&mut input).ok()?;
        let stated_length = u32::get(&mut input).ok()?;

        let body_length = match code {
            SEND => stated_length.checked_sub(FRAME_HEADER_BYTES)? as usize,
            SEND_CHUNK => stated_length as usize,
            _ => return None,
        };
        let fields_length = frame_length.checked_sub(SendStart::BYTES + body_length)?;
        Some(SendStart {
            channel,
            is_chunk: code == SEND_CHUNK,
            body_length,
            fields_length,
        })
    }
}
