//! The shared fixture of the XA tests: a broker that can be killed and restarted, a ledger of the replies to
//! transaction managers, and a standard branch.

use super::ledger::Ledger;
use super::manager::{Answer, Manager};
use crate::broker::{Broker, Ended};
use crate::postgres;
use packhorse_client_core::Verdict;
use packhorse_client_core::transaction::flags;
use packhorse_postgres::Postgres;
use packhorse_test_support::serve;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

/// The queue that these tests use.
pub const QUEUE: &str = "orders";
/// The global id of the standard branch.
pub const X: &str = "X";

/// A restartable broker, and the ledger of a test's transaction managers.
pub struct Bench {
    dir: PathBuf,
    flags: Vec<String>,
    /// Additional environment variables, which select a planted fault.
    environment: Vec<(String, String)>,
    broker: Option<Broker>,
    /// The PostgreSQL server, if that is the store instead of the journal.
    database: Option<Rc<Postgres>>,
    /// The replies that the test's transaction managers have received.
    pub ledger: Ledger,
}

impl Bench {
    /// Starts a broker in `dir`, with additional flags.
    pub fn new(dir: &Path, flags: &[&str]) -> Bench {
        Bench::planted(dir, flags, None)
    }

    /// Like [`Bench::new`], with a planted fault. The broker must be built with the feature `planted`.
    pub fn planted(dir: &Path, flags: &[&str], fault: Option<&str>) -> Bench {
        let dir = dir.to_owned();
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let environment = fault
            .map(|fault| ("PACKHORSE_PLANTED".to_owned(), fault.to_owned()))
            .into_iter()
            .collect();
        let mut bench = Bench {
            dir,
            flags,
            environment,
            broker: None,
            database: postgres::fresh_server(),
            ledger: Ledger::default(),
        };
        bench.start();
        bench
    }

    /// Returns the directory with the broker's files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts the broker.
    pub fn start(&mut self) {
        self.start_as(&[]);
    }

    /// Starts the broker with `armed` as its `PACKHORSE_FAILPOINTS`. A running broker is killed first.
    pub fn arm(&mut self, armed: &str) {
        if self.broker.is_some() {
            self.stop();
        }
        self.start_as(&[("PACKHORSE_FAILPOINTS", armed)]);
    }

    /// Returns whether the store is PostgreSQL.
    pub fn has_database(&self) -> bool {
        self.database.is_some()
    }

    /// Returns the command that starts the stopped broker.
    pub fn command(&self) -> Command {
        let mut command = serve(
            &self.dir,
            &self.flags.iter().map(String::as_str).collect::<Vec<_>>(),
        );

        if let Some(server) = &self.database {
            postgres::expire_leases(server);
            // The Unix socket needs no password, whose hashing would dominate each start.
            let url = format!(
                "postgres://packhorse@:{}?host={}&connect_timeout=60",
                server.port(),
                server.dir().display()
            );
            command.args(["--store", &url, "--set", "store.lease_ms=1h"]);
        }
        command
    }

    fn start_as(&mut self, more: &[(&str, &str)]) {
        let mut command = self.command();
        command
            .envs(more.iter().copied())
            .envs(self.environment.iter().map(|(name, value)| (name, value)));
        let broker = Broker::from_command(&self.dir, command);
        self.broker = Some(
            broker
                .unwrap_or_else(|ended| panic!("not ready: exit {:?}\n{}", ended.code, ended.log)),
        );
    }

    /// Returns the running broker.
    pub fn broker(&self) -> &Broker {
        self.broker.as_ref().expect("it runs")
    }

    /// Kills the broker with `SIGKILL`.
    pub fn stop(&mut self) {
        self.broker.take().expect("it runs").kill();
    }

    /// Shuts the broker down gracefully.
    pub fn shut_down(&mut self) {
        self.broker().signal(rustix::process::Signal::TERM);
        let Ended { code, log } = self.broker.take().expect("it runs").end();
        assert_eq!(code, Some(0), "{log}");
    }

    /// Kills the broker with `SIGKILL`, and starts it again.
    pub fn kill(&mut self) {
        self.stop();
        self.start();
    }

