//! One connection's work in transactions. Each transaction's own state is kept by its coordinator.

use super::recovery::MessageKey;
use super::transact::Question;
use super::txn_dependencies::Source;
use super::{ClientRecovery, DeliveryId, Transmission, XaMode};
use packhorse_access::Permit;
use packhorse_engine::mail::{LinkRef, Principal, TxnHandle};
use packhorse_model::{
    ClientSession, Outcome, QueueId, Sequence, SortedMap, SortedSet, TxnId, Xid,
};
use packhorse_queue::{DeliveryKey, OpenWork};
use packhorse_txn::Control;
use std::sync::Arc;

/// A delivery that waits for the end of a transaction.
#[derive(Debug)]
pub(crate) struct TransactedDelivery {
    pub(crate) link: LinkRef,
    pub(super) id: DeliveryId,
    pub(super) key: DeliveryKey,
    pub(super) confirm: Option<u64>,
    pub(super) pending: Pending,
}

#[derive(Debug)]
pub(super) enum Pending {
    /// The queue has staged the outcome, or has taken the message back because the transaction
    /// cannot commit.
    Staged,
    /// The outcome came after the transaction stopped taking work. It applies after a commit.
    Late(Outcome),
    /// The delivery was acquired in the transaction. A later outcome supersedes this record.
    Acquired,
}

/// A connection's part in one transaction or XA branch.
#[derive(Debug)]
struct Association {
    txn: TxnId,
    control: Control,
    xid: Option<Xid>,
    /// False once the end of the work was requested.
    active: bool,
    /// The transaction has committed, although its answer may be withheld.
    committed: bool,
    has_work: bool,
    has_consumed: bool,
    /// Where the earliest delivery that was settled in it ends in the connection's output.
    consumed_offset: u64,
    /// The first message that was settled in it while the client was recovering. A client that
    /// retains its deliveries limits their retries itself, so those do not count.
    first_message: Option<MessageKey>,
    /// Messages of the transaction that wait in producers' backlogs.
    backlog: isize,
    /// Queues with limits that the transaction has sent to without credit.
    limited: SortedSet<QueueId>,
    /// Exchanges whose use was reported to the transaction's coordinator.
    exchanges: SortedSet<String>,
    /// The same for the sources of messages.
    sources: SortedSet<Source>,
    /// Consumers whose credit is for the transaction.
    acquirers: SortedSet<LinkRef>,
    deliveries: Vec<TransactedDelivery>,
}

/// What a front end may know about one of its connection's transactions.
#[derive(Clone, Copy, Debug)]
pub struct TxnState {
    pub txn: TxnId,
    /// The transaction still takes work.
    pub is_active: bool,
    /// It is an XA branch.
    pub is_branch: bool,
}

/// One connection's state in the link layer: its transactions, its user and its pacing.
#[derive(Debug, Default)]
pub struct TxnWork {
    pub(crate) user: Principal,
    /// The connection's share of its user's limit.
    pub(super) permit: Option<Permit>,
    pub(crate) xa_mode: XaMode,
    /// Until when the client is expected to go on with an XA branch, in monotonic milliseconds.
    pub(super) xa_expected_until_ms: u64,
    client_name: Option<Arc<str>>,
    associations: SortedMap<TxnHandle, Association>,
    last_handle: u64,
    /// Unanswered requests, by question number.
    pub(crate) questions: SortedMap<u32, Question>,
    pub(super) last_question: u32,
    pub(super) client_session: Option<ClientSession>,
    /// Bytes published without credit to other shards' queues, since the connection last waited for
    /// those shards to catch up.
    pub(super) forwarded_bytes: u32,
    /// The connection has published without credit to a queue with limits, which may withhold its
    /// answers.
    pub(super) may_be_blocked: bool,
    /// The number of messages that the connection has published.
    pub(crate) published: u64,
    /// The number of messages delivered to the connection.
    pub(crate) delivered: u64,
    /// The progress of the connection's output.
    pub transmission: Transmission,
    /// The recovery of the client's process from an error.
    pub recovery: ClientRecovery,
    keys: Vec<DeliveryKey>,
}

