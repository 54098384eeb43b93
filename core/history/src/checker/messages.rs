//! The state of each message: its send and the reply, and each delivery with its outcome.
//!
//! Plain vectors hold about 64 bytes per message and 80 per delivery. Everything is kept until the
//! end, so that the result does not depend on the order in which files are read.

use crate::event::MessageId;
use packhorse_model::{Map, SortedMap};

/// Marks an absent index.
pub(crate) const NONE: u32 = u32::MAX;

/// The location of an event: its file index and line number, packed into one integer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(u64);

impl Place {
    pub(crate) fn new(file: usize, line: u64) -> Place {
        Place((file as u64) << 40 | line)
    }

    pub(crate) fn file(self) -> usize {
        (self.0 >> 40) as usize
    }

    pub(crate) fn line(self) -> u64 {
        self.0 & ((1 << 40) - 1)
    }

    /// Returns false for the default value, which stands for an event that did not happen.
    pub(crate) fn is_some(self) -> bool {
        self.0 != 0
    }
}

/// The broker's answer to a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Unknown,
    Confirmed,
    Refused,
    /// Sent in a transaction that was not committed.
    RolledBack,
}

/// A message as its sender recorded it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub(crate) sequence: u64,
    pub(crate) at: u64,
    pub(crate) place: Place,
    /// The time of the reply, or of `sent_unknown`.
    pub(crate) answer_at: u64,
    pub(crate) answer_place: Place,
    pub(crate) queue: u32,
    pub(crate) seen: Seen,
    pub(crate) answer: Answer,
    pub(crate) priority: u8,
    pub(crate) persistent: bool,
    pub(crate) ttl: bool,
    pub(crate) delayed: bool,
    /// The transaction that sent the message, or `NONE`. Once all files are read, `answer` reflects
    /// that transaction's outcome.
    pub(crate) tx: u32,
    /// When the harness corrupted the stored body or made it unreadable.
    pub(crate) damaged_at: Option<u64>,
    /// Whether the message was resent because its connection was lost before the reply.
    pub(crate) is_resent: bool,
}

impl Sent {
    pub(crate) fn in_tx(&self) -> bool {
        self.tx != NONE
    }
}

/// A message's time to live and delivery delay. Each is 0 if the message has none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    pub(crate) ttl_ms: u64,
    pub(crate) delay_ms: u64,
}

/// The heads of a message's linked lists of receipts and letters, newest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) receipts: u32,
    pub(crate) letters: u32,
}

impl Seen {
    /// The state of a message that has not been observed.
    pub(crate) const NOTHING: Seen = Seen {
        receipts: NONE,
        letters: NONE,
    };
}

/// The outcome of a delivery, as its consumer recorded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Not settled, although the end of its link may have returned it.
    Open,
    Acknowledged,
    /// Acknowledged in a transaction with an unknown outcome.
    AcknowledgedInTx,
    /// Acknowledged in a transaction that did not commit, and so returned as failed at an unknown
    /// time.
    RolledBack,
    /// Released, which leaves the delivery count unchanged.
    Released,
    /// Released, but undeliverable to this link or released in a transaction.
    Declined,
    /// Returned as failed, which increments the delivery count.
    Failed,
    Rejected,
}

/// One delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    /// The latest time at which the broker can have sent the delivery.
    pub(crate) at: u64,
    /// The earliest time at which the broker can have sent the delivery, because the link or its
    /// credit did not exist before.
    pub(crate) from: u64,
    pub(crate) place: Place,
    pub(crate) end_at: u64,
    pub(crate) end_place: Place,
    pub(crate) confirm_at: u64,
    pub(crate) confirm_place: Place,
    next: u32,
    pub(crate) consumer: u32,
    pub(crate) queue: u32,
    pub(crate) count: u32,
    /// The transaction that acknowledged the delivery, or `NONE`. Once all files are read, `end`
    /// reflects its outcome.
    pub(crate) tx: u32,
    /// The transaction that returned or rejected the delivery, or `NONE`. Once all files are read,
    /// `end` reflects its outcome.
    pub(crate) returned_in: u32,
    pub(crate) end: End,
    pub(crate) redelivered: bool,
    pub(crate) crc_ok: bool,
    /// Whether the delivery was returned as undeliverable-here.
    pub(crate) not_here: bool,
}

impl Receipt {
    pub(crate) fn new(at: u64, from: u64, place: Place, consumer: u32, queue: u32) -> Receipt {
        Receipt {
            at,
            from,
            place,
            end_at: 0,
            end_place: Place::default(),
            confirm_at: 0,
            confirm_place: Place::default(),
            next: NONE,
            consumer,
            queue,
            count: 0,
            tx: NONE,
            returned_in: NONE,
            end: End::Open,
            redelivered: false,
            crc_ok: true,
            not_here: false,
        }
    }

    /// Returns whether the broker confirmed the delivery's acknowledgement.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirm_place.is_some()
    }

    /// Returns whether the delivery is marked as a first delivery.
    pub(crate) fn is_unflagged(&self) -> bool {
        self.count == 0 && !self.redelivered
    }
}

/// An observation of a message in a dead-letter queue (`dead`) or an expiry queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LetterObservation {
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) dead: bool,
    /// The index of a dead letter's reason.
    pub(crate) reason: u32,
    next: u32,
}

/// One producing link's messages, by ascending sequence.
#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) id: u32,
    pub(crate) sent: Vec<Sent>,
}

impl Producer {
    /// Finds a message in `sent`. Sequences are usually consecutive, which saves the search.
    fn position(&self, sequence: u64) -> Option<usize> {
        let first = self.sent.first()?.sequence;
        let guess = usize::try_from(sequence.checked_sub(first)?).ok()?;
        match self.sent.get(guess) {
            Some(sent) if sent.sequence == sequence => Some(guess),
            _ => self
                .sent
                .binary_search_by_key(&sequence, |sent| sent.sequence)
                .ok(),
        }
    }
}

