//! Crashes at every disk operation of all workloads, as `cargo xtask crash-points` prints them.

use packhorse_journal::sim::{
    Points, back_up_under_load, crash_everywhere, crash_salvages, crash_upgrades, workloads,
};

/// Tries every seventh operation. `cargo xtask test crash-points` tries all, which takes minutes.
#[test]
#[ignore = "needs an optimized build"]
fn a_crash_at_any_disk_operation_leaves_a_durable_prefix() {
    let mut recoveries = 0;
    let mut checkpoints = 0;
    let mut recycled = 0;
    let mut failures = Vec::new();
    let all = workloads();
    assert!(all.len() >= 6);

    for workload in &all {
        let tally = crash_everywhere(workload, 1, Points::Each(7));
        assert!(tally.disk_ops > 20, "{}: {tally:?}", workload.name);
        assert!(
            !workload.name.starts_with("compaction") || tally.compacted >= 4,
            "{}: {tally:?}",
            workload.name
        );

        recoveries += tally.recoveries;
        checkpoints += tally.checkpoints;
        recycled += tally.recycled;
        failures.extend(tally.failures);
    }

    assert!(
        failures.is_empty(),
        "{} failures, the first:\n{}",
        failures.len(),
        failures[0]
    );
    assert!(recoveries >= 2000 / 7, "only {recoveries} recoveries");
    assert!(
        checkpoints >= 20 && recycled >= 10,
        "{checkpoints} checkpoints, {recycled} segments used again"
    );
}

#[test]
#[ignore = "needs an optimized build"]
fn a_crash_at_any_disk_operation_of_an_upgrade_loses_nothing() {
    let tally = crash_upgrades(1);
    assert_eq!(tally.failures.first(), None);
    assert!(tally.passed > 500, "{tally:?}");
}

#[test]
#[ignore = "needs an optimized build"]
fn an_interrupted_salvage_never_opens_as_a_store() {
    let tally = crash_salvages(1);
    assert_eq!(tally.failures.first(), None);
    assert!(tally.passed > 300, "{tally:?}");
}

#[test]
#[ignore = "needs an optimized build"]
fn backups_under_load_restore_a_durable_prefix_and_the_scrub_raises_no_false_alarm() {
    let tally = back_up_under_load(1);
    assert_eq!(tally.failures.first(), None);
    assert!(tally.passed > 100 && tally.compacted > 0, "{tally:?}");
}

#[test]
fn a_workload_replays_from_its_seed() {
    let workload = &workloads()[1];
    let first = crash_everywhere(workload, 3, Points::One(10));
    assert_eq!(first, crash_everywhere(workload, 3, Points::One(10)));
    assert_ne!(first.disk_ops, 0);
}
