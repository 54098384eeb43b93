//! What a queue and the one of the same name at the other end of one session know about each other.
//!
//! Each sends an *advert* once it has supply or demand, and whenever its state changes after that.
//! A broker keeps nothing for a name that it has no queue for: if the queue comes into use later,
//! its own advert starts the pairing.
//!
//! Between nodes, an advert also names the queue's *generation* in the catalog. Messages move only
//! while both queues have the same one, or are both provisional and have none. Otherwise one node
//! is behind the log, and one of the queues may be the deleted predecessor of the other.

use super::inlet::relays;
use super::matching::{Selectors, within_limits};
use super::plain::PlainLinks;
use super::reports::describe_refusal;
use super::restrictions::{Intake, Reports, Restrictions};
use super::selection::Selection;
use super::topics::SUBSCRIPTION_ADVERT;
use super::turns::PeerTurns;
use super::{Env, replies};
use packhorse_access::Right;
use packhorse_content as content;
use packhorse_engine::mail::{Principal, Session};
use packhorse_lane::Tag;
use packhorse_lane::wire::{Advert, Frame, LaneRefusal, QueueState, SubscriberSet, TopicFrame};
use packhorse_model::{Head, QueueId, QueueKind, QueueName};
use std::sync::Arc;

/// The kind of the adverts of ordinary queues.
pub(super) const QUEUE_ADVERT: u8 = 0;
/// The queue id in the advert of a broker that has no queue of that name.
const NO_QUEUE: QueueId = QueueId(0);

/// Minimum time between adverts that only update an estimate.
const ESTIMATE_MS: u64 = 250;
/// How long a poll waits for a peer's answer.
const ANSWER_MS: u64 = 1_000;
/// Range of the back-off when messages are to be pushed to a queue that does not exist.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 8_000;

#[derive(Debug)]
pub(super) struct Pairing {
    pub(super) session: Arc<Session>,
    /// What the terms and the permissions allow.
    pub(super) may_send: bool,
    pub(super) may_receive: bool,
    /// Arriving messages may name any user as their sender.
    trusts_senders: bool,
    /// The highest id that the peer's queue has had.
    pub(super) remote_id: QueueId,
    pub(super) remote_exists: bool,
    pub(super) remote: QueueState,
    generation: Option<u64>,
    remote_generation: Option<u64>,
    pub(super) remote_demand_since_ms: u64,
    pub(super) selection: Selection,
    /// The selectors for the next advert, and when they were collected.
    pub(super) selectors: Selectors,
    pub(super) selectors_ms: u64,
    /// Ready messages that may go to this peer. Apart from zero, this is an estimate.
    pub(super) backlog: u64,
    /// The peer is a node that takes messages without demand: as their home, or because of a drain.
    pub(super) evacuates: bool,
    /// The peer has asked for an advert, as it does for a poll, since the home last looked.
    pub(super) has_asked: bool,
    pub(super) plain: Option<Box<PlainLinks>>,
    /// Only for a temporary name: how far to look it up through this peer.
    pub(super) lookup_hops: Option<u8>,
    /// Only for a forwarder.
    pub(super) subscriber_set: Option<SubscriberSet>,
    pub(super) restrictions: Restrictions,
    pub(super) reports: Reports,
    pub(super) turns: PeerTurns,
    exchange: AdvertExchange,
}

#[derive(Debug, Default)]
struct AdvertExchange {
    /// The latest advert, and its time.
    sent: Option<(QueueState, u64)>,
    /// The number of the latest advert that asked the peer for its own.
    question: u64,
    /// Since when the peer has owed an answer without giving any.
    asked_ms: Option<u64>,
    /// The next advert must be a question.
    must_ask: bool,
    peer_question: u64,
    owes_answer: bool,
    retry_at_ms: u64,
    retry_delay_ms: u64,
}

