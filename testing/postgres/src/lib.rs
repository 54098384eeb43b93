//! Private PostgreSQL servers for tests, on loopback and in temporary directories. Any failure panics.
//!
//! Each has the database `packhorse`, owned by the role `packhorse`, which is no superuser and needs a password.
//!
//! [`Postgres`] is one server. [`PgBouncer`] pools connections to it, [`Proxy`] loses or delays a
//! chosen statement, and [`Patroni`] runs servers with automatic failover. Start reading at
//! [`Postgres::start`].

mod patroni;
mod pgbouncer;
mod proxy;
mod sandbox;
mod template;

pub use packhorse_test_support::ReservedPort;
pub use patroni::Patroni;
pub use pgbouncer::PgBouncer;
pub use proxy::{BLOCK, Proxy, Withheld};
pub use sandbox::{find, libfaketime};

use rustix::process::{Pid, Signal, kill_process};
use sandbox::Sandbox;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The password of the role `packhorse`.
pub const PASSWORD: &str = "test-only-passphrase";
/// `TMPDIR` may be too long for a socket's path, or closed to other users.
const TEMP: &str = "/tmp";

/// A server, which stops when it is dropped.
pub struct Postgres {
    programs: PathBuf,
    sandbox: Sandbox,
}

/// Returns the URL of the database at these loopback ports, such as those of a proxy or of replicas.
pub fn url_at(ports: &[u16]) -> String {
    let hosts: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    format!(
        "postgres://packhorse:{PASSWORD}@{}/packhorse",
        hosts.join(",")
    )
}

impl Postgres {
    /// Returns `None` if PostgreSQL is not installed, except in CI.
    pub fn start() -> Option<Postgres> {
        Postgres::start_with(&[])
    }

    /// Like [`Postgres::start`], with lines for `postgresql.conf`.
    pub fn start_with(settings: &[&str]) -> Option<Postgres> {
        Postgres::start_in(TEMP.as_ref(), settings)
    }

    /// Like [`Postgres::start_with`], below a directory that all users can enter.
    pub fn start_in(parent: &Path, settings: &[&str]) -> Option<Postgres> {
        let server = Postgres {
            programs: sandbox::find("initdb")?,
            sandbox: Sandbox::new(parent),
        };
        template::initialize(&server);

        server
            .sandbox
            .write("data/postgresql.conf", &settings.join("\n"));
        server.launch();
        server.query_in(
            "postgres",
            &format!("CREATE ROLE packhorse LOGIN PASSWORD '{PASSWORD}'"),
        );
        server.create_database("packhorse");
        Some(server)
    }

    /// Returns the TCP port, which stays the same across restarts.
    pub fn port(&self) -> u16 {
        self.sandbox.port()
    }

    /// Returns the directory of the Unix socket, where every role logs in without a password. The data is in `data`.
    pub fn dir(&self) -> &Path {
        self.sandbox.path()
    }

    /// Returns the URL of the database `packhorse`.
    pub fn url(&self) -> String {
        url_at(&[self.port()])
    }

    /// Creates another database of the role `packhorse`, and returns its URL.
    pub fn create_database(&self, name: &str) -> String {
        self.query_in(
            "postgres",
            &format!("CREATE DATABASE \"{name}\" OWNER packhorse"),
        );
        format!("{}{name}", self.url().trim_end_matches("packhorse"))
    }

    /// Runs SQL as the superuser in the database `packhorse`. Returns a line per row, with `|` between columns.
    pub fn query(&self, sql: &str) -> Vec<String> {
        self.query_in("packhorse", sql)
    }

    /// Like [`Postgres::query`], in another database.
    pub fn query_in(&self, database: &str, sql: &str) -> Vec<String> {
        let options = [
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
            "--command",
            sql,
            database,
        ];
        self.run("psql", &options)
            .lines()
            .map(String::from)
            .collect()
    }

    /// Waits until a query returns true.
    pub fn until(&self, sql: &str) {
        self.sandbox.until(sql, || self.query(sql) == ["t"]);
    }

