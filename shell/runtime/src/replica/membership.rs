//! This process as a member of a replica set: what its broker and its management API need of it.

use crate::backend::Services;
use crate::exit::ExitReason;
use crate::panics;
use crate::postgres::{pause, spawn};
use crate::shards::Event;
use crate::signals;
use packhorse_broker::Mail;
use packhorse_model::QueueId;
use packhorse_net::{Ends, Post};
use packhorse_replica::{Key, Member, Tenure};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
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
    ) -> Result<(), ExitReason> {
        self.tenure.get_or_init(|| Arc::clone(tenure));
        self.lifecycle.get_or_init(|| services.events.clone());

        let crashed = Arc::clone(tenure);
        panics::on_delivery_crash(move |queue| record_crash(&crashed, queue));

        let membership = Arc::clone(self);
        let tenure = Arc::clone(tenure);
        let services = services.clone();
        spawn("tenure", move || membership.watch(&tenure, &services))
    }

    /// Lets the other members pass their clients to these listeners.
    pub(crate) fn begin_serving(&self, listeners: Vec<(&'static str, SocketAddr)>) {
        let tenure = self.tenure.get().expect("the journal is open");
        self.member.begin_serving(tenure, listeners);
    }

    #[inline]
    pub(crate) fn may_serve(&self) -> bool {
        self.tenure.get().is_some_and(|tenure| tenure.may_serve())
    }

    pub(crate) fn relayed_ends(&self, source: SocketAddr) -> Option<Ends> {
        let origin = self.member.take_origin(source)?;
        Some(Ends {
            peer: origin.peer,
            local: origin.local,
        })
    }

    pub(crate) fn is_relay_interrupted(&self, socket: BorrowedFd<'_>) -> bool {
        self.member.is_relay_interrupted(socket)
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
    fn watch(&self, tenure: &Tenure, services: &Services) {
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

            was_suspended = is_suspended;
            self.member.await_change(WATCH_INTERVAL);
        }

        // The receiver is gone only when the process is exiting.
        let _ = services.events.send(Event::Exit(deposed()));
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
