//! Random histories. After any crash, the recovered state must equal the replay of some prefix of
//! each shard's batches.

mod transactor;

use super::ids::duplicate;
use super::producers::producer;
use super::{Build, Found, Make, StoreUnderTest, bodies, dead_letter, head, overlay, recover};
use crate::image::Image;
use crate::memory::mix;
use crate::{Load, Op, Recovered, RecoveredBranch, RecoveredWork, Ticket};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{EntryKey, QueueId, Sequence, ShardId};
use transactor::{Transactor, transact};

/// Each shard has two queues for random operations, and a third that gets one entry per batch to
/// show how many batches survived.
const SHARDS: u16 = 2;
const QUEUES: [[QueueId; 3]; 2] = [
    [QueueId(2), QueueId(4), QueueId(6)],
    [QueueId(3), QueueId(5), QueueId(7)],
];

/// The test's seeded random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = mix(self.0);
        self.0 % n
    }
}

/// Tracks which operations are valid next.
#[derive(Default)]
struct State {
    /// The next sequence number of each queue. For each shard's third queue, this counts batches.
    next: [[Sequence; 3]; 2],
    /// The entries of each queue that are still available.
    alive: [[Vec<Sequence>; 3]; 2],
    /// Entries that were added or changed by a batch that may not be durable yet.
    fresh: BTreeSet<EntryKey>,
    /// Entries that become available once a record of the other shard is durable.
    later: Vec<EntryKey>,
    transactor: Transactor,
}

impl State {
    /// Resets the state for a new run from what was recovered.
    fn begin(&mut self, found: &Found, run: u64, now_ms: u64) {
        let transactor = Transactor::new(found, run, now_ms, &self.transactor);
        *self = State {
            transactor,
            ..State::default()
        };
        self.next =
            QUEUES.map(|ids| ids.map(|id| found.queues.get(&id).map_or(0, |queue| queue.next)));

        let held = found.parts.iter().flat_map(|((_, queue), part)| {
            part.iter().filter_map(|work| match work {
                RecoveredWork::Enqueue { .. }
                | RecoveredWork::Number { .. }
                | RecoveredWork::DuplicateId(_) => None,
                RecoveredWork::Acknowledge { sequence, .. } => Some((*queue, *sequence)),
            })
        });
        let held: BTreeSet<(QueueId, Sequence)> = held.collect();
        let alive = |id| {
            found
                .sequences(id)
                .into_iter()
                .filter(|sequence| !held.contains(&(id, *sequence)))
                .collect()
        };
        self.alive = QUEUES.map(|ids| ids.map(alive));
    }
}

/// A copy of a submitted batch.
#[derive(Clone)]
struct Submitted {
    shard: u16,
    ops: Vec<Op>,
    pieces: Vec<Bytes>,
}

/// Submits random batches on two shards, with crashes and restarts in between. After each startup,
/// the store must match the reference replay of the surviving batches.
pub fn any_history_folds_to_the_same_facts<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut coverage = [0usize; 9];
    for seed in 0..24 {
        history(make, seed, &mut coverage);
    }
    assert!(
        !coverage.contains(&0),
        "histories meet all that there is of transactions and producers: {coverage:?}"
    );
}

/// Counts the kinds of transaction and producer state that were recovered, to check the test's
/// coverage.
fn count_coverage(found: &Found, coverage: &mut [usize; 9]) {
    let branches = found.branches.values();
    let in_doubt = branches.clone().filter(|branch| branch.decided.is_none());
    let decided = branches
        .clone()
        .filter(|branch| branch.decided.is_some())
        .count();
    let parts = |branch: &RecoveredBranch| branch.parts.len();
    let lost = in_doubt
        .clone()
        .filter(|branch| !branch.lost.is_empty() && parts(branch) > 0)
        .count();
    let cross_shard = in_doubt
        .filter(|branch| {
            branch
                .parts
                .iter()
                .any(|(queue, _)| QUEUES[1].contains(queue))
                && parts(branch) > 1
        })
        .count();
    let volatile = branches.filter(|branch| branch.volatile > 0).count();
    let runs = found
        .producers
        .values()
        .filter(|producer| producer.runs.len() > 1)
        .count();
    let work = found.parts.values().flatten();
    let staged = work
        .filter(|work| matches!(work, RecoveredWork::Number { .. }))
        .count();

    let counts = [
        decided,
        lost,
        cross_shard,
        volatile,
        found.completed.len(),
        found.sessions.len(),
        runs,
        staged,
        found.ids.len(),
    ];
    for (coverage, count) in coverage.iter_mut().zip(counts) {
        *coverage += count;
    }
}

