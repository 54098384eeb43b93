//! Delivering on a link: credit for the queue, and deliveries that wait to be sent.
//!
//! A link that cannot send is *blocked*. Its queue dispatches nothing more to it, and other links
//! are unaffected.

use super::unsettled::Unsettled;
use super::{Broker, ConsumerSpec, TxnWork};
use crate::cluster::browsing::{ALL_NODES, Holder};
use bytes::Bytes;
use packhorse_engine::config::Config;
use packhorse_engine::mail::{
    CloseReason, ConsumerRole, Deliver, LinkRef, Receipt, Request, Subscription, TxnHandle,
};
use packhorse_model::{
    Content, HeadFlags, Outcome, QueueId, QueueType, Resident, ReturnCause, Sequence, TxnId,
};
use packhorse_queue::{ConsumerId, DeliveryKey, Input};
use std::collections::VecDeque;

/// Maximum deliveries that a queue dispatches ahead of what the link has sent.
const READ_AHEAD: u64 = 256;

/// Identifies an unsettled delivery of one consumer. Reused after settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryId(pub usize);

/// The peer's flow state.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// Deliveries that may still be sent.
    pub credit: u32,
    /// The peer wants to be told when the queue has nothing more.
    pub drain: bool,
}

/// What the layers above may know about a consumer.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerState {
    pub link: LinkRef,
    pub queue: QueueId,
    pub subscription: Subscription,
    /// Deliveries wait to be sent.
    pub has_pending: bool,
    /// The number of deliveries that are pending or unsettled.
    pub in_flight: u64,
    /// The peer holds deliveries that it could settle.
    pub has_unsettled: bool,
    /// The consumer has received at least one message, and is not a browser.
    pub has_consumed: bool,
    pub is_halted: bool,
    /// See [`super::TopicSpec::outlives_link`].
    pub subscription_outlives_link: bool,
    /// The delivery limit last granted to the queue, if the queue has not reached it. An
    /// `Answer::Drained` with this limit means that the queue ran out of messages.
    pub unused_limit: Option<u64>,
}

/// Whether new deliveries are acquired in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acquisition {
    Plain,
    /// Deliveries return to the queue if this transaction rolls back.
    In(TxnHandle),
    /// The transaction that the credit was for has ended. The credit is void until the peer renews
    /// it.
    Suspended,
}

/// A link on which the peer receives.
#[derive(Debug)]
pub struct Consumer {
    pub(super) link: LinkRef,
    pub(super) queue: QueueId,
    pub(super) spec: ConsumerSpec,
    pub(super) unsettled: Unsettled,
    pub(super) id: ConsumerId,
    /// The latest transaction in which the consumer has settled a delivery.
    pub(super) last_txn: Option<TxnHandle>,
    /// It has been sent a message of a group.
    pub(super) has_groups: bool,
    /// See [`Consumer::take_oldest_staged`].
    pub(super) oldest_staged: Option<Sequence>,
    /// Deliveries received from the queue so far.
    received: u64,
    /// The total that the queue was last allowed to dispatch.
    granted: u64,
    /// Moving average of the message size.
    mean_bytes: u64,
    /// Received but not yet sent.
    pending: VecDeque<Deliver>,
    acquisition: Acquisition,
    blocked: bool,
    /// The peer's credit that the link cannot use while it is blocked, as last reported to the
    /// queue.
    blocked_credit: u32,
    /// The queue has answered the current drain.
    drained: bool,
    /// See [`Consumer::limit_in_flight`].
    max_in_flight: Option<u32>,
    /// A rollback is in progress, and the queue gets no credit.
    halted: bool,
    /// See [`Consumer::report_close_cause`].
    close_cause: Option<ReturnCause>,
    /// Opening this link has created its queue or topic.
    pub has_created: bool,
}

