//! Holds back replies to producers until their messages have reached the *home* of each queue, the
//! node of the cluster that decides about them.
//!
//! This module only collects the replies and what the home must know about each message. The lanes,
//! which forward the messages, take both from here.

use super::driver::Driver;
use super::limits::{describe_full, header_bytes};
use super::publish::Publisher;
use super::topics::Source;
use crate::context::{Context, Notice};
use crate::error::{Error, ErrorKind};
use crate::mail::{
    AGENT, Answer, Body, Due, LanesMail, LinkRef, LinksMail, Pacing, Payload, STORE_OUTBOX,
};
use packhorse_model::{
    Head, Identity, OnFull, QueueId, QueueKind, Sequence, SortedMap, SortedSet, TxnId,
};
use packhorse_queue::{KnownIds, Limit, Queue};
use packhorse_store::Ticket;

/// A reply that waits for a queue's home.
#[derive(Debug)]
pub enum HeldReply {
    /// The confirms of consecutive tags, whose messages have consecutive sequence numbers.
    Confirms {
        /// The producer.
        link: LinkRef,
        /// The first message's tag.
        tag: u64,
        /// The first message's sequence number.
        sequence: Sequence,
        /// The number of messages.
        count: u64,
    },
    /// Waits for all messages that are in the queue now.
    AfterAll(Due),
    /// No reply, but the note that a transaction has committed messages. They do not wait for capacity.
    Committed,
    /// Waits for the messages that have been committed.
    Commit(Due),
}

/// A client's message that the home must check.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedSend {
    /// The message's sequence number on this node.
    pub sequence: Sequence,
    /// What this node has recorded for duplicate detection.
    pub identity: Option<Identity>,
    /// Set if a full home may refuse the message.
    pub sender: Option<RefusableSender>,
}

/// The producer that learns of a refusal.
#[derive(Clone, Copy, Debug)]
pub struct RefusableSender {
    pub(super) link: LinkRef,
    pub(super) tag: Option<u64>,
    pub(super) pacing: Pacing,
}

impl RefusableSender {
    /// Returns `None` unless the queue rejects messages when it is full, and the producer is a client.
    /// The broker's own producers cannot take a message back once a queue has accepted it.
    #[inline]
    pub(super) fn of(
        queue: &Queue,
        link: LinkRef,
        tag: Option<u64>,
        pacing: Pacing,
    ) -> Option<Self> {
        let rejects = queue.capacity().limited() && queue.capacity().on_full() == OnFull::Reject;
        let is_client = link.connection != STORE_OUTBOX
            && link.connection != AGENT
            && !matches!(pacing, Pacing::Bridged | Pacing::Rerouted);
        (rejects && is_client).then_some(RefusableSender { link, tag, pacing })
    }
}

/// Replies that wait for the homes of several queues.
#[derive(Debug)]
struct SharedReply {
    missing: usize,
    stored_by: Ticket,
    replies: Vec<Due>,
}

/// A reply that waits for a topic to pass its messages on.
#[derive(Debug)]
struct TopicReply {
    topic: QueueId,
    /// The topic's next sequence number at the end of the reply's first turn.
    below: Option<Sequence>,
    reply: Due,
}

/// The queues whose home is another node, and the replies that wait for it.
#[derive(Debug, Default)]
pub struct RemoteHomes {
    /// The queues of all shards whose home is another node, or is not certain.
    queues: SortedSet<QueueId>,
    /// What the lanes have not taken yet, each with its queue.
    replies: Vec<(QueueId, HeldReply)>,
    sends: SortedMap<QueueId, Vec<ForwardedSend>>,
    topic_replies: Vec<TopicReply>,
    shared_replies: SortedMap<u64, SharedReply>,
    next_shared: u64,
    /// For each queue, its next sequence number when a message last had a known identity.
    repeated_below: SortedMap<QueueId, Sequence>,
    /// The messages and bytes at the home of each queue that drops its oldest.
    usage_at_home: SortedMap<QueueId, (u64, u64)>,
}

