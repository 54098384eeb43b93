//! Dispatching to one consumer, which has a link to each queue or subscription that its destination
//! names.
//!
//! With several links, it is not known in advance which queue will have the next message. So each
//! link reads ahead by a share of the prefetch. Messages that the consumer has no credit for are
//! the *surplus*, which goes back to its queue after a short time.

use super::coverage::{Coverage, Covered, Span};
use super::deliveries::{self, Deliveries, State};
use super::failover::StaleTransactions;
use super::groups::Groups;
use super::members::Member;
use super::output::Output;
use super::producers::digest;
use super::progress::LastAck;
use super::{Key, destinations, redelivery};
use bytes::Bytes;
use packhorse_content as content;
use packhorse_content::stream::{Outline, Target};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Answer, LinkRef};
use packhorse_model::{EntryKey, SortedMap};
use packhorse_session::links::{Broker, TxnWork, Window};
use packhorse_session::session::{Delivery, Pump, Sink, Stored, Unsent};
use std::collections::VecDeque;

/// How long deliveries wait for credit before other consumers can have them.
const SURPLUS_MS: u64 = 100;
/// The default of activemq-client for queues.
const ASSUMED_PREFETCH: i32 = 1_000;

/// What dispatching borrows from the connection.
pub(super) struct Outlet<'a, 'b> {
    pub(super) broker: &'a mut Broker<'b>,
    pub(super) output: &'a mut Output,
    pub(super) txns: &'a mut TxnWork,
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) pump: Pump,
    pub(super) member: Member<'static>,
    /// The queue has nothing more for the current pull or browse.
    is_exhausted: bool,
}

/// A request for one message, from a consumer whose prefetch is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pull {
    Waiting {
        until_ms: Option<u64>,
    },
    /// The time is up, and the queues give what they have now.
    Draining,
}

/// A large message, which is sent in chunks.
#[derive(Clone, Copy, Debug)]
struct Loading {
    link: u32,
    has_begun: bool,
}

/// The state that decides how much credit the consumer's links get.
#[derive(Debug, Default)]
struct Demand {
    prefetch: u32,
    /// Credit for acknowledged deliveries that still count as prefetched.
    extra_credit: u32,
    pull: Option<Pull>,
    /// The latest pull that a message has answered.
    answered_pull: Option<Pull>,
    loading: Option<Loading>,
    /// The surplus was returned, and the links do not read ahead until the consumer has credit.
    is_idle: bool,
    /// The links' credit may have changed, and must be passed to their queues again.
    grants_are_stale: bool,
}

impl Demand {
    fn credit(&self, deliveries: &Deliveries) -> u32 {
        match self.prefetch {
            0 => self.pull.is_some().into(),
            prefetch => (prefetch + self.extra_credit).saturating_sub(deliveries.prefetched()),
        }
    }

    fn can_send(&self, deliveries: &Deliveries, output: &Output) -> bool {
        self.credit(deliveries) > 0 && self.loading.is_none() && !output.is_full()
    }

    fn set_loading(&mut self, loading: Option<Loading>) {
        self.loading = loading;
        self.grants_are_stale = true;
    }
}

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    key: Key,
    pub(super) browses: bool,
    pub(super) sources: SortedMap<u32, Source>,
    pub(super) deliveries: Deliveries,
    /// The consumer holds so many messages that further ones can be batched.
    pub(super) has_backlog: bool,
    /// The consumer has acknowledged a message in a transaction.
    pub(super) is_transacted: bool,
    /// The client acknowledges automatically, in batches. A poison ack then also names messages
    /// that were processed before the one that failed.
    pub(super) optimizes_acks: bool,
    /// The latest transaction of the consumer's session was rolled back, after a reconnect.
    pub(super) has_rolled_back: bool,
    /// What the consumer leaves can be delivered again, unlike in a non-durable subscription.
    can_return: bool,
    pub(super) coverage: Coverage,
    pub(super) last_ack: Option<LastAck>,
    pub(super) stale_transactions: StaleTransactions,
    groups: Groups,
    /// Links that must open before the first dispatch.
    pub(super) unopened: usize,
    demand: Demand,
    /// Links with pending deliveries, in the order of their turns.
    ready: VecDeque<u32>,
    surplus_until_ms: Option<u64>,
    has_ended_browse: bool,
    has_pulled: bool,
    is_prefetch_assumed: bool,
}

