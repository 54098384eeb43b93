//! `store migrate` and `store upgrade`, with the commands of the manual.

use super::{Site, code_blocks, kill, receive};
use crate::common::{self, Broker, packhorse, refused};
use packhorse_postgres::PASSWORD;
use std::process::Command;

const GUIDE: &str = include_str!("../../../../../docs/operations/change-store.md");
const SCHEMA: &str = include_str!("../../../../../docs/formats/postgres.md");

fn command(site: &Site, line: &str) -> Command {
    let mut command = packhorse();
    let line = line.replace(
        "postgres://packhorse@localhost/packhorse",
        &site.server.url(),
    );
    command
        .env("PGCONNECT_TIMEOUT", "60")
        .current_dir(&site.dir)
        .args(line.split_whitespace().skip(1));
    command
}

/// Returns everything that the command prints.
fn run(site: &Site, line: &str, code: i32) -> String {
    let output = command(site, line).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && !text.contains(PASSWORD),
        "{line}: {}: {text}",
        output.status
    );
    text
}

fn assert_refused(serve: Command, state: &str) {
    let (code, log) = refused(serve);
    assert!(code == Some(65) && log.contains(state), "{code:?}: {log}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_killed_migration_never_leaves_two_usable_stores_and_running_it_again_completes_it_on_postgres()
{
    let site = Site::new();
    let [there, back] = code_blocks(GUIDE, "sh")[..] else {
        panic!("the guide has two commands")
    };
    let dir = site.dir.path();
    let interrupt = |line, event, condition, commits| {
        let pause = site.pause_at(event, condition);
        let child = command(&site, line).spawn().unwrap();
        pause.interrupt(commits, || kill(child));
    };
    let broker = Broker::start(dir, &[]);
    for text in ["one", "two"] {
        broker.done(&["send", "q", text]);
    }
    broker.done(&["send", "large", "--size", "3000000"]);
    broker.done_line("tx prepare 1:aa: --receive q --send q=prepared");
    assert!(run(&site, there, 66).contains("in use"));
    broker.kill();
    assert!(
        run(
            &site,
            &there.replace("--to postgres:", "--to postgress:"),
            64
        )
        .contains("postgres://")
    );
    run(&site, code_blocks(SCHEMA, "sh")[0], 0);

    interrupt(there, "INSERT ON packhorse.ref", "true", true);
    assert_refused(site.serve(), "incomplete");
    Broker::start(dir, &[]).done(&["send", "q", "three"]);
    interrupt(
        there,
        "UPDATE OF state ON packhorse.node",
        "NEW.state = 'active'",
        false,
    );
    assert_refused(site.serve(), "incomplete");
    assert_refused(common::serve(dir, &[]), "sealed");
    assert!(run(&site, there, 0).contains("is complete"));

    let broker = site.start();
    broker.done(&["send", "q", "four"]);
    assert!(run(&site, back, 66).contains("in use"));
    let rows: Vec<usize> = code_blocks(SCHEMA, "sql")
        .iter()
        .map(|sql| site.server.query(sql).len())
        .collect();
    assert_eq!(rows, [2, 2], "two queues, and one branch with two marks");
    broker.kill();
    site.end_lease();

    interrupt(
        back,
        "UPDATE OF state ON packhorse.node",
        "NEW.state = 'sealed'",
        false,
    );
    assert_refused(common::serve(dir, &[]), "incomplete");
    let output = run(&site, back, 0);
    assert!(
        output.contains("verifying: 1 of 6 messages") && output.contains("migrated 6 messages"),
        "{output}"
    );
    assert_refused(site.serve(), "sealed");
    let broker = Broker::start(dir, &[]);
    broker.done(&["tx", "commit", "1:aa:", "--reason", "checked"]);
    assert_eq!(receive(&broker, "q", 4), "two\nthree\nfour\nprepared\n");
    assert_eq!(
        broker
            .run(&["receive", "large", "--count=1", "--timeout=2min", "--raw"])
            .stdout
            .len(),
        3_000_000
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_upgrade_that_is_killed_at_each_step_can_be_completed_on_postgres() {
    let site = Site::new();
    let upgrade = code_blocks(SCHEMA, "sh")[0];
    site.server.query(concat!(
        "SET ROLE packhorse;",
        include_str!("../../../../../shell/sql/migrations/0001_nodes.sql")
    ));
    for version in 2..=packhorse_sql::schema::VERSION {
        let pause = site.pause_at(
            "UPDATE ON packhorse.meta",
            &format!("NEW.version = {version}"),
        );
        let child = command(&site, upgrade).spawn().unwrap();
        pause.interrupt(false, || kill(child));
        assert_eq!(
            site.server.query("SELECT version + 1 FROM packhorse.meta"),
            [version.to_string()]
        );
    }
    assert!(
        run(&site, upgrade, 0).starts_with("upgraded")
            && run(&site, upgrade, 0).contains("up to date")
    );
    site.start().done(&["send", "q", "x"]);
    for table in site
        .server
        .query("SELECT tablename FROM pg_tables WHERE schemaname = 'packhorse'")
    {
        assert!(
            SCHEMA.contains(&format!("`{table}`")),
            "the page must describe {table}"
        );
    }
}
