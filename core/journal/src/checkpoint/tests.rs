//! Unit tests of checkpoints: what the walk writes, slice by slice, and what recovery rebuilds from
//! it.

mod compaction;
mod lanes;
mod pages;
mod transactions;

use super::header::CHECKSUMMED_BYTES;
use super::*;
use crate::bytes_io::Rng;
use crate::index::{Index, Place};
use crate::page::Paging;
use crate::record::{Encoded, RunEnd, start_meta};
use crate::replay_state::ReplayState;
use bytes::Bytes;
use packhorse_model::{
    ContentFormat, DeadLetter, EntryKey, Head, HeadFlags, LargeId, Overlay, QueueId, QueueLimits,
    QueueName, QueueSettings, Reason, RetentionQueue, ShardId, TxnId, Xid,
};
use packhorse_store::{
    Ahead, BLAME_MS, Batch, Decide, Load, Op, PASSED, PartTotals, Prepare, RESERVE, Recovered,
    Remember, Retain, Stored as Content, TxOps, TxnOp, TxnPart,
};
use pages::PageFile;
use std::collections::BTreeMap;

/// Broker time of crashes, ms.
const CRASH_MS: u64 = 50_000;

/// Limits low enough that the histories evict a lot of state.
const REMEMBER: Remember = Remember {
    branches_ms: 60,
    branches_max: 3,
    sessions_ms: 60,
    sessions_max: 2,
    gaps_max: 1,
    producers_ms: 60,
    producers_max: 3,
    ids_ms: 60,
    ids_max: 4,
};

/// The block that starts the third run.
const FIRST: usize = 12;

/// Metadata of a block, and where its content begins.
type Block = (Vec<u8>, Place);

/// Generates random blocks with all kinds of operations, four blocks per segment.
struct History {
    rng: Rng,
    next: BTreeMap<u64, u64>,
    live: Vec<EntryKey>,
    queues: u64,
    with_lanes: bool,
    with_retention: bool,
    transactions: transactions::Transactions,
}

impl History {
    fn below(&mut self, n: u64) -> u64 {
        self.rng.next() % n
    }

    fn new_key(&mut self, queue: QueueId) -> EntryKey {
        let next = self.next.get_mut(&queue.0).expect("it is a queue");
        // Gaps are legal.
        *next += 1 + self.rng.next() % 3 / 2;
        EntryKey {
            queue,
            sequence: *next,
        }
    }

    fn some_queue(&mut self) -> QueueId {
        let at = self.below(self.next.len() as u64) as usize;
        QueueId(*self.next.keys().nth(at).expect("there are as many"))
    }

    fn head(&mut self) -> Head {
        Head {
            arrived_ms: self.rng.next(),
            ttl_ms: 1,
            message_format: 0,
            priority: [4, 4, 0, 9][self.below(4) as usize],
            flags: HeadFlags::PERSISTENT,
            format: ContentFormat::Amqp10,
        }
    }

    fn overlay(&mut self) -> Box<Overlay> {
        let annotations = Bytes::from(vec![self.rng.next() as u8; 5]);
        let dead_letter = (self.below(2) == 0).then(|| {
            Box::new(DeadLetter {
                reason: Reason::Rejected,
                detail: "why".into(),
                address: QueueName::new("orders").unwrap(),
                sequence: 1,
                deliveries: 2,
                leaving: self.below(4) == 0,
            })
        });
        Box::new(Overlay {
            annotations,
            dead_letter,
        })
    }

    fn settings(&mut self) -> QueueSettings {
        let max_messages = (self.below(2) == 0).then(|| self.below(100));
        let limits = QueueLimits {
            max_messages,
            ..QueueLimits::default()
        };
        QueueSettings {
            delivery_limit: self.below(100) as u32,
            limits,
            ..QueueSettings::default()
        }
    }

