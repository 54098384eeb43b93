//! Keeps the order of messages when a commit of Qpid JMS fails.
//!
//! 1. A commit fails, so its messages return to their queue.
//! 2. The client keeps its prefetch. Even `rollback()` empties it only for a consumer that has
//!    received in the new transaction.
//! 3. The returned messages arrive behind that prefetch, which would be committed before them.
//!
//! So commits go on failing until one ends with an empty prefetch. To get there, the consumer is
//! throttled: it gets a message only when it holds none, and in a transaction that must fail only
//! after a pause. An application that still has not committed by then is waiting to fill its batch.
//!
//! This wastes the work on a whole prefetch, so it applies only to consumers of message groups, and
//! to those whose prefetch is [stale](super::stale_prefetch) anyway.

use super::Connection;
use super::consumer::{IfBlocked, window};
use packhorse_amqp10::engine::{DeliveryOutcome, SessionId};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Deliver, TxnHandle};
use packhorse_model::{HeadFlags, Sequence, SortedMap};
use packhorse_session::links::{Broker, DeliveryId, TxnMark};
use packhorse_session::session::earliest;
use packhorse_txn::Cause;

const MIN_PAUSE_MS: u64 = 200;
const FIRST_MAX_WORK_MS: u64 = 5_000;

/// How the client has seen a transaction end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Discharge {
    /// As it has asked, with a commit or a rollback.
    Done,
    Failed,
}

/// When a consumer gets its next message.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Pace {
    /// Whenever it has credit.
    #[default]
    Free,
    /// When it holds no message.
    OneAtATime,
    /// When its transaction ends, or else at this time.
    PausedUntil(u64),
}

#[derive(Default)]
struct ConsumerOrder {
    has_groups: bool,
    pace: Pace,
    /// The consumer holds messages that would overtake one that has returned.
    is_ahead: bool,
    /// The open transaction of its session is known to fail.
    is_doomed: bool,
    /// The oldest message that it has acknowledged in that transaction.
    oldest_acknowledged: Option<Sequence>,
    last_ack_ms: u64,
    /// How long its application seems to work between an acknowledgement and the commit.
    work_ms: u64,
    /// The oldest message of that transaction, while earlier deliveries may still be in the mail.
    oldest_returned: Option<Sequence>,
}

impl ConsumerOrder {
    fn pause(&mut self, now_ms: u64) {
        self.pace = Pace::PausedUntil(now_ms + MIN_PAUSE_MS.max(2 * self.work_ms));
    }
}

/// The consumers of a Qpid JMS connection whose order is kept, by session and token.
#[derive(Default)]
pub(super) struct FailedCommits {
    consumers: SortedMap<(SessionId, u64), ConsumerOrder>,
    /// No pause ends before this time.
    pub(super) deadline_ms: Option<u64>,
    /// A transaction has failed because it was out of order.
    pub(super) has_refused: bool,
}

impl FailedCommits {
    /// Returns whether [`FailedCommits::on_delivery`] must see this message.
    pub(super) fn is_affected_by(&self, message: &Deliver) -> bool {
        !self.consumers.is_empty() || message.head.flags.has(HeadFlags::GROUPED)
    }

    pub(super) fn on_delivery(&mut self, session: SessionId, token: u64, message: &Deliver) {
        let key = (session, token);
        if message.head.flags.has(HeadFlags::GROUPED) {
            self.consumers.entry(key).or_default().has_groups = true;
        }
        if let Some(order) = self.consumers.get_mut(&key)
            && let Some(returned) = order.oldest_returned
        {
            order.is_ahead |= message.key.sequence > returned;
        }
    }

    pub(super) fn forget(&mut self, session: SessionId, token: u64) {
        self.consumers.remove(&(session, token));
    }

    fn tokens_of(&self, session: SessionId) -> Vec<u64> {
        let consumers = self.consumers.range((session, 0)..=(session, u64::MAX));
        consumers.map(|((_, token), _)| *token).collect()
    }
}

impl Connection {
    fn order_of(&mut self, token: u64) -> Option<&mut ConsumerOrder> {
        let failed_commits = &mut self.stale_prefetch.as_mut()?.failed_commits;
        if failed_commits.consumers.is_empty() {
            return None;
        }
        let session = self.links.get(token)?.wire.session;
        failed_commits.consumers.get_mut(&(session, token))
    }

