//! The command line of `packhorse-crash`. `kills` runs the kill harness, and `power` runs it with power cuts.
//! `producer`, `consumer`, `transactor` and `manager` are the client processes that the harness starts. `xa` and
//! `pipeline` test branches whose manager, broker or connection fails.
//!
//! This file only parses arguments and prints results.
//!
//! Start reading at [`Verb`], which lists the commands, and go on to [`kills`].

use clap::{Parser, Subcommand};
use packhorse_crash::harness::replicas;
use packhorse_crash::harness::transform::{self, WorkerOptions};
use packhorse_crash::harness::{self, Campaign, ClientOptions, Death, KillNine, Kind, Verdict};
use packhorse_crash::nodes::{self, Topology};
use packhorse_crash::power::{FailedFlush, Layer, PowerCut};
use packhorse_crash::transact::{Figures, deaths, failover, giant, pipeline};
use packhorse_crash::{balanced, definitions, planted, postgres};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[derive(Parser)]
#[command(
    about = "Kills the real broker while clients work, and judges what they saw",
    version
)]
struct Line {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Kills the broker with SIGKILL until --count kills have counted
    Kills(Kills),
    /// Like `kills`, with power cuts that lose unsynced data
    Power(Kills),
    /// Like `kills`, with failing flushes, after which the broker must exit
    Flushes(Kills),
    /// Fails the manager, the broker, both or their connection at each step of an XA branch, --count times per case
    Xa(Branches),
    /// Runs a pipeline whose manager dies --count times between prepare and decision
    Pipeline(Branches),
    /// Forwards messages in transacted sessions of the client library while the broker is killed --count times
    Failover(Branches),
    /// Forwards --count messages in transactions while the broker and clients are killed; each must arrive once
    Transform(Branches),
    /// Runs transactions of --count bytes, and kills the broker while they commit
    Giant(Branches),
    /// Connects --count brokers, then kills them and disturbs their connections while messages move
    Nodes(Nodes),
    /// Separates a producer's node from a consumer's 15 times, in each of --count new clusters
    Partitions(Branches),
    /// Kills nodes of a cluster --count times, and separates and replaces them, while clients pick nodes at random
    Balanced(Balanced),
    /// Applies --count faults to clusters whose clients contend for definitions and claims
    Definitions(Definitions),
    /// Applies --count faults to replica sets, under the clients and the checker of `kills`
    Replicas(Replicas),
    /// Kills and pauses the holder of a node --count times, and its database once for every five of these
    Postgres(Postgres),
    /// Kills the holder of a node --count times, while Patroni fails over after every fifth
    Patroni(Branches),
    /// Runs a worker process for `transform`
    Worker(WorkerOptions),
    /// Checks that the harness detects the faults of a broker built with the feature `planted`
    Planted(Kills),
    /// Runs a producer process of the kill harness
    Producer(ClientOptions),
    /// Runs a consumer process of the kill harness
    Consumer(ClientOptions),
    /// Runs a client process of the kill harness that uses local transactions
    Transactor(ClientOptions),
    /// Runs a client process of the kill harness that manages XA branches
    Manager(ClientOptions),
}

