//! Checks the histories and the members' logs after a run.

use super::member::Member;
use super::scenario::Scenario;
use crate::harness::Outcome;
use crate::harness::campaign::MIN_CHECKED_PERCENT;
use crate::harness::canary::checker_options;
use crate::harness::fleet::histories;
use crate::harness::run::judge;
use crate::transact::Figures;
use packhorse_history::Invariant;
use packhorse_test_support::read_log;
use std::path::Path;

const MAX_VIOLATIONS_SHOWN: usize = 20;

/// Runs the checker on the histories in `dir`, and adds the results to `figures`.
pub(super) fn check_histories(
    scenario: &Scenario,
    dir: &Path,
    mut outcome: Outcome,
    figures: &mut Figures,
) -> Result<(), String> {
    // While a follower is paused or separated, the leader cannot notice that its clients have left.
    let mut options = checker_options()?;
    options.unaware_ns += scenario.longest_fault.as_nanos() as u64;

    judge(&mut outcome, &histories(dir)?, &[], &options)?;
    figures.found.append(&mut outcome.broken);
    let Some(report) = &outcome.report else {
        return Ok(());
    };

    figures.count("confirmed", report.totals.confirmed);
    figures.count("transactions committed", outcome.tally.committed);
    figures.count("branches decided", outcome.tally.decided);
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

/// Reports the first unexpected error in a member's log, and counts how the member has healed.
pub(super) fn check_log(member: &Member, figures: &mut Figures) {
    let log = read_log(&member.setup.log());

    let copies = log.matches("catching up: copying").count();
    figures.count("catch-ups by copying", copies as u64);
    let repairs = log.matches("is repaired from another member").count();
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