    fn op(&mut self, batch: &mut Batch) {
        let what = if self.next.is_empty() || (self.with_retention && self.next.len() < 3) {
            99
        } else if self.with_retention {
            // These histories delete many queues, and have no duplicate ids. The id of a queue that is
            // deleted during a checkpoint evicts no other in the replay, which so remembers more.
            self.below(94)
        } else {
            self.below(160)
        };
        let entry = match self.live.len() as u64 {
            0 => EntryKey {
                queue: QueueId(1),
                sequence: 1,
            },
            n => self.live[self.rng.next() as usize % n as usize],
        };
        match what {
            0..40 => {
                let queue = self.some_queue();
                let key = self.new_key(queue);
                let head = self.head();
                let volatile = self.below(8) == 0;
                let content = match self.below(8) {
                    0 => Content::Large {
                        id: LargeId(self.rng.next()),
                        length: 5,
                    },
                    n => Content::Body(batch.copy_body(&vec![n as u8; n as usize])),
                };
                batch.push(Op::Enqueue {
                    queue,
                    sequence: key.sequence,
                    head,
                    content,
                    volatile,
                });
                self.live.push(key);
            }
            40..58 => {
                let queue = entry.queue;
                let first = entry.sequence;
                let last = entry.sequence + self.below(3);
                batch.push(Op::Acknowledge { queue, first, last });
                self.live
                    .retain(|k| k.queue != queue || k.sequence < first || k.sequence > last);
            }
            58..72 => {
                let deliveries = self.below(9) as u32;
                let attempts = 1;
                let overlay = (self.below(3) == 0).then(|| self.overlay());
                batch.push(Op::Redeliver {
                    entry,
                    deliveries,
                    attempts,
                    overlay,
                });
            }
            72..85 => {
                let to = self.some_queue();
                let to = self.new_key(to);
                let head = self.head();
                let overlay = self.overlay();
                batch.push(Op::Relocate {
                    from: entry,
                    to,
                    head,
                    deliveries: 3,
                    attempts: 2,
                    overlay,
                });
                if self.live.contains(&entry) {
                    self.live.retain(|key| *key != entry);
                    self.live.push(to);
                }
            }
            85..88 => {
                batch.push(Op::DispatchMark {
                    queue: entry.queue,
                    first: entry.sequence / 8 * 8,
                    count: 24,
                });
            }
            88..92 | 126.. => {
                let first = entry.sequence.saturating_sub(self.below(40));
                let young = CRASH_MS - BLAME_MS + 1;
                let at_ms = [0, young | PASSED, young][self.below(8).min(2) as usize];
                batch.push(Op::ExactMark {
                    queue: entry.queue,
                    first,
                    last: entry.sequence,
                    at_ms,
                });
            }
            92..94 => batch.push(Op::QueueChange {
                id: entry.queue,
                settings: self.settings(),
            }),
            94..=98 if self.below(2) == 0 => self.numbered(batch),
            94..96 => {
                let up_to = self.rng.next() % (5 * RESERVE);
                batch.push(Op::Reserve {
                    queue: entry.queue,
                    up_to,
                });
            }
            100..126 => self.transaction(batch),
            96 if self.next.len() > 1 => {
                let id = self.some_queue();
                self.next.remove(&id.0);
                self.live.retain(|key| key.queue != id);
                batch.push(Op::QueueDelete { id });
            }
            _ => {
                self.queues += 1;
                let id = QueueId(self.queues);
                let settings = self.settings();
                let name = QueueName::new(&format!("queue {}", id.0)).unwrap();
                self.next.insert(id.0, 0);
                batch.push(Op::QueueCreate {
                    id,
                    name,
                    settings,
                    reserved: RESERVE,
                });
            }
        }
    }

    /// Retains and removes one of the newest entries, or any entry. May also trim a copy, or delete
    /// the queue.
    fn retention_op(&mut self, batch: &mut Batch) {
        if self.live.is_empty() || self.below(8) > 0 {
            return;
        }
        let back = self.below(2) * self.below(self.live.len() as u64);
        let EntryKey { queue, sequence } = self.live.remove(self.live.len() - 1 - back as usize);

        let to = queue.retention_queue(RetentionQueue::History);
        batch.retain(Retain {
            to,
            first: sequence,
            count: 1,
            left_ms: 7,
            deliveries: 2,
            overlay: *self.overlay(),
        });
        batch.acknowledge(queue, sequence);
        match self.below(4) {
            0 => batch.acknowledge(to, self.below(sequence + 1)),
            1 => {
                self.next.remove(&queue.0);
                self.live.retain(|key| key.queue != queue);
                batch.push(Op::QueueDelete { id: queue });
            }
            _ => {}
        }
    }

