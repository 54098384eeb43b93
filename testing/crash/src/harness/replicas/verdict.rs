//! Checks the histories and the members' logs after a run.

use super::member::Member;
use super::run::Load;
use crate::harness::campaign::MIN_CHECKED_PERCENT;
use crate::harness::canary::checker_options;
use crate::harness::fleet::histories;
use crate::harness::run::judge;
use crate::transact::Figures;
use packhorse_history::Invariant;
use packhorse_test_support::read_log;
use std::path::Path;

const MAX_VIOLATIONS_SHOWN: usize = 5;
const REPAIR: &str = "is repaired from another member";

/// The names of the counters that show what the load has covered.
const BRANCHES: &str = "branches decided";
const LARGE_MESSAGES: &str = "large messages confirmed";
const FAULTS_IN_DOUBT: &str = "faults with a branch in doubt";

/// Runs the checker on the histories in `dir`, and adds the results to `figures`.
pub(super) fn check_histories(dir: &Path, load: Load, figures: &mut Figures) -> Result<(), String> {
    let mut outcome = load.outcome;

    // While a follower is paused or separated, the leader cannot notice that its clients have left.
    let mut options = checker_options()?;
    options.unaware_ns += load.longest_silence.as_nanos() as u64;

    judge(
        &mut outcome,
        &histories(dir)?,
        &load.fault_times_ns,
        &options,
    )?;
    figures.found.append(&mut outcome.broken);
    let Some(report) = &outcome.report else {
        return Ok(());
    };

    figures.count("confirmed", report.totals.confirmed);
    figures.count("transactions committed", outcome.tally.committed);
    figures.count(BRANCHES, outcome.tally.decided);
    figures.count(LARGE_MESSAGES, outcome.tally.confirmed_large);
    let in_doubt = outcome
        .tally
        .kills
        .iter()
        .filter(|in_flight| in_flight.in_doubt > 0);
    figures.count(FAULTS_IN_DOUBT, in_doubt.count() as u64);

    for violation in report.violations().iter().take(MAX_VIOLATIONS_SHOWN) {
        figures.found.push(violation.to_string());
    }

    let checked = report.judged(Invariant::Lost);
    let persistent = outcome.tally.confirmed_persistent;
    if figures.is_clean() && checked * 100 < persistent * MIN_CHECKED_PERCENT {
        figures.found.push(format!(
            "blind: I1 judged {checked} of {persistent} confirmed persistent messages"
        ));
    }
    Ok(())
}

/// Reports what the load of a whole campaign has lacked.
pub(super) fn check_coverage(total: &mut Figures) {
    for counter in [BRANCHES, LARGE_MESSAGES, FAULTS_IN_DOUBT] {
        if total.of(counter) == 0 {
            total.found.push(format!("blind: no {counter}"));
        }
    }
}

/// Reports what the faults of a whole campaign have never brought about.
pub(super) fn check_effects(total: &mut Figures) {
    let counters = [
        "take-overs",
        "disks that lost writes",
        "kills while a member caught up",
        "rounds of copying",
        "repairs",
        "faults while a member was dead",
        "tolerated failures checked",
    ];
    for counter in counters {
        if total.of(counter) == 0 {
            total.found.push(format!("blind: no {counter}"));
        }
    }
}

/// Reports the first unexpected error in a member's log, and counts how the member has healed.
pub(super) fn check_log(member: &Member, figures: &mut Figures) {
    let log = read_log(&member.setup.log());

    figures.count("rounds of copying", member.count_copies() as u64);
    let repairs = log.matches(REPAIR).count();
    figures.count("repairs", repairs as u64);

    let is_unexpected = |line: &&str| {
        let is_bug = line.contains("assertion failed") || line.contains("panicked");
        is_bug || (line.contains(" ERROR ") && !member.was_damaged)
    };
    if let Some(line) = log.lines().find(is_unexpected) {
        let name = member.name;
        figures.found.push(format!("member {name} logged: {line}"));
    }
}
