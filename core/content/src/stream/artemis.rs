//! The bodies of Core messages, made from what a STOMP consumer would get.

use super::Plan;
use super::pass::Part::{Literal, Number, Sized, Utf16};
use crate::artemis::body_from_amqp10;
use crate::{Error, ErrorKind};
use bytes::Bytes;
use packhorse_amqp10::Limits;
use packhorse_amqp10::message::MessageView;
use packhorse_artemis::kind;
use packhorse_openwire::MessageKind;

pub(super) fn adapt(plan: Plan) -> Plan {
    match (plan.kind, plan.length) {
        (MessageKind::Text, _) => Plan { parts: vec![Literal(&[1]), Utf16, Sized(plan.parts)], length: None, ..plan },
        (MessageKind::Object, None) => Plan { parts: vec![Sized(plan.parts)], ..plan },
        (MessageKind::Object, Some(length)) => {
            Plan { parts: [vec![Number(length as u32)], plan.parts].concat(), length: Some(length + 4), ..plan }
        }
        _ => plan,
    }
}

/// Converts a map or stream message, given all of its content as AMQP.
pub(super) fn convert_whole(content: &[u8]) -> Result<(MessageKind, Bytes), Error> {
    let view = MessageView::parse(content, &Limits::default())
        .map_err(|why| Error::new(ErrorKind::Invalid, why.to_string()))?;
    let mut out = Vec::new();
    Ok(match body_from_amqp10(&view, &mut out) {
        (kind::MAP, _) => (MessageKind::Map, out.into()),
        (kind::STREAM, _) => (MessageKind::Stream, out.into()),
        (_, encoded) => (MessageKind::Bytes, Bytes::copy_from_slice(encoded)),
    })
}
