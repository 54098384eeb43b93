//! The pairings and lanes of one queue, and the visit that updates them. They outlive the queue for
//! as long as a lane is open.

use super::incoming::{Checks, Incoming};
use super::ordering::OrderState;
use super::outgoing::Outgoing;
use super::pairing::Pairing;
use super::replies::{ReplyPath, reply_session};
use super::selection::Local;
use super::turns::Turns;
use super::unconfirmed::Unconfirmed;
use super::{Env, deleted};
use packhorse_engine::mail::{Abandonment, LargeEvent, Session, SessionRef};
use packhorse_engine::queues::Demand;
use packhorse_lane::wire::{Advert, Frame, LaneRefusal, Request, ToSource, ToTarget, Wire};
use packhorse_model::{DuplicateId, LaneId, LaneRole, QueueId, QueueKind, QueueName};
use packhorse_store::RecoveredLane;

/// How long consumers must be without credit before demand is relayed past them.
const DORMANT_MS: u64 = 100;
/// How long a node must be without consumers before even a bouncing message leaves it.
const ABSENT_MS: u64 = 1_600;

#[derive(Debug, Default)]
pub(super) struct QueueLanes {
    /// `None` only while a frame for an unknown queue is handled.
    pub(super) name: Option<QueueName>,
    pub(super) pairings: Vec<Pairing>,
    pub(super) outgoing: Vec<Outgoing>,
    pub(super) incoming: Vec<Incoming>,
    pub(super) activity: Activity,
    pub(super) unconfirmed: Unconfirmed,
    pub(super) reply_path: Option<Box<ReplyPath>>,
    pub(super) turns: Turns,
    pub(super) ordering: Option<Box<OrderState>>,
    has_restored_ordering: bool,
    /// The generation of the sessions for which the pairings were last renewed.
    generation: Option<u64>,
}

/// What the queue's own consumers have been doing. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct Activity {
    pub(super) demand: Demand,
    /// When the consumers last had credit.
    pub(super) active_ms: Option<u64>,
    /// When the consumers' credit last covered all ready messages.
    pub(super) kept_up_ms: Option<u64>,
    keeps_up: bool,
    /// Since when the consumers have refused all ready messages.
    pub(super) refusing_ms: Option<u64>,
    /// No consumer has had credit for a while, so demand from further away counts.
    pub(super) is_dormant: bool,
    /// Since the last visit, a consumer has asked for a drain that the queue could not fill.
    pub(super) polls: bool,
    pub(super) local: Local,
    /// The queue's total of acknowledgements when its last consumer left.
    acknowledged: u64,
    /// When the last consumer left.
    left_ms: u64,
}

impl Activity {
    /// Returns when consumers that have just left will count as absent.
    pub(super) fn absent_at_ms(&self) -> Option<u64> {
        (self.local == Local::Present && self.demand.consumers == 0)
            .then_some(self.left_ms + ABSENT_MS)
    }

    /// Records the current demand. The demand of the last visit is taken to have lasted until now.
    fn update(&mut self, env: &mut Env<'_>, demand: Demand) {
        let ready = env.ready() - demand.unwanted;
        let now_ms = env.now_ms();
        let before = std::mem::replace(&mut self.demand, demand);

        self.update_presence(env, &before, now_ms);

        self.active_ms = self.active_ms.max(demand.credited_ms);
        if before.credit > 0 || demand.credit > 0 {
            self.active_ms = self.active_ms.max(Some(now_ms));
        }

        if self.keeps_up || ready <= demand.credit {
            self.kept_up_ms = self.active_ms;
        }
        self.keeps_up = demand.credit > 0 && ready <= demand.credit;

        if demand.unwanted > 0 {
            self.refusing_ms.get_or_insert(now_ms);
        } else {
            self.refusing_ms = None;
        }
        self.is_dormant = if demand.consumers == 0 {
            true
        } else if demand.credit > 0 {
            false
        } else {
            self.active_ms
                .is_none_or(|at_ms| env.has_reached(at_ms + DORMANT_MS))
        };
        self.polls = demand.polls != before.polls && demand.credit > ready;
    }

