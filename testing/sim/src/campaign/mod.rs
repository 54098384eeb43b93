//! Campaigns: runs many seeds in parallel worker processes. Progress is saved to a file, so an interrupted campaign
//! resumes. A failing seed is shrunk to fewer faults. A long campaign fails unless it has covered every kind of fault
//! and every entry transition.

mod outcome;
mod shrink;
mod state;
mod table;
mod worker;

use crate::books::host_name;
use crate::digest::Digest;
use crate::fault::Kind;
use crate::plan::{Fault, faults_of};
use crate::verdict::{Breach, Occurred, RemovalTotals};
use outcome::Outcome;
use state::{Failure, State};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use worker::Worker;
pub use worker::{numbers, work};

/// Interval at which the state is saved and a progress line is printed.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of seeds shrunk per breach code. Further failures with that code are unlikely to show anything new.
const MAX_SHRUNK_PER_CODE: usize = 5;

/// Maximum number of runs spent on shrinking one seed.
const MAX_SHRINK_RUNS: u32 = 300;

/// The parameters of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The first seed.
    pub from: u64,
    /// Number of consecutive seeds to run.
    pub seeds: u64,
    /// Number of parallel worker processes.
    pub jobs: usize,
    /// Directory of the state file. Created if missing.
    pub dir: PathBuf,
    /// File to which the JSON report is written.
    pub report: Option<PathBuf>,
    /// Label of the build under test, shown in the output.
    pub commit: String,
}

/// State shared by the threads that drive the workers.
struct Shared<'a> {
    campaign: &'a Campaign,
    path: PathBuf,
    run: Mutex<Run>,
}

struct Run {
    state: State,
    next: u64,
    begun: Instant,
    saved: Instant,
    /// Number of seeds finished since this process started.
    done: u64,
    /// The error that aborts the campaign: a worker could not be started, or the state could not be written.
    broken: Option<io::Error>,
}

impl Campaign {
    /// Runs the seeds that are not done yet and prints a summary. Returns whether the campaign passed.
    ///
    /// # Errors
    /// No worker can be started, or the state cannot be read or written.
    pub fn run(&self) -> io::Result<bool> {
        fs::create_dir_all(&self.dir)?;
        let path = self.dir.join("state");
        let state = self.resume_or_begin(&path)?;

        let now = Instant::now();
        let run = Run {
            state,
            next: self.from,
            begun: now,
            saved: now,
            done: 0,
            broken: None,
        };

        let shared = Shared {
            campaign: self,
            path,
            run: Mutex::new(run),
        };

        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| shared.job());
            }
        });

        let run = shared
            .run
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        run.state.save(&shared.path)?;
        if let Some(error) = run.broken {
            return Err(error);
        }

        let state = &run.state;
        let gaps = table::gaps(state.seeds(), &state.hits, &state.cells, self.from);
        if let Some(path) = &self.report {
            fs::write(path, report(state, &gaps))?;
        }
        print_summary(&run, &gaps);
        Ok(state.failures.is_empty() && gaps.is_empty())
    }

    /// Loads the saved state if this program wrote it, and otherwise returns an empty one.
    fn resume_or_begin(&self, path: &Path) -> io::Result<State> {
        let program = program()?;
        let state = match State::load(path)? {
            Some(state) if state.program == program => {
                println!(
                    "{} seeds are done, {} failed, on {}",
                    state.seeds(),
                    state.failed(),
                    state.commit
                );
                state
            }
            Some(other) => {
                println!(
                    "what was done on {} ({} seeds) is of another program: from the beginning",
                    other.commit,
                    other.seeds()
                );
                State::new(program, &self.commit)
            }
            None => State::new(program, &self.commit),
        };
        Ok(state)
    }
}