impl RemoteHomes {
    /// Returns whether the replies for `queue` must wait for another node.
    #[inline]
    pub fn contains(&self, queue: QueueId) -> bool {
        !self.queues.is_empty() && self.queues.contains(&queue)
    }

    /// As [`RemoteHomes::contains`], or `queue` is a topic that may feed such a queue.
    pub(crate) fn may_concern(&self, queue: QueueId) -> bool {
        !self.queues.is_empty() && (queue.kind() == QueueKind::Topic || self.contains(queue))
    }

    /// Sets what [`RemoteHomes::contains`] returns for `queue`.
    pub fn set(&mut self, queue: QueueId, is_remote: bool) {
        if is_remote {
            self.queues.insert(queue);
        } else {
            self.queues.remove(&queue);
            self.repeated_below.remove(&queue);
            self.usage_at_home.remove(&queue);
        }
    }

    /// Notes the `(messages, bytes)` at the home of a queue that drops its oldest.
    pub fn set_usage_at_home(&mut self, queue: QueueId, usage: (u64, u64)) {
        if self.contains(queue) {
            self.usage_at_home.insert(queue, usage);
        }
    }

    /// Returns whether an entry of `length` bytes pushes no other out of a queue, here or at its home.
    pub(super) fn fits(&self, queue: &Queue, length: u64) -> bool {
        let capacity = queue.capacity();
        let at_home = self.usage_at_home.get(&queue.id());
        capacity.fits(length)
            && at_home.is_none_or(|usage| {
                !capacity.drops_oldest() || capacity.fits_beside(*usage, length)
            })
    }

    /// Notes that a message has the identity of one that `queue` has taken before.
    pub(super) fn note_repetition(&mut self, queue: &Queue) {
        if self.contains(queue.id()) {
            let next_sequence = queue.entries().next_sequence();
            self.repeated_below.insert(queue.id(), next_sequence);
        }
    }

    /// Returns the sequence number below which a message may be the original of a duplicate. The home must
    /// not refuse such a message, because the duplicate's confirm or commit relies on it.
    pub fn repeated_below(&self, queue: QueueId) -> Sequence {
        self.repeated_below.get(&queue).copied().unwrap_or(0)
    }

    /// As [`RemoteHomes::set`], on all shards. This shard must own the queue.
    pub fn announce(&mut self, cx: &mut Context, queue: QueueId, is_remote: bool) {
        if self.contains(queue) != is_remote {
            self.set(queue, is_remote);
            cx.outbox
                .send_to_others(|| Body::Lanes(LanesMail::RemoteHome(queue, is_remote)));
        }
    }

    /// Holds `reply` back until the messages now in `queue` have reached its home, or for a topic the
    /// homes of its subscriptions. This shard must own the queue.
    pub fn hold(&mut self, queue: QueueId, is_commit: bool, reply: Due) {
        if queue.kind() == QueueKind::Topic {
            self.topic_replies.push(TopicReply {
                topic: queue,
                below: None,
                reply,
            });
        } else if is_commit {
            self.replies.push((queue, HeldReply::Commit(reply)));
        } else {
            self.replies.push((queue, HeldReply::AfterAll(reply)));
        }
    }

    /// As [`RemoteHomes::hold`], for queues of any shard.
    pub(crate) fn hold_for_all(
        &mut self,
        cx: &mut Context,
        queues: &[QueueId],
        is_commit: bool,
        replies: Vec<Due>,
    ) {
        if queues.is_empty() {
            return replies.into_iter().for_each(|reply| cx.when_durable(reply));
        }

        let number = self.next_shared;
        self.next_shared += 1;
        let shared = SharedReply {
            missing: queues.len(),
            stored_by: cx.storage.last_written(),
            replies,
        };
        self.shared_replies.insert(number, shared);

        for &queue in queues {
            let reply = Due::mail(cx.shard(), Body::Lanes(LanesMail::HomeReached(number)));
            let mail = LanesMail::AwaitHome {
                queue,
                is_commit,
                reply: Box::new(reply),
            };
            cx.outbox.send(cx.outbox.owner(queue), Body::Lanes(mail));
        }
    }

