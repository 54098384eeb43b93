//! How long a shard stalls while a consumer returns messages to a deep queue in random order.

use super::broker::{Broker, numbered};
use super::{Options, Part, Result, Results};
use crate::stats::print_target;

use packhorse_client::{AckMode, ConnectOptions, ConsumerOptions};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const QUEUE: &str = "returns";
/// A session can have 65,536 unsettled deliveries.
const MAX_HELD: u32 = 50_000;
const MAX_STALL_MS: f64 = 5.0;
/// Long enough for the checkpoints that the filling has caused.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Long enough for the broker to apply and store all returns.
const PROBE_TIME: Duration = Duration::from_millis(250);

/// A consumer holds the head of the queue and returns a random fifth of it at once.
pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    let count = options.messages.unwrap_or(1_000_000);
    let size = options.size.unwrap_or(64);
    // With one shard, the probe waits for the thread that owns the queue.
    let broker = Broker::start(options, &options.ours(&["--set", "broker.shards=1"]))?;
    broker.fill(QUEUE, 0..count, size).await?;

    let session = broker
        .client()?
        .connect()
        .await?
        .session_with(AckMode::Individual)
        .await?;
    let consumer = session
        .consumer_with(QUEUE, ConsumerOptions::new().prefetch(0))
        .await?;
    let held_count = MAX_HELD.min(count);
    consumer.set_credit(held_count)?;

    let mut held = Vec::new();
    for number in 0..held_count {
        let mut delivery = consumer.receive().await?;
        delivery.discard_content();
        held.push((number, delivery));
    }

    held.sort_by_cached_key(|(number, _)| {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(number)
    });
    let returned = &held[..held.len() / 5];

    tokio::time::sleep(SETTLE_TIME).await;
    let at_rest_ms = longest_round_trip_ms(&broker, || Ok(())).await?;
    results.add(Part::Returns, "Longest round trip at rest, ms", at_rest_ms);

    let return_all = || {
        for (_, delivery) in returned {
            delivery.retry()?;
        }
        Ok(())
    };

    let stall_ms = longest_round_trip_ms(&broker, return_all).await?;
    results.add(
        Part::Returns,
        "Longest round trip during the returns, ms",
        stall_ms,
    );
    let target = format!("at most {MAX_STALL_MS} ms");
    print_target(&target, stall_ms <= MAX_STALL_MS);

    let mut expected: Vec<u32> = returned
        .iter()
        .map(|(number, _)| *number)
        .chain(held_count..count)
        .collect();
    expected.sort_unstable();
    check_order(&broker, &expected, size).await
}

/// Checks that the queue delivers exactly these messages next.
async fn check_order(broker: &Broker, expected: &[u32], size: u32) -> Result<()> {
    // A browser would also show the messages that are still held.
    let consumer = broker.session().await?.consumer(QUEUE).await?;

    for &number in expected {
        let next = consumer.receive_timeout(Duration::from_secs(30)).await?;
        if next.is_none_or(|delivery| delivery.body() != numbered(number, size).body()) {
            return Err(format!("message {number} is not at its position in the queue").into());
        }
    }
    Ok(())
}

/// Calls `act` while another thread polls an empty queue. The longest poll is an upper bound for the shard's stalls.
async fn longest_round_trip_ms(broker: &Broker, act: impl FnOnce() -> Result<()>) -> Result<f64> {
    let client = broker.client()?;
    let (ready, is_ready) = oneshot::channel();
    let probe = tokio::task::spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(poll(client, ready))
    });

    // A probe that fails to start reports its error below.
    if is_ready.await.is_ok() {
        act()?;
    }
    Ok(probe.await??.as_secs_f64() * 1e3)
}

async fn poll(client: ConnectOptions, ready: oneshot::Sender<()>) -> Result<Duration> {
    let consumer = client
        .connect()
        .await?
        .session()
        .await?
        .consumer("empty")
        .await?;

    let _ = ready.send(());
    let started = Instant::now();
    let mut longest = Duration::ZERO;
    while started.elapsed() < PROBE_TIME {
        let asked = Instant::now();
        consumer.receive_available().await?;
        longest = longest.max(asked.elapsed());
    }
    Ok(longest)
}
