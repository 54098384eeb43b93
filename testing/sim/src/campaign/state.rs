//! The saved progress of a campaign. The file is replaced atomically, so a killed campaign resumes from its last save.

use super::outcome::{self, Cells, Outcome};
use crate::coverage::CELLS;
use crate::fault::Kind;
use crate::verdict::{Breach, Occurred, Totals};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::path::Path;

/// First line of the state file, which identifies its format.
const HEAD: &str = "packhorse-sim campaign 1";

/// A seed that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) seed: u64,
    /// The first of its breaches.
    pub(crate) breach: Breach,
    /// The smallest set of faults found that causes the same breach. `None` if the seed was not shrunk, or fails only
    /// with all its faults.
    pub(crate) faults: Option<Vec<Occurred>>,
}

impl Failure {
    /// Returns the command that reproduces the failure.
    pub(crate) fn replay(&self) -> String {
        let numbers = self.faults.as_ref().map(|faults| {
            let mut numbers: Vec<u32> = faults.iter().map(|fault| fault.number).collect();
            numbers.sort_unstable();
            format!(" --faults {}", super::worker::list(&numbers))
        });
        format!(
            "cargo xtask sim --seed {}{}",
            self.seed,
            numbers.unwrap_or_default()
        )
    }
}

/// The seeds that one executable has finished, their accumulated results and their failures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// Digest of the executable that ran the seeds.
    pub(crate) program: u64,
    /// Label of the build, shown in the output.
    pub(crate) commit: String,
    pub(crate) totals: Totals,
    pub(crate) cpu_us: u64,
    pub(crate) hits: [u64; Kind::COUNT],
    pub(crate) cells: Cells,
    /// The finished seeds as inclusive ranges, from first seed to last seed.
    done: BTreeMap<u64, u64>,
    pub(crate) failures: Vec<Failure>,
}

impl State {
    pub(crate) fn new(program: u64, commit: &str) -> State {
        State {
            program,
            commit: commit.to_owned(),
            totals: Totals::default(),
            cpu_us: 0,
            hits: [0; Kind::COUNT],
            cells: vec![[0; CELLS]; Kind::COUNT + 1],
            done: BTreeMap::new(),
            failures: Vec::new(),
        }
    }

    pub(crate) fn is_done(&self, seed: u64) -> bool {
        self.done
            .range(..=seed)
            .next_back()
            .is_some_and(|(_, last)| *last >= seed)
    }

    /// Returns the number of finished seeds.
    pub(crate) fn seeds(&self) -> u64 {
        self.done.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Formats the finished seeds, for example `1–300, 500`.
    pub(crate) fn ranges(&self) -> String {
        let mut ranges = Vec::new();
        for (first, last) in &self.done {
            if first == last {
                ranges.push(first.to_string());
            } else {
                ranges.push(format!("{first}–{last}"));
            }
        }
        ranges.join(", ")
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failures.len() as u64
    }

    /// Adds a seed's outcome to the totals and marks the seed as finished.
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        self.totals.add(&outcome.totals);
        self.cpu_us += outcome.cpu_us;

        for (sum, hits) in self.hits.iter_mut().zip(outcome.hits) {
            *sum += hits;
        }
        let sums = self.cells.iter_mut().flatten();
        for (sum, cells) in sums.zip(outcome.cells.iter().flatten()) {
            *sum += cells;
        }

        self.mark_done(outcome.seed);
    }

    /// Adds a seed to the finished ranges, and merges it with the ranges just below and above.
    fn mark_done(&mut self, seed: u64) {
        let first = match self.done.range(..seed).next_back() {
            Some((&first, &last)) if last + 1 == seed => first,
            _ => seed,
        };
        let last = self.done.remove(&(seed + 1)).unwrap_or(seed);
        self.done.insert(first, last);
    }

    fn write(&self) -> String {
        let mut text = format!(
            "{HEAD}\nprogram {:016x}\ncommit {}\ncpu {}\n",
            self.program, self.commit, self.cpu_us
        );
        outcome::write_totals(&mut text, &self.totals);
        outcome::write_counts(&mut text, &self.hits, &self.cells);

        for (first, last) in &self.done {
            let _written = writeln!(text, "done {first} {last}");
        }

        for Failure {
            seed,
            breach,
            faults,
        } in &self.failures
        {
            let shrunk = if faults.is_some() { "shrunk" } else { "whole" };
            let what = breach.what.replace('\n', "⏎");
            let _written = writeln!(text, "failed {seed} {shrunk} {} {what}", breach.code);
            for Occurred {
                number,
                at_us,
                kind,
                host,
            } in faults.iter().flatten()
            {
                let _written = writeln!(text, "fault {number} {at_us} {} {host}", kind.name());
            }
        }
        text
    }