impl TxnWork {
    /// Prepares for a new login on the same socket. Late answers for the previous one are ignored.
    pub(crate) fn reset(&mut self) {
        *self = TxnWork {
            last_handle: self.last_handle,
            last_question: self.last_question,
            transmission: self.transmission,
            recovery: std::mem::take(&mut self.recovery),
            ..TxnWork::default()
        };
    }

    /// Returns whether the connection has never turned to a transaction's coordinator or to a full
    /// queue.
    pub(crate) fn is_unused(&self) -> bool {
        self.last_question == 0 && self.last_handle == 0 && !self.may_be_blocked
    }

    /// Returns the name that transactions record for this connection. It combines the client id and
    /// the user.
    pub(super) fn client_name(&mut self, client_id: &Arc<str>) -> Arc<str> {
        self.client_name
            .get_or_insert_with(|| self.user.client_name_with_account(client_id))
            .clone()
    }

    /// Returns the id under which the broker knows a client session of this user.
    pub(crate) fn scoped(&self, session: ClientSession) -> ClientSession {
        ClientSession(self.user.scope(session.0))
    }

    /// Returns a new handle under which the connection works in a transaction.
    pub fn associate(&mut self, txn: TxnId, control: Control, xid: Option<Xid>) -> TxnHandle {
        self.last_handle += 1;
        let association = Association {
            txn,
            control,
            xid,
            active: true,
            committed: false,
            has_work: false,
            has_consumed: false,
            consumed_offset: u64::MAX,
            first_message: None,
            backlog: 0,
            limited: SortedSet::new(),
            exchanges: SortedSet::new(),
            sources: SortedSet::new(),
            acquirers: SortedSet::new(),
            deliveries: Vec::new(),
        };
        self.associations
            .insert(TxnHandle(self.last_handle), association);
        TxnHandle(self.last_handle)
    }

    /// Stops taking work under `handle`. Returns whether deliveries wait for the outcome.
    pub fn deactivate(&mut self, handle: TxnHandle) -> bool {
        let Some(association) = self.associations.get_mut(&handle) else {
            return false;
        };
        association.active = false;
        !association.deliveries.is_empty()
    }

    pub(super) fn remove(&mut self, handle: TxnHandle) -> Vec<TransactedDelivery> {
        self.associations
            .remove(&handle)
            .map(|association| association.deliveries)
            .unwrap_or_default()
    }

    /// Returns the state of one of the connection's transactions.
    #[inline]
    pub fn txn_state(&self, handle: TxnHandle) -> Option<TxnState> {
        let Association {
            txn, active, xid, ..
        } = self.associations.get(&handle)?;
        Some(TxnState {
            txn: *txn,
            is_active: *active,
            is_branch: xid.is_some(),
        })
    }

    /// Returns whether the connection has sent or settled anything in the transaction.
    pub fn has_work_in(&self, handle: TxnHandle) -> bool {
        self.associations
            .get(&handle)
            .is_some_and(|association| association.has_work)
    }

    /// Returns the transaction and the control link that began the association.
    pub(crate) fn get(&self, handle: TxnHandle) -> Option<(TxnId, Control)> {
        self.associations
            .get(&handle)
            .map(|association| (association.txn, association.control))
    }

    /// Notes work in the transaction, if it still takes work.
    #[inline]
    pub(super) fn work_in(&mut self, handle: TxnHandle) -> Option<(TxnId, Control)> {
        let association = self
            .associations
            .get_mut(&handle)
            .filter(|association| association.active)?;
        association.has_work = true;
        Some((association.txn, association.control))
    }

