//! Tests what salvage saves and reports for specific damage and what the scrub finds, and runs a
//! sample of `cargo xtask corrupt`.

use crate::small::{self, HEAD, QUEUE};
use packhorse_journal::repair::{Findings, Inspection, begin_copy, finish_copy};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk, corrupt};
use packhorse_journal::{
    Checkpoints, FileName, Options, Paging, Safeguards, ScrubCursor, ScrubDamage,
};
use packhorse_model::{LargeId, Now, QueueId, QueueKind, QueueName, QueueSettings, ShardId};
use packhorse_store::{
    Batch, LargeOp, Op, RESERVE, Recovered, RecoveredEntry, Store, Stored, UncleanExit,
};

const SEGMENT: FileName = FileName::Segment(1);

pub(crate) fn salvage(mut disk: SimDisk) -> (Findings, SimDisk) {
    let mut target = SimDisk::new(2);
    begin_copy(&mut target).unwrap();
    let findings = Inspection::open(&mut disk, &mut |_| {}).unwrap().salvage(
        &mut target,
        &small::options(),
        Now::default(),
    );
    finish_copy(&mut target).unwrap();
    (findings.unwrap(), target)
}

fn open(disk: SimDisk, checkpoints: Checkpoints) -> Sim {
    let safeguards = Safeguards {
        paging: Some(Paging::new(8, 0)).filter(|_| checkpoints.at_stop),
        ..Safeguards::default()
    };
    let options = Options {
        segment_bytes: 256 * 1024,
        checkpoints,
        ..small::options()
    };
    Sim::open_with(
        disk,
        &options,
        safeguards,
        Now::default(),
        UncleanExit::Kill,
    )
    .map_err(|(error, _)| error)
    .unwrap()
    .0
}

/// Returns the entries that recovery finds, with the names of their queues.
pub(crate) fn entries(disk: SimDisk) -> Vec<(String, RecoveredEntry)> {
    let mut handle = open(disk, Checkpoints::never()).handle(ShardId(0));
    let mut all = Vec::new();
    while handle.recover(100, &mut all) {}
    let name = |queue| {
        all.iter().find_map(|fact| match fact {
            Recovered::Queue { id, name, .. } if *id == queue => Some(name.as_str().to_owned()),
            _ => None,
        })
    };
    let entries = all.iter().filter_map(|fact| match fact {
        Recovered::Entry(entry) => Some((
            name(entry.key.queue)?,
            RecoveredEntry {
                suspect: None,
                ..(**entry).clone()
            },
        )),
        _ => None,
    });
    entries.collect()
}

fn keys(disk: SimDisk) -> Vec<String> {
    entries(disk)
        .iter()
        .map(|(name, entry)| format!("{name} {}", entry.key.sequence))
        .collect()
}

/// Writes one block. Block 1 of the log is the Start block.
fn write(sim: &Sim, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::default();
    fill(&mut batch);
    batch.require_flush();
    sim.handle(ShardId(0)).submit(batch);
    sim.settle();
}

fn enqueue(batch: &mut Batch, queue: QueueId, sequence: u64) {
    let content = Stored::Body(batch.copy_body(format!("<body {sequence}>").as_bytes()));
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head: HEAD,
        content,
        volatile: false,
    });
}

fn create(batch: &mut Batch, id: QueueId, name: &str) {
    let name = QueueName::new(name).unwrap();
    let settings = QueueSettings::default();
    batch.push(Op::QueueCreate {
        id,
        name,
        settings,
        reserved: RESERVE,
    });
}

/// A killed store without checkpoints. Block 2 creates the queue, and blocks 3 to 7 hold the
/// messages 0 to 4.
fn five_messages() -> SimDisk {
    let sim = open(SimDisk::new(1), Checkpoints::never());
    write(&sim, small::make_queue);
    for sequence in 0..5 {
        write(&sim, |batch| enqueue(batch, QUEUE, sequence));
    }
    sim.disk().crash(CrashMode::Kill, 0)
}

fn zero_block(disk: &mut SimDisk, block: usize) {
    disk.damage(SEGMENT, block * 4096, |bytes| bytes[..4096].fill(0));
}

