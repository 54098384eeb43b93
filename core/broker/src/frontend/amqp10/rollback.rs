//! Rollback and recover in one round trip (`docs/formats/amqp-rollback.md`).
//!
//! 1. The consumers are halted. Their queues confirm that, behind any deliveries still in the mail.
//! 2. The transaction is rolled back, and all deliveries return to their queues.
//! 3. The peer is answered, and the consumers resume in the next epoch.

use super::errors::Refused;
use super::{Connection, txn_id};
use crate::links::{Asker, Broker, DeliveryId, TxnRequest};
use crate::mail::TxnHandle;
use packhorse_amqp10::rollback::{Enrollment, MAX_CONSUMERS, Position, Rollback, RollbackResult, Tag};
use std::collections::BTreeMap;

/// Size of an answer without its delivery counts, and maximum size of one count.
const RESULT_OVERHEAD_BYTES: usize = 128;
const COUNT_BYTES: usize = 5;

/// The delivery tags of a consumer that takes part in rollbacks.
#[derive(Debug)]
pub(super) struct Tags {
    consumer: u32,
    next: Tag,
    /// The tag id of each unsettled delivery, by `DeliveryId`.
    ids: Vec<u64>,
}

impl Tags {
    pub(super) fn new(Enrollment { consumer, first }: Enrollment) -> Tags {
        Tags { consumer, next: first, ids: Vec::new() }
    }

    pub(super) fn forget_deliveries(&mut self) {
        self.ids = Vec::new();
    }

    pub(super) fn assign(&mut self, delivery: Option<DeliveryId>) -> [u8; 12] {
        let tag = self.next;
        self.next.id = tag.id.wrapping_add(1);
        if let Some(DeliveryId(index)) = delivery {
            self.ids.resize(self.ids.len().max(index + 1), 0);
            self.ids[index] = tag.id;
        }
        tag.bytes()
    }
}

/// A rollback in progress. A coordinator link has at most one.
#[derive(Debug)]
pub(super) struct PendingRollback {
    tag: u64,
    txn: Option<TxnHandle>,
    /// The request's consumers, each with the token of its link unless that is gone.
    consumers: Vec<(Option<u64>, Position)>,
    unconfirmed_halts: usize,
}

impl PendingRollback {
    pub(super) fn awaits_discharge(&self, tag: u64) -> bool {
        self.tag == tag && self.unconfirmed_halts == 0
    }
}

impl Connection {
    /// Returns false if the request must wait for a producer's backlog.
    pub(super) fn begin_rollback(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        tag: u64,
        request: &Rollback<'_>,
    ) -> Result<bool, Refused> {
        if self.rollbacks.contains_key(&token) {
            return Err(Refused::new("amqp:illegal-state", "the previous rollback of this link is not answered yet"));
        }
        let txn = request.txn_id.map(|id| txn_id::resolve(&self.txns, id)).transpose()?;
        let consumers = self.find_consumers(token, request)?;
        if let Some(handle) = txn {
            if self.txns.has_backlog(handle) {
                return Ok(false);
            }
            self.stop_acquiring(broker, handle);
            self.txns.deactivate(handle);
        }
        let coordinator = self.links.link_ref(token);
        let mut unconfirmed_halts = 0;
        for (link, _) in &consumers {
            if let Some((_, outbound)) = link.and_then(|link| self.links.outbound(link)) {
                broker.halt(&mut outbound.consumer, coordinator);
                unconfirmed_halts += 1;
            }
        }
        self.rollbacks.insert(token, PendingRollback { tag, txn, consumers, unconfirmed_halts });
        self.undo_if_halted(broker, token);
        Ok(true)
    }

    fn find_consumers(&mut self, token: u64, request: &Rollback<'_>) -> Result<Vec<(Option<u64>, Position)>, Refused> {
        let max = MAX_CONSUMERS.min((self.engine.peer_max_frame_size() as usize - RESULT_OVERHEAD_BYTES) / COUNT_BYTES);
        if request.consumers.len() > max {
            let why = format!("a rollback must name at most {max} consumers, got {}", request.consumers.len());
            return Err(Refused::new("amqp:resource-limit-exceeded", why));
        }
        let session = self.links.get(token).map(|link| link.wire.session);
        let mut enrolled = BTreeMap::new();
        for link in self.links.tokens(session) {
            if let Some((_, outbound)) = self.links.outbound(link)
                && let Some(tags) = &outbound.tags
            {
                enrolled
                    .insert(tags.consumer, (link, tags.next.epoch == request.epoch && !outbound.consumer.is_halted()));
            }
        }
        let find = |position: &Position| match enrolled.remove(&position.consumer) {
            Some((_, false)) => {
                let why = format!("consumer {} is not in epoch {}", position.consumer, request.epoch);
                Err(Refused::new("amqp:precondition-failed", why))
            }
            found => Ok((found.map(|(link, _)| link), *position)),
        };
        request.consumers.iter().map(find).collect()
    }

    #[cold]
    pub(super) fn on_halted(&mut self, broker: &mut Broker<'_>, token: u64) {
        if let Some(rollback) = self.rollbacks.get_mut(&token) {
            rollback.unconfirmed_halts -= 1;
            self.undo_if_halted(broker, token);
        }
    }

    fn undo_if_halted(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some(rollback) = self.rollbacks.get(&token).filter(|rollback| rollback.unconfirmed_halts == 0) else {
            return;
        };
        // The transaction holds the older messages, so it goes first.
        if let Some(handle) = rollback.txn {
            let asker = Asker { link: self.links.link_ref(token), tag: rollback.tag };
            broker.transact(&mut self.txns, asker, TxnRequest::Discharge { handle, fail: true, token: None });
        }
        for (link, position) in &rollback.consumers {
            let Some((wire, outbound)) = link.and_then(|link| self.links.outbound(link)) else { continue };
            outbound.abort(&mut self.engine, wire.id);
            self.engine.forget_deliveries(wire.session, wire.id);
            let Some(tags) = &mut outbound.tags else { continue };
            broker.take_back(&mut outbound.consumer, |delivery| position.has_seen(tags.ids[delivery.0]));
            tags.next.epoch = tags.next.epoch.wrapping_add(1);
        }
        if rollback.txn.is_none() {
            self.finish_rollback(broker, token);
        }
    }

    pub(super) fn finish_rollback(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some(PendingRollback { tag, consumers, .. }) = self.rollbacks.remove(&token) else { return };
        let restore = |(link, position): &(Option<u64>, Position)| {
            let (wire, outbound) = self.links.outbound((*link)?)?;
            outbound.consumer.end_halt();
            let count = self.engine.delivery_count(wire.id)?;
            self.engine.reset_credit(wire.id, count, position.credit).ok().map(|()| count)
        };
        let mut result = Vec::new();
        RollbackResult { delivery_counts: consumers.iter().map(restore).collect() }.encode(&mut result);
        self.respond_encoded(token, tag, &result);
        // The answer must precede the deliveries that use the restored credit.
        self.engine.settle_now();
        for link in consumers.iter().filter_map(|(link, _)| *link) {
            self.on_credit(broker, link, None);
        }
    }
}
