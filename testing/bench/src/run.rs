//! The interleaved run: rounds over cases, systems in random order, each measurement on fresh data; then medians and ratios.

use crate::report::{self, Run};
use crate::row::{self, Row};
use crate::scenario::{self, Case, PIPE_1K, Rate, Times};
use crate::slot::{self, Noise, Settings};
use crate::slow_flush::FlushDelay;
use crate::system::System;
use crate::{overview, proton, stats, summary, targets};
use clap::Args;
use packhorse_test_support::SlowFlush;
use std::fs;
use std::io::Write;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Options {
    /// B1 to B6, tx for B5 and B6, or single cases such as B2-1k
    #[arg(required = true)]
    scenarios: Vec<String>,
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Another `packhorse` binary to compare with, under the same load generator
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Generate the load of B1 to B4 with Qpid Proton C
    #[arg(long)]
    proton: bool,
    /// Add this many microseconds to each flush of every broker, and set data.io to threads
    #[arg(long, value_name = "MICROSECONDS", conflicts_with = "report")]
    flush_delay: Option<u32>,
    /// An argument of `packhorse serve`, may be repeated
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
    /// Replaces --serve for the baseline, may be repeated
    #[arg(
        long,
        value_name = "ARGUMENT",
        allow_hyphen_values = true,
        requires = "baseline"
    )]
    baseline_serve: Option<Vec<String>>,
    /// Seconds after each measurement in which system calls are counted; below 1, they are not
    #[arg(long, default_value_t = 3.0)]
    cooldown: f64,
    /// The folder of the peers' scripts
    #[arg(long, value_name = "DIR", default_value = "testing/bench/peers")]
    peers: PathBuf,
    /// Peers to compare with
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    with: Vec<String>,
    /// Rounds: each case once with each system
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure [default: as the scenario says]
    #[arg(long)]
    seconds: Option<f64>,
    /// Seconds of warm-up [default: 3; 10 for RabbitMQ; 20 for JVM brokers; twice that in B1]
    #[arg(long)]
    warmup: Option<f64>,
    /// Seconds of each probe of the disk
    #[arg(long, default_value_t = 3.0)]
    probe: f64,
    /// Retries of a void measurement
    #[arg(long, default_value_t = 1)]
    again: u32,
    /// CPU time of other programs above which a measurement is void, percent of the machine
    #[arg(long, value_name = "PERCENT", default_value_t = 10.0)]
    foreign: f64,
    /// Difference between the disk probes above which a measurement is void, percent
    #[arg(long, value_name = "PERCENT", default_value_t = 40.0)]
    apart: f64,
    /// Where the data folders are made; its file system is measured
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Seed of the order [default: from the clock]
    #[arg(long)]
    seed: Option<u64>,
    /// All measurements as CSV
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
    /// Write tables, charts and a CSV file to target/bench-report
    #[arg(long)]
    report: bool,
}

/// Runs the benchmark. Fails if a measurement of our broker broke a guarantee, or if none counts.
pub(crate) fn run(options: &Options) -> Result<(), String> {
    let cases = scenario::cases(&options.scenarios)?;
    check_selection(options, &cases)?;

    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    let generator = if options.proton {
        proton::build(scratch.path())?
    } else {
        options.broker.clone()
    };
    let slow_flush = match options.flush_delay {
        Some(delay_us) => Some(FlushDelay::build(scratch.path(), delay_us)?),
        None => None,
    };
    let settings = Settings {
        binary: &generator,
        dir: &options.dir,
        probe: options.probe,
        noise: Noise {
            foreign_percent: options.foreign,
            apart_percent: options.apart,
        },
        slow_flush: slow_flush.as_ref(),
        other_servers: &[],
    };

    let systems = systems(options)?;
    for system in &systems {
        system.install()?;
    }
    let mut facts = Vec::new();
    for system in &systems {
        facts.push((system.name().to_string(), system.facts()?));
    }

    let names: Vec<_> = systems.iter().map(System::name).collect();
    let seed = options.seed.unwrap_or_else(crate::monotonic_ns);
    println!(
        "{} with {}, {} rounds, seed {seed}",
        options.scenarios.join(" "),
        names.join(", "),
        options.rounds
    );

    let rows = measure_rounds(options, &settings, &systems, &cases, seed)?;
    print_results(&rows, &cases, &names);

    if options.report {
        let run = Run {
            rows: &rows,
            cases: &cases,
            systems: names.into_iter().map(str::to_string).collect(),
            facts,
            rounds: options.rounds,
            proton: options.proton,
            seed,
            dir: &options.dir,
            noise: settings.noise,
        };
        report::write(&run)?;
        overview::write(&run)?;
        println!("written to {}", report::PAGE);
    }
    verdict(&rows, &cases)
}