    /// Tells a consumer's queue how much it may dispatch at the consumer's pace.
    fn apply_pace(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some(pace) = self.order_of(token).map(|order| order.pace) else {
            return;
        };
        let (Some(stale), Some((wire, outbound))) =
            (&mut self.stale_prefetch, self.links.outbound(token))
        else {
            return;
        };

        let limit = match pace {
            Pace::Free => None,
            Pace::OneAtATime => Some(1),
            Pace::PausedUntil(end_ms) => {
                let deadline_ms = &mut stale.failed_commits.deadline_ms;
                *deadline_ms = earliest(*deadline_ms, Some(end_ms));
                Some(0)
            }
        };
        let window = window(&self.engine, wire.id);
        let consumer = &mut outbound.pump.consumer;
        consumer.limit_in_flight(broker, limit, window);
    }

    /// Throttles a consumer until it has committed a message.
    pub(super) fn throttle(&mut self, broker: &mut Broker<'_>, token: u64) {
        let (Some(stale), Some(link)) = (&mut self.stale_prefetch, self.links.get(token)) else {
            return;
        };

        let key = (link.wire.session, token);
        let order = stale.failed_commits.consumers.entry(key).or_default();
        if order.pace == Pace::Free {
            order.pace = Pace::OneAtATime;
            self.apply_pace(broker, token);
        }
    }

    /// Pauses the throttled consumers in the session of the link `token`, whose transaction will fail.
    pub(super) fn pause_session(&mut self, broker: &mut Broker<'_>, token: u64) {
        let (Some(stale), Some(link)) = (&self.stale_prefetch, self.links.get(token)) else {
            return;
        };

        for token in stale.failed_commits.tokens_of(link.wire.session) {
            if let Some(order) = self.order_of(token)
                && order.pace != Pace::Free
            {
                order.is_doomed = true;
                order.pause(broker.env().mono_ms);
                self.apply_pace(broker, token);
            }
        }
    }

    /// Notes that the broker has taken messages back from a consumer, which may hold later ones.
    pub(super) fn check_order_on_take_back(&mut self, broker: &mut Broker<'_>, token: u64) {
        let holds_any = self.holds_deliveries(token);
        if let Some(order) = self.order_of(token)
            && order.has_groups
        {
            order.is_ahead = holds_any;
            self.throttle(broker, token);
        }
    }

    /// Examines the first of a link's acknowledgements in a transaction, before they are applied.
    pub(super) fn check_order_on_ack(
        &mut self,
        broker: &mut Broker<'_>,
        ack: &DeliveryOutcome,
        txn: TxnHandle,
    ) {
        let token = ack.link_token;
        if self.order_of(token).is_none() {
            return;
        }
        let Some((_, outbound)) = self.links.outbound(token) else {
            return;
        };
        let delivery = DeliveryId(ack.token as usize);
        let sequence = outbound.pump.consumer.sequence_of(delivery);
        let (Some(sequence), Some(order)) = (sequence, self.order_of(token)) else {
            return;
        };

        let oldest = order.oldest_acknowledged.unwrap_or(sequence);
        order.oldest_acknowledged = Some(oldest.min(sequence));
        order.last_ack_ms = broker.env().mono_ms;

        if order.is_ahead {
            self.fail_overtaking_work(broker, txn);
            self.pause_session(broker, token);
        } else if order.is_doomed {
            order.pause(order.last_ack_ms);
            self.apply_pace(broker, token);
        }
    }

    /// Passes credit on for a throttled consumer that has settled its last delivery.
    #[inline]
    pub(super) fn check_order_on_settlement(&mut self, broker: &mut Broker<'_>, token: u64) {
        let is_throttled = self
            .order_of(token)
            .is_some_and(|order| order.pace != Pace::Free);
        if is_throttled
            && !self.holds_deliveries(token)
            && let Some(order) = self.order_of(token)
        {
            order.is_ahead = false;
            self.apply_pace(broker, token);
        }
    }

