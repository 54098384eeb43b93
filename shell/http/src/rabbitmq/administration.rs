//! The paths for users, permissions, limits, clients, nodes and definitions.

use super::{
    Call, clients, definitions, features, global_parameters, health, hosts, lists, node,
    permissions, users,
};
use crate::problem::Problem;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// The first segments of these paths. Those for shovels and federation are refused by name.
pub(super) const RESOURCES: [&str; 20] = [
    "users",
    "user-limits",
    "permissions",
    "topic-permissions",
    "vhost-limits",
    "parameters",
    "global-parameters",
    "definitions",
    "channels",
    "consumers",
    "nodes",
    "cluster-name",
    "version",
    "feature-flags",
    "deprecated-features",
    "health",
    "healthchecks",
    "aliveness-test",
    "shovels",
    "federation-links",
];

/// Answers a GET request. Returns `None` for a path that is not supported.
pub(super) async fn read(call: &Call, path: &[&str]) -> Result<Option<Value>, Problem> {
    if let Some(object) = read_object(call, path).await? {
        return Ok(Some(object));
    }

    match read_list(call, path).await? {
        Some(items) => lists::select(items, &call.query).map(Some),
        None => Ok(None),
    }
}

async fn read_object(call: &Call, path: &[&str]) -> Result<Option<Value>, Problem> {
    let object = match *path {
        ["users", name] if name != "without-permissions" => users::get(call, name).await?,
        ["permissions", host, user] => permissions::get(call, host, user).await?,
        ["topic-permissions", _, _] => return Err(permissions::no_topic_permission()),
        ["channels", name] => lists::find(clients::channels(call).await?, "name", name)?,
        ["nodes", name] => lists::find(node::list(call).await?, "name", name)?,
        ["cluster-name"] => json!({ "name": global_parameters::cluster_name(call).await? }),
        ["version"] => packhorse_broker::RABBITMQ_VERSION.into(),
        ["global-parameters", name] => {
            lists::find(global_parameters::list(call).await?, "name", name)?
        }
        ["parameters", component, host, name] => {
            let all = hosts::parameters(call, Some(component), Some(host)).await?;
            lists::find(all, "name", name)?
        }
        ["definitions"] => definitions::export(call).await?,
        ["definitions", host] => definitions::export_host(call, host).await?,
        ["aliveness-test", host] => health::aliveness(call, host).await?,
        _ => return Ok(None),
    };
    Ok(Some(object))
}

async fn read_list(call: &Call, path: &[&str]) -> Result<Option<Vec<Value>>, Problem> {
    let [second, third] = [1, 2].map(|index| path.get(index).copied());
    let items = match *path {
        ["users"] => users::list(call).await?,
        ["users", "without-permissions"] => users::without_permissions(call).await?,
        ["user-limits"] | ["user-limits", _] => users::limits(call, second).await?,
        ["permissions"] => permissions::list(call, None, None).await?,
        ["users", user, "permissions"] => permissions::list(call, None, Some(user)).await?,
        ["vhosts", host, "permissions"] => permissions::list(call, Some(host), None).await?,

        // There are none of these.
        ["topic-permissions"] | ["users" | "vhosts", _, "topic-permissions"] => Vec::new(),
        ["shovels" | "federation-links"] | ["shovels" | "federation-links", _] => Vec::new(),

        ["vhost-limits"] | ["vhost-limits", _] => hosts::limits(call, second).await?,
        ["parameters"] | ["parameters", _] | ["parameters", _, _] => {
            hosts::parameters(call, second, third).await?
        }
        ["global-parameters"] => global_parameters::list(call).await?,

        ["connections", "username", user] => {
            lists::having(clients::connections(call).await?, "user", user)
        }
        ["channels"] => clients::channels(call).await?,
        ["vhosts", host, "channels"] => {
            lists::having(clients::channels(call).await?, "vhost", host)
        }
        ["connections", name, "channels"] => clients::channels_of(call, name).await?,
        ["consumers"] | ["consumers", _] => clients::consumers(call, second).await?,

        ["nodes"] => node::list(call).await?,
        ["feature-flags"] => features::flags(),
        ["deprecated-features"] => features::deprecated(),
        _ => return Ok(None),
    };
    Ok(Some(items))
}

/// Makes a change. Returns `None` for a request that is not supported.
pub(super) async fn change(
    call: &Call,
    method: &str,
    path: &[&str],
) -> Result<Option<StatusCode>, Problem> {
    let body = &call.body;
    let status = match (method, path) {
        ("POST", ["users", "bulk-delete"]) => users::delete_many(call).await?,
        ("PUT", ["users", name]) => users::put(call, name, body).await?,
        ("DELETE", ["users", name]) => users::delete(call, name).await?,
        ("PUT", ["user-limits", user, name]) => {
            users::set_limit(call, user, name, call.limit()?).await?
        }
        ("DELETE", ["user-limits", user, name]) => users::set_limit(call, user, name, None).await?,

        ("PUT", ["permissions", host, user]) => permissions::put(call, host, user, body).await?,
        ("DELETE", ["permissions", host, user]) => permissions::delete(call, host, user).await?,
        ("PUT", ["topic-permissions", _, _]) => return Err(permissions::topics_unsupported()),
        ("DELETE", ["topic-permissions", _, _, ..]) => {
            return Err(permissions::no_topic_permission());
        }

        ("PUT", ["vhost-limits", host, name]) => {
            hosts::set_limit(call, host, name, call.limit()?).await?
        }
        ("DELETE", ["vhost-limits", host, name]) => {
            hosts::set_limit(call, host, name, None).await?
        }
        ("PUT", ["parameters", hosts::LIMITS, host, "limits"]) => {
            hosts::replace_limits(call, host, &body["value"]).await?
        }
        ("DELETE", ["parameters", hosts::LIMITS, host, "limits"]) => {
            hosts::replace_limits(call, host, &json!({})).await?
        }

        ("PUT", ["cluster-name"]) => global_parameters::set_cluster_name(call).await?,
        ("PUT", ["global-parameters", name]) => global_parameters::put(call, name, "value").await?,
        ("DELETE", ["global-parameters", name]) => global_parameters::delete(call, name).await?,

        ("DELETE", ["connections", "username", user]) => clients::close_all(call, user).await?,
        ("PUT", ["feature-flags", name, "enable"]) => features::enable(name)?,
        _ => return Ok(None),
    };
    Ok(Some(status))
}