#[derive(clap::Args)]
struct Kills {
    /// Number of kills that must count
    #[arg(long, default_value_t = 20)]
    count: u64,
    /// The first run's seed; by default derived from the time
    #[arg(long)]
    seed: Option<u64>,
    /// The broker binary; by default `packhorse` next to this program
    #[arg(long, env = "PACKHORSE_BIN")]
    bin: Option<PathBuf>,
    /// Directory for the runs' files
    #[arg(long, default_value = "target/crash")]
    dir: PathBuf,
    /// Number of kills per run
    #[arg(long, default_value_t = 5)]
    per_run: u32,
    /// Keeps the files of clean runs too
    #[arg(long)]
    keep: bool,
    /// Uses only the built-in clients; otherwise one run in four uses third-party clients
    #[arg(long)]
    only_ours: bool,
    /// Connects the clients through a proxy that injects network faults
    #[arg(long)]
    faults: bool,
    /// Gives all queues retention, kills during replays and changes of it, and checks the recorded outcomes
    #[arg(long)]
    retention: bool,
    /// Also writes the results to this file, as JSON
    #[arg(long)]
    report: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Branches {
    /// Size of the run; see the subcommand for the unit
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// The seed; by default derived from the time
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for the run's files
    #[arg(long, default_value = "target/crash")]
    dir: PathBuf,
    /// Also writes the results to this file, as JSON
    #[arg(long)]
    report: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Nodes {
    #[command(flatten)]
    run: Branches,
    /// Minimum number of kills
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    kills: u64,
    /// Minimum number of messages [default: 10000 per kill]
    #[arg(long)]
    messages: Option<u64>,
    /// Connects the brokers with static bridges instead of forming a cluster
    #[arg(long)]
    bridges: bool,
}

#[derive(clap::Args)]
struct Balanced {
    #[command(flatten)]
    run: Branches,
    /// The store of the nodes
    #[arg(long, default_value = "journal", value_parser = ["journal", "postgres"])]
    store: String,
    /// How long a message may wait for a consumer while there is no fault
    #[arg(long, default_value_t = packhorse_workload::cluster::WAIT_LIMIT_US / 1000)]
    wait_limit_ms: u64,
    /// Most clients speak AMQP 0-9-1, and an exchange takes the place of the topic
    #[arg(long)]
    amqp091: bool,
    /// Use one broker instead of three nodes
    #[arg(long)]
    alone: bool,
}

#[derive(clap::Args)]
struct Definitions {
    #[command(flatten)]
    run: Branches,
    /// The store of the nodes
    #[arg(long, default_value = "journal", value_parser = ["journal", "postgres"])]
    store: String,
    /// The broker binary; by default `packhorse` next to this program
    #[arg(long, env = "PACKHORSE_BIN")]
    bin: Option<PathBuf>,
    /// Number of clusters that run at the same time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    parallel: u8,
    /// Gives each cluster slow links and disks, and first checks that these alone refuse no client
    #[arg(long)]
    slow: bool,
}

#[derive(clap::Args)]
struct Replicas {
    #[command(flatten)]
    run: Branches,
    /// The broker binary; by default `packhorse` next to this program
    #[arg(long, env = "PACKHORSE_BIN")]
    bin: Option<PathBuf>,
    /// Gives each set slow links and disks, and first checks that these alone cause no take-over
    #[arg(long)]
    slow: bool,
    /// The members' replication.time_scale; a higher one avoids elections on a busy machine
    #[arg(long, default_value_t = 1)]
    time_scale: u32,
    /// How long any step may take [default: 45, or 180 with --slow]
    #[arg(long)]
    timeout_seconds: Option<u64>,
    /// Lets the clients send as fast as they can
    #[arg(long)]
    full_load: bool,
    /// Lets the clients send a quarter of the usual load, so that more sets fit on a machine
    #[arg(long, conflicts_with = "full_load")]
    light_load: bool,
    /// Injects only these kinds of faults, in turn, such as `full-disks,wipes`
    #[arg(long, value_delimiter = ',')]
    only: Vec<replicas::Kind>,
    /// Number of sets that run at the same time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    parallel: u8,
    /// Checks instead that up to --count seeds find each hazard in a broker built with the feature `planted`
    #[arg(long)]
    planted: bool,
}

#[derive(clap::Args)]
struct Postgres {
    #[command(flatten)]
    run: Branches,
    /// The brokers' store.lease_ms, and the clients' idle timeout
    #[arg(long, default_value_t = 2000)]
    lease_ms: u64,
}

fn main() -> ExitCode {
    let done = match Line::parse().verb {
        Verb::Xa(options) => branches(&options, "xa", deaths::run),
        Verb::Pipeline(options) => branches(&options, "pipeline", pipeline::run),
        Verb::Failover(options) => branches(&options, "failover", failover::run),
        Verb::Transform(options) => branches(&options, "transform", transformed),
        Verb::Giant(options) => branches(&options, "giant", giant::run),
        Verb::Nodes(options) => network(&options),
        Verb::Partitions(options) => branches(&options, "partitions", nodes::partitions::run),
        Verb::Balanced(options) => behind_balancer(&options),
        Verb::Definitions(options) => contested_definitions(&options),
        Verb::Replicas(options) => replica_sets(&options),
        Verb::Postgres(options) => take_overs(&options),
        Verb::Patroni(run) => branches(&run, "patroni", balanced::patroni),
        Verb::Worker(options) => transform::work(&options).map(|()| true),
        Verb::Kills(options) => {
            kills(&options, &mut KillNine, "--kills").map(|verdict| verdict.is_clean())
        }
        Verb::Power(options) => power(&options),
        Verb::Flushes(options) => flushes(&options),
        Verb::Planted(options) => planted_faults(options),
        Verb::Producer(options) => harness::run_client(Kind::Producer, &options).map(|()| true),
        Verb::Consumer(options) => harness::run_client(Kind::Consumer, &options).map(|()| true),
        Verb::Transactor(options) => harness::run_client(Kind::Transactor, &options).map(|()| true),
        Verb::Manager(options) => harness::run_client(Kind::Manager, &options).map(|()| true),
    };

    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("packhorse-crash: {why}");
            ExitCode::from(2)
        }
    }
}

fn kills(options: &Kills, death: &mut dyn Death, flag: &str) -> Result<Verdict, String> {
    let verdict = campaign(options, flag)?.run(death)?;
    println!("{verdict}");
    if let Some(path) = &options.report {
        verdict.write_report(path)?;
    }
    Ok(verdict)
}

