//! Runs operators' commands, and forwards each to the shard that owns its subject.

mod access;
mod branches;
mod bridge_hosts;
mod declare;
mod explain;
mod forced;
mod management;
mod messages;
mod preview;
mod proposals;
mod queue_commands;
mod removals;
mod replay;
pub(crate) mod reports;
mod restore;
mod retained;
mod routing;
mod scan;
mod settings;
mod survey;
mod topics;
mod trace;

use crate::replay::{DeletedQueues, Replays};
use branches::Question;
use declare::AwaitingQueue;
use forced::Forced;
use messages::Insertion;
use packhorse_engine::command::{
    Command, MessageCommand, NetworkCommand, Refusal, RefusalKind, Reply, SettingsCommand,
    conflict, invalid, missing,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    AGENT_COMMANDS, AdminMail, Body, CommandStep, DefinitionsMail, PeersMail, Principal, REGISTRY,
    ROLLBACK_COMMANDS, Receipt, RemovalIntent, ReplayMail, ReportAs, TargetMail,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::Asker;
use packhorse_engine::topology::Topology;
use packhorse_engine::transactions::Transactions;
use packhorse_model::{Address, QueueId, ShardId, SortedMap, SortedSet};
use packhorse_txn::OperatorAction;
use scan::Reading;

/// Commands that take more than one step. Keys are command ids unless stated otherwise.
#[derive(Debug, Default)]
pub(crate) struct Admin {
    awaiting_queue: SortedMap<u64, AwaitingQueue>,
    /// The commands that run again after the cluster has created what they ask for.
    creators: SortedSet<u64>,
    /// The restores that have begun to create their queue.
    restorers: SortedSet<u64>,
    /// The removals that have not reached their queue yet.
    intents: SortedMap<u64, RemovalIntent>,
    deleted: DeletedQueues,
    pub(crate) replays: Replays,
    /// Purges and moves, with the queue that each empties.
    emptying: SortedMap<u64, QueueId>,
    /// Deletions that wait for the dead letters of their queue, or for a transaction record that
    /// names it.
    deletions: SortedMap<u64, (QueueId, Command)>,
    /// Deletions that clients have requested, and that wait for the dead letters of their queue.
    client_deletions: Vec<(QueueId, Receipt)>,
    forced: SortedMap<u64, Forced>,
    readings: SortedMap<u64, Reading>,
    insertions: SortedMap<u64, Insertion>,
    /// Operators' decisions on XA branches that the transactions' coordinator has yet to answer, by
    /// question number.
    questions: SortedMap<u32, Question>,
    last_question: u32,
    stopping: bool,
    /// The running command comes from the agent, the broker's internal client. Unlike an operator,
    /// the agent may name a topic in place of a queue, to read or remove its delayed messages.
    serves_agent: bool,
    pub(crate) management: management::Management,
}

impl Admin {
    /// Returns whether [`Admin::resume_deletions`] has work.
    pub(crate) fn can_resume(&self, queues: &QueueSet) -> bool {
        let commanded = self.deletions.values().map(|(queue, _)| *queue);
        let requested = self.client_deletions.iter().map(|(queue, _)| *queue);
        commanded
            .chain(requested)
            .any(|queue| may_delete(queues, queue))
    }

    /// Runs the postponed deletions again whose queues can now be deleted.
    pub(crate) fn resume_deletions(&mut self, cx: &mut Context, queues: &QueueSet) {
        for (id, (_, command)) in self
            .deletions
            .extract_if(.., |_, (queue, _)| may_delete(queues, *queue))
        {
            cx.outbox.post(CommandStep::Run(command).of(id));
        }
        for (queue, receipt) in self
            .client_deletions
            .extract_if(.., |(queue, _)| may_delete(queues, *queue))
        {
            cx.outbox
                .post(Body::Admin(AdminMail::DeleteUnused { queue, receipt }));
        }
    }

    /// Begins a shutdown: refuses the running commands that take several steps, and any later ones.
    pub(crate) fn stop(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        use std::mem::take;
        self.stopping = true;

        // A forced command can have several questions. It gets its one refusal through `forced`.
        let questions = take(&mut self.questions).into_values();
        let decisions = questions
            .filter(|asked| !matches!(asked.act, OperatorAction::Force(_)))
            .map(|asked| asked.id);
        let deletions = take(&mut self.deletions);
        let forced = take(&mut self.forced);
        let waiting = deletions.keys().chain(forced.keys()).copied();

        self.stop_purges(cx, queues);

        // Refuse the remaining commands. A move also reports how far it has come.
        for id in take(&mut self.emptying)
            .keys()
            .copied()
            .chain(waiting)
            .chain(decisions)
            .chain(self.replays.jobs.take_commands())
        {
            let moved = queues
                .operator(cx)
                .end_move(id)
                .map(|progress| progress.moved);
            send_reply(cx, id, Reply::Refused(stopping(moved)));
        }
    }

    /// Stops the running purges, and reports how far each has come.
    fn stop_purges(&mut self, cx: &mut Context, queues: &mut QueueSet) {
        let stop = true;
        let mut purges = Vec::new();
        for (&id, &queue) in &self.emptying {
            let progress = queues.lend(cx, queue, |queue, _, _| queue.purge_progress(id, stop));
            if let Some(purged) = progress.flatten() {
                purges.push((id, purged));
            }
        }
        for (id, purged) in purges {
            self.emptying.remove(&id);
            let detail = format!("the broker is stopping; {purged} messages were purged");
            cx.outbox.reply(
                id,
                Reply::Refused(Refusal {
                    detail,
                    ..stopping(None)
                }),
            );
        }
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        let deletions = self.deletions.len() + self.client_deletions.len();
        let queue_commands = self.awaiting_queue.len() + self.emptying.len() + deletions;
        let message_commands = self.readings.len() + self.insertions.len();
        [(
            "running commands",
            queue_commands + message_commands + self.forced.len() + self.questions.len(),
        )]
    }
}

fn send_reply(cx: &mut Context, id: u64, reply: Reply) {
    if ROLLBACK_COMMANDS.contains(&id) {
        cx.outbox
            .send(REGISTRY, DefinitionsMail::RolledBack(id).into());
    } else {
        cx.outbox.reply(id, reply);
    }
}

fn may_delete(queues: &QueueSet, queue: QueueId) -> bool {
    !queues.has_record_in_flight(queue) && !queues.awaits_dead_letters(queue)
}

/// Borrows the owners that commands act on.
pub(crate) struct Executor<'a> {
    pub(crate) admin: &'a mut Admin,
    pub(crate) cx: &'a mut Context,
    pub(crate) topology: &'a mut Topology,
    pub(crate) queues: &'a mut QueueSet,
    pub(crate) transactions: &'a mut Transactions,
}

