//! Messages for topics that cannot be routed, mostly because this node does not know the
//! subscriptions on other nodes: it has yet to join, or it is not current.
//!
//! For a short time they wait in memory, unconfirmed, and after that they are refused. Those whose
//! producer would not learn of a refusal are stored in their topic's queue, which passes nothing on
//! meanwhile.

use super::{TopicView, Topics, TopicsMut};
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Completion, LinkRef, Message, Routing};
use crate::queues::limits::Rejection;
use crate::queues::publish::Publisher;
use packhorse_model::{Planted, QueueId, QueueKind, QueueName, SortedSet, planted};
use packhorse_txn::Cause;

/// Deferred messages may use this fraction of `limits.memory_bytes`.
const MEMORY_DIVISOR: u64 = 8;
/// Estimated memory of a deferred message without its body.
const OVERHEAD_BYTES: u64 = 256;
/// How long messages wait for this node to be current again, before they are refused.
const LAPSE_WAIT_MS: u64 = 10_000;

/// A time in which this node is not current, and so may lack a subscription.
#[derive(Clone, Copy, Debug)]
enum Lapse {
    /// Messages wait until this monotonic time.
    Waiting {
        until_ms: u64,
    },
    Refusing,
}

#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// The rule that follows from this node's progress in joining its cluster.
    joining: Routing,
    lapse: Option<Lapse>,
    messages: Vec<(QueueId, Message<'static>)>,
    bytes: u64,
    /// The producers of `messages`, whose later messages must not overtake them.
    links: SortedSet<LinkRef>,
    /// Topics that cannot reach a durable subscription at another broker, because a limit has
    /// prevented the creation of their forwarder.
    without_forwarder: SortedSet<QueueId>,
}

impl Deferred {
    /// Returns the rule for the messages that await their routes.
    fn routing(&self) -> Routing {
        match (self.joining, self.lapse) {
            (Routing::Open, Some(Lapse::Waiting { .. })) => Routing::Deferred,
            (Routing::Open, Some(Lapse::Refusing)) => Routing::Refused,
            (joining, _) => joining,
        }
    }

    /// Begins a lapse if the node's lease has run out. The first message to wait does this, so
    /// that no later one overtakes it when the lease is renewed.
    pub(super) fn note_lapse(&mut self, cx: &Context) {
        if self.lapse.is_none() && !cx.knows_routes() {
            let until_ms = cx.now.mono_ms() + LAPSE_WAIT_MS;
            self.lapse = Some(Lapse::Waiting { until_ms });
        }
    }

    pub(super) fn forget(&mut self, topic: QueueId) {
        self.without_forwarder.remove(&topic);
    }
}

impl Topics {
    /// Returns whether `id` is a topic whose messages cannot be routed yet: either this node does
    /// not know the cluster's subscriptions, or the topic lacks a forwarder. The first reason does
    /// not apply to a temporary topic.
    #[inline]
    pub(in crate::queues) fn awaits_routes(&self, cx: &Context, id: QueueId) -> bool {
        if id.kind() != QueueKind::Topic {
            return false;
        }

        let deferred = &self.deferred;
        let knows_subscriptions = deferred.routing() == Routing::Open && cx.knows_routes();
        let must_wait =
            !knows_subscriptions && !id.is_transient() && !planted(Planted::RouteBeforeJoin);
        must_wait || deferred.without_forwarder.contains(&id)
    }

    /// Checks whether a topic that awaits its routes accepts its copy of a message with several
    /// destinations. Such a copy cannot wait in memory, because that would hold up the other
    /// destinations. So it is either refused or stored in the topic's queue.
    #[cold]
    pub(in crate::queues) fn check_unrouted_copy(
        &self,
        topic: &QueueName,
        copy: &Message<'_>,
    ) -> Result<(), Rejection> {
        let Completion::Enqueue { from, confirm } = copy.completion else {
            unreachable!("a copy in a transaction is staged like any other message")
        };
        let routing = match self.deferred.routing() {
            // The lease has run out in this turn, and no message has noted that yet.
            Routing::Open if self.deferred.without_forwarder.is_empty() => Routing::Deferred,
            routing => routing,
        };

        let may_refuse = confirm.is_some() && !copy.pacing.is_unrefusable();
        let would_overtake = self.deferred.links.contains(&from);
        if may_refuse && (routing != Routing::Deferred || would_overtake) {
            return Err(Rejection {
                error: describe(routing, topic),
                cause: Cause::Unavailable,
            });
        }
        Ok(())
    }
}

impl TopicView<'_> {
    pub fn awaits_routes(self, cx: &Context, id: QueueId) -> bool {
        self.topics.awaits_routes(cx, id)
    }

    pub fn lacks_forwarders(self) -> bool {
        !self.topics.deferred.without_forwarder.is_empty()
    }
}

