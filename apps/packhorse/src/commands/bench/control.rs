//! The protocol of `--control`, with which a driver runs several load processes as one.
//!
//! The process prints `ready` when all links are attached, and reads commands from standard input:
//!
//! - `start NS` starts the run at that time of the monotonic clock.
//! - `expect N` tells the consumers the total number of messages.
//! - `count` prints `count N`, the messages that this process has confirmed or received.
//!
//! The end of standard input means that the driver is gone, and aborts the run.

use std::io::{BufRead, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Counters that the threads of a run share. Relaxed ordering is enough, because no decision
/// compares two of them.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The start time, or 0 while it is unknown.
    pub(super) start_ns: AtomicU64,
    /// The total number of messages, or `u64::MAX` while it is unknown.
    pub(super) expect: AtomicU64,
    /// Messages sent.
    pub(super) sent: AtomicU64,
    /// Messages confirmed.
    pub(super) confirmed: AtomicU64,
    /// Distinct messages received.
    pub(super) received: AtomicU64,
    /// Set by a thread that fails, to stop the others.
    pub(super) abort: AtomicBool,
}

impl Shared {
    pub(super) fn new() -> Shared {
        Shared {
            expect: AtomicU64::new(u64::MAX),
            ..Shared::default()
        }
    }

    /// Executes the commands from `input` until it ends. `count` writes `counter` to `output`.
    pub(super) fn serve_commands(
        &self,
        mut input: impl BufRead,
        counter: &AtomicU64,
        mut output: impl Write,
    ) {
        const MAX_LINE_BYTES: usize = 1024;
        loop {
            let mut line = String::new();
            match std::io::Read::take(&mut input, MAX_LINE_BYTES as u64).read_line(&mut line) {
                Ok(0) | Err(_) => break,
                Ok(MAX_LINE_BYTES) => {
                    errln!(
                        "packhorse: a control command must be shorter than {MAX_LINE_BYTES} bytes"
                    );
                    break;
                }
                Ok(length) => line.truncate(line[..length].trim_end().len()),
            }

            let (word, number) = line.split_once(' ').unwrap_or((&line, ""));
            match (word, number.parse()) {
                ("start", Ok(at)) => self.start_ns.store(at, Ordering::Relaxed),
                ("expect", Ok(count)) => self.expect.store(count, Ordering::Relaxed),
                ("count", _) => {
                    let written = writeln!(output, "count {}", counter.load(Ordering::Relaxed));
                    if written.and_then(|()| output.flush()).is_err() {
                        break;
                    }
                }
                _ => errln!("packhorse: unknown control command: {line}"),
            }
        }
        self.abort.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_followed_and_their_end_ends_us() {
        let shared = Shared::new();
        shared.confirmed.store(17, Ordering::Relaxed);
        let mut said = Vec::new();
        shared.serve_commands(
            &b"start 5\ncount\nexpect 9\n"[..],
            &shared.confirmed,
            &mut said,
        );
        assert_eq!(String::from_utf8(said).unwrap(), "count 17\n");
        let load = |a: &AtomicU64| a.load(Ordering::Relaxed);
        assert_eq!((load(&shared.start_ns), load(&shared.expect)), (5, 9));
        assert!(shared.abort.load(Ordering::Relaxed));
    }
}