/// Executes `run` in a new directory, which is kept if the run finds a violation.
fn branches(
    options: &Branches,
    verb: &str,
    run: impl FnOnce(&Path, u64, u64) -> Figures,
) -> Result<bool, String> {
    let count = options.count;
    let seed = options.seed.unwrap_or_else(another_seed);
    println!("cargo xtask crash --{verb} {count} --seed {seed}");
    let dir = options.dir.join(format!("{verb}-{seed}"));
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir)
        .map_err(|error| format!("cannot make {}: {error}", dir.display()))?;

    // A run panics if the broker has exited or does not respond. The panic message is already printed.
    let figures = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(&dir, count, seed)));
    let figures = figures.unwrap_or_else(|_| {
        let mut broken = Figures::new(seed);
        broken
            .found
            .push("the run ended before its time".to_owned());
        broken
    });
    println!("{figures}");
    if let Some(path) = &options.report {
        figures.write_report(path)?;
    }

    if figures.is_clean() {
        std::fs::remove_dir_all(&dir)
            .map_err(|error| format!("cannot remove {}: {error}", dir.display()))?;
    } else {
        println!("log and data: {}", dir.display());
    }
    Ok(figures.is_clean())
}

fn network(options: &Nodes) -> Result<bool, String> {
    if !(2..=5).contains(&options.run.count) {
        return Err(format!(
            "the number of nodes must be 2 to 5, got {}",
            options.run.count
        ));
    }

    let topology = if options.bridges {
        Topology::Bridges
    } else {
        Topology::Cluster
    };
    let kills = options.kills;
    let messages = options.messages.unwrap_or(options.kills * 10_000);
    branches(&options.run, "nodes", |dir, count, seed| {
        nodes::run(
            dir,
            nodes::Plan {
                topology,
                nodes: count as usize,
                kills,
                messages,
                seed,
            },
        )
    })
}

fn take_overs(options: &Postgres) -> Result<bool, String> {
    branches(&options.run, "postgres", |dir, faults, seed| {
        let plan = postgres::Plan {
            faults,
            lease_ms: options.lease_ms,
            seed,
        };
        postgres::run(dir, plan)
    })
}

fn planted_faults(options: Kills) -> Result<bool, String> {
    // Third-party clients are covered by the ordinary runs.
    let options = Kills {
        only_ours: true,
        faults: false,
        retention: false,
        ..options
    };
    planted::run(&campaign(&options, "--planted")?)
}

fn behind_balancer(options: &Balanced) -> Result<bool, String> {
    let database = if options.store == "postgres" {
        Some(
            packhorse_postgres::Postgres::start()
                .ok_or("PostgreSQL's server programs are missing")?,
        )
    } else {
        None
    };

    branches(&options.run, "balanced", |dir, kills, seed| {
        let plan = balanced::Plan {
            kills,
            database: database.as_ref(),
            wait_limit: Duration::from_millis(options.wait_limit_ms),
            seed,
            amqp091: options.amqp091,
            alone: options.alone,
        };
        balanced::run(dir, plan)
    })
}

fn contested_definitions(options: &Definitions) -> Result<bool, String> {
    branches(&options.run, "definitions", |dir, faults, seed| {
        let plan = definitions::Plan {
            faults,
            parallel: options.parallel.into(),
            on_postgres: options.store == "postgres",
            is_slow: options.slow,
            binary: options.bin.as_deref(),
            seed,
        };
        definitions::run(dir, plan)
    })
}

fn replica_sets(options: &Replicas) -> Result<bool, String> {
    let [program, default_bin] = programs()?;
    let default_timeout = if options.slow { 180 } else { 45 };
    let timeout_seconds = options.timeout_seconds.unwrap_or(default_timeout);
    let campaign = replicas::Campaign {
        bin: options.bin.clone().unwrap_or(default_bin),
        program,
        environment: Vec::new(),
        only: options.only.clone(),
        parallel: options.parallel.into(),
        timeout: Duration::from_secs(timeout_seconds),
        time_scale: options.time_scale,
        is_slow: options.slow,
        has_full_load: options.full_load,
        has_light_load: options.light_load,
        can_cut_power: layers()?,
        can_fill_disks: volumes()?,
        can_replace_resolver: resolvers()?,
    };

    branches(&options.run, "replicas", |dir, count, seed| {
        if options.planted {
            campaign.find_hazards(dir, count, seed)
        } else {
            campaign.run(dir, count, seed)
        }
    })
}

