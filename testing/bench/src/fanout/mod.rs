//! Benchmarks of topics, selectors, request/reply and timed messages. The Rust client generates the load for every broker.

mod depth;
mod wildcards;
mod workloads;

use crate::stats::{print_target, report};
use crate::system::{Running, System};
use crate::usage::Snapshot;
use clap::{Args, ValueEnum};
use packhorse_client::{ConnectOptions, Connection};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use workloads::Workload;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A message that takes longer than this counts as lost.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The lowest rate, relative to another build of Packhorse, that is no regression.
const MIN_OF_BASELINE: f64 = 0.97;

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// B11: 50 durable subscriptions, 10 of them with a selector that passes 10 %
    Topic,
    /// 1,000 consumers on one queue, each with its own equality selector
    Selectors,
    /// 64 requesters with a temporary reply queue each
    Requests,
    /// CPU time per scheduled, expiring and non-matching message, at two depths
    Depth,
    /// CPU time to set up a wildcard subscription and a topic, among 2,000 and among 20,000 such pairs
    Wildcards,
}

#[derive(Args)]
pub(crate) struct Options {
    /// What to run
    #[arg(value_enum, default_values = ["topic", "selectors", "requests", "depth", "wildcards"])]
    parts: Vec<Part>,
    /// The binary of the broker
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// The folder of the peers' scripts
    #[arg(long, value_name = "DIR", default_value = "testing/bench/peers")]
    peers: PathBuf,
    /// The broker to compare with
    #[arg(long, default_value = "artemis", value_parser = ["artemis", "none"])]
    with: String,
    /// Another `packhorse` binary to compare with, in place of that broker
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// An argument for `packhorse serve`, such as `--serve=--set=broker.shards=4`; may be repeated
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
    /// Replaces --serve for the baseline; may be repeated
    #[arg(
        long,
        value_name = "ARGUMENT",
        allow_hyphen_values = true,
        requires = "baseline"
    )]
    baseline_serve: Option<Vec<String>>,
    /// Rounds: each case once with each broker
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure each case
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The smaller number of messages for `depth`; the larger is ten times that
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1000..=1_000_000))]
    messages: u32,
    /// Where the brokers keep their data
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

/// A fresh broker. It ends before its directory is removed.
struct Broker {
    running: Running,
    _dir: tempfile::TempDir,
}

#[derive(Clone, Copy)]
struct Sample {
    per_second: f64,
    cpu_us: f64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        for part in &options.parts {
            run_part(options, part).await?;
        }
        Ok(())
    })
}

async fn run_part(options: &Options, part: &Part) -> Result<()> {
    match part {
        Part::Topic => compare(options, "B11, deliveries", 3.0, Workload::topic).await,
        Part::Selectors => {
            let case = "1,000 selectors, messages";
            compare(options, case, 5.0, Workload::selectors).await
        }
        Part::Requests => compare(options, "request/reply, replies", 2.0, Workload::requests).await,
        Part::Depth => depth::run(options).await,
        Part::Wildcards => wildcards::run(options).await,
    }
}

impl Options {
    fn ours(&self) -> System {
        System::Ours {
            binary: self.broker.clone(),
            arguments: self.serve.clone(),
        }
    }

    fn start(&self, system: &System) -> Result<Broker> {
        system.install()?;
        let dir = tempfile::Builder::new()
            .prefix("packhorse-bench")
            .tempdir_in(&self.dir)?;
        Ok(Broker {
            running: system.start(dir.path(), &[])?.0,
            _dir: dir,
        })
    }
}

impl Broker {
    async fn connect(&self, client_id: &str) -> Result<Connection> {
        let options = ConnectOptions::new(format!("amqp://{}", self.running.amqp))?;
        Ok(options
            .client_id(client_id)
            .reconnect(false)
            .request_timeout(TIMEOUT)
            .connect()
            .await?)
    }

    /// Measures work that returns its number of messages.
    async fn measure(&self, work: impl Future<Output = Result<u64>>) -> Result<Sample> {
        let before = Snapshot::take()?;
        let started = Instant::now();
        let count = work.await? as f64;
        let per_second = count / started.elapsed().as_secs_f64();
        Ok(Sample {
            per_second,
            cpu_us: Snapshot::take()?.cpu_us(&before, self.running.pid) / count,
        })
    }
}

/// A broker under a workload, with its sample of each round.
struct Contender {
    system: System,
    broker: Broker,
    workload: Workload,
    samples: Vec<Sample>,
}

impl Contender {
    async fn measure_round(&mut self, seconds: f64) -> Result<()> {
        let sample = self.broker.measure(self.workload.run_for(seconds)).await?;
        self.samples.push(sample);
        Ok(())
    }

    fn report(&self, case: &str) {
        let name = self.system.name();
        let rates = self.samples.iter().map(|sample| sample.per_second);
        report(&format!("{case}: {name}, per second"), rates);

        let cpu_us = self.samples.iter().map(|sample| sample.cpu_us);
        report(&format!("{case}: {name}, broker CPU µs"), cpu_us);
    }

    /// Runs the workload for a second, and returns the bytes that the store has written per operation.
    async fn bytes_per_operation(&self) -> Result<f64> {
        let before = self.written_bytes()?;
        let count = self.workload.run_for(1.0).await?;
        Ok((self.written_bytes()? - before) / count as f64)
    }

    fn written_bytes(&self) -> Result<f64> {
        let status = self.broker.running.status()?.unwrap_or_default();
        let bytes = status["store"]["written_bytes"].as_f64();
        Ok(bytes.ok_or("the status lacks written_bytes")?)
    }
}

/// Returns the system to compare with: an earlier build if one is given, or else a peer, or none.
fn rival(options: &Options) -> Result<Option<System>> {
    if let Some(binary) = &options.baseline {
        let arguments = options.baseline_serve.as_ref().unwrap_or(&options.serve);
        return Ok(Some(System::Baseline {
            binary: binary.clone(),
            arguments: arguments.clone(),
        }));
    }

    if options.with == "none" {
        return Ok(None);
    }
    Ok(Some(System::peer(&options.peers, &options.with)?))
}

/// Measures a workload on our broker and on its rival. `peer_target` is the least ratio to a peer's rate.
async fn compare(
    options: &Options,
    case: &str,
    peer_target: f64,
    open: impl AsyncFn(&Broker) -> Result<Workload>,
) -> Result<()> {
    let mut systems = vec![options.ours()];
    systems.extend(rival(options)?);

    let mut contenders = Vec::new();
    for system in systems {
        let broker = options.start(&system)?;
        let workload = open(&broker).await?;
        workload.run_for(system.warm_up_seconds()).await?;
        contenders.push(Contender {
            system,
            broker,
            workload,
            samples: Vec::new(),
        });
    }

    for _ in 0..options.rounds {
        for contender in &mut contenders {
            contender.measure_round(options.seconds.into()).await?;
        }
    }
    for contender in &contenders {
        contender.report(case);
    }

    if let [ours, theirs] = &contenders[..] {
        let rounds = ours.samples.iter().zip(&theirs.samples);
        let ratios = rounds.map(|(ours, theirs)| ours.per_second / theirs.per_second);
        let ratio = report(&format!("{case}: ratio of rates"), ratios);
        let target = if options.baseline.is_some() {
            MIN_OF_BASELINE
        } else {
            peer_target
        };
        print_target(&format!("at least {target}"), ratio >= target);
    }

    let bytes = contenders[0].bytes_per_operation().await?;
    report(&format!("{case}: packhorse, bytes written each"), [bytes]);
    Ok(())
}
