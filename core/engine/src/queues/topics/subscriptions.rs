//! The life of a subscription, by the rules of JMS: creation, sharing, replacement and removal.
//!
//! The registry decides, and the shard that owns the subscription's queue follows. In a cluster,
//! durable subscriptions change through [`proposals`].

use super::{TopicView, TopicsMut, proposals};
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{
    Answer, Binding, Body, Join, LinkRef, LinksMail, Origin, Principal, QueueDefinition, REGISTRY,
    Receipt, SubscriptionKey, TargetMail, TopicsMail,
};
use crate::queues::QueueSet;
use crate::storage::Due;
use crate::topology::{Record, Topology};
use packhorse_access::Right;
use packhorse_catalog::{Command, Decision, Mode};
use packhorse_model::{QueueId, QueueKind, ShardId};
use packhorse_queue::DiscardReason;
use std::sync::Arc;

/// The longest subscription name or client id.
const MAX_KEY_BYTES: usize = 1024;

impl TopicView<'_> {
    /// Looks a subscription up, unless its queue is being deleted.
    pub fn find_subscription(
        self,
        topology: &Topology,
        key: &SubscriptionKey,
    ) -> Option<(QueueId, Arc<Binding>)> {
        let (id, binding) = topology.subscriptions().by_key(key)?;
        self.binding(id).map(|_| (id, binding.clone()))
    }

    /// Returns the named subscription that a client's request is about, and the shard of that
    /// client.
    fn subject(self, request: &TopicsMail) -> Option<(SubscriptionKey, ShardId)> {
        let (key, link) = match request {
            TopicsMail::Join(join) => (join.binding.key.as_ref()?, join.from),
            TopicsMail::EndUnused(id, _, receipt) => {
                (self.binding(*id)?.key.as_ref()?, receipt.link)
            }
            TopicsMail::Remove(key, _, receipt) => (&**key, receipt.link),
            _ => return None,
        };
        Some((key.clone(), link.shard))
    }
}

impl TopicsMut<'_> {
    /// Drops the waiting join of a link that has closed. It would lock out its client's next link.
    pub fn cancel_join(&mut self, link: LinkRef) {
        self.topics.joining.remove(&link);
        for later in self.topics.detours.values_mut() {
            later.retain(|request| !matches!(request, TopicsMail::Join(join) if join.from == link));
        }
    }
}

/// The subscription that a consumer asks for.
enum Resolved {
    Existing(QueueId),
    /// The cluster must first create it with this command.
    Missing(SubscriptionKey, Command),
    /// It exists here, but a current node may not know of it, and would drop its messages.
    Unacknowledged(SubscriptionKey),
}

/// Creates and ends subscriptions. It borrows the whole [`QueueSet`], because it creates and
/// deletes their queues.
pub struct Subscriptions<'a> {
    pub(in crate::queues) queues: &'a mut QueueSet,
    pub(in crate::queues) cx: &'a mut Context,
    pub(in crate::queues) topology: &'a mut Topology,
}