/// Runs the consume-transform-produce test with this many messages.
fn transformed(dir: &Path, messages: u64, seed: u64) -> Figures {
    const LIFE_MS: u64 = 60;
    let ran = programs().and_then(|[program, bin]| {
        let dir = dir.to_owned();
        let environment = Vec::new();
        transform::run(&transform::Plan {
            bin,
            program,
            dir,
            seed,
            messages,
            environment,
            life_ms: LIFE_MS,
            kills_broker: true,
        })
    });

    ran.unwrap_or_else(|why| {
        let mut broken = Figures::new(seed);
        broken.found.push(why);
        broken
    })
}

/// Returns the paths of this program and of the broker, which is `PACKHORSE_BIN` or `packhorse` next to this program.
fn programs() -> Result<[PathBuf; 2], String> {
    let program =
        std::env::current_exe().map_err(|error| format!("where is this program? {error}"))?;
    let bin = packhorse_test_support::binary_path();
    Ok([program, bin])
}

fn another_seed() -> u64 {
    // The seed names the run's directory, so harnesses that start in the same second must differ.
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .subsec_nanos()
        .into()
}

fn campaign(options: &Kills, flag: &str) -> Result<Campaign, String> {
    let program =
        std::env::current_exe().map_err(|error| format!("where is this program? {error}"))?;
    let bin = options
        .bin
        .clone()
        .unwrap_or_else(|| program.with_file_name("packhorse"));
    if !bin.is_file() {
        return Err(format!(
            "{}: not there; build it, or name one with --bin",
            bin.display()
        ));
    }

    let seed = options.seed.unwrap_or_else(another_seed);
    let foreign = if options.only_ours {
        None
    } else {
        foreign(&program)?
    };
    Ok(Campaign {
        bin,
        environment: Vec::new(),
        program,
        foreign,
        dir: options.dir.clone(),
        seed,
        kills: options.count,
        kills_per_run: options.per_run,
        faults: options.faults,
        retention: options.retention,
        keep: options.keep,
        command: format!("cargo xtask crash {flag}"),
    })
}

/// Returns whether the power-loss file system can be mounted. If not, prints `SKIPPED`, or fails in CI.
fn layers() -> Result<bool, String> {
    let Err(why) = Layer::probe() else {
        return Ok(true);
    };
    if std::env::var("CI").is_ok_and(|value| value == "true") {
        return Err(format!("power cannot be cut: {why}"));
    }
    println!("SKIPPED: power cannot be cut: {why}; run as root, with /dev/fuse");
    Ok(false)
}

/// Returns whether small volumes can be mounted. If not, prints `SKIPPED`, or fails in CI.
fn volumes() -> Result<bool, String> {
    if replicas::can_mount_volumes() {
        return Ok(true);
    }

    skip("disks cannot be filled; run as root, with loop devices and e2fsprogs")
}

/// Returns whether a process can have its own resolver. If not, prints `SKIPPED`, or fails in CI.
fn resolvers() -> Result<bool, String> {
    if replicas::can_replace_resolver() {
        return Ok(true);
    }

    skip("names cannot be made to fail; run as root, with unshare")
}

/// Prints `SKIPPED` and returns false, or fails in CI.
fn skip(why: &str) -> Result<bool, String> {
    if std::env::var("CI").is_ok_and(|value| value == "true") {
        return Err(why.into());
    }
    println!("SKIPPED: {why}");
    Ok(false)
}

fn power(options: &Kills) -> Result<bool, String> {
    if !layers()? {
        return Ok(true);
    }
    let mut cuts = PowerCut::default();
    let verdict = kills(options, &mut cuts, "--power")?;
    println!("{cuts}");
    let blind = cuts.blind();
    if let Some(why) = &blind {
        println!("{why}");
    }
    Ok(verdict.is_clean() && blind.is_none())
}

fn flushes(options: &Kills) -> Result<bool, String> {
    if !layers()? {
        return Ok(true);
    }
    let mut failed = FailedFlush::default();
    let verdict = kills(options, &mut failed, "--flushes")?;
    println!("{failed}");
    Ok(verdict.is_clean())
}

/// Returns the command line of the third-party client, Proton for Python, which the interop driver installs. If it is
/// unavailable, prints `SKIPPED` and returns `None`, or fails in CI.
fn foreign(program: &Path) -> Result<Option<Vec<String>>, String> {
    let driver = program.with_file_name("packhorse-interop");
    let installed = Command::new(&driver).args(["--prepare", "proton"]).output();
    let missing = match installed {
        Ok(output) if output.status.success() => {
            let python = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/client.py");
            return Ok(Some(vec![python, "-B".into(), script.into()]));
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(e) => format!(
            "{}: {e}; build it with `cargo build -p packhorse-interop`",
            driver.display()
        ),
    };

    if std::env::var("CI").is_ok_and(|value| value == "true") {
        return Err(format!("no foreign clients: {missing}"));
    }
    println!(
        "SKIPPED: the runs with Proton have our own clients instead, for Proton cannot be had: {missing}"
    );
    Ok(None)
}