impl Consumer {
    pub(super) fn new(
        link: LinkRef,
        queue: QueueId,
        id: ConsumerId,
        spec: ConsumerSpec,
    ) -> Consumer {
        Consumer {
            link,
            queue,
            max_in_flight: spec.subscription.bridges.then_some(0),
            spec,
            unsettled: Unsettled::default(),
            id,
            last_txn: None,
            has_groups: false,
            oldest_staged: None,
            received: 0,
            granted: 0,
            mean_bytes: 1024,
            pending: VecDeque::new(),
            acquisition: Acquisition::Plain,
            blocked: false,
            blocked_credit: 0,
            drained: false,
            halted: false,
            close_cause: None,
            has_created: false,
        }
    }

    #[inline]
    pub fn state(&self) -> ConsumerState {
        let subscription = self.spec.subscription;
        ConsumerState {
            link: self.link,
            queue: self.queue,
            subscription,
            has_pending: self.has_pending(),
            in_flight: self.in_flight(),
            has_unsettled: !subscription.browses && self.unsettled.len() > 0,
            has_consumed: !subscription.browses && self.received > 0,
            is_halted: self.halted,
            subscription_outlives_link: self.spec.topic.outlives_link,
            unused_limit: (self.received < self.granted).then_some(self.granted),
        }
    }

    /// Records that the peer has issued credit. With `txn`, the deliveries that the credit covers
    /// are acquired in that transaction.
    #[inline]
    pub fn on_credit(&mut self, txns: &mut TxnWork, txn: Option<TxnHandle>) {
        let acquisition = match txn {
            Some(txn) if !self.spec.subscription.browses => Acquisition::In(txn),
            _ => Acquisition::Plain,
        };
        self.drained = false;
        self.set_acquisition(txns, acquisition);
    }

    /// Limits the deliveries in flight, and passes the peer's credit on. Under a limit, call this
    /// again after a settlement.
    pub fn limit_in_flight(&mut self, broker: &mut Broker<'_>, limit: Option<u32>, window: Window) {
        self.max_in_flight = limit;
        self.pass_credit(broker, window);
    }

    /// Returns the position of an unsettled delivery's message in its queue.
    pub fn sequence_of(&self, delivery: DeliveryId) -> Option<Sequence> {
        self.unsettled.get(delivery).map(|key| key.sequence)
    }

    /// Returns whether a delivery in flight has a later position in the queue than `sequence`.
    pub fn holds_later_than(&self, sequence: Sequence) -> bool {
        let sent = self.unsettled.sent.iter().map(|(_, sent)| sent.key);
        let pending = self.pending.iter().map(|deliver| deliver.key);
        sent.chain(pending).any(|key| key.sequence > sequence)
    }

    /// Withdraws all credit from the queue until the pump runs again.
    pub fn revoke_credit(&mut self, broker: &mut Broker<'_>) {
        let closed = Window {
            credit: 0,
            drain: false,
        };
        self.pass_credit(broker, closed);
    }

    /// Stops dispatch until [`Consumer::end_halt`]. The queue sends `Answer::Halted` to
    /// `answer_to`.
    pub fn halt(&mut self, broker: &mut Broker<'_>, answer_to: LinkRef) {
        self.halted = true;
        self.report_blocked_credit(broker, 0);
        if self.browses_all_nodes() {
            let drain = false;
            broker
                .links
                .browsers
                .set_credit(broker.cx, self.link, 0, drain);
        }

        let halt = Request::Halt {
            consumer: self.id,
            answer_to,
        };
        broker.request(self.queue, halt);
    }

    /// Asks the queue to answer `receipt` once the messages have arrived that other nodes have for
    /// this consumer's credit, if the queue may end with the consumer. Returns whether it has asked.
    ///
    /// Any other queue keeps those messages, and a client may discard what arrives during its cancel.
    pub fn await_arrivals(&self, broker: &mut Broker<'_>, receipt: Receipt) -> bool {
        let topology = &*broker.topology;
        let queue = topology.directory().by_id(self.queue);
        let declared =
            queue.and_then(|queue| topology.exchanges().queues().get(queue.name.as_str()));
        let must_wait =
            !broker.cx.members.others.is_empty() && declared.is_some_and(|queue| queue.auto_delete);
        if must_wait {
            broker.request(self.queue, Request::AwaitArrivals(self.id, receipt));
        }
        must_wait
    }

