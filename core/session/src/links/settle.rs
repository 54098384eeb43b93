//! Settling deliveries, outside and inside transactions.
//!
//! An outcome in a transaction goes to the queue at once and takes effect at the commit. A rollback
//! returns the message to the queue as seen, and the delivery is over for this link even if the
//! peer has not settled it.

use super::transact::TxnEnd;
use super::txn_work::{Pending, TransactedDelivery};
use super::unsettled::Enlisted;
use super::{Broker, Consumer, DeliveryId, TxnWork};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Receipt, Request, TxnHandle};
use packhorse_model::{Outcome, ReturnCause, Sequence, TxnId};
use packhorse_queue::DeliveryKey;
use packhorse_txn::{Cause, Control, NoWork, Part};

/// The prefix of the rejection detail for a message that cannot be converted to its consumer's
/// protocol.
pub(crate) const UNCONVERTIBLE: &str = "cannot be converted";

impl Broker<'_> {
    /// Returns whether the outcome "undeliverable here" rejects a message, as in RabbitMQ, for a
    /// client of the virtual host with `host_prefix`.
    pub fn rejects_undeliverable(
        &self,
        host_prefix: &str,
        queue: packhorse_model::QueueId,
    ) -> bool {
        let is_rabbitmq = self.links.options.amqp_rabbitmq_outcomes || !host_prefix.is_empty();
        is_rabbitmq && self.has_queue_type(queue)
    }
}

/// The peer's decision on one delivery.
#[derive(Debug)]
pub struct Settlement {
    /// The delivery to settle.
    pub delivery: DeliveryId,
    /// `None` means the consumer's default outcome.
    pub outcome: Option<Outcome>,
    /// The front end's tag, if the peer keeps the delivery until the broker has settled it.
    pub confirm: Option<u64>,
    /// The transaction that the outcome belongs to.
    pub txn: Option<TxnHandle>,
}

/// What the front end owes the peer after a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settling {
    /// Nothing, or nothing before the transaction ends.
    Silent,
    /// Confirm this tag now.
    Confirm(u64),
    /// `Answer::Settled` follows.
    Pending,
}

/// Returns what an outcome reports if a full queue has refused one of the client's sends during
/// the delivery.
#[cold]
fn after_refusal(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Fail { .. } => Outcome::returned(ReturnCause::Refused),
        Outcome::Return {
            cause: ReturnCause::Failed | ReturnCause::Requeued | ReturnCause::Lost,
            undeliverable_here: false,
            annotations,
        } if annotations.is_empty() => Outcome::returned(ReturnCause::Abandoned),
        other => other,
    }
}

impl Consumer {
    /// Returns the transaction that an unsettled delivery is part of.
    #[inline]
    pub fn enlisted_in(&self, delivery: DeliveryId) -> Option<TxnHandle> {
        self.unsettled
            .enlisted
            .get(&delivery)
            .map(|enlisted| enlisted.txn)
    }

    /// Returns whether the consumer has been sent a message of a group.
    pub fn has_groups(&self) -> bool {
        self.has_groups
    }

    /// Returns the oldest message that a consumer of groups has settled in a transaction since the
    /// last call. If that transaction has failed, the consumer's prefetch can overtake the message.
    pub fn take_oldest_staged(&mut self) -> Option<Sequence> {
        self.oldest_staged.take()
    }

    #[inline]
    fn note_staged(&mut self, key: DeliveryKey) {
        if self.has_groups {
            let oldest = self.oldest_staged.unwrap_or(key.sequence);
            self.oldest_staged = Some(oldest.min(key.sequence));
        }
    }

    /// Records that a delivery is acquired in a transaction, and returns the transaction's id.
    /// Returns `None` if the transaction takes no more work.
    pub(super) fn acquire_in(
        &mut self,
        txns: &mut TxnWork,
        txn: TxnHandle,
        id: DeliveryId,
        key: DeliveryKey,
    ) -> Option<TxnId> {
        let txn_id = txns.txn_state(txn).filter(|state| state.is_active)?.txn;
        let delivery = TransactedDelivery {
            link: self.link,
            id,
            key,
            confirm: None,
            pending: Pending::Acquired,
        };
        txns.hold(txn, delivery);
        self.unsettled
            .enlisted
            .insert(id, Enlisted { txn, outcome: None });
        Some(txn_id)
    }

    /// Applies the peer's decision on a delivery, at once or as part of a transaction.
    #[inline]
    pub fn settle(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        settlement: Settlement,
    ) -> Settling {
        let Settlement {
            delivery,
            outcome,
            confirm,
            txn,
        } = settlement;
        let mut outcome = outcome.unwrap_or_else(|| self.spec.default_outcome.clone());
        if let Some(txn) = txn
            && !self.spec.subscription.browses
        {
            self.settle_in(broker, txns, txn, delivery, outcome, confirm);
            return Settling::Silent;
        }

        if !matches!(outcome, Outcome::Acknowledge) && self.has_met_refusal(txns, delivery) {
            outcome = after_refusal(outcome);
        }
        let Some(key) = self.unsettled.remove(delivery) else {
            return Settling::Silent;
        };
        self.settle_key(broker, key, outcome, confirm)
    }

