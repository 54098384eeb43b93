//! Rows written with an earlier schema version must open whole.
//!
//! To add a fixture, run this test with `PACKHORSE_WRITE_FIXTURE=1`. Never change an existing one.

use crate::catalog::Member;
use crate::node::{Node, database};
use crate::sample;
use packhorse_postgres::Postgres;
use packhorse_sql::{OpenOptions, schema};
use std::fs;
use std::path::{Path, PathBuf};

/// The first version with the catalog's log.
const LOG_VERSION: usize = 13;
/// The first version with retained messages.
const RETENTION_VERSION: usize = 14;
/// The first version with moved messages.
const MOVED_VERSION: usize = 18;

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

/// Returns the number and text of each file in a folder, in order.
fn numbered(folder: &str) -> Vec<(usize, String)> {
    let files = fs::read_dir(path(folder)).unwrap().map(Result::unwrap);
    let mut files: Vec<_> = files
        .map(|file| {
            (
                file.file_name().to_str().unwrap()[..4].parse().unwrap(),
                fs::read_to_string(file.path()).unwrap(),
            )
        })
        .collect();
    files.sort();
    files
}

fn write_fixture(server: &Postgres) {
    let mut node = Node::open(&database(server), "a", 1);
    sample::write_with_moved(&mut node.shards[0], || node.store.settle().unwrap());

    let mut member = Member::open(0, node.lease.clone());
    member.await_queue("first");
    member.propose("logged");
    member.await_queue("logged");

    let dump = [
        "--data-only",
        "--column-inserts",
        "-T",
        "packhorse.meta",
        "-T",
        "packhorse.users",
        "packhorse",
    ];
    let dump = String::from_utf8(
        server
            .command("pg_dump")
            .args(dump)
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let rows: String = dump
        .split_inclusive('\n')
        .filter(|line| line.starts_with("INSERT"))
        .collect();

    fs::write(
        path(&format!("tests/fixtures/{:04}.sql", schema::VERSION)),
        rows,
    )
    .unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_rows_of_every_released_schema_open_whole() {
    let server = Postgres::start().expect("needs PostgreSQL");
    if std::env::var_os("PACKHORSE_WRITE_FIXTURE").is_some() {
        write_fixture(&server);
    }

    let migrations = numbered("migrations");
    let fixtures = numbered("tests/fixtures");
    assert!(
        migrations
            .iter()
            .map(|(number, _)| *number)
            .eq(1..=schema::VERSION as usize)
            && !fixtures.is_empty()
    );

    for (version, rows) in fixtures {
        server.query("DROP SCHEMA IF EXISTS packhorse CASCADE");
        for sql in migrations[..version]
            .iter()
            .map(|(_, sql)| sql)
            .chain([&rows])
        {
            server.query(&format!(
                "SET ROLE packhorse; {sql}; UPDATE packhorse.meta SET version = {version}"
            ));
        }

        packhorse_sql::upgrade(&database(&server)).unwrap();
        let mut node = Node::open_with(&database(&server), "a", OpenOptions::new(1));
        let settle = || node.store.settle().unwrap();
        if version >= MOVED_VERSION {
            sample::check_against(&mut node.shards[0], settle, |model| {
                sample::write_with_moved(model, || {})
            });
        } else if version >= RETENTION_VERSION {
            sample::check(&mut node.shards[0], settle);
        } else {
            sample::check_against(&mut node.shards[0], settle, |model| {
                sample::write_without_retained(model, || {})
            });
        }
        if version >= LOG_VERSION {
            Member::open(0, node.lease.clone()).await_queue("logged");
        }
    }
}
