//! Keeps a node that is not current from honoring a password or token that its cluster has revoked,
//! and from calling one wrong that its cluster has added.
//!
//! Such a node shows its status to the users that it knows. For anything else, a user must come from
//! an identity provider, or have been added to the node's data directory during the outage.

use super::login::{self, Scheme};
use crate::Phase;
use crate::api::{App, ready, refusal};
use crate::erased::blocking;
use crate::problem::Problem;
use axum::http::{HeaderMap, Method};
use packhorse_access::{Access, Channel, ErrorKind, Principal};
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
        if lacks_shards(app) && STANDBY_ROUTES.iter().any(|start| route.starts_with(start)) {
            return reload(accounts).await;
        }
        return Ok(());
    }

    match await_read_lease(app).await {
        // The command that has removed this node still waits for its outcome.
        Err(problem) if problem.code == "node-removed" && route == "/api/v1/cluster/remove" => {
            Ok(())
        }
        outcome => outcome,
    }
}

fn lacks_shards(app: &App) -> bool {
    matches!(app.node.phase(), Phase::Standby | Phase::Recovering)
}

async fn await_read_lease(app: &App) -> Result<(), Problem> {
    loop {
        match ask(app, UserCommand::CheckCurrent).await {
            Err(problem) if problem.code == UserCommand::CATCHING_UP => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

/// Returns whether a refusal that the users `judged_by` have caused must be judged again, because
/// the node has newer users. Fails if it may lack the password, token or role in question.
pub(crate) async fn is_outdated<T: Sync>(
    app: &App,
    judged_by: &Arc<Access>,
    outcome: &Result<T, Problem>,
) -> Result<bool, Problem> {
    let (Err(problem), Some(accounts)) = (outcome, app.node.accounts()) else {
        return Ok(false);
    };
    if !matches!(problem.code, "login-failed" | "forbidden") {
        return Ok(false);
    }

    // The phase is read first, because the users are shared by the time that it changes.
    let is_starting = lacks_shards(app);
    if accounts.is_shared() {
        await_read_lease(app).await?;
    } else if is_starting && reload(Arc::clone(&accounts)).await.is_err() {
        // The client has not logged in, so it learns nothing about the store.
        ready(app)?;
    }
    Ok(!Arc::ptr_eq(judged_by, &accounts.access()))
}

/// Like [`login::authenticate`], but refuses credentials only by the cluster's latest users.
pub(crate) async fn authenticate(
    app: &App,
    channel: &Channel,
    headers: &HeaderMap,
) -> Result<(Principal, Scheme), Problem> {
    let access = app.node.access();
    let outcome = login::authenticate(&app.node, channel, headers).await;
    if is_outdated(app, &access, &outcome).await? {
        return login::authenticate(&app.node, channel, headers).await;
    }
    outcome
}

/// Checks that a user is served although [`await_users`] has failed with `doubt`.
pub(super) async fn restrict(
    app: &App,
    principal: &Principal,
    doubt: Problem,
) -> Result<(), Problem> {
    let Principal::User { name, id } = principal else {
        return Ok(());
    };

    let check = UserCommand::CheckLocalUser {
        name: name.to_string(),
        id: *id,
    };
    if doubt.code != UserCommand::NOT_CURRENT || ask(app, check).await.is_err() {
        return Err(doubt);
    }
    Ok(())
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