    /// Notes that one of the queues of a reply from [`RemoteHomes::hold_for_all`] is done.
    pub fn on_home_reached(&mut self, cx: &mut Context, number: u64) {
        let Some(shared) = self.shared_replies.get_mut(&number) else {
            return;
        };
        shared.missing -= 1;
        if shared.missing == 0
            && let Some(shared) = self.shared_replies.remove(&number)
        {
            for reply in shared.replies {
                cx.send_once_stored(shared.stored_by, reply);
            }
        }
    }

    /// Holds the confirm of the message with this sequence number. Consecutive ones share a reply.
    pub(super) fn confirm(&mut self, queue: QueueId, sequence: Sequence, link: LinkRef, tag: u64) {
        if queue.kind() == QueueKind::Topic {
            return self.confirm_for_topic(queue, link, tag);
        }

        if let Some((last_queue, last)) = self.replies.last_mut()
            && let HeldReply::Confirms {
                link: last_link,
                tag: first_tag,
                sequence: first_sequence,
                count,
            } = last
            && (*last_queue, *last_link) == (queue, link)
            && first_tag.checked_add(*count) == Some(tag)
            && *first_sequence + *count == sequence
        {
            *count += 1;
            return;
        }

        let confirms = HeldReply::Confirms {
            link,
            tag,
            sequence,
            count: 1,
        };
        self.replies.push((queue, confirms));
    }

    fn confirm_for_topic(&mut self, topic: QueueId, from: LinkRef, tag: u64) {
        if let Some(held) = self.topic_replies.last_mut()
            && (held.topic, held.below) == (topic, None)
            && let Due::Confirm { link, last, .. } = &mut held.reply
            && *link == from
            && last.checked_add(1) == Some(tag)
        {
            *last = tag;
            return;
        }
        self.hold(topic, false, Due::confirm(from, tag));
    }

    /// Records a message if its home has anything to check.
    pub(super) fn note_send(&mut self, queue: QueueId, send: ForwardedSend) {
        let has_id = matches!(send.identity, Some(Identity::Id(_)));
        if (has_id || send.sender.is_some()) && queue.kind() != QueueKind::Topic {
            self.sends.entry(queue).or_default().push(send);
        }
    }

    /// Returns whether the lanes have anything to take.
    #[inline]
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty() || !self.sends.is_empty()
    }

    /// Takes the replies, each with the queue that it waits for.
    pub fn take_replies(&mut self) -> Vec<(QueueId, HeldReply)> {
        std::mem::take(&mut self.replies)
    }

    /// Takes the records of each queue's messages.
    pub fn take_sends(&mut self) -> SortedMap<QueueId, Vec<ForwardedSend>> {
        std::mem::take(&mut self.sends)
    }

    /// Returns whether a reply has begun to wait for a topic in this turn.
    pub(super) fn has_new_topic_replies(&self) -> bool {
        let newest = self.topic_replies.last();
        newest.is_some_and(|held| held.below.is_none())
    }
}

impl Driver {
    /// Returns whether the confirm of a message for this queue or topic must wait for a home.
    #[inline]
    pub(super) fn awaits_home(&self, slot: usize) -> bool {
        let id = self.slots[slot].id();
        self.remote_homes.may_concern(id)
            && (id.kind() != QueueKind::Topic || self.remote_targets(slot).next().is_some())
    }

    /// Notes a transaction that is about to commit, if it has messages for a home on another node.
    #[inline]
    pub(super) fn note_commit(&mut self, id: QueueId, txn: TxnId) {
        let has_sent = |queue: &Queue| queue.transactions().has_sent(txn);
        if self.remote_homes.contains(id) && self.slots.get(id).is_some_and(has_sent) {
            self.remote_homes.replies.push((id, HeldReply::Committed));
        }
    }

