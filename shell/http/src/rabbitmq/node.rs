//! `/api/overview` and `/api/nodes`.

use super::global_parameters::{CLUSTER_TAGS, cluster_name, public_value};
use super::rates::MIN_INTERVAL;
use super::{Call, queues};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use futures_util::future::join_all;
use packhorse_api::deployment::{Deployment, Process, ProcessRole};
use packhorse_api::status::Status;
use packhorse_broker::RABBITMQ_VERSION;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Returns the versions, which clients such as NServiceBus check when they start. The statistics
/// follow if the user may read the status.
pub(super) async fn overview(call: &Call) -> Result<Value, Problem> {
    let name = &call.app().node.name;
    let mut overview = json!({
        "product_name": "Packhorse",
        "product_version": packhorse_model::broker_version!(),
        "rabbitmq_version": RABBITMQ_VERSION,
        "management_version": RABBITMQ_VERSION,
        "node": name,
        "cluster_name": cluster_name(call).await?,
        "cluster_tags": public_value(call, CLUSTER_TAGS).await?.unwrap_or(json!([])),
        "rates_mode": "basic",
    });

    let status = match call.get(routes::status()).await {
        Err(problem) if problem.status == StatusCode::FORBIDDEN => return Ok(overview),
        result => result?,
    };
    for (field, value) in statistics(call, status)
        .await?
        .as_object()
        .into_iter()
        .flatten()
    {
        overview[field] = value.clone();
    }
    Ok(overview)
}

async fn statistics(call: &Call, mut status: Status) -> Result<Value, Problem> {
    if call.server.rates.begin([("", &status.totals)]) {
        tokio::time::sleep(MIN_INTERVAL).await;
        status = call.get(routes::status()).await?;
    }

    let exchanges = crate::exchanges::all(call.app()).await?.len()
        + crate::vhosts::all(call.app()).await?.len();
    let exchange_types = [
        "direct",
        "fanout",
        "topic",
        "headers",
        "x-consistent-hash",
        "x-delayed-message",
    ]
    .map(|name| json!({ "name": name, "enabled": true }));

    let mut all_listeners = Vec::new();
    let mut contexts = Vec::new();
    for (protocol, address) in listeners(call) {
        let port = address.port();
        all_listeners.push(json!({
            "node": status.name,
            "protocol": protocol,
            "ip_address": address.ip(),
            "port": port,
        }));
        if matches!(protocol, "http" | "https") {
            contexts.push(json!({ "node": status.name, "path": "/", "port": port }));
        }
    }

    Ok(json!({
        "listeners": all_listeners,
        "contexts": contexts,
        "exchange_types": exchange_types,
        "message_stats": call.server.rates.show("", &status.totals),
        "queue_totals": queues::depths(&status.totals),
        "object_totals": {
            "connections": status.connections,
            "channels": status.sessions,
            "consumers": status.totals.consumers,
            "queues": status.queues,
            "exchanges": exchanges,
        },
    }))
}

/// Returns the status of this node alone.
pub(super) async fn local_status(call: &Call) -> Result<Status, Problem> {
    call.get(routes::status().query("cluster", "false")).await
}

/// Returns the deployment, if the user may read the status.
pub(super) async fn deployment(call: &Call) -> Result<Deployment, Problem> {
    take_deployment(call, &mut local_status(call).await?).await
}

/// Takes the deployment out of a status. If it is missing, a second attempt reports the cause.
async fn take_deployment(call: &Call, status: &mut Status) -> Result<Deployment, Problem> {
    match status.deployment.take() {
        Some(deployment) => Ok(deployment),
        None => crate::deployment::describe(call.app()).await,
    }
}

/// Returns the status of this node, and of each other active node that answers.
async fn survey(call: &Call) -> Result<(Deployment, Vec<Status>), Problem> {
    let mut local = local_status(call).await?;
    let deployment = take_deployment(call, &mut local).await?;

    let mut requests = Vec::new();
    for node in deployment.nodes() {
        if node.role == ProcessRole::Active && node.name != local.name {
            requests.push(call.get(routes::status().query("node", &node.name)));
        }
    }

    let mut statuses = vec![local];
    statuses.extend(join_all(requests).await.into_iter().flatten());
    Ok((deployment, statuses))
}

/// Returns the status of each node that runs a broker and answers.
pub(super) async fn statuses(call: &Call) -> Result<Vec<Status>, Problem> {
    Ok(survey(call).await?.1)
}

fn show_node(status: &Status) -> Value {
    json!({
        "name": status.name,
        "type": "disc",
        "running": true,
        "partitions": [],
        "uptime": status.uptime_ms,
        "processors": status.shards,
        "mem_used": status.process.resident_bytes,
        "mem_limit": status.process.memory_limit_bytes,
        "mem_alarm": false,
        "fd_used": status.process.open_descriptors,
        "fd_total": status.process.descriptor_limit,
        "disk_free": status.disk.map(|disk| disk.free_bytes),
        "disk_free_limit": status.disk.map(|disk| disk.watermark_bytes),
        "disk_free_alarm": status.alarms.iter().any(|alarm| alarm.code == "disk-full"),
    })
}

/// Shows a node that has given no status: it is down, or a follower, which runs no broker.
fn show_without_status(node: &Process, local: &Status) -> Value {
    let is_running = node.up && node.role != ProcessRole::Active;
    let mut shown = json!({
        "name": node.name,
        "type": "disc",
        "running": is_running,
        "partitions": [],
    });

    if is_running {
        // The leader's watermark applies to all members.
        let limit = local.disk.map(|disk| disk.watermark_bytes);
        let is_low = node.free_bytes.is_some_and(|free| Some(free) < limit);
        shown["mem_alarm"] = false.into();
        shown["disk_free"] = node.free_bytes.into();
        shown["disk_free_limit"] = limit.into();
        shown["disk_free_alarm"] = is_low.into();
    }
    shown
}

pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Problem> {
    let (deployment, statuses) = survey(call).await?;
    let local = &statuses[0];

    // Tools that expect one node read the first, so that must be the one with all statistics.
    let mut nodes = vec![show_node(local)];
    for node in deployment.nodes().filter(|node| node.name != local.name) {
        let status = statuses.iter().find(|status| status.name == node.name);
        nodes.push(match status {
            Some(status) => show_node(status),
            None => show_without_status(node, local),
        });
    }
    Ok(nodes)
}

/// Returns RabbitMQ's name for the scheme of a listener.
pub(super) fn protocol_name(scheme: &str) -> &str {
    match scheme {
        "amqps" => "amqp/ssl",
        "stomps" => "stomp/ssl",
        other => other,
    }
}

/// Returns the protocol and the address of each listener of this node.
pub(super) fn listeners(call: &Call) -> impl Iterator<Item = (&'static str, SocketAddr)> {
    let all = call.app().node.listeners.get().into_iter().flatten();
    all.map(|(scheme, address)| (protocol_name(scheme), *address))
}
