//! B7 and B8: one deep queue is filled, survives two restarts and is drained.

use super::broker::{Broker, numbered, receive};
use super::{Options, Part, Result, Results};
use crate::system::System;
use packhorse_client::{Consumer, Producer};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// RabbitMQ loses a queue if it is killed within a second of the declaration.
const DECLARATION_TIME: Duration = Duration::from_secs(2);

pub(super) async fn run(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let count = options.messages.unwrap_or(5_000_000);
    let size = options.size.unwrap_or(1024);
    let mut broker = Broker::start(options, system)?;
    let address = &broker.declare("deep", 1)?[0];
    tokio::time::sleep(DECLARATION_TIME).await;

    let fifth = count / 5;
    let mut figures = Vec::new();
    for (name, numbers) in [
        ("first fifth", 0..fifth),
        ("middle", fifth..4 * fifth),
        ("last fifth", 4 * fifth..count),
    ] {
        figures.push((
            format!("Sent per second, {name}"),
            broker.fill(address, numbers, size).await?,
        ));
    }

    figures.push(("Peak RSS while filling, MiB".into(), broker.peak_rss_mib()?));
    if options.parts.contains(&Part::B8) {
        broker = restart_twice(broker, address, results).await?;
    }

    figures.push((
        "Drained per second".into(),
        drain(&broker, address, count, size, !system.is_peer()).await?,
    ));
    figures.push(("Peak RSS when drained, MiB".into(), broker.peak_rss_mib()?));
    if options.parts.contains(&Part::B7) {
        for (measure, value) in figures.iter() {
            results.add(Part::B7, measure, *value);
        }
    }
    Ok(())
}

async fn restart_twice(broker: Broker, address: &str, results: &mut Results) -> Result<Broker> {
    let (mut broker, seconds) = broker.restart(address).await?;
    results.add(Part::B8, "First delivery after SIGKILL, s", seconds);
    results.add(
        Part::B8,
        "Peak RSS of that start, MiB",
        broker.peak_rss_mib()?,
    );
    broker.running.stop()?;
    let (broker, seconds) = broker.restart(address).await?;
    results.add(Part::B8, "First delivery after a shutdown, s", seconds);
    Ok(broker)
}

/// Returns the messages per second. Each must arrive once.
async fn drain(
    broker: &Broker,
    address: &str,
    count: u32,
    size: u32,
    in_order: bool,
) -> Result<f64> {
    let producer = broker.session().await?.producer(address).await?;
    let started = Instant::now();
    let mut consumers = JoinSet::new();
    for _ in 0..4 {
        consumers.spawn(receive_below(
            broker.session().await?.consumer(address).await?,
            count,
        ));
    }

    let received = tokio::select! {
        received = consumers.join_all() => received.into_iter().collect::<Result<Vec<_>>>()?,
        error = keep_publishing(&producer, count, size) => return Err(error.into()),
    };
    let rate = f64::from(count) / started.elapsed().as_secs_f64();
    if in_order && !received.iter().all(|numbers| numbers.is_sorted()) {
        return Err("a consumer received messages out of order".into());
    }

    let mut numbers = received.concat();
    numbers.sort();
    if !numbers.iter().copied().eq(0..count) {
        return Err(format!(
            "messages were lost or duplicated: {} of {count} arrived",
            numbers.len()
        )
        .into());
    }
    Ok(rate)
}

async fn receive_below(consumer: Consumer, end: u32) -> Result<Vec<u32>> {
    let mut numbers = Vec::new();
    loop {
        match receive(&consumer).await? {
            number if number < end => numbers.push(number),
            _ => return Ok(numbers),
        }
    }
}

/// Sends 5,000 messages per second.
async fn keep_publishing(producer: &Producer, number: u32, size: u32) -> packhorse_client::Error {
    let batch = vec![numbered(number, size); 250];
    let mut interval = tokio::time::interval(Duration::from_millis(50));
    loop {
        interval.tick().await;
        if let Err(error) = producer.send_all(&batch).await {
            return error;
        }
    }
}
