//! Commands about topics and subscriptions, on the registry. The rights on a topic also govern its
//! subscriptions.

use super::declare::AwaitingQueue;
use super::{Executor, Step, conflict, invalid, missing};
use packhorse_access::Right;
use packhorse_artemis::Filter;
use packhorse_catalog::{self as catalog, Kind};
use packhorse_engine::command::{
    Command, Refusal, Reply, SubscriptionDefinition, SubscriptionReport, TopicCommand, TopicReply,
    TopicTotals,
};
use packhorse_engine::mail::{
    Binding, ClientKey, CommandStep, Definer, Deleter, Origin, Principal, REGISTRY,
    SubscriptionKey, TargetMail,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::{Record, Scope, Waiter, check_new_name, check_publishable};
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, Pattern, QueueId, QueueKind, QueueName};
use packhorse_queue::DiscardReason;
use packhorse_routing::subscribes_to;
use packhorse_selector::Selector;
use std::sync::Arc;

impl Executor<'_> {
    pub(super) fn run_topic_command(
        &mut self,
        id: u64,
        user: &Principal,
        command: TopicCommand,
    ) -> Step {
        match command {
            TopicCommand::List { after, limit } => {
                let all = self.topology.directory().topics(after.as_deref());
                let visible =
                    all.filter(|topic| self.may_see(user, Scope::pattern(topic.name.as_str())));
                page(
                    visible.filter_map(|topic| self.queues.topics().topic_report(topic.id)),
                    limit,
                    TopicReply::Topics,
                )
            }
            TopicCommand::Get(name) => {
                let name = self.topic_name(&name)?;
                if !self.may_see(user, Scope::pattern(name.as_str())) {
                    self.need_on(user, Right::Browse, Scope::pattern(name.as_str()))?;
                }
                self.report_existing_topic(&name)
            }
            TopicCommand::Put(name) => self.put_topic(id, user, name),
            TopicCommand::Delete { name, force } => {
                self.delete_topic(id, user, &self.topic_name(&name)?, force)
            }
            TopicCommand::SubscriptionList {
                topic,
                after,
                limit,
            } => {
                let topic = topic.map(|topic| self.topic_name(&topic)).transpose()?;
                let listed = self.subscriptions(user, after.as_deref());
                let listed = listed.filter(|(_, binding)| {
                    topic
                        .as_ref()
                        .is_none_or(|topic| subscribes_to(&binding.topic, topic))
                });
                page(
                    listed.map(|(queue, binding)| self.subscription_report(queue, binding)),
                    limit,
                    TopicReply::Subscriptions,
                )
            }
            TopicCommand::SubscriptionGet(name) => {
                let (queue, binding) = self.named_subscription(user, &name)?;
                let report = self.subscription_report(queue, binding);
                let new = false;
                reply(TopicReply::Subscription(Box::new(report), new))
            }
            TopicCommand::SubscriptionPut(definition) => {
                self.put_subscription(id, user, definition)
            }
            TopicCommand::SubscriptionDelete { name, force } => {
                self.delete_subscription(id, user, &name, force)
            }
            TopicCommand::Totals(limit) => reply(TopicReply::Totals(self.topic_totals(limit))),
        }
    }

    pub(super) fn topic_name(&self, text: &str) -> Result<QueueName, Refusal> {
        let bare_is_topic = true;
        match self.topology.link_address(text, bare_is_topic)? {
            Address::Topic(name) => Ok(name),
            Address::Queue(_) => Err(invalid(
                "invalid-name",
                format!("\"{text}\" names a queue, not a topic"),
            )),
        }
    }

    pub(super) fn topic_id(&self, name: &QueueName) -> Option<QueueId> {
        self.topology
            .directory()
            .topic(name.as_str())
            .map(|topic| topic.id)
    }

    fn report_existing_topic(&self, name: &QueueName) -> Step {
        let new = false;
        self.report_topic(name, new)
    }

    pub(super) fn report_topic(&self, name: &QueueName, new: bool) -> Step {
        let report = self
            .topic_id(name)
            .and_then(|topic| self.queues.topics().topic_report(topic));
        reply(TopicReply::Topic(
            report.ok_or_else(|| no_topic(name))?,
            new,
        ))
    }

    fn put_topic(&mut self, id: u64, user: &Principal, text: String) -> Step {
        let name = self.topic_name(&text)?;
        self.need_on(user, Right::Create, Scope::pattern(name.as_str()))?;

        if let Some(topic) = self.topic_id(&name) {
            let new = self.admin.creators.remove(&id);
            return match self.report_topic(&name, new)? {
                Some(reply) if self.is_unacknowledged(topic) => {
                    let next = Due::mail(REGISTRY, CommandStep::Reply(reply).of(id));
                    self.continue_when_acknowledged(id, topic, new, next)
                }
                reply => Ok(reply),
            };
        }
        if !self.is_in_cluster() || name.is_temporary() {
            return self.create_topic(id, user, name, AwaitingQueue::Topic);
        }

        self.check_first_creation(id, QueueKind::Topic)?;
        check_publishable(&Address::Topic(name.clone()))?;
        check_new_name(&name)?;
        self.topology
            .check_creation(self.cx, user.user(), QueueKind::Topic, &name)?;

        let record = Record::plain(user.user()).encode();
        let change = catalog::Command::new()
            .if_absent(Kind::Topic, name.as_str())
            .put(Kind::Topic, name.as_str(), record);
        let command = Command::Topics(TopicCommand::Put(text));
        self.propose_for(id, user, command, change, CommandStep::Created)
    }

    fn create_topic(
        &mut self,
        id: u64,
        user: &Principal,
        name: QueueName,
        then: AwaitingQueue,
    ) -> Step {
        self.need_on(user, Right::Create, Scope::pattern(name.as_str()))?;
        let address = Address::Topic(name);
        check_publishable(&address)?;
        self.admin.awaiting_queue.insert(id, then);
        self.topology
            .require_address(self.cx, user, address, Waiter::Command(id));
        Ok(None)
    }

    fn delete_topic(&mut self, id: u64, user: &Principal, name: &QueueName, force: bool) -> Step {
        self.need_on(user, Right::Delete, Scope::pattern(name.as_str()))?;
        let queue = self
            .topic_id(name)
            .and_then(|topic| self.queues.get(topic))
            .ok_or_else(|| self.qualify_absence(no_topic(name)))?;
        let topic = queue.id();
        if self.is_shared(topic) {
            return self.delete_everywhere(topic, Deleter::TopicCommand(id), force, None);
        }

        let stats = queue.stats();
        if queue.in_doubt() {
            let detail = format!(
                "in-doubt transactions publish to topic \"{name}\"; decide them first (packhorse tx list)"
            );
            return Err(conflict("topic-in-doubt", detail));
        }

        let backlogs: Vec<_> = self
            .queues
            .topics()
            .exact_subscriptions(name)
            .map(|queue| self.backlog(queue))
            .collect();
        let subscriptions = backlogs.len();
        let messages = stats.depth + stats.staged + backlogs.iter().sum::<u64>();
        if !force && (subscriptions > 0 || messages > 0) {
            let detail = format!(
                "topic \"{name}\" has {subscriptions} subscriptions and {messages} messages; delete with force to lose them"
            );
            return Err(conflict("topic-in-use", detail));
        }

        if self.queues.has_record_in_flight(topic) {
            let again = TopicCommand::Delete {
                name: format!("topic://{name}"),
                force,
            };
            self.admin
                .deletions
                .insert(id, (topic, Command::Topics(again)));
            return Ok(None);
        }

        for queue in Vec::from_iter(self.queues.topics().exact_subscriptions(name)) {
            self.apply_intent_to_subscription(id, queue);
        }
        self.queues
            .lifecycle()
            .delete(self.cx, topic, DiscardReason::TopicDeleted);
        let reply = Reply::Topics(TopicReply::Deleted(name.to_string(), messages));
        self.continue_when_defined(CommandStep::Reply(reply).of(id))
    }

    /// Returns the subscriptions that a user may see, in the order of their queues' names.
    fn subscriptions<'s>(
        &'s self,
        user: &'s Principal,
        after: Option<&'s str>,
    ) -> impl Iterator<Item = (QueueId, &'s Binding)> {
        let queues = self.queues.topics().subscriptions_by_name(after);
        let all =
            queues.filter_map(|(_, id)| Some((*id, &**self.topology.subscriptions().by_id(*id)?)));
        all.filter(move |(_, binding)| self.may_see(user, Scope::pattern(binding.topic.as_str())))
    }

    /// Finds the one subscription that `text` names: by its queue, by its own name, or as
    /// `CLIENT/NAME` or `CLIENT.NAME`.
    pub(super) fn named_subscription<'s>(
        &'s self,
        user: &'s Principal,
        text: &str,
    ) -> Result<(QueueId, &'s Binding), Refusal> {
        let is_its_queue = |id| {
            self.queues
                .topics()
                .describe(id)
                .is_some_and(|(name, _)| name.as_str() == text)
        };
        let is_named = |key: &SubscriptionKey| {
            let SubscriptionKey {
                client_id, name, ..
            } = key;
            let qualified = client_id
                .as_ref()
                .and_then(|client| text.strip_prefix(client.as_str())?.strip_prefix(['/', '.']));
            text == name || qualified == Some(name.as_str())
        };

        let mut found = self.subscriptions(user, None).filter(|(queue, binding)| {
            is_its_queue(*queue) || binding.key.as_ref().is_some_and(is_named)
        });
        match (found.next(), found.count()) {
            (Some(only), 0) => Ok(only),
            (Some(_), others) => {
                let detail = format!(
                    "{} subscriptions are named {text:?}; give the queue that `packhorse subscription list` shows",
                    others + 1
                );
                Err(conflict("subscription-ambiguous", detail))
            }
            (None, _) => Err(missing(
                "subscription-not-found",
                format!("there is no subscription {text:?}"),
            )),
        }
    }

    /// Creates a durable subscription, unless an equal one exists. If its topic is missing, creates
    /// that first and runs the command again.
    fn put_subscription(
        &mut self,
        id: u64,
        user: &Principal,
        definition: SubscriptionDefinition,
    ) -> Step {
        let topic = Pattern::of_topic(&self.topic_name(&definition.topic)?);
        self.need_on(user, Right::Receive, Scope::pattern(topic.as_str()))?;
        let (key, wanted) = durable_binding(topic.clone(), &definition)?;

        let existing = self.queues.topics().find_subscription(self.topology, &key);
        if existing.is_none() {
            self.check_first_creation(id, QueueKind::Subscription)?;
        }
        let new = self.admin.creators.remove(&id) || existing.is_none();
        let command = Command::Topics(TopicCommand::SubscriptionPut(definition));
        let queue = match existing {
            Some((queue, current)) if current.takes_same_messages(&wanted) => {
                let mut subscriptions = self.queues.subscriptions(self.cx, self.topology);
                let amended = Binding {
                    shared: current.shared,
                    ..wanted.clone()
                };
                if let Some(change) = subscriptions.amendment(queue, &amended) {
                    return self.propose_for(id, user, command, change, CommandStep::Run);
                }
                subscriptions.update_origin(queue, &wanted.origin);
                queue
            }
            Some(_) => {
                let detail = format!("{key} exists with another topic or filter; delete it first");
                return Err(conflict("subscription-exists", detail));
            }
            None if topic.has_wildcards() || self.topic_id(topic.as_name()).is_some() => {
                if topic.has_wildcards() {
                    check_new_name(topic.as_name())?;
                }
                let is_in_cluster = self.is_in_cluster();
                let mut subscriptions = self.queues.subscriptions(self.cx, self.topology);
                if is_in_cluster {
                    let change = subscriptions.creation(user, &wanted)?;
                    return self.propose_for(id, user, command, change, CommandStep::Created);
                }
                subscriptions.create_subscription(user, &wanted, REGISTRY)?
            }
            None => {
                let again = AwaitingQueue::Retry(Command::As {
                    user: user.clone(),
                    command: Box::new(command),
                });
                return self.create_topic(id, user, topic.as_name().clone(), again);
            }
        };

        let binding = self
            .topology
            .subscriptions()
            .by_id(queue)
            .map_or(&wanted, Arc::as_ref);
        let report = self.subscription_report(queue, binding);
        let reply = Reply::Topics(TopicReply::Subscription(Box::new(report), new));
        let next = self.reply_via_owner(queue, id, reply);
        if self.is_unacknowledged(queue) {
            return self.continue_when_acknowledged(id, queue, new, next);
        }
        self.cx.when_durable(next);
        Ok(None)
    }

    fn delete_subscription(&mut self, id: u64, user: &Principal, name: &str, force: bool) -> Step {
        let (queue, binding) = self
            .named_subscription(user, name)
            .map_err(|refusal| self.qualify_absence(refusal))?;
        self.need_on(user, Right::Delete, Scope::pattern(binding.topic.as_str()))?;
        if self.is_shared(queue) {
            return self.delete_everywhere(queue, Deleter::TopicCommand(id), force, None);
        }

        let SubscriptionReport {
            queue: name,
            messages,
            consumers,
            ..
        } = self.subscription_report(queue, binding);
        if !force && (messages > 0 || consumers > 0) {
            let detail = format!(
                "subscription \"{name}\" holds {messages} messages and has {consumers} consumers; delete with force to lose them"
            );
            return Err(conflict("subscription-in-use", detail));
        }
        if !force && self.queues.topics().is_active_elsewhere(queue) {
            let detail =
                format!("subscription \"{name}\" has a consumer on another node; close that first");
            return Err(conflict("subscription-in-use", detail));
        }

        self.apply_intent_to_subscription(id, queue);
        self.queues
            .subscriptions(self.cx, self.topology)
            .end_subscription(queue, DiscardReason::Unsubscribed);
        let reply = Reply::Topics(TopicReply::Deleted(name, messages));
        self.cx.when_defined(self.reply_via_owner(queue, id, reply));
        Ok(None)
    }

    fn subscription_report(&self, id: QueueId, binding: &Binding) -> SubscriptionReport {
        let (name, (messages, bytes)) = self
            .queues
            .topics()
            .describe(id)
            .expect("a listed subscription has a queue");

        let definition = SubscriptionDefinition {
            topic: binding.topic.to_string(),
            name: binding.key.as_ref().map(|key| key.name.clone()),
            client_id: binding.key.as_ref().and_then(|key| key.client_id.clone()),
            shared: binding.shared,
            selector: binding.selector_text().map(String::from),
            no_local: binding.no_local.is_some(),
            is_client_defined: !self.topology.is_configured(self.cx, id, &Principal::System),
            core_filter: binding.origin.core_filter.clone(),
        };

        SubscriptionReport {
            queue: name.to_string(),
            definition,
            durable: binding.is_durable(),
            consumers: self.queues.topics().consumers(id),
            messages,
            bytes,
        }
    }

    fn backlog(&self, subscription: QueueId) -> u64 {
        self.queues
            .topics()
            .describe(subscription)
            .map_or(0, |(_, (messages, _))| messages)
    }

    fn topic_totals(&self, limit: usize) -> TopicTotals {
        let directory = self.topology.directory();
        let topics = self.queues.topics();
        let lasting = directory
            .topics(None)
            .filter(|topic| !topic.id.is_transient());
        let reports = lasting.filter_map(|topic| topics.topic_report(topic.id));
        let durable = topics
            .bindings()
            .filter(|(_, binding)| binding.is_durable());
        let backlogs = topics.bindings().map(|(queue, _)| self.backlog(queue));

        TopicTotals {
            temporary_destinations: directory.count_temporary() as u64,
            first: reports.take(limit).collect(),
            topics: directory.topics(None).count() as u64,
            subscriptions: topics.bindings().count() as u64,
            durable_subscriptions: durable.count() as u64,
            subscription_messages: backlogs.sum(),
        }
    }

    /// Returns a reply that travels through the shard of a subscription's queue and back.
    ///
    /// Mail keeps its order, so that shard has created or deleted the queue, and announced that,
    /// before the reply arrives. The caller's next command therefore sees the change.
    fn reply_via_owner(&self, queue: QueueId, id: u64, reply: Reply) -> Due {
        let reply = Box::new(CommandStep::Reply(reply).of(id));
        Due::mail(
            self.cx.outbox.owner(queue),
            TargetMail::Forward(REGISTRY, reply).into(),
        )
    }
}

