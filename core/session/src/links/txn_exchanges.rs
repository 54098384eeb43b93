//! The exchanges that open transactions have published to. A transaction's parts name only queues,
//! on which a publisher needs no right.

use super::{Broker, TxnWork};
use packhorse_engine::mail::{Body, ExchangeUse, LinksMail, Principal, TxnHandle};
use packhorse_model::{FullName, SortedMap, TxnId};
use packhorse_txn::{Cause, Input};

/// Minimum new transactions between two removals of those that have ended.
const CLEANUP_INTERVAL: usize = 64;

/// This is kept at each transaction's home, because an XA branch can outlast its connection.
#[derive(Debug, Default)]
pub(super) struct TxnExchanges {
    by_txn: SortedMap<TxnId, Vec<ExchangeUse>>,
    /// The size of `by_txn` at which the transactions that have ended are removed.
    cleanup_size: usize,
}

impl Broker<'_> {
    /// Makes a transaction depend on its user's right to publish to an exchange.
    pub(super) fn note_exchange(&mut self, txns: &mut TxnWork, handle: TxnHandle, exchange: &str) {
        // The default exchange needs a right on each queue instead.
        if txns.user.user().is_none() || FullName::parse(exchange).local().is_empty() {
            return;
        }
        let Some(txn) = txns.add_exchange(handle, exchange) else {
            return;
        };

        let used = ExchangeUse {
            user: txns.user.clone(),
            exchange: exchange.into(),
        };
        if txn.home == self.cx.shard() {
            self.on_exchange_used(txn, used);
        } else {
            let mail = LinksMail::ExchangeUsed(txn, Box::new(used));
            self.cx.outbox.send(txn.home, Body::Links(mail));
        }
    }

    pub(super) fn on_exchange_used(&mut self, txn: TxnId, used: ExchangeUse) {
        // A revocation may have overtaken the mail.
        if self.is_revoked(&used) {
            return self.fail_unauthorized(txn);
        }

        let TxnExchanges {
            by_txn,
            cleanup_size,
        } = &mut self.links.txn_exchanges;
        if by_txn.len() >= *cleanup_size {
            let home = self.transactions.home();
            by_txn.retain(|txn, _| home.view(*txn, self.cx.broker_ms()).is_some());
            *cleanup_size = 2 * by_txn.len() + CLEANUP_INTERVAL;
        }

        let uses = by_txn.entry(txn).or_default();
        if !uses.contains(&used) {
            uses.push(used);
        }
    }

    /// Checks the exchanges of a local transaction against the renewed login of its connection.
    pub(super) fn reauthorize_exchanges(&mut self, txn: TxnId, renewed: &Principal) {
        let uses = self.links.txn_exchanges.by_txn.remove(&txn);
        for mut used in uses.unwrap_or_default() {
            used.user = renewed.clone();
            self.on_exchange_used(txn, used);
        }
    }

    /// Marks the transactions rollback-only whose user has lost the right on one of their
    /// exchanges. Prepared ones are unaffected.
    pub(super) fn fail_revoked_publishes(&mut self) {
        let mut revoked = Vec::new();
        for (txn, uses) in self.links.txn_exchanges.by_txn.iter() {
            if uses.iter().any(|used| self.is_revoked(used)) {
                revoked.push(*txn);
            }
        }

        for txn in revoked {
            self.links.txn_exchanges.by_txn.remove(&txn);
            self.fail_unauthorized(txn);
        }
    }

    fn is_revoked(&self, used: &ExchangeUse) -> bool {
        self.cx.authorize_route(&used.user, &used.exchange).is_err()
    }

    fn fail_unauthorized(&mut self, txn: TxnId) {
        let cause = Cause::OperationFailed;
        self.transactions
            .submit(self.cx, self.queues, Input::Failed { txn, cause });
    }
}
