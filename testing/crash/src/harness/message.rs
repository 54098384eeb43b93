//! Encodes and decodes the messages of a run.

use packhorse_client_core::{Body, BodySection, Draft, Limits, MessageView};
use packhorse_history::body::{self, Checked};
use packhorse_history::{Event, MessageId};

/// The attributes of a message to encode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Kind {
    /// Size of the body in bytes.
    pub(super) size: usize,
    /// Whether the message must survive a restart.
    pub(super) persistent: bool,
    /// Priority, from 0 to 9.
    pub(super) priority: u8,
}

/// Encodes messages into one buffer.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    body: Vec<u8>,
    bytes: Vec<u8>,
}

impl Encoder {
    /// Returns the whole message, and the CRC of its body's filler. `origin` becomes its correlation id.
    pub(super) fn encode_about(
        &mut self,
        run: u64,
        message: MessageId,
        kind: Kind,
        origin: Option<u64>,
    ) -> (&[u8], u32) {
        self.body.resize(kind.size, 0);
        let crc =
            body::fill(run, message, &mut self.body).expect("long enough, and sequences are small");
        self.bytes.clear();
        let mut draft = Draft::new(Body::Data(&self.body));
        draft.durable = Some(kind.persistent);
        draft.priority = Some(kind.priority);
        draft.properties.correlation_id = origin.map(packhorse_client_core::MessageId::Ulong);
        draft.encode(&mut self.bytes);
        (&self.bytes, crc)
    }
}

/// The fields of a received message that the harness checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    /// The message's id, read from its body.
    pub(super) message: MessageId,
    /// Whether the body is intact.
    pub(super) whole: bool,
    /// The delivery count.
    pub(super) count: u32,
    /// The dead-letter reason, or empty if the message is not a dead letter.
    pub(super) reason: String,
    /// The origin from the correlation id, if there is one.
    pub(super) origin: Option<u64>,
}

impl Seen {
    /// Returns the event that records this delivery.
    pub(super) fn event<'q>(&self, consumer: u32, queue: &'q str) -> Event<'q> {
        let Seen {
            message,
            whole,
            count,
            ..
        } = *self;
        Event::Recv {
            message,
            consumer,
            queue,
            delivery_count: count,
            redelivered: count > 0,
            crc_ok: whole,
            tx: None,
        }
    }

    /// Decodes a message and verifies its body.
    pub(super) fn of(run: u64, bytes: &[u8]) -> Seen {
        let limits = Limits {
            message_head_bytes: u32::MAX,
            ..Limits::default()
        };
        let Ok(view) = MessageView::parse(bytes, &limits) else {
            return Seen {
                message: MessageId::NONE,
                whole: false,
                count: 0,
                reason: String::new(),
                origin: None,
            };
        };

        let checked = match view.body().next() {
            Some(BodySection::Data(data)) => body::check(run, data),
            _ => Checked::Unreadable,
        };
        let (message, whole) = checked.for_recv();
        let origin = match view.properties().correlation_id {
            Some(packhorse_client_core::MessageId::Ulong(origin)) => Some(origin),
            _ => None,
        };
        let reason = view
            .message_annotations()
            .and_then(|map| map.get("x-opt-packhorse-reason"));
        Seen {
            message,
            whole,
            count: view.header().delivery_count.unwrap_or(0),
            reason: reason
                .and_then(|value| value.as_str().map(str::to_owned))
                .unwrap_or_default(),
            origin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let mut encoder = Encoder::default();
        for sequence in 0..200 {
            let message = MessageId::new(3, sequence);
            let kind = Kind {
                size: 16 + 20 * sequence as usize,
                persistent: true,
                priority: 4,
            };
            let (bytes, _) = encoder.encode_about(9, message, kind, None);
            assert!(bytes.len() <= kind.size + 64, "{kind:?}");

            let seen = Seen::of(9, bytes);
            assert_eq!(
                seen,
                Seen {
                    message,
                    whole: true,
                    count: 0,
                    reason: String::new(),
                    origin: None
                }
            );

            let (bytes, _) = encoder.encode_about(9, message, kind, Some(sequence));
            assert_eq!(Seen::of(9, bytes).origin, Some(sequence));
            assert_eq!(Seen::of(8, bytes).message, MessageId::NONE);
        }
    }
}
