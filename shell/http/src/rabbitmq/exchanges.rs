//! `/api/exchanges` and `/api/bindings`.

use super::{Call, queues};
use crate::exchanges::{self, binding_shape, read_arguments, show_arguments};
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, body_field, encode};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_access::Role;
use packhorse_api::routing::{Binding, Exchange, ExchangeArguments};
use packhorse_broker::{BindingDefinition, ExchangeDefinition, PolicyCommand, RoutingCommand};
use packhorse_model::{DuplicateId, FullName, Host, host_prefix};
use serde_json::{Value, json};

/// The virtual host, the source, `q` or `e`, and the destination.
type Ends<'a> = [&'a str; 4];

fn show(exchange: &Exchange) -> Value {
    let Exchange {
        name,
        kind,
        delayed,
        durable,
        auto_delete,
        internal,
        alternate,
        hash_header,
        hash_property,
        ignored_arguments,
    } = exchange;

    let mut arguments = ignored_arguments.clone().unwrap_or_default();
    if let Some(alternate) = alternate {
        arguments.insert(
            "alternate-exchange".into(),
            FullName::parse(alternate).local().into(),
        );
    }
    for (name, value) in [
        ("hash-header", hash_header),
        ("hash-property", hash_property),
    ] {
        if let Some(value) = value {
            arguments.insert(name.into(), value.as_str().into());
        }
    }
    if *delayed {
        arguments.insert("x-delayed-type".into(), kind.as_str().into());
    }

    json!({
        "name": FullName::parse(name).local(),
        "vhost": Host::of(name).name(),
        "type": if *delayed { "x-delayed-message" } else { kind },
        "durable": durable,
        "auto_delete": auto_delete,
        "internal": internal,
        "arguments": arguments,
    })
}

async fn fetch(call: &Call, prefix: Option<&str>) -> Result<Vec<Exchange>, Problem> {
    let mut all = call
        .list(routes::list_exchanges(), prefix.unwrap_or_default())
        .await?;
    all.retain(|exchange| {
        prefix.is_none_or(|prefix| FullName::parse(&exchange.name).is_in(prefix))
    });
    Ok(all)
}

pub(super) async fn list(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefix = call.scope(host).await?;
    let declared = fetch(call, prefix.as_deref()).await?;

    // Each virtual host also has a default exchange, whose name is empty.
    let mut shown = Vec::new();
    for vhost in crate::vhosts::all(call.app()).await? {
        if host.is_none_or(|host| vhost.name == host) {
            shown.push(show(&Exchange {
                name: host_prefix(&vhost.name),
                kind: "direct".into(),
                durable: true,
                ..Exchange::default()
            }));
        }
    }

    shown.extend(declared.iter().map(show));
    super::policies::add_applied(call, &mut shown, PolicyCommand::OfExchanges).await?;
    Ok(shown)
}

pub(super) async fn declare(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    let new = ExchangeDefinition::declared(
        name,
        call.body["type"].as_str().unwrap_or_default(),
        &read_arguments(call.arguments())?,
    );
    let ExchangeDefinition {
        kind,
        delayed,
        alternate,
        hash_header,
        hash_property,
        ignored_arguments,
        ..
    } = new.map_err(|why| Problem::bad("invalid-exchange", why))?;

    let body = ExchangeArguments {
        kind: Some(kind),
        delayed: Some(delayed),
        durable: Some(call.flag("durable", true)?),
        auto_delete: Some(call.flag("auto_delete", false)?),
        internal: Some(call.flag("internal", false)?),
        alternate,
        hash_header,
        hash_property,
        ignored_arguments: exchanges::show_ignored(&ignored_arguments),
    };
    call.client
        .execute(routes::put_exchange(name).json(&body))
        .await
}

pub(super) async fn delete(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    if call.query.flag("if-unused")? && !bindings_from(call, name.into()).await?.is_empty() {
        let detail = format!("exchange {name:?} has bindings");
        return Err(Problem::bad("exchange-in-use", detail));
    }
    call.client.execute(routes::delete_exchange(name)).await
}

/// Returns the key that distinguishes bindings with the same source and destination.
fn properties_key(BindingDefinition { key, arguments, .. }: &BindingDefinition) -> String {
    if arguments.is_empty() {
        return if key.is_empty() {
            "~".into()
        } else {
            encode(key).to_string()
        };
    }
    let digest = DuplicateId::of(json!(show_arguments(arguments)).to_string().as_bytes());
    format!("{}~{:x}", encode(key), u128::from_be_bytes(digest.0) >> 64)
}

