//! What many policies cost a message, and how long a change of one stalls the queues.

use super::broker::{Broker, expect};
use super::{Options, Part, Result, Results};
use crate::stats::{Range, print_target};
use crate::system::{System, text};
use crate::usage::Snapshot;
use std::process::Command;
use std::time::{Duration, Instant};

const POLICIES: u32 = 1_000;
/// Times that the cost of a message is measured on each broker.
const SAMPLES: usize = 5;
/// The difference between the two brokers that counts as noise.
const MAX_COST_RATIO: f64 = 1.05;
const MAX_STALL_MS: f64 = 5.0;

/// The queue that carries the messages. One policy matches it, and another can outrank that.
const QUEUE: &str = "app0.0";

pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    let plain = start(options, 0)?;
    let governed = start(options, POLICIES)?;

    let mut ratios = Vec::new();
    for _ in 0..SAMPLES {
        let without = cpu_us_per_message(options, &plain).await?;
        let with = cpu_us_per_message(options, &governed).await?;
        results.add(Part::Policies, "CPU µs per message, no policy", without);
        results.add(Part::Policies, "CPU µs per message, 1,000 policies", with);
        ratios.push(with / without);
    }
    let ratio = Range::of(ratios).ok_or("no sample")?.median;
    print_target(
        &format!("at most {MAX_COST_RATIO} times the cost, measured {ratio:.2}"),
        ratio <= MAX_COST_RATIO,
    );

    // The first change gives every queue new settings. The second makes every queue choose again.
    for (label, words) in [
        ("set", "set all --regex .* --priority 9 max_deliveries=7"),
        ("deleted", "delete all"),
    ] {
        let change = command(options, &governed, &format!("policy {words}"))?;
        let stall_ms = longest_round_trip_ms(&governed, change).await?;
        let name = format!("Longest round trip while a policy is {label}, ms");
        results.add(Part::Policies, &name, stall_ms);
        print_target(
            &format!("at most {MAX_STALL_MS} ms"),
            stall_ms <= MAX_STALL_MS,
        );
    }
    Ok(())
}

fn command(options: &Options, broker: &Broker, words: &str) -> Result<Command> {
    let url = broker
        .running
        .http()
        .ok_or("only Packhorse takes commands")?;
    let mut command = Command::new(std::path::absolute(&options.broker)?);
    command
        .args(words.split(' '))
        .args(["--url", url])
        .current_dir(broker.dir.path());
    Ok(command)
}

/// Starts a broker with many queues, each of which matches one of `policies`.
fn start(options: &Options, policies: u32) -> Result<Broker> {
    // With one shard, the probe waits for the thread that applies the change.
    let system = System::Ours {
        binary: options.broker.clone(),
        arguments: vec!["--set".into(), "broker.shards=1".into()],
    };
    let broker = Broker::start(options, &system)?;

    let mut document = String::new();
    for number in 0..policies {
        document += &format!(
            "[[policy]]\nname = 'p{number}'\nregex = '^(?!amq\\.)app{number}\\.'\n\
             definition = {{ dead-letter-exchange = 'amq.fanout' }}\n"
        );
    }
    for number in 0..options.queues {
        document += &format!("[[queue]]\nname = 'app{}.{number}'\n", number % POLICIES);
    }

    std::fs::write(broker.dir.path().join("definitions.toml"), document)?;
    let import = "definitions import definitions.toml";
    text(&mut command(options, &broker, import)?)?;
    Ok(broker)
}

async fn cpu_us_per_message(options: &Options, broker: &Broker) -> Result<f64> {
    let count = options.messages.unwrap_or(200_000);
    let before = Snapshot::take()?;

    broker
        .fill(QUEUE, 0..count, options.size.unwrap_or(256))
        .await?;
    let consumer = broker.session().await?.consumer(QUEUE).await?;
    for number in 0..count {
        expect(&consumer, number).await?;
    }
    consumer.close().await?;

    Ok(Snapshot::take()?.cpu_us(&before, broker.running.pid) / f64::from(count))
}

/// Polls an empty queue until `change` has ended. The longest poll bounds the shard's stalls.
async fn longest_round_trip_ms(broker: &Broker, mut change: Command) -> Result<f64> {
    let consumer = broker.session().await?.consumer("empty").await?;
    let changing = tokio::task::spawn_blocking(move || text(&mut change));

    let mut longest = Duration::ZERO;
    while !changing.is_finished() {
        let asked = Instant::now();
        consumer.receive_available().await?;
        longest = longest.max(asked.elapsed());
    }

    changing.await??;
    Ok(longest.as_secs_f64() * 1e3)
}
