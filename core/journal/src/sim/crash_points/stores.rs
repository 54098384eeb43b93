//! Runs workloads to produce stores for the tests of damage, salvage and backups.

use super::{EARLIER_TURNS, WorkloadDriver};
use crate::sim::model::{Model, Payload};
use crate::sim::{CrashMode, SimDisk, Workload, workloads};
use bytes::Bytes;
use packhorse_model::EntryKey;
use std::collections::BTreeMap;

/// Every body that each entry has had. A key has several if its message was reinserted.
pub(in crate::sim) type History = BTreeMap<EntryKey, Vec<Bytes>>;

/// Selects workload number `n`. Of every four, two come from the full list, one compacts, and one
/// mixes pages, large messages, branches and lanes.
pub(in crate::sim) fn workload(n: u64) -> Workload {
    let all = workloads();
    let base = all[(n / 2) as usize % all.len()];
    let paging = *all
        .iter()
        .find(|workload| workload.name == "paging")
        .expect("it exists");
    let compacting: Vec<&Workload> = all
        .iter()
        .filter(|workload| workload.name.starts_with("compaction"))
        .collect();

    match n % 4 {
        0 => Workload {
            name: "mixed",
            shards: 2,
            turns: 36,
            turn: mixed,
            ..paging
        },
        2 => *compacting[(n / 4) as usize % compacting.len()],
        _ => base,
    }
}

/// Runs one turn of several workloads in rotation.
fn mixed(player: &mut WorkloadDriver, turn: u64) {
    const PARTS: [&str; 6] = [
        "paging",
        "branches",
        "large-messages",
        "paging",
        "branches-of-earlier-lives",
        "lanes",
    ];
    let all = workloads();
    let name = PARTS[turn as usize % PARTS.len()];
    let part = all
        .iter()
        .find(|workload| workload.name == name)
        .expect("it exists");
    (part.turn)(player, turn / PARTS.len() as u64);
}

/// Runs a workload until all its batches are durable. `after_step` runs between disk operations.
pub(super) fn play(
    workload: &Workload,
    seed: u64,
    after_step: &mut dyn FnMut(&WorkloadDriver),
) -> (WorkloadDriver, History) {
    let mut history = History::new();
    let mut disk = SimDisk::new(seed);
    disk.set_slow(workload.slow);
    let mut player =
        WorkloadDriver::open(disk, workload, seed, Model::default()).expect("an empty disk opens");

    for earlier_run in 0..workload.earlier {
        for turn in 0..EARLIER_TURNS {
            (workload.turn)(&mut player, turn);
        }
        player.sim.settle();
        record(&mut history, &player);
        let mut state = player.state().clone();
        state.start();
        let disk = player.sim.disk().crash(CrashMode::Kill, 0);
        player = WorkloadDriver::open(disk, workload, seed + earlier_run + 1, state)
            .expect("a killed store opens");
    }

    for turn in 0..workload.turns {
        (workload.turn)(&mut player, turn);
        for _ in 0..player.below(12) + 1 {
            // The model knows no expiry, so an idle log must not let minutes pass.
            let is_idle = player
                .sim
                .next_event_us()
                .is_some_and(|at_us| at_us > player.sim.now().mono_us + 500_000);
            if is_idle {
                player.sim.advance(player.sim.now().mono_us + 100_000);
            } else {
                player.sim.step(&mut |_, _, _| {});
            }
            player.poll_events();
            after_step(&player);
        }
    }

    player.sim.settle();
    record(&mut history, &player);
    (player, history)
}

/// Returns the disk of a store that was killed or stopped, its history, and whether its last run
/// has compacted a segment.
pub(in crate::sim) fn store(
    workload: &Workload,
    seed: u64,
    is_killed: bool,
) -> (SimDisk, History, bool) {
    let (player, history) = play(workload, seed, &mut |_| {});
    let is_compacted = player.sim.compaction().segments > 0;
    let disk = if is_killed {
        player.sim.disk().crash(CrashMode::Kill, 0)
    } else {
        player.sim.stop()
    };
    (disk, history, is_compacted)
}

/// Adds to `history` every body that an entry has had during the player's run.
fn record(history: &mut History, player: &WorkloadDriver) {
    for (key, entry) in player.states.iter().flat_map(|state| &state.entries) {
        if let Payload::Bytes(bytes) = &entry.content {
            let bodies = history.entry(*key).or_default();
            if bodies.last() != Some(bytes) {
                bodies.push(bytes.clone());
            }
        }
    }
}
