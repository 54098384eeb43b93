//! The management service, which the router of `/api/v1`, the console and RabbitMQ's API call
//! (`docs/decisions/0054-management-service.md`).
//!
//! Every [`Invocation`] passes the same steps, in this order:
//!
//! 1. the time limit;
//! 2. [`access::guard`]: the body's limit, the login, the route's access rule and the audit line;
//! 3. [`nodes`]: the fan-out to other nodes, and the names of those that miss a change;
//! 4. the route's handler.
//!
//! Only this module can create an invocation. The [`router`] also refuses foreign web pages, and its
//! `run_authorized` alone skips these steps, for callers that were checked elsewhere.

mod client;
mod draft;
mod handler;
mod invocation;
mod output;
mod request;
pub(crate) mod router;
#[cfg(test)]
mod tests;

pub(crate) use client::{Client, Reply, unreadable};
pub(crate) use draft::{Draft, Field, body_field};
pub(crate) use handler::{Handler, Route};
pub(crate) use invocation::Invocation;
pub(crate) use output::{Content, Output, Untyped};
pub(crate) use request::{Request, encode};

use crate::access::{self, Credentials, Target};
use crate::api::{App, too_slow};
use crate::nodes;
use crate::server::Peer;
use packhorse_access::{Channel, Principal};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// The beginning of all paths of the API.
pub(crate) const PREFIX: &str = "/api/v1";

/// All handlers, behind all checks.
#[derive(Clone)]
pub(crate) struct Service {
    app: Arc<App>,
    timeout: Duration,
}

impl Service {
    /// `timeout` limits each invocation, including the reading of its body.
    pub(crate) fn new(app: Arc<App>, timeout: Duration) -> Service {
        Service { app, timeout }
    }

    /// Returns a client that acts for a user who has logged in from `peer`.
    pub(crate) fn client(&self, peer: Peer, user: Principal) -> Client {
        Client::new(self.clone(), peer, user)
    }

    async fn run(
        &self,
        mut invocation: Invocation,
        channel: Channel,
        credentials: Credentials,
    ) -> Output {
        let target = Target {
            method: invocation.method.clone(),
            uri: invocation.uri.clone(),
            route: Some(invocation.route().path),
            account: invocation.name_at("{user}").map(String::from),
            channel,
            is_forwarded: invocation.is_forwarded(),
        };
        let body = mem::take(&mut invocation.body);

        let guarded = access::guard(&self.app, target, credentials, body, |caller, body| {
            invocation.admit(caller, body);
            Box::pin(nodes::run(invocation))
        });
        match tokio::time::timeout(self.timeout, guarded).await {
            Ok(output) => output,
            Err(_) => too_slow(self.timeout).into(),
        }
    }
}
