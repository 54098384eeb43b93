//! Tests this harness with bugs that are planted in the members. A run must detect each by its
//! symptom, and the same run without the bug must be clean.

use super::fault::{Kind, Outage};
use super::{Campaign, files};
use crate::planted;
use crate::transact::Figures;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Some bugs show as a timeout, which need not take as long as in a campaign.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Hazard {
    /// The name of the planted fault.
    name: &'static str,
    /// The faults of a run.
    faults: &'static [Kind],
    /// A finding must contain one of these.
    symptoms: &'static [&'static str],
}

const HAZARDS: [Hazard; 3] = [
    Hazard {
        name: "proposal-gap",
        faults: &[Kind::HandOver, Kind::Outage(Outage::Kill), Kind::HandOver],
        symptoms: &["I1 ", "I2 ", "cannot open this member's copy"],
    },
    Hazard {
        name: "omit-head",
        faults: &[Kind::FlipLastBlock, Kind::FlipLastBlock],
        symptoms: &["the damaged last block is lost"],
    },
    Hazard {
        name: "await-silent-follower",
        faults: &[Kind::LongPause],
        symptoms: &["waiting for confirms while a follower is paused"],
    },
];

impl Campaign {
    /// Runs each hazard with up to `seeds` seeds. The binary must have the feature `planted`.
    pub fn find_hazards(&self, dir: &Path, seeds: u64, first_seed: u64) -> Figures {
        let mut total = Figures::new(first_seed);
        for hazard in &HAZARDS {
            match self.find_hazard(hazard, &dir.join(hazard.name), seeds, first_seed) {
                Ok(()) => total.count("hazards found", 1),
                Err(error) => total.found.push(format!("{}: {error}", hazard.name)),
            }
        }
        total
    }

    fn find_hazard(
        &self,
        hazard: &Hazard,
        dir: &Path,
        seeds: u64,
        first_seed: u64,
    ) -> Result<(), String> {
        let known = planted::faults(&self.bin)?;
        if !known.iter().any(|name| name == hazard.name) {
            return Err(format!("{} lacks this fault", self.bin.display()));
        }

        let control = Campaign {
            only: hazard.faults.to_vec(),
            ..self.clone()
        };
        let with_bug = Campaign {
            environment: vec![(planted::VARIABLE.into(), hazard.name.into())],
            timeout: TIMEOUT,
            ..control.clone()
        };
        let faults = hazard.faults.len() as u64;

        for seed in first_seed..first_seed + seeds {
            let figures = with_bug.run_seed(&dir.join("planted"), faults, seed);
            let Some(evidence) = hazard.evidence(&figures) else {
                println!("{}: not found: {figures}", hazard.name);
                continue;
            };
            println!("{}: found with seed {seed}: {evidence}", hazard.name);

            let figures = control.run_seed(&dir.join("control"), faults, seed);
            println!("{}: control: {figures}", hazard.name);
            if !figures.is_clean() {
                return Err("the run without the planted fault has failed too".into());
            }
            return fs::remove_dir_all(dir).map_err(|error| files::describe(dir, &error));
        }
        Err(format!("not found with {seeds} seeds"))
    }
}

impl Hazard {
    /// Returns the first line of a run's findings that has a symptom.
    fn evidence<'a>(&self, figures: &'a Figures) -> Option<&'a str> {
        let mut lines = figures.found.iter().flat_map(|finding| finding.lines());
        lines.find(|line| self.symptoms.iter().any(|symptom| line.contains(symptom)))
    }
}
