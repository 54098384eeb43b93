//! Runs an installed broker.

use super::{ensure, output, without_settings};
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

pub(super) const MESSAGE: &str = "still here";

/// A child process that gets SIGKILL when it is dropped.
pub(super) struct Process(Child);

impl Process {
    /// Starts a program and waits for its first line of output, which is empty if the program ends first.
    pub(super) fn start(command: &mut Command) -> io::Result<(Process, String)> {
        let mut process = Process(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        let mut line = String::new();
        BufReader::new(process.0.stdout.as_mut().expect("the output is piped"))
            .read_line(&mut line)?;
        Ok((process, line))
    }

    pub(super) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends SIGTERM, and waits for a successful exit.
    pub(super) fn stop(mut self) -> io::Result<()> {
        output(Command::new("sh").args(["-c", &format!("kill {}", self.id())]))?;

        let status = self.0.wait()?;
        ensure(
            status.success(),
            format!("the shutdown ended with {status}"),
        )
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// One installation of the `packhorse` program.
pub(super) struct Installed<'a> {
    /// Returns a command that runs the program.
    pub(super) program: &'a dyn Fn() -> Command,
    /// The arguments that start the broker.
    pub(super) serve: &'a [&'a str],
}

impl Installed<'_> {
    pub(super) fn command(&self) -> Command {
        let mut command = (self.program)();
        without_settings(&mut command);
        command
    }

    /// Starts the broker on free ports and returns it with its AMQP address.
    pub(super) fn start(&self) -> io::Result<(Process, String)> {
        let flags = [
            "--listen",
            "127.0.0.1:0",
            "--http",
            "127.0.0.1:0",
            "--log-level",
            "error",
        ];

        let (broker, ready) = Process::start(self.command().args(self.serve).args(flags))?;
        let address = ready
            .split(' ')
            .find_map(|field| field.strip_prefix("amqp="))
            .ok_or_else(|| io::Error::other("the broker did not become ready"))?;
        Ok((broker, address.to_owned()))
    }

    pub(super) fn send_and_kill(&self) -> io::Result<()> {
        let (_broker, address) = self.start()?;
        output(
            self.command()
                .args(["send", "orders", MESSAGE, "--amqp", &address]),
        )
        .map(drop)
    }

    pub(super) fn restart_and_receive(&self) -> io::Result<()> {
        let (_broker, address) = self.start()?;
        let received = output(
            self.command()
                .args(["receive", "orders", "--amqp", &address]),
        )?;
        ensure(
            received.trim_end() == MESSAGE,
            format!("expected {MESSAGE:?} after the restart, got {received:?}"),
        )
    }
}
