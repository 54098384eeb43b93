//! `/api/definitions`: RabbitMQ's format for all that operators define.

mod unchanged;
mod user_updates;

use super::{Call, exchanges, global_parameters, hosts, permissions, policies, queues, users};
use crate::erased::blocking;
use crate::problem::Problem;
use crate::routes;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use packhorse_access::Role;
use packhorse_api::nodes::items;
use packhorse_broker::RABBITMQ_VERSION;
use packhorse_import::rabbitmq::{Translation, describe_losses, single_host, translate};
use packhorse_model::{SortedSet, Temporary};
use serde_json::{Value, json};
use user_updates::UserUpdates;

/// The routes that take a document, which may be large.
pub(crate) const ROUTES: [&str; 3] = [
    "/api/definitions",
    "/api/definitions/",
    "/api/definitions/{*rest}",
];

/// Maximum items in all lists of a document.
const MAX_ITEMS: usize = 200_000;

/// The lists of a host's definitions.
const LISTS: [&str; 5] = ["queues", "exchanges", "bindings", "policies", "parameters"];

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn host_of(item: &Value) -> &str {
    item["vhost"].as_str().unwrap_or("/")
}

/// Returns an object with only these fields of `item`.
fn pick(item: &Value, fields: &[&str]) -> Value {
    let picked = fields.iter().map(|field| (*field, item[field].clone()));
    Value::from_iter(picked)
}

/// Returns the queues that outlast their connection and belong to no subscription.
async fn shared_queues(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let mut queues = queues::list(call, host).await?;
    let subscriptions = call.list(routes::list_subscriptions(), "").await?;
    let of_subscriptions = SortedSet::from_iter(subscriptions.iter().map(|one| one.queue.as_str()));

    queues.retain(|queue| {
        let name = text(&queue["name"]);
        queue["exclusive"] != true
            && Temporary::parse(name).is_none()
            && !name.starts_with("amq.packhorse.")
            && !of_subscriptions.contains(&name)
    });

    let fields = [
        "name",
        "vhost",
        "type",
        "durable",
        "auto_delete",
        "arguments",
    ];
    Ok(queues.iter().map(|queue| pick(queue, &fields)).collect())
}

/// Returns the [`LISTS`] of one host or all, and the fields that describe the file.
async fn export_lists(call: &Call, host: Option<&str>) -> Result<Value, Problem> {
    let mut exchanges = exchanges::list(call, host).await?;
    exchanges.retain(|exchange| {
        let name = text(&exchange["name"]);
        !name.is_empty() && !name.starts_with("amq.")
    });

    let queues = shared_queues(call, host).await?;
    let exported = SortedSet::from_iter(
        queues
            .iter()
            .map(|queue| (text(&queue["vhost"]), text(&queue["name"]))),
    );

    let mut bindings = exchanges::all_bindings(call, host).await?;
    bindings.retain(|binding| {
        let destination = (text(&binding["vhost"]), text(&binding["destination"]));
        binding["source"] != ""
            && (binding["destination_type"] == "exchange" || exported.contains(&destination))
    });
    for binding in bindings.iter_mut().filter_map(Value::as_object_mut) {
        binding.remove("properties_key");
    }

    let policies = policies::list(call, host, false).await?;
    let parameters = hosts::parameters(call, None, host).await?;
    Ok(json!({
        "rabbit_version": RABBITMQ_VERSION,
        "rabbitmq_version": RABBITMQ_VERSION,
        "product_name": "Packhorse",
        "product_version": packhorse_model::broker_version!(),
        "queues": queues,
        "exchanges": exchanges,
        "bindings": bindings,
        "policies": policies,
        "parameters": parameters,
    }))
}

pub(super) async fn export(call: &Call) -> Result<Value, Problem> {
    let users = users::list(call).await?;
    let hosts = hosts::list(call).await?;
    let fields = ["name", "description", "tags", "metadata"];

    let mut root = export_lists(call, None).await?;
    root["rabbitmq_definition_format"] = "cluster".into();
    root["users"] = users.into();
    root["vhosts"] = hosts.iter().map(|host| pick(host, &fields)).collect();
    root["permissions"] = permissions::list(call, None, None).await?.into();
    root["topic_permissions"] = json!([]);
    root["global_parameters"] = global_parameters::stored(call).await?.into();
    Ok(root)
}

pub(super) async fn export_host(call: &Call, name: &str) -> Result<Value, Problem> {
    if call.role() != Some(Role::Viewer) {
        call.require_admin()?;
    }

    let mut root = export_lists(call, Some(name)).await?;
    for key in LISTS {
        let list = root[key].as_array_mut().into_iter().flatten();
        for item in list.filter_map(Value::as_object_mut) {
            item.remove("vhost");
        }
    }

    root["rabbitmq_definition_format"] = "single_virtual_host".into();
    root["original_vhost_name"] = name.into();
    if let Some(host) = hosts::fetch(call, Some(name)).await?.first() {
        root["metadata"] = hosts::show_metadata(host);
        root["limits"] = hosts::show_limits(host).into();
    }
    Ok(root)
}

