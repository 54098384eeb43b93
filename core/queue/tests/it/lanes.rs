//! Lanes against a model: a queue on the memory store, with random handovers, arrivals, deliveries
//! and restarts.

use bytes::Bytes;
use packhorse_model::{
    BrokerId, Content, ContentFormat, Head, HeadFlags, LaneId, LaneRole, Now, Origin, Outcome,
    QueueId, QueueName, QueueSettings, Reason, Resident, ReturnCause, Sequence, ShardId,
};
use packhorse_queue::{
    Arrival, Arrived, Backlog, ConsumerId, Deliver, Departed, Departure, Effect, Enqueue, Input,
    LaneCursor, Queue, Reclaim, Remover, Turn,
};
use packhorse_store::{Batch, Event, LaneOp, Memory, Op, RESERVE, Recovered, Store, Stored};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const ID: QueueId = QueueId(1);
const OUT: LaneId = LaneId {
    queue: ID,
    role: LaneRole::Source,
    peer: BrokerId([2; 16]),
    peer_queue: ID,
};
const IN: LaneId = LaneId {
    role: LaneRole::Target,
    ..OUT
};

struct Node {
    memory: Memory,
    queue: Queue,
    batch: Batch,
    out: Vec<Effect>,
    cursor: LaneCursor,
    issued: u64,
    consumers: u64,
}

fn message(turn: &mut Turn<'_>, priority: u8, persistent: bool) -> Enqueue {
    let flags = if persistent {
        HeadFlags::PERSISTENT
    } else {
        HeadFlags::default()
    };
    Enqueue {
        head: Head {
            arrived_ms: 0,
            ttl_ms: 0,
            message_format: 0,
            priority,
            flags,
            format: ContentFormat::Amqp10,
        },
        content: Content::Body(Resident {
            buffer: 1,
            offset: 0,
            length: 4,
        }),
        stored: persistent.then(|| Stored::Body(turn.batch.copy_body(b"body"))),
        overlay: None,
    }
}

fn origin(sequence: Sequence) -> Origin {
    Origin {
        route: Bytes::from_static(b"route"),
        sequence,
    }
}

impl Node {
    /// A queue with so many persistent messages, numbered from 0.
    fn with_messages(count: u64) -> Node {
        let name = QueueName::new("q").unwrap();
        let settings = QueueSettings::default();
        let queue = Queue::new(ID, name.clone(), settings.clone(), 0, RESERVE, false);

        let mut batch = Batch::default();
        batch.push(Op::QueueCreate {
            id: ID,
            name,
            settings,
            reserved: RESERVE,
        });
        for lane in [OUT, IN] {
            batch.push(Op::lane(
                lane,
                LaneOp::Open {
                    epoch: 1,
                    label: Bytes::new(),
                },
            ));
        }

        let memory = Memory::new(1, true);
        let cursor = LaneCursor::default();
        let mut node = Node {
            memory,
            queue,
            batch,
            out: Vec::new(),
            cursor,
            issued: 0,
            consumers: 0,
        };

        (0..count).for_each(|_| _ = node.send(4, true));
        node.flush();
        node
    }

    fn turn<T>(&mut self, act: impl FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> T) -> T {
        let ticket = self.memory.handle(ShardId(0)).next_ticket();
        let batch = &mut self.batch;
        let mut turn = Turn {
            now: Now::default(),
            broker_ms: 0,
            ticket,
            batch,
            oldest_resident: 1,
            short: false,
            refusal_ends_ms: 0,
        };
        act(&mut self.queue, &mut turn, &mut self.out)
    }

    fn input(&mut self, input: Input<'_>) {
        self.turn(|queue, turn, out| queue.handle(input, turn, out));
    }

    /// Makes the batch durable and answers the loads.
    fn flush(&mut self) {
        let mut store = self.memory.handle(ShardId(0));
        let mut events = Vec::new();
        store.submit(std::mem::take(&mut self.batch));
        for effect in self.out.drain(..) {
            if let Effect::Load(load) = effect {
                store.load(load);
            }
        }
        store.poll(&mut events);
        for event in events {
            match event {
                Event::Durable { up_to } => self.input(Input::Durable { up_to }),
                Event::Loaded(loaded) => self.input(Input::Loaded {
                    buffer: 1,
                    loaded: &loaded,
                }),
                other => panic!("{other:?}"),
            }
        }
    }

