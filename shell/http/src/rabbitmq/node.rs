//! `/api/overview`, `/api/whoami`, `/api/vhosts` and `/api/connections`.

use super::rates::MIN_INTERVAL;
use super::{Call, lists, queues};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use packhorse_access::Role;
use packhorse_api::clients::Connection;
use packhorse_api::routing::VhostArguments;
use packhorse_broker::RABBITMQ_VERSION;
use serde_json::{Value, json};

pub(super) async fn overview(call: &Call) -> Result<Value, Problem> {
    let mut status = call.get(routes::status()).await?;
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

    let overview = json!({
        "product_name": "Packhorse",
        "product_version": status.version,
        "rabbitmq_version": RABBITMQ_VERSION,
        "management_version": RABBITMQ_VERSION,
        "node": status.name,
        "cluster_name": status.name,
        "rates_mode": "basic",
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
    });
    Ok(overview)
}

pub(super) fn user(call: &Call) -> Value {
    let tag = match call.role() {
        Some(Role::Admin) => "administrator",
        Some(Role::Viewer) => "monitoring",
        _ => "management",
    };
    json!({ "name": call.caller.principal().user().map_or("guest", |name| name), "tags": [tag] })
}

pub(super) async fn hosts(call: &Call) -> Result<Vec<Value>, Problem> {
    let all = call.list(routes::list_vhosts(), "").await?;
    Ok(all
        .iter()
        .map(|host| {
            let queue_type = host.default_queue_type.as_deref().unwrap_or("classic");
            json!({ "name": host.name, "default_queue_type": queue_type, "tracing": false })
        })
        .collect())
}

/// Creates a virtual host. An existing one keeps its limits, which the service would otherwise
/// lift.
pub(super) async fn put_host(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let old = crate::vhosts::all(call.app())
        .await?
        .into_iter()
        .find(|host| host.name == name)
        .unwrap_or_default();
    let default_queue_type = match call.body["default_queue_type"].as_str() {
        None | Some("undefined") => old.default_queue_type,
        Some(given) => Some(given.to_owned()),
    };

    let settings = VhostArguments {
        max_connections: old.max_connections,
        max_queues: old.max_queues,
        default_queue_type,
    };
    call.client
        .execute(routes::put_vhost(name).json(&settings))
        .await
}

pub(super) async fn delete_host(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let request = routes::delete_vhost(name).query("force", "true");
    call.client.execute(request).await
}

pub(super) async fn connections(call: &Call) -> Result<Vec<Value>, Problem> {
    let connections = call.list(routes::list_connections(), "").await?;
    let show = |connection| show_connection(call, connection);
    Ok(connections.iter().map(show).collect())
}

fn show_connection(call: &Call, connection: &Connection) -> Value {
    let Connection { id, client, .. } = connection;
    let (host, port) = client.peer.rsplit_once(':').unwrap_or_default();
    let node = match id.split_once('@') {
        Some((_, node)) => node,
        None => &call.app().node.name,
    };

    let protocol = match connection.protocol.as_str() {
        "amqp-0-9-1" => "AMQP 0-9-1",
        other => other,
    };

    json!({
        "name": format!("{} -> {id}", client.peer),
        "id": id,
        "node": node,
        "vhost": connection.vhost.as_deref().unwrap_or("/"),
        "user": client.user,
        "peer_host": host,
        "peer_port": port.parse::<u16>().ok(),
        "protocol": protocol,
        "ssl": connection.encrypted,
        "type": "network",
        "channels": connection.sessions,
        "state": if connection.blocked.blocked { "blocked" } else { "running" },
        "connected_at": crate::node::wall_ms().saturating_sub_unsigned(connection.age_ms),
        "user_provided_name": client.container,
        "client_properties": connection.properties,
    })
}

pub(super) async fn close_connection(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let found = lists::find(connections(call).await?, "name", name)?;
    let reason = call
        .reason
        .as_deref()
        .or(call.body["reason"].as_str())
        .unwrap_or("Closed via management plugin");
    let id = found["id"].as_str().unwrap_or_default();
    let request = routes::close_connection(id).query("reason", reason);
    call.client.execute(request).await
}
