//! The statistics and violations of a run, which are printed at its end and can be written as a JSON report.

use serde_json::{Value, json};
use std::fmt;
use std::path::Path;

/// Named counters and violations. Counters are listed in the order of their first use.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The run's seed.
    pub seed: u64,
    counts: Vec<(String, u64)>,
    faults: Vec<(String, u64)>,
    /// The violations, one line each.
    pub found: Vec<String>,
}

impl Figures {
    /// Creates empty statistics for the run with this seed.
    pub fn new(seed: u64) -> Figures {
        Figures {
            seed,
            ..Figures::default()
        }
    }

    /// Returns whether no violation was found.
    pub fn is_clean(&self) -> bool {
        self.found.is_empty()
    }

    /// Adds `more` to a counter.
    pub fn count(&mut self, name: &str, more: u64) {
        add(&mut self.counts, name, more);
    }

    /// Counts one fault of this name.
    pub fn fault(&mut self, name: &str) {
        add(&mut self.faults, name, 1);
    }

    /// Adds the results of another run.
    pub(crate) fn merge(&mut self, other: Figures) {
        for (name, count) in other.counts {
            add(&mut self.counts, &name, count);
        }
        for (name, count) in other.faults {
            add(&mut self.faults, &name, count);
        }
        self.found.extend(other.found);
    }

    /// Returns the value of a counter, or the number of faults of this name.
    pub fn of(&self, name: &str) -> u64 {
        self.counts
            .iter()
            .chain(&self.faults)
            .find(|(there, _)| there == name)
            .map_or(0, |(_, count)| *count)
    }

    /// Writes the JSON report, in the format that the tools that record runs expect.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_report(&self, path: &Path) -> Result<(), String> {
        let report: Value = json!({
            "seeds": self.seed.to_string(),
            "counts": self.counts,
            "faults": self.faults,
            "violations": self.found.len(),
            "found": self.found.iter().take(3).collect::<Vec<_>>(),
        });
        std::fs::write(path, format!("{report:#}\n"))
            .map_err(|error| format!("{}: {error}", path.display()))
    }
}

fn add(to: &mut Vec<(String, u64)>, name: &str, more: u64) {
    match to.iter_mut().find(|(there, _)| there == name) {
        Some((_, count)) => *count += more,
        None => to.push((name.to_owned(), more)),
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.found {
            writeln!(f, "  {line}")?;
        }
        let all = self.counts.iter().chain(&self.faults);
        let all: Vec<String> = all.map(|(name, count)| format!("{count} {name}")).collect();
        write!(
            f,
            "seed {}: {}: {} violations",
            self.seed,
            all.join(", "),
            self.found.len()
        )
    }
}