/// The result of one step of a command. `Ok(None)` means that a later step replies.
type Step = Result<Option<Reply>, Refusal>;

impl Executor<'_> {
    pub(crate) fn on_mail(&mut self, mail: AdminMail) {
        self.admin.serves_agent =
            matches!(&mail, AdminMail::Step(id, _) if AGENT_COMMANDS.contains(id));
        let is_forcing = matches!(
            &mail,
            AdminMail::Step(_, CommandStep::InDoubt(..)) | AdminMail::Decided { .. }
        );
        let (id, step) = match mail {
            AdminMail::Step(id, step) => (id, self.advance(id, step)),
            AdminMail::Decided { question, code } => match self.admin.questions.remove(&question) {
                Some(Question {
                    id,
                    xid,
                    act: OperatorAction::Force(_),
                }) => (id, self.on_forced(id, xid, code)),
                Some(Question { id, xid, act }) => (id, self.on_decided(&xid, act, code)),
                None => return,
            },
            AdminMail::DeleteUnused { queue, receipt } => {
                return self.delete_unused(queue, receipt);
            }
            AdminMail::QueueDeleted(queue, purges) => return self.on_queue_deleted(queue, &purges),
            AdminMail::Replay(mail) => return self.on_replay_mail(*mail),
            AdminMail::Retained(Asker::Replay(token), found) => {
                let readers = &mut self.admin.replays.readers;
                return readers.on_found(self.cx, self.queues.in_transit(), token, *found);
            }
            AdminMail::Retained(Asker::Restore(job), found) => {
                return self.admin.replays.loans.on_granted(self.cx, job, &found);
            }
            AdminMail::Retained(Asker::Lane(lane), _) => {
                return self
                    .queues
                    .in_transit_mut()
                    .remove(&mut self.cx.storage, lane);
            }
            AdminMail::Retained(Asker::Command(id), found) => (id, self.on_retained(*found)),
            AdminMail::Audit(audit) => return self.log_audit(&audit),
        };

        let reply = match step {
            Ok(Some(reply)) => reply,
            Ok(None) => return,
            Err(refusal) => Reply::Refused(refusal),
        };
        self.queues.unpin(self.cx, id);
        self.admin.creators.remove(&id);
        self.admin.restorers.remove(&id);
        self.admin.intents.remove(&id);
        if is_forcing {
            // The command ends on the registry, but its intent is on the queue's shard.
            self.cx
                .outbox
                .send_to_others(|| ReplayMail::Intent(id, None).into());
        }
        send_reply(self.cx, id, reply);
    }

    fn advance(&mut self, id: u64, step: CommandStep) -> Step {
        match step {
            CommandStep::Run(command) => self.execute(id, command),
            CommandStep::Created(command) => {
                self.admin.creators.insert(id);
                self.execute(id, command)
            }
            CommandStep::Reply(reply) => Ok(Some(reply)),
            CommandStep::Report(queue, report) => self.report_queue(id, queue, report),
            CommandStep::QueueCreated(result) => self.on_queue_created(id, result),
            CommandStep::Purged(messages) => self.on_purged(id, messages),
            CommandStep::Moved => self.on_moved(id),
            CommandStep::Peeked(loaded) => self.on_peeked(id, &loaded),
            CommandStep::Chunk(bytes) => self.on_chunk(id, bytes),
            CommandStep::FileSynced(file) => self.on_file_synced(id, file),
            CommandStep::InDoubt(queue, txns, command) => self.force(id, queue, &txns, command),
        }
    }

    /// Authorizes a command, and runs it here or forwards it to the shard that owns its subject.
    fn execute(&mut self, id: u64, command: Command) -> Step {
        let (user, command) = match command {
            Command::As { user, command } => (user, *command),
            command => (Principal::System, command),
        };
        self.authorize(&user, &command)?;

        if self.admin.stopping && is_refused_during_shutdown(&command) {
            return Err(stopping(None));
        }

        // A node that is not current may lack a queue of the cluster. Only changes of definitions
        // need to say so: for other commands, the HTTP API reports which nodes it has asked.
        let is_update = matches!(
            command,
            Command::QueueChange { .. }
                | Command::QueueDelete { .. }
                | Command::Settings(SettingsCommand::Update { .. })
        );
        let shard = self.shard_of(&command).map_err(|refusal| {
            if is_update {
                self.qualify_absence(refusal)
            } else {
                refusal
            }
        })?;

        if shard != self.cx.shard() {
            let command = Command::As {
                user,
                command: Box::new(command),
            };
            return self.continue_on(shard, CommandStep::Run(command).of(id));
        }

        self.note_remover(id, &user, &command);
        self.run_here(id, user, command)
    }

    /// Runs an authorized command whose subject is on this shard.
    fn run_here(&mut self, id: u64, user: Principal, command: Command) -> Step {
        match command {
            // The shard answers a plain `Status`, `Blocked` and `Clients`, because it owns the
            // connections.
            Command::Status | Command::Blocked | Command::Clients(_) | Command::As { .. } => {
                Err(conflict(
                    "invalid-command",
                    "only queue commands can run as a user".into(),
                ))
            }

            Command::ByOperator {
                command,
                is_permanent,
                limits,
            } => self.run_by_operator(id, user, *command, is_permanent, limits),

            Command::Management(command) => {
                self.admin.management.run(self.cx, id, command);
                Ok(None)
            }
            Command::Network(command) => {
                if let NetworkCommand::BridgePut(bridge) = &command {
                    bridge_hosts::check(self.topology, bridge)?;
                }
                self.cx.outbox.send(
                    REGISTRY,
                    Body::Peers(PeersMail::Command(id, Box::new(command))),
                );
                Ok(None)
            }

            // Right after a start, a shard may not have reported the sizes of its subscriptions,
            // which would then look empty. Send the command through that shard and back, and try
            // again.
            Command::Topics(_) | Command::Routing(_)
                if let Some(shard) = self.queues.topics().silent_shard() =>
            {
                let command = Box::new(command);
                let again = Box::new(CommandStep::Run(Command::As { user, command }).of(id));
                self.continue_on(shard, TargetMail::Forward(REGISTRY, again).into())
            }
            Command::Topics(command) => self.run_topic_command(id, &user, command),
            Command::Routing(command) => self.run_routing_command(id, &user, command),

            Command::QueueList { after, limit } => {
                Ok(Some(self.list_queues(&user, after.as_deref(), limit)))
            }
            Command::QueueGet { name } => self.report_queue(id, self.find(&name)?, ReportAs::Queue),
            Command::QueuePut { name, patch } => self.put_queue(id, &user, &name, patch),
            Command::Settings(command) => self.run_settings(id, &user, command),
            Command::QueueDelete { name, force, by } => self.delete(id, name, force, by),
            Command::QueuePurge { name, by } => self.purge(id, name, by),
            Command::QueueMove { from, to, limit } => {
                self.move_messages(id, &user, from, to, limit)
            }
            Command::QueueChange { name, limits } => self.change_limits(id, &name, limits),

            Command::TxList {
                after,
                states,
                limit,
            } => Ok(Some(Reply::Transactions(
                self.list_branches(after, &states, limit),
            ))),
            Command::TxLocals { limit } => Ok(Some(Reply::Transactions(self.list_locals(limit)))),

            Command::Retained(command) => self.run_retained(id, user, command),
            Command::Replay { queue, command } => self.run_replay_command(id, user, queue, command),
            Command::Messages { queue, command } => {
                self.on_message_command(id, &user, queue, command)
            }
            Command::Publish { to, message } => self.continue_on(
                REGISTRY,
                packhorse_engine::mail::AgentMail::Publish(id, user, to, message).into(),
            ),
            Command::QueuesPaused(queues) => Ok(Some(self.list_paused(queues))),
            Command::DeadLetterQueues => Ok(Some(self.list_dead_letter_queues(&user))),
            Command::TxFind(txn) => Ok(Some(Reply::Transactions(self.find_transaction(txn)))),
            Command::Survey(query) => Ok(Some(Reply::Survey(Box::new(self.survey(&query))))),
            Command::TakeSpans => {
                let wall_ms = self.cx.now.wall_ms;
                let spans = self.queues.take_spans(wall_ms);
                Ok(Some(Reply::Spans(spans.unwrap_or_default())))
            }

            Command::TxShow { xid } => self.show_branch(&xid),
            Command::TxPart {
                txn,
                queue,
                from,
                limit,
            } => self.show_part(txn, queue, from, limit),
            Command::TxDecide { xid, act, by } => self.decide(id, xid, act, by),
        }
    }

    /// Returns the shard that must run a command.
    fn shard_of(&self, command: &Command) -> Result<ShardId, Refusal> {
        let here = self.cx.shard();
        Ok(match command {
            Command::As { .. } | Command::Status | Command::Blocked | Command::Clients(_) => here,
            Command::ByOperator { .. } | Command::Management(_) => REGISTRY,
            Command::Settings(SettingsCommand::Update { name, .. })
            | Command::QueueChange { name, .. }
                if self.is_shared(self.find(name)?) =>
            {
                REGISTRY
            }

            Command::Network(_) | Command::Survey(_) | Command::TakeSpans => here,
            Command::QueueList { .. } | Command::QueuesPaused(_) | Command::DeadLetterQueues => {
                here
            }
            Command::TxLocals { .. } | Command::TxFind(_) => here,
            Command::TxList { .. } | Command::TxShow { .. } | Command::TxDecide { .. } => REGISTRY,
            Command::QueuePut { .. } | Command::Settings(SettingsCommand::Declare { .. }) => {
                REGISTRY
            }
            Command::Topics(_) | Command::Routing(_) | Command::Publish { .. } => REGISTRY,
            Command::Replay { .. } => REGISTRY,
            // These also reach deleted queues, so `run_retained` finds the shard by the queue's id.
            Command::Retained(_) => here,
            Command::TxPart { queue, .. } => self.cx.outbox.owner(*queue),

            Command::Messages {
                command: MessageCommand::RecordPause(_),
                ..
            } => REGISTRY,
            // An insert creates a missing queue, and any shard can request that.
            Command::Messages {
                queue,
                command: MessageCommand::Insert(_),
            } if self.find(queue).is_err() => here,
            Command::Messages { queue: name, .. }
            | Command::Settings(SettingsCommand::Update { name, .. })
            | Command::QueueGet { name }
            | Command::QueueDelete { name, .. }
            | Command::QueuePurge { name, .. }
            | Command::QueueChange { name, .. }
            | Command::QueueMove { from: name, .. } => self.cx.outbox.owner(self.find(name)?),
            Command::Settings(_) => here,
        })
    }

    /// Looks up a queue by name or address.
    fn find(&self, text: &str) -> Result<QueueId, Refusal> {
        if self.admin.serves_agent {
            let queue = Address::parse(text)
                .ok()
                .and_then(|address| self.topology.directory().by_address(&address));
            return queue.map(|queue| queue.id).ok_or_else(|| not_found(text));
        }
        let name = self
            .topology
            .queue_name(text)
            .map_err(|_| not_found(text))?;
        self.topology
            .directory()
            .by_name(name.as_str())
            .map(|queue| queue.id)
            .ok_or_else(|| not_found(name.as_str()))
    }

    /// Names a queue for a log line or an error. A deleted queue is named by its id.
    fn describe(&self, id: QueueId) -> String {
        match self.topology.directory().by_id(id) {
            Some(queue) => format!("queue \"{}\"", queue.name),
            None => format!("queue with id {id}"),
        }
    }

    fn continue_on(&mut self, shard: ShardId, next: Body) -> Step {
        self.cx.outbox.send(shard, next);
        Ok(None)
    }

    fn continue_when_durable(&mut self, next: Body) -> Step {
        self.cx.send_when_durable(self.cx.shard(), next);
        Ok(None)
    }
}

