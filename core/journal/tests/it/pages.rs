//! Tests long, paged queues: what recovery reads and returns, and the effect of a damaged page.

use crate::small::{HEAD, QUEUE};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk};
use packhorse_journal::{
    Checkpoints, DiskOp, FileName, JournalError, Options, Paging, Safeguards, Slot,
};
use packhorse_model::{
    EntryKey, Head, Now, QueueId, QueueName, QueueSettings, ShardId, TxnId, Xid,
};
use packhorse_store::{
    Batch, Commit, Decide, Event, LoadEntries, Numbers, Op, PartTotals, Prepare, RESERVE,
    Recovered, RecoveredEntry, Store, Stored, TxnOp, TxnPart, UncleanExit,
};
use std::ops::Range;

const DEPTH: u64 = 20_000;
const QUEUES: u64 = 10;

fn open(disk: SimDisk, paged: bool) -> Result<Sim, JournalError> {
    let checkpoints = Checkpoints {
        every_bytes: 1 << 20,
        ..Checkpoints::default()
    };
    let options = Options {
        segment_bytes: 256 << 10,
        spare_segments: 0,
        checkpoints,
        ..Options::new(1, 5)
    };

    let safeguards = Safeguards {
        paged,
        paging: Some(Paging::new(128, 2048)),
        ..Safeguards::default()
    };

    let opened = Sim::open_with(
        disk,
        &options,
        safeguards,
        Now {
            mono_us: 0,
            wall_ms: 1,
        },
        UncleanExit::Kill,
    );
    opened.map(|(sim, _)| sim).map_err(|(error, _)| error)
}

fn submit(sim: &Sim, build: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::default();
    build(&mut batch);
    sim.handle(ShardId(0)).submit(batch);
    sim.settle();
}

/// Adds the messages with these numbers to a batch.
type Source = fn(&mut Batch, Range<u64>);

fn backlog(source: Source) -> Sim {
    let sim = open(SimDisk::new(1), true).unwrap();
    for id in (1..=QUEUES).map(QueueId) {
        let name = QueueName::new(&format!("orders-{}", id.0)).unwrap();
        let settings = QueueSettings::default();
        submit(&sim, |batch| {
            batch.push(Op::QueueCreate {
                id,
                name,
                settings,
                reserved: RESERVE,
            })
        });
    }
    for first in (0..DEPTH).step_by(100) {
        submit(&sim, |batch| source(batch, first..first + 100));
    }
    sim
}

fn enqueue(batch: &mut Batch, queue: QueueId, sequence: u64, head: Head) {
    let content = Stored::Body(batch.copy_body(b"body"));
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head,
        content,
        volatile: false,
    });
}

fn plain(batch: &mut Batch, numbers: Range<u64>) {
    for n in numbers {
        enqueue(batch, QUEUE, n, HEAD);
    }
}

fn priorities(batch: &mut Batch, numbers: Range<u64>) {
    for n in numbers {
        enqueue(
            batch,
            QUEUE,
            n,
            Head {
                priority: (n % 3) as u8,
                ttl_ms: n as u32,
                ..HEAD
            },
        );
    }
}

fn fan_out(batch: &mut Batch, numbers: Range<u64>) {
    let content = Stored::Body(batch.copy_body(b"body"));
    for (queue, sequence) in numbers.map(|n| (QueueId(1 + n % QUEUES), n / QUEUES)) {
        batch.push(Op::Enqueue {
            queue,
            sequence,
            head: HEAD,
            content,
            volatile: false,
        });
    }
}

fn relocate(batch: &mut Batch, sequence: u64) {
    let from = EntryKey {
        queue: QUEUE,
        sequence,
    };
    let to = EntryKey {
        queue: QueueId(2),
        sequence,
    };
    batch.push(Op::Relocate {
        from,
        to,
        head: HEAD,
        deliveries: 3,
        attempts: 2,
        overlay: Box::default(),
    });
}

