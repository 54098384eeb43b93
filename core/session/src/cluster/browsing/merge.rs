//! One browser: merges the messages of all nodes by priority and time of arrival, and decides when
//! it has seen all.

use super::cursors::LEASE_MS;
use super::source::{Holder, Source};
use super::wire::{CursorId, Request, Shown};
use super::{ALL_NODES, CALL_TIMEOUT_MS, NO_BROWSER, SOURCE_BITS};
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, CallError, Deliver, LinkRef, OpenStep, Service, hex};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, Content, LargeId, QueueId, Resident, SortedMap};
use packhorse_queue::{DeliveryKey, EarlierDeliveries};

/// How long a browser waits for a node that it has lost, or that is still synchronizing.
const UNREACHABLE_MS: u64 = 10_000;
const RETRY_MS: u64 = 100;
/// How often a waiting browser looks for the queue on a node that lacks it.
const NO_QUEUE_MS: u64 = 500;
const RENEW_MS: u64 = LEASE_MS / 3;
/// Maximum entries in `Browse::seen`. Each entry covers a run of 64 sequence numbers.
const MAX_SEEN_RUNS: usize = 1 << 15;
/// The index of this node among a browser's sources.
const OWN_SOURCE: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Opening,
    Reading,
    /// Every node has reported its end, and is asked once more. A message may have moved from a
    /// node that answered late to one that had answered early.
    Confirming,
    Failed,
}

#[derive(Debug)]
pub(super) struct Browse {
    link: LinkRef,
    pub(super) queue: QueueId,
    cursor: CursorId,
    /// The request that opens or renews a cursor.
    opening: Request,
    /// One source per node, this node's first. The list only grows, because the epoch of a
    /// delivery's key is an index into it.
    sources: Vec<Source>,
    phase: Phase,
    /// The total number of deliveries that the link's credit allows.
    limit: u64,
    /// The number of deliveries made so far.
    delivered: u64,
    drains: bool,
    /// The messages already delivered, so that one that moves to another node is not delivered
    /// again. Maps `(sequence / 64, queue)` to a bitmap of 64 sequence numbers.
    seen: SortedMap<(u64, (BrokerId, QueueId)), u64>,
    renew_at_ms: u64,
    timer_ms: Option<u64>,
}

impl Browse {
    pub(super) fn new(
        cx: &Context,
        link: LinkRef,
        queue: QueueId,
        cursor: CursorId,
        opening: Request,
    ) -> Browse {
        Browse {
            link,
            queue,
            cursor,
            opening,
            sources: vec![Source::new(cx.storage.broker_id())],
            phase: Phase::Opening,
            limit: 0,
            delivered: 0,
            drains: false,
            seen: SortedMap::new(),
            renew_at_ms: cx.now.mono_ms() + RENEW_MS,
            timer_ms: None,
        }
    }

    pub(super) fn set_credit(&mut self, limit: u64, drain: bool) {
        self.limit = limit;
        self.drains = drain;
    }

    /// Returns the node that has a delivered message. The epoch in the delivery's key is the index
    /// of its source.
    pub(super) fn holder(&self, cx: &Context, key: DeliveryKey) -> Option<Holder> {
        self.sources
            .get(key.epoch as usize)
            .map(|source| source.holder(cx))
    }

    pub(super) fn load(&mut self, node: BrokerId, chunk: Request) {
        if let Some(source) = self.sources.iter_mut().find(|source| source.node == node) {
            source.chunk = Some(chunk);
        }
    }

    pub(super) fn on_wake(&mut self, node: BrokerId) {
        for source in self.sources.iter_mut() {
            source.has_news |= source.node == node;
        }
    }

    /// Renews the leases of the cursors if that is due, and marks the nodes to ask for new
    /// messages.
    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        self.timer_ms = None;
        let renews = self.renew_at_ms <= cx.now.mono_ms();
        if renews {
            self.renew_at_ms = cx.now.mono_ms() + RENEW_MS;
            self.tell_all(cx, &self.opening);
        }

