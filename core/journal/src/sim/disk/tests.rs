//! Tests of the simulated disk: crashes, syncs, failed operations and space.

use super::{CrashMode, SECTOR, SimDisk, SimFault, When};
use crate::bytes_io::Rng;
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoErrorKind, IoId};
use crate::sim::injection::{Effect, InjectedFault, Verb};
use bytes::Bytes;

const NAME: FileName = FileName::Segment(1);

fn write(disk: &mut SimDisk, offset: u64, byte: u8, n: usize, sync: bool) {
    disk.run(DiskOp::Write {
        name: NAME,
        offset,
        pieces: vec![Bytes::from(vec![byte; n])],
        sync,
    })
    .unwrap();
}

fn disk() -> SimDisk {
    let mut disk = SimDisk::new(1);
    disk.run(DiskOp::Create {
        name: NAME,
        length: 16384,
    })
    .unwrap();
    write(&mut disk, 0, 1, 8192, true);
    disk.run(DiskOp::SyncDir { dir: Dir::Journal }).unwrap();
    disk
}

#[test]
fn a_crash_keeps_synced_data_and_may_lose_unsynced_data() {
    let mut disk = disk();
    write(&mut disk, 4096, 2, 8192, false);
    for seed in 0..20 {
        for mode in [
            CrashMode::Kill,
            CrashMode::Lose,
            CrashMode::Torn(512),
            CrashMode::Torn(4096),
        ] {
            let left = disk.crash(mode, seed);
            let data = left.content(NAME).unwrap();
            assert!(data[..4096].iter().all(|b| *b == 1));
            assert!(data[4096..8192].iter().all(|b| *b == 1 || *b == 2));
            let grain = if let CrashMode::Torn(grain) = mode {
                grain
            } else {
                4096
            };
            assert!(
                data[4096..12288]
                    .chunks(grain)
                    .all(|c| c.iter().all(|b| *b == c[0])),
                "{mode:?}"
            );
            match mode {
                CrashMode::Kill => assert!(data[4096..12288].iter().all(|b| *b == 2)),
                CrashMode::Lose => assert!(data[8192..].iter().all(|b| *b == 0)),
                CrashMode::Torn(_) => {}
            }
        }
    }
    let all: Vec<Vec<u8>> = (0..40)
        .map(|seed| {
            disk.crash(CrashMode::Torn(512), seed)
                .content(NAME)
                .unwrap()
                .to_vec()
        })
        .collect();
    assert!(
        all.iter()
            .any(|d| d.len() > 8192 && d[4096..12288].contains(&1) && d[4096..12288].contains(&2))
    );
}

#[test]
fn file_names_are_durable_once_their_directory_is_synced() {
    let mut disk = disk();
    disk.run(DiskOp::Rename {
        from: NAME,
        to: FileName::Pool(1),
    })
    .unwrap();
    assert!(disk.crash(CrashMode::Lose, 0).content(NAME).is_some());
    assert!(
        disk.crash(CrashMode::Kill, 0)
            .content(FileName::Pool(1))
            .is_some()
    );
    let kept = (0..32)
        .filter(|s| disk.crash(CrashMode::Torn(512), *s).content(NAME).is_some())
        .count();
    assert!((1..31).contains(&kept), "{kept}");
    disk.run(DiskOp::SyncDir { dir: Dir::Pool }).unwrap();
    let left = disk.crash(CrashMode::Lose, 0);
    assert!(left.content(NAME).is_none() && left.content(FileName::Pool(1)).is_some());
    // A file whose name was never synced is lost, even if its data was.
    disk.run(DiskOp::Create {
        name: FileName::Large(1),
        length: 0,
    })
    .unwrap();
    disk.run(DiskOp::Sync {
        name: FileName::Large(1),
    })
    .unwrap();
    assert!(
        disk.crash(CrashMode::Lose, 0)
            .content(FileName::Large(1))
            .is_none()
    );
}

/// A file is renamed into another directory and back. Syncing the other directory last must not
/// restore the intermediate name, which would put a live segment among the spare ones.
#[test]
fn a_durable_name_is_not_undone_by_an_earlier_operation() {
    let free = FileName::Pool(1);
    let again = FileName::Segment(2);
    let mut disk = disk();
    disk.run(DiskOp::Rename {
        from: NAME,
        to: free,
    })
    .unwrap();
    disk.run(DiskOp::Rename {
        from: free,
        to: again,
    })
    .unwrap();
    for dir in [Dir::Journal, Dir::Pool] {
        disk.run(DiskOp::SyncDir { dir }).unwrap();
        for mode in [CrashMode::Lose, CrashMode::Torn(512)] {
            let left = disk.crash(mode, 5);
            assert_eq!(
                left.names().collect::<Vec<_>>(),
                [again],
                "{dir:?} {mode:?}"
            );
        }
    }
}

#[test]
fn a_sync_covers_what_was_written_before_it() {
    let mut disk = disk();
    let mut start = |id, offset, byte: u8| {
        let pieces = vec![Bytes::from(vec![byte; 512])];
        disk.start(
            IoId(id),
            DiskOp::Write {
                name: NAME,
                offset,
                pieces,
                sync: true,
            },
        );
    };
    start(1, 0, 2);
    start(2, 512, 3);
    disk.finish(IoId(2));
    disk.run(DiskOp::Write {
        name: NAME,
        offset: 1024,
        pieces: vec![Bytes::from(vec![4; 512])],
        sync: false,
    })
    .unwrap();
    disk.finish(IoId(1));
    let left = disk.crash(CrashMode::Lose, 0);
    let data = left.content(NAME).unwrap();
    assert_eq!(
        (data[0], data[512], data[1024]),
        (2, 3, 1),
        "the third write has no sync of its own"
    );
}

