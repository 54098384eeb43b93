//! The lanes of this shard's queues. Both ends of a lane live with their queue, wherever the
//! connection is.
//!
//! Frames and changes of a queue only update state and schedule a visit of the queue. At the end of
//! the turn each such queue is visited, which derives all that is to be sent from that state. An
//! idle queue is never visited.
//!
//! # Terms
//!
//! - A *session* is an accepted connection to another broker, the *peer*. A *node* is a peer in
//!   this broker's cluster.
//! - A *pairing* is what a queue knows about the queue of the same name at the other end of one
//!   session. The two exchange *adverts*, which state their *supply* (messages that could be sent)
//!   and *demand* (consumers).
//! - A *lane* moves messages exactly once from a *source* queue to a *target* queue. A message is
//!   *moving* from when it is sent until the target confirms it.
//! - Messages are *pushed* if they are sent without demand.

mod credit;
mod deleted;
mod forwarded_ids;
mod forwarders;
mod gossip;
mod holds;
mod homes;
mod incoming;
mod inlet;
mod interests;
mod matching;
mod ordering;
mod outgoing;
mod outlet;
mod pacer;
mod pairing;
mod plain;
mod propagation;
mod queue_lanes;
mod replies;
mod reports;
mod restrictions;
mod selection;
mod sending;
mod shutdown;
mod stranded;
mod topics;
mod transit;
mod turns;
mod unconfirmed;
mod untracked;
mod visit_schedule;

pub use homes::node_name;
pub use ordering::Gathered;
pub use reports::outgoing_lane_id;
pub(crate) use shutdown::HOMES_MS;

use forwarders::Forwarders;
use inlet::Inlet;
use outlet::Outlets;
use packhorse_engine::command::Traffic;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    AbandonCause, Abandonment, Body, Label, LanesMail, PeersMail, REGISTRY, Session, SessionRef,
};
use packhorse_engine::queues::{InTransit, QueueSet, Subscriptions};
use packhorse_engine::storage::{Due, Pressure};
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::{Conflict, Credit, Terms};
use packhorse_model::{
    BrokerId, LaneId, Overlay, QueueId, Sequence, ShardId, SortedMap, SortedSet,
};
use packhorse_queue::Queue;
use packhorse_store::{LaneOp, Meta, Op, RecoveredLane, is_loan_lane};
use queue_lanes::QueueLanes;
use std::sync::Arc;
use topics::TopicExchange;
use visit_schedule::VisitSchedule;

/// Limits on the work of one turn.
const VISITS_PER_TURN: usize = 512;
const BYTES_PER_TURN: usize = 1 << 20;
/// Larger messages are streamed.
const INLINE_BYTES: u64 = 1 << 20;
/// Bytes of a streamed message that may be sent but not yet written.
const STREAM_WINDOW_BYTES: u64 = 4 << 20;

/// The ends of the lanes of one shard's queues.
#[derive(Debug, Default)]
pub struct Lanes {
    /// The incoming streams of this shard's connections.
    inlets: SortedMap<SessionRef, Inlet>,
    by_queue: SortedMap<QueueId, Box<QueueLanes>>,
    shared: Shared,
    topics: TopicExchange,
    pressure: Pressure,
    /// The duplicate ids that the running recovery has found, by the key of their stored value.
    recovered_ids: SortedMap<(QueueId, Sequence), forwarded_ids::Ids>,
}

/// What the lanes of all queues share.
#[derive(Debug, Default)]
struct Shared {
    outlets: Outlets,
    visit_schedule: VisitSchedule,
    forwarders: Forwarders,
    holds: holds::Holds,
    homes: homes::Homes,
    shutdown: shutdown::Shutdown,
    /// Rises when sessions or permissions change, which makes each queue renew its pairings.
    generation: u64,
    draining: bool,
    /// The bridges whose queues a drain leaves here.
    retaining: Arc<[Terms]>,
    /// The queue that each running replay or restore fills, by the job's id.
    job_targets: SortedMap<u64, QueueId>,
    /// Queues whose credit is withheld because of the store.
    starved: SortedSet<QueueId>,
    /// The totals of lanes that no longer exist.
    retired: SortedMap<Arc<Label>, Traffic>,
}

/// The parts of the shard that the lanes borrow, for work that may create queues.
pub struct Host<'a> {
    /// The shard's context.
    pub cx: &'a mut Context,
    /// The shard's destinations and routes.
    pub topology: &'a mut Topology,
    /// The shard's queues.
    pub queues: &'a mut QueueSet,
}

