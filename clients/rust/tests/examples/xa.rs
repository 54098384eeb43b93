//! The example `xa_postgres`, killed after each step of its two-phase commit.

use crate::{Example, assert_queue, send, url};
use packhorse_crash::Broker;
use packhorse_postgres::Postgres;

/// Each step, with what recovery must do after a kill there.
const STEPS: [(&str, &[&str]); 5] = [
    ("work done", &[]),
    ("broker prepared", &["broker rolled back"]),
    (
        "database prepared",
        &["broker committed", "database committed"],
    ),
    ("broker committed", &["database committed"]),
    ("database committed", &[]),
];

#[test]
#[ignore = "needs PostgreSQL"]
fn xa_postgres_books_each_payment_once_after_a_kill_at_each_step() {
    let database =
        Postgres::start_with(&["max_prepared_transactions=4"]).expect("needs PostgreSQL");
    let dir = tempfile::tempdir().unwrap();
    let start_broker = || Broker::start(dir.path(), &["--set", "data.segment_bytes=1MiB"]);
    let mut broker = start_broker();
    let mut payments = Vec::new();
    database.query("BEGIN; PREPARE TRANSACTION 'another program'");

    for kills_servers in [false, true] {
        for (step, recovery) in STEPS {
            let new = [1, 2]
                .map(|number| format!("{step}, servers killed: {kills_servers}, payment {number}"));
            send(&broker, "payments", &new);
            payments.extend(new);

            kill_after(step, &broker, &database);
            if kills_servers {
                broker.kill();
                broker = start_broker();
                database.crash();
                database.launch();
            }
            let lines = Example::start("xa_postgres", &[&url(&broker), &database.url()]).finish();
            let recovered: Vec<_> = lines
                .iter()
                .filter_map(|line| line.strip_prefix("recovery: "))
                .collect();
            assert_eq!(recovered, recovery, "after a kill at {step:?}");

            assert_eq!(
                database.query("SELECT body FROM payments ORDER BY id"),
                payments
            );
            assert_eq!(
                database.query("SELECT gid FROM pg_prepared_xacts"),
                ["another program"]
            );
            let receipts: Vec<_> = payments
                .iter()
                .map(|payment| format!("received {payment}"))
                .collect();
            assert_queue(&broker, "receipts", &receipts);
            assert_queue(&broker, "payments", &[]);
        }
    }
}

fn kill_after(step: &str, broker: &Broker, database: &Postgres) {
    let mut example = Example::start("xa_postgres", &[&url(broker), &database.url(), "--step"]);
    while example.next_line() != step {
        example.type_line("");
    }
    drop(example);
    broker.until("the broker has noticed the kill", |broker| {
        broker.status()["connections"] == 0
    });
    if step == "work done" {
        broker.until("the unprepared branch is rolled back", |broker| {
            broker.queue("payments")["ready"] == 2
        });
    }
}
