//! Clients on three nodes contend for a few definitions and claims, while the nodes fail.
//!
//! Changes must be linearizable (`registers.rs`), no name may have two owners (`owners.rs`), and no
//! confirmed message may be lost (`messages.rs`). Start reading at `round.rs`, which has the faults.
//! The tests in `scenarios` apply single faults to the same clusters.

mod backlog;
mod clients;
mod cluster;
mod history;
mod messages;
mod owners;
mod registers;
mod relay;
mod round;
#[cfg(test)]
mod scenarios;

use crate::transact::Figures;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

const FAULTS_PER_ROUND: u64 = 10;

/// The parameters of a run.
#[derive(Clone, Copy)]
pub struct Plan<'a> {
    /// The number of faults. Each round has ten, and a cluster of its own.
    pub faults: u64,
    /// The number of rounds that run at the same time.
    pub parallel: usize,
    /// Whether the nodes share a database instead of having journals.
    pub on_postgres: bool,
    /// Whether links and disks are slow. The seed of a round chooses their speeds.
    pub is_slow: bool,
    /// Replaces the broker under test.
    pub binary: Option<&'a Path>,
    /// The seed of the first round. Each further round has the next one.
    pub seed: u64,
}

/// Runs all rounds. Those with a violation keep their files below `dir`.
pub fn run(dir: &Path, plan: Plan<'_>) -> Figures {
    let total = Mutex::new(Figures::new(plan.seed));
    let next_round = AtomicU64::new(0);
    let work = || {
        loop {
            let number = next_round.fetch_add(1, Ordering::Relaxed);
            let faults = plan
                .faults
                .saturating_sub(number * FAULTS_PER_ROUND)
                .min(FAULTS_PER_ROUND);
            if faults == 0 {
                return;
            }

            let seed = plan.seed + number;
            let dir = dir.join(format!("round-{seed}"));
            let figures = round::run(
                &dir,
                Plan {
                    faults,
                    seed,
                    ..plan
                },
            );

            println!("{figures}");
            if figures.is_clean() {
                std::fs::remove_dir_all(dir).expect("the directory is writable");
            }
            total.lock().unwrap().merge(figures);
        }
    };

    thread::scope(|scope| {
        for _ in 0..plan.parallel {
            scope.spawn(work);
        }
    });
    total.into_inner().unwrap()
}
