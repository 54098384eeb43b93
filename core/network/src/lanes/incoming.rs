//! The host of a lane's [`Target`]: stores what arrives, and tells the source what it may send.

use super::outgoing::Outgoing;
use super::pairing::Pairing;
use super::restrictions::Intake;
use super::transit::localize;
use super::{Env, INLINE_BYTES, Meter, STREAM_WINDOW_BYTES, oversize};
use bytes::Bytes;
use packhorse_content::stored_duplicate_id;
use packhorse_engine::mail::{Payload, Session, SessionRef};
use packhorse_engine::queues::{capacity_for_peers, refusing_limit};
use packhorse_lane::wire::{
    Conflict, Credit, Frame, LaneRefusal, MessageRefusal, Request, Response, Shortage, ToSource,
    Trailing, Transfer, Wire,
};
use packhorse_lane::{Action, Route, Target, TargetAction, TargetRecord};
use packhorse_model::{
    DuplicateId, EntryKey, HeadFlags, LaneId, LargeId, OnFull, Origin, Overlay, Planted, QueueKind,
    QueueName, Sequence, planted,
};
use packhorse_queue::entry::State;
use packhorse_queue::{Arrival, Arrived, Enqueue, Limit, Queue, Reclaim};
use packhorse_store::{LaneOp, RecoveredLane, Ticket};
use std::collections::VecDeque;
use std::iter;

#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) id: LaneId,
    pub(super) target: Target,
    /// The session of the current epoch.
    pub(super) session: Option<SessionRef>,
    /// What the source was last told.
    pub(super) credit: Credit,
    pub(super) refusal: Option<LaneRefusal>,
    pub(super) conflict: Option<Conflict>,
    pub(super) meter: Meter,
    /// The size of the latest message, from which the credit under a byte limit is estimated. It
    /// starts at `u64::MAX`, so that such a lane begins with one credit.
    pub(super) last_bytes: u64,
    /// A lent message has arrived since the queue's last visit.
    pub(super) has_borrowed: bool,
    /// The highest credit limit granted in this epoch. It still admits messages after the limit was
    /// lowered, because they may have been on their way by then.
    granted: u64,
    /// The session and epoch in which the source was asked to close.
    released: Option<(SessionRef, u64)>,
    /// The route of the latest message. Consecutive messages usually share it.
    route: Bytes,
    /// Whether `route` begins at this queue, so that the message is coming back.
    is_returning: bool,
    /// Whether `route` comes straight from the producer's node.
    is_first_transfer: bool,
    /// Counts of arrivals by the batch that they wait for.
    unflushed: VecDeque<(Ticket, u64)>,
    upload: Option<Box<Upload>>,
}

/// What the node that took a message asks the queue's home to check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checks {
    pub(super) id: Option<DuplicateId>,
    /// The producer has no confirm yet, so a full queue may reject the message.
    pub(super) is_refusable: bool,
}

/// A large message that is being written.
#[derive(Debug)]
struct Upload {
    file: LargeId,
    transfer: Transfer<'static>,
    length: u64,
    received: u64,
    written: u64,
    /// The first chunk must still be searched for a duplicate id.
    checks_duplicate: bool,
    id: Option<DuplicateId>,
}

/// Returns whether another node's message would push one out of a queue that drops its oldest.
/// Both were within their node's limits, so the transfer must wait.
fn would_displace(via: &Pairing, queue: &Queue, length: u64) -> bool {
    if queue.capacity().on_full() != OnFull::DropOldest || !via.is_node() {
        return false;
    }

    // A node pushes new messages to their home at all times, and those do replace the oldest.
    if via.restrictions.is_homed && !via.has_reported(|report| report.sends_accepted) {
        return false;
    }

    let (mut messages, bytes) = queue.capacity().occupancy();
    if queue.policy().limit_ready_only && !via.remote.evacuates {
        // Such a limit ignores the messages that consumers hold or have credit for.
        let stats = queue.stats();
        messages =
            (stats.ready + stats.staged).saturating_sub(queue.indexed().consumers().max_demand());
    }

    let limits = &queue.settings().limits;
    let is_full = limits.max_messages.is_some_and(|max| messages >= max)
        || limits
            .max_bytes
            .is_some_and(|max| bytes.saturating_add(length) > max);
    messages > 0 && is_full
}

