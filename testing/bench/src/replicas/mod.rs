//! Benchmarks of a replica set of three: its rates beside RabbitMQ and PostgreSQL, take-overs, and a rebuild.

mod rates;
mod rebuild;
mod take_over;

use crate::load::Load;
use crate::rabbitmq;
use crate::replica_set::{ReplicaSet, SetOptions};
use crate::scenario::PIPE_1K;
use crate::system::{Running, System};
use clap::{Args, ValueEnum};
use std::error::Error;
use std::path::PathBuf;
use std::time::Instant;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The queue in which messages wait during take-overs and rebuilds.
const BACKLOG: &str = "backlog";

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// B1, B2 and B3 at the leader and through a follower, beside quorum queues on three RabbitMQ nodes
    Rates,
    /// B2 beside Packhorse on PostgreSQL with a synchronous standby
    Postgres,
    /// How long Qpid JMS waits after a hand-over, a pause and a kill of the leader, beside RabbitMQ; peak memory
    TakeOver,
    /// The time to rebuild a wiped follower, and the rate of the traffic meanwhile
    Rebuild,
}

#[derive(Args)]
pub(crate) struct Options {
    /// What to measure
    #[arg(value_enum, default_values = ["rates", "postgres", "take-over", "rebuild"])]
    parts: Vec<Part>,
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// An argument of `packhorse serve` for each member, may be repeated
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure a rate, after a warm-up of the same length
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The cases of `rates` [default: all]
    #[arg(long, value_delimiter = ',', value_parser = rates::TARGETS.map(|target| target.case))]
    cases: Vec<String>,
    /// Generate the load of `rates` and `postgres` with Qpid Proton C
    #[arg(long)]
    proton: bool,
    /// Leave out RabbitMQ, which needs micromamba
    #[arg(long)]
    no_rabbitmq: bool,
    /// Messages that wait in `take-over` and `rebuild`
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    messages: u64,
    /// The most messages that wait in RabbitMQ, which takes much longer to fill
    #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u64).range(1..))]
    rabbitmq_messages: u64,
    /// Body size of the waiting messages
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(16..))]
    size: u32,
    /// The options of the URL of Qpid JMS in `take-over` [default: those in docs/operations/high-availability.md]
    #[arg(long, value_name = "QUERY")]
    url_options: Option<String>,
    /// The traffic of `rebuild`
    #[arg(long, value_name = "CASE", default_value = PIPE_1K, value_parser = [PIPE_1K, "B3"])]
    traffic: String,
    /// Where the servers keep their data; for PostgreSQL, all users must be able to enter it
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut systems = vec![System::Ours {
        binary: options.broker.clone(),
        arguments: options.serve.clone(),
    }];
    let is_beside_rabbitmq = |part: &Part| matches!(part, Part::Rates | Part::TakeOver);
    if !options.no_rabbitmq && options.parts.iter().any(is_beside_rabbitmq) {
        systems.push(rabbitmq::system()?);
    }

    for system in systems {
        system.install()?;
        for (fact, value) in system.facts()? {
            if fact == "version" || fact == "settings" {
                println!("{:<10} {fact:<9} {value}", system.name());
            }
        }
    }

    for part in &options.parts {
        match part {
            Part::Rates => rates::beside_rabbitmq(options)?,
            Part::Postgres => rates::beside_postgres(options)?,
            Part::TakeOver => take_over::run(options)?,
            Part::Rebuild => rebuild::run(options)?,
        }
    }
    Ok(())
}

fn start_set(options: &Options) -> Result<ReplicaSet> {
    ReplicaSet::start(SetOptions {
        arguments: options.serve.clone(),
        ..SetOptions::new(&options.broker, &options.dir)
    })
}

/// Fails unless the backlog still has as many messages as were sent.
fn check_backlog(options: &Options, leader: &Running) -> Result<()> {
    let queue = leader.get(&format!("queues/{BACKLOG}"))?;
    let expected = options.messages;
    if queue["depth"] != expected {
        return Err(format!("the backlog must have {expected} messages, got {queue}").into());
    }
    Ok(())
}

/// Sends persistent messages to the queue [`BACKLOG`].
fn fill(options: &Options, leader: &Running, messages: u64) -> Result<()> {
    let addresses = leader.declare(&[BACKLOG.into()], &[])?;
    let arguments = [
        "--role=producer".into(),
        format!("--count={messages}"),
        format!("--size={}", options.size),
    ];

    let started = Instant::now();
    let ended = Load::at_once(&options.broker, leader, &addresses, &arguments)?;
    if ended.violated {
        return Err(format!("cannot fill the backlog: {}", ended.figures).into());
    }

    println!(
        "{messages} messages of {} bytes are waiting, sent in {:.0} s",
        options.size,
        started.elapsed().as_secs_f64()
    );
    Ok(())
}
