//! AMQP 0-9-1 with RabbitMQ's PerfTest: B2 and B3 beside RabbitMQ, and the cost of many bindings.

use crate::java::{self, PEERS, Seconds};
use crate::stats::{print_target, report, rotation};
use crate::system::{Running, System, text};
use crate::usage::Snapshot;
use clap::Args;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

const COMMON: &str =
    "--size 1024 --flag persistent --auto-delete false --qos 1000 --multi-ack-every 100";
pub(crate) const B2: &str = "--queue bench --confirm 1024";
pub(crate) const B3: &str = "--queue-pattern bench-%d --queue-pattern-from 1 --queue-pattern-to 8 --producers 64 --consumers 8 --confirm 1";
const ROUTED_MESSAGES: u32 = 200_000;

#[derive(Args)]
pub(crate) struct Options {
    /// The cases to run
    #[arg(value_parser = ["B2", "B3", "bindings"], default_values = ["B2", "B3", "bindings"])]
    cases: Vec<String>,
    /// The binary of the broker
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Seconds of load before it, in which the JVM compiles
    #[arg(long, default_value_t = 20)]
    warm_up: u16,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let ours = System::Ours {
        binary: options.broker.clone(),
        arguments: Vec::new(),
    };
    for case in &options.cases {
        match case.as_str() {
            "bindings" => compare_bindings(options, &ours)?,
            _ => compare_rates(options, &ours, case)?,
        }
    }
    Ok(())
}

/// Returns the command that runs PerfTest with persistent messages of 1 KiB.
pub(crate) fn client(uri: &str, flags: &str) -> Command {
    let mut command = java::client("rabbitmq");
    command.args(["--uri", uri]);
    command.args(COMMON.split(' ')).args(flags.split(' '));
    command
}

pub(crate) fn plain_uri(broker: &Running) -> String {
    format!("amqp://guest:guest@{}", broker.amqp)
}

/// Compares our rate with that of RabbitMQ's quorum and classic queues. Ratios are taken within rounds.
fn compare_rates(options: &Options, ours: &System, case: &str) -> Result<(), Box<dyn Error>> {
    let peer = System::peer(Path::new(PEERS), "rabbitmq")?;
    let systems = [(ours, "quorum"), (&peer, "quorum"), (&peer, "classic")];

    let mut rounds = vec![[0.0; 3]; options.rounds.into()];
    for (round, rates) in rounds.iter_mut().enumerate() {
        for index in rotation(round, systems.len()) {
            let (system, kind) = systems[index];
            let rate = mean_rate(options, system, kind, case)?;
            println!(
                "round {}, {case}, {} {kind}: {rate:.0} msg/s",
                round + 1,
                system.name()
            );
            rates[index] = rate;
        }
    }

    for (index, (system, kind)) in systems.iter().enumerate() {
        let rates = rounds.iter().map(|rates| rates[index]);
        report(&format!("{case}, {} {kind}, msg/s", system.name()), rates);
    }

    for (index, target) in [(1, 3.0), (2, 1.0)] {
        let (_, kind) = systems[index];
        let ratios = rounds.iter().map(|rates| rates[0] / rates[index]);
        let ratio = report(&format!("{case}, ratio to {kind} queues"), ratios);
        print_target(&format!("{target} × {kind} queues"), ratio >= target);
    }
    Ok(())
}

/// Runs PerfTest against a new broker, and returns the mean rate of deliveries after the warm-up.
fn mean_rate(
    options: &Options,
    system: &System,
    queue_type: &str,
    case: &str,
) -> Result<f64, Box<dyn Error>> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)?;
    let (broker, _) = system.start(dir.path(), &[])?;

    let shape = if case == "B2" { B2 } else { B3 };
    let flags = format!("{shape} --queue-args x-queue-type={queue_type}");
    let seconds = Seconds {
        warm_up: options.warm_up,
        measured: options.seconds,
    };

    let mut perf_test = client(&plain_uri(&broker), &flags);
    Ok(java::measure(&mut perf_test, seconds, &[broker.pid])?.per_second)
}

fn compare_bindings(options: &Options, ours: &System) -> Result<(), Box<dyn Error>> {
    let mut ratios = Vec::new();
    for round in 1..=options.rounds {
        let few = routing_cost(options, ours, 100)?;
        let many = routing_cost(options, ours, 100_000)?;
        println!(
            "round {round}, CPU time per message: {few:.1} µs with 100 bindings, {many:.1} µs with 100,000"
        );
        ratios.push(many / few);
    }

    print_target(
        "at most 2",
        report("bindings, ratio of CPU time", ratios) <= 2.0,
    );
    Ok(())
}

/// Returns the broker's microseconds for a message that matches one of so many bindings, most of them with wildcards.
fn routing_cost(options: &Options, ours: &System, bindings: usize) -> Result<f64, Box<dyn Error>> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)?;
    let (broker, _) = ours.start(dir.path(), &[])?;
    let file = dir.path().join("definitions.toml");
    let keys = ["order.N.new", "order.N.*", "*.N.#", "#.N"]
        .iter()
        .cycle()
        .zip(0..bindings)
        .map(|(key, number)| key.replace('N', &number.to_string()));

    let tables = keys.map(|key| {
        format!("[[binding]]\nsource = 'amq.topic'\ndestination = 'bench'\nkey = '{key}'\n")
    });
    std::fs::write(
        &file,
        tables
            .chain(["[[queue]]\nname = 'bench'".into()])
            .collect::<String>(),
    )?;
    text(
        Command::new(&options.broker)
            .args([
                "definitions",
                "import",
                "--url",
                broker.http().ok_or("no HTTP listener")?,
            ])
            .arg(file),
    )?;

    let before = Snapshot::take()?;
    let route =
        "--predeclared --skip-binding-queues --exchange amq.topic --routing-key order.41.new";
    let limits = format!("--pmessages {ROUTED_MESSAGES} --cmessages {ROUTED_MESSAGES} --time 120");
    let flags = format!("{B2} {route} {limits}");
    text(&mut client(&plain_uri(&broker), &flags))?;

    let cpu_us = Snapshot::take()?.cpu_us(&before, broker.pid);
    Ok(cpu_us
        / broker.get("queues/bench")?["enqueued_total"]
            .as_f64()
            .filter(|count| *count > 0.0)
            .ok_or("no message was routed")?)
}
