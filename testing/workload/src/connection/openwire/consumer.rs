//! A model of activemq-client's consumer: its prefetch buffer, its acks, and the two checks by which it dead-letters a
//! message that the application has not seen.

use super::super::{Delivery, Receiver};
use super::{SESSION, destination};
use packhorse_openwire::{AckKind, ConsumerId, MessageAck, MessageId, ProducerId, Throwable};
use std::collections::{BTreeMap, BTreeSet};

/// The default of `RedeliveryPolicy.maximumRedeliveries`.
const MAXIMUM_REDELIVERIES: u32 = 6;

/// The parts of a message id by which the client and the broker compare messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    connection: String,
    session: i64,
    producer: i64,
    sequence: i64,
}

/// The messages that a `failover:` client has consumed, by destination. The library's `ConnectionAudit` also lists
/// those in its buffers, but removes them whenever they can be delivered again.
pub(super) type Audit = BTreeMap<String, BTreeSet<Identity>>;

/// A delivery that the broker still holds for the consumer.
#[derive(Debug)]
struct Unsettled {
    identity: Identity,
    broker_sequence: i64,
    copy: Delivery,
    /// The count that the application sees, which local redeliveries raise.
    redeliveries: u32,
}

#[derive(Debug)]
pub(super) struct Consumer {
    /// Unique on the connection, unlike the number of the link.
    pub(super) value: i64,
    pub(super) address: String,
    pub(super) prefetch: u32,
    pub(super) confirms: bool,
    pub(super) browses: bool,
    transacted: bool,
    /// The next drain is a pull.
    pub(super) wants_message: bool,
    unsettled: BTreeMap<u32, Unsettled>,
    /// The deliveries that no ack has named yet.
    prefetched: BTreeSet<u32>,
    last_number: u32,
}

/// Why the library sends a poison ack on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Poison {
    Duplicate,
    RedeliveryLimit,
}

impl Poison {
    pub(super) fn cause(self) -> &'static str {
        match self {
            Poison::Duplicate => {
                "Suppressing duplicate delivery on connection, consumer ID:workload"
            }
            Poison::RedeliveryLimit => {
                "Dispatch[7] to ID:workload exceeds redelivery policy limit:RedeliveryPolicy {maximumRedeliveries = 6}"
            }
        }
    }
}

impl Consumer {
    pub(super) fn new(value: i64, receiver: &Receiver<'_>) -> Consumer {
        let Receiver {
            address,
            credit: prefetch,
            confirms,
            browses,
            transacted,
            ..
        } = *receiver;

        let (wants_message, unsettled, prefetched, last_number) = Default::default();
        let address = address.into();
        Consumer {
            value,
            address,
            prefetch,
            confirms,
            browses,
            transacted,
            wants_message,
            unsettled,
            prefetched,
            last_number,
        }
    }