/// Prints the failures, the coverage table and the totals.
fn print_summary(run: &Run, gaps: &[String]) {
    let Run {
        state, done, begun, ..
    } = run;

    for failure in &state.failures {
        println!("\n{}", describe(failure, &state.commit));
    }
    println!("\n{}", table::table(&state.hits, &state.cells));
    for gap in gaps {
        println!("{gap}");
    }

    let State { totals, commit, .. } = state;
    let seeds = state.seeds();
    let cpu = state.cpu_us.max(1) as f64 / 1e6;
    let took = begun.elapsed().as_secs_f64();
    println!("{seeds} seeds on {commit}, {done} of them now, in {took:.1} s: {totals:?}");
    println!(
        "{} faults hit work in flight; {:.3} CPU s a seed, {:.0} events a CPU s",
        state.hits.iter().sum::<u64>(),
        cpu / seeds.max(1) as f64,
        totals.events as f64 / cpu
    );
    print_removals(&totals.removals);
    println!(
        "{} passed, {} failed",
        seeds - state.failed(),
        state.failed() + gaps.len() as u64
    );
}

fn print_removals(removals: &RemovalTotals) {
    let RemovalTotals {
        purges,
        deletions,
        in_partition,
        refused,
        deleted,
        limited_to_purge,
        uncounted,
    } = removals;
    if purges + deletions > 0 {
        println!(
            "{purges} purges and {deletions} deletions across a cluster: {in_partition} during a partition, \
             {refused} refused or incomplete, {deleted} deleted the queue, {limited_to_purge} became a purge of one node, \
             {uncounted} have no count"
        );
    }
}

/// Formats the campaign's results as JSON.
fn report(state: &State, gaps: &[String]) -> String {
    let totals = &state.totals;
    let counts = [
        ("seeds", state.seeds()),
        ("messages", totals.sent),
        ("events", totals.events),
        ("starts", totals.starts),
        ("segments compacted", totals.compacted),
        ("connections", totals.connections),
        ("faults in flight", state.hits.iter().sum()),
        ("CPU ms a seed", state.cpu_us / 1000 / state.seeds().max(1)),
    ];

    let faults: Vec<(&str, u64)> = Kind::ALL
        .iter()
        .map(|kind| (kind.name(), state.hits[*kind as usize]))
        .collect();
    let failed = state
        .failures
        .iter()
        .map(|failure| format!("{}: `{}`", failure.breach, failure.replay()));

    let report = serde_json::json!({
        "seeds": state.ranges(),
        "counts": counts,
        "faults": faults,
        "violations": state.failed() + gaps.len() as u64,
        "found": failed.chain(gaps.iter().cloned()).collect::<Vec<_>>(),
    });
    format!("{report:#}\n")
}

/// Describes a failure, with the command that reproduces it.
fn describe(failure: &Failure, commit: &str) -> String {
    let mut text = format!(
        "seed {} on {commit}: {}\n  {}",
        failure.seed,
        failure.breach,
        failure.replay()
    );

    for fault in failure.faults.iter().flatten() {
        text.push_str(&format!(
            "\n    {:>6} {:>10} µs {} {}",
            fault.number,
            fault.at_us,
            fault.host,
            fault.kind.name()
        ));
    }
    text
}

/// Returns a digest of this executable. State saved by a different executable is discarded.
fn program() -> io::Result<u64> {
    let mut digest = Digest::new();
    digest.add(&fs::read(std::env::current_exe()?)?);
    digest.number(Kind::COUNT as u64);
    Ok(digest.value())
}

