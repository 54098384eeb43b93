//! The process while it waits for its node's lease.

use super::cluster::Cluster;
use super::holder::warning_alarm;
use crate::backend::OpenContext;
use crate::exit::ExitReason;
use crate::ready;
use packhorse_broker::{Alarm, Stall};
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
    /// The running nodes whose versions keep this process from claiming its node.
    outdated_nodes: Vec<String>,
}

impl LastPoll {
    fn upgrade_alarm(&self) -> Option<Alarm> {
        let node = self.outdated_nodes.first()?;
        Some(Alarm {
            code: "node-outdated",
            text: format!(
                "node {node:?} runs version 0.3.0 or earlier, which cannot share a cluster with this version, so this \
                 node waits; {}",
                Stall::UPGRADE_STEP
            ),
        })
    }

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
        outdated_nodes: Vec::new(),
    }));
    let observed = Arc::clone(&last_poll);
    let database = database.clone();
    node.set_standby_alarms(move || {
        let last_poll = observed.lock().expect("a panic ends the process");
        let alarms = [last_poll.alarm(), last_poll.upgrade_alarm()];
        drop(last_poll);
        alarms
            .into_iter()
            .flatten()
            .chain(warning_alarm(&database))
            .collect()
    });

    loop {
        let mut outdated_nodes = Vec::new();
        let error = match try_claim(&mut standby, cluster, &mut outdated_nodes) {
            Ok(Some(lease)) => return Ok(lease),
            Err(error) if !error.is_transient() => return Err(error.into()),
            result => result.err(),
        };

        let current = LastPoll {
            ended: Instant::now(),
            error: error.clone(),
            outdated_nodes,
        };
        let upgrade_alarm = current.upgrade_alarm();
        let previous = std::mem::replace(
            &mut *last_poll.lock().expect("a panic ends the process"),
            current,
        );
        if error != previous.error
            && let Some(error) = error
        {
            tracing::warn!("cannot read the lease: {error}; retrying");
        }

        if previous.outdated_nodes.is_empty()
            && let Some(alarm) = upgrade_alarm
        {
            tracing::error!("{}", alarm.text);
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

/// Claims the node if its lease is free, unless there are `outdated_nodes`, which this fills in.
fn try_claim(
    standby: &mut Standby,
    cluster: &mut Cluster,
    outdated_nodes: &mut Vec<String>,
) -> Result<Option<Lease>, Error> {
    // The cluster comes first, so that a holder never starts without its secret and the current users.
    cluster.refresh()?;

    *outdated_nodes = cluster.outdated_nodes()?;
    if !outdated_nodes.is_empty() {
        return Ok(None);
    }
    standby.poll()
}