fn position(disk: &SimDisk, text: &str) -> usize {
    disk.content(SEGMENT)
        .unwrap()
        .windows(text.len())
        .position(|window| window == text.as_bytes())
        .unwrap()
}

#[test]
#[ignore = "needs an optimized build"]
fn a_sample_of_corruptions_loses_nothing_silently() {
    let all = corrupt(0..700);
    assert_eq!(
        all.values().flat_map(|outcomes| &outcomes.failures).next(),
        None
    );
    let seen = all.values().map(|o| {
        [
            o.intact,
            o.refused,
            o.reported,
            o.saved_all,
            o.rebuilt,
            o.gaps,
            o.compacted,
        ]
    });
    let seen = seen.fold([0; 7], |sum, counts| {
        std::array::from_fn(|n| sum[n] + counts[n])
    });
    assert!(seen.iter().all(|count| *count >= 10), "{all:?}");
}

#[test]
fn an_old_store_without_a_valid_checkpoint_is_replayed() {
    assert_eq!(
        corrupt(5877..5878)["missing"].intact,
        1,
        "the checkpoint of format 3 is removed"
    );
}

#[test]
fn any_wrong_bit_in_a_header_or_in_metadata_costs_nothing() {
    let disk = five_messages();
    let expected = entries(disk.clone());
    for byte in (0..76).chain(4 * 4096..position(&disk, "<body 1>")) {
        let mut disk = disk.clone();
        disk.damage(SEGMENT, byte, |bytes| bytes[0] ^= 1 << (byte % 8));
        let (findings, saved) = salvage(disk);
        assert!(
            findings.is_damaged() && !findings.has_losses(),
            "byte {byte}: {findings:?}"
        );
        assert_eq!(entries(saved), expected, "byte {byte}");
    }
}

#[test]
fn a_gap_is_reported_with_its_sequences_and_the_log_behind_it_is_saved() {
    let mut disk = five_messages();
    for block in 4..6 {
        zero_block(&mut disk, block);
    }

    let (findings, saved) = salvage(disk);
    assert_eq!(
        findings
            .gaps
            .iter()
            .map(|gap| (gap.first_block, gap.last_block))
            .collect::<Vec<_>>(),
        [(4, Some(5))]
    );

    let ranges: Vec<_> = findings
        .possibly_lost
        .iter()
        .map(|r| (r.queue.as_str(), r.first, r.last))
        .collect();
    assert_eq!(ranges, [("orders", 1, Some(2))]);
    assert!(
        entries(saved.clone())
            .iter()
            .all(|(_, entry)| entry.deliveries == 1)
    );
    assert_eq!(keys(saved), ["orders 0", "orders 3", "orders 4"]);
}

#[test]
fn messages_survive_the_loss_of_their_queues_creation_or_deletion() {
    let subscription = QueueId(3).with_kind(QueueKind::Subscription);
    let sim = open(SimDisk::new(1), Checkpoints::never());
    write(&sim, |batch| {
        (small::make_queue(batch), enqueue(batch, QUEUE, 7)).1
    });
    write(&sim, |batch| {
        batch.push(Op::QueueDelete { id: QUEUE });
        create(batch, QueueId(2), "invoices");
        create(batch, subscription, "prices");
    });
    write(&sim, |batch| {
        create(batch, QueueId(4), "orders");
        for queue in [QueueId(2), subscription, QueueId(4)] {
            enqueue(batch, queue, 0);
        }
    });

    let mut disk = sim.stop();
    zero_block(&mut disk, 3);

    let (findings, saved) = salvage(disk);
    assert_eq!(
        findings
            .problems
            .iter()
            .filter(|problem| problem.contains("are in queue \"salvaged."))
            .count(),
        3
    );
    assert!(
        entries(saved.clone())
            .iter()
            .all(|(_, entry)| entry.key.queue.kind() == QueueKind::Queue)
    );
    assert_eq!(
        keys(saved),
        ["salvaged.1 7", "salvaged.2 0", "salvaged.3 0", "orders 0"]
    );
}

