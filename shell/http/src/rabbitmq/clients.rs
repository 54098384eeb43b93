//! `/api/connections`, `/api/channels` and `/api/consumers`. A session of any protocol is a channel.

use super::{Call, lists};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use packhorse_api::clients::{Connection, Link};
use packhorse_api::nodes::split_id;
use packhorse_model::{FullName, SortedMap};
use serde_json::{Value, json};
use std::net::SocketAddr;

async fn connections_by_id(call: &Call) -> Result<SortedMap<String, Connection>, Problem> {
    let all = call.list(routes::list_connections(), "").await?;
    Ok(all.into_iter().map(|one| (one.id.clone(), one)).collect())
}

fn name_of(connection: &Connection) -> String {
    format!("{} -> {}", connection.client.peer, connection.id)
}

fn node_of<'a>(call: &'a Call, connection: &'a Connection) -> &'a str {
    match split_id(&connection.id) {
        Some((_, node)) => node,
        None => &call.app().node.name,
    }
}

fn vhost_of(connection: &Connection) -> &str {
    connection.vhost.as_deref().unwrap_or("/")
}

/// Returns the fields `name`, `peer_host` and `peer_port`.
fn connection_details(connection: &Connection) -> Value {
    let (host, port) = connection.client.peer.rsplit_once(':').unwrap_or_default();
    json!({
        "name": name_of(connection),
        "peer_host": host,
        "peer_port": port.parse::<u16>().ok(),
    })
}

/// Returns the address at which this node has accepted a connection, unless several are possible.
fn local_address(call: &Call, connection: &Connection) -> Option<SocketAddr> {
    let node = &call.app().node;
    if node_of(call, connection) != node.name || connection.protocol != "amqp-0-9-1" {
        return None;
    }

    let amqp = node.amqp.get()?;
    let addresses = if connection.encrypted {
        &amqp.tls
    } else {
        &amqp.plain
    };
    let is_ipv6 = connection.client.peer.starts_with('[');
    let mut candidates = addresses.iter().filter(|one| one.is_ipv6() == is_ipv6);
    match (candidates.next(), candidates.next()) {
        (Some(only), None) => Some(*only),
        _ => None,
    }
}

fn show_connection(call: &Call, connection: &Connection) -> Value {
    let protocol = match connection.protocol.as_str() {
        "amqp-0-9-1" => "AMQP 0-9-1",
        other => other,
    };
    let local = local_address(call, connection);
    let details = connection_details(connection);

    json!({
        "name": details["name"],
        "id": connection.id,
        "node": node_of(call, connection),
        "vhost": vhost_of(connection),
        "user": connection.client.user,
        "host": local.map(|address| address.ip()),
        "port": local.map(|address| address.port()),
        "peer_host": details["peer_host"],
        "peer_port": details["peer_port"],
        "protocol": protocol,
        "ssl": connection.encrypted,
        "type": "network",
        "channels": connection.sessions,
        "state": if connection.blocked.blocked { "blocked" } else { "running" },
        "connected_at": crate::node::wall_ms().saturating_sub_unsigned(connection.age_ms),
        "user_provided_name": connection.client.container,
        "client_properties": connection.properties,
    })
}

pub(super) async fn connections(call: &Call) -> Result<Vec<Value>, Problem> {
    let connections = call.list(routes::list_connections(), "").await?;
    let show = |connection| show_connection(call, connection);
    Ok(connections.iter().map(show).collect())
}

/// Closes a connection that [`connections`] has returned.
async fn close_listed(call: &Call, connection: &Value) -> Result<StatusCode, Problem> {
    let reason = call
        .reason
        .as_deref()
        .or(call.body["reason"].as_str())
        .unwrap_or("Closed via management plugin");

    let id = connection["id"].as_str().unwrap_or_default();
    let request = routes::close_connection(id)
        .query("reason", reason)
        .query("exact_reason", "true");
    call.client.execute(request).await
}

pub(super) async fn close(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let found = lists::find(connections(call).await?, "name", name)?;
    close_listed(call, &found).await
}