/// Returns whether the sender of an advert asks for one in return. Questions are numbered from 1.
#[inline]
pub(super) fn wants_answer(advert: &Advert) -> bool {
    advert.question > 0
}

/// Returns the answer to an advert for a queue that does not exist here.
pub(super) fn refusal_of(advert: Advert, refusal: LaneRefusal) -> Advert {
    let state = QueueState {
        refusal: Some(refusal),
        ..QueueState::default()
    };
    Advert {
        queue: NO_QUEUE,
        question: 0,
        answer: advert.question,
        state,
        ..advert
    }
}

impl Pairing {
    pub(super) fn new(env: &Env<'_>, session: Arc<Session>, is_temporary: bool) -> Pairing {
        Pairing {
            may_send: false,
            may_receive: false,
            trusts_senders: false,
            remote_id: NO_QUEUE,
            remote_exists: false,
            remote: QueueState::default(),
            generation: None,
            remote_generation: None,
            remote_demand_since_ms: 0,
            selection: Selection::default(),
            selectors: Vec::new(),
            selectors_ms: 0,
            backlog: 0,
            evacuates: false,
            has_asked: false,
            plain: session.plain.then(Box::default),
            lookup_hops: is_temporary.then_some(0),
            subscriber_set: env
                .shared
                .forwarders
                .get(env.id)
                .map(|forwarder| forwarder.subscriber_set),
            restrictions: Restrictions::default(),
            reports: Reports::default(),
            turns: PeerTurns::default(),
            exchange: AdvertExchange::default(),
            session,
        }
    }

    /// Derives what may cross the session from its terms and the rights of the peer's user. Sending
    /// to the peer needs that user's right to receive, and the other way around.
    pub(super) fn authorize(&mut self, env: &Env<'_>, name: &QueueName) {
        let Session {
            terms, principal, ..
        } = &*self.session;
        let is_topic = env.id.kind() != QueueKind::Queue;
        let scope = env.topology.scope(name.as_str(), is_topic);
        let has = |right| env.topology.allows(&env.cx.access, principal, right, scope);

        self.may_send = terms.sends && has(Right::Receive);
        self.may_receive = terms.receives && has(Right::Send);
        // In a cluster, the owner of an exclusive queue may be on another node.
        self.may_send &= self.session.is_cluster() || !env.queues.is_exclusive(env.id);
        if env.cx.may_use_temporary(principal, name) {
            // Any such peer may deliver replies, and the broker that owns the temporary destination
            // may take them. Other peers need the right to receive, because the replies are not
            // theirs.
            let peer_is_owner = !terms.receives;
            self.may_send |= peer_is_owner;
            self.may_receive = terms.receives;
        }
        self.may_send &= !env.cx.is_user_paused(principal);

        self.trusts_senders = env.cx.access.is_open()
            || !matches!(principal, Principal::Guest(_)) && has(Right::Manage);
    }

    /// Looks up the local queue's generation. The peer gets a new advert if that has changed.
    pub(super) fn update_generation(&mut self, env: &Env<'_>) {
        if !self.session.is_cluster() {
            return;
        }

        let generation = env.topology.generation(env.id);
        if generation != self.generation {
            self.generation = generation;
            self.exchange.sent = None;
        }
    }

    /// Returns whether messages may move between the two queues, as far as generations decide.
    #[inline]
    pub(super) fn is_same_generation(&self) -> bool {
        self.generation == self.remote_generation
    }

    /// Checks the user id of an arriving message, as for a producer's. `start` is the first part of
    /// `whole` bytes.
    pub(super) fn allows_sender(
        &self,
        env: &Env<'_>,
        head: &Head,
        start: &[u8],
        whole: u64,
    ) -> bool {
        let is_allowed = |user_id| {
            env.cx
                .access
                .check_user_id(&self.session.principal, user_id)
                .is_ok()
        };
        self.trusts_senders || content::stored_user_id(head, start, whole).is_some_and(is_allowed)
    }

