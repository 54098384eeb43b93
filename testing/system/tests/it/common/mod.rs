//! A running broker, and the command line and HTTP requests that are directed at it.

use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, Signal, binary, clean_command, read_ready_file,
};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

pub(crate) use packhorse_test_support::serve;

/// A command of the binary without anything from the environment of whoever runs the tests.
pub(crate) fn packhorse() -> Command {
    clean_command(&binary())
}

pub(crate) struct Broker {
    process: BrokerProcess,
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
        Broker::spawn_logging(command, ready_file, Log::Inherit)
    }

    /// As [`Broker::spawn`], with another place for the log.
    pub(crate) fn spawn_logging(command: &mut Command, ready_file: &Path, log: Log) -> Broker {
        let mut process = BrokerProcess::spawn(command, log).unwrap();
        let line = process.wait_ready(HANG_TIMEOUT).unwrap();

        Broker {
            process,
            facts: read_ready_file(ready_file).unwrap(),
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

    /// Returns the URL of the HTTP listener, without a path.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.http())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Waits for its end; the exit code, or none if a signal ended it.
    pub(crate) fn wait(mut self) -> Option<i32> {
        self.process.wait_exit(HANG_TIMEOUT).unwrap().code()
    }

    /// As `kill -9`.
    pub(crate) fn kill(mut self) {
        self.process.kill().unwrap();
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
            .env("PACKHORSE_URL", self.url())
            .env("PACKHORSE_AMQP", self.amqp());
        command
    }

    /// Runs a verb that must succeed; its standard output.
    pub(crate) fn done(&self, words: &[&str]) -> String {
        let output = self.run(words);
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Like [`Broker::run`], with words that are separated by single spaces.
    pub(crate) fn run_line(&self, line: &str) -> Output {
        self.run(&Vec::from_iter(line.split(' ')))
    }

    /// Like [`Broker::done`], with words that are separated by single spaces.
    pub(crate) fn done_line(&self, line: &str) -> String {
        self.done(&Vec::from_iter(line.split(' ')))
    }

    /// Counters of a queue, over HTTP.
    pub(crate) fn queue(&self, name: &str) -> Value {
        let escaped =
            percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC);
        get(&self.url(), &format!("/api/v1/queues/{escaped}"))
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command to its end: exit code and standard error.
pub(crate) fn refused(mut command: Command) -> (Option<i32>, String) {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.output().unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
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
