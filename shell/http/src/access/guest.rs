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
    if method.is_safe()
        || !app
            .node
            .accounts()
            .is_some_and(|accounts| accounts.is_shared())
    {
        return Ok(());
    }
    let grants_access = match route.trim_start_matches("/api/v1/") {
        "users/{user}" | "definitions" => true,
        "bridges/{bridge}" => method == Method::PUT,
        "queues/{name}" | "topics/{name}" | "subscriptions" | "subscriptions/{name}" => false,
        _ => return Ok(()),
    };
    let mut retries = 0..RETRIES;
    loop {
        match app
            .ask(Command::Network(NetworkCommand::Users(
                UserCommand::CheckGuest { grants_access },
            )))
            .await?
        {
            Reply::Network(_) => return Ok(()),
            refused if retries.next().is_none() => return Err(refusal(refused)),
            _ => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}
