//! The launcher: starts a broker process, waits for its readiness or exit, and kills it on drop.

use crate::log::{Log, log_tail, read_log};
use crate::wait::Wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// The timeout for a start or shutdown whose duration is not under test. Only a hang reaches it.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(600);

/// A broker process, which is killed and reaped on drop.
///
/// To restart a broker, end this process and spawn the command again.
#[derive(Debug)]
pub struct BrokerProcess {
    child: Child,
    log: Log,
}

impl BrokerProcess {
    /// Starts a broker without waiting for it. If `command` is a shell, it must `exec` the broker,
    /// so that signals reach it.
    pub fn spawn(command: &mut Command, log: Log) -> Result<BrokerProcess, String> {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log.open()?);

        let child = command
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;
        Ok(BrokerProcess { child, log })
    }

    /// Waits for the ready line and returns it. The broker writes its ready file before that line,
    /// so the file of an earlier process cannot be mistaken for it.
    ///
    /// # Errors
    /// The broker exited, or `timeout` passed. The error includes the end of the log.
    pub fn wait_ready(&mut self, timeout: Duration) -> Result<String, String> {
        let stdout = self.child.stdout.take().expect("readiness is awaited once");

        // A read from a pipe cannot time out. The thread ends with the broker at the latest.
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let _ = BufReader::new(stdout).read_line(&mut line);
            let _ = sender.send(line);
        });

        let cause = match receiver.recv_timeout(timeout) {
            Ok(line) if line.starts_with("ready ") => return Ok(line),
            Ok(line) if line.is_empty() => self.wait_exit(timeout)?.to_string(),
            Ok(line) => format!("it printed {line:?}"),
            Err(_) => format!("timed out after {timeout:?}"),
        };
        Err(self.with_log(&format!("the broker did not become ready ({cause})")))
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<(), String> {
        kill_process(Pid::from_child(&self.child), signal)
            .map_err(|error| format!("cannot send {signal:?} to the broker: {error}"))
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for the process to exit.
    pub fn wait_exit(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        wait_for_exit(&mut self.child, timeout).map_err(|error| self.with_log(&error))
    }

    /// Requests a graceful shutdown, and waits for the process to exit.
    pub fn stop(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        // The id of a reaped process may belong to another one by now.
        if self.exit_status().is_none() {
            self.signal(Signal::TERM)?;
        }
        self.wait_exit(timeout)
    }

    /// Sends SIGKILL and reaps the process, which frees its ports and its data directory.
    pub fn kill(&mut self) -> Result<(), String> {
        let failed = |error| format!("cannot kill the broker: {error}");
        self.child.kill().map_err(failed)?;
        self.child.wait().map_err(failed)?;
        Ok(())
    }

    /// Lends the process to a fault that ends it in its own way, such as a power cut.
    pub fn child_mut(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Returns the log, which is empty unless it goes to a file.
    pub fn log(&self) -> String {
        self.log.path().map(read_log).unwrap_or_default()
    }

    /// Returns the last lines of [`BrokerProcess::log`].
    pub fn log_tail(&self) -> String {
        self.log.path().map(log_tail).unwrap_or_default()
    }

    fn with_log(&self, problem: &str) -> String {
        format!("{problem}: {}", self.log_tail())
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Waits for the exit of a process from [`BrokerProcess::child_mut`].
pub fn wait_for_exit(broker: &mut Child, timeout: Duration) -> Result<ExitStatus, String> {
    // The interval is short because some callers measure the time until the exit.
    let wait = Wait::up_to(timeout).every_ms(1);
    match wait.until_some(|| broker.try_wait().transpose()) {
        Some(Ok(status)) => Ok(status),
        Some(Err(error)) => Err(format!("cannot wait for the broker: {error}")),
        None => Err(format!("the broker has not exited after {timeout:?}")),
    }
}

/// Reads the file that `--ready-file` names, which has the addresses of the broker's listeners.
pub fn read_ready_file(path: &Path) -> Result<Value, String> {
    let name = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    serde_json::from_slice(&bytes).map_err(|error| format!("{name} is not JSON: {error}"))
}
