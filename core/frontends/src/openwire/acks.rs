//! Acks, and what the outcome of a transaction means for the deliveries that were acknowledged in
//! it.

use super::audit::{RENUMBER, reports_duplicate};
use super::deliveries::{Deliveries, State};
use super::output::Output;
use super::subscriber::Subscriber;
use super::transactions::WorkKind;
use super::{Connection, Key, deferred};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{DecidedBy, TxnHandle};
use packhorse_model::Outcome;
use packhorse_openwire::{AckKind, MessageAck, TransactionId};
use packhorse_session::links::{Broker, Settlement, TxnMark};
use packhorse_txn::Cause;
use std::ops::RangeInclusive;

/// Returns the sequence numbers that an ack covers, or `None` if the ack is stale. With
/// `needs_first`, an ack is also stale if its first message is not among the deliveries.
fn covered(
    deliveries: &Deliveries,
    ack: &MessageAck<'_>,
    needs_first: bool,
) -> Option<RangeInclusive<i64>> {
    let last = deliveries.find(ack.last_message_id.as_ref()?)?;
    if ack.kind == AckKind::Individual || ack.first_message_id == ack.last_message_id {
        return Some(last..=last);
    }

    match ack.first_message_id.map(|id| deliveries.find(&id)) {
        // The first message was dispatched after the last, so the client has reordered them. It may
        // not have seen the messages in between, and the transaction must not commit.
        Some(Some(first)) if first > last && ack.transaction_id.is_some() => None,
        Some(Some(first)) => Some(first.min(last)..=last),
        Some(None) if needs_first => None,
        // Expired and poison acks remove messages that were not processed. They cover only
        // `message_count` deliveries, because the client may still hold earlier ones.
        _ if matches!(ack.kind, AckKind::Expired | AckKind::Poison) => {
            Some(deliveries.first_of_run(last, ack.message_count.max(1) as usize)..=last)
        }
        // Without a known first message, the ack covers everything up to the last. After a
        // suspended branch, for example, the client names a first message that is committed
        // already.
        _ => Some(i64::MIN..=last),
    }
}

impl Subscriber {
    /// Decides whether the consumer holds enough messages that further ones can be batched.
    /// `acknowledged` is the range of its latest ack, if that was in a transaction.
    fn note_backlog(&mut self, output: &mut Output, acknowledged: Option<&RangeInclusive<i64>>) {
        let unsent = output.deferred.first_sequence().unwrap_or(i64::MAX);
        self.has_backlog = acknowledged.is_some_and(|range| {
            let after_ack = *range.end() + 1;
            let count = self.deliveries.count(*range.start(), after_ack);
            let backlog = self.deliveries.count(after_ack, unsent);
            deferred::can_wait(count, backlog)
        });
        if !self.has_backlog {
            output.send_deferred();
        }
    }
}

impl Connection {
    /// Applies an ack to the deliveries that it covers, or adds it to its transaction.
    pub(super) fn on_ack(
        &mut self,
        broker: &mut Broker<'_>,
        ack: &MessageAck<'_>,
    ) -> Result<(), Error> {
        let key = ack.consumer_id.into();
        let consumes = matches!(
            ack.kind,
            AckKind::Standard | AckKind::Individual | AckKind::Unmatched
        );
        let mut txn = if consumes { ack.transaction_id } else { None };
        let mut range = None;
        let mut browses = false;

        if let Some(subscriber) = self.consumers.wake(key) {
            if let Some(TransactionId::Local(_)) = ack.transaction_id {
                subscriber.is_transacted = true;
            }
            if subscriber.browses {
                browses = true;
                txn = None;
            }

            let needs_first = txn.is_some() && self.client.has_reconnected;
            range = covered(&subscriber.deliveries, ack, needs_first);
            if ack.kind != AckKind::Delivered {
                let transacted = if txn.is_some() { range.as_ref() } else { None };
                subscriber.note_backlog(&mut self.output, transacted);
            }
        }

        match (txn, range) {
            (Some(id), range) => self.ack_in_transaction(broker, key, range, ack, &id)?,
            // A browser consumes nothing, so the kind of its ack is ignored.
            (None, Some(range)) if browses => {
                self.apply_ack(broker, key, range, &MessageAck::default())
            }
            (None, Some(range)) => self.apply_ack(broker, key, range, ack),
            (None, None) => {}
        }

        if reports_duplicate(ack)
            && let Some(subscriber) = self.consumers.wake(key)
        {
            subscriber.resume_pull();
        }
        if matches!(ack.kind, AckKind::Redelivered | AckKind::Expired) {
            self.replies.respond_when_durable(broker);
        }
        Ok(())
    }

    /// Adds an ack to its transaction. `range` is `None` if the ack is stale, which fails the
    /// transaction.
    fn ack_in_transaction(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        range: Option<RangeInclusive<i64>>,
        ack: &MessageAck<'_>,
        id: &TransactionId<'_>,
    ) -> Result<(), Error> {
        match (self.transactions.work_in(id, WorkKind::Ack), range) {
            (Ok(Some(handle)), Some(range)) => self.enlist(broker, key, range, handle),

            // Advisories are no deliveries, so their acks cover nothing.
            (Ok(Some(_)), None) if self.listeners.contains(key) => {}
            (Ok(Some(handle)), None) => self
                .session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::Stale)),

