//! Keeps a node that is not current from honoring a password or token that its cluster has revoked.
//!
//! Such a node shows its status to the users that it knows. For anything else, a user must come from
//! an identity provider, or have been added to the node's data directory during the outage.

use super::login::Scheme;
use crate::Phase;
use crate::api::{App, refusal};
use crate::erased::blocking;
use crate::problem::Problem;
use axum::http::Method;
use packhorse_access::{ErrorKind, Principal};
use packhorse_auth::Accounts;
use packhorse_broker::{Command, NetworkCommand, Reply, UserCommand};
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The routes that show an operator what is wrong with the cluster.
const STATUS_ROUTES: [&str; 6] = [
    "/metrics",
    "/api/v1/status",
    "/api/v1/cluster",
    "/api/v1/cluster/catalog",
    "/api/v1/bridges",
    "/api/v1/lanes",
];

/// The beginnings of the routes that work without shards, and so on a standby.
const STANDBY_ROUTES: [&str; 3] = ["/api/v1/users", "/api/v1/permissions", "/api/v1/config"];

/// Waits until the node's users are recent enough for a request. Returns why they are not.
pub(crate) async fn await_users(app: &App, method: &Method, route: &str) -> Result<(), Problem> {
    let Some(accounts) = app.node.accounts() else {
        return Ok(());
    };
    if accounts.access().is_open() || (method.is_safe() && STATUS_ROUTES.contains(&route)) {
        return Ok(());
    }

    if !accounts.is_shared() {
        let lacks_shards = matches!(app.node.phase(), Phase::Standby | Phase::Recovering);
        if lacks_shards && STANDBY_ROUTES.iter().any(|start| route.starts_with(start)) {
            return reload(accounts).await;
        }
        return Ok(());
    }

    loop {
        match ask(app, UserCommand::CheckCurrent).await {
            Err(problem) if problem.code == UserCommand::CATCHING_UP => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            // The command that has removed this node still waits for its outcome.
            Err(problem) if problem.code == "node-removed" && route == "/api/v1/cluster/remove" => {
                return Ok(());
            }
            outcome => return outcome,
        }
    }
}

/// Judges a login after [`await_users`] has failed with `doubt`.
pub(super) async fn restrict(
    app: &App,
    login: Result<(Principal, Scheme), Problem>,
    doubt: Problem,
) -> Result<(Principal, Scheme), Problem> {
    match &login {
        Ok((Principal::User { name, id }, _)) => {
            let check = UserCommand::CheckLocalUser {
                name: name.to_string(),
                id: *id,
            };
            if doubt.code != UserCommand::NOT_CURRENT || ask(app, check).await.is_err() {
                return Err(doubt);
            }
            login
        }
        // The user or the password may be newer than what this node knows.
        Err(problem)
            if problem.code == "login-failed" && doubt.code == UserCommand::NOT_CURRENT =>
        {
            Err(doubt)
        }
        _ => login,
    }
}

async fn ask(app: &App, command: UserCommand) -> Result<(), Problem> {
    match app
        .ask(Command::Network(NetworkCommand::Users(command)))
        .await?
    {
        Reply::Network(_) => Ok(()),
        reply => Err(refusal(reply)),
    }
}

/// Reads the stored users, for a process that follows no log yet.
async fn reload(accounts: Arc<Accounts>) -> Result<(), Problem> {
    /// These requests have not logged in, so together they get only one thread.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    let turn = TURN.lock().await;
    let read = move || {
        let _turn = turn;
        accounts.reload(None)
    };
    let canceled = || Err(ErrorKind::Storage.error("reading the users was canceled"));
    blocking(read).await.unwrap_or_else(canceled)?;
    Ok(())
}
