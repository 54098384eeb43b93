//! Worker processes, each of which runs one world at a time. They are processes because the transition counters are
//! global to a process, and because a run may abort or hang.
//!
//! A request is the line `SEED`, or `SEED NUMBER,NUMBER` to enable only those faults (`-` for none). The reply is an
//! outcome in the format of `outcome.rs`.

use super::outcome::Outcome;
use crate::plan::Settings;
use crate::trial::trial;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Seconds after which a run counts as hung. No run takes this long in any build profile.
const HANG_TIMEOUT_S: u32 = 120;

/// How the breach of a hung run begins.
pub(super) const HUNG: &str = "the world hangs";

/// Exit code of a worker whose run hangs.
const EXIT_HUNG: i32 = 3;

/// The main loop of a worker process: serves requests from standard input until it ends.
///
/// # Errors
/// Standard input or output fails, or a request is malformed.
pub fn work() -> std::io::Result<()> {
    let (begin, begun) = channel::<bool>();
    std::thread::spawn(move || {
        while let Ok(busy) = begun.recv() {
            if busy && hangs(&begun, Duration::from_secs(1)) {
                std::process::exit(EXIT_HUNG);
            }
        }
    });

    let mut out = std::io::stdout().lock();
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        let Some(settings) = parse_request(&line) else {
            return Err(std::io::Error::other(format!(
                "a worker does not understand `{line}`"
            )));
        };

        let _watched = begin.send(true);
        let before = cpu_us();
        let verdict = trial(&settings);
        let outcome = Outcome::of(settings.seed, verdict, cpu_us().saturating_sub(before));
        let _watched = begin.send(false);
        out.write_all(outcome.write().as_bytes())?;
        out.flush()?;
    }
    Ok(())
}

/// Waits for the current run to end, and returns true if it times out. The wait is made of one-second steps, so that a
/// period in which the process is suspended counts as one second at most.
fn hangs(begun: &Receiver<bool>, second: Duration) -> bool {
    (0..HANG_TIMEOUT_S).all(|_| begun.recv_timeout(second) == Err(RecvTimeoutError::Timeout))
}

fn parse_request(line: &str) -> Option<Settings> {
    let (seed, faults) = line
        .split_once(' ')
        .map_or((line, None), |(seed, faults)| (seed, Some(faults)));
    let faults = match faults {
        None => None,
        Some(text) => Some(numbers(text)?),
    };
    Some(Settings {
        faults,
        ..Settings::new(seed.parse().ok()?)
    })
}

/// Parses a list of fault numbers in command-line syntax: `3,17`, or `-` for none.
pub fn numbers(text: &str) -> Option<Vec<u32>> {
    if text == "-" {
        return Some(Vec::new());
    }
    text.split(',').map(|word| word.parse().ok()).collect()
}

/// Formats fault numbers in the syntax that [`numbers`] parses.
pub(crate) fn list(numbers: &[u32]) -> String {
    match numbers {
        [] => "-".to_owned(),
        some => some
            .iter()
            .map(u32::to_string)
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// Returns the CPU time of the main thread in microseconds, or the wall time if the system does not report CPU time.
fn cpu_us() -> u64 {
    let reported = std::fs::read_to_string("/proc/self/schedstat").ok();
    let nanos = reported.and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
    nanos.map_or_else(
        || {
            std::time::UNIX_EPOCH
                .elapsed()
                .map_or(0, |since| since.as_micros() as u64)
        },
        |nanos| nanos / 1000,
    )
}

/// The campaign's handle to a worker process, which is started on first use.
pub(crate) struct Worker {
    process: Option<(Child, BufReader<ChildStdout>)>,
}

impl Worker {
    pub(crate) fn new() -> Worker {
        Worker { process: None }
    }

    fn process(&mut self) -> std::io::Result<&mut (Child, BufReader<ChildStdout>)> {
        if self.process.is_none() {
            let mut command = Command::new(std::env::current_exe()?);
            let mut child = command
                .arg("--worker")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::inherit())
                .spawn()?;
            let out = child.stdout.take().expect("it is piped");
            self.process = Some((child, BufReader::new(out)));
        }
        Ok(self.process.as_mut().expect("it was just started"))
    }

    /// Runs one seed in the worker. If the worker exits, the outcome has an `abort` breach and the next call starts a
    /// new worker.
    ///
    /// # Errors
    /// No worker can be started.
    pub(crate) fn run(&mut self, seed: u64, faults: Option<&[u32]>) -> std::io::Result<Outcome> {
        let (child, out) = self.process()?;
        let line = match faults {
            None => format!("{seed}\n"),
            Some(faults) => format!("{seed} {}\n", list(faults)),
        };

        // If the worker has exited, the write fails and the read below sees the end of its output.
        let _written = child
            .stdin
            .as_mut()
            .expect("it is piped")
            .write_all(line.as_bytes());
        let mut text = String::new();

        loop {
            let before = text.len();
            if out.read_line(&mut text)? == 0 {
                let status = child.wait()?;
                self.process = None;
                let why = match status.code() {
                    Some(EXIT_HUNG) => format!("{HUNG}: it did not end within {HANG_TIMEOUT_S} s"),
                    _ => format!("the process ended with {status}"),
                };
                return Ok(Outcome::aborted(seed, why));
            }

            if &text[before..] == "end\n" {
                text.truncate(before);
                let reported = Outcome::read(&text).filter(|outcome| outcome.seed == seed);
                return Ok(reported.unwrap_or_else(|| {
                    Outcome::aborted(seed, format!("the worker said: {text}"))
                }));
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some((mut child, _)) = self.process.take() {
            drop(child.stdin.take());
            let _over = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_never_ends_is_reported_as_hung() {
        let (begin, begun) = channel();
        assert!(hangs(&begun, Duration::from_millis(1)));
        begin.send(false).expect("somebody listens");
        assert!(!hangs(&begun, Duration::from_millis(1)));
        drop(begin);
        assert!(!hangs(&begun, Duration::from_secs(1)), "the process ends");
    }

    #[test]
    fn requests_parse_into_settings() {
        assert_eq!(parse_request("12"), Some(Settings::new(12)));
        let few = Settings {
            faults: Some(vec![3, 17]),
            ..Settings::new(12)
        };
        assert_eq!(parse_request(&format!("12 {}", list(&[3, 17]))), Some(few));

        let none = Settings {
            faults: Some(vec![]),
            ..Settings::new(12)
        };
        assert_eq!(parse_request(&format!("12 {}", list(&[]))), Some(none));
        assert_eq!(parse_request("12 x"), None);
        assert_eq!(parse_request(""), None);
    }
}
