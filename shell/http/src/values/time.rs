//! Points in time as people type them: `1h`, `yesterday 14:00`, `2026-03-01T14:00:00Z`.

use super::{check_unambiguous, parse_duration};
use chrono::{DateTime, Datelike, FixedOffset, NaiveDate, NaiveTime, SecondsFormat, Weekday};

const RULE: &str = "must be a duration such as 90m, or a time such as 14:30, \"yesterday 14:30\", \
                    \"2026-03-01 14:30\" or 2026-03-01T14:30:00Z";
const MAX_BYTES: usize = 100;

/// `01/02/2026` is not among these, because countries disagree on its meaning.
const DATE_FORMATS: [&str; 5] = ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d %B %Y", "%B %d %Y"];

/// A point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// This many milliseconds before now, by the clock of whoever resolves it.
    Ago(u64),
    /// This many milliseconds after 1970.
    At(i64),
}

impl Time {
    /// Returns milliseconds since 1970, or 0 for an earlier time.
    pub fn resolve(self, now_ms: i64) -> i64 {
        match self {
            Time::Ago(ms) => now_ms.saturating_sub_unsigned(ms).max(0),
            Time::At(ms) => ms.max(0),
        }
    }
}

/// Formats milliseconds since 1970 as a time in UTC that [`parse_time`] reads back.
pub fn format_time(ms: i64) -> String {
    match DateTime::from_timestamp_millis(ms) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => ms.to_string(),
    }
}

/// Parses a duration before now, a date, a time of today, or a Unix time.
///
/// `local_offset` applies if the text names no zone. It takes a Unix time in seconds, and returns
/// how many seconds local time is then ahead of UTC.
///
/// # Errors
/// The rule that `text` breaks, starting with "must".
pub fn parse_time(
    text: &str,
    now_ms: i64,
    local_offset: &dyn Fn(i64) -> i32,
) -> Result<Time, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("must have at most {MAX_BYTES} bytes"));
    }

    let typed = text;
    let text = text.trim().to_ascii_lowercase();
    if let Some(ms) = parse_ago(&text) {
        check_unambiguous(typed)?;
        return Ok(Time::Ago(ms));
    }
    if let Some(ms) = parse_unix_time(&text) {
        return Ok(Time::At(ms));
    }

    let ms = Parts::split(&text).and_then(|parts| parts.resolve(now_ms, local_offset));
    ms.map(Time::At).ok_or_else(|| RULE.into())
}

/// Reads `now`, `1h`, `-1h`, `now-1h`, `1 hour ago` or `an hour ago`.
fn parse_ago(text: &str) -> Option<u64> {
    if text == "now" {
        return Some(0);
    }

    let text = text.strip_prefix("now").unwrap_or(text).trim_start();
    let text = text.strip_prefix('-').unwrap_or(text);
    let text = text.strip_suffix("ago").unwrap_or(text);
    let duration = match text.split_once(' ') {
        Some(("a" | "an" | "last", unit)) => parse_duration(&format!("1{unit}")),
        _ => parse_duration(text),
    };
    duration.ok()?.as_millis().try_into().ok()
}

/// Reads seconds or milliseconds. A shorter number is more likely a duration without its unit.
fn parse_unix_time(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('@').unwrap_or(text);
    let number: i64 = digits.parse().ok()?;
    match number.checked_ilog10()? + 1 {
        10 => Some(number * 1000),
        13 => Some(number),
        _ => None,
    }
}

/// The words of a date and time, sorted by what they describe.
#[derive(Default)]
struct Parts {
    date: Vec<String>,
    has_weekday: bool,
    clock: String,
    /// Seconds ahead of UTC.
    offset: Option<i32>,
}

impl Parts {
    fn split(text: &str) -> Option<Parts> {
        let text = match text.split_once('t') {
            Some((date, clock)) if date.parse::<NaiveDate>().is_ok() => format!("{date} {clock}"),
            _ => text.into(),
        };
        let text = text.replace(" am", "am").replace(" pm", "pm");

        let mut parts = Parts::default();
        for word in text.split_whitespace() {
            parts.add(word.trim_end_matches(','))?;
        }
        Some(parts)
    }

    fn add(&mut self, word: &str) -> Option<()> {
        if let Some(offset) = parse_offset(word) {
            self.offset = Some(offset);
        } else if word.parse::<Weekday>().is_ok() {
            self.has_weekday = true;
        } else if word.contains(':') || word.ends_with("am") || word.ends_with("pm") {
            if !self.clock.is_empty() {
                return None;
            }

            let (clock, zone) =
                word.split_at(word.find(['z', 'u', '+', '-']).unwrap_or(word.len()));
            self.clock = clock.replace(',', ".");
            if !zone.is_empty() {
                self.offset = Some(parse_offset(zone)?);
            }
        } else if word != "at" {
            self.date.push(word.into());
        }
        Some(())
    }

