//! Packhorse's disk use with default settings, and what compaction costs a confirm.

use super::Result;
use super::broker::{Broker, expect, numbered};
use std::time::{Duration, Instant};

const WAITING: &str = "waiting";
const TRAFFIC: &str = "traffic";
const TRAFFIC_BYTES: u32 = 64 << 10;
/// The time within which the broker must have returned the space.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

pub(super) const SCATTERED_LIMIT_MIB: f64 = 768.0;
pub(super) const DRAINED_LIMIT_MIB: f64 = 256.0;

/// Sends `traffic_mib` that are consumed at once, in 40 rounds. Each round also leaves `count` messages of `size` bytes waiting.
async fn scatter(broker: &Broker, traffic_mib: u32, count: u32, size: u32) -> Result<()> {
    let messages = traffic_mib * ((1 << 20) / TRAFFIC_BYTES) / 40;
    let session = broker.session().await?;
    let consumer = session.consumer(TRAFFIC).await?;
    for round in 0..40 {
        broker
            .fill(WAITING, round * count..(round + 1) * count, size)
            .await?;
        broker.fill(TRAFFIC, 0..messages, TRAFFIC_BYTES).await?;
        for number in 0..messages {
            expect(&consumer, number).await?;
        }
    }
    Ok(consumer.close().await?)
}

/// Returns the MiB in use once they are within the limit, or at the deadline.
async fn settled_mib(broker: &Broker, limit_mib: f64) -> Result<f64> {
    let started = Instant::now();
    while broker.disk_mib()? > limit_mib && started.elapsed() < DEADLINE {
        tokio::time::sleep(POLL).await;
    }
    broker.disk_mib()
}

/// Returns the MiB in use with 40 rounds of `count` small messages waiting among the traffic, less twice their size, and the
/// MiB in use after these are consumed too.
pub(super) async fn scattered_and_drained(
    broker: Broker,
    traffic_mib: u32,
    count: u32,
) -> Result<(f64, f64)> {
    scatter(&broker, traffic_mib, count, 256).await?;
    let allowed_mib = 2.0 * f64::from(40 * count * 256) / f64::from(1 << 20);
    let scattered = settled_mib(&broker, SCATTERED_LIMIT_MIB + allowed_mib).await? - allowed_mib;
    let consumer = broker.session().await?.consumer(WAITING).await?;
    for number in 0..40 * count {
        expect(&consumer, number).await?;
    }
    consumer.close().await?;
    Ok((scattered, settled_mib(&broker, DRAINED_LIMIT_MIB).await?))
}

/// Returns the 99th percentile of confirms, in µs, for one message at a time.
async fn confirm_p99_us(broker: &Broker, duration: Duration) -> Result<f64> {
    let producer = broker.session().await?.producer("probe").await?;
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < duration {
        let message = numbered(times.len() as u32, 3 << 10);
        let sent = Instant::now();
        producer.send(message).await?;
        times.push(sent.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() * 99 / 100].as_secs_f64() * 1e6)
}

/// Returns the confirm p99 in µs without and with compaction running, and the MiB that it wrote meanwhile.
pub(super) async fn confirms_beside_compaction(
    broker: Broker,
    traffic_mib: u32,
    duration: Duration,
) -> Result<(f64, f64, f64)> {
    let written = || -> Result<u64> {
        let status = broker.running.status()?.ok_or("the broker has no status")?;
        Ok(status["compaction"]["written_bytes"]
            .as_u64()
            .ok_or("the status has no compaction counters")?)
    };

    // Every segment is full until the traffic is consumed, and a quarter live afterwards.
    let rounds = traffic_mib / 4;
    let session = broker.session().await?;
    let waiting = session.producer(WAITING).await?;
    let traffic = session.producer(TRAFFIC).await?;

    for round in 0..rounds {
        waiting
            .send_all((0..16).map(|number| numbered(number, TRAFFIC_BYTES)))
            .await?;
        traffic
            .send_all((round * 48..(round + 1) * 48).map(|number| numbered(number, TRAFFIC_BYTES)))
            .await?;
    }

    let before = written()?;
    let without = confirm_p99_us(&broker, duration).await?;
    if written()? > before {
        return Err("compaction ran during the measurement without it".into());
    }

    let consumer = session.consumer(TRAFFIC).await?;
    for number in 0..rounds * 48 {
        expect(&consumer, number).await?;
    }

    // Compaction runs at full speed on a quiet log, and could finish before the measurement.
    let started = Instant::now();
    while written()? == before && started.elapsed() < DEADLINE {
        confirm_p99_us(&broker, POLL).await?;
    }

    let before = written()?;
    let with = confirm_p99_us(&broker, duration).await?;
    match written()? - before {
        0 => Err("compaction did not run during the measurement with it".into()),
        bytes => Ok((without, with, bytes as f64 / f64::from(1 << 20))),
    }
}