    /// Returns whether messages go to the peer even without demand.
    pub(super) fn pushes(&self) -> bool {
        self.session.is_pushed(self.evacuates)
    }

    /// Returns whether the peer is a node of the cluster.
    pub(super) fn is_node(&self) -> bool {
        self.session.is_cluster()
    }

    /// Returns whether this peer's demand is passed on to `upstream`.
    pub(super) fn relays_to(&self, upstream: &Pairing) -> bool {
        relays(&self.session, &upstream.session)
    }

    /// Returns whether the peer's queue with this id has been deleted or replaced.
    pub(super) fn is_remote_gone(&self, queue: QueueId) -> bool {
        // A later queue of the same name has a higher id.
        self.remote_id > queue || self.remote_id == queue && !self.remote_exists
    }

    pub(super) fn has_demand(&self) -> bool {
        !self.remote.demand.is_empty()
    }

    /// Returns whether the peer's demand comes from consumers on a broker behind it.
    #[inline]
    pub(super) fn is_relay(&self) -> bool {
        self.remote.demand.len() > 1
    }

    /// Returns whether the queue is a temporary destination, or a proxy for one.
    #[inline]
    fn is_temporary(&self) -> bool {
        self.lookup_hops.is_some()
    }

    /// Returns whether ready messages would go to the peer if it had permission to take them.
    pub(super) fn withholds(&self, ready: u64) -> bool {
        self.session.terms.sends && !self.may_send && ready > 0
    }

    /// Returns why the local queue takes nothing over this session.
    pub(super) fn refusal(&self, env: &Env<'_>) -> Option<LaneRefusal> {
        let is_leaving = env.shared.shutdown.has_begun() && !self.receives_at_shutdown(env);

        if !self.session.terms.receives
            || env.shared.outlets.is_ending(self.session.id)
            || is_leaving
        {
            Some(LaneRefusal::Closing)
        } else if !self.may_receive {
            Some(LaneRefusal::Unauthorized)
        } else if env.shared.draining && !self.receives_during_drain() {
            Some(LaneRefusal::Draining)
        } else {
            None
        }
    }

    /// Returns whether a draining node still takes this peer's messages. Producers wait for a home, so it
    /// does until the last step of its handover.
    fn receives_during_drain(&self) -> bool {
        self.restrictions.report.is_home && self.restrictions.intake != Intake::Closed
    }

    /// Returns whether a node that shuts down still takes this peer's messages. It borrows nothing
    /// more, and is no successor for a home.
    fn receives_at_shutdown(&self, env: &Env<'_>) -> bool {
        if self.restrictions.is_homed {
            return self.restrictions.report.is_home;
        }
        self.is_temporary() || env.id.kind() == QueueKind::Forwarder
    }

    /// Returns whether a polling consumer should wait for this peer.
    pub(super) fn may_supply(&self, env: &Env<'_>) -> bool {
        let is_expected = match self.exchange.asked_ms {
            // The peer's supply is unknown until it answers.
            Some(asked_ms) => env.now_ms() < asked_ms + ANSWER_MS,
            None => self.remote.supply > 0,
        };
        is_expected && self.refusal(env).is_none()
    }

    /// Asks the peer for an advert. It will reflect all that this visit sends, including credit.
    pub(super) fn ask(&mut self) {
        self.exchange.must_ask = true;
    }

    /// Returns whether the peer has answered all questions.
    pub(super) fn has_answered(&self) -> bool {
        !self.exchange.must_ask && self.exchange.asked_ms.is_none()
    }

    /// Makes the next visit advertise again to a peer that did not have the queue.
    pub(super) fn refresh(&mut self) {
        if !self.remote_exists {
            self.exchange.sent = None;
        }
    }