/// Gives the hosts in a file the present settings that it does not mention. The import would
/// otherwise reset those.
async fn keep_host_settings(call: &Call, root: &mut Value) -> Result<(), Problem> {
    let mut listed = items(&root["vhosts"]).to_vec();
    for present in hosts::fetch(call, None).await? {
        let name = present.name.as_str();
        let position = listed.iter().position(|host| host["name"] == name);
        let position = position.unwrap_or_else(|| {
            listed.push(json!({ "name": name }));
            listed.len() - 1
        });
        let host = &mut listed[position];

        let gives_limits = |parameter: &Value| {
            parameter["component"] == hosts::LIMITS && parameter["vhost"] == name
        };
        if host["limits"].is_null() && !items(&root["parameters"]).iter().any(gives_limits) {
            host["limits"] = hosts::show_limits(&present).into();
        }

        // The importer prefers a field in `metadata` to the same one beside it.
        for (field, value) in hosts::show_metadata(&present)
            .as_object()
            .into_iter()
            .flatten()
        {
            if host[field].is_null() {
                host[field] = value.clone();
            }
        }
    }

    root["vhosts"] = listed.into();
    Ok(())
}

fn invalid(why: String) -> Problem {
    Problem::bad(
        "invalid-definitions",
        format!("{why}; nothing was imported"),
    )
}

/// Fails at an item that does not say what it defines. The translation would report each such item
/// by itself, which takes far more memory than the item.
fn check_items(root: &Value) -> Result<(), String> {
    for (list, field) in [
        ("vhosts", "name"),
        ("users", "name"),
        ("permissions", "user"),
        ("queues", "name"),
        ("exchanges", "name"),
        ("bindings", "source"),
        ("policies", "name"),
    ] {
        if let Some(index) = items(&root[list])
            .iter()
            .position(|item| item[field].is_null())
        {
            return Err(format!("{list}[{index}] must be an object with a {field}"));
        }
    }

    let lists = root.as_object().into_iter().flat_map(|root| root.values());
    let count: usize = lists.map(|list| items(list).len()).sum();
    if count > MAX_ITEMS {
        return Err(format!(
            "a document must have at most {MAX_ITEMS} definitions, got {count}"
        ));
    }
    Ok(())
}

/// Removes the reference to a line of the translated document, which the caller never sees.
fn without_line(message: &str) -> String {
    match message.split_once(": ") {
        Some((place, rest)) if place.starts_with("line ") => rest.into(),
        _ => message.into(),
    }
}

/// Imports the body, into `host` if that is given. A loss refuses the whole body, unless the query
/// has `partial=true`. The answer lists what was left out or changed.
pub(super) async fn import(
    call: &Call,
    mut root: Value,
    host: Option<&str>,
) -> Result<Response, Problem> {
    call.require_admin()?;
    call.scope(host).await?;
    let is_partial = call.query.flag("partial")?;

    if ![
        "vhosts",
        "users",
        "permissions",
        "topic_permissions",
        "global_parameters",
    ]
    .iter()
    .chain(&LISTS)
    .any(|key| root[key].is_array())
    {
        return Err(invalid("the body has no list of definitions".into()));
    }
    check_items(&root).map_err(invalid)?;
    single_host::expand(&mut root, host).map_err(invalid)?;
    keep_host_settings(call, &mut root).await?;
    let present = export_lists(call, host).await?;
    unchanged::remove(call, &mut root, &present, host).await?;
    let mut updates = UserUpdates::take(call, &mut root).await?;

    let run = move || {
        // The translation parses its own copy.
        let text = root.to_string();
        drop(root);

        translate(&text, None, &present, &crate::check_definitions)
    };
    let translated = blocking(run).await.ok_or_else(Problem::unexpected_reply)?;
    let Translation {
        definitions,
        mut losses,
        omissions,
    } = translated.map_err(invalid)?;

    losses.append(&mut updates.losses);
    if !losses.is_empty() && !is_partial {
        let losses = describe_losses(&losses);
        return Err(invalid(format!(
            "{losses}; add ?partial=true to import the rest"
        )));
    }
    let mut warnings = losses;
    warnings.extend(omissions);

    let imported = call
        .get(routes::import_definitions().toml(definitions))
        .await
        .map_err(|problem| Problem {
            detail: without_line(&problem.detail),
            ..problem
        })?;
    if let Some(id) = imported.operation {
        let detail = format!(
            "the import is still running as operation {id}; repeat the request once it has ended"
        );
        return Err(Problem::unavailable("import-running", detail));
    }

    warnings.extend(
        imported
            .warnings
            .iter()
            .map(|warning| without_line(warning)),
    );
    for change in imported.changes {
        // The file cannot express the settings that an operator has given a queue.
        if change.definition.starts_with("queue ") {
            warnings.push(format!(
                "{}: {} is reset",
                change.definition, change.setting
            ));
        }
    }
    warnings.extend(updates.apply(call, is_partial).await?);
    if warnings.is_empty() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }

    // Most tools do not show the body of a success.
    for warning in &warnings {
        tracing::warn!("import of definitions: {}", warning.escape_debug());
    }
    Ok(Json(json!({ "warnings": warnings })).into_response())
}
