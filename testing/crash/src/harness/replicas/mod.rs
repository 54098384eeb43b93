//! The kill harness on a replica set, which must give exactly the guarantees of one broker.
//!
//! Each seed founds a set, connects every client to a random member, and injects a few faults. The
//! set must be healthy before each of them. Then the queues are drained, the members' copies are
//! compared, and the histories are checked.
//!
//! Start reading at `run.rs`. `scenario.rs` lists the faults, and `inject.rs` applies them.

mod copies;
mod dialer;
mod files;
mod inject;
mod member;
mod network;
mod run;
mod scenario;
mod set;
mod status;
mod tenures;
mod verdict;

use crate::transact::Figures;
use scenario::Scenario;
use std::fs;
use std::path::{Path, PathBuf};

const FAULTS_PER_SEED: u64 = 5;

/// What all runs of a campaign have in common.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// Path of the broker binary.
    pub bin: PathBuf,
    /// Path of this program, whose subcommands are the clients.
    pub program: PathBuf,
    /// Whether links and disks are slow. The seed of a run chooses their speeds.
    pub is_slow: bool,
    /// Whether the file system for power cuts can be mounted.
    pub can_cut_power: bool,
}

impl Campaign {
    /// Runs consecutive seeds until `faults` are injected or a run fails. Prints a line per seed.
    pub fn run(&self, dir: &Path, faults: u64, first_seed: u64) -> Figures {
        let mut total = Figures::new(first_seed);
        let mut remaining = faults;
        let mut seed = first_seed;

        while remaining > 0 && total.is_clean() {
            let count = remaining.min(FAULTS_PER_SEED);
            let figures = self.run_seed(dir, count, seed);
            println!("{figures}");
            if !figures.is_clean() {
                let slow = if self.is_slow { " --slow" } else { "" };
                println!("  again: cargo xtask crash --replicas {count}{slow} --seed {seed}");
            }

            total.merge(figures);
            remaining -= count;
            seed += 1;
        }
        total
    }

    fn run_seed(&self, parent: &Path, faults: u64, seed: u64) -> Figures {
        let dir = parent.join(format!("run-{seed}"));
        let scenario = Scenario::draw(self, faults, seed);
        let mut figures = Figures::new(seed);

        if let Err(error) = run::run(self, &scenario, &dir, &mut figures) {
            figures.found.push(error);
        }

        if figures.is_clean()
            && let Err(error) = fs::remove_dir_all(&dir)
        {
            figures.found.push(files::describe(&dir, &error));
        }
        figures
    }
}
