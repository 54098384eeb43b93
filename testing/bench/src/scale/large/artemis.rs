//! One large message over Artemis Core.

use super::{Result, Socket, TIMEOUT, compare, read_sized_frame};
use packhorse_artemis::{
    ANYCAST, BodyEnd, CONTROL_CHANNEL, Frame, HANDSHAKE, Header, NewConsumer, NewSession,
    PING_CHANNEL, Packet, PropertyWriter, Text, VERSION, Value, kind, property, put_text,
};
use std::io::Write;

const CHANNEL: i64 = 10;
/// The default of the client's `minLargeMessageSize`.
const CHUNK_BYTES: usize = 100 << 10;

/// Must precede any long work, because the broker limits the time until the first session.
fn open(socket: &mut Socket) -> Result<()> {
    let session = NewSession {
        channel: CHANNEL,
        version: VERSION,
        auto_commit_sends: true,
        auto_commit_acks: true,
        pre_acknowledge: true,
        confirmation_window: -1,
        ..NewSession::default()
    };

    let mut out = HANDSHAKE.to_vec();
    Packet::CreateSession { session }.encode(CONTROL_CHANNEL, &mut out);
    Packet::Ping {
        ttl_ms: TIMEOUT.as_millis() as i64,
    }
    .encode(PING_CHANNEL, &mut out);
    Ok(socket.get_mut().write_all(&out)?)
}

fn write(socket: &mut Socket, packet: &Packet<'_>) -> Result<()> {
    let mut out = Vec::new();
    packet.encode(CHANNEL, &mut out);
    Ok(socket.get_mut().write_all(&out)?)
}

fn read<'a>(socket: &mut Socket, buffer: &'a mut Vec<u8>) -> Result<Packet<'a>> {
    *buffer = read_sized_frame(socket)?;
    match Frame::decode(buffer, usize::MAX)?
        .ok_or("the broker closed the connection")?
        .packet
    {
        Packet::Exception { text, .. } => Err(text.unwrap_or_default().into()),
        packet => Ok(packet),
    }
}

fn send(
    socket: &mut Socket,
    queue: &str,
    kind: u8,
    is_compressed: bool,
    body: &[u8],
) -> Result<()> {
    let mut address = Vec::new();
    let mut buffer = Vec::new();
    let mut properties = PropertyWriter::new(&mut buffer);
    properties.put(property::ROUTING_TYPE, Value::Byte(ANYCAST));
    properties.put(property::COMPRESSED, Value::Boolean(is_compressed));

    let header = Header {
        address: Some(Text::new(queue, &mut address)),
        kind,
        durable: true,
        properties: properties.finish(),
        ..Header::default()
    };
    write(socket, &Packet::SendLarge { header })?;

    for bytes in body.chunks(CHUNK_BYTES) {
        let packet = Packet::SendChunk {
            bytes,
            end: BodyEnd(None),
            responds: false,
            correlation: 0,
        };
        write(socket, &packet)?;
    }

    let end = BodyEnd(Some(body.len() as i64));
    let packet = Packet::SendChunk {
        bytes: &[],
        end,
        responds: true,
        correlation: 1,
    };
    write(socket, &packet)?;

    while !matches!(read(socket, &mut buffer)?, Packet::Done { .. }) {}
    Ok(())
}

fn text_body(letters: &[u8]) -> Result<Vec<u8>> {
    let mut body = vec![1];
    put_text(&mut body, &[str::from_utf8(letters)?]);
    Ok(body)
}

pub(super) fn send_bytes(socket: &mut Socket, queue: &str, body: &[u8]) -> Result<()> {
    open(socket)?;
    send(socket, queue, kind::BYTES, false, body)
}

pub(super) fn send_text(socket: &mut Socket, queue: &str, letters: &[u8]) -> Result<()> {
    open(socket)?;
    send(socket, queue, kind::TEXT, false, &text_body(letters)?)
}

pub(super) fn send_compressed(socket: &mut Socket, queue: &str, body: &[u8]) -> Result<()> {
    open(socket)?;
    send(
        socket,
        queue,
        kind::BYTES,
        true,
        &miniz_oxide::deflate::compress_to_vec_zlib(body, 6),
    )
}

fn receive(socket: &mut Socket, queue: &str) -> Result<Vec<u8>> {
    open(socket)?;

    let mut buffer = Vec::new();
    let consumer = NewConsumer {
        queue: Text::new(queue, &mut buffer),
        responds: true,
        ..NewConsumer::default()
    };
    write(socket, &Packet::CreateConsumer { consumer })?;
    let packet = Packet::ConsumerCredit {
        consumer: 0,
        bytes: -1,
    };
    write(socket, &packet)?;
    write(socket, &Packet::Start)?;

    let mut body = Vec::new();
    loop {
        if let Packet::DeliverChunk {
            bytes, continues, ..
        } = read(socket, &mut buffer)?
        {
            body.extend_from_slice(bytes);
            if !continues {
                return Ok(body);
            }
        }
    }
}

pub(super) fn receive_bytes(socket: &mut Socket, queue: &str, sent: &[u8]) -> Result<()> {
    compare(&receive(socket, queue)?, sent)
}

pub(super) fn receive_text(socket: &mut Socket, queue: &str, letters: &[u8]) -> Result<()> {
    compare(&receive(socket, queue)?, &text_body(letters)?)
}