/// Returns whether this node may have missed a deletion of the queue that its peer will not miss.
/// The peer keeps its messages for an undo, but here they would become dead letters.
fn may_miss_deletion(env: &Env<'_>, via: &Pairing) -> bool {
    let is_peer_current = || {
        let member = env.cx.members.others.get(&via.session.peer());
        member.is_some_and(|member| member.log_id != 0 && !member.has_lapsed)
    };
    !env.cx.is_current()
        && !env.id.is_transient()
        && matches!(env.id.kind(), QueueKind::Queue | QueueKind::Subscription)
        && is_peer_current()
}

impl Incoming {
    pub(super) fn new(id: LaneId) -> Incoming {
        Incoming {
            id,
            target: Target::default(),
            session: None,
            credit: Credit::default(),
            refusal: None,
            conflict: None,
            meter: Meter::default(),
            last_bytes: u64::MAX,
            granted: 0,
            has_borrowed: false,
            released: None,
            route: Bytes::new(),
            is_returning: false,
            is_first_transfer: false,
            unflushed: VecDeque::new(),
            upload: None,
        }
    }

    pub(super) fn recover(lane: &RecoveredLane) -> Incoming {
        let floors = lane.open.iter().map(|open| {
            let floor = if planted(Planted::ForgetFloor) {
                0
            } else {
                open.floor
            };
            (open.epoch, floor)
        });
        Incoming {
            target: Target::recover(lane.epoch, floors.collect()),
            ..Incoming::new(lane.id)
        }
    }

    /// Detaches the lane if its session has ended.
    pub(super) fn check_session(&mut self, env: &mut Env<'_>) {
        if let Some(session) = self.session
            && env.shared.outlets.session(session).is_none()
        {
            self.session = None;
            self.abort_upload(env);
        }
    }

    pub(super) fn forget(&mut self, env: &mut Env<'_>) {
        self.abort_upload(env);
        env.write(self.id, LaneOp::Forget);
        self.meter.retire(env);
    }

    /// Returns a session to the source, even if the lane is not attached.
    pub(super) fn session_to_source(&self, env: &Env<'_>) -> Option<SessionRef> {
        self.session
            .or_else(|| env.shared.outlets.newest_to(self.id.peer))
    }

    /// Returns whether the lane waits for its source to close it over this session.
    pub(super) fn is_closing_on(&self, session: SessionRef) -> bool {
        self.target.is_open() && self.released == Some((session, self.target.epoch()))
    }

    /// Returns the credit that the source has not used, as far as is known here.
    pub(super) fn outstanding(&self) -> u64 {
        if self.session.is_some() {
            self.credit.limit.saturating_sub(self.target.floor())
        } else {
            0
        }
    }

    /// Returns how many messages have arrived but are not ready yet.
    pub(super) fn count_unflushed(&mut self, env: &Env<'_>) -> u64 {
        self.unflushed
            .retain(|(ticket, _)| *ticket > env.cx.storage.durable());
        self.unflushed.iter().map(|(_, count)| count).sum()
    }