impl Subscriber {
    pub(super) fn new(key: Key, browses: bool, prefetch: i32) -> Subscriber {
        let demand = Demand {
            prefetch: prefetch.max(0) as u32,
            ..Demand::default()
        };
        Subscriber {
            key,
            browses,
            demand,
            ..Subscriber::default()
        }
    }

    pub(super) fn attach(
        &mut self,
        link: u32,
        pump: Pump,
        member: Member<'static>,
        is_initial: bool,
    ) {
        let ends_with_consumer = member.is_topic() && pump.consumer.state().queue.is_transient();
        self.can_return |= !self.browses && !ends_with_consumer;

        let source = Source {
            pump,
            member,
            is_exhausted: false,
        };
        self.sources.insert(link, source);
        if is_initial {
            self.unopened -= 1;
        }
        self.demand.grants_are_stale = true;
    }

    pub(super) fn detach(&mut self, link: u32) -> Option<Source> {
        self.ready.retain(|ready| *ready != link);
        self.demand.loading.take_if(|loading| loading.link == link);
        self.demand.grants_are_stale = true;
        self.sources.remove(&link)
    }

    /// Gives a prefetch to a consumer that neither has one nor pulls, until it does either.
    pub(super) fn assume_prefetch(&mut self) {
        if self.demand.prefetch == 0 && !self.has_pulled {
            self.set_prefetch(ASSUMED_PREFETCH);
            self.is_prefetch_assumed = true;
        }
    }

    pub(super) fn set_prefetch(&mut self, prefetch: i32) {
        self.is_prefetch_assumed = false;
        self.demand.prefetch = prefetch.max(0) as u32;
        let pull = if self.demand.prefetch == 0 {
            self.demand.pull
        } else {
            None
        };
        self.set_pull(pull);
    }

    /// Returns the deliveries that an ack outside a transaction covers.
    #[inline]
    pub(super) fn covered_by(&mut self, span: &Span) -> Covered {
        // The client has its own copies, so only a return to the queue could tell the difference.
        if !self.can_return {
            return Covered::Range(span.range());
        }

        let covered = self.coverage.resolve(&mut self.deliveries, span);
        self.demand.extra_credit = self.coverage.unidentified() as u32;
        covered
    }

    /// Asks for one message. A timeout of 0 waits indefinitely, and a negative one not at all.
    pub(super) fn pull(&mut self, timeout_ms: i64, now_ms: u64) {
        self.has_pulled = true;
        if self.is_prefetch_assumed {
            self.set_prefetch(0);
        }

        if self.demand.prefetch == 0 {
            let until_ms = (timeout_ms != 0).then(|| now_ms + timeout_ms.max(0) as u64);
            self.set_pull(Some(Pull::Waiting { until_ms }));
        }
    }

    /// Reopens the latest pull with its original deadline, because the client has discarded the
    /// answer and still waits.
    pub(super) fn resume_pull(&mut self) {
        if self.demand.prefetch == 0 && self.demand.pull.is_none() {
            self.set_pull(self.demand.answered_pull);
        }
    }

    fn set_pull(&mut self, pull: Option<Pull>) {
        self.demand.pull = pull;
        self.demand.grants_are_stale = true;
        // Each pull asks the queues anew, but a browser reads each queue only once.
        if !self.browses {
            for source in self.sources.values_mut() {
                source.is_exhausted = false;
            }
        }
    }

    pub(super) fn credit(&self) -> u32 {
        self.demand.credit(&self.deliveries)
    }

    fn is_draining(&self) -> bool {
        self.browses || self.demand.pull == Some(Pull::Draining)
    }

    /// Returns whether a message waits for space in the output.
    pub(super) fn awaits_output(&self) -> bool {
        !self.ready.is_empty()
            || self
                .demand
                .loading
                .is_some_and(|loading| !loading.has_begun)
    }

    pub(super) fn is_mid_frame(&self) -> bool {
        self.demand.loading.is_some_and(|loading| loading.has_begun)
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let pull_ms = if let Some(Pull::Waiting { until_ms }) = self.demand.pull {
            until_ms
        } else {
            None
        };
        [pull_ms, self.surplus_until_ms].into_iter().flatten().min()
    }

