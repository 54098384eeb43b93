//! Undoes an operator's purge or deletion, on the registry.
//!
//! A deleted queue first gets its definitions back. That adds only what is missing, so each node of
//! a cluster can repeat it. A job then moves this node's messages, together with those that other nodes
//! had fetched from it.

use super::replay::Order;
use super::{Executor, Step, conflict, invalid, missing};
use crate::definitions::find_local;
use crate::replay::to_wall_ms;
use packhorse_access::{Right, Role};
use packhorse_catalog::{self as catalog, ExchangeBinding, Key, Kind};
use packhorse_engine::command::{Refusal, ReplayCommand, Restorable};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Account, CommandStep, DefinitionsMail, JobKind, JobRecord, JobSubject, Principal, REGISTRY,
    ReplayMail, TargetMail, UndoRecord,
};
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::{Record, Scope, check_current, command_in_host};
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, PolicyPatch, QueueId, QueueKind, QueueName, SortedMap, SortedSet, sort_by,
};
use std::cmp::Reverse;

/// The routes of an undo record that the catalog lacks.
struct MissingRoutes {
    command: catalog::Command,
    /// The bindings whose exchange has been deleted.
    orphans: usize,
}

/// What is known about the owner of a deleted queue.
#[derive(Clone, Copy)]
struct FormerQueue<'a> {
    name: &'a QueueName,
    /// The name that permissions apply to.
    address: &'a str,
    creator: Option<&'a Account>,
}

/// Fails if the first of a name's removals has no messages, and another one has. Either may be
/// meant, and the first would restore nothing.
fn check_latest_has_messages(removals: &[Restorable]) -> Result<(), Refusal> {
    if let Some(latest) = removals.first()
        && latest.messages == 0
        && let Some(older) = removals.iter().find(|removal| removal.messages > 0)
    {
        let detail = format!(
            "the latest removal of queue \"{}\" has no messages, but an older one has {}; restore those with --removal {}, or choose the latest with --removal {}",
            latest.queue, older.messages, older.removal, latest.removal
        );
        return Err(conflict("removal-is-empty", detail));
    }
    Ok(())
}