    /// Passes the source's request to the protocol, and carries out the resulting writes and
    /// responses. Aborts an upload that the target no longer expects.
    pub(super) fn on_request(
        &mut self,
        env: &mut Env<'_>,
        from: &Session,
        name: &QueueName,
        request: Request,
    ) {
        let mut actions = Vec::new();
        self.target.handle(request, &mut actions);
        for action in actions {
            match action {
                Action::Write(TargetRecord::Fence(epoch)) => {
                    env.write(
                        self.id,
                        LaneOp::Open {
                            epoch,
                            label: name.encode().into(),
                        },
                    );
                    self.session = Some(from.id);
                    self.meter.label = Some(from.label.clone());
                    self.credit = Credit::default();
                    self.granted = 0;
                    self.conflict = None;
                }
                Action::Write(TargetRecord::Close(up_to)) => {
                    env.write(self.id, LaneOp::Close { up_to })
                }
                Action::Send(response) => {
                    // On an attached lane, a refused proposal is only a late one from another
                    // connection.
                    if let Response::Conflict { conflict, .. } = response
                        && self.session.is_none()
                    {
                        self.conflict = Some(conflict);
                        env.report_conflict(self.id.peer, conflict);
                    }
                    self.send_on(env, Some(from.id), ToSource::Response(response));
                }
            }
        }

        if !self.target.is_open() {
            self.session = None;
        }
        if let Some(upload) = &self.upload
            && !self
                .target
                .expects(upload.transfer.epoch, upload.transfer.number)
        {
            self.abort_upload(env);
        }
    }

    /// Stores a message, begins its upload, or refuses it. `via` is the pairing that the frame came
    /// over, if that may deliver to the queue. `outgoing` are the queue's outgoing lanes.
    pub(super) fn on_transfer(
        &mut self,
        env: &mut Env<'_>,
        mut transfer: Transfer<'_>,
        mut checks: Checks,
        via: Option<&Pairing>,
        outgoing: &[Outgoing],
    ) {
        // A deliberate fault, which tests enable to prove that they detect it.
        if transfer.epoch < self.target.epoch() && planted(Planted::AcceptOldEpoch) {
            transfer.epoch = self.target.epoch();
            transfer.number = self.target.floor();
        }
        if !self.target.expects(transfer.epoch, transfer.number) || self.upload.is_some() {
            return;
        }

        if transfer.streamed == Some(0) {
            transfer.streamed = None;
        }
        self.last_bytes = transfer.streamed.unwrap_or(transfer.content.len() as u64);
        if let Some(reason) = self.check(env, &transfer, via) {
            return self.refuse(env, reason);
        }

        if !via.is_some_and(|via| via.restrictions.report.is_home) {
            checks = Checks::default();
        }
        if transfer.overlay.is_some() {
            checks.id = None;
        }
        if let Some(reason) = self.check_limits(env, &transfer, checks) {
            return self.refuse(env, reason);
        }

        if let Some(lender) = Origin::lender(transfer.route) {
            if via.is_some_and(Pairing::is_node) {
                self.has_borrowed |= lender == self.id.peer;
            } else {
                // Only nodes can lend. Drop the byte that marks the message as lent.
                transfer.route.split_off_last();
            }
        }
        if self.route != transfer.route {
            let route = Route::decode(transfer.route).ok();
            self.is_returning = route
                .as_ref()
                .is_some_and(|route| route.is_origin(env.broker(), env.id));
            self.is_first_transfer = route.is_some_and(|route| route.transfers() == 1);
            self.route = Bytes::copy_from_slice(transfer.route);
        }

        // Any message that does not come straight from its producer's node may have been here before.
        let is_new = self.is_first_transfer && transfer.overlay.is_none();
        let checks_duplicate =
            is_new && checks.id.is_none() && via.is_some_and(|via| via.restrictions.deduplicates);

        // The source adds an empty overlay only to exempt a message from the duplicate check.
        if transfer
            .overlay
            .as_deref()
            .is_some_and(|overlay| *overlay == Overlay::default())
        {
            transfer.overlay = None;
        }

        let is_lent = self.is_lent(env, &transfer);
        if !is_lent && self.has_overtaken_confirm(env, transfer.home_sequence, outgoing) {
            return self.refuse(env, MessageRefusal::Busy);
        }
        let storage = &env.cx.storage;
        if is_lent && (storage.pressure().low_space || !storage.can_store(self.last_bytes)) {
            return self.reuse_lent(env, &transfer);
        }

        // Only another node of the cluster may hand over a message that is still delayed.
        if transfer.head.due_ms().is_some() && !via.is_some_and(Pairing::is_node) {
            transfer.head.flags = transfer.head.flags.without(HeadFlags::DELAYED);
        }
        transfer.head = localize(transfer.head, env.cx.broker_ms());

        // Any user may open a bridge, so only a node is believed about who has sent a message.
        if let Some(record) = transfer.producer
            && via.is_some_and(Pairing::is_node)
        {
            transfer.head = env.cx.attribute(transfer.head, record);
        }

        let Some(length) = transfer.streamed else {
            let id = if checks_duplicate {
                stored_duplicate_id(&transfer.head, transfer.content)
            } else {
                checks.id
            };
            return self.store(env, Payload::Slice(transfer.content), transfer, id);
        };

        self.begin_upload(env, transfer, length, checks_duplicate, checks.id);
    }

