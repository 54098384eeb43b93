//! All shards of a node on one thread, and the mail between them.
//!
//! The order of events depends only on the inputs, so simulations and tests can run the production
//! code deterministically. In production, each shard has a thread and the shell moves the mail.

use crate::shard::{ConnectionMove, Shard};
use packhorse_engine::config::Config;
use packhorse_engine::io::{Effect, Input, Mail};
use packhorse_engine::options::Options;
use packhorse_model::{Now, Seed, ShardId};
use packhorse_store::Store;
use std::collections::VecDeque;
use std::sync::Arc;

/// Given the number of waiting messages, returns how many to deliver now.
type MailPacer = Box<dyn FnMut(usize) -> usize>;

/// The shards of a node, driven in turn by one thread.
pub struct Node<S> {
    shards: Vec<Shard<S>>,
    /// Delays the mail, if set.
    pacer: Option<MailPacer>,
    /// Delayed mail for each pair of shards, at the index `sender * shards + receiver`.
    waiting: Vec<VecDeque<Box<Mail>>>,
    /// Whether each shard has had mail since its turn ended. In production, mail wakes the shard's
    /// thread, so such a shard is due another turn here too.
    mailed: Vec<bool>,
    scratch: Vec<Effect>,
    moves: Vec<ConnectionMove>,
}

impl<S: Store> Node<S> {
    /// Creates a node with one shard per store handle, and completes their recovery.
    pub fn new(
        config: Config,
        seed: Seed,
        stores: impl IntoIterator<Item = S>,
        now: Now,
    ) -> Node<S> {
        let config = Arc::new(config);
        let mut shards: Vec<_> = stores
            .into_iter()
            .enumerate()
            .map(|(index, store)| Shard::new(config.clone(), ShardId(index as u16), seed, store))
            .collect();
        assert_eq!(
            shards.len(),
            usize::from(config.shards),
            "one handle per shard"
        );

        while !shards[0].recover_step(now, None).done {}
        let shared = shards[0].snapshot_shared();
        for shard in &mut shards[1..] {
            while !shard.recover_step(now, Some(&|| shared.clone())).done {}
        }

        let waiting = (0..shards.len() * shards.len())
            .map(|_| VecDeque::new())
            .collect();
        Node {
            mailed: vec![false; shards.len()],
            shards,
            pacer: None,
            waiting,
            scratch: Vec::new(),
            moves: Vec::new(),
        }
    }

