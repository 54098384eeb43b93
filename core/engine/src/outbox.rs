//! Collects all that the modules of a shard send: effects for the shell, mail for other shards, and
//! events for other modules of this shard.
//!
//! The shard delivers local events within the turn in which they were sent.

mod pending_answers;

pub use pending_answers::{CREDIT_TAG, PendingAnswers};

use crate::command::Reply;
use crate::io::{Effect, Level, Mail};
use crate::mail::{
    AGENT_COMMANDS, AgentMail, Answer, Body, CoordinatorInput, LinkRef, LinksMail, REGISTRY,
    TxnAnswer,
};
use packhorse_model::{ConnectionId, QueueId, ShardId};
use std::collections::VecDeque;

/// The effects, mail and local events that wait to be delivered.
#[derive(Debug)]
pub struct Outbox {
    shard: ShardId,
    shards: u16,
    effects: Vec<Effect>,
    /// Inputs for the coordinators of transactions. They are delivered first, because a coordinator
    /// must learn of a failed operation before it handles a commit.
    coordinator_inputs: VecDeque<CoordinatorInput>,
    /// Mail for this shard's own modules, delivered after each input of the shard.
    events: VecDeque<Body>,
    /// Answers for this shard's links, delivered together at the end of the turn.
    answers: Vec<(LinkRef, Answer)>,
    /// Answers about transactions for this shard's connections, delivered after `answers`.
    txn_answers: VecDeque<TxnAnswer>,
    pending_answers: PendingAnswers,
}

impl Outbox {
    /// Creates the empty outbox of one of `shards` shards.
    pub fn new(shard: ShardId, shards: u16) -> Outbox {
        Outbox {
            shard,
            shards,
            effects: Vec::new(),
            coordinator_inputs: VecDeque::new(),
            events: VecDeque::new(),
            answers: Vec::new(),
            txn_answers: VecDeque::new(),
            pending_answers: PendingAnswers::default(),
        }
    }

    /// Returns the confirms of this shard's producers that wait for several queues.
    #[inline]
    pub fn pending_answers(&self) -> &PendingAnswers {
        &self.pending_answers
    }

    /// Borrows [`Outbox::pending_answers`], to expect or to count an answer.
    #[inline]
    pub fn pending_answers_mut(&mut self) -> &mut PendingAnswers {
        &mut self.pending_answers
    }

    /// Returns this shard's id.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the shard that owns `queue`.
    pub fn owner(&self, queue: QueueId) -> ShardId {
        queue.owner(self.shards)
    }

    /// Records an effect for the shell.
    pub fn effect(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Records a log line.
    pub fn log(&mut self, level: Level, connection: Option<ConnectionId>, text: String) {
        self.effect(Effect::Log {
            level,
            connection,
            text,
        });
    }

    /// Logs information that concerns no single connection.
    pub fn info(&mut self, text: String) {
        self.log(Level::Info, None, text);
    }

    /// Logs a warning that concerns no single connection.
    pub fn warn(&mut self, text: String) {
        self.log(Level::Warn, None, text);
    }

    /// Answers an operator's command.
    pub fn reply(&mut self, id: u64, reply: Reply) {
        if AGENT_COMMANDS.contains(&id) {
            return self.send(REGISTRY, AgentMail::CommandReply(id, reply).into());
        }
        self.effect(Effect::AdminReply {
            id,
            reply: Box::new(reply),
        });
    }

    /// Sends mail to a module of this shard.
    pub fn post(&mut self, body: Body) {
        self.events.push_back(body);
    }

    /// Sends mail to any shard, including this one. Mail to the same shard keeps its order.
    pub fn send(&mut self, to: ShardId, body: Body) {
        if to == self.shard {
            self.post(body);
        } else {
            self.effect(Effect::Mail {
                to,
                mail: Box::new(Mail(body)),
            });
        }
    }

    /// Sends mail to every other shard.
    pub fn send_to_others(&mut self, body: impl Fn() -> Body) {
        for other in (0..self.shards).map(ShardId) {
            if other != self.shard {
                self.send(other, body());
            }
        }
    }

    /// Sends mail to every other shard, ahead of all effects that have not been taken yet.
    pub(crate) fn send_to_others_first(&mut self, body: impl Fn() -> Body) {
        let waiting = self.effects.len();
        self.send_to_others(body);
        self.effects.rotate_left(waiting);
    }

    /// Sends mail to every shard, including this one.
    pub fn send_to_all(&mut self, body: impl Fn() -> Body) {
        self.send_to_others(&body);
        self.post(body());
    }

    /// Sends an answer to a link on any shard.
    #[inline]
    pub fn answer(&mut self, to: LinkRef, answer: Answer) {
        if to.shard == self.shard {
            self.answers.push((to, answer));
        } else {
            self.send(to.shard, Body::Links(LinksMail::Answer { to, answer }));
        }
    }

    /// Sends an answer about a transaction to a connection on any shard.
    pub fn answer_txn(&mut self, answer: TxnAnswer) {
        match answer.control().shard {
            shard if shard == self.shard => self.txn_answers.push_back(answer),
            shard => self.send(shard, Body::Links(LinksMail::Transaction(answer))),
        }
    }

    /// Queues an input for the coordinator of a transaction. This shard's `Transactions` routes it
    /// there.
    pub fn tell_coordinator(&mut self, input: CoordinatorInput) {
        self.coordinator_inputs.push_back(input);
    }

    pub(crate) fn next_coordinator_input(&mut self) -> Option<CoordinatorInput> {
        self.coordinator_inputs.pop_front()
    }

    /// Takes the oldest local event.
    pub fn next_event(&mut self) -> Option<Body> {
        self.events.pop_front()
    }

    /// Takes the oldest answer of a transaction's coordinator.
    pub fn next_txn_answer(&mut self) -> Option<TxnAnswer> {
        self.txn_answers.pop_front()
    }

    /// Takes all answers for this shard's links.
    pub fn take_answers(&mut self) -> Vec<(LinkRef, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// Takes back the emptied buffer of [`Outbox::take_answers`], to reuse its memory.
    pub fn recycle_answers(&mut self, mut buffer: Vec<(LinkRef, Answer)>) {
        buffer.append(&mut self.answers);
        self.answers = buffer;
    }

    /// Returns whether local events or inputs for the transactions' coordinator are waiting.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty() || !self.coordinator_inputs.is_empty()
    }

    /// Returns whether answers for links or transactions are waiting.
    pub fn has_answers(&self) -> bool {
        !self.answers.is_empty() || !self.txn_answers.is_empty()
    }

    /// Appends the recorded effects to `out`, and forgets them.
    pub fn take_effects(&mut self, out: &mut Vec<Effect>) {
        out.append(&mut self.effects);
    }
}
