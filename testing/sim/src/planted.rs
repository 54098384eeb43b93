//! Tests the simulator with faults planted in the broker: ordinary worlds must detect each fault as a breach of the
//! invariant that it breaks.
//!
//! A planted fault is global to a process, so each runs in its own (`packhorse-sim planted-one NAME`), two at a time. A
//! control process without a fault must find no breach. This module must not depend on how a fault works; [`expected`]
//! only lists the invariants that must detect it.

use crate::plan::{NETWORK_SEEDS, Settings};
use crate::trial::trial;
use packhorse_model::{Planted, choose_planted};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Number of seeds within which each fault must be detected.
const SEEDS: u64 = 300;

/// Number of seeds that the control runs, without a fault.
const CONTROL_SEEDS: u64 = 10;

/// Number of parallel processes.
const JOBS: usize = 2;

/// The fault name that selects the control.
const NONE: &str = "none";

/// The subcommand that runs a single fault.
const ONE: &str = "planted-one";

/// Returns the invariants that a fault breaks, of which at least one must be reported. Other breaches may be reported
/// too, because a misplaced message can have several consequences.
pub(crate) fn expected(fault: Planted) -> &'static [&'static str] {
    match fault {
        Planted::SkipFlush | Planted::ConfirmEarly | Planted::DropLastRecord => &["I1"],
        Planted::DropWhenFull | Planted::ShowEarly => &["I1"],
        Planted::ForgetDeadLetterHalf => &["I1", "I16"],
        Planted::WrongQueue => &["I2"],
        Planted::ForgetAcknowledgement | Planted::ResurrectAcknowledged => &["I3"],
        Planted::DeliverTwice | Planted::DeliverToTwo | Planted::StoreAgain => &["I3", "I4"],
        Planted::ForwardTwice
        | Planted::ForgetFloor
        | Planted::AcceptOldEpoch
        | Planted::SendBeforeLeave => &["I3", "I4"],
        Planted::RedeliverUnflagged => &["I4", "I10"],
        Planted::LoseMark => &["I4"],
        Planted::SwapMessages | Planted::ReturnToTail => &["I5"],
        Planted::KeepSource => &["I8"],
        Planted::LeakCredit => &["I9"],
        Planted::ForgetCount => &["I10"],
        Planted::LeakMemory => &["I11"],
        Planted::HalveCommit => &["I6"],
        Planted::ForgetBranch | Planted::TimeOutPrepared | Planted::ReleaseRemove => &["I7"],
        Planted::CountTwice => &["I12"],
        Planted::CountRestarts => &["I13"],
        Planted::IgnoreStoreClock => &["I14"],
        Planted::RouteBeforeJoin => &["I15"],
        // When two messages share a sequence number, an operation on one is applied to the other.
        Planted::ReuseSequence => &["I1", "I2", "I3"],
        // The simulator has no replica sets. `cargo xtask campaign replicas` must detect these.
        Planted::ProposalGap | Planted::OmitHead | Planted::AwaitSilentFollower => &[],
    }
}

/// Returns `n` such that the fault triggers once in `n` opportunities. Tuned for a world of 2,000 messages.
fn one_in(fault: Planted) -> u32 {
    match fault {
        // If no flush ever happened, the next start would be refused for missing data and no message would be checked.
        Planted::SkipFlush => 3,
        // Most swaps involve a redelivery or two producers, and break no order.
        Planted::ConfirmEarly | Planted::SwapMessages => 20,
        Planted::ForgetCount => 2,
        Planted::KeepSource => 1,
        fault => fault.usual(),
    }
}

/// Returns the offset added to the seeds for a fault. Faults in lanes need the seeds with linked brokers.
fn seed_offset(name: &str) -> u64 {
    match Planted::named(name) {
        Some(
            Planted::ForwardTwice
            | Planted::ForgetFloor
            | Planted::AcceptOldEpoch
            | Planted::SendBeforeLeave
            | Planted::RouteBeforeJoin,
        ) => NETWORK_SEEDS,
        Some(Planted::ForgetDeadLetterHalf) => crate::RETENTION_SEEDS,
        _ => 0,
    }
}