    pub(super) fn id<'a>(&self, connection: &'a str) -> ConsumerId<'a> {
        ConsumerId {
            connection_id: connection.into(),
            session_id: SESSION,
            value: self.value,
        }
    }

    pub(super) fn credit(&self) -> u32 {
        self.prefetch.saturating_sub(self.prefetched.len() as u32)
    }

    /// Buffers a dispatched message.
    pub(super) fn receive(
        &mut self,
        link: u64,
        id: &MessageId<'_>,
        redeliveries: u32,
        body: &[u8],
    ) -> Delivery {
        self.last_number += 1;
        let ProducerId {
            connection_id,
            session_id: session,
            value: producer,
        } = id.producer_id;
        let identity = Identity {
            connection: connection_id.to_string(),
            session,
            producer,
            sequence: id.producer_sequence_id,
        };

        let copy = Delivery::with_body(link, self.last_number, redeliveries, body);
        let unsettled = Unsettled {
            identity,
            broker_sequence: id.broker_sequence_id,
            copy: copy.clone(),
            redeliveries,
        };
        self.unsettled.insert(copy.number, unsettled);
        self.prefetched.insert(copy.number);
        copy
    }

    /// Returns why the library withholds a buffered delivery from the application.
    pub(super) fn check(&self, number: u32, audit: Option<&Audit>) -> Option<Poison> {
        if self.browses {
            return None;
        }
        let delivery = self.unsettled.get(&number)?;

        if let Some(audit) = audit
            && let Some(consumed) = audit.get(&self.address)
            && consumed.contains(&delivery.identity)
        {
            return Some(Poison::Duplicate);
        }
        if self.transacted && delivery.redeliveries > MAXIMUM_REDELIVERIES {
            return Some(Poison::RedeliveryLimit);
        }
        None
    }

    /// Returns the ack for a range of buffered deliveries.
    pub(super) fn ack<'a>(
        &'a mut self,
        connection: &'a str,
        kind: AckKind,
        first: u32,
        last: u32,
    ) -> Option<MessageAck<'a>> {
        self.prefetched
            .retain(|number| !(first..=last).contains(number));
        let id = |number| {
            let Unsettled {
                identity,
                broker_sequence,
                ..
            } = self.unsettled.get(&number)?;
            let Identity {
                connection,
                session,
                producer,
                sequence,
            } = identity;

            Some(MessageId {
                text_view: None,
                producer_id: ProducerId {
                    connection_id: connection.as_str().into(),
                    session_id: *session,
                    value: *producer,
                },
                producer_sequence_id: *sequence,
                broker_sequence_id: *broker_sequence,
            })
        };

        Some(MessageAck {
            destination: Some(destination(&self.address)),
            consumer_id: self.id(connection),
            kind,
            first_message_id: Some(id(first)?),
            last_message_id: Some(id(last)?),
            message_count: (last - first + 1) as i32,
            ..MessageAck::default()
        })
    }

    pub(super) fn is_oldest(&self, number: u32) -> bool {
        self.unsettled.keys().next() == Some(&number)
    }

    pub(super) fn broker_sequence(&self, number: u32) -> Option<i64> {
        self.unsettled
            .get(&number)
            .map(|unsettled| unsettled.broker_sequence)
    }

    /// Forgets a settled delivery. With an `audit`, it is remembered as consumed.
    pub(super) fn remove(&mut self, number: u32, audit: Option<&mut Audit>) {
        if let Some((unsettled, audit)) = self
            .unsettled
            .remove(&number)
            .zip(audit)
            .filter(|_| !self.browses)
        {
            audit
                .entry(self.address.clone())
                .or_default()
                .insert(unsettled.identity);
        }
    }

    /// Counts a local redelivery. Returns the delivery, and whether the library reports that, which it does not the
    /// first time.
    pub(super) fn roll_back(&mut self, number: u32) -> Option<(Delivery, bool)> {
        let unsettled = self.unsettled.get_mut(&number)?;
        unsettled.redeliveries += 1;
        Some((unsettled.copy.clone(), unsettled.redeliveries > 1))
    }
}

pub(super) fn throwable(text: &str) -> Throwable<'_> {
    Throwable {
        class: "java.lang.Throwable".into(),
        message: Some(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consumer(transacted: bool) -> Consumer {
        Consumer::new(
            1,
            &Receiver {
                address: "q",
                credit: 10,
                transacted,
                ..Receiver::default()
            },
        )
    }

    fn receive(consumer: &mut Consumer, sequence: i64, redeliveries: u32) -> u32 {
        let id = MessageId {
            producer_sequence_id: sequence,
            ..MessageId::default()
        };
        consumer.receive(0, &id, redeliveries, b"").number
    }

    #[test]
    fn only_a_transacted_consumer_refuses_more_than_six_redeliveries() {
        for (transacted, redeliveries, expected) in [
            (true, 6, None),
            (true, 7, Some(Poison::RedeliveryLimit)),
            (false, 7, None),
        ] {
            let mut consumer = consumer(transacted);
            let number = receive(&mut consumer, 1, redeliveries);
            assert_eq!(consumer.check(number, None), expected);
        }
    }

    #[test]
    fn local_redeliveries_count_toward_the_limit() {
        let mut consumer = consumer(true);
        let number = receive(&mut consumer, 1, 5);
        let checks = [(); 2].map(|()| {
            consumer
                .roll_back(number)
                .and_then(|_| consumer.check(number, None))
        });
        assert_eq!(checks, [None, Some(Poison::RedeliveryLimit)]);
    }

    #[test]
    fn the_audit_suppresses_only_what_was_consumed() {
        let mut audit = Audit::new();
        let mut before = consumer(false);
        let mut after = consumer(false);
        let consumed = receive(&mut before, 1, 0);
        receive(&mut before, 2, 0);
        before.remove(consumed, Some(&mut audit));
        let again = [1, 2].map(|sequence| receive(&mut after, sequence, 1));
        assert_eq!(
            again.map(|number| after.check(number, Some(&audit))),
            [Some(Poison::Duplicate), None]
        );
    }
}
