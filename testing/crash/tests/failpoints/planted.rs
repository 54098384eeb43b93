//! Checks that the transaction harnesses detect faults that are planted in the real binary.

use packhorse_crash::harness::transform;
use packhorse_crash::transact::{Figures, deaths};
use std::path::PathBuf;

#[test]
fn the_crash_matrix_detects_forgotten_branches_and_released_messages() {
    for fault in ["forget-branch:1", "release-remove:1"] {
        let dir = tempfile::tempdir().expect("a folder");
        let found = deaths::run_planted(dir.path(), 1, 1, Some(fault)).found;
        // Require a violation in a cell of the matrix. A failure of the harness itself is not a detection.
        assert!(
            found.iter().any(|line| line.starts_with("round 0, ")),
            "{fault} is not found: {found:?}"
        );
        println!("{fault}: {}", found[0]);
    }
}

#[test]
fn the_transform_run_detects_partial_commits() {
    let dir = tempfile::tempdir().expect("a folder");
    let program = PathBuf::from(env!("CARGO_BIN_EXE_packhorse-crash"));
    let bin = packhorse_test_support::binary();
    let environment = vec![("PACKHORSE_PLANTED".to_owned(), "halve-commit:20".to_owned())];
    let dir_of = dir.path().to_owned();
    let plan = transform::Plan {
        bin,
        program,
        dir: dir_of,
        seed: 1,
        messages: 2_000,
        environment,
        life_ms: 100,
        // The fault drops messages only from memory. A restart after the last commit would bring
        // them all back, and leave nothing to detect.
        kills_broker: false,
    };

    let figures = transform::run(&plan).unwrap_or_else(|why| {
        let mut broken = Figures::new(1);
        broken.found.push(why);
        broken
    });
    let found = figures.found;
    assert!(
        found
            .iter()
            .any(|line| line.contains("before the last kill")),
        "{found:?}"
    );
}
