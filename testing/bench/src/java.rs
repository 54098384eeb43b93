//! Measures a Java client that prints one line of rates per second, as PerfTest and
//! `peers/JmsLoad.java` do.

use crate::stats::Range;
use crate::usage::Snapshot;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub(crate) const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");

/// The seconds of one measurement.
#[derive(Clone, Copy)]
pub(crate) struct Seconds {
    /// In these the JVM compiles.
    pub(crate) warm_up: u16,
    pub(crate) measured: u16,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    /// Messages received per second.
    pub(crate) per_second: f64,
    /// The CPU time of all servers per message.
    pub(crate) server_us: f64,
    pub(crate) client_us: f64,
    /// The median over the seconds of their 99th percentile, if the client reports it.
    pub(crate) confirm_p99_us: Option<f64>,
}

impl std::fmt::Display for Sample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.0} msg/s; CPU per message {:.1} µs, and {:.1} µs in the client",
            self.per_second, self.server_us, self.client_us
        )?;
        if let Some(p99_us) = self.confirm_p99_us {
            write!(f, "; confirm p99 {:.1} ms", p99_us / 1e3)?;
        }
        Ok(())
    }
}

/// What a client has printed for one second.
#[derive(Debug, PartialEq)]
struct Second {
    received: f64,
    confirm_p99_us: Option<f64>,
}

impl Second {
    fn parse(line: &str) -> Option<Second> {
        let word_after = |label| line.split_once(label)?.1.split(' ').next();

        let received = word_after("received: ")?.parse().ok()?;
        // The latencies are the minimum, the median and three percentiles, as in `1/2/3/4/5`.
        let latencies = word_after("confirm latency: ");
        let p99 = latencies.and_then(|latencies| latencies.split('/').nth(4));
        Some(Second {
            received,
            confirm_p99_us: p99.and_then(|p99| p99.parse().ok()),
        })
    }
}

/// A client that is killed when it is dropped.
struct Client(Child);

impl Drop for Client {
    fn drop(&mut self) {
        // These fail only if the client has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the command that runs the Java client of the peer with this script.
pub(crate) fn client(script: &str) -> Command {
    let mut command = Command::new(Path::new(PEERS).join(script));
    command.arg("load");
    command
}

/// Runs a client for as long as the measurement takes. `servers` are the process ids of the brokers.
pub(crate) fn measure(
    client: &mut Command,
    seconds: Seconds,
    servers: &[u32],
) -> Result<Sample, String> {
    let spawned = client.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut client = Client(spawned.map_err(|error| format!("cannot start the client: {error}"))?);
    let output = BufReader::new(client.0.stdout.take().expect("the output is piped"));
    let lines = output.lines().map_while(Result::ok);
    let mut reports = lines.filter_map(|line| Second::parse(&line));

    reports.by_ref().take(seconds.warm_up.into()).for_each(drop);
    let before = Snapshot::take()?;
    let measured = Vec::from_iter(reports.by_ref().take(seconds.measured.into()));
    let after = Snapshot::take()?;

    let messages: f64 = measured.iter().map(|second| second.received).sum();
    if measured.len() < seconds.measured.into() || messages == 0.0 {
        return Err("the client has ended early, or has received nothing".into());
    }

    let server_us: f64 = servers.iter().map(|pid| after.cpu_us(&before, *pid)).sum();
    let p99s = measured.iter().filter_map(|second| second.confirm_p99_us);
    Ok(Sample {
        per_second: messages / f64::from(seconds.measured),
        server_us: server_us / messages,
        client_us: after.cpu_us(&before, client.0.id()) / messages,
        confirm_p99_us: Range::of(p99s.collect()).map(|range| range.median),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_both_clients_are_understood() {
        let perf_test = "id: test-1, time 2.001 s, sent: 950 msg/s, confirmed: 940 msg/s, \
                         nacked: 0 msg/s, received: 930 msg/s, min/median/75th/95th/99th consumer \
                         latency: 10/20/30/40/50 µs, confirm latency: 11/21/31/41/51 µs";
        let expected = |received, confirm_p99_us| {
            Some(Second {
                received,
                confirm_p99_us,
            })
        };

        assert_eq!(Second::parse(perf_test), expected(930.0, Some(51.0)));
        assert_eq!(Second::parse("received: 12.5 msg/s"), expected(12.5, None));
        assert_eq!(Second::parse("id: test-1, starting consumer #0"), None);
    }
}
