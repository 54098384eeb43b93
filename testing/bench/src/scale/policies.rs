//! What many policies cost a message, and how long a change of one stalls the queues.

use super::broker::{Broker, expect};
use super::{Options, Part, Result, Results};
use crate::stats::{Range, print_target};
use crate::system::{System, text};
use crate::usage::Snapshot;
use std::process::Command;
use std::time::{Duration, Instant};

const POLICIES: u32 = 1_000;
/// Pairs of passes. Single passes differ by a tenth, which is more than the target allows.
const COST_SAMPLES: usize = 16;
/// Times that each change is made.
const STALL_SAMPLES: usize = 5;
/// The difference between the two brokers that counts as noise.
const MAX_COST_RATIO: f64 = 1.05;
const MAX_STALL_MS: f64 = 5.0;

/// The queue that carries the messages. One policy matches it, and another can outrank that.
const QUEUE: &str = "app0.0";

/// The first change gives every queue new settings. The second makes every queue choose again.
const CHANGES: [(&str, &str); 2] = [
    (
        "set",
        "policy set all --regex .* --priority 9 max_deliveries=7",
    ),
    ("deleted", "policy delete all"),
];

pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    let plain = start(options, 0)?;
    let governed = start(options, POLICIES)?;

    compare_costs(options, &plain, &governed, results).await?;
    drop(plain);
    measure_stalls(options, &governed, results).await
}

async fn compare_costs(
    options: &Options,
    plain: &Broker,
    governed: &Broker,
    results: &mut Results,
) -> Result<()> {
    // The first pass also pays for growing the broker's memory and files.
    cpu_us_per_message(options, plain).await?;
    cpu_us_per_message(options, governed).await?;

    let mut ratios = Vec::new();
    for sample in 0..COST_SAMPLES {
        // Each broker goes first equally often, in case the order matters.
        let without;
        let with;
        if sample % 2 == 0 {
            without = cpu_us_per_message(options, plain).await?;
            with = cpu_us_per_message(options, governed).await?;
        } else {
            with = cpu_us_per_message(options, governed).await?;
            without = cpu_us_per_message(options, plain).await?;
        }

        results.add(Part::Policies, "CPU µs per message, no policy", without);
        results.add(Part::Policies, "CPU µs per message, 1,000 policies", with);
        ratios.push(with / without);
    }

    let ratio = Range::of(ratios).ok_or("no sample")?.median;
    let target = format!("at most {MAX_COST_RATIO} times the cost, measured {ratio:.2}");
    print_target(&target, ratio <= MAX_COST_RATIO);
    Ok(())
}

/// Times the polls during each change. As a control, it then polls for as long again beside a
/// command that changes nothing, which shows the delays that the machine causes by itself.
async fn measure_stalls(options: &Options, broker: &Broker, results: &mut Results) -> Result<()> {
    let mut stalls_ms = CHANGES.map(|_| Vec::new());
    for _ in 0..STALL_SAMPLES {
        for ((label, words), samples) in CHANGES.into_iter().zip(&mut stalls_ms) {
            let change = command(options, broker, words)?;
            let began = Instant::now();
            let stall_ms = longest_round_trip_ms(broker, change, Duration::ZERO).await?;
            let duration = began.elapsed();
            samples.push(stall_ms);

            let control = command(options, broker, "policy show p0")?;
            let control_ms = longest_round_trip_ms(broker, control, duration).await?;

            for (figure, value) in [
                ("duration", duration.as_secs_f64() * 1e3),
                ("longest round trip", stall_ms),
                ("longest round trip of the control", control_ms),
            ] {
                let measure = format!("Policy {label}: {figure}, ms");
                results.add(Part::Policies, &measure, value);
            }
        }
    }

    for ((label, _), samples) in CHANGES.into_iter().zip(stalls_ms) {
        let worst_ms = samples.iter().copied().fold(0.0, f64::max);
        let median_ms = Range::of(samples).ok_or("no sample")?.median;
        let target = format!(
            "policy {label}: at most {MAX_STALL_MS} ms, measured {median_ms:.1} (worst {worst_ms:.1})"
        );
        print_target(&target, median_ms <= MAX_STALL_MS);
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
        // An expression without an anchor must be run against every name.
        let anchor = if number % 10 == 0 { "" } else { r"^(?!amq\.)" };
        document += &format!(
            "[[policy]]\nname = 'p{number}'\nregex = '{anchor}app{number}\\.'\n\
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

/// Polls an empty queue until `change` has ended, and for `at_least` this long. The longest poll
/// bounds the shard's stalls.
async fn longest_round_trip_ms(
    broker: &Broker,
    mut change: Command,
    at_least: Duration,
) -> Result<f64> {
    let consumer = broker.session().await?.consumer("empty").await?;
    let changing = tokio::task::spawn_blocking(move || text(&mut change));

    let mut longest = Duration::ZERO;
    let began = Instant::now();
    while !changing.is_finished() || began.elapsed() < at_least {
        let asked = Instant::now();
        consumer.receive_available().await?;
        longest = longest.max(asked.elapsed());
    }

    changing.await??;
    Ok(longest.as_secs_f64() * 1e3)
}