impl Shared<'_> {
    fn lock(&self) -> MutexGuard<'_, Run> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs seeds on one worker until none are left.
    fn job(&self) {
        let mut worker = Worker::new();
        while let Some(seed) = self.next() {
            if let Err(error) = self.seed(&mut worker, seed) {
                self.lock().broken = Some(error);
                return;
            }
        }
    }

    fn next(&self) -> Option<u64> {
        let mut run = self.lock();
        let until = self.campaign.from + self.campaign.seeds;
        while run.next < until && run.state.is_done(run.next) {
            run.next += 1;
        }
        let seed = run.next;
        run.next += 1;
        if seed >= until || run.broken.is_some() {
            return None;
        }
        Some(seed)
    }

    fn seed(&self, worker: &mut Worker, seed: u64) -> io::Result<()> {
        let mut outcome = worker.run(seed, None)?;
        outcome.require_activity();
        let failure = match outcome.breaches.first().cloned() {
            None => None,
            Some(breach) => {
                let faults = if self.is_worth_shrinking(&breach) {
                    shrink_faults(worker, &outcome, &breach.code)?
                } else {
                    None
                };
                Some(Failure {
                    seed,
                    breach,
                    faults,
                })
            }
        };

        let mut run = self.lock();
        run.state.add(&outcome);
        run.done += 1;
        if let Some(failure) = failure {
            let text = describe(&failure, &run.state.commit);
            println!("FAILED {text}");
            log_failure(&self.campaign.dir, &text)?;
            run.state.failures.push(failure);
        }

        if run.saved.elapsed() >= SAVE_INTERVAL {
            run.saved = Instant::now();
            run.state.save(&self.path)?;
            let seeds = run.state.seeds();
            let failed = run.state.failed();
            let cpu = run.state.cpu_us as f64 / 1e6 / seeds as f64;
            let took = run.begun.elapsed().as_secs_f64();
            println!(
                "{seeds} seeds, {failed} failed; {} of {} in {took:.0} s, {cpu:.3} CPU s a seed",
                run.done, self.campaign.seeds
            );
        }
        Ok(())
    }

    fn is_worth_shrinking(&self, breach: &Breach) -> bool {
        let is_shrunk_alike =
            |failure: &&Failure| failure.faults.is_some() && failure.breach.code == breach.code;
        let shrunk = self
            .lock()
            .state
            .failures
            .iter()
            .filter(is_shrunk_alike)
            .count();

        // A `dull` run had too few hits or messages, so removing faults from it would show nothing.
        // Each repetition of a hung run would take the whole timeout.
        let is_futile = breach.code == "dull" || breach.what.starts_with(worker::HUNG);
        shrunk < MAX_SHRUNK_PER_CODE && !is_futile
    }
}

/// Appends a failure to the `failures` file. Unlike the state, that file is kept when the executable changes.
fn log_failure(dir: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(dir.join("failures"))?;
    writeln!(file, "{text}")
}

/// Shrinks the faults of a failing seed to a small set that still causes a breach with `code`. Returns `None` if the
/// breach does not recur when only the faults that were injected are enabled.
fn shrink_faults(
    worker: &mut Worker,
    outcome: &Outcome,
    code: &str,
) -> io::Result<Option<Vec<Occurred>>> {
    let seed = outcome.seed;
    let numbers: Vec<u32> = match &outcome.faults[..] {
        // The run reported no injected faults (it may have panicked), so start from all planned ones.
        [] => faults_of(seed).iter().map(|fault| fault.number).collect(),
        injected => injected.iter().map(|fault| fault.number).collect(),
    };

    let mut error = None;
    let mut fails = |faults: &[u32]| match worker.run(seed, Some(faults)) {
        Ok(outcome) => outcome.breaches.iter().any(|breach| breach.code == code),
        Err(failed) => {
            error = Some(failed);
            false
        }
    };

    let found = if fails(&numbers) {
        Some(shrink::shrink(numbers, MAX_SHRINK_RUNS, fails))
    } else {
        None
    };
    if let Some(error) = error {
        return Err(error);
    }
    let Some(found) = found else { return Ok(None) };

    // Run once more to learn when the remaining faults are injected.
    let times = worker.run(seed, Some(&found))?.faults;
    let mut occurred = Vec::new();
    for fault in faults_of(seed) {
        if !found.contains(&fault.number) {
            continue;
        }

        let reported = times
            .iter()
            .find(|reported| reported.number == fault.number);
        // A run that panics reports no times, so fall back to the planned ones.
        occurred.push(reported.cloned().unwrap_or_else(|| as_planned(fault)));
    }
    Ok(Some(occurred))
}

fn as_planned(fault: Fault) -> Occurred {
    Occurred {
        number: fault.number,
        at_us: fault.at_us,
        kind: fault.kind,
        host: host_name(fault.host),
    }
}