impl TopicsMut<'_> {
    pub fn set_lacks_forwarder(&mut self, topic: QueueId, lacks: bool) {
        if lacks {
            self.topics.deferred.without_forwarder.insert(topic);
        } else if self.topics.deferred.without_forwarder.remove(&topic)
            && let Some(slot) = self.driver.slots.find(topic)
        {
            self.driver.slots.wake(slot);
        }
    }
}

impl Publisher<'_> {
    /// Changes how topics treat new messages, and publishes the deferred messages again under the
    /// new rule.
    pub fn set_routing(&mut self, cx: &mut Context, routing: Routing) {
        if self.topics.deferred.joining == routing || planted(Planted::RouteBeforeJoin) {
            return;
        }

        self.topics.deferred.joining = routing;
        self.publish_deferred(cx);
    }

    /// Publishes the deferred messages once this node is current again, or refuses them if that
    /// takes too long. Returns the monotonic time at which their wait ends.
    #[inline]
    pub fn update_lapse(&mut self, cx: &mut Context) -> Option<u64> {
        let deferred = &mut self.topics.deferred;
        deferred.note_lapse(cx);

        deferred.lapse = match deferred.lapse? {
            _ if cx.knows_routes() => None,
            Lapse::Waiting { until_ms } if cx.now.mono_ms() < until_ms => return Some(until_ms),
            Lapse::Waiting { .. } => Some(Lapse::Refusing),
            Lapse::Refusing => return None,
        };
        self.publish_deferred(cx);
        None
    }

    fn publish_deferred(&mut self, cx: &mut Context) {
        let deferred = &mut self.topics.deferred;
        deferred.bytes = 0;
        deferred.links = SortedSet::new();
        let messages = std::mem::take(&mut deferred.messages);

        for slot in self.topics.sources.values() {
            self.driver.slots.wake(slot);
        }
        for (id, mut message) in messages {
            self.publish(cx, id, &mut message);
        }
    }

    /// Prepares for a shutdown: refuses the deferred messages, and keeps later ones in their
    /// topic's queue if they need another shard.
    pub(in crate::queues) fn stop_routing(&mut self, cx: &mut Context) {
        self.topics.is_stopping = !self.topics.mirrors.is_empty();
        self.refuse_deferred(cx);
    }

    fn refuse_deferred(&mut self, cx: &mut Context) {
        let deferred = &mut self.topics.deferred;
        if deferred.messages.is_empty() {
            return;
        }

        if deferred.joining == Routing::Open {
            deferred.lapse = Some(Lapse::Refusing);
        } else {
            deferred.joining = Routing::Refused;
        }
        self.publish_deferred(cx);
    }

    /// Handles a message for a topic that awaits its routes. The message waits in memory, is
    /// refused, or is stored in the topic's queue if its producer cannot be told of a refusal.
    #[cold]
    pub(in crate::queues) fn defer(
        &mut self,
        cx: &mut Context,
        slot: usize,
        mut message: Message<'_>,
    ) {
        let id = self.driver.slots[slot].id();
        let deferred = &mut self.topics.deferred;
        deferred.note_lapse(cx);

        let mut link = None;
        let mut may_refuse = true;
        if let Completion::Enqueue { from, confirm } = message.completion {
            link = Some(from);
            may_refuse = confirm.is_some() && !message.pacing.is_unrefusable();
        }

        // A message must not overtake an earlier one of its link that waits in memory.
        let must_follow = link.is_some_and(|link| deferred.links.contains(&link));
        if deferred.routing() == Routing::Deferred && (may_refuse || must_follow) {
            deferred.links.extend(link);
            deferred.bytes += message.payload.bytes_in_memory() + OVERHEAD_BYTES;
            deferred.messages.push((id, message.into_owned()));
            if deferred.bytes > cx.config.memory_bytes / MEMORY_DIVISOR {
                self.refuse_deferred(cx);
            }
        } else if may_refuse {
            let error = describe(deferred.routing(), self.driver.slots[slot].name());
            let cause = Cause::Unavailable;
            Rejection { error, cause }.send(cx, self.driver, id, &message);
        } else {
            self.publish_to(cx, slot, &mut message);
        }
    }
}

/// Returns the error for a message that `topic` cannot route.
fn describe(routing: Routing, topic: &QueueName) -> Error {
    // While routing is open, a topic waits only if it lacks a forwarder.
    if routing == Routing::Open {
        let text = format!(
            "topic \"{topic}\" cannot be forwarded to another broker, because a limit on forwarders or on the \
             subscriptions of other nodes is reached; the broker's log names the limit"
        );
        return Error::new(ErrorKind::Limit, text);
    }

    let text = format!(
        "this node has not joined its cluster or is cut off from it, so it does not know the subscriptions of topic \
         \"{topic}\"; try again later, or use another node"
    );
    Error::new(ErrorKind::NotJoined, text)
}