    fn block(&mut self, n: u32) -> Block {
        let mut meta = Vec::new();
        for _ in 0..=self.below(2) {
            let mut batch = Batch::default();
            for _ in 0..self.below(6) {
                self.op(&mut batch);
                if self.with_retention {
                    self.retention_op(&mut batch);
                }
                if self.with_lanes {
                    self.lane_op(&mut batch);
                }
            }
            meta.extend(Encoded::new(batch).meta);
        }
        (meta, place(n))
    }
}

fn place(n: u32) -> Place {
    Place {
        segment: n / 4 + 1,
        offset: n % 4 * 4096 + 4096,
    }
}

/// Returns the items of a complete checkpoint, taken in slices of `most` entries. Calls `between`
/// between slices.
fn take(
    index: &mut Index,
    boundary: Place,
    most: usize,
    mut between: impl FnMut(&mut Index),
) -> (Vec<u8>, Walk) {
    let mut walk = Walk::new(index, boundary);
    let mut out = Vec::new();
    while !walk.is_done() {
        walk.slice(index, &mut out, most);
        if !walk.is_done() {
            between(index);
        }
    }
    walk.moved(index, &mut out);
    index.end_checkpoint();
    let held = walk.segments().map(|id| HeldSegment {
        id,
        salt: 7,
        end: 1,
        listed: 0,
        whole: walk.held(id),
    });
    put_segments(&mut out, held.collect::<Vec<_>>().into_iter());
    (out, walk)
}

/// Loads a checkpoint and replays the blocks that follow it.
fn replay_state(next_queue: u64, items: &[u8], file: &PageFile, tail: &[Block]) -> ReplayState {
    let mut replay_state = ReplayState::new(REMEMBER);
    let held = replay_state.load(next_queue, &[items]).unwrap();
    // A segment that the checkpoint does not name is gone.
    let read = &mut |extent| {
        file.read(extent)
            .filter(|_| held.iter().any(|h| h.id == extent.place.segment))
    };
    for (meta, content) in tail.iter() {
        replay_state.apply_with(meta, *content, read).unwrap();
    }
    replay_state.list_pages(read).unwrap();
    replay_state
}

/// Returns the recovered state, the location of every body, and the index.
fn facts(
    replay_state: ReplayState,
    file: &PageFile,
    queues: u64,
) -> (Vec<Vec<Recovered>>, Vec<String>, Index) {
    let mut index = Index::new(1);
    let (recovered, _) = replay_state.finish(&mut index, 2, 0);
    let mut places = Vec::new();
    for queue in (1..=queues)
        .map(QueueId)
        .flat_map(|id| [id, id.retention_queue(RetentionQueue::History)])
    {
        for level in [0, 4, 9] {
            let load = Load {
                queue,
                level,
                from: 0,
                count: 100_000,
                bytes: u32::MAX,
            };
            places.push(format!(
                "{queue} {level} {:?}",
                compaction::with_original_places(file.find(&index, load))
            ));
        }
    }
    (recovered, places, index)
}

/// Returns the Start record of a run that follows a crash.
fn start(run: u32) -> Vec<u8> {
    start_meta(run, RESERVE, RunEnd::Crash(CRASH_MS))
}

