//! Runs the cells and prints their results.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value as Json, json};

use crate::{
    broker::{Broker, Source},
    cell::Cell,
    client::{Client, Recipe},
    install::{self, Missing},
    specs,
    table::{self, Feature, Kind},
};

/// The result of one cell.
#[derive(Debug, Clone, PartialEq)]
enum Verdict {
    Passed,
    Failed(String),
    /// The client's interface cannot express it.
    NotApplicable(&'static str),
    /// Work that could be done elsewhere: a tool is missing here, or the broker cannot be killed.
    Skipped(String),
}

/// All verdicts of a run.
#[derive(Default)]
pub(crate) struct Report {
    cells: BTreeMap<(Kind, &'static str), Verdict>,
    seconds: BTreeMap<Kind, (f64, f64)>,
    slowest: Vec<(f64, Kind, &'static str)>,
}

/// The clients and features to run.
pub(crate) struct Plan<'a> {
    pub(crate) source: Source,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) features: Vec<&'static Feature>,
    pub(crate) cache: &'a Path,
    pub(crate) sources: &'a Path,
    /// Whether only the cells of [`table::in_sample`] run.
    pub(crate) sample: bool,
    /// A missing toolchain is a failure.
    pub(crate) strict: bool,
}

impl Plan<'_> {
    /// Returns the rows to run for a client.
    fn rows(&self, kind: Kind) -> impl Iterator<Item = &'static Feature> {
        self.features
            .iter()
            .copied()
            .filter(move |feature| !self.sample || table::in_sample(kind, feature.name))
    }
}

/// Columns that run at the same time.
const COLUMNS_AT_ONCE: usize = 3;

struct Shared<'a> {
    plan: &'a Plan<'a>,
    broker: Mutex<Broker>,
    dead_letters: Mutex<()>,
    report: Mutex<Report>,
}

/// Runs the whole plan.
pub(crate) fn run(plan: &Plan<'_>) -> Result<Report, String> {
    let broker = Broker::start(&plan.source)?;
    println!(
        "broker: {}{}",
        broker.amqp(),
        if broker.is_ours() {
            ""
        } else {
            " (no HTTP: its counters are not compared)"
        }
    );

    let shared = Shared {
        plan,
        broker: Mutex::new(broker),
        dead_letters: Mutex::new(()),
        report: Mutex::new(Report::default()),
    };
    let queue: Mutex<VecDeque<Kind>> = Mutex::new(plan.kinds.iter().copied().collect());
    thread::scope(|scope| {
        for _ in 0..COLUMNS_AT_ONCE {
            scope.spawn(|| {
                while let Some(kind) = { lock(&queue).pop_front() } {
                    column(&shared, kind);
                }
            });
        }
    });
    Ok(shared
        .report
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner))
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn column(shared: &Shared<'_>, kind: Kind) {
    let plan = shared.plan;
    let begin = Instant::now();

    let recipe = match install::prepare(kind, plan.cache, plan.sources) {
        Ok(recipe) => recipe,
        Err(missing) => {
            let verdict = verdict_without_client(kind, missing, plan.strict);
            let mut report = lock(&shared.report);
            for feature in plan.rows(kind) {
                report.cells.insert((kind, feature.name), verdict.clone());
            }
            return;
        }
    };

    let prepared = begin.elapsed();
    let mut client = None;
    for feature in plan.rows(kind) {
        let start = Instant::now();
        let verdict = match table::not_applicable(kind, feature.name) {
            Some(reason) => Verdict::NotApplicable(reason),
            None if feature.own_broker && !Broker::can_restart(&plan.source) => {
                Verdict::Skipped("this broker is not ours to kill".into())
            }
            None => match cell(shared, kind, feature, &recipe, &mut client) {
                Ok(()) => Verdict::Passed,
                Err(reason) if !plan.strict && reason.contains("unavailable: ") => {
                    Verdict::Skipped(reason)
                }
                Err(reason) => Verdict::Failed(reason),
            },
        };

        let took = start.elapsed().as_secs_f64();
        let sign = verdict.sign();
        println!("{:>8} {:<22} {sign} {took:.1} s", kind.name(), feature.name);
        let mut report = lock(&shared.report);
        report.slowest.push((took, kind, feature.name));
        report.cells.insert((kind, feature.name), verdict);
    }

    let running = begin.elapsed() - prepared;
    let seconds = (prepared.as_secs_f64(), running.as_secs_f64());
    lock(&shared.report).seconds.insert(kind, seconds);
}