fn durable_binding(
    topic: Pattern,
    definition: &SubscriptionDefinition,
) -> Result<(SubscriptionKey, Binding), Refusal> {
    let SubscriptionDefinition {
        name,
        client_id,
        shared,
        selector,
        no_local,
        ..
    } = definition.clone();
    let selector = selector
        .filter(|text| !text.trim().is_empty())
        .map(|text| Selector::parse(&text).map(Arc::new));
    let selector = selector
        .transpose()
        .map_err(|error| invalid("invalid-selector", error.to_string()))?;

    if no_local && client_id.is_none() {
        return Err(invalid(
            "invalid-argument",
            "a no-local subscription must have a client id".into(),
        ));
    }

    let shared = shared || client_id.is_none();
    let no_local = if no_local {
        client_id.as_deref().map(ClientKey::of)
    } else {
        None
    };
    let key = SubscriptionKey {
        client_id,
        name: name.unwrap_or_default(),
        durable: true,
    };
    let definer = if definition.is_client_defined {
        Definer::Client
    } else {
        Definer::Operator
    };
    let origin = Origin {
        definer,
        core_filter: definition.core_filter.clone(),
    };
    let binding = Binding {
        key: Some(key.clone()),
        shared,
        topic,
        selector,
        no_local,
        origin,
    };

    check_core_filter(&binding)?;
    Ok((key, binding))
}