    /// Waits until a failpoint has killed the broker.
    pub fn killed(&mut self) {
        let Ended { code, log } = self.broker.take().expect("it ran").end();
        assert_eq!(code, None, "a signal ends it: {log}");
    }

    /// Connects a new transaction manager, and asserts that the broker's in-doubt branches match the ledger.
    pub fn manager(&self) -> Manager {
        let mut manager = self.client("manager");
        let recovered = manager.recover().expect("the broker lives");
        assert_eq!(self.ledger.judge(&recovered), Vec::<String>::new());
        manager
    }

    /// Connects a client with a link to the coordinator.
    pub fn client(&self, name: &str) -> Manager {
        Manager::open(self.broker().amqp(), name)
            .unwrap_or_else(|error| panic!("{error:?}\n{}", self.broker().log_tail()))
    }

    /// Asserts that no branch is in doubt.
    pub fn nothing_in_doubt(&self) {
        assert!(self.client("asks").recover().unwrap().is_empty());
    }

    /// Returns the queue's `ready`, `prepared_in`, `prepared_out` and `depth` counters.
    pub fn counts(&self) -> [u64; 4] {
        let queue = self.broker().queue(QUEUE);
        ["ready", "prepared_in", "prepared_out", "depth"]
            .map(|what| queue[what].as_u64().unwrap_or(0))
    }

    /// Prepares a branch, records the reply in the ledger, and returns its XA code.
    pub fn prepare(&mut self, manager: &mut Manager, branch: &str) -> i32 {
        self.ledger.prepare(manager, branch).unwrap()
    }

    /// Commits or rolls back a branch, records the reply in the ledger, and returns its XA code.
    pub fn decide(&mut self, manager: &mut Manager, branch: &str, commit: bool) -> i32 {
        self.ledger.decide(manager, branch, commit).unwrap()
    }

    /// Sends an operator's request for the action `act` on branch X.
    pub fn operator(&self, act: &str) -> (u16, Value) {
        let body = json!({ "who": "ann", "reason": "the manager is gone" }).to_string();
        self.broker().request(
            "POST",
            &format!("/api/v1/transactions/1:58:62/{act}"),
            &body,
        )
    }
}

/// Sends numbered messages to the queue.
pub fn fill(manager: &mut Manager, numbers: std::ops::Range<u64>) {
    for number in numbers {
        assert_eq!(manager.send(None, QUEUE, number).unwrap(), Answer::Accepted);
    }
}

/// Sets up the standard branch up to `xa_end`. The queue holds 0 to 3. X has acknowledged 0 and 1, and has sent 10 and
/// 11.
pub fn worked(manager: &mut Manager) {
    fill(manager, 0..4);
    let txn = manager.begin(X).unwrap();
    let r = manager.receiver(QUEUE, 2).unwrap();
    for (got, add) in manager.receive(r, 2).unwrap().iter().zip([10, 11]) {
        manager.accept(Some(&txn), got).unwrap();
        assert_eq!(
            manager.send(Some(&txn), QUEUE, add).unwrap(),
            Answer::Staged
        );
    }
    assert_eq!(manager.end(X, flags::SUCCESS).unwrap(), 0);
}

/// Settles the next four messages in a transaction: rejects the first, returns the second as failed, releases the third
/// and accepts the fourth.
pub fn settled(manager: &mut Manager, txn: &[u8]) {
    let verdicts = [
        Verdict::Reject {
            condition: "amqp:decode-error",
            description: "no such customer",
        },
        Verdict::Modify {
            failed: true,
            undeliverable_here: false,
        },
        Verdict::Release,
        Verdict::Accept,
    ];
    let r = manager.receiver(QUEUE, 4).unwrap();
    for (got, verdict) in manager.receive(r, 4).unwrap().iter().zip(verdicts) {
        manager.settle(Some(txn), got, verdict).unwrap();
    }
}

/// Sets up the standard branch as [`worked`] does, and prepares it.
pub fn prepared(bench: &mut Bench) -> Manager {
    let mut manager = bench.client("application");
    worked(&mut manager);
    assert_eq!(bench.prepare(&mut manager, X), 0);
    manager
}