    /// Lets the next [`Consumer::pass_credit`] reach the queue.
    pub fn end_halt(&mut self) {
        self.halted = false;
    }

    pub fn set_role(&self, broker: &mut Broker<'_>, role: ConsumerRole) {
        broker.request(self.queue, Request::SetRole(self.id, role));
    }

    /// Keeps deliveries unsettled when their transaction rolls back, because the client redelivers
    /// them itself.
    pub fn retain_on_rollback(&self, broker: &mut Broker<'_>) {
        self.tell_queue(broker, Input::Retain { consumer: self.id });
    }

    /// Makes the queue record each pulled message on its own, so that a crash does not flag its
    /// neighbors as redelivered. See [`Input::MarkExactly`].
    pub fn mark_exactly(&self, broker: &mut Broker<'_>) {
        self.tell_queue(broker, Input::MarkExactly { consumer: self.id });
    }

    /// Forgets a retained delivery whose transaction has committed.
    #[inline]
    pub fn on_committed(&mut self, delivery: DeliveryId) {
        self.unsettled.remove(delivery);
    }

    /// Tells the queue that the client has given a delivery to its application again.
    pub fn on_redelivered(&self, broker: &mut Broker<'_>, delivery: DeliveryId) {
        if let Some(key) = self.unsettled.get(delivery) {
            self.tell_queue(broker, Input::Redelivered { key });
        }
    }

    /// Returns whether the client held a delivery when a full queue refused one of its sends.
    pub fn has_met_refusal(&self, txns: &TxnWork, delivery: DeliveryId) -> bool {
        let offset = self.unsettled.end_offset(Some(&delivery));
        txns.transmission.precedes_refusal(offset)
    }

    /// Records that a delivery ends with the `unwritten` bytes that now wait for the socket.
    #[inline]
    pub(crate) fn on_encoded(&mut self, txns: &TxnWork, delivery: DeliveryId, unwritten: usize) {
        if let Some(sent) = self.unsettled.sent.get_mut(delivery.0) {
            sent.end_offset = txns.transmission.offset_after(unwritten);
        }
    }

    /// Returns whether all of an unsettled delivery has left this machine, as far as is known.
    pub fn has_sent(&self, txns: &TxnWork, delivery: DeliveryId) -> bool {
        let sent = self.unsettled.sent.get(delivery.0);
        sent.is_some_and(|sent| txns.transmission.has_sent(sent.end_offset))
    }

    /// Tells the queue that the client has discarded a delivery as expired.
    pub fn on_expired(&mut self, broker: &mut Broker<'_>, delivery: DeliveryId) {
        if let Some(key) = self.unsettled.remove(delivery) {
            self.tell_queue(broker, Input::Expire { key });
        }
    }

    /// Returns the type that the queue was declared with, if any.
    pub fn queue_type(&self, broker: &Broker<'_>) -> Option<QueueType> {
        broker.topology.policy(self.queue)?.queue_type
    }

    /// Returns whether one more failure dead-letters a message that has used `attempts`.
    pub fn is_last_attempt(&self, broker: &Broker<'_>, attempts: u32) -> bool {
        let policy = broker.topology.policy(self.queue);
        let limit = policy.map_or(0, |policy| policy.queue.delivery_limit);
        limit > 0 && attempts >= limit - 1
    }

    /// Returns whether the consumer has settled a delivery in a transaction that is still open.
    pub fn has_uncommitted_settlement(&self, txns: &TxnWork) -> bool {
        let state = self.last_txn.and_then(|handle| txns.txn_state(handle));
        state.is_some_and(|state| state.is_active)
    }

