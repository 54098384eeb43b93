//! Differential tests: a stock client runs generated scripts against Packhorse and against the broker that the client was
//! written for, and what it observes must agree. A cluster or a replica set can be compared with a single broker in
//! the same way.

mod artemis;
mod classic;
mod cluster;
mod compare;
mod import;
mod intended;
mod jms;
mod peer;
mod rabbitmq;
mod replicas;
mod script;
mod shrink;
mod side;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::compare::{Difference, Verdict};
use self::import::Importer;
use self::intended::Intended;
use self::script::Script;
use self::side::{Pace, Sides};
use crate::broker::Source;
use crate::client::Recipe;
use crate::install::Missing;

/// Scripts that run at the same time and share the restarts of both brokers.
const BATCH_SIZE: usize = 100;

/// How often a difference must appear again, at a slow pace, before it counts.
const CONFIRMATIONS: usize = 2;

const SUITES: &[Suite] = &[
    rabbitmq::SUITE,
    rabbitmq::import::SUITE,
    artemis::SUITE,
    artemis::import::SUITE,
    classic::SUITE,
    cluster::AMQP091,
    cluster::AMQP091_NODE_DOWN,
    cluster::SLOW_CONSUMERS,
    cluster::CORE,
    cluster::CORE_NODE_DOWN,
    replicas::AMQP091,
    replicas::CORE,
    replicas::OPENWIRE,
    replicas::SLOW_CONSUMERS,
];

/// What Packhorse is compared with.
#[derive(Clone, Copy)]
enum Reference {
    /// The broker that this file in `testing/bench/peers` runs.
    Peer(&'static str),
    /// A single Packhorse broker. The other side is then a cluster of three nodes.
    SingleBroker { stops_a_node: bool },
    /// A single Packhorse broker. The other side is then a replica set of three members.
    Unreplicated,
}

/// One protocol with its client and its reference broker.
pub(crate) struct Suite {
    /// The value of `--peer`.
    name: &'static str,
    reference: Reference,
    /// The listener of Packhorse that serves the client, by its name in the ready file.
    listener: &'static str,
    peer_environment: &'static [(&'static str, &'static str)],
    /// Settings that Packhorse needs to match the configuration of the reference broker.
    broker_environment: &'static [(&'static str, &'static str)],
    /// Installs the client program, given the cache and the folder of the clients' sources.
    install_client: fn(&Path, &Path) -> Result<Recipe, Missing>,
    generate: fn(seed: u64) -> Script,
    /// [`CONFIRMATIONS`], or 0 if the client waits for each message that is due.
    confirmations: usize,
    /// Present if the scripts carry a configuration, which Packhorse imports.
    importer: Option<&'static Importer>,
    intended: &'static [Intended],
}

/// Selects the scripts of a run.
#[derive(clap::Args)]
#[group(id = "differential-options")]
pub(crate) struct Options {
    /// With --differential, only this suite, such as rabbitmq, artemis, classic, cluster or replicas.
    #[arg(long, value_name = "NAME", requires = "differential")]
    peer: Option<String>,
    /// With --differential, the number of scripts for each reference broker.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 1_000,
        requires = "differential"
    )]
    seeds: u64,
    /// With --differential, the number of scripts for each comparison of a cluster or a replica set with a single broker.
    /// By default, it is that of --seeds with --peer, and otherwise a tenth of it.
    #[arg(long, value_name = "COUNT", requires = "differential")]
    cluster_seeds: Option<u64>,
    /// With --differential, the first seed.
    #[arg(
        long,
        value_name = "SEED",
        default_value_t = 0,
        requires = "differential"
    )]
    first_seed: u64,
    /// With --differential, runs the script in this file instead. It has one step per line, as a failure prints it.
    #[arg(long, value_name = "FILE", requires = "peer")]
    script: Option<PathBuf>,
    /// With --differential, the number of differences to shrink for each reference broker.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 5,
        requires = "differential"
    )]
    shrink: usize,
    /// With --differential, prints the selected scripts instead of running them.
    #[arg(long, requires = "peer")]
    print: bool,
}

