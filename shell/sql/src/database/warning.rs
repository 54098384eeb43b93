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
        let (mut latest, seen) = (
            self.0.lock().expect("a panic ends the process"),
            Instant::now(),
        );
        let text = format!("the database warns: {message:.500}; see its log");
        let logged = latest
            .as_ref()
            .map(|warning| warning.logged)
            .filter(|logged| logged.elapsed() < LIFETIME);
        if logged.is_none() {
            tracing::warn!("{text}");
        }
        *latest = Some(Warning {
            text,
            seen,
            logged: logged.unwrap_or(seen),
        });
    }

    pub(super) fn current(&self) -> Option<String> {
        let latest = self.0.lock().expect("a panic ends the process");
        latest
            .as_ref()
            .filter(|warning| warning.seen.elapsed() < LIFETIME)
            .map(|warning| warning.text.clone())
    }
}
