//! Holds an unbind or the deletion of an exchange back until the messages that died before it have
//! been routed.
//!
//! A dead letter waits in the rerouting queue before it reaches its exchange. A client that rejects
//! a message and then unbinds could therefore remove the route before the letter has used it.
//!
//! So the removal sends rounds of [`LetterProbe`]s along the letters' path: from the client's
//! shard, through every shard, to the rerouting queue. Mail keeps its order, so the probes arrive
//! behind the letters, and report which of them still wait.

use crate::links::Broker;
use packhorse_engine::mail::{
    AgentMail, ExchangeChange, LetterProbe, LinkRef, Principal, REGISTRY, Service,
};
use packhorse_model::{QueueId, REROUTING_QUEUE, Sequence, ShardId, SortedMap};

/// The token of the timer of [`Service::Declarations`] that begins the next rounds.
pub(super) const TIMER: u64 = 2;
const ROUND_INTERVAL_MS: u64 = 2;
/// How long a removal waits while no letter leaves, as happens when a target is full.
const STALL_TIMEOUT_MS: u64 = 5_000;

pub(super) struct Removal {
    pub(super) link: LinkRef,
    pub(super) user: Principal,
    pub(super) change: ExchangeChange,
}

/// What the probes of one round have found so far.
#[derive(Default)]
struct ProbeResults {
    unanswered: u16,
    /// Some shard still has letters that it has not offered to the rerouting queue.
    is_early: bool,
    /// The rerouting queue's next sequence number.
    next: Sequence,
    /// The sequence number of the oldest letter that waits to be routed.
    oldest: Sequence,
}

struct Wait {
    removal: Removal,
    probes: ProbeResults,
    /// The removal waits for the letters below this sequence number. Later ones died after it was
    /// requested.
    limit: Option<Sequence>,
    /// The oldest letter of the previous round.
    oldest: Sequence,
    /// The monotonic time at which the removal stops waiting, unless a letter leaves before.
    deadline_ms: u64,
}

#[derive(Default)]
pub(super) struct RouteRemovals {
    waits: SortedMap<u64, Wait>,
    last_id: u64,
    /// The letter on which a removal last timed out. Later removals do not wait for that letter
    /// again.
    stalled: Option<Sequence>,
}

fn send(broker: &mut Broker<'_>, shard: ShardId, probe: LetterProbe) {
    broker
        .cx
        .outbox
        .send(shard, AgentMail::LetterProbe(probe).into());
}

impl Wait {
    fn begin_round(&mut self, broker: &mut Broker<'_>, id: u64) {
        self.probes = ProbeResults {
            unanswered: broker.cx.config.shards,
            ..ProbeResults::default()
        };
        send(broker, self.removal.link.shard, LetterProbe::Connection(id));
    }
}

impl RouteRemovals {
    pub(super) fn len(&self) -> usize {
        self.waits.len()
    }

    pub(super) fn add(&mut self, broker: &mut Broker<'_>, removal: Removal) {
        let mut wait = Wait {
            removal,
            probes: ProbeResults::default(),
            limit: None,
            oldest: 0,
            deadline_ms: broker.mono_ms() + STALL_TIMEOUT_MS,
        };

        self.last_id += 1;
        wait.begin_round(broker, self.last_id);
        self.waits.insert(self.last_id, wait);
    }

    pub(super) fn on_timer(&mut self, broker: &mut Broker<'_>) {
        for (id, wait) in self.waits.iter_mut() {
            if wait.probes.unanswered == 0 {
                wait.begin_round(broker, *id);
            }
        }
    }

    /// Passes a probe on, on any shard. On the registry, returns the removal that may take effect
    /// now.
    pub(super) fn on_probe(
        &mut self,
        broker: &mut Broker<'_>,
        probe: LetterProbe,
    ) -> Option<Removal> {
        match probe {
            LetterProbe::Connection(id) => {
                for shard in 0..broker.cx.config.shards {
                    send(broker, ShardId(shard), LetterProbe::Source(id));
                }
            }
            LetterProbe::Source(id) => follow_letters(broker, id),
            LetterProbe::Waiting(id, queue) => measure(broker, id, queue),

            LetterProbe::Early(id) => {
                self.waits.get_mut(&id)?.probes.is_early = true;
                return self.on_answered(broker, id);
            }
            LetterProbe::Measured { id, next, oldest } => {
                let probes = &mut self.waits.get_mut(&id)?.probes;
                probes.next = probes.next.max(next);
                probes.oldest = probes.oldest.max(oldest);
                return self.on_answered(broker, id);
            }
        }

        None
    }

    /// Counts a returned probe. At the end of a round, returns the removal if its letters are
    /// routed or have stalled, and otherwise schedules another round.
    fn on_answered(&mut self, broker: &mut Broker<'_>, id: u64) -> Option<Removal> {
        let wait = self.waits.get_mut(&id)?;
        wait.probes.unanswered -= 1;
        if wait.probes.unanswered > 0 {
            return None;
        }

        let now_ms = broker.mono_ms();
        // The first round in which all letters have reached the rerouting queue fixes which of them
        // to wait for. After that, each letter that leaves extends the deadline.
        if !wait.probes.is_early {
            wait.limit.get_or_insert(wait.probes.next);
        }
        if wait.limit.is_some() && wait.probes.oldest > wait.oldest {
            wait.oldest = wait.probes.oldest;
            wait.deadline_ms = now_ms + STALL_TIMEOUT_MS;
        }

        let is_routed = wait.limit.is_some_and(|limit| wait.oldest >= limit);
        let is_stalled = now_ms >= wait.deadline_ms || self.stalled == Some(wait.oldest);
        if !is_routed && !is_stalled {
            let at_ms = now_ms + ROUND_INTERVAL_MS;
            broker
                .cx
                .set_timer(Service::Declarations, TIMER, Some(at_ms));
            return None;
        }

        if !is_routed && wait.limit.is_some() {
            self.stalled = Some(wait.oldest);
        }
        self.waits.remove(&id).map(|wait| wait.removal)
    }
}

/// Sends a probe after this shard's dead letters to the rerouting queue, or reports that some have
/// not left yet.
fn follow_letters(broker: &mut Broker<'_>, id: u64) {
    if broker.queues.has_unoffered_letters() {
        return send(broker, REGISTRY, LetterProbe::Early(id));
    }

    match broker.topology.directory().by_name(REROUTING_QUEUE) {
        Some(queue) => {
            let shard = broker.cx.outbox.owner(queue.id);
            let probe = LetterProbe::Waiting(id, queue.id);
            send(broker, shard, probe);
        }
        None => send(broker, REGISTRY, without_letters(id)),
    }
}

fn without_letters(id: u64) -> LetterProbe {
    LetterProbe::Measured {
        id,
        next: 0,
        oldest: 0,
    }
}

/// Reports the oldest waiting letter and the next sequence number of the rerouting queue.
fn measure(broker: &mut Broker<'_>, id: u64, queue: QueueId) {
    let Some(queue) = broker.queues.get(queue) else {
        return send(broker, REGISTRY, without_letters(id));
    };

    // Skip letters that were already refused once, because their retries can go on for a long time.
    let resident = queue
        .indexed()
        .entries(0)
        .find(|entry| entry.deliveries == 0);
    let resident = resident.map(|entry| entry.sequence);
    let next = queue.entries().next_sequence();
    let oldest = [resident, queue.indexed().first_paged(0)]
        .into_iter()
        .flatten()
        .fold(next, Sequence::min);

    send(broker, REGISTRY, LetterProbe::Measured { id, next, oldest });
}
