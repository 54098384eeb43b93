//! Begins, lists and cancels replays, on the registry.

use super::{Executor, Step, conflict, invalid, missing, not_found, stopping};
use crate::replay::{
    Replayer, all_copies, as_new_replay, collect_lists, earlier_replays, keep_waiting,
    losses_in_period, new_record, source_list, subject_of, to_wall_ms,
};
use packhorse_access::{Right, Role};
use packhorse_engine::command::{
    Command, Refusal, ReplayCommand, ReplayReply, ReplayRequest, Reply,
};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Account, CommandStep, JobFilter, JobKind, JobOwner, JobRecord, JobSubject, ListsFor, Principal,
    REGISTRY, ReplayCopies, ReplayMail, ServiceEvent,
};
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::{Scope, check_not_service};
use packhorse_model::{QueueId, QueueName, Sequence, ShardId, SortedSet};
use packhorse_queue::DiscardReason;
use packhorse_selector::Selector;

/// The outcomes other than the reasons for a discard.
const OUTCOMES: [&str; 4] = ["acknowledged", "dead-lettered", "moved", "forwarded"];
/// Maximum sequence numbers that a job can select. Its record has them all.
const MAX_SEQUENCES: usize = 1_000;

/// A command to begin a replay or a restore.
pub(super) struct Order<'a> {
    pub(super) id: u64,
    pub(super) user: &'a Principal,
    pub(super) name: QueueName,
    pub(super) request: &'a ReplayRequest,
    /// The retained lists of all shards.
    pub(super) lists: &'a [ListReport],
    /// The replays whose copies are still in their targets.
    pub(super) copies: &'a [ReplayCopies],
    /// Runs the command again.
    pub(super) again: Command,
}