    /// Gives an input to the queue, unless this is a browser of all nodes, whose keys mean nothing
    /// to the local queue.
    fn tell_queue(&self, broker: &mut Broker<'_>, input: Input<'static>) {
        if !self.browses_all_nodes() {
            broker.request(self.queue, Request::Input(input));
        }
    }

    /// Returns the node that has a message, if this is a browser of all nodes.
    #[inline]
    pub(crate) fn holder_of(&self, broker: &Broker<'_>, key: DeliveryKey) -> Option<Holder> {
        if self.browses_all_nodes() {
            broker.links.browsers.holder(broker.cx, self.link, key)
        } else {
            None
        }
    }

    /// Returns whether the link gets its messages from a browser of the whole cluster, and not from
    /// the local queue.
    #[inline]
    fn browses_all_nodes(&self) -> bool {
        self.id == ALL_NODES
    }

    /// Returns how many deliveries are pending or unsettled.
    fn in_flight(&self) -> u64 {
        (self.pending.len() + self.unsettled.len()) as u64
    }

    /// Blocks or unblocks the link, and returns whether that is a change. The queue learns of it
    /// with the next [`Consumer::pass_credit`].
    pub(crate) fn set_blocked(&mut self, blocked: bool) -> bool {
        std::mem::replace(&mut self.blocked, blocked) != blocked
    }

