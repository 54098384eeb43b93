//! Runs a matrix of third-party AMQP 1.0 clients and features against the real binary: installs the clients, starts the
//! broker, runs every cell and prints the table. It judges by the clients' reports, the bytes on the wire and the
//! broker's counters, and uses none of the broker's own code.
//!
//! A [`table::Feature`] is a row of the matrix, a [`client::Client`] is a foreign client's process,
//! and a [`cell::Cell`] tests one feature with one client. Start reading at `table.rs`, and go on
//! to `matrix.rs` and the checks in `rows/`.

mod balancer;
mod broker;
mod capture;
mod cell;
mod client;
mod cluster;
mod differential;
mod install;
mod matrix;
mod openwire;
mod recorder;
mod rows;
mod selectors;
mod specs;
mod table;
mod wire;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Instant,
};

use clap::Parser;
use packhorse_test_support::Conditions;

use crate::{
    broker::{Broker, Source},
    client::Recipe,
    install::Missing,
    matrix::Plan,
    table::{Feature, Kind},
};

/// Runs foreign clients against the broker and prints a matrix: exit 0 when nothing failed, 1 when something did, 2 usage.
#[derive(Parser)]
#[command(name = "packhorse-interop")]
struct Arguments {
    /// The broker's binary; by default `packhorse` beside this program.
    #[arg(long, value_name = "PATH", env = "PACKHORSE_BIN")]
    broker: Option<PathBuf>,
    /// A broker that already runs, instead.
    #[arg(long, value_name = "HOST:PORT")]
    amqp: Option<SocketAddr>,
    /// The HTTP port of that broker, if it is ours.
    #[arg(long, value_name = "HOST:PORT", requires = "amqp")]
    http: Option<SocketAddr>,
    /// A shell command that kills that broker with SIGKILL, starts it again and waits until it is ready.
    #[arg(long, value_name = "COMMAND", requires = "amqp")]
    restart: Option<String>,
    /// Runs three nodes with this store behind a round-robin balancer, in place of each broker.
    #[arg(long, value_name = "STORE", conflicts_with = "amqp")]
    cluster: Option<cluster::Store>,
    /// Slows that cluster down: the rate and the delay between its nodes, and the time of a flush.
    #[arg(
        long,
        value_name = "MBIT_PER_S,DELAY_MS,FLUSH_MS",
        requires = "cluster"
    )]
    conditions: Option<Conditions>,
    /// Writes which clients were run, as JSON.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Only this client; may be repeated.
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// Records a short session of each client into DIR instead, for the protocol engine's tests.
    #[arg(long, value_name = "DIR")]
    capture: Option<PathBuf>,
    /// Only installs this client, and prints the program that runs it.
    #[arg(long, value_name = "NAME")]
    prepare: Option<String>,
    /// With --prepare, also prints the arguments, one per line.
    #[arg(long, requires = "prepare")]
    with_arguments: bool,
    /// Only installs the clients, all at once.
    #[arg(long)]
    install: bool,
    /// Compares the selector engine with that of Artemis instead.
    #[arg(long)]
    selectors: bool,
    /// Runs the checks of the ActiveMQ client instead; --feature selects among them.
    #[arg(long, conflicts_with = "amqp")]
    openwire: bool,
    /// Compares Packhorse with RabbitMQ, Artemis and ActiveMQ Classic on generated scripts instead.
    #[arg(long, conflicts_with = "amqp")]
    differential: bool,
    #[command(flatten)]
    differential_options: differential::Options,
    /// How often the check spring-xa kills a process.
    #[arg(long, default_value_t = 20, requires = "openwire")]
    kills: u32,
    /// Runs each row with two of the clients that support it, instead of all.
    #[arg(long)]
    sample: bool,
    /// Only rows whose name contains this; may be repeated.
    #[arg(long, value_name = "PART")]
    feature: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("packhorse-interop: {reason}");
            ExitCode::from(2)
        }
    }
}

fn run(arguments: &Arguments) -> Result<bool, String> {
    let begin = Instant::now();
    let strict = std::env::var("CI").is_ok_and(|value| value == "true");
    let home = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cache = home.join(".cache");
    let sources = home.join("clients");

    if let Some(name) = &arguments.prepare {
        for kind in chosen_clients(std::slice::from_ref(name))? {
            let recipe = prepared(kind, &cache, &sources)?;
            println!("{}", recipe.program);
            if arguments.with_arguments {
                for word in &recipe.arguments {
                    println!("{word}");
                }
            }
        }
        return Ok(true);
    }

    if arguments.differential {
        let options = &arguments.differential_options;
        return differential::run(options, &source(arguments)?, home, strict);
    }
    if arguments.selectors || arguments.openwire {
        return run_java_suite(arguments, &cache, &sources, strict);
    }

    let kinds = chosen_clients(&arguments.client)?;
    if arguments.install {
        install_clients(&kinds, &cache, &sources)?;
        return Ok(true);
    }

    let plan = Plan {
        source: source(arguments)?,
        kinds,
        sample: arguments.sample,
        features: chosen_features(&arguments.feature)?,
        cache: &cache,
        sources: &sources,
        strict,
    };
    if let Some(folder) = &arguments.capture {
        capture_all(&plan, folder)?;
        return Ok(true);
    }

    let report = matrix::run(&plan)?;
    if let Some(file) = &arguments.report {
        std::fs::write(file, report.clients(&plan).to_string())
            .map_err(|error| format!("{}: {error}", file.display()))?;
    }
    Ok(report.print(&plan, begin.elapsed()))
}