impl Host<'_> {
    fn subscriptions(&mut self) -> Subscriptions<'_> {
        self.queues.subscriptions(self.cx, self.topology)
    }
}

/// The id of one queue, and the parts of the shard that its lanes borrow.
struct Env<'a> {
    id: QueueId,
    cx: &'a mut Context,
    topology: &'a Topology,
    queues: &'a mut QueueSet,
    shared: &'a mut Shared,
}

impl Env<'_> {
    fn now_ms(&self) -> u64 {
        self.cx.now.mono_ms()
    }

    fn broker(&self) -> BrokerId {
        self.cx.storage.broker_id()
    }

    /// Returns the queue, unless it was deleted.
    fn queue(&self) -> Option<&Queue> {
        self.queues.get(self.id)
    }

    fn ready(&self) -> u64 {
        self.queue().map_or(0, Queue::ready)
    }

    fn write(&mut self, lane: LaneId, op: LaneOp) {
        self.cx.storage.batch().push(Op::lane(lane, op));
    }

    fn revisit(&mut self) {
        self.shared.visit_schedule.push(self.id);
    }

    /// Schedules a visit of the queue at a monotonic time, unless that time has come.
    fn revisit_at(&mut self, at_ms: u64) {
        if self.now_ms() < at_ms {
            self.shared.visit_schedule.push_at(self.id, at_ms);
        }
    }

    /// Returns whether a monotonic time has come. If not, the queue is visited then.
    fn has_reached(&mut self, at_ms: u64) -> bool {
        self.revisit_at(at_ms);
        self.now_ms() >= at_ms
    }

    fn report_conflict(&mut self, peer: BrokerId, conflict: Conflict) {
        self.warn(&reports::describe_conflict(conflict).text);
        self.cx
            .outbox
            .send(REGISTRY, Body::Peers(PeersMail::Conflict(peer)));
    }

    fn warn(&mut self, text: &str) {
        let name = self.queue().map_or_else(
            || format!("with id {}", self.id),
            |queue| format!("\"{}\"", queue.name()),
        );
        self.cx
            .outbox
            .warn(format!("{} {name}: {text}", self.id.kind()));
    }
}

/// The statistics of one lane.
#[derive(Debug, Default)]
struct Meter {
    /// Identifies the peer and the bridge of the lane's latest session in this run.
    label: Option<Arc<Label>>,
    totals: Traffic,
    progress_ms: Option<u64>,
}

impl Meter {
    /// Adds the totals of an ending lane to those of its bridge or node.
    fn retire(&self, env: &mut Env<'_>) {
        if let Some(label) = self.label.clone()
            && self.totals != Traffic::default()
        {
            env.shared
                .retired
                .entry(label)
                .or_default()
                .add(&self.totals);
        }
    }
}

impl Lanes {
    /// Takes in a stored end of a lane.
    pub fn recover(&mut self, host: &mut Host<'_>, lane: &RecoveredLane) {
        host.queues
            .change(host.cx, lane.id.queue, |queue, turn, _| {
                queue.lanes_mut().recover_lane(lane, turn)
            });
        self.at(host, lane.id.queue, |queue_lanes, env| {
            if !is_loan_lane(lane.id) {
                queue_lanes.recover(env, lane)
            }
        });
    }

    /// Takes in the unconfirmed messages of a deleted queue's lane.
    pub fn recover_in_transit(&mut self, cx: &Context, queues: &mut QueueSet, meta: &Meta) {
        if let Some(lane) = InTransit::lane_of(meta)
            && cx.owns(lane.queue)
        {
            queues.in_transit_mut().recover(lane, meta);
            self.shared.visit_schedule.push(lane.queue);
        }
    }