pub(super) async fn close_all(call: &Call, user: &str) -> Result<StatusCode, Problem> {
    call.require_admin()?;

    for connection in lists::having(connections(call).await?, "user", user) {
        if let Err(problem) = close_listed(call, &connection).await
            && problem.status != StatusCode::NOT_FOUND
        {
            return Err(problem);
        }
    }
    Ok(StatusCode::OK)
}

/// Returns the number of a session within its connection, given an id such as `7-2` or `7-2@b`.
fn number_of(session: &str) -> u32 {
    let plain = split_id(session).map_or(session, |(plain, _)| plain);
    let number = plain
        .split_once('-')
        .map(|(_, number)| number.parse::<u32>());
    number.and_then(Result::ok).unwrap_or(0)
}

fn channel_name(connection: &Connection, session: &str) -> String {
    format!("{} ({})", name_of(connection), number_of(session))
}

/// Returns whether a link is a consumer. That of a `basic.get` has no tag, and is none.
fn is_consumer(link: &Link, connection: &Connection) -> bool {
    link.role == "consumer" && !(connection.protocol == "amqp-0-9-1" && link.name.is_empty())
}

pub(super) async fn channels(call: &Call) -> Result<Vec<Value>, Problem> {
    let sessions = call.list(routes::list_sessions(), "").await?;
    let links = call.list(routes::list_links(), "").await?;
    let connections = connections_by_id(call).await?;

    let mut by_session = SortedMap::<&str, Vec<&Link>>::new();
    for link in &links {
        by_session.entry(&link.session).or_default().push(link);
    }

    let mut channels = Vec::new();
    for session in &sessions {
        // The connection may have closed between the requests.
        let Some(connection) = connections.get(&session.connection) else {
            continue;
        };

        let own = by_session.remove(&session.id.as_str()).unwrap_or_default();
        let consumers = own.iter().filter(|link| is_consumer(link, connection));
        let unacknowledged: u64 = own
            .iter()
            .filter(|link| link.role == "consumer")
            .map(|link| link.unsettled)
            .sum();
        let is_blocked = own.iter().any(|link| link.blocked.blocked);

        channels.push(json!({
            "name": channel_name(connection, &session.id),
            "number": number_of(&session.id),
            "node": node_of(call, connection),
            "vhost": vhost_of(connection),
            "user": connection.client.user,
            "state": if is_blocked { "flow" } else { "running" },
            "connection_details": connection_details(connection),
            "consumer_count": consumers.clone().count(),
            "prefetch_count": consumers.filter_map(|link| link.prefetch).max().unwrap_or(0),
            "messages_unacknowledged": unacknowledged,
        }));
    }
    Ok(channels)
}

pub(super) async fn channels_of(call: &Call, connection: &str) -> Result<Vec<Value>, Problem> {
    lists::find(connections(call).await?, "name", connection)?;

    let mut channels = channels(call).await?;
    channels.retain(|channel| channel["connection_details"]["name"] == connection);
    Ok(channels)
}

/// Lists the consumers of the queues in one virtual host, or in all.
pub(super) async fn consumers(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefix = call.scope(host).await?;
    let links = call.list(routes::list_links(), "").await?;
    let connections = connections_by_id(call).await?;

    let mut consumers = Vec::new();
    for link in &links {
        if let Some(connection) = connections.get(&link.connection)
            && is_consumer(link, connection)
            && let Some(queue) = link.queue.as_deref().map(FullName::parse)
            && prefix.as_deref().is_none_or(|prefix| queue.is_in(prefix))
        {
            consumers.push(show_consumer(call, link, connection, queue));
        }
    }
    Ok(consumers)
}

fn show_consumer(call: &Call, link: &Link, connection: &Connection, queue: FullName<'_>) -> Value {
    let details = connection_details(connection);
    json!({
        "consumer_tag": link.name,
        "queue": { "name": queue.local(), "vhost": queue.host().name() },
        "ack_required": !link.auto_ack,
        "prefetch_count": link.prefetch.unwrap_or(0),
        "channel_details": {
            "name": channel_name(connection, &link.session),
            "number": number_of(&link.session),
            "node": node_of(call, connection),
            "user": connection.client.user,
            "connection_name": details["name"],
            "peer_host": details["peer_host"],
            "peer_port": details["peer_port"],
        },
    })
}