    /// Returns whether a message comes back from a loan, and the queue has kept it.
    #[inline]
    fn is_lent(&self, env: &Env<'_>, transfer: &Transfer<'_>) -> bool {
        Origin::lender(transfer.route) == Some(env.broker())
            && env.is_lent_to(self.id.peer, transfer.home_sequence)
    }

    /// Takes a returning message without storing it again, because the disk is full. The attempts that it
    /// has used on the other node are not counted.
    #[cold]
    fn reuse_lent(&mut self, env: &mut Env<'_>, transfer: &Transfer<'_>) {
        let sequence = transfer.home_sequence;
        let how = match transfer.deliveries {
            0 => Reclaim::Plain,
            _ => Reclaim::InDoubt,
        };
        env.reclaim_lent(self.id.peer, sequence..sequence + 1, how);
        self.pass_over(env, transfer.epoch, transfer.number);
    }

    /// Counts a message as arrived without storing it, so that the source gets its confirm.
    fn pass_over(&mut self, env: &mut Env<'_>, epoch: u64, number: u64) {
        let arrival = LaneOp::Arrive {
            epoch,
            floor: number.saturating_add(1),
            origins: Vec::new(),
        };
        env.write(self.id, arrival);
        self.target.arrive();
    }

    /// Returns why a full home rejects a client's message, if it does. A duplicate is confirmed instead.
    #[inline]
    fn check_limits(
        &self,
        env: &mut Env<'_>,
        transfer: &Transfer<'_>,
        checks: Checks,
    ) -> Option<MessageRefusal> {
        if !checks.is_refusable {
            return None;
        }

        let content = transfer.streamed.is_none().then_some(transfer.content);
        let limit = refusing_limit(env.queue()?, &transfer.head, content, self.last_bytes)?;
        if checks
            .id
            .is_some_and(|id| env.queues.publisher().has_id(env.cx, env.id, id))
        {
            return None;
        }
        Some(match limit {
            Limit::Messages => MessageRefusal::TooManyMessages,
            Limit::Bytes => MessageRefusal::TooManyBytes,
        })
    }

    /// Creates the file for a streamed message of `length` bytes, whose content follows in chunks.
    #[inline]
    fn begin_upload(
        &mut self,
        env: &mut Env<'_>,
        transfer: Transfer<'_>,
        length: u64,
        checks_duplicate: bool,
        id: Option<DuplicateId>,
    ) {
        let transfer = Transfer {
            route: &[],
            producer: None,
            content: &[],
            ..transfer
        };
        let file = env.cx.storage.large().create(env.id);
        self.upload = Some(Box::new(Upload {
            file,
            transfer,
            length,
            received: 0,
            written: 0,
            checks_duplicate,
            id,
        }));
    }