            // The transaction takes no work, so the ack only shows that the messages were seen.
            (no_work @ (Ok(None) | Err(_)), range) => {
                if let Some(range) = range {
                    let ack = MessageAck {
                        kind: AckKind::Delivered,
                        ..*ack
                    };
                    self.apply_ack(broker, key, range, &ack);
                }
                no_work?;
            }
        }

        Ok(())
    }

    /// Applies an ack outside a transaction to each delivery in `range`.
    fn apply_ack(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        range: RangeInclusive<i64>,
        ack: &MessageAck<'_>,
    ) {
        let Some(subscriber) = self.consumers.wake(key) else {
            return;
        };

        let Subscriber {
            deliveries,
            sources,
            browses,
            ..
        } = subscriber;
        deliveries.update(range, |delivery| {
            let pump = &mut sources.get_mut(&delivery.link)?.pump;
            let outcome = match (ack.kind, delivery.state) {
                (_, State::Enlisted(_)) => return Some(delivery.state),
                (AckKind::Delivered, _) => return Some(State::Seen),
                (AckKind::Poison, _) if reports_duplicate(ack) => RENUMBER,
                (AckKind::Redelivered, state) => {
                    if state != State::RolledBack {
                        pump.consumer.on_redelivered(broker, delivery.id);
                    }
                    return Some(State::Redelivered);
                }
                (AckKind::Expired, _) => {
                    pump.consumer.on_expired(broker, delivery.id);
                    return None;
                }
                (AckKind::Poison, state) => Outcome::Fail {
                    detail: poison_cause(ack),
                    is_charged: state == State::RolledBack,
                },
                (AckKind::Standard | AckKind::Individual | AckKind::Unmatched, _) => {
                    Outcome::Acknowledge
                }
            };

            let confirm = if *browses {
                None
            } else {
                self.replies.confirm()
            };
            let settlement = Settlement {
                delivery: delivery.id,
                outcome: Some(outcome),
                confirm,
                txn: None,
            };
            pump.consumer
                .settle(broker, &mut self.session.txns, settlement);
            None
        });
    }

    /// Acknowledges a range of deliveries in a transaction. Those that are enlisted already stay as
    /// they are, because the client names them again until they have an outcome.
    fn enlist(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        range: RangeInclusive<i64>,
        handle: TxnHandle,
    ) {
        let ranges = self.consumers.enlisted.entry(handle).or_default();
        if ranges.is_empty() {
            self.session.txns.mark_txn(broker, TxnMark::Watched(handle));
        }

        // Keep one range per consumer that spans all its acks, for `on_decided` to search.
        let span = ranges.entry(key).or_insert(range.clone());
        let first = *span.start().min(range.start());
        let last = *span.end().max(range.end());
        *span = first..=last;

        let Some(Subscriber {
            deliveries,
            sources,
            ..
        }) = self.consumers.wake(key)
        else {
            return;
        };

        let mut accepted = Vec::new();
        deliveries.update(range, |delivery| {
            if let State::Enlisted(_) = delivery.state {
                return Some(delivery.state);
            }
            accepted.push((delivery.link, delivery.id));
            Some(State::Enlisted(handle))
        });

        for run in accepted.chunk_by(|(link, _), (next_link, _)| link == next_link) {
            let (link, _) = run[0];
            let ids = run.iter().map(|(_, id)| *id);
            match sources.get_mut(&link) {
                Some(source) => source.pump.consumer.accept_retained(
                    broker,
                    &mut self.session.txns,
                    handle,
                    ids,
                ),
                None => self
                    .session
                    .txns
                    .mark_txn(broker, TxnMark::Failed(handle, Cause::QueueGone)),
            }
        }
    }

    /// Applies a transaction's outcome to the deliveries that were acknowledged in it.
    ///
    /// A commit removes them. After a rollback they stay with their consumer, because the client
    /// keeps its own copies of the messages and redelivers those.
    pub(super) fn on_decided(
        &mut self,
        broker: &mut Broker<'_>,
        handle: TxnHandle,
        committed: bool,
        by: DecidedBy,
    ) {
        let mut client_has_copies = false;
        for (key, range) in self.consumers.enlisted.remove(&handle).unwrap_or_default() {
            let Some(Subscriber {
                deliveries,
                sources,
                ..
            }) = self.consumers.wake(key)
            else {
                continue;
            };
            client_has_copies = true;
            deliveries.update(range, |delivery| {
                if delivery.state != State::Enlisted(handle) {
                    return Some(delivery.state);
                }
                if committed {
                    let source = sources.get_mut(&delivery.link)?;
                    source.pump.consumer.on_committed(delivery.id);
                    return None;
                }

                match by {
                    // The rollback came before the ack, so it has not counted this attempt.
                    DecidedBy::Earlier => Some(State::Seen),
                    DecidedBy::Client | DecidedBy::Broker => Some(State::RolledBack),
                }
            });
        }

        if client_has_copies && by == DecidedBy::Broker {
            self.revoke_copies(broker);
        }
    }

    /// Closes the connection, so that the client drops its copies of rolled-back messages. A client
    /// that misses a rollback would acknowledge them with the next transaction, unprocessed.
    pub(super) fn revoke_copies(&mut self, broker: &mut Broker<'_>) {
        let text = "a transaction with received messages timed out, failed or was rolled back by an operator; \
                    the messages have returned to their queues, so reconnect to receive them again";
        self.fail(broker, &Error::new(ErrorKind::RolledBack, text));
    }
}

/// Returns the exception's text without its class name, which is never passed on.
fn poison_cause(ack: &MessageAck<'_>) -> String {
    let cause = ack.poison_cause.and_then(|cause| cause.message);
    let text = cause.unwrap_or("the consumer sent a poison ack".into());
    format!("{text:.1000}")
}
