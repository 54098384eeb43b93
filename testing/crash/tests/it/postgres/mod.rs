//! High availability on PostgreSQL.
//!
//! By default, a lease is either short or endless, so that no result depends on the machine's speed. `cargo xtask test
//! postgres` sets `PACKHORSE_FULL_SIZE`, which uses the default lease and checks the time limits. Only it runs `long`.

mod adoption;
mod core_failover;
mod database;
mod guide;
mod long;
mod sessions;
mod start;
mod takeover;
mod times;

use packhorse_crash::postgres::Process;
use packhorse_crash::transact::failover::Workload;
use packhorse_postgres::Postgres;
use std::time::{Duration, Instant};

const DEFAULT_LEASE_MS: u64 = 10_000;

fn is_full_size() -> bool {
    std::env::var_os("PACKHORSE_FULL_SIZE").is_some()
}

/// A database, and a directory for the logs of its brokers.
struct Site {
    server: Postgres,
    dir: tempfile::TempDir,
    url: String,
    lease_ms: u64,
}

impl Site {
    fn new() -> Site {
        let server = Postgres::start().expect("needs PostgreSQL");
        let lease_ms = if is_full_size() {
            DEFAULT_LEASE_MS
        } else {
            3_600_000
        };

        Site {
            url: server.url(),
            server,
            dir: tempfile::tempdir().unwrap(),
            lease_ms,
        }
    }

    fn process(&self, node: &str) -> Process {
        self.process_at(&self.url, node)
    }

    fn process_at(&self, url: &str, node: &str) -> Process {
        let timeout = if self.lease_ms > DEFAULT_LEASE_MS {
            "60"
        } else {
            ""
        };
        Process::new(self.dir.path(), url, node, self.lease_ms)
            .envs(&[("PGCONNECT_TIMEOUT", timeout)])
    }

    /// Starts the holder of node `a`, and a standby.
    fn pair(&self) -> [Process; 2] {
        ["ready", "standby"].map(|state| self.process("a").started_as(state))
    }

    /// Shortens the endless lease of a holder that was killed or paused.
    fn shorten_lease(&self, node: &str) {
        if self.lease_ms > DEFAULT_LEASE_MS {
            self.server.query(&format!(
                "UPDATE packhorse.node SET lease_ms = 500, expires = now() WHERE name = '{node}'"
            ));
        }
    }

    /// Starts clients that are given the addresses of these processes.
    fn load(&self, processes: &[&Process]) -> Workload {
        let addresses: Vec<_> = processes.iter().map(|process| process.amqp()).collect();
        Workload::start(
            &addresses,
            Duration::from_millis(self.lease_ms.min(120_000)),
            1,
        )
    }

    /// Returns how often a node was claimed.
    fn claims(&self) -> usize {
        self.server.query("SELECT run FROM packhorse.run").len()
    }
}

/// Checks that the clients still work, and that each message has arrived once and in order.
fn verify(mut load: Workload, holder: &Process) {
    load.await_progress();
    let figures = load.finish(holder);
    assert!(
        figures.is_clean() && figures.of("XA commits") > 0,
        "{figures}"
    );
}

/// Prints the time of a take-over, and at full size checks it.
fn check_time(since: Instant, holder: &Process, limit_s: u64) {
    let elapsed = since.elapsed();
    holder.logged(&["recovery_ms="]);
    let recovery = holder
        .log()
        .rsplit("recovery_ms=")
        .next()
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap()
        .parse();
    let recovery = Duration::from_millis(recovery.unwrap());
    println!("take-over in {elapsed:.2?}, including {recovery:?} of recovery");
    assert!(!is_full_size() || elapsed <= Duration::from_secs(limit_s) + recovery);
}
