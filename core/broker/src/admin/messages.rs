//! Runs message commands on the queue's shard: removing, inserting and pausing.

use super::scan::Purpose;
use super::{Executor, Step, conflict, invalid, queue_missing, same_queue};
use packhorse_access::{Right, Role};
use packhorse_catalog::{self as catalog, Disposal};
use packhorse_content::schedule::Schedule;
use packhorse_engine::command::{
    Command, MessageCommand, MessageReply, NewMessage, Refusal, Removal, Reply,
};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Body, CommandStep, LanesMail, Payload, Principal};
use packhorse_engine::queues::Move;
use packhorse_engine::storage::Client;
use packhorse_engine::topology::check_not_service;
use packhorse_model::{LargeId, ProducerKey, QueueId, Sequence};
use packhorse_queue::MoveKind;
use packhorse_session::links::LARGE_FROM_BYTES;
use std::collections::VecDeque;

/// Messages that are being inserted. The command waits while the file of a large one is written.
#[derive(Debug)]
pub(super) struct Insertion {
    queue: QueueId,
    messages: VecDeque<NewMessage>,
    producer: Option<ProducerKey>,
    inserted: u64,
}

impl Executor<'_> {
    pub(super) fn on_message_command(
        &mut self,
        id: u64,
        user: &Principal,
        name: String,
        command: MessageCommand,
    ) -> Step {
        if let Some(missing) = self.missing_target(&name, &command) {
            let missing = self.topology.queue_name(missing)?;
            let retry = Command::Messages {
                queue: name,
                command,
            };
            return self.create_target(id, user, missing, retry);
        }

        // The registry records a pause, and need not own the queue.
        let queue = match command {
            MessageCommand::RecordPause(_) => self.find(&name)?,
            _ => self.local_queue(&name)?.id(),
        };
        match command {
            MessageCommand::Scan(scan) => self.scan(id, &name, &scan, Purpose::Scan),
            MessageCommand::Explain(sequence) => self.explain(id, &name, sequence),
            MessageCommand::Remove { queue: scanned, .. } if scanned != queue => Err(
                queue_missing(format!("queue \"{name}\" was deleted and created again")),
            ),
            MessageCommand::Remove {
                sequences, removal, ..
            } => self.remove_when_ready(id, name, queue, sequences, removal),
            MessageCommand::Insert(messages) => {
                check_not_service(self.topology.queue_name(&name)?.as_str())?;
                for message in &messages {
                    check_size(message, self.cx.config.max_message_bytes)?;
                }
                for message in &messages {
                    check_single_delivery(message)?;
                }
                let insertion = Insertion {
                    queue,
                    producer: self.record_inserter(user, queue, &messages),
                    messages: messages.into(),
                    inserted: 0,
                };
                self.insert(id, insertion, None)
            }
            MessageCommand::PurgeProgress { command, stop } => {
                let purged = self.queues.lend(self.cx, queue, |queue, _, _| {
                    queue.purge_progress(command, stop)
                });
                Ok(Some(Reply::Messages(MessageReply::Purging(
                    purged.flatten(),
                ))))
            }
            MessageCommand::Gather(gathering) => {
                // Keeping messages from consumers is like a pause.
                let only_counts = self.need(user, Right::Manage, &name).is_err();
                self.cx.outbox.post(Body::Lanes(LanesMail::Gather {
                    command: id,
                    queue,
                    id: gathering,
                    only_counts,
                }));
                Ok(None)
            }
            MessageCommand::EndGathering(gathering) => {
                let mail = LanesMail::EndGathering(queue, gathering);
                self.cx.outbox.post(Body::Lanes(mail));
                self.finish(id, 0, None)
            }
            MessageCommand::RecordPause(paused) => self.record_pause(id, user, name, queue, paused),
            MessageCommand::Pause(false)
                if self.is_shared(queue)
                    && self.queues.operator(self.cx).is_paused_by_catalog(queue) =>
            {
                let detail = format!(
                    "{} is paused on all nodes; resume it without --node",
                    self.describe(queue)
                );
                Err(conflict("queue-paused", detail))
            }
            MessageCommand::Pause(paused) => {
                self.queues.operator(self.cx).set_paused(queue, paused);
                self.cx.outbox.info(format!(
                    "{} {}",
                    self.describe(queue),
                    if paused { "paused" } else { "resumed" }
                ));
                self.finish(id, 0, None)
            }
        }
    }

    /// Registry only: pauses or resumes a queue through the cluster's log.
    fn record_pause(
        &mut self,
        id: u64,
        user: &Principal,
        name: String,
        queue: QueueId,
        paused: bool,
    ) -> Step {
        let recorded = |is_recorded| Reply::Messages(MessageReply::PauseRecorded(is_recorded));
        let key = match self.topology.key_of(queue) {
            Some(key)
                if self.is_shared(queue) && !self.topology.exchanges().is_exclusive(&key.name) =>
            {
                key
            }
            _ => return Ok(Some(recorded(false))),
        };
        let Some(generation) = self.topology.generation(queue) else {
            let text = format!(
                "the cluster has not registered {} yet; try again later",
                self.describe(queue)
            );
            return Err(Error::new(ErrorKind::NotJoined, text).into());
        };

        let pause = key.pause();
        let change = catalog::Command::new().if_generation(key.kind, &key.name, generation);
        let change = if paused {
            change.put(pause.kind, &pause.name, Vec::new())
        } else {
            change.delete(pause.kind, &pause.name, Disposal::Discard)
        };

        let command = Command::Messages {
            queue: name,
            command: MessageCommand::RecordPause(paused),
        };
        let then = move |_| CommandStep::Reply(recorded(true));
        self.propose_for(id, user, command, change, then)
    }

    /// Removes entries from a queue. If they must be paged in first, or the queue must write before
    /// it can remove them, the command runs again later.
    fn remove_when_ready(
        &mut self,
        id: u64,
        name: String,
        queue: QueueId,
        sequences: Vec<Sequence>,
        removal: Removal,
    ) -> Step {
        let retry = || Command::Messages {
            queue: name.clone(),
            command: MessageCommand::Remove {
                queue,
                sequences: sequences.clone(),
                removal: removal.clone(),
            },
        };
        let is_in_memory = self
            .queues
            .pin(self.cx, id, queue, sequences.iter().copied(), retry);
        if !is_in_memory {
            return Ok(None);
        }

        // The queue may first have to write a dispatch mark. The command then runs again
        // when that is durable.
        let is_prepared = self.queues.lend(self.cx, queue, |queue, turn, _| {
            queue.prepare_removal(&sequences, turn)
        });
        if is_prepared == Some(true) {
            return self.remove(id, queue, &sequences, removal);
        }
        self.continue_when_durable(CommandStep::Run(retry()).of(id))
    }

    pub(super) fn authorize_messages(
        &self,
        user: &Principal,
        queue: &str,
        command: &MessageCommand,
    ) -> Result<(), Error> {
        let need = |right| self.need(user, right, queue);
        // Temporary queues hold replies, which other clients must not read. Ordinary clients may
        // browse every queue, so reading a temporary one also requires `manage`.
        let is_private = self.find(queue).is_ok_and(|id| id.is_transient())
            && self.cx.access.role(user) != Some(Role::Viewer);

        match command {
            MessageCommand::Explain(None)
                if self.is_visible(user, self.topology.queue_name(queue)?.as_str()) =>
            {
                Ok(())
            }
            MessageCommand::Scan(_) | MessageCommand::Explain(_) if is_private => {
                need(Right::Manage).and(need(Right::Browse))
            }
            MessageCommand::Scan(scan) if scan.content_bytes == 0 => {
                need(Right::Manage).or(need(Right::Browse))
            }
            MessageCommand::Scan(_) | MessageCommand::Explain(_) => need(Right::Browse),
            // A gathering precedes a change or an export.
            MessageCommand::Gather(_) | MessageCommand::EndGathering(_) => {
                need(Right::Manage).or(need(Right::Browse))
            }
            MessageCommand::Pause(_)
            | MessageCommand::RecordPause(_)
            | MessageCommand::PurgeProgress { .. }
            | MessageCommand::Remove {
                removal: Removal::Delete,
                ..
            } => need(Right::Manage),
            MessageCommand::Remove {
                removal: Removal::Move(to),
                ..
            } => need(Right::Manage).and(self.need_target(user, to)),
            MessageCommand::Remove {
                removal: Removal::Retry { to, edited },
                ..
            } => {
                need(Right::Manage)?;
                self.need(user, Right::Send, to)?;
                if let Some(message) = edited {
                    self.authorize_content(user, message)?;
                }
                Ok(())
            }
            MessageCommand::Insert(messages) => {
                self.need_target(user, queue)?;
                messages
                    .iter()
                    .try_for_each(|message| self.authorize_content(user, message))
            }
        }
    }

    fn authorize_content(&self, user: &Principal, message: &NewMessage) -> Result<(), Error> {
        // The message claims to be a dead letter. If an operator retries it, it goes to the queue
        // that it names as its origin, so its author must be allowed to send there.
        if let Some(letter) = &message.dead_letter {
            let origin = self.topology.queue_scope(letter.address.as_str());
            self.need_on(user, Right::Send, origin)?;
        }
        Ok(self.cx.access.check_user_id(user, message.user_id())?)
    }

    /// Returns the address of a queue that must be created before the command can run.
    fn missing_target<'c>(&self, queue: &'c str, command: &'c MessageCommand) -> Option<&'c str> {
        let target = match command {
            MessageCommand::Insert(_) => queue,
            MessageCommand::Remove {
                removal: Removal::Move(to),
                ..
            } => to,
            _ => return None,
        };
        self.find(target).is_err().then_some(target)
    }

    fn remove(
        &mut self,
        id: u64,
        source: QueueId,
        sequences: &[Sequence],
        removal: Removal,
    ) -> Step {
        let (to, kind, edited) = match removal {
            Removal::Delete => {
                let remover = self.take_intent(id, source);
                let deleted = self
                    .queues
                    .operator(self.cx)
                    .delete_entries(source, sequences, &remover);
                return self.finish(id, deleted, None);
            }
            Removal::Move(to) if self.find(&to)? == source => return Err(same_queue(&to)),
            Removal::Move(to) => {
                let strip_ttl = self
                    .topology
                    .is_dead_letter_queue(&self.cx.config, &self.topology.queue_name(&to)?);
                (to, MoveKind::Plain { strip_ttl }, None)
            }
            Removal::Retry { to, edited } => (
                to,
                MoveKind::Retry {
                    at_ms: self.cx.broker_ms(),
                },
                edited,
            ),
        };

        let mut progress = Move::new(self.find(&to)?);
        if progress.to.is_transient() {
            let detail = format!(
                "queue \"{to}\" is temporary, so a crash would lose the messages; move them to another"
            );
            return Err(invalid("temporary-queue", detail));
        }

        if let Some(message) = edited {
            self.check_edited(&message)?;
            progress.replacement = Some(message.split(self.cx.broker_ms(), self.cx.now.wall_ms));
        }

        progress.is_selective = true;
        progress.is_retry = matches!(kind, MoveKind::Retry { .. });
        let remover = self.take_intent(id, source);
        self.admin.emptying.insert(id, source);
        self.queues
            .operator(self.cx)
            .move_entries(id, source, sequences, kind, progress, &remover);
        Ok(None)
    }

    /// Fails if an edited message is too large to be stored without a file, or the disk is full.
    fn check_edited(&self, message: &NewMessage) -> Result<(), Refusal> {
        let limit = self
            .cx
            .config
            .max_message_bytes
            .min(LARGE_FROM_BYTES as u64);
        check_size(message, limit)?;
        if !self.cx.storage.can_store(message.length()) {
            return Err(Error::disk_full().into());
        }
        Ok(())
    }

    pub(super) fn on_entries_moved(&mut self, id: u64, progress: &Move) -> Step {
        if !progress.refused {
            return self.finish(id, progress.moved, None);
        }

        let refusal = match self.topology.directory().by_id(progress.to) {
            Some(target) => conflict(
                "queue-full",
                format!(
                    "queue \"{}\" is full; consume from it or raise its limit",
                    target.name
                ),
            ),
            None => queue_missing("the destination queue was deleted".into()),
        };
        self.finish(id, progress.moved, Some(refusal))
    }

    /// Inserts messages until a large one needs a file. When that file is synced, this function is
    /// called again with it as `file`, and continues with the same message.
    fn insert(&mut self, id: u64, mut insertion: Insertion, mut file: Option<LargeId>) -> Step {
        while let Some(message) = insertion.messages.pop_front() {
            let (head, content) = message.split(self.cx.broker_ms(), self.cx.now.wall_ms);
            let head = head.with_producer(insertion.producer);
            let payload = match file.take() {
                Some(id) => Payload::Large {
                    id,
                    length: content.len() as u64,
                },
                None if self.cx.storage.pressure().low_space
                    || !self.cx.storage.can_store(message.length()) =>
                {
                    return self.finish(id, insertion.inserted, Some(Error::disk_full().into()));
                }
                None if content.len() > LARGE_FROM_BYTES => {
                    let files = self.cx.storage.large();
                    let file = files.create(Client::Command(id));
                    for chunk in content.chunks(LARGE_FROM_BYTES) {
                        files.append(file, content.slice_ref(chunk));
                    }
                    files.finish(file);
                    insertion.messages.push_front(message);
                    self.admin.insertions.insert(id, insertion);
                    return Ok(None);
                }
                None => Payload::Shared(content),
            };

            let mut operator = self.queues.operator(self.cx);
            if let Err(error) = operator.insert_message(insertion.queue, head, payload, message) {
                return self.finish(id, insertion.inserted, Some(error.into()));
            }
            insertion.inserted += 1;
        }

        self.finish(id, insertion.inserted, None)
    }

    pub(super) fn on_file_synced(&mut self, id: u64, file: LargeId) -> Step {
        match self.admin.insertions.remove(&id) {
            Some(insertion) => self.insert(id, insertion, Some(file)),
            None => Ok(None),
        }
    }

    /// Replies when the command's changes are durable. `stopped` says why it ended early, if it
    /// did.
    fn finish(&mut self, id: u64, messages: u64, stopped: Option<Refusal>) -> Step {
        let reply = Reply::Messages(MessageReply::Done { messages, stopped });
        self.continue_when_durable(CommandStep::Reply(reply).of(id))
    }
}

fn check_size(message: &NewMessage, limit: u64) -> Result<(), Refusal> {
    if message.length() <= limit {
        return Ok(());
    }
    Err(invalid(
        "message-too-large",
        format!(
            "the message has {} bytes; the limit is {limit}",
            message.length()
        ),
    ))
}

fn check_single_delivery(message: &NewMessage) -> Result<(), Refusal> {
    // Only the presence of a schedule matters here, so all times are 0.
    let (head, content) = message.split(0, 0);
    if Schedule::repeating(&head, &content, 0).is_none() {
        return Ok(());
    }

    let detail = "an inserted message cannot have a repeating schedule (AMQ_SCHEDULED_REPEAT or AMQ_SCHEDULED_CRON); send it with a client";
    Err(invalid("invalid-message", detail.into()))
}
