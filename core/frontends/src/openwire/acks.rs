//! Acks, and what the outcome of a transaction means for the deliveries that were acknowledged in
//! it.

use super::audit::{RENUMBER, reports_duplicate};
use super::coverage::{Covered, Span};
use super::deliveries::State;
use super::output::Output;
use super::progress::LastAck;
use super::subscriber::Subscriber;
use super::transactions::WorkKind;
use super::{Connection, Key, deferred};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{DecidedBy, TxnHandle};
use packhorse_model::{Outcome, ReturnCause};
use packhorse_openwire::{AckKind, MessageAck, TransactionId};
use packhorse_session::links::{Broker, Settlement, TxnMark};
use packhorse_txn::Cause;
use std::ops::RangeInclusive;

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

    /// Records that the application has seen an ack's deliveries, which returns their credit.
    fn note_seen(&mut self, span: &Span) {
        self.deliveries.update(span.range(), |delivery| {
            Some(match delivery.state {
                State::Enlisted(_) => delivery.state,
                _ if delivery.position().precedes(span.last) => State::Seen,
                state => state.possibly_seen(),
            })
        });
    }

    #[inline]
    fn note_acknowledged(&mut self, span: &Span, kind: AckKind) {
        let is_individual = kind == AckKind::Individual;
        let is_behind = |last: LastAck| span.last.sequence < last.position.sequence;
        if is_individual && self.last_ack.is_some_and(is_behind) {
            return;
        }

        self.last_ack = Some(LastAck {
            position: span.last,
            is_individual,
        });
    }
}

fn consumes(kind: AckKind) -> bool {
    matches!(
        kind,
        AckKind::Standard | AckKind::Individual | AckKind::Unmatched
    )
}