/// All messages.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    pub(crate) producers: Vec<Producer>,
    by_id: Map<u32, u32>,
    /// The id and index of the producer that was looked up last.
    last: Option<(u32, u32)>,
    pub(crate) receipts: Vec<Receipt>,
    letters: Vec<LetterObservation>,
    /// The index of each reason that a dead letter has given.
    pub(crate) reasons: SortedMap<String, u32>,
    /// Only for the messages that have a time to live or a delay.
    pub(crate) times: Map<MessageId, Timing>,
    /// Messages that were observed without a recorded send. The send may still follow, if its
    /// timestamp is slightly later.
    pub(crate) orphans: Map<MessageId, Seen>,
}

impl Messages {
    fn producer(&mut self, id: u32) -> Option<u32> {
        if self.last.is_none_or(|(last, _)| last != id) {
            self.last = Some((id, *self.by_id.get(&id)?));
        }
        self.last.map(|(_, index)| index)
    }

    /// Records a send. If its sequence number is not above the producer's previous one, returns
    /// that one as the error.
    pub(crate) fn send(&mut self, id: u32, mut sent: Sent) -> Result<(), u64> {
        let index = self.producer(id).unwrap_or_else(|| {
            let index = self.producers.len() as u32;
            self.producers.push(Producer {
                id,
                sent: Vec::new(),
            });
            self.by_id.insert(id, index);
            index
        });
        if let Some(seen) = self.orphans.remove(&MessageId::new(id, sent.sequence)) {
            sent.seen = seen;
        }

        let producer = &mut self.producers[index as usize];
        if let Some(last) = producer
            .sent
            .last()
            .filter(|last| last.sequence >= sent.sequence)
        {
            return Err(last.sequence);
        }
        producer.sent.push(sent);
        Ok(())
    }

    /// Returns the message's send record, if there is one.
    pub(crate) fn sent_mut(&mut self, message: MessageId) -> Option<&mut Sent> {
        let index = self.producer(message.producer)?;
        let producer = &mut self.producers[index as usize];
        let position = producer.position(message.sequence)?;
        producer.sent.get_mut(position)
    }

    /// Like `sent_mut`, but read-only.
    pub(crate) fn sent(&self, message: MessageId) -> Option<&Sent> {
        let producer = &self.producers[*self.by_id.get(&message.producer)? as usize];
        producer.sent.get(producer.position(message.sequence)?)
    }

    fn seen_mut(&mut self, message: MessageId) -> &mut Seen {
        if let Some(index) = self.producer(message.producer)
            && let Some(position) = self.producers[index as usize].position(message.sequence)
        {
            return &mut self.producers[index as usize].sent[position].seen;
        }
        self.orphans.entry(message).or_insert(Seen::NOTHING)
    }

    /// Records a delivery and returns its index.
    pub(crate) fn receive(&mut self, message: MessageId, mut receipt: Receipt) -> u32 {
        let index = self.receipts.len() as u32;
        receipt.next = std::mem::replace(&mut self.seen_mut(message).receipts, index);
        self.receipts.push(receipt);
        index
    }

    /// Records that a message was found in a dead-letter queue with `reason` or, without one, in an
    /// expiry queue.
    pub(crate) fn found(
        &mut self,
        message: MessageId,
        at: u64,
        place: Place,
        reason: Option<&str>,
    ) {
        let dead = reason.is_some();
        let reason = reason.map_or(NONE, |reason| {
            let count = self.reasons.len() as u32;
            *self.reasons.entry(reason.to_owned()).or_insert(count)
        });
        let index = self.letters.len() as u32;
        let seen = self.seen_mut(message);
        let next = std::mem::replace(&mut seen.letters, index);
        self.letters.push(LetterObservation {
            at,
            place,
            dead,
            reason,
            next,
        });
    }

    /// Returns the latest delivery of `message` to `consumer` that satisfies `wanted`.
    pub(crate) fn newest(
        &mut self,
        message: MessageId,
        consumer: u32,
        wanted: impl Fn(&Receipt) -> bool,
    ) -> Option<&mut Receipt> {
        let seen = match self.sent_mut(message) {
            Some(sent) => sent.seen,
            None => *self.orphans.get(&message)?,
        };
        let (index, _) = self
            .chain(seen)
            .find(|(_, receipt)| receipt.consumer == consumer && wanted(receipt))?;
        self.receipts.get_mut(index as usize)
    }

    /// Replaces the contents of `into` with a message's deliveries, in the order in which they were
    /// observed.
    pub(crate) fn collect(&self, seen: Seen, into: &mut Vec<Receipt>) {
        into.clear();
        into.extend(self.chain(seen).map(|(_, receipt)| receipt));
        into.sort_by_key(|receipt| (receipt.at, receipt.place));
    }

    /// Returns a message's deliveries with their indexes, newest first.
    pub(crate) fn chain(&self, seen: Seen) -> impl Iterator<Item = (u32, Receipt)> + '_ {
        let get = |index: u32| Some((index, *self.receipts.get(index as usize)?));
        std::iter::successors(get(seen.receipts), move |(_, receipt)| get(receipt.next))
    }

    /// Returns a message's observations in dead-letter and expiry queues, newest first.
    pub(crate) fn letters(&self, seen: Seen) -> impl Iterator<Item = LetterObservation> + '_ {
        std::iter::successors(self.letters.get(seen.letters as usize), |observed| {
            self.letters.get(observed.next as usize)
        })
        .copied()
    }
}
