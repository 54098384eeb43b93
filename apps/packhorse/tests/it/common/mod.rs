//! A real broker process for tests: started with free ports in a directory of its own, killed when dropped.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

pub(crate) const BIN: &str = env!("CARGO_BIN_EXE_packhorse");

/// A command of the binary without anything from the environment of whoever runs the tests.
pub(crate) fn packhorse() -> Command {
    let mut command = Command::new(BIN);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PACKHORSE_") {
            command.env_remove(name);
        }
    }
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    command
}

pub(crate) struct Broker {
    child: Child,
    /// The ready file's content.
    pub(crate) facts: Value,
    /// The line on standard output.
    pub(crate) line: String,
    pub(crate) ready_file: PathBuf,
}

impl Broker {
    /// Starts on `<dir>/data` with more flags, and waits until it is ready.
    pub(crate) fn start(dir: &Path, flags: &[&str]) -> Broker {
        let ready_file = dir.join("ready.json");
        let mut command = serve(dir, flags);
        command.arg("--ready-file").arg(&ready_file);
        Broker::spawn(&mut command, &ready_file)
    }

    /// Starts a command that becomes a broker with this ready file.
    pub(crate) fn spawn(command: &mut Command, ready_file: &Path) -> Broker {
        Broker::spawn_logging(command, ready_file, Stdio::inherit())
    }

    /// As [`Broker::spawn`], with another place for the log.
    pub(crate) fn spawn_logging(
        command: &mut Command,
        ready_file: &Path,
        log: impl Into<Stdio>,
    ) -> Broker {
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        assert!(
            line.starts_with("ready "),
            "not ready: {line:?}, {:?}",
            child.try_wait()
        );
        let facts = serde_json::from_slice(&std::fs::read(ready_file).unwrap()).unwrap();
        Broker {
            child,
            facts,
            line,
            ready_file: ready_file.into(),
        }
    }

    pub(crate) fn amqp(&self) -> String {
        self.facts["amqp"][0].as_str().unwrap().to_string()
    }

    pub(crate) fn http(&self) -> String {
        self.facts["http"].as_str().unwrap().to_string()
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).unwrap();
    }

    /// Waits for its end; the exit code, or none if a signal ended it.
    pub(crate) fn wait(mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }

    /// As `kill -9`.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Runs an online verb against this broker.
    pub(crate) fn run(&self, words: &[&str]) -> Output {
        self.command(words).output().unwrap()
    }

    /// Returns a client command that is directed at this broker.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = packhorse();
        command
            .args(words)
            .env("PACKHORSE_URL", format!("http://{}", self.http()))
            .env("PACKHORSE_AMQP", self.amqp());
        command
    }

    /// Runs a verb that must succeed; its standard output.
    pub(crate) fn done(&self, words: &[&str]) -> String {
        let output = self.run(words);
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Counters of a queue, over HTTP.
    pub(crate) fn queue(&self, name: &str) -> Value {
        let escaped =
            percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC);
        get(
            &format!("http://{}", self.http()),
            &format!("/api/v1/queues/{escaped}"),
        )
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// `serve` on `<dir>/data` and free ports.
pub(crate) fn serve(dir: &Path, flags: &[&str]) -> Command {
    let mut command = packhorse();
    command.arg("serve").arg("--data").arg(dir.join("data"));
    if !flags.contains(&"--listen") {
        command.args(["--listen", "127.0.0.1:0"]);
    }
    if !flags.contains(&"--http") {
        command.args(["--http", "127.0.0.1:0"]);
    }
    command.args(flags);
    command
}

/// Runs a command to its end: exit code and standard error.
pub(crate) fn refused(mut command: Command) -> (Option<i32>, String) {
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut said)
        .unwrap();
    (child.wait().unwrap().code(), said)
}

/// Returns the JSON body of the response to a GET.
pub(crate) fn get(url: &str, path: &str) -> Value {
    serde_json::from_str(&get_text(url, path)).unwrap()
}

pub(crate) fn get_text(url: &str, path: &str) -> String {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        .build()
        .new_agent();
    agent
        .get(format!("{url}{path}"))
        .call()
        .unwrap()
        .body_mut()
        .read_to_string()
        .unwrap()
}
