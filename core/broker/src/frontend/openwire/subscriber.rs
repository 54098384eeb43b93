//! Dispatching to one consumer, which has a link to each queue or subscription that its destination names.
//!
//! Several links cannot know which of them will use the consumer's credit, so each reads ahead by a share of the
//! prefetch. What the consumer does not take soon goes back to its queue.

use super::Key;
use super::deliveries::Deliveries;
use super::destinations;
use super::groups::Groups;
use super::members::Member;
use super::output::Output;
use super::redelivery::{self, Duplicate};
use crate::content;
use crate::content::stream::{Outline, Progress, Target};
use crate::error::Error;
use crate::links::{Broker, Consumer, DeliveryId, TxnWork, Window};
use crate::mail::{Answer, Deliver};
use bytes::Bytes;
use packhorse_model::{Content, EntryKey};
use std::collections::{BTreeMap, VecDeque};

/// How long deliveries wait for credit before other consumers can have them.
const SURPLUS_MS: u64 = 100;
pub(super) const NO_CREDIT: Window = Window { credit: 0, drain: false };

/// What dispatching borrows from the connection.
pub(super) struct Sink<'a, 'b> {
    pub(super) broker: &'a mut Broker<'b>,
    pub(super) output: &'a mut Output,
    pub(super) txns: &'a mut TxnWork,
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) link: Box<Consumer>,
    pub(super) member: Member<'static>,
    /// The queue has nothing more for the current pull or browse.
    is_exhausted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pull {
    Waiting {
        until_ms: Option<u64>,
    },
    /// The time is up, and the queues give what they have now.
    Draining,
}

/// A large message, which is sent in chunks.
#[derive(Debug)]
struct Loading {
    link: u32,
    id: DeliveryId,
    deliver: Deliver,
    /// Set while the message is ready, but its frame has not begun.
    outline: Option<Outline>,
    has_begun: bool,
}

