//! The flags that select retained messages by when and how they left their queue.

use clap::Args;
use packhorse_http::values::{Time, format_time, parse_time};
use std::time::UNIX_EPOCH;
use tz::TimeZone;

#[derive(Args)]
pub(crate) struct Period {
    /// Only messages that left the queue since then, such as 1h, 14:30, "yesterday 9am" or 2026-03-01T14:30:00Z; local time unless a zone is given
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = for_broker)]
    pub(super) since: Option<String>,
    /// Only messages that left the queue until then; a date alone means the start of that day
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = for_broker)]
    pub(super) until: Option<String>,
    /// Only messages with these comma-separated outcomes, such as acknowledged, dead-lettered, moved, expired or purged
    #[arg(long, value_name = "OUTCOMES")]
    pub(super) outcome: Option<String>,
}

impl Period {
    pub(super) fn parameters(&self) -> [(&'static str, Option<&str>); 3] {
        [
            ("since", self.since.as_deref()),
            ("until", self.until.as_deref()),
            ("outcome", self.outcome.as_deref()),
        ]
    }

    pub(super) fn is_given(&self) -> bool {
        self.parameters().iter().any(|(_, value)| value.is_some())
    }

    /// Returns the start and the end in milliseconds since 1970, by this machine's clock.
    pub(super) fn bounds(&self) -> [Option<i64>; 2] {
        let now_ms = now_ms();
        [&self.since, &self.until].map(|text| {
            let time = parse_time(text.as_ref()?, now_ms, &|_| 0).ok()?;
            Some(time.resolve(now_ms))
        })
    }
}

/// Converts a local time to UTC. A duration stays one, so that the broker's clock resolves it.
fn for_broker(text: &str) -> Result<String, String> {
    let zone = match std::env::var("TZ") {
        Ok(name) => TimeZone::from_posix_tz(&name),
        Err(_) => TimeZone::local(),
    };
    // The C library also falls back to UTC, so this agrees with `date`.
    let zone = zone.unwrap_or_else(|_| TimeZone::utc());
    let offset = |seconds| {
        zone.find_local_time_type(seconds)
            .map_or(0, |local| local.ut_offset())
    };

    Ok(match parse_time(text, now_ms(), &offset)? {
        Time::Ago(_) => text.into(),
        Time::At(ms) => format_time(ms.max(0)),
    })
}

fn now_ms() -> i64 {
    UNIX_EPOCH
        .elapsed()
        .map_or(0, |elapsed| elapsed.as_millis() as i64)
}
