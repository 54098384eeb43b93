//! The life of a subscription, by the rules of JMS: creation, sharing, replacement and removal.

use super::TopicView;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Answer, Binding, Body, Join, LinksMail, Principal, SubscriptionKey, TopicsMail};
use crate::queues::QueueSet;
use crate::storage::Due;
use crate::topology::Topology;
use packhorse_access::Right;
use packhorse_model::{QueueId, QueueKind};
use packhorse_queue::DiscardReason;
use std::sync::Arc;

/// The longest subscription name or client id.
const MAX_KEY_BYTES: usize = 1024;

impl TopicView<'_> {
    /// Looks a subscription up, unless its queue is being deleted.
    pub(crate) fn find_subscription(
        self,
        topology: &Topology,
        key: &SubscriptionKey,
    ) -> Option<(QueueId, Arc<Binding>)> {
        let (id, binding) = topology.subscriptions().by_key(key)?;
        self.driver.slots.find(id).map(|_| (id, binding.clone()))
    }

    fn removable_subscription(
        self,
        cx: &Context,
        topology: &Topology,
        user: &Principal,
        key: &SubscriptionKey,
    ) -> Result<QueueId, Error> {
        let missing = || Error::new(ErrorKind::NotFound, format!("there is no durable {key}"));
        let (id, binding) = self.find_subscription(topology, key).ok_or_else(missing)?;
        cx.access.authorize(user, Right::Receive, binding.topic.as_str())?;
        if self.has_subscribers(id) || self.is_active_elsewhere(id) {
            return Err(Error::new(ErrorKind::Locked, format!("{key} has an active consumer, which must close first")));
        }
        Ok(id)
    }
}

/// Creates and ends subscriptions. That creates and deletes queues, so it is a client of the whole set.
pub(crate) struct Subscriptions<'a> {
    pub(in crate::queues) queues: &'a mut QueueSet,
}

