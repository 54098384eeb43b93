//! B9 and B10: many queues or many connections, each with little traffic.

use super::broker::{Broker, expect, numbered};
use super::{Options, Part, Result, Results};
use crate::system::System;
use packhorse_client::{Connection, Consumer, Producer, Session};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Connections or queues that are opened at the same time.
const CONCURRENCY: usize = 100;
const WARM_UP_SECONDS: u32 = 3;

/// Both links of one queue.
#[derive(Clone)]
pub(super) struct Pair {
    pub(super) producer: Producer,
    pub(super) consumer: Consumer,
}

impl Pair {
    pub(super) async fn attach(session: Session, address: String) -> Result<Pair> {
        Ok(Pair {
            producer: session.producer(&*address).await?,
            consumer: session.consumer(&*address).await?,
        })
    }

    pub(super) async fn pass(&self, number: u32) -> Result<()> {
        self.producer.send(numbered(number, 1024)).await?;
        expect(&self.consumer, number).await
    }

    /// Passes messages on a schedule. Returns how long after its due time each one arrived.
    async fn run(self, first: Instant, period: Duration, count: u32) -> Result<Vec<Duration>> {
        let mut latencies = Vec::new();
        for number in 0..count {
            let due = first + period * number;
            tokio::time::sleep_until(due).await;
            self.pass(number).await?;
            latencies.push(due.elapsed());
        }
        Ok(latencies)
    }
}

pub(super) async fn many_queues(
    options: &Options,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let broker = Broker::start(options, system)?;
    // Declaring can block this thread for minutes, in which open connections would send no heartbeats.
    let started = Instant::now();
    let addresses = broker.declare("queue", options.queues)?;
    let declaring = started.elapsed();
    let mut sessions = Vec::new();
    for _ in 0..options.queues.min(100) {
        sessions.push(broker.session().await?);
    }

    let started = Instant::now() - declaring;
    let queues = sessions.into_iter().cycle().zip(addresses);
    let pairs =
        concurrently(queues.map(|(session, address)| Pair::attach(session, address))).await?;
    results.add(
        Part::B9,
        "Queues created per second",
        per_second(pairs.len(), started),
    );
    measure_load(options, Part::B9, &pairs, 1, results).await?;
    results.add(Part::B9, "Peak RSS, MiB", broker.peak_rss_mib()?);
    Ok(())
}

pub(super) async fn many_connections(
    options: &Options,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let broker = Broker::start(options, system)?;
    let active = (options.connections / 2).min(100);
    let addresses = broker.declare("idle", 10)?;
    let (_, pairs) = connect(&broker, &broker.declare("active", active)?, active).await?;
    let before = broker.idle_rss_kib().await?;
    let started = Instant::now();
    let (idle, _links) = connect(&broker, &addresses, options.connections - active).await?;
    let rate = per_second(idle.len(), started);
    results.add(Part::B10, "Connections opened per second", rate);

    let each_kib = (broker.idle_rss_kib().await? - before) / idle.len() as f64;
    results.add(Part::B10, "RSS per idle connection, KiB", each_kib);
    measure_load(options, Part::B10, &pairs, 50, results).await?;

    let started = Instant::now();
    let closes = idle
        .into_iter()
        .map(|connection| async move { Ok(connection.close().await?) });
    let closed = concurrently(closes).await?;
    let rate = per_second(closed.len(), started);
    results.add(Part::B10, "Connections closed per second", rate);
    results.add(Part::B10, "Peak RSS, MiB", broker.peak_rss_mib()?);
    Ok(())
}

/// Opens connections with one session and two links each, spread over the addresses.
pub(super) async fn connect(
    broker: &Broker,
    addresses: &[String],
    count: u32,
) -> Result<(Vec<Connection>, Vec<Pair>)> {
    let tasks = addresses
        .iter()
        .cycle()
        .take(count as usize)
        .map(|address| {
            let client = broker.client();
            let address = address.clone();
            async move {
                let connection = client?.connect().await?;
                let pair = Pair::attach(connection.session().await?, address).await?;
                Ok((connection, pair))
            }
        });
    Ok(concurrently(tasks).await?.into_iter().unzip())
}

pub(super) async fn concurrently<T: Send + 'static>(
    mut tasks: impl Iterator<Item: Future<Output = Result<T>> + Send + 'static>,
) -> Result<Vec<T>> {
    let mut running = tasks.by_ref().take(CONCURRENCY).collect::<JoinSet<_>>();
    let mut done = Vec::new();
    while let Some(result) = running.join_next().await {
        done.push(result??);
        if let Some(task) = tasks.next() {
            running.spawn(task);
        }
    }
    Ok(done)
}

async fn measure_load(
    options: &Options,
    part: Part,
    pairs: &[Pair],
    rate: u32,
    results: &mut Results,
) -> Result<()> {
    let seconds = options.seconds.unwrap_or(15);
    load(pairs, rate, WARM_UP_SECONDS.min(seconds)).await?;
    let started = Instant::now();
    let mut latencies = load(pairs, rate, seconds).await?;
    results.add(
        part,
        "Messages per second",
        per_second(latencies.len(), started),
    );
    latencies.sort_unstable();
    results.add(
        part,
        "End-to-end p99, ms",
        latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3,
    );
    Ok(())
}

/// Passes `rate` messages per second through each pair, evenly spaced. Returns their latencies.
async fn load(pairs: &[Pair], rate: u32, seconds: u32) -> Result<Vec<Duration>> {
    let started = Instant::now();
    let period = Duration::from_secs(1) / rate;
    let starts = (1..).map(|index| started + period * index / pairs.len() as u32);
    let tasks: JoinSet<_> = pairs
        .iter()
        .zip(starts)
        .map(|(pair, first)| pair.clone().run(first, period, rate * seconds))
        .collect();
    Ok(tasks
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>>>()?
        .concat())
}

fn per_second(count: usize, started: Instant) -> f64 {
    count as f64 / started.elapsed().as_secs_f64()
}
