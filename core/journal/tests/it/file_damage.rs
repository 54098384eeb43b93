//! Damages each file of a killed store. Recovery must either restore everything, or refuse, name
//! the file and change nothing.

use crate::small::{self, HEAD, QUEUE, options};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk, When};
use packhorse_journal::{Dir, DiskOp, FileName, JournalError};
use packhorse_model::{Now, ShardId};
use packhorse_store::{Batch, Op, Store, Stored};

/// For each element of `lives`, starts the store, sends that many messages and kills it right after
/// the last confirm. Only every 20th message and the last three of each run stay. Returns the disk
/// and the number of messages on it.
fn killed(mut disk: SimDisk, lives: &[u64]) -> (SimDisk, u64) {
    let mut sequence = 0;
    let mut live = 0;

    for count in lives {
        let (sim, _) = Sim::open(disk, &options(), Now::default())
            .unwrap_or_else(|(error, _)| panic!("{error}"));
        for left in (0..*count).rev() {
            let mut batch = Batch::default();
            if sequence == 0 {
                small::make_queue(&mut batch);
            }
            let content = Stored::Body(batch.copy_body(&[7; 100]));
            batch.push(Op::Enqueue {
                queue: QUEUE,
                sequence,
                head: HEAD,
                content,
                volatile: false,
            });
            if sequence % 20 == 0 || left < 3 {
                live += 1;
            } else {
                batch.acknowledge(QUEUE, sequence);
            }

            sim.handle(ShardId(0)).submit(batch);
            sim.settle();
            sequence += 1;
        }
        disk = sim.disk().crash(CrashMode::Kill, 0);
    }

    (disk, live)
}

fn contents(disk: &SimDisk) -> Vec<(FileName, &[u8])> {
    disk.names()
        .map(|name| (name, disk.content(name).unwrap()))
        .collect()
}

/// Asserts that recovery finds all messages or refuses without changing any file. Returns the error
/// if it refuses.
fn recovers_or_refuses(disk: &SimDisk, messages: u64, case: &str) -> Option<JournalError> {
    match Sim::open(disk.clone(), &options(), Now::default()) {
        Ok((sim, report)) => {
            assert_eq!(report.messages, messages, "{case}");
            let again = Sim::open(sim.stop(), &options(), Now::default());
            assert_eq!(
                again
                    .map(|(_, report)| report.messages)
                    .map_err(|(error, _)| error),
                Ok(messages),
                "{case}"
            );
            None
        }
        Err((error, after)) => {
            assert_eq!(error.exit_code(), 65, "{case}: {error}");
            assert!(
                contents(&after) == contents(disk),
                "{case}: the refused start changed files"
            );
            Some(error)
        }
    }
}

/// Returns every damaged version of a file's content, with a description. `None` stands for a
/// removed file.
fn damaged_versions(bytes: &[u8]) -> Vec<(String, Option<Vec<u8>>)> {
    let mut versions = vec![("removed".to_owned(), None)];
    for at in (0..bytes.len()).step_by(4096) {
        for length in [at, bytes.len().min(at + 20)] {
            versions.push((
                format!("truncated to {length}"),
                Some(bytes[..length].to_vec()),
            ));
        }
        for (range, byte) in [
            (at..at + 512, 0),
            (at..at + 512, 0xa5),
            (at..bytes.len(), 0),
            (0..at, 0),
        ] {
            let mut bytes = bytes.to_vec();
            for old in bytes.iter_mut().take(range.end).skip(range.start) {
                *old = byte;
            }
            versions.push((format!("{range:?} set to {byte}"), Some(bytes)));
        }
    }
    versions
}