impl Executor<'_> {
    /// Lists what a user can restore, in the order of [`ReplayReply::Restorable`].
    ///
    /// [`ReplayReply::Restorable`]: packhorse_engine::command::ReplayReply::Restorable
    pub(super) fn list_restorable(
        &self,
        user: &Principal,
        name: Option<&QueueName>,
        lists: &[ListReport],
    ) -> Vec<Restorable> {
        let mut all = self.restorable_deletions(user, name, lists);
        for list in lists {
            let is_wanted = name.is_none_or(|name| *name == list.name)
                && has_removals(list)
                && (list.deleted_ms.is_some() || self.find(list.name.as_str()) == Ok(list.queue))
                && self.admin.deleted.get(list.queue).is_none()
                && self.need_on_list(user, Right::Manage, list).is_ok();
            if is_wanted {
                let loss = list.losses.first();
                let removed_ms = list.undo.oldest_ms.or(loss.map(|loss| loss.oldest_ms));
                let removed_ms = removed_ms.unwrap_or(list.now_ms);
                let until_ms = list.undo_ends_ms.or(loss.map(|loss| loss.until_ms));
                let until_ms = until_ms.unwrap_or(removed_ms.saturating_add(list.undo_ms));
                all.push(Restorable {
                    queue: list.name.to_string(),
                    removal: 0,
                    messages: list.undo.messages,
                    removed_ms: to_wall_ms(self.cx, removed_ms),
                    until_ms: to_wall_ms(self.cx, until_ms),
                    user: None,
                    was_exclusive: false,
                });
            }
        }

        let rank = |item: &Restorable| (item.removal != 0, Reverse(item.removed_ms));
        sort_by(&mut all, |a, b| {
            a.queue.cmp(&b.queue).then(rank(a).cmp(&rank(b)))
        });
        all
    }

    fn restorable_deletions(
        &self,
        user: &Principal,
        name: Option<&QueueName>,
        lists: &[ListReport],
    ) -> Vec<Restorable> {
        let lists = SortedMap::from_iter(lists.iter().map(|list| (list.queue, list)));

        // After a drain, one deletion can have several lists.
        let mut deletions = SortedMap::<(&QueueName, u64), Restorable>::new();
        for (id, queue) in self.admin.deleted.iter() {
            let undo = &queue.undo;
            let list = lists.get(&id).filter(|list| has_removals(list));
            let has_definition =
                queue.heir.is_none() && !undo.is_exclusive && self.cx.wall_ms() < undo.until_ms();
            let is_wanted = name.is_none_or(|name| *name == undo.name)
                && !undo.is_permanent
                && (list.is_some() || has_definition)
                && self.need_on_deleted(user, Right::Manage, id).is_ok();
            if !is_wanted {
                continue;
            }

            let deletion = deletions.entry((&undo.name, undo.id)).or_default();
            deletion.queue = undo.name.to_string();
            deletion.removal = undo.id;
            deletion.messages += list.map_or(0, |list| list.undo.messages);
            deletion.removed_ms = undo.deleted_ms;
            deletion.until_ms = undo.until_ms();
            deletion.was_exclusive = undo.is_exclusive;
            deletion.user = undo.deleter.as_ref().map(|user| user.name.clone());
        }
        deletions.into_values().collect()
    }

    pub(super) fn restore(&mut self, order: Order<'_>) -> Step {
        let name = &order.name;
        let restorable = self.list_restorable(order.user, Some(name), order.lists);
        if order.request.removal.is_none() {
            check_latest_has_messages(&restorable)?;
        }

        let mut removals = restorable.iter().map(|item| item.removal);
        let listed = match order.request.removal {
            Some(wanted) => removals.find(|removal| *removal == wanted),
            None => removals.next(),
        };
        let Some(removal) = listed.or_else(|| self.deletion_with_remote_part(&order)) else {
            self.need_on(
                order.user,
                Right::Manage,
                self.topology.scope_by_name(name.as_str()),
            )?;
            return Err(self.nothing_to_restore(&order));
        };

        let undo = self
            .admin
            .deleted
            .iter()
            .map(|(_, queue)| &queue.undo)
            .find(|undo| undo.id == removal && undo.name == *name)
            .cloned();
        match undo {
            Some(undo) => self.restore_deleted(order, &undo),
            None => self.restore_purged(order),
        }
    }

    /// Returns the deletion that an order names, if other nodes may still have messages that they
    /// had fetched from this one.
    fn deletion_with_remote_part(&self, order: &Order<'_>) -> Option<u64> {
        let removal = order.request.removal?;
        if self.cx.members.others.is_empty() {
            return None;
        }

        let is_restorable = self.admin.deleted.iter().any(|(id, queue)| {
            queue.undo.id == removal
                && queue.undo.name == order.name
                && !queue.undo.is_permanent
                && self.need_on_deleted(order.user, Right::Manage, id).is_ok()
        });
        is_restorable.then_some(removal)
    }

    fn nothing_to_restore(&self, order: &Order<'_>) -> Refusal {
        let name = &order.name;
        let prefix = format!("{name}::");
        let others = self.list_restorable(order.user, None, order.lists);
        let advice = match others.iter().find(|other| other.queue.starts_with(&prefix)) {
            Some(subscription) => format!(
                "a topic returns with its subscriptions, such as \"{}\"; `packhorse queue restorable` lists them",
                subscription.queue
            ),
            None => {
                "what an operator purges or deletes is kept for undo_ms, unless that was permanent; a client's purge cannot be undone, but with retention `packhorse queue replay --outcome purged` sends it again"
                    .into()
            }
        };
        missing(
            "nothing-to-restore",
            format!("there is nothing to restore for queue \"{name}\"; {advice}"),
        )
    }

    fn restore_purged(&mut self, order: Order<'_>) -> Step {
        let queue = self.topology.directory().by_name(order.name.as_str());
        let Some(queue) = queue.cloned() else {
            return self.restore_purged_of_ended(order, None);
        };

        let has_purged = |list: &&ListReport| list.queue == queue.id && has_removals(list);
        let Some(list) = order.lists.iter().find(has_purged) else {
            return self.restore_purged_of_ended(order, Some(queue.id));
        };

        let scope = self.topology.scope_of(&queue);
        let job = self.new_job(&order, JobKind::Restore, scope, &[list])?;
        self.begin_job(order, job)
    }

    /// Restores what was purged from queues that a client or `auto_delete` has deleted since. They
    /// have no undo record, so only their messages return.
    fn restore_purged_of_ended(&mut self, order: Order<'_>, successor: Option<QueueId>) -> Step {
        let name = &order.name;
        let mut lists = self.admin.deleted.lists_of_removal(order.lists, name, 0);
        lists.retain(|list| self.need_on_list(order.user, Right::Manage, list).is_ok());
        let mut job = self.new_job(
            &order,
            JobKind::Restore,
            Scope::pattern(name.as_str()),
            &lists,
        )?;

        if !job.is_target_explicit {
            if let Some(successor) = successor {
                let former = FormerQueue {
                    name,
                    address: name.as_str(),
                    creator: None,
                };
                self.check_successor(order.user, former, successor, job.is_target_explicit)?;
            }
            job.notes.push(
                "the queue was deleted after the purge, so its settings and bindings are not restored"
                    .into(),
            );
        }
        self.begin_job(order, job)
    }

    fn restore_deleted(&mut self, order: Order<'_>, undo: &UndoRecord) -> Step {
        let lists = self
            .admin
            .deleted
            .lists_of_removal(order.lists, &order.name, undo.id);
        let mut job = self.new_job(&order, JobKind::Restore, undo.scope(), &lists)?;
        if let Some(address) = undo.anycast_address() {
            self.check_return_to_address(&mut job, &address)?;
            self.require_former_address(order.user, &mut job, address)?;
        }

        let subject = JobSubject::Deleted {
            name: order.name.clone(),
            removal: undo.id,
        };
        self.include_other_nodes(&mut job, &subject);
        self.check_lists_are_free(&job)?;

        if undo.is_exclusive && !job.is_target_explicit {
            let detail = format!(
                "queue \"{}\" was exclusive to a connection; name a target for its messages",
                order.name
            );
            return Err(conflict("queue-was-exclusive", detail));
        }
        if order.request.is_dry_run || undo.is_exclusive || job.to != job.queue {
            return self.begin_job(order, job);
        }

        // A canceled restore goes on without the definitions, which may have been changed since.
        let successor = find_local(self.topology, &undo.key);
        let has_heir = self.admin.deleted.iter().any(|(_, queue)| {
            queue.undo.id == undo.id && queue.undo.name == undo.name && queue.heir == successor
        });
        if successor.is_some() && has_heir {
            job.target = successor;
            return self.begin_job(order, job);
        }

        check_current(self.cx)?;
        let Ok(record) = Record::decode(&undo.record) else {
            return Err(invalid(
                "invalid-definition",
                "the queue's stored definition is invalid; name a target".into(),
            ));
        };
        match successor {
            Some(successor) => self.restore_into(order, job, undo, &record, successor),
            None => self.create_again(order, undo, &record),
        }
    }

    /// Fails if another rule keeps a queue from returning to its anycast address. The rights on that
    /// address would no longer protect the messages.
    fn check_return_to_address(
        &self,
        job: &mut JobRecord,
        address: &QueueName,
    ) -> Result<(), Refusal> {
        if job.is_target_explicit {
            return Ok(());
        }

        let name = job.queue.as_str();
        let rules = self.topology.forwarding();
        let present = rules.anycast_queue(name).map(|queue| queue.address);
        if rules.get(name).is_some() && present != Some(address) {
            let detail = format!(
                "queue \"{name}\" was on the address \"{address}\", but another forwarding rule has its name now; delete that rule, or name a target"
            );
            return Err(conflict("name-taken", detail));
        }

        let has_own_queue = self
            .topology
            .directory()
            .by_name(address.as_str())
            .is_some();
        if has_own_queue && rules.anycast_queue(address.as_str()).is_none() {
            job.notes.push(format!(
                "messages that were sent to the address while it had no anycast queue stay in queue \"{address}\""
            ));
        }
        Ok(())
    }

    /// Creates a deleted queue with its routes, and then runs the command again.
    fn create_again(&mut self, order: Order<'_>, undo: &UndoRecord, record: &Record) -> Step {
        let Order { id, user, .. } = order;
        let kind = if record.binding.is_some() {
            QueueKind::Subscription
        } else {
            QueueKind::Queue
        };
        self.check_first_creation(id, kind)?;
        if kind == QueueKind::Queue {
            self.need_on(user, Right::Create, undo.scope())?;
        }

        // A restore writes no messages, so a disk that stops producers has enough space for it.
        let creation = self
            .topology
            .check_creation(self.cx, user.user(), kind, &undo.name);
        if let Err(error) = creation
            && error.kind != ErrorKind::DiskFull
        {
            return Err(error.into());
        }

        let routes = self.missing_routes(user, undo)?.command;
        let pattern = record.binding.as_ref().map(|binding| &binding.topic);
        let topic = pattern
            .filter(|pattern| !pattern.has_wildcards())
            .map(|topic| topic.as_name().clone());
        self.admin.restorers.insert(id);

        if self.is_in_cluster() {
            let Key { kind, name } = &undo.key;
            let mut change = routes
                .if_absent(*kind, name)
                .put(*kind, name, undo.record.clone());
            if let Some(topic) = topic {
                change =
                    change.put_if_absent(Kind::Topic, topic.as_str(), Record::default().encode());
            }
            return self.propose_restore(order, change);
        }

        if let Some(topic) = topic.map(Address::Topic)
            && self.topology.id_of(&topic).is_none()
        {
            self.topology
                .copy_queue(self.cx, &topic, &Record::default());
        }
        let queue = if kind == QueueKind::Queue {
            self.topology
                .copy_queue(self.cx, &Address::Queue(undo.name.clone()), record)
        } else {
            let mut subscriptions = self.queues.subscriptions(self.cx, self.topology);
            subscriptions
                .copy_subscription(record)
                .ok_or_else(Error::deleted)?
        };
        self.add_local_routes(&routes);

        // The detour through the queue's shard lets its announcement arrive first.
        let back =
            TargetMail::Forward(REGISTRY, Box::new(CommandStep::Created(order.again).of(id)));
        let there = TargetMail::Forward(self.cx.outbox.owner(queue), Box::new(back.into()));
        self.continue_when_durable(there.into())
    }

    /// Gives the queue that has the name now what it lacks of a deleted one, and begins the job.
    fn restore_into(
        &mut self,
        order: Order<'_>,
        mut job: JobRecord,
        undo: &UndoRecord,
        old: &Record,
        successor: QueueId,
    ) -> Step {
        let is_ending = self.admin.deleted.get(successor).is_some()
            || self.topology.is_outdated(self.cx, successor);
        let (Some(queue), false) = (self.topology.directory().by_id(successor), is_ending) else {
            let detail = format!(
                "queue \"{}\" is being created or deleted; try again",
                order.name
            );
            return Err(conflict("queue-changing", detail));
        };
        let mut record = self.topology.record(self.cx, queue);

        let has_defined = self.admin.creators.contains(&order.id);
        job.has_created_queue = has_defined && self.admin.restorers.contains(&order.id);
        let has_new_owner = !job.has_created_queue
            && self
                .new_owner(order.user, undo.creator.as_ref(), successor)
                .is_some();
        if !job.has_created_queue {
            let former = FormerQueue {
                name: &undo.name,
                address: &undo.address,
                creator: undo.creator.as_ref(),
            };
            self.check_successor(order.user, former, successor, job.is_target_explicit)?;
        }

        // A queue that a client has created on first use has no settings yet.
        let has_settings = |record: &Record| {
            record
                .settings()
                .is_some_and(|(own, _)| own != PolicyPatch::default())
        };
        let is_declared = self
            .cx
            .catalog
            .get(Kind::DeclaredQueue, undo.name.as_str())
            .is_some();
        let takes_settings = has_settings(old) && !has_settings(&record) && !is_declared;
        let settings = if takes_settings { old.settings() } else { None };

        let MissingRoutes { command, orphans } = self.missing_routes(order.user, undo)?;
        if !self.is_in_cluster() {
            self.add_local_routes(&command);
            if let Some((own, authors)) = settings {
                // The settings must be durable before the queue counts as restored.
                let shard = self.cx.outbox.owner(successor);
                let mail = DefinitionsMail::SetSettings(successor, own, authors);
                self.cx.outbox.send(shard, mail.into());
                return self.continue_on(
                    shard,
                    ReplayMail::RunWhenDurable(order.id, order.again).into(),
                );
            }
        } else if !has_defined && (takes_settings || !command.operations.is_empty()) {
            if let Some((own, authors)) = settings {
                record.set_settings(&own, &authors);
            }
            let Key { kind, name } = &undo.key;
            let change = command.require(self.cx.catalog.unchanged(*kind, name));
            self.admin.restorers.remove(&order.id);
            return self.propose_restore(order, change.put(*kind, name, record.encode()));
        }

        if !takes_settings && let Some(note) = describe_lost_settings(old, &record) {
            job.notes.push(note);
        }
        if undo.is_paused {
            self.cx.outbox.send(
                self.cx.outbox.owner(successor),
                ReplayMail::Pause(successor).into(),
            );
            job.notes
                .push("the queue is paused, as it was at its deletion".into());
        }
        if orphans > 0 {
            job.notes.push(format!(
                "{orphans} bindings were not restored, because their exchange was deleted"
            ));
        }

        // A new owner gets the selected messages, and none of the others or of the history.
        if !has_new_owner {
            self.admin
                .deleted
                .set_heir(self.cx, self.queues, undo, successor);
        }
        job.target = Some(successor);
        self.begin_job(order, job)
    }

    /// Fails if a restore would give the messages to a new owner of the name.
    fn check_successor(
        &self,
        user: &Principal,
        former: FormerQueue<'_>,
        successor: QueueId,
        is_explicit: bool,
    ) -> Result<(), Refusal> {
        let name = former.name;
        let queue = self.topology.directory().by_id(successor);
        let has_same_address = queue.is_some_and(|queue| queue.address() == former.address);
        if !has_same_address || self.topology.exchanges().is_exclusive(name.as_str()) {
            let detail = format!(
                "the name \"{name}\" now belongs to an exclusive queue or to another topic; name another target"
            );
            return Err(conflict("name-taken", detail));
        }

        // A right on a declared queue's name may not extend to an undeclared successor.
        if let Some(queue) = queue {
            self.need_on(user, Right::Manage, self.topology.scope_of(queue))?;
        }

        let Some(owner) = self.new_owner(user, former.creator, successor) else {
            return Ok(());
        };
        if is_explicit {
            return Ok(());
        }

        let detail = format!(
            "user \"{}\" has created another queue \"{name}\", and would get the deleted queue's messages; restore them with --to and another name, or with --to {name} to accept that",
            owner.name
        );
        Err(conflict("name-taken", detail))
    }

    /// Returns the creator of a name's present queue, unless that is the `former` one, or the
    /// administrator who restores.
    fn new_owner(
        &self,
        user: &Principal,
        former: Option<&Account>,
        successor: QueueId,
    ) -> Option<Account> {
        let owner = self.topology.creator_account(self.cx, successor)?;
        let is_own = self.cx.access.role(user) == Some(Role::Admin)
            && Account::of(user).as_ref() == Some(&owner);
        if is_own || former == Some(&owner) {
            return None;
        }
        Some(owner)
    }

    fn missing_routes(&self, user: &Principal, undo: &UndoRecord) -> Result<MissingRoutes, Error> {
        let catalog = &self.cx.catalog;
        let mut command = command_in_host(self.cx, undo.name.as_str());
        let mut orphans = 0;
        let mut new_exchanges = SortedSet::new();

        for (Key { kind, name }, value) in &undo.routes {
            if catalog.get(*kind, name).is_some() {
                continue;
            }

            if *kind == Kind::Exchange {
                new_exchanges.insert(name.clone());
            } else if *kind == Kind::Binding
                && let Ok(binding) = ExchangeBinding::decode(value)
            {
                let source = &binding.source;
                // An exchange that has outlived the queue has lost no binding through its deletion.
                if binding.to_exchange && !new_exchanges.contains(&binding.destination) {
                    continue;
                }
                if !new_exchanges.contains(source)
                    && !self
                        .topology
                        .exchanges()
                        .all()
                        .contains_key(source.as_str())
                {
                    orphans += 1;
                    continue;
                }

                let may = |right| self.cx.access.authorize_literal(user, right, source);
                may(Right::Manage).or(may(Right::Receive))?;
                command = command.require(catalog.unchanged(Kind::Exchange, source));
            }
            command = command.put_if_absent(*kind, name, value.clone());
        }
        Ok(MissingRoutes { command, orphans })
    }

    fn add_local_routes(&mut self, routes: &catalog::Command) {
        if !routes.operations.is_empty() {
            self.topology.change_routes(self.cx, routes);
        }
    }

    fn propose_restore(&mut self, order: Order<'_>, change: catalog::Command) -> Step {
        let request = Box::new(order.request.clone());
        let command = ReplayCommand::Restore(request).on(order.name.as_str());
        self.propose_for(order.id, order.user, command, change, CommandStep::Created)
    }
}

/// Returns whether a restore would bring back messages from a list, or name some that it has lost.
fn has_removals(list: &ListReport) -> bool {
    list.undo.messages > 0 || !list.losses.is_empty()
}

/// Names the settings of a deleted queue that the queue in its place does not have.
fn describe_lost_settings(old: &Record, new: &Record) -> Option<String> {
    let (old, _) = old.settings()?;
    let (new, _) = new.settings().unwrap_or_default();

    let mut lost = Vec::new();
    for (setting, value) in old.iter() {
        if new.get(setting.name) != Some(value) {
            lost.push(format!("{}={value}", setting.name));
        }
    }
    if lost.is_empty() {
        return None;
    }

    Some(format!(
        "the queue was declared again and keeps its new settings; the deleted one had {}, which `packhorse queue update` can set",
        lost.join(", ")
    ))
}
