//! Formats counts, times and JSON values as text.

use crate::output;
use chrono::{DateTime, SecondsFormat};
use serde_json::Value;

/// A time span in its two largest units.
pub(crate) fn age(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// Formats a Unix time as RFC 3339.
pub(crate) fn utc(unix_ms: i64) -> String {
    DateTime::from_timestamp_millis(unix_ms).map_or_else(
        || format!("{unix_ms} ms"),
        |time| time.to_rfc3339_opts(SecondsFormat::Secs, true),
    )
}

/// Quotes a word for a shell, if it needs that.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._:/=+".contains(c);
    if word.chars().all(plain) {
        word.to_string()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

/// Returns "1 message" or "2 messages".
pub(crate) fn count(messages: u64) -> String {
    format!("{messages} message{}", if messages == 1 { "" } else { "s" })
}

/// Returns "1 message is" or "2 messages are".
pub(crate) fn count_is(messages: u64) -> String {
    format!(
        "{} {}",
        count(messages),
        if messages == 1 { "is" } else { "are" }
    )
}

pub(crate) fn blocked_producers(count: u64) -> String {
    format!(
        "{count} {} blocked",
        if count == 1 { "producer" } else { "producers" }
    )
}

/// Returns a JSON value for display: a string without its quotes, anything else as JSON.
pub(crate) fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), |text| output::escape(text).into())
}

/// Returns the fields of an object in alphabetical order, and nothing for any other value.
pub(crate) fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_as_people_read_them() {
        let cases = [
            (0, "0 s"),
            (59_999, "59 s"),
            (61_000, "1 min 1 s"),
            (7_260_000, "2 h 1 min"),
            (90_000_000, "1 d 1 h"),
        ];
        for (ms, said) in cases {
            assert_eq!(age(ms), said);
        }
        for (ms, said) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399_000, "2000-02-28T23:59:59Z"),
            (951_782_400_000, "2000-02-29T00:00:00Z"),
            (951_868_800_000, "2000-03-01T00:00:00Z"),
            (1_767_225_599_999, "2025-12-31T23:59:59Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00Z"),
            (-1_000, "1969-12-31T23:59:59Z"),
        ] {
            assert_eq!(utc(ms), said, "{ms}");
        }
    }

    #[test]
    fn what_is_to_be_typed_again_is_quoted() {
        assert_eq!(quoted("7:aa00:01"), "7:aa00:01");
        assert_eq!(quoted("X'aa',X'',7"), "'X'\\''aa'\\'',X'\\'''\\'',7'");
    }
}
