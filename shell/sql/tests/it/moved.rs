//! Messages that move without their rows behave as those of the memory store do.

use crate::node::{Node, database};
use crate::sample::{A, B, batch, create, head};
use packhorse_model::{EntryKey, Head, Overlay, QueueId, RetentionQueue, Sequence, ShardId};
use packhorse_postgres::Postgres;
use packhorse_store::contract::StoreUnderTest;
use packhorse_store::{
    Batch, Event, Load, LoadEntries, Memory, Op, Recovered, Retain, Store, Stored,
};
use packhorse_test_support::Random;
use std::collections::{BTreeMap, BTreeSet};

const LEVELS: [u8; 3] = [4, 4, 7];

fn queues() -> [QueueId; 4] {
    let retention_queues =
        [RetentionQueue::Undo, RetentionQueue::History].map(|kind| A.retention_queue(kind));
    [A, B, retention_queues[0], retention_queues[1]]
}

/// Draws operations that are valid for the messages that exist.
struct Generator {
    random: Random,
    messages: BTreeMap<QueueId, BTreeSet<Sequence>>,
    /// Keys of [`A`] whose messages were purged.
    purged: Vec<Sequence>,
    next: Sequence,
    /// The batch that is being drawn, once for each store.
    batches: [Batch; 2],
}

impl Generator {
    fn new(seed: u64) -> Generator {
        Generator {
            random: Random::new(seed),
            messages: queues().map(|queue| (queue, BTreeSet::new())).into(),
            purged: Vec::new(),
            next: 0,
            batches: Default::default(),
        }
    }

    fn of(&mut self, queue: QueueId) -> &mut BTreeSet<Sequence> {
        self.messages.get_mut(&queue).unwrap()
    }

    fn push(&mut self, op: &Op) {
        for batch in &mut self.batches {
            batch.push(op.clone());
        }
    }

    /// Leaves gaps, so that few messages cover several pages.
    fn new_sequence(&mut self) -> Sequence {
        self.next += *self.random.pick(&[1, 1, 1, 1, 1, 1, 2, 200]);
        self.next
    }

    fn new_head(&mut self) -> Head {
        Head {
            arrived_ms: self.random.below(1000) as u64,
            ..head(*self.random.pick(&LEVELS))
        }
    }

    fn new_overlay(&mut self) -> Overlay {
        Overlay {
            annotations: vec![self.random.below(2) as u8].into(),
            dead_letter: None,
        }
    }

    /// Returns some neighboring messages of a queue.
    fn choose(&mut self, queue: QueueId) -> Vec<Sequence> {
        let messages = &self.messages[&queue];
        let skipped = self.random.below(messages.len() + 1);
        let count = 1 + self.random.below(12);
        messages.iter().copied().skip(skipped).take(count).collect()
    }

    fn enqueue(&mut self, sequence: Sequence) {
        let head = self.new_head();
        let body = vec![self.random.byte(); *self.random.pick(&[10, 300])];
        let volatile = self.random.below(10) == 0;

        for batch in &mut self.batches {
            let content = Stored::Body(batch.copy_body(&body));
            batch.push(Op::Enqueue {
                queue: A,
                sequence,
                head,
                content,
                volatile,
            });
        }
        self.of(A).insert(sequence);
    }

    fn retain(&mut self, kind: RetentionQueue) {
        let to = A.retention_queue(kind);
        for sequence in self.choose(A) {
            let retain = Retain {
                to,
                first: sequence,
                count: 1,
                left_ms: 500,
                deliveries: 1,
                overlay: self.new_overlay(),
            };
            self.push(&Op::Retain(Box::new(retain)));
            self.of(to).insert(sequence);

            self.acknowledge(A, sequence, sequence);
            self.purged.push(sequence);
        }
    }

    fn acknowledge(&mut self, queue: QueueId, first: Sequence, last: Sequence) {
        self.push(&Op::Acknowledge { queue, first, last });
        self.of(queue)
            .retain(|sequence| !(first..=last).contains(sequence));
    }

    fn relocate(&mut self, queue: QueueId, target: QueueId) {
        for sequence in self.choose(queue) {
            let mut head = self.new_head();
            let mut to_sequence = self.new_sequence();
            if target.is_retention_queue() {
                head = Retain::stored_head(head, 500);
                to_sequence = sequence;
            }
            if !self.of(target).insert(to_sequence) {
                continue;
            }

            let relocate = Op::Relocate {
                from: EntryKey { queue, sequence },
                to: EntryKey {
                    queue: target,
                    sequence: to_sequence,
                },
                head,
                deliveries: self.random.below(3) as u32,
                attempts: 0,
                overlay: Box::new(self.new_overlay()),
            };
            self.push(&relocate);
            self.of(queue).remove(&sequence);
        }
    }

