//! The process while it holds a node: it serves only on a current lease, and exchanges requests
//! with other nodes.

use super::launch::Launcher;
use super::pauses::Pauses;
use super::{pause, spawn};
use crate::backend::Services;
use crate::exit::ExitReason;
use crate::relaunch::Start;
use crate::shards::Event;
use crate::{panics, signals};
use packhorse_broker::{
    Alarm, Command, Forward, Mail, NetworkCommand, NetworkReply, Reply, TxnOwner,
};
use packhorse_http::{LeaseHolder, NodeAnswers, Phase};
use packhorse_model::{ShardId, Xid};
use packhorse_net::{Mailbox, Post};
use packhorse_sql::{Alarms, Database, Error, Lease, Recipient, Relay};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Holder {
    pub(crate) lease: Lease,
    relay: Relay,
    pauses: Pauses,
    pub(super) store_alarms: OnceLock<Alarms>,
    launcher: Arc<Launcher>,
}

impl Holder {
    pub(super) fn start(
        lease: &Lease,
        services: &Services,
        launcher: Arc<Launcher>,
    ) -> Result<Arc<Holder>, ExitReason> {
        let crashed = lease.clone();
        let answering = services.clone();
        panics::on_delivery_crash(move |queue| crashed.record_crash(queue));
        let relay = Relay::start(lease, move |request| answer(answering.clone(), request))?;

        let holder = Arc::new(Holder {
            lease: lease.clone(),
            relay,
            pauses: Pauses::new(),
            store_alarms: OnceLock::new(),
            launcher,
        });
        services.node.set_holder(holder.clone());

        let watched = Arc::clone(&holder);
        let services = services.clone();
        spawn("holder", move || watch(&watched, &services))?;
        Ok(holder)
    }

    /// Returns whether the lease has not run out, and the database has confirmed it since the last
    /// pause of the process.
    #[inline]
    fn has_valid_lease(&self) -> bool {
        self.lease.is_valid() && self.lease.was_held_since(self.pauses.last_end_ms())
    }

    /// Returns whether the lease is valid. After a pause of the process, it first waits a few
    /// seconds for the database.
    #[inline]
    pub(crate) fn await_valid_lease(&self) -> bool {
        while !self.has_valid_lease() {
            if !self.pauses.check() || self.lease.end().is_some() {
                return false;
            }
            pause(RENEWAL_POLL_INTERVAL);
        }
        true
    }

    pub(crate) fn is_adopter(&self) -> bool {
        self.launcher.relaunch.start == Start::Adopter
    }

    /// Ends the lease, and returns why it has ended. That may be a rewind or a take-over of which
    /// `error` was only a symptom.
    pub(super) fn fail(&self, error: Error) -> Error {
        self.lease.fail(error);
        loop {
            match self.lease.end() {
                Some(cause) => return cause.clone(),
                None => pause(WATCH_INTERVAL),
            }
        }
    }

    /// Asks the other nodes, and posts the result to `mailbox`.
    pub(crate) fn forward_for_shard(&self, forward: Forward, mailbox: &Arc<Mailbox>) {
        let relay = self.relay.clone();
        let mailbox = Arc::clone(mailbox);
        self.relay
            .spawn(async move { mailbox.post(Post::Mail(ask(&relay, forward).await)) });
    }
}

impl LeaseHolder for Holder {
    fn may_serve(&self) -> bool {
        self.lease.is_valid() && (self.pauses.check() || self.has_valid_lease())
    }

    fn alarms(&self) -> Vec<Alarm> {
        let lease = self.lease.alarms().into_iter().map(|text| Alarm {
            code: "database-unavailable",
            text,
        });
        let store = self.store_alarms.get().into_iter().flat_map(Alarms::list);
        let store = store
            .map(|(code, text)| Alarm { code, text })
            .chain(warning_alarm(self.lease.database()));
        lease
            .chain(store)
            .chain(self.launcher.adopters.alarms())
            .collect()
    }

    fn await_drain_record(
        &self,
        draining: bool,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async move {
            self.relay
                .await_draining(draining)
                .await
                .map_err(|error| error.text)
        })
    }

    fn forward(
        &self,
        xid: Option<Xid>,
        request: String,
    ) -> Pin<Box<dyn Future<Output = NodeAnswers> + Send + '_>> {
        let recipient = xid.map_or(Recipient::AllWithBranches, Recipient::OwnerOf);
        Box::pin(async move {
            self.relay
                .ask(recipient, format!("http {request}"))
                .await
                .map_err(|error| error.text)
        })
    }
}