    /// Handles mail for the lanes.
    pub fn on_mail(&mut self, host: &mut Host<'_>, mail: LanesMail) {
        let Host {
            cx,
            topology,
            queues,
        } = host;

        match mail {
            LanesMail::Configure(options) => {
                let before = std::mem::replace(&mut cx.network, options);
                if before.other_nodes != cx.network.other_nodes
                    || before.cluster != cx.network.cluster
                {
                    self.configure_topics(cx, topology);
                }
                self.review();
            }

            LanesMail::Homes(mail) => self.on_homes_mail(host, *mail),
            LanesMail::Stopping => {
                self.drop_holds();
                self.begin_shutdown(cx);
            }
            LanesMail::MarksStored(since_ms) => {
                queues.unchecked_ids().on_marks_stored(cx, since_ms)
            }
            LanesMail::IdFreed(queue, id) => self.at(host, queue, |queue_lanes, env| {
                ordering::duplicate_ids::announce_freed(queue_lanes, env, id)
            }),
            LanesMail::RemoteHome(queue, is_remote) => {
                queues.remote_homes_mut().set(queue, is_remote)
            }
            LanesMail::AwaitHome {
                queue,
                is_commit,
                reply,
            } => queues.remote_homes_mut().hold(queue, is_commit, *reply),
            LanesMail::HomeReached(number) => queues.remote_homes_mut().on_home_reached(cx, number),

            LanesMail::Reauthorize(queue) => {
                if self.by_queue.contains_key(&queue) {
                    self.shared.generation += 1;
                    self.shared.visit_schedule.push(queue);
                }
            }
            LanesMail::Draining(draining) => {
                self.shared.draining = draining;
                self.review();
            }
            LanesMail::JobTarget {
                job,
                queue,
                is_running,
            } => {
                let targets = &mut self.shared.job_targets;
                if is_running {
                    targets.insert(job, queue);
                } else if targets.remove(&job).is_some() && cx.network.cluster.is_some() {
                    self.on_mail(host, LanesMail::PairingsChanged(vec![queue]));
                }
            }
            LanesMail::Retaining(bridges) => {
                self.shared.retaining = bridges;
                self.review();
            }
            LanesMail::Joining(routing, standing) => {
                self.topics.set_standing(standing);
                queues.publisher().set_routing(cx, routing);
            }

            LanesMail::Propagate(acknowledgement) => {
                self.topics.propagation.hold(cx, queues, acknowledgement)
            }
            LanesMail::OpenCancelled(link) => {
                queues.topics_mut().cancel_join(link);
                self.topics.propagation.cancel(cx, link);
            }
            LanesMail::Connecting(is_connecting) => {
                self.topics.propagation.is_connecting = is_connecting
            }
            LanesMail::SyncReceived { from, relay } => {
                cx.send_when_durable(REGISTRY, Body::Lanes(LanesMail::SyncStored { from, relay }))
            }
            LanesMail::SyncStored { from, relay } => self.on_sync_stored(cx, from, relay),

            LanesMail::Missed(nodes) => self.on_missed(host, &nodes),
            LanesMail::TopicsChanged(pattern) => self.route_topics(host, &pattern),
            LanesMail::PairingsChanged(ids) => {
                // Even without peers, a queue may have waited for its generation to ask for a home.
                for id in ids.iter().filter(|id| self.by_queue.contains_key(*id)) {
                    self.shared.visit_schedule.push(*id);
                }
                self.renew_pairings(cx, ids);
            }

            LanesMail::BridgeRemoved {
                name,
                may_be_renamed,
            } => self.on_bridge_removed(cx, queues, &name, may_be_renamed),
            LanesMail::RemoveBridge(removal) => self.remove_bridge(cx, queues, *removal),
            LanesMail::Defined(defined) => self.topics.defined = Some(defined),
            LanesMail::DiscardStranded(id) => self.discard_stranded(cx, queues, id),

            LanesMail::Received(session, bytes) => self.on_received(host, session, &bytes),
            LanesMail::Accepted(session) => self.on_accepted(cx, queues, session),
            LanesMail::Up(session) => {
                plain::create_pulled_queues(cx, topology, &session);
                self.on_up(cx, queues, session);
            }
            LanesMail::Frames(session, bytes) => self.on_frames(host, session, &bytes),
            LanesMail::Down(session) => {
                self.inlets.remove(&session);
                if self.shared.outlets.remove(|other| other.id == session) {
                    self.review();
                }
            }
            LanesMail::Ending(session) => self.on_ending(cx, session),

            LanesMail::Resolved(session, advert) => self.on_resolved(host, session, *advert),
            LanesMail::Lookup(session, advert) => self.on_lookup(host, session, *advert),
            LanesMail::Large(id, event) => self.at(host, id, |queue_lanes, env| {
                queue_lanes.on_large(env, event)
            }),
            LanesMail::Plain(session, id, role, status) => self.at(host, id, |queue_lanes, env| {
                queue_lanes.on_plain_status(env, session, role, *status)
            }),

            LanesMail::Survey(mut survey) => {
                self.survey(cx, queues, &mut survey);
                match next_shard(cx) {
                    Some(shard) => cx
                        .outbox
                        .send(shard, Body::Lanes(LanesMail::Survey(survey))),
                    None => cx
                        .outbox
                        .send(REGISTRY, Body::Peers(PeersMail::Surveyed(survey))),
                }
            }
            LanesMail::Abandon(abandonment) => self.abandon(host, abandonment),
            LanesMail::Hold(round) => self.on_hold(host, round),
            LanesMail::Gather {
                command,
                queue,
                id,
                only_counts,
            } => self.on_gather(host, command, queue, id, only_counts),
            LanesMail::EndGathering(queue, id) => self.end_gathering(host.cx, queue, id),
        }
    }