    fn remote_targets(&self, slot: usize) -> impl Iterator<Item = QueueId> {
        let targets = self
            .sources
            .get(slot)
            .into_iter()
            .flat_map(Source::target_ids);
        targets.filter(|id| self.remote_homes.contains(*id))
    }

    /// Makes the replies whose topics have passed their messages on wait for the subscriptions. The
    /// turn's copies must have been mailed to the other shards.
    #[inline]
    pub(super) fn pass_on_topic_replies(&mut self, cx: &mut Context) {
        if self.remote_homes.topic_replies.is_empty() {
            return;
        }

        let mut passed = SortedMap::<usize, Vec<Due>>::new();
        for mut held in std::mem::take(&mut self.remote_homes.topic_replies) {
            let Some(slot) = self.slots.find(held.topic) else {
                cx.when_durable(held.reply);
                continue;
            };

            let topic = &self.slots[slot];
            let below = *held.below.get_or_insert(topic.entries().next_sequence());
            let drawn = topic.transactions().first_drawn();
            if topic.indexed().has_any_between(0, below) || drawn.is_some_and(|first| first < below)
            {
                self.remote_homes.topic_replies.push(held);
            } else {
                passed.entry(slot).or_default().push(held.reply);
            }
        }

        for (slot, replies) in passed {
            let targets = Vec::from_iter(self.remote_targets(slot));
            let is_commit = false;
            self.remote_homes
                .hold_for_all(cx, &targets, is_commit, replies);
        }
    }
}

/// Returns the limit at which a queue's home refuses a message from another node. `content` is
/// `None` for a large message.
pub fn refusing_limit(
    queue: &Queue,
    head: &Head,
    content: Option<&[u8]>,
    length: u64,
) -> Option<Limit> {
    let headers = || content.map_or(0, |bytes| header_bytes(head, &Payload::Slice(bytes)));
    let is_transacted = false;
    queue
        .backlog_view()
        .refuses_publish(head, length, || length - headers(), is_transacted)
}

impl Publisher<'_> {
    /// Lets a queue that limits only bodies measure the message that arrives next from another node.
    pub fn measure_arrival(&mut self, queue: QueueId, head: &Head, payload: &Payload<'_>) {
        if let Some(slot) = self.driver.slots.find(queue)
            && self.driver.slots[slot].capacity().limits_bodies()
        {
            let capacity = self.driver.slots[slot].capacity_mut();
            capacity.measure_header(header_bytes(head, payload));
        }
    }

    /// Tells a producer that the home has refused its message. The caller has removed that in this turn.
    #[cold]
    pub fn refuse_forwarded(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        send: ForwardedSend,
        limit: Limit,
    ) {
        let (Some(slot), Some(sender)) = (self.driver.slots.find(queue), send.sender) else {
            return;
        };
        let queue = &mut self.driver.slots[slot];
        if let Some(identity) = send.identity {
            KnownIds::from(&mut *queue).retract(identity, &mut cx.storage.turn(cx.now));
        }

        let error = Error::new(ErrorKind::Full, describe_full(queue, limit));
        let notice = match sender.tag {
            Some(_) => Notice::Rejected,
            None => Notice::Dropped,
        };
        cx.record_notice(Some(queue.name()), notice, || error.text.clone());

        let answer = match sender.tag {
            Some(tag) => Answer::Rejected { tag, error },
            None if sender.pacing == Pacing::Credit => return,
            None => Answer::Discarded(error),
        };
        // Until the removal is durable, a restart would forward the message after all.
        cx.storage.batch().require_flush();
        let to = sender.link;
        cx.send_when_durable(to.shard, Body::Links(LinksMail::Answer { to, answer }));
    }
}
