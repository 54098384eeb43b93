//! Who has sent a message: a key in its head, and the record that the key stands for
//! (`docs/formats/producers.md`).
//!
//! The key takes no space. Only an *opaque* message, whose bytes the broker does not interpret,
//! needs [`Head::message_format`]. Such a message has no header, and so never has
//! [`HeadFlags::DURABLE_SAID`]. With that flag, the field therefore holds the key instead. Its top
//! bit then says that the flag is set only for the key's sake.

use crate::{Head, HeadFlags};
use alloc::format;
use alloc::string::String;

/// Set beside a key if the producer's header did not have `durable=true`.
const DURABLE_UNSAID: u32 = 1 << 31;
/// Separates the fields of an encoded record. No field contains a control character.
const SEPARATOR: char = '\n';
/// Maximum length of a field of a record.
const FIELD_BYTES: usize = 255;

/// Stands for a [`ProducerRecord`] on one node. It has 31 bits, and is not 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerKey(u32);

impl ProducerKey {
    /// Returns the key with the low 31 bits of `bits`, unless they are all 0.
    pub fn new(bits: u32) -> Option<ProducerKey> {
        match bits & !DURABLE_UNSAID {
            0 => None,
            key => Some(ProducerKey(key)),
        }
    }

    /// Returns the key as a number.
    pub fn get(self) -> u32 {
        self.0
    }
}

impl Head {
    /// Returns the AMQP `message-format` of a delivery. It is 0 unless the message is opaque.
    #[inline]
    pub fn delivery_format(&self) -> u32 {
        if self.flags.has(HeadFlags::DURABLE_SAID) {
            0
        } else {
            self.message_format
        }
    }

    /// Returns whether the content has a vendor's format, which the broker does not interpret.
    #[inline]
    pub fn is_opaque(&self) -> bool {
        self.delivery_format() != 0
    }

    /// Returns whether the producer's header had `durable=true`.
    #[inline]
    pub fn says_durable(&self) -> bool {
        self.flags.has(HeadFlags::DURABLE_SAID) && self.message_format & DURABLE_UNSAID == 0
    }

    /// Makes the outgoing header have `durable=true`. An opaque message has no header.
    pub fn say_durable(&mut self) {
        if !self.is_opaque() {
            self.message_format &= !DURABLE_UNSAID;
            self.flags = self.flags.with(HeadFlags::DURABLE_SAID);
        }
    }

    /// Returns the key of the message's producer, if that was recorded.
    #[inline]
    pub fn producer(&self) -> Option<ProducerKey> {
        if self.flags.has(HeadFlags::DURABLE_SAID) {
            ProducerKey::new(self.message_format)
        } else {
            None
        }
    }

    /// Returns the head with this producer's key, if there is one. An opaque message gets none.
    #[must_use]
    pub fn with_producer(mut self, key: Option<ProducerKey>) -> Head {
        let Some(key) = key.filter(|_| !self.is_opaque()) else {
            return self;
        };

        self.message_format = if self.says_durable() {
            key.0
        } else {
            key.0 | DURABLE_UNSAID
        };
        self.flags = self.flags.with(HeadFlags::DURABLE_SAID);
        self
    }

    /// Reverses [`Head::with_producer`].
    #[inline]
    #[must_use]
    pub fn without_producer(mut self) -> Head {
        if self.flags.has(HeadFlags::DURABLE_SAID) {
            if !self.says_durable() {
                self.flags = self.flags.without(HeadFlags::DURABLE_SAID);
            }
            self.message_format = 0;
        }
        self
    }
}

/// A producer, as the broker knew it at the send. A text that does not apply is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerRecord {
    /// The user whom the broker has authenticated.
    pub user: String,
    /// The name that a client without an account has given.
    pub unverified_user: String,
    /// The protocol's name.
    pub protocol: String,
    /// The peer's network address.
    pub peer: String,
    /// The id of the connection on its node.
    pub connection: String,
    /// The name that the client has given itself.
    pub client: String,
    /// The node of the cluster that has accepted the message.
    pub node: String,
}

impl ProducerRecord {
    /// Returns the stored form. Each field is cut to 255 bytes, and loses its control characters.
    pub fn encode(&self) -> String {
        let fields = [
            &self.user,
            &self.unverified_user,
            &self.protocol,
            &self.peer,
            &self.connection,
            &self.client,
            &self.node,
        ];

        let mut text = String::new();
        for field in fields {
            let field = &field[..field.floor_char_boundary(FIELD_BYTES)];
            text += &format!("{}{SEPARATOR}", field.replace(char::is_control, "?"));
        }
        text
    }

    /// Reverses [`ProducerRecord::encode`]. Missing fields are empty, and further ones are ignored.
    pub fn decode(text: &str) -> ProducerRecord {
        let mut fields = text.split(SEPARATOR);
        let mut next = || fields.next().unwrap_or_default().into();
        ProducerRecord {
            user: next(),
            unverified_user: next(),
            protocol: next(),
            peer: next(),
            connection: next(),
            client: next(),
            node: next(),
        }
    }

    /// Returns the authenticated user of an encoded record.
    pub fn user_of(text: &str) -> &str {
        text.split(SEPARATOR).next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ContentFormat;

    fn head(message_format: u32, flags: HeadFlags) -> Head {
        Head {
            arrived_ms: 5,
            ttl_ms: 7,
            message_format,
            priority: 4,
            flags,
            format: ContentFormat::Amqp10,
        }
    }

    #[test]
    fn a_key_changes_nothing_that_a_consumer_sees() {
        for flags in (0..=u8::MAX).map(HeadFlags) {
            for key in [1, u32::MAX].map(|bits| ProducerKey::new(bits).unwrap()) {
                let plain = head(0, flags);
                let mut marked = plain.with_producer(Some(key));
                assert_eq!(plain.producer(), None);
                assert_eq!(marked.producer(), Some(key));
                assert_eq!(marked.delivery_format(), 0);
                assert_eq!(marked.says_durable(), flags.has(HeadFlags::DURABLE_SAID));
                assert_eq!(marked.without_producer(), plain);

                marked.say_durable();
                assert!(marked.says_durable());
                assert_eq!(marked.producer(), Some(key));
            }
        }
    }

    #[test]
    fn a_vendor_format_never_reads_as_a_key() {
        for format in [1, 0x8001_3700, u32::MAX] {
            let opaque = head(format, HeadFlags::PERSISTENT);
            let mut changed = opaque.with_producer(ProducerKey::new(9)).without_producer();
            changed.say_durable();
            assert_eq!(changed, opaque);
            assert_eq!(opaque.producer(), None);
            assert_eq!(opaque.delivery_format(), format);
        }
    }

    #[test]
    fn a_client_cannot_write_into_another_field() {
        let record = ProducerRecord {
            unverified_user: "x\namqp\n10.0.0.1".into(),
            client: "é".repeat(200),
            node: "a".into(),
            ..ProducerRecord::default()
        };
        let expected = ProducerRecord {
            unverified_user: "x?amqp?10.0.0.1".into(),
            client: "é".repeat(127),
            ..record.clone()
        };
        assert_eq!(ProducerRecord::decode(&record.encode()), expected);
    }
}
