//! One large message over OpenWire.

use super::{Result, Socket, compare, read_sized_frame};
use crate::scale::slow::{await_response, openwire_login};
use packhorse_openwire::{
    Command, ConsumerId, ConsumerInfo, Destination, DestinationKind, Frame, Message, MessageId,
    MessageKind, ProducerId,
};
use std::io::Write;

fn destination(queue: &str) -> Destination<'_> {
    Destination {
        kind: DestinationKind::Queue,
        name: queue.into(),
    }
}

pub(super) fn send(socket: &mut Socket, queue: &str, body: &[u8]) -> Result<()> {
    let name = format!("to-{queue}");
    let producer_id = ProducerId {
        connection_id: name.as_str().into(),
        session_id: 1,
        value: 1,
    };
    let message = Message {
        kind: MessageKind::Bytes,
        producer_id,
        destination: destination(queue),
        message_id: MessageId {
            producer_id,
            producer_sequence_id: 1,
            ..MessageId::default()
        },
        persistent: true,
        content: Some(body),
        ..Message::default()
    };

    // The broker limits the time until a client's first bytes.
    socket.get_mut().write_all(&openwire_login(&name))?;

    let mut out = Vec::new();
    Frame::request(1, message).encode(&mut out);
    socket.get_mut().write_all(&out)?;
    await_response(socket.get_ref())
}

pub(super) fn receive(socket: &mut Socket, queue: &str, sent: &[u8]) -> Result<()> {
    let name = format!("from-{queue}");
    let consumer_id = ConsumerId {
        connection_id: name.as_str().into(),
        session_id: 1,
        value: 1,
    };
    let info = ConsumerInfo {
        consumer_id,
        destination: destination(queue),
        prefetch_size: 1,
        ..Default::default()
    };

    let mut out = openwire_login(&name);
    Frame::new(info).encode(&mut out);
    socket.get_mut().write_all(&out)?;

    loop {
        let frame = read_sized_frame(socket)?;
        if let Command::MessageDispatch(dispatch) = Frame::decode(&frame)?.command {
            return compare(
                dispatch
                    .message
                    .and_then(|message| message.content)
                    .unwrap_or_default(),
                sent,
            );
        }
    }
}