#[test]
#[ignore = "needs an optimized build"]
fn a_checkpoint_plus_later_blocks_equals_the_whole_log() {
    let mut moved = 0;
    let mut noted = 0;
    let mut between = 0;
    let mut behind = 0;
    let mut crashes = [0; 3];
    let mut passed = 0;
    // Coverage counters: checkpoint items by kind, and recovered transaction state by kind.
    let mut items_of = [0; 11];
    let mut told = [0; 6];
    let mut compacted = 0;
    for seed in 0..1600 {
        let mut history = History {
            rng: Rng::new(seed),
            with_lanes: (640..1400).contains(&seed),
            with_retention: seed >= 1400,
            ..empty()
        };
        // The checkpoint is taken in the third of four runs. The first three end in a crash or, for
        // the highest seeds, a kill.
        let starts = [(2, 6), (3, FIRST), (4, 39)];
        let blocks = (0..40).map(|n| match starts.iter().find(|(_, at)| *at == n) {
            Some((run, _)) => {
                history.start();
                let is_killed = seed >= 1100;
                (
                    if is_killed {
                        start_meta(*run, RESERVE, RunEnd::Stop)
                    } else {
                        start(*run)
                    },
                    place(n as u32),
                )
            }
            None => history.block(n as u32),
        });
        let all: Vec<Block> = blocks.collect();
        let covered = FIRST + 1 + history.below(39 - FIRST as u64) as usize;
        let most = 1 + history.below(4) as usize;
        let mut before = ReplayState::new(REMEMBER);
        for (meta, content) in all[..=FIRST].iter() {
            before.apply(meta, *content).unwrap();
        }
        // The index applies transactions in slices, some of which fall between the checkpoint's
        // slices.
        let mut slices = Rng::new(seed + 1);
        let mut index = Index::new(2);
        index.set_slice(1 + (slices.next() % 3) as usize);
        let mut file = PageFile::default();
        if seed >= 900 {
            index.pager.rules = Paging::new(2 + seed as usize % 4, 0);
        }
        before.finish(&mut index, 2, 0);
        let mut applied = FIRST + 1;
        let take_in = |index: &mut Index| {
            index.catch_up(usize::MAX, &mut Vec::new()).unwrap();
        };
        let apply = |index: &mut Index, file: &mut PageFile, applied: &mut usize| {
            if let Some((meta, content)) = all[..39].get(*applied) {
                take_in(index);
                file.apply(index, meta, *content);
                *applied += 1;
            }
        };
        for _ in FIRST + 1..covered {
            apply(&mut index, &mut file, &mut applied);
        }
        take_in(&mut index);
        if seed % 3 == 0 {
            compacted +=
                compaction::empty_segment(&mut index, &mut file, 2 + seed as u32 % 4, most);
        }
        let (items, _) = take(&mut index, place(covered as u32), most, |index| {
            behind += usize::from(index.is_behind());
            if history.below(3) == 0 {
                apply(index, &mut file, &mut applied);
                between += 1;
            } else if slices.next().is_multiple_of(2) {
                index.catch_up(1, &mut Vec::new()).unwrap();
            }
        });
        let mut read = Items::new(&items);
        while let Some(item) = read.next().unwrap() {
            moved += usize::from(matches!(item, Item::Moved { .. }));
            noted += usize::from(matches!(item, Item::Entries { .. } | Item::Entry { .. }));
            match item {
                Item::Branch { .. } => items_of[0] += 1,
                Item::Ahead { .. } => items_of[1] += 1,
                Item::Operations { .. } => items_of[2] += 1,
                Item::Completed { .. } => items_of[3] += 1,
                Item::Session { .. } => items_of[4] += 1,
                Item::Producer { .. } => items_of[5] += 1,
                Item::DuplicateId { .. } => items_of[6] += 1,
                Item::Origins { .. } => items_of[7] += 1,
                Item::Lane(_) => items_of[8] += 1,
                Item::Value(_) => items_of[9] += 1,
                Item::Page { .. } => items_of[10] += 1,
                _ => {}
            }
        }
        // A queue that is created after the covered block is accounted for again when its block is
        // replayed.
        let next_queue = index.next_queue();
        let mut whole = ReplayState::new(REMEMBER);
        for (meta, content) in all.iter() {
            whole.apply(meta, *content).unwrap();
        }
        let (expected, places, _) = facts(whole, &file, history.queues);
        for thing in expected.iter().flatten() {
            match thing {
                Recovered::BranchOp(_) => told[0] += 1,
                Recovered::Branch(_) => told[1] += 1,
                Recovered::Completed { .. } => told[2] += 1,
                Recovered::Session(_) => told[3] += 1,
                Recovered::Producer(_) => told[4] += 1,
                Recovered::DuplicateId { .. } => told[5] += 1,
                _ => {}
            }
            if let Recovered::Entry(entry) = thing
                && let Some(n) = entry.suspect
            {
                crashes[(n.crashes() as usize).min(2)] += 1;
                passed += u64::from(n.passed() > 0);
            }
        }
        let again = replay_state(next_queue, &items, &file, &all[covered..]);
        let (found, found_places, mut index) = facts(again, &file, history.queues);
        assert_eq!(found, expected, "seed {seed}");
        assert_eq!(found_places, places, "seed {seed}");
        // A checkpoint of the recovered index must give the same state again.
        let (items, walk) = take(&mut index, place(40), most, |_| {});
        for segment in 0..12 {
            assert_eq!(index.live_in(segment), walk.held(segment), "seed {seed}");
        }
        let again = replay_state(index.next_queue(), &items, &file, &[]);
        assert_eq!(
            facts(again, &file, history.queues).0,
            expected,
            "seed {seed}, the second"
        );
    }
    assert!(
        items_of.iter().all(|n| *n > 200),
        "items of transactions and lanes, by kind: {items_of:?}"
    );
    assert!(
        told.iter().all(|n| *n > 300),
        "operations, branches, completed ones, sessions, producers: {told:?}"
    );
    assert!(
        compacted > 500,
        "bodies and pages that compaction moved: {compacted}"
    );
    assert!(
        moved > 100 && noted > 1000 && between > 1000 && behind > 100,
        "{moved} {noted} {between} {behind}"
    );
    assert!(
        crashes[0] > 500 && crashes[1] > 30 && crashes[2] > 0 && passed > 0,
        "suspects that were blamed so often: {crashes:?}, and that passed: {passed}"
    );
}

