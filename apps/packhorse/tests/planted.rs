//! Faults on purpose are in a build that asks for them, and in no other.

use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log, clean_command, serve_with};
use std::path::Path;
use std::process::Command;

/// The binary that was built with the same features as this test.
const BIN: &str = env!("CARGO_BIN_EXE_packhorse");

/// Texts that only a build with planted faults has.
const FAULT_NAMES: [&str; 4] = [
    "drop-last-record",
    "forget-acknowledgement",
    "redeliver-unflagged",
    "PACKHORSE_PLANTED",
];

/// Uses `grep`, because unoptimized code needs seconds for one pass over the binary.
fn binary_contains(text: &str) -> bool {
    let status = Command::new("grep")
        .args(["-qF", text, BIN])
        .status()
        .unwrap();
    assert!(matches!(status.code(), Some(0 | 1)), "grep: {status}");

    status.success()
}

fn packhorse() -> Command {
    clean_command(BIN.as_ref())
}

fn serve(dir: &Path, flags: &[&str]) -> Command {
    serve_with(BIN.as_ref(), dir, flags)
}

fn start(command: &mut Command) -> BrokerProcess {
    let mut broker = BrokerProcess::spawn(command, Log::Inherit).unwrap();
    broker.wait_ready(HANG_TIMEOUT).unwrap();
    broker
}

/// What `packhorse version` and `packhorse --version` say.
fn versions() -> [String; 2] {
    ["version", "--version"].map(|word| {
        let output = packhorse().arg(word).output().unwrap();
        assert!(output.status.success(), "{word}");
        String::from_utf8(output.stdout).unwrap()
    })
}

#[cfg(not(feature = "planted"))]
#[test]
fn an_ordinary_build_has_no_planted_fault() {
    for said in versions() {
        assert_eq!(said, format!("packhorse {}\n", env!("CARGO_PKG_VERSION")));
    }

    // The names are in a build that can do it (`a_build_for_tests_has_all_names`), so their absence
    // says something.
    for name in FAULT_NAMES {
        assert!(!binary_contains(name), "{name}");
    }

    // And nobody can choose one.
    let dir = tempfile::tempdir().unwrap();
    let mut command = serve(dir.path(), &[]);
    command
        .env("PACKHORSE_PLANTED", "no-such-fault")
        .arg("--ready-file")
        .arg(dir.path().join("ready.json"));
    start(&mut command).kill().unwrap();
}

#[cfg(feature = "planted")]
mod with {
    use super::*;
    use packhorse_test_support::read_ready_file;

    /// Runs a command to its end, and returns its exit code and standard error.
    fn refused(mut command: Command) -> (Option<i32>, String) {
        let output = command.output().unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    #[test]
    fn a_build_for_tests_has_all_names() {
        for said in versions() {
            assert!(said.contains("PLANTED FAULTS"), "{said}");
        }

        for name in FAULT_NAMES {
            assert!(binary_contains(name), "{name}");
        }
    }

    #[test]
    fn an_unknown_fault_is_refused_with_64_and_the_known_ones() {
        let dir = tempfile::tempdir().unwrap();
        for wrong in [
            "no-such-fault",
            "skip",
            "skip-flush:",
            "skip-flush:0",
            "skip-flush:x",
            ":3",
        ] {
            let mut command = serve(dir.path(), &[]);
            command.env("PACKHORSE_PLANTED", wrong);
            let (code, said) = refused(command);
            assert_eq!(code, Some(64), "{said}");
            assert!(said.contains(wrong), "{said}");
        }
        assert!(!dir.path().join("data").exists(), "nothing was opened");
    }

    #[test]
    fn each_fault_has_a_feature_that_chooses_it() {
        let output = packhorse().args(["version", "--json"]).output().unwrap();
        let said: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let names = said["planted"].as_array().unwrap();
        assert!(names.len() >= 14, "{said}");
        let manifest =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")).unwrap();
        let source =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/planted.rs"))
                .unwrap();
        for name in names.iter().map(|name| name.as_str().unwrap()) {
            assert!(
                manifest.contains(&format!("planted-{name} = [\"planted\"]")),
                "{name}"
            );
            assert!(
                source.contains(&format!("feature = \"planted-{name}\"")),
                "{name}"
            );
        }
    }

    #[test]
    fn a_broker_with_a_fault_says_so_first() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = serve(dir.path(), &["--listen", "192.0.2.1:1"]);
        command.env("PACKHORSE_PLANTED", "deliver-twice:9");
        let (_, said) = refused(command);
        assert!(
            said.lines()
                .next()
                .unwrap()
                .contains("planted deliver-twice, one in 9"),
            "{said}"
        );
    }

    #[test]
    fn a_load_run_finds_what_a_broker_does_wrong_by_its_history() {
        for (fault, invariants) in [
            ("deliver-twice:100", ["I3", "I4"]),
            ("swap-messages:100", ["I5", "I5"]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let ready = dir.path().join("ready.json");
            let mut command = serve(dir.path(), &[]);
            command
                .env("PACKHORSE_PLANTED", fault)
                .arg("--ready-file")
                .arg(&ready);
            let _broker = start(&mut command);
            let facts = read_ready_file(&ready).unwrap();
            let url = format!("http://{}", facts["http"].as_str().unwrap());

            let folder = dir.path().join("history");
            let words = "bench --count 2000 --json --quiet --history";
            let output = packhorse()
                .args(words.split(' '))
                .arg(&folder)
                .env("PACKHORSE_URL", url)
                .env("PACKHORSE_AMQP", facts["amqp"][0].as_str().unwrap())
                .output()
                .unwrap();
            assert_eq!(output.status.code(), Some(1), "{fault}");
            let said: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let counts = &said["history"]["invariants"];
            let found = invariants
                .iter()
                .any(|invariant| counts[invariant].as_u64() > Some(0));
            assert!(
                found && said["violations"].as_u64() > Some(0),
                "{fault}: {counts}"
            );
        }
    }
}
