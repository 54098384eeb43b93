//! Holds the acknowledgement of a subscription until the connected nodes have stored it. Registry
//! only.
//!
//! A `Sync` frame follows the lists that name the subscription, and a node answers it when those
//! are durable. The node first does the same with its other peers, which may hear of the
//! subscription from no other node.

use super::Lanes;
use super::outlet::Outlets;
use super::topics::is_synchronizing;
use packhorse_catalog::{Decision, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Acknowledgement, Answer, Body, Due, LanesMail, LinkRef, Session, SessionRef,
};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::TopicFrame;
use packhorse_model::{SortedMap, SortedSet};
use std::collections::VecDeque;

/// Limit on the wait for a node that stays connected but does not answer, for example because its
/// disk is full.
const TIMEOUT_MS: u64 = 10_000;

/// The flag `relay` of a `Sync` whose receiver must ask its other peers before it answers.
const WITH_RELAY: bool = true;
/// The flag `relay` of a `Sync` whose receiver answers only for itself.
const WITHOUT_RELAY: bool = false;

#[derive(Debug, Default)]
pub(super) struct Propagation {
    /// Acknowledgements for this node's clients.
    own: Waiters<Box<Acknowledgement>>,
    /// Answers to nodes that have asked for a relay.
    relayed: Waiters<SessionRef>,
    /// The unanswered `Sync` frames of other nodes, with their flag `relay`. A repeated one is
    /// ignored.
    received: SortedSet<(SessionRef, bool)>,
    /// A node may be about to connect.
    pub(super) is_connecting: bool,
}

#[derive(Debug)]
struct Waiters<T> {
    /// In the order of their numbers and deadlines.
    queue: VecDeque<Waiter<T>>,
    last_number: u64,
    sessions: SortedMap<SessionRef, Progress>,
}

#[derive(Debug)]
struct Waiter<T> {
    number: u64,
    deadline_ms: u64,
    /// A session whose answer is not needed.
    except: Option<SessionRef>,
    reply: T,
}

/// How far one session has answered.
#[derive(Debug, Default)]
struct Progress {
    /// The number of the last waiter that the unanswered `Sync` covers.
    asked: Option<u64>,
    /// The number of the last waiter that an answer covers.
    answered: u64,
}

/// Returns whether a node has reported that it is not current. It routes no topic message then.
fn is_excused(cx: &Context, node: &Session) -> bool {
    let member = cx.members.others.get(&node.peer());
    member.is_some_and(|member| member.has_lapsed && !member.is_synchronizing)
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Waiters {
            queue: VecDeque::new(),
            last_number: 0,
            sessions: SortedMap::default(),
        }
    }
}

impl<T> Waiters<T> {
    fn push(&mut self, cx: &Context, except: Option<SessionRef>, reply: T) {
        self.last_number += 1;
        let deadline_ms = cx.now.mono_ms() + TIMEOUT_MS;
        self.queue.push_back(Waiter {
            number: self.last_number,
            deadline_ms,
            except,
            reply,
        });
    }

    /// Returns whether a waiter still needs this node's answer.
    fn awaits(&self, waiter: &Waiter<T>, node: &Session) -> bool {
        let answered = self
            .sessions
            .get(&node.id)
            .map_or(0, |progress| progress.answered);
        node.is_cluster() && waiter.except != Some(node.id) && answered < waiter.number
    }

    /// Sends `Sync` to each node whose answer is needed, unless an earlier one is unanswered.
    fn ask(&mut self, outlets: &mut Outlets, relay: bool) {
        // The newest waiter needs every node but its `except`. Consecutive waiters never have the
        // same exception, so checking the newest two is enough.
        let is_needed = |node: &Session| {
            self.queue
                .iter()
                .rev()
                .take(2)
                .any(|waiter| self.awaits(waiter, node))
        };

        let needed = outlets.sessions().filter(|node| is_needed(node));
        let ids: Vec<_> = needed.map(|node| node.id).collect();
        for id in ids {
            let progress = self.sessions.entry(id).or_default();
            if progress.asked.is_none() {
                progress.asked = Some(self.last_number);
                outlets.send_topic(id, TopicFrame::Sync { relay });
            }
        }
    }

    fn on_answer(&mut self, from: SessionRef) {
        if let Some(progress) = self.sessions.get_mut(&from) {
            progress.answered = progress.asked.take().unwrap_or(progress.answered);
        }
    }

    /// Takes the first waiter's reply if all nodes have answered or its deadline has passed. In the
    /// latter case, also returns a node that has not answered. While `is_held`, only the deadline
    /// ends the wait.
    fn pop<'a>(
        &mut self,
        cx: &Context,
        outlets: &'a Outlets,
        is_held: bool,
    ) -> Option<(T, Option<&'a Session>)> {
        let first = self.queue.front()?;
        let late = outlets
            .sessions()
            .find(|node| self.awaits(first, node) && !is_excused(cx, node))
            .map(|node| &**node);
        if (is_held || late.is_some()) && cx.now.mono_ms() < first.deadline_ms {
            return None;
        }
        self.queue.pop_front().map(|waiter| (waiter.reply, late))
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.queue.front().map(|waiter| waiter.deadline_ms)
    }
}

/// Continues or fails a request that has waited for all current nodes to have its queue.
fn resume(cx: &mut Context, acknowledgement: Box<Acknowledgement>, decision: Decision) {
    let Decision::Unavailable(why) = decision else {
        return cx
            .outbox
            .post(Body::Lanes(LanesMail::Propagate(acknowledgement)));
    };
    if let Due::Settled(receipt) = acknowledgement.due {
        return cx.outbox.answer(receipt.link, receipt.refusal(why.into()));
    }

    if let Some(link) = acknowledgement.link {
        cx.outbox.answer(link, Answer::Ended(why.into()));
    }
    // The consumer leaves its queue only when the link's shard is answered.
    cx.when_durable(acknowledgement.due);
}

