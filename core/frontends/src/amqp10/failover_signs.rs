//! Collects the signs that a Qpid JMS connection continues a lost one. The client does not say so.
//!
//! Its recovery attaches all consumers before it grants any credit. An application that creates a
//! prefetching consumer grants that consumer's credit in the same call.

use packhorse_amqp10::engine::SessionId;
use packhorse_engine::mail::Deliver;
use packhorse_model::SortedMap;

/// How long after the `open` a consumer may be part of a recovery.
const RECOVERY_MS: u64 = 30_000;

/// What a consumer has been sent.
#[derive(Clone, Copy, Default)]
pub(super) struct History {
    pub(super) has_redelivery: bool,
    /// With `jms.localMessagePriority`, the client may then acknowledge out of order.
    pub(super) has_mixed_priorities: bool,
    first_priority: Option<u8>,
}

#[derive(Default)]
pub(super) struct FailoverSigns {
    /// The consumers that were attached early enough to be recovered ones, by token.
    early_consumers: SortedMap<u64, History>,
    /// `None` after the first credit.
    recovery_ends_ms: Option<u64>,
    first_consumer: Option<(SessionId, u64)>,
    /// The latest session whose coordinator was attached after the first consumer.
    later_session: Option<SessionId>,
    /// Another consumer was attached while the first one had no credit.
    is_credit_deferred: bool,
    /// The links were attached in the order of a recovery.
    pub(super) has_recovery_order: bool,
}

impl FailoverSigns {
    pub(super) fn on_open(&mut self, now_ms: u64) {
        self.recovery_ends_ms = Some(now_ms + RECOVERY_MS);
    }

    pub(super) fn on_coordinator(&mut self, session: SessionId) {
        if self.first_consumer.is_some() {
            self.later_session = Some(session);
        }
    }

    pub(super) fn on_consumer(&mut self, session: SessionId, token: u64, now_ms: u64) {
        if self.recovery_ends_ms.is_none_or(|end_ms| end_ms < now_ms) {
            return;
        }
        self.early_consumers.insert(token, History::default());

        // Threads may create consumers at the same time, so another session counts only if its
        // transaction was set up in between too.
        if let Some((first_session, _)) = self.first_consumer {
            self.is_credit_deferred |=
                session == first_session || self.later_session == Some(session);
        } else {
            self.first_consumer = Some((session, token));
        }
    }

    pub(super) fn on_credit(&mut self, token: u64, credit: u32) {
        if self.recovery_ends_ms.is_none() || !self.early_consumers.contains_key(&token) {
            return;
        }
        self.recovery_ends_ms = None;

        // A consumer without prefetch always defers its credit, and then grants one.
        let is_first = self.first_consumer.is_some_and(|(_, first)| first == token);
        self.has_recovery_order = self.is_credit_deferred && is_first && credit > 1;
    }

    pub(super) fn on_delivery(&mut self, token: u64, message: &Deliver) {
        if let Some(history) = self.early_consumers.get_mut(&token) {
            let priority = message.head.priority;
            let first_priority = *history.first_priority.get_or_insert(priority);
            history.has_mixed_priorities |= priority != first_priority;
            history.has_redelivery |= message.deliveries > 0;
        }
    }

    /// Returns `None` for a consumer that cannot be a recovered one.
    pub(super) fn history(&self, token: u64) -> Option<History> {
        self.early_consumers.get(&token).copied()
    }

    pub(super) fn forget(&mut self, token: u64) {
        self.early_consumers.remove(&token);
    }
}
