//! Starts a broker process with its own directory and free ports, inspects it, and kills it on drop.
//!
//! The binary is `PACKHORSE_BIN` if that is set. Otherwise it is `packhorse` in this executable's directory or in the
//! parent directory, where `cargo build -p packhorse` puts it.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for anything that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("PACKHORSE_BIN") {
        return path.into();
    }
    // A program is in the same directory as the broker, and a test is one level below, in `deps`.
    let program = std::env::current_exe().expect("a process knows its executable");
    let beside = |up| {
        program
            .ancestors()
            .nth(up)
            .map(|folder| folder.join("packhorse"))
    };
    let beside = beside(1)
        .filter(|path| path.exists())
        .or_else(|| beside(2))
        .expect("it lies in target/…");
    assert!(
        beside.exists(),
        "{}: not there; run `cargo build -p packhorse` first",
        beside.display()
    );
    beside
}

/// Returns the command `packhorse serve` for `<dir>/data` and free ports, with `flags` added. Inherited `PACKHORSE_*`
/// variables are removed.
pub fn serve(dir: &Path, flags: &[&str]) -> Command {
    serve_with(&binary(), dir, flags)
}

/// Like [`serve`], with another binary.
pub(crate) fn serve_with(binary: &Path, dir: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PACKHORSE_") {
            command.env_remove(name);
        }
    }
    command
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .arg("serve");
    for (flag, value) in [
        ("--listen", "127.0.0.1:0".into()),
        ("--http", "127.0.0.1:0".into()),
        ("--data", dir.join("data")),
    ] {
        if !flags.contains(&flag) {
            command.arg(flag).arg(value);
        }
    }
    command.args(flags);
    command
}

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
    child: Child,
    log: PathBuf,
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
        let ready = dir.join("ready.json");
        let log = dir.join("broker.log");
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .expect("the log can be opened");
        command
            .arg("--ready-file")
            .arg(&ready)
            .stdout(Stdio::piped())
            .stderr(stderr);
        let mut child = command.spawn().expect("the broker's binary can be run");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("piped");
        let _ = BufReader::new(stdout).read_line(&mut line);
        let mut broker = Broker {
            child,
            log,
            facts: Value::Null,
        };
        if !line.starts_with("ready ") {
            return Err(broker.end());
        }
        let facts = std::fs::read(&ready).expect("the ready file is there before the ready line");
        broker.facts = serde_json::from_slice(&facts).expect("the ready file is JSON");
        Ok(broker)
    }

    /// Starts a broker whose ports are known, without waiting for it.
    pub(crate) fn spawn(
        dir: &Path,
        command: &mut Command,
        amqp: SocketAddr,
        http: SocketAddr,
    ) -> Broker {
        let log = dir.join("broker.log");
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .expect("the log can be opened");
        let child = command
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .expect("the broker's binary can be run");
        Broker {
            child,
            log,
            facts: serde_json::json!({ "amqp": [amqp], "http": http }),
        }
    }

    /// Returns the address of the AMQP listener.
    pub fn amqp(&self) -> SocketAddr {
        self.facts["amqp"][0]
            .as_str()
            .and_then(|a| a.parse().ok())
            .expect("an address in the ready file")
    }

    /// Returns the address of the OpenWire listener, which must be enabled.
    pub fn openwire(&self) -> SocketAddr {
        self.facts["openwire"][0]
            .as_str()
            .and_then(|a| a.parse().ok())
            .expect("an address in the ready file")
    }

    /// Returns the address of the HTTP listener.
    pub fn http(&self) -> SocketAddr {
        self.facts["http"]
            .as_str()
            .and_then(|a| a.parse().ok())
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
        std::fs::read_to_string(&self.log).unwrap_or_default()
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
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Returns whether the process is running. A zombie is not.
    pub fn alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn proc_file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.child.id())).unwrap_or_default()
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
            .and_then(|n| n.parse().ok())
            .expect("a running process reports its memory")
    }

    /// Returns the number of open file descriptors.
    pub fn descriptors(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.child.id())).map_or(0, Iterator::count)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    /// Sends `SIGKILL` and reaps the process.
    pub fn kill(mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it was killed");
    }

    /// Waits for the process to exit.
    pub fn end(mut self) -> Ended {
        let until = Instant::now() + TIMEOUT;
        // Poll, because a blocking `wait` cannot time out.
        while self.alive() {
            assert!(
                Instant::now() < until,
                "the broker does not end; its log: {}",
                self.log_tail()
            );
            pause(Duration::from_millis(5));
        }
        let status = self.child.wait().expect("it has ended");
        Ended {
            code: status.code(),
            log: self.log(),
        }
    }

    /// Sends a GET request, and returns the status and the body.
    pub fn get(&self, path: &str) -> (u16, Value) {
        self.request("GET", path, "")
    }

    /// Sends a request with a body, and returns the status and the body of the response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        self.try_request(method, path, body)
            .unwrap_or_else(|e| panic!("{e}\n{}", self.log_tail()))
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
        let until = Instant::now() + TIMEOUT;
        while !what(self) {
            assert!(
                Instant::now() < until,
                "{why}: not after {} s\n{}",
                TIMEOUT.as_secs(),
                self.log_tail()
            );
            pause(Duration::from_millis(10));
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "another process is asked again and again: nothing of it can be waited for"
)]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Returns the setting for each way to flush the journal that this system allows. The first one is io_uring, if any is.
pub fn flush_paths() -> &'static [&'static str] {
    &["data.io=io_uring", "data.io=threads"]
        [usize::from(packhorse_os::WriteRing::new(0).is_err())..]
}
