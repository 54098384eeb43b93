//! The browser's time zone, in which users type times.
//!
//! The script of the pages describes the zone in a cookie, so the broker needs no zone database.
//! Without the script, pages show UTC and typed times mean UTC.

use crate::node::wall_ms;
use crate::values::{Time, format_time, parse_time};
use axum::http::{HeaderMap, header};

const COOKIE_PREFIX: &str = "packhorse_zone=";
const MAX_PERIODS: usize = 100;
const DAY_SECONDS: i32 = 86_400;

/// A span of time with one offset from UTC.
struct Period {
    /// Seconds since 1970.
    start: i64,
    /// Seconds ahead of UTC.
    offset: i32,
}

/// The periods of a zone, oldest first. UTC has none.
#[derive(Default)]
pub(super) struct Zone(Vec<Period>);

impl Zone {
    pub(super) fn of(headers: &HeaderMap) -> Zone {
        let lines = headers.get_all(header::COOKIE).iter();
        let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = cookies.find_map(|cookie| {
            str::from_utf8(cookie)
                .ok()?
                .trim()
                .strip_prefix(COOKIE_PREFIX)
        });
        value.and_then(Zone::parse).unwrap_or_default()
    }

    /// Reads `START:OFFSET` for each period, with `/` between them.
    fn parse(text: &str) -> Option<Zone> {
        let mut periods = Vec::new();
        for period in text.split('/') {
            let (start, offset) = period.split_once(':')?;
            let period = Period {
                start: start.parse().ok()?,
                offset: offset.parse().ok()?,
            };
            if periods.len() == MAX_PERIODS || !(-DAY_SECONDS..DAY_SECONDS).contains(&period.offset)
            {
                return None;
            }
            periods.push(period);
        }
        Some(Zone(periods))
    }

    fn offset_at(&self, seconds: i64) -> i32 {
        let period = self.0.iter().rfind(|period| period.start <= seconds);
        period.map_or(0, |period| period.offset)
    }

    fn read(&self, typed: &str) -> Option<Time> {
        parse_time(typed, wall_ms(), &|seconds| self.offset_at(seconds)).ok()
    }

    /// Returns a typed time in milliseconds since 1970, if it is valid.
    pub(super) fn resolve(&self, typed: &str) -> Option<i64> {
        Some(self.read(typed)?.resolve(wall_ms()))
    }

    /// Converts a typed time to UTC. The API resolves a duration itself, and explains an invalid text.
    pub(super) fn for_api(&self, typed: &str) -> String {
        match self.read(typed) {
            Some(Time::At(ms)) => format_time(ms.max(0)),
            _ => typed.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(cookies: &str) -> Zone {
        let headers = HeaderMap::from_iter([(header::COOKIE, cookies.parse().unwrap())]);
        Zone::of(&headers)
    }

    #[test]
    fn a_typed_time_gets_the_offset_of_its_own_date() {
        let berlin = zone("other=1; packhorse_zone=0:3600/1774746000:7200");
        for (typed, sent) in [
            ("2026-03-28 14:00", "2026-03-28T13:00:00.000Z"),
            ("2026-03-29 14:00", "2026-03-29T12:00:00.000Z"),
            ("2026-03-29 14:00 UTC", "2026-03-29T14:00:00.000Z"),
            ("1h", "1h"),
            ("", ""),
        ] {
            assert_eq!(berlin.for_api(typed), sent);
        }
    }

    #[test]
    fn an_invalid_cookie_means_utc() {
        for value in [
            "",
            "x",
            "0:-2147483648",
            "0:3600/",
            &["0:60"; 101].join("/"),
        ] {
            let zone = zone(&format!("packhorse_zone={value}"));
            assert_eq!(zone.for_api("2026-03-28 14:00"), "2026-03-28T14:00:00.000Z");
        }
    }
}