/// Returns the verdict for all cells of a client that could not be installed. Prints the reason for a skip.
fn verdict_without_client(kind: Kind, missing: Missing, strict: bool) -> Verdict {
    let name = kind.name();

    match missing {
        Missing::Tool(tool) if !strict => {
            println!("{name}: skipped, there is no {tool} on this machine");
            Verdict::Skipped(format!("no {tool} on this machine"))
        }
        // A toolchain can be incomplete or too old, such as Python without venv. Rust is a requirement.
        Missing::Broken(reason) if !strict && kind != Kind::Fe2o3 => {
            println!("{name}: {reason}");
            Verdict::Skipped(format!(
                "installation failed; `packhorse-interop --prepare {name}` shows why"
            ))
        }
        Missing::Tool(tool) => Verdict::Failed(format!("no {tool} on this machine, and CI=true")),
        Missing::Broken(reason) => Verdict::Failed(format!("not prepared: {reason}")),
    }
}

fn cell(
    shared: &Shared<'_>,
    kind: Kind,
    feature: &Feature,
    recipe: &Recipe,
    slot: &mut Option<Client>,
) -> Result<(), String> {
    // The shared broker is only read from (its addresses), so each cell works on a view of its own.
    let mut broker = if feature.own_broker {
        Broker::start(&shared.plan.source)?
    } else {
        let mut broker = lock(&shared.broker);
        if !broker.is_alive() {
            return Err(format!("the broker has ended\n{}", broker.log_tail()));
        }
        broker.view()
    };

    let mut client = match slot.take() {
        Some(client) => client,
        None => Client::start(recipe)?,
    };

    // A broker that kept its data from an earlier run would fill the counters, so a name is used once.
    let moment = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_millis());
    let queue = format!("interop.{}.{}.{moment:x}", feature.name, kind.name());
    let mut cell = Cell {
        kind,
        client: &mut client,
        recipe,
        broker: &mut broker,
        queue,
        dead_letters: &shared.dead_letters,
    };

    let outcome = (feature.run)(&mut cell);
    match outcome {
        Ok(()) => {
            // A failure to close gracefully does not fail the feature. The next cell then gets a new process.
            if client.reset().is_ok() {
                *slot = Some(client);
            }
            Ok(())
        }
        Err(reason) => {
            client.kill();
            let log = if feature.own_broker {
                broker.log_tail()
            } else {
                String::new()
            };
            Err(if log.is_empty() {
                reason
            } else {
                format!("{reason}\n  the broker's log:\n{log}")
            })
        }
    }
}

impl Verdict {
    fn sign(&self) -> &'static str {
        match self {
            Verdict::Passed => "✓",
            Verdict::Failed(_) => "✗",
            Verdict::NotApplicable(_) => "n/a",
            Verdict::Skipped(_) => "skip",
        }
    }
}

impl Report {
    /// Prints the table, the reasons and a last line with the counts. Returns whether nothing failed.
    pub(crate) fn print(&self, plan: &Plan<'_>, took: Duration) -> bool {
        println!();
        self.print_table(plan);
        println!();
        self.print_reasons(plan);
        self.print_slowest(took);

        let mut passed = 0;
        let mut failed = 0;
        let mut skipped = 0;
        for verdict in self.cells.values() {
            match verdict {
                Verdict::Passed => passed += 1,
                Verdict::Failed(_) => failed += 1,
                Verdict::Skipped(_) => skipped += 1,
                Verdict::NotApplicable(_) => {}
            }
        }
        println!("{passed} passed, {failed} failed, {skipped} skipped");
        failed == 0
    }

