//! Producers on four shards mix all kinds of route to the same targets. A seed decides the order of
//! their sends, the turns, each shard's flushes and the moment of a crash.

use super::producers::{self, Message, Outcome, Producer, RequestId};
use super::route::{FanOut, OnReject, Route, Source};
use crate::amqp091::client::Rabbit;
use crate::coordinator::answer;
use crate::forwarding::rule;
use crate::topics::{DURABLE, TOPIC};
use crate::world::{C, Msg, World, with_shards};
use packhorse_amqp10::codec::{self, ValueWriter, put_descriptor, put_null, put_string};
use packhorse_broker::{Command, OnFull, QueueLimits, Reply};
use packhorse_model::ShardId;
use std::collections::{BTreeMap, BTreeSet};

const SHARDS: usize = 4;
const SEEDS: u64 = 40;
const STEPS: usize = 250;
const BODY_BYTES: usize = 40;

/// The queue that rejects messages when it is full.
const LIMITED: &str = "b";
const QUEUES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The ids of the clients that have a durable subscription on [`TOPIC`].
const SUBSCRIBERS: [&str; 2] = ["s1", "s2"];

const EXCHANGE: &str = "/exchanges/fan/key";
const ADDRESSES: [&str; 7] = [EXCHANGE, TOPIC, "a", "b", "c", "d", "e"];

/// The numbers of the messages that each target has delivered, in order.
type Deliveries = BTreeMap<&'static str, Vec<u64>>;