    /// Returns whether a message has come back to this queue before its departure was confirmed.
    /// Its old entry then still occupies `sequence`, until that confirm frees the position.
    #[inline]
    fn has_overtaken_confirm(
        &self,
        env: &Env<'_>,
        sequence: Sequence,
        outgoing: &[Outgoing],
    ) -> bool {
        let expects_confirm = |lane: &Outgoing| {
            lane.moving() > 0 && env.shared.outlets.newest_to(lane.id.peer).is_some()
        };
        self.occupant(env, sequence) == Some(State::Moving) && outgoing.iter().any(expects_confirm)
    }

    /// If the arriving message is returning to this queue, returns the state of the entry at its
    /// old position. That entry must not be replaced: after a restore from a backup, it may be a
    /// different message.
    fn occupant(&self, env: &Env<'_>, sequence: Sequence) -> Option<State> {
        if self.is_returning {
            Some(env.queue()?.indexed().entry(sequence)?.state)
        } else {
            None
        }
    }

    /// Returns why a message must be refused, if it must. The caller has put its size into
    /// `last_bytes`.
    fn check(
        &self,
        env: &Env<'_>,
        transfer: &Transfer<'_>,
        via: Option<&Pairing>,
    ) -> Option<MessageRefusal> {
        let length = self.last_bytes;
        let is_oversized = transfer.content.len() as u64 > INLINE_BYTES
            || transfer.route.len() > Route::MAX_BYTES + 1;
        if is_oversized || oversize(length, transfer.overlay.as_deref(), &self.credit).is_some() {
            return Some(MessageRefusal::TooLarge);
        }

        // The sender of a streamed message is checked when its first chunk arrives.
        if transfer.streamed.is_none()
            && via.is_some_and(|via| {
                !via.allows_sender(env, &transfer.head, transfer.content, length)
            })
        {
            return Some(MessageRefusal::Sender);
        }

        // Credit reserves nothing, because local producers and other lanes fill the same queue.
        let fits = env.queue().is_some_and(|queue| {
            let is_below_hard_limit = || {
                queue.capacity().takes(length)
                    || queue.capacity().exceeds_hard_limit(length).is_none()
                    || queue.backlog_view().free_for_backlog(length).is_some()
            };
            let is_unlimited = !queue.capacity().limited()
                || via.is_some_and(|via| via.restrictions.ignores_limits());
            is_unlimited
                || (capacity_for_peers(queue, length) > 0
                    && is_below_hard_limit()
                    && !via.is_some_and(|via| would_displace(via, queue, length)))
        });
        let is_allowed = via.is_some_and(|via| {
            via.restrictions.intake != Intake::Closed
                && via.is_same_generation()
                && !may_miss_deletion(env, via)
        }) && transfer.number < self.granted;
        let is_return = || Origin::lender(transfer.route) == Some(env.broker());
        let has_space = env.cx.storage.can_store(length)
            || self.is_lent(env, transfer)
            || (is_return() && !transfer.head.persistent());
        if is_allowed && fits && has_space && !env.queues.is_sealed(env.id) {
            None
        } else {
            Some(MessageRefusal::Busy)
        }
    }

