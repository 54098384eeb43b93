//! Moves a queue's duplicate ids from its former home to the present one.

use super::{Visit, has_entries};
use crate::lanes::Env;
use packhorse_lane::wire::Frame;
use packhorse_model::{BrokerId, DuplicateId};
use packhorse_queue::{KnownIds, Queue};

const IDS_PER_FRAME: usize = 4096;

/// Sends the queue's duplicate ids to `home` if that is possible now, and returns whether they were
/// sent.
///
/// The local queue must be empty first. If an id arrived before its own message, the home would
/// drop that message as a duplicate.
pub(super) fn try_export(visit: &mut Visit<'_, '_>, home: BrokerId) -> bool {
    let Some(to) = visit.node(home) else {
        return false;
    };
    let is_empty = |queue: &Queue| !has_entries(queue) && !queue.has_backlog();
    if to.latest_report().is_none()
        || !to.is_same_generation()
        || !visit.env.queue().is_some_and(is_empty)
    {
        return false;
    }

    let session = to.session.id;
    let target = to.remote_id;
    let env = &mut *visit.env;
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

/// Adds the ids that a former home has sent, each with its age in milliseconds.
pub(in crate::lanes) fn import(env: &mut Env<'_>, ids: &[([u8; 16], u64)]) {
    for &(id, age_ms) in ids {
        env.queues.publisher().admit_id(env.cx, env.id);
        env.queues.lend(env.cx, env.id, |queue, turn, _| {
            KnownIds::from(queue).import(DuplicateId(id), age_ms, turn)
        });
    }
}
