//! Keeps Qpid JMS from committing work on messages that it has released.
//!
//! 1. The client fails over during a transaction, and its application goes on receiving.
//! 2. `commit()` rolls back instead, and releases the prefetched messages. Unlike `rollback()`, it
//!    leaves them in the client's buffer.
//! 3. The application receives these stale copies. Its sends reach the broker, but its
//!    acknowledgements do not, so each commit would duplicate messages.
//!
//! So those commits fail, and the released messages return flagged. Closing the connection would
//! also empty the buffer, but would put the client's other sessions into step 1.
//!
//! `rollback()` differs on the wire: it first drains the consumer's credit, and ends by granting
//! exactly the prefetch. Only a consumer's first transaction can span a failover, so only that is
//! examined. A false alarm fails commits, and removes no message.

use super::Connection;
use super::dropped_prefetch::{DroppedPrefetch, Trigger};
use super::errors::Refused;
use super::failed_commits::FailedCommits;
use super::link::Wire;
use packhorse_amqp10::engine::{DeliveryOutcome, LinkId, SessionId};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, TxnHandle};
use packhorse_model::{Outcome, ReturnCause, SortedMap};
use packhorse_session::links::{Broker, DeliveryId, Settlement, TxnMark};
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
    /// A transaction has followed the rollback, so the session is not closing.
    continues: bool,
    /// Released deliveries that wait until it is known whether the client has kept them.
    undecided: Vec<DeliveryId>,
    /// The session's consumers at the rollback. They may take turns, so the application may need
    /// this many commits to get past one stale copy.
    consumers: u32,
    /// How many more commits may cover stale copies.
    commits_at_risk: u32,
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
                self.commits_at_risk > 0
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
    /// The broker has taken back deliveries, of which the client may have stale copies.
    pub(super) has_taken_back: bool,
    pub(super) dropped: DroppedPrefetch,
    pub(super) failed_commits: FailedCommits,
}

impl StalePrefetch {
    pub(super) fn watch(&mut self, wire: &Wire, token: u64) {
        let watch = Watch {
            link: wire.id,
            phase: Phase::FirstTransaction,
            prefetch: None,
            continues: false,
            undecided: Vec::new(),
            consumers: 1,
            commits_at_risk: 0,
            last_failed: None,
        };
        self.watches.insert((wire.session, token), watch);
    }

    /// Returns the tokens of a session's consumers whose first transaction has not ended.
    pub(super) fn in_first_transaction(&self, session: SessionId) -> Vec<u64> {
        self.watches
            .range((session, 0)..=(session, u64::MAX))
            .filter(|(_, watch)| watch.phase == Phase::FirstTransaction)
            .map(|((_, token), _)| *token)
            .collect()
    }

    pub(super) fn prefetch(&self, session: SessionId, token: u64) -> Option<u32> {
        self.watches.get(&(session, token))?.prefetch
    }
}

impl Connection {
    /// Handles the release of a delivery that the client may have kept. Returns false for any other.
    pub(super) fn intercept_release(
        &mut self,
        broker: &mut Broker<'_>,
        session: SessionId,
        release: &DeliveryOutcome,
    ) -> bool {
        let token = release.link_token;
        let Some(stale) = &mut self.stale_prefetch else {
            return false;
        };
        let Some(watch) = stale.watches.get_mut(&(session, token)) else {
            return false;
        };
        if !watch.continues || !release.settled || release.repeated {
            return false;
        }

        let delivery = DeliveryId(release.token as usize);
        let is_enlisted = self
            .links
            .outbound(token)
            .is_some_and(|(_, outbound)| outbound.pump.consumer.enlisted_in(delivery).is_some());
        if is_enlisted {
            return false;
        }

        watch.commits_at_risk = watch.commits_at_risk.saturating_add(watch.consumers);
        if watch.phase == Phase::Stale {
            self.throttle(broker, token);
            self.return_deliveries(broker, token, &[delivery], ReturnCause::Interrupted);
        } else {
            watch.undecided.push(delivery);
        }
        true
    }

    /// Returns deliveries that the engine has forgotten to their queue.
    pub(super) fn return_deliveries(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        deliveries: &[DeliveryId],
        cause: ReturnCause,
    ) {
        let Some((_, outbound)) = self.links.outbound(token) else {
            return;
        };

        let consumer = &mut outbound.pump.consumer;
        for &delivery in deliveries {
            let settlement = Settlement {
                delivery,
                outcome: Some(Outcome::returned(cause)),
                confirm: None,
                txn: None,
            };
            consumer.settle(broker, &mut self.session.txns, settlement);
        }
        self.check_order_on_settlement(broker, token);
    }