    /// Enqueues a message, unless it is a duplicate. The queue must exist, and the target must
    /// expect the message.
    fn store(
        &mut self,
        env: &mut Env<'_>,
        payload: Payload<'_>,
        transfer: Transfer<'_>,
        id: Option<DuplicateId>,
    ) {
        let Transfer {
            epoch,
            number,
            head,
            deliveries,
            attempts,
            home_sequence: origin_sequence,
            overlay,
            ..
        } = transfer;
        let mut head = head.for_queue(env.id);
        if let Some(queue) = env.queue() {
            queue.entries().apply_durability(&mut head);
        }

        if let Some(id) = id
            && env
                .queues
                .publisher()
                .is_repeated(env.cx, env.id, id, head.persistent())
        {
            env.cx.storage.discard(&payload);
            return self.pass_over(env, epoch, number);
        }

        env.queues
            .publisher()
            .measure_arrival(env.id, &head, &payload);
        let (content, stored) = env.cx.storage.keep(&payload, head.persistent());
        let message = Enqueue {
            head,
            content,
            stored,
            overlay,
        };

        // A message that returns to this queue gets its old position back, if that is free.
        if self.is_returning {
            env.release_lent(
                self.id.peer,
                iter::once(origin_sequence..origin_sequence.saturating_add(1)),
            );
        }
        let occupant = self.occupant(env, origin_sequence);
        let resumes_position = self.is_returning && occupant.is_none();
        // The occupant may be a copy that was reclaimed in doubt, and is delivered first.
        let may_be_duplicate = occupant.is_some_and(|state| state != State::Moving);
        let deliveries = deliveries.saturating_add(may_be_duplicate.into());
        let origin = Origin {
            route: self.route.clone(),
            sequence: origin_sequence,
        };
        let arrival = Arrival {
            lane: self.id,
            epoch,
            number,
            message,
            deliveries,
            attempts,
            origin,
            home: resumes_position,
        };

        let is_from_node = env.cx.members.others.contains_key(&self.id.peer);
        let arrived = env.queues.change(env.cx, env.id, |queue, turn, _| {
            let arrived = queue.lanes_mut().arrive(arrival, turn);
            if is_from_node && arrived != Arrived::Duplicate {
                queue.lanes_mut().count_transfer_in();
            }
            arrived
        });
        match arrived {
            // The content is only in memory, not in the store.
            Some(Arrived::Stored(sequence)) if stored.is_none() => {
                let key = EntryKey {
                    queue: env.id,
                    sequence,
                };
                env.cx.storage.register_volatile(content, head.level(), key)
            }
            Some(_) => {}
            None => unreachable!("a deleted queue refuses messages"),
        }

        self.target.arrive();
        if !env.id.is_transient() {
            self.add_unflushed(env.cx.storage.ticket());
        }
        self.meter.totals.received_total += 1;
        self.meter.progress_ms = Some(env.now_ms());
    }

    /// Counts one arrival that becomes ready when the batch with this ticket is durable.
    #[inline]
    fn add_unflushed(&mut self, ticket: Ticket) {
        match self.unflushed.back_mut() {
            Some((last, count)) if *last == ticket => *count += 1,
            _ => self.unflushed.push_back((ticket, 1)),
        }
    }

    /// Appends a chunk to the file of the message that is being streamed. The first chunk has the
    /// message's properties, so the sender is checked and the duplicate id is read there.
    pub(super) fn on_chunk(
        &mut self,
        env: &mut Env<'_>,
        epoch: u64,
        number: u64,
        bytes: &[u8],
        via: Option<&Pairing>,
    ) {
        let Some(upload) = &mut self.upload else {
            return;
        };
        if !self.target.expects(epoch, number) || upload.received >= upload.length {
            return;
        }

        // The pairing `via` decides who may send. Without one, the chunk is refused below.
        if upload.received == 0
            && via.is_some_and(|via| {
                !via.allows_sender(env, &upload.transfer.head, bytes, upload.length)
            })
        {
            return self.refuse(env, MessageRefusal::Sender);
        }

        if std::mem::take(&mut upload.checks_duplicate) {
            upload.id = stored_duplicate_id(&upload.transfer.head, bytes);
        }
        upload.received += bytes.len() as u64;

        // `Busy` makes the source try again later. It covers a missing pairing, a chunk that is
        // empty or overruns the message or the window, and a full store.
        let limit = upload.length.min(upload.written + 2 * STREAM_WINDOW_BYTES);
        if via.is_none()
            || bytes.is_empty()
            || upload.received > limit
            || !env.cx.storage.can_store(bytes.len() as u64)
        {
            return self.refuse(env, MessageRefusal::Busy);
        }

        env.cx
            .storage
            .large()
            .append(upload.file, Bytes::copy_from_slice(bytes));
        if upload.received == upload.length {
            env.cx.storage.large().finish(upload.file);
        }
    }