    /// Examines the end of a transaction on the coordinator link `token`, before the client learns of it.
    pub(super) fn check_order_on_end(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        discharge: Discharge,
    ) {
        let (Some(stale), Some(link)) = (&self.stale_prefetch, self.links.get(token)) else {
            return;
        };
        for token in stale.failed_commits.tokens_of(link.wire.session) {
            self.end_transaction_of(broker, token, discharge);
        }
    }

    fn end_transaction_of(&mut self, broker: &mut Broker<'_>, token: u64, discharge: Discharge) {
        let Some(order) = self.order_of(token) else {
            return;
        };
        let was_throttled = order.pace != Pace::Free;
        order.is_doomed = false;

        match (order.oldest_acknowledged.take(), discharge) {
            (Some(oldest), Discharge::Failed) if order.has_groups || was_throttled => {
                order.pace = Pace::OneAtATime;
                // One hang of the application must not make all pauses long.
                let measured_ms = broker.env().mono_ms - order.last_ack_ms;
                order.work_ms = measured_ms.min(FIRST_MAX_WORK_MS.max(2 * order.work_ms));
                order.oldest_returned = Some(oldest);
                self.compare_prefetch(broker, token, oldest);
            }
            _ if !was_throttled => return,
            (Some(_), _) => {
                order.pace = Pace::Free;
                order.is_ahead = false;
            }
            (None, _) => order.pace = Pace::OneAtATime,
        }
        self.apply_pace(broker, token);
    }

    /// Finds out whether a consumer is ahead of the message `returned`. The halt is answered behind
    /// the deliveries that are still in the mail, which count too.
    fn compare_prefetch(&mut self, broker: &mut Broker<'_>, token: u64, returned: Sequence) {
        let link = self.links.link_ref(token);
        let Some((_, outbound)) = self.links.outbound(token) else {
            return;
        };
        outbound.pump.consumer.halt(broker, link);

        if outbound.pump.consumer.holds_later_than(returned)
            && let Some(order) = self.order_of(token)
        {
            order.is_ahead = true;
        }
    }

    /// Resumes a consumer that was halted after a failed commit.
    pub(super) fn check_order_on_halted(&mut self, broker: &mut Broker<'_>, token: u64) {
        if let Some(order) = self.order_of(token)
            && order.oldest_returned.take().is_some()
            && let Some((_, outbound)) = self.links.outbound(token)
        {
            outbound.pump.consumer.end_halt();
            self.use_credit(broker, token, None, IfBlocked::Retry);
        }
    }

    /// Gives one message to each consumer whose pause is over.
    pub(super) fn check_order_on_tick(&mut self, broker: &mut Broker<'_>) {
        let now_ms = broker.env().mono_ms;
        let Some(stale) = &mut self.stale_prefetch else {
            return;
        };
        let failed_commits = &mut stale.failed_commits;
        if failed_commits.deadline_ms.take().is_none() {
            return;
        }

        let mut paused = Vec::new();
        for ((_, token), order) in failed_commits.consumers.iter_mut() {
            if let Pace::PausedUntil(end_ms) = order.pace {
                paused.push(*token);
                if end_ms <= now_ms {
                    order.pace = Pace::OneAtATime;
                }
            }
        }
        for token in paused {
            self.apply_pace(broker, token);
        }
    }

    fn holds_deliveries(&mut self, token: u64) -> bool {
        let outbound = self.links.outbound(token);
        outbound.is_some_and(|(_, outbound)| outbound.pump.consumer.state().in_flight > 0)
    }

    #[cold]
    fn fail_overtaking_work(&mut self, broker: &mut Broker<'_>, txn: TxnHandle) {
        let failure = TxnMark::Failed(txn, Cause::OutOfOrder);
        self.session.txns.mark_txn(broker, failure);

        if let Some(stale) = &mut self.stale_prefetch
            && !stale.failed_commits.has_refused
        {
            stale.failed_commits.has_refused = true;
            let text = "Qpid JMS has prefetched messages that would overtake those of a failed commit, so its \
                        commits fail until it has consumed them; to avoid that, close the consumer when a commit fails";
            broker.log(Level::Warn, self.id, text.to_owned());
        }
    }
}
