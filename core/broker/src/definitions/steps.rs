//! The steps that run on other shards than the registry.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{DefinitionsMail, REGISTRY, UseCheck};
use packhorse_engine::queues::QueueSet;
use packhorse_model::{QueueId, QueueKind, ShardId};
use packhorse_queue::{DiscardReason, Queue};
use packhorse_session::links::Links;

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
        // The registry is about to hear of its deletion.
        (None, _) => return,
        (Some(queue), UseCheck::ArrivedSince(wall_ms)) => has_arrivals(cx, queue, wall_ms),
        (Some(_), UseCheck::Idle { .. }) => !queues.is_idle(id),
        (Some(queue), UseCheck::DeleteUnused) => !queue.is_unused() || queues.is_referenced(queue),
    };
    if is_used
        || !matches!(
            check,
            UseCheck::DeleteUnused | UseCheck::Idle { deletes: true }
        )
    {
        return cx
            .outbox
            .send(REGISTRY, DefinitionsMail::Done { id, is_used }.into());
    }
    let is_topic = id.kind() == QueueKind::Topic;
    queues.delete(
        cx,
        id,
        if is_topic {
            DiscardReason::TopicDeleted
        } else {
            DiscardReason::QueueDeleted
        },
    );
}

/// Entries whose page is not in memory count, unless one in memory is newer than they.
fn has_arrivals(cx: &Context, queue: &Queue, wall_ms: u64) -> bool {
    let since_ms = cx
        .broker_ms()
        .saturating_sub(cx.wall_ms().saturating_sub(wall_ms));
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

/// The queue of an ended subscription stays until the move is over.
pub(super) fn salvage(cx: &mut Context, queues: &mut QueueSet, id: QueueId, to: QueueId) {
    if queues.get(id).is_some() {
        // No operator's command has an id this high.
        queues
            .operator(cx)
            .begin_move(id.0 | 1 << 63, id, to, u64::MAX, true);
    }
}
