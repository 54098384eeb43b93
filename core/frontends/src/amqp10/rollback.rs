//! Rollback and recover in one round trip (`docs/formats/amqp-rollback.md`).
//!
//! 1. The consumers are halted. Their queues confirm that, behind any deliveries still in the mail.
//! 2. The transaction is rolled back, and all deliveries return to their queues.
//! 3. The peer is answered, and the consumers resume in the next epoch.

use super::consumer::IfBlocked;
use super::coordinator::Submission;
use super::errors::Refused;
use super::link::LinkTable;
use super::{Connection, txn_id};
use packhorse_amqp10::rollback::{
    Enrollment, MAX_CONSUMERS, Position, Rollback, RollbackResult, Tag,
};
use packhorse_engine::mail::TxnHandle;
use packhorse_model::SortedMap;
use packhorse_session::links::{Asker, Broker, DeliveryId};
use packhorse_session::session::TxnCommand;

/// The size of a rollback's answer without its delivery counts.
const RESULT_OVERHEAD_BYTES: usize = 128;
/// The maximum size of one encoded delivery count.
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
        Tags {
            consumer,
            next: first,
            ids: Vec::new(),
        }
    }

    pub(super) fn forget_deliveries(&mut self) {
        self.ids = Vec::new();
    }

    /// Returns the next delivery tag, and remembers its id if the delivery is unsettled.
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

/// A consumer that a rollback names.
#[derive(Debug)]
struct Participant {
    /// The token of the consumer's link, unless that is gone.
    link: Option<u64>,
    position: Position,
}

/// A rollback in progress. A coordinator link has at most one.
#[derive(Debug)]
struct PendingRollback {
    tag: u64,
    txn: Option<TxnHandle>,
    consumers: Vec<Participant>,
    unconfirmed_halts: usize,
}

/// A connection's rollbacks in progress, by the token of their coordinator link.
#[derive(Default)]
pub(super) struct Rollbacks(SortedMap<u64, PendingRollback>);

impl Rollbacks {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the request `tag` on the coordinator link `token` is a rollback that only
    /// waits for its transaction to end.
    pub(super) fn awaits_discharge(&self, token: u64, tag: u64) -> bool {
        self.0
            .get(&token)
            .is_some_and(|rollback| rollback.tag == tag && rollback.unconfirmed_halts == 0)
    }
}

/// Returns the consumers that a request on the coordinator link `token` names.
fn find_consumers(
    links: &mut LinkTable,
    token: u64,
    request: &Rollback<'_>,
    max_frame: u32,
) -> Result<Vec<Participant>, Refused> {
    let max = MAX_CONSUMERS.min((max_frame as usize - RESULT_OVERHEAD_BYTES) / COUNT_BYTES);
    if request.consumers.len() > max {
        let why = format!(
            "a rollback must name at most {max} consumers, got {}",
            request.consumers.len()
        );
        return Err(Refused::new("amqp:resource-limit-exceeded", why));
    }

    let session = links.get(token).map(|link| link.wire.session);
    let mut enrolled = SortedMap::new();
    for link in links.tokens(session) {
        if let Some((_, outbound)) = links.outbound(link)
            && let Some(tags) = &outbound.tags
        {
            let is_in_epoch =
                tags.next.epoch == request.epoch && !outbound.pump.consumer.state().is_halted;
            enrolled.insert(tags.consumer, (link, is_in_epoch));
        }
    }

    let find = |position: &Position| match enrolled.remove(&position.consumer) {
        Some((_, is_in_epoch)) if !is_in_epoch => {
            let why = format!(
                "consumer {} is not in epoch {}",
                position.consumer, request.epoch
            );
            Err(Refused::new("amqp:precondition-failed", why))
        }
        found => Ok(Participant {
            link: found.map(|(link, _)| link),
            position: *position,
        }),
    };
    request.consumers.iter().map(find).collect()
}