/// Returns the alarm for the server's latest warning, if that is recent.
pub(super) fn warning_alarm(database: &Database) -> Option<Alarm> {
    database.warning().map(|text| Alarm {
        code: "database-warning",
        text,
    })
}

async fn ask(relay: &Relay, forward: Forward) -> Box<Mail> {
    match forward {
        Forward::Scan(scan) => {
            let xids = relay
                .branches(
                    scan.after.as_ref(),
                    &scan.client_prefix,
                    i64::from(scan.max) + 1,
                )
                .await;
            scan.answer(xids.ok())
        }

        Forward::Request(request) => {
            let recipient = match request.owner.clone() {
                TxnOwner::OfBranch(xid) => Recipient::OwnerOf(xid),
                TxnOwner::Broker(broker) => Recipient::Broker(broker),
            };

            match relay
                .ask(recipient, format!("shard {}", request.text))
                .await
                .as_deref()
            {
                Ok([]) => request.unowned(),
                Ok([(_, answer), ..]) => request.answer(answer.as_deref()),
                Err(_) => request.answer(None),
            }
        }
    }
}

/// Runs another node's request, whose first word says whether it is for the HTTP API or for a
/// shard. Returns an empty text if it cannot, which the other node treats as no answer.
async fn answer(Services { gateway, node, .. }: Services, request: String) -> String {
    if node.phase() != Phase::Ready {
        return String::new();
    }

    match request.split_once(' ') {
        Some(("http", request)) => packhorse_http::answer_forwarded(gateway, node, request)
            .await
            .unwrap_or_default(),
        Some(("shard", request)) => {
            let command = Command::Network(NetworkCommand::Forwarded(request.into()));
            match gateway.ask(ShardId(0), command).await {
                Ok(Reply::Network(NetworkReply::Forwarded(answer))) => answer,
                _ => String::new(),
            }
        }
        _ => String::new(),
    }
}

/// Watches the lease until it ends, and then makes the process exit. Meanwhile it tells the lease
/// that the shards are alive, and hands an adopted node back when that is wanted. Except after
/// a pause, it never waits for the database.
fn watch(holder: &Holder, services: &Services) {
    let lease = &holder.lease;
    let Services {
        node,
        mailboxes,
        events,
        ..
    } = services;
    let mut was_valid = true;
    let mut is_leaving = false;
    let mut turns = vec![0; mailboxes.len()];

    let cause = loop {
        if let Some(cause) = lease.end() {
            break cause.clone();
        }

        holder.pauses.check();
        let is_valid = holder.await_valid_lease();
        let is_ready = node.phase() == Phase::Ready;
        match (was_valid, is_valid) {
            (true, false) if is_ready => {
                tracing::warn!("the lease was not renewed in time: closing all AMQP connections");
                for mailbox in mailboxes.iter() {
                    mailbox.post(Post::Mail(Mail::suspended()));
                }
            }
            (false, true) if is_ready => {
                tracing::info!("the lease is renewed: accepting AMQP connections again")
            }
            _ => {}
        }
        was_valid = is_valid;

        // A standby may be taking over, and would deliver the same messages. Clients stay
        // connected, because a restart of the database looks the same from here.
        if is_valid && is_ready && lease.has_lost_contact() {
            for mailbox in mailboxes.iter() {
                mailbox.post(Post::Mail(Mail::store_silent()));
            }
        }

        if lease.is_wanted() && is_ready && !is_leaving {
            is_leaving = true;
            tracing::warn!(
                "a process of node {:?} has returned: handing the node back",
                node.name
            );
            signals::request_shutdown();
        }

        // The shards count as alive once each has begun a turn since the last report.
        if mailboxes
            .iter()
            .zip(&turns)
            .all(|(mailbox, seen)| mailbox.turns() > *seen)
        {
            lease.report_shards_alive();
            turns = mailboxes.iter().map(|mailbox| mailbox.turns()).collect();
        }

        // An idle shard needs a turn to show that it is alive, and to notice an expired lease.
        for mailbox in mailboxes.iter() {
            mailbox.wake();
        }
        pause(WATCH_INTERVAL);
    };

    // The receiver is gone only when the process is exiting.
    let _ = events.send(Event::Exit(cause.into()));
}
