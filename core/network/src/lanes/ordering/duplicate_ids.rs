//! Moves a queue's duplicate ids from its former home to the present one, and tells other nodes of
//! an id that was freed.

use super::{Role, Visit, has_entries};
use crate::lanes::Env;
use crate::lanes::queue_lanes::QueueLanes;
use packhorse_lane::wire::Frame;
use packhorse_model::{BrokerId, DuplicateId, SortedSet};
use packhorse_queue::{KnownIds, Queue};

const IDS_PER_FRAME: usize = 4096;
/// The age that marks an id as freed.
const FREED_AGE_MS: u64 = u64::MAX;

/// Sends the queue's duplicate ids to `home` if that is possible now, and returns whether they were
/// sent.
///
/// The local queue must be empty first. If an id arrived before its own message, the home would
/// drop that message as a duplicate.
pub(super) fn try_export(visit: &mut Visit<'_, '_>, home: BrokerId) -> bool {
    let is_empty = |queue: &Queue| !has_entries(queue) && !queue.has_backlog();
    visit.env.queue().is_some_and(is_empty) && export(visit, home)
}

/// Sends the queue's duplicate ids to a node, if that is connected. Any of their messages that is still here
/// must get there on loan, because those are not checked.
pub(super) fn export(visit: &mut Visit<'_, '_>, node: BrokerId) -> bool {
    let Some(to) = visit.node(node) else {
        return false;
    };
    if to.latest_report().is_none() || !to.is_same_generation() {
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

/// Makes the connected nodes forget an id. The frame precedes the transfer of a message that is sent
/// back under that id.
pub(in crate::lanes) fn announce_freed(
    queue_lanes: &QueueLanes,
    env: &mut Env<'_>,
    id: DuplicateId,
) {
    for to in queue_lanes.pairings.iter().filter(|to| to.is_node()) {
        if to.remote_exists {
            let frame = Frame::DuplicateIds {
                target: to.remote_id,
                ids: vec![(id.0, FREED_AGE_MS)],
            };
            env.shared.outlets.send(Some(to.session.id), &frame);
        }
    }

    // A home that misses the frame would drop such a message when it returns.
    if let Some(ordering) = &queue_lanes.ordering
        && let Role::Follower { home, .. } = ordering.role
        && queue_lanes.pairing_to_node(home).is_none()
    {
        env.queues
            .unchecked_ids()
            .exempt_all(&mut env.cx.storage, env.id);
    }
}

/// Adds the ids that a former home has sent, each with its age in milliseconds, or frees them.
pub(in crate::lanes) fn import(
    queue_lanes: &mut QueueLanes,
    env: &mut Env<'_>,
    ids: &[([u8; 16], u64)],
) {
    if !queue_lanes.unconfirmed.is_empty() && !env.queues.unchecked_ids().covers_all(env.id) {
        let known = ids.iter().filter(|(_, age_ms)| *age_ms != FREED_AGE_MS);
        let known = SortedSet::from_iter(known.map(|(id, _)| *id));
        let is_known = |id: DuplicateId| known.contains(&id.0);
        queue_lanes.unconfirmed.note_duplicates(is_known);
    }

    for &(id, age_ms) in ids {
        if age_ms == FREED_AGE_MS {
            env.queues.lend(env.cx, env.id, |queue, turn, _| {
                KnownIds::from(queue).free(DuplicateId(id), turn)
            });
            continue;
        }

        env.queues.publisher().admit_id(env.cx, env.id);
        env.queues.lend(env.cx, env.id, |queue, turn, _| {
            KnownIds::from(queue).import(DuplicateId(id), age_ms, turn)
        });
    }
}