/// The result for one planted fault: a row of the table.
#[derive(Debug, Default)]
struct Row {
    fault: String,
    expected: &'static [&'static str],
    /// The codes of all breaches that were reported, invariants first.
    named: BTreeSet<String>,
    seeds: u64,
    /// The first breach of any code. The next field has the first breach with an expected code.
    first: String,
    first_expected: String,
    took: Duration,
    /// The error, if the child process failed.
    failed: Option<String>,
}

impl Row {
    fn passed(&self) -> bool {
        let found = self.expected.iter().any(|code| self.named.contains(*code));
        self.failed.is_none()
            && (if self.fault == NONE {
                self.named.is_empty()
            } else {
                found
            })
    }

    /// Parses one line of the child's output: `seed N` or `breach CODE TEXT`.
    fn take(&mut self, line: &str) {
        if let Some(seed) = line
            .strip_prefix("seed ")
            .and_then(|rest| rest.parse().ok())
        {
            self.seeds = seed;
        } else if let Some((code, text)) = line
            .strip_prefix("breach ")
            .and_then(|rest| rest.split_once(' '))
        {
            self.named.insert(code.to_owned());
            let known = format!("seed {}: {text}", seed_offset(&self.fault) + self.seeds);
            if self.first.is_empty() {
                self.first.clone_from(&known);
            }
            if self.first_expected.is_empty() && self.expected.contains(&code) {
                self.first_expected = known;
            }
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<&str> = self.named.iter().map(String::as_str).collect();
        let named = if named.is_empty() {
            "–".to_owned()
        } else {
            named.join(" ")
        };
        let evidence = if let Some(why) = &self.failed {
            why
        } else if !self.first_expected.is_empty() {
            &self.first_expected
        } else if !self.first.is_empty() {
            &self.first
        } else {
            "0 violations"
        };

        let wanted = self.expected.join("/");
        let bad = if self.passed() {
            String::new()
        } else {
            format!(
                "NOT AS IT MUST BE (`packhorse-sim --seed {} --planted {}`): ",
                seed_offset(&self.fault) + self.seeds,
                self.fault
            )
        };

        let took = self.took.as_secs_f64();
        write!(
            f,
            "{:<25}{wanted:<10}{named:<34}{:>5}{took:>7.1} s  {bad}{evidence}",
            self.fault, self.seeds
        )
    }
}

/// Runs the faults named in `only` (if it is empty, all faults and the control) for at most `seeds` worlds each, and
/// prints a table and a summary. Returns whether every fault was detected and the control was clean.
///
/// # Errors
/// A name in `only` is not a planted fault.
pub fn planted(only: &[String], seeds: Option<u64>) -> Result<bool, String> {
    for name in only {
        plant(name)?;
    }

    let mut names = vec![NONE];
    for &fault in Planted::ALL {
        if !expected(fault).is_empty() {
            names.push(fault.name());
        }
    }
    if !only.is_empty() {
        names.retain(|name| only.iter().any(|wanted| wanted == name));
    }

    let rows = run_in_processes(&names, seeds)?;
    println!(
        "{:<25}{:<10}{:<34}{:>5}{:>9}  first breach",
        "planted fault", "expected", "named", "seeds", "took"
    );
    for row in &rows {
        println!("{row}");
    }

    let passed = rows.iter().filter(|row| row.passed()).count();
    let failed = names.len() - passed;
    println!("{passed} passed, {failed} failed, 0 skipped");
    Ok(failed == 0)
}

/// Runs each fault in a process of its own, several at a time. Returns the rows in the order of `names`.
fn run_in_processes(names: &[&str], seeds: Option<u64>) -> Result<Vec<Row>, String> {
    let queue = Mutex::new(VecDeque::from_iter(names));
    let next_name = || queue.lock().ok()?.pop_front();

    let rows = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                while let Some(name) = next_name() {
                    let row = in_a_process(name, seeds);
                    if let Ok(mut rows) = rows.lock() {
                        rows.push(row);
                    }
                }
            });
        }
    });

    let mut rows = rows
        .into_inner()
        .map_err(|_| "a process was not waited for".to_owned())?;
    rows.sort_by_key(|row| names.iter().position(|name| *name == row.fault));
    Ok(rows)
}

