//! The deliveries of a channel that wait for an acknowledgement, by number and by message id.

use packhorse_catalog::stable_hash;
use packhorse_engine::mail::TxnHandle;
use packhorse_model::{Outcome, SortedMap, SortedSet};
use packhorse_session::links::DeliveryId;
use std::ops::{Bound, RangeInclusive};

/// Identifies a delivery to the client. Numbers ascend over all subscribers of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AckId {
    pub(crate) subscriber: u32,
    pub(crate) number: u64,
}

/// Returns the ids of one subscriber, or of all.
pub(super) fn all_of(subscriber: Option<u32>) -> RangeInclusive<AckId> {
    let first = AckId {
        subscriber: subscriber.unwrap_or(0),
        number: 0,
    };
    let last = AckId {
        subscriber: subscriber.unwrap_or(u32::MAX),
        number: u64::MAX,
    };
    first..=last
}

pub(super) struct Sent {
    pub(super) delivery: DeliveryId,
    pub(super) bytes: u64,
    /// The hash of its message id.
    pub(super) message: u64,
}

/// A delivery that is settled in an open transaction.
pub(super) struct Deferred {
    pub(super) id: AckId,
    pub(super) sent: Sent,
    /// The outcome of a `NACK`, or `None` for an `ACK`.
    pub(super) failure: Option<Outcome>,
}

#[derive(Default)]
pub(super) struct Unacked {
    sent: SortedMap<AckId, Sent>,
    by_message: SortedSet<(u64, AckId)>,
    /// The deliveries that are settled in open transactions. `None` acknowledges.
    deferred: SortedMap<(TxnHandle, AckId), (Sent, Option<Outcome>)>,
    /// The number before that of the first delivery.
    base: u64,
    last_number: u64,
}

impl Unacked {
    /// Makes the numbers begin at a random one, before the first delivery. Otherwise a client that
    /// reconnects and then acknowledges an earlier delivery would remove another message.
    pub(super) fn randomize(&mut self, nonce: [u8; 16]) {
        self.base = u64::from(u128::from_le_bytes(nonce) as u32);
        self.last_number = self.base;
    }

    pub(super) fn has_delivered(&self) -> bool {
        self.last_number > self.base
    }

    pub(super) fn was_delivered(&self, number: u64) -> bool {
        self.base < number && number <= self.last_number
    }

    pub(super) fn next_id(&mut self, subscriber: u32) -> AckId {
        self.last_number += 1;
        AckId {
            subscriber,
            number: self.last_number,
        }
    }

    pub(super) fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(super) fn contains(&self, id: AckId) -> bool {
        self.sent.contains_key(&id)
    }

    /// Returns whether a subscriber holds any delivery up to this number.
    pub(super) fn has_up_to(&self, subscriber: u32, number: u64) -> bool {
        let oldest = self.sent.range(all_of(Some(subscriber))).next();
        oldest.is_some_and(|(id, _)| id.number <= number)
    }

    pub(super) fn put(&mut self, id: AckId, sent: Sent) {
        self.by_message.insert((sent.message, id));
        self.sent.insert(id, sent);
    }

    /// Returns the deliveries of a message, to one subscriber or to any.
    pub(super) fn find_all(
        &self,
        message_id: &str,
        subscriber: Option<u32>,
    ) -> impl Iterator<Item = AckId> {
        let message = stable_hash(message_id.as_bytes());
        let (first, last) = all_of(subscriber).into_inner();
        self.by_message
            .range((message, first)..=(message, last))
            .map(|(_, id)| *id)
    }

    /// Returns the subscribers that have unacknowledged deliveries.
    pub(super) fn subscribers(&self) -> impl Iterator<Item = u32> {
        // Ids sort by subscriber first, so one lookup skips all deliveries of a subscriber.
        let from = |subscriber| {
            let first = AckId {
                subscriber,
                number: 0,
            };
            self.sent.range(first..).next().map(|(id, _)| id.subscriber)
        };
        std::iter::successors(from(0), move |previous| from(previous.checked_add(1)?))
    }

    pub(super) fn pop(&mut self, range: RangeInclusive<AckId>) -> Option<(AckId, Sent)> {
        let (id, sent) = self.sent.extract_if(range, |_, _| true).next()?;
        self.by_message.remove(&(sent.message, id));
        Some((id, sent))
    }

    pub(super) fn defer(
        &mut self,
        txn: TxnHandle,
        id: AckId,
        sent: Sent,
        failure: Option<Outcome>,
    ) {
        self.deferred.insert((txn, id), (sent, failure));
    }

    /// Takes what a transaction has settled, for one subscriber or for all.
    pub(super) fn take_deferred(&mut self, txn: TxnHandle, of: Option<u32>) -> Vec<Deferred> {
        let (first, last) = all_of(of).into_inner();
        let taken = self
            .deferred
            .extract_if((txn, first)..=(txn, last), |_, _| true);
        taken
            .map(|((_, id), (sent, failure))| Deferred { id, sent, failure })
            .collect()
    }

    /// Returns the first transaction after `previous` that has settled a delivery.
    pub(super) fn next_transaction(&self, previous: Option<TxnHandle>) -> Option<TxnHandle> {
        let from = previous.map_or(Bound::Unbounded, |txn| {
            Bound::Excluded((txn, *all_of(None).end()))
        });
        self.deferred
            .range((from, Bound::Unbounded))
            .next()
            .map(|((txn, _), _)| *txn)
    }
}
