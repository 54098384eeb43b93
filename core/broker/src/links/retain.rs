//! Consumers whose clients redeliver messages themselves. A rollback leaves their deliveries unsettled.

use super::{Broker, Consumer, DeliveryId, TxnWork};
use crate::mail::{Request, TxnHandle};

impl Consumer {
    /// Releases the id of a retained delivery whose transaction has committed.
    pub(crate) fn on_committed(&mut self, delivery: DeliveryId) {
        self.unsettled.remove(delivery);
    }
}

impl Broker<'_> {
    /// Makes a new consumer keep its deliveries when their transaction rolls back.
    pub(crate) fn retain_on_rollback(&mut self, consumer: &Consumer) {
        self.request(consumer.queue, Request::Retain { consumer: consumer.id });
    }

    /// Asks for `TxnAnswer::Decided`, which precedes the reply to whoever ends the transaction.
    pub(crate) fn watch_outcome(&mut self, txns: &TxnWork, handle: TxnHandle) {
        if let Some((txn, control)) = txns.get(handle) {
            self.transactions.watch(self.cx, txn, control, handle);
        }
    }

    /// Acknowledges deliveries in a transaction. They stay unsettled until [`Consumer::on_committed`].
    pub(crate) fn accept_retained(
        &mut self,
        by: &Consumer,
        txns: &mut TxnWork,
        handle: TxnHandle,
        deliveries: impl Iterator<Item = DeliveryId>,
    ) {
        let Some((txn, control)) = txns.consume_in(handle) else { return };
        let keys = txns.key_buffer();
        keys.extend(deliveries.filter_map(|id| by.unsettled.get(id)));
        if !keys.is_empty() && self.add_removals(by, txn, control, keys.len()) {
            self.queues.stage_accept(self.cx, by.queue, txn, keys);
        }
    }

    /// Records that the client has given a delivery to its application again.
    pub(crate) fn count_redelivery(&mut self, by: &Consumer, delivery: DeliveryId) {
        if let Some(key) = by.unsettled.get(delivery) {
            self.request(by.queue, Request::Redelivered { key });
        }
    }

    /// Settles a delivery that the client has discarded as expired.
    pub(crate) fn expire(&mut self, by: &mut Consumer, delivery: DeliveryId) {
        if let Some(key) = by.unsettled.remove(delivery) {
            self.request(by.queue, Request::Expire { key });
        }
    }
}