fn history<S: StoreUnderTest>(make: Make<'_, S>, seed: u64, coverage: &mut [usize; 9]) {
    let mut random = Random(seed);
    let mut store = make(SHARDS);
    recover(&mut store, SHARDS);
    let mut image = Image::new(store.remember());
    image.start(None, store.handle(ShardId(0)).started_at_ms());

    let mut build = Build::default();
    for (n, name) in ["a", "b", "c", "d", "e", "f"].into_iter().enumerate() {
        // Queues must be created in ascending id order.
        build = build.queue(QUEUES[n % 2][n / 2], name);
    }
    let (ops, pieces) = build.0.clone().into_parts();
    image.apply(&ops, &pieces);
    build.submit(&mut store, 0);
    store.settle();

    let mut state = State::default();
    for run in 0..4u64 {
        state.begin(
            &expected_state(&image),
            store.handle(ShardId(0)).run(),
            store.handle(ShardId(0)).started_at_ms(),
        );
        if run == 0 {
            state.next = [[0; 3]; 2];
        }

        let first_sequences = state.next;
        let mut batches: Vec<Submitted> = Vec::new();
        let mut settled = [0u64; 2];
        for n in 0..16 {
            let shard = random.below(2) as usize;
            let build = batch(&mut random, shard, &mut state);
            let (ops, pieces) = build.0.clone().into_parts();
            batches.push(Submitted {
                shard: shard as u16,
                ops,
                pieces,
            });
            let ticket = build.submit(&mut store, shard as u16);
            assert!(ticket > Ticket(0));
            if random.below(5) == 0 || n == 3 {
                store.settle();
                state.settled();
                settled = [0, 1].map(|shard| {
                    batches.iter().filter(|batch| batch.shard == shard).count() as u64
                });
            }
        }

        let is_graceful = random.below(4) == 0;
        store = if is_graceful {
            store.restart(SHARDS)
        } else {
            store.crash(SHARDS, random.below(1 << 40))
        };
        let found = recover(&mut store, SHARDS);

        // Each batch adds one entry to its shard's third queue, which shows how many survived.
        let mut kept = [0u64; 2];
        for shard in 0..2 {
            let counters = found.sequences(QUEUES[shard][2]);
            kept[shard] = counters
                .iter()
                .filter(|sequence| **sequence >= first_sequences[shard][2])
                .count() as u64;
            let submitted = batches
                .iter()
                .filter(|batch| usize::from(batch.shard) == shard)
                .count() as u64;
            let least = if is_graceful {
                submitted
            } else {
                settled[shard]
            };
            assert!(
                (least..=submitted).contains(&kept[shard]),
                "seed {seed} run {run}: {kept:?} of {submitted}"
            );
        }

        let mut seen = [0u64; 2];
        for batch in &batches {
            let shard = usize::from(batch.shard);
            seen[shard] += 1;
            if seen[shard] <= kept[shard] {
                image.apply(&batch.ops, &batch.pieces);
            }
        }
        // The exact marks have times in the far future, so they count as recent for any crash time.
        image.start(
            if is_graceful { None } else { Some(0) },
            store.handle(ShardId(0)).started_at_ms(),
        );

        let expected = expected_state(&image);
        count_coverage(&found, coverage);
        assert_eq!(found, expected, "seed {seed} run {run}, kept {kept:?}");
        for id in QUEUES.iter().flatten() {
            for level in [0, 4, 9] {
                let all = image.load(Load {
                    queue: *id,
                    level,
                    from: 0,
                    count: u32::MAX,
                    bytes: u32::MAX,
                });
                let expected: Vec<(Sequence, Vec<u8>)> = all
                    .bodies
                    .iter()
                    .filter_map(|body| {
                        let (offset, length) = body.range?;
                        Some((
                            body.sequence,
                            all.buffer[offset as usize..(offset + length) as usize].to_vec(),
                        ))
                    })
                    .collect();
                assert_eq!(
                    bodies(&mut store, SHARDS, *id, level),
                    expected,
                    "seed {seed} run {run} queue {id}"
                );
            }
        }
    }
}

