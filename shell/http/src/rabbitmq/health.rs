//! `/api/health/checks`, and the older `/api/healthchecks/node` and `/api/aliveness-test`.

use super::{Call, node};
use crate::problem::Problem;
use crate::request::Parameters;
use crate::routes;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use packhorse_api::deployment::{DeploymentKind, ProcessRole};
use packhorse_api::status::{BrokerState, Status};
use serde_json::{Value, json};
use std::sync::Arc;

/// The alarms that stop all publishers of a node, as RabbitMQ's resource alarms do.
const RESOURCE_ALARMS: [&str; 3] = ["disk-full", "store-failed", "database-unavailable"];
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// Why a check has failed, or `None` if it has passed.
type Failure = Option<String>;

/// Returns whether a path is that of a check which concerns the process that is asked. A member of
/// a replica set runs such a check itself, and leaves the others to its leader.
pub(crate) fn is_process_check(path: &str) -> bool {
    let Some(check) = path.strip_prefix("/api/health/checks/") else {
        return path.trim_end_matches('/') == "/api/healthchecks/node";
    };

    matches!(
        check.split('/').next(),
        Some(
            "is-in-service"
                | "ready-to-serve-clients"
                | "virtual-hosts"
                | "metadata-store"
                | "port-listener"
                | "protocol-listener"
        )
    )
}

/// Runs a check. Returns `None` for one that is not supported.
pub(super) async fn check(call: &Call, path: &[&str]) -> Result<Option<Response>, Problem> {
    let failure = match *path {
        ["health", "checks", "alarms"] => alarms(&node::statuses(call).await?),
        ["health", "checks", "local-alarms"] => alarms(&[node::local_status(call).await?]),
        ["health", "checks", "certificate-expiration", count, unit] => {
            certificate(call, count, unit)?
        }
        ["health", "checks", "port-listener", port] => port_listener(call, port)?,
        ["health", "checks", "protocol-listener", names] => protocol_listener(call, names),
        ["health", "checks", "node-is-quorum-critical"] => quorum(call).await?,
        [
            "health",
            "checks",
            "virtual-hosts" | "is-in-service" | "ready-to-serve-clients",
        ]
        | ["health", "checks", "metadata-store", "initialized"]
        | ["healthchecks", "node"] => readiness(call).await.err().map(|problem| problem.detail),
        ["healthchecks", "node", name] => node_state(call, name).await?,
        _ => return Ok(None),
    };

    let response = match failure {
        None => Json(json!({ "status": "ok" })).into_response(),
        Some(reason) => {
            let body = json!({ "status": "failed", "reason": reason });
            (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
        }
    };
    Ok(Some(response))
}

pub(super) async fn aliveness(call: &Call, host: &str) -> Result<Value, Problem> {
    call.qualify(host, "").await?;
    readiness(call).await?;
    Ok(json!({ "status": "ok" }))
}

/// Runs the check of `/readyz`, which is open to everybody.
async fn readiness(call: &Call) -> Result<(), Problem> {
    let app = Arc::clone(&call.server.app);
    crate::status::readyz(State(app), Parameters::default())
        .await
        .map(drop)
}

async fn node_state(call: &Call, name: &str) -> Result<Failure, Problem> {
    let deployment = node::deployment(call).await?;
    let is_ready = match deployment.node(name) {
        Some(member) if deployment.kind == DeploymentKind::ReplicaSet => {
            member.up && member.role != ProcessRole::CatchingUp
        }
        _ => {
            let status = call.get(routes::status().query("node", name)).await?;
            status.state == BrokerState::Ready
        }
    };

    if is_ready {
        return Ok(None);
    }
    Ok(Some(format!("node {name} is not ready")))
}

fn alarms(nodes: &[Status]) -> Failure {
    let mut texts = Vec::new();
    for node in nodes {
        for alarm in &node.alarms {
            if RESOURCE_ALARMS.contains(&alarm.code.as_str()) {
                texts.push(format!("{}: {}", node.name, alarm.text));
            }
        }
    }

    if texts.is_empty() {
        return None;
    }
    Some(texts.join("; "))
}

fn certificate(call: &Call, count: &str, unit: &str) -> Result<Failure, Problem> {
    let invalid = || {
        let detail = format!(
            "the period must be a number and days, weeks, months or years, got {count:?} {unit:?}"
        );
        Problem::bad("invalid-parameter", detail)
    };
    let days = match unit {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => return Err(invalid()),
    };
    let seconds = u64::from(count.parse::<u32>().map_err(|_| invalid())?) * days * DAY_SECONDS;

    let now = crate::node::wall_ms().unsigned_abs() / 1000;
    match call.app().node.certificate_expiry() {
        Some(expiry) if expiry < now + seconds => Ok(Some(format!(
            "the TLS certificate expires within {count} {unit}"
        ))),
        _ => Ok(None),
    }
}

fn port_listener(call: &Call, text: &str) -> Result<Failure, Problem> {
    let port: u16 = text.parse().map_err(|_| {
        let detail = format!("the port must be a number up to 65535, got {text:?}");
        Problem::bad("invalid-parameter", detail)
    })?;

    if node::listeners(call).any(|(_, address)| address.port() == port) {
        return Ok(None);
    }
    Ok(Some(format!("no listener has the port {port}")))
}

/// `names` has one protocol or several, separated by commas.
fn protocol_listener(call: &Call, names: &str) -> Failure {
    let is_served = |name: &str| {
        let name = name.to_ascii_lowercase();
        let wanted = match name.as_str() {
            "amqp091" | "amqp0.9.1" | "amqp0-9-1" | "amqp10" | "amqp1.0" | "amqp1-0" => "amqp",
            "prometheus" | "http/prometheus" | "management" => "http",
            other => node::protocol_name(other),
        };
        node::listeners(call).any(|(protocol, _)| protocol == wanted)
    };

    let missing = names.split(',').find(|name| !is_served(name))?;
    Some(format!("no listener has the protocol {missing:?}"))
}

/// Fails if the others would have no majority without this node. In a replica set the leader answers,
/// because only it knows which followers keep up. The check then fails if no member may stop.
async fn quorum(call: &Call) -> Result<Failure, Problem> {
    let deployment = node::deployment(call).await?;
    let this_node = deployment.node(&call.app().node.name);
    if !this_node.is_some_and(|node| node.quorum_critical) {
        return Ok(None);
    }

    let reason = match deployment.kind {
        DeploymentKind::ReplicaSet => {
            "the replica set tolerates no further failure; see `packhorse replica status`"
        }
        _ => "without this node, the others have no majority for changing definitions",
    };
    Ok(Some(reason.into()))
}
