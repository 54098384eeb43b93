//! What retained messages cost in memory, at a restart and in a trace, and how fast they replay.

use super::broker::{Broker, expect, numbered};
use super::{Options, Part, Result, Results};
use crate::stats;
use crate::system::{System, text};
use std::ops::Range;
use std::process::Command;
use std::time::Instant;

const QUEUE: &str = "orders";
const TARGET: &str = "replayed";
/// Holds one message, whose delivery ends a restart.
const PROBE: &str = "probe";
/// Maximum messages that wait at a time, so that a backlog does not count as the cost of retention.
const BATCH: u32 = 20_000;
const RESTARTS: u32 = 3;
const TRACES: u32 = 21;

pub(super) async fn run(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let count = options.messages.unwrap_or(10_000_000);
    let rate = replay(options, system, count / 10).await?;
    results.add(Part::Retention, "Replayed and received per second", rate);
    if system.is_peer() {
        return Ok(());
    }

    let few = measure_costs(options, system, count / 10).await?;
    let many = measure_costs(options, system, count).await?;
    for ((name, few), (_, many)) in few.into_iter().zip(many) {
        let measure = format!("{name}, {} retained", count / 10);
        results.add(Part::Retention, &measure, few);
        results.add(Part::Retention, &format!("{name}, {count} retained"), many);
        results.add(Part::Retention, &format!("{name}, ratio"), many / few);
    }
    Ok(())
}

/// Starts a broker that has retained `count` acknowledged messages.
async fn start(options: &Options, system: &System, count: u32) -> Result<Broker> {
    let mut system = system.clone();
    if let System::Peer { name, settings, .. } = &mut system {
        if name != "artemis-embedded" {
            return Err("of the peers, only artemis-embedded can replay".into());
        }
        settings.push(("ARTEMIS_RETENTION", "true".into()));
    }

    let broker = Broker::start(options, &system)?;
    if !system.is_peer() {
        command(
            options,
            &broker,
            &["queue", "create", QUEUE, "--retain=24h"],
        )?;
    }

    for first in (0..count).step_by(BATCH as usize) {
        let numbers = first..count.min(first + BATCH);
        pass_through(&broker, numbers, options.size.unwrap_or(256)).await?;
    }
    Ok(broker)
}

async fn pass_through(broker: &Broker, numbers: Range<u32>, size: u32) -> Result<()> {
    let connection = broker.client()?.connect().await?;
    let session = connection.session().await?;
    let message = |number| numbered(number, size).with_id(format!("order-{number}"));
    session
        .producer(QUEUE)
        .await?
        .send_all(numbers.clone().map(message))
        .await?;

    let consumer = session.consumer(QUEUE).await?;
    for number in numbers {
        expect(&consumer, number).await?;
    }
    consumer.close().await?;
    Ok(connection.close().await?)
}

fn command(options: &Options, broker: &Broker, words: &[&str]) -> Result<()> {
    let http = broker
        .running
        .http()
        .ok_or("the broker has no management API")?;
    text(
        Command::new(&options.broker)
            .args(words)
            .args(["--url", http]),
    )?;
    Ok(())
}

/// Returns the messages per second from the request until a consumer has them all, in order.
async fn replay(options: &Options, system: &System, count: u32) -> Result<f64> {
    let broker = start(options, system, count).await?;
    let consumer = broker.session().await?.consumer(TARGET).await?;

    let started = Instant::now();
    if system.is_peer() {
        std::fs::write(broker.dir.path().join("data/replay"), "")?;
    } else {
        let words = [
            "queue",
            "replay",
            QUEUE,
            "--since=24h",
            "--to",
            TARGET,
            "--no-wait",
        ];
        command(options, &broker, &words)?;
    }

    for number in 0..count {
        expect(&consumer, number).await?;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

async fn measure_costs(
    options: &Options,
    system: &System,
    count: u32,
) -> Result<[(&'static str, f64); 5]> {
    let mut broker = start(options, system, count).await?;
    broker.fill(PROBE, 0..1, 4).await?;
    let filling_mib = broker.peak_rss_mib()?;

    let mut restarts = Vec::new();
    for _ in 0..RESTARTS {
        let (restarted, seconds) = broker.restart(PROBE).await?;
        broker = restarted;
        restarts.push(seconds * 1e3);
    }

    let retained = &broker.running.get(&format!("queues/{QUEUE}"))?["retained"];
    if *retained != count {
        return Err(
            format!("{retained} of {count} messages are retained; is the disk full?").into(),
        );
    }

    let mut traces = Vec::new();
    for index in 0..TRACES {
        traces.push(trace_ms(&broker, count / TRACES * index)?);
    }

    let median = |values| stats::Range::of(values).map_or(0.0, |range| range.median);
    Ok([
        ("Peak RSS while filling, MiB", filling_mib),
        (
            "Peak RSS of a restart and the traces, MiB",
            broker.peak_rss_mib()?,
        ),
        ("Disk, MiB", broker.disk_mib()?),
        ("First delivery after SIGKILL, ms", median(restarts)),
        ("Trace by id, ms", median(traces)),
    ])
}

fn trace_ms(broker: &Broker, number: u32) -> Result<f64> {
    let started = Instant::now();
    let trace = broker.running.get(&format!("trace?id=order-{number}"))?;
    if trace["copies"].as_array().map(Vec::len) != Some(1) {
        return Err(format!("the trace must find one copy of message {number}: {trace}").into());
    }
    Ok(started.elapsed().as_secs_f64() * 1e3)
}
