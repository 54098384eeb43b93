//! Malformed frames that crash other brokers and clients, each with the response that the broker must give.
//!
//! The codec's tests cover the same cases in process. These are for a live broker.

use crate::peer::{frame, transfer};

/// The response that the broker must give to a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owed {
    /// A `close` with this condition.
    Close(&'static str),
    /// The message is rejected with this condition, and the link stays open.
    Reject(&'static str),
    /// The frame is valid and causes no error.
    Fine,
}

/// One hostile frame.
pub struct Case {
    /// A description of the frame.
    pub name: &'static str,
    /// One or more whole frames, for channel 0 of an open connection that has no sessions.
    pub bytes: Vec<u8>,
    /// The required response.
    pub owed: Owed,
}

impl Case {
    /// Returns a case that the broker must answer by closing the connection with this error condition.
    fn closes(name: &'static str, bytes: Vec<u8>, condition: &'static str) -> Case {
        Case {
            name,
            bytes,
            owed: Owed::Close(condition),
        }
    }

    fn undecodable(name: &'static str, bytes: Vec<u8>) -> Case {
        Case::closes(name, bytes, "amqp:decode-error")
    }

    fn misframed(name: &'static str, bytes: Vec<u8>) -> Case {
        Case::closes(name, bytes, "amqp:connection:framing-error")
    }

    fn out_of_order(name: &'static str, bytes: Vec<u8>) -> Case {
        Case::closes(name, bytes, "amqp:illegal-state")
    }

    /// Returns a message that the broker must reject, while the connection stays open.
    fn rejected(name: &'static str, bytes: Vec<u8>) -> Case {
        Case {
            name,
            bytes,
            owed: Owed::Reject("amqp:decode-error"),
        }
    }

    /// Returns an unusual case that the broker must accept.
    fn legal(name: &'static str, bytes: Vec<u8>) -> Case {
        Case {
            name,
            bytes,
            owed: Owed::Fine,
        }
    }
}

/// Encodes a frame on channel 0 with this body.
fn frame_of(body: &[u8]) -> Vec<u8> {
    frame(0, |out| out.extend(body))
}

/// Encodes a list32, map32 or array32 header with this size and count, and no elements.
fn compound(code: u8, size: u32, count: u32) -> Vec<u8> {
    [&[code][..], &size.to_be_bytes(), &count.to_be_bytes()].concat()
}

/// Encodes a performative from already encoded fields.
fn composite(code: u8, count: u32, fields: &[u8]) -> Vec<u8> {
    [
        &[0x00, 0x53, code][..],
        &compound(0xd0, fields.len() as u32 + 4, count),
        fields,
    ]
    .concat()
}

/// Encodes well-formed list32 values, nested `levels` deep.
fn nested_lists(levels: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for level in 0..levels {
        bytes.extend_from_slice(&compound(
            0xd0,
            ((levels - level - 1) * 9 + 1) as u32 + 4,
            1,
        ));
    }
    bytes.push(0x40);
    bytes
}

fn nested_arrays(levels: usize) -> Vec<u8> {
    let mut bytes = vec![0xf0];
    for level in 0..levels {
        bytes.extend_from_slice(&(((levels - level - 1) * 9 + 1) as u32 + 5).to_be_bytes());
        bytes.extend_from_slice(&1u32.to_be_bytes());
        bytes.push(if level + 1 == levels { 0x41 } else { 0xf0 });
    }
    bytes.push(0);
    bytes
}

/// Encodes a map32 whose only key is the symbol `k`.
fn map_of(value: &[u8]) -> Vec<u8> {
    let pair = [&[0xa3, 1, b'k'][..], value].concat();
    [&compound(0xd1, pair.len() as u32 + 4, 2)[..], &pair].concat()
}

/// Encodes a `begin` with these properties.
fn begin(properties: &[u8]) -> Vec<u8> {
    let fields = [
        &[0x40, 0x43, 0x52, 10, 0x52, 10, 0x52, 10, 0x40, 0x40][..],
        properties,
    ]
    .concat();
    frame(0, |out| out.extend_from_slice(&composite(0x11, 8, &fields)))
}

/// Encodes an `open` with container-id `c`, followed by `count` more fields.
fn open(count: u32, fields: &[u8]) -> Vec<u8> {
    let fields = [&[0xa1, 1, b'c'][..], fields].concat();
    frame(0, |out| {
        out.extend_from_slice(&composite(0x10, count + 1, &fields))
    })
}

fn raw(size: u32, doff: u8, rest: &[u8]) -> Vec<u8> {
    [&size.to_be_bytes()[..], &[doff, 0, 0, 0], rest].concat()
}

/// Returns the cases that are sent right after `open`.
pub fn connection_cases() -> Vec<Case> {
    let mut cases = begin_property_cases();
    cases.extend(performative_cases());
    cases.extend(framing_cases());
    cases
}

/// Returns `begin` frames whose properties are malformed or expensive to decode.
fn begin_property_cases() -> Vec<Case> {
    let endless_nulls = [&compound(0xf0, 5, u32::MAX)[..], &[0x40]].concat();

    vec![
        Case::undecodable(
            "begin, properties nested 6,000 times",
            begin(&map_of(&nested_lists(6_000))),
        ),
        Case::undecodable(
            "begin of 60 KB, inconsistent sizes",
            begin(&[0xc1, 0xff, 2, 0x40].repeat(15_000)),
        ),
        Case::undecodable(
            "begin, 20,000 described values",
            begin(&[0x00, 0x53, 0x01].repeat(20_000)),
        ),
        Case::undecodable(
            "begin, nested arrays",
            begin(&map_of(&nested_arrays(6_000))),
        ),
        Case::undecodable(
            "begin, map32 of 4 G entries",
            begin(&compound(0xd1, 4, u32::MAX - 1)),
        ),
        Case::undecodable(
            "begin, list32 of 4 G entries",
            begin(&map_of(&compound(0xd0, 4, u32::MAX))),
        ),
        Case::undecodable(
            "begin, array32 of 4 G nulls",
            begin(&map_of(&endless_nulls)),
        ),
        Case::undecodable("begin, compound of size 0", begin(&compound(0xd1, 0, 0))),
        Case::undecodable("begin, map8 of size 0", begin(&[0xc1, 0, 0])),
        Case::legal(
            "begin, map as a key, which is harmless",
            begin(&[0xc1, 7, 2, 0xc1, 3, 2, 0x40, 0x40, 0x41]),
        ),
        Case::undecodable(
            "begin, text that is no UTF-8",
            begin(&map_of(&[0xa1, 2, 0xc3, 0x28])),
        ),
        Case::undecodable(
            "begin, a surrogate as char",
            begin(&map_of(&[0x73, 0, 0, 0xdf, 0xff])),
        ),
        Case::undecodable(
            "begin, binary32 of 4 GiB",
            begin(&map_of(&[0xb0, 0xff, 0xff, 0xff, 0xff, 1])),
        ),
    ]
}

/// Returns well-formed frames whose performative is malformed or not allowed.
fn performative_cases() -> Vec<Case> {
    let valid_begin = composite(0x11, 4, &[0x40, 0x43, 0x43, 0x43]);

    vec![
        Case::undecodable(
            "begin, a list32 of size 0 itself",
            frame_of(&[0, 0x53, 0x11, 0xd0, 0, 0, 0, 0, 0, 0, 0, 0]),
        ),
        Case::undecodable("begin without windows", frame_of(&composite(0x11, 0, &[]))),
        Case::undecodable(
            "begin, four mandatory nulls",
            frame_of(&composite(0x11, 4, &[0x40; 4])),
        ),
        Case::undecodable("an unknown performative", frame_of(&[0, 0x53, 0x99, 0x45])),
        Case::undecodable("a performative cut off", frame_of(&[0, 0x53, 0x11])),
        Case::undecodable("a descriptor that is a list", frame_of(&[0, 0x45, 0x45])),
        Case::undecodable("20,000 descriptors of descriptors", frame_of(&[0; 20_000])),
        Case::undecodable(
            "payload behind begin",
            frame_of(&[&valid_begin[..], b"x"].concat()),
        ),
        Case::out_of_order("a second open", open(0, &[])),
    ]
}

/// Returns frames with unusual or invalid headers.
fn framing_cases() -> Vec<Case> {
    let mut cases = vec![
        Case::misframed("frame of 4 GiB", raw(u32::MAX, 2, &[])),
        Case::misframed("frame one above the limit", raw((1 << 20) + 1, 2, &[])),
        Case::misframed("frame type 7", vec![0, 0, 0, 8, 2, 7, 0, 0]),
        Case::misframed("a SASL frame after the login", vec![0, 0, 0, 8, 2, 1, 0, 0]),
        Case::legal(
            "an extended header, which is legal",
            raw(12, 3, &[1, 2, 3, 4]),
        ),
        Case::legal("an empty frame", raw(8, 2, &[])),
    ];

    for size in 0..8 {
        cases.push(Case::misframed("frame of size 0 to 7", raw(size, 2, &[])));
    }
    for data_offset in [0, 1, 3, 255] {
        let bytes = raw(8, data_offset, &[]);
        cases.push(Case::misframed(
            "data offset 0, 1, 3, 255 of 8 bytes",
            bytes,
        ));
    }
    cases
}

/// Returns the cases that are sent in place of `open`.
pub fn open_cases() -> Vec<Case> {
    let capabilities = [&[0x40; 6][..], &compound(0xf0, 6, u32::MAX), &[0xa3, 0]].concat();
    let properties = |value: &[u8]| open(9, &[&[0x40; 8][..], value].concat());

    vec![
        Case::undecodable("open, capabilities of 4 G entries", open(7, &capabilities)),
        Case::undecodable(
            "open, properties nested 600 times",
            properties(&map_of(&nested_lists(600))),
        ),
        Case::undecodable(
            "open, 2,000 described values",
            properties(&[0x00, 0x53, 0x01].repeat(2_000)),
        ),
        Case::undecodable(
            "open, properties of size 0",
            properties(&compound(0xd1, 0, 0)),
        ),
        Case::undecodable(
            "open without container-id",
            frame_of(&composite(0x10, 0, &[])),
        ),
        Case::undecodable(
            "open, container-id no UTF-8",
            frame_of(&composite(0x10, 1, &[0xa1, 2, 0xc3, 0x28])),
        ),
        Case::misframed("open of 60 KB", properties(&map_of(&nested_lists(6_000)))),
        Case::out_of_order("begin before open", begin(&[0x40])),
        Case::out_of_order("transfer before open", transfer(0, 0, &[])),
    ]
}

/// Returns the cases for messages. Their bytes are only the message, which the caller wraps in a transfer.
pub fn message_cases() -> Vec<Case> {
    let section = |code: u8, bytes: &[u8]| [&[0x00, 0x53, code], bytes].concat();
    let value = |bytes: &[u8]| section(0x77, bytes);

    let nested_descriptors = [&[0x00, 0x53, 0x01].repeat(20_000)[..], &[0x40]].concat();
    let endless_list = [&compound(0xd0, 8, u32::MAX)[..], &[0x40; 4]].concat();
    let endless_map = [&compound(0xd1, 8, u32::MAX - 1)[..], &[0x40; 4]].concat();
    let endless_array = [&compound(0xf0, 5, u32::MAX)[..], &[0x40]].concat();
    let map_as_key = [0xc1, 7, 2, 0xc1, 3, 2, 0x40, 0x40, 0x41];
    let header = section(0x70, &[0x45]);

    vec![
        Case::rejected(
            "20,000 nested list8, inconsistent sizes",
            value(&[0xc0, 0xff, 1].repeat(20_000)),
        ),
        Case::rejected("7,000 nested list32", value(&nested_lists(7_000))),
        Case::rejected("20,000 nested described values", value(&nested_descriptors)),
        Case::rejected("20,000 nested arrays", value(&nested_arrays(20_000))),
        Case::rejected("list32 of 4 G in 16 bytes", value(&endless_list)),
        Case::rejected("application-properties of 4 G", section(0x74, &endless_map)),
        Case::rejected("array32 of 4 G nulls", value(&endless_array)),
        Case::rejected("compound of size 0", value(&compound(0xd0, 0, 0))),
        Case::rejected("header of size 0", section(0x70, &[0xc0, 0])),
        Case::rejected(
            "map as a key of application-properties",
            section(0x74, &map_as_key),
        ),
        Case::legal(
            "map as a key in the body, which is legal",
            value(&map_as_key),
        ),
        Case::rejected(
            "data of 4 GiB",
            section(0x75, &[0xb0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]),
        ),
        Case::rejected("an empty payload", Vec::new()),
        Case::rejected("no section at all", b"hello".to_vec()),
        Case::rejected("two headers", [header.repeat(2), value(&[0x40])].concat()),
        Case::rejected(
            "body before properties",
            [value(&[0x40]), section(0x73, &[0x45])].concat(),
        ),
    ]
}

/// Returns opening bytes that are not AMQP 1.0, each with a name.
pub fn foreign_hellos() -> Vec<(&'static str, Vec<u8>)> {
    let tls = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[7; 500]].concat();
    vec![
        ("HTTP", b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_vec()),
        ("AMQP 0-8", b"AMQP\x01\x01\x08\x00".to_vec()),
        ("AMQP with TLS inside", b"AMQP\x02\x01\x00\x00".to_vec()),
        ("AMQP 2.0", b"AMQP\x00\x02\x00\x00".to_vec()),
        ("STOMP", b"CONNECT\naccept-version:1.2\n\n\0".to_vec()),
        (
            "MQTT",
            b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x3c\x00\x00".to_vec(),
        ),
        ("OpenWire", b"\0\0\0\x52\x01ActiveMQ\0\0\0\x0c".to_vec()),
        ("TLS", tls),
        ("zeros", vec![0; 64]),
        ("ones", vec![0xff; 64]),
        ("a frame without a header", raw(8, 2, &[])),
        ("a frame of size 4", raw(4, 2, &[])),
    ]
}