#[test]
fn a_long_queue_costs_a_few_bytes() {
    let mut index = Index::new(1);
    let mut batch = Batch::default();
    let queue = QueueId(1);
    let name = QueueName::new("long").unwrap();
    batch.push(Op::QueueCreate {
        id: queue,
        name,
        settings: QueueSettings::default(),
        reserved: RESERVE,
    });
    for sequence in 0..100_000 {
        let content = Content::Body(batch.copy_body(b"x"));
        let head = Head {
            priority: 4,
            arrived_ms: 1,
            ..History::head(&mut empty())
        };
        batch.push(Op::Enqueue {
            queue,
            sequence,
            head,
            content,
            volatile: false,
        });
    }
    index
        .apply(&Encoded::new(batch).meta, place(0), &mut Vec::new())
        .unwrap();
    index.pager.rules = Paging::new(10_000, 0);
    PageFile::default().write(&mut index, 1);
    let (items, _) = take(&mut index, place(1_000_000), 8192, |_| {});
    assert!(items.len() < 1000, "{} bytes", items.len());
    // Acknowledge every other entry, which is the worst case for encoding ranges.
    let mut batch = Batch::default();
    for n in 0..50_000 {
        batch.acknowledge(queue, 2 * n);
    }
    index
        .apply(&Encoded::new(batch).meta, place(4), &mut Vec::new())
        .unwrap();
    let (items, _) = take(&mut index, place(1_000_000), 8192, |_| {});
    assert!(items.len() < 101_000, "{} bytes for 50,000", items.len());
}

fn empty() -> History {
    let transactions = transactions::Transactions::default();
    History {
        rng: Rng::new(0),
        next: BTreeMap::new(),
        live: Vec::new(),
        queues: 0,
        with_lanes: false,
        with_retention: false,
        transactions,
    }
}

fn header() -> Header {
    let place = Place {
        segment: 6,
        offset: 7,
    };
    let position = LogPosition {
        store: [3; 16],
        run: 3,
        block: 4,
        chain: 5,
        place,
        broker_ms: 9,
        wall_ms: -10,
        stopped: true,
    };
    Header {
        position,
        number: 1,
        salt: 2,
        seen: 8,
        next_queue: 11,
        length: 12,
        sum: 13,
    }
}

#[test]
fn a_header_is_read_back_and_each_flipped_bit_is_noticed() {
    let bytes = header().encode();
    assert_eq!(bytes.len(), 4096);
    assert_eq!(Header::decode(&bytes), Some(Ok(header())));
    for bit in 0..(CHECKSUMMED_BYTES + 4) * 8 {
        let mut bad = bytes.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Header::decode(&bad), None, "bit {bit}");
    }
    assert_eq!(Header::decode(&bytes[..CHECKSUMMED_BYTES]), None);
    let mut other = bytes;
    other[8] = 99;
    let sum = crc(0, &other[..CHECKSUMMED_BYTES]);
    other[CHECKSUMMED_BYTES..CHECKSUMMED_BYTES + 4].copy_from_slice(&sum.to_le_bytes());
    assert_eq!(Header::decode(&other), Some(Err(99)));
}