impl Connection {
    /// Begins a rollback by halting its consumers.
    pub(super) fn begin_rollback(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        tag: u64,
        request: &Rollback<'_>,
    ) -> Result<Submission, Refused> {
        if self.rollbacks.0.contains_key(&token) {
            return Err(Refused::new(
                "amqp:illegal-state",
                "the previous rollback of this link is not answered yet",
            ));
        }

        let txn = request
            .txn_id
            .map(|id| txn_id::resolve(&self.session.txns, id))
            .transpose()?;
        let consumers = find_consumers(
            &mut self.links,
            token,
            request,
            self.engine.peer_max_frame_size(),
        )?;
        if let Some(handle) = txn
            && self.command(broker, TxnCommand::Stop(handle)).is_err()
        {
            return Ok(Submission::AwaitsBacklog);
        }

        let coordinator = self.links.link_ref(token);
        let mut unconfirmed_halts = 0;
        for Participant { link, .. } in &consumers {
            if let Some((_, outbound)) = link.and_then(|link| self.links.outbound(link)) {
                outbound.pump.consumer.halt(broker, coordinator);
                unconfirmed_halts += 1;
            }
        }

        let rollback = PendingRollback {
            tag,
            txn,
            consumers,
            unconfirmed_halts,
        };
        self.rollbacks.0.insert(token, rollback);
        self.undo_if_halted(broker, token);
        Ok(Submission::Taken)
    }

    #[cold]
    pub(super) fn on_halted(&mut self, broker: &mut Broker<'_>, token: u64) {
        if let Some(rollback) = self.rollbacks.0.get_mut(&token) {
            rollback.unconfirmed_halts -= 1;
            self.undo_if_halted(broker, token);
        }
    }

    /// Once all halts are confirmed, rolls the transaction back and returns the deliveries.
    fn undo_if_halted(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some(&PendingRollback {
            tag,
            txn,
            unconfirmed_halts: 0,
            ..
        }) = self.rollbacks.0.get(&token)
        else {
            return;
        };

        // Roll the transaction back first. Its messages are older than those that the consumers
        // still hold, and must return to their queues before them.
        if let Some(handle) = txn {
            let asker = Asker {
                link: self.links.link_ref(token),
                tag,
            };
            let _ = self.command(broker, TxnCommand::RollBackStopped(asker, handle));
        }

        for Participant { link, position } in &self.rollbacks.0[&token].consumers {
            let Some((wire, outbound)) = link.and_then(|link| self.links.outbound(link)) else {
                continue;
            };
            outbound.abort(&mut self.engine, wire.id);
            self.engine.forget_deliveries(wire.session, wire.id);
            let Some(tags) = &mut outbound.tags else {
                continue;
            };
            let was_seen = |delivery: DeliveryId| position.has_seen(tags.ids[delivery.0]);
            outbound
                .pump
                .take_back(broker, &self.session.txns, &was_seen);
            tags.next.epoch = tags.next.epoch.wrapping_add(1);
        }

        // With a transaction, the rollback finishes when the outcome arrives.
        if txn.is_none() {
            self.finish_rollback(broker, token);
        }
    }

    /// Restores the consumers' credit, answers the peer and resumes delivery.
    pub(super) fn finish_rollback(&mut self, broker: &mut Broker<'_>, token: u64) {
        let Some(PendingRollback { tag, consumers, .. }) = self.rollbacks.0.remove(&token) else {
            return;
        };
        let restore = |Participant { link, position }: &Participant| {
            let (wire, outbound) = self.links.outbound((*link)?)?;
            outbound.pump.consumer.end_halt();
            let count = self.engine.delivery_count(wire.id)?;
            self.engine
                .reset_credit(wire.id, count, position.credit)
                .ok()?;
            Some(count)
        };

        let mut result = Vec::new();
        RollbackResult {
            delivery_counts: consumers.iter().map(restore).collect(),
        }
        .encode(&mut result);
        if let Some(link) = self.links.get(token) {
            link.respond_encoded(&mut self.engine, tag, &result);
        }

        // The answer must precede the deliveries that use the restored credit.
        self.engine.settle_now();
        for link in consumers.iter().filter_map(|consumer| consumer.link) {
            self.use_credit(broker, link, None, IfBlocked::Retry);
        }
    }
}