    /// Records the state of the peer's queue, and which side still owes the other an answer.
    pub(super) fn on_advert(&mut self, env: &mut Env<'_>, advert: Advert, generation: Option<u64>) {
        let Advert {
            queue,
            question,
            answer,
            mut state,
            ..
        } = advert;
        let now_ms = env.now_ms();

        // An answer to the latest question ends the wait. Any other advert restarts its timeout.
        if answer >= self.exchange.question {
            self.exchange.asked_ms = None;
        } else if let Some(asked_ms) = &mut self.exchange.asked_ms {
            *asked_ms = now_ms;
        }

        // Successive queues of one name may live on different shards, whose adverts can overtake
        // each other.
        let is_stale = if queue == NO_QUEUE {
            self.remote_exists
        } else {
            queue < self.remote_id
        };
        if is_stale {
            return;
        }

        self.remote_exists = queue != NO_QUEUE && state.refusal != Some(LaneRefusal::Gone);
        let is_new_question =
            question > 0 && (queue, question) != (self.remote_id, self.exchange.peer_question);
        self.exchange.owes_answer |= is_new_question;
        self.has_asked |= is_new_question;
        self.remote_id = queue.max(self.remote_id);
        self.remote_generation = generation;
        self.exchange.peer_question = question;

        let is_loop = state.demand.contains(&env.broker().into());
        let is_too_far = state.demand.len() > self.session.terms.max_hops.into();
        if is_loop || is_too_far {
            state.demand = Vec::new();
        }

        // Note when demand begins. `has_demand` still refers to the previous advert.
        if !self.has_demand() {
            self.remote_demand_since_ms = now_ms;
        }
        if state.refusal == Some(LaneRefusal::Gone) {
            self.exchange.retry_at_ms = now_ms + MIN_RETRY_MS;
            self.exchange.retry_delay_ms = 0;
        }

        if let Some(refusal) = state.refusal {
            self.warn_of_refusal(env, refusal);
        }

        self.remote = QueueState {
            selectors: within_limits(state.selectors),
            ..state
        };
    }

    /// Logs a new refusal by the peer if it holds up messages that should be pushed there.
    fn warn_of_refusal(&self, env: &mut Env<'_>, refusal: LaneRefusal) {
        if refusal != LaneRefusal::Closing
            && self.remote.refusal != Some(refusal)
            && self.pushes()
            && self.backlog > 0
            && !self.restrictions.is_homed
        {
            let peer = &self.session.label.node;
            let why = describe_refusal(refusal).text;
            env.warn(&format!("messages cannot go to broker \"{peer}\": {why}"));
        }
    }

    /// Sends an advert if the peer needs one. If a local consumer `polls`, also asks for a fresh
    /// advert, because the peer's last one may not show its newest messages.
    pub(super) fn advertise(
        &mut self,
        env: &mut Env<'_>,
        name: &QueueName,
        moving: u64,
        demand: Vec<Tag>,
        polls: bool,
    ) {
        let refusal = self.refusal(env);
        let mut state = QueueState {
            supply: self.backlog + moving,
            evacuates: self.evacuates,
            withholds: self.withholds(env.ready()),
            refusal,
            demand: if refusal.is_none() {
                demand
            } else {
                Vec::new()
            },
            selectors: Vec::new(),
        };

        let asks_for_poll = polls && refusal.is_none() && self.session.terms.on_demand;
        let must_ask = std::mem::take(&mut self.exchange.must_ask);
        let asks = must_ask
            || asks_for_poll
            || (!self.remote_exists && self.seeks_remote(env, name, &state));
        if asks {
            // A lookup of a temporary name carries its hop limit in place of the supply.
            state.supply = self.lookup_hops.map_or(state.supply, u64::from);
            // The time keeps the questions of successive queues of one name in order.
            self.exchange.question = env.cx.now.mono_us.max(self.exchange.question + 1);
            self.exchange.asked_ms.get_or_insert(env.now_ms());
        }

        if asks || self.exchange.owes_answer || self.remote_exists && self.needs_advert(env, &state)
        {
            let state = QueueState {
                selectors: self.selectors.clone(),
                ..state
            };
            self.send(env, name, state);
        }
    }