impl Subscriptions<'_> {
    /// Handles mail about subscriptions. A client's request first takes a detour through other
    /// shards if it could otherwise overtake the close of a consumer.
    pub(in crate::queues) fn on_topics_mail(&mut self, mail: TopicsMail) {
        let Some((key, from)) = self.queues.topics().subject(&mail) else {
            return self.handle(mail);
        };

        let topics = self.queues.topics_mut().topics;
        if let Some(later) = topics.detours.get_mut(&key) {
            return later.push(mail);
        }

        let Some((id, _)) = self.topology.subscriptions().by_key(&key) else {
            return self.handle(mail);
        };
        if self.cx.owns(id) {
            return self.handle(mail);
        }
        let Some(queue) = topics.bound.get(&id).filter(|queue| queue.consumers > 0) else {
            return self.handle(mail);
        };

        // A consumer may have just closed, on this connection or on one whose client id it has
        // taken over. That close travels from the link's shard through the queue's shard to the
        // registry. The request takes the same path, so that it arrives after the close.
        //
        // A join that can share the subscription does not depend on the other consumers, so it
        // skips their shards.
        let shares =
            matches!(&mail, TopicsMail::Join(join) if conflict(&queue.binding, join).is_none());
        let others = queue
            .consumer_shards
            .iter()
            .copied()
            .filter(|shard| !shares && *shard != from);
        let hops_in_reverse = others
            .chain([from])
            .flat_map(|shard| [self.cx.outbox.owner(id), shard]);

        // Wrap the request in one `Forward` per hop, beginning with the last hop.
        let mut next_hop = REGISTRY;
        let mut body: Body = TopicsMail::Synchronized(Box::new((key.clone(), mail))).into();
        for hop in hops_in_reverse {
            body = TargetMail::Forward(next_hop, Box::new(body)).into();
            next_hop = hop;
        }
        self.cx.outbox.send(next_hop, body);
        topics.detours.insert(key, Vec::new());
    }

    fn handle(&mut self, mail: TopicsMail) {
        match mail {
            TopicsMail::Join(join) => self.join(join),
            TopicsMail::Left(id) => {
                self.remove_consumer(id);
                if id.is_transient() && !self.is_in_use(id) {
                    self.end_subscription(id, DiscardReason::SubscriberLeft);
                }
            }

            TopicsMail::EndUnused(id, user, receipt) => self.end_unused(id, user, receipt),
            TopicsMail::Remove(key, user, receipt) => self.remove(*key, user, receipt),
            TopicsMail::End(id, reason) => self.end_subscription(id, reason),

            TopicsMail::Synchronized(request) => {
                let (key, request) = *request;
                self.resume(&key, |subscriptions| subscriptions.handle(request));
            }
            TopicsMail::Decided(request) => {
                let (key, request, decision) = *request;
                self.resume(&key, |subscriptions| {
                    subscriptions.on_decided(&key, request, decision)
                });
            }

            TopicsMail::CreateVirtual(queue) => {
                let id = queue.id;
                let name = queue.name.clone();
                self.tell_owner(id, TargetMail::Create(queue));
                self.queues
                    .topics_mut()
                    .bind_virtual(self.cx, self.topology, id, name);
            }
            TopicsMail::Deleted(id) => self.queues.topics_mut().unbind(self.cx, id),

            TopicsMail::Poll(id) => self
                .queues
                .topics_mut()
                .topics
                .polls
                .push((id, self.cx.now.mono_ms())),
            TopicsMail::Report(report) => self.queues.topics_mut().on_report(*report),
        }
    }

    /// Continues the request that has been away, and then those that have waited for it.
    fn resume(&mut self, key: &SubscriptionKey, first: impl FnOnce(&mut Self)) {
        let detours = &mut self.queues.topics_mut().topics.detours;
        let later = detours.remove(key).unwrap_or_default();

        first(self);
        for request in later {
            self.on_topics_mail(request);
        }
    }

    /// Proposes the change that a client's request needs.
    fn propose(&mut self, key: SubscriptionKey, command: Command, request: TopicsMail) {
        let resume = self.suspend(key, request);
        self.cx.propose_then(command, resume);
    }

    /// Makes later requests for `key` wait, and returns what continues `request` after a decision.
    fn suspend(
        &mut self,
        key: SubscriptionKey,
        request: TopicsMail,
    ) -> impl FnOnce(&mut Context, Decision) + Send + Sync + use<> {
        let topics = self.queues.topics_mut().topics;
        topics.detours.entry(key.clone()).or_default();
        if let TopicsMail::Join(join) = &request {
            topics.joining.insert(join.from);
            if join.is_retroactive {
                topics.retroactive.insert(key.clone());
            }
        }

        move |cx: &mut Context, decision: Decision| {
            cx.outbox
                .post(TopicsMail::Decided(Box::new((key, request, decision))).into());
        }
    }

    fn on_decided(&mut self, key: &SubscriptionKey, request: TopicsMail, decision: Decision) {
        let topics = self.queues.topics_mut().topics;
        topics.retroactive.remove(key);
        if let TopicsMail::Join(join) = &request {
            let is_open = topics.joining.remove(&join.from);
            if !is_open {
                return;
            }
        }

        let failure = match decision {
            Decision::Acknowledged { .. } => None,
            Decision::Rejected(_) => return self.handle(request),
            Decision::Unavailable(why) => Some(Error::from(why)),
        };

        let (link, answer) = match (request, failure) {
            (TopicsMail::Join(join), None) => return self.join_created(key, join),
            (TopicsMail::Join(join), Some(error)) => (join.from, Answer::Ended(error)),
            (TopicsMail::EndUnused(.., receipt), None) => (receipt.link, Answer::Unsubscribed),
            (TopicsMail::Remove(.., Receipt { link, tag }), None) => {
                (link, Answer::Settled { tag })
            }
            (TopicsMail::EndUnused(.., receipt) | TopicsMail::Remove(.., receipt), Some(error)) => {
                (receipt.link, receipt.refusal(error))
            }
            (other, _) => unreachable!("not a client's request: {other:?}"),
        };
        self.cx.outbox.answer(link, answer);
    }

    /// Joins the subscription that the cluster has just created. If another node has replaced it
    /// already, the join fails. Two clients would otherwise keep replacing each other's.
    fn join_created(&mut self, key: &SubscriptionKey, join: Box<Join>) {
        let existing = self.queues.topics().find_subscription(self.topology, key);
        if existing.is_some_and(|(_, current)| current.takes_same_messages(&join.binding)) {
            return self.join(join);
        }

        let text = format!("{key} was changed through another node at the same time; try again");
        self.cx.outbox.answer(
            join.from,
            Answer::Ended(Error::new(ErrorKind::Locked, text)),
        );
    }

    fn is_in_cluster(&self) -> bool {
        self.cx.network.cluster.is_some()
    }

    /// Ends a durable subscription for a client, and fails if it has a consumer.
    fn remove(&mut self, key: SubscriptionKey, user: Principal, receipt: Receipt) {
        let id = match self.removable_subscription(&user, &key) {
            Ok(id) => id,
            Err(error) => return self.cx.outbox.answer(receipt.link, receipt.refusal(error)),
        };

        if self.is_in_cluster()
            && let Some(command) = proposals::removal(self.topology, id)
        {
            let request = TopicsMail::Remove(Box::new(key.clone()), user, receipt);
            return self.propose(key, command, request);
        }
        self.end_subscription(id, DiscardReason::Unsubscribed);
        self.cx.when_defined(Due::Settled(receipt));
    }

    /// Ends a subscription for a client. One that is in use stays, which is no error.
    fn end_unused(&mut self, id: QueueId, user: Principal, receipt: Receipt) {
        if !self.is_in_use(id) {
            if let Err(error) = self.check_removal(&user, id) {
                return self.cx.outbox.answer(receipt.link, receipt.refusal(error));
            }

            if !self.is_in_cluster() {
                self.end_subscription(id, DiscardReason::Unsubscribed);
            } else if let Some(Binding { key: Some(key), .. }) = self.queues.topics().binding(id)
                && let Some(command) = proposals::removal(self.topology, id)
            {
                let key = key.clone();
                return self.propose(key, command, TopicsMail::EndUnused(id, user, receipt));
            }
        }

        let answer = LinksMail::Answer {
            to: receipt.link,
            answer: Answer::Unsubscribed,
        };
        self.cx
            .when_defined(Due::mail(receipt.link.shard, Body::Links(answer)));
    }

    /// Adds a consumer to the subscription that it asks for, or ends its link with an error.
    fn join(&mut self, mut join: Box<Join>) {
        let id = match self.subscription_for(&mut join) {
            Ok(Resolved::Existing(id)) => id,
            Ok(Resolved::Unacknowledged(key)) => {
                let record = key.record_key();
                let resume = self.suspend(key, TopicsMail::Join(join));
                return self.cx.when_acknowledged(record.kind, &record.name, resume);
            }
            Ok(Resolved::Missing(key, command)) => {
                return self.propose(key, command, TopicsMail::Join(join));
            }
            Err(error) => return self.cx.outbox.answer(join.from, Answer::Ended(error)),
        };

        if !join.is_lookup {
            let preceding = std::mem::take(&mut join.preceding);
            self.queues.topics_mut().set_preceding(id, preceding);
        }
        self.add_consumer(id, join.from.shard);
        self.tell_owner(id, TargetMail::Subscribe(id, join));
    }

    fn is_in_use(&self, id: QueueId) -> bool {
        let topics = self.queues.topics();
        // Consumers on other nodes count only for a shared subscription. For an unshared one, such
        // a consumer may just be a lost connection of the same client.
        let is_shared = topics.binding(id).is_some_and(|binding| binding.shared);
        topics.consumers(id) > 0 || is_shared && topics.is_active_elsewhere(id)
    }

    /// Checks the right that a client needs to remove an operator's subscription.
    fn check_removal(&self, user: &Principal, id: QueueId) -> Result<(), Error> {
        if let Some(Binding {
            key: Some(key),
            topic,
            ..
        }) = self.queues.topics().binding(id)
            && self.topology.is_configured(self.cx, id, user)
            && let Err(error) = self
                .cx
                .access
                .authorize(user, Right::Delete, topic.as_str())
        {
            let error = Error::from(error);
            return Err(Error::new(
                error.kind,
                format!(
                    "{key} stays, because an operator has defined it: {}",
                    error.text
                ),
            ));
        }
        Ok(())
    }

    fn removable_subscription(
        &self,
        user: &Principal,
        key: &SubscriptionKey,
    ) -> Result<QueueId, Error> {
        let topics = self.queues.topics();
        let missing = || self.cx.not_found(format!("there is no durable {key}"));
        let (id, binding) = topics
            .find_subscription(self.topology, key)
            .ok_or_else(missing)?;

        if self.cx.hides(user, binding.topic.as_str()) {
            return Err(missing());
        }

        self.cx
            .access
            .authorize(user, Right::Receive, binding.topic.as_str())?;
        self.check_removal(user, id)?;

        if topics.consumers(id) > 0 || topics.is_active_elsewhere(id) {
            return Err(Error::new(
                ErrorKind::Locked,
                format!("{key} has an active consumer, which must close first"),
            ));
        }
        Ok(id)
    }

    /// Sends `mail` to the shard that owns a subscription's queue. For a durable subscription on
    /// another shard, the mail waits until the registry's writes are durable.
    fn tell_owner(&mut self, id: QueueId, mail: TargetMail) {
        if self.cx.owns(id) {
            self.on_target_mail(mail);
        } else if id.kind() == QueueKind::Subscription && !id.is_transient() {
            self.cx
                .send_when_durable(self.cx.outbox.owner(id), mail.into());
        } else {
            self.cx.outbox.send(self.cx.outbox.owner(id), mail.into());
        }
    }

    /// Counts a new consumer whose link is on `shard`. Other nodes are told of the first one.
    fn add_consumer(&mut self, id: QueueId, shard: ShardId) {
        let Some(queue) = self.queues.topics_mut().topics.bound.get_mut(&id) else {
            return;
        };

        queue.consumers += 1;
        queue.consumer_shards.insert(shard);
        if queue.consumers == 1 {
            self.queues.topics().announce_activity(self.cx, id);
        }
    }

    /// Stops counting a consumer that has left. Other nodes are told when none remains.
    fn remove_consumer(&mut self, id: QueueId) {
        let Some(queue) = self.queues.topics_mut().topics.bound.get_mut(&id) else {
            return;
        };

        queue.consumers = queue.consumers.saturating_sub(1);
        if queue.consumers == 0 {
            queue.consumer_shards.clear();
            self.queues.topics().announce_activity(self.cx, id);
        }
    }

    /// Completes the recovery of subscriptions. Each shard deletes the queues of those that ended
    /// before the restart. The registry then connects the remaining ones, and the queues of virtual
    /// topics, to their topics.
    pub fn restore_subscriptions(&mut self) {
        self.restore_hosted();
        if self.cx.shard() != REGISTRY {
            return;
        }

        let directory = self.topology.directory();
        let defined = self
            .topology
            .subscriptions()
            .iter()
            .filter_map(|(id, _)| directory.by_id(id));
        let of_virtual_topics = directory
            .queues()
            .filter(|queue| queue.id.has_virtual_topic());
        for &QueueDefinition { id, ref name, .. } in defined.chain(of_virtual_topics) {
            let mut topics = self.queues.topics_mut();
            if let Some(binding) = self.topology.subscriptions().by_id(id) {
                let gets_backlog = true;
                topics.bind(self.cx, id, name.clone(), binding.clone(), gets_backlog);
            } else {
                topics.bind_virtual(self.cx, self.topology, id, name.clone());
            }

            if !self.cx.owns(id) {
                topics
                    .topics
                    .mirrors
                    .expect_report(self.cx.outbox.owner(id));
            }
        }

        self.queues.topics_mut().restore_overlaps(self.topology);
    }

    /// Rewrites a join request to use the filters of the existing subscription of that name. The
    /// request keeps different filters only if it may replace the subscription, which discards the
    /// subscription's messages.
    fn adopt_filters(&mut self, join: &mut Join) -> Result<(), Error> {
        let Join {
            user,
            binding: wanted,
            ..
        } = join;
        let Some(key) = &wanted.key else {
            return Ok(());
        };
        let Some((id, current)) = self.queues.topics().find_subscription(self.topology, key) else {
            return Ok(());
        };

        if join.is_lookup {
            // A JMS client unsubscribes by looking the subscription up and then closing the link.
            // It ignores an error in the reply to the close, so the right is checked now.
            self.check_removal(user, id)?;
        }

        // Protocols store the same selector in different forms. That must not count as a change of
        // the selector, so compare the texts as the clients wrote them.
        if current.written_selector() == wanted.written_selector() {
            wanted.selector.clone_from(&current.selector);
        }

        let must_stay = join.keeps_existing || self.topology.is_configured(self.cx, id, user);
        if !current.takes_same_messages(wanted) {
            if !must_stay {
                return Ok(());
            }
            if current.topic != wanted.topic {
                self.cx
                    .access
                    .authorize(user, Right::Receive, current.topic.as_str())?;
                let text = format!(
                    "{key} belongs to the topic \"{}\"; remove it, or use another name",
                    current.topic
                );
                return Err(Error::new(ErrorKind::Locked, text));
            }
            self.cx.outbox.info(format!(
                "{key} keeps its filters, although a consumer has asked for others"
            ));
        }

        *wanted = Binding {
            shared: wanted.shared,
            ..Binding::clone(&current)
        };
        Ok(())
    }

    /// Returns the subscription that a consumer joins, after creating or replacing it if necessary.
    fn subscription_for(&mut self, join: &mut Join) -> Result<Resolved, Error> {
        self.adopt_filters(join)?;

        let user = &join.user;
        let wanted = &join.binding;
        self.check_topic_exists(wanted)?;

        // A subscription without a name belongs to one consumer, so it is always new.
        let Some(key) = &wanted.key else {
            return self.create_for(join);
        };
        let existing = self.queues.topics().find_subscription(self.topology, key);
        // A lookup must neither create nor replace a subscription.
        if join.is_lookup
            && existing
                .as_ref()
                .is_none_or(|(_, current)| **current != *wanted)
        {
            return Err(Error::new(
                ErrorKind::NotFound,
                format!("there is no durable {key}"),
            ));
        }
        self.queues.topics().check_other_nodes(self.cx, join)?;

        let Some((id, current)) = existing else {
            return self.create_for(join);
        };

        // Knowing the name must not be enough to destroy a subscription to another topic.
        if current.topic != wanted.topic
            || !self.cx.may_use_temporary(user, current.topic.as_name())
        {
            self.cx
                .access
                .authorize(user, Right::Receive, current.topic.as_str())?;
        }

        if self.queues.topics().consumers(id) > 0
            && let Some(problem) = conflict(&current, join)
        {
            return Err(Error::new(
                ErrorKind::Locked,
                format!("{key} has an active consumer, {problem}"),
            ));
        }

        if !current.takes_same_messages(wanted) {
            return self.create_for(join);
        }

        if self.cx.mode() == Mode::Log
            && let Some(record) = self.topology.key_of(id)
            && !self.cx.is_acknowledged(record.kind, &record.name)
        {
            return Ok(Resolved::Unacknowledged(key.clone()));
        }

        self.topology
            .define_subscription(self.cx, id, Some(wanted.clone().into()));

        // The amendment changes no filter, so the consumer need not wait for it.
        if self.cx.is_current()
            && let Some(command) = self.amendment(id, wanted)
        {
            self.cx.propose_then(command, |_, _| {});
        }
        Ok(Resolved::Existing(id))
    }

    /// In a cluster, returns the command that gives a durable subscription the origin of `wanted`
    /// and makes it shared or not, if one is needed.
    pub fn amendment(&self, id: QueueId, wanted: &Binding) -> Option<Command> {
        if !self.is_in_cluster() {
            return None;
        }
        proposals::amendment(self.cx, self.topology, id, wanted)
    }

    /// Returns the command that creates a durable subscription in a cluster, in place of any that
    /// has the same key.
    pub fn creation(&self, user: &Principal, binding: &Binding) -> Result<Command, Error> {
        let topics = self.queues.topics();
        let existing = binding
            .key
            .as_ref()
            .and_then(|key| topics.find_subscription(self.topology, key));
        let replaced = existing.map(|(id, _)| id);
        proposals::creation(self.cx, self.topology, user, binding, replaced)
    }

    /// Fails if a subscription names a single topic, and that has been deleted.
    fn check_topic_exists(&self, wanted: &Binding) -> Result<(), Error> {
        let topic = self.topology.directory().topic(wanted.topic.as_str());
        if !wanted.topic.has_wildcards()
            && topic.is_none_or(|topic| self.queues.get(topic.id).is_none())
        {
            return Err(Error::new(
                ErrorKind::NotFound,
                format!("topic \"{}\" was deleted", wanted.topic),
            ));
        }
        Ok(())
    }

    fn create_for(&mut self, join: &Join) -> Result<Resolved, Error> {
        if self.is_in_cluster()
            && let Some(key) = &join.binding.key
            && key.durable
        {
            let command = self.creation(&join.user, &join.binding)?;
            return Ok(Resolved::Missing(key.clone(), command));
        }

        let id = self.create_subscription(&join.user, &join.binding, join.from.shard)?;
        if join.is_retroactive {
            self.queues
                .topics_mut()
                .set_preceding(id, join.preceding.clone());
            self.queues.topics_mut().replay(self.cx, id);
        }
        Ok(Resolved::Existing(id))
    }

    /// Creates a subscription, in place of any that has the same key. Unless it is durable, it
    /// lives on `consumer_shard`. In a cluster, a durable one needs [`Subscriptions::creation`].
    pub fn create_subscription(
        &mut self,
        user: &Principal,
        binding: &Binding,
        consumer_shard: ShardId,
    ) -> Result<QueueId, Error> {
        let is_limited = true;
        self.create(user.user(), is_limited, binding, consumer_shard)
    }

    /// Records that an operator has asked for a subscription that exists.
    pub fn update_origin(&mut self, id: QueueId, origin: &Origin) {
        let Some(current) = self.topology.subscriptions().by_id(id) else {
            return;
        };
        let binding = Binding {
            origin: origin.clone(),
            ..Binding::clone(current)
        };
        self.topology
            .define_subscription(self.cx, id, Some(binding.into()));
    }

    /// Creates a missing subscription of the catalog. The node that defined it has checked the
    /// limits.
    pub fn copy_subscription(&mut self, record: &Record) -> Option<QueueId> {
        let creator = record.creator.as_deref().map(Arc::from);
        let binding = record.binding.as_ref()?;
        let key = binding.key.as_ref()?;
        let is_limited = false;
        let id = self
            .create(creator.as_ref(), is_limited, binding, REGISTRY)
            .ok()?;
        self.topology.adopt(self.cx, id, &key.record_key());

        let mut topics = self.queues.topics_mut();
        topics.derive_overlaps(self.topology, id);
        if topics.topics.retroactive.remove(key) {
            topics.replay(self.cx, id);
        }
        Some(id)
    }

    /// Creates a subscription and its queue, and ends any subscription with the same key. With
    /// `is_limited`, a new durable subscription must be within the limits on queues.
    fn create(
        &mut self,
        creator: Option<&Arc<str>>,
        is_limited: bool,
        binding: &Binding,
        consumer_shard: ShardId,
    ) -> Result<QueueId, Error> {
        check_binding(binding)?;

        let replaced = binding
            .key
            .as_ref()
            .and_then(|key| self.topology.subscriptions().by_key(key))
            .map(|(id, _)| id);
        let queue = self.topology.new_subscription(
            self.cx,
            creator,
            is_limited,
            binding,
            replaced,
            consumer_shard,
        )?;
        if let Some(replaced) = replaced {
            self.end_subscription(replaced, DiscardReason::SubscriptionReplaced);
        }

        let id = queue.id;
        let binding = Arc::new(binding.clone());
        self.create_queue_and_definition(&queue, &binding);

        // In a cluster, the same subscription may already exist on another node. From now on this
        // queue gets the local messages in its place, so it must also get those that are waiting in
        // the topics.
        let gets_backlog = binding.key.is_some() && self.cx.network.cluster.is_some();
        self.queues
            .topics_mut()
            .bind(self.cx, id, queue.name, binding, gets_backlog);
        Ok(id)
    }

    /// Has the owning shard create the queue of a new subscription, and records its definition.
    fn create_queue_and_definition(&mut self, queue: &QueueDefinition, binding: &Arc<Binding>) {
        let id = queue.id;
        let owner = self.cx.outbox.owner(id);
        if self.cx.owns(id) {
            self.on_target_mail(TargetMail::Create(queue.clone()));
        } else {
            self.cx
                .outbox
                .send(owner, TargetMail::Create(queue.clone()).into());
        }

        self.topology
            .define_subscription(self.cx, id, Some(binding.clone()));
        if binding.is_durable() {
            // Recovery deletes a subscription's queue if the definition is missing. So another
            // shard keeps the queue hidden until the definition is durable, and only copies from
            // topics reach it before then.
            self.tell_owner(id, TargetMail::Announce(queue.clone()));
            if !self.cx.owns(id) {
                self.queues.rounds_mut().write_after(self.cx, owner);
            }
        }

        // A named subscription exchanges messages with those of the same name on other nodes. Its
        // shard must know on which nodes the name has another definition.
        if binding.key.is_some() && !self.cx.owns(id) {
            let differing = self
                .queues
                .topics()
                .topics
                .elsewhere
                .differing(binding)
                .collect();
            self.cx
                .outbox
                .send(owner, TargetMail::Pair(id, differing).into());
        }
    }

    /// Ends a subscription and its consumers. Its queue stays until transactions that consumed from
    /// it are decided.
    pub fn end_subscription(&mut self, id: QueueId, reason: DiscardReason) {
        let exists = false;
        self.topology.record_outside_cluster(self.cx, id, exists);
        self.topology.define_subscription(self.cx, id, None);
        self.queues.topics_mut().unbind(self.cx, id);
        self.tell_owner(id, TargetMail::End(id, reason));
    }
}