    fn restart(&mut self) {
        self.memory = self.memory.restart(1);
        self.cursor = LaneCursor::default();

        let mut recovered = Vec::new();
        while self.memory.handle(ShardId(0)).recover(100, &mut recovered) {}
        for item in recovered {
            match item {
                Recovered::Queue {
                    id,
                    name,
                    settings,
                    next,
                    reserved,
                } => {
                    self.queue = Queue::new(id, name, settings, next, reserved, false);
                }
                Recovered::Entry(entry) => self.input(Input::Recovered(entry)),
                Recovered::Origins { run, .. } => self.queue.entries_mut().recover_origins(run),
                Recovered::Lane(lane) => {
                    self.turn(|queue, turn, _| queue.lanes_mut().recover_lane(&lane, turn))
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, priority: u8, persistent: bool) -> Sequence {
        let answer = self.turn(|queue, turn, out| {
            queue.handle(
                Input::Enqueue(message(turn, priority, persistent)),
                turn,
                out,
            )
        });
        answer.sequence().unwrap()
    }

    fn arrive(
        &mut self,
        from: Sequence,
        is_returning: bool,
        priority: u8,
        persistent: bool,
    ) -> Arrived {
        self.turn(|queue, turn, _| {
            let message = message(turn, priority, persistent);
            let origin = origin(from);
            queue.lanes_mut().arrive(
                Arrival {
                    lane: IN,
                    epoch: 1,
                    number: 0,
                    message,
                    deliveries: 0,
                    attempts: 2,
                    origin,
                    home: is_returning,
                },
                turn,
            )
        })
    }

    fn leave(&mut self, count: u64, mut eligible: impl FnMut(Sequence) -> bool) -> Vec<Departed> {
        let mut cursor = std::mem::take(&mut self.cursor);
        let mut departed = Vec::new();
        let mut backlog = Backlog::Searching;
        while backlog != Backlog::Empty && (departed.len() as u64) < count {
            let done = departed.len() as u64;
            let departure = Departure {
                lane: OUT,
                epoch: 1,
                first_number: self.issued + done,
                max_count: count - done,
                max_bytes: 9,
            };
            let eligible = |sequence, _, _: Option<&Origin>| eligible(sequence);
            backlog = self.turn(|queue, turn, out| {
                queue
                    .departures(turn, out)
                    .leave(departure, &mut cursor, eligible, &mut departed)
            });
            self.flush();
        }
        self.cursor = cursor;
        self.issued += departed.len() as u64;
        departed
    }

    fn reclaim(&mut self, numbers: std::ops::Range<u64>, how: Reclaim<'_>) -> Vec<Sequence> {
        self.turn(|queue, turn, out| queue.lanes_mut().reclaim(OUT, 1, numbers, how, turn, out))
    }

    /// Delivers one entry to a new consumer, with at most so many flushes, and settles it.
    fn receive(&mut self, flushes: u32, outcome: Outcome) -> Option<Deliver> {
        self.consumers += 1;
        let consumer = ConsumerId(self.consumers);
        self.input(Input::Subscribe {
            consumer,
            pre_settled: false,
        });
        self.input(Input::Credit { consumer, limit: 1 });

        let delivery = (0..=flushes).find_map(|round| {
            if round > 0 {
                self.flush();
            }
            self.turn(|queue, turn, out| queue.dispatch(turn, 100, out));
            self.out.iter().find_map(|effect| {
                if let Effect::Deliver(delivery) = effect {
                    Some(*delivery)
                } else {
                    None
                }
            })
        });

        if let Some(delivery) = delivery {
            self.input(Input::Settle {
                key: delivery.key(),
                outcome,
            });
        }

        self.input(Input::Unsubscribe {
            consumer,
            cause: ReturnCause::Unseen,
        });
        self.turn(|queue, turn, out| queue.dispatch(turn, 100, out));
        self.flush();
        delivery
    }
}

/// Sorts in queue order.
type Key = (Reverse<u8>, Sequence);

#[derive(Debug)]
struct Entry {
    persistent: bool,
    origin: Option<Origin>,
    /// The number under which it is moving.
    number: Option<u64>,
}

#[derive(Default)]
struct Model {
    entries: BTreeMap<Key, Entry>,
    /// Messages that have left, with their persistence.
    abroad: Vec<(Key, bool)>,
}

impl Model {
    fn ready(&self) -> impl Iterator<Item = Key> {
        self.entries
            .iter()
            .filter(|(_, entry)| entry.number.is_none())
            .map(|(key, _)| *key)
    }

    fn add(&mut self, key: Key, persistent: bool, origin: Option<Origin>) {
        self.entries.insert(
            key,
            Entry {
                persistent,
                origin,
                number: None,
            },
        );
    }

    fn leave(&mut self, node: &mut Node, count: u64) {
        let eligible = |sequence: Sequence| !sequence.is_multiple_of(5);
        let expected: Vec<Key> = self
            .ready()
            .filter(|key| eligible(key.1))
            .take(count as usize)
            .collect();
        let first = node.issued;
        let departed = node.leave(count, eligible);
        assert_eq!(departed.len(), expected.len());
        for ((key, departed), number) in expected.into_iter().zip(departed).zip(first..) {
            let entry = self.entries.get_mut(&key).unwrap();
            assert_eq!(
                (departed.number, departed.sequence, &departed.origin),
                (number, key.1, &entry.origin)
            );
            assert_eq!(
                departed.attempts,
                if entry.origin.is_some() { 2 } else { 0 }
            );
            entry.number = Some(number);
        }
    }

    fn step(&mut self, node: &mut Node, [action, a, b]: [u8; 3]) {
        let priority = if a < 200 { 4 } else { 7 };
        let persistent = b < 200;
        let first = node.issued.saturating_sub(u64::from(a % 12));
        let numbers = first..first + u64::from(b % 6);
        let is_named = |entry: &Entry| entry.number.is_some_and(|number| numbers.contains(&number));

        match action % 16 {
            0..3 => self.add(
                (Reverse(priority), node.send(priority, persistent)),
                persistent,
                None,
            ),
            3 => {
                for from in 0..3 {
                    let Arrived::Stored(sequence) = node.arrive(from, false, priority, persistent)
                    else {
                        panic!("not stored")
                    };
                    self.add(
                        (Reverse(priority), sequence),
                        persistent,
                        Some(origin(from)),
                    );
                }
            }
            4..7 => self.leave(node, u64::from(a % 6)),
            7 | 8 => {
                let before = self.abroad.len();
                self.abroad.extend(
                    self.entries
                        .extract_if(.., |_, entry| is_named(entry))
                        .map(|(key, entry)| (key, entry.persistent)),
                );
                let resolved =
                    node.turn(|queue, turn, _| queue.lanes_mut().left(OUT, 1, numbers, turn));
                assert_eq!(resolved.count as usize, self.abroad.len() - before);
            }
            9 | 10 => {
                self.entries
                    .values_mut()
                    .filter(|entry| is_named(entry))
                    .for_each(|entry| entry.number = None);
                node.reclaim(numbers, Reclaim::Plain);
            }
            11 | 12 => {
                let moving = self
                    .entries
                    .iter()
                    .find(|(_, entry)| is_named(entry))
                    .map(|(key, entry)| (*key, entry.persistent));
                if let Some((key, persistent)) = moving.or_else(|| self.abroad.pop()) {
                    assert_eq!(
                        node.arrive(key.1, true, key.0.0, persistent),
                        Arrived::Stored(key.1)
                    );
                    self.add(key, persistent, Some(origin(key.1)));
                }
            }
            13 | 14 => {
                let expected = self.ready().next();
                let acknowledge = a < 128;
                let delivery = node.receive(
                    3,
                    if acknowledge {
                        Outcome::Acknowledge
                    } else {
                        Outcome::returned(ReturnCause::Unseen)
                    },
                );
                assert_eq!(
                    delivery.map(|delivery| delivery.sequence),
                    expected.map(|key| key.1)
                );
                self.entries
                    .retain(|key, _| !acknowledge || Some(*key) != expected);
            }
            _ => {
                node.restart();
                self.entries.retain(|_, entry| entry.persistent);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 150,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "needs an optimized build"]
    fn a_queue_with_lanes_follows_the_model(steps in prop::collection::vec(any::<[u8; 3]>(), 1..300)) {
let mut node = Node::with_messages(0);
let mut model = Model::default();
        for step in steps {
            model.step(&mut node, step);
            node.flush();
            assert_eq!(node.queue.audit(), Ok(()));
let stats = node.queue.stats();
let ready = model.ready().count() as u64;
            let moving = model.entries.len() as u64 - ready;
            assert_eq!((stats.ready, stats.moving, node.queue.lanes().moving_on(OUT)), (ready, moving, moving));
        }
    }
}

#[test]
fn reclaimed_and_arrived_entries_wait_for_their_record() {
    let mut node = Node::with_messages(2);
    node.receive(1, Outcome::Acknowledge)
        .expect("the range is marked now");
    node.leave(1, |_| true);
    let changes: [fn(&mut Node); 3] = [
        |node| _ = node.reclaim(0..1, Reclaim::Plain),
        |node| _ = node.arrive(0, true, 4, true),
        |node| _ = node.arrive(0, false, 4, false),
    ];
    for change in changes {
        change(&mut node);
        assert!(node.receive(0, Outcome::Acknowledge).is_none());
        assert_eq!(node.receive(0, Outcome::Acknowledge).unwrap().deliveries, 0);
    }
}

#[test]
fn a_late_answer_removes_only_spare_copies_of_entries_reclaimed_in_doubt() {
    let mut node = Node::with_messages(3);
    node.leave(3, |_| true);
    assert_eq!(node.reclaim(0..3, Reclaim::InDoubt), [0, 1, 2]);
    node.flush();
    node.restart();
    assert_eq!(node.receive(3, Outcome::Acknowledge).unwrap().deliveries, 1);
    assert_eq!(node.arrive(2, true, 4, true), Arrived::Duplicate);
    let resolved = node.turn(|queue, turn, _| queue.lanes_mut().left(OUT, 1, 0..3, turn));
    assert_eq!((resolved.count, resolved.duplicated), (1, vec![0]));
    assert_eq!(node.receive(3, Outcome::Acknowledge).unwrap().sequence, 2);
    assert_eq!(
        (
            node.queue.stats().depth,
            node.queue.lanes().handovers(OUT).count()
        ),
        (0, 0)
    );
}

#[test]
fn a_false_origin_replaces_nothing() {
    let mut node = Node::with_messages(2);
    node.leave(1, |_| true);

    assert_eq!(
        node.arrive(0, true, 7, true),
        Arrived::Stored(2),
        "another message is moving there"
    );
    assert_eq!(
        node.arrive(1, true, 4, true),
        Arrived::Stored(3),
        "the entry never left"
    );
    assert_eq!(
        node.arrive(u64::MAX, true, 4, true),
        Arrived::Stored(4),
        "the number was never drawn"
    );
    assert_eq!(
        node.batch
            .ops()
            .iter()
            .filter(|op| matches!(op, Op::Lane(_)))
            .count(),
        1
    );

    node.flush();
    node.restart();
    assert_eq!(
        (node.queue.stats().ready, node.queue.stats().moving),
        (4, 1)
    );
}

#[test]
fn moving_entries_survive_a_purge_and_can_be_refused_or_unreadable() {
    let mut node = Node::with_messages(2);
    node.leave(2, |_| true);
    node.turn(|queue, _, _| queue.remove_as(&Remover::default()).purge(1, u64::MAX));
    assert!(node.receive(2, Outcome::Acknowledge).is_none());
    node.reclaim(0..1, Reclaim::Refused("too large"));
    node.reclaim(1..2, Reclaim::Unreadable);
    let [
        Effect::Relocate(relocation),
        Effect::Damaged { sequence: 1, .. },
    ] = &node.out[..]
    else {
        panic!("{:?}", node.out)
    };
    let letter = relocation.overlay.dead_letter.as_ref().unwrap();
    assert_eq!(
        (letter.reason, letter.detail.as_str(), letter.deliveries),
        (Reason::Refused, "too large", 0)
    );
}

#[test]
fn a_lane_looks_at_an_ineligible_backlog_once() {
    let mut node = Node::with_messages(10_000);
    let mut looks = 0;
    for _ in 0..100 {
        let departed = node.leave(2, |sequence| {
            looks += 1;
            sequence == 0
        });
        assert_eq!(
            node.reclaim(departed[0].number..u64::MAX, Reclaim::Plain),
            [0]
        );
    }
    assert_eq!(looks, 9_999 + 100);
}

#[test]
fn a_lane_finds_every_entry_of_a_large_return() {
    let mut node = Node::with_messages(500);
    for _ in 0..2 {
        assert!(
            node.leave(600, |_| true)
                .iter()
                .map(|departed| departed.sequence)
                .eq(0..500)
        );
        node.reclaim(0..u64::MAX, Reclaim::Plain);
    }
}

#[test]
fn an_older_message_does_not_replace_one_that_has_its_number() {
    let mut node = Node::with_messages(0);
    node.turn(|queue, turn, out| {
        let mut newer = message(turn, 4, true);
        newer.head.arrived_ms = 60_000;
        queue.handle(Input::Enqueue(newer), turn, out)
    });
    node.flush();
    node.leave(1, |_| true);
    assert_eq!(
        (
            node.arrive(0, true, 4, true),
            node.queue.lanes().moving_on(OUT)
        ),
        (Arrived::Stored(1), 1)
    );
}

#[test]
fn a_message_that_returns_after_its_copy_was_consumed_is_flagged() {
    let mut node = Node::with_messages(1);
    node.leave(1, |_| true);
    node.reclaim(0..1, Reclaim::InDoubt);
    node.receive(3, Outcome::Acknowledge).unwrap();
    node.arrive(0, true, 4, true);
    assert_eq!(node.receive(3, Outcome::Acknowledge).unwrap().deliveries, 1);
}
