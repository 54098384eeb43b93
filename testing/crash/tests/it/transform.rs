//! Consume, transform, produce in local transactions, with kill -9 of broker and clients: the effect is exactly once.

use packhorse_crash::Random;
use packhorse_crash::harness::transform::{Plan, run};
use std::path::PathBuf;

#[test]
fn messages_forwarded_in_transactions_arrive_exactly_once_under_kills() {
    // The full run has 100,000 messages: `cargo xtask crash --transform 100000`.
    let dir = tempfile::tempdir().expect("a folder");
    let (_, seed) = Random::from_environment(100);
    let program = PathBuf::from(env!("CARGO_BIN_EXE_packhorse-crash"));
    let bin = packhorse_test_support::binary();
    let dir_of = dir.path().to_owned();
    let environment = Vec::new();
    let plan = Plan {
        kills_broker: true,
        bin,
        program,
        dir: dir_of,
        seed,
        messages: 15_000,
        environment,
        life_ms: 100,
    };

    let figures = run(&plan).unwrap_or_else(|why| panic!("PACKHORSE_CRASH_SEED={seed}: {why}"));
    assert!(figures.is_clean(), "PACKHORSE_CRASH_SEED={seed}: {figures}");
    assert!(
        figures.of("the broker killed") > 2 && figures.of("a client killed") > 1,
        "{figures}"
    );
    assert!(
        figures.of("committed") > 100 && figures.of("rolled back") > 5,
        "{figures}"
    );
    assert!(figures.of("judged by I6") > 50, "{figures}");
}