impl Options {
    fn seed_count(&self, suite: &Suite) -> u64 {
        if matches!(suite.reference, Reference::Peer(_)) {
            return self.seeds;
        }

        match self.cluster_seeds {
            Some(count) => count,
            None if self.peer.is_none() => self.seeds.div_ceil(10),
            None => self.seeds,
        }
    }
}

/// A script with the name under which it is reported.
struct Case {
    label: String,
    script: Script,
}

/// A case with an unexplained difference.
struct Failure {
    case: Case,
    difference: Difference,
}

/// The result of running a script once.
struct Outcome {
    verdict: Verdict,
    /// See [`Importer::coverage`].
    coverage: Vec<String>,
}

#[derive(Default)]
struct Results {
    agreed: usize,
    /// The number of cases by the name of the intended difference that they met.
    explained: BTreeMap<&'static str, usize>,
    /// The number of cases by the kind of difference that the import announced.
    reported: BTreeMap<&'static str, usize>,
    /// How often the cases that passed have exercised each feature.
    coverage: BTreeMap<String, usize>,
    /// The differences that did not appear again at a slow pace, by the labels of their cases.
    unstable: BTreeMap<String, String>,
    failures: Vec<Failure>,
}

impl Results {
    fn passed(&self) -> usize {
        self.agreed + self.explained.values().sum::<usize>() + self.reported.values().sum::<usize>()
    }
}

/// Runs the selected suites, prints their results, and returns whether every difference is explained.
///
/// If `strict`, a missing toolchain is an error and not a skip.
pub(crate) fn run(
    options: &Options,
    source: &Source,
    home: &Path,
    strict: bool,
) -> Result<bool, String> {
    let mut passed = 0;
    let mut failed = 0;
    let mut skipped = 0;

    for suite in selected_suites(options, source)? {
        if options.print {
            for case in cases(suite, options)? {
                println!("{}", case.script);
            }
            return Ok(true);
        }

        let client = match peer::check_tools(suite).and_then(|()| install_client(suite, home)) {
            Ok(client) => client,
            Err(Missing::Tool(tool)) if !strict => {
                println!("SKIPPED: {} needs {tool}", suite.name);
                skipped += 1;
                continue;
            }
            Err(Missing::Tool(tool)) => return Err(format!("{} needs {tool}", suite.name)),
            Err(Missing::Broken(reason)) => return Err(reason),
        };

        let mut sides = Sides::start(suite, source, &client, home)?;
        let mut results = run_cases(suite, &mut sides, cases(suite, options)?)?;
        shrink::shrink(suite, &mut sides, &mut results.failures, options.shrink)?;
        print_results(suite, &results);

        passed += results.passed();
        failed += results.failures.len();
    }

    println!("{passed} passed, {failed} failed, {skipped} skipped");
    Ok(failed == 0)
}

fn install_client(suite: &Suite, home: &Path) -> Result<Recipe, Missing> {
    (suite.install_client)(&home.join(".cache"), &home.join("clients"))
}

fn selected_suites(options: &Options, source: &Source) -> Result<Vec<&'static Suite>, String> {
    let Some(name) = &options.peer else {
        let mut suites = Vec::from_iter(SUITES);
        // A replica set cannot be part of a cluster.
        if matches!(source, Source::Cluster(..)) {
            suites.retain(|suite| !matches!(suite.reference, Reference::Unreplicated));
        }
        return Ok(suites);
    };

    match SUITES.iter().find(|suite| suite.name == name) {
        Some(suite) => Ok(vec![suite]),
        None => {
            let names = Vec::from_iter(SUITES.iter().map(|suite| suite.name)).join(", ");
            Err(format!("--peer must be one of {names}, got '{name}'"))
        }
    }
}

fn cases(suite: &Suite, options: &Options) -> Result<Vec<Case>, String> {
    if let Some(file) = &options.script {
        let script = Script::read(file)?;
        return Ok(vec![Case {
            label: file.display().to_string(),
            script,
        }]);
    }

    let seeds = options.first_seed..options.first_seed + options.seed_count(suite);
    Ok(seeds
        .map(|seed| Case {
            label: format!("seed {seed}"),
            script: (suite.generate)(seed),
        })
        .collect())
}