/// Refuses options that do not apply to all of the selected cases.
fn check_selection(options: &Options, cases: &[Case]) -> Result<(), String> {
    let has_transactions = cases.iter().any(Case::transacted);
    let is_mixed = has_transactions && !cases.iter().all(Case::transacted);

    if options.report && is_mixed {
        return Err(
            "B1 to B4 have a report, and B5 and B6 another one: take either with --report".into(),
        );
    }
    if options.proton && has_transactions {
        return Err("--proton supports only B1 to B4".into());
    }
    Ok(())
}

/// Measures every case on every system, in each round.
fn measure_rounds(
    options: &Options,
    settings: &Settings<'_>,
    systems: &[System],
    cases: &[Case],
    seed: u64,
) -> Result<Vec<Row>, String> {
    let mut csv = Csv::open(options, cases)?;
    let mut rows = Vec::new();
    let mut order = Order::new(seed);
    let mut share = None;

    for round in 1..=options.rounds {
        // Even rounds run backwards, so that a drift in the machine's speed favors no case. The first round runs
        // forwards, because some cases take their rate from an earlier one.
        let mut ordered_cases: Vec<&Case> = cases.iter().collect();
        if round % 2 == 0 {
            ordered_cases.reverse();
        }

        for case in ordered_cases {
            let Some(rate) = rate(case, &rows, systems, &mut share) else {
                if round == 1 {
                    println!(
                        "    {} is left out: it takes its rate from {PIPE_1K}, of which no measurement counts",
                        case.name
                    );
                }
                continue;
            };

            // Peers do not support XA over AMQP.
            let takes_part = |system: &&System| !case.ours_only() || !system.is_peer();
            let mut ordered_systems: Vec<&System> = systems.iter().filter(takes_part).collect();
            order.arrange(&mut ordered_systems, round);

            for system in ordered_systems {
                let row = measure_case(options, settings, system, case, rate, round, &mut csv)?;
                rows.push(row);
            }
        }
    }
    Ok(rows)
}

fn print_results(rows: &[Row], cases: &[Case], systems: &[&str]) {
    println!("\nmedians [least … most] of the rounds that count");
    for case in cases {
        println!("{}", summary::render(rows, case.name, systems));
    }

    for target in targets::targets(rows) {
        let reached = report::cell(target.reached, target.digits);
        let met = if target.met { "met" } else { "NOT MET" };
        println!(
            "target   {}: {reached}; wanted: {}: {met}",
            target.what, target.wanted
        );
    }
}

fn systems(options: &Options) -> Result<Vec<System>, String> {
    let arguments = |given: &[String]| {
        if options.flush_delay.is_some() {
            // The last value of a setting applies.
            [given, &[SlowFlush::SERVE_ARGUMENT.to_owned()]].concat()
        } else {
            given.to_vec()
        }
    };

    let mut systems = vec![System::Ours {
        binary: options.broker.clone(),
        arguments: arguments(&options.serve),
    }];
    if let Some(binary) = &options.baseline {
        systems.push(System::Baseline {
            binary: binary.clone(),
            arguments: arguments(options.baseline_serve.as_ref().unwrap_or(&options.serve)),
        });
    }

    for name in &options.with {
        systems.push(System::peer(&options.peers, name)?);
    }
    Ok(systems)
}