/// Returns whether a command takes several steps, between which a shutdown could interrupt it.
fn is_refused_during_shutdown(command: &Command) -> bool {
    matches!(
        command,
        Command::QueuePurge { .. }
            | Command::Publish { .. }
            | Command::QueueMove { .. }
            | Command::Messages {
                command: MessageCommand::Remove { .. } | MessageCommand::Insert(_),
                ..
            }
            | Command::QueueChange { .. }
            | Command::Settings(SettingsCommand::Update { .. })
            | Command::TxDecide { .. }
    )
}

fn queue_missing(detail: String) -> Refusal {
    missing("queue-not-found", detail)
}

/// Refuses a command that names a queue which does not exist.
pub fn not_found(name: &str) -> Refusal {
    queue_missing(format!("there is no queue \"{name}\""))
}

fn same_queue(name: &str) -> Refusal {
    invalid(
        "same-queue",
        format!("queue \"{name}\" cannot be moved to itself; name another queue"),
    )
}

fn stopping(moved: Option<u64>) -> Refusal {
    let detail = match moved {
        Some(moved) => format!("the broker is stopping; {moved} messages were moved"),
        None => "the broker is stopping; check the result after its next start".into(),
    };
    Refusal {
        kind: RefusalKind::Unavailable,
        code: "broker-stopping",
        detail,
    }
}
