//! Advances the world: time, the turns of shards, and their effects.

use super::{Driver, Feed, Pipe, World};
use packhorse_broker::{Effect, Shard};
use packhorse_model::{ConnectionId, ShardId};

impl World {
    /// Lets time pass, with a turn at every deadline on the way.
    pub(crate) fn pass(&mut self, ms: u64) {
        let until = self.now.mono_us + ms * 1000;
        loop {
            let next = self.next_deadline().filter(|at| *at <= until);
            let to = next.unwrap_or(until).max(self.now.mono_us);
            self.now.wall_ms += ((to - self.now.mono_us) / 1000) as i64;
            self.now.mono_us = to;
            self.run();
            if next.is_none() {
                return;
            }
        }
    }

    pub(super) fn next_deadline(&mut self) -> Option<u64> {
        let broker = match &self.driver {
            Driver::Node(node) => node.next_deadline(),
            Driver::Shards(shards) => shards.iter().filter_map(Shard::next_deadline).min(),
        };
        let clients = self
            .clients
            .iter()
            .filter(|c| !self.pipes[c.pipe].gone && !self.pipes[c.pipe].closed);
        let clients = clients
            .filter_map(|c| c.engine.next_deadline())
            .map(|ms| ms * 1000)
            .min();
        [broker, clients].into_iter().flatten().min()
    }

    /// Turns until nothing happens any more.
    pub(crate) fn run(&mut self) {
        let mut quiet = 0;
        let mut turns = 0;
        while quiet < 4 {
            turns += 1;
            assert!(
                turns < 200_000,
                "the world comes to rest; last log lines: {:?}",
                self.logs.last()
            );
            quiet = if self.turn() { 0 } else { quiet + 1 };
        }
    }

    /// One turn of everybody. True: something happened.
    pub(crate) fn turn(&mut self) -> bool {
        let now_ms = self.now.mono_ms();
        let mut busy = false;

        for client in &mut self.clients {
            busy |= client.pump(&mut self.pipes[client.pipe], now_ms);
        }
        for peer in &mut self.peers {
            busy |= peer.pump(&mut self.pipes[peer.pipe]);
        }
        for index in 0..self.pipes.len() {
            self.carry(index);
        }
        busy |= self.feeds.iter().any(|feeds| !feeds.is_empty());

        let submitted = self.store.submitted();
        let loads = self.store.background_loads();
        let effects = self.drive();
        self.follow_moves();
        busy |= self.exchange_with_log();
        busy |= self.store.submitted() > submitted;
        busy |= self.store.background_loads() > loads;
        busy |= !self.outbox().events.is_empty();
        if !busy && (self.memory.has_events() || self.next_deadline() == Some(0)) {
            busy = self.kind.paged || self.table_sizes()["large transfers"] > 0;
        }

        self.has_output = !effects.is_empty() || self.store.submitted() > submitted;
        for (shard, effect) in effects {
            busy = true;
            self.effect(usize::from(shard.0), effect);
        }
        for index in 0..self.pipes.len() {
            self.has_output |= self.drain(index);
        }

        busy || self.has_output
    }

    /// Returns whether a turn is due, given that the test has done nothing since the last one.
    pub(super) fn has_work(&mut self) -> bool {
        let has_bytes =
            |pipe: &Pipe| !(pipe.gone || pipe.closed || pipe.paused || pipe.to_broker.is_empty());
        self.has_output
            || self.feeds.iter().any(|feeds| !feeds.is_empty())
            || self.pipes.iter().any(has_bytes)
            || self.memory.has_events()
            || !self.outbox().events.is_empty()
            || self
                .next_deadline()
                .is_some_and(|at_us| at_us <= self.now.mono_us)
            || self.log.has_events()
    }