    /// Gives a delivery back to its queue.
    pub(super) fn return_key(&self, broker: &mut Broker<'_>, key: DeliveryKey, cause: ReturnCause) {
        self.settle_key(broker, key, Outcome::returned(cause), None);
    }

    #[inline]
    pub(super) fn settle_key(
        &self,
        broker: &mut Broker<'_>,
        key: DeliveryKey,
        outcome: Outcome,
        confirm: Option<u64>,
    ) -> Settling {
        if self.spec.subscription.browses {
            return confirm.map_or(Settling::Silent, Settling::Confirm);
        }

        let receipt = confirm.map(|tag| Receipt {
            link: self.link,
            tag,
        });
        broker
            .queues
            .settle(broker.cx, self.queue, key, outcome, receipt);
        if confirm.is_some() {
            Settling::Pending
        } else {
            Settling::Silent
        }
    }

    /// Stages a delivery's outcome in a transaction. If the peer wants a confirm, the delivery
    /// stays unsettled until the transaction ends.
    fn settle_in(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        handle: TxnHandle,
        id: DeliveryId,
        outcome: Outcome,
        confirm: Option<u64>,
    ) {
        self.last_txn = Some(handle);

        let wants_confirm = confirm.is_some();
        match self.unsettled.enlisted.get(&id) {
            // One delivery cannot be part of two transactions, so neither may commit.
            Some(&Enlisted { txn: other, .. }) if other != handle => {
                txns.fail_txn(broker, handle, Cause::OperationFailed);
                return txns.fail_txn(broker, other, Cause::OperationFailed);
            }
            // The delivery already has an outcome in this transaction, which stands. The repetition
            // matters only if the peer no longer wants a confirm.
            Some(&Enlisted {
                outcome: Some(index),
                ..
            }) => {
                if !wants_confirm {
                    self.unsettled.remove(id);
                    txns.waive_confirm(handle, index);
                }
                return;
            }
            _ => {}
        }

        let offset = self.unsettled.end_offset(Some(&id));
        let key = if wants_confirm {
            self.unsettled.get(id)
        } else {
            self.unsettled.remove(id)
        };
        let Some(key) = key else {
            return txns.fail_txn(broker, handle, Cause::Stale);
        };
        self.note_staged(key);
        if txns.recovery.is_active(broker) {
            txns.note_message(handle, self.queue, key.sequence);
        }

        let pending = match txns.consume_in(handle, offset) {
            // The transaction takes no more work. The outcome is applied afterwards, if it commits.
            None => Pending::Late(outcome),
            Some((txn, control)) => {
                match self.add_removals(broker, txn, control, 1) {
                    Ok(()) => {
                        broker.request(self.queue, Request::StageSettle { txn, key, outcome })
                    }
                    Err(why) => self.return_refused(broker, key, &why),
                }
                if !wants_confirm {
                    return;
                }
                Pending::Staged
            }
        };

        let delivery = TransactedDelivery {
            link: self.link,
            id,
            key,
            confirm,
            pending,
        };
        let index = txns.hold(handle, delivery);
        if wants_confirm {
            let enlisted = Enlisted {
                txn: handle,
                outcome: index,
            };
            self.unsettled.enlisted.insert(id, enlisted);
        }
    }

    /// Acknowledges a batch of deliveries in a transaction, with one request and without confirms.
    ///
    /// Stops at the first delivery that this fast path cannot handle, and returns how many came
    /// before it. Pass that delivery to [`Consumer::settle`].
    pub fn accept_in(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        handle: TxnHandle,
        deliveries: impl Iterator<Item = DeliveryId>,
    ) -> usize {
        if self.spec.subscription.browses || !self.unsettled.enlisted.is_empty() {
            return 0;
        }

        let mut deliveries = deliveries.peekable();
        let offset = self.unsettled.end_offset(deliveries.peek());
        let Some((txn, control)) = txns.consume_in(handle, offset) else {
            return 0;
        };
        self.last_txn = Some(handle);

        if txns.recovery.is_active(broker)
            && let Some(key) = deliveries.peek().and_then(|id| self.unsettled.get(*id))
        {
            txns.note_message(handle, self.queue, key.sequence);
        }

        let keys = txns.key_buffer();
        let removed = deliveries.map_while(|id| self.unsettled.sent.try_remove(id.0));
        keys.extend(removed.map(|sent| sent.key));
        let Some(first) = keys.first() else {
            return 0;
        };
        self.note_staged(*first);

        match self.add_removals(broker, txn, control, keys.len()) {
            Ok(()) => broker.queues.stage_accept(broker.cx, self.queue, txn, keys),
            Err(why) => {
                for key in keys.iter() {
                    self.return_refused(broker, *key, &why);
                }
            }
        }
        keys.len()
    }

