//! The binary with PostgreSQL as its store: storage faults, the outbox and the `store` commands.

mod catalog;
pub(crate) mod faults;
mod fixture;
mod homes;
mod migrate;
mod nodes;
mod operator;
mod outbox;
#[cfg(target_os = "linux")]
mod patroni;
mod pauses;
mod previews;
mod replica;
mod server;
mod space;
mod standby;
mod tls;
mod trace;

use crate::common::{Broker, packhorse};
use packhorse_postgres::Postgres;
use packhorse_test_support::until;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A database with one node.
struct Site {
    server: Postgres,
    dir: TempDir,
}

impl Site {
    fn new() -> Site {
        Site {
            server: Postgres::start().expect("needs PostgreSQL"),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns `serve` without a store and an HTTP address. The lease is long enough for any slow machine; see
    /// [`Site::end_lease`].
    fn command(&self, flags: &[&str]) -> Command {
        let mut command = packhorse();
        command
            .env("PGCONNECT_TIMEOUT", "60")
            .current_dir(&self.dir)
            .args(["serve", "--node", "a", "--shards", "2"]);
        command.args(["--listen", "127.0.0.1:0", "--set", "store.lease_ms=10min"]);
        command
            .args(["--set", "store.start_timeout_ms=2min"])
            .args(flags);
        command
    }

    fn serve_at(&self, store: &[&str]) -> Command {
        self.command(&[store, &["--http", "127.0.0.1:0"]].concat())
    }

    fn serve(&self) -> Command {
        self.serve_at(&["--store", &self.server.url()])
    }

    fn spawn(&self, serve: &mut Command) -> Broker {
        let ready_file = self.dir.path().join("ready.json");
        Broker::spawn(serve.arg("--ready-file").arg(&ready_file), &ready_file)
    }

    fn start(&self) -> Broker {
        self.spawn(&mut self.serve())
    }

    /// Spares a test the wait for a killed process's lease.
    fn end_lease(&self) {
        self.server.until(
            "SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name LIKE 'packhorse %'",
        );
        self.server.query("UPDATE packhorse.node SET holder = NULL");
    }

    fn count(&self, rows: &str) -> u64 {
        self.server
            .query(&format!("SELECT count(*) FROM packhorse.{rows}"))[0]
            .parse()
            .unwrap()
    }

    /// Begins a transaction and runs `sql` in it.
    fn begin(&self, sql: &str) -> Transaction {
        let mut psql = self.server.command("psql");
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "packhorse"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = psql.spawn().unwrap();
        writeln!(
            child.stdin.as_ref().unwrap(),
            "BEGIN; {sql}; SELECT 'done';"
        )
        .unwrap();
        assert!(
            BufReader::new(child.stdout.as_mut().unwrap())
                .lines()
                .any(|line| line.unwrap() == "done"),
            "{sql}"
        );
        Transaction(child)
    }

    /// Pauses the next statement that has `event`, such as `INSERT ON packhorse.ref`, for a row with `condition`.
    fn pause_at(&self, event: &str, condition: &str) -> Pause<'_> {
        self.pause(event, condition, "IMMEDIATE")
    }

    /// Pauses the commit instead of the statement. A large block takes several statements, so a kill before its commit
    /// always aborts it.
    fn pause_at_commit(&self, event: &str, condition: &str) -> Pause<'_> {
        self.pause(event, condition, "DEFERRED")
    }

    fn pause(&self, event: &str, condition: &str, timing: &str) -> Pause<'_> {
        self.server.query(&format!(
            "CREATE FUNCTION public.pause() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
             CREATE CONSTRAINT TRIGGER pause AFTER {event} INITIALLY {timing}
                FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION public.pause()"
        ));
        Pause {
            site: self,
            lock: self.begin("SELECT pg_advisory_xact_lock(1)"),
        }
    }
}

/// Dropping it rolls back.
struct Transaction(Child);

impl Transaction {
    fn commit(mut self) {
        writeln!(self.0.stdin.as_ref().unwrap(), "COMMIT;").unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

struct Pause<'a> {
    site: &'a Site,
    lock: Transaction,
}

impl Pause<'_> {
    /// Calls `kill` while the statement is paused. The database then commits the statement or aborts it.
    fn interrupt(self, commits: bool, kill: impl FnOnce()) {
        let server = &self.site.server;
        let paused = "FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
        until("the statement", || {
            !server.query(&format!("SELECT 1 {paused}")).is_empty()
        });
        kill();
        if !commits {
            server.query(&format!("SELECT pg_terminate_backend(pid, 60000) {paused}"));
        }
        drop(self.lock);
        self.site.end_lease();
        server.query("DROP FUNCTION public.pause CASCADE");
    }
}

fn until_alarm(broker: &Broker, code: &str, raised: bool) {
    until(code, || {
        broker.done(&["status"]).contains(&format!("ALARM {code}")) == raised
    });
}

fn receive(broker: &Broker, queue: &str, count: u64) -> String {
    broker.done(&[
        "receive",
        queue,
        "--count",
        &count.to_string(),
        "--timeout",
        "2min",
    ])
}

/// Returns a runtime for the clients of a test.
fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

fn kill(mut child: Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

fn code_blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(language))
        .collect()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn backup_points_to_pg_dump() {
    let site = Site::new();
    let broker = site.start();
    let target = site.dir.path().join("backup");
    let (code, said) =
        crate::common::refused(broker.command(&["backup", target.to_str().unwrap()]));
    assert!(
        code == Some(1) && said.contains("pg_dump") && !target.exists(),
        "{said}"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_three_incidents_are_solved_on_postgres() {
    let site = Site::new();
    let broker = site.start();
    crate::retention::solve_all(&broker, &broker);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_on_call_jobs_are_done_on_postgres() {
    let site = Site::new();
    let broker = site.start();
    crate::retention::inspection::do_all(&broker, &broker);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn deadlines_hold_on_postgres() {
    let site = Site::new();
    let broker = site.start();
    crate::retention::deadlines::check_all(&broker, &broker);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn history_outlasts_a_start_without_its_configuration_file_on_postgres() {
    let site = Site::new();
    let has_started = std::cell::Cell::new(false);

    crate::retention::deadlines::check_a_start_without_configuration(|flags| {
        if has_started.replace(true) {
            site.end_lease();
        }
        site.spawn(site.serve().args(flags))
    });
}