/// Generates a random batch: enqueues, acknowledgements, redeliveries, moves within the shard,
/// marks and transactions, plus the entry that counts the batch.
fn batch(random: &mut Random, shard: usize, state: &mut State) -> Build {
    let mut build = Build::default();
    let draw = |state: &mut State, queue: usize| {
        state.next[shard][queue] += 1;
        state.next[shard][queue] - 1
    };

    for _ in 0..random.below(6) {
        let queue = random.below(2) as usize;
        let id = QUEUES[shard][queue];
        let pick = match state.alive[shard][queue].len() as u64 {
            0 => None,
            n => Some(random.below(n) as usize),
        };
        match (random.below(13), pick) {
            (0 | 1, Some(at)) => {
                build = build.acknowledge(id, state.alive[shard][queue].remove(at))
            }
            (2, Some(at)) => {
                let entry = EntryKey {
                    queue: id,
                    sequence: state.alive[shard][queue][at],
                };
                let overlay = (random.below(2) == 0).then(|| overlay("some"));
                let deliveries = random.below(9) as u32;
                build = build.op(Op::Redeliver {
                    entry,
                    deliveries,
                    attempts: deliveries / 2,
                    overlay,
                });
                state.fresh.insert(entry);
            }
            (3, Some(at)) => {
                let from = EntryKey {
                    queue: id,
                    sequence: state.alive[shard][queue].remove(at),
                };
                let to = EntryKey {
                    queue: QUEUES[shard][1 - queue],
                    sequence: draw(state, 1 - queue),
                };
                state.alive[shard][1 - queue].push(to.sequence);
                state.fresh.insert(to);
                let overlay = dead_letter(from.sequence);
                build = build.op(Op::Relocate {
                    from,
                    to,
                    head: head(9),
                    deliveries: 1,
                    attempts: 0,
                    overlay,
                });
            }
            (4, Some(at)) => {
                let first = state.alive[shard][queue][at] / 256 * 256;
                build = build.op(Op::DispatchMark {
                    queue: id,
                    first,
                    count: 256,
                });
            }
            (5, Some(at)) => {
                let first = state.alive[shard][queue][at];
                let at_ms = u64::MAX / 2;
                build = build.op(Op::ExactMark {
                    queue: id,
                    first,
                    last: first + random.below(3),
                    at_ms,
                });
            }
            (6..=8, _) => build = transact(random, state, shard, build),
            (9, _) => {
                let floor = random.below(8);
                let stored = (random.below(4) > 0).then(|| random.below(24));
                let at_ms = state.transactor.now_ms();
                let producer = producer(random.below(3));
                build = build.op(Op::Producer {
                    queue: id,
                    producer,
                    floor,
                    stored,
                    at_ms,
                });
                if random.below(2) == 0 {
                    build = build.op(Op::DuplicateId {
                        queue: id,
                        id: duplicate(random.below(40)),
                        at_ms,
                    });
                }
            }
            _ => {
                let sequence = draw(state, queue);
                let body = vec![sequence as u8; [0, 10, 900][random.below(3) as usize]];
                let volatile = random.below(6) == 0;
                build = build.enqueue_at(
                    id,
                    sequence,
                    head([0, 4, 9][random.below(3) as usize]),
                    &body,
                    volatile,
                );
                state.alive[shard][queue].push(sequence);
                state.fresh.insert(EntryKey {
                    queue: id,
                    sequence,
                });
            }
        }
    }

    let line = draw(state, 2);
    build.enqueue(QUEUES[shard][2], line, b"line")
}

/// Returns the state that recovery would report for `image`.
fn expected_state(image: &Image) -> Found {
    let mut found = Found::default();
    let items = image
        .recover_queues()
        .into_iter()
        .chain(image.recover_transactions(|_| true, true));
    for item in items {
        found.add(item);
    }

    let mut after = None;
    while let Some(entry) = image.recover_after(after, |id| id.owner(SHARDS) <= ShardId(SHARDS)) {
        after = Some(entry.key);
        found.add(Recovered::Entry(Box::new(entry)));
    }
    found
}
