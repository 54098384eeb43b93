//! The locks and default settings of other applications in the same database.

use crate::catalog::Member;
use crate::node::{Node, database};
use crate::sample;
use packhorse_postgres::Postgres;
use packhorse_sql::{Connection, Database, OpenOptions, UserTable, block_on};
use std::process::Stdio;

const UNUSUAL_DEFAULTS: [&str; 14] = [
    "default_transaction_isolation = serializable",
    "default_transaction_deferrable = on",
    "statement_timeout = '300ms'",
    "lock_timeout = 1",
    "search_path = public, pg_catalog",
    "bytea_output = escape",
    "synchronous_commit = off",
    "client_min_messages = error",
    "standard_conforming_strings = off",
    "array_nulls = off",
    "enable_indexscan = off",
    "DateStyle = German",
    "plpgsql.extra_errors = 'all'",
    "default_transaction_read_only = on",
];

/// Writes and recovers messages, the catalog and the users.
fn use_all_tables(database: &Database) {
    let mut node = Node::open(database, "a", 1);
    sample::write(&mut node.shards[0], || node.store.settle().unwrap());
    drop(node);

    let mut node = Node::open_with(database, "a", OpenOptions::new(1));
    sample::check(&mut node.shards[0], || node.store.settle().unwrap());

    let mut member = Member::open(0, node.lease.clone());
    member.await_queue("first");
    member.propose("second");
    member.await_queue("second");

    let users = UserTable::new(database);
    let lock = users.lock().unwrap();
    users.save("first").unwrap();
    drop(lock);
    assert!(users.try_save("second").unwrap());
}

fn server_with_unusual_defaults(scope: &str) -> Postgres {
    let server = Postgres::start().expect("needs PostgreSQL");
    server.query("CREATE FUNCTION public.gen_random_uuid() RETURNS uuid RETURN NULL::uuid");
    for setting in UNUSUAL_DEFAULTS {
        server.query_in("postgres", &format!("ALTER {scope} SET {setting}"));
    }
    server
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advisory_locks_of_an_application_block_nothing() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let database = database(&server);
    packhorse_sql::upgrade(&database).unwrap();

    let lock_all = "SELECT pg_advisory_lock(oid::int8) FROM pg_class";
    let mut application = server
        .command("psql")
        .args(["-c", lock_all, "-c", "SELECT pg_sleep(600)", "packhorse"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    server.until("SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'");

    use_all_tables(&database);

    server.stop();
    application.wait().unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_defaults_of_the_database_have_no_effect() {
    let server = server_with_unusual_defaults("DATABASE packhorse");
    use_all_tables(&database(&server));
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn the_defaults_of_the_role_have_no_effect_behind_a_pooler_and_stay_for_its_other_clients() {
    let server = server_with_unusual_defaults("ROLE packhorse");
    let pooler = server.pgbouncer().expect("needs PgBouncer");
    use_all_tables(&Database::parse(&pooler.url()).unwrap());

    let changed = "SET LOCAL statement_timeout = 0;
        SELECT count(*) FROM pg_settings WHERE setting <> reset_val AND name ~ '^(default_|search_path|lock_timeout)'";
    let mut other_client = server.command("psql");
    other_client.args(["-qAtc", changed, &pooler.url()]);
    assert_eq!(other_client.output().unwrap().stdout, b"0\n");
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn an_open_connection_keeps_its_isolation_level_when_the_default_changes() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let pooler = server.pgbouncer().expect("needs PgBouncer");

    for database in [database(&server), Database::parse(&pooler.url()).unwrap()] {
        let mut connection = Connection::new(&database, "test");
        block_on(async {
            for level in ["read committed", "repeatable read", "serializable"] {
                server.set("default_transaction_isolation", level);
                let row = connection
                    .query_one("SHOW transaction_isolation", &[])
                    .await?;
                assert_eq!(row.get::<_, &str>(0), "read committed");
            }
            Ok(())
        })
        .unwrap();
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_is_configured_as_read_only_is_not_written_to() {
    let server = Postgres::start().expect("needs PostgreSQL");
    server.set("default_transaction_read_only", "on");

    let error = packhorse_sql::upgrade(&database(&server)).unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert!(error.text.contains("read-only"), "{error}");
}
