//! Benchmarks of cost at scale: deep queues, restarts, many queues and many connections.

mod backlog;
mod broker;
mod crowd;
mod disk;
mod keys;
mod large;
mod memory;
mod policies;
mod results;
mod retention;
mod returns;
mod slow;
mod undo;

use crate::system::System;
use clap::{Args, ValueEnum, value_parser};
use results::Results;
use std::path::PathBuf;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Part {
    /// Packhorse alone: memory, restart time, disk space and the cost of compaction; includes slow and large
    Memory,
    /// Fill a queue, then drain it with four consumers while publishing continues
    B7,
    /// Restart with a backlog, after SIGKILL and after a graceful shutdown
    B8,
    /// Many queues with one message per second each
    B9,
    /// Many connections, of which 100 are active
    B10,
    /// Packhorse alone: fill, kill, restart and drain in order; fails at 512 MiB
    Backlog,
    /// Packhorse alone: the longest stall while messages return to a deep queue in random order
    Returns,
    /// Packhorse alone: 40 slow consumers of 30 MB messages, for each pair of protocols; fails above 384 MiB
    Slow,
    /// Packhorse alone: eight messages of 100 MiB at once, on each protocol; fails above 384 MiB
    Large,
    /// Packhorse alone: a last-value queue with many keys, and many empty queues, before and after a restart
    Keys,
    /// Memory, restart and trace with many retained messages and with a tenth of them; replay, also of artemis-embedded
    Retention,
    /// Packhorse alone: the cost of a message with 1,000 policies, and the longest stall while one changes
    Policies,
    /// Packhorse alone, on both stores: the space that a purge and a restore add to a volume that is 85 % full; needs root
    Undo,
}

#[derive(Args)]
pub(crate) struct Options {
    /// What to run
    #[arg(value_enum, required = true, ignore_case = true)]
    parts: Vec<Part>,
    /// The binary of the broker
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// The folder of the peers' scripts
    #[arg(long, value_name = "DIR", default_value = "testing/bench/peers")]
    peers: PathBuf,
    /// Brokers to compare with in B7 to B10
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    with: Vec<String>,
    /// Rounds: each part once with each broker
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of load at a fixed rate [default: 60 for memory, 15 for its confirms, B9 and B10]
    #[arg(long, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: Option<u32>,
    /// Depth of the queue [default: 10 million for memory and retention, 5 million for B7 and B8, 30 million for backlog, 1 million
    /// for returns and undo, 3 million for keys]
    #[arg(long, value_parser = value_parser!(u32).range(100..=1_000_000_000))]
    messages: Option<u32>,
    /// Bytes per body at depth [default: 256 for memory and retention, 1024 for B7, B8 and undo, 64 for backlog and returns]
    #[arg(long, value_parser = value_parser!(u32).range(4..=1 << 20))]
    size: Option<u32>,
    /// MiB of consumed traffic in the disk cases of memory
    #[arg(long, default_value_t = 2560, value_parser = value_parser!(u32).range(320..=1 << 20))]
    traffic: u32,
    /// Queues for B9, keys and policies; memory uses two sets of four times as many, up to 40,000 each
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=100_000))]
    queues: u32,
    /// Connections for B10 and memory
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(2..=100_000))]
    connections: u32,
    /// Where the brokers keep their data
    #[arg(long, default_value = "target")]
    dir: PathBuf,
    /// Write tables and charts to target/bench-report
    #[arg(long)]
    report: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    crate::usage::raise_descriptor_limit()?;

    let mut systems = vec![System::Ours {
        binary: options.broker.clone(),
        arguments: Vec::new(),
    }];
    for name in &options.with {
        systems.push(System::peer(&options.peers, name)?);
    }

    systems.iter().try_for_each(System::install)?;
    let mut results = Results::default();
    for _ in 0..options.rounds {
        for &part in &options.parts {
            for system in &systems {
                results.select(system.name());
                // Dropping the runtime closes the connections of this measurement.
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                match runtime.block_on(measure(options, part, system, &mut results)) {
                    Err(error) if system.is_peer() => results.fail(part, &error.to_string()),
                    other => other?,
                }
            }
        }
        systems.rotate_left(1);
    }

    results.print();
    if options.report {
        results.report(&options.dir)
    } else {
        Ok(())
    }
}

impl Options {
    /// Returns our broker, started with these arguments.
    fn ours(&self, arguments: &[&str]) -> System {
        System::Ours {
            binary: self.broker.clone(),
            arguments: arguments.iter().map(|word| word.to_string()).collect(),
        }
    }
}

async fn measure(
    options: &Options,
    part: Part,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    match part {
        Part::Memory
        | Part::Backlog
        | Part::Returns
        | Part::Slow
        | Part::Large
        | Part::Keys
        | Part::Policies
        | Part::Undo
            if system.is_peer() =>
        {
            Ok(())
        }
        Part::Memory => {
            memory::run(options, system, results).await?;
            slow::run(options, results).await?;
            large::run(options, results).await
        }
        Part::Slow | Part::Large if options.parts.contains(&Part::Memory) => Ok(()),
        Part::Slow => slow::run(options, results).await,
        Part::Large => large::run(options, results).await,
        Part::Retention => retention::run(options, system, results).await,
        Part::Policies => policies::run(options, results).await,
        Part::Undo => undo::run(options, results).await,
        Part::Keys => keys::run(options, system, results).await,
        Part::Backlog => memory::check_backlog(options, system, results).await,
        Part::Returns => returns::run(options, results).await,
        // The two share one backlog.
        Part::B8 if options.parts.contains(&Part::B7) => Ok(()),
        Part::B7 | Part::B8 => backlog::run(options, system, results).await,
        Part::B9 => crowd::many_queues(options, system, results).await,
        Part::B10 => crowd::many_connections(options, system, results).await,
    }
}
