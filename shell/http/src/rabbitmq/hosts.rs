//! `/api/vhosts`, and the limits of hosts in `/api/vhost-limits` and `/api/parameters`.

use super::call::read_limit;
use super::{Call, change_response, policies, users};
use crate::problem::Problem;
use crate::routes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use packhorse_api::routing::{Vhost, VhostArguments};
use packhorse_broker::HostMetadata;
use serde_json::{Map, Value, json};

/// The component whose runtime parameters are the limits of hosts.
pub(super) const LIMITS: &str = "vhost-limits";
const OPERATOR_POLICY: &str = "operator_policy";
const MAX_CONNECTIONS: &str = "max-connections";
const MAX_QUEUES: &str = "max-queues";

/// Returns the host with this name, or else all that the user may see.
pub(super) async fn fetch(call: &Call, name: Option<&str>) -> Result<Vec<Vhost>, Problem> {
    call.scope(name).await?;

    let mut all = call.list(routes::list_vhosts(), "").await?;
    all.retain(|host| name.is_none_or(|name| host.name == name));
    Ok(all)
}

pub(super) fn show_metadata(host: &Vhost) -> Value {
    json!({
        "description": host.description,
        "tags": host.tags,
        "default_queue_type": host.default_queue_type.as_deref().unwrap_or("classic"),
    })
}

pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Problem> {
    let mut cluster_state = json!({});
    for node in crate::deployment::describe(call.app()).await?.nodes() {
        let state = if node.up { "running" } else { "nodedown" };
        cluster_state[&node.name] = state.into();
    }

    let show = |host: &Vhost| {
        let mut shown = show_metadata(host);
        shown["metadata"] = show_metadata(host);
        shown["name"] = host.name.as_str().into();
        shown["tracing"] = false.into();
        shown["protected_from_deletion"] = false.into();
        shown["cluster_state"] = cluster_state.clone();
        shown
    };
    Ok(fetch(call, None).await?.iter().map(show).collect())
}

/// Changes some settings of a host. It keeps the others, which the service would reset.
async fn edit(
    call: &Call,
    name: &str,
    change: impl FnOnce(&mut VhostArguments) -> Result<(), Problem>,
) -> Result<StatusCode, Problem> {
    // Tools set several limits of a host at once.
    let _turn = call.server.host_edits.lock().await;

    let all = crate::vhosts::all(call.app()).await?;
    let old = all.iter().find(|host| host.name == name);
    let mut settings = old.map(crate::vhosts::arguments).unwrap_or_default();
    change(&mut settings)?;

    call.client
        .execute(routes::put_vhost(name).json(&settings))
        .await
}

/// Reads the description and the tags. As in RabbitMQ, omitting one clears it.
fn read_metadata(body: &Value) -> Result<HostMetadata, String> {
    let mut metadata = HostMetadata::default();
    match &body["description"] {
        Value::Null => {}
        Value::String(text) => metadata.description.clone_from(text),
        _ => return Err("description must be a string".into()),
    }
    if !body["tags"].is_null() {
        metadata.tags = users::read_tags(&body["tags"]).map_err(|problem| problem.detail)?;
    }

    metadata.check()?;
    Ok(metadata)
}

/// Applies the body of a PUT. Returns a warning for each field that it leaves out.
fn apply_body(call: &Call, settings: &mut VhostArguments) -> Vec<String> {
    let mut warnings = Vec::new();
    for field in ["tracing", "protected_from_deletion"] {
        if call.flag(field, false).unwrap_or(true) {
            warnings.push(format!("{field} is left out: it is not supported"));
        }
    }

    match read_metadata(&call.body) {
        Ok(metadata) => {
            settings.description = metadata.description;
            settings.tags = metadata.tags;
        }
        Err(why) => warnings.push(format!("description and tags are left out: {why}")),
    }

    match call.body["default_queue_type"].as_str() {
        None | Some("" | "undefined") => {}
        Some("classic" | "rabbit_classic_queue") => settings.default_queue_type = None,
        Some("quorum" | "rabbit_quorum_queue") => {
            settings.default_queue_type = Some("quorum".into())
        }
        Some(_) => {
            warnings.push("default_queue_type is left out: it must be classic or quorum".into())
        }
    }
    warnings
}

