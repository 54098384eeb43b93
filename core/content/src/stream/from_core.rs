//! The parts that read a Core body and write it as AMQP. They fail if the result would not hold
//! exactly the same.

use super::amqp10::{BINARY, DATA, LIST, MAP, NULL, SEQUENCE, STRING, VALUE};
use super::pass::{self, Coding, Part::*, WINDOW_BYTES, Writer};
use crate::artemis::{put_amqp10, stream_item_to_amqp10};
use crate::{Error, ErrorKind};
use packhorse_artemis::{self as wire, Value, Wire, kind};

/// A body as the client has sent it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Body {
    pub(crate) kind: u8,
    pub(crate) length: u64,
    pub(crate) is_compressed: bool,
}

/// Returns the parts that store any body as bytes, and the length of their output if that is known.
pub(super) fn bytes_parts(body: Body) -> (Vec<pass::Part>, Option<u64>) {
    if body.is_compressed {
        let parts = vec![
            Literal(DATA),
            Literal(BINARY),
            Sized(vec![Run(None, Coding::Copy)]),
        ];
        return (parts, None);
    }

    let parts = vec![
        Literal(DATA),
        Literal(BINARY),
        Number(body.length as u32),
        Run(None, Coding::Copy),
    ];
    let header_bytes = DATA.len() + BINARY.len() + size_of::<u32>();
    (parts, Some(header_bytes as u64 + body.length))
}

/// Returns the parts for a kind of body that has a structure.
pub(super) fn typed_parts(kind: u8) -> Option<Vec<pass::Part>> {
    let mut parts = match kind {
        kind::OBJECT => vec![Literal(DATA), FromCore(Part::Bytes)],
        kind::TEXT => vec![Literal(VALUE), FromCore(Part::OptionalText)],
        kind::MAP => vec![
            Literal(VALUE),
            Literal(MAP),
            Sized(vec![FromCore(Part::Map)]),
        ],
        kind::STREAM => vec![
            Literal(SEQUENCE),
            Literal(LIST),
            Sized(vec![FromCore(Part::Stream)]),
        ],
        _ => return None,
    };
    parts.push(FromCore(Part::End));
    Some(parts)
}

#[derive(Clone, Copy, Debug)]
pub(in crate::stream) enum Part {
    /// Bytes behind their length.
    Bytes,
    /// UTF-16 behind its length.
    Text,
    OptionalText,
    Map,
    /// The remaining entries of a map.
    Entries(u32),
    Value,
    Stream,
    /// The items up to the end of a stream message. `count` are done, and their total goes into
    /// `slot`.
    Items {
        slot: usize,
        count: u32,
    },
    /// Nothing may follow.
    End,
}

impl Part {
    /// Converts this part from Core to AMQP, and schedules the parts that follow.
    pub(super) fn step(self, input: &mut &[u8], out: &mut Writer) -> Result<(), Error> {
        match self {
            Part::Bytes => {
                let length: u32 = read(input)?;
                out.then([
                    Literal(BINARY),
                    Number(length),
                    Run(Some(length.into()), Coding::Copy),
                ]);
            }

            Part::Text => text(input, out)?,
            Part::OptionalText => {
                let is_present: bool = read(input)?;
                let text = if is_present {
                    FromCore(Part::Text)
                } else {
                    Literal(NULL)
                };
                out.then([text]);
            }

            Part::Map => {
                let count = read::<Option<u32>>(input)?.unwrap_or(0);
                // AMQP counts keys and values.
                let elements = count.checked_mul(2).ok_or_else(inexact)?;
                out.then([Number(elements), FromCore(Part::Entries(count))]);
            }
            Part::Entries(0) => {}
            Part::Entries(left) => {
                out.then([Part::Text, Part::Value, Part::Entries(left - 1)].map(FromCore))
            }
            Part::Value => value(input, out)?,

            Part::Stream => {
                let slot = out.reserve();
                out.then([FromCore(Part::Items { slot, count: 0 })]);
            }
            Part::Items { slot, count } if input.is_empty() => out.fill(slot, count),
            Part::Items { slot, count } => {
                out.then([FromCore(Part::Items {
                    slot,
                    count: count + 1,
                })]);
                stream_item(input, out)?;
            }

            Part::End if input.is_empty() => {}
            Part::End => return Err(inexact()),
        }

        Ok(())
    }
}

/// Converts the next item in one step. Returns false, and takes no input, if it does not fit into
/// the window.
fn convert_small(
    input: &mut &[u8],
    convert: impl FnOnce(&mut &[u8]) -> Result<bool, wire::Error>,
) -> Result<bool, Error> {
    let window_bytes = input.len().min(WINDOW_BYTES);
    let mut window = &input[..window_bytes];
    match convert(&mut window) {
        Ok(true) => {
            *input = &input[window_bytes - window.len()..];
            Ok(true)
        }
        Err(wire::Error::Truncated) => Ok(false),
        Ok(false) | Err(_) => Err(inexact()),
    }
}

fn text(input: &mut &[u8], out: &mut Writer) -> Result<(), Error> {
    let is_converted = convert_small(input, |window| {
        let text = Value::Text(Wire::get(window)?);
        Ok(put_amqp10(&mut out.bytes, text))
    })?;
    if is_converted {
        return Ok(());
    }

    let length: u32 = read(input)?;
    out.then([
        Literal(STRING),
        Sized(vec![Run(Some(length.into()), Coding::FromUtf16)]),
    ]);
    Ok(())
}

fn value(input: &mut &[u8], out: &mut Writer) -> Result<(), Error> {
    let is_converted = convert_small(input, |window| {
        Ok(put_amqp10(&mut out.bytes, Value::get(window)?))
    })?;
    if is_converted {
        return Ok(());
    }

    match read(input)? {
        Value::TEXT => out.then([FromCore(Part::Text)]),
        Value::BYTES => out.then([FromCore(Part::Bytes)]),
        _ => return Err(inexact()),
    }
    Ok(())
}

fn stream_item(input: &mut &[u8], out: &mut Writer) -> Result<(), Error> {
    let is_converted = convert_small(input, |window| {
        stream_item_to_amqp10(window, &mut out.bytes)
    })?;
    if is_converted {
        return Ok(());
    }

    match read(input)? {
        Value::TEXT => {
            // A long string has its number of code units in front of its length.
            read::<Option<u32>>(input)?;
            out.then([FromCore(Part::Text)]);
        }
        Value::BYTES => out.then([FromCore(Part::Bytes)]),
        _ => return Err(inexact()),
    }
    Ok(())
}

fn read<'a, T: Wire<'a>>(input: &mut &'a [u8]) -> Result<T, Error> {
    T::get(input).map_err(|_| pass::truncated())
}

/// Returns the error that selects the fallback, which stores the body as bytes.
pub(super) fn inexact() -> Error {
    Error::new(ErrorKind::Invalid, "no AMQP value holds the body exactly")
}