    fn read(text: &str) -> Option<State> {
        let mut lines = text.lines();
        if lines.next() != Some(HEAD) {
            return None;
        }

        let mut state = State::new(0, "");
        for line in lines {
            let (key, rest) = line.split_once(' ')?;
            match key {
                "program" => state.program = u64::from_str_radix(rest, 16).ok()?,
                "commit" => state.commit = rest.to_owned(),
                "cpu" => state.cpu_us = rest.parse().ok()?,
                "totals" => state.totals = outcome::read_totals(rest)?,
                "hits" => state.hits = outcome::read_hits(rest)?,
                "cell" => outcome::read_cell(rest, &mut state.cells)?,
                "done" => {
                    let (first, last) = rest.split_once(' ')?;
                    state.done.insert(first.parse().ok()?, last.parse().ok()?);
                }
                "failed" => {
                    let words: Vec<&str> = rest.splitn(4, ' ').collect();
                    let [seed, shrunk, code, what] = words.try_into().ok()?;
                    let breach = Breach::new(code, what.replace('⏎', "\n"));
                    let faults = (shrunk == "shrunk").then(Vec::new);
                    state.failures.push(Failure {
                        seed: seed.parse().ok()?,
                        breach,
                        faults,
                    });
                }
                "fault" => {
                    let faults = state.failures.last_mut()?.faults.as_mut()?;
                    faults.push(outcome::read_fault(rest)?);
                }
                _ => return None,
            }
        }
        Some(state)
    }

    /// Reads the state file. Returns `None` if the file is missing or has another format.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn load(path: &Path) -> io::Result<Option<State>> {
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(State::read(&text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the state file atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        let new = path.with_extension("new");
        std::fs::write(&new, self.write())?;
        std::fs::rename(&new, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(seed: u64) -> Outcome {
        let mut outcome = Outcome::aborted(seed, "gone".into());
        outcome.totals.events = 10;
        outcome.hits[1] = 2;
        outcome.cells[0][5] = 3;
        outcome
    }

    #[test]
    fn finished_seeds_merge_into_ranges() {
        let mut state = State::new(1, "c");
        for seed in [5, 7, 6, 1, 2, 9] {
            assert!(!state.is_done(seed));
            state.add(&outcome(seed));
            assert!(state.is_done(seed));
        }

        assert_eq!(state.done, BTreeMap::from([(1, 2), (5, 7), (9, 9)]));
        assert_eq!(state.seeds(), 6);
        assert_eq!(state.ranges().as_str(), "1–2, 5–7, 9");
        assert!(!state.is_done(3) && !state.is_done(8) && !state.is_done(10));
        assert_eq!(state.totals.events, 60);
        assert_eq!(state.hits[1], 12);
        assert_eq!(state.cells[0][5], 18);
    }

    #[test]
    fn the_state_round_trips_through_its_file() {
        let path = std::env::temp_dir().join(format!("packhorse-sim-state-{}", std::process::id()));
        let mut state = State::new(77, "abc, changed");
        state.add(&outcome(4));

        let host = "n0".to_owned();
        let fault = Occurred {
            number: 3,
            at_us: 9,
            kind: Kind::Kill,
            host,
        };

        let breach = Breach::new("I1", "I1 lost: x\n  sent a:1".into());
        state.failures.push(Failure {
            seed: 4,
            breach: breach.clone(),
            faults: Some(vec![fault]),
        });
        state.failures.push(Failure {
            seed: 5,
            breach: breach.clone(),
            faults: Some(vec![]),
        });
        state.failures.push(Failure {
            seed: 6,
            breach,
            faults: None,
        });

        state.save(&path).expect("a temporary file");
        assert_eq!(
            State::load(&path).expect("it is there"),
            Some(state.clone())
        );

        let replays: Vec<String> = state.failures.iter().map(Failure::replay).collect();
        assert_eq!(replays[0], "cargo xtask sim --seed 4 --faults 3");
        assert_eq!(replays[1], "cargo xtask sim --seed 5 --faults -");
        assert_eq!(replays[2], "cargo xtask sim --seed 6");

        std::fs::write(&path, "something else").expect("a temporary file");
        assert_eq!(State::load(&path).expect("it is there"), None);
        std::fs::remove_file(&path).expect("it is there");
        assert_eq!(State::load(&path).expect("no file is no error"), None);
    }
}