fn relocated(batch: &mut Batch, numbers: Range<u64>) {
    plain(batch, numbers.clone());
    for n in numbers.filter_map(|n| n.checked_sub(DEPTH / 2)) {
        relocate(batch, n);
    }
}

/// Local transactions and prepared branches, alternately.
fn transacted(batch: &mut Batch, Range { start, end }: Range<u64>) {
    let content = Stored::Body(batch.copy_body(b"body"));
    let count = (end - start) as u32;
    let ops = (0..count)
        .map(|index| TxnOp::Enqueue {
            index,
            head: HEAD,
            content,
        })
        .collect();
    let txn = TxnId {
        run: 1,
        number: end,
        home: ShardId(0),
    };
    let numbers = Numbers {
        first: start,
        count,
    };

    if start.is_multiple_of(200) {
        let parts = vec![(
            QUEUE,
            TxnPart {
                ops,
                numbers: Some(numbers),
                ..TxnPart::default()
            },
        )];
        return batch.push(Op::Commit(Box::new(Commit {
            txn,
            parts,
            token: None,
            xid: None,
            at_ms: 0,
        })));
    }

    let xid = Xid::new(1, &start.to_be_bytes(), b"").unwrap();
    let parts = vec![(
        QUEUE,
        TxnPart {
            ops,
            ..TxnPart::default()
        },
        PartTotals::default(),
    )];
    batch.push(Op::Prepare(Box::new(Prepare {
        txn,
        xid: xid.clone(),
        client: "".into(),
        parts,
        wall_ms: 0,
        at_ms: 0,
    })));
    batch.push(Op::Decide(Box::new(Decide {
        xid,
        commit: true,
        numbers: vec![(QUEUE, numbers)],
        at_ms: 0,
    })));
}

/// Returns how many entries recovery lists individually, and how many it summarizes in pages.
fn recovered(sim: &Sim) -> (u64, u64) {
    let mut found = Vec::new();
    while sim.handle(ShardId(0)).recover(100, &mut found) {}
    found
        .iter()
        .fold((0, 0), |(listed, paged), item| match item {
            Recovered::Entry(_) => (listed + 1, paged),
            Recovered::Page(page) => (listed, paged + page.count()),
            _ => (listed, paged),
        })
}

fn request(sim: &Sim, first: u64, last: u64) {
    sim.handle(ShardId(0)).load_entries(LoadEntries {
        queue: QUEUE,
        level: 4,
        first,
        last,
        count: u32::MAX,
    });
}

fn entries(sim: &Sim, first: u64, last: u64) -> Vec<RecoveredEntry> {
    request(sim, first, last);
    sim.settle();
    let mut events = Vec::new();
    sim.handle(ShardId(0)).poll(&mut events);
    match events.pop() {
        Some(Event::EntriesLoaded(loaded)) => loaded.entries,
        other => panic!("a load is answered: {other:?}"),
    }
}

fn checkpoint_bytes(disk: &SimDisk) -> u64 {
    Slot::ALL
        .map(|slot| disk.content(FileName::Checkpoint(slot)).unwrap().len() as u64)
        .into_iter()
        .max()
        .unwrap()
}

/// Flips a bit in the page that holds this entry.
fn damage_page(disk: &mut SimDisk, sequence: u64) -> FileName {
    let sim = open(disk.clone(), true).unwrap();
    let mut read = None;
    request(&sim, sequence, sequence);
    sim.step(&mut |_, _, op| {
        if let DiskOp::Read { name, offset, .. } = op {
            read = Some((*name, *offset));
        }
    });
    let (name, offset) = read.expect("the entry is paged");
    disk.damage(name, offset as usize + 20, |bytes| bytes[0] ^= 1);
    name
}

