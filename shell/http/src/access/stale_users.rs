//! Limits what a login can do on a journal node that runs on a copy or a backup.
//!
//! Such a node can take itself to be current, and accept passwords and tokens that the cluster has
//! revoked. A user that they added here would later reach all nodes.

use crate::api::{App, refusal};
use crate::problem::Problem;
use axum::http::Method;
use packhorse_broker::{Command, NetworkCommand, Reply};

/// The code of a node that its peers refuse as a copy or an older backup.
const COPY: &str = "copied-directory";

/// The routes that tell an operator why the node does not serve.
const STATUS_ROUTES: [&str; 3] = ["/api/v1/status", "/api/v1/cluster", "/metrics"];

pub(super) async fn check(app: &App, method: &Method, route: &str) -> Result<(), Problem> {
    let accounts = app.node.accounts();
    let shares_users = accounts.is_some_and(|accounts| accounts.is_shared());
    let has_database = app.node.holder.get().is_some();
    if !shares_users || has_database || STATUS_ROUTES.contains(&route) {
        return Ok(());
    }

    // This fails while the node is starting, and so has not heard from the others.
    let readiness = app
        .ask(Command::Network(NetworkCommand::CheckReady))
        .await?;
    let Reply::Refused(reason) = &readiness else {
        return Ok(());
    };

    let is_refused = match reason.code {
        COPY => true,
        // A drill is meant to serve the data and the users of its backup.
        "restored" => may_change_users(method, route),
        _ => false,
    };
    if is_refused {
        return Err(refusal(readiness));
    }
    Ok(())
}

/// As [`check`], for the console. It reads some statistics directly, and shows a start's progress.
pub(crate) async fn check_console(app: &App) -> Result<(), Problem> {
    if app.node.access().is_open() {
        return Ok(());
    }
    match check(app, &Method::GET, "/console").await {
        Err(problem) if problem.code == COPY => Err(problem),
        _ => Ok(()),
    }
}

pub(super) fn may_change_users(method: &Method, route: &str) -> bool {
    let starts = [
        "/api/v1/users",
        "/api/v1/permissions",
        "/api/v1/definitions",
    ];
    !method.is_safe() && starts.iter().any(|start| route.starts_with(start))
}