/// Creates or changes a virtual host. Version 0.2.0 accepted any fields here, so one that cannot be
/// applied gets a warning instead of an error.
pub(super) async fn put(call: &Call, name: &str) -> Result<Response, Problem> {
    let mut warnings = Vec::new();
    let change = |settings: &mut VhostArguments| {
        warnings = apply_body(call, settings);
        Ok(())
    };
    let mut response = change_response(edit(call, name, change).await?);

    for warning in warnings {
        tracing::warn!("virtual host {name:?}: {warning}");
        let value = HeaderValue::try_from(format!("299 - {warning:?}"))
            .expect("control characters are escaped");
        response.headers_mut().append(header::WARNING, value);
    }
    Ok(response)
}

pub(super) async fn delete(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let request = routes::delete_vhost(name).query("force", "true");
    call.client.execute(request).await
}

pub(super) fn show_limits(host: &Vhost) -> Map<String, Value> {
    let mut shown = Map::new();
    if let Some(limit) = host.max_connections {
        shown.insert(MAX_CONNECTIONS.into(), limit.into());
    }
    if let Some(limit) = host.max_queues {
        shown.insert(MAX_QUEUES.into(), limit.into());
    }
    shown
}

/// Lists the hosts that have limits.
pub(super) async fn limits(call: &Call, name: Option<&str>) -> Result<Vec<Value>, Problem> {
    let mut items = Vec::new();
    for host in fetch(call, name).await? {
        let limits = show_limits(&host);
        if !limits.is_empty() {
            items.push(json!({ "vhost": host.name, "value": limits }));
        }
    }
    Ok(items)
}

/// Lists the runtime parameters of one component or all, in one host or all.
pub(super) async fn parameters(
    call: &Call,
    component: Option<&str>,
    host: Option<&str>,
) -> Result<Vec<Value>, Problem> {
    let mut items = Vec::new();
    if component.is_none_or(|component| component == LIMITS) {
        for mut item in limits(call, host).await? {
            item["component"] = LIMITS.into();
            item["name"] = "limits".into();
            items.push(item);
        }
    }

    if component.is_none_or(|component| component == OPERATOR_POLICY) {
        for policy in policies::list(call, host, true).await? {
            items.push(json!({
                "component": OPERATOR_POLICY,
                "vhost": policy["vhost"],
                "name": policy["name"],
                "value": {
                    "pattern": policy["pattern"],
                    "apply-to": policy["apply-to"],
                    "priority": policy["priority"],
                    "definition": policy["definition"],
                },
            }));
        }
    }
    Ok(items)
}

fn apply_limit(
    settings: &mut VhostArguments,
    name: &str,
    limit: Option<u32>,
) -> Result<(), Problem> {
    match name {
        MAX_CONNECTIONS => settings.max_connections = limit,
        MAX_QUEUES => settings.max_queues = limit,
        _ => {
            let detail = format!("a limit must be {MAX_CONNECTIONS} or {MAX_QUEUES}, got {name:?}");
            return Err(Problem::bad("invalid-argument", detail));
        }
    }
    Ok(())
}

/// Sets a limit, or lifts it.
pub(super) async fn set_limit(
    call: &Call,
    host: &str,
    name: &str,
    limit: Option<u32>,
) -> Result<StatusCode, Problem> {
    call.qualify(host, "").await?;
    edit(call, host, |settings| apply_limit(settings, name, limit)).await
}

/// Replaces all limits by those in an object.
pub(super) async fn replace_limits(
    call: &Call,
    host: &str,
    limits: &Value,
) -> Result<StatusCode, Problem> {
    call.qualify(host, "").await?;
    let limits = limits
        .as_object()
        .ok_or_else(|| Problem::bad("invalid-argument", "value must be an object"))?;

    edit(call, host, |settings| {
        settings.max_connections = None;
        settings.max_queues = None;
        for (name, value) in limits {
            apply_limit(settings, name, read_limit(name, value)?)?;
        }
        Ok(())
    })
    .await
}