    /// Returns whether to ask the peer now for a queue that is not known to exist there.
    fn seeks_remote(&mut self, env: &mut Env<'_>, name: &QueueName, state: &QueueState) -> bool {
        let keeps_asking = match self.lookup_hops {
            Some(hops) => hops > 0,
            None => self.pushes() && self.backlog > 0,
        };
        if keeps_asking && env.has_reached(self.exchange.retry_at_ms) {
            self.exchange.retry_delay_ms =
                (self.exchange.retry_delay_ms * 2).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
            self.exchange.retry_at_ms = env.now_ms() + self.exchange.retry_delay_ms;
            return true;
        }

        if self.is_temporary() {
            return false;
        }

        // After the first advert, only new demand is a reason to ask again.
        if let Some((sent, _)) = &self.exchange.sent {
            return sent.demand.is_empty() && !state.demand.is_empty();
        }

        // A user without permission learns only of queues that the bridge names.
        let is_named = || self.session.terms.include.has_name(name.as_str());
        // A node's demand was ignored if it came before the catalog had created the queue here.
        let may_relay = || {
            self.generation.is_some()
                && env
                    .shared
                    .outlets
                    .sessions()
                    .any(|other| relays(&self.session, other) && other.terms.covers(name))
        };

        self.restrictions.needs_reports
            || may_relay()
            || state.supply > 0
            || !state.demand.is_empty()
            || (state.withholds && is_named())
    }

    /// Returns whether `state` differs enough from the last advert to send another. A change in
    /// only the number of messages waits for [`ESTIMATE_MS`].
    fn needs_advert(&self, env: &mut Env<'_>, state: &QueueState) -> bool {
        let Some((sent, sent_ms)) = &self.exchange.sent else {
            return true;
        };
        // A node without consumers need not hear at once whether the home has messages.
        let is_supply_urgent = !self.restrictions.report.is_home || self.has_demand();
        (is_supply_urgent && (sent.supply > 0) != (state.supply > 0))
            || sent.evacuates != state.evacuates
            || sent.withholds != state.withholds
            || sent.refusal != state.refusal
            || sent.demand != state.demand
            || sent.selectors != self.selectors
            || sent.supply != state.supply && env.has_reached(sent_ms + ESTIMATE_MS)
    }

    fn send(&mut self, env: &mut Env<'_>, name: &QueueName, state: QueueState) {
        let AdvertExchange {
            question,
            peer_question: answer,
            ..
        } = self.exchange;
        self.exchange.sent = Some((state.clone(), env.now_ms()));
        self.exchange.owes_answer = false;

        let kind = if self.is_temporary() {
            replies::ADVERT_KIND
        } else if env.id.kind() == QueueKind::Subscription {
            SUBSCRIPTION_ADVERT
        } else {
            QUEUE_ADVERT
        };
        let advert = Advert {
            kind,
            name: name.clone(),
            queue: env.id,
            question,
            answer,
            state,
        };
        let frame = match self.subscriber_set {
            Some(subscriber_set) => Frame::Topic(TopicFrame::Advert {
                subscriber_set,
                advert,
            }),
            None => Frame::Advert(advert),
        };
        env.shared
            .outlets
            .send_stamped(Some(self.session.id), &frame, self.generation);
    }

    /// Ends the pairing, because the queue was deleted or the session is gone.
    pub(super) fn close(mut self, env: &mut Env<'_>, name: &QueueName) {
        if let Some(plain) = &mut self.plain {
            plain.close(env, &self.session, name);
        } else if self.exchange.sent.is_some()
            || self.exchange.question > 0
            || self.exchange.owes_answer
        {
            self.exchange.question = 0;
            let state = QueueState {
                refusal: Some(LaneRefusal::Gone),
                ..QueueState::default()
            };
            self.send(env, name, state);
        }
    }
}