#[test]
fn a_backlog_stays_on_disk_however_it_arose() {
    for (n, source) in [plain as Source, priorities, fan_out, relocated, transacted]
        .into_iter()
        .enumerate()
    {
        let disk = backlog(source).disk().crash(CrashMode::Kill, 0);
        assert!(
            checkpoint_bytes(&disk) < 2 * DEPTH,
            "source {n}: {} bytes",
            checkpoint_bytes(&disk)
        );
        let (listed, paged) = recovered(&open(disk.clone(), true).unwrap());
        assert!(
            listed < DEPTH / 10 && listed + paged == DEPTH,
            "source {n}: {listed} and {paged}"
        );
        assert_eq!(
            recovered(&open(disk, false).unwrap()),
            (DEPTH, 0),
            "source {n}"
        );
    }
}

#[test]
fn marks_over_a_whole_backlog_count_deliveries_without_loading_it() {
    let mut sim = backlog(plain);
    for run in 1..=3 {
        submit(&sim, |batch| {
            batch.push(Op::DispatchMark {
                queue: QUEUE,
                first: 10,
                count: DEPTH as u32,
            })
        });
        let entry = EntryKey {
            queue: QUEUE,
            sequence: 500,
        };
        submit(&sim, |batch| {
            batch.push(Op::Redeliver {
                entry,
                deliveries: 7,
                attempts: 1,
                overlay: None,
            })
        });

        let mut disk = if run == 2 {
            sim.stop()
        } else {
            sim.disk().crash(CrashMode::Kill, 0)
        };
        sim = open(disk.clone(), true).unwrap();

        let expected = (0..DEPTH).map(|n| if n == 500 { 7 } else { u32::from(n >= 10) });
        assert!(
            entries(&sim, 0, DEPTH)
                .iter()
                .map(|entry| entry.deliveries)
                .eq(expected),
            "run {run}"
        );

        damage_page(&mut disk, 5000);
        assert!(open(disk, true).is_ok(), "the page is not read");
    }
}

#[test]
fn a_damaged_page_is_reported_with_its_queue_and_sequences() {
    let mut disk = backlog(plain).stop();
    let name = damage_page(&mut disk, 1300);

    let check = |text: String| {
        assert!(
            text.contains("128 messages of queue \"orders-1\", sequences 1280 to 1407"),
            "{text}"
        );
        assert!(text.contains(&name.to_string()), "{text}");
    };
    check(
        open(disk.clone(), false)
            .err()
            .expect("every page is read")
            .to_string(),
    );

    let uses: [fn(&Sim); 3] = [
        |sim| request(sim, 0, DEPTH),
        |sim| submit(sim, |batch| relocate(batch, 1300)),
        |sim| {
            let entry = EntryKey {
                queue: QUEUE,
                sequence: 1300,
            };
            submit(sim, |batch| {
                batch.push(Op::Redeliver {
                    entry,
                    deliveries: 1,
                    attempts: 1,
                    overlay: None,
                })
            });
        },
    ];
    for use_page in uses {
        let sim = open(disk.clone(), true).unwrap();
        assert_eq!(entries(&sim, 0, 1279).len(), 1280);
        use_page(&sim);
        sim.advance(sim.now().mono_us + 1_000_000);
        check(sim.failure().expect("the store stops"));
    }
}

#[test]
fn scattered_survivors_stay_and_a_drained_backlog_frees_its_segments() {
    let sim = backlog(plain);
    let pass_minutes = |n: u64| sim.advance(sim.now().mono_us + n * 60_000_000);

    submit(&sim, |batch| {
        for n in (0..DEPTH).filter(|n| n % 20 > 0) {
            batch.acknowledge(QUEUE, n);
        }
    });
    pass_minutes(2);
    assert!(
        entries(&sim, 0, DEPTH)
            .iter()
            .map(|entry| entry.key.sequence)
            .eq((0..DEPTH).step_by(20))
    );

    for _ in 0..2 {
        submit(&sim, |batch| {
            batch.push(Op::Acknowledge {
                queue: QUEUE,
                first: 0,
                last: DEPTH,
            })
        });
        pass_minutes(2);
    }
    assert!(sim.handle(ShardId(0)).status().segments <= 2);
}
