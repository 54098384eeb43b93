//! Lets the messages of a job keep their producers (`docs/formats/producers.md`).
//!
//! An encoded head has no producer's key. So a page is followed by the record of each of its
//! messages, which a node of version 0.2 ignores.

use super::wire::Response;
use packhorse_engine::context::Context;
use packhorse_lane::wire::Wire;

/// Encodes a response, with the producers of a page's messages if any is known.
pub(super) fn encode_response(cx: &Context, response: &Response) -> Vec<u8> {
    let mut payload = response.encode();
    if let Response::Page { messages, .. } = response {
        let heads = messages.iter().map(|message| &message.head);
        let records = Vec::from_iter(heads.map(|head| cx.producers().of(head)));
        if records.iter().any(Option::is_some) {
            records.put(&mut payload);
        }
    }
    payload
}

/// Decodes a response, and gives the messages of a page this node's keys for their producers.
pub(super) fn decode_response(cx: &mut Context, mut payload: &[u8]) -> Option<Response> {
    let mut response = Response::get(&mut payload).ok()?;
    if let Response::Page { messages, .. } = &mut response {
        let records = Vec::<Option<&str>>::decode(payload).unwrap_or_default();
        for (message, record) in messages.iter_mut().zip(records) {
            if let Some(record) = record {
                message.head = cx.attribute(message.head, record);
            }
        }
    }
    Some(response)
}
