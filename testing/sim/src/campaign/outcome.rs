//! The result of one seed, and the text format in which a worker sends it: one line per field, then the line `end`.

use crate::coverage::CELLS;
use crate::fault::Kind;
use crate::plan::HITS;
use crate::verdict::{Breach, Occurred, Totals, Verdict};
use std::fmt::Write;

/// Minimum number of messages that a run must send to count as a useful test.
const MESSAGES: u64 = 2_000;

/// Transition counts, indexed by kind of fault and then by (state, event) pair. The last row is for times without a
/// fault.
pub(crate) type Cells = Vec<[u64; CELLS]>;

/// The part of a seed's [`Verdict`] that a campaign needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    pub(crate) digest: u64,
    pub(crate) totals: Totals,
    pub(crate) hits: [u64; Kind::COUNT],
    pub(crate) cells: Cells,
    pub(crate) faults: Vec<Occurred>,
    pub(crate) breaches: Vec<Breach>,
    /// CPU time of the run, in microseconds.
    pub(crate) cpu_us: u64,
}

impl Outcome {
    pub(crate) fn of(seed: u64, verdict: Verdict, cpu_us: u64) -> Outcome {
        let Verdict {
            digest,
            totals,
            breaches,
            hits,
            coverage,
            faults,
            ..
        } = verdict;
        Outcome {
            seed,
            digest,
            totals,
            hits,
            cells: coverage.cells,
            faults,
            breaches,
            cpu_us,
        }
    }

    /// Returns the outcome for a seed whose worker exited without reporting a valid result.
    pub(crate) fn aborted(seed: u64, why: String) -> Outcome {
        Outcome {
            seed,
            digest: 0,
            totals: Totals::default(),
            hits: [0; Kind::COUNT],
            cells: vec![[0; CELLS]; Kind::COUNT + 1],
            faults: Vec::new(),
            breaches: vec![Breach::new("abort", why)],
            cpu_us: 0,
        }
    }

    /// Adds a `dull` breach if an otherwise clean run had too few hits or messages. Only for runs with all faults
    /// enabled.
    pub(crate) fn require_activity(&mut self) {
        let hits: u64 = self.hits.iter().sum();
        let (least_hits, messages) = match self.seed.saturating_sub(1) {
            // A cluster world does not end before its rule has been checked.
            crate::CLUSTER_SEEDS.. => (0, 0),
            crate::TOPIC_SEEDS.. => (HITS, MESSAGES / 8),
            _ => (HITS, MESSAGES),
        };
        if self.breaches.is_empty() && (hits < least_hits || self.totals.sent < messages) {
            let what = format!(
                "{hits} faults hit work in flight, {} messages were sent",
                self.totals.sent
            );
            self.breaches.push(Breach::new("dull", what));
        }
    }

    pub(crate) fn write(&self) -> String {
        let mut text = format!(
            "seed {}\ndigest {}\ncpu {}\n",
            self.seed, self.digest, self.cpu_us
        );
        write_totals(&mut text, &self.totals);
        write_counts(&mut text, &self.hits, &self.cells);

        for Occurred {
            number,
            at_us,
            kind,
            host,
        } in &self.faults
        {
            let _written = writeln!(text, "fault {number} {at_us} {} {host}", kind.name());
        }

        for breach in &self.breaches {
            let _written = writeln!(
                text,
                "breach {} {}",
                breach.code,
                breach.what.replace('\n', "⏎")
            );
        }

        text.push_str("end\n");
        text
    }

    /// Parses the output of `write`, without the final `end` line.
    pub(crate) fn read(text: &str) -> Option<Outcome> {
        let mut outcome = Outcome::aborted(0, String::new());
        outcome.breaches.clear();
        for line in text.lines() {
            let (key, rest) = line.split_once(' ')?;
            match key {
                "seed" => outcome.seed = rest.parse().ok()?,
                "digest" => outcome.digest = rest.parse().ok()?,
                "cpu" => outcome.cpu_us = rest.parse().ok()?,
                "totals" => outcome.totals = read_totals(rest)?,
                "hits" => outcome.hits = numbers(rest)?.try_into().ok()?,
                "cell" => read_cell(rest, &mut outcome.cells)?,
                "fault" => outcome.faults.push(read_fault(rest)?),
                "breach" => {
                    let (code, what) = rest.split_once(' ')?;
                    outcome
                        .breaches
                        .push(Breach::new(code, what.replace('⏎', "\n")));
                }
                _ => return None,
            }
        }
        Some(outcome)
    }
}

fn numbers(text: &str) -> Option<Vec<u64>> {
    text.split(' ').map(|key| key.parse().ok()).collect()
}

pub(crate) fn write_totals(text: &mut String, totals: &Totals) {
    let values = totals.values().map(|value| value.to_string());
    let _written = writeln!(text, "totals {}", values.join(" "));
}

pub(crate) fn read_totals(rest: &str) -> Option<Totals> {
    Some(Totals::of(numbers(rest)?.try_into().ok()?))
}

pub(crate) fn write_counts(text: &mut String, hits: &[u64; Kind::COUNT], cells: &Cells) {
    let hits = hits.map(|hits| hits.to_string());
    let _written = writeln!(text, "hits {}", hits.join(" "));
    for (kind, cells) in cells.iter().enumerate() {
        for (cell, count) in cells.iter().enumerate().filter(|(_, count)| **count > 0) {
            let _written = writeln!(text, "cell {kind} {cell} {count}");
        }
    }
}

/// Parses the rest of a `hits` line.
pub(crate) fn read_hits(rest: &str) -> Option<[u64; Kind::COUNT]> {
    numbers(rest)?.try_into().ok()
}

pub(crate) fn read_cell(rest: &str, cells: &mut Cells) -> Option<()> {
    let [kind, cell, count] = numbers(rest)?.try_into().ok()?;
    *cells.get_mut(kind as usize)?.get_mut(cell as usize)? = count;
    Some(())
}

pub(crate) fn read_fault(rest: &str) -> Option<Occurred> {
    let words: Vec<&str> = rest.split(' ').collect();
    let [number, at_us, kind, host] = words.try_into().ok()?;
    Some(Occurred {
        number: number.parse().ok()?,
        at_us: at_us.parse().ok()?,
        kind: Kind::named(kind)?,
        host: host.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_round_trips_through_text() {
        let mut outcome = Outcome::aborted(77, "a sentence\n  of two lines".into());
        outcome.digest = u64::MAX;
        outcome.cpu_us = 5;
        outcome.totals.sent = 9;
        outcome.hits[3] = 4;
        outcome.cells[Kind::COUNT][CELLS - 1] = 12;
        outcome.faults.push(Occurred {
            number: 1_003,
            at_us: 1,
            kind: Kind::FlipBody,
            host: "n1".into(),
        });

        let text = outcome.write();
        let text = text.strip_suffix("end\n").expect("the last line");
        assert_eq!(Outcome::read(text), Some(outcome));
        assert_eq!(Outcome::read("seed x"), None);
        assert_eq!(Outcome::read("what"), None);
    }

    #[test]
    fn a_world_without_faults_is_dull() {
        let mut outcome = Outcome::aborted(1, String::new());
        outcome.breaches.clear();
        outcome.totals.sent = MESSAGES;
        outcome.hits[0] = HITS;
        outcome.require_activity();
        assert_eq!(outcome.breaches, []);
        outcome.hits[0] -= 1;
        outcome.require_activity();
        assert_eq!(outcome.breaches[0].code, "dull");
    }
}