    pub fn free_spare(&mut self) {
        self.pending.shrink_to_fit();
        if self.unsettled.len() == 0 {
            self.unsettled = Unsettled::default();
        }
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn pop_pending(&mut self) -> Option<Deliver> {
        self.pending.pop_front()
    }

    /// Returns true once per drain, when the queue has nothing more and no delivery is pending.
    pub(crate) fn take_drained(&mut self) -> bool {
        self.pending.is_empty() && std::mem::take(&mut self.drained)
    }

    /// Changes how new deliveries are acquired, and keeps each transaction's list of acquiring
    /// links up to date.
    fn set_acquisition(&mut self, txns: &mut TxnWork, new: Acquisition) {
        if let Acquisition::In(old) = std::mem::replace(&mut self.acquisition, new)
            && let Some(acquirers) = txns.acquirers(old)
        {
            acquirers.remove(&self.link);
        }
        if let Acquisition::In(handle) = new
            && let Some(acquirers) = txns.acquirers(handle)
        {
            acquirers.insert(self.link);
        }
    }

    /// Registers a delivery that is about to be sent.
    ///
    /// Returns its id unless it is pre-settled, and the transaction that it is acquired in.
    #[inline]
    pub(crate) fn register_delivery(
        &mut self,
        txns: &mut TxnWork,
        deliver: &Deliver,
    ) -> (Option<DeliveryId>, Option<(TxnId, TxnHandle)>) {
        let key = deliver.key;
        txns.delivered += 1;
        self.has_groups |= deliver.head.flags.has(HeadFlags::GROUPED);
        if self.spec.subscription.pre_settled {
            return (None, None);
        }

        let id = self.unsettled.insert(deliver);
        let Acquisition::In(handle) = self.acquisition else {
            return (Some(id), None);
        };
        let txn = self.acquire_in(txns, handle, id, key);
        (Some(id), txn.map(|txn| (txn, handle)))
    }

    /// Converts the peer's remaining credit to a limit on the total deliveries from the queue.
    /// Pending deliveries are already received, but have yet to use credit.
    fn dispatch_limit(&self, credit: u32) -> u64 {
        match self.acquisition {
            Acquisition::Suspended => self.received,
            _ => (self.received + u64::from(credit)).saturating_sub(self.pending.len() as u64),
        }
    }

    /// Returns how many deliveries the queue may dispatch ahead: about as many as fit into the
    /// output buffer.
    #[inline]
    fn read_ahead(&self, config: &Config) -> u64 {
        let output_bytes = config.max_output_bytes as u64;
        let mean_bytes = self.mean_bytes.max(1);

        // This runs for every delivery, and small messages need no division.
        if mean_bytes <= output_bytes / READ_AHEAD {
            return READ_AHEAD;
        }
        (output_bytes / mean_bytes).clamp(1, READ_AHEAD)
    }

    /// Passes the peer's credit to the queue, up to the read-ahead. A blocked link passes neither
    /// credit nor a drain.
    pub(crate) fn pass_credit(&mut self, broker: &mut Broker<'_>, window: Window) {
        if self.halted {
            return;
        }

        // Both limits are totals, counted from the consumer's first delivery.
        let read_ahead_limit = self.received + self.read_ahead(broker.config());
        let mut peer_limit = if self.blocked {
            self.received
        } else {
            self.dispatch_limit(window.credit)
        };
        if let Some(limit) = self.max_in_flight {
            let free_window = u64::from(limit).saturating_sub(self.in_flight());
            peer_limit = peer_limit.min(self.received + free_window);
        }
        self.granted = peer_limit.min(read_ahead_limit);

        if self.browses_all_nodes() {
            return broker.links.browsers.set_credit(
                broker.cx,
                self.link,
                self.granted,
                window.drain && !self.blocked,
            );
        }

        // The queue must never conclude that the peer has no credit when the link is only blocked.
        // So report blocked credit before withdrawing the grant, and clear it after renewing the
        // grant.
        if self.blocked {
            self.report_blocked_credit(
                broker,
                self.dispatch_limit(window.credit)
                    .saturating_sub(self.received) as u32,
            );
        }

        // The queue also learns of the peer's credit beyond the read-ahead.
        let further = (peer_limit - self.granted) as u32;
        let request = Request::Credit {
            consumer: self.id,
            limit: self.granted,
            further,
            drain: window.drain && !self.blocked,
        };
        broker.request(self.queue, request);
        if !self.blocked {
            self.report_blocked_credit(broker, 0);
        }
    }

    #[inline]
    fn report_blocked_credit(&mut self, broker: &mut Broker<'_>, credit: u32) {
        if credit != self.blocked_credit && !self.spec.subscription.browses {
            self.blocked_credit = credit;
            let input = Input::BlockedCredit {
                consumer: self.id,
                credit,
            };
            self.tell_queue(broker, input);
        }
    }

    /// Passes more credit to the queue when half of the read-ahead is used. Call it after each
    /// delivery.
    #[inline]
    pub(crate) fn top_up_credit(
        &mut self,
        broker: &mut Broker<'_>,
        window: impl FnOnce() -> Window,
    ) {
        if !self.blocked
            && self.granted.saturating_sub(self.received) <= self.read_ahead(broker.config()) / 2
        {
            let window = window();
            if self.dispatch_limit(window.credit) > self.granted {
                self.pass_credit(broker, window);
            }
        }
    }

    /// Handles `Answer::Drained`. [`Consumer::take_drained`] tells whether the peer's drain is
    /// complete.
    pub(crate) fn on_drained(&mut self, broker: &mut Broker<'_>, limit: u64, window: Window) {
        if self.granted != limit {
            // This answers an older grant. The queue will answer the current one too.
            return;
        }

        let is_credit_used_up = limit >= self.dispatch_limit(window.credit);
        let is_queue_exhausted = self.received < limit;
        let is_at_limit = self
            .max_in_flight
            .is_some_and(|max| self.in_flight() >= u64::from(max));
        if is_credit_used_up || is_queue_exhausted || is_at_limit {
            self.drained = true;
        } else if !self.blocked {
            self.pass_credit(broker, window);
        }
    }

    /// Handles `Answer::Deliver`. Returns the delivery if it is to be sent now; otherwise it may be
    /// pending.
    #[inline]
    pub(crate) fn on_deliver(
        &mut self,
        broker: &mut Broker<'_>,
        mut deliver: Deliver,
        can_send: bool,
    ) -> Option<Deliver> {
        self.received += 1;
        if self.acquisition == Acquisition::Suspended {
            self.return_key(broker, deliver.key, ReturnCause::Unseen);
            return None;
        }

        self.mean_bytes = (self.mean_bytes * 7 + deliver.content.length()) / 8;
        if can_send && self.pending.is_empty() {
            return Some(deliver);
        }

        // The cache may evict the body after this turn.
        if let Content::Body(place) = deliver.content
            && deliver.body.is_none()
        {
            deliver.body = Some(broker.share_body(place));
        }
        self.pending.push_back(deliver);
        None
    }

    /// Ends a delivery without the peer: the message is pre-settled, or cannot be converted.
    pub(crate) fn end_with(
        &mut self,
        broker: &mut Broker<'_>,
        key: DeliveryKey,
        id: Option<DeliveryId>,
        outcome: Outcome,
    ) {
        if let Some(id) = id {
            self.unsettled.remove(id);
        }
        self.settle_key(broker, key, outcome, None);
    }

    /// Ends a delivery whose file is damaged.
    pub(crate) fn end_unreadable(
        &mut self,
        broker: &mut Broker<'_>,
        key: DeliveryKey,
        id: Option<DeliveryId>,
    ) {
        if let Some(id) = id {
            self.unsettled.remove(id);
        }
        self.tell_queue(broker, Input::Unreadable { key });
    }

    /// Leaves a delivery that the peer cannot take to other consumers. A bridge dead-letters it
    /// instead.
    pub(crate) fn pass_over(&mut self, broker: &mut Broker<'_>, delivery: DeliveryId) {
        if let Some(key) = self.unsettled.remove(delivery) {
            let outcome = if self.spec.subscription.bridges {
                Outcome::Reject {
                    detail: "too large for the bridge's destination".into(),
                }
            } else {
                Outcome::Return {
                    cause: ReturnCause::Unseen,
                    undeliverable_here: true,
                    annotations: Bytes::new(),
                }
            };
            self.settle_key(broker, key, outcome, None);
        }
    }

    /// Voids the credit of a consumer whose transaction is ending, and gives its pending deliveries
    /// back to the queue.
    pub(crate) fn stop_acquiring(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        window: Window,
    ) {
        self.set_acquisition(txns, Acquisition::Suspended);
        self.return_pending(broker);
        self.pass_credit(broker, window);
    }

    /// Returns the deliveries that have not been sent to their queue.
    pub fn return_pending(&mut self, broker: &mut Broker<'_>) {
        self.settle_pending(broker, ReturnCause::Unseen);
    }

    /// Gives the unsent deliveries back to the queue. They are flagged as redelivered, but this
    /// does not count towards their delivery limit.
    pub fn abandon_pending(&mut self, broker: &mut Broker<'_>) {
        self.settle_pending(broker, ReturnCause::Interrupted);
    }

    fn settle_pending(&mut self, broker: &mut Broker<'_>, cause: ReturnCause) {
        while let Some(deliver) = self.pending.pop_front() {
            self.return_key(broker, deliver.key, cause);
        }
    }

    /// Gives all deliveries of a halted consumer back to the queue, oldest first. Those that the
    /// client has seen count towards their delivery limit.
    ///
    /// Front ends call `Pump::take_back`, which also stops reading a large message.
    pub(crate) fn take_back(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &TxnWork,
        was_seen: &dyn Fn(DeliveryId) -> bool,
    ) {
        let sent = self
            .unsettled
            .sent
            .iter()
            .map(|(index, sent)| (sent.key, Some(DeliveryId(index))));
        let unsent = self.pending.drain(..).map(|deliver| (deliver.key, None));
        let mut deliveries: Vec<_> = sent.chain(unsent).collect();
        deliveries.sort_unstable();

        for (key, id) in deliveries {
            let cause = match id.filter(|id| was_seen(*id)) {
                Some(id) if self.has_met_refusal(txns, id) => ReturnCause::Abandoned,
                Some(_) => ReturnCause::Failed,
                None => ReturnCause::Unseen,
            };
            self.return_key(broker, key, cause);
        }
        self.unsettled = Unsettled::default();
    }

    /// Reports why the deliveries that are unsettled at the coming close return. A front end calls
    /// this if its protocol has told it more than the [`CloseReason`] does.
    pub fn report_close_cause(&mut self, cause: ReturnCause) {
        self.close_cause = Some(cause);
    }

    /// Returns why the unsettled deliveries return when the link closes for `reason`.
    fn cause_at_close(&self, txns: &TxnWork, reason: CloseReason) -> ReturnCause {
        // No application is behind a bridge, so its end says nothing about a message.
        if self.spec.subscription.bridges {
            return ReturnCause::Interrupted;
        }
        if let Some(cause) = self.close_cause {
            return cause;
        }

        match reason {
            CloseReason::Clean if self.unsettled.len() == 0 => ReturnCause::Unseen,
            CloseReason::Lost | CloseReason::PeerError | CloseReason::Failed
                if self.may_have_crashed_on_oldest(txns, reason) =>
            {
                ReturnCause::Lost
            }
            _ => ReturnCause::Interrupted,
        }
    }

    /// Returns whether the oldest delivery can be what has ended the consumer.
    fn may_have_crashed_on_oldest(&self, txns: &TxnWork, reason: CloseReason) -> bool {
        let all = self.unsettled.sent.iter();
        let Some((index, _)) = all.min_by_key(|(_, sent)| sent.end_offset) else {
            return false;
        };
        let oldest = DeliveryId(index);

        // A peer can report an error as soon as it has a part of the message.
        let is_known_to_peer = reason == CloseReason::PeerError || self.has_sent(txns, oldest);
        is_known_to_peer && !self.has_met_refusal(txns, oldest)
    }

    /// Closes a consumer. Its unsettled deliveries return to the queue before a successor can get
    /// the link's name.
    pub(crate) fn leave_queue(
        mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
        reason: CloseReason,
    ) {
        self.set_acquisition(txns, Acquisition::Suspended);

        // After a loss, even the unsent deliveries need a flag, because later ones may have passed.
        let is_orderly = reason == CloseReason::Clean && self.has_pending();
        if is_orderly || reason == CloseReason::Shutdown {
            // Withdraw the credit first, or the queue would dispatch the returned deliveries to
            // this consumer again.
            let request = Request::Credit {
                consumer: self.id,
                limit: 0,
                further: 0,
                drain: false,
            };
            broker.request(self.queue, request);
            self.return_pending(broker);
        }

        let reason = match reason {
            // A client may give up on a broker in an outage, and close in order amid its work.
            CloseReason::Clean if self.unsettled.len() > 0 && broker.cx.is_in_outage() => {
                CloseReason::Dismissed
            }
            // No message is to blame for a failure that may follow from a refused send.
            CloseReason::Lost | CloseReason::PeerError | CloseReason::Stolen
                if broker.is_refusing() =>
            {
                CloseReason::Dismissed
            }
            _ => reason,
        };
        let request = Request::Unsubscribe {
            consumer: self.id,
            reason,
            cause: self.cause_at_close(txns, reason),
        };
        broker.request(self.queue, request);
        broker.release_name(self.link);
    }
}

impl Broker<'_> {
    /// Borrows the body of a delivery that was dispatched in this turn.
    #[inline]
    pub(crate) fn body(&self, place: Resident) -> &[u8] {
        self.cx
            .storage
            .cache()
            .look(place)
            .expect("a dispatched body stays cached for the turn")
    }

    /// As [`Broker::body`], but the bytes outlive the turn.
    pub(crate) fn share_body(&self, place: Resident) -> Bytes {
        self.cx
            .storage
            .cache()
            .get(place)
            .expect("a dispatched body stays cached for the turn")
    }
}
