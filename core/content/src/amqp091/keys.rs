//! The routing keys that a message has besides its first, which route it again when it becomes a
//! dead letter.
//!
//! They are usually those in the header `CC`. If they differ, the content begins with a
//! delivery-annotations section that has them. No client can store that section, and no consumer
//! gets it, so `BCC` stays blind.

use super::{ROUTING_KEY, extras};
use packhorse_amqp10::codec::{self, ValueWriter};
use packhorse_amqp10::message::{MessageView, Section};
use packhorse_amqp091::{Table, Value};

/// The delivery annotation with a table that has the `CC` and `BCC` in force.
const ANNOTATION: &str = "x-opt-packhorse-routing-keys";

fn lists(headers: Table<'_>) -> impl Iterator<Item = (&str, Value<'_>)> {
    headers
        .iter()
        .filter(|(name, _)| matches!(*name, "CC" | "BCC"))
}

/// Returns the further routing keys in the headers `CC` and `BCC`.
pub fn routing_keys(headers: Table<'_>) -> impl Iterator<Item = &str> {
    lists(headers)
        .flat_map(|(_, list)| list.items())
        .filter_map(Value::as_text)
}

/// Returns all routing keys of AMQP 1.0 content that is in `queue`.
pub fn stored_routing_keys<'a>(content: &'a [u8], queue: &'a str) -> Vec<&'a str> {
    let view = MessageView::stored(content);
    let first = view.message_annotation(ROUTING_KEY);
    let first = first.and_then(|key| key.as_text()).unwrap_or(queue);

    Vec::from_iter(routing_keys(in_force(&view)).chain([first]))
}

/// Returns the encoded headers by which stored content is routed, given those that its consumers
/// see.
pub fn routing_headers(content: &[u8], shown: Table<'_>) -> Vec<u8> {
    let others = shown
        .iter()
        .filter(|(name, _)| !matches!(*name, "CC" | "BCC"));
    Table::encode(others.chain(lists(in_force(&MessageView::stored(content)))))
}

/// Returns a table whose `CC` and `BCC` route the message.
pub(super) fn in_force<'a>(view: &MessageView<'a>) -> Table<'a> {
    hidden(view)
        .or_else(|| extras(view)?.headers)
        .unwrap_or_default()
}

/// Returns the table that [`put_hidden`] has stored, if any.
pub(super) fn hidden<'a>(view: &MessageView<'a>) -> Option<Table<'a>> {
    let table = view.delivery_annotations()?.get(ANNOTATION)?.as_binary()?;
    Some(Table(table))
}

/// Returns whether content begins with the section that [`put_hidden`] writes.
#[inline]
pub(crate) fn has_hidden(content: &[u8]) -> bool {
    // These bytes are the descriptor of the delivery annotations.
    matches!(content, [0x00, 0x53, 0x71, ..])
}

/// Writes the section that puts the `CC` and `BCC` of `headers` in force. It must be the first of
/// its content.
pub(super) fn put_hidden(out: &mut Vec<u8>, headers: Table<'_>) {
    put_hidden_with(out, headers, &[]);
}

/// As [`put_hidden`], and adds entries that a client must not be able to forge.
pub(super) fn put_hidden_with<'a>(
    out: &mut Vec<u8>,
    headers: Table<'a>,
    others: &[(&'a str, Value<'a>)],
) {
    let table = Table::encode(lists(headers).chain(others.iter().copied()));
    codec::put_descriptor(out, Section::DeliveryAnnotations.code().into());
    ValueWriter::map(out, |map| {
        codec::put_symbol(map.next(), ANNOTATION);
        codec::put_binary(map.next(), &table);
    });
}