/// Fails if the filter text for Artemis Core clients is too long, or disagrees with the
/// subscription's selector and no-local option.
fn check_core_filter(binding: &Binding) -> Result<(), Refusal> {
    let Some(text) = &binding.origin.core_filter else {
        return Ok(());
    };

    let filter = Filter::parse(text);
    let has_selector = |filter: &Filter| filter.selector.trim() == binding.written_selector();
    let is_equivalent = (has_selector(&filter) || has_selector(&filter.with_exact_division()))
        && filter.no_local.as_deref().map(ClientKey::of) == binding.no_local;
    if is_equivalent && text.len() <= Filter::MAX_BYTES {
        return Ok(());
    }

    let detail = format!(
        "core_filter must say the same as selector and no_local, got \"{text:.200}\"; leave it out"
    );
    Err(invalid("invalid-selector", detail))
}

fn page<T>(
    mut items: impl Iterator<Item = T>,
    limit: usize,
    wrap: fn(Vec<T>, bool) -> TopicReply,
) -> Step {
    let page = items.by_ref().take(limit).collect();
    let has_more = items.next().is_some();
    reply(wrap(page, has_more))
}

fn reply(reply: TopicReply) -> Step {
    Ok(Some(Reply::Topics(reply)))
}

fn no_topic(name: &QueueName) -> Refusal {
    missing("topic-not-found", format!("there is no topic \"{name}\""))
}