impl Connection {
    /// Applies an ack to the deliveries that it covers, or adds it to its transaction.
    pub(super) fn on_ack(
        &mut self,
        broker: &mut Broker<'_>,
        ack: &MessageAck<'_>,
    ) -> Result<(), Error> {
        let key = ack.consumer_id.into();
        if ack.kind == AckKind::Poison && self.gives_up_old_copy(key, ack) {
            self.revoke_copies(broker);
            return Ok(());
        }

        let mut txn = if consumes(ack.kind) {
            ack.transaction_id
        } else {
            None
        };
        let mut span = None;

        if let Some(subscriber) = self.consumers.wake(key) {
            subscriber.is_transacted |= ack.transaction_id.is_some();
            if subscriber.browses {
                txn = None;
            }

            span = Span::of(&subscriber.deliveries, ack);
            let mut transacted = None;
            if txn.is_some() {
                let has_reconnected = self.client.has_reconnected;
                span = span.filter(|span| span.can_commit(&subscriber.deliveries, has_reconnected));
                transacted = span.as_ref().map(Span::range);
            }
            if ack.kind != AckKind::Delivered {
                subscriber.note_backlog(&mut self.output, transacted.as_ref());
            }
        }

        match (txn, span) {
            (Some(id), span) => self.ack_in_transaction(broker, key, span, &id)?,
            (None, Some(span)) => self.apply_ack(broker, key, &span, ack),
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

    /// Returns whether a poison ack follows a stale one. The client then drops a batch of healthy
    /// messages, which the ack does not identify.
    #[cold]
    fn gives_up_old_copy(&self, key: Key, ack: &MessageAck<'_>) -> bool {
        let follows_stale_ack = self
            .consumers
            .get(key)
            .is_some_and(|subscriber| subscriber.stale_transactions.includes_latest());
        follows_stale_ack && !reports_duplicate(ack)
    }

    /// Adds an ack to its transaction. `span` is `None` if the ack is stale, which fails the
    /// transaction.
    fn ack_in_transaction(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        span: Option<Span>,
        id: &TransactionId<'_>,
    ) -> Result<(), Error> {
        match (self.transactions.work_in(id, WorkKind::Ack), span) {
            (Ok(Some(handle)), Some(span)) if self.has_missed_rollback(key, &span, id) => {
                self.session
                    .txns
                    .mark_txn(broker, TxnMark::Failed(handle, Cause::Stale));
                self.revoke_copies(broker);
            }
            (Ok(Some(handle)), Some(span)) => self.enlist(broker, key, span.range(), handle),

            // Advisories are no deliveries, so their acks cover nothing.
            (Ok(Some(_)), None) if self.listeners.contains(key) => {}
            (Ok(Some(handle)), None) => self.on_stale_ack(broker, key, handle),

            // The transaction takes no work, so the ack only shows that the messages were seen.
            (no_work @ (Ok(None) | Err(_)), span) => {
                if let Some(span) = span
                    && let Some(subscriber) = self.consumers.wake(key)
                {
                    subscriber.note_seen(&span);
                }
                no_work?;
            }
        }

        Ok(())
    }

    /// Returns whether an ack includes a message of a rolled-back branch that the client has not
    /// redelivered. That happens if another process rolls back, or after a suspend and a resume.
    #[inline]
    fn has_missed_rollback(&self, key: Key, span: &Span, id: &TransactionId<'_>) -> bool {
        if matches!(id, TransactionId::Local(_)) {
            return false;
        }
        let Some(Subscriber { deliveries, .. }) = self.consumers.get(key) else {
            return false;
        };

        let has_rolled_back = deliveries
            .iter(span.range())
            .any(|delivery| delivery.state.is_rolled_back() && delivery.position() != span.last);
        if !has_rolled_back || self.client.reports_redeliveries {
            return has_rolled_back;
        }

        // An older client redelivers without a report. Only an ack that ends with a rolled-back
        // message proves that it has done so.
        let last = deliveries.get(span.last.sequence);
        !last.is_some_and(|delivery| delivery.state.is_rolled_back())
    }

    #[cold]
    fn on_stale_ack(&mut self, broker: &mut Broker<'_>, key: Key, handle: TxnHandle) {
        self.session
            .txns
            .mark_txn(broker, TxnMark::Failed(handle, Cause::Stale));

        if self.client.has_reconnected
            && let Some(subscriber) = self.consumers.wake(key)
            && subscriber.stale_transactions.add(handle)
        {
            self.revoke_copies(broker);
        }
    }

    /// Applies an ack outside a transaction to each delivery that it covers.
    fn apply_ack(&mut self, broker: &mut Broker<'_>, key: Key, span: &Span, ack: &MessageAck<'_>) {
        let Some(subscriber) = self.consumers.wake(key) else {
            return;
        };

        // A browser consumes nothing, so the kind of its ack is ignored.
        let kind = if subscriber.browses {
            AckKind::Standard
        } else {
            ack.kind
        };
        if kind == AckKind::Delivered {
            return subscriber.note_seen(span);
        }
        if consumes(kind) {
            subscriber.note_acknowledged(span, kind);
        }

        // A copy from the old socket fails its whole batch, which is no fault of the other messages.
        let begins_with_old_copy = span.first.is_none() && ack.first_message_id.is_some();
        let has_old_copy = self.client.has_reconnected
            && (begins_with_old_copy || subscriber.stale_transactions.includes_latest());
        let covered = match kind {
            AckKind::Redelivered | AckKind::Poison if has_old_copy && subscriber.is_transacted => {
                Covered::Range(span.range())
            }
            _ => subscriber.covered_by(span),
        };

        let Subscriber {
            deliveries,
            sources,
            browses,
            optimizes_acks,
            is_transacted,
            ..
        } = subscriber;
        let mut is_overtaken = false;
        covered.update(deliveries, |delivery| {
            let pump = &mut sources.get_mut(&delivery.link)?.pump;
            let outcome = match (kind, delivery.state) {
                (_, State::Enlisted(_)) | (AckKind::Delivered, _) => return Some(delivery.state),
                (AckKind::Redelivered, State::Interrupted | State::Lost) => {
                    return Some(State::PossiblySeen);
                }
                (AckKind::Redelivered, state) if has_old_copy && *is_transacted => {
                    return Some(state.possibly_seen());
                }
                (AckKind::Redelivered, state) => {
                    let txns = &self.session.txns;
                    if has_old_copy || pump.consumer.has_met_refusal(txns, delivery.id) {
                        return Some(State::Excused);
                    }

                    if state != State::RolledBack {
                        pump.consumer.on_redelivered(broker, delivery.id);
                    }
                    return Some(State::Redelivered);
                }
                (AckKind::Expired, _) => {
                    pump.consumer.on_expired(broker, delivery.id);
                    return None;
                }
                (AckKind::Poison, _) if reports_duplicate(ack) => RENUMBER,
                (AckKind::Poison, _) if has_old_copy => Outcome::returned(ReturnCause::Interrupted),
                (AckKind::Poison, _) if *optimizes_acks && delivery.position() != span.last => {
                    Outcome::returned(ReturnCause::Interrupted)
                }
                (AckKind::Poison, State::Interrupted) => {
                    Outcome::returned(ReturnCause::Interrupted)
                }
                (AckKind::Poison, State::Lost) => Outcome::returned(ReturnCause::Lost),
                (AckKind::Poison, state) => Outcome::Fail {
                    detail: poison_cause(ack),
                    is_charged: state == State::RolledBack,
                },
                (AckKind::Standard | AckKind::Individual | AckKind::Unmatched, _) => {
                    Outcome::Acknowledge
                }
            };

            if kind == AckKind::Poison && pump.consumer.has_groups() && !reports_duplicate(ack) {
                let is_refused = pump
                    .consumer
                    .has_met_refusal(&self.session.txns, delivery.id);
                let returns = outcome.return_cause().is_some() || is_refused;
                is_overtaken |= returns && pump.consumer.state().in_flight > 1;
            }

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

        // Only a new connection empties the client's prefetch.
        if is_overtaken {
            let text = "the client has given up a healthy message, and its prefetch would overtake that \
                        message's group; connect again";
            self.session.interrupt_transactions(broker);
            self.fail(broker, &Error::new(ErrorKind::Stolen, text));
        }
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
                stale_transactions,
                ..
            }) = self.consumers.wake(key)
            else {
                continue;
            };
            stale_transactions.on_decided(handle);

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
                    DecidedBy::EarlierLoss => Some(State::Lost),
                    DecidedBy::Interruption => Some(State::Interrupted),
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
        self.session.interrupt_transactions(broker);
        self.session.txns.recovery.begin(broker);
        self.fail(broker, &Error::new(ErrorKind::RolledBack, text));
    }
}

/// Returns the exception's text without its class name, which is never passed on.
fn poison_cause(ack: &MessageAck<'_>) -> String {
    let cause = ack.poison_cause.and_then(|cause| cause.message);
    let text = cause.unwrap_or("the consumer sent a poison ack".into());
    format!("{text:.1000}")
}
