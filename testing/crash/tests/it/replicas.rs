//! A sample of the faults of replica sets. The full run is `cargo xtask campaign replicas`.

use std::process::Command;

/// Runs the harness, which must find no violation. Returns its line with the totals.
fn run(seed: u64, kinds: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_packhorse-crash"))
        .arg("replicas")
        .arg(format!("--seed={seed}"))
        // A member that waits for the CPU must not cause an election.
        .arg("--time-scale=3")
        // A member that was killed must be able to catch up on a busy machine.
        .arg("--light-load")
        .arg(format!("--count={}", kinds.len()))
        .arg(format!("--only={}", kinds.join(",")))
        .arg("--bin")
        .arg(packhorse_test_support::binary())
        .arg("--dir")
        .arg(dir.path())
        // Other tests run beside this one.
        .env("PACKHORSE_STUCK_MS", "5000")
        .output()
        .unwrap();

    let printed = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let kept = dir.keep();
        panic!("{printed}{errors}the files are in {}", kept.display());
    }
    printed.lines().last().unwrap().to_owned()
}

#[test]
fn a_replica_set_keeps_the_guarantees_of_one_broker_under_faults() {
    // This seed kills the leader, separates a follower, and checks the tolerated failures after the
    // hand-over. Its log is large, so that no member has to copy files, which can take minutes on a
    // busy machine.
    let totals = run(27, &["kills", "outbound-partitions", "hand-overs"]);

    for counter in [
        "branches decided",
        "take-overs",
        "tolerated failures checked",
    ] {
        assert!(totals.contains(counter), "{totals}");
        assert!(!totals.contains(&format!(" 0 {counter}")), "{totals}");
    }
}
