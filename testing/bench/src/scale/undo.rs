//! The space that a purge and a restore add to a tight volume, and what they cost another queue.

use super::broker::{Broker, expect, numbered};
use super::{Options, Part, Result, Results};
use crate::system::{System, text};
use packhorse_client::Producer;
use packhorse_postgres::Postgres;
use packhorse_test_support::Volume;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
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

    /// Returns a size that is more than the backlog needs. A file then takes the excess.
    fn volume_bytes(self, messages: u32, size: u32) -> u64 {
        let stored = u64::from(messages) * u64::from(size + 256);
        match self {
            Store::Journal => stored * 5 / 4 + 256 * MIB,
            // The write-ahead log may hold all of it again.
            Store::Postgres => stored * 3 + 256 * MIB,
        }
    }
}

/// What one command has cost.
struct Cost {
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

    let used = volume.used_bytes();
    volume.leave_free(used * (100 - FULL_PERCENT) / FULL_PERCENT);
    report("used before, MiB", mib(used));
    report("free before, MiB", mib(volume.free_bytes()));

    let mut peak_growth = 0;
    for verb in ["purge", "restore"] {
        let http = broker.running.http().ok_or("the broker has no API")?;
        let mut command = Command::new(&options.broker);
        command.args(["queue", verb, QUEUE, "--url", http]);

        let cost = measure_command(command, &volume, &other).await?;
        let final_mib = cost.final_growth as f64 / MIB as f64;
        let confirm_ms = cost.longest_confirm.as_secs_f64() * 1e3;
        report(&format!("{verb}, s"), cost.seconds);
        report(&format!("{verb}, peak growth, MiB"), mib(cost.peak_growth));
        report(&format!("{verb}, final growth, MiB"), final_mib);
        report(&format!("{verb}, longest other confirm, ms"), confirm_ms);
        peak_growth = peak_growth.max(cost.peak_growth);
    }

    // Acknowledgements write too, and are not what is measured.
    volume.remove_filler();
    let consumer = broker.session().await?.consumer(QUEUE).await?;
    for number in 0..messages {
        expect(&consumer, number).await?;
    }

    let limit = u64::from(messages) * u64::from(size) / GROWTH_DIVISOR;
    if peak_growth > limit {
        let (growth, limit) = (mib(peak_growth), mib(limit));
        return Err(format!("a step added {growth:.1} MiB; the limit is {limit:.1} MiB").into());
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
        tokio::task::spawn_blocking(move || text(&mut command)).await??;
        let seconds = started.elapsed().as_secs_f64();

        sleep(AFTERMATH).await;
        Result::Ok(seconds)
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
    let seconds = tokio::select! {
        seconds = work => seconds?,
        error = send => return Err(error.into()),
        never = sample => never,
    };

    // If the other queue is blocked for good, its last send has not been counted.
    other.send(numbered(0, 4)).await?;

    Ok(Cost {
        seconds,
        peak_growth: peak - before,
        final_growth: volume.used_bytes() as i64 - before as i64,
        longest_confirm,
    })
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}
