//! Rewrites a cron entry so that it means what it does in ActiveMQ Classic. There a step selects the
//! multiples of its number, and a date must match both the day and the weekday.

use std::ops::RangeInclusive;

/// The values of the minute, hour, day, month and weekday.
const FIELDS: [RangeInclusive<u8>; 5] = [0..=59, 0..=23, 1..=31, 1..=12, 0..=6];

/// Returns `None` if a step selects no value. Syntax that Classic lacks keeps its usual meaning.
pub(super) fn translate(entry: &str) -> Option<String> {
    let mut fields = Vec::from_iter(entry.split_whitespace().map(String::from));
    for (field, all) in fields.iter_mut().zip(FIELDS) {
        if let Some(values) = expand_step(field, &all) {
            if values.is_empty() {
                return None;
            }
            *field = Vec::from_iter(values.iter().map(u8::to_string)).join(",");
        }
    }

    // A plus sign requires the weekday in addition to the day.
    if let [_, _, _, _, weekday] = &mut fields[..]
        && weekday.starts_with(|first: char| first.is_ascii_digit())
    {
        weekday.insert(0, '+');
    }
    Some(fields.join(" "))
}

/// Returns the values of a field such as `*/3` or `1-5,9/2`, or `None` if it is not of that form.
fn expand_step(field: &str, all: &RangeInclusive<u8>) -> Option<Vec<u8>> {
    let (list, step) = field.split_once('/')?;
    let step: u8 = step.parse().ok()?;

    let mut ranges = Vec::new();
    for item in list.split(',') {
        if matches!(item, "*" | "?") {
            ranges.push(all.clone());
        } else {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            ranges.push(first.parse().ok()?..=last.parse().ok()?);
        }
    }

    let is_selected =
        |value: &u8| value.is_multiple_of(step) && ranges.iter().any(|range| range.contains(value));
    Some(all.clone().filter(is_selected).collect())
}

#[cfg(test)]
mod tests {
    use crate::schedule::Schedule;
    use chrono::{DateTime, Datelike, Timelike};

    /// Noon of 30 December 2026.
    const NOW_MS: u64 = 1_798_632_000_000;

    fn schedule(entry: &str) -> Schedule {
        Schedule {
            delay_ms: 0,
            period_ms: 0,
            repeat: 0,
            cron: Some(entry.into()),
        }
    }

    /// Returns the month, day, hour and minute of the first delivery.
    fn first_time(schedule: &Schedule) -> [u32; 4] {
        let due_ms = schedule.next_series_ms(NOW_MS).unwrap();
        let due = DateTime::from_timestamp_millis(due_ms.cast_signed()).unwrap();
        [due.month(), due.day(), due.hour(), due.minute()]
    }

    #[test]
    fn steps_are_multiples_and_both_day_fields_must_match() {
        for (entry, usual, classic) in [
            ("0 9 1-7 * 1", [1, 1, 9, 0], [1, 4, 9, 0]),
            ("0 0 1 */3 *", [1, 1, 0, 0], [3, 1, 0, 0]),
            ("5-30/10 * * * *", [12, 30, 12, 5], [12, 30, 12, 10]),
            ("0 6 * * 5", [1, 1, 6, 0], [1, 1, 6, 0]),
        ] {
            assert_eq!(first_time(&schedule(entry)), usual, "{entry}");
            assert_eq!(
                first_time(&schedule(entry).with_classic_cron().unwrap()),
                classic,
                "{entry}"
            );
        }
    }

    #[test]
    fn an_entry_that_would_never_be_due_is_refused() {
        for entry in ["5/10 * * * *", "0 0 */30 2 *"] {
            assert!(schedule(entry).with_classic_cron().is_err(), "{entry}");
        }
    }
}
