//! The kill harness on a replica set, which must give exactly the guarantees of one broker.
//!
//! Each seed founds a set, spreads the clients over its members, and injects several faults. The
//! set must become healthy and serve again after each of them. Then the queues are drained, the
//! members' copies are compared, and the histories are checked.
//!
//! Start reading at `run.rs`. `fault.rs` lists the faults, `scenario.rs` draws them, and `inject.rs`
//! applies them, with `space.rs` and `operator.rs`. `hazards.rs` checks that the runs detect planted
//! bugs.

mod copies;
mod dialer;
mod disks;
mod fault;
mod files;
mod hazards;
mod inject;
mod last_block;
mod member;
mod names;
mod network;
mod operator;
mod run;
mod scenario;
mod set;
mod space;
mod status;
mod tenures;
mod traffic;
mod verdict;

pub use disks::can_mount_volumes;
pub use fault::Kind;
pub use names::can_replace_resolver;

use crate::transact::Figures;
use fault::Target;
use scenario::Scenario;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const FAULTS_PER_SEED: u64 = 10;
/// Fewer, because each seed has other speeds.
const FAULTS_PER_SLOW_SEED: u64 = 3;
/// No further run begins after this many have failed.
const MAX_FAILED_RUNS: u64 = 3;
/// A campaign with this many faults fails if its load has lacked XA or large messages.
const MIN_FAULTS_FOR_COVERAGE: u64 = 20;
/// A campaign with this many random faults fails if an important effect has never occurred.
const MIN_FAULTS_FOR_EFFECTS: u64 = 200;

/// What all runs of a campaign have in common.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// Path of the broker binary.
    pub bin: PathBuf,
    /// Path of this program, whose subcommands are the clients.
    pub program: PathBuf,
    /// Further environment variables of the members.
    pub environment: Vec<(String, String)>,
    /// The kinds of faults to inject in turn. If this is empty, they are drawn from all kinds.
    pub only: Vec<Kind>,
    /// Number of sets that run at the same time.
    pub parallel: usize,
    /// Timeout for anything that must eventually happen.
    pub timeout: Duration,
    /// The members' `replication.time_scale`.
    pub time_scale: u32,
    /// Whether links and disks are slow. The seed of a run chooses their speeds.
    pub is_slow: bool,
    /// Whether the clients send as fast as they can.
    pub has_full_load: bool,
    /// Whether the clients send a quarter of the usual load, so that more sets fit on a machine.
    pub has_light_load: bool,
    /// Whether the file system for power cuts can be mounted.
    pub can_cut_power: bool,
    /// Whether the small volumes for full disks can be mounted.
    pub can_fill_disks: bool,
    /// Whether members can be given their own resolvers, for name outages.
    pub can_replace_resolver: bool,
}

impl Campaign {
    /// Runs consecutive seeds until `faults` are injected or several runs have failed. Prints a line
    /// per seed, and the number of faults of each kind.
    pub fn run(&self, dir: &Path, faults: u64, first_seed: u64) -> Figures {
        let per_seed = self.faults_per_seed();
        let total = Mutex::new(Figures::new(first_seed));
        let begun_runs = AtomicU64::new(0);
        let failed_runs = AtomicU64::new(0);

        let run_seeds = || {
            while failed_runs.load(Ordering::Relaxed) < MAX_FAILED_RUNS {
                let index = begun_runs.fetch_add(1, Ordering::Relaxed);
                let count = faults.saturating_sub(index * per_seed).min(per_seed);
                if count == 0 {
                    return;
                }

                let figures = self.run_seed(dir, count, first_seed + index);
                println!("{figures}");
                if !figures.is_clean() {
                    println!("  again: {}", self.command(count, figures.seed));
                    failed_runs.fetch_add(1, Ordering::Relaxed);
                }
                total.lock().unwrap().merge(figures);
            }
        };
        thread::scope(|scope| {
            for _ in 0..self.parallel {
                scope.spawn(run_seeds);
            }
        });

        let mut total = total.into_inner().unwrap();
        print_kinds(&total);
        if faults >= MIN_FAULTS_FOR_COVERAGE && total.is_clean() {
            verdict::check_coverage(&mut total);
        }
        if faults >= MIN_FAULTS_FOR_EFFECTS && self.only.is_empty() && total.is_clean() {
            verdict::check_effects(&mut total);
        }
        total
    }

    fn faults_per_seed(&self) -> u64 {
        if self.is_slow {
            FAULTS_PER_SLOW_SEED
        } else {
            FAULTS_PER_SEED
        }
    }

    /// Runs one seed in a directory below `parent`, which is kept if the run fails.
    fn run_seed(&self, parent: &Path, faults: u64, seed: u64) -> Figures {
        let dir = parent.join(format!("run-{seed}"));
        let began = Instant::now();
        let mut figures = Figures::new(seed);

        let run = || {
            let scenario = Scenario::draw(self, faults, seed)?;
            run::run(self, &scenario, &dir, &mut figures)
        };
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(result) => figures.found.extend(result.err()),
            Err(_) => figures.found.push("the harness panicked".into()),
        }
        figures.count("seconds", began.elapsed().as_secs());

        if figures.is_clean()
            && let Err(error) = fs::remove_dir_all(&dir)
        {
            figures.found.push(files::describe(&dir, &error));
        }
        figures
    }

    /// Returns the command that repeats a run.
    fn command(&self, faults: u64, seed: u64) -> String {
        let mut command = format!("cargo xtask crash --replicas {faults} --seed {seed}");
        if self.is_slow {
            command += " --slow";
        }
        if self.has_full_load {
            command += " --full-load";
        }
        if self.has_light_load {
            command += " --light-load";
        }
        if self.time_scale > 1 {
            command += &format!(" --time-scale {}", self.time_scale);
        }
        for kind in &self.only {
            command += &format!(" --only {}", kind.argument());
        }
        command
    }
}

fn print_kinds(total: &Figures) {
    for kind in Kind::ALL {
        let counts = Target::ALL.map(|target| total.of(&kind.name_with(target)));
        println!("{:>5} {}", counts.iter().sum::<u64>(), kind.name());
    }
}
