//! Verifies that a message belongs to this run and is unchanged.

use super::findings::Findings;
use super::options::Bench;
use crate::End;
use packhorse_client_core::{Body, BodySection, Draft, Limits, MessageView};
use packhorse_history::MessageId;
use packhorse_history::body::{self, Checked};

/// Checks received messages against what all messages of the run have in common.
pub(super) struct Verifier {
    run: u64,
    size: usize,
    /// The header of the data section, which directly precedes the body.
    prefix: Vec<u8>,
}

impl Verifier {
    pub(super) fn new(bench: &Bench, run: u64) -> Verifier {
        Verifier {
            run,
            size: bench.size,
            prefix: message_head(bench.size, None),
        }
    }

    /// Returns the id of a message from `queue`, and records it if it is corrupt. Fails for a
    /// message of another run.
    pub(super) fn identify(
        &self,
        bytes: &[u8],
        queue: &str,
        findings: &mut Findings,
    ) -> Result<MessageId, End> {
        match self.check(bytes) {
            Checked::Intact(message) => Ok(message),
            Checked::Corrupt(message) => {
                findings.record_corrupt(message);
                Ok(message)
            }
            Checked::Unreadable | Checked::OtherRun(_) => Err(not_empty(queue)),
        }
    }

    /// Identifies a message, and verifies its body.
    pub(super) fn check(&self, bytes: &[u8]) -> Checked {
        // Usually the body is the end of the message. Parsing is needed only if the broker has
        // added a footer or the size differs.
        let at = bytes.len().saturating_sub(self.size);
        if bytes[..at].ends_with(&self.prefix) {
            let checked = body::check(self.run, &bytes[at..]);
            if matches!(checked, Checked::Intact(_)) {
                return checked;
            }
        }

        let limits = Limits {
            message_head_bytes: u32::MAX,
            ..Limits::default()
        };
        let Ok(view) = MessageView::parse(bytes, &limits) else {
            return Checked::Unreadable;
        };

        match view.body().next() {
            Some(BodySection::Data(data)) => match body::check(self.run, data) {
                // A valid checksum does not rule out a body of the wrong size.
                Checked::Intact(message) if data.len() != self.size => Checked::Corrupt(message),
                checked => checked,
            },
            _ => Checked::Unreadable,
        }
    }
}

/// Returns what precedes a body of `size` bytes in an encoded message.
pub(super) fn message_head(size: usize, durable: Option<bool>) -> Vec<u8> {
    let mut head = Vec::new();
    Draft {
        durable,
        ..Draft::new(Body::Data(&vec![0; size]))
    }
    .encode(&mut head);
    head.truncate(head.len() - size);
    head
}

/// Returns the error for a queue that holds messages from outside this run.
pub(super) fn not_empty(queue: &str) -> End {
    End::Refused(format!(
        "{queue} holds messages that this run did not send, which were left in place; use an empty queue, or delete \
         this one"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use packhorse_history::MessageId;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    #[test]
    fn a_message_is_checked_with_whatever_stands_around_its_body() {
        let bench = Line::parse_from(["bench", "--size", "100"]).bench;
        let verifier = Verifier::new(&bench, 5);
        let message = MessageId::new(3, 4);
        let mut body = [0; 100];
        body::fill(5, message, &mut body).unwrap();
        let encode = |draft: Draft<'_>| {
            let mut bytes = Vec::new();
            draft.encode(&mut bytes);
            bytes
        };
        let plain = encode(Draft {
            durable: Some(true),
            ..Draft::new(Body::Data(&body))
        });
        assert_eq!(verifier.check(&plain), Checked::Intact(message));
        let footer = [&plain[..], &[0x00, 0x53, 0x78, 0xc1, 0x01, 0x00]].concat();
        assert_eq!(verifier.check(&footer), Checked::Intact(message));
        let mut changed = plain.clone();
        *changed.last_mut().unwrap() ^= 1;
        assert_eq!(verifier.check(&changed), Checked::Corrupt(message));
        let mut longer = [0; 120];
        body::fill(5, message, &mut longer).unwrap();
        assert_eq!(
            verifier.check(&encode(Draft::new(Body::Data(&longer)))),
            Checked::Corrupt(message)
        );
        body::fill(6, message, &mut body).unwrap();
        assert_eq!(
            verifier.check(&encode(Draft::new(Body::Data(&body)))),
            Checked::OtherRun(6)
        );
        assert_eq!(
            verifier.check(&encode(Draft::new(Body::Text("hello")))),
            Checked::Unreadable
        );
        assert_eq!(verifier.check(b""), Checked::Unreadable);
    }
}