/// Runs all cases, and repeats those that differ, because a client cannot tell a late message from a missing one.
fn run_cases(suite: &Suite, sides: &mut Sides, cases: Vec<Case>) -> Result<Results, String> {
    let mut results = Results::default();
    let mut failures = run_round(suite, sides, cases, Pace::Normal, &mut results)?;
    let mut suspects: BTreeMap<_, _> = failures
        .iter()
        .map(|failure| (failure.case.label.clone(), failure.difference.to_string()))
        .collect();

    for _ in 0..suite.confirmations {
        let cases = failures.into_iter().map(|failure| failure.case).collect();
        failures = run_round(suite, sides, cases, Pace::Slow, &mut results)?;
    }

    suspects.retain(|label, _| failures.iter().all(|failure| failure.case.label != *label));
    results.unstable = suspects;
    results.failures = failures;
    Ok(results)
}

/// Counts the cases that pass in `results`, and returns the others.
fn run_round(
    suite: &Suite,
    sides: &mut Sides,
    cases: Vec<Case>,
    pace: Pace,
    results: &mut Results,
) -> Result<Vec<Failure>, String> {
    let scripts: Vec<&Script> = cases.iter().map(|case| &case.script).collect();
    let outcomes = judge_all(suite, sides, &scripts, pace)?;

    let mut failures = Vec::new();
    for (case, outcome) in cases.into_iter().zip(outcomes) {
        match outcome.verdict {
            Verdict::Agree => results.agreed += 1,
            Verdict::Intended(name) => *results.explained.entry(name).or_default() += 1,
            Verdict::Reported(kind) => *results.reported.entry(kind).or_default() += 1,
            Verdict::Differ(difference) => {
                failures.push(Failure { case, difference });
                continue;
            }
        }

        for feature in outcome.coverage {
            *results.coverage.entry(feature).or_default() += 1;
        }
    }
    Ok(failures)
}

/// Runs the scripts on both brokers, and returns an outcome for each.
fn judge_all(
    suite: &Suite,
    sides: &mut Sides,
    scripts: &[&Script],
    pace: Pace,
) -> Result<Vec<Outcome>, String> {
    let mut outcomes = Vec::new();
    for batch in scripts.chunks(BATCH_SIZE) {
        for (script, observed) in batch.iter().zip(sides.run(batch, pace)?) {
            let verdict = compare::judge(script, &observed, suite.intended, suite.importer);
            let coverage = match suite.importer {
                Some(importer) => (importer.coverage)(script, &observed),
                None => Vec::new(),
            };
            outcomes.push(Outcome { verdict, coverage });
        }

        if scripts.len() > BATCH_SIZE {
            eprintln!(
                "{}: ran {} of {}",
                suite.name,
                outcomes.len(),
                scripts.len()
            );
        }
    }
    Ok(outcomes)
}

fn print_results(suite: &Suite, results: &Results) {
    for Failure { case, difference } in &results.failures {
        println!("FAILED: {} {}: {difference}", suite.name, case.label);
        if case.script.is_shrunk {
            println!("{}", case.script);
        }
    }

    println!(
        "{}: {} scripts agree in every observation",
        suite.name, results.agreed
    );

    for (name, count) in &results.explained {
        println!(
            "{}: {count} meet the intended difference \"{name}\"",
            suite.name
        );
    }

    for (kind, count) in &results.reported {
        println!(
            "{}: {count} differ as the import reported: {kind}",
            suite.name
        );
    }

    for (feature, count) in &results.coverage {
        println!("{}: covered {count} times: {feature}", suite.name);
    }

    for (label, difference) in &results.unstable {
        println!(
            "{}: {label} passed only when repeated slowly: {difference}",
            suite.name
        );
    }

    println!(
        "{}: {} unexplained differences",
        suite.name,
        results.failures.len()
    );
}
