//! The host of a lane's [`Source`]: applies its records to the queue and the store, and sends its
//! frames.

mod transfer;

use super::reports::describe_refused;
use super::unconfirmed::Unconfirmed;
use super::{Env, Meter, deleted};
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_lane::wire::{
    Credit, Frame, LaneRefusal, MessageRefusal, Response, Shortage, ToSource, ToTarget, Wire,
};
use packhorse_lane::{Action, Phase, Source, SourceAction, SourceRecord};
use packhorse_model::{LaneId, QueueName, Sequence};
use packhorse_queue::{Actor, Limit, Queue, Receiver, Reclaim};
use packhorse_store::{LaneOp, RecoveredLane};
use std::collections::VecDeque;
use std::ops::Range;
use transfer::Download;

/// Range of the back-off after a refusal.
const MIN_RETRY_MS: u64 = 2;
const MAX_RETRY_MS: u64 = 1_000;

/// A batch of messages that the target has not confirmed.
#[derive(Debug)]
struct UnconfirmedBatch {
    /// The number after that of the last message.
    end: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Refusable {
    number: u64,
    sequence: Sequence,
    length: u64,
    /// The home may take the message although it is full, because it is a duplicate or is delayed.
    may_be_exempt: bool,
}

#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) id: LaneId,
    pub(super) session: Option<SessionRef>,
    /// Why the target has asked to close the lane, until it is closed.
    pub(super) released: Option<LaneRefusal>,
    /// Why the target refused the next message, until it confirms one.
    pub(super) refused: Option<MessageRefusal>,
    /// Messages that the target will not take, until the next search excludes them.
    pub(super) rejected: Vec<Sequence>,
    pub(super) meter: Meter,
    /// When the lane last heard from its target or began to wait for it, in monotonic milliseconds.
    pub(super) waiting_since_ms: u64,
    /// When the lane last sent a message that had reached its limit of bounces.
    pub(super) bounced_ms: Option<u64>,
    /// The lane has sent a lent message for which the loan has yet to be recorded.
    pub(super) has_lent: bool,
    /// The target borrows the messages that it confirms now.
    pub(super) is_to_borrower: bool,
    /// The bridge of the latest session, unless that led to another node of the cluster.
    bridge: Option<Actor>,
    source: Source,
    /// The epoch of the latest confirmed message, and the number after it.
    confirmed_below: (u64, u64),
    credit: Credit,
    window: u64,
    unconfirmed: VecDeque<UnconfirmedBatch>,
    in_flight_bytes: u64,
    /// The messages in flight that a full home may refuse.
    refusable: VecDeque<Refusable>,
    download: Option<Box<Download>>,
    retry_at_ms: u64,
    retry_delay_ms: u64,
}

impl Outgoing {
    pub(super) fn new(id: LaneId) -> Outgoing {
        Outgoing {
            id,
            session: None,
            released: None,
            refused: None,
            rejected: Vec::new(),
            meter: Meter::default(),
            waiting_since_ms: 0,
            bounced_ms: None,
            has_lent: false,
            is_to_borrower: false,
            bridge: None,
            source: Source::default(),
            confirmed_below: (0, 0),
            credit: Credit::default(),
            window: 0,
            unconfirmed: VecDeque::new(),
            in_flight_bytes: 0,
            refusable: VecDeque::new(),
            download: None,
            retry_at_ms: 0,
            retry_delay_ms: 0,
        }
    }