    fn resolve(&self, now_ms: i64, local_offset: &dyn Fn(i64) -> i32) -> Option<i64> {
        let offset_ms = |at_ms: i64| {
            let seconds = self.offset.unwrap_or_else(|| local_offset(at_ms / 1000));
            i64::from(seconds) * 1000
        };

        let today = DateTime::from_timestamp_millis(now_ms + offset_ms(now_ms))?.date_naive();
        let date = match self.date.join(" ").as_str() {
            "" if self.clock.is_empty() || self.has_weekday => return None,
            "" | "today" => today,
            "yesterday" => today.pred_opt()?,
            "tomorrow" => today.succ_opt()?,
            date => parse_date(date).or_else(|| parse_date(&format!("{date} {}", today.year())))?,
        };
        let local_ms = date
            .and_time(parse_clock(&self.clock)?)
            .and_utc()
            .timestamp_millis();

        // The offset depends on the result. The second lookup corrects the first one near a change
        // to or from daylight saving time.
        let estimate_ms = local_ms - offset_ms(local_ms);
        Some(local_ms - offset_ms(estimate_ms))
    }
}

fn parse_date(text: &str) -> Option<NaiveDate> {
    DATE_FORMATS
        .iter()
        .filter_map(|format| NaiveDate::parse_from_str(text, format).ok())
        .find(|date| (1970..=9999).contains(&date.year()))
}

fn parse_clock(text: &str) -> Option<NaiveTime> {
    if text.is_empty() {
        return Some(NaiveTime::MIN);
    }
    if !text.contains(':') {
        return NaiveTime::parse_from_str(&format!("{text} 00"), "%I%p %M").ok();
    }

    ["%H:%M", "%H:%M:%S%.f", "%I:%M%p", "%I:%M:%S%p"]
        .iter()
        .find_map(|format| NaiveTime::parse_from_str(text, format).ok())
}

/// Reads `z`, `utc`, `gmt`, `+02`, `+0200` or `+02:00`.
fn parse_offset(word: &str) -> Option<i32> {
    let offset: FixedOffset = match word {
        "z" | "utc" | "gmt" => return Some(0),
        _ if word.len() == 3 => format!("{word}00").parse().ok()?,
        _ if word.len() <= 6 => word.parse().ok()?,
        _ => return None,
    };
    Some(offset.local_minus_utc())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(time: &str) -> i64 {
        DateTime::parse_from_rfc3339(time)
            .unwrap()
            .timestamp_millis()
    }

    /// Parses in Berlin, shortly after the first midnight of summer time.
    fn parse(text: &str) -> Result<Time, String> {
        let summer = ms("2026-03-29T01:00:00Z") / 1000;
        let offset = |at| if at < summer { 3600 } else { 7200 };
        parse_time(text, ms("2026-03-29T22:30:00Z"), &offset)
    }

    #[test]
    fn a_duration_counts_back_from_now() {
        for text in "1h|60 Minutes ago|-1h|now-1h|an hour ago| 30m 30m".split('|') {
            assert_eq!(parse(text), Ok(Time::Ago(3_600_000)), "{text}");
        }
    }

    #[test]
    fn a_time_is_local_unless_it_names_a_zone() {
        let noon = "yesterday 14:00|Yesterday at 2 PM|2026-03-29 14:00|2026-03-29T14:00:00.000|\
                    29.03.2026 14:00|March 29, 2026 2:00pm|29 Mar 14:00|2026-03-29T12:00Z|12:00 UTC|\
                    2026-03-29 07:00:00-05|2026/03/29 17:30 +05:30|Sun Mar 29 12:00:00 UTC 2026|\
                    Sun, 29 Mar 2026 13:00:00 +0100|1774785600|1774785600000";
        for (texts, expected) in [
            (noon, "2026-03-29T12:00:00Z"),
            ("today|0:00|12am|2026-03-30", "2026-03-29T22:00:00Z"),
            ("2026-03-29 01:30", "2026-03-29T00:30:00Z"),
        ] {
            for text in texts.split('|') {
                assert_eq!(parse(text), Ok(Time::At(ms(expected))), "{text}");
            }
        }
    }

    #[test]
    fn a_doubtful_time_is_refused() {
        for text in
            "|60|01/02/2026|1.2.26|2026-02-30|25:00|14:00 CST|monday 9:00|9:00 10:00|é".split('|')
        {
            assert_eq!(parse(text), Err(RULE.into()), "{text}");
        }
    }
}
