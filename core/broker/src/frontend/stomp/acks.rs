//! `ACK` and `NACK`, and the deliveries that wait for them.

use super::subscribe::AckMode;
use super::{Connection, invalid};
use crate::error::Error;
use crate::frontend::clip;
use crate::links::{Broker, DeliveryId, Settlement};
use crate::mail::stable_hash;
use packhorse_model::Outcome;
use packhorse_stomp::{Command, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The value of the `ack` header. Numbers ascend over all subscribers of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AckId {
    subscriber: u32,
    number: u64,
}

impl AckId {
    fn parse(text: &str) -> Option<AckId> {
        let (subscriber, number) = text.strip_prefix("ack-")?.split_once('-')?;
        Some(AckId { subscriber: subscriber.parse().ok()?, number: number.parse().ok()? })
    }
}

impl std::fmt::Display for AckId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ack-{}-{}", self.subscriber, self.number)
    }
}

struct Sent {
    delivery: DeliveryId,
    bytes: u64,
    /// The hash of its `message-id`.
    message: u64,
}

#[derive(Default)]
pub(super) struct Unacked {
    sent: BTreeMap<AckId, Sent>,
    by_message: BTreeSet<(u64, AckId)>,
    last_number: u64,
}

impl Unacked {
    pub(super) fn next_id(&mut self, subscriber: u32) -> AckId {
        self.last_number += 1;
        AckId { subscriber, number: self.last_number }
    }

    pub(super) fn insert(&mut self, id: AckId, message_id: &str, delivery: DeliveryId, bytes: u64) {
        let message = stable_hash(message_id.as_bytes());
        self.sent.insert(id, Sent { delivery, bytes, message });
        self.by_message.insert((message, id));
    }

    /// Returns the oldest delivery of a message, to one subscriber or to any.
    fn find(&self, message_id: &str, subscriber: Option<u32>) -> Option<AckId> {
        let message = stable_hash(message_id.as_bytes());
        let first = AckId { subscriber: subscriber.unwrap_or(0), number: 0 };
        let last = AckId { subscriber: subscriber.unwrap_or(u32::MAX), number: u64::MAX };
        self.by_message.range((message, first)..=(message, last)).next().map(|(_, id)| *id)
    }

    fn pop(&mut self, range: RangeInclusive<AckId>) -> Option<Sent> {
        let (id, sent) = self.sent.extract_if(range, |_, _| true).next()?;
        self.by_message.remove(&(sent.message, id));
        Some(sent)
    }

    pub(super) fn remove_subscriber(&mut self, subscriber: u32) {
        while self.pop(AckId { subscriber, number: 0 }..=AckId { subscriber, number: u64::MAX }).is_some() {}
    }
}

impl Connection {
    /// Returns the delivery that the frame names. With `may_be_late`, one that is over is not an error: a cumulative
    /// acknowledgement or an `UNSUBSCRIBE` can overtake the thread that processes a message.
    fn find_delivery(&self, may_be_late: bool) -> Result<Option<AckId>, Error> {
        let (frame, command) = (&self.frame, self.frame.command().name());
        let [usual, other] =
            if self.output.version < Version::V1_2 { ["message-id", "id"] } else { ["id", "message-id"] };
        let text = frame
            .get(usual)
            .or(frame.get(other))
            .ok_or_else(|| invalid(format!("{command} must have the header {usual}")))?;
        let (found, could_be_late) = match AckId::parse(text).filter(|_| usual == "id") {
            Some(id) => (self.unacked.sent.contains_key(&id).then_some(id), id.number <= self.unacked.last_number),
            None => {
                // No subscriber has the generation 0.
                let named = frame.get("subscription").map(|id| self.subscriber_ids.get(id).copied().unwrap_or(0));
                let terms = named.and_then(|named| self.subscribers.get(&named)).map(|subscriber| &subscriber.terms);
                let is_exact = terms.is_some_and(|terms| terms.ack == AckMode::Individual && !terms.browses);
                (self.unacked.find(text, named), usual != "id" && !is_exact && self.unacked.last_number > 0)
            }
        };
        if found.is_none() && !(may_be_late && could_be_late) {
            return Err(invalid(format!("{command} names \"{}\", which is not an unacknowledged message", clip(text))));
        }
        Ok(found)
    }

    pub(super) fn names_last_delivery(&self) -> bool {
        matches!(self.find_delivery(true), Ok(Some(id)) if id.number == self.unacked.last_number)
    }

    pub(super) fn acknowledge(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let (rejects, txn) = (self.frame.command() == Command::Nack, self.transaction()?);
        if rejects && self.output.version == Version::V1_0 {
            return Err(invalid("NACK needs STOMP 1.1 or later; set accept-version in CONNECT"));
        }
        let Some(last) = self.find_delivery(txn.is_none())? else { return Ok(()) };
        let subscriber = self.subscribers.get_mut(&last.subscriber).expect("deliveries end with their subscriber");
        let first = if subscriber.terms.ack == AckMode::Cumulative { AckId { number: 0, ..last } } else { last };
        while let Some(Sent { delivery, bytes, .. }) = self.unacked.pop(first..=last) {
            subscriber.unacked -= 1;
            subscriber.unacked_bytes -= bytes;
            let outcome = rejects.then(|| Outcome::Reject { detail: "NACK from a STOMP client".into() });
            // A barrier does not cover the move to the dead-letter queue.
            let confirm = if rejects && txn.is_none() { self.receipts.expect_answer(self.frame_number) } else { None };
            broker.settle(&mut subscriber.consumer, &mut self.txns, Settlement { delivery, outcome, confirm, txn });
        }
        self.serve(broker, last.subscriber);
        Ok(())
    }
}
