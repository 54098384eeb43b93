//! This process as a member of a replica set: what its broker and its management API need of it.

use super::clients::{Announcer, Recipient};
use super::settings;
use crate::backend::Services;
use crate::exit::ExitReason;
use crate::load::Effective;
use crate::panics;
use crate::postgres::{pause, spawn};
use crate::reload::{Commit, Reloadable, Reloader};
use crate::shards::Event;
use crate::signals;
use packhorse_broker::Mail;
use packhorse_model::QueueId;
use packhorse_net::Post;
use packhorse_replica::{Key, Member, Tenure};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How long a crashing leader waits for a majority to store which queue it was delivering from.
const CRASH_NOTE_TIMEOUT: Duration = Duration::from_secs(3);
const CRASH_NOTE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What an operator wants the leader to do once its broker has shut down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    HandOver { successor: Option<String> },
    Dissolve,
}

/// This process as a member of a replica set.
pub struct Membership {
    pub(super) member: Member,
    /// The tenure in which this process has opened the journal. It opens it only once.
    pub(super) tenure: OnceLock<Arc<Tenure>>,
    pub(super) departure: OnceLock<Departure>,
    /// Why the journal has failed although its tenure went on.
    pub(super) journal_failure: OnceLock<String>,
    lifecycle: OnceLock<Sender<Event>>,
}

impl Membership {
    pub(super) fn new(member: Member) -> Membership {
        Membership {
            member,
            tenure: OnceLock::new(),
            departure: OnceLock::new(),
            journal_failure: OnceLock::new(),
            lifecycle: OnceLock::new(),
        }
    }

    /// Ties the process to a tenure whose journal is open. The broker ends with that tenure.
    pub(super) fn lead(
        self: &Arc<Membership>,
        tenure: &Arc<Tenure>,
        services: &Services,
        settings: &Effective,
    ) -> Result<(), ExitReason> {
        self.tenure.get_or_init(|| Arc::clone(tenure));
        self.lifecycle.get_or_init(|| services.events.clone());

        let crashed = Arc::clone(tenure);
        panics::on_delivery_crash(move |queue| record_crash(&crashed, queue));

        let mut announcer = Announcer::new(Arc::clone(&services.network), settings);
        announcer.update(self.member.servers());

        let membership = Arc::clone(self);
        let tenure = Arc::clone(tenure);
        let services = services.clone();
        spawn("tenure", move || {
            membership.watch(&tenure, &services, announcer)
        })
    }

    /// Lets the other members pass their clients on.
    pub(crate) fn begin_serving(&self, recipient: Recipient) {
        let tenure = self.tenure.get().expect("the journal is open");
        self.member
            .begin_serving(tenure, move |client| recipient.take(client));
    }

    pub(crate) fn set_reloader(&self, reloader: &Reloader) {
        self.member.set_reloader(reloader.for_members());
    }

    #[inline]
    pub(crate) fn may_serve(&self) -> bool {
        self.tenure.get().is_some_and(|tenure| tenure.may_serve())
    }

    /// Returns why the broker ends after its journal has failed.
    pub(crate) fn fail_journal(&self, what: &str) -> ExitReason {
        if self.tenure.get().is_some_and(|tenure| !tenure.has_ended()) {
            self.journal_failure.get_or_init(|| what.into());
        }
        ExitReason::InUse(format!("the journal has stopped: {what}"))
    }

    /// Begins a graceful shutdown of the broker, after which the leader departs.
    pub(super) fn depart(&self, departure: Departure) -> Result<(), String> {
        let lifecycle = self.lifecycle.get().ok_or("this member does not lead")?;
        if *self.departure.get_or_init(|| departure.clone()) != departure {
            return Err("the leader is already stepping down".into());
        }

        // The receiver is gone only when the process is exiting.
        let _ = lifecycle.send(Event::Shutdown);
        Ok(())
    }

    /// Makes the broker end when its tenure does. Meanwhile it lets idle shards notice that a
    /// majority has been silent for too long.
    fn watch(&self, tenure: &Tenure, services: &Services, mut announcer: Announcer) {
        let mut was_suspended = false;
        while !tenure.has_ended() && self.member.end().is_none() {
            let is_suspended = tenure.is_suspended();
            if is_suspended && !was_suspended {
                tracing::warn!("no majority of the members answers: closing all connections");
                for mailbox in services.mailboxes.iter() {
                    mailbox.post(Post::Mail(Mail::suspended()));
                }
            } else if was_suspended && !is_suspended {
                tracing::info!("a majority answers: accepting connections again");
            }

            // A shutdown would wait for writes that no majority takes.
            let is_leaving = signals::is_shutdown_requested() || self.departure.get().is_some();
            if is_suspended && is_leaving {
                self.member.resign(None);
            }

            if !is_leaving && let Some(successor) = self.member.roomier_member() {
                tracing::warn!(
                    "this member or its followers are low on disk space: handing the replica set over to member {successor}"
                );
                let successor = Some(successor);
                // An operator's request may have come first.
                let _ = self.depart(Departure::HandOver { successor });
            }
            announcer.update(self.member.servers());

            was_suspended = is_suspended;
            self.member.await_change(WATCH_INTERVAL);
        }

        // The receiver is gone only when the process is exiting.
        let _ = services.events.send(Event::Exit(deposed()));
    }
}

impl Reloadable for Arc<Membership> {
    fn prepare(&self, effective: &Effective) -> Result<Commit, String> {
        let secrets = settings::secrets(effective).map_err(|mistake| mistake.0)?;
        if !self.member.may_switch_to(&secrets) {
            return Err(
                "replication.secret has changed, and the other members may lack it; keep the old one as replication.previous_secret or replication.previous_secret_file until all have the new one"
                    .into(),
            );
        }

        let shared = settings::shared_settings(effective);
        let membership = Arc::clone(self);
        Ok(Box::new(move || {
            membership.member.reconfigure(secrets, shared)
        }))
    }

    fn applies(&self, setting: &str) -> bool {
        setting.starts_with("replication.secret")
            || setting.starts_with("replication.previous_secret")
    }
}

pub(super) fn deposed() -> ExitReason {
    ExitReason::InUse("this member no longer leads the replica set".into())
}

/// Without this note, one message could crash each member in turn for ever.
fn record_crash(tenure: &Tenure, queue: QueueId) {
    let content = queue.0.to_le_bytes().to_vec();
    let number = tenure.begin_set(Key::CrashedQueue, Some(content.into()));

    let started = Instant::now();
    while !tenure.has_applied(number) && started.elapsed() < CRASH_NOTE_TIMEOUT {
        pause(CRASH_NOTE_POLL_INTERVAL);
    }
}
