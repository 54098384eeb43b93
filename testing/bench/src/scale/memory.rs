//! Packhorse's memory, restart time and disk space with default settings, against fixed targets.

use super::broker::{Broker, expect};
use super::crowd::{Pair, concurrently, connect};
use super::disk::{
    DRAINED_LIMIT_MIB, SCATTERED_LIMIT_MIB, confirms_beside_compaction, scattered_and_drained,
};
use super::{Options, Part, Result, Results};
use crate::load::Load;
use crate::report::rounded;
use crate::stats::print_target;
use crate::system::System;
use std::time::Duration;

const QUEUE: &str = "backlog";
/// Two sets of this size stay below the default limit of queues.
const MAX_EMPTY_QUEUES: u32 = 40_000;
const MAX_BACKLOG_MIB: f64 = 512.0;

/// The cost of filling a queue, killing and restarting the broker, and draining the queue in order.
struct Cycle {
    count: u32,
    filling_mib: f64,
    restart_seconds: f64,
    draining_mib: f64,
}

impl Cycle {
    async fn run(broker: Broker, count: u32, size: u32) -> Result<Cycle> {
        broker.fill(QUEUE, 0..count, size).await?;
        let filling_mib = broker.peak_rss_mib()?;
        let (broker, restart_seconds) = broker.restart(QUEUE).await?;

        // One more message shows that nothing else follows the backlog.
        broker.fill(QUEUE, count..count + 1, size).await?;
        let consumer = broker.session().await?.consumer(QUEUE).await?;
        for number in 0..=count {
            expect(&consumer, number).await?;
        }

        Ok(Cycle {
            count,
            filling_mib,
            restart_seconds,
            draining_mib: broker.peak_rss_mib()?,
        })
    }

    fn record(&self, part: Part, results: &mut Results) {
        for (measure, value) in [
            ("peak RSS while filling, MiB", self.filling_mib),
            ("first delivery after SIGKILL, s", self.restart_seconds),
            (
                "peak RSS while starting and draining, MiB",
                self.draining_mib,
            ),
        ] {
            let measure = format!("{} messages: {measure}", rounded(self.count.into()));
            results.add(part, &measure, value);
        }
    }

    fn peak_mib(&self) -> f64 {
        self.filling_mib.max(self.draining_mib)
    }
}

pub(super) async fn check_backlog(
    options: &Options,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let count = options.messages.unwrap_or(30_000_000);
    let size = options.size.unwrap_or(64);
    let cycle = Cycle::run(Broker::start(options, system)?, count, size).await?;
    cycle.record(Part::Backlog, results);
    if cycle.peak_mib() >= MAX_BACKLOG_MIB {
        return Err(format!(
            "peak RSS must be under {MAX_BACKLOG_MIB} MiB, got {:.0}",
            cycle.peak_mib()
        )
        .into());
    }
    Ok(())
}

pub(super) async fn run(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    measure_backlogs(options, system, results).await?;
    measure_memory(options, system, results).await?;
    measure_disk(options, system, results).await?;
    measure_compaction(options, system, results).await
}

/// Records a value, and prints whether it is within its limit.
fn add_with_limit(results: &mut Results, measure: &str, value: f64, limit: f64) {
    results.add(Part::Memory, measure, value);
    print_target(&format!("at most {limit}"), value <= limit);
}

/// Compares a deep backlog with one of a tenth of its depth.
async fn measure_backlogs(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let deepest = options.messages.unwrap_or(10_000_000);

    let mut restarts = Vec::new();
    for count in [deepest / 10, deepest] {
        let broker = Broker::start(options, system)?;
        let cycle = Cycle::run(broker, count, options.size.unwrap_or(256)).await?;
        cycle.record(Part::Memory, results);
        print_target("peak RSS at most 384 MiB", cycle.peak_mib() <= 384.0);
        restarts.push(cycle.restart_seconds);
    }

    let ratio = restarts[1] / restarts[0];
    add_with_limit(results, "Ratio of the two restart times", ratio, 2.0);
    Ok(())
}

