//! Splits messages into frames, and joins the frames of a body.

use packhorse_amqp091::{Frame, Method, Properties};

const PERSISTENT: u8 = 2;

/// A message and where it is sent.
#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    /// The exchange. The default exchange has the empty name.
    pub exchange: &'a str,
    /// The routing key.
    pub key: &'a str,
    /// Whether the broker must return the message if no queue takes it.
    pub mandatory: bool,
    /// The properties, which include the headers.
    pub properties: Properties<'a>,
    /// The body.
    pub body: &'a [u8],
}

impl<'a> Publish<'a> {
    /// Returns a message without properties that is not mandatory.
    pub fn new(exchange: &'a str, key: &'a str, body: &'a [u8]) -> Publish<'a> {
        Publish {
            exchange,
            key,
            mandatory: false,
            properties: Properties::default(),
            body,
        }
    }

    /// Like [`Publish::new`], with the persistent delivery mode.
    pub fn persistent(exchange: &'a str, key: &'a str, body: &'a [u8]) -> Publish<'a> {
        let mut message = Publish::new(exchange, key, body);
        message.properties.delivery_mode = Some(PERSISTENT);
        message
    }

    /// Appends the method, the content header, and the body in frames of at most `frame_bytes`.
    pub fn encode(&self, channel: u16, frame_bytes: usize, out: &mut Vec<u8>) {
        let method = Method::Publish {
            exchange: self.exchange,
            key: self.key,
            mandatory: self.mandatory,
            immediate: false,
        };

        Frame::Method(method).encode(channel, out);
        Frame::Header(self.body.len() as u64, self.properties).encode(channel, out);
        Frame::encode_body(self.body, frame_bytes, channel, out);
    }
}

/// Joins the body frames of one incoming message at a time.
#[derive(Debug, Default)]
pub struct BodyAssembler {
    /// The length that the content header has announced. `None` between messages.
    length: Option<u64>,
    body: Vec<u8>,
}

impl BodyAssembler {
    /// Takes the next frame, and returns the body if that frame completes it.
    pub fn push(&mut self, frame: &Frame<'_>) -> Option<Vec<u8>> {
        match frame {
            Frame::Header(length, _) => {
                self.length = Some(*length);
                self.body.clear();
            }
            Frame::Body(part) => self.body.extend_from_slice(part),
            Frame::Method(_) | Frame::Heartbeat => return None,
        }

        if self.length != Some(self.body.len() as u64) {
            return None;
        }
        self.length = None;
        Some(std::mem::take(&mut self.body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(length: u64) -> Frame<'static> {
        Frame::Header(length, Properties::default())
    }

    #[test]
    fn a_body_is_complete_at_its_announced_length() {
        let mut assembler = BodyAssembler::default();

        assert_eq!(assembler.push(&header(6)), None);
        assert_eq!(assembler.push(&Frame::Body(b"sad")), None);
        assert_eq!(assembler.push(&Frame::Heartbeat), None);

        let body = assembler.push(&Frame::Body(b"dle"));
        assert_eq!(body, Some(b"saddle".to_vec()));
    }

    #[test]
    fn an_empty_body_has_no_frame() {
        let mut assembler = BodyAssembler::default();

        assert_eq!(assembler.push(&header(0)), Some(Vec::new()));
    }
}
