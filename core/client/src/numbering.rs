//! Numbers a producer's messages across connections, so that the broker stores a resent message
//! only once (`docs/formats/amqp-dedup.md`).
//!
//! The caller keeps the messages. A producer has one address. After a reconnect it attaches with
//! [`Client::numbered_sender`], and resends each unconfirmed message under its original number. The
//! broker cannot tell whether it has stored a number below the [`floor`] in its reply, and rejects
//! such a message with `packhorse:dedup-lost`.

use crate::client::{Client, SenderOptions};
use alloc::collections::BTreeSet;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{DeliveryState, Map, TransactionalState};
use packhorse_amqp10::engine::{AttachFrame, LinkId, Misuse, Piece, SendParams, SessionId};
use packhorse_amqp10::producer::{self, Opening, Tag};

/// A producer's id, its next message number and the numbers that are not confirmed.
#[derive(Clone, Debug)]
pub struct Numbering {
    producer: [u8; 16],
    next: u64,
    unconfirmed: BTreeSet<u64>,
}

impl Numbering {
    /// Creates the numbering of a new producer. `producer` must be a UUID that no other producer
    /// has.
    #[must_use]
    pub fn new(producer: [u8; 16]) -> Numbering {
        Numbering {
            producer,
            next: 0,
            unconfirmed: BTreeSet::new(),
        }
    }

    /// Assigns the number for a message that is sent for the first time.
    pub fn draw(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        self.unconfirmed.insert(number);
        number
    }

    /// Marks a message as confirmed or abandoned, so that it is not resent.
    pub fn done(&mut self, number: u64) {
        self.unconfirmed.remove(&number);
    }

    /// Returns the numbers to resend after a reconnect, in ascending order.
    pub fn unconfirmed(&self) -> impl Iterator<Item = u64> + '_ {
        self.unconfirmed.iter().copied()
    }

    fn lowest(&self) -> u64 {
        self.unconfirmed.first().copied().unwrap_or(self.next)
    }

    pub(crate) fn opening(&self) -> Opening {
        Opening {
            producer: self.producer,
            lowest: self.lowest(),
            next: self.next,
        }
    }

    /// Returns the delivery-tag for the message with this number.
    fn tag(&self, number: u64) -> [u8; 16] {
        Tag {
            number,
            lowest: self.lowest().min(number),
        }
        .bytes()
    }
}

impl Client {
    /// As [`Client::sender`], for a producer that numbers its messages. Check the [`floor`] of the
    /// broker's reply before using [`Client::send_numbered`]: a broker without one stores a resent
    /// message twice.
    ///
    /// # Errors
    ///
    /// As [`Client::sender`].
    pub fn numbered_sender(
        &mut self,
        session: SessionId,
        options: &SenderOptions<'_>,
        numbering: &Numbering,
    ) -> Result<LinkId, Misuse> {
        let properties = numbering.opening().encoded();
        let properties = Map::from_encoded(&properties, &Limits::default()).ok();
        self.attach_sender(session, options, properties)
    }

    /// As [`Client::send`], under a number that [`Numbering::draw`] gave.
    ///
    /// # Errors
    ///
    /// As [`Client::send`].
    pub fn send_numbered(
        &mut self,
        link: LinkId,
        token: u64,
        numbering: &Numbering,
        number: u64,
        pieces: &[Piece<'_>],
    ) -> Result<u32, Misuse> {
        self.connection
            .send(link, &params(token, &numbering.tag(number)), pieces)
    }

    /// As [`Client::begin_message`], under a number that [`Numbering::draw`] gave.
    ///
    /// # Errors
    ///
    /// As [`Client::begin_message`].
    pub fn begin_numbered(
        &mut self,
        link: LinkId,
        token: u64,
        numbering: &Numbering,
        number: u64,
    ) -> Result<(), Misuse> {
        self.connection
            .begin_delivery(link, &params(token, &numbering.tag(number)))
    }

    /// As [`Client::send_numbered`], in the transaction `txn`. Call [`Numbering::done`] when the
    /// transaction has committed, and not when the message's outcome arrives.
    ///
    /// # Errors
    ///
    /// As [`Client::send`].
    pub fn send_numbered_in(
        &mut self,
        txn: &[u8],
        link: LinkId,
        token: u64,
        numbering: &Numbering,
        number: u64,
        pieces: &[Piece<'_>],
    ) -> Result<u32, Misuse> {
        let tag = numbering.tag(number);
        let state = DeliveryState::Transactional(TransactionalState {
            txn_id: txn,
            outcome: None,
        });
        let params = SendParams {
            state: Some(&state),
            ..params(token, &tag)
        };
        self.connection.send(link, &params, pieces)
    }
}

fn params(token: u64, tag: &[u8; 16]) -> SendParams<'_> {
    SendParams {
        token,
        tag: Some(tag),
        ..SendParams::default()
    }
}

/// Returns the number below which the broker knows nothing about the producer, or `None` if it does
/// not support numbering.
#[must_use]
pub fn floor(attach: &AttachFrame<'_>) -> Option<u64> {
    producer::floor(attach.decode().properties)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_confirmed_keeps_its_number_and_holds_the_lowest() {
        let mut numbering = Numbering::new([1; 16]);
        assert_eq!(
            numbering.opening(),
            Opening {
                producer: [1; 16],
                lowest: 0,
                next: 0
            }
        );

        assert_eq!(
            [numbering.draw(), numbering.draw(), numbering.draw()],
            [0, 1, 2]
        );

        numbering.done(1);
        assert_eq!(
            Tag::read(&numbering.tag(2)),
            Some(Tag {
                number: 2,
                lowest: 0
            })
        );

        numbering.done(0);
        assert_eq!(
            numbering.opening(),
            Opening {
                producer: [1; 16],
                lowest: 2,
                next: 3
            }
        );
        assert_eq!(numbering.unconfirmed().collect::<alloc::vec::Vec<_>>(), [2]);

        numbering.done(2);
        assert_eq!(
            numbering.opening(),
            Opening {
                producer: [1; 16],
                lowest: 3,
                next: 3
            }
        );

        // An abandoned message can still be sent.
        assert_eq!(
            Tag::read(&numbering.tag(1)),
            Some(Tag {
                number: 1,
                lowest: 1
            })
        );
    }
}
