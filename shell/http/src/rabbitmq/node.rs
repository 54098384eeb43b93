//! `/api/overview` and `/api/nodes`.

use super::global_parameters::{CLUSTER_TAGS, cluster_name, public_value};
use super::rates::MIN_INTERVAL;
use super::{Call, queues};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use futures_util::future::join_all;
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

/// Returns the name of each other node, with its status if it answers.
async fn other_nodes(call: &Call) -> Result<Vec<(String, Option<Status>)>, Problem> {
    let status = call.get(routes::get_cluster()).await?;
    let names = status
        .cluster
        .peers
        .into_iter()
        .filter_map(|peer| peer.node);

    Ok(join_all(names.map(|name| ask_node(call, name))).await)
}

async fn ask_node(call: &Call, name: String) -> (String, Option<Status>) {
    let status = call.get(routes::status().query("node", &name)).await;
    (name, status.ok())
}

/// Returns the status of each node that answers.
pub(super) async fn statuses(call: &Call) -> Result<Vec<Status>, Problem> {
    let mut all = vec![local_status(call).await?];
    for (_, status) in other_nodes(call).await? {
        all.extend(status);
    }
    Ok(all)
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

pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Problem> {
    let mut nodes = vec![show_node(&local_status(call).await?)];
    for (name, status) in other_nodes(call).await? {
        nodes.push(match status {
            Some(status) => show_node(&status),
            None => json!({ "name": name, "type": "disc", "running": false, "partitions": [] }),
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