    fn draw_operations(&mut self) {
        let [_, _, undo, history] = queues();
        match self.random.below(13) {
            0..3 => {
                for _ in 0..12 {
                    let sequence = self.new_sequence();
                    self.enqueue(sequence);
                }
            }
            3..6 => self.retain(RetentionQueue::Undo),
            6 => self.retain(RetentionQueue::History),
            7 => self.relocate(undo, A),
            8 => {
                let target = *self.random.pick(&[A, B, history]);
                self.relocate(undo, target);
            }
            9 => self.relocate(A, B),
            10 => {
                let queue = *self.random.pick(&queues());
                if let [first, .., last] = self.choose(queue)[..] {
                    self.acknowledge(queue, first, last);
                }
            }
            11 => {
                for sequence in self.choose(A) {
                    self.push(&Op::Redeliver {
                        entry: EntryKey { queue: A, sequence },
                        deliveries: 5,
                        attempts: 2,
                        overlay: None,
                    });
                }
            }
            // The row of this key may still be lent.
            _ => {
                if let Some(sequence) = self.purged.pop() {
                    self.enqueue(sequence);
                }
            }
        }
    }

    fn draw_batches(&mut self, in_steps: bool) -> [Batch; 2] {
        for _ in 0..=self.random.below(6) {
            self.draw_operations();
        }
        if in_steps {
            self.acknowledge(B, 1 << 50, 1 << 51);
        }
        std::mem::take(&mut self.batches)
    }
}

/// Returns the entries and bodies that loads from `first` on find.
fn contents(store: &mut dyn Store, first: Sequence, count: u32, settle: impl Fn()) -> Vec<String> {
    for queue in queues() {
        for level in [4, 7] {
            store.load_entries(LoadEntries {
                queue,
                level,
                first,
                last: u64::MAX,
                count,
            });
            store.load(Load {
                queue,
                level,
                from: first,
                count,
                bytes: count * 100,
            });
        }
    }
    settle();

    let mut events = Vec::new();
    store.poll(&mut events);
    let describe = |event| match event {
        Event::EntriesLoaded(loaded) => Some(format!("{loaded:?}")),
        Event::Loaded(loaded) => Some(format!("{:?} {:?}", loaded.bodies, loaded.buffer)),
        _ => None,
    };
    events.into_iter().filter_map(describe).collect()
}

fn recovered_entries(store: &mut dyn Store) -> Vec<Recovered> {
    let mut recovered = Vec::new();
    while store.recover(1000, &mut recovered) {}
    recovered.retain(|item| matches!(item, Recovered::Entry(_)));
    recovered
}

fn compare_with_memory(server: &Postgres, seed: u64) {
    let mut generator = Generator::new(seed);
    let mut node = Node::open(&database(server), &format!("seed {seed}"), 1);
    let mut memory = Memory::new(1, true);
    let mut model = memory.handle(ShardId(0));

    let history = A.retention_queue(RetentionQueue::History);
    let setup = || batch([create(A), create(B), Retain::create(history)]);
    node.commit(setup());
    model.submit(setup());

    for round in 1..=60 {
        let [ours, theirs] = generator.draw_batches(round % 4 == 0);
        node.commit(ours);
        model.submit(theirs);

        if round % 20 == 0 {
            node = node.restart(1);
            memory = memory.restart(1);
            model = memory.handle(ShardId(0));
            let recovered = recovered_entries(&mut node.shards[0]);
            assert_eq!(recovered, recovered_entries(&mut model), "seed {seed}");
        }

        if round % 5 == 0 {
            let middle = generator.random.below(generator.next as usize + 1) as u64;
            for (first, count) in [(0, 10_000), (middle, 7)] {
                let settle = || node.store.settle().unwrap();
                let found = contents(&mut node.shards[0], first, count, settle);
                let expected = contents(&mut model, first, count, || {});
                assert_eq!(found, expected, "seed {seed}, round {round}");
            }
        }
    }

    // The other queues keep the rows that the deleted one has lent.
    node.commit(batch([Op::QueueDelete { id: A }]));
    model.submit(batch([Op::QueueDelete { id: A }]));
    let late = Op::Acknowledge {
        queue: A,
        first: 0,
        last: u64::MAX,
    };
    node.commit(batch([late]));
    server.until("SELECT count(*) = 0 FROM packhorse.garbage");
    let settle = || node.store.settle().unwrap();
    let found = contents(&mut node.shards[0], 0, 10_000, settle);
    assert_eq!(found, contents(&mut model, 0, 10_000, || {}), "seed {seed}");

    node.commit(batch(queues().map(|id| Op::QueueDelete { id })));
    server.until("SELECT count(*) = 0 FROM packhorse.garbage");
    for table in ["ref", "moved", "body"] {
        let rows = server.query(&format!("SELECT count(*) FROM packhorse.{table}"));
        assert_eq!(rows, ["0"], "{table}, seed {seed}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn moved_messages_behave_as_in_the_memory_store() {
    let server = Postgres::start().expect("needs PostgreSQL");
    compare_with_memory(&server, 1);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn moved_messages_behave_as_in_the_memory_store_for_many_seeds_on_postgres() {
        let server = Postgres::start().expect("needs PostgreSQL");
        for seed in 2..20 {
            compare_with_memory(&server, seed);
        }
    }
}
