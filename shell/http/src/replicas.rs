//! What the API needs from a member of a replica set, and the routes under `/api/v1/replicas`.

pub(crate) mod forward;

use crate::api::{Answer, App, Shared, StatusAnswer, ready};
use crate::arguments::{Arguments, Body};
use crate::erased::{blocking, panicked};
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::{Phase, Stream};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::replicas::{HandOverArguments, MemberArguments, ReplicaSetStatus};
use packhorse_broker::Alarm;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

/// An attempt to connect to the leader.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// The replica set of which this process is a member.
pub trait ReplicaSet: Send + Sync {
    /// Returns the set as this member sees it.
    fn status(&self) -> ReplicaSetStatus;

    /// Returns the active alarms of the set.
    fn alarms(&self) -> Vec<Alarm>;

    /// Returns whether this member serves the clients, or relays them and could stand in for any other
    /// member.
    fn is_ready(&self) -> bool;

    /// Returns whether this member serves the clients, and no other can be leading.
    fn serves(&self) -> bool;

    /// Returns whether another member serves the clients, so that requests are to be forwarded.
    fn has_other_leader(&self) -> bool;

    /// Returns whether the set has users, or this member cannot rule that out yet.
    fn may_have_users(&self) -> bool;

    /// Has the other members reload their configuration. Returns the name of each, with the settings
    /// that need a restart there or with why it has not reloaded. May block for seconds.
    fn reload_others(&self) -> Vec<(String, Result<Vec<String>, String>)>;

    /// Opens a connection to the leader's plain HTTP listener on behalf of a client.
    fn connect_to_leader(&self, client: RelayedClient) -> Connecting<'_>;

    /// Changes the set. May block for seconds.
    ///
    /// # Errors
    /// A sentence that tells the operator why the change was not made.
    fn execute(&self, command: ReplicaCommand) -> Result<(), String>;
}

/// A client's connection, as the member that the client has reached sees it.
#[derive(Clone, Copy, Debug)]
pub struct RelayedClient {
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client has connected to.
    pub local: SocketAddr,
    /// Whether the client uses TLS.
    pub is_encrypted: bool,
}

/// An operator's change to a replica set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaCommand {
    /// Adds a member, or changes its address. Returns when that is committed.
    Add {
        /// The member's name.
        name: String,
        /// The host and port at which the other members reach it.
        address: String,
    },
    /// Removes a member. Returns when that is committed.
    Remove {
        /// The member's name.
        name: String,
    },
    /// Makes another member the leader. Returns at once, and the broker then shuts down gracefully.
    HandOver {
        /// The next leader, if the operator has chosen one.
        to: Option<String>,
    },
    /// Sets the damaged messages aside for which queues wait.
    SkipDamage,
    /// Turns the leader into a single broker. Returns at once, and the broker then shuts down
    /// gracefully.
    Dissolve,
}

/// Returns the error for a request that only a leader can serve.
pub(crate) fn no_leader() -> Problem {
    let detail = "this member of a replica set does not lead, and reaches no leader; try again \
                  soon, or see `packhorse replica status`";
    Problem::unavailable("no-leader", detail)
}

/// Fails unless a client that connects to this member is served. Unless `accepts_relay` is set, the
/// member must also count toward the majority, so that a rolling restart can go on.
pub(crate) fn check_ready(
    app: &App,
    set: &dyn ReplicaSet,
    accepts_relay: bool,
) -> Result<(), Problem> {
    match app.node.phase() {
        Phase::Standby | Phase::Ready if set.is_ready() => Ok(()),
        Phase::Standby if set.has_other_leader() && accepts_relay => Ok(()),
        Phase::Standby if set.has_other_leader() => {
            let detail = "this member relays clients, but does not count toward the majority yet; see \
                          `packhorse replica status`";
            Err(Problem::unavailable("catching-up", detail))
        }
        Phase::Ready if set.serves() => {
            let detail = "no majority of the members stores changes, so nothing is confirmed; see \
                          `packhorse replica status`";
            Err(Problem::unavailable("catching-up", detail))
        }
        Phase::Standby | Phase::Ready => Err(no_leader()),
        Phase::Stopping => Err(Problem::unavailable("stopping", "the broker is stopping")),
        Phase::Recovering | Phase::Failed(_) => ready(app),
    }
}

fn require_set(app: &App) -> Result<&Arc<dyn ReplicaSet>, Problem> {
    app.node.replica_set().ok_or_else(|| {
        let detail = "this broker is in no replica set; see --replicas in `packhorse serve --help`";
        Problem::conflict("no-replica-set", detail)
    })
}

