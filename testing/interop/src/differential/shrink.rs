//! Shortens scripts by removing steps for as long as the brokers still differ at the same step.
//!
//! A restart of a reference broker takes seconds, so each round tries the candidates of all failures in shared batches.

use super::compare::Verdict;
use super::script::Script;
use super::side::{Pace, Sides};
use super::{Failure, Suite, judge_all};

/// Bounds the time that shrinking takes.
const MAX_ROUNDS: usize = 24;

/// The search for a shorter script of one failure.
struct Search<'a> {
    failure: &'a mut Failure,
    /// The number of consecutive steps that the next candidates omit. At zero, the search is over.
    span: usize,
}

/// Shrinks up to `count` failures, and prefers those that lose a message.
pub(super) fn shrink(
    suite: &Suite,
    sides: &mut Sides,
    failures: &mut [Failure],
    count: usize,
) -> Result<(), String> {
    failures.sort_by_key(|failure| {
        (
            failure.difference.lost.is_empty(),
            failure.difference.position,
        )
    });
    let mut searches: Vec<Search<'_>> = failures.iter_mut().take(count).map(Search::new).collect();

    for _ in 0..MAX_ROUNDS {
        searches.retain(|search| search.span > 0);

        let candidates: Vec<Vec<Script>> = searches.iter().map(Search::candidates).collect();
        let scripts: Vec<&Script> = candidates.iter().flatten().collect();
        let mut verdicts = judge_all(suite, sides, &scripts, Pace::Normal)?
            .into_iter()
            .map(|outcome| outcome.verdict);

        for (search, candidates) in searches.iter_mut().zip(candidates) {
            let results: Vec<_> = candidates.into_iter().zip(verdicts.by_ref()).collect();
            search.advance(results);
        }
    }
    Ok(())
}

impl Search<'_> {
    fn new(failure: &mut Failure) -> Search<'_> {
        let script = &mut failure.case.script;
        script.steps.truncate(failure.difference.position + 1);
        script.is_shrunk = true;

        let span = script.steps.len().div_ceil(4);
        Search { failure, span }
    }

    fn candidates(&self) -> Vec<Script> {
        let script = &self.failure.case.script;
        let starts = (0..script.steps.len()).step_by(self.span);

        let without_span = |start: usize| {
            let mut candidate = script.clone();
            candidate
                .steps
                .drain(start..script.steps.len().min(start + self.span));
            candidate
        };
        starts.map(without_span).collect()
    }

    /// Adopts a candidate that still differs. If there is none, the next round omits fewer steps.
    fn advance(&mut self, results: Vec<(Script, Verdict)>) {
        for (mut script, verdict) in results.into_iter().rev() {
            if let Verdict::Differ(difference) = verdict
                && difference.step == self.failure.difference.step
            {
                script.steps.truncate(difference.position + 1);
                self.failure.case.script = script;
                self.failure.difference = difference;
                return;
            }
        }
        self.span /= 2;
    }
}