impl Executor<'_> {
    pub(crate) fn replayer(&mut self) -> Replayer<'_> {
        Replayer {
            state: &mut self.admin.replays,
            deleted: &mut self.admin.deleted,
            cx: self.cx,
            topology: self.topology,
            queues: self.queues,
        }
    }

    /// Ignores the event during a shutdown. The jobs continue at the next start.
    pub(crate) fn on_replay_event(&mut self, event: ServiceEvent) {
        if !self.admin.stopping {
            self.replayer().on_event(event);
        }
    }

    pub(super) fn on_replay_mail(&mut self, mut mail: ReplayMail) {
        if let ReplayMail::Lists(purpose, lists) = &mut mail {
            lists.extend(self.queues.retained_lists(self.cx));
            if let ListsFor::Command { copies, .. } | ListsFor::OtherNode { copies, .. } = purpose {
                keep_waiting(self.cx, self.queues, copies);
            }
            if self.cx.shard() != REGISTRY {
                return self
                    .cx
                    .outbox
                    .send(ShardId(self.cx.shard().0 - 1), mail.into());
            }
        }

        match mail {
            ReplayMail::Intent(id, Some(intent)) => {
                self.admin.intents.insert(id, intent);
            }
            ReplayMail::Intent(id, None) => {
                self.admin.intents.remove(&id);
            }
            ReplayMail::Lists(
                ListsFor::Command {
                    id,
                    user,
                    queue,
                    command,
                    copies,
                },
                lists,
            ) => {
                let step = self.run_with_lists(id, &user, &queue, &command, &lists, &copies);
                self.reply_unless_pending(id, step);
            }
            ReplayMail::Remove(id, intent, command) => {
                let step = self.run_with_intent(id, Principal::System, command, intent);
                self.reply_unless_pending(id, step);
            }
            ReplayMail::Store(_)
            | ReplayMail::Borrow(..)
            | ReplayMail::Stored(_)
            | ReplayMail::Serve(..)
                if self.admin.stopping => {}
            mail => self.replayer().on_mail(mail),
        }
    }

    fn reply_unless_pending(&mut self, id: u64, step: Step) {
        if let Some(reply) = step.unwrap_or_else(|refusal| Some(Reply::Refused(refusal))) {
            self.cx.outbox.post(CommandStep::Reply(reply).of(id));
        }
    }

    pub(super) fn run_replay_command(
        &mut self,
        id: u64,
        user: Principal,
        queue: String,
        command: ReplayCommand,
    ) -> Step {
        let jobs = &self.admin.replays.jobs;
        match command {
            ReplayCommand::List => {
                let name = self.optional_name(&queue)?;
                let is_named =
                    |job: &JobRecord| name.as_ref().is_none_or(|name| *name == job.queue);
                let is_viewer = self.cx.access.role(&user) == Some(Role::Viewer);
                let reports = jobs.reports(self.cx, |job| {
                    is_named(job) && (is_viewer || self.may_control(&user, job))
                });
                return reply(ReplayReply::Jobs(reports));
            }
            ReplayCommand::Cancel(_) if self.admin.stopping => return Err(stopping(None)),
            ReplayCommand::Cancel(wanted) => {
                if jobs
                    .reports(self.cx, |job| {
                        job.id == wanted && self.may_control(&user, job)
                    })
                    .is_empty()
                {
                    return Err(missing(
                        "replay-not-found",
                        format!("this node has no replay or restore {wanted}"),
                    ));
                }
                self.admin
                    .replays
                    .jobs
                    .cancel(self.cx, self.topology, wanted, id);
            }
            command => collect_lists(
                self.cx,
                ListsFor::Command {
                    id,
                    user,
                    queue,
                    command,
                    copies: all_copies(jobs),
                },
            ),
        }
        Ok(None)
    }

    fn optional_name(&self, text: &str) -> Result<Option<QueueName>, Error> {
        if text.is_empty() {
            return Ok(None);
        }
        self.former_name(text).map(Some)
    }

    /// Parses the name of a queue that may have been deleted. That of a subscription is no valid
    /// address once its queue is gone.
    fn former_name(&self, text: &str) -> Result<QueueName, Error> {
        let mut deleted = self.admin.deleted.iter();
        let is_deleted = deleted.any(|(_, queue)| queue.undo.name.as_str() == text);
        let parsed = self.topology.queue_name(text);
        if is_deleted || (parsed.is_err() && text.contains("::")) {
            return Ok(QueueName::new(text)?);
        }
        parsed
    }

    /// Returns whether a user may see and cancel a job: its own, or one that fills a queue which it
    /// manages.
    fn may_control(&self, user: &Principal, job: &JobRecord) -> bool {
        let owner = job.owner.as_ref().map(|owner| &owner.account);
        let is_owner = owner.is_some() && owner == Account::of(user).as_ref();
        let target = job
            .target
            .and_then(|id| self.topology.directory().by_id(id));

        is_owner
            || self.cx.access.role(user) == Some(Role::Admin)
            || target.is_some_and(|queue| {
                self.need_on(user, Right::Manage, self.topology.scope_of(queue))
                    .is_ok()
            })
    }

    fn run_with_lists(
        &mut self,
        id: u64,
        user: &Principal,
        queue: &str,
        command: &ReplayCommand,
        lists: &[ListReport],
        copies: &[ReplayCopies],
    ) -> Step {
        let (ReplayCommand::Replay(request) | ReplayCommand::Restore(request)) = command else {
            let name = self.optional_name(queue)?;
            return reply(ReplayReply::Restorable(self.list_restorable(
                user,
                name.as_ref(),
                lists,
            )));
        };
        if self.admin.stopping {
            return Err(stopping(None));
        }

        let order = Order {
            id,
            user,
            name: self.former_name(queue)?,
            request,
            lists,
            copies,
            again: Command::As {
                user: user.clone(),
                command: Box::new(command.clone().on(queue)),
            },
        };
        match command {
            ReplayCommand::Restore(_) => self.restore(order),
            _ if request.is_from_deleted => self.replay_deleted(order),
            _ => self.replay(order),
        }
    }

    fn replay(&mut self, order: Order<'_>) -> Step {
        let Some(queue) = self
            .topology
            .directory()
            .by_name(order.name.as_str())
            .cloned()
        else {
            return self.replay_deleted(order);
        };
        let scope = self.topology.scope_of(&queue);
        self.need_on(order.user, Right::Manage, scope)?;

        let lists = self.admin.deleted.lists_of_queue(order.lists, queue.id);
        let mut record = self.new_job(&order, JobKind::Replay, scope, &lists)?;
        let subject = subject_of(self.topology, queue.id);
        self.choose_sources(order.request, &mut record, subject)?;
        if lists.is_empty() && order.request.sequences_on.is_none() {
            let detail = format!(
                "queue \"{}\" has no retention; `packhorse queue update --retain` keeps its messages from now on",
                order.name
            );
            if record.unopened.is_empty() {
                return Err(missing("nothing-retained", detail));
            }
            record.notes.push(detail);
        }
        self.begin_job(order, record)
    }

    /// Replays what the latest queue of a name has retained, into another queue.
    fn replay_deleted(&mut self, order: Order<'_>) -> Step {
        let Order { user, ref name, .. } = order;
        let deleted = &self.admin.deleted;
        let mut latest = deleted
            .iter()
            .filter(|(id, queue)| {
                queue.undo.name == *name && self.need_on_deleted(user, Right::Manage, *id).is_ok()
            })
            .map(|(_, queue)| &queue.undo)
            .max_by_key(|undo| undo.deleted_ms);

        // A queue that a client has deleted has no undo record.
        let ended = deleted.lists_of_removal(order.lists, name, 0).into_iter();
        let ended_ms = ended
            .filter(|list| self.need_on_list(user, Right::Manage, list).is_ok())
            .filter_map(|list| Some(to_wall_ms(self.cx, list.deleted_ms?)))
            .max();
        latest.take_if(|undo| Some(undo.deleted_ms) < ended_ms);

        let removal = latest.map_or(0, |undo| undo.id);
        let undo = latest.cloned();
        let scope = match &undo {
            Some(undo) => undo.scope(),
            None => Scope::pattern(name.as_str()),
        };
        let anycast_address = latest.and_then(|undo| undo.anycast_address());
        self.need_on(user, Right::Manage, scope)?;

        let lists = deleted.lists_of_removal(order.lists, name, removal);
        let is_known = latest.is_some()
            || lists
                .iter()
                .any(|list| self.need_on_list(user, Right::Manage, list).is_ok());
        if !is_known {
            return Err(not_found(name.as_str()));
        }
        if order.request.to.is_none() {
            let advice = match latest {
                Some(_) => "restore it first, or name a target",
                None => "name another queue as the target",
            };
            let detail = format!("queue \"{name}\" was deleted; {advice}");
            return Err(missing("queue-not-found", detail));
        }

        let mut record = self.new_job(&order, JobKind::Replay, scope, &lists)?;
        if let Some(address) = anycast_address {
            self.require_former_address(user, &mut record, address)?;
        }
        let subject = JobSubject::Deleted {
            name: name.clone(),
            removal,
        };
        self.choose_sources(order.request, &mut record, Some(subject))?;
        self.begin_job(order, record)
    }

    /// Decides which nodes a replay reads from. A queue without a `subject` exists only on this one.
    fn choose_sources(
        &self,
        request: &ReplayRequest,
        record: &mut JobRecord,
        subject: Option<JobSubject>,
    ) -> Result<(), Refusal> {
        let Some(name) = &request.sequences_on else {
            if let Some(subject) = subject {
                self.include_other_nodes(record, &subject);
            }
            return Ok(());
        };

        let mut others = self.cx.members.others.iter();
        let node = others.find_map(|(id, member)| (member.name == *name).then_some(*id));
        let Some(source) = node.zip(subject) else {
            let detail = format!(
                "queue \"{}\" has no messages on a node {name:?}",
                record.queue
            );
            return Err(invalid("invalid-argument", detail));
        };
        record.lists.clear();
        record.unopened = std::iter::once(source).collect();
        Ok(())
    }

    pub(super) fn include_other_nodes(&self, record: &mut JobRecord, subject: &JobSubject) {
        // Each node has its own sequence numbers.
        if !record.extension.0.sequences.is_empty() {
            return;
        }

        let nodes = self.cx.members.others.keys().copied();
        record.unopened = nodes.map(|node| (node, subject.clone())).collect();
    }

    /// Checks an order for the queue with the permissions of `scope`, and returns its job, which
    /// has no target yet.
    pub(super) fn new_job(
        &mut self,
        order: &Order<'_>,
        kind: JobKind,
        scope: Scope<'_>,
        lists: &[&ListReport],
    ) -> Result<JobRecord, Refusal> {
        let mut record = new_record(self.cx, kind, &order.name);
        record.lists = lists
            .iter()
            .map(|list| source_list(self.cx, list))
            .collect();
        if let Some(to) = &order.request.to {
            record.to = self.topology.queue_name(to)?;
            record.is_target_explicit = true;
        }

        // To undo a removal takes no more rights than the removal did.
        let mut sends_to = None;
        if record.kind == JobKind::Replay || record.is_target_explicit {
            self.need_target(order.user, record.to.as_str())?;
            let target = self.topology.directory().by_name(record.to.as_str());
            sends_to = Some(
                target
                    .map_or(record.to.as_str(), |queue| queue.address())
                    .to_owned(),
            );
        }
        record.owner = Account::of(order.user).map(|account| JobOwner {
            account,
            manages: scope.name.into(),
            anycast_address: self
                .topology
                .forwarding()
                .address_of_queue(scope.name)
                .cloned(),
            sends_to,
        });

        record.filter = filter_of(order.request)?;
        if record.filter.selector.is_some() {
            // The number of matches would reveal the properties.
            self.topology
                .authorize(&self.cx.access, order.user, Right::Browse, scope)
                .map_err(Error::from)?;
        }

        let extension = &mut record.extension.0;
        extension.sequences = sequences_of(order.request)?;
        if record.kind == JobKind::Restore && extension.sequences.is_empty() {
            extension.losses = losses_in_period(self.cx, lists, &record.filter);
        }
        extension.is_repeated = order.request.is_repeated;

        if let Some(new) = as_new_replay(&record)
            && let Ok(target) = self.find(record.to.as_str())
        {
            let jobs = &self.admin.replays.jobs;
            record.extension.0.earlier = earlier_replays(jobs, order.copies, &new, target);
        }

        check_not_service(record.to.as_str())?;
        self.check_lists_are_free(&record)?;
        self.admin.replays.jobs.check_limit()?;
        Ok(record)
    }

    /// Makes a job depend on the rights on the anycast address of its deleted queue.
    pub(super) fn require_former_address(
        &self,
        user: &Principal,
        job: &mut JobRecord,
        address: QueueName,
    ) -> Result<(), Error> {
        if job.filter.selector.is_some() {
            self.cx
                .access
                .authorize(user, Right::Browse, address.as_str())?;
        }
        if let Some(owner) = &mut job.owner {
            owner.anycast_address = Some(address);
        }
        Ok(())
    }

    pub(super) fn check_lists_are_free(&self, record: &JobRecord) -> Result<(), Refusal> {
        let name = &record.queue;
        for list in &record.lists {
            if self.admin.replays.drain.is_handing_over(list.id.queue) {
                let detail = format!(
                    "a drain is moving the retained messages of queue \"{name}\" to another node; try again when it is complete"
                );
                return Err(conflict("node-draining", detail));
            }
        }

        if record.kind == JobKind::Restore && self.admin.replays.jobs.is_restoring(record) {
            let detail = format!("queue \"{name}\" is being restored; wait for that or cancel it");
            return Err(conflict("restore-running", detail));
        }
        Ok(())
    }

    /// Gives a job its target, unless it has one or is a dry run, and begins it.
    pub(super) fn begin_job(&mut self, order: Order<'_>, mut record: JobRecord) -> Step {
        if !order.request.is_dry_run && record.target.is_none() {
            let Ok(target) = self.find(record.to.as_str()) else {
                return self.create_target(order.id, order.user, record.to, order.again);
            };
            if target.is_transient() {
                let detail = format!(
                    "queue \"{}\" is temporary, so a crash would lose the messages; name another target",
                    record.to
                );
                return Err(invalid("temporary-queue", detail));
            }
            record.target = Some(target);
        }

        self.admin
            .replays
            .jobs
            .begin(self.cx, self.topology, record, Some(order.id));
        Ok(None)
    }

    /// Checks a right on the messages of a retained list, whose queue may have been deleted.
    pub(super) fn need_on_list(
        &self,
        user: &Principal,
        right: Right,
        list: &ListReport,
    ) -> Result<(), Error> {
        match self.topology.directory().by_name(list.name.as_str()) {
            Some(queue) if queue.id == list.queue => {
                self.need_on(user, right, self.topology.scope_of(queue))
            }
            _ => self.need_on_deleted(user, right, list.queue),
        }
    }

    pub(super) fn need_on_deleted(
        &self,
        user: &Principal,
        right: Right,
        id: QueueId,
    ) -> Result<(), Error> {
        if let Some(queue) = self.admin.deleted.get(id) {
            self.topology
                .authorize(&self.cx.access, user, right, queue.undo.scope())?;
            if let Some(address) = queue.undo.anycast_address() {
                self.cx.access.authorize(user, right, address.as_str())?;
            }
        }
        if self
            .admin
            .deleted
            .admits(self.cx, self.topology, user, right, id)
        {
            return Ok(());
        }

        let text = "the messages belong to a deleted queue; only its users and administrators can read or manage them";
        Err(Error::new(ErrorKind::Unauthorized, text))
    }
}

