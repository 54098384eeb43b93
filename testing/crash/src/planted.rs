//! Tests the harness with faults planted in the broker: ordinary runs must detect each fault within the number of kills
//! or power cuts that CI performs.
//!
//! A broker built with the feature `planted` lists its faults, and enables the one named in its environment. With none
//! enabled, its runs must be clean. This module must not depend on how a fault works: its runs are checked like any
//! other.

use crate::harness::{Campaign, Death, KillNine, Verdict};
use crate::power::{Layer, PowerCut};
use serde_json::Value;
use std::fmt;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The environment variable that selects the planted fault.
pub(crate) const VARIABLE: &str = "PACKHORSE_PLANTED";
/// A fault that `kill -9` cannot expose, because the page cache survives a kill.
const SKIP_FLUSH: &str = "skip-flush";
/// A fault that `kill -9` rarely exposes. The broker submits a batch before it sends the turn's
/// confirms, so even an early confirm seldom leaves before its message has reached the kernel.
const CONFIRM_EARLY: &str = "confirm-early";
/// The faults that are run with power cuts instead of kills.
const NEED_POWER_CUTS: [&str; 2] = [SKIP_FLUSH, CONFIRM_EARLY];

/// The faults that this harness must detect. The simulator must detect all (`cargo xtask sim --planted`). The others
/// are too rare within twenty kills, or need measurements that no client makes.
const REQUIRED_FAULTS: [&str; 8] = [
    SKIP_FLUSH,
    CONFIRM_EARLY,
    "drop-last-record",
    "forget-acknowledgement",
    "swap-messages",
    "redeliver-unflagged",
    "deliver-twice",
    "store-again",
];

/// The harness's message when a broker refuses to start on damaged data. After a power cut, that is as serious as a
/// lost message.
const REFUSED: &str = "did not become ready (exit status: 65)";
/// The number of kills in an ordinary CI run, and the number of power cuts within which a fault
/// must be detected. With skipped flushes, most cuts end in a refused start before any invariant is
/// violated, because a later block refers to the missing one.
const KILLS: u64 = 20;
const CUTS: u64 = 20;
/// Number of kills for the control, which has no fault and must be clean.
const CONTROL_KILLS: u64 = 3;

/// The result for one planted fault: a row of the table.
struct Row {
    fault: String,
    /// The violated invariants, or how else the fault was detected.
    found: String,
    /// The number of kills or cuts that it took. The next field says which of the two.
    made: u64,
    word: &'static str,
    took: Duration,
    evidence: String,
    good: bool,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Row {
            fault,
            found,
            made,
            word,
            evidence,
            ..
        } = self;

        let number = format!("{made} {word}{}", if *made == 1 { "" } else { "s" });
        let bad = if self.good { "" } else { "NOT AS IT MUST BE: " };
        write!(
            f,
            "{fault:<24}{found:<16}{number:<14}{:>5.1} s  {bad}{evidence}",
            self.took.as_secs_f64()
        )
    }
}

/// Runs the control and each of this harness's faults, and prints a table and a summary. `pattern` provides the broker,
/// programs and directory; its kill counts and environment are ignored. Returns whether every fault was detected and
/// the control was clean.
///
/// # Errors
/// The harness itself fails, or the broker was not built with the feature `planted`.
pub fn run(pattern: &Campaign) -> Result<bool, String> {
    let known = faults(&pattern.bin)?;
    if let Some(missing) = REQUIRED_FAULTS
        .iter()
        .find(|name| !known.iter().any(|known| known == *name))
    {
        return Err(format!(
            "{}: it does not know the fault {missing}",
            pattern.bin.display()
        ));
    }

    let mut rows = vec![run_fault(pattern, None, &mut KillNine)?];
    let mut skipped = Vec::new();
    for fault in REQUIRED_FAULTS {
        if !NEED_POWER_CUTS.contains(&fault) {
            rows.push(run_fault(pattern, Some(fault), &mut KillNine)?);
        } else if let Err(why) = Layer::probe() {
            skipped.push(format!(
                "{fault:<24}SKIPPED: the power cannot be cut: {why}; run as root, with /dev/fuse"
            ));
        } else {
            rows.push(run_fault(pattern, Some(fault), &mut PowerCut::default())?);
        }
    }

    println!(
        "\n{:<24}{:<16}{:<14}{:>7}  evidence",
        "planted fault", "invariants", "it took", ""
    );
    for row in &rows {
        println!("{row}");
    }

    for line in &skipped {
        println!("{line}");
    }

    let passed = rows.iter().filter(|row| row.good).count();
    let blind = std::env::var("CI").is_ok_and(|value| value == "true") && !skipped.is_empty();
    let failed = rows.len() - passed + usize::from(blind);
    println!(
        "{passed} passed, {failed} failed, {} skipped",
        skipped.len()
    );
    Ok(failed == 0)
}

