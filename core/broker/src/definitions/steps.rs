//! The steps of reconciliation that run on the shards of a queue and of its producers.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{DefinitionsMail, REGISTRY, UseCheck};
use packhorse_engine::queues::QueueSet;
use packhorse_model::{QueueId, QueueKind, ShardId};
use packhorse_queue::{DiscardReason, Queue};
use packhorse_session::links::Links;

/// Finds out whether a queue is in use, and deletes an unused one if `check` asks for that.
///
/// A producer can be on any shard, so the check visits all shards in order, and then the queue's
/// own. `visited` counts the shards before this one.
pub(super) fn check_use(
    cx: &mut Context,
    queues: &mut QueueSet,
    links: &Links,
    id: QueueId,
    check: UseCheck,
    visited: u16,
) {
    let has_producer = links.has_producer(id);
    if visited < cx.config.shards && !has_producer {
        let visited = visited + 1;
        let next = if visited < cx.config.shards {
            ShardId(visited)
        } else {
            cx.outbox.owner(id)
        };
        return cx.outbox.send(
            next,
            DefinitionsMail::CheckUse { id, check, visited }.into(),
        );
    }

    let is_used = match (queues.get(id), check) {
        _ if has_producer => true,
        // The queue was just deleted. The registry hears of that, and needs no other answer.
        (None, _) => return,
        (Some(queue), UseCheck::ArrivedSince(wall_ms)) => has_arrivals(cx, queue, wall_ms),
        (Some(_), UseCheck::Idle { .. }) => !queues.is_idle(id),
        (Some(queue), UseCheck::DeleteUnused) => !queue.is_unused() || queues.is_referenced(queue),
    };
    let may_delete = matches!(
        check,
        UseCheck::DeleteUnused | UseCheck::Idle { deletes: true }
    );
    if is_used || !may_delete {
        return cx
            .outbox
            .send(REGISTRY, DefinitionsMail::Done { id, is_used }.into());
    }

    let reason = if id.kind() == QueueKind::Topic {
        DiscardReason::TopicDeleted
    } else {
        DiscardReason::QueueDeleted
    };
    queues.delete(cx, id, reason);
}

/// Returns whether a queue may hold a message that has arrived since `wall_ms`.
fn has_arrivals(cx: &Context, queue: &Queue, wall_ms: u64) -> bool {
    // Arrival times are in broker time, so convert the wall-clock time by its age.
    let since_ms = cx
        .broker_ms()
        .saturating_sub(cx.wall_ms().saturating_sub(wall_ms));

    // The arrival times of paged entries are unknown. If the queue's newest entry is paged, assume
    // that it is recent.
    let newest = queue
        .entries(0)
        .map(|entry| entry.sequence)
        .max()
        .unwrap_or(0);
    queue.first_paged(newest).is_some()
        || queue
            .entries(0)
            .any(|entry| entry.head.arrived_ms >= since_ms)
}

/// Moves all messages of a subscription that is about to end to the queue `to`. The subscription's
/// queue stays until the move is over.
pub(super) fn salvage(cx: &mut Context, queues: &mut QueueSet, id: QueueId, to: QueueId) {
    if queues.get(id).is_some() {
        // A move needs a command id. The top bit keeps this one apart from those of operators.
        let command = id.0 | (1 << 63);
        let strip_ttl = true;
        queues
            .operator(cx)
            .begin_move(command, id, to, u64::MAX, strip_ttl);
    }
}