/// Takes one measurement, and repeats it if it is void.
fn measure_case(
    options: &Options,
    settings: &Settings<'_>,
    system: &System,
    case: &Case,
    rate: Option<f64>,
    round: u32,
    csv: &mut Csv,
) -> Result<Row, String> {
    let times = Times {
        warm_up: options.warmup.unwrap_or(default_warm_up(system, case)),
        measured: options.seconds.unwrap_or(case.seconds),
        cooldown: options.cooldown,
    };
    let mut left = options.again;

    loop {
        let row =
            slot::measure(settings, system, case, rate, &times, round).unwrap_or_else(|why| {
                let mut row = Row::new(round, case.name, system.name());
                row.make_void(&why);
                row
            });
        println!("{}", row.line());
        csv.add(&row)?;
        if row.void.is_none() || left == 0 || broken(&row) {
            return Ok(row);
        }
        left -= 1;
    }
}

/// Returns the seconds of warm-up. A JVM compiles a method after a number of calls, which takes long at one message at
/// a time.
fn default_warm_up(system: &System, case: &Case) -> f64 {
    if case.max_in_flight() == 1 {
        2.0 * system.warm_up_seconds()
    } else {
        system.warm_up_seconds()
    }
}

/// Returns whether a row's history has a violation. Such a measurement is not repeated.
fn broken(row: &Row) -> bool {
    [
        "lost",
        "duplicated",
        "reordered",
        "corrupt",
        "misrouted",
        "missing",
        "unexpected",
    ]
    .iter()
    .any(|kind| row.get(kind).is_some_and(|count| count > 0.0))
}

/// Returns the send rate of a case: `Some(None)` if it has no limit, and `None` if the rate cannot be known yet.
fn rate(
    case: &Case,
    rows: &[Row],
    systems: &[System],
    share: &mut Option<f64>,
) -> Option<Option<f64>> {
    match case.rate {
        Rate::Window => Some(None),
        Rate::Fixed(rate) => Some(Some(rate)),
        Rate::ShareOfBest(part) => {
            // The rate is fixed when it is first needed, so that all rounds use the same.
            if share.is_none() {
                let (ours, peers) = systems.split_at(1);
                let best = best_rate(rows, peers).or_else(|| best_rate(rows, ours))?;
                *share = Some((best * part).round());
            }
            Some(*share)
        }
    }
}

/// Returns the highest median rate that any of these systems has reached in `PIPE_1K`.
fn best_rate(rows: &[Row], systems: &[System]) -> Option<f64> {
    systems
        .iter()
        .filter_map(|system| stats::figure(rows, PIPE_1K, system.name(), "per_second"))
        .map(|range| range.median)
        .max_by(f64::total_cmp)
}

/// Numbers for the order of systems.
pub(crate) struct Order(u64);

