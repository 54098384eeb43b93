//! Takes back the deliveries that Qpid JMS drops after a failover without settling them.
//!
//! The frames show when that may have happened (see [`Trigger`]) to a consumer that may have been
//! recovered (see [`FailoverSigns`]). The deliveries that it holds at that time become *suspects*.
//! They return to their queue, flagged, when:
//!
//! 1. The consumer acknowledges a later delivery, and priorities cannot explain that or the
//!    failover is known.
//! 2. It drains its credit outside a rollback, which it does only if its buffer is empty.
//! 3. It acknowledges nothing for [`SILENCE_MS`] after a known failover. A listener sends no frame
//!    that would show an empty buffer.
//!
//! If a redelivery is the only sign of a failover, silence returns just one suspect, as a probe. A
//! listener with an empty buffer acknowledges the new copy, so the first rule applies.
//!
//! The client is not told, because it would then skip their acknowledgements silently. If it does
//! hold one, the transaction that acknowledges it fails.

use super::Connection;
use super::failover_signs::FailoverSigns;
use packhorse_amqp10::engine::{DeliveryOutcome, SessionId};
use packhorse_engine::io::Level;
use packhorse_engine::mail::CloseReason;
use packhorse_model::{ReturnCause, SortedMap};
use packhorse_session::links::{Broker, DeliveryId};
use packhorse_session::session::earliest;

const SILENCE_MS: u64 = 10_000;
/// The client grants no credit while it counts more than this share of its prefetch as buffered.
const REFILL_PERCENT: u64 = 70;

/// Why a consumer may have dropped deliveries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The coordinator link was attached after the consumer. The client has recovered the session
    /// without a transaction, and has skipped all acknowledgements so far.
    LateCoordinator,
    /// The consumer's first transaction was rolled back without an acknowledgement of its own. If
    /// it made one on the previous connection, the client has emptied its buffer.
    Rollback { is_empty: bool },
}

struct Suspects {
    trigger: Trigger,
    /// Their delivery ids on the wire, oldest first.
    ids: Vec<u32>,
    prefetch: Option<u32>,
    is_failover_known: bool,
    /// The oldest suspect has already returned as a probe.
    has_probed: bool,
    /// The consumer has drained its credit since its last transaction ended.
    has_drained: bool,
    deadline_ms: Option<u64>,
}

/// The suspects of a Qpid JMS connection, by their consumer's session and token.
#[derive(Default)]
pub(super) struct DroppedPrefetch {
    suspects: SortedMap<(SessionId, u64), Suspects>,
    /// No suspects have an earlier deadline.
    pub(super) deadline_ms: Option<u64>,
    pub(super) signs: FailoverSigns,
}

impl DroppedPrefetch {
    pub(super) fn forget(&mut self, session: SessionId, token: u64) {
        self.suspects.remove(&(session, token));
        self.signs.forget(token);
    }

    /// Disregards the drains so far, because a rollback begins with one too.
    pub(super) fn on_discharge(&mut self, session: SessionId) {
        let consumers = self.suspects.iter_mut_from((session, 0));
        for (_, suspects) in consumers.take_while(|(key, _)| key.0 == session) {
            suspects.has_drained = false;
        }
    }

    /// Returns the tokens of the consumers whose silence has become too long.
    fn expire(&mut self, now_ms: u64) -> Vec<u64> {
        let mut silent = Vec::new();
        self.deadline_ms = None;

        for ((_, token), suspects) in self.suspects.iter_mut() {
            if suspects.deadline_ms.is_some_and(|due_ms| due_ms <= now_ms) {
                suspects.deadline_ms = None;
                silent.push(*token);
            }
            self.deadline_ms = earliest(self.deadline_ms, suspects.deadline_ms);
        }
        silent
    }
}

impl Connection {
    /// Makes suspects of what a session's idle consumers hold in their first transaction.
    pub(super) fn suspect_prefetch(
        &mut self,
        broker: &Broker<'_>,
        session: SessionId,
        trigger: Trigger,
    ) {
        let Some(stale) = &mut self.stale_prefetch else {
            return;
        };

        let signs = &mut stale.dropped.signs;
        if trigger == Trigger::LateCoordinator {
            signs.on_coordinator(session);
        }
        let is_failover_known = trigger == Trigger::LateCoordinator
            || signs.has_recovery_order
            || self.session.peer.has_reconnected;

        // The client sends nothing in a transaction that a failover has interrupted.
        let deadline_ms = match trigger {
            Trigger::Rollback { is_empty: false } => None,
            _ => Some(broker.env().mono_ms + SILENCE_MS),
        };

        for token in stale.in_first_transaction(session) {
            if stale.dropped.signs.history(token).is_none() {
                continue;
            }

            let Some((wire, outbound)) = self.links.outbound(token) else {
                continue;
            };
            let consumer = &outbound.pump.consumer;
            let is_idle = consumer.state().has_unsettled
                && !consumer.has_uncommitted_settlement(&self.session.txns);
            // `rollback()` stops a consumer before it empties the buffer.
            let may_have_dropped =
                trigger == Trigger::LateCoordinator || self.engine.credit(wire.id) == 0;
            let key = (session, token);
            if !is_idle || !may_have_dropped || stale.dropped.suspects.contains_key(&key) {
                continue;
            }

            let suspects = Suspects {
                trigger,
                ids: self.engine.sent_deliveries(session, wire.id),
                prefetch: stale.prefetch(session, token),
                is_failover_known,
                has_probed: false,
                has_drained: false,
                deadline_ms,
            };
            stale.dropped.suspects.insert(key, suspects);
            stale.dropped.deadline_ms = earliest(stale.dropped.deadline_ms, deadline_ms);
        }
    }

