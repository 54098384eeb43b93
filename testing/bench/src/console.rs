//! The cost of watching a broker: page and scrape times at scale, and B2 while the console is open.

use crate::load::Load;
use crate::scenario::PIPE_1K;
use crate::stats::{print_target, report};
use crate::system::{Running, System};
use crate::{pause, pipe};
use clap::Args;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The interval of the console's script.
const REFRESH: Duration = Duration::from_secs(2);
/// Requests per page, which span two snapshots of 10,000 queues.
const REFRESHES: u32 = 16;
/// Three open pages and a scrape.
const WATCHED: [&str; 4] = [
    "/",
    "/console/queues?sort=depth",
    "/console/queue?name=bench",
    "/metrics",
];
const SEARCH: &str = "/console/queue?name=bench&search=absent";
/// The load generator needs a connection per queue.
const QUEUES_AT_ONCE: usize = 100;

#[derive(Args)]
pub(crate) struct Options {
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Measured seconds of B2; the warm-up adds a fifth
    #[arg(long, default_value_t = 15.0)]
    seconds: f64,
    /// The smaller number of queues; the larger is ten times that. A tenth of them is stuck
    #[arg(long, default_value_t = 1000)]
    queues: usize,
    /// Messages in the deep queue
    #[arg(long, default_value_t = 1_000_000)]
    messages: usize,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<(), String> {
    compare_sizes(options)?;
    search_deep_queue(options)?;
    let mut ratios = Vec::new();
    for round in 1..=options.rounds {
        let mut rates = [0.0; 2];
        for watched in [round % 2 == 0, round % 2 == 1] {
            rates[usize::from(watched)] = throughput(options, watched)?;
        }
        println!(
            "round {round}: {:.0} msg/s alone, {:.0} with the console open",
            rates[0], rates[1]
        );
        ratios.push(rates[1] / rates[0]);
    }

    print_target(
        "B2 keeps 0.95 of its rate",
        report("B2 with the console open / alone", ratios) >= 0.95,
    );
    Ok(())
}

fn create_idle_queues(broker: &Running, numbers: std::ops::Range<usize>) -> Result<(), String> {
    let definitions: String = numbers
        .map(|number| format!("[[queue]]\nname = \"idle{number}\"\n"))
        .collect();
    let address = broker.http().unwrap_or_default();

    agent()
        .post(format!("http://{address}/api/v1/definitions"))
        .content_type("application/toml")
        .send(definitions)
        .map_err(|error| format!("cannot create queues: {error}"))?;
    Ok(())
}

/// Refreshes each page as a browser would. Pages share snapshots, so only the mean includes what those cost.
fn compare_sizes(options: &Options) -> Result<(), String> {
    let sizes = [options.queues, 10 * options.queues];
    let brokers = [start(options)?, start(options)?];
    for (queues, (_, broker)) in sizes.into_iter().zip(&brokers) {
        // One queue in ten has a message, and the others are idle.
        create_idle_queues(broker, queues / 10..queues)?;
        fill(options, broker, queues / 10, 1)?;
    }

    for path in WATCHED {
        let mut means = [0.0; 2];
        for _ in 0..REFRESHES {
            pause(REFRESH);
            for (mean, (_, broker)) in means.iter_mut().zip(&brokers) {
                *mean += fetch_ms(broker, path)? / f64::from(REFRESHES);
            }
        }

        let [small, large] = means;
        let [few, many] = sizes;
        println!(
            "{path}: mean {small:.2} ms with {few} queues, {large:.2} ms with {many}: {:.2} ×",
            large / small
        );
        if path != "/metrics" {
            print_target(
                "ten times the queues cost at most twice the time",
                large <= 2.0 * small,
            );
        }
    }
    Ok(())
}

fn search_deep_queue(options: &Options) -> Result<(), String> {
    let (_dir, broker) = start(options)?;
    fill(options, &broker, 1, options.messages)?;
    for path in WATCHED.into_iter().chain([SEARCH]) {
        let times: Result<Vec<_>, _> = (0..options.rounds)
            .map(|_| fetch_ms(&broker, path))
            .collect();
        let label = format!("one queue of depth {}: {path}, ms", options.messages);
        report(&label, times?);
    }
    Ok(())
}

fn agent() -> ureq::Agent {
    ureq::Agent::config_builder()
        .proxy(None)
        .build()
        .new_agent()
}

fn start(options: &Options) -> Result<(TempDir, Running), String> {
    let dir = TempDir::with_prefix_in("packhorse-bench", &options.dir)
        .map_err(|error| error.to_string())?;
    let (broker, _) = System::Ours {
        binary: options.broker.clone(),
        arguments: Vec::new(),
    }
    .start(dir.path(), &[])?;
    Ok((dir, broker))
}

fn fill(options: &Options, broker: &Running, queues: usize, depth: usize) -> Result<(), String> {
    let names = Vec::from_iter(
        (1..queues)
            .map(|number| format!("q{number}"))
            .chain(["bench".into()]),
    );
    for some in names.chunks(QUEUES_AT_ONCE) {
        let line = format!(
            "--role producer --size 256 --connections {} --count {}",
            some.len(),
            some.len() * depth
        );
        Load::at_once(
            &options.broker,
            broker,
            some,
            &Vec::from_iter(line.split(' ').map(Into::into)),
        )?;
    }

    match &broker.status()?.unwrap_or_default()["totals"]["depth"] {
        stored if *stored == queues * depth => Ok(()),
        stored => Err(format!(
            "the broker has {stored} messages instead of {}",
            queues * depth
        )),
    }
}

fn fetch_ms(broker: &Running, path: &str) -> Result<f64, String> {
    let agent = agent();
    let url = format!("http://{}{path}", broker.http().unwrap_or_default());
    let started = Instant::now();
    agent
        .get(url)
        .call()
        .and_then(|mut page| page.body_mut().read_to_vec())
        .map_err(|error| format!("{path}: {error}"))?;
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

/// Requests the pages without a browser, which would compete with the broker for this machine.
fn throughput(options: &Options, watched: bool) -> Result<f64, String> {
    let (_dir, broker) = start(options)?;
    let mut paths = WATCHED.into_iter().cycle();
    pipe::measure(&options.broker, &broker, PIPE_1K, options.seconds, || {
        pause(REFRESH / WATCHED.len() as u32);
        if watched && let Some(path) = paths.next() {
            fetch_ms(&broker, path)?;
        }
        Ok(())
    })
}