    /// Like [`TxnWork::work_in`], for the settlement of deliveries, of which the first ends at `offset`.
    #[inline]
    pub(super) fn consume_in(
        &mut self,
        handle: TxnHandle,
        offset: u64,
    ) -> Option<(TxnId, Control)> {
        let association = self
            .associations
            .get_mut(&handle)
            .filter(|association| association.active)?;
        association.has_work = true;
        association.has_consumed = true;
        association.consumed_offset = association.consumed_offset.min(offset);
        Some((association.txn, association.control))
    }

    /// Records a message that a recovering client settles in a transaction.
    #[cold]
    pub(super) fn note_message(&mut self, handle: TxnHandle, queue: QueueId, sequence: Sequence) {
        if let Some(association) = self.associations.get_mut(&handle) {
            association
                .first_message
                .get_or_insert(MessageKey { queue, sequence });
        }
    }

    pub(super) fn first_message(&self, handle: TxnHandle) -> Option<MessageKey> {
        self.associations.get(&handle)?.first_message
    }

    /// Returns whether a local transaction has settled a delivery that the client held when a full
    /// queue refused one of its sends.
    pub(super) fn has_met_refusal(&self, handle: TxnHandle) -> bool {
        self.associations.get(&handle).is_some_and(|association| {
            association.xid.is_none()
                && self
                    .transmission
                    .precedes_refusal(association.consumed_offset)
        })
    }

    /// As [`TxnWork::has_met_refusal`], for an XA branch. Its rollback comes after the end of its
    /// handle, so this returns the id for [`TxnWork::excuse_branch`].
    pub fn refused_branch(&self, handle: TxnHandle) -> Option<TxnId> {
        let association = self.associations.get(&handle)?;
        let has_met_refusal = self
            .transmission
            .precedes_refusal(association.consumed_offset);
        has_met_refusal.then_some(association.txn)
    }

    /// Returns whether this connection could deadlock by waiting for a full queue. `work` describes
    /// how open transactions occupy that queue.
    pub(super) fn may_deadlock(&self, work: OpenWork) -> bool {
        self.associations
            .values()
            .any(|other| other.active && (work.fills || (work.consumes && other.has_consumed)))
    }

    pub(super) fn works_in_any(&self, sorted: &[TxnId]) -> bool {
        self.associations
            .values()
            .any(|association| association.active && sorted.binary_search(&association.txn).is_ok())
    }

    pub(super) fn active(&self) -> impl Iterator<Item = TxnHandle> {
        self.associations
            .iter()
            .filter(|(_, association)| association.active)
            .map(|(handle, _)| *handle)
    }

    /// Returns the active associations that `control` began.
    pub(crate) fn begun_by(&self, control: Control) -> impl Iterator<Item = TxnHandle> {
        self.active()
            .filter(move |handle| self.associations[handle].control == control)
    }

    pub(super) fn xid(&self, handle: TxnHandle) -> Option<&Xid> {
        self.associations.get(&handle)?.xid.as_ref()
    }

    pub(super) fn has_local_work(&self, control: Control) -> bool {
        self.associations
            .values()
            .any(|other| other.control == control && other.xid.is_none() && other.has_work)
    }

    /// Returns whether a message of the transaction still waits in a producer's backlog. The
    /// transaction must not end until all have reached their queues.
    pub(crate) fn has_backlog(&self, handle: TxnHandle) -> bool {
        self.associations
            .get(&handle)
            .is_some_and(|association| association.backlog > 0)
    }

    pub(super) fn count_backlog(&mut self, handle: Option<TxnHandle>, change: isize) {
        if let Some(association) = handle.and_then(|handle| self.associations.get_mut(&handle)) {
            association.backlog += change;
        }
    }

    /// Notes a publish to an exchange. Returns the transaction if that is its first one there.
    pub(super) fn add_exchange(&mut self, handle: TxnHandle, exchange: &str) -> Option<TxnId> {
        let association = self.associations.get_mut(&handle)?;
        if association.exchanges.contains(exchange) {
            return None;
        }

        association.exchanges.insert(exchange.into());
        Some(association.txn)
    }

