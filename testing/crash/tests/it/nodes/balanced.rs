//! Small versions of `cargo xtask crash --balanced`.

use packhorse_crash::Random;
use packhorse_crash::balanced::{Plan, run};
use packhorse_postgres::Postgres;
use std::time::Duration;

fn campaign(database: Option<&Postgres>) {
    let dir = tempfile::tempdir().unwrap();
    let (_, seed) = Random::from_environment(1);
    // The simulator checks the real limit, in virtual time.
    let figures = run(
        dir.path(),
        Plan {
            kills: 2,
            database,
            wait_limit: Duration::from_secs(90),
            seed,
            amqp091: false,
            alone: false,
        },
    );
    assert!(
        figures.is_clean() && figures.of("topic messages") > 0,
        "{figures}"
    );
}

#[test]
fn clients_use_any_node_of_a_journal_cluster_through_faults() {
    campaign(None);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn clients_use_any_node_of_a_postgres_cluster_through_faults() {
    let server = Postgres::start().expect("needs PostgreSQL");
    campaign(Some(&server));
}
