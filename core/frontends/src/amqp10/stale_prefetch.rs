//! Keeps Qpid JMS from committing work on messages that it has released.
//!
//! 1. The client fails over during a transaction, and its application goes on receiving.
//! 2. `commit()` rolls back instead, and releases the prefetched messages. Unlike `rollback()`, it
//!    leaves them in the client's buffer.
//! 3. The application receives these *stale* copies. Its sends reach the broker, but its
//!    acknowledgements do not, so each commit would duplicate messages.
//!
//! `rollback()` differs on the wire: it first drains the consumer's credit, and ends by granting
//! exactly the prefetch. Only a consumer's first transaction can span a failover, so only that is
//! examined. A false alarm fails commits, and removes no message.

use super::Connection;
use super::errors::Refused;
use super::link::Wire;
use packhorse_amqp10::engine::{LinkId, SessionId};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::TxnHandle;
use packhorse_model::SortedMap;
use packhorse_session::links::{Broker, TxnMark};
use packhorse_txn::Cause;

/// The client's value of the connection property `product`.
pub(super) const PRODUCT: &str = "QpidJMS";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    FirstTransaction,
    /// The first transaction was rolled back while the consumer had no credit. It was either
    /// drained or full, and the client's next step tells which.
    RolledBack,
    /// The client still holds what it has released.
    Stale,
}

struct Watch {
    link: LinkId,
    phase: Phase,
    /// The consumer's first credit.
    prefetch: Option<u32>,
    /// The messages released since the rollback, less one for each failed commit.
    released: u32,
    last_failed: Option<TxnHandle>,
}

impl Watch {
    /// Returns whether the consumer must still be watched after a `flow`.
    fn on_credit(&mut self, credit: u32) -> bool {
        let prefetch = *self.prefetch.get_or_insert(credit);
        match self.phase {
            Phase::FirstTransaction => true,
            Phase::RolledBack if credit <= prefetch => false,
            // The client grants more than its prefetch when it has consumed a stale copy.
            Phase::RolledBack | Phase::Stale => {
                self.phase = Phase::Stale;
                self.released > 0
            }
        }
    }
}

/// The consumers of a Qpid JMS connection that may get stale copies, by session and token.
#[derive(Default)]
pub(super) struct StalePrefetch {
    watches: SortedMap<(SessionId, u64), Watch>,
    /// A transaction has failed because of stale copies.
    has_failed: bool,
}

impl StalePrefetch {
    pub(super) fn watch(&mut self, wire: &Wire, token: u64) {
        let watch = Watch {
            link: wire.id,
            phase: Phase::FirstTransaction,
            prefetch: None,
            released: 0,
            last_failed: None,
        };
        self.watches.insert((wire.session, token), watch);
    }

    pub(super) fn forget(&mut self, session: SessionId, token: u64) {
        self.watches.remove(&(session, token));
    }

    pub(super) fn on_released(&mut self, session: SessionId, token: u64) {
        if let Some(watch) = self.watches.get_mut(&(session, token))
            && watch.phase != Phase::FirstTransaction
        {
            watch.released = watch.released.saturating_add(1);
        }
    }
}

impl Connection {
    /// Examines the credit that a `flow` has left on a link.
    pub(super) fn check_prefetch_on_flow(&mut self, token: u64) {
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
            && let Some(watch) = stale.watches.get_mut(&(link.wire.session, token))
            && !watch.on_credit(self.engine.credit(watch.link))
        {
            stale.forget(link.wire.session, token);
        }
    }

    /// Examines an acknowledgement in a transaction. It shows that the application is past the
    /// stale copies, but the last of them may belong to this transaction.
    #[inline]
    pub(super) fn check_prefetch_on_ack(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        txn: TxnHandle,
    ) {
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
            && let Some(watch) = stale.watches.get(&(link.wire.session, token))
            && watch.phase != Phase::FirstTransaction
        {
            let had_copies = watch.released > 0;
            stale.forget(link.wire.session, token);
            if had_copies {
                self.fail_stale_work(broker, txn);
            }
        }
    }

    /// Examines the request to end `txn` on the coordinator link `token`. A request that waits for
    /// a backlog comes here repeatedly.
    pub(super) fn check_prefetch_on_discharge(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        txn: TxnHandle,
        is_rollback: bool,
    ) {
        let Some(stale) = &mut self.stale_prefetch else {
            return;
        };
        let Some(session) = self.links.get(token).map(|link| link.wire.session) else {
            return;
        };

        let mut has_copies = false;
        let mut finished = Vec::new();
        let watches = stale.watches.iter_mut_from((session, 0));
        for (key, watch) in watches.take_while(|(key, _)| key.0 == session) {
            if is_rollback {
                let is_running = self.engine.credit(watch.link) > 0;
                watch.phase = if is_running || watch.released > 0 {
                    Phase::Stale
                } else {
                    Phase::RolledBack
                };
            } else if watch.released == 0 {
                finished.push(*key);
            } else if watch.last_failed != Some(txn) {
                // The count ends the failures even if the consumer never gets another message.
                watch.phase = Phase::Stale;
                watch.released -= 1;
                watch.last_failed = Some(txn);
                has_copies = true;
            }
        }

        for key in finished {
            stale.watches.remove(&key);
        }
        if has_copies {
            self.fail_stale_work(broker, txn);
        }
    }

    /// Returns the error for a failed request to the coordinator.
    ///
    /// Qpid JMS reports `amqp:transaction:rollback` as a commit in doubt, and any other condition as
    /// a rollback. An application with stale copies must learn that it can simply go on.
    pub(super) fn request_error(&self, error: Error) -> Refused {
        let had_copies = self
            .stale_prefetch
            .as_ref()
            .is_some_and(|stale| stale.has_failed);
        if had_copies && error.kind == ErrorKind::RolledBack {
            return Refused::new("amqp:precondition-failed", error.text);
        }
        error.into()
    }

    #[cold]
    fn fail_stale_work(&mut self, broker: &mut Broker<'_>, txn: TxnHandle) {
        self.session
            .txns
            .mark_txn(broker, TxnMark::Failed(txn, Cause::Stale));

        if let Some(stale) = &mut self.stale_prefetch
            && !stale.has_failed
        {
            stale.has_failed = true;
            let text = "Qpid JMS still holds messages that it released after a failover, so its commits fail until \
                        it has consumed them; to avoid that, set failover.maxReconnectAttempts=0 and let the \
                        application reconnect";
            broker.log(Level::Warn, self.id, text.to_owned());
        }
    }
}