fn in_a_process(name: &str, seeds: Option<u64>) -> Row {
    let begin = Instant::now();
    let expected = Planted::named(name).map_or(&[][..], expected);
    let mut row = Row {
        fault: name.to_owned(),
        expected,
        ..Row::default()
    };

    let most = seeds.unwrap_or(if name == NONE { CONTROL_SEEDS } else { SEEDS });
    if let Err(why) = run_child(name, most, &mut row) {
        row.failed = Some(why);
    }

    row.took = begin.elapsed();
    row
}

fn run_child(name: &str, seeds: u64, row: &mut Row) -> Result<(), String> {
    let program =
        std::env::current_exe().map_err(|error| format!("which program is this? {error}"))?;
    let mut command = Command::new(program);
    command
        .args([ONE, name, "--seeds", &seeds.to_string()])
        .stdout(Stdio::piped());

    let mut process = command
        .spawn()
        .map_err(|error| format!("it does not start: {error}"))?;
    let output = process.stdout.take().ok_or("it has no output")?;
    for line in BufReader::new(output).lines() {
        row.take(&line.map_err(|error| format!("it cannot be heard: {error}"))?);
    }

    let status = process
        .wait()
        .map_err(|error| format!("it cannot be waited for: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("its process ended with {status}"))
    }
}

/// Enables the named fault for all later worlds of this process. `none` disables it.
///
/// # Errors
/// There is no fault with this name.
pub fn plant(name: &str) -> Result<(), String> {
    let fault = Planted::named(name);
    if fault.is_none() && name != NONE {
        let names = Vec::from_iter(Planted::ALL.iter().map(|fault| fault.name())).join(", ");
        return Err(format!("there is no fault {name}; there are {names}"));
    }
    choose_planted(fault, fault.map_or(1, one_in));
    Ok(())
}

/// Runs up to `seeds` worlds with one fault, stopping at the first that reports an expected breach.
///
/// # Errors
/// There is no fault with this name.
pub fn one(name: &str, seeds: u64) -> Result<bool, String> {
    let wanted = Planted::named(name).map_or(&[][..], expected);
    for seed in 1..=seeds {
        println!("seed {seed}");
        // Reset the fault for each world, so that a single seed reproduces the result.
        plant(name)?;
        let breaches = trial(&Settings::new(seed_offset(name) + seed)).breaches;

        for breach in &breaches {
            println!(
                "breach {} {}",
                breach.code,
                breach.to_string().replace('\n', " ")
            );
        }

        if breaches
            .iter()
            .any(|breach| wanted.contains(&breach.code.as_str()))
        {
            break;
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invariant_has_a_fault_that_must_break_it() {
        let all: BTreeSet<&str> = Planted::ALL
            .iter()
            .copied()
            .flat_map(expected)
            .copied()
            .collect();
        for code in packhorse_history::Invariant::ALL.map(|invariant| invariant.code()) {
            assert!(all.contains(code), "no fault breaks {code}");
        }
        assert!(Planted::ALL.len() >= 14);
    }

    fn row(fault: &str, lines: &[&str]) -> Row {
        let expected = Planted::named(fault).map_or(&[][..], expected);
        let mut row = Row {
            fault: fault.to_owned(),
            expected,
            ..Row::default()
        };
        for line in lines.iter() {
            row.take(line);
        }
        row
    }

    #[test]
    fn a_fault_counts_as_found_only_by_what_it_breaks() {
        let found = row(
            "swap-messages",
            &[
                "seed 1",
                "breach audit x",
                "seed 2",
                "breach I5 later first",
            ],
        );
        assert!(found.passed());
        assert_eq!(found.seeds, 2);
        assert_eq!(found.first_expected.as_str(), "seed 2: later first");
        assert!(
            !row(
                "swap-messages",
                &["seed 1", "breach panic x", "breach I1 gone"]
            )
            .passed()
        );
        assert!(!row("swap-messages", &["seed 1"]).passed());
        assert!(row(NONE, &["seed 10"]).passed());
        assert!(!row(NONE, &["seed 1", "breach I1 gone"]).passed());

        let mut died = row("swap-messages", &["seed 1", "breach I5 later first"]);
        died.failed = Some("it ended".to_owned());
        assert!(!died.passed());
    }
}
