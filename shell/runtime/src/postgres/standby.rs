//! The process while it waits for its node's lease.

use super::cluster::Cluster;
use super::holder::warning_alarm;
use crate::backend::OpenContext;
use crate::exit::ExitReason;
use crate::ready;
use packhorse_broker::Alarm;
use packhorse_http::Phase;
use packhorse_sql::{Database, Error, Lease, Standby};
use sd_notify::NotifyState;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A poll that takes this long raises an alarm before it fails.
const SLOW_POLL: Duration = Duration::from_secs(5);

/// The result of the latest poll of the lease.
struct LastPoll {
    ended: Instant,
    error: Option<Error>,
}

impl LastPoll {
    fn alarm(&self) -> Option<Alarm> {
        let silence = self.ended.elapsed();
        let problem = match &self.error {
            Some(error) => error.to_string(),
            None if silence >= SLOW_POLL => format!("no answer for {} s", silence.as_secs()),
            None => return None,
        };

        let text =
            format!("this standby cannot take over, because it cannot read the lease: {problem}");
        Some(Alarm {
            code: "database-unavailable",
            text,
        })
    }
}

pub(super) fn wait_for_lease(
    mut standby: Standby,
    database: &Database,
    cluster: &mut Cluster,
    context: &OpenContext<'_>,
) -> Result<Lease, ExitReason> {
    let node = &context.services.node;
    let last_poll = Arc::new(Mutex::new(LastPoll {
        ended: Instant::now(),
        error: None,
    }));
    let observed = Arc::clone(&last_poll);
    let database = database.clone();
    node.set_standby_alarms(move || {
        let outage = observed.lock().expect("a panic ends the process").alarm();
        outage.into_iter().chain(warning_alarm(&database)).collect()
    });

    loop {
        // The cluster comes first, so that a holder never starts without its secret and the current
        // users.
        let error = match cluster.refresh().and_then(|()| standby.poll()) {
            Ok(Some(lease)) => return Ok(lease),
            Err(error) if !error.is_transient() => return Err(error.into()),
            result => result.err(),
        };

        let current = LastPoll {
            ended: Instant::now(),
            error: error.clone(),
        };
        let previous = std::mem::replace(
            &mut *last_poll.lock().expect("a panic ends the process"),
            current,
        );
        if error != previous.error
            && let Some(error) = error
        {
            tracing::warn!("cannot read the lease: {error}; retrying");
        }

        if node.phase() != Phase::Standby {
            node.enter(Phase::Standby);
            let line = format!(
                "standby http={} waiting for the lease of node {:?}",
                context.services.http, node.name
            );
            tracing::info!("{line}");
            ready::notify(&[NotifyState::Ready, NotifyState::Status(&line)]);
        }

        if context.wait_canceled(standby.poll_interval()) {
            return Err(ExitReason::Stopped);
        }
    }
}
