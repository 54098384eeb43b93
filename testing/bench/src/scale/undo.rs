//! The space that a purge and a restore add to a tight volume, and what they cost another queue.

use super::broker::{Broker, numbered, receive};
use super::{Options, Part, Result, Results};
use crate::system::System;
use packhorse_client::Producer;
use packhorse_postgres::Postgres;
use packhorse_test_support::Volume;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const QUEUE: &str = "orders";
const OTHER_QUEUE: &str = "other";
/// PostgreSQL's user must be able to enter the directory, which it may not below `--dir`.
const VOLUMES: &str = "/var/tmp";
const FULL_PERCENT: u64 = 85;
/// Each step may add this fraction of the bodies' size.
const GROWTH_DIVISOR: u64 = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// The measurement goes on for so long after a command, because a store may finish work later.
const AFTERMATH: Duration = Duration::from_secs(5);
const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Store {
    Journal,
    Postgres,
}

impl Store {
    fn name(self) -> &'static str {
        match self {
            Store::Journal => "Journal",
            Store::Postgres => "PostgreSQL",
        }
    }

    /// Returns a size of which the backlog fills a little less than [`FULL_PERCENT`].
    fn volume_bytes(self, messages: u32, size: u32) -> u64 {
        let stored = u64::from(messages) * u64::from(size + 200);
        let needed = match self {
            Store::Journal => stored + 64 * MIB,
            // The write-ahead log holds all of it again, up to a little more than `max_wal_size`.
            Store::Postgres => stored * 5 / 4 + (stored * 5 / 4).min(1200 * MIB) + 100 * MIB,
        };

        // The file system takes about 7 % for itself.
        needed * 108 / FULL_PERCENT
    }
}

/// What one command has cost.
struct Cost {
    output: Output,
    seconds: f64,
    peak_growth: u64,
    /// Negative if space was freed.
    final_growth: i64,
    longest_confirm: Duration,
}

pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Err("`undo` mounts a file system, so it must run as root".into());
    }

    let mut failures = Vec::new();
    for store in [Store::Journal, Store::Postgres] {
        if let Err(error) = measure_store(options, store, results).await {
            failures.push(format!("{}: {error}", store.name()));
        }
    }

    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("; ").into())
    }
}

async fn measure_store(options: &Options, store: Store, results: &mut Results) -> Result<()> {
    let messages = options.messages.unwrap_or(1_000_000);
    let size = options.size.unwrap_or(1024);
    let mut report = |measure: &str, value| {
        results.add(Part::Undo, &format!("{}: {measure}", store.name()), value);
    };

    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .permissions(Permissions::from_mode(0o755))
        .tempdir_in(VOLUMES)?;
    let volume = Volume::mount(dir.path(), store.volume_bytes(messages, size));
    let server = match store {
        Store::Journal => None,
        Store::Postgres => Some(Postgres::start_in(volume.path(), &[]).ok_or("needs PostgreSQL")?),
    };
    let broker = start_broker(options, volume.path(), server.as_ref())?;

    broker.fill(QUEUE, 0..messages, size).await?;
    let other = broker.session().await?.producer(OTHER_QUEUE).await?;
    sleep(AFTERMATH).await;

    let stored = volume.used_bytes();
    volume.leave_free((stored + volume.free_bytes()) * (100 - FULL_PERCENT) / 100);
    report("used by the store, MiB", mib(stored));
    report("used before, MiB", mib(volume.used_bytes()));
    report("free before, MiB", mib(volume.free_bytes()));

    let mut peak_growth = 0;
    let mut has_given_way = false;
    for verb in ["purge", "restore"] {
        let http = broker.running.http().ok_or("the broker has no API")?;
        let mut command = Command::new(&options.broker);
        command.args(["queue", verb, QUEUE, "--url", http]);

        let cost = measure_command(command, &volume, &other).await?;
        has_given_way |= check_output(store, verb, &cost.output)?;

        let final_mib = cost.final_growth as f64 / MIB as f64;
        let confirm_ms = cost.longest_confirm.as_secs_f64() * 1e3;
        report(&format!("{verb}, s"), cost.seconds);
        report(&format!("{verb}, peak growth, MiB"), mib(cost.peak_growth));
        report(&format!("{verb}, final growth, MiB"), final_mib);
        report(&format!("{verb}, longest other confirm, ms"), confirm_ms);
        peak_growth = peak_growth.max(cost.peak_growth);
    }

    let queue = broker.running.get(&format!("queues/{QUEUE}"))?;
    let restored = queue["depth"].as_u64().ok_or("the queue has no depth")?;
    report("messages restored", restored as f64);
    if restored != u64::from(messages) && !has_given_way {
        return Err(format!("{restored} of {messages} messages were restored").into());
    }

    // Acknowledgements write too, and are not what is measured.
    volume.remove_filler();
    check_order(&broker, restored).await?;

    let limit = u64::from(messages) * u64::from(size) / GROWTH_DIVISOR;
    if peak_growth > limit {
        let growth = mib(peak_growth);
        let limit = mib(limit);
        return Err(format!("a step added {growth:.1} MiB; the limit is {limit:.1} MiB").into());
    }
    Ok(())
}