    /// Handles an answer from the queue of `link`. Returns whether [`Subscriber::serve`] must run.
    pub(super) fn on_answer(
        &mut self,
        outlet: &mut Outlet<'_, '_>,
        link: u32,
        answer: Answer,
    ) -> bool {
        let is_draining = self.is_draining();
        let Some(source) = self.sources.get_mut(&link) else {
            return false;
        };

        let before = source.pump.consumer.state();
        match answer {
            Answer::Deliver(_) => {
                // The message must not overtake those that wait for their turn.
                let may_send = self.ready.is_empty();
                let has_pending = self.run(outlet, link, Some(answer), may_send);
                if !has_pending {
                    return self.demand.grants_are_stale;
                }
                let is_queued_already = before.has_pending;
                if is_queued_already {
                    return false;
                }
                self.ready.push_back(link);
            }
            Answer::Drained { limit } if is_draining && before.unused_limit == Some(limit) => {
                source.is_exhausted = true
            }
            Answer::Halted => {
                source.pump.consumer.return_pending(outlet.broker);
                source.pump.consumer.end_halt();
                self.ready.retain(|ready| *ready != link);
                self.run_without_sending(outlet, link, None);
            }
            Answer::LargeLoaded(_) | Answer::PauseChanged => {
                self.run_without_sending(outlet, link, Some(answer))
            }
            _ => return false,
        }
        true
    }

    /// Passes a link's credit to its queue and continues its large message, but begins no delivery.
    #[inline]
    fn run_without_sending(
        &mut self,
        outlet: &mut Outlet<'_, '_>,
        link: u32,
        answer: Option<Answer>,
    ) {
        let may_send = false;
        self.run(outlet, link, answer, may_send);
    }

    /// Runs a link's pump, which passes the link's credit to its queue. With `may_send`, it also
    /// sends up to one message. Returns whether the link has further deliveries to send.
    fn run(
        &mut self,
        outlet: &mut Outlet<'_, '_>,
        link: u32,
        answer: Option<Answer>,
        may_send: bool,
    ) -> bool {
        let links = self.sources.len() as u32;
        let had_pull = self.demand.pull.is_some();
        let Source {
            pump,
            member,
            is_exhausted,
        } = self.sources.get_mut(&link).expect("the link is attached");

        let mut dispatcher = Dispatcher {
            key: self.key,
            link: pump.consumer.state().link,
            member,
            links,
            browses: self.browses,
            has_backlog: self.has_backlog,
            is_exhausted: *is_exhausted,
            may_send,
            demand: &mut self.demand,
            deliveries: &mut self.deliveries,
            groups: &mut self.groups,
            output: outlet.output,
        };
        pump.pump(outlet.broker, outlet.txns, answer, &mut dispatcher);

        let has_pending = pump.consumer.state().has_pending;
        let has_answered_pull = had_pull && self.demand.pull.is_none();
        if has_answered_pull {
            self.set_pull(None);
        }
        has_pending
    }

    /// Does whatever the consumer's credit, the output and the time now allow.
    pub(super) fn serve(&mut self, outlet: &mut Outlet<'_, '_>) {
        if self.unopened > 0 {
            return;
        }

        if let Some(Pull::Waiting {
            until_ms: Some(at_ms),
        }) = self.demand.pull
            && at_ms <= outlet.broker.env().mono_ms
        {
            self.set_pull(Some(Pull::Draining));
        }
        if self.credit() > 0 {
            self.surplus_until_ms = None;
            if self.demand.is_idle || self.sources.len() == 1 {
                self.demand.grants_are_stale = true;
            }
            self.demand.is_idle = false;
        }

        if let Some(Loading { link, .. }) = self.demand.loading {
            self.run_without_sending(outlet, link, None);
        }
        while !outlet.broker.is_paused(outlet.txns)
            && self.demand.can_send(&self.deliveries, outlet.output)
            && let Some(link) = self.ready.pop_front()
        {
            let may_send = true;
            let has_pending = self.run(outlet, link, None, may_send);
            if has_pending {
                self.ready.push_back(link);
            }
        }

        self.end_drain(outlet.output);
        self.return_surplus(outlet.broker);
        if self.demand.grants_are_stale {
            self.renew_grants(outlet);
        }
    }

