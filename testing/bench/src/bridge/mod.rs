//! Benchmarks of bridges, and tests of bridges to other brokers.

mod capacity;
mod catalog;
mod changes;
mod client;
mod cluster;
mod foreign;
mod scale;
mod slow_link;
mod throughput;

use crate::load::Load;
use crate::stats::{print_target, report};
use crate::system::{Running, System, text};
use crate::{monotonic_ns, pause};
use clap::{Args, ValueEnum};
use packhorse_test_support::Wait;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// B12: eight queues at 0 and 20 ms round trip, with one of them full, and with a link that is cut
    Throughput,
    /// Memory, reconnect time and idle CPU time with many queues
    Scale,
    /// A cluster with many definitions: the time to join, the cost of a reconnect, and idle CPU time
    Catalog,
    /// Declare, bind and delete on three nodes: the rate, the pause after the leader's kill, and memory with a node down
    Changes,
    /// CPU time per message of three nodes against one broker, with the clients at the home and elsewhere
    Capacity,
    /// Four consumers fetch 37 MB from another of three nodes over 20 Mbit/s, beside RabbitMQ
    SlowLink,
    /// Push to and pull from Artemis, Classic and RabbitMQ, with a cut and a kill
    Foreign,
}

#[derive(Args)]
pub(crate) struct Options {
    /// What to run
    #[arg(value_enum, default_values = ["throughput", "scale", "catalog"])]
    parts: Vec<Part>,
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Another `packhorse` binary to compare the throughput with
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// The folder of the peers' scripts
    #[arg(long, value_name = "DIR", default_value = "testing/bench/peers")]
    peers: PathBuf,
    /// The other brokers, or none; throughput is compared with artemis only, and changes and slow-link with rabbitmq
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "artemis,classic,rabbitmq"
    )]
    with: Vec<String>,
    /// Rounds: each case once with each system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure each case
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Seconds of warm-up after a start [default: 3; 20 for Artemis]
    #[arg(long)]
    warmup: Option<u64>,
    /// The smaller number of queues for `scale`; the larger is ten times that
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    queues: u64,
    /// The larger number of definitions for `catalog`; the smaller is a fifth of that
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(5..=250_000))]
    definitions: u64,
    /// The number of short-lived queues for `changes`
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..))]
    short_lived: u64,
    /// Where the brokers keep their data
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<(), String> {
    options.parts.iter().try_for_each(|part| match part {
        Part::Throughput => throughput::run(options),
        Part::Scale => scale::run(options),
        Part::Catalog => catalog::run(options),
        Part::Changes => changes::run(options),
        Part::Capacity => capacity::run(options),
        Part::SlowLink => slow_link::run(options),
        Part::Foreign => foreign::run(options),
    })
}

impl Options {
    fn temporary(&self) -> Result<TempDir, String> {
        let dir = tempfile::Builder::new()
            .prefix("packhorse-bench")
            .tempdir_in(&self.dir);
        dir.map_err(|error| format!("{}: {error}", self.dir.display()))
    }

    fn ours(&self) -> System {
        System::Ours {
            binary: self.broker.clone(),
            arguments: Vec::new(),
        }
    }

    fn start_ours(&self, dir: &Path) -> Result<Running, String> {
        Ok(self.ours().start(dir, &[])?.0)
    }

    /// Runs an administrative command of Packhorse.
    fn cli(&self, broker: &Running, line: &str) -> Result<Value, String> {
        let url = broker.http().ok_or("only Packhorse takes commands")?;
        let output = text(
            Command::new(&self.broker)
                .args(words(line))
                .args(["--json", "--url", url]),
        )?;
        serde_json::from_str(&output).map_err(|error| format!("{line}: {error}"))
    }

    /// Sends `count` messages, spread over the addresses.
    fn send(
        &self,
        broker: &Running,
        addresses: &[String],
        count: u64,
        size: u64,
    ) -> Result<(), String> {
        let line = format!(
            "--role producer --count {count} --size {size} --connections {}",
            addresses.len()
        );
        let ended = Load::at_once(&self.broker, broker, addresses, &words(&line))?;
        if ended.violated {
            Err(format!("sending failed: {}", ended.figures))
        } else {
            Ok(())
        }
    }

    /// Receives what [`Options::send`] sent to one address, and returns the violations by kind.
    fn receive(
        &self,
        broker: &Running,
        address: &[String],
        count: u64,
        size: u64,
    ) -> Result<Value, String> {
        let arguments = words(&format!("--count {count} --size {size}"));
        let mut consumer = Load::start(&self.broker, "consumer", broker, address, &arguments)?;
        consumer.begin(monotonic_ns())?;
        Ok(consumer.end()?.figures["consumer"]["violations"].take())
    }
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

/// Returns whether there is no violation other than the allowed kinds.
fn is_clean(violations: &Value, allowed: &[&str]) -> bool {
    violations.as_object().is_some_and(|kinds| {
        kinds
            .iter()
            .all(|(kind, count)| count == 0 || allowed.contains(&&**kind))
    })
}

/// Waits until the total depth of a Packhorse broker satisfies a condition.
fn await_depth(broker: &Running, holds: impl Fn(u64) -> bool) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let status = broker.status()?.unwrap_or_default();
        if status["totals"]["depth"].as_u64().is_some_and(&holds) {
            return Ok(());
        }
        if started.elapsed() > Duration::from_secs(120) {
            return Err(format!(
                "messages are stuck: {} {}",
                status["totals"], status["alarms"]
            ));
        }
        // Each request costs the broker time for every queue.
        pause((started.elapsed() / 20).clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
}

/// Waits until a node is connected to the two others, and all three are current voters.
fn await_cluster(node: &Running) -> Result<(), String> {
    let count = |list: &Value, holds: fn(&&Value) -> bool| {
        list.as_array().into_iter().flatten().filter(holds).count()
    };

    let mut status = Value::Null;
    let has_formed = Wait::up_to(Duration::from_secs(120))
        .every_ms(50)
        .try_until::<String>(|| {
            status = node.get("cluster")?;
            let peers = count(&status["peers"], |peer| peer["state"] == "up");
            let voters = count(&status["log"]["members"], |member| {
                member["voter"] == true && member["current"] == true
            });
            Ok(peers == 2 && voters == 3)
        })?;

    if !has_formed {
        return Err(format!("the cluster has not formed: {status}"));
    }
    Ok(())
}
