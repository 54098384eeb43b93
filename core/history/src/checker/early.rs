//! I14: no message is delivered before its delay ends, or expires before its time to live does.
//!
//! A send is recorded before it happens and a delivery after, so the measured interval is never
//! shorter than the real one.

use super::judge::Case;
use super::messages::{Place, Timing};
use super::record::Record;
use crate::report::{Invariant, Report};

/// Clients and brokers count whole milliseconds. Each restart may round by one more.
const ROUNDING_MS: u64 = 5;

/// The periods in which the harness has changed a wall clock.
#[derive(Debug, Default)]
pub(crate) struct ClockFaults(Vec<ClockFault>);

#[derive(Debug)]
struct ClockFault {
    name: (String, String),
    from: u64,
    to: u64,
}

impl ClockFaults {
    fn any_between(&self, from: u64, to: u64) -> bool {
        self.0
            .iter()
            .any(|fault| fault.from <= to && from <= fault.to)
    }

    /// Records that a fault starts or ends. Ignores faults that do not concern a clock.
    pub(crate) fn note(&mut self, kind: &str, target: &str, start: bool, at: u64) {
        if !kind.starts_with("clock") {
            return;
        }
        let name = (kind.to_owned(), target.to_owned());
        if start {
            self.0.push(ClockFault {
                name,
                from: at,
                to: u64::MAX,
            });
        } else if let Some(fault) = self.0.iter_mut().rfind(|fault| fault.name == name) {
            fault.to = at;
        }
    }
}

/// Checks the first delivery of a message against its delay, and its expiry against its time to
/// live.
pub(super) fn judge(record: &Record, case: &Case<'_>, report: &mut Report) {
    let sent = case.sent;
    let Timing { ttl_ms, delay_ms } = if sent.ttl || sent.delayed {
        record.messages.times[&case.id]
    } else {
        Timing::default()
    };

    let mut check = |what: &'static str, at: u64, place: Place, limit: &str, limit_ms: u64| {
        // Skip the check if a broker restarted and a wall clock was changed since the send. A
        // broker measures its downtime with the wall clock, so its timers may then fire early.
        let restarts = record.brokers.count_stops(sent.at, at) as u64;
        if restarts > 0 && record.clock_faults.any_between(sent.at, at) {
            return;
        }

        report.count_checked(Invariant::Early, 1);
        let elapsed_ns = at.saturating_sub(sent.at);
        let longest_possible_ms =
            elapsed_ns.saturating_add(record.options.slack_ns) / 1_000_000 + ROUNDING_MS + restarts;
        if longest_possible_ms < limit_ms {
            let sentence = format!(
                "{what} {} ms after the send, but its {limit} is {limit_ms} ms",
                elapsed_ns / 1_000_000
            );
            case.violates(
                record,
                report,
                Invariant::Early,
                &[("sent", sent.place), (what, place)],
                &sentence,
            );
        }
    };

    if let Some(first) = case.receipts.first()
        && sent.delayed
    {
        // A message can expire during its delay. If an operator then moves it back, it has waited
        // only for its time to live.
        let delay_ms = if sent.ttl && case.may_have_moved() {
            delay_ms.min(ttl_ms)
        } else {
            delay_ms
        };
        check("delivered", first.at, first.place, "delay", delay_ms);
    }

    let Some(expired) = case.letters.iter().rfind(|observed| !observed.dead) else {
        return;
    };
    if sent.ttl {
        check("expired", expired.at, expired.place, "time to live", ttl_ms);
    } else if record
        .policy
        .as_ref()
        .is_some_and(|policy| !policy.allows("expired"))
    {
        let events = [("sent", sent.place), ("expired", expired.place)];
        case.violates(
            record,
            report,
            Invariant::Early,
            &events,
            "expired, but it has no time to live",
        );
    }
}
