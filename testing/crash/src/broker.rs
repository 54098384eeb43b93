//! A broker in a test: inspects its log, memory and HTTP API, and panics if it misbehaves.

use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, Signal, Wait, read_ready_file, serve,
};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Timeout for anything that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a broker process that has exited.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    /// The whole log.
    pub log: String,
}

impl Ended {
    /// Returns the last line of the log.
    pub fn last(&self) -> &str {
        self.log.lines().last().unwrap_or("")
    }
}

/// A broker process, which is killed on drop.
pub struct Broker {
    process: BrokerProcess,
    facts: Value,
}

impl Broker {
    /// Starts a broker on `<dir>/data`, which must become ready. Its log is appended to `<dir>/broker.log`.
    pub fn start(dir: &Path, flags: &[&str]) -> Broker {
        Broker::from_command(dir, serve(dir, flags)).unwrap_or_else(|ended| {
            panic!(
                "the broker did not become ready: exit {:?}\n{}",
                ended.code, ended.log
            )
        })
    }

    /// Runs a `serve` command, and waits until the broker is ready or exits.
    pub fn from_command(dir: &Path, mut command: Command) -> Result<Broker, Ended> {
        let ready_file = dir.join("ready.json");
        command.arg("--ready-file").arg(&ready_file);
        let mut broker = Broker {
            process: spawn_in(dir, &mut command),
            facts: Value::Null,
        };

        if broker.process.wait_ready(HANG_TIMEOUT).is_err() {
            return Err(broker.end());
        }

        broker.facts = read_ready_file(&ready_file).expect("a ready broker has written it");
        Ok(broker)
    }

    /// Starts a broker whose ports are known, without waiting for it.
    pub(crate) fn spawn(
        dir: &Path,
        command: &mut Command,
        amqp: SocketAddr,
        http: SocketAddr,
    ) -> Broker {
        Broker {
            process: spawn_in(dir, command),
            facts: serde_json::json!({ "amqp": [amqp], "http": http }),
        }
    }

    /// Returns the address of the AMQP listener.
    pub fn amqp(&self) -> SocketAddr {
        self.facts["amqp"][0]
            .as_str()
            .and_then(|address| address.parse().ok())
            .expect("an address in the ready file")
    }

    /// Returns the address of the OpenWire listener, which must be enabled.
    pub fn openwire(&self) -> SocketAddr {
        self.facts["openwire"][0]
            .as_str()
            .and_then(|address| address.parse().ok())
            .expect("an address in the ready file")
    }

    /// Returns the address of the HTTP listener.
    pub fn http(&self) -> SocketAddr {
        self.facts["http"]
            .as_str()
            .and_then(|address| address.parse().ok())
            .expect("an address in the ready file")
    }

    /// Returns the contents of the ready file.
    pub fn facts(&self) -> &Value {
        &self.facts
    }

    /// Counts the files of large messages, excluding those in the attic.
    pub fn large_files(&self) -> usize {
        let data = self.facts["data"]
            .as_str()
            .expect("a path in the ready file");
        let all = std::fs::read_dir(Path::new(data).join("large"))
            .expect("a folder of every data directory");
        all.filter_map(Result::ok)
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
            .count()
    }

    /// Returns the log of all processes that have run in this directory.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits for a log line that contains all of `words`. A separate thread writes the log, so a line can lag behind
    /// its event.
    pub fn logged(&self, words: &[&str]) {
        self.until(&format!("a line with {words:?} in the log"), |broker| {
            broker
                .log()
                .lines()
                .any(|line| words.iter().all(|word| line.contains(word)))
        });
    }

    /// Returns the last lines of the log, for failure messages.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Returns whether the process is running. A zombie is not.
    pub fn alive(&mut self) -> bool {
        self.process.exit_status().is_none()
    }

    fn proc_file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.process.pid())).unwrap_or_default()
    }

    /// Returns the resident memory in KiB.
    pub fn resident_kib(&self) -> u64 {
        self.memory_kib("VmRSS:")
    }

    /// Returns the peak resident memory in KiB.
    pub fn peak_resident_kib(&self) -> u64 {
        self.memory_kib("VmHWM:")
    }

    fn memory_kib(&self, field: &str) -> u64 {
        let status = self.proc_file("status");
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .unwrap_or_default();
        line.split_whitespace()
            .next()
            .and_then(|number| number.parse().ok())
            .expect("a running process reports its memory")
    }

    /// Returns the number of open file descriptors.
    pub fn descriptors(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.process.pid())).map_or(0, Iterator::count)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        let _ = self.process.signal(signal);
    }

    /// Sends `SIGKILL` and reaps the process.
    pub fn kill(mut self) {
        self.process.kill().expect("it runs");
    }

    /// Waits for the process to exit.
    pub fn end(mut self) -> Ended {
        match self.process.wait_exit(TIMEOUT) {
            Ok(status) => Ended {
                code: status.code(),
                log: self.log(),
            },
            Err(error) => panic!("{error}"),
        }
    }

    /// Sends a GET request, and returns the status and the body.
    pub fn get(&self, path: &str) -> (u16, Value) {
        self.request("GET", path, "")
    }

    /// Sends a request with a body, and returns the status and the body of the response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        self.try_request(method, path, body)
            .unwrap_or_else(|error| panic!("{error}\n{}", self.log_tail()))
    }

    /// Like [`Broker::request`], for a request that may terminate the broker.
    ///
    /// # Errors
    /// There was no response.
    pub fn try_request(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<(u16, Value), String> {
        crate::http::request(self.http(), method, path, body)
    }

    /// Returns the broker's status report, with its totals.
    pub fn status(&self) -> Value {
        self.get("/api/v1/status").1
    }

    /// Returns a queue's counters, or `Null` if the queue does not exist.
    pub fn queue(&self, name: &str) -> Value {
        let (status, body) = self.get(&format!("/api/v1/queues/{name}"));
        if status == 200 { body } else { Value::Null }
    }

    /// Polls until `what` returns true. `why` describes the condition if that times out.
    pub fn until(&self, why: &str, mut what: impl FnMut(&Broker) -> bool) {
        assert!(
            Wait::up_to(TIMEOUT).until(|| what(self)),
            "{why}: not after {} s\n{}",
            TIMEOUT.as_secs(),
            self.log_tail()
        );
    }
}

fn spawn_in(dir: &Path, command: &mut Command) -> BrokerProcess {
    let log = Log::File(dir.join("broker.log"));
    BrokerProcess::spawn(command, log).expect("the broker's binary can be run")
}

/// Returns the setting for each way to flush the journal that this system allows. The first one is io_uring, if any is.
pub fn flush_paths() -> &'static [&'static str] {
    &["data.io=io_uring", "data.io=threads"]
        [usize::from(packhorse_os::WriteRing::new(0).is_err())..]
}
