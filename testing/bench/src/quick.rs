//! The first figure: one producer with many unconfirmed, one consumer, persistent messages, separate processes over TCP.
//!
//! The broker is a real process on a fresh data directory. Its resource use comes from the operating system, and its
//! flush count from its own status. The clients check every message, and a run fails if one is lost, duplicated or
//! reordered.

use crate::load::Load;
use crate::monotonic_ns;
use crate::probe;
use crate::stats::{Range, report};
use crate::system::{Running, System, text};
use crate::usage::{self, Snapshot};
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

#[derive(Args)]
pub(crate) struct Options {
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Messages in each round
    #[arg(long, default_value_t = 500_000)]
    count: u64,
    /// Bytes of a message's body
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Unconfirmed messages at most, and the consumer's credit
    #[arg(long, default_value_t = 1024)]
    window: u32,
    /// Rounds, each on a fresh data directory
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Print JSON only
    #[arg(long)]
    json: bool,
    /// Run each round also with a rule that copies every message to a second queue, and compare
    #[arg(long, conflicts_with = "json")]
    copying_rule: bool,
    /// Run each round also on a queue that retains its messages, and compare
    #[arg(long, conflicts_with_all = ["json", "copying_rule"])]
    retention: bool,
}

/// The route of a round's messages.
#[derive(Clone, Copy, PartialEq)]
enum Route {
    Plain,
    /// A rule copies them to a second queue. That has no consumer, so the clients do the same work.
    CopyingRule,
    /// After the acknowledgement, to the retained messages of the queue.
    Retention,
}

/// Runs the rounds and prints each, then the medians.
pub(crate) fn run(options: &Options) -> Result<(), String> {
    if options.copying_rule {
        return compare(options, Route::CopyingRule, "a copying rule");
    }
    if options.retention {
        return compare(options, Route::Retention, "retention");
    }

    let mut rounds = Vec::new();
    for number in 1..=options.rounds {
        let round = round(options, Route::Plain)?;
        if !options.json {
            println!("round {number}: {}", line(&round));
        }
        rounds.push(round);
    }

    let median = |name: &str| {
        let all = rounds
            .iter()
            .filter_map(|round| round[name].as_f64())
            .collect();
        Range::of(all).map(|range| range.median)
    };

    let names = [
        "per_second",
        "cpu_us",
        "flushes_per_1000",
        "confirm_p50_us",
        "confirm_p99_us",
        "raw_flush_us",
        "rss_mib",
    ];

    let medians: Value = names
        .iter()
        .map(|name| (name.to_string(), json!(median(name))))
        .collect::<serde_json::Map<_, _>>()
        .into();
    if options.json {
        println!("{}", json!({ "rounds": rounds, "median": medians }));
    } else {
        println!("median:  {}", line(&medians));
    }
    Ok(())
}

/// Alternates rounds without and with a feature, and prints the medians and their ranges.
fn compare(options: &Options, route: Route, feature: &str) -> Result<(), String> {
    if options.rounds == 0 {
        return Err("--rounds must be at least 1".into());
    }

    let mut plain = Vec::new();
    let mut changed = Vec::new();
    for _ in 0..options.rounds {
        plain.push(round(options, Route::Plain)?);
        changed.push(round(options, route)?);
    }

    let figure = |round: &Value, name: &str| round[name].as_f64().unwrap_or(0.0);
    for (case, rounds) in [("B2", &plain), (&format!("B2 with {feature}"), &changed)] {
        for (name, unit) in [
            ("per_second", "messages per second"),
            ("cpu_us", "broker CPU µs per message"),
            ("written_bytes", "bytes written per message"),
        ] {
            let values = rounds.iter().map(|round| figure(round, name));
            report(&format!("{case}: {unit}"), values);
        }
    }

    for (name, what) in [("per_second", "rates"), ("written_bytes", "bytes written")] {
        let ratios = changed
            .iter()
            .zip(&plain)
            .map(|(changed, plain)| figure(changed, name) / figure(plain, name));
        let label = format!("ratio of {what}, with {feature} to without");
        report(&label, ratios);
    }
    Ok(())
}