/// Returns why a link cannot join the consumers of a subscription.
fn conflict(current: &Binding, join: &Join) -> Option<&'static str> {
    if join.is_lookup {
        Some("which must close before the subscription can be removed")
    } else if !(current.shared && join.binding.shared) {
        Some("and can have several only if all ask to share it")
    } else if !current.takes_same_messages(&join.binding) {
        Some("so its topic and filters cannot change")
    } else {
        None
    }
}

pub(super) fn check_binding(binding: &Binding) -> Result<(), Error> {
    if let Some(key) = &binding.key {
        check_key(key)?;
    }
    if binding.is_durable() && binding.topic.as_name().is_temporary() {
        return Err(Error::new(
            ErrorKind::Invalid,
            "a temporary topic cannot have a durable subscription",
        ));
    }
    Ok(())
}

fn check_key(key: &SubscriptionKey) -> Result<(), Error> {
    let client_id_bytes = key.client_id.as_ref().map_or(0, String::len);
    let name_bytes = key.name.len();

    let text = if !(1..=MAX_KEY_BYTES).contains(&name_bytes) {
        format!("a subscription name must have 1 to {MAX_KEY_BYTES} bytes, got {name_bytes}")
    } else if client_id_bytes > MAX_KEY_BYTES {
        format!(
            "a subscriber's client id must have at most {MAX_KEY_BYTES} bytes, got {client_id_bytes}"
        )
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::Invalid, text))
}
