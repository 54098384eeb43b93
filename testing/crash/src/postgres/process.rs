//! A holder or standby, which keeps its ports over restarts.

use crate::transact::Manager;
use crate::{Broker, Ended, serve};
use packhorse_test_support::{ReservedPort, Wait, binary};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);

/// One `packhorse serve --store`. It dereferences to the running [`Broker`].
pub struct Process {
    broker: Option<Broker>,
    dir: PathBuf,
    command: Command,
    amqp: ReservedPort,
    http: ReservedPort,
}

impl Process {
    /// Prepares a process that logs below `parent`.
    pub fn new(parent: &Path, url: &str, node: &str, lease_ms: u64) -> Process {
        let mut process = Process::unadvertised(parent, url, node, lease_ms);
        let address = process.amqp.address().to_string();
        process.command.args(["--advertise", &address]);
        process
    }

    /// Like [`Process::new`], without `--advertise`.
    pub fn unadvertised(parent: &Path, url: &str, node: &str, lease_ms: u64) -> Process {
        let amqp = ReservedPort::any();
        let http = ReservedPort::any();
        let dir = parent.join(format!("{node}-{}", amqp.address().port()));
        let address = amqp.address().to_string();
        std::fs::create_dir_all(&dir).expect("the directory is writable");

        let mut command = serve(
            &dir,
            &["--listen", &address, "--http", &http.address().to_string()],
        );
        command.args(["--store", url, "--node", node, "--shards", "2"]);

        let process = Process {
            broker: None,
            dir,
            command,
            amqp,
            http,
        };

        let patient = process
            .set("store.start_timeout_ms=2min")
            .set("broker.shutdown_timeout_ms=2min");
        patient
            .set(&format!("store.lease_ms={lease_ms}"))
            .set("queues.delivery_limit=0")
    }

    /// Adds a setting.
    #[must_use]
    pub fn set(mut self, assignment: &str) -> Process {
        self.command.args(["--set", assignment]);
        self
    }

    /// Adds environment variables.
    #[must_use]
    pub fn envs(mut self, variables: &[(&str, &str)]) -> Process {
        self.command.envs(variables.iter().copied());
        self
    }

    /// Returns the process once it has this `state` in its status.
    #[must_use]
    pub fn started_as(mut self, state: &str) -> Process {
        self.start();
        self.await_state(state);
        self
    }

    /// Starts the process without waiting for it.
    pub fn start(&mut self) {
        self.broker = Some(Broker::spawn(
            &self.dir,
            &mut self.command,
            self.amqp.address(),
            self.http.address(),
        ));
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        self.broker.take().expect("the process was started").kill();
    }

    /// Waits for the process to end.
    pub fn end(&mut self) -> Ended {
        self.broker.take().expect("the process was started").end()
    }

    /// Returns whether `/readyz` reports `ready`, `standby`, `suspended` or the like. The process must not be paused.
    pub fn is(&self, state: &str) -> bool {
        let answer = crate::http::request(self.http.address(), "GET", "/readyz", "");
        answer.is_ok_and(|(status, body)| {
            body[if status == 200 { "status" } else { "code" }] == state
        })
    }

    /// Waits until [`Process::is`] holds.
    pub fn await_state(&self, state: &str) {
        await_any(&[self], state);
    }

    /// Opens a client with a link to the coordinator.
    pub fn client(&self) -> Manager {
        Manager::open(self.amqp(), "client")
            .unwrap_or_else(|error| panic!("{error:?}\n{}", self.log_tail()))
    }

    /// Runs a command against this process. Returns its output, or its error. Spaces separate the arguments.
    pub fn cli(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(binary());
        command
            .args(line.split(' '))
            .env_clear()
            .env("PGCONNECT_TIMEOUT", "60")
            .env("PACKHORSE_URL", self.http.address().to_string());

        let output = command
            .env("PACKHORSE_AMQP", self.amqp.address().to_string())
            .output()
            .expect("the binary runs");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Waits until this holder names `count` other processes in its `failover-server-list`, and returns their ports.
    pub fn await_failover_list(&self, count: usize) -> Vec<u16> {
        let mut ports = Vec::new();
        self.until("the failover list", |broker| {
            let read = crate::client::run(broker.amqp(), "list", async |connection| {
                Ok(connection.broker())
            });
            ports = read
                .iter()
                .flat_map(|broker| &broker.failover_servers)
                .map(|server| server.port)
                .collect();
            ports.len() == count
        });
        ports
    }
}

impl std::ops::Deref for Process {
    type Target = Broker;

    fn deref(&self) -> &Broker {
        self.broker.as_ref().expect("the process is running")
    }
}

/// Waits until one of the processes serves, and returns its index.
pub fn await_holder(processes: &[Process]) -> usize {
    await_any(&Vec::from_iter(processes), "ready")
}

fn await_any(processes: &[&Process], state: &str) -> usize {
    let wait = Wait::up_to(TIMEOUT).every_ms(25);
    let found = wait.until_some(|| processes.iter().position(|process| process.is(state)));

    found.unwrap_or_else(|| {
        let logs: String = processes
            .iter()
            .filter_map(|process| Some(process.broker.as_ref()?.log_tail() + "\n\n"))
            .collect();
        panic!("no process became {state}\n{logs}")
    })
}