    /// Lets each link pass its current window to its queue.
    #[inline]
    fn renew_grants(&mut self, outlet: &mut Outlet<'_, '_>) {
        self.demand.grants_are_stale = false;
        // Running a link borrows all of `self`, so walk the map by key and not with an iterator.
        let mut from = Some(0);
        while let Some((&link, _)) = from.and_then(|from| self.sources.range(from..).next()) {
            self.run_without_sending(outlet, link, None);
            from = link.checked_add(1);
        }
    }

    /// Tells the client that its pull or browse has ended, once no queue has anything more.
    fn end_drain(&mut self, output: &mut Output) {
        let is_awaited =
            self.demand.pull.is_some() || (self.demand.prefetch > 0 && !self.has_ended_browse);
        if self.is_draining()
            && is_awaited
            && self.ready.is_empty()
            && self.demand.loading.is_none()
            && self
                .sources
                .values()
                .rev()
                .all(|source| source.is_exhausted)
        {
            output.dispatch(self.key, None);
            self.has_ended_browse = true;
            self.set_pull(None);
        }
    }

    /// Begins to return the deliveries that have waited too long for credit. Each link is halted
    /// first, because a delivery that is under way would overtake the returned ones.
    fn return_surplus(&mut self, broker: &mut Broker<'_>) {
        if self.ready.is_empty() || self.credit() > 0 || self.browses {
            self.surplus_until_ms = None;
            return;
        }

        let now_ms = broker.env().mono_ms;
        let until_ms = *self.surplus_until_ms.get_or_insert(now_ms + SURPLUS_MS);
        if now_ms < until_ms {
            return;
        }

        self.surplus_until_ms = None;
        self.demand.is_idle = true;
        self.demand.grants_are_stale = true;
        for Source { pump, .. } in self.sources.values_mut() {
            let state = pump.consumer.state();
            if state.has_pending && !state.is_halted {
                pump.consumer.halt(broker, state.link);
            }
        }
    }
}

/// The sink of one of a consumer's links.
struct Dispatcher<'a> {
    key: Key,
    link: LinkRef,
    member: &'a Member<'static>,
    /// How many links share the consumer's prefetch.
    links: u32,
    browses: bool,
    has_backlog: bool,
    is_exhausted: bool,
    /// It is this link's turn.
    may_send: bool,
    demand: &'a mut Demand,
    deliveries: &'a mut Deliveries,
    groups: &'a mut Groups,
    output: &'a mut Output,
}

impl Sink for Dispatcher<'_> {
    fn target(&self) -> Target {
        Target::OpenWire(self.output.strings)
    }

    fn window(&self) -> Window {
        let demand = &*self.demand;
        let reads_ahead = self.links > 1 && !demand.is_idle && demand.prefetch > 0;
        let credit = if demand.loading.is_some() || self.is_exhausted {
            0
        } else if reads_ahead {
            demand.prefetch.div_ceil(self.links)
        } else {
            demand.credit(self.deliveries)
        };

        Window {
            credit,
            drain: credit > 0 && (self.browses || self.demand.pull == Some(Pull::Draining)),
        }
    }

    fn can_begin(&self) -> bool {
        self.may_send && self.demand.can_send(self.deliveries, self.output)
    }

    fn can_continue(&self) -> bool {
        let fill = self.output.buffer.fill();
        let is_mid_frame = self.demand.loading.is_some_and(|loading| loading.has_begun);
        fill.is_ready || (fill.has_space && is_mid_frame)
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        self.output.buffer.unwritten_bytes() + self.output.deferred.waiting_bytes()
    }

    fn send(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent> {
        self.may_send = false;
        self.dispatch(broker, delivery, Stored::Whole(content))
    }

    fn announce(&mut self, _: &Broker<'_>, _: &mut Delivery, _: bool) -> Result<(), Unsent> {
        self.demand.set_loading(Some(Loading {
            link: self.link.generation,
            has_begun: false,
        }));
        Ok(())
    }

    fn begin(
        &mut self,
        broker: &Broker<'_>,
        delivery: &Delivery,
        outline: &Outline,
    ) -> Result<bool, Unsent> {
        let result = self.dispatch(broker, delivery, Stored::Outline(outline));
        let has_begun = result.is_ok() && outline.length > 0;
        self.demand.set_loading(has_begun.then_some(Loading {
            link: self.link.generation,
            has_begun,
        }));
        result?;

        // A message without content has no chunks to wait for.
        let is_complete = !has_begun;
        Ok(is_complete)
    }

    fn append(&mut self, _: &Broker<'_>, chunk: Bytes, is_last: bool) -> Result<(), Unsent> {
        self.output.append_chunk(&chunk, is_last);
        if is_last {
            self.demand.set_loading(None);
        }
        Ok(())
    }

    /// Gives up the large message. If part of its frame is written, the frame cannot be completed,
    /// and the connection closes at the end of the turn.
    fn abort(&mut self) {
        self.demand.set_loading(None);
    }
}