fn chosen_clients(names: &[String]) -> Result<Vec<Kind>, String> {
    chosen(
        &table::CLIENTS,
        names,
        |kind, name| kind.name() == name,
        "client",
    )
}

/// Returns the features whose names contain one of `parts`.
fn chosen_features(parts: &[String]) -> Result<Vec<&'static Feature>, String> {
    let all: Vec<&'static Feature> = table::FEATURES.iter().collect();
    chosen(
        &all,
        parts,
        |feature, part| feature.name.contains(part),
        "feature",
    )
}

/// Installs the clients, and with Qpid JMS also what the other Java suites need.
fn install_clients(kinds: &[Kind], cache: &Path, sources: &Path) -> Result<(), String> {
    install_all(kinds, cache, sources)?;

    if kinds.contains(&Kind::QpidJms) {
        install::openwire(cache, sources).map_err(|missing| describe(Kind::QpidJms, missing))?;
        install::artemis(cache)?;
    }
    Ok(())
}

/// Runs the OpenWire checks or the comparison of selectors. Unless `strict`, a missing tool skips them.
fn run_java_suite(
    arguments: &Arguments,
    cache: &Path,
    sources: &Path,
    strict: bool,
) -> Result<bool, String> {
    let java = if arguments.openwire {
        install::openwire(cache, sources)
    } else {
        install::prepare(Kind::QpidJms, cache, sources)
    };

    match java {
        Ok(java) if arguments.openwire => run_openwire(arguments, java, cache),
        Ok(java) => selectors::compare(&java).map_err(|error| error.to_string()),
        Err(Missing::Tool(tool)) if !strict => {
            println!("SKIPPED: there is no {tool} on this machine\n0 passed, 0 failed, 1 skipped");
            Ok(true)
        }
        Err(missing) => Err(describe(Kind::QpidJms, missing)),
    }
}

fn run_openwire(arguments: &Arguments, java: Recipe, cache: &Path) -> Result<bool, String> {
    let mut checks = chosen(
        openwire::CHECKS,
        &arguments.feature,
        |(name, ..), part| name.contains(part),
        "check",
    )?;
    let largest = if arguments.sample {
        openwire::Size::Sample
    } else {
        openwire::Size::Full
    };

    checks.retain(|(_, size, _)| *size <= largest || !arguments.feature.is_empty());
    Ok(openwire::Rig {
        source: source(arguments)?,
        java,
        cache,
        kills: arguments.kills,
    }
    .run(&checks))
}

/// Installs a client, and fails if it cannot run.
fn prepared(kind: Kind, cache: &Path, sources: &Path) -> Result<Recipe, String> {
    install::prepare(kind, cache, sources).map_err(|missing| describe(kind, missing))
}

fn describe(kind: Kind, missing: Missing) -> String {
    match missing {
        Missing::Tool(tool) => format!("{}: there is no {tool} on this machine", kind.name()),
        Missing::Broken(reason) => reason,
    }
}

fn install_all(kinds: &[Kind], cache: &Path, sources: &Path) -> Result<(), String> {
    std::thread::scope(|scope| {
        let install = |kind| -> Result<(), String> {
            let client = prepared(kind, cache, sources)?;
            if table::not_applicable(kind, "guide").is_none() {
                install::example(kind, &client, cache)?;
            }
            if table::not_applicable(kind, "fixture").is_none() {
                install::fixture(kind, &client, cache)?;
            }
            Ok(())
        };

        let threads: Vec<_> = kinds
            .iter()
            .map(|kind| scope.spawn(move || install(*kind)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("installing does not panic"))
    })
}

fn capture_all(plan: &Plan<'_>, folder: &Path) -> Result<(), String> {
    let broker = Broker::start(&plan.source)?;
    for kind in &plan.kinds {
        let recipe = prepared(*kind, plan.cache, plan.sources)?;
        println!(
            "{}: {} bytes",
            kind.name(),
            capture::session(*kind, &recipe, &broker, folder)?
        );
    }
    Ok(())
}

fn source(arguments: &Arguments) -> Result<Source, String> {
    if let Some(amqp) = arguments.amqp {
        return Ok(Source::Running {
            amqp,
            http: arguments.http,
            restart: arguments.restart.clone(),
        });
    }

    let binary = match &arguments.broker {
        Some(binary) => binary.clone(),
        None => packhorse_test_support::binary_path(),
    };

    if binary.is_file() {
        let conditions = arguments.conditions;
        Ok(match arguments.cluster {
            Some(store) => Source::Cluster(binary, cluster::Setup { store, conditions }),
            None => Source::Binary(binary),
        })
    } else {
        Err(format!(
            "there is no broker at {}: build it with `cargo build -p packhorse`, or name one with --broker",
            binary.display()
        ))
    }
}

/// Returns the named items, or all if there are no names. A name that matches nothing is an error.
fn chosen<T: Copy>(
    all: &[T],
    names: &[String],
    fits: fn(&T, &str) -> bool,
    what: &str,
) -> Result<Vec<T>, String> {
    if let Some(name) = names
        .iter()
        .find(|name| !all.iter().any(|item| fits(item, name)))
    {
        return Err(format!("there is no {what} '{name}'"));
    }
    Ok(all
        .iter()
        .copied()
        .filter(|item| names.is_empty() || names.iter().any(|name| fits(item, name)))
        .collect())
}