    /// Acknowledges deliveries in a transaction. They stay unsettled until
    /// [`Consumer::on_committed`].
    pub fn accept_retained(
        &self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        handle: TxnHandle,
        deliveries: impl Iterator<Item = DeliveryId>,
    ) {
        let mut deliveries = deliveries.peekable();
        let offset = self.unsettled.end_offset(deliveries.peek());
        let Some((txn, control)) = txns.consume_in(handle, offset) else {
            return;
        };
        let keys = txns.key_buffer();
        keys.extend(deliveries.filter_map(|id| self.unsettled.get(id)));
        if !keys.is_empty() && self.add_removals(broker, txn, control, keys.len()).is_ok() {
            broker.queues.stage_accept(broker.cx, self.queue, txn, keys);
        }
    }

    /// Tells the transaction's coordinator of `count` settlements, and logs a refusal.
    fn add_removals(
        &self,
        broker: &mut Broker<'_>,
        txn: TxnId,
        control: Control,
        count: usize,
    ) -> Result<(), NoWork> {
        let part = Part {
            removes: count as u64,
            ..Part::default()
        };
        let Err(why) =
            broker
                .transactions
                .add_work(broker.cx, broker.queues, txn, control, self.queue, part)
        else {
            return Ok(());
        };

        let deliveries = if count == 1 {
            "a delivery".to_string()
        } else {
            format!("{count} deliveries")
        };
        let text = format!(
            "the settlement of {deliveries} in transaction {txn} was refused: {}",
            Error::from(why.clone()).text
        );
        broker.log(Level::Info, self.link.connection, text);
        Err(why)
    }

    /// Gives a delivery back to its queue, because the transaction has refused its settlement.
    #[cold]
    fn return_refused(&self, broker: &mut Broker<'_>, key: DeliveryKey, why: &NoWork) {
        let cause = match why {
            NoWork::RolledBack(cause) if cause.is_interruption() => ReturnCause::Refused,
            NoWork::RolledBack(Cause::Lost | Cause::Timeout) => ReturnCause::Lost,
            _ => ReturnCause::Failed,
        };
        self.return_key(broker, key, cause);
    }

    /// Completes a delivery whose transaction has ended.
    ///
    /// `is_sending` says that a large delivery is partly sent. If a rollback takes an acquired
    /// delivery back at that time, this fails and the link must close.
    pub(crate) fn complete_transacted(
        &mut self,
        broker: &mut Broker<'_>,
        delivery: TransactedDelivery,
        end: TxnEnd,
        is_sending: bool,
    ) -> Result<Settling, Error> {
        let TransactedDelivery {
            id,
            key,
            confirm,
            pending,
            ..
        } = delivery;

        // Compare the keys, because the delivery may have been settled and its id reused.
        let is_unsettled = self.unsettled.get(id) == Some(key);
        let only_acquired = is_unsettled
            && self
                .unsettled
                .enlisted
                .get(&id)
                .is_some_and(|enlisted| enlisted.outcome.is_none());

        let committed = end == TxnEnd::Committed;
        let failure = if end == TxnEnd::RolledBack {
            Outcome::returned(ReturnCause::Failed)
        } else {
            Outcome::returned(ReturnCause::Lost)
        };
        let outcome = match pending {
            Pending::Acquired if !only_acquired => return Ok(Settling::Silent),
            // The delivery stays with the link, outside any transaction.
            Pending::Acquired if committed => {
                self.unsettled.enlisted.remove(&id);
                return Ok(Settling::Silent);
            }
            Pending::Acquired if is_sending => {
                let text =
                    "a transaction was rolled back during a delivery that was acquired in it";
                return Err(Error::new(ErrorKind::RolledBack, text));
            }
            // The peer may still settle the delivery, so its id stays taken. The queue will ignore
            // the stale key.
            Pending::Acquired => {
                self.unsettled.enlisted.remove(&id);
                return Ok(self.settle_key(broker, key, failure, None));
            }
            Pending::Late(outcome) if committed => Some(outcome),
            Pending::Late(_) => Some(failure),
            Pending::Staged => None,
        };

        if is_unsettled {
            self.unsettled.remove(id);
        }
        Ok(match outcome {
            Some(outcome) => self.settle_key(broker, key, outcome, confirm),
            None => confirm.map_or(Settling::Silent, Settling::Confirm),
        })
    }
}
