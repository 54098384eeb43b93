//! Keeps the redundancy statistics of the status current, in a holder and in a standby.

use super::{pause, spawn};
use crate::exit::ExitReason;
use packhorse_http::Node;
use packhorse_sql::{Database, RedundancySurvey};
use std::sync::Arc;
use std::time::{Duration, Instant};

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// A survey counts the whole outbox, so the pause after it is this many times its duration.
const PAUSE_FACTOR: u32 = 50;

pub(super) fn follow(database: &Database, node: Arc<Node>) -> Result<(), ExitReason> {
    let mut survey = RedundancySurvey::new(database)?;
    spawn("survey", move || {
        let mut previous = Duration::ZERO;
        loop {
            let started = Instant::now();
            let json = survey.read(&node.name);
            let took = match &json {
                Ok(_) => started.elapsed(),
                Err(error) => {
                    tracing::debug!("cannot survey the database: {error}");
                    Duration::ZERO
                }
            };
            node.set_redundancy(json.ok().and_then(|json| serde_json::from_str(&json).ok()));

            // A single slow survey may have included a login, so use the faster of the last two.
            let interval = took.min(previous) * PAUSE_FACTOR;
            previous = took;
            pause(interval.clamp(MIN_INTERVAL, MAX_INTERVAL));
        }
    })
}