impl Propagation {
    pub(super) fn len(&self) -> usize {
        self.own.queue.len() + self.relayed.queue.len() + self.received.len()
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.own
            .deadline_ms()
            .into_iter()
            .chain(self.relayed.deadline_ms())
            .min()
    }

    pub(super) fn end_sessions(&mut self, is_up: impl Fn(SessionRef) -> bool) {
        self.own.sessions.retain(|session, _| is_up(*session));
        self.relayed.sessions.retain(|session, _| is_up(*session));
        self.relayed.queue.retain(|waiter| is_up(waiter.reply));
        self.received.retain(|(session, _)| is_up(*session));
    }

    /// Delays the acknowledgement of a subscription until the other nodes know of it.
    pub(super) fn hold(
        &mut self,
        cx: &mut Context,
        queues: &QueueSet,
        acknowledgement: Box<Acknowledgement>,
    ) {
        // A current node that lacks the queue of a virtual topic would drop its messages.
        if acknowledgement.queue.has_virtual_topic()
            && let Some((name, _)) = queues.topics().describe(acknowledgement.queue)
            && !cx.is_acknowledged(Kind::Queue, name.as_str())
        {
            return cx.when_acknowledged(Kind::Queue, name.as_str(), move |cx, decision| {
                resume(cx, acknowledgement, decision)
            });
        }

        if queues.topics().is_propagated(acknowledgement.queue) {
            cx.when_durable(acknowledgement.due);
        } else if acknowledgement.link.is_none() {
            // Without a consumer, nothing but the catalog has changed.
            cx.when_replicated(acknowledgement.due);
        } else {
            self.own.push(cx, None, acknowledgement);
        }
    }

    /// Stops waiting for a link that has closed. Its consumer leaves the queue only when the link's
    /// shard is answered.
    pub(super) fn cancel(&mut self, cx: &mut Context, link: LinkRef) {
        let at = self
            .own
            .queue
            .iter()
            .position(|waiter| waiter.reply.link == Some(link));
        if let Some(waiter) = at.and_then(|at| self.own.queue.remove(at)) {
            cx.when_durable(waiter.reply.due);
        }
    }

    /// Handles a node's `Sync`. The work continues in a mail, so that it comes after the mail that
    /// creates the virtual topics' queues named in earlier frames.
    pub(super) fn on_sync(&mut self, cx: &mut Context, from: SessionRef, relay: bool) {
        if self.received.insert((from, relay)) {
            cx.outbox
                .post(Body::Lanes(LanesMail::SyncReceived { from, relay }));
        }
    }

    /// Handles the answer to a `Sync`. This node asks for a relay only on behalf of its own
    /// clients, so the flag says which waiters the answer is for.
    pub(super) fn on_synced(&mut self, from: SessionRef, relay: bool) {
        if relay {
            self.own.on_answer(from)
        } else {
            self.relayed.on_answer(from)
        }
    }

    fn answer(&mut self, outlets: &mut Outlets, to: SessionRef, relay: bool) {
        self.received.remove(&(to, relay));
        outlets.send_topic(to, TopicFrame::Synced { relay });
    }

    /// Sends the acknowledgements of subscriptions, and the answers to `Sync`, that no longer wait
    /// for other nodes. Then sends `Sync` for the remaining ones, if `may_ask` says that the nodes
    /// have the current lists of subscriptions.
    #[inline]
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        outlets: &mut Outlets,
        may_ask: bool,
    ) {
        if self.own.queue.is_empty() && self.relayed.queue.is_empty() {
            return;
        }

        let mut late_node = None;
        let is_held = self.is_connecting || cx.members.awaiting_circuit().next().is_some();
        while let Some((acknowledgement, late)) = self.own.pop(cx, outlets, is_held) {
            late_node = late_node.or(late);
            queues.topics_mut().set_propagated(acknowledgement.queue);
            if late.is_some() || acknowledgement.queue.is_transient() {
                cx.when_durable(acknowledgement.due);
            } else {
                cx.when_replicated(acknowledgement.due);
            }
        }
        if let Some(node) = late_node {
            let text = format!(
                "node \"{}\" has not confirmed a new subscription within {} s, so messages that are published \
                 there may miss it; check that node's disk and connections",
                node.label.node,
                TIMEOUT_MS / 1000
            );
            cx.outbox.warn(text);
        }

        // Unlike this node's own acknowledgements, relays do not wait for nodes that are still
        // connecting.
        let is_held = false;
        while let Some((to, _)) = self.relayed.pop(cx, outlets, is_held) {
            self.answer(outlets, to, WITH_RELAY);
        }
        if may_ask && !outlets.sessions().any(|node| is_synchronizing(cx, node)) {
            self.own.ask(outlets, WITH_RELAY);
            self.relayed.ask(outlets, WITHOUT_RELAY);
        }
    }
}

impl Lanes {
    /// Answers a node's `Sync`, now that its lists are durable here. With `relay`, the answer first
    /// waits for all other nodes.
    pub(super) fn on_sync_stored(&mut self, cx: &Context, from: SessionRef, relay: bool) {
        let propagation = &mut self.topics.propagation;
        if relay {
            propagation.relayed.push(cx, Some(from), from);
        } else {
            propagation.answer(&mut self.shared.outlets, from, WITHOUT_RELAY);
        }
    }
}