impl Subscriptions<'_> {
    pub(in crate::queues) fn on_topics_mail(&mut self, cx: &mut Context, topology: &mut Topology, mail: TopicsMail) {
        match mail {
            TopicsMail::Join(join) => match self.subscription_for(cx, topology, &join) {
                Ok(id) => {
                    if !join.is_lookup {
                        self.queues.topics_mut().set_preceding(id, join.preceding);
                    }
                    self.queues.consumers().subscribe(cx, id, join.from, join.subscription, join.options);
                }
                Err(error) => cx.outbox.answer(join.from, Answer::Ended(error)),
            },
            TopicsMail::EndUnused(id, link) => {
                // A subscription that is not shared may still have its own client's lost connection on another node.
                let is_shared = self.queues.topics().binding(id).is_some_and(|binding| binding.shared);
                if !(self.queues.topics().has_subscribers(id)
                    || is_shared && self.queues.topics().is_active_elsewhere(id))
                {
                    let reason =
                        if id.is_transient() { DiscardReason::SubscriberLeft } else { DiscardReason::Unsubscribed };
                    self.end_subscription(cx, topology, id, reason);
                }
                if let Some(to) = link {
                    let answer = LinksMail::Answer { to, answer: Answer::Unsubscribed };
                    cx.when_durable(Due::mail(to.shard, Body::Links(answer)));
                }
            }
            TopicsMail::Remove(key, user, receipt) => {
                match self.queues.topics().removable_subscription(cx, topology, &user, &key) {
                    Ok(id) => {
                        self.end_subscription(cx, topology, id, DiscardReason::Unsubscribed);
                        cx.when_durable(Due::Settled(receipt));
                    }
                    Err(error) => cx.outbox.answer(receipt.link, receipt.refusal(error)),
                }
            }
            TopicsMail::End(id, reason) => self.end_subscription(cx, topology, id, reason),
        }
    }

    /// Binds the recovered subscriptions, and deletes the queues of those that had ended.
    pub(crate) fn restore_subscriptions(&mut self, cx: &mut Context, topology: &mut Topology) {
        let queues = self.queues.topics().driver.slots.iter().map(|(slot, queue)| (slot, queue.id()));
        for (slot, id) in queues.filter(|(_, id)| id.kind() == QueueKind::Subscription).collect::<Vec<_>>() {
            match topology.subscriptions().by_id(id) {
                Some(binding) => self.queues.topics_mut().bind(cx, slot, binding.clone(), true),
                None => self.end_subscription(cx, topology, id, DiscardReason::Unsubscribed),
            }
        }
        self.queues.topics_mut().restore_overlaps(topology);
    }

    fn subscription_for(&mut self, cx: &mut Context, topology: &mut Topology, join: &Join) -> Result<QueueId, Error> {
        let Join { user, binding: wanted, is_lookup, .. } = join;
        let topic = topology.directory().topic(wanted.topic.as_str());
        if !wanted.topic.has_wildcards() && topic.is_none_or(|topic| self.queues.get(topic.id).is_none()) {
            return Err(Error::new(ErrorKind::NotFound, format!("topic \"{}\" was deleted", wanted.topic)));
        }
        let Some(key) = &wanted.key else { return self.create_subscription(cx, topology, user, wanted) };
        let existing = self.queues.topics().find_subscription(topology, key);
        if *is_lookup && existing.as_ref().is_none_or(|(_, current)| **current != *wanted) {
            return Err(Error::new(ErrorKind::NotFound, format!("there is no durable {key}")));
        }
        self.queues.topics().check_other_nodes(cx, join)?;
        let Some((id, current)) = existing else { return self.create_subscription(cx, topology, user, wanted) };
        // Knowing the name must not be enough to destroy a subscription to another topic.
        if current.topic != wanted.topic || !cx.may_use_temporary(user, current.topic.as_name()) {
            cx.access.authorize(user, Right::Receive, current.topic.as_str())?;
        }
        if let Some(problem) = conflict(&current, join).filter(|_| self.queues.topics().has_subscribers(id)) {
            return Err(Error::new(ErrorKind::Locked, format!("{key} has an active consumer, {problem}")));
        }
        if !current.takes_same_messages(wanted) {
            return self.create_subscription(cx, topology, user, wanted);
        }
        topology.define_subscription(cx, id, Some(wanted.clone().into()));
        Ok(id)
    }

    /// Creates a subscription, in place of any that has the same key.
    pub(crate) fn create_subscription(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        user: &Principal,
        binding: &Binding,
    ) -> Result<QueueId, Error> {
        binding.key.iter().try_for_each(check_key)?;
        if binding.is_durable() && binding.topic.as_name().is_temporary() {
            return Err(Error::new(ErrorKind::Invalid, "a temporary topic cannot have a durable subscription"));
        }
        let replaced = binding.key.as_ref().and_then(|key| topology.subscriptions().by_key(key)).map(|(id, _)| id);
        let queue = topology.new_subscription(cx, user, binding, replaced)?;
        if let Some(replaced) = replaced {
            self.end_subscription(cx, topology, replaced, DiscardReason::SubscriptionReplaced);
        }
        let (id, binding) = (queue.id, Arc::new(binding.clone()));
        self.queues.create(cx, topology, queue);
        topology.define_subscription(cx, id, Some(binding.clone()));
        // In a cluster, the subscription may be older on another node, which stops getting this node's messages now.
        let gets_backlog = binding.key.is_some() && cx.network.cluster.is_some();
        let mut topics = self.queues.topics_mut();
        let slot = topics.driver.slots.find(id).expect("the queue was just created");
        topics.bind(cx, slot, binding, gets_backlog);
        Ok(id)
    }

    /// Ends a subscription and its consumers. Its queue stays until transactions that consumed from it are decided.
    pub(crate) fn end_subscription(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        id: QueueId,
        reason: DiscardReason,
    ) {
        topology.define_subscription(cx, id, None);
        let mut topics = self.queues.topics_mut();
        let Some(slot) = topics.driver.slots.find(id) else { return };
        if !topics.driver.slots[slot].has_work_in_progress() {
            return self.queues.delete(cx, id, reason);
        }
        topics.unbind(cx, slot);
        topics.topics.ended.insert(slot, reason);
        topics
            .driver
            .subscribers
            .links_of(slot)
            .for_each(|link| cx.outbox.answer(link, Answer::Ended(Error::deleted())));
    }
}

/// Returns why a link cannot join the consumers of a subscription.
fn conflict(current: &Binding, join: &Join) -> Option<&'static str> {
    if join.is_lookup {
        Some("which must close before the subscription can be removed")
    } else if !(current.shared && join.binding.shared) {
        Some("and can have several only if all ask to share it")
    } else {
        (!current.takes_same_messages(&join.binding)).then_some("so its topic and filters cannot change")
    }
}

fn check_key(key: &SubscriptionKey) -> Result<(), Error> {
    let text = match (key.name.len(), key.client_id.as_ref().map_or(0, String::len)) {
        (1..=MAX_KEY_BYTES, ..=MAX_KEY_BYTES) => return Ok(()),
        (1..=MAX_KEY_BYTES, bytes) => {
            format!("a subscriber's client id must have at most {MAX_KEY_BYTES} bytes, got {bytes}")
        }
        (bytes, _) => format!("a subscription name must have 1 to {MAX_KEY_BYTES} bytes, got {bytes}"),
    };
    Err(Error::new(ErrorKind::Invalid, text))
}
