//! Tells the user why `send` makes no progress.
//!
//! This runs on its own thread, because its requests to the management API block.

use super::arguments::Send;
use crate::client::endpoint::{AMQP_PORT, Endpoint, HTTP_PORT};
use crate::client::http::{Method, exchange};
use crate::client::options::{Amqp, Online};
use crate::client::url::queue_path;
use crate::output::escape;
use packhorse_api::queues::Queue;
use packhorse_api::{Response, status};
use serde_json::Value;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// Time without progress before the first explanation.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// Time between later checks of the same stall.
const NEXT_CHECK: Duration = Duration::from_secs(5);

/// What the sender knows about its progress.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Status {
    pub(super) accepted: u64,
    pub(super) bytes_written: u64,
    /// The link is attached and has nothing in flight, but the broker grants no credit.
    pub(super) lacks_credit: bool,
    /// The broker's reason for rejecting a message that will be sent again.
    pub(super) deferred: Option<String>,
}

/// The sender's handle to the thread, which ends when the handle is dropped.
pub(super) struct Watcher {
    updates: mpsc::Sender<Status>,
    last: Status,
}

impl Watcher {
    pub(super) fn start(args: &Send) -> Watcher {
        let url = management_url(args);
        let address = args.address.clone();
        let count = args.count;
        let Amqp { tls, login, .. } = args.amqp.clone();
        let api = url.map(|url| Online {
            url,
            tls,
            login,
            data: None,
            store: None,
            scope: Default::default(),
            json: false,
        });

        let (updates, changes) = mpsc::channel();
        // Sending works without explanations if no thread is available.
        let _ = std::thread::Builder::new()
            .spawn(move || watch(&changes, api.as_ref(), &address, count));
        Watcher {
            updates,
            last: Status::default(),
        }
    }

    pub(super) fn update(&mut self, status: Status) {
        if status != self.last {
            let _ = self.updates.send(status.clone());
            self.last = status;
        }
    }
}

/// The default HTTP port is assumed only for the default AMQP port. Otherwise it could belong to
/// another broker.
fn management_url(args: &Send) -> Option<String> {
    let is_default = Endpoint::amqp(&args.amqp.amqp)
        .is_ok_and(|amqp| amqp.is_loopback() && amqp.port == AMQP_PORT);
    args.amqp
        .url
        .clone()
        .or_else(|| is_default.then(|| format!("127.0.0.1:{HTTP_PORT}")))
}

fn watch(changes: &mpsc::Receiver<Status>, api: Option<&Online>, address: &str, count: u64) {
    let mut status = Status::default();
    let mut timeout = FIRST_CHECK;
    let mut printed = String::new();

    loop {
        match changes.recv_timeout(timeout) {
            Ok(change) => {
                status = change;
                timeout = FIRST_CHECK;
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let mut reason = diagnose(&status, api, address);
                // Without a known cause, only a long stall is worth a line.
                if reason.is_none() && timeout == NEXT_CHECK {
                    reason = Some(
                        "the broker has not confirmed yet; its disk may be slow or full".into(),
                    );
                }

                if let Some(reason) = reason
                    && reason != printed
                {
                    errln!(
                        "packhorse: waiting, {} of {count} confirmed: {}",
                        status.accepted,
                        escape(&reason)
                    );
                    printed = reason;
                }
                timeout = NEXT_CHECK;
            }
        }
    }
}

/// AMQP gives no reason for withholding credit, so this asks the management API if its address is
/// known.
fn diagnose(status: &Status, api: Option<&Online>, address: &str) -> Option<String> {
    if status.deferred.is_some() {
        return status.deferred.clone();
    }
    let get = |path: &str| -> Value {
        let response = api.and_then(|api| exchange(api, &Method::GET, path, "", FIRST_CHECK).ok());
        response
            .and_then(|(_, body)| serde_json::from_slice(&body).ok())
            .unwrap_or_default()
    };

    let alarms = status::Status::from_json(&get("/api/v1/status"))
        .map(|broker| broker.alarms)
        .unwrap_or_default();
    if let Some(alarm) = alarms.into_iter().find(|alarm| alarm.code == "disk-full") {
        return Some(alarm.text);
    }

    if !status.lacks_credit {
        return None;
    }

    Some(match Queue::from_json(&get(&queue_path(address))) {
        Ok(Queue {
            full_limit: Some(unit),
            settings,
            ..
        }) => {
            let limit = settings.0.get(&format!("max_{unit}")).unwrap_or_default();
            format!(
                "queue {address} is full (max_{unit} = {limit}); sending resumes when messages are removed"
            )
        }
        _ => format!(
            "the broker grants no credit, which happens when queue {address} is full or the data disk is full; see \
             `packhorse queue show` and `packhorse status`"
        ),
    })
}
