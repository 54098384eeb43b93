//! Checks I11: measured resources must stay within their configured limits.

use super::record::{Excess, Record};
use crate::report::{Invariant, Report};

/// Reports every gauge reading above its limit.
pub(super) fn judge(record: &Record, report: &mut Report) {
    report.count_checked(Invariant::Bounds, record.gauges);
    for Excess {
        place,
        kind,
        target,
        value,
        most,
    } in &record.excesses
    {
        let what = format!("{kind} of {target} is {value}, above the limit of {most}");
        record.violation(
            report,
            Invariant::Bounds,
            None,
            None,
            &[("measured", *place)],
            &what,
        );
    }
}