    /// Examines the credit that a `flow` has left on a link.
    pub(super) fn check_prefetch_on_flow(&mut self, broker: &mut Broker<'_>, token: u64) {
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
            && let Some(watch) = stale.watches.get_mut(&(link.wire.session, token))
        {
            let released = std::mem::take(&mut watch.undecided);
            if watch.on_credit(self.engine.credit(watch.link)) {
                if !released.is_empty() {
                    self.throttle(broker, token);
                }
                self.return_deliveries(broker, token, &released, ReturnCause::Interrupted);
            } else {
                stale.watches.remove(&(link.wire.session, token));
                self.return_deliveries(broker, token, &released, ReturnCause::Unseen);
            }
        }
    }

    /// Stops watching a link that is about to close.
    pub(super) fn check_prefetch_on_close(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        reason: CloseReason,
    ) {
        let (Some(stale), Some(link)) = (&mut self.stale_prefetch, self.links.get(token)) else {
            return;
        };
        stale.dropped.forget(link.wire.session, token);
        stale.failed_commits.forget(link.wire.session, token);

        if let Some(watch) = stale.watches.remove(&(link.wire.session, token)) {
            // Consuming a stale copy causes a `flow`, which would have preceded a clean close.
            let cause = match reason {
                CloseReason::Clean => ReturnCause::Unseen,
                _ => ReturnCause::Interrupted,
            };
            self.return_deliveries(broker, token, &watch.undecided, cause);
        }
    }

    /// Notes a new transaction on the coordinator link `token`. After a rollback, the client
    /// declares it before releasing anything.
    pub(super) fn check_prefetch_on_declare(&mut self, token: u64) {
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
        {
            let session = link.wire.session;
            let watches = stale.watches.iter_mut_from((session, 0));
            for (_, watch) in watches.take_while(|(key, _)| key.0 == session) {
                watch.continues = watch.phase != Phase::FirstTransaction;
            }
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
            && let Some(watch) = stale.watches.remove(&(link.wire.session, token))
        {
            self.return_deliveries(broker, token, &watch.undecided, ReturnCause::Interrupted);
            if watch.commits_at_risk > 0 {
                self.fail_stale_work(broker, txn);
                self.pause_session(broker, token);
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
        let Some(session) = self.links.get(token).map(|link| link.wire.session) else {
            return;
        };
        if is_rollback {
            let is_empty = !self.session.txns.has_work_in(txn);
            self.suspect_prefetch(broker, session, Trigger::Rollback { is_empty });
        }

        let Some(stale) = &mut self.stale_prefetch else {
            return;
        };
        stale.dropped.on_discharge(session);

        let consumers = stale
            .watches
            .range((session, 0)..=(session, u64::MAX))
            .count();
        let mut has_copies = false;
        let mut finished = Vec::new();
        let watches = stale.watches.iter_mut_from((session, 0));
        for (key, watch) in watches.take_while(|(key, _)| key.0 == session) {
            if is_rollback {
                watch.consumers = consumers as u32;
                let is_running = self.engine.credit(watch.link) > 0;
                watch.phase = if is_running || watch.commits_at_risk > 0 {
                    Phase::Stale
                } else {
                    Phase::RolledBack
                };
            } else if watch.commits_at_risk == 0 {
                finished.push(*key);
            } else if watch.last_failed != Some(txn) {
                // The count ends the failures even if the consumer never gets another message.
                watch.phase = Phase::Stale;
                watch.commits_at_risk -= 1;
                watch.last_failed = Some(txn);
                has_copies = true;
            }
        }

        for key in finished {
            if let Some(stale) = &mut self.stale_prefetch
                && let Some(watch) = stale.watches.remove(&key)
            {
                self.return_deliveries(broker, key.1, &watch.undecided, ReturnCause::Interrupted);
            }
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
        let had_copies = self.stale_prefetch.as_ref().is_some_and(|stale| {
            stale.has_failed || stale.has_taken_back || stale.failed_commits.has_refused
        });
        if had_copies && error.kind == ErrorKind::RolledBack {
            return Refused::new("amqp:precondition-failed", error.text);
        }
        error.into()
    }

    #[cold]
    fn fail_stale_work(&mut self, broker: &mut Broker<'_>, txn: TxnHandle) {
        // The failover is the cause, so the transaction's other messages use no delivery attempt.
        self.session
            .txns
            .mark_txn(broker, TxnMark::Failed(txn, Cause::Disconnected));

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
