//! `/api/exchanges` and `/api/bindings`.

use super::{Call, hosts, queues};
use crate::exchanges::{self, binding_shape, read_arguments, show_arguments};
use crate::forwards::ask;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, body_field, encode};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_api::routing::{Binding, Exchange, ExchangeArguments};
use packhorse_broker::{
    BindingDefinition, ExchangeDefinition, PolicyCommand, RoutingCommand, RoutingReply,
};
use packhorse_model::{DuplicateId, FullName, Host, SortedSet};
use serde_json::{Value, json};

/// Exchanges per lookup, which a shard answers in one turn.
const PAGE_EXCHANGES: usize = 1_000;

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

fn not_inspectable() -> Problem {
    let detail = "reading exchanges and bindings needs the role viewer or admin, or the tag \
                  management and a permission in their virtual host";
    Problem::new(StatusCode::FORBIDDEN, "forbidden", detail)
}

/// Returns the prefix of `host`, or else those of all hosts whose exchanges the user may see.
async fn inspectable_hosts(call: &Call, host: Option<&str>) -> Result<SortedSet<String>, Problem> {
    let mut prefixes = SortedSet::new();
    for vhost in hosts::fetch(call, host).await? {
        if call.may_inspect(&vhost.prefix) {
            prefixes.insert(vhost.prefix);
        }
    }

    if prefixes.is_empty() {
        return Err(not_inspectable());
    }
    Ok(prefixes)
}

async fn fetch(call: &Call, prefixes: &SortedSet<String>) -> Result<Vec<Exchange>, Problem> {
    let mut found = Vec::new();
    let mut after = prefixes.iter().next().cloned().unwrap_or_default();

    loop {
        let command = RoutingCommand::ExchangeList(after, PAGE_EXCHANGES);
        let RoutingReply::Exchanges(mut page) = ask(call.app(), command).await? else {
            return Err(Problem::unexpected_reply());
        };
        let Some(last) = page.last() else {
            return Ok(found);
        };
        after = last.name.clone();

        page.retain(|exchange| prefixes.contains(Host::of(&exchange.name).prefix()));
        found.extend(page.into_iter().map(exchanges::shape));
        if prefixes
            .iter()
            .all(|prefix| after > *prefix && !after.starts_with(prefix))
        {
            return Ok(found);
        }
    }
}

pub(super) async fn list(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefixes = inspectable_hosts(call, host).await?;
    let declared = fetch(call, &prefixes).await?;

    // Each virtual host also has a default exchange, whose name is empty.
    let mut shown = Vec::new();
    for prefix in prefixes {
        shown.push(show(&Exchange {
            name: prefix,
            kind: "direct".into(),
            durable: true,
            ..Exchange::default()
        }));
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
    BindingDefinition {
        key: FullName::parse(&queue).local().into(),
        destination: queue,
        source: String::new(),
        to_exchange: false,
        arguments: Default::default(),
    }
}

async fn query(call: &Call, command: RoutingCommand) -> Result<Vec<BindingDefinition>, Problem> {
    match &command {
        RoutingCommand::BindingList(name, _) | RoutingCommand::BindingsTo(name, _)
            if call.may_inspect(Host::of(name).prefix()) =>
        {
            exchanges::bindings(call.app(), command).await
        }
        _ => Err(not_inspectable()),
    }
}

pub(super) async fn all_bindings(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefix = call.scope(host).await?;
    let mut all = Vec::from_iter(
        queues::fetch(call, prefix.as_deref())
            .await?
            .into_iter()
            .map(|queue| implicit_binding(queue.name)),
    );

    for exchange in fetch(call, &inspectable_hosts(call, host).await?).await? {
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
