//! Small runs that test the kill harness itself: its processes cooperate, and it detects a broker that loses data.

use packhorse_crash::harness::{Campaign, Death, KillNine, Setup};
use std::path::{Path, PathBuf};

fn campaign(dir: &Path, seed: u64, kills: u64) -> Campaign {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_packhorse-crash"));
    Campaign {
        bin: packhorse_test_support::binary(),
        environment: Vec::new(),
        program,
        foreign: None,
        dir: dir.into(),
        seed,
        kills,
        kills_per_run: 2,
        faults: false,
        retention: false,
        keep: false,
        command: "cargo xtask crash --kills".into(),
    }
}

#[test]
fn a_run_with_two_kills_is_judged_and_clean() {
    let dir = tempfile::tempdir().unwrap();
    let verdict = campaign(dir.path(), 1, 2).run(&mut KillNine).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
    assert!(
        verdict.counted >= 2 && verdict.confirmed > 1_000 && verdict.acknowledged > 1_000,
        "{verdict}"
    );

    for code in [
        "I1", "I2", "I3", "I4", "I5", "I6", "I7", "I9", "I10", "I12", "I13", "I14", "I15",
    ] {
        let judged = verdict
            .judged
            .iter()
            .find(|(invariant, _)| invariant.code() == code);
        assert!(
            judged.is_some_and(|(_, count)| *count > 0),
            "{code}: {verdict}"
        );
    }

    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "a clean run leaves nothing behind"
    );
}

#[test]
fn a_run_with_faults_of_the_network_is_judged_and_clean() {
    let dir = tempfile::tempdir().unwrap();
    let verdict = Campaign {
        faults: true,
        ..campaign(dir.path(), 2_001, 1)
    }
    .run(&mut KillNine)
    .unwrap();
    assert!(verdict.is_clean(), "{verdict}");
    assert!(
        verdict.hits.is_some_and(|hits| hits.sum() >= 3),
        "clients were disturbed at their work: {verdict}"
    );
    assert!(
        verdict.counted >= 1 && verdict.confirmed > 1_000 && verdict.acknowledged > 1_000,
        "{verdict}"
    );
}

#[test]
fn a_run_with_retention_has_its_outcomes_and_replays_checked() {
    let dir = tempfile::tempdir().unwrap();
    let campaign = Campaign {
        retention: true,
        ..campaign(dir.path(), 3_001, 1)
    };

    let verdict = campaign.run(&mut KillNine).unwrap();

    assert!(verdict.is_clean(), "{verdict}");
    let checked = verdict
        .judged
        .iter()
        .find(|(invariant, _)| invariant.code() == "I16");
    assert!(
        checked.is_some_and(|(_, count)| *count >= verdict.confirmed_persistent),
        "{verdict}"
    );
}

/// Kills the broker and deletes its data directory.
struct Amnesia(PathBuf);

impl Death for Amnesia {
    fn word(&self) -> &'static str {
        "amnesia"
    }

    fn begin_run(&mut self, setup: &mut Setup) -> Result<(), String> {
        self.0 = setup.data.clone();
        Ok(())
    }

    fn kill(&mut self, broker: &mut std::process::Child) -> Result<(), String> {
        KillNine.kill(broker)?;
        std::fs::remove_dir_all(&self.0).map_err(|error| error.to_string())
    }
}

#[test]
fn a_broker_that_forgets_everything_is_found_out() {
    let dir = tempfile::tempdir().unwrap();
    let verdict = campaign(dir.path(), 1_001, 1)
        .run(&mut Amnesia(PathBuf::new()))
        .unwrap();
    let lost = verdict
        .violated
        .iter()
        .find(|(invariant, _)| invariant.code() == "I1");
    assert!(lost.is_some_and(|(_, count)| *count >= 100), "{verdict}");
    assert!(
        verdict.evidence.is_some() && verdict.replay.is_some(),
        "{verdict}"
    );
    assert!(
        verdict
            .violated
            .iter()
            .any(|(invariant, _)| invariant.code() == "I7"),
        "{verdict}"
    );
}
