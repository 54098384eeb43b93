//! Cuts the power at every operation. After a replay, the files must be those of a prefix of the
//! changes that includes every flushed one.

use super::*;
use crate::change::Rename;
use crate::log::{LogFiles, Record};
use crate::storage;
use std::io;

const PATHS: [&str; 3] = ["a", "b", "c"];
const CHANGES: u64 = 60;
const CHECKPOINT_EVERY: u64 = 7;

/// Random changes, and the files that each prefix of them leaves.
struct Script {
    entries: Vec<Entry>,
    prefixes: Vec<Contents>,
}

fn script(seed: u64) -> Script {
    let mut random = Random(seed);
    let mut files = Contents::new();
    let mut script = Script {
        entries: Vec::new(),
        prefixes: vec![Contents::new()],
    };

    for index in 0..CHANGES {
        let change = make_change(&mut files, &mut random);
        script.entries.push(entry_with(index, change));
        script.prefixes.push(files.clone());
    }
    script
}

fn make_change(files: &mut Contents, random: &mut Random) -> Change {
    let path = PATHS[random.below(3) as usize];
    let other = PATHS[random.below(3) as usize];
    let Some(content) = files.get_mut(path) else {
        let length = random.below(3_000);
        files.insert(path.into(), vec![0; length as usize]);
        return create(path, length);
    };

    let offset = random.below(content.len() as u64 + 1);
    match random.below(10) {
        0 => {
            files.remove(path);
            Change::Unlink(Path(path.into()))
        }
        1 if other != path => {
            let content = files.remove(path).unwrap();
            files.insert(other.into(), content);
            Change::Rename(Rename {
                from: Path(path.into()),
                to: Path(other.into()),
            })
        }
        2 => {
            content.truncate(offset as usize);
            Change::Truncate(Length {
                path: Path(path.into()),
                length: offset,
            })
        }
        _ => {
            let bytes = vec![1 + random.below(255) as u8; 1 + random.below(3_000) as usize];
            let range = offset as usize..offset as usize + bytes.len();
            content.resize(content.len().max(range.end), 0);
            content[range].copy_from_slice(&bytes);
            write(path, offset, &bytes)
        }
    }
}

/// Does what a member does with committed entries. `flushed` counts those that are in the log.
fn run(disk: Arc<dyn Disk>, entries: &[Entry], flushed: &mut usize) -> io::Result<()> {
    let mirror = Mirror::open(Arc::clone(&disk))?;
    let (mut log, _) = LogFiles::open(disk, SMALL_LOG, None)?;

    for entry in entries {
        log.append(&[Record::Entry(entry.clone())])?;
        *flushed += 1;
        mirror.apply(entry)?;

        if entry.log_id.index % CHECKPOINT_EVERY == CHECKPOINT_EVERY - 1 {
            mirror.checkpoint()?;
            log.append(&[Record::Purge(entry.log_id)])?;
        }
    }
    Ok(())
}

fn restart(disk: Arc<dyn Disk>) -> Mirror {
    let (log, mirror) = storage::open_parts(&disk, 0, |error| panic!("{error}")).unwrap();
    log.stop();

    let next = mirror.applied().map_or(0, |index| index + 1);
    for entry in log.read_blocking(next.., u64::MAX).unwrap() {
        mirror.apply(&entry).unwrap();
    }
    mirror
}

#[test]
fn a_power_cut_at_any_operation_keeps_every_flushed_change() {
    for seed in 0..3 {
        let script = script(seed);
        for operations in 0.. {
            let disk = SimulatedDisk::failing_after(operations);
            let mut flushed = 0;
            let outcome = run(disk.clone(), &script.entries, &mut flushed);

            for cut in 0..2 {
                let context = format!("seed {seed}, cut {cut} after {operations} operations");
                let mirror = restart(disk.cut_power(operations * 2 + cut));
                let applied = mirror.applied().map_or(0, |index| index as usize + 1);

                assert!(applied >= flushed, "{context}: {applied} of {flushed}");
                assert!(applied == 0 || mirror.is_complete(), "{context}");
                assert!(contents(&mirror) == script.prefixes[applied], "{context}");
            }
            if outcome.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn a_wrong_bit_in_a_flushed_entry_is_damage_and_no_torn_tail() {
    const TEXT: &[u8] = b"the content of the second entry";

    let disk = Arc::new(SimulatedDisk::default());
    let entries = [
        entry_with(0, create("f", 0)),
        entry_with(1, write("f", 0, TEXT)),
        entry_with(2, write("f", 0, b"later")),
    ];
    run(disk.clone(), &entries, &mut 0).unwrap();

    let stored = disk.read(Name::Log(0), 0, u32::MAX).unwrap();
    let mut windows = stored.windows(TEXT.len());
    disk.flip_bit(
        Name::Log(0),
        windows.position(|bytes| bytes == TEXT).unwrap(),
    );

    let (_, content) = LogFiles::open(disk, SMALL_LOG, None).unwrap();
    assert!(content.has_lost_entries);
}

#[test]
fn a_wrong_bit_in_any_frame_before_the_checkpoint_loses_nothing() {
    let script = script(0);
    let checkpointed = 20;

    for damaged in 0..=checkpointed {
        let disk = Arc::new(SimulatedDisk::default());
        let mirror = Mirror::open(disk.clone()).unwrap();
        let (mut log, _) = LogFiles::open(disk.clone(), SMALL_LOG, None).unwrap();
        for (index, entry) in script.entries[..25].iter().enumerate() {
            let location = log.append(&[Record::Entry(entry.clone())]).unwrap()[0];
            mirror.apply(entry).unwrap();
            if index == damaged {
                location.damage(&disk);
            }
            if index == checkpointed {
                mirror.checkpoint().unwrap();
            }
        }

        let mirror = restart(disk);
        assert!(mirror.is_complete(), "entry {damaged}");
        assert!(contents(&mirror) == script.prefixes[25], "entry {damaged}");
    }
}

#[test]
fn an_earlier_commit_does_not_hide_the_loss_of_a_committed_entry() {
    let disk = Arc::new(SimulatedDisk::default());
    let entries = [0, 1].map(|index| entry_with(index, create("f", 0)));
    let layout = Layout::of(1 << 20);
    let (mut log, _) = LogFiles::open(disk.clone(), layout, None).unwrap();

    let locations = entries
        .clone()
        .map(|entry| log.append(&[Record::Entry(entry)]).unwrap()[0]);
    for entry in &entries {
        log.append(&[Record::Committed(Some(entry.log_id))])
            .unwrap();
    }
    locations[1].damage(&disk);

    let has_lost = |checkpoint: &Entry| {
        let opened = LogFiles::open(disk.clone(), layout, Some(checkpoint.log_id));
        opened.unwrap().1.has_lost_entries
    };
    assert!(has_lost(&entries[0]));
    assert!(!has_lost(&entries[1]));
}
