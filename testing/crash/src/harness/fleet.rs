//! Starts, commands, suspends and monitors the client processes of a run.

use super::flow::{Board, Progress, Stage};
use super::orders::Order;
use super::plan::{CLIENTS, CONSUMERS, PRODUCERS, Plan, TRANSACTORS};
use super::process::Setup;
use packhorse_test_support::{log_tail, pause};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The index ranges of the consumers, and of the clients that use transactions.
const CONSUMING: Range<usize> = PRODUCERS..PRODUCERS + CONSUMERS;
const TRANSACTING: Range<usize> = CONSUMING.end..CLIENTS;
/// The index range of the XA managers, which are the last clients that use transactions.
const MANAGING: Range<usize> = CONSUMING.end + TRANSACTORS..CLIENTS;

/// One client process.
#[derive(Debug)]
struct ClientProcess {
    name: String,
    child: Child,
    log: PathBuf,
}

/// All client processes of a run. They are killed on drop.
#[derive(Debug)]
pub(super) struct Fleet {
    clients: Vec<ClientProcess>,
    board: Board,
}

/// The clients' progress counters, summed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    /// Confirmed sends.
    pub(super) confirmed: u64,
    /// Sends that await their confirm.
    pub(super) unconfirmed: u64,
    /// Confirmed acknowledgements.
    pub(super) acknowledged: u64,
    /// Deliveries whose settlement is not yet confirmed.
    pub(super) unacknowledged: u64,
    /// Branches in doubt.
    pub(super) in_doubt: u64,
}

impl Fleet {
    /// Starts all clients. `to` gives each one's broker address. Their histories go to `<dir>/history`.
    pub(super) fn start(
        plan: &Plan,
        setup: &Setup,
        to: impl Fn(usize) -> SocketAddr,
    ) -> Result<Fleet, String> {
        let flow = setup.flow();
        let history = setup.dir.join("history");
        let board =
            Board::make(&flow, CLIENTS).map_err(|error| format!("{}: {error}", flow.display()))?;
        let mut fleet = Fleet {
            clients: Vec::new(),
            board,
        };

        for number in 0..CLIENTS {
            let (kind, nth) = Plan::kind(number);
            let name = format!("{}-{number}", kind.name());
            let log = setup.dir.join(format!("{name}.log"));
            let stderr =
                File::create(&log).map_err(|error| format!("{}: {error}", log.display()))?;

            let mut command = plan.client(number);
            command
                .args(["--number", &number.to_string()])
                .args(["--to", &to(number).to_string()])
                .args(["--run", &plan.run.to_string()])
                .args(["--seed", &plan.client_seed(number).to_string()]);
            command
                .arg("--history")
                .arg(history.join(format!("{name}.history")));
            command.arg("--flow").arg(&flow);

            if TRANSACTING.contains(&number) {
                command.args(["--queue", &plan.queues_of_transactions(nth).join(",")]);
            } else {
                command.args(["--queue", &plan.queues_of(nth).join(",")]);
                if nth == 0
                    && let Some(once) = &plan.once
                {
                    command.args(["--once", once]);
                }
            }

            command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(stderr);
            fleet.add(name, log, &mut command)?;
        }
        Ok(fleet)
    }

    fn add(&mut self, name: String, log: PathBuf, command: &mut Command) -> Result<(), String> {
        let child = command
            .spawn()
            .map_err(|error| format!("cannot run a client: {error}"))?;
        self.clients.push(ClientProcess { name, child, log });
        Ok(())
    }

    fn progress(&self) -> Result<Vec<Progress>, String> {
        self.board
            .read()
            .map_err(|error| format!("cannot read the clients' figures: {error}"))
    }

    /// Returns the sums of the clients' counters, or an error if a client has exited.
    pub(super) fn sums(&mut self) -> Result<Sums, String> {
        self.all_alive(0..CLIENTS)?;
        let progress = self.progress()?;
        let producers = &progress[..PRODUCERS];
        let consumers = &progress[CONSUMING];
        Ok(Sums {
            confirmed: producers.iter().map(|client| client.done).sum(),
            unconfirmed: producers.iter().map(|client| client.open).sum(),
            acknowledged: consumers.iter().map(|client| client.done).sum(),
            unacknowledged: consumers.iter().map(|client| client.open).sum(),
            in_doubt: progress[MANAGING].iter().map(|client| client.open).sum(),
        })
    }