    pub(super) fn on_written(&mut self, env: &mut Env<'_>, file: LargeId, bytes: u64) {
        if let Some(upload) = self.upload.as_mut().filter(|upload| upload.file == file) {
            upload.written = bytes;
            let Transfer { epoch, number, .. } = upload.transfer;
            let written = ToSource::Written {
                epoch,
                number,
                bytes,
            };
            self.send_on(env, self.session, written);
        }
    }

    /// Enqueues a large message whose file is durable. If the queue was deleted, the upload stays
    /// until its lane ends.
    pub(super) fn on_synced(&mut self, env: &mut Env<'_>, file: LargeId) {
        if env.queues.is_sealed(env.id)
            && self
                .upload
                .as_ref()
                .is_some_and(|upload| upload.file == file)
        {
            return self.refuse(env, MessageRefusal::Busy);
        }

        if let Some(upload) = self
            .upload
            .take_if(|upload| upload.file == file && env.queue().is_some())
        {
            let payload = Payload::Large {
                id: file,
                length: upload.length,
            };
            self.store(env, payload, upload.transfer, upload.id);
            self.has_borrowed |= Origin::lender(&self.route) == Some(self.id.peer);
        }
    }

    fn abort_upload(&mut self, env: &mut Env<'_>) {
        if let Some(upload) = self.upload.take() {
            env.cx.storage.large().abort(upload.file);
        }
    }

    #[cold]
    fn refuse(&mut self, env: &mut Env<'_>, reason: MessageRefusal) {
        self.abort_upload(env);
        self.meter.totals.refused_total += 1;
        self.respond(env, |target, out| target.refuse(reason, out));
    }

    /// Confirms the arrivals since the last call.
    pub(super) fn confirm(&mut self, env: &mut Env<'_>) {
        self.respond(env, Target::confirm);
    }

    /// Asks the source to close the lane if the queue refuses it.
    pub(super) fn set_refusal(&mut self, env: &mut Env<'_>, refusal: Option<LaneRefusal>) {
        self.refusal = refusal;
        let Some(reason) = refusal else { return };

        let epoch = self.target.epoch();
        if self.target.is_open()
            && let Some(session) = self.session_to_source(env)
            && self.released != Some((session, epoch))
        {
            self.released = Some((session, epoch));
            self.send_on(env, Some(session), ToSource::Release { epoch, reason });
        }
    }

    /// Lets the source send `count` messages beyond those that have arrived, and tells it how many
    /// are `awaited` by the consumers here.
    pub(super) fn grant(
        &mut self,
        env: &mut Env<'_>,
        count: u64,
        awaited: u64,
        max_message_bytes: u64,
        shortage: Option<Shortage>,
    ) {
        let limit = self.target.floor().saturating_add(count);
        let awaited_limit = if awaited > 0 {
            self.target.floor().saturating_add(awaited)
        } else {
            0
        };
        let credit = Credit {
            epoch: self.target.epoch(),
            limit,
            max_message_bytes,
            shortage,
            awaited_limit: Trailing(awaited_limit),
        };
        self.granted = self.granted.max(limit);
        if self.credit != credit {
            self.credit = credit;
            self.send_on(env, self.session, ToSource::Credit(credit));
        }
    }

    /// Takes a step of the protocol that stores nothing, and sends its responses.
    fn respond(
        &mut self,
        env: &mut Env<'_>,
        step: impl FnOnce(&mut Target, &mut Vec<TargetAction>),
    ) {
        let mut actions = Vec::new();
        step(&mut self.target, &mut actions);
        for action in actions {
            let Action::Send(response) = action else {
                unreachable!("only a request causes a record")
            };
            self.send_on(env, self.session, ToSource::Response(response));
        }
    }

    fn send_on(&self, env: &mut Env<'_>, session: Option<SessionRef>, body: ToSource) {
        let frame = Frame::ToSource {
            source: self.id.peer_queue,
            target: self.id.queue,
            body,
        };
        env.shared.outlets.send(session, &frame);
    }
}
