//! Starts and stops the broker process of a run, always on the same ports and data directory.
//!
//! The [`Death`] trait abstracts how it is killed, so that a power cut can replace `kill -9`.

use super::clock::now_ns;
use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log, Signal, clean_command, free_ports};
use packhorse_workload::Protocol;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

/// Maximum time for a broker to exit.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A way of terminating the broker, including what happens to its data directory before the next start.
pub trait Death {
    /// Returns the name used in histories and reports, such as `kill` or `power cut`.
    fn word(&self) -> &'static str;

    /// Called before a run. May move `setup.data` to a file system that can lose data.
    fn begin_run(&mut self, _setup: &mut Setup) -> Result<(), String> {
        Ok(())
    }

    /// Called before every start of the broker, including the first, to undo faults or adjust the command.
    fn before_start(&mut self, _command: &mut Command) -> Result<(), String> {
        Ok(())
    }

    /// Terminates the process, and returns once it has exited.
    fn kill(&mut self, broker: &mut Child) -> Result<(), String>;

    /// Returns whether an error line in the broker's log is an expected result of this kind of termination.
    fn explains(&self, _line: &str) -> bool {
        false
    }

    /// Called after a run, before its files may be removed. `clean` means that they are not needed for inspection.
    fn end_run(&mut self, _clean: bool) -> Result<(), String> {
        Ok(())
    }
}

/// `kill -9`: written data survives in the page cache, and the process's memory is lost.
#[derive(Clone, Copy, Debug, Default)]
pub struct KillNine;

impl Death for KillNine {
    fn word(&self) -> &'static str {
        "kill"
    }

    fn kill(&mut self, broker: &mut Child) -> Result<(), String> {
        broker
            .kill()
            .and_then(|()| broker.wait())
            .map(|_| ())
            .map_err(|error| format!("cannot kill the broker: {error}"))
    }
}

/// The configuration with which the broker is started.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Path of the broker binary.
    pub bin: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// Directory for the broker's log and the run's other files.
    pub dir: PathBuf,
    /// Settings, each as `section.key=value`.
    pub settings: Vec<String>,
    /// Number of shards for the next start.
    pub shards: u16,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// Address of the AMQP listener.
    pub amqp: SocketAddr,
    /// Address of the OpenWire listener.
    pub openwire: SocketAddr,
    /// Address of the STOMP listener.
    pub stomp: SocketAddr,
    /// Address of the HTTP listener.
    pub http: SocketAddr,
}

impl Setup {
    /// Finds four ports that stay free across restarts.
    pub fn free_ports(seed: u64) -> Result<[SocketAddr; 4], String> {
        let first = free_ports(4, seed)?;
        Ok([0, 1, 2, 3].map(|offset| SocketAddr::from((Ipv4Addr::LOCALHOST, first + offset))))
    }

    /// Returns the address of the listener for a protocol.
    pub(super) fn address(&self, protocol: Protocol) -> SocketAddr {
        match protocol {
            Protocol::Amqp | Protocol::Amqp091 => self.amqp,
            Protocol::OpenWire { .. } | Protocol::Core => self.openwire,
            Protocol::Stomp => self.stomp,
        }
    }

    /// Returns the command that starts the broker.
    pub(super) fn command(&self) -> Command {
        let mut command = clean_command(&self.bin);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.arg("serve").arg("--data").arg(&self.data);
        command.args([
            "--listen",
            &self.amqp.to_string(),
            "--http",
            &self.http.to_string(),
        ]);
        command.args([
            "--openwire",
            &self.openwire.to_string(),
            "--stomp",
            &self.stomp.to_string(),
        ]);
        command.args(["--shards", &self.shards.to_string()]);
        for setting in &self.settings {
            command.args(["--set", setting]);
        }
        command
    }

    /// Counts the files of large messages, excluding those in the attic.
    pub fn large_files(&self) -> u64 {
        let Ok(entries) = std::fs::read_dir(self.data.join("large")) else {
            return 0;
        };
        entries
            .filter_map(Result::ok)
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
            .count() as u64
    }

    /// Returns the path of the file with the clients' progress counters.
    pub(super) fn flow(&self) -> PathBuf {
        self.dir.join("flow")
    }

    /// Returns the path of the log, to which every start appends.
    pub fn log(&self) -> PathBuf {
        self.dir.join("broker.log")
    }
}

/// A running broker.
#[derive(Debug)]
pub struct Broker {
    process: BrokerProcess,
    http: SocketAddr,
    /// Monotonic time at which the broker reported that it was ready.
    pub ready_ns: u64,
}

impl Broker {
    /// Starts the broker and waits until it is ready. On an error, the process is no longer running.
    pub fn start(setup: &Setup, death: &mut dyn Death) -> Result<Broker, String> {
        Broker::begin(setup, death)?.await_ready()
    }

    /// Waits until a broker from [`Broker::begin`] is ready.
    pub(super) fn await_ready(mut self) -> Result<Broker, String> {
        self.process.wait_ready(HANG_TIMEOUT)?;
        self.ready_ns = now_ns();
        Ok(self)
    }

    /// Starts the broker without waiting for it.
    pub fn begin(setup: &Setup, death: &mut dyn Death) -> Result<Broker, String> {
        let mut command = setup.command();
        death.before_start(&mut command)?;
        Broker::spawn(setup, &mut command)
    }

    /// Runs a command from [`Setup::command`] without waiting for it.
    pub(super) fn spawn(setup: &Setup, command: &mut Command) -> Result<Broker, String> {
        Ok(Broker {
            process: BrokerProcess::spawn(command, Log::File(setup.log()))?,
            http: setup.http,
            ready_ns: 0,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Terminates the broker with `death`.
    pub fn kill(mut self, death: &mut dyn Death) -> Result<(), String> {
        death.kill(self.process.child_mut())
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.process.exit_status()
    }

    /// Requests a graceful shutdown, and waits for the process to exit.
    pub fn stop(mut self) -> Result<ExitStatus, String> {
        self.process.stop(TIMEOUT)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // If the process has already exited, the next call of `ended` reports that.
        let _ = self.process.signal(signal);
    }

    /// Returns the broker's report on a queue, or `None` if the queue does not exist.
    pub fn queue(&self, name: &str) -> Result<Option<Value>, String> {
        match crate::http::request(self.http, "GET", &format!("/api/v1/queues/{name}"), "")? {
            (200, queue) => Ok(Some(queue)),
            (404, _) => Ok(None),
            // This node lacks the queue, and cannot ask another.
            (503, problem) if problem["code"] == "node-unavailable" => Ok(None),
            (status, body) => Err(format!("GET queue {name}: {status} {body}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn ports_are_free_and_below_the_ephemeral_range() {
        let [amqp, .., http] = Setup::free_ports(1).unwrap();
        assert_ne!(amqp, http);
        for address in [amqp, http] {
            assert!((12_000..30_000).contains(&address.port()));
            TcpListener::bind(address).expect("free");
        }
    }
}