#[test]
#[ignore = "needs an optimized build"]
fn damage_to_any_file_is_recovered_or_refused_by_name() {
    let mut cases = 0;
    let mut refused = 0;

    for (seed, lives) in [&[3][..], &[3, 3, 3], &[9], &[4, 0], &[70], &[30, 2]]
        .into_iter()
        .enumerate()
    {
        let mut disk = SimDisk::new(seed as u64);
        if seed % 2 == 1 {
            disk.set_volume(1 << 30, 0);
        }
        let (disk, messages) = killed(disk, lives);

        for (name, bytes) in contents(&disk) {
            let others = contents(&disk)
                .into_iter()
                .filter(|(other, _)| *other != name && other.dir() == name.dir());
            let copies =
                others.map(|(other, bytes)| (format!("replaced by {other}"), Some(bytes.to_vec())));
            for (how, content) in damaged_versions(bytes).into_iter().chain(copies) {
                let mut disk = disk.clone();
                let case = format!("lives {lives:?}, {name} {how}");
                disk.plant(name, content);
                cases += 1;
                if let Some(error) = recovers_or_refuses(&disk, messages, &case) {
                    assert!(
                        error.to_string().contains(&name.to_string()),
                        "{case}: {error}"
                    );
                    assert!(
                        matches!(
                            name,
                            FileName::Store | FileName::Segment(_) | FileName::Checkpoint(_)
                        ),
                        "{case}: {error}"
                    );
                    refused += 1;
                }
            }
        }

        for dir in [Dir::Root, Dir::Journal, Dir::Pool] {
            let mut emptied = disk.clone();
            for name in disk.names().filter(|name| name.dir() == dir) {
                emptied.plant(name, None);
            }
            let error = recovers_or_refuses(
                &emptied,
                messages,
                &format!("lives {lives:?} without {dir:?}"),
            );
            assert_eq!(error.is_none(), dir == Dir::Pool);
        }
    }

    println!("{cases} cases, {refused} refused");
    assert!(
        refused > 300 && cases - refused > 300,
        "{cases} cases, {refused} refused"
    );
}

#[test]
fn a_store_without_a_head_file_still_refuses_a_blank_header_or_a_truncated_segment() {
    let (mut disk, messages) = killed(SimDisk::new(1), &[2]);
    disk.plant(FileName::Head, None);
    let name = FileName::Segment(1);
    let bytes = disk.content(name).unwrap().to_vec();
    let zeroed = |length| [&vec![0; length], &bytes[length..]].concat();
    for content in [zeroed(512), zeroed(8192), bytes[..8192].to_vec()] {
        disk.plant(name, Some(content));
        let error = recovers_or_refuses(&disk, messages, "no HEAD").expect("messages are missing");
        assert!(
            error
                .to_string()
                .starts_with("journal/00000001.seg is damaged"),
            "{error}"
        );
    }
}

#[test]
fn a_damaged_body_in_the_last_confirmed_block_does_not_drop_the_block() {
    let (mut disk, messages) = killed(SimDisk::new(1), &[2]);
    let name = FileName::Segment(1);
    let end = disk
        .content(name)
        .unwrap()
        .iter()
        .rposition(|byte| *byte == 7)
        .unwrap();
    disk.damage(name, end - 50, |bytes| bytes[..50].fill(0));
    assert_eq!(recovers_or_refuses(&disk, messages, "last body"), None);
}

#[test]
fn crashes_in_the_first_start_and_in_the_first_checkpoint_are_not_damage() {
    let mut disk = SimDisk::new(1);
    disk.crash_on(
        |op| {
            matches!(
                op,
                DiskOp::Write {
                    name: FileName::Segment(_),
                    ..
                }
            )
        },
        1,
        When::Before,
    );
    let (_, disk) = Sim::open(disk, &options(), Now::default())
        .err()
        .expect("the process dies");

    let (mut disk, messages) = killed(disk.crash(CrashMode::Kill, 0), &[2]);
    disk.plant(
        FileName::Checkpoint(packhorse_journal::Slot::A),
        Some(Vec::new()),
    );

    assert_eq!(
        recovers_or_refuses(&disk, messages, "an empty checkpoint"),
        None
    );
}