    /// As [`TxnWork::add_exchange`], for a queue or topic.
    pub(super) fn add_source(&mut self, handle: TxnHandle, source: &Source) -> Option<TxnId> {
        let association = self.associations.get_mut(&handle)?;
        let is_new = association.sources.insert(source.clone());
        is_new.then_some(association.txn)
    }

    pub(super) fn note_limited(&mut self, handle: TxnHandle, queue: QueueId) {
        if let Some(association) = self.associations.get_mut(&handle) {
            association.limited.insert(queue);
        }
    }

    /// Marks a transaction as committed, and takes the next queue that may delay the commit's
    /// answer.
    ///
    /// Does nothing for a transaction that has consumed. Its client may be the one that drains the
    /// full queue, so delaying it could deadlock.
    pub(super) fn pop_limited(&mut self, handle: TxnHandle) -> Option<QueueId> {
        let association = self
            .associations
            .get_mut(&handle)
            .filter(|association| !association.has_consumed)?;
        association.committed = true;
        association.limited.pop_first()
    }

    /// Returns whether a local transaction has its outcome, even if a full queue withholds the
    /// answer.
    pub fn is_decided(&self, handle: TxnHandle) -> bool {
        self.associations
            .get(&handle)
            .is_none_or(|association| association.committed)
    }

    /// Takes the consumers that need `Consumer::stop_acquiring` before the work in the transaction
    /// ends.
    pub(crate) fn take_acquirers(&mut self, handle: TxnHandle) -> SortedSet<LinkRef> {
        self.acquirers(handle)
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Returns the consumers whose credit is for the transaction.
    pub(super) fn acquirers(&mut self, handle: TxnHandle) -> Option<&mut SortedSet<LinkRef>> {
        Some(&mut self.associations.get_mut(&handle)?.acquirers)
    }

    /// Keeps a delivery until the transaction ends. Returns its index.
    pub(super) fn hold(
        &mut self,
        handle: TxnHandle,
        delivery: TransactedDelivery,
    ) -> Option<usize> {
        let deliveries = &mut self.associations.get_mut(&handle)?.deliveries;
        deliveries.push(delivery);
        Some(deliveries.len() - 1)
    }

    pub(super) fn waive_confirm(&mut self, handle: TxnHandle, index: usize) {
        if let Some(association) = self.associations.get_mut(&handle) {
            association.deliveries[index].confirm = None;
        }
    }

    /// Returns an empty, reused buffer.
    pub(super) fn key_buffer(&mut self) -> &mut Vec<DeliveryKey> {
        self.keys.clear();
        &mut self.keys
    }

    /// Notes that the client may send an XA request until this monotonic time.
    pub fn expect_xa_until(&mut self, at_ms: u64) {
        self.xa_expected_until_ms = self.xa_expected_until_ms.max(at_ms);
    }

    /// Returns whether closing the connection now could interrupt an XA branch.
    pub fn is_in_branch(&self, now_ms: u64) -> bool {
        let is_branch = |handle| self.xid(handle).is_some();
        now_ms < self.xa_expected_until_ms
            || !self.questions.is_empty()
            || self.active().any(is_branch)
    }

    /// Returns the number of associations and unanswered requests.
    pub fn count_open(&self) -> usize {
        self.associations.len() + self.questions.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::{ConnectionId, ShardId};

    #[test]
    fn a_closing_link_rolls_back_only_its_own_active_transactions() {
        let txn = |number| TxnId {
            run: 3,
            number,
            home: ShardId(1),
        };
        let control = |number| Control {
            connection: ConnectionId(1),
            number,
            shard: ShardId(0),
        };
        let mut txns = TxnWork::default();
        let mine = txns.associate(txn(5), control(1), None);
        let ending = txns.associate(txn(6), control(1), None);
        let other = txns.associate(txn(7), control(2), None);
        txns.deactivate(ending);
        assert_eq!(txns.begun_by(control(1)).collect::<Vec<_>>(), [mine]);
        assert_eq!(txns.begun_by(control(2)).collect::<Vec<_>>(), [other]);
    }
}