    /// Bytes on their way to the broker: all of them, or some.
    pub(super) fn carry(&mut self, index: usize) {
        let pipe = &mut self.pipes[index];
        let waiting = pipe.to_broker.len() - pipe.carried;
        if pipe.gone || pipe.closed || pipe.paused || waiting == 0 {
            return;
        }
        let most = waiting.min(256 << 10);
        let count = if self.kind.cut {
            self.random = self
                .random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            1 + (self.random >> 33) as usize % most
        } else {
            most
        };
        let bytes = pipe.to_broker[pipe.carried..pipe.carried + count].to_vec();
        pipe.carried += count;
        if pipe.carried == pipe.to_broker.len() {
            pipe.to_broker.clear();
            pipe.carried = 0;
        }
        self.feeds[pipe.shard].push_back(Feed::Bytes(pipe.id, bytes));
    }

    fn drive(&mut self) -> Vec<(ShardId, Effect)> {
        let now = self.now;
        let mut out = Vec::new();

        match &mut self.driver {
            Driver::Node(node) => {
                let mut feeds: Vec<(ShardId, Feed)> = Vec::new();
                for (shard, waiting) in self.feeds.iter_mut().enumerate() {
                    feeds.extend(waiting.drain(..).map(|feed| (ShardId(shard as u16), feed)));
                }
                node.turn(
                    feeds.iter_mut().map(|(shard, feed)| (*shard, feed.input())),
                    now,
                    &mut out,
                );
            }
            Driver::Shards(shards) => {
                let mut effects = Vec::new();
                for (index, shard) in shards.iter_mut().enumerate() {
                    for mut feed in std::mem::take(&mut self.feeds[index]) {
                        shard.handle(feed.input(), now, &mut effects);
                    }

                    shard.end_turn(now, &mut effects);
                    for effect in effects.drain(..) {
                        match effect {
                            Effect::Mail { to, mail } => {
                                self.feeds[usize::from(to.0)].push_back(Feed::Mail(Some(mail)));
                            }
                            other => out.push((ShardId(index as u16), other)),
                        }
                    }
                }
            }
        }

        out
    }

    fn effect(&mut self, shard: usize, effect: Effect) {
        match effect {
            Effect::Output { .. } => {}
            Effect::Close { connection } => {
                self.take_output(connection);
                self.pipe_at(connection).closed = true;
            }
            Effect::Reading { connection, paused } => self.pipe_at(connection).paused = paused,
            Effect::AdminReply { id, reply } => {
                let before = self.replies.insert(id, *reply);
                assert!(before.is_none(), "a command is answered once");
            }
            Effect::Mail { .. } => unreachable!("mail is handed over by the driver"),
            Effect::Log { level, text, .. } => self.logs.push((level, text)),
            Effect::Connect { token, address, .. } => self.dials.push((token, address)),
            Effect::Forward(_) => unreachable!("the node shares no database"),
            Effect::CheckLogin(check) => self.check_login(shard, check),
            Effect::ShutdownProgress => self.shutdown_reports += 1,
            Effect::Stopped => self.stopped.push(shard),
            Effect::StoreFailed { what } => self.failed = Some(what),
        }
    }

    pub(super) fn pipe_at(&mut self, id: ConnectionId) -> &mut Pipe {
        self.pipes
            .iter_mut()
            .find(|pipe| pipe.id == id)
            .expect("a known connection")
    }

    fn take_output(&mut self, connection: ConnectionId) -> bool {
        let pipe = self
            .pipes
            .iter_mut()
            .find(|pipe| pipe.id == connection)
            .expect("a known connection");
        if pipe.closed || pipe.gone {
            return false;
        }
        let shard = self.driver.shard(pipe.shard);
        let mut count = 0;
        for chunk in shard.output(connection) {
            let take = chunk.len().min(pipe.room - count);
            pipe.from_broker.extend_from_slice(&chunk[..take]);
            count += take;
        }
        if pipe.room != usize::MAX {
            pipe.room -= count;
        }
        if count > 0 {
            shard.written(connection, count);
        }
        count > 0
    }

    /// Bytes on their way from the broker.
    pub(super) fn drain(&mut self, index: usize) -> bool {
        self.take_output(self.pipes[index].id)
    }
}