impl Order {
    pub(crate) fn new(seed: u64) -> Order {
        Order(seed | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Orders the systems for a round. Two alternate, which is fairer than chance over a few rounds. More are shuffled.
    pub(crate) fn arrange<T>(&mut self, all: &mut [T], round: u32) {
        if all.len() == 2 {
            all.rotate_left(round as usize % 2)
        } else {
            self.shuffle(all)
        }
    }

    fn shuffle<T>(&mut self, all: &mut [T]) {
        for at in (1..all.len()).rev() {
            all.swap(at, (self.next() % (at as u64 + 1)) as usize);
        }
    }
}

/// The files that get each measurement at once, so that an interrupted run keeps its results.
struct Csv {
    files: Vec<fs::File>,
}

impl Csv {
    fn open(options: &Options, cases: &[Case]) -> Result<Csv, String> {
        let mut paths = Vec::from_iter(options.csv.clone());
        if options.report {
            paths.push(report::place(cases, options.proton).csv()?);
        }

        let mut csv = Csv { files: Vec::new() };
        for path in paths {
            let file =
                fs::File::create(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            csv.files.push(file);
        }

        csv.line(&row::csv_head())?;
        Ok(csv)
    }

    fn add(&mut self, row: &Row) -> Result<(), String> {
        self.line(&row.csv())
    }

    fn line(&mut self, line: &str) -> Result<(), String> {
        self.files
            .iter_mut()
            .try_for_each(|file| writeln!(file, "{line}"))
            .map_err(|error| format!("CSV: {error}"))
    }
}

/// Fails if no measurement counts, or if our broker broke a guarantee.
fn verdict(rows: &[Row], cases: &[Case]) -> Result<(), String> {
    let ours = || rows.iter().filter(|row| row.system == "packhorse");
    if let Some(row) = ours().find(|row| broken(row)) {
        let why = row.void.as_deref().unwrap_or("");
        return Err(format!("{} in round {}: {why}", row.case, row.round));
    }

    let measured = cases
        .iter()
        .filter(|case| ours().any(|row| row.case == case.name));
    let empty: Vec<&str> = measured
        .filter(|case| !ours().any(|row| row.case == case.name && row.void.is_none()))
        .map(|case| case.name)
        .collect();
    if empty.is_empty() {
        Ok(())
    } else {
        Err(format!("every measurement of {} is void", empty.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(case: &str, system: &str, per_second: f64) -> Row {
        let mut row = Row::new(1, case, system);
        row.set("per_second", per_second);
        row
    }

    #[test]
    fn an_order_has_everybody_once_and_depends_on_the_seed() {
        let shuffled = |seed: u64| {
            let mut all = [0, 1, 2, 3, 4, 5, 6, 7];
            Order(seed | 1).shuffle(&mut all);
            all
        };
        let mut sorted = shuffled(77);
        sorted.sort_unstable();
        assert_eq!(sorted, [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(shuffled(77), shuffled(77));
        assert_ne!(shuffled(77), shuffled(12345));
    }

    #[test]
    fn two_systems_take_turns_going_first() {
        let first = |round| {
            let mut both = ["new", "old"];
            Order(1).arrange(&mut both, round);
            both[0]
        };
        assert_eq!([1, 2, 3, 4].map(first), ["old", "new", "old", "new"]);
    }

    #[test]
    fn half_of_the_best_peer_is_ours_only_where_there_is_no_peer_and_stays() {
        let half = &scenario::cases(&["B4-half".to_string()]).unwrap()[0];
        let ours = System::Ours {
            binary: PathBuf::new(),
            arguments: Vec::new(),
        };
        let peer = System::Peer {
            script: PathBuf::new(),
            name: "artemis".into(),
            settings: Vec::new(),
        };

        let mut rows = vec![
            row(PIPE_1K, "packhorse", 100.0),
            row(PIPE_1K, "artemis", 40.0),
        ];
        let alone = [ours.clone()];
        let both = [ours, peer];
        assert_eq!(rate(half, &[], &both, &mut None), None);
        assert_eq!(rate(half, &rows, &alone, &mut None), Some(Some(50.0)));

        let mut share = None;
        assert_eq!(rate(half, &rows, &both, &mut share), Some(Some(20.0)));
        rows.push(row(PIPE_1K, "artemis", 400.0));
        assert_eq!(rate(half, &rows, &both, &mut share), Some(Some(20.0)));
    }

    #[test]
    fn a_run_fails_when_ours_broke_a_promise_or_nothing_counts() {
        let cases = scenario::cases(&["B1".to_string()]).unwrap();
        let good = row("B1", "packhorse", 5.0);
        let mut void = good.clone();
        void.make_void("noise");

        let mut wrong = void.clone();
        wrong.set("duplicated", 1.0);
        let mut theirs = wrong.clone();
        theirs.system = "artemis".into();
        assert_eq!(
            verdict(&[good.clone(), void.clone(), theirs], &cases),
            Ok(())
        );
        assert!(verdict(&[void], &cases).is_err());
        assert!(verdict(&[good, wrong], &cases).is_err());
    }
}
