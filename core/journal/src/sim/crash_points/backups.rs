//! Runs backups and the scrub alongside a workload. Both read slowly, so that segments are recycled
//! and files deleted meanwhile.
//!
//! A backup must restore a prefix of the batches that includes all those confirmed when it began.
//! The scrub must find no damage.

use super::stores::{play, workload};
use super::{Case, Point, Tally, WorkloadDriver};
use crate::bytes_io::Rng;
use crate::repair::{Inspection, begin_copy, finish_copy};
use crate::sim::{SimDisk, workloads};
use crate::{FileName, ScrubCursor, ScrubStep, SnapshotFile};
use std::collections::VecDeque;

struct Backup {
    files: VecDeque<SnapshotFile>,
    target: SimDisk,
    /// The number of batches that were confirmed when the backup began.
    confirmed: usize,
}

impl Backup {
    fn begin(player: &WorkloadDriver) -> Backup {
        let snapshot = player
            .sim
            .with_log(|log| log.begin_snapshot())
            .expect("the last backup has ended");
        let files = snapshot
            .files(&mut player.sim.disk())
            .expect("the newest checkpoint is intact")
            .into();
        let mut target = SimDisk::new(0);
        begin_copy(&mut target).expect("the disk works");
        Backup {
            files,
            target,
            confirmed: player.confirmed,
        }
    }

    /// Copies one file. Returns false once there is none left.
    fn step(&mut self, player: &WorkloadDriver) -> bool {
        let Some(SnapshotFile {
            name,
            copied_bytes,
            suffix,
            ..
        }) = self.files.pop_front()
        else {
            player.sim.with_log(|log| log.end_snapshot());
            finish_copy(&mut self.target).expect("the disk works");
            return false;
        };

        player.sim.with_disk(|disk| {
            let content = disk.content(name).unwrap_or_default();
            let copied = &content[..content.len().min(copied_bytes as usize)];
            assert!(
                copied.len() as u64 == copied_bytes || matches!(name, FileName::Large(_)),
                "{name} was not kept"
            );
            self.target.plant(name, Some([copied, &suffix].concat()));
        });
        assert!(
            player.sim.with_log(|log| log.release_snapshot_file(name)),
            "the disk is never full"
        );
        true
    }
}

/// Takes backups throughout each workload and restores them.
pub fn back_up_under_load(seed: u64) -> Tally {
    let mut tally = Tally::default();
    let mut rng = Rng::new(seed);
    // Odd numbers select each listed workload, and even ones the mixed and compacting ones.
    for n in (1..2 * workloads().len() as u64)
        .step_by(2)
        .chain([0, 2, 4, 6, 10])
    {
        let workload = workload(n);
        let seed = seed + n * 1000;

        let mut running = None;
        let mut finished = Vec::new();
        let mut false_alarms = Vec::new();
        let mut cursor = ScrubCursor::default();
        let mut scrubbing = VecDeque::<ScrubStep>::new();
        let (player, _) = play(&workload, seed, &mut |player| {
            tally.disk_ops += 1;
            let backup = running.get_or_insert_with(|| Backup::begin(player));
            if rng.next().is_multiple_of(4) && !backup.step(player) {
                finished.extend(running.take());
            }

            // Check each scrub step 40 steps late, so that its files may have been recycled
            // meanwhile.
            let step = player.sim.with_log(|log| log.next_scrub_step(&mut cursor));
            match step {
                Some(step) => scrubbing.push_back(step),
                None => cursor = ScrubCursor::default(),
            }
            if scrubbing.len() > 40 {
                let found = scrubbing
                    .pop_front()
                    .expect("it is not empty")
                    .check(&mut player.sim.disk());
                false_alarms.extend(
                    found
                        .into_iter()
                        .filter(|damage| player.sim.with_log(|log| log.is_still_stored(damage))),
                );
            }
        });

        tally.compacted += player.sim.compaction().segments;
        if let Some(mut backup) = running {
            while backup.step(&player) {}
            finished.push(backup);
        }
        tally.failures.extend(
            false_alarms
                .iter()
                .map(|damage| format!("{} seed {seed}: the scrub found {damage:?}", workload.name)),
        );

        // Each backup must verify cleanly, and recover like a crashed disk.
        for Backup {
            mut target,
            confirmed,
            ..
        } in finished
        {
            let findings = Inspection::open(&mut target, &mut |_| {}).and_then(Inspection::verify);
            let point = Point {
                workload: &workload,
                seed,
                n: 0,
                states: &player.states,
                confirmed,
            };
            let result = match findings {
                Ok(findings) if !findings.is_damaged() && findings.warnings.is_empty() => Case {
                    point: &point,
                    rng: Rng::new(rng.next()),
                    tally: &mut tally,
                }
                .check(target),
                other => Err(format!("verify reports {other:?}")),
            };
            match result {
                Ok(()) => tally.passed += 1,
                Err(error) => tally.failures.push(format!(
                    "{} seed {seed}: a backup after {confirmed} batches: {error}",
                    workload.name
                )),
            }
        }
    }
    tally
}