fn unconvertible(error: impl Into<Error>) -> Unsent {
    Unsent::Unconvertible(error.into())
}

impl Dispatcher<'_> {
    /// Encodes a message for the consumer, and records its delivery.
    fn dispatch(
        &mut self,
        broker: &Broker<'_>,
        delivery: &Delivery,
        stored: Stored<'_>,
    ) -> Result<(), Unsent> {
        let deliver = &delivery.message;
        let member = self.member;
        let output = &mut *self.output;
        let env = broker.env();
        let link = self.link.generation;
        let id = delivery.id.expect("no delivery is pre-settled");

        let source = content::openwire::Source {
            head: &deliver.head,
            overlay: deliver.overlay.as_deref(),
            broker: delivery.holder.map_or(env.id, |holder| holder.node),
            entry: EntryKey {
                queue: delivery.queue,
                sequence: deliver.key.sequence,
            },
            destination: member.destination(),
            strings: output.strings,
            broker_ms: delivery
                .holder
                .map_or(env.broker_ms, |holder| holder.broker_ms),
            wall_ms: env.wall_ms,
        };
        let content = match stored {
            Stored::Whole(content) => content,
            Stored::Outline(outline) => &outline.fields,
        };

        let mut scratch = std::mem::take(&mut output.scratch);
        let mut message =
            content::openwire::outgoing(&source, content, &mut scratch).map_err(unconvertible)?;
        let mut properties;
        if deliver.deliveries > 0 {
            properties = Vec::new();
            message =
                redelivery::lift_limit(message, deliver, &mut properties).map_err(unconvertible)?;
        }

        let mut id_buffers = None;
        let remembered = output.remembered;
        if let Some(generation) =
            remembered.generation(deliver, &message.message_id, output.sequence)
        {
            let buffers = id_buffers.insert(std::mem::take(&mut output.id_buffers));
            message.message_id = buffers.renumber(message.message_id, generation);
        }

        message.redelivery_counter = deliver.deliveries.try_into().unwrap_or(i32::MAX);

        let temporary = message
            .reply_to
            .and_then(|reply_to| destinations::temporary_reply_to(broker, reply_to));
        if let Some(reply_to) = message.reply_to
            && let Some(name) = &temporary
        {
            message.reply_to = Some(destinations::present_reply_to(
                broker, self.link, reply_to, name,
            ));
        }

        if let Some(limit) = &mut output.frame_limit {
            limit.check(self.key.consumer_id(&output.connection_id), message, stored)?;
        }
        message.group_first_for_consumer =
            !self.browses && !member.is_topic() && self.groups.record(link, &message);

        if let Stored::Outline(&Outline { kind, length, .. }) = stored {
            message.kind = kind;
            message.content = None;
            if length > 0 {
                output.begin_frame(self.key, message, length)
            } else {
                output.dispatch(self.key, Some(message))
            }
        } else if self.has_backlog
            && self.demand.prefetch > 0
            && output.deferred.has_room(content.len())
        {
            output.defer(self.key, message, env.mono_ms);
        } else {
            output.dispatch(self.key, Some(message));
        }

        let sequence = output.sequence;
        self.deliveries.push(deliveries::Delivery {
            sequence,
            link,
            id,
            state: State::Prefetched,
            message: digest(&message.message_id),
            priority: message.priority.clamp(0, 9),
            may_be_acked: false,
            may_be_rolled_back: false,
        });
        output.scratch = scratch;
        if let Some(buffers) = id_buffers {
            output.id_buffers = buffers;
        }
        if self.demand.pull.is_some() {
            self.demand.answered_pull = self.demand.pull.take();
        }
        Ok(())
    }
}
