//! A world with one route, its producer, and a record of what the targets have delivered.

use super::producers::{self, Decision, Message, Outcome, Producer, RequestId};
use super::route::{Route, Target};
use crate::topics::DURABLE;
use crate::world::{World, with_shards};
use packhorse_amqp10::message::BodySection;
use std::collections::{BTreeMap, BTreeSet};

/// Time passes in ticks. [`SETTLE_TICKS`] of them cover each source's delay and one retry.
const TICK_MS: u64 = 600;
const SETTLE_TICKS: usize = 3;

pub(super) struct Rig<'a> {
    pub(super) world: &'a mut World,
    route: Route,
    producer: Box<dyn Producer>,
    /// The length of each message that was created, by its number.
    lengths: BTreeMap<u64, usize>,
    /// For each target, the numbers that were consumed since the latest [`Rig::take`].
    consumed: [Vec<u64>; 3],
}

/// Runs a test in a new world in which the route is defined.
pub(super) fn with_route(route: Route, shards: usize, test: impl Fn(&mut Rig<'_>)) {
    with_shards(shards as u16, |world| {
        route.define(world);
        let owners = route
            .targets()
            .map(|target| world.queue(&target.queue()).shard);
        assert_eq!(
            BTreeSet::from(owners).len(),
            shards.min(3),
            "the targets are on different shards"
        );

        let producer = producers::connect(world, route);
        test(&mut Rig {
            world,
            route,
            producer,
            lengths: BTreeMap::new(),
            consumed: Default::default(),
        });
    });
}

impl Rig<'_> {
    /// Replaces the producer by one on this shard.
    pub(super) fn connect(&mut self, shard: usize) {
        self.world.set_next_shard(shard);
        eprintln!("producer on shard {}", self.world.next_shard());
        self.producer = producers::connect(self.world, self.route);
    }

    /// Creates messages of these lengths, with numbers that follow those of all earlier ones.
    pub(super) fn messages(&mut self, lengths: &[usize]) -> Vec<Message> {
        let mut messages = Vec::new();
        for &length in lengths {
            let number = self.lengths.len() as u64 + 1;
            self.lengths.insert(number, length);
            messages.push(Message {
                number,
                length,
                has_duplicate_id: false,
            });
        }
        messages
    }

    pub(super) fn send_to(&mut self, address: &str, message: Message) -> RequestId {
        self.producer.send(self.world, address, message)
    }

    /// Sends messages along the route, without running the world.
    pub(super) fn send(&mut self, messages: &[Message]) -> Vec<RequestId> {
        let address = self.route.address();
        Vec::from_iter(
            messages
                .iter()
                .map(|message| self.send_to(address, *message)),
        )
    }

    #[track_caller]
    pub(super) fn send_confirmed(&mut self, messages: &[Message]) {
        let requests = self.send(messages);
        self.expect_confirms(&requests);
    }

    #[track_caller]
    pub(super) fn expect_confirms(&mut self, requests: &[RequestId]) {
        self.settle();
        assert_eq!(
            self.outcomes(requests),
            vec![Outcome::Confirmed; requests.len()]
        );
    }

    pub(super) fn outcomes(&mut self, requests: &[RequestId]) -> Vec<Outcome> {
        Vec::from_iter(
            requests
                .iter()
                .map(|request| self.producer.outcome(self.world, *request)),
        )
    }

    pub(super) fn begin(&mut self) {
        self.producer.begin(self.world);
    }

    pub(super) fn end(&mut self, decision: Decision) -> RequestId {
        self.producer.end(self.world, decision)
    }

    /// Runs until the messages have arrived wherever they can. Time passes only for a deferred
    /// source, so that no other can rely on a timer.
    pub(super) fn settle(&mut self) {
        self.world.run();
        for _ in 0..self.ticks() {
            self.tick();
            self.world.run();
        }
    }

    /// Runs `count` turns in which something happens. Returns false if there are fewer.
    pub(super) fn run_turns(&mut self, count: usize) -> bool {
        // As in `World::run`, work may go on after a few turns without a visible effect.
        self.run_steps(count, |world| (0..4).any(|_| world.turn()))
    }

    /// Runs until `count` withheld batches are durable. Returns false if there are fewer.
    pub(super) fn run_flushes(&mut self, count: usize, slow_shard: usize) -> bool {
        let had_enough = self.run_steps(count, |world| {
            world.run();
            world.flush_one(slow_shard)
        });
        self.world.run();
        had_enough
    }

    fn run_steps(&mut self, count: usize, step: impl Fn(&mut World) -> bool) -> bool {
        let mut ticks_left = self.ticks();
        for _ in 0..count {
            while !step(self.world) {
                if ticks_left == 0 {
                    return false;
                }
                ticks_left -= 1;
                self.tick();
            }
        }
        true
    }

    fn ticks(&self) -> usize {
        if self.route.source.is_deferred() {
            SETTLE_TICKS
        } else {
            0
        }
    }

    fn tick(&mut self) {
        self.world.now.mono_us += TICK_MS * 1000;
        self.world.now.wall_ms += TICK_MS as i64;
        self.world.outbox().offer();
    }

    /// Consumes what a target has, and checks each body. Returns the numbers that were consumed
    /// from it since the latest [`Rig::take`].
    pub(super) fn consume(&mut self, target: usize) -> &[u64] {
        let world = &mut *self.world;
        let (client, link) = match self.route.targets()[target] {
            Target::Subscription(client_id) => DURABLE.listen(world, client_id),
            Target::Queue(name) => {
                let client = world.client("consumer");
                let link = world[client].receiver(name, 10_000);
                world.run();
                (client, link)
            }
        };
        while world[client].accept_all(link) > 0 {
            world.run();
        }
        world[client].close();
        world.run();

        for delivery in std::mem::take(&mut world[client].links[link].got) {
            let number = delivery.number();
            let view = delivery.view();
            let Some(BodySection::Data(body)) = view.body().next() else {
                unreachable!("the number is in a data section");
            };
            assert_eq!(body.len(), self.lengths[&number], "length of {number}");
            self.consumed[target].push(number);
        }
        &self.consumed[target]
    }

    /// Empties a target, and returns its messages in the order of their first arrival. Checks that
    /// each has arrived once, or once for each delivery of its schedule.
    #[track_caller]
    pub(super) fn take(&mut self, target: usize) -> Vec<u64> {
        self.consume(target);
        let arrivals = std::mem::take(&mut self.consumed[target]);

        let mut numbers = Vec::new();
        for number in &arrivals {
            let copies = arrivals.iter().filter(|other| *other == number).count();
            assert_eq!(
                copies,
                self.route.source.deliveries(),
                "copies of {number} in target {target}: {arrivals:?}"
            );
            if !numbers.contains(number) {
                numbers.push(*number);
            }
        }
        numbers
    }

    #[track_caller]
    pub(super) fn take_all(&mut self) -> [Vec<u64>; 3] {
        [self.take(0), self.take(1), self.take(2)]
    }
}
