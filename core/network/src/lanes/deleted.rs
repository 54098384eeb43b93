//! Finds out which of a deleted queue's last messages have reached another broker, and corrects
//! this broker's retained copies of those.

use super::Env;
use super::outgoing::Outgoing;
use packhorse_engine::retained::{Actor, Asker, Query};
use packhorse_lane::Phase;
use packhorse_lane::wire::{Response, ToSource};
use packhorse_model::{BrokerId, QueueName, Sequence};

/// How often an erasure checks whether its terminating queue has ended.
const TERMINATING_INTERVAL_MS: u64 = 1_000;

/// Fences the lane's last epoch, if its target is connected. The answer has the final floor.
pub(super) fn ask_target(env: &mut Env<'_>, lane: &mut Outgoing, name: &QueueName) {
    let session = lane.session.or(env.shared.outlets.newest_to(lane.id.peer));
    env.queues
        .in_transit_mut()
        .set_asking(lane.id, session.is_some());
    if let Some(session) = session {
        lane.use_session(env, session);
        lane.propose(env, name);
    }
}

/// Takes the target's answer, and ignores its other frames. The protocol would reply to a refusal
/// by voiding numbers, which raises the floor past messages that the target does not have.
pub(super) fn on_frame(env: &mut Env<'_>, lane: &Outgoing, frame: ToSource) {
    let (epoch, floor) = match frame {
        ToSource::Response(Response::Answer { epoch, floor }) => (epoch, floor),
        // The target does not know, so all copies stay.
        ToSource::Response(Response::Conflict { epoch, .. }) | ToSource::Release { epoch, .. } => {
            (epoch, 0)
        }
        _ => return,
    };

    let source = lane.source();
    if source.phase() == Phase::Proposed && epoch == source.epoch() {
        env.queues
            .in_transit_mut()
            .on_answer(&mut env.cx.storage, lane.id, source.used(), floor);
    }
}

/// Acts on the answers that have come. `outgoing` are the lanes that the queue still has.
pub(super) fn erase_duplicates(env: &mut Env<'_>, outgoing: &[Outgoing]) {
    for id in env.queues.in_transit().lanes(env.id) {
        if env.queues.in_transit().is_unanswered(id) {
            let is_abandoned = outgoing.iter().all(|lane| lane.id != id);
            if is_abandoned {
                env.queues.in_transit_mut().remove(&mut env.cx.storage, id);
            }
        } else if env.queues.get_even_if_terminating(env.id).is_some() {
            // The queue may not have retained the messages yet.
            env.revisit_at(env.now_ms() + TERMINATING_INTERVAL_MS);
        } else if let Some(sequences) = env.queues.in_transit_mut().begin_erasure(id) {
            let query = correction(env, id.peer, sequences);
            env.queues
                .retention(env.cx)
                .ask(env.id, Asker::Lane(id), query);
        }
    }
}

/// Returns what becomes of the copies that `peer` has too. A transfer between nodes is no outcome.
fn correction(env: &Env<'_>, peer: BrokerId, sequences: Vec<Sequence>) -> Query {
    if env.cx.members.others.contains_key(&peer) {
        return Query::Erase(sequences);
    }

    let outlets = &env.shared.outlets;
    let session = outlets.newest_to(peer).and_then(|id| outlets.session(id));
    let name = session.and_then(|session| session.terms.bridge.as_ref());
    Query::MarkForwarded {
        sequences,
        bridge: Actor::bridge("", name.map_or("", |name| name.as_str())),
    }
}
