//! The process while it does not lead: it passes its clients to the leader, and keeps its users
//! current.

use super::membership::deposed;
use crate::backend::OpenContext;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::listeners::cannot_listen;
use crate::ready::{self, ReadyFile};
use crate::signals;
use bytes::Bytes;
use packhorse_http::Phase;
use packhorse_replica::{Member, Relaying, Tenure};
use sd_notify::NotifyState;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a follower looks for a signal and for changed users.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the journal is opened again in the same tenure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A member that is cut off for this long refuses new clients. Some clients try another address only
/// if they cannot connect.
const REFUSAL_DELAY: Duration = Duration::from_secs(3);

/// A tenure in which the journal could not be opened.
#[derive(Clone, Copy)]
pub(super) struct FailedAttempt {
    pub(super) term: u64,
    pub(super) at: Instant,
}

/// Follows until this member may open the journal.
pub(super) fn follow(
    member: &Member,
    config: &ServeConfig,
    context: &OpenContext<'_>,
    failed: Option<FailedAttempt>,
) -> Result<Arc<Tenure>, ExitReason> {
    let mut relaying = Some(relay_clients(member, context)?);
    let mut readiness = Readiness::new(config, context);
    let mut users = None;
    let mut connected_at = Instant::now();

    context.services.node.enter(Phase::Standby);
    loop {
        if let Some(end) = member.end() {
            return Err(end.into());
        }
        if signals::is_shutdown_requested() {
            context.services.node.enter(Phase::Stopping);
            drop(readiness);
            refuse_clients(&mut relaying, context);
            member.dismiss_clients();
            return Err(ExitReason::Stopped);
        }
        // It would never stand for an election again in this process.
        if member.has_resigned() {
            return Err(deposed());
        }
        if let Some(tenure) = member.tenure()
            && may_open(&tenure, failed)
        {
            // Clients wait in the backlog while the journal is recovered.
            if relaying.is_none() {
                lend_listeners(context)?;
            }
            return Ok(tenure);
        }

        if !member.is_cut_off() {
            connected_at = Instant::now();
        }
        if connected_at.elapsed() >= REFUSAL_DELAY {
            refuse_clients(&mut relaying, context);
        } else if relaying.is_none() {
            relaying = Some(relay_clients(member, context)?);
        }

        reload_users(member, context, &mut users);
        readiness.follow(member.other_leader())?;

        member.await_change(POLL_INTERVAL);
        if context.wait_canceled(Duration::ZERO) {
            return Err(ExitReason::Stopped);
        }
    }
}

fn may_open(tenure: &Tenure, failed: Option<FailedAttempt>) -> bool {
    let has_just_failed = failed
        .is_some_and(|failed| failed.term == tenure.term() && failed.at.elapsed() < RETRY_INTERVAL);
    !tenure.has_ended() && !has_just_failed
}

/// The descriptors that were lent cannot be polled after this, so they are dropped.
fn refuse_clients(relaying: &mut Option<Relaying>, context: &OpenContext<'_>) {
    if relaying.take().is_some() {
        for (_, socket) in &context.sockets {
            socket.refuse();
        }
    }
}

fn lend_listeners(
    context: &OpenContext<'_>,
) -> Result<Vec<(&'static str, TcpListener)>, ExitReason> {
    let mut listeners = Vec::new();
    for &(scheme, socket) in &context.sockets {
        let listener = socket
            .lend()
            .map_err(|error| cannot_listen(socket.address(), scheme, &error))?;
        listeners.push((scheme, listener));
    }
    Ok(listeners)
}

fn relay_clients(member: &Member, context: &OpenContext<'_>) -> Result<Relaying, ExitReason> {
    member
        .relay_clients(lend_listeners(context)?)
        .map_err(|error| ExitReason::system("relay clients", &error))
}

/// A follower checks the logins for what its management API answers itself, such as metrics.
fn reload_users(member: &Member, context: &OpenContext<'_>, seen: &mut Option<Bytes>) {
    let present = member.users();
    if present == *seen {
        return;
    }

    if let Err(error) = context.services.accounts.reload(None) {
        tracing::error!("the previous users stay in force: {error}");
    }
    *seen = present;
}

/// Announces that a follower is ready, for as long as it has a leader.
struct Readiness<'a> {
    config: &'a ServeConfig,
    context: &'a OpenContext<'a>,
    leader: Option<String>,
    file: Option<ReadyFile<'a>>,
    is_announced: bool,
}

impl<'a> Readiness<'a> {
    fn new(config: &'a ServeConfig, context: &'a OpenContext<'a>) -> Readiness<'a> {
        // A service manager must not give up on the first member while it waits for the others.
        let line = format!(
            "standby http={} waiting for a leader of the replica set",
            context.services.http
        );
        tracing::info!("{line}");
        ready::notify(&[NotifyState::Ready, NotifyState::Status(&line)]);

        Readiness {
            config,
            context,
            leader: None,
            file: None,
            is_announced: false,
        }
    }

    fn follow(&mut self, leader: Option<String>) -> Result<(), ExitReason> {
        if let Some(file) = &mut self.file {
            file.ensure_written();
        }
        if leader == self.leader {
            return Ok(());
        }

        self.leader = leader;
        if self.leader.is_none() {
            tracing::info!("the replica set has no leader");
            self.file = None;
            return Ok(());
        }

        if let Some(path) = &self.config.ready_file
            && self.file.is_none()
        {
            self.file = Some(ReadyFile::create(path, &self.context.ready)?);
        }
        if !std::mem::replace(&mut self.is_announced, true) {
            self.context.ready.announce();
        }
        Ok(())
    }
}
