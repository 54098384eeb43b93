//! One large message over AMQP 0-9-1.

use super::{Result, Socket, compare};
use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Properties, Table};
use std::io::{Read, Write};

const CHANNEL: u16 = 1;
const FRAME_BYTES: usize = 128 << 10;

/// Logs in, declares the queue, and sends further methods.
fn open(socket: &mut Socket, queue: &str, methods: &[Method<'_>]) -> Result<()> {
    let mut out = PROTOCOL_HEADER.to_vec();
    for method in [
        Method::StartOk {
            properties: Table(&[]),
            mechanism: "PLAIN",
            response: b"\0guest\0guest",
            locale: "",
        },
        Method::TuneOk {
            channel_max: 0,
            frame_max: FRAME_BYTES as u32,
            heartbeat: 0,
        },
        Method::Open {
            virtual_host: "/",
            capabilities: "",
            insist: false,
        },
    ] {
        Frame::Method(method).encode(0, &mut out);
    }

    let declare = Method::QueueDeclare {
        queue,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: true,
        arguments: Table(&[]),
    };
    for method in [Method::ChannelOpen, declare].iter().chain(methods) {
        Frame::Method(*method).encode(CHANNEL, &mut out);
    }
    Ok(socket.get_mut().write_all(&out)?)
}

fn read_frame<'a>(socket: &mut Socket, buffer: &'a mut Vec<u8>) -> Result<Frame<'a>> {
    let mut start = [0; FRAME_OVERHEAD - 1];
    socket.read_exact(&mut start)?;
    let [_, _, _, length @ ..] = start;
    *buffer = start.into();
    socket
        .take(u64::from(u32::from_be_bytes(length)) + 1)
        .read_to_end(buffer)?;

    match Frame::decode(&mut &buffer[..], FRAME_BYTES)?
        .ok_or("the broker closed the connection")?
        .1
    {
        Frame::Method(Method::Close { text, .. } | Method::ChannelClose { text, .. }) => {
            Err(text.into())
        }
        Frame::Method(Method::Nack { .. } | Method::GetEmpty) => {
            Err("the message was not stored".into())
        }
        frame => Ok(frame),
    }
}

pub(super) fn send(socket: &mut Socket, queue: &str, body: &[u8]) -> Result<()> {
    let publish = Method::Publish {
        exchange: "",
        key: queue,
        mandatory: true,
        immediate: false,
    };
    open(
        socket,
        queue,
        &[Method::ConfirmSelect { no_wait: true }, publish],
    )?;

    let mut out = Vec::new();
    let properties = Properties {
        delivery_mode: Some(2),
        ..Properties::default()
    };
    Frame::Header(body.len() as u64, properties).encode(CHANNEL, &mut out);
    Frame::encode_body(body, FRAME_BYTES, CHANNEL, &mut out);
    socket.get_mut().write_all(&out)?;

    while !matches!(
        read_frame(socket, &mut out)?,
        Frame::Method(Method::Ack { .. })
    ) {}
    Ok(())
}

pub(super) fn receive(socket: &mut Socket, queue: &str, sent: &[u8]) -> Result<()> {
    open(
        socket,
        queue,
        &[Method::Get {
            queue,
            no_ack: true,
        }],
    )?;

    let mut buffer = Vec::new();
    let mut body = Vec::new();
    let mut length = u64::MAX;
    while (body.len() as u64) < length {
        match read_frame(socket, &mut buffer)? {
            Frame::Header(stated, _) => length = stated,
            Frame::Body(part) => body.extend_from_slice(part),
            _ => {}
        }
    }
    compare(&body, sent)
}