/// Returns the planted faults that a broker binary lists.
pub(crate) fn faults(broker: &Path) -> Result<Vec<String>, String> {
    let output = Command::new(broker).args(["version", "--json"]).output();
    let output = output.map_err(|error| format!("{}: {error}", broker.display()))?;
    let said: Value = serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("{}: `version --json` is no JSON: {error}", broker.display()))?;

    let mut faults = Vec::new();
    if let Some(names) = said["planted"].as_array() {
        faults.extend(names.iter().filter_map(Value::as_str).map(str::to_owned));
    }
    if faults.is_empty() {
        return Err(format!(
            "{}: not built with the feature `planted`",
            broker.display()
        ));
    }
    Ok(faults)
}

/// Returns the line that best shows a fault's effect: a violation, or else an error that the broker has logged.
fn evidence_of<'a>(verdict: &'a Verdict, broken: &'a [String]) -> &'a str {
    let mut lines = broken.iter().flat_map(|why| why.lines());
    if verdict.violated.is_empty()
        && let Some(logged) = lines.find(|line| line.contains(" ERROR "))
    {
        return logged;
    }

    let first_line = verdict
        .evidence
        .as_ref()
        .and_then(|text| text.lines().next());
    first_line.unwrap_or("0 violations")
}

/// Runs until the fault violates an invariant, or the kills or cuts are used up. If the result is as expected, removes
/// the runs' directories.
fn run_fault(
    pattern: &Campaign,
    fault: Option<&str>,
    death: &mut dyn Death,
) -> Result<Row, String> {
    let name = fault.unwrap_or("none");
    println!("── {name}");
    let most = match fault {
        None => CONTROL_KILLS,
        Some(fault) if NEED_POWER_CUTS.contains(&fault) => CUTS,
        Some(_) => KILLS,
    };

    let mut campaign = Campaign {
        environment: Vec::new(),
        dir: pattern.dir.join(name),
        kills_per_run: most as u32,
        ..pattern.clone()
    };
    if let Some(fault) = fault {
        campaign
            .environment
            .push((VARIABLE.to_owned(), fault.to_owned()));
        // Check after every kill, to learn how many it takes.
        campaign.kills_per_run = 1;
    }

    let begin = Instant::now();
    let mut made = 0;
    let mut broken = Vec::new();
    let mut refused_after = None;
    let verdict = loop {
        campaign.kills = most - made;
        let verdict = campaign.run(death)?;
        made += verdict.made;
        campaign.seed += verdict.runs;
        broken.extend(verdict.broken.iter().cloned());
        if fault == Some(SKIP_FLUSH) && verdict.broken.iter().any(|why| why.contains(REFUSED)) {
            refused_after.get_or_insert(made);
        }
        // A refused start may reveal the fault first. Continue, because a later run may show its effect on messages.
        if fault.is_none() || !verdict.violated.is_empty() || made >= most {
            break verdict;
        }
    };

    let codes: Vec<&str> = verdict
        .violated
        .iter()
        .map(|(invariant, _)| invariant.code())
        .collect();
    let (found, good) = if !codes.is_empty() {
        (codes.join(" "), fault.is_some())
    } else if let Some(cuts) = refused_after {
        made = cuts;
        ("start refused".to_owned(), true)
    } else {
        ("–".to_owned(), fault.is_none() && verdict.is_clean())
    };
    let evidence = evidence_of(&verdict, &broken).to_owned();
    if good && !pattern.keep {
        fs::remove_dir_all(&campaign.dir)
            .map_err(|error| format!("cannot remove {}: {error}", campaign.dir.display()))?;
    }

    Ok(Row {
        fault: name.to_owned(),
        found,
        made,
        word: death.word(),
        took: begin.elapsed(),
        evidence,
        good,
    })
}
