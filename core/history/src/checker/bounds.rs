//! Checks I11: measured resources must stay within their configured limits.

use super::judge::evidence;
use super::record::Record;
use crate::report::{Invariant, Report, Violation};

/// Reports every gauge reading above its limit.
pub(super) fn judge(record: &Record, report: &mut Report) {
    report.count_checked(Invariant::Bounds, record.gauges);
    for excess in &record.excesses {
        report.add(Invariant::Bounds, || Violation {
            invariant: Invariant::Bounds,
            message: None,
            queue: None,
            events: vec![evidence(record, "measured", excess.place)],
            sentence: format!(
                "{} of {} is {}, above the limit of {}",
                excess.kind, excess.target, excess.value, excess.most
            ),
        });
    }
}