pub(super) fn show_binding(binding: &BindingDefinition) -> Value {
    json!({
        "source": FullName::parse(&binding.source).local(),
        "vhost": Host::of(&binding.destination).name(),
        "destination": FullName::parse(&binding.destination).local(),
        "destination_type": if binding.to_exchange { "exchange" } else { "queue" },
        "routing_key": binding.key,
        "arguments": show_arguments(&binding.arguments),
        "properties_key": properties_key(binding),
    })
}

/// Returns the binding that every queue has from the default exchange.
fn implicit_binding(queue: String) -> BindingDefinition {
    let mut binding = BindingDefinition::default();
    binding.key = FullName::parse(&queue).local().into();
    binding.destination = queue;
    binding
}

async fn query(call: &Call, command: RoutingCommand) -> Result<Vec<BindingDefinition>, Problem> {
    if !matches!(call.role(), Some(Role::Viewer | Role::Admin)) {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            "a list of bindings needs the role viewer or admin",
        ));
    }
    exchanges::bindings(call.app(), command).await
}

pub(super) async fn all_bindings(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefix = call.scope(host).await?;
    let mut all = Vec::from_iter(
        queues::fetch(call, prefix.as_deref())
            .await?
            .into_iter()
            .map(|queue| implicit_binding(queue.name)),
    );

    for exchange in fetch(call, prefix.as_deref()).await? {
        all.extend(exchanges::bindings_from(call.app(), &exchange.name).await?);
    }
    Ok(all.iter().map(show_binding).collect())
}

pub(super) async fn bindings_from(call: &Call, name: String) -> Result<Vec<Value>, Problem> {
    let bindings = query(call, RoutingCommand::BindingList(name, 0..usize::MAX)).await?;
    Ok(bindings.iter().map(show_binding).collect())
}

pub(super) async fn bindings_to(
    call: &Call,
    name: String,
    is_exchange: bool,
) -> Result<Vec<Value>, Problem> {
    let implicit = if is_exchange {
        None
    } else {
        Some(implicit_binding(queues::fetch_one(call, &name).await?.name))
    };
    let others = query(call, RoutingCommand::BindingsTo(name, is_exchange)).await?;
    Ok(implicit.iter().chain(&others).map(show_binding).collect())
}

pub(super) async fn between(
    call: &Call,
    [host, from, kind, to]: Ends<'_>,
) -> Result<Vec<BindingDefinition>, Problem> {
    let mut all = query(
        call,
        RoutingCommand::BindingsTo(call.qualify(host, to).await?, kind == "e"),
    )
    .await?;
    all.retain(|binding| FullName::parse(&binding.source).local() == from);
    Ok(all)
}

pub(super) async fn bind(
    call: &Call,
    [host, from, kind, to]: Ends<'_>,
) -> Result<Response, Problem> {
    let destination = encode(to);
    let from = call.qualify(host, from).await?;
    let to = call.qualify(host, to).await?;

    // The routing key stays JSON, so that the service reports one of the wrong type.
    let body = Draft::empty()
        .with(body_field!(Binding.destination), to)
        .with(body_field!(Binding.to_exchange), kind == "e")
        .with(body_field!(Binding.key), call.body["routing_key"].clone())
        .with(body_field!(Binding.arguments), call.arguments());
    let bound = call.get(routes::bind(&from).draft(&body)).await?;

    // Tools learn the key of the new binding from this header.
    let key = properties_key(&exchanges::binding_definition(from, bound)?);
    let location = format!("{destination}/{}", encode(&key));
    Ok((StatusCode::CREATED, [(header::LOCATION, location)]).into_response())
}

/// Removes the binding with this [`properties_key`]. Some clients give the unescaped routing key
/// instead.
pub(super) async fn unbind(call: &Call, ends: Ends<'_>, key: &str) -> Result<StatusCode, Problem> {
    let found = between(call, ends).await?.into_iter().find(|binding| {
        properties_key(binding) == key || (binding.key == key && binding.arguments.is_empty())
    });
    let binding = found.ok_or_else(|| {
        Problem::not_found("binding-not-found", format!("there is no binding {key:?}"))
    })?;
    let request = routes::unbind(&binding.source).json(&binding_shape(binding));
    call.client.execute(request).await
}