#[test]
fn a_large_file_of_another_store_is_never_served() {
    let id = LargeId(9);
    let name = FileName::Large(9);
    let [mut own, other] = [1, 2].map(|seed| {
        let (sim, _) = Sim::open(
            SimDisk::new(1),
            &Options {
                seed,
                ..small::options()
            },
            Now::default(),
        )
        .ok()
        .unwrap();

        for op in [
            LargeOp::Begin { id },
            LargeOp::Chunk {
                id,
                bytes: vec![seed as u8; 100].into(),
            },
            LargeOp::End { id },
        ] {
            sim.handle(ShardId(0)).large(op);
        }
        write(&sim, small::make_queue);
        let content = Stored::Large { id, length: 100 };
        write(&sim, |batch| {
            batch.push(Op::Enqueue {
                queue: QUEUE,
                sequence: 0,
                head: HEAD,
                content,
                volatile: false,
            })
        });
        sim.stop()
    });

    own.plant(name, other.content(name).map(<[u8]>::to_vec));

    // These safeguards allow damaged files.
    let (error, _) = Sim::open(own.clone(), &small::options(), Now::default())
        .err()
        .unwrap();
    assert!(
        error.to_string().contains("belongs to another store"),
        "{error}"
    );
    assert_eq!(salvage(own).0.lost.len(), 1);
}

fn scrub(sim: &Sim) -> Vec<ScrubDamage> {
    let mut cursor = ScrubCursor::default();
    let mut found = Vec::new();
    while let Some(step) = sim.with_log(|log| log.next_scrub_step(&mut cursor)) {
        found.extend(step.check(&mut sim.disk()));
    }
    found.retain(|damage| sim.with_log(|log| log.is_still_stored(damage)));
    found
}

#[test]
fn the_scrub_finds_damaged_bodies_and_pages_and_a_salvage_rebuilds_the_page() {
    let sim = open(SimDisk::new(1), Checkpoints::default());
    write(&sim, small::make_queue);
    write(&sim, |batch| {
        for sequence in 0..16 {
            enqueue(batch, QUEUE, sequence);
        }
    });
    // The two pages follow this body.
    write(&sim, |batch| enqueue(batch, QUEUE, 16));
    assert_eq!(scrub(&sim), []);
    sim.with_disk(|disk| {
        let body = position(disk, "<body 11>");
        let page = position(disk, "<body 16>") + 12;
        for at in [body, page, page - 5] {
            disk.damage(SEGMENT, at, |bytes| bytes[0] ^= 1);
        }
    });
    let found: Vec<_> = scrub(&sim)
        .iter()
        .map(|damage| (damage.sequences, damage.is_page()))
        .collect();
    assert_eq!(
        found,
        [((16, 16), false), ((0, 7), true), ((11, 11), false)]
    );

    let (findings, saved) = salvage(sim.stop());
    assert_eq!(
        findings
            .rebuilt
            .iter()
            .map(|range| (range.first, range.last))
            .collect::<Vec<_>>(),
        [(0, 7)]
    );
    assert_eq!(
        findings
            .lost
            .iter()
            .map(|range| (range.first, range.count))
            .collect::<Vec<_>>(),
        [(11, 1), (16, 1)]
    );
    assert_eq!(
        keys(saved),
        (0..16)
            .filter(|n| *n != 11)
            .map(|n| format!("orders {n}"))
            .collect::<Vec<_>>()
    );
}

#[test]
fn a_backup_gives_way_when_space_is_low() {
    let mut disk = SimDisk::new(1);
    disk.set_volume(64 << 20, 0);
    let (sim, _) = Sim::open(disk, &small::options(), Now::default())
        .map_err(|(error, _)| error)
        .unwrap();
    write(&sim, small::make_queue);

    sim.with_log(|log| log.begin_snapshot()).unwrap();
    assert!(sim.with_log(|log| log.begin_snapshot()).is_none());

    let churn = |sequences: std::ops::Range<u64>| {
        for sequence in sequences {
            write(&sim, |batch| {
                (
                    enqueue(batch, QUEUE, sequence),
                    batch.acknowledge(QUEUE, sequence),
                )
                    .1
            });
        }
        sim.advance(sim.now().mono_us + 3_000_000);
        sim.disk().content(SEGMENT).is_some()
    };

    assert!(churn(0..60), "a pinned segment stays");

    sim.with_disk(|disk| disk.set_volume(64 << 20, 60 << 20));
    churn(60..60);
    assert!(!churn(60..120) && !sim.with_log(|log| log.release_snapshot_file(SEGMENT)));
}