#[test]
fn incomplete_or_reordered_sections_are_rejected() {
    let mut bytes = Vec::new();
    let mut sum = header().salt;
    for items in [&b"12345678"[..], b"", b"abcdefghijklmnop"] {
        let mut section = vec![0; SECTION_HEADER];
        section.extend_from_slice(items);
        sum = finish_section(&mut section, sum);
        bytes.extend(section);
    }
    let header = Header {
        length: bytes.len() as u64,
        sum,
        ..header()
    };
    assert_eq!(
        sections(&header, &bytes).unwrap(),
        [&b"12345678"[..], b"", b"abcdefghijklmnop"]
    );
    for bit in 0..bytes.len() * 8 {
        let mut bad = bytes.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(sections(&header, &bad), None, "bit {bit}");
    }
    assert_eq!(sections(&header, &bytes[..bytes.len() - 8]), None);
    // Sections left in the file by another checkpoint have a different salt.
    assert_eq!(sections(&Header { salt: 99, ..header }, &bytes), None);
}

#[test]
fn a_large_branch_is_written_in_slices_while_it_completes() {
    let mut index = Index::new(1);
    let mut history = History {
        rng: Rng::new(1),
        ..empty()
    };
    let queue = QueueId(1);
    let name = QueueName::new("big").unwrap();
    let mut block = 0;
    let mut apply = |index: &mut Index, op: Op, batch: Batch| {
        let mut batch = batch;
        batch.push(op);
        block += 4;
        index
            .apply(&Encoded::new(batch).meta, place(block), &mut Vec::new())
            .unwrap();
    };
    let create = Op::QueueCreate {
        id: queue,
        name,
        settings: QueueSettings::default(),
        reserved: RESERVE,
    };
    apply(&mut index, create, Batch::default());
    let txn = TxnId {
        run: 1,
        number: 1,
        home: ShardId(0),
    };
    let mut batch = Batch::default();
    let ops: Vec<TxnOp> = (0..20_000)
        .map(|index| TxnOp::Enqueue {
            index,
            head: history.head(),
            content: Content::Body(batch.copy_body(b"x")),
        })
        .collect();
    apply(
        &mut index,
        Op::TxOps(Box::new(TxOps {
            txn,
            queue,
            record: 0,
            ops,
        })),
        batch,
    );
    let xid = Xid::new(1, b"big", b"").unwrap();
    let ahead = Ahead {
        records: 1,
        ops: 20_000,
        bytes: 20_000,
    };
    let part = TxnPart {
        ahead,
        ..TxnPart::default()
    };
    let parts = vec![(
        queue,
        part,
        PartTotals {
            adds: 20_000,
            removes: 0,
            bytes: 20_000,
        },
    )];
    let client = "".into();
    let wall_ms = 0;
    let at_ms = 0;
    let prepare = Prepare {
        txn,
        xid: xid.clone(),
        client,
        parts,
        wall_ms,
        at_ms,
    };
    apply(&mut index, Op::Prepare(Box::new(prepare)), Batch::default());
    let take_in = |index: &mut Index| {
        let mut slices = 0;
        while index.is_behind() {
            index.catch_up(1000, &mut Vec::new()).unwrap();
            slices += 1;
        }
        slices
    };
    assert_eq!(take_in(&mut index), 19, "and one with the record");
    let mut walk = Walk::new(&mut index, place(1_000_000));
    let mut told = 0;
    let mut slices = 0;
    let mut ended = false;
    while !walk.is_done() {
        let mut section = Vec::new();
        walk.slice(&mut index, &mut section, 8192);
        assert!(
            section.len() < 200_000,
            "{} bytes in a slice",
            section.len()
        );
        let mut items = Items::new(&section);
        while let Some(item) = items.next().unwrap() {
            if let Item::Operations {
                works,
                in_doubt: true,
                ..
            } = item
            {
                assert!(works.len() <= 8192);
                told += works.len();
            }
        }
        slices += 1;
        // The branch is rolled back after the first slice, but the checkpoint still records it as
        // it was.
        if !std::mem::replace(&mut ended, true) {
            let decide = Decide {
                xid: xid.clone(),
                commit: false,
                numbers: Vec::new(),
                at_ms: 1,
            };
            apply(&mut index, Op::Decide(Box::new(decide)), Batch::default());
        }
    }
    assert_eq!(told, 20_000);
    assert!(slices >= 6, "{slices}");
    assert_eq!(walk.held(3), 20_000, "its bodies are held");
    assert_eq!(
        index.live_in(3),
        20_000 - 1024,
        "the record itself takes in no more than a slice"
    );
    take_in(&mut index);
    assert_eq!(index.live_in(3), 0, "and live no more");
}