    /// Prints a row for each feature and a column for each client.
    fn print_table(&self, plan: &Plan<'_>) {
        let name_lengths = plan.features.iter().map(|feature| feature.name.len());
        let width = name_lengths.max().unwrap_or(0);
        let print_row = |name: &str, cell: &dyn Fn(Kind) -> String| {
            print!("{name:width$}");
            for &kind in &plan.kinds {
                print!(" {:^9}", cell(kind));
            }
            println!();
        };

        print_row("", &|kind| kind.name().to_owned());
        for feature in &plan.features {
            print_row(feature.name, &|kind| {
                let verdict = self.cells.get(&(kind, feature.name));
                verdict.map_or("-", Verdict::sign).to_owned()
            });
        }

        print_row("seconds", &|kind| match self.seconds.get(&kind) {
            Some((_, running)) => format!("{running:.0}"),
            None => String::new(),
        });
        print_row("to prepare", &|kind| match self.seconds.get(&kind) {
            Some((preparing, _)) => format!("{preparing:.0}"),
            None => String::new(),
        });
    }

    fn print_slowest(&self, took: Duration) {
        let mut cells = self.slowest.clone();
        cells.sort_by(|(left, ..), (right, ..)| right.total_cmp(left));

        let slowest: Vec<String> = cells
            .iter()
            .take(5)
            .map(|(seconds, kind, feature)| format!("{} {feature} {seconds:.1} s", kind.name()))
            .collect();
        println!(
            "slowest: {}; all: {:.0} s",
            slowest.join(", "),
            took.as_secs_f64()
        );
    }

    /// Returns the status of each client, by the folder of its program: `run`, or the reason why it was not.
    pub(crate) fn clients(&self, plan: &Plan<'_>) -> Json {
        let told = |kind: &Kind| {
            let whole: Vec<&Verdict> = self
                .cells
                .iter()
                .filter(|((of, _), _)| of == kind)
                .map(|(_, verdict)| verdict)
                .collect();
            match whole.first() {
                Some(Verdict::Skipped(reason))
                    if whole
                        .iter()
                        .all(|verdict| matches!(verdict, Verdict::Skipped(_))) =>
                {
                    format!("skipped: {reason}")
                }
                _ => "run".to_owned(),
            }
        };

        let clients: serde_json::Map<String, Json> = plan
            .kinds
            .iter()
            .map(|kind| (kind.folder().to_owned(), json!(told(kind))))
            .collect();
        json!({ "clients": clients })
    }

    fn print_reasons(&self, plan: &Plan<'_>) {
        let mut not_applicable: BTreeMap<(Kind, &str), Vec<&str>> = BTreeMap::new();
        let mut skipped: BTreeMap<(Kind, &str), usize> = BTreeMap::new();
        for ((kind, feature), verdict) in &self.cells {
            match verdict {
                Verdict::Failed(reason) => println!("✗ {} {feature}: {reason}", kind.name()),
                Verdict::NotApplicable(reason) => not_applicable
                    .entry((*kind, *reason))
                    .or_default()
                    .push(feature),
                Verdict::Skipped(reason) => *skipped.entry((*kind, reason)).or_default() += 1,
                Verdict::Passed => {}
            }
        }

        for ((kind, reason), rows) in &skipped {
            println!("SKIPPED: {rows} rows of {}: {reason}", kind.name());
        }

        for ((kind, reason), features) in &not_applicable {
            println!("n/a {} {}: {reason}", kind.name(), features.join(", "));
        }

        // Also list the messages that the content rows leave out for a client.
        if plan
            .features
            .iter()
            .any(|feature| ["sections", "types"].contains(&feature.name))
        {
            for kind in &plan.kinds {
                let left_out: Vec<String> = specs::cannot(*kind)
                    .iter()
                    .filter(|(_, reason)| !reason.is_empty())
                    .map(|(need, reason)| format!("{need}: {reason}"))
                    .collect();
                if !left_out.is_empty() {
                    println!(
                        "left out of sections and types for {}: {}",
                        kind.name(),
                        left_out.join("; ")
                    );
                }
            }
        }
    }
}