#[test]
#[ignore = "needs an optimized build"]
fn every_send_is_answered_and_delivered_in_order() {
    for_each_seed(|world, mut workload| {
        let consumers = attach_consumers(world);
        world.hold_store();
        for _ in 0..STEPS {
            workload.step(world);
            if workload.dice.one_in(10) {
                let consumer = &consumers[workload.dice.below(consumers.len())];
                world[consumer.client].accept_all(consumer.link);
            }
        }

        world.free_store();
        workload.read_outcomes(world);
        for attempt in &workload.attempts {
            assert_ne!(attempt.outcome, Outcome::Pending, "{attempt:?}");
        }

        let deliveries = drain(world, &consumers);
        for message in &workload.messages {
            workload.check_copies(message, &deliveries);
        }
        workload.check_order(&deliveries);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_crash_keeps_confirmed_messages_in_all_targets() {
    for_each_seed(|world, mut workload| {
        world.hold_store();
        for _ in 0..workload.dice.below(STEPS) {
            workload.step(world);
        }

        // Running without a flush lets a premature confirm reach its producer.
        if workload.dice.one_in(2) {
            world.run();
        }
        workload.read_outcomes(world);
        world.crash(workload.dice.roll());
        world.free_store();

        let consumers = attach_consumers(world);
        let deliveries = drain(world, &consumers);
        for message in &workload.messages {
            if message.is_persistent {
                workload.check_copies(message, &deliveries);
            }
        }
        workload.check_order(&deliveries);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_id_that_all_shards_send_at_once_is_stored_once() {
    for_each_seed(|world, mut workload| {
        let consumers = attach_consumers(world);
        for _ in 0..5 {
            let message = workload.add_message("d", 0);
            let count = workload.senders.len();
            let first = workload.dice.below(count);
            for offset in 0..count {
                workload.send(world, (first + offset) % count, message);
                if workload.dice.one_in(4) {
                    world.turn();
                }
            }
            world.run();
        }

        let deliveries = drain(world, &consumers);
        for target in workload.messages[0].targets() {
            assert_eq!(deliveries[target], [0, 1, 2, 3, 4], "{target}");
        }
    });
}

#[test]
fn sends_that_one_target_refuses_do_not_fill_the_others() {
    for sender in 0..2 * SHARDS {
        with_shards(SHARDS as u16, |world| {
            define_routes(world, 1);
            reject_above(world, "c", 4);
            let mut workload = Workload::connect(world, Dice(0));
            let mut send = |world: &mut World, sender, address| {
                let message = workload.add_message(address, sender);
                workload.send(world, sender, message);
                world.run();
            };

            // The first message fills one target of the rule, which refuses all later ones.
            send(world, sender, "a");
            send(world, sender, "a");
            world.hold_store();
            send(world, sender, EXCHANGE);
            for _ in 0..10 {
                send(world, sender, "a");
            }
            send(world, (sender + 2) % (2 * SHARDS), "c");
            world.free_store();

            workload.read_outcomes(world);
            let outcomes = Vec::from_iter(workload.attempts.iter().map(|sent| sent.outcome));
            assert_eq!(outcomes[1..13], [Outcome::Refused; 12]);
            assert_eq!(outcomes[13], Outcome::Confirmed);
        });
    }
}

fn for_each_seed(test: impl Fn(&mut World, Workload)) {
    for seed in 0..SEEDS {
        eprintln!("seed {seed}");
        with_shards(SHARDS as u16, |world| {
            let mut dice = Dice(seed);
            define_routes(world, 2 + dice.below(30) as u64);
            let workload = Workload::connect(world, dice);
            test(world, workload);
        });
    }
}

fn define_routes(world: &mut World, max_messages: u64) {
    for queue in QUEUES {
        world.declare(queue);
    }
    for client_id in SUBSCRIBERS {
        assert!(DURABLE.take(world, client_id).is_empty());
    }

    let exchange = "exchange fan fanout; bind fan b -; bind fan c -; bind fan e -";
    Rabbit::connect(world).expect(world, exchange, "");

    for command in [rule("a + b c"), rule("d + c topic://t")] {
        let reply = world.ask(command);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    }
    reject_above(world, LIMITED, max_messages);
}

fn reject_above(world: &mut World, queue: &str, max_messages: u64) {
    let reply = world.ask(Command::QueueChange {
        name: queue.into(),
        limits: QueueLimits {
            max_messages: Some(max_messages),
            max_bytes: None,
            on_full: OnFull::Reject,
        },
    });
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}

/// A message, which may be sent more than once if it has a duplicate id.
#[derive(Clone, Copy, Debug)]
struct TestMessage {
    /// The index in [`Workload::messages`].
    number: u64,
    address: &'static str,
    first_sender: usize,
    is_persistent: bool,
    has_duplicate_id: bool,
}

impl TestMessage {
    fn targets(&self) -> Vec<&'static str> {
        match self.address {
            EXCHANGE => vec!["b", "c", "e"],
            TOPIC => vec!["s1", "s2"],
            "a" => vec!["a", "b", "c"],
            "d" => vec!["c", "d", "s1", "s2"],
            queue => vec![queue],
        }
    }

    fn to_amqp10(self) -> Vec<u8> {
        const PROPERTIES: u64 = 0x73;
        const APPLICATION_PROPERTIES: u64 = 0x74;

        let mut sections = Vec::new();
        put_descriptor(&mut sections, PROPERTIES);
        ValueWriter::list(&mut sections, |fields| {
            // `to` follows the message id and the user id.
            put_null(fields.next());
            put_null(fields.next());
            put_string(fields.next(), self.address);
        });

        if self.has_duplicate_id {
            put_descriptor(&mut sections, APPLICATION_PROPERTIES);
            ValueWriter::map(&mut sections, |map| {
                put_string(map.next(), "_AMQ_DUPL_ID");
                put_string(map.next(), &format!("id-{}", self.number));
            });
        }

        Msg::new(self.number)
            .durable(self.is_persistent)
            .length(BODY_BYTES)
            .sections(&sections)
            .bytes()
    }
}

/// One send of a message.
#[derive(Debug)]
struct Attempt {
    number: u64,
    sender: usize,
    request: RequestId,
    outcome: Outcome,
}

enum Sender {
    /// An AMQP 1.0 link without an address. Its direct sends wait for its routed messages.
    Relay { client: C, link: usize },
    /// An AMQP 0-9-1 channel. Its direct sends join the rounds of its routed messages.
    Channel(Box<dyn Producer>),
}

impl Sender {
    fn relay(world: &mut World, shard: usize) -> Sender {
        let client = world.client_at(shard, &format!("relay-{shard}"));
        let attach = codec::Attach {
            name: "sender",
            role: codec::Role::Sender,
            source: Some(codec::Source::default()),
            target: Some(codec::Target::default().into()),
            ..codec::Attach::default()
        };
        let link = world[client].attach(0, &attach);
        world.run();
        Sender::Relay { client, link }
    }

    fn channel(world: &mut World, shard: usize) -> Sender {
        let route = Route {
            source: Source::Amqp091,
            fan_out: FanOut::FanoutExchange,
            on_reject: OnReject::OthersKeep,
        };
        world.set_next_shard(shard);
        Sender::Channel(producers::connect(world, route))
    }

    fn can_send(&self, message: &TestMessage) -> bool {
        match self {
            Sender::Relay { .. } => true,
            Sender::Channel(_) => message.is_persistent && message.address != TOPIC,
        }
    }

    fn send(&mut self, world: &mut World, message: TestMessage) -> RequestId {
        match self {
            Sender::Relay { client, link } => world[*client].send(*link, message.to_amqp10()),
            Sender::Channel(producer) => {
                let persistent = Message {
                    number: message.number,
                    length: BODY_BYTES,
                    has_duplicate_id: message.has_duplicate_id,
                };
                producer.send(world, message.address, persistent)
            }
        }
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        match self {
            Sender::Relay { client, link } => {
                match answer(world, *client, *link, request).as_str() {
                    "nothing" => Outcome::Pending,
                    "accepted" => Outcome::Confirmed,
                    _ => Outcome::Refused,
                }
            }
            Sender::Channel(producer) => producer.outcome(world, request),
        }
    }
}

/// The producers, and all that they have sent.
struct Workload {
    dice: Dice,
    senders: Vec<Sender>,
    messages: Vec<TestMessage>,
    attempts: Vec<Attempt>,
}

impl Workload {
    fn connect(world: &mut World, dice: Dice) -> Workload {
        let mut senders = Vec::new();
        for shard in 0..SHARDS {
            senders.push(Sender::relay(world, shard));
            senders.push(Sender::channel(world, shard));
        }
        Workload {
            dice,
            senders,
            messages: Vec::new(),
            attempts: Vec::new(),
        }
    }

    /// Creates a persistent message with a duplicate id.
    fn add_message(&mut self, address: &'static str, first_sender: usize) -> TestMessage {
        let message = TestMessage {
            number: self.messages.len() as u64,
            address,
            first_sender,
            is_persistent: true,
            has_duplicate_id: true,
        };
        self.messages.push(message);
        message
    }

    fn step(&mut self, world: &mut World) {
        match self.dice.below(10) {
            0..=1 => self.send_burst(world),
            2 => self.resend(world),
            3..=6 => {
                world.turn();
                world.audit();
            }
            _ => {
                let shard = ShardId(self.dice.below(SHARDS) as u16);
                world.memory.flush(shard, 1 + self.dice.below(4));
            }
        }
    }

    fn send_burst(&mut self, world: &mut World) {
        let sender = self.dice.below(self.senders.len());
        for _ in 0..=self.dice.below(4) {
            let message = TestMessage {
                number: self.messages.len() as u64,
                address: ADDRESSES[self.dice.below(ADDRESSES.len())],
                first_sender: sender,
                is_persistent: !self.dice.one_in(4),
                has_duplicate_id: self.dice.one_in(2),
            };
            if self.senders[sender].can_send(&message) {
                self.messages.push(message);
                self.send(world, sender, message);
            }
        }
    }

    /// Repeats a recent message, whose original may still be on its way.
    fn resend(&mut self, world: &mut World) {
        let age = self.dice.below(8);
        let Some(&message) = self.messages.iter().nth_back(age) else {
            return;
        };

        let sender = if self.dice.one_in(2) {
            message.first_sender
        } else {
            self.dice.below(self.senders.len())
        };
        if message.has_duplicate_id && self.senders[sender].can_send(&message) {
            self.send(world, sender, message);
        }
    }

    fn send(&mut self, world: &mut World, sender: usize, message: TestMessage) {
        let request = self.senders[sender].send(world, message);
        self.attempts.push(Attempt {
            number: message.number,
            sender,
            request,
            outcome: Outcome::Pending,
        });
    }

    fn read_outcomes(&mut self, world: &mut World) {
        for attempt in &mut self.attempts {
            attempt.outcome = self.senders[attempt.sender].outcome(world, attempt.request);
        }
    }

    fn attempts_of(&self, number: u64) -> impl Iterator<Item = &Attempt> {
        self.attempts
            .iter()
            .filter(move |attempt| attempt.number == number)
    }

    /// Returns whether several producers have sent a message. It then has no defined position, and
    /// a target may refuse one producer's copy while that of another is reserved.
    fn has_several_senders(&self, message: &TestMessage) -> bool {
        self.attempts_of(message.number)
            .any(|attempt| attempt.sender != message.first_sender)
    }

    /// Checks that the targets that have a message agree with the answers to it.
    fn check_copies(&self, message: &TestMessage, deliveries: &Deliveries) {
        let attempts = self.attempts_of(message.number);
        let outcomes = Vec::from_iter(attempts.map(|attempt| attempt.outcome));
        let mut targets = BTreeSet::from_iter(message.targets());
        let mut holders = BTreeSet::new();
        for (&target, numbers) in deliveries {
            if numbers.contains(&message.number) {
                let is_once = numbers
                    .iter()
                    .filter(|number| **number == message.number)
                    .count()
                    == 1;
                assert!(is_once, "{message:?} is repeated in {target}: {numbers:?}");
                holders.insert(target);
            }
        }

        let context = format!("{message:?} is in {holders:?} after {outcomes:?}");
        assert!(holders.is_subset(&targets), "stray copy: {context}");
        if outcomes.contains(&Outcome::Confirmed) {
            assert_eq!(holders, targets, "lost copy: {context}");
        }
        if outcomes.contains(&Outcome::Refused) {
            let may_refuse = targets.contains(LIMITED) || self.has_several_senders(message);
            assert!(may_refuse, "refusal without a cause: {context}");
        }

        if message.address == EXCHANGE {
            // Behind an exchange, only the targets that cannot refuse must agree.
            if self.has_several_senders(message) {
                return;
            }
            targets.remove(LIMITED);
            holders.remove(LIMITED);
        } else if outcomes.iter().all(|outcome| *outcome == Outcome::Refused) {
            assert!(holders.is_empty(), "refused but stored: {context}");
        }
        assert!(
            holders.is_empty() || holders == targets,
            "partly stored: {context}"
        );
    }

    /// Checks that each target has delivered a subsequence of each producer's sends.
    fn check_order(&self, deliveries: &Deliveries) {
        for sender in 0..self.senders.len() {
            let sent = self.effective_sends(sender);
            for (target, numbers) in deliveries {
                let mut remaining = sent.iter();
                for number in numbers.iter().filter(|number| sent.contains(number)) {
                    assert!(
                        remaining.any(|next| next == number),
                        "{number} is out of order in {target}: sent {sent:?}, got {numbers:?}"
                    );
                }
            }
        }
    }

    /// Returns the sends of a producer that may have given a message its position. A resend counts
    /// only if no earlier send of the message is confirmed.
    fn effective_sends(&self, sender: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        let mut confirmed = BTreeSet::new();
        for attempt in &self.attempts {
            let message = &self.messages[attempt.number as usize];
            if attempt.sender != sender || self.has_several_senders(message) {
                continue;
            }

            if !confirmed.contains(&message.number) {
                numbers.push(message.number);
            }
            if attempt.outcome == Outcome::Confirmed {
                confirmed.insert(message.number);
            }
        }
        numbers
    }
}

struct Consumer {
    target: &'static str,
    client: C,
    link: usize,
}

fn attach_consumers(world: &mut World) -> Vec<Consumer> {
    let mut consumers = Vec::new();
    for target in QUEUES {
        let client = world.client(target);
        let link = world[client].receiver(target, 10_000);
        consumers.push(Consumer {
            target,
            client,
            link,
        });
    }
    for target in SUBSCRIBERS {
        let (client, link) = DURABLE.listen(world, target);
        consumers.push(Consumer {
            target,
            client,
            link,
        });
    }
    world.run();
    consumers
}

/// Empties the targets, and returns all that the consumers have received.
fn drain(world: &mut World, consumers: &[Consumer]) -> Deliveries {
    let mut deliveries = Deliveries::new();
    for consumer in consumers {
        while world[consumer.client].accept_all(consumer.link) > 0 {
            world.run();
        }
        let numbers = world[consumer.client].numbers(consumer.link);
        deliveries.insert(consumer.target, numbers);
    }
    deliveries
}

/// Seeded random numbers (SplitMix64).
struct Dice(u64);

impl Dice {
    fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.roll() % bound as u64) as usize
    }

    fn one_in(&mut self, chances: usize) -> bool {
        self.below(chances) == 0
    }
}