    /// Begins to close the lanes of a session that is about to end.
    fn on_ending(&mut self, cx: &mut Context, session: SessionRef) {
        self.shared.outlets.end(cx, session, self.by_queue.keys());
        self.review();
    }

    /// Adds a session that has completed its handshake, and lets every queue pair over it.
    fn on_up(&mut self, cx: &mut Context, queues: &QueueSet, session: Arc<Session>) {
        if !session.plain {
            cx.cluster.note_peer();
        }
        for queue in queues.iter() {
            self.shared.visit_schedule.push(queue.id());
        }
        self.shared.outlets.insert(session);
        self.review();
    }

    /// Makes every queue reconsider its sessions and their permissions.
    pub fn review(&mut self) {
        self.shared.generation += 1;
        self.revisit_all();
    }

    fn revisit_all(&mut self) {
        for id in self.by_queue.keys() {
            self.shared.visit_schedule.push(*id);
        }
    }

    /// Forgets this shard's lanes to a peer, and passes the request on to the next shard.
    fn abandon(&mut self, host: &mut Host<'_>, mut abandonment: Box<Abandonment>) {
        self.shared
            .outlets
            .remove(|session| session.peer() == abandonment.peer);

        if let AbandonCause::Command(_) = abandonment.cause {
            self.keep_messages_for(host.cx, host.queues, &|neighbor| {
                neighbor.peer == abandonment.peer
            });
            self.topics
                .interests
                .forget(host.cx, &|neighbor| neighbor.peer == abandonment.peer);
            self.topics.gossip.abandon(abandonment.peer);
        }

        self.review();
        for id in self.by_queue.keys().copied().collect::<Vec<_>>() {
            self.at(host, id, |queue_lanes, env| {
                queue_lanes.abandon(env, &mut abandonment)
            });
        }

        host.cx.when_durable(match next_shard(host.cx) {
            Some(shard) => Due::mail(shard, Body::Lanes(LanesMail::Abandon(abandonment))),
            None => Due::mail(REGISTRY, Body::Peers(PeersMail::Abandoned(abandonment))),
        });
    }