#[test]
fn a_failed_sync_loses_the_writes_that_it_covered() {
    let mut disk = disk();
    write(&mut disk, 0, 3, 512, false);
    disk.inject(SimFault {
        op: disk.ops() + 1,
        kind: IoErrorKind::Other,
    });
    assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
    disk.run(DiskOp::Sync { name: NAME }).unwrap();
    assert_eq!(disk.content(NAME).unwrap()[0], 3, "the cache shows it");
    let mut without_cache = disk.crash(CrashMode::Kill, 0);
    assert_eq!(
        without_cache.content(NAME).unwrap()[0],
        3,
        "the next process sees it too"
    );
    without_cache.run(DiskOp::Uncache { name: NAME }).unwrap();
    assert_eq!(without_cache.content(NAME).unwrap()[0], 1);
    assert_eq!(
        disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
        1,
        "the medium does not have it"
    );
}

#[test]
fn power_fails_at_the_requested_operation() {
    for (when, synced) in [(When::Before, 1), (When::During, 1), (When::After, 9)] {
        let mut disk = disk();
        disk.crash_at(2, when);
        disk.run(DiskOp::Sync { name: NAME }).unwrap();
        let op = DiskOp::Write {
            name: NAME,
            offset: 0,
            pieces: vec![Bytes::from_static(&[9])],
            sync: true,
        };
        assert!(disk.run(op).is_err() && disk.crashed());
        assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
        assert_eq!(
            disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
            synced,
            "{when:?}"
        );
        let kept = disk.crash(CrashMode::Kill, 0).content(NAME).unwrap()[0];
        assert_eq!(kept, if when == When::Before { 1 } else { 9 });
    }
}

#[test]
fn power_fails_at_the_matching_operation() {
    let mut disk = disk();
    disk.crash_on(|op| matches!(op, DiskOp::Write { .. }), 2, When::Before);
    disk.run(DiskOp::Sync { name: NAME }).unwrap();
    write(&mut disk, 0, 7, 1, true);
    disk.run(DiskOp::Sync { name: NAME }).unwrap();
    let op = DiskOp::Write {
        name: NAME,
        offset: 0,
        pieces: vec![Bytes::from_static(&[9])],
        sync: true,
    };
    assert!(disk.run(op).is_err() && disk.crashed());
    assert_eq!(disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0], 7);
}

/// A real disk never writes part of a sector. A partial sector in a segment's header would make
/// recovery refuse the store.
#[test]
fn a_failed_write_leaves_whole_sectors() {
    let mut kept = Vec::new();
    for seed in 0..200 {
        let mut disk = SimDisk {
            rng: Rng::new(seed),
            ..disk()
        };
        disk.inject_fault(InjectedFault {
            id: 1,
            verb: Verb::Write,
            effect: Effect::Error,
            times: 1,
        });
        let op = DiskOp::Write {
            name: NAME,
            offset: 700,
            pieces: vec![Bytes::from(vec![5; 3000])],
            sync: true,
        };
        assert!(disk.run(op).is_err());
        let there = disk
            .content(NAME)
            .unwrap()
            .iter()
            .filter(|byte| **byte == 5)
            .count();
        assert!(
            there == 0 || there == 3000 || (700 + there).is_multiple_of(SECTOR),
            "{there} bytes of a write at 700"
        );
        kept.push(there);
    }
    assert!(kept.contains(&0) && kept.iter().any(|n| (1..3000).contains(n)));
}

#[test]
fn a_failed_sync_may_leave_its_writes_to_the_next_one() {
    let mut disk = disk();
    write(&mut disk, 0, 3, 512, false);
    disk.inject_fault(InjectedFault {
        id: 1,
        verb: Verb::Sync,
        effect: Effect::Unsynced,
        times: 1,
    });
    assert!(disk.run(DiskOp::Sync { name: NAME }).is_err());
    assert_eq!(
        disk.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0],
        1,
        "it is not safe"
    );
    let mut left = disk.crash(CrashMode::Kill, 0);
    left.run(DiskOp::Uncache { name: NAME }).unwrap();
    assert_eq!(left.content(NAME).unwrap()[0], 3, "it is dirty still");
    left.run(DiskOp::Sync { name: NAME }).unwrap();
    assert_eq!(left.crash(CrashMode::Lose, 0).content(NAME).unwrap()[0], 3);
}

#[test]
fn space_is_counted_when_files_are_made() {
    let mut disk = disk();
    disk.set_free_bytes(Some(100));
    let error = disk
        .run(DiskOp::Create {
            name: FileName::Pool(1),
            length: 101,
        })
        .unwrap_err();
    assert_eq!(error.kind, IoErrorKind::NoSpace);
    disk.run(DiskOp::Create {
        name: FileName::Pool(1),
        length: 100,
    })
    .unwrap();
}

#[test]
fn operations_complete_in_time_order() {
    let mut disk = disk();
    for n in 0..10 {
        disk.start(IoId(n), DiskOp::Sync { name: NAME });
    }
    let mut before = 0;
    let mut ended = Vec::new();
    while let Some(at) = disk.next_completion() {
        assert!(at >= before);
        assert!(disk.advance(at - 1).is_none());
        ended.push(disk.advance(at).unwrap().0);
        before = at;
    }
    assert_eq!(ended.len(), 10);
    assert!(!ended.is_sorted(), "seeded times overtake one another");
}