    fn all_alive(&mut self, which: Range<usize>) -> Result<(), String> {
        for client in &mut self.clients[which] {
            if let Ok(Some(status)) = client.child.try_wait() {
                return Err(format!(
                    "{} ended ({status}): {}",
                    client.name,
                    log_tail(&client.log)
                ));
            }
        }
        Ok(())
    }

    /// Returns the number of clients.
    pub(super) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Returns a client's name in the histories.
    pub(super) fn name(&self, which: usize) -> &str {
        &self.clients[which].name
    }

    /// Sends a signal to one client.
    pub(super) fn signal(&self, which: usize, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.clients[which].child), signal);
    }

    fn send_order(&mut self, which: Range<usize>, order: Order) -> Result<(), String> {
        for client in &mut self.clients[which] {
            let stdin = client
                .child
                .stdin
                .as_mut()
                .ok_or("a client's input is not piped")?;
            let written = stdin
                .write_all(format!("{}\n", order.word()).as_bytes())
                .and_then(|()| stdin.flush());
            written.map_err(|error| {
                format!(
                    "{} takes no orders: {error}: {}",
                    client.name,
                    log_tail(&client.log)
                )
            })?;
        }
        Ok(())
    }

    /// Tells the producers to exit once all their sends are answered, and waits for them.
    pub(super) fn end_producers(&mut self, timeout: Duration) -> Result<(), String> {
        self.send_order(0..PRODUCERS, Order::End)?;
        self.wait_ended(0..PRODUCERS, timeout)
    }

    /// Tells the transactional clients to exit once their transactions are finished, and waits for them.
    pub(super) fn end_transactions(&mut self, timeout: Duration) -> Result<(), String> {
        self.send_order(TRANSACTING, Order::End)?;
        self.wait_ended(TRANSACTING, timeout)
    }

    /// Tells the consumers to close their links and stay idle, and waits until they have.
    pub(super) fn hold_consumers(&mut self, timeout: Duration) -> Result<(), String> {
        self.send_order(CONSUMING, Order::Hold)?;
        let until = Instant::now() + timeout;
        loop {
            self.all_alive(CONSUMING)?;
            let progress = self.progress()?;
            let late = progress[CONSUMING]
                .iter()
                .position(|client| client.stage != Stage::Held);
            let Some(late) = late else { return Ok(()) };
            if Instant::now() > until {
                let name = &self.clients[PRODUCERS + late].name;
                return Err(format!(
                    "{name} has not given up its links after {} s",
                    timeout.as_secs()
                ));
            }
            pause(Duration::from_millis(2));
        }
    }

    /// Tells the consumers to accept every message from now on.
    pub(super) fn let_finish(&mut self) -> Result<(), String> {
        self.send_order(CONSUMING, Order::Finish)
    }

    /// Tells the consumers to exit gracefully, and waits for them.
    pub(super) fn end_consumers(&mut self, timeout: Duration) -> Result<(), String> {
        self.send_order(CONSUMING, Order::End)?;
        self.wait_ended(CONSUMING, timeout)
    }

    /// Waits for all these clients, even after one has failed, so that every finding is reported.
    fn wait_ended(&mut self, which: Range<usize>, timeout: Duration) -> Result<(), String> {
        let until = Instant::now() + timeout;
        let ended = self.clients[which]
            .iter_mut()
            .map(|client| client.wait_ended(until));
        let found: Vec<String> = ended.filter_map(Result::err).collect();
        if found.is_empty() {
            Ok(())
        } else {
            Err(found.join("; "))
        }
    }
}

impl ClientProcess {
    fn wait_ended(&mut self, until: Instant) -> Result<(), String> {
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) if status.success() => return Ok(()),
                Ok(Some(status)) => {
                    return Err(format!(
                        "{} ended ({status}): {}",
                        self.name,
                        log_tail(&self.log)
                    ));
                }
                Ok(None) if Instant::now() < until => pause(Duration::from_millis(2)),
                Ok(None) => return Err(format!("{} does not end", self.name)),
                Err(e) => return Err(format!("{}: {e}", self.name)),
            }
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for client in &mut self.clients {
            let _ = client.child.kill();
            let _ = client.child.wait();
        }
    }
}

/// Returns the history files in a directory, sorted by name.
pub(super) fn histories(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut files: Vec<PathBuf> = entries
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .collect();
    files.sort();
    Ok(files)
}
