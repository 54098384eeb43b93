//! Keeps the guests of an open node from defining anything for a cluster that may require a login.

use crate::api::{App, refusal};
use crate::problem::Problem;
use axum::http::Method;
use packhorse_broker::{Command, NetworkCommand, Reply, UserCommand};
use std::time::Duration;

/// A node that has just started gets this many intervals to catch up.
const RETRIES: u32 = 40;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn check(app: &App, method: &Method, route: &str) -> Result<(), Problem> {
    let has_shared_users = app
        .node
        .accounts()
        .is_some_and(|accounts| accounts.is_shared());
    if method.is_safe() || !has_shared_users {
        return Ok(());
    }

    let grants_access = match route.trim_start_matches("/api/v1/") {
        "users/{user}" | "definitions" => true,
        "bridges/{bridge}" => method == Method::PUT,
        "queues/{name}" | "topics/{name}" | "subscriptions" | "subscriptions/{name}" => false,
        _ => return Ok(()),
    };

    let mut retries = 0;
    loop {
        let command = NetworkCommand::Users(UserCommand::CheckGuest { grants_access });
        let reply = app.ask(Command::Network(command)).await?;
        if let Reply::Network(_) = reply {
            return Ok(());
        }
        if retries == RETRIES {
            return Err(refusal(reply));
        }

        retries += 1;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