fn prepare(options: &Options, broker: &Running, route: Route) -> Result<(), String> {
    let line = match route {
        Route::Plain => return Ok(()),
        Route::CopyingRule => "forward create copy --from=bench --to=copies",
        Route::Retention => "queue create bench --retain=24h",
    };

    let http = broker.http().ok_or("the broker has no management API")?;
    let mut command = Command::new(&options.broker);
    command.args(line.split(' '));
    command.arg(format!("--url={http}"));
    text(&mut command)?;
    Ok(())
}

/// Returns a number from a section of the broker's status.
fn status_number(broker: &Running, section: &str, name: &str) -> Result<u64, String> {
    let status = broker.status()?.unwrap_or_default();
    status[section][name]
        .as_u64()
        .ok_or_else(|| format!("the status names no {name}: {status}"))
}

fn line(round: &Value) -> String {
    let figure = |name: &str| round[name].as_f64().unwrap_or(0.0);
    format!(
        "{:.0} msg/s confirmed and acknowledged, broker {:.2} µs CPU/message, {:.1} fdatasyncs/1,000 confirms, confirm p50 {:.0} µs p99 {:.0} µs (raw flush p50 {:.0} µs), RSS {:.0} MiB",
        figure("per_second"),
        figure("cpu_us"),
        figure("flushes_per_1000"),
        figure("confirm_p50_us"),
        figure("confirm_p99_us"),
        figure("raw_flush_us"),
        figure("rss_mib")
    )
}

/// Fails unless the route's extra work was done for all `count` messages.
fn check_route(broker: &Running, route: Route, count: u64) -> Result<(), String> {
    if route == Route::CopyingRule && status_number(broker, "totals", "depth")? < count {
        return Err("the rule did not copy every message: the run is void".into());
    }
    if route == Route::Retention && broker.get("queues/bench")?["retained"] != count {
        return Err("the queue did not retain every message: the run is void".into());
    }
    Ok(())
}

fn round(options: &Options, route: Route) -> Result<Value, String> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)
        .map_err(|error| error.to_string())?;
    let raw = probe::flushes(dir.path(), 4096, 1, Duration::from_secs(1))
        .map_err(|error| format!("probe: {error}"))?;
    let system = System::Ours {
        binary: options.broker.clone(),
        arguments: Vec::new(),
    };
    let (broker, addresses) = system.start(dir.path(), &["bench".to_string()])?;
    prepare(options, &broker, route)?;

    let arguments = [
        format!("--count={}", options.count),
        format!("--size={}", options.size),
        format!("--window={}", options.window),
        format!("--credit={}", options.window),
        "--run=1".to_string(),
    ];

    let load = |who| Load::start(&options.broker, who, &broker, &addresses, &arguments);
    let mut consumer = load("consumer")?;
    let mut producer = load("producer")?;
    let flushes = || status_number(&broker, "store", "flushes");
    let written_before = status_number(&broker, "store", "written_bytes")?;
    let flushed = flushes()?;
    let before = Snapshot::take()?;

    let start = monotonic_ns();
    consumer.begin(start)?;
    producer.begin(start)?;

    let produced = producer.end()?;
    let consumed = consumer.end()?;
    let seconds = (monotonic_ns() - start) as f64 / 1e9;
    let flushed = flushes()? - flushed;
    let after = Snapshot::take()?;
    if produced.violated || consumed.violated {
        return Err(format!(
            "the history is wrong: {} {}",
            produced.figures, consumed.figures
        ));
    }

    if flushed == 0 {
        return Err("the broker confirmed without a single flush: the run is void".into());
    }
    check_route(&broker, route, options.count)?;
    let written = status_number(&broker, "store", "written_bytes")? - written_before;
    let count = options.count as f64;
    let latency = &produced.figures["producer"]["confirm_us"];
    Ok(json!({
        "per_second": count / seconds,
        "cpu_us": after.cpu_us(&before, broker.pid) / count,
        "flushes_per_1000": flushed as f64 * 1000.0 / count,
        "written_bytes": written as f64 / count,
        "confirm_p50_us": latency["p50"],
        "confirm_p99_us": latency["p99"],
        "raw_flush_us": raw.p50_us,
        "rss_mib": usage::rss_mib(&after.family(broker.pid)),
    }))
}
