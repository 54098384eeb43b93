//! Moves a queue's duplicate ids from its former home to the present one.

use super::Visit;
use crate::lanes::Env;
use packhorse_lane::wire::Frame;
use packhorse_model::{BrokerId, DuplicateId};
use packhorse_queue::{KnownIds, Queue};

const IDS_PER_FRAME: usize = 4096;

/// Sends the ids once the queue is empty here, and returns whether it has. The home would drop a message whose own id
/// had overtaken it.
pub(super) fn try_export(visit: &mut Visit<'_, '_>, home: BrokerId) -> bool {
    let is_empty = |queue: &Queue| queue.unpaged().0 + queue.paged().0 == 0 && !queue.has_backlog();
    let Some(to) = visit
        .node(home)
        .filter(|to| to.heard().is_some() && visit.env.queue().is_some_and(is_empty))
    else {
        return false;
    };
    let (session, target, env) = (to.session.id, to.remote_id, &mut *visit.env);
    let ids = env.queues.lend(env.cx, env.id, |queue, turn, _| {
        Vec::from_iter(
            KnownIds::from(queue)
                .export(turn.broker_ms)
                .map(|(id, age_ms)| (id.0, age_ms)),
        )
    });
    for ids in ids.unwrap_or_default().chunks(IDS_PER_FRAME) {
        env.shared.outlets.send(
            Some(session),
            &Frame::DuplicateIds {
                target,
                ids: ids.to_vec(),
            },
        );
    }
    true
}

pub(in crate::lanes) fn import(env: &mut Env<'_>, ids: &[([u8; 16], u64)]) {
    for &(id, age_ms) in ids {
        env.queues.publisher().admit_id(env.cx, env.id);
        env.queues.lend(env.cx, env.id, |queue, turn, _| {
            KnownIds::from(queue).import(DuplicateId(id), age_ms, turn)
        });
    }
}