    /// Applies `options` to every shard.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Node<S> {
        self.shards = self
            .shards
            .into_iter()
            .map(|shard| shard.with_options(options.clone()))
            .collect();
        self
    }

    /// Delays mail between shards, as threads do. At the start of each turn, `pacer` gets the
    /// number of messages that wait between each pair of shards, and returns how many to deliver,
    /// in order. It must not return 0 forever.
    pub fn delay_mail(&mut self, pacer: impl FnMut(usize) -> usize + 'static) {
        self.pacer = Some(Box::new(pacer));
    }

    /// Gives each input to its shard, and ends the turn of every shard. Mail is delivered until
    /// none is left, unless it is delayed ([`Node::delay_mail`]).
    pub fn turn<'a>(
        &mut self,
        inputs: impl IntoIterator<Item = (ShardId, Input<'a>)>,
        now: Now,
        out: &mut Vec<(ShardId, Effect)>,
    ) {
        self.deliver_delayed(now, out);

        for (shard, input) in inputs {
            let mut effects = std::mem::take(&mut self.scratch);
            self.shards[usize::from(shard.0)].handle(input, now, &mut effects);
            self.route(shard, &mut effects, now, out);
            self.scratch = effects;
        }

        for index in 0..self.shards.len() {
            let mut effects = std::mem::take(&mut self.scratch);
            self.mailed[index] = false;
            self.shards[index].end_turn(now, &mut effects);
            self.route(ShardId(index as u16), &mut effects, now, out);
            self.scratch = effects;
            self.complete_moves(index, now, out);
        }
    }

    /// Delivers the connections that have left a shard, together with the mail ahead of them. The
    /// caller therefore never sees a connection that is on no shard.
    fn complete_moves(&mut self, from: usize, now: Now, out: &mut Vec<(ShardId, Effect)>) {
        for moved in self.shards[from].take_moves() {
            let pair = from * self.shards.len() + usize::from(moved.to.0);
            while let Some(mail) = self.waiting[pair].pop_front() {
                self.deliver(moved.to, mail, now, out);
            }
            self.moves.push(moved);
        }
    }

    /// Takes the connections that are on another shard since the last call.
    pub fn take_moves(&mut self) -> Vec<ConnectionMove> {
        std::mem::take(&mut self.moves)
    }

    /// Delivers the delayed mail that is due.
    fn deliver_delayed(&mut self, now: Now, out: &mut Vec<(ShardId, Effect)>) {
        let Some(pacer) = &mut self.pacer else {
            return;
        };

        let mut due = Vec::new();
        for (pair, waiting) in self.waiting.iter_mut().enumerate() {
            if waiting.is_empty() {
                continue;
            }
            let to = ShardId((pair % self.shards.len()) as u16);
            let count = pacer(waiting.len()).min(waiting.len());
            due.extend(waiting.drain(..count).map(|mail| (to, mail)));
        }

        for (to, mail) in due {
            self.deliver(to, mail, now, out);
        }
    }

    /// Delivers or delays the mail among `effects`, and any mail that this causes.
    fn route(
        &mut self,
        from: ShardId,
        effects: &mut Vec<Effect>,
        now: Now,
        out: &mut Vec<(ShardId, Effect)>,
    ) {
        let mut mailed = Vec::new();
        for effect in effects.drain(..) {
            match effect {
                Effect::Mail { to, mail } => mailed.push((to, mail)),
                other => out.push((from, other)),
            }
        }

        for (to, mail) in mailed {
            if self.pacer.is_some() {
                let pair = usize::from(from.0) * self.shards.len() + usize::from(to.0);
                self.waiting[pair].push_back(mail);
            } else {
                self.deliver(to, mail, now, out);
            }
        }
    }

    fn deliver(
        &mut self,
        to: ShardId,
        mail: Box<Mail>,
        now: Now,
        out: &mut Vec<(ShardId, Effect)>,
    ) {
        let mut effects = Vec::new();
        self.mailed[usize::from(to.0)] = true;
        self.shards[usize::from(to.0)].handle(Input::Mail(mail), now, &mut effects);
        self.route(to, &mut effects, now, out);
    }

    /// Returns the monotonic time in microseconds at which a turn is due even without input. 0
    /// means at once.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.mailed.contains(&true) || self.waiting.iter().any(|mail| !mail.is_empty()) {
            return Some(0);
        }
        self.shards.iter().filter_map(Shard::next_deadline).min()
    }

    /// Returns a shard.
    pub fn shard(&self, id: ShardId) -> &Shard<S> {
        &self.shards[usize::from(id.0)]
    }

    /// Returns a shard mutably, for example to take its output.
    pub fn shard_mut(&mut self, id: ShardId) -> &mut Shard<S> {
        &mut self.shards[usize::from(id.0)]
    }

    /// Returns the shards, so that each can run on its own thread.
    pub fn into_shards(self) -> Vec<Shard<S>> {
        self.shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, QueuePatch, Reply};
    use packhorse_store::Memory;
    use std::cell::Cell;
    use std::rc::Rc;

    #[test]
    fn mail_that_takes_its_time_is_handed_over_as_the_pacer_says() {
        let memory = Memory::new(2, true);
        let config = Config {
            shards: 2,
            ..Config::default()
        };
        let now = Now {
            mono_us: 1,
            wall_ms: 1,
        };
        let handles = (0..2).map(|shard| memory.handle(ShardId(shard)));
        let mut node = Node::new(config, Seed::fixed(1), handles, now);
        // Nothing comes at first, then one piece of mail in each turn.
        let comes = Rc::new(Cell::new(false));
        let pacer = comes.clone();
        node.delay_mail(move |waiting| {
            assert!(waiting > 0, "it is asked for something");
            usize::from(pacer.get())
        });
        let mut effects = Vec::new();
        let commands = (1..=8).map(|n| {
            let command = Command::QueuePut {
                name: format!("q{n}"),
                patch: QueuePatch::default(),
            };
            (ShardId(0), Input::Admin { id: n, command })
        });
        node.turn(commands, now, &mut effects);
        node.turn([], now, &mut effects);
        let created = |effects: &[(ShardId, Effect)]| {
            let of = |effect: &(ShardId, Effect)| match &effect.1 {
                Effect::AdminReply { id, reply } if matches!(**reply, Reply::Created { .. }) => {
                    Some(*id)
                }
                _ => None,
            };
            effects.iter().filter_map(of).collect::<Vec<_>>()
        };
        for _ in 0..3 {
            assert_eq!(node.next_deadline(), Some(0), "something waits");
            node.turn([], now, &mut effects);
        }
        let here = created(&effects);
        assert!(
            !here.is_empty() && here.len() < 8,
            "some queues are the other shard's, and it has not heard of them: {here:?}"
        );
        comes.set(true);
        let mut turns = 0;
        while node.next_deadline() == Some(0) {
            turns += 1;
            assert!(turns < 100, "nothing waits for ever");
            node.turn([], now, &mut effects);
        }
        let there = created(&effects).split_off(here.len());
        assert_eq!(here.len() + there.len(), 8);
        assert!(there.is_sorted(), "mail keeps its order: {there:?}");
    }

    #[test]
    fn mail_to_a_shard_that_has_ended_its_turn_makes_another_one_due() {
        let memory = Memory::new(2, false);
        let config = Config {
            shards: 2,
            ..Config::default()
        };
        let now = Now {
            mono_us: 1,
            wall_ms: 1,
        };
        let handles = (0..2).map(|shard| memory.handle(ShardId(shard)));
        let mut node = Node::new(config, Seed::fixed(1), handles, now);
        let mut effects = Vec::new();
        let mut due = Vec::new();
        // The second shard learns at the end of its turn that its queues are durable, and tells the
        // first.
        for (id, name) in (1..=8).map(|n| (n, format!("q{n}"))) {
            let command = Command::QueuePut {
                name,
                patch: QueuePatch::default(),
            };
            node.turn(
                [(ShardId(0), Input::Admin { id, command })],
                now,
                &mut effects,
            );
            memory.flush_all();
            node.turn([], now, &mut effects);
            due.push(node.next_deadline() == Some(0));
            node.turn([], now, &mut effects);
            assert_ne!(node.next_deadline(), Some(0), "there is nothing more to do");
        }
        assert!(
            due.contains(&true) && due.contains(&false),
            "the owner is the one or the other: {due:?}"
        );
        let made = |effect: &&(ShardId, Effect)| matches!(&effect.1, Effect::AdminReply { reply, .. } if matches!(**reply, Reply::Created { .. }));
        assert_eq!(effects.iter().filter(made).count(), 8);
    }
}