    /// Acts on the lanes of a queue, and schedules its visit.
    fn at(
        &mut self,
        host: &mut Host<'_>,
        id: QueueId,
        act: impl FnOnce(&mut QueueLanes, &mut Env<'_>),
    ) {
        let queue_lanes = self.by_queue.entry(id).or_default();
        let mut env = Env {
            id,
            cx: host.cx,
            topology: host.topology,
            queues: host.queues,
            shared: &mut self.shared,
        };
        queue_lanes.renew_pairings(&mut env);
        act(queue_lanes, &mut env);
        env.revisit();
    }

    /// Visits the scheduled queues, and sends the turn's frames. Local consumers have been
    /// served before.
    #[inline]
    pub fn end_turn(&mut self, cx: &mut Context, topology: &Topology, queues: &mut QueueSet) {
        let is_standalone = !cx.cluster.has_peers()
            && !queues.remote_homes().has_replies()
            && cx.network.cluster.is_none()
            && self.by_queue.is_empty()
            && self.shared.outlets.is_empty()
            && self.shared.visit_schedule.len() == 0;
        if is_standalone {
            drop(queues.take_changed());
        } else {
            self.visit_all(cx, topology, queues);
        }
    }

    /// Tells each queue what its home must check about the new messages.
    #[inline]
    fn take_sends(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        for (id, sends) in queues.remote_homes_mut().take_sends() {
            let unconfirmed = &mut self.by_queue.entry(id).or_default().unconfirmed;
            unconfirmed.add_sends(cx, queues.get(id), &sends);
            self.shared.visit_schedule.push(id);
        }
    }

    /// Gives each queue the turn's confirms and commit replies that must wait for its home node.
    #[inline]
    fn hold_replies_for_homes(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        self.take_sends(cx, queues);
        for (id, reply) in queues.remote_homes_mut().take_replies() {
            let unconfirmed = &mut self.by_queue.entry(id).or_default().unconfirmed;
            unconfirmed.hold(cx, queues.get(id), reply);
            self.shared.visit_schedule.push(id);
        }
    }

    /// Schedules visits of the changed queues. If the pressure on the store has changed, also adds
    /// those whose credit was withheld because of it.
    #[inline]
    fn schedule_changed_queues(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        let Shared {
            visit_schedule,
            starved,
            ..
        } = &mut self.shared;
        for id in queues.take_changed() {
            visit_schedule.push(id);
        }
        if self.pressure != cx.storage.pressure() {
            self.pressure = cx.storage.pressure();
            for id in std::mem::take(starved) {
                visit_schedule.push(id);
            }
        }
    }

    /// Visits as many queues as fit into one turn, beginning with those that have waited for
    /// capacity on a session.
    fn visit_all(&mut self, cx: &mut Context, topology: &Topology, queues: &mut QueueSet) {
        self.hold_replies_for_homes(cx, queues);
        self.schedule_changed_queues(cx, queues);
        cx.storage.seal_volatile();

        // A queue that is scheduled again during these visits waits for the next turn.
        let mut due = self.shared.visit_schedule.count_due(cx.now.mono_ms());
        for _ in 0..VISITS_PER_TURN {
            let Shared {
                outlets,
                visit_schedule,
                ..
            } = &mut self.shared;
            let mut next = outlets.pop_waiting();
            if next.is_none() && due > 0 {
                due -= 1;
                next = visit_schedule.pop();
            }
            let Some(id) = next else {
                break;
            };

            visit_schedule.cancel_timer(id);
            let queue_lanes = self.by_queue.entry(id).or_default();
            queue_lanes.visit(&mut Env {
                id,
                cx,
                topology,
                queues,
                shared: &mut self.shared,
            });
            if queue_lanes.is_empty() {
                self.by_queue.remove(&id);
            }
            self.on_gathered(cx, id);

            if self.shared.outlets.unsent_bytes() >= BYTES_PER_TURN {
                break;
            }
        }

        self.shared.outlets.flush(cx);
    }

    /// Returns when [`Lanes::end_turn`] has work, in monotonic microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        let Shared {
            outlets,
            visit_schedule,
            forwarders,
            ..
        } = &self.shared;
        let due_ms = [
            visit_schedule.next_due_ms(),
            forwarders.next_due_ms(),
            self.topics.next_due_ms(),
        ];
        if outlets.has_work() {
            Some(0)
        } else {
            due_ms.into_iter().flatten().min().map(|ms| ms * 1000)
        }
    }

    /// Returns the sizes of the tables that could leak. The ends of lanes are left out, because
    /// they are durable state, like queues.
    pub fn table_sizes(&self) -> [(&'static str, usize); 4] {
        [
            (
                "peer sessions",
                self.inlets.len() + self.shared.outlets.sessions().count(),
            ),
            (
                "paired queues",
                self.by_queue
                    .values()
                    .map(|queue_lanes| queue_lanes.pairings.len())
                    .sum(),
            ),
            (
                "lane visit schedule",
                self.shared.visit_schedule.backlog() + self.shared.starved.len(),
            ),
            ("propagation waiters", self.topics.propagation.len()),
        ]
    }
}

/// Returns the size and the limit, if a message or what was added to it is too large for a lane.
fn oversize(length: u64, overlay: Option<&Overlay>, credit: &Credit) -> Option<(u64, u64)> {
    if length > credit.max_message_bytes {
        return Some((length, credit.max_message_bytes));
    }

    let overlay = overlay?;
    let detail_bytes = overlay
        .dead_letter
        .as_ref()
        .map_or(0, |letter| letter.detail.len());
    let added = (overlay.annotations.len() + detail_bytes) as u64;
    (added > INLINE_BYTES).then_some((added, INLINE_BYTES))
}

fn next_shard(cx: &Context) -> Option<ShardId> {
    let next = cx.shard().0 + 1;
    (next < cx.config.shards).then_some(ShardId(next))
}
