//! Decides whether a retained message may be gone. It stays until the deadline that it got when it
//! left its queue, unless an erasure, a size limit or a low disk removes it.

use super::judge::Case;
use super::record::Record;

const NS_PER_MS: u64 = 1_000_000;

/// The shortest retention that any queue may have had from `since` on, until the next period.
#[derive(Clone, Copy, Debug)]
struct Period {
    since: u64,
    retain_ns: u64,
}

/// What the history says about retention. Before the first period, messages are kept for ever.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    periods: Vec<Period>,
    /// Up to each of these times, retained messages may have been removed early.
    trimmed_at: Vec<u64>,
}

impl Deadlines {
    pub(crate) fn set_period(&mut self, since: u64, retain_ms: u64) {
        self.periods.push(Period {
            since,
            retain_ns: retain_ms.saturating_mul(NS_PER_MS),
        });
    }

    pub(crate) fn add_trim(&mut self, at: u64) {
        self.trimmed_at.push(at);
    }
}

/// Returns whether any outcome of a message may have been removed by the time `at`.
pub(super) fn may_be_gone(record: &Record, case: &Case<'_>, at: u64) -> bool {
    let Deadlines {
        periods,
        trimmed_at,
    } = &record.deadlines;
    let slack_ns = record.options.slack_ns;
    let earliest = case.sent.at.saturating_sub(slack_ns);
    let latest = last_leaving(case).unwrap_or(at).saturating_add(slack_ns);

    if trimmed_at.iter().any(|trimmed| earliest <= *trimmed) {
        return true;
    }

    periods.iter().enumerate().any(|(index, period)| {
        let until = periods.get(index + 1).map_or(u64::MAX, |next| next.since);
        let may_have_applied = period.since <= latest && earliest <= until;
        let deadline = earliest.max(period.since).saturating_add(period.retain_ns);
        may_have_applied && deadline <= at.saturating_add(slack_ns)
    })
}

/// Returns a time by which the message had left its only queue.
fn last_leaving(case: &Case<'_>) -> Option<u64> {
    if case.may_have_moved() || !case.letters.is_empty() {
        return None;
    }

    let confirmed = case
        .receipts
        .iter()
        .filter(|receipt| receipt.is_confirmed());
    confirmed.map(|receipt| receipt.confirm_at).max()
}