/// Returns the set, if this member leads it and runs its broker.
fn require_leader(app: &App) -> Result<&Arc<dyn ReplicaSet>, Problem> {
    let set = require_set(app)?;
    ready(app)?;
    Ok(set)
}

async fn execute(set: &Arc<dyn ReplicaSet>, command: ReplicaCommand) -> Result<(), Problem> {
    let set = Arc::clone(set);
    let outcome = blocking(move || set.execute(command)).await;
    outcome
        .ok_or_else(panicked)?
        .map_err(|why| Problem::conflict("replica-change-refused", why))
}

fn require_member(status: &ReplicaSetStatus, name: &str) -> Result<(), Problem> {
    if status.members.iter().any(|member| member.name == name) {
        return Ok(());
    }

    let detail = format!("the replica set has no member {name:?}; see `packhorse replica status`");
    Err(Problem::not_found("member-not-found", detail))
}

/// Get the replica set
///
/// Each member answers this itself, also while there is no leader.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/replicas",
    responses((status = 200, body = ReplicaSetStatus, description = "The leader, the members and their lag"))
))]
pub(crate) async fn get_replicas(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    Ok(Json(require_set(&app)?.status()))
}

impl Arguments for MemberArguments {
    const RULES: &[(&str, &str)] = &[("name", "a member's name"), ("address", "HOST:PORT")];
}

/// Add a member to the replica set
///
/// The member can then be started with an empty data directory. For a member that the set has and that
/// is down, this changes the address.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/replicas/members",
    request_body = MemberArguments,
    responses((status = 200, body = ReplicaSetStatus, description = "The change is committed"))
))]
pub(crate) async fn add_member(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    let set = require_leader(&app)?;
    let arguments = MemberArguments::parse(body)?;
    let (Some(name), Some(address)) = (arguments.name, arguments.address) else {
        let detail = "name and address are required";
        return Err(Problem::bad("invalid-argument", detail));
    };

    let change = format!("add member {name:.255} at {address:.300}");
    request.caller.record_change(change);
    execute(set, ReplicaCommand::Add { name, address }).await?;
    Ok(Json(set.status()))
}

/// Remove a member from the replica set
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/replicas/members/{name}",
    params(("name" = String, Path, description = "Name of the member")),
    responses((status = 200, body = ReplicaSetStatus, description = "The change is committed"))
))]
pub(crate) async fn remove_member(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    let set = require_leader(&app)?;
    let name = request.name()?;
    require_member(&set.status(), &name)?;

    execute(set, ReplicaCommand::Remove { name }).await?;
    Ok(Json(set.status()))
}

impl Arguments for HandOverArguments {
    const RULES: &[(&str, &str)] = &[("to", "a member's name")];
}

/// Make another member the leader
///
/// The leader shuts its broker down gracefully, so clients must reconnect.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/replicas/hand-over",
    request_body = HandOverArguments,
    responses((status = 202, body = ReplicaSetStatus, description = "The hand-over has begun. The body shows the set before it"))
))]
pub(crate) async fn hand_over(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> StatusAnswer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    let set = require_leader(&app)?;
    let HandOverArguments { to } = HandOverArguments::parse(body)?;
    let before = set.status();
    if let Some(name) = &to {
        require_member(&before, name)?;
        request.caller.record_change(format!("hand over to {name}"));
    }

    execute(set, ReplicaCommand::HandOver { to }).await?;
    Ok((StatusCode::ACCEPTED, Json(before)))
}

/// Set damaged messages aside
///
/// Their queues then no longer wait for a member that may have them intact.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/replicas/skip-damage",
    responses((status = 200, body = ReplicaSetStatus, description = "The queues continue"))
))]
pub(crate) async fn skip_damage(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    let set = require_leader(&app)?;

    execute(set, ReplicaCommand::SkipDamage).await?;
    Ok(Json(set.status()))
}

/// Dissolve the replica set
///
/// All members stop, and the leader's data directory becomes that of a single broker.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/replicas/dissolve",
    responses((status = 202, body = ReplicaSetStatus, description = "The dissolution has begun. The body shows the set before it"))
))]
pub(crate) async fn dissolve(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<ReplicaSetStatus> {
    request.query.allow(&[])?;
    let set = require_leader(&app)?;
    let before = set.status();

    execute(set, ReplicaCommand::Dissolve).await?;
    Ok((StatusCode::ACCEPTED, Json(before)))
}