        // Poll every node at each renewal, because its `Wake` may have been lost. Always poll a
        // node without a cursor, because it sends no `Wake`.
        for source in self.sources.iter_mut() {
            source.has_news |= renews || !source.has_cursor;
        }
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        index: usize,
        result: Result<Bytes, CallError>,
    ) {
        let Some(source) = self.sources.get_mut(index) else {
            return;
        };
        source.is_asked = false;

        // A silent node still has a path, so only its calls show that it is down.
        if result == Err(CallError::Unreachable) && index != OWN_SOURCE && !source.has_cursor {
            source.has_answered = true;
            source.is_at_end = true;
            return;
        }

        let Ok(payload) = result else {
            source.retry_at_ms = cx.now.mono_ms() + RETRY_MS;
            return;
        };
        match source.on_response(cx, &payload) {
            Ok(Some(chunk)) => cx.outbox.answer(self.link, Answer::LargeLoaded(chunk)),
            Ok(None) => {}
            Err(why) => self.fail_at(cx, index, &why),
        }
    }

    pub(super) fn close(self, cx: &mut Context) {
        self.tell_all(cx, &Request::Close(self.cursor.clone()));
        cx.set_timer(Service::Browsing, self.cursor.number, None);
    }

    fn tell_all(&self, cx: &mut Context, request: &Request) {
        for source in &self.sources {
            cx.call(
                source.node,
                Service::Browsing,
                NO_BROWSER,
                CALL_TIMEOUT_MS,
                request.encode(),
            );
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Context, error: Error) {
        if self.phase != Phase::Failed {
            self.phase = Phase::Failed;
            cx.outbox.answer(self.link, Answer::Ended(error));
        }
    }

    fn fail_at(&mut self, cx: &mut Context, index: usize, why: &str) {
        let node = match cx.members.others.get(&self.sources[index].node) {
            Some(member) => member.name.clone(),
            None if index == OWN_SOURCE => cx.config.broker_name.clone(),
            None => hex(self.sources[index].node),
        };
        let text = format!(
            "cannot browse queue \"{}\" on node \"{node}\": {why}; retry later",
            self.cursor.queue
        );
        self.fail(cx, Error::new(ErrorKind::NotJoined, text));
    }

    /// Delivers messages in merged order while the link has credit, and then asks the nodes for
    /// more.
    pub(super) fn advance(&mut self, cx: &mut Context) {
        if self.phase == Phase::Failed {
            return;
        }

        self.update_sources(cx);
        if self.phase == Phase::Opening && self.sources.iter().all(|source| source.has_answered) {
            self.phase = Phase::Reading;
            cx.outbox.post(
                OpenStep::Subscribed {
                    queue: self.queue,
                    consumer: ALL_NODES,
                }
                .of(self.link),
            );
        }

        self.deliver_merged(cx);
        self.ask_sources(cx);
    }

    /// Delivers the messages that have arrived while the link has credit, and answers a drain that
    /// is complete.
    #[inline]
    fn deliver_merged(&mut self, cx: &mut Context) {
        // The first message overall is known only when the next message of every node is.
        while self.delivered < self.limit && !self.sources.iter().any(Source::is_awaited) {
            let next = self
                .sources
                .iter()
                .enumerate()
                .filter_map(|(index, source)| Some((source.rank()?, index)))
                .min();
            match next {
                Some((_, index)) => self.deliver_next(cx, index),
                None if self.drains => self.on_end(cx),
                None => break,
            }
        }
        if self.drains && self.delivered >= self.limit {
            self.answer_drain(cx);
        }
    }

    /// Sends each node the request that it needs, and sets the timer for the next retry or renewal.
    #[inline]
    fn ask_sources(&mut self, cx: &mut Context) {
        let mut due_ms = self.renew_at_ms;
        for index in 0..self.sources.len() {
            if let Some(at_ms) = self.ask(cx, index) {
                due_ms = due_ms.min(at_ms);
            }
        }
        if self.timer_ms.is_none_or(|timer_ms| due_ms < timer_ms) {
            self.timer_ms = Some(due_ms);
            cx.set_timer(Service::Browsing, self.cursor.number, self.timer_ms);
        }
    }

    /// Adds the nodes that have joined, and updates which sources count as read to their end.
    fn update_sources(&mut self, cx: &Context) {
        for node in cx.members.others.keys() {
            if !self.sources.iter().any(|source| source.node == *node) {
                self.sources.push(Source::new(*node));
            }
        }

        for (index, source) in self.sources.iter_mut().enumerate() {
            // A drain ignores new messages, so that it ends even if producers never pause.
            if source.is_at_end && !self.drains && std::mem::take(&mut source.has_news) {
                source.is_at_end = false;
            }

            // The browser does not wait for a node that has left, or was down when it was first needed.
            let member = cx.members.others.get(&source.node);
            let is_absent = member.is_none_or(|member| member.path.is_none() && !source.has_cursor);
            if index != OWN_SOURCE && (is_absent || source.is_abandoned) {
                source.has_answered = true;
                source.is_at_end = true;
            }
        }
    }

    /// Handles a drain reaching the end on all nodes. The first time, every node is asked again
    /// (see [`Phase::Confirming`]). The second time, the drain is complete.
    fn on_end(&mut self, cx: &mut Context) {
        for source in self.sources.iter_mut() {
            source.is_at_end = false;
        }
        self.update_sources(cx);

        if self.phase == Phase::Confirming {
            self.phase = Phase::Reading;
            self.answer_drain(cx);
        } else {
            self.phase = Phase::Confirming;
        }
    }

    fn answer_drain(&mut self, cx: &mut Context) {
        cx.outbox
            .answer(self.link, Answer::Drained { limit: self.limit });
        self.limit = 0;
        self.drains = false;
    }

    /// Records that the message at a position in a queue was delivered. Returns false if it had
    /// been delivered before.
    fn mark_seen(&mut self, (queue, sequence): ((BrokerId, QueueId), u64)) -> bool {
        if self.seen.len() > MAX_SEEN_RUNS {
            self.seen.pop_first();
        }

        let run = self.seen.entry((sequence / 64, queue)).or_default();
        let bit = 1 << (sequence % 64);
        let is_new = *run & bit == 0;
        *run |= bit;
        is_new
    }

    /// Delivers a source's next message to the link, unless the link already got it from another
    /// node.
    fn deliver_next(&mut self, cx: &mut Context, index: usize) {
        let Some(shown) = self.sources[index].messages.pop_front() else {
            return;
        };
        let Shown {
            origin,
            sequence,
            level,
            head,
            deliveries,
            overlay,
            file,
            content,
        } = shown;

        // A message that moves to another node is identified there either by its origin or, if it
        // is only lent, by its position on the lending node. So remember both.
        let holder = self.sources[index].holder(cx);
        let position = ((holder.node, holder.queue), sequence);
        let is_new_origin = self.mark_seen(origin);
        let is_new_position = position == origin || self.mark_seen(position);
        if !is_new_origin || !is_new_position {
            return;
        }

        // A small body travels with the delivery and is not in the cache, so only the length of its
        // `Resident` has a meaning.
        let (content, body) = match file {
            Some((id, length)) => (
                Content::Large {
                    id: LargeId(id),
                    length,
                },
                None,
            ),
            None => (
                Content::Body(Resident {
                    buffer: 0,
                    offset: 0,
                    length: content.len() as u32,
                }),
                Some(content),
            ),
        };
        let key = DeliveryKey {
            sequence,
            epoch: index as u32,
            level,
        };
        let past = EarlierDeliveries::default();

        self.delivered += 1;
        cx.outbox.answer(
            self.link,
            Answer::Deliver(Deliver {
                key,
                head,
                content,
                body,
                deliveries,
                past,
                overlay,
            }),
        );
    }

    /// Sends the request that a source needs, if any. Returns when to look at the source again.
    fn ask(&mut self, cx: &mut Context, index: usize) -> Option<u64> {
        let source = &mut self.sources[index];
        let now_ms = cx.now.mono_ms();
        let has_credit = self.delivered < self.limit;
        let wants_more = if self.phase == Phase::Opening {
            !source.has_answered
        } else {
            has_credit && source.is_awaited()
        };
        let needs_request = wants_more || source.chunk.is_some();
        if source.is_asked || !needs_request {
            source.missed_ms = None;
            let waits_for_queue = has_credit && source.is_at_end && !source.has_cursor;
            return waits_for_queue.then_some(now_ms + NO_QUEUE_MS);
        }

        // Do not read from a node that is still synchronizing: the users and rights that protect
        // its messages may not be in force here yet.
        let (is_ready, why) = match cx.members.others.get(&source.node) {
            None if index == OWN_SOURCE => (
                cx.members.is_complete || source.has_answered,
                "it has not joined the cluster yet",
            ),
            member => (
                member.is_some_and(|member| member.path.is_some() && !member.is_synchronizing),
                "it is unreachable",
            ),
        };
        if !is_ready {
            let deadline_ms = *source.missed_ms.get_or_insert(now_ms) + UNREACHABLE_MS;
            if now_ms >= deadline_ms {
                // A large message that has begun cannot be left out.
                if index == OWN_SOURCE || source.chunk.is_some() {
                    self.fail_at(cx, index, why);
                } else {
                    source.is_abandoned = true;
                }
            }
            return Some(deadline_ms);
        } else if now_ms < source.retry_at_ms {
            return Some(source.retry_at_ms);
        }

        source.is_asked = true;
        let request = source.next_request(self.cursor.clone(), &self.opening);
        let token = self.cursor.number << SOURCE_BITS | index as u64;
        cx.call(
            source.node,
            Service::Browsing,
            token,
            CALL_TIMEOUT_MS,
            request.encode(),
        );
        None
    }
}