    /// Examines a `flow`. One that follows a drain shows that the drain was not for a rollback.
    pub(super) fn check_suspects_on_flow(&mut self, broker: &mut Broker<'_>, token: u64) {
        let (Some(stale), Some(link)) = (&mut self.stale_prefetch, self.links.get(token)) else {
            return;
        };
        let credit = self.engine.credit(link.wire.id);
        stale.dropped.signs.on_credit(token, credit);

        if let Some(suspects) = stale.dropped.suspects.get_mut(&(link.wire.session, token)) {
            if suspects.has_drained {
                self.take_back_suspects(broker, token);
            } else {
                suspects.has_drained = self.engine.draining(link.wire.id);
            }
        }
    }

    /// Examines an acknowledgement, which shows where the client's buffer begins.
    #[inline]
    pub(super) fn check_suspects_on_ack(&mut self, broker: &mut Broker<'_>, ack: &DeliveryOutcome) {
        let token = ack.link_token;
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
            && let Some(suspects) = stale.dropped.suspects.get_mut(&(link.wire.session, token))
        {
            if let Some(position) = suspects.ids.iter().position(|id| *id == ack.delivery_id) {
                match suspects.trigger {
                    Trigger::LateCoordinator => suspects.ids.truncate(position),
                    // A rollback drops all or none.
                    Trigger::Rollback { .. } => suspects.ids.clear(),
                }
            } else if !suspects.is_failover_known
                && let Some(history) = stale.dropped.signs.history(token)
                && history.has_mixed_priorities
            {
                return;
            }
            self.take_back_suspects(broker, token);
        }
    }

    pub(super) fn check_suspects_on_tick(&mut self, broker: &mut Broker<'_>) {
        if let Some(stale) = &mut self.stale_prefetch {
            for token in stale.dropped.expire(broker.env().mono_ms) {
                self.on_suspect_silence(broker, token);
            }
        }
    }

    #[cold]
    fn on_suspect_silence(&mut self, broker: &mut Broker<'_>, token: u64) {
        let (Some(stale), Some(link)) = (&mut self.stale_prefetch, self.links.get(token)) else {
            return;
        };
        let session = link.wire.session;
        let Some(suspects) = stale.dropped.suspects.get_mut(&(session, token)) else {
            return;
        };
        if suspects.is_failover_known {
            return self.take_back_suspects(broker, token);
        }

        let history = stale.dropped.signs.history(token).unwrap_or_default();
        let can_probe = !history.has_mixed_priorities && self.engine.credit(link.wire.id) > 0;
        if history.has_redelivery
            && can_probe
            && let Some(&oldest) = suspects.ids.first()
            && let Some(delivery) = self.engine.forget_outgoing(session, oldest)
        {
            suspects.has_probed = true;
            stale.has_taken_back = true;
            let probe = DeliveryId(delivery as usize);
            self.return_deliveries(broker, token, &[probe], ReturnCause::Interrupted);
        }
    }

    #[cold]
    fn take_back_suspects(&mut self, broker: &mut Broker<'_>, token: u64) {
        let (Some(stale), Some(link)) = (&mut self.stale_prefetch, self.links.get(token)) else {
            return;
        };
        let session = link.wire.session;
        let Some(suspects) = stale.dropped.suspects.remove(&(session, token)) else {
            return;
        };

        let mut deliveries = Vec::new();
        for id in suspects.ids {
            if let Some(delivery) = self.engine.forget_outgoing(session, id) {
                deliveries.push(DeliveryId(delivery as usize));
            }
        }
        if deliveries.is_empty() {
            if suspects.has_probed {
                self.check_order_on_take_back(broker, token);
            }
            return;
        }

        stale.has_taken_back = true;
        self.return_deliveries(broker, token, &deliveries, ReturnCause::Interrupted);
        self.check_order_on_take_back(broker, token);

        let count = deliveries.len() as u64 + u64::from(suspects.has_probed);
        let text = format!(
            "Qpid JMS seems to have dropped {count} unsettled messages after a failover, so they are redelivered; \
             to avoid that, set failover.maxReconnectAttempts=0 and let the application reconnect"
        );

        // The client counts the dropped deliveries as buffered until it reconnects.
        let is_starved = suspects
            .prefetch
            .is_some_and(|prefetch| count * 100 > u64::from(prefetch) * REFILL_PERCENT);
        if is_starved {
            self.session.interrupt_transactions(broker);
            self.force_close(broker, CloseReason::Stolen, &text);
        }
        broker.log(Level::Warn, self.id, text);
    }
}
