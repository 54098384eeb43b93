//! Message ids and correlation ids, in the form in which they are indexed and compared.
//!
//! That form is the id's bytes without its type, because each client prints a typed id differently.

use crate::amqp10::{jms_correlation_id, typed_id, uuid};
use crate::amqp091::pulled::UUID_PREFIX;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_amqp10::codec::MessageId;
use packhorse_amqp10::message::MessageView;
use packhorse_model::{ContentFormat, Head};
use packhorse_openwire::Message;
use std::fmt::{self, Write};

/// Visits a message's id and then its correlation id, unless that is the same. `start` is the first
/// part of `length` bytes of stored content.
pub fn for_each_id(head: &Head, start: &[u8], length: u64, visit: &mut dyn FnMut(&[u8])) {
    match head.format {
        ContentFormat::Amqp10 if head.is_opaque() || length == 0 => {}
        ContentFormat::Amqp10 => {
            let properties = MessageView::stored(start).properties();
            if let Some(id) = properties.message_id {
                visit_typed(id, visit);
            }
            if let Some(id) = properties.correlation_id
                && properties.message_id != Some(id)
            {
                visit_typed(id, visit);
            }
        }
        ContentFormat::OpenWire => {
            if let Ok(message) = Message::from_stored(start) {
                visit_openwire(&message, visit);
            }
        }
    }
}

fn visit_typed(id: MessageId<'_>, visit: &mut dyn FnMut(&[u8])) {
    match id {
        MessageId::String(text) => visit(text.as_bytes()),
        MessageId::Binary(bytes) => visit(bytes),
        MessageId::Uuid(bytes) => visit(&bytes),
        MessageId::Ulong(number) => visit(&number.to_be_bytes()),
    }
}

fn visit_openwire(message: &Message<'_>, visit: &mut dyn FnMut(&[u8])) {
    let mut short = ShortText {
        bytes: [0; _],
        length: 0,
    };
    let long;
    let id = if write!(short, "{}", message.message_id).is_ok() {
        &short.bytes[..short.length]
    } else {
        long = message.message_id.to_string();
        long.as_bytes()
    };
    visit(id);

    let Some(correlation) = message.correlation_id else {
        return;
    };
    let correlation = correlation.to_str();
    // A reply to an AMQP requester has that requester's id in the JMS notation.
    match typed_id(&correlation, &mut Vec::new()) {
        Some(typed) => visit_typed(typed, visit),
        None if correlation.as_bytes() == id => {}
        None => visit(correlation.as_bytes()),
    }
}

/// Formats an id of ordinary length without an allocation.
struct ShortText {
    bytes: [u8; 160],
    length: usize,
}

impl Write for ShortText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.length + text.len();
        let free = self.bytes.get_mut(self.length..end).ok_or(fmt::Error)?;
        free.copy_from_slice(text.as_bytes());
        self.length = end;
        Ok(())
    }
}

/// Returns the values of [`for_each_id`] that a person may mean by `typed`.
pub fn id_spellings(typed: &str) -> Vec<Vec<u8>> {
    let mut all = Vec::<Vec<u8>>::new();
    let mut add = |id: &[u8]| {
        if !all.iter().any(|known| known == id) {
            all.push(id.into());
        }
    };

    add(typed.as_bytes());
    if !typed.starts_with("ID:") {
        add(format!("ID:{typed}").as_bytes());
    }

    let bare = typed.strip_prefix(UUID_PREFIX).unwrap_or(typed);
    for prefix in ["", "ID:AMQP_UUID:", "ID:AMQP_ULONG:"] {
        if let Some(id) = typed_id(&format!("{prefix}{bare}"), &mut Vec::new()) {
            visit_typed(id, &mut add);
        }
    }

    // Only an id that is not text is printed in hexadecimal or base64.
    let mut from_hex = Vec::new();
    typed_id(&format!("ID:AMQP_BINARY:{typed}"), &mut from_hex);
    for bytes in [from_hex, BASE64_STANDARD.decode(typed).unwrap_or_default()] {
        if str::from_utf8(&bytes).is_err() {
            add(&bytes);
        }
    }
    all
}

/// Returns a message's id as text that [`id_spellings`] understands.
pub fn message_id_text(head: &Head, start: &[u8]) -> Option<String> {
    if head.format == ContentFormat::OpenWire {
        return Some(Message::from_stored(start).ok()?.message_id.to_string());
    }

    Some(match MessageView::stored(start).properties().message_id? {
        MessageId::String(text) => text.into(),
        MessageId::Ulong(number) => number.to_string(),
        MessageId::Uuid(bytes) => uuid("", bytes).into(),
        binary @ MessageId::Binary(_) => jms_correlation_id(binary).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp10::{jms_message_id, opaque_head};
    use packhorse_amqp10::codec::Properties;

    #[test]
    fn an_id_is_found_as_any_client_prints_it() {
        let head = opaque_head(0, true, 0);
        for (id, plain) in [
            (MessageId::String("order-7"), "order-7"),
            (MessageId::String("ID:a:1"), "a:1"),
            (MessageId::Ulong(42), "42"),
            (
                MessageId::Uuid([0xab; 16]),
                "ABABABAB-ABAB-ABAB-ABAB-ABABABABABAB",
            ),
            (MessageId::Binary(&[0xff, 0]), "/wA="),
        ] {
            let mut content = Vec::new();
            let properties = Properties {
                message_id: Some(id),
                correlation_id: Some(id),
                ..Properties::default()
            };
            properties.encode(&mut content);
            let mut stored = Vec::new();
            for_each_id(&head, &content, 1000, &mut |id| stored.push(id.to_vec()));
            assert_eq!(stored.len(), 1);

            let ours = message_id_text(&head, &content).unwrap();
            for typed in [plain, &ours, &jms_message_id(id)] {
                assert!(id_spellings(typed).contains(&stored[0]), "{typed}");
            }
        }
    }
}
