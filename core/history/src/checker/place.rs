//! Checks I8: a survey, which inspects all queues of all brokers while nothing is in flight, must
//! find each unconsumed message exactly once. A message whose state is uncertain may be absent, but
//! must never appear twice.

use super::accounting::Known;
use super::judge::Case;
use super::record::{Found, Record};
use crate::report::{Invariant, Report};

/// Checks one message against every completed survey.
pub(super) fn judge(record: &Record, case: &Case<'_>, report: &mut Report) {
    if record.surveys.is_empty() {
        return;
    }

    let first = record
        .found
        .partition_point(|found| found.message < case.id);
    let of_message = record.found[first..]
        .iter()
        .take_while(|found| found.message == case.id);
    for (index, survey) in record
        .surveys
        .iter()
        .enumerate()
        .filter(|(_, survey)| survey.complete)
    {
        let browsed = of_message
            .clone()
            .filter(|found| found.survey as usize == index);
        let count = browsed.clone().count();
        let must_exist = (Known {
            record,
            case,
            at: survey.at,
        })
        .must_exist();
        report.count_checked(Invariant::Place, u64::from(must_exist || count > 0));
        let misrouted = browsed
            .clone()
            .find(|found| !may_be_in(record, case, found));
        if (count == 1 && misrouted.is_none()) || (count == 0 && !must_exist) {
            continue;
        }

        let mut events = vec![("sent", case.sent.place), ("survey", survey.place)];
        events.extend(browsed.clone().map(|found| ("found", found.place)));
        let places = browsed
            .map(|found| record.queues.get(found.queue).name.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        let what = match count {
            0 => "confirmed and not consumed, but in no queue of any broker".to_owned(),
            1 => format!("found in {places}, which it was neither sent nor moved to"),
            _ => format!("found {count} times: in {places}"),
        };
        case.violates(record, report, Invariant::Place, &events, &what);
    }
}

/// Returns whether the message can legitimately be where it was found: in its destination, the
/// target of a move, or a dead-letter or expiry queue.
fn may_be_in(record: &Record, case: &Case<'_>, found: &Found) -> bool {
    let name = &record.queues.get(found.queue).name;
    let options = &record.options;
    let aside = options.dead_letter_queues.contains(name) || options.expiry_queues.contains(name);
    aside
        || case
            .reach
            .iter()
            .any(|reached| reached.queue == found.queue)
}