    pub(super) fn recover(lane: &RecoveredLane, now_ms: u64) -> Outgoing {
        // Find the last epoch in which messages were sent, and those still unconfirmed. If no open
        // epoch has any, the lane's label names the last one that had.
        let (used, moving) = match lane.open.iter().rfind(|open| open.floor > 0) {
            Some(open) => {
                let first = open.handovers.first().map_or(open.floor, |run| run.first);
                (open.epoch, first..open.floor)
            }
            None => match <(QueueName, (u64, u64))>::decode(&lane.label) {
                Ok((_, (used, end))) => (used, end..end),
                Err(_) => (0, 0..0),
            },
        };

        Outgoing {
            source: Source::recover(lane.epoch, used, moving),
            waiting_since_ms: now_ms,
            ..Outgoing::new(lane.id)
        }
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn is_open(&self) -> bool {
        self.source.phase() != Phase::Closed
    }

    /// Returns how many messages have left and are neither confirmed nor reclaimed.
    pub(super) fn moving(&self) -> u64 {
        self.source.moving().end - self.source.moving().start
    }

    /// Returns whether the target is another node of the cluster.
    pub(super) fn leads_to_node(&self, cx: &Context) -> bool {
        match self.session {
            Some(_) => self.bridge.is_none(),
            None => cx.members.others.contains_key(&self.id.peer),
        }
    }

    fn current_credit(&self) -> Option<Credit> {
        let is_current =
            self.source.phase() == Phase::Active && self.credit.epoch == self.source.epoch();
        is_current.then_some(self.credit)
    }

    /// Returns how many messages the target's credit and the window allow.
    pub(super) fn credit(&self) -> u64 {
        let credit = self.current_credit().map_or(0, |credit| {
            credit.limit.saturating_sub(self.source.next_number())
        });
        // After a refusal, one message probes the target.
        let window = if self.refused.is_some() {
            1
        } else {
            self.window
        };
        credit.min(window.saturating_sub(self.moving()))
    }

    /// Returns how many more messages the target's consumers wait for, even if the lane has no
    /// credit for them yet.
    pub(super) fn awaited(&self) -> u64 {
        let limit = self
            .current_credit()
            .map_or(0, |credit| credit.awaited_limit.0);
        limit.saturating_sub(self.source.next_number())
    }

    pub(super) fn shortage(&self) -> Option<Shortage> {
        self.current_credit()?.shortage
    }

    pub(super) fn max_message_bytes(&self) -> Option<u64> {
        self.current_credit().map(|credit| credit.max_message_bytes)
    }

    /// Detaches the lane if its session has ended.
    pub(super) fn check_session(&mut self, env: &mut Env<'_>) {
        if let Some(session) = self.session
            && env.shared.outlets.session(session).is_none()
        {
            self.detach(env);
        }
    }

    /// Moves the lane to another session, on which it must attach again.
    pub(super) fn use_session(&mut self, env: &mut Env<'_>, id: SessionRef) {
        if self.session != Some(id)
            && let Some(session) = env.shared.outlets.session(id).cloned()
        {
            self.detach(env);
            self.session = Some(id);
            self.window = session.terms.window.into();
            self.retry_at_ms = 0;
            self.meter.label = Some(session.label.clone());
            self.bridge = session
                .terms
                .bridge
                .as_ref()
                .map(|name| Actor::bridge("", name.as_str()));
        }
    }

    fn detach(&mut self, env: &mut Env<'_>) {
        self.run(env, None, |source, _| source.detach());
        self.session = None;
        self.waiting_since_ms = env.now_ms();
    }

    /// Begins a new epoch, unless the lane is attached, backs off or is [held](super::holds).
    pub(super) fn attach(&mut self, env: &mut Env<'_>, name: &QueueName) {
        let is_detached = matches!(self.source.phase(), Phase::Closed | Phase::Detached);
        if !is_detached || !env.has_reached(self.retry_at_ms) {
            return;
        }

        if self.moving() == 0 && self.leads_to_node(env.cx) {
            if env.is_held() {
                return;
            }
            env.lapse_holds();
        }
        self.run(env, Some(name), Source::attach);
    }

    /// Begins a new epoch, unless the lane waits for the answer to one.
    pub(super) fn propose(&mut self, env: &mut Env<'_>, name: &QueueName) {
        if self.source.phase() != Phase::Proposed {
            self.run(env, Some(name), Source::attach);
        }
    }

    pub(super) fn close(&mut self, env: &mut Env<'_>, name: &QueueName) {
        self.run(env, Some(name), Source::close);
    }

    pub(super) fn announce_deletion(&self, env: &mut Env<'_>) {
        self.send(env, ToTarget::Forget);
    }

    /// Takes back the moving messages, and deletes the lane from the store.
    pub(super) fn forget(&mut self, env: &mut Env<'_>) {
        self.detach(env);
        self.reclaim(env, self.source.moving(), Reclaim::Plain);
        env.write(self.id, LaneOp::Forget);
        self.meter.retire(env);
    }

    /// Takes back the moving messages of a disconnected lane once it has waited for
    /// `lanes.reclaim_after_ms`. A value of 0 waits forever.
    pub(super) fn await_peer(&mut self, env: &mut Env<'_>) {
        let after_ms = env.cx.network.lanes.reclaim_after_ms;
        let is_holding = after_ms > 0
            && env
                .queue()
                .is_some_and(|queue| queue.lanes().moving_on(self.id) > 0);
        if is_holding && env.has_reached(self.waiting_since_ms + after_ms) {
            self.reclaim_in_doubt(
                env,
                "their destination has been away for lanes.reclaim_after_ms",
            );
        }
    }

    /// Takes the moving messages back although the target may have them. Returns how many they are.
    pub(super) fn reclaim_in_doubt(&mut self, env: &mut Env<'_>, why: &str) -> u64 {
        let sequences = self.reclaim(env, self.source.moving(), Reclaim::InDoubt);
        warn_about(
            env,
            &sequences,
            &format!("are available again because {why}, and may be delivered twice"),
        );
        sequences.len() as u64
    }

    /// Takes back the messages with these lane numbers, and returns their sequence numbers. `how`
    /// says what the queue does with them.
    fn reclaim(
        &mut self,
        env: &mut Env<'_>,
        numbers: Range<u64>,
        how: Reclaim<'_>,
    ) -> Vec<Sequence> {
        let lane = self.id;
        let epoch = self.source.used();
        let sequences = env.queues.change(env.cx, env.id, |queue, turn, out| {
            queue
                .lanes_mut()
                .reclaim(lane, epoch, numbers, how, turn, out)
        });
        let sequences = sequences.unwrap_or_default();
        if matches!(how, Reclaim::Plain | Reclaim::InDoubt) {
            self.meter.totals.reclaimed_total += sequences.len() as u64;
        }
        sequences
    }

    /// Handles a frame from the lane's target. An attached lane listens only to its own session.
    pub(super) fn on_frame(
        &mut self,
        env: &mut Env<'_>,
        from: SessionRef,
        frame: ToSource,
        unconfirmed: &mut Unconfirmed,
    ) {
        let is_attached = matches!(self.source.phase(), Phase::Proposed | Phase::Active);
        if is_attached && self.session != Some(from) {
            return;
        }

        if env.queues.in_transit().is_unanswered(self.id) {
            return deleted::on_frame(env, self, frame);
        }

        self.waiting_since_ms = env.now_ms();
        match frame {
            ToSource::Response(response) => self.on_response(env, response, unconfirmed),
            ToSource::Credit(credit) => self.credit = credit,
            ToSource::Written {
                epoch,
                number,
                bytes,
            } => self.on_written(env, epoch, number, bytes),
            ToSource::Release { reason, .. } => {
                self.released = Some(reason);
                self.back_off(env);
            }
        }
    }

    /// Passes the target's response to the protocol, and acts on the resulting change of phase.
    fn on_response(
        &mut self,
        env: &mut Env<'_>,
        response: Response,
        unconfirmed: &mut Unconfirmed,
    ) {
        let phase = self.source.phase();
        let confirmed = self.meter.totals.confirmed_total;
        // Only `Busy` is worth a retry. After any other refusal, the message must leave the lane.
        if let Response::Refuse {
            epoch,
            number,
            reason,
        } = response
            && phase == Phase::Active
            && epoch == self.source.epoch()
        {
            match reason {
                MessageRefusal::Busy => {}
                MessageRefusal::TooManyMessages => {
                    self.refuse_sends(env, number, Limit::Messages, unconfirmed)
                }
                MessageRefusal::TooManyBytes => {
                    self.refuse_sends(env, number, Limit::Bytes, unconfirmed)
                }
                MessageRefusal::TooLarge | MessageRefusal::Sender => {
                    self.reject(env, number, &describe_refused(reason).text)
                }
            }
        }

        // A target that was restored from a backup lacks messages that it has confirmed.
        if let Response::Answer { epoch, floor } = response
            && (phase, epoch) == (Phase::Proposed, self.source.epoch())
            && floor > 0
            && (self.source.used(), floor) < self.confirmed_below
        {
            env.reclaim_from_lost(self.id.peer);
        }

        self.run(env, None, |source, out| source.handle(response, out));
        if self.meter.totals.confirmed_total > confirmed {
            self.meter.progress_ms = Some(env.now_ms());
            self.retry_delay_ms = 0;
            self.refused = None;
        }

        match (phase, self.source.phase(), response) {
            // The target has accepted the new epoch, which settles all earlier ones.
            (Phase::Proposed, Phase::Active, _) => env.write(
                self.id,
                LaneOp::Close {
                    up_to: self.source.epoch() - 1,
                },
            ),
            (Phase::Proposed, Phase::Conflict(conflict), _) => {
                env.report_conflict(self.id.peer, conflict)
            }
            (
                _,
                _,
                Response::Refuse {
                    reason: MessageRefusal::TooManyMessages | MessageRefusal::TooManyBytes,
                    ..
                },
            ) => {}
            (Phase::Active, _, Response::Refuse { reason, .. }) => {
                self.refused = Some(reason);
                self.meter.totals.refused_total += 1;
                if reason == MessageRefusal::Busy {
                    self.back_off(env);
                }
            }
            _ => {}
        }
    }

    /// Removes the message that a full home has refused, and those behind it that would not have fit
    /// either. The home has stored none of them.
    #[cold]
    fn refuse_sends(
        &mut self,
        env: &mut Env<'_>,
        number: u64,
        limit: Limit,
        unconfirmed: &mut Unconfirmed,
    ) {
        let Some(first) = self.refusable.iter().position(|sent| sent.number == number) else {
            return;
        };
        let min_length = match limit {
            Limit::Messages => 0,
            Limit::Bytes => self.refusable[first].length,
        };

        for sent in self.refusable.split_off(first) {
            let Some(send) = unconfirmed.send_of(env, sent.sequence) else {
                continue;
            };
            if send.sender.is_none() {
                continue;
            }
            if sent.number > number && (sent.may_be_exempt || sent.length < min_length) {
                // Each refusal wastes the messages behind it, so these go one at a time.
                self.refused = Some(MessageRefusal::Busy);
                continue;
            }

            let numbers = sent.number..sent.number + 1;
            let is_removed = if env.queue().is_some_and(Queue::can_dead_letter_rejected) {
                !self.reclaim(env, numbers, Reclaim::Overflow).is_empty()
            } else {
                let left = env.queues.change(env.cx, env.id, |queue, turn, _| {
                    queue
                        .lanes_mut()
                        .left(self.id, self.source.used(), numbers, turn)
                });
                left.is_some_and(|left| left.count > 0)
            };
            if is_removed {
                unconfirmed.refuse(env, send, limit);
            }
        }
    }

    /// Returns whether messages that the target rejects are dead-lettered, as on a static bridge.
    /// Otherwise they stay in the queue for other consumers.
    pub(super) fn dead_letters(&self, env: &Env<'_>) -> bool {
        let session = self.session.and_then(|id| env.shared.outlets.session(id));
        session.is_some_and(|session| !session.terms.on_demand)
            && env
                .queue()
                .is_some_and(|queue| !queue.entries().dead_letters())
    }

    /// Takes back a message that the target will not take, so that the others can go on.
    fn reject(&mut self, env: &mut Env<'_>, number: u64, why: &str) {
        let numbers = number..number.saturating_add(1);
        if self.dead_letters(env) {
            self.reclaim(env, numbers, Reclaim::Refused(why));
        } else {
            let sequences = self.reclaim(env, numbers, Reclaim::Plain);
            self.rejected.extend(sequences);
        }
    }

    fn back_off(&mut self, env: &Env<'_>) {
        self.retry_delay_ms = (self.retry_delay_ms * 2).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        self.retry_at_ms = env.now_ms() + self.retry_delay_ms;
    }

    /// Takes a step of the protocol. One that may begin an epoch needs the queue's name, for the
    /// lane's label.
    fn run(
        &mut self,
        env: &mut Env<'_>,
        name: Option<&QueueName>,
        step: impl FnOnce(&mut Source, &mut Vec<SourceAction>),
    ) {
        let mut actions = Vec::new();
        step(&mut self.source, &mut actions);
        self.apply(env, name, actions);
    }

    /// Carries out the protocol's actions, and frees what was held for messages that they settle.
    fn apply(&mut self, env: &mut Env<'_>, name: Option<&QueueName>, actions: Vec<SourceAction>) {
        for action in actions {
            match action {
                Action::Write(SourceRecord::Epoch(epoch)) => {
                    let name = name.expect("a new epoch has a label").clone();
                    // `recover` reads the last used epoch and its end from the label.
                    let label = (name, (self.source.used(), self.source.moving().end))
                        .encode()
                        .into();
                    env.write(self.id, LaneOp::Open { epoch, label });
                    self.waiting_since_ms = env.now_ms();
                }
                Action::Write(SourceRecord::Left(epoch, numbers)) => {
                    self.confirmed_below = (epoch, numbers.end);
                    let is_to_node = env.cx.members.others.contains_key(&self.id.peer);
                    let left = env.queues.change(env.cx, env.id, |queue, turn, _| {
                        let receiver = match &self.bridge {
                            Some(bridge) => Receiver::Bridge(bridge),
                            None if self.is_to_borrower => Receiver::Borrower,
                            None => Receiver::Node,
                        };
                        let left = queue
                            .lanes_mut()
                            .left_to(receiver, self.id, epoch, numbers, turn);
                        if is_to_node {
                            queue.lanes_mut().count_transfers_out(left.count);
                        }
                        left
                    });
                    let left = left.unwrap_or_default();
                    self.meter.totals.confirmed_total += left.count;
                    warn_about(
                        env,
                        &left.duplicated,
                        "were delivered here, and their destination has them too",
                    );
                }
                Action::Write(SourceRecord::Reclaim(_, numbers)) => {
                    self.reclaim(env, numbers, Reclaim::Plain);
                }
                Action::Send(request) => self.send(env, ToTarget::Request(request)),
            }
        }

        self.release_in_flight(env);
    }

    fn frame<'a>(&self, body: ToTarget<'a>) -> Frame<'a> {
        Frame::ToTarget {
            source: self.id.queue,
            target: self.id.peer_queue,
            body,
        }
    }

    fn send(&self, env: &mut Env<'_>, body: ToTarget<'_>) {
        env.shared.outlets.send(self.session, &self.frame(body));
    }
}

/// Logs the sequence numbers of messages that lose the exactly-once guarantee.
fn warn_about(env: &mut Env<'_>, sequences: &[Sequence], what: &str) {
    for line in sequences.chunks(256) {
        env.warn(&format!(
            "{} messages {what}; sequence numbers: {line:?}",
            line.len()
        ));
    }
}
