//! How the command line and the console show bodies and times to people.

use chrono::{DateTime, SecondsFormat};
use serde_json::Value;

/// Fields, annotations and properties that are known to hold milliseconds since 1970.
const TIMES: &[&str] = &[
    "creation_time",
    "absolute_expiry_time",
    "x-opt-delivery-time",
    "x-opt-ingress-time",
    "x-opt-enqueued-time",
    "x-opt-scheduled-enqueue-time",
    "originalExpiration",
    "left_ms",
];

/// Returns the value of a message's field as a date in UTC, if that field is a time.
pub fn message_date(field: &str, value: &Value) -> Option<String> {
    let ms = value.as_i64()?;
    if ms == 0 || !TIMES.contains(&field) {
        return None;
    }

    Some(DateTime::from_timestamp_millis(ms)?.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// Returns whether a body is not text. An incomplete one may end within a character.
pub(super) fn is_binary(body: &[u8], is_complete: bool) -> bool {
    body.contains(&0)
        || str::from_utf8(body).is_err_and(|error| is_complete || error.error_len().is_some())
}