fn reply(reply: ReplayReply) -> Step {
    Ok(Some(Reply::Replay(reply)))
}

/// Returns the sequence numbers of a request in ascending order.
fn sequences_of(request: &ReplayRequest) -> Result<Vec<Sequence>, Refusal> {
    let sequences = SortedSet::from_iter(request.sequences.iter().copied());
    if sequences.len() > MAX_SEQUENCES {
        let detail = format!(
            "at most {MAX_SEQUENCES} messages can be named by their sequence numbers, got {}; use a selector or a period",
            sequences.len()
        );
        return Err(invalid("invalid-argument", detail));
    }
    Ok(sequences.into_iter().collect())
}

fn filter_of(request: &ReplayRequest) -> Result<JobFilter, Refusal> {
    let selector = request
        .selector
        .clone()
        .filter(|text| !text.trim().is_empty());
    if let Some(Err(error)) = selector.as_deref().map(Selector::parse) {
        return Err(invalid("invalid-selector", error.to_string()));
    }
    if let (Some(since_ms), Some(until_ms)) = (request.since_ms, request.until_ms)
        && since_ms > until_ms
    {
        let detail = format!(
            "since must not be after until, but is {} ms later",
            since_ms - until_ms
        );
        return Err(invalid("invalid-argument", detail));
    }

    let mut outcomes = Vec::from_iter(
        OUTCOMES
            .into_iter()
            .chain(DiscardReason::ALL.map(DiscardReason::as_str))
            .map(String::from),
    );
    if let Some(unknown) = request
        .outcomes
        .iter()
        .find(|outcome| !outcomes.contains(outcome))
    {
        let detail = format!(
            "outcome must be one of {}, got \"{unknown:.40}\"",
            outcomes.join(", ")
        );
        return Err(invalid("invalid-argument", detail));
    }
    outcomes.retain(|outcome| request.outcomes.contains(outcome));

    Ok(JobFilter {
        since_ms: request.since_ms,
        until_ms: request.until_ms,
        selector,
        outcomes,
    })
}