/// Returns whether the command has said that undo gives way to a low disk, which only the journal may.
fn check_output(store: Store, verb: &str, output: &Output) -> Result<bool> {
    let errors = String::from_utf8_lossy(&output.stderr);
    let has_given_way = store == Store::Journal && errors.contains("disk");
    if !output.status.success() && !has_given_way {
        return Err(format!("the {verb} ended with {}: {errors}", output.status).into());
    }

    if has_given_way {
        eprint!("{errors}");
    }
    Ok(has_given_way)
}

/// Receives `count` messages, whose numbers must ascend.
async fn check_order(broker: &Broker, count: u64) -> Result<()> {
    let consumer = broker.session().await?.consumer(QUEUE).await?;
    let mut previous = None;
    for _ in 0..count {
        let number = receive(&consumer).await?;
        if Some(number) <= previous {
            return Err(format!("message {number} is out of order").into());
        }
        previous = Some(number);
    }
    Ok(())
}

fn start_broker(options: &Options, volume: &Path, server: Option<&Postgres>) -> Result<Broker> {
    let arguments = match server {
        Some(server) => ["--node", "a", "--store", &server.url()]
            .map(String::from)
            .into(),
        None => Vec::new(),
    };
    let system = System::Ours {
        binary: options.broker.clone(),
        arguments,
    };
    Broker::start_in(volume, &system)
}

/// Runs a command, while `other` sends one message at a time and the volume is sampled.
async fn measure_command(mut command: Command, volume: &Volume, other: &Producer) -> Result<Cost> {
    let before = volume.used_bytes();
    let mut peak = before;
    let mut longest_confirm = Duration::ZERO;

    let work = async {
        let started = Instant::now();
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        let seconds = started.elapsed().as_secs_f64();

        sleep(AFTERMATH).await;
        Result::Ok((output, seconds))
    };

    let sample = async {
        loop {
            peak = peak.max(volume.used_bytes());
            sleep(SAMPLE_INTERVAL).await;
        }
    };
    let send = async {
        loop {
            let sent = Instant::now();
            if let Err(error) = other.send(numbered(0, 4)).await {
                return error;
            }
            longest_confirm = longest_confirm.max(sent.elapsed());
            sleep(SAMPLE_INTERVAL).await;
        }
    };

    let (output, seconds) = tokio::select! {
        done = work => done?,
        error = send => return Err(error.into()),
        never = sample => never,
    };

    // If the other queue is blocked for good, its last send has not been counted.
    other.send(numbered(0, 4)).await?;

    Ok(Cost {
        output,
        seconds,
        peak_growth: peak - before,
        final_growth: volume.used_bytes() as i64 - before as i64,
        longest_confirm,
    })
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}
