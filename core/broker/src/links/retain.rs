//! Consumers whose clients redeliver messages themselves. A rollback leaves their deliveries unsettled.

use super::{Broker, Consumer, DeliveryId, TxnWork};
use crate::mail::{Request, TxnHandle};

impl Consumer {
    /// Releases the id of a retained delivery whose transaction has committed.
    pub(crate) fn on_committed(&mut self, delivery: DeliveryId) {
        self.unsettled.remove(delivery);
    }

    /// Makes a new consumer keep its deliveries when their transaction rolls back.
    pub(crate) fn retain_on_rollback(&self, broker: &mut Broker<'_>) {
        broker.request(self.queue, Request::Retain { consumer: self.id });
    }

    /// Acknowledges deliveries in a transaction. They stay unsettled until [`Consumer::on_committed`].
    pub(crate) fn accept_retained(
        &self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        handle: TxnHandle,
        deliveries: impl Iterator<Item = DeliveryId>,
    ) {
        let Some((txn, control)) = txns.consume_in(handle) else { return };
        let keys = txns.key_buffer();
        keys.extend(deliveries.filter_map(|id| self.unsettled.get(id)));
        if !keys.is_empty() && self.add_removals(broker, txn, control, keys.len()) {
            broker.queues.stage_accept(broker.cx, self.queue, txn, keys);
        }
    }

    /// Records that the client has given a delivery to its application again.
    pub(crate) fn count_redelivery(&self, broker: &mut Broker<'_>, delivery: DeliveryId) {
        if let Some(key) = self.unsettled.get(delivery) {
            broker.request(self.queue, Request::Redelivered { key });
        }
    }

    /// Settles a delivery that the client has discarded as expired.
    pub(crate) fn expire(&mut self, broker: &mut Broker<'_>, delivery: DeliveryId) {
        if let Some(key) = self.unsettled.remove(delivery) {
            broker.request(self.queue, Request::Expire { key });
        }
    }
}

impl TxnWork {
    /// Asks for `TxnAnswer::Decided`, which precedes the reply to whoever ends the transaction.
    pub(super) fn watch_outcome(&self, broker: &mut Broker<'_>, handle: TxnHandle) {
        if let Some((txn, control)) = self.get(handle) {
            broker.transactions.watch(broker.cx, txn, control, handle);
        }
    }
}
