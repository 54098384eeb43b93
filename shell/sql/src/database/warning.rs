//! The server's latest warning, which is an alarm until the server stops repeating it.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long a warning stays an alarm, and the least time between two lines in the log.
const LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LatestWarning(Mutex<Option<Warning>>);

struct Warning {
    text: String,
    seen: Instant,
    logged: Instant,
}

impl LatestWarning {
    pub(super) fn record(&self, message: &str) {
        let mut latest = self.0.lock().expect("a panic ends the process");
        let seen = Instant::now();
        let text = format!("the database warns: {message:.500}; see its log");

        let logged = match &*latest {
            Some(previous) if previous.logged.elapsed() < LIFETIME => previous.logged,
            _ => {
                tracing::warn!("{text}");
                seen
            }
        };
        *latest = Some(Warning { text, seen, logged });
    }

    pub(super) fn current(&self) -> Option<String> {
        let latest = self.0.lock().expect("a panic ends the process");
        latest
            .as_ref()
            .filter(|warning| warning.seen.elapsed() < LIFETIME)
            .map(|warning| warning.text.clone())
    }
}
