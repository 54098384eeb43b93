//! The plans and parts that read an OpenWire body.

use super::amqp10::{BINARY, DATA, LIST, MAP, NULL, SEQUENCE, STRING, VALUE};
use super::pass::{self, Coding, Part::*, WINDOW_BYTES, Writer, take};
use super::{Plan, Target};
use crate::Error;
use crate::openwire::{NULL_OBJECT, blob_error, fields_to_amqp10, put_amqp10};
use bytes::Bytes;
use packhorse_amqp10::codec;
use packhorse_openwire::{self as wire, Message, MessageKind, Primitive, Text, ValueStart};

/// The length of compressed bytes, or the count of a map.
const PREFIX_BYTES: usize = 4;

/// Returns the converted fields and the plan for the body, unless more than `start` of the content
/// is needed.
pub(super) fn plan(
    start: &[u8],
    total: u64,
    target: Target,
) -> Result<Option<(Bytes, Plan)>, Error> {
    let Ok(message) = Message::from_stored(start) else {
        return Ok(None);
    };
    let content = message.content.unwrap_or_default();
    let kind = message.kind;
    if content.len() < PREFIX_BYTES && (start.len() as u64) < total {
        return Ok(None);
    }

    let fields = &start[..start.len() - content.len()];
    let mut body_start = fields.len() as u64;
    if let Target::OpenWire(_) = target {
        let plan = Plan::verbatim(kind, body_start..total);
        return Ok(Some((Bytes::copy_from_slice(fields), plan)));
    }

    let is_amqp = target == Target::Amqp10;
    let is_compressed = message.compressed && body_start < total;
    // The length of the result, if that is known without measuring.
    let mut length = None;
    let parts = match kind {
        MessageKind::Plain => Vec::new(),
        MessageKind::Bytes | MessageKind::Object => {
            let mut body_length = None;
            if !is_compressed {
                let header_bytes = if is_amqp {
                    DATA.len() + BINARY.len() + size_of::<u32>()
                } else {
                    0
                };
                body_length = Some(total - body_start);
                length = Some(total - body_start + header_bytes as u64);
            } else if kind == MessageKind::Bytes {
                // Compressed bytes follow their original length.
                body_length = Some(read_length(&mut &*content)?.into());
                body_start += PREFIX_BYTES as u64;
            }

            let mut body = Run(body_length, Coding::Copy);
            if kind == MessageKind::Object && body_length == Some(0) {
                body = Literal(NULL_OBJECT);
                length = None;
            }

            if !is_amqp {
                vec![body]
            } else if length.is_some()
                && let Some(bytes) = body_length
            {
                vec![Literal(DATA), Literal(BINARY), Number(bytes as u32), body]
            } else {
                vec![Literal(DATA), Literal(BINARY), Sized(vec![body])]
            }
        }
        MessageKind::Text => vec![OpenWire(Part::TextBody { is_amqp })],
        MessageKind::Map => vec![Literal(VALUE), OpenWire(Part::MapBody)],
        MessageKind::Stream => vec![
            Literal(SEQUENCE),
            Literal(LIST),
            Sized(vec![OpenWire(Part::StreamBody)]),
        ],
        MessageKind::Blob => return Err(blob_error()),
    };

    let fields = fields_to_amqp10(&message)?;
    let plan = Plan {
        is_compressed,
        length,
        ..Plan::new(kind, body_start, parts)
    };
    Ok(Some((fields, plan)))
}

#[derive(Clone, Copy, Debug)]
pub(in crate::stream) enum Part {
    TextBody {
        is_amqp: bool,
    },
    MapBody,
    StreamBody,
    /// The values up to the end of a stream message. `count` are done, and their total goes into
    /// `slot`.
    Stream {
        slot: usize,
        count: u32,
    },
    /// The remaining values of a list, or entries of a map.
    Items {
        left: u32,
        has_keys: bool,
    },
    Value,
}

impl Part {
    pub(super) fn step(self, input: &mut &[u8], out: &mut Writer) -> Result<(), Error> {
        match self {
            Part::TextBody { is_amqp } => {
                // A null text has no content, or the length -1.
                let is_null = matches!(input, [] | [0xff, 0xff, 0xff, 0xff]);
                let length = if is_null { 0 } else { read_length(input)? };
                let text = Run(Some(length.into()), Coding::Standard);

                if !is_amqp {
                    out.then([text]);
                } else if is_null {
                    out.then([Literal(VALUE), Literal(NULL)]);
                } else {
                    out.then([Literal(VALUE), Literal(STRING), Sized(vec![text])]);
                }
            }
            Part::MapBody => {
                let count = if input.is_empty() {
                    0
                } else {
                    read_int(input)?.max(0)
                };
                open(ValueStart::Map(count.cast_unsigned()), out);
            }
            Part::StreamBody => {
                let slot = out.reserve();
                out.then([OpenWire(Part::Stream { slot, count: 0 })]);
            }
            Part::Stream { slot, count } if input.is_empty() => out.fill(slot, count),
            Part::Stream { slot, count } => {
                out.then([
                    OpenWire(Part::Value),
                    OpenWire(Part::Stream {
                        slot,
                        count: count + 1,
                    }),
                ]);
            }
            Part::Items { left: 0, .. } => {}
            Part::Items { left, has_keys } => {
                if has_keys {
                    let length = take(input, 2)?;
                    let key = take(input, u16::from_be_bytes([length[0], length[1]]).into())?;
                    codec::put_string(&mut out.bytes, &Text::from_bytes(key)?.to_str());
                }
                out.then([
                    OpenWire(Part::Value),
                    OpenWire(Part::Items {
                        left: left - 1,
                        has_keys,
                    }),
                ]);
            }
            Part::Value => match Primitive::decode_first(&input[..input.len().min(WINDOW_BYTES)]) {
                Ok((value, length)) => {
                    put_amqp10(&mut out.bytes, value);
                    take(input, length)?;
                }
                Err(wire::Error::Truncated) => open(ValueStart::decode(input)?, out),
                Err(error) => return Err(error.into()),
            },
        }
        Ok(())
    }
}

/// Continues with the inside of a value that exceeds the window.
fn open(start: ValueStart, out: &mut Writer) {
    let items = |left, has_keys| OpenWire(Part::Items { left, has_keys });
    out.then(match start {
        ValueStart::String(length) => [
            Literal(STRING),
            Sized(vec![Run(Some(length.into()), Coding::Standard)]),
        ],
        ValueStart::Bytes(length) => [
            Literal(BINARY),
            Sized(vec![Run(Some(length.into()), Coding::Copy)]),
        ],
        ValueStart::Map(count) => [
            Literal(MAP),
            Sized(vec![Number(2 * count), items(count, true)]),
        ],
        ValueStart::List(count) => [
            Literal(LIST),
            Sized(vec![Number(count), items(count, false)]),
        ],
    });
}

fn read_int(input: &mut &[u8]) -> Result<i32, Error> {
    let (number, rest) = input.split_first_chunk().ok_or_else(pass::truncated)?;
    *input = rest;
    Ok(i32::from_be_bytes(*number))
}

fn read_length(input: &mut &[u8]) -> Result<u32, Error> {
    let length = read_int(input)?;
    length
        .try_into()
        .map_err(|_| wire::Error::NegativeLength(length).into())
}