    /// Changes a setting of the running server.
    pub fn set(&self, name: &str, value: &str) {
        self.query(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.run("pg_ctl", &["reload"]);
        self.until(&format!("SELECT current_setting('{name}') = '{value}'"));
    }

    /// Writes a file below [`Postgres::dir`] that only the server can read.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        self.sandbox.write(name, text)
    }

    /// Starts the stopped server.
    pub fn launch(&self) {
        self.launch_with(&[]);
    }

    /// Starts the stopped server with these environment variables.
    pub fn launch_with(&self, environment: &[(&str, &str)]) {
        let options = format!("-h 127.0.0.1 -k '{}'", self.dir().display());
        self.output(
            self.command("pg_ctl")
                .envs(environment.iter().copied())
                .args(["start", "--log=log", "-o", &options]),
        );
    }

    /// Shuts down cleanly.
    pub fn stop(&self) {
        self.run("pg_ctl", &["stop", "--mode=fast"]);
    }

    /// Stops without a checkpoint, so that the next start goes through crash recovery.
    pub fn crash(&self) {
        self.run("pg_ctl", &["stop", "--mode=immediate"]);
    }

    /// Starts a streaming replica. Set `synchronous_standby_names` to `*` to make it synchronous.
    pub fn replica(&self) -> Postgres {
        let replica = Postgres {
            programs: self.programs.clone(),
            sandbox: Sandbox::new(TEMP.as_ref()),
        };
        replica.follow(self);
        replica
    }

    /// Replaces the data of this stopped server, and starts it as a replica.
    pub fn follow(&self, primary: &Postgres) {
        let _ = std::fs::remove_dir_all(self.dir().join("data"));
        let target = format!("--pgdata={}/data", self.dir().display());
        let slot = format!("--slot=replica_{}", self.port());
        primary.run(
            "pg_basebackup",
            &[
                &target,
                &slot,
                "--create-slot",
                "--write-recovery-conf",
                "--checkpoint=fast",
                "--no-sync",
            ],
        );
        self.launch();
        self.until("SELECT status = 'streaming' FROM pg_stat_wal_receiver");
    }

    /// Stops the server's processes with SIGSTOP while `work` runs.
    pub fn while_paused(&self, work: impl FnOnce()) {
        let pids = self.query(
            r"SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)::int
              UNION ALL SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()",
        );
        let pids = pids
            .iter()
            .filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
        let paused: Vec<_> = pids
            .filter(|pid| kill_process(*pid, Signal::STOP).is_ok())
            .collect();
        work();
        for pid in paused {
            let _ = kill_process(pid, Signal::CONT);
        }
    }

    /// Makes a replica writable.
    pub fn promote(&self) {
        self.run("pg_ctl", &["promote"]);
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        self.sandbox.log()
    }

    /// Returns one of PostgreSQL's programs, set up to reach this server as the superuser.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.sandbox.command(self.programs.join(program));
        command
            .env("PGDATA", self.dir().join("data"))
            .env("PGHOST", self.dir())
            .env("PGPORT", self.port().to_string());
        command.env("PGUSER", "postgres").env("PGCTLTIMEOUT", "300");
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        self.output(self.command(program).args(arguments))
    }

    fn output(&self, command: &mut Command) -> String {
        let output = command.output().unwrap();
        assert!(
            output.status.success(),
            "{command:?}: {output:?}\n{}",
            self.log()
        );
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self
            .command("pg_ctl")
            .args(["stop", "--mode=immediate"])
            .output();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[ignore = "needs PostgreSQL"]
    fn the_role_is_no_superuser_and_a_dropped_server_leaves_no_files() {
        let server = super::Postgres::start().expect("needs PostgreSQL");
        assert_eq!(server.query_in(&server.url(), "SHOW is_superuser"), ["off"]);
        let dir = server.dir().to_owned();
        drop(server);
        assert!(!dir.exists());
    }
}