async fn measure_memory(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let start = || Broker::start(options, system);

    let mib = steady_load(start()?, options).await?;
    add_with_limit(results, "RSS after steady load, MiB", mib, 64.0);

    let kib = idle_connection(start()?, options.connections).await?;
    add_with_limit(results, "Idle connection with two links, KiB", kib, 16.0);

    let queues = (4 * options.queues).min(MAX_EMPTY_QUEUES);
    let kib = empty_queue(start()?, queues).await?;
    add_with_limit(results, "Empty queue, KiB", kib, 1.0);
    Ok(())
}

async fn measure_disk(options: &Options, system: &System, results: &mut Results) -> Result<()> {
    let start = || Broker::start(options, system);

    let mib = new_broker_disk(start()?).await?;
    add_with_limit(results, "Disk of a new broker, MiB", mib, DRAINED_LIMIT_MIB);

    for (count, scattered_measure, drained_measure) in [
        (
            1,
            "Disk with 40 messages waiting, MiB",
            "Disk after consuming the 40, MiB",
        ),
        (
            5_000,
            "Disk with 200,000 paged messages waiting, less twice their size, MiB",
            "Disk after consuming the 200,000, MiB",
        ),
    ] {
        let (scattered, drained) = scattered_and_drained(start()?, options.traffic, count).await?;
        add_with_limit(results, scattered_measure, scattered, SCATTERED_LIMIT_MIB);
        add_with_limit(results, drained_measure, drained, DRAINED_LIMIT_MIB);
    }
    Ok(())
}

async fn measure_compaction(
    options: &Options,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let broker = Broker::start(options, system)?;
    let duration = Duration::from_secs(options.seconds.unwrap_or(15).into());
    let (without, with, written) =
        confirms_beside_compaction(broker, options.traffic, duration).await?;

    let measure = "Ratio of confirm p99 with and without compaction";
    add_with_limit(results, measure, with / without, 1.3);
    results.add(Part::Memory, "Confirm p99 without compaction, µs", without);
    results.add(Part::Memory, "Confirm p99 with compaction, µs", with);
    results.add(
        Part::Memory,
        "Written by compaction meanwhile, MiB",
        written,
    );
    Ok(())
}

async fn new_broker_disk(broker: Broker) -> Result<f64> {
    // The reserve is allocated in the background.
    tokio::time::sleep(Duration::from_secs(4)).await;
    broker.disk_mib()
}

async fn steady_load(broker: Broker, options: &Options) -> Result<f64> {
    broker.fill(QUEUE, 0..40, 256).await?;
    let arguments = [
        "--rate=8000".into(),
        "--warmup=0".into(),
        format!("--time={}", options.seconds.unwrap_or(60)),
    ];
    let ended = Load::at_once(
        &options.broker,
        &broker.running,
        &["steady".into()],
        &arguments,
    )?;

    if ended.violated {
        Err(format!("the history is wrong: {}", ended.figures).into())
    } else {
        broker.rss_mib()
    }
}

async fn idle_connection(broker: Broker, count: u32) -> Result<f64> {
    let before = broker.idle_rss_kib().await?;
    let _connections = connect(&broker, &[QUEUE.into()], count).await?;
    Ok((broker.idle_rss_kib().await? - before) / f64::from(count))
}

/// Each queue has carried a message. A first set of queues brings the broker's buffers to their working size.
async fn empty_queue(broker: Broker, count: u32) -> Result<f64> {
    let session = broker.session().await?;
    let mut rss = Vec::new();
    for prefix in ["first", "second"] {
        let pairs = broker
            .declare(prefix, count)?
            .into_iter()
            .map(|address| Pair::attach(session.clone(), address));
        let tasks = pairs.map(|pair| async {
            let pair = pair.await?;
            pair.pass(0).await?;
            pair.producer.close().await?;
            Ok(pair.consumer.close().await?)
        });
        concurrently(tasks).await?;
        rss.push(broker.idle_rss_kib().await?);
    }
    Ok((rss[1] - rss[0]) / f64::from(count))
}