/// What a dispatch is made from.
#[derive(Clone, Copy)]
enum Stored<'a> {
    Whole(&'a [u8]),
    Outline(&'a Outline),
}

#[derive(Debug)]
pub(super) struct Subscriber {
    key: Key,
    pub(super) browses: bool,
    pub(super) sources: BTreeMap<u32, Source>,
    pub(super) deliveries: Deliveries,
    /// Its latest ack has shown that further messages can be deferred.
    pub(super) has_backlog: bool,
    /// It has acknowledged a message in a local transaction.
    pub(super) is_transacted: bool,
    /// Some deliveries may be in the state `Suppressed`.
    pub(super) has_suppressed: bool,
    /// It has sent a standard ack on this socket.
    pub(super) acks_in_order: bool,
    groups: Groups,
    /// Links that must open before the first dispatch.
    pub(super) unopened: usize,
    prefetch: u32,
    pull: Option<Pull>,
    /// The latest pull that a message has answered.
    answered_pull: Option<Pull>,
    /// Links with pending deliveries, in the order of their turns.
    ready: VecDeque<u32>,
    loading: Option<Box<Loading>>,
    surplus_until_ms: Option<u64>,
    /// The surplus was returned, and the links do not read ahead until the consumer has credit.
    is_idle: bool,
    grants_are_stale: bool,
    has_ended_browse: bool,
}

impl Subscriber {
    pub(super) fn new(key: Key, browses: bool, prefetch: i32) -> Subscriber {
        Subscriber {
            key,
            browses,
            sources: BTreeMap::new(),
            deliveries: Deliveries::default(),
            has_backlog: false,
            is_transacted: false,
            has_suppressed: false,
            acks_in_order: false,
            groups: Groups::default(),
            unopened: 0,
            prefetch: prefetch.max(0) as u32,
            pull: None,
            answered_pull: None,
            ready: VecDeque::new(),
            loading: None,
            surplus_until_ms: None,
            is_idle: false,
            grants_are_stale: false,
            has_ended_browse: false,
        }
    }

    pub(super) fn attach(&mut self, link: Box<Consumer>, member: Member<'static>, is_initial: bool) {
        self.sources.insert(link.link().generation, Source { link, member, is_exhausted: false });
        self.unopened -= usize::from(is_initial);
        self.grants_are_stale = true;
    }

    pub(super) fn detach(&mut self, link: u32) -> Option<Source> {
        self.ready.retain(|ready| *ready != link);
        self.loading.take_if(|loading| loading.link == link);
        self.grants_are_stale = true;
        self.sources.remove(&link)
    }

    pub(super) fn set_prefetch(&mut self, prefetch: i32) {
        self.prefetch = prefetch.max(0) as u32;
        self.set_pull(self.pull.filter(|_| self.prefetch == 0));
    }

    /// A timeout of 0 waits indefinitely, and a negative one not at all.
    pub(super) fn pull(&mut self, timeout_ms: i64, now_ms: u64) {
        if self.prefetch == 0 {
            let until_ms = (timeout_ms != 0).then(|| now_ms + timeout_ms.max(0) as u64);
            self.set_pull(Some(Pull::Waiting { until_ms }));
        }
    }

    /// Reopens the latest pull with its original deadline, because the client has discarded the answer and still waits.
    pub(super) fn resume_pull(&mut self) {
        if self.prefetch == 0 && self.pull.is_none() {
            self.set_pull(self.answered_pull);
        }
    }

    fn set_pull(&mut self, pull: Option<Pull>) {
        (self.pull, self.grants_are_stale) = (pull, true);
        self.sources.values_mut().for_each(|source| source.is_exhausted &= self.browses);
    }

    pub(super) fn credit(&self) -> u32 {
        match self.prefetch {
            0 => self.pull.is_some().into(),
            prefetch => prefetch.saturating_sub(self.deliveries.prefetched()),
        }
    }

    fn is_draining(&self) -> bool {
        self.browses || self.pull == Some(Pull::Draining)
    }

    /// Returns the window of each link that has no pending delivery.
    fn window(&self) -> Window {
        let credit = match self.sources.len() as u32 {
            _ if self.loading.is_some() => 0,
            count @ 2.. if !self.is_idle && self.prefetch > 0 => self.prefetch.div_ceil(count),
            _ => self.credit(),
        };
        Window { credit, drain: credit > 0 && self.is_draining() }
    }

    fn grant(&mut self, broker: &mut Broker<'_>, links: impl std::ops::RangeBounds<u32>) {
        let window = self.window();
        for (_, Source { link, is_exhausted, .. }) in self.sources.range_mut(links) {
            let window = if *is_exhausted || link.has_pending() { NO_CREDIT } else { window };
            broker.grant(link, window);
        }
    }

    fn can_send(&self, output: &Output) -> bool {
        self.credit() > 0 && self.loading.is_none() && !output.is_full()
    }

    /// Returns whether a message waits for space in the output.
    pub(super) fn has_pending(&self) -> bool {
        !self.ready.is_empty() || self.loading.as_ref().is_some_and(|loading| loading.outline.is_some())
    }

    pub(super) fn is_mid_frame(&self) -> bool {
        self.loading.as_ref().is_some_and(|loading| loading.has_begun)
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let pull_ms = if let Some(Pull::Waiting { until_ms }) = self.pull { until_ms } else { None };
        [pull_ms, self.surplus_until_ms].into_iter().flatten().min()
    }

    /// Returns whether [`Subscriber::serve`] is due.
    pub(super) fn on_answer(&mut self, sink: &mut Sink<'_, '_>, link: u32, answer: Answer) -> bool {
        let (can_send, is_draining) = (self.ready.is_empty() && self.can_send(sink.output), self.is_draining());
        let Some(source) = self.sources.get_mut(&link) else { return false };
        match answer {
            Answer::Deliver(deliver) => {
                let had_pending = source.link.has_pending();
                if let Some(deliver) = sink.broker.on_deliver(&mut source.link, deliver, can_send) {
                    self.send(sink, link, deliver);
                    return self.grants_are_stale;
                } else if had_pending {
                    return false;
                }
                self.ready.push_back(link);
            }
            Answer::Drained { limit } if is_draining && source.link.unused_limit() == Some(limit) => {
                source.is_exhausted = true
            }
            Answer::Halted => {
                sink.broker.return_pending(&mut source.link);
                source.link.end_halt();
                self.ready.retain(|ready| *ready != link);
                self.grant(sink.broker, link..=link);
            }
            Answer::LargeLoaded(chunk) => self.on_large_loaded(sink, link, chunk),
            _ => return false,
        }
        true
    }

    /// Does whatever the consumer's credit, the output and the time now allow.
    pub(super) fn serve(&mut self, sink: &mut Sink<'_, '_>) {
        if self.unopened > 0 {
            return;
        }
        if matches!(self.pull, Some(Pull::Waiting { until_ms: Some(at_ms) }) if at_ms <= sink.broker.mono_ms()) {
            self.set_pull(Some(Pull::Draining));
        }
        if self.credit() > 0 {
            self.surplus_until_ms = None;
            self.grants_are_stale |= std::mem::take(&mut self.is_idle) || self.sources.len() == 1;
        }
        self.continue_loading(sink);
        self.send_pending(sink);
        self.end_drain(sink.output);
        self.return_surplus(sink.broker);
        if std::mem::take(&mut self.grants_are_stale) {
            self.grant(sink.broker, ..);
        }
    }

    fn send_pending(&mut self, sink: &mut Sink<'_, '_>) {
        while self.can_send(sink.output)
            && let Some(link) = self.ready.pop_front()
        {
            let consumer = &mut self.source(link).link;
            let deliver = consumer.pop_pending().expect("a ready link has a pending delivery");
            let has_more = consumer.has_pending();
            self.send(sink, link, deliver);
            if has_more { self.ready.push_back(link) } else { self.grant(sink.broker, link..=link) }
        }
    }

    fn end_drain(&mut self, output: &mut Output) {
        let is_awaited = self.pull.is_some() || self.prefetch > 0 && !self.has_ended_browse;
        if self.is_draining()
            && is_awaited
            && self.ready.is_empty()
            && self.loading.is_none()
            && self.sources.values().rev().all(|source| source.is_exhausted)
        {
            output.dispatch(self.key, None);
            self.has_ended_browse = true;
            self.set_pull(None);
        }
    }

    /// Each link is halted first, because a delivery that is under way would overtake the returned ones.
    fn return_surplus(&mut self, broker: &mut Broker<'_>) {
        if self.ready.is_empty() || self.credit() > 0 || self.browses {
            self.surplus_until_ms = None;
        } else if *self.surplus_until_ms.get_or_insert(broker.mono_ms() + SURPLUS_MS) <= broker.mono_ms() {
            (self.surplus_until_ms, self.is_idle, self.grants_are_stale) = (None, true, true);
            for Source { link, .. } in self.sources.values_mut() {
                if link.has_pending() && !link.is_halted() {
                    let own = link.link();
                    broker.halt(link, own);
                }
            }
        }
    }

    fn source(&mut self, link: u32) -> &mut Source {
        self.sources.get_mut(&link).expect("a link with deliveries is attached")
    }

    fn send(&mut self, sink: &mut Sink<'_, '_>, link: u32, deliver: Deliver) {
        let id = self.source(link).link.begin_delivery(sink.txns, &deliver).0.expect("no delivery is pre-settled");
        let Content::Body(place) = deliver.content else {
            let target = Target::OpenWire(sink.output.strings);
            sink.broker.begin_conversion(&mut self.source(link).link, &deliver, Some(id), target);
            self.loading = Some(Box::new(Loading { link, id, deliver, outline: None, has_begun: false }));
            self.grants_are_stale = true;
            return;
        };
        let content = Stored::Whole(deliver.body.as_deref().unwrap_or_else(|| sink.broker.body(place)));
        let result = self.dispatch(sink.broker, sink.output, link, id, &deliver, content);
        self.end_delivery(sink.broker, link, id, &deliver, result);
    }

    /// Begins the frame of a large message that is ready, and reads on while the output has space.
    fn continue_loading(&mut self, sink: &mut Sink<'_, '_>) {
        let Some(mut loading) = self.loading.take() else { return };
        let Loading { link, id, deliver, outline, has_begun } = &mut *loading;
        if let Some(outline) = outline.take_if(|_| !sink.output.is_full()) {
            let result = self.dispatch(sink.broker, sink.output, *link, *id, deliver, Stored::Outline(&outline));
            if result.is_err() || outline.length == 0 {
                self.grants_are_stale = true;
                return self.end_delivery(sink.broker, *link, *id, deliver, result);
            }
            *has_begun = true;
        }
        if *has_begun && sink.output.has_space() {
            sink.broker.read_large(&mut self.source(*link).link);
        }
        self.loading = Some(loading);
    }

    /// If a chunk fails after the frame has begun, the frame stays open, and the connection ends for that reason.
    fn on_large_loaded(&mut self, sink: &mut Sink<'_, '_>, link: u32, chunk: Option<Bytes>) {
        let Some(mut loading) = self.loading.take() else { return };
        let consumer = &mut self.source(link).link;
        match sink.broker.on_large_loaded(consumer, chunk) {
            Some(Progress::Preparing) => {}
            Some(Progress::Ready(outline)) => loading.outline = Some(outline),
            Some(Progress::Chunk(chunk)) if consumer.has_unread() => sink.output.append_chunk(&chunk, false),
            last => {
                self.grants_are_stale = true;
                if let Some(Progress::Chunk(chunk)) = last {
                    sink.output.append_chunk(&chunk, true);
                    self.end_delivery(sink.broker, link, loading.id, &loading.deliver, Ok(()));
                }
                return;
            }
        }
        self.loading = Some(loading);
    }

    fn end_delivery(
        &mut self,
        broker: &mut Broker<'_>,
        link: u32,
        id: DeliveryId,
        deliver: &Deliver,
        result: Result<(), Error>,
    ) {
        let window = self.window();
        let Source { link, is_exhausted, .. } = self.source(link);
        match result {
            Ok(()) => broker.end_delivery(link),
            Err(error) => broker.reject_unconvertible(link, deliver.key, Some(id), &error),
        }
        if !*is_exhausted && !link.has_pending() {
            broker.regrant(link, || window);
        }
    }

    fn dispatch(
        &mut self,
        broker: &Broker<'_>,
        output: &mut Output,
        link: u32,
        id: DeliveryId,
        deliver: &Deliver,
        stored: Stored<'_>,
    ) -> Result<(), Error> {
        let Source { link: consumer, member, .. } = &self.sources[&link];
        let source = content::openwire::Source {
            head: &deliver.head,
            overlay: deliver.overlay.as_deref(),
            broker: broker.id(),
            entry: EntryKey { queue: consumer.queue(), sequence: deliver.key.sequence },
            destination: member.destination(),
            strings: output.strings,
            broker_ms: broker.broker_ms(),
            wall_ms: broker.wall_ms(),
        };
        let content = match stored {
            Stored::Whole(content) => content,
            Stored::Outline(outline) => &outline.fields,
        };
        let mut scratch = std::mem::take(&mut output.scratch);
        let mut message = content::openwire::outgoing(&source, content, &mut scratch)?;
        let mut buffers;
        if deliver.deliveries > 0 || deliver.overlay.is_some() {
            buffers = redelivery::Buffers::default();
            message = redelivery::adapt(message, deliver, &source, &mut buffers)?;
        }
        message.redelivery_counter = deliver.deliveries.try_into().unwrap_or(i32::MAX);
        message.group_first_for_consumer = !self.browses && !member.is_topic() && self.groups.record(link, &message);
        let temporary = message.reply_to.and_then(|reply_to| destinations::temporary_reply_to(broker, reply_to));
        if let Some((reply_to, name)) = message.reply_to.zip(temporary.as_ref()) {
            message.reply_to = Some(destinations::present_reply_to(broker, consumer, reply_to, name));
        }
        if let Stored::Outline(&Outline { kind, length, .. }) = stored {
            (message.kind, message.content) = (kind, None);
            if length > 0 {
                output.begin_frame(self.key, message, length)
            } else {
                output.dispatch(self.key, Some(message))
            }
        } else if self.has_backlog && self.prefetch > 0 && output.deferred.has_room(content.len()) {
            output.defer(self.key, message, broker.mono_ms());
        } else {
            output.dispatch(self.key, Some(message));
        }
        self.deliveries.push(output.sequence, link, id, &message.message_id, Duplicate::of(deliver));
        output.scratch = scratch;
        if self.pull.is_some() {
            self.answered_pull = self.pull;
            self.set_pull(None);
        }
        Ok(())
    }
}
