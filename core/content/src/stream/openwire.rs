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
    let body_start = fields.len() as u64;
    if let Target::OpenWire(_) = target {
        let plan = Plan::verbatim(kind, body_start..total);
        return Ok(Some((Bytes::copy_from_slice(fields), plan)));
    }

    let is_amqp = target == Target::Amqp10;
    let is_compressed = message.compressed && body_start < total;
    let measured = |parts| Plan::new(kind, body_start, parts);
    let mut plan = match kind {
        MessageKind::Plain => measured(Vec::new()),
        MessageKind::Bytes if is_compressed => {
            // Compressed bytes follow their original length.
            let length = read_length(&mut &*content)?;
            let parts = binary_parts(Run(Some(length.into()), Coding::Copy), is_amqp);
            Plan::new(kind, body_start + PREFIX_BYTES as u64, parts)
        }
        MessageKind::Object if is_compressed => {
            measured(binary_parts(Run(None, Coding::Copy), is_amqp))
        }
        MessageKind::Object if body_start == total => {
            measured(binary_parts(Literal(NULL_OBJECT), is_amqp))
        }
        MessageKind::Bytes | MessageKind::Object if is_amqp => {
            data_section(kind, body_start, total - body_start)
        }
        MessageKind::Bytes | MessageKind::Object => Plan::verbatim(kind, body_start..total),
        MessageKind::Text => measured(vec![OpenWire(Part::TextBody { is_amqp })]),
        MessageKind::Map => measured(vec![Literal(VALUE), OpenWire(Part::MapBody)]),
        MessageKind::Stream => measured(vec![
            Literal(SEQUENCE),
            Literal(LIST),
            Sized(vec![OpenWire(Part::StreamBody)]),
        ]),
        MessageKind::Blob => return Err(blob_error()),
    };
    plan.is_compressed = is_compressed;

    Ok(Some((fields_to_amqp10(&message)?, plan)))
}

/// Returns the parts for a binary body whose length is measured. For AMQP they form a data section.
fn binary_parts(body: pass::Part, is_amqp: bool) -> Vec<pass::Part> {
    if is_amqp {
        vec![Literal(DATA), Literal(BINARY), Sized(vec![body])]
    } else {
        vec![body]
    }
}

/// Returns the plan that copies `length` stored bytes into an AMQP data section, without measuring.
fn data_section(kind: MessageKind, start: u64, length: u64) -> Plan {
    let parts = vec![
        Literal(DATA),
        Literal(BINARY),
        Number(length as u32),
        Run(Some(length), Coding::Copy),
    ];
    let header_bytes = DATA.len() + BINARY.len() + size_of::<u32>();
    Plan {
        length: Some(header_bytes as u64 + length),
        ..Plan::new(kind, start, parts)
    }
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
    /// Reads this part from `input`, writes its conversion, and schedules the parts that follow.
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
    let entries = |left| {
        OpenWire(Part::Items {
            left,
            has_keys: true,
        })
    };
    let items = |left| {
        OpenWire(Part::Items {
            left,
            has_keys: false,
        })
    };

    out.then(match start {
        ValueStart::String(length) => [
            Literal(STRING),
            Sized(vec![Run(Some(length.into()), Coding::Standard)]),
        ],
        ValueStart::Bytes(length) => [
            Literal(BINARY),
            Sized(vec![Run(Some(length.into()), Coding::Copy)]),
        ],
        ValueStart::Map(count) => [Literal(MAP), Sized(vec![Number(2 * count), entries(count)])],
        ValueStart::List(count) => [Literal(LIST), Sized(vec![Number(count), items(count)])],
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
