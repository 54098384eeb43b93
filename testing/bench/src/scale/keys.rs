//! The memory of what is never paged: the keys of a last-value queue, and empty queues.

use super::broker::{Broker, expect, numbered};
use super::crowd::concurrently;
use super::{Options, Part, Result, Results};
use crate::report::rounded;
use crate::stats::print_target;
use crate::system::{System, text};
use std::process::Command;

const QUEUE: &str = "backlog";

pub(super) async fn run(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let mut check = |count: u32, measure: &str, value: f64, limit: f64| {
        results.add(Part::Keys, &format!("{} {measure}", rounded(count.into())), value);
        print_target(&format!("at most {limit}"), value <= limit);
    };
    let keys = options.messages.unwrap_or(3_000_000);
    let (filling_mib, draining_mib) = last_values(options, Broker::start(options, system)?, keys).await?;
    check(keys, "last values: peak RSS while filling and updating, MiB", filling_mib, 384.0);
    check(keys, "last values: peak RSS while starting and draining, MiB", draining_mib, 384.0);
    let each_kib = recovered_queue(Broker::start(options, system)?, options.queues).await?;
    check(options.queues, "empty queues after a restart: RSS of each, KiB", each_kib, 1.0);
    Ok(())
}

/// Sends each key once and the first tenth again. Exactly the newer values must arrive after a restart.
async fn last_values(options: &Options, broker: Broker, keys: u32) -> Result<(f64, f64)> {
    let url = broker.running.http().ok_or("only Packhorse takes commands")?;
    text(Command::new(&options.broker).args(["queue", "create", QUEUE, "--last-value-key", "key", "--url", url]))?;
    let (size, updates) = (options.size.unwrap_or(256), keys / 10);
    let messages =
        (0..keys + updates).map(|number| numbered(number, size).with_property("key", i64::from(number % keys)));
    broker.session().await?.producer(QUEUE).await?.send_all(messages).await?;
    broker.idle_rss_kib().await?;
    let filling_mib = broker.peak_rss_mib()?;
    let (broker, _) = broker.restart(QUEUE).await?;
    let consumer = broker.session().await?.consumer(QUEUE).await?;
    for number in updates..keys + updates {
        expect(&consumer, number).await?;
    }
    Ok((filling_mib, broker.peak_rss_mib()?))
}

async fn recovered_queue(broker: Broker, count: u32) -> Result<f64> {
    broker.fill(QUEUE, 0..1, 4).await?;
    let (broker, _) = broker.restart(QUEUE).await?;
    let (before_kib, session) = (broker.idle_rss_kib().await?, broker.session().await?);
    let creations = broker.declare("empty", count)?.into_iter().map(|address| {
        let session = session.clone();
        async move { Ok(session.producer(address.as_str()).await?.close().await?) }
    });
    concurrently(creations).await?;
    let (broker, _) = broker.restart(QUEUE).await?;
    Ok((broker.idle_rss_kib().await? - before_kib) / f64::from(count))
}