    /// Tracks whether the queue has consumers. If the last ones have acknowledged a message before
    /// they left, they count as finished. Otherwise they count as present for another
    /// [`ABSENT_MS`].
    #[inline]
    fn update_presence(&mut self, env: &Env<'_>, before: &Demand, now_ms: u64) {
        if self.demand.consumers > 0 {
            self.local = Local::Present;
        } else if before.consumers > 0 {
            let total = env
                .queue()
                .map_or(0, |queue| queue.stats().acknowledged_total);
            self.local = if self.acknowledged < total {
                Local::Finished
            } else {
                Local::Present
            };
            self.acknowledged = total;
            self.left_ms = now_ms;
        }
        if self.absent_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            self.local = Local::Absent;
        }
    }
}

impl QueueLanes {
    pub(super) fn recover(&mut self, env: &mut Env<'_>, lane: &RecoveredLane) {
        if self.name.is_none() {
            self.name = QueueName::decode(&lane.label).ok();
        }
        match lane.id.role {
            LaneRole::Source => {
                push_exact(&mut self.outgoing, Outgoing::recover(lane, env.now_ms()))
            }
            LaneRole::Target => push_exact(&mut self.incoming, Incoming::recover(lane)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pairings.is_empty()
            && self.outgoing.is_empty()
            && self.incoming.is_empty()
            && self.ordering.is_none()
            && self.reply_path.is_none()
            && self.unconfirmed.is_empty()
    }

    /// Returns whether the queue is a temporary destination, or a proxy for one.
    #[inline]
    pub(super) fn is_temporary(&self) -> bool {
        self.reply_path.is_some()
    }

    pub(super) fn pairing(&mut self, session: SessionRef) -> Option<&mut Pairing> {
        self.pairings
            .iter_mut()
            .find(|pairing| pairing.session.id == session)
    }

    /// Updates the pairings if sessions or permissions have changed since the last call.
    #[inline]
    pub(super) fn renew_pairings(&mut self, env: &mut Env<'_>) {
        if self.generation != Some(env.shared.generation) {
            self.generation = Some(env.shared.generation);
            self.pair(env);
        }
    }

    pub(super) fn invalidate_pairings(&mut self) {
        self.generation = None;
    }

    /// Gives the queue one pairing for each session that it can use, and closes those of lost
    /// sessions.
    fn pair(&mut self, env: &mut Env<'_>) {
        if let Some(queue) = env.queue() {
            self.name = Some(queue.name().clone());
        }
        let Some(name) = &self.name else { return };
        if !env.id.is_transient() {
            self.reply_path = None;
        } else if self.reply_path.is_none() {
            self.reply_path = ReplyPath::new(name);
        }

        let outlets = &env.shared.outlets;
        let is_over = |pairing: &mut Pairing| {
            env.queue().is_none() || outlets.session(pairing.session.id).is_none()
        };
        let over: Vec<_> = self.pairings.extract_if(.., is_over).collect();

        if env.queue().is_some() {
            for session in outlets.sessions() {
                let is_temporary = self.is_temporary();
                let usable = if is_temporary {
                    reply_session(env.cx, session, name)
                } else {
                    env.usable_session(session, name)
                };
                let Some(session) = usable else { continue };
                match self
                    .pairings
                    .iter_mut()
                    .find(|pairing| pairing.session.id == session.id)
                {
                    // The next hop of a forwarder may have changed.
                    Some(pairing) => pairing.session = session,
                    None => {
                        push_exact(&mut self.pairings, Pairing::new(env, session, is_temporary))
                    }
                }
            }
        }

        for pairing in over {
            pairing.close(env, name);
        }
        for pairing in &mut self.pairings {
            pairing.authorize(env, name);
            pairing.update_generation(env);
        }
        for lane in &mut self.outgoing {
            lane.check_session(env);
        }
        for lane in &mut self.incoming {
            lane.check_session(env);
        }
    }

    /// Sends all that the queue's present state calls for: reports, messages, confirms, credit and
    /// adverts.
    pub(super) fn visit(&mut self, env: &mut Env<'_>) {
        if env.id.is_transient() {
            self.renew_pairings(env);
            self.maintain_reply_path(env);
        }

        if let Some(demand) = env.queues.demand(env.id) {
            let demand = self.demand_at_creating_broker(env).unwrap_or(demand);
            self.activity.update(env, demand);
        } else {
            // The queue was deleted.
            self.invalidate_pairings();
        }

        self.renew_pairings(env);
        if !self.has_restored_ordering {
            self.has_restored_ordering = true;
            self.restore_ordering(env);
        }
        self.update_ordering(env);

        for lane in &mut self.outgoing {
            lane.send_chunks(env);
        }
        if let Some(name) = self.name.clone() {
            self.send(env, &name);
            self.report_peer_credit(env);
            self.apply_sparing(env);
            let holds_drains = self.receive(env, &name);
            let is_watched = !self.pairings.is_empty() || self.ordering.is_some();
            env.queues.watch(env.id, is_watched, holds_drains);
        }

        self.continue_shutdown(env);

        // A deletion makes the peer forget its end of the lanes, which a backup may yet need.
        if env.id.kind() == QueueKind::Forwarder && !env.is_held() {
            env.delete_unused_forwarder(!self.incoming.is_empty());
        }
        if env.queue().is_none() {
            self.reply_path = None;
            deleted::erase_duplicates(env, &self.outgoing);
        }
        env.shared
            .outlets
            .finish(env.id, |session| self.has_lane_to_close(session));
    }

    /// Returns whether a lane of this queue must still close before the session can end.
    fn has_lane_to_close(&self, session: SessionRef) -> bool {
        self.outgoing
            .iter()
            .any(|lane| lane.session == Some(session) && lane.is_open())
            || self.incoming.iter().any(|lane| lane.is_closing_on(session))
    }

    pub(super) fn on_advert(
        &mut self,
        env: &mut Env<'_>,
        session: SessionRef,
        advert: Advert,
        generation: Option<u64>,
    ) {
        if let Some(pairing) = self.pairing(session) {
            pairing.on_advert(env, advert, generation);
        }
    }

    /// Passes a frame from the peer's queue `source` to its incoming lane. If there is no such
    /// lane, a proposal opens one or is refused, and other frames are ignored.
    pub(super) fn on_source_frame(
        &mut self,
        env: &mut Env<'_>,
        from: &Session,
        source: QueueId,
        body: ToTarget<'_>,
    ) {
        let id = LaneId {
            queue: env.id,
            role: LaneRole::Target,
            peer: from.peer(),
            peer_queue: source,
        };
        let via = self
            .pairings
            .iter()
            .find(|pairing| pairing.session.id == from.id && pairing.may_receive);

        let position = self.incoming.iter().position(|lane| lane.id == id);
        match (position, body, &self.name) {
            (Some(at), ToTarget::Transfer(transfer), _) => {
                self.incoming[at].on_transfer(env, transfer, Checks::default(), via, &self.outgoing)
            }
            (
                Some(at),
                ToTarget::Send {
                    id,
                    is_refusable,
                    transfer,
                },
                _,
            ) => {
                let checks = Checks {
                    id: id.map(DuplicateId),
                    is_refusable,
                };
                self.incoming[at].on_transfer(env, transfer, checks, via, &self.outgoing)
            }
            (
                Some(at),
                ToTarget::Chunk {
                    epoch,
                    number,
                    bytes,
                },
                _,
            ) => self.incoming[at].on_chunk(env, epoch, number, bytes, via),
            (Some(at), ToTarget::Request(request), Some(name)) => {
                self.incoming[at].on_request(env, from, name, request)
            }
            (Some(at), ToTarget::Forget, _) => self.incoming.remove(at).forget(env),
            (None, ToTarget::Request(request @ Request::Propose { .. }), Some(name))
                if via.is_some() && self.admits(env, id) =>
            {
                let mut lane = Incoming::new(id);
                lane.on_request(env, from, name, request);
                push_exact(&mut self.incoming, lane);
            }
            (None, ToTarget::Request(Request::Propose { epoch, .. }), _) => {
                let reason = if env.queue().is_some() {
                    LaneRefusal::Unauthorized
                } else {
                    LaneRefusal::Gone
                };
                let body = ToSource::Release { epoch, reason };
                let frame = Frame::ToSource {
                    source,
                    target: env.id,
                    body,
                };
                env.shared.outlets.send(Some(from.id), &frame);
            }
            _ => {}
        }
    }

    /// Returns whether a peer may open another lane. It needs one per queue, but the lanes of its
    /// deleted queues of that name remain if their last frame was lost.
    fn admits(&self, env: &Env<'_>, new: LaneId) -> bool {
        const MAX_LANES_PER_PEER: usize = 1024;
        let lanes = self
            .incoming
            .iter()
            .filter(|lane| lane.id.peer == new.peer)
            .count();
        env.queue().is_some() && lanes < MAX_LANES_PER_PEER
    }

    /// Passes a frame from the peer's queue `target` to its outgoing lane.
    pub(super) fn on_target_frame(
        &mut self,
        env: &mut Env<'_>,
        from: &Session,
        target: QueueId,
        body: ToSource,
    ) {
        let is_to_borrower = self.keeps_lent_to(from.peer());
        let lane = self
            .outgoing
            .iter_mut()
            .find(|lane| (lane.id.peer, lane.id.peer_queue) == (from.peer(), target));

        match (lane.filter(|lane| lane.is_open()), body) {
            (Some(lane), body) => {
                lane.is_to_borrower = is_to_borrower;
                lane.on_frame(env, from.id, body, &mut self.unconfirmed)
            }

            // The target takes the lane to be open, so the frame that closed it was lost with its
            // connection. Send that again.
            (None, ToSource::Release { epoch, .. }) => {
                let body = ToTarget::Request(Request::Close { epoch });
                let frame = Frame::ToTarget {
                    source: env.id,
                    target,
                    body,
                };
                env.shared.outlets.send(Some(from.id), &frame);
            }
            (None, _) => {}
        }
    }

    pub(super) fn on_large(&mut self, env: &mut Env<'_>, event: LargeEvent) {
        match event {
            LargeEvent::Written(file, bytes) => {
                for lane in &mut self.incoming {
                    lane.on_written(env, file, bytes);
                }
            }
            LargeEvent::Synced(file) => {
                for lane in &mut self.incoming {
                    lane.on_synced(env, file);
                }
            }
            LargeEvent::Read(token, chunk) => {
                for lane in &mut self.outgoing {
                    lane.on_read(env, token, chunk.as_deref());
                }
            }
        }
    }

    /// Forgets the lanes to and from an abandoned peer, and takes back the unconfirmed messages.
    /// Counts both in `abandonment`.
    pub(super) fn abandon(&mut self, env: &mut Env<'_>, abandonment: &mut Abandonment) {
        let Abandonment {
            peer,
            lanes,
            messages,
            ..
        } = abandonment;
        *messages += env.reclaim_from_lost(*peer);
        for mut lane in self.outgoing.extract_if(.., |lane| lane.id.peer == *peer) {
            *messages += lane.reclaim_in_doubt(env, "their destination was abandoned");
            *lanes += 1;
            lane.forget(env);
        }
        for mut lane in self.incoming.extract_if(.., |lane| lane.id.peer == *peer) {
            *lanes += 1;
            lane.forget(env);
        }
    }
}

/// Appends without spare capacity. Most of these lists have one element, and there may be very many
/// queues.
pub(super) fn push_exact<T>(list: &mut Vec<T>, item: T) {
    list.reserve_exact(1);
    list.push(item);
}
