//! `/api/v1/exchanges`.

use crate::api::{Answer, App, Shared, StatusAnswer, created_if};
use crate::arguments::{Arguments, Body};
use crate::forwards::ask;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::routing::{Binding, BindingPage, Exchange, ExchangeArguments, ExchangePage};
use packhorse_broker::{BindingDefinition, ExchangeDefinition, RoutingCommand, RoutingReply};

impl Arguments for ExchangeArguments {
    const RULES: &[(&str, &str)] = &[
        ("type", "direct, fanout, topic or headers"),
        ("delayed", "true or false"),
        ("auto_delete", "true or false"),
        ("internal", "true or false"),
        ("alternate", "the name of an exchange"),
    ];
}

impl Arguments for Binding {
    const RULES: &[(&str, &str)] = &[
        ("destination", "a name"),
        ("to_exchange", "true or false"),
        ("key", "a string"),
        ("arguments", "an object of strings"),
    ];
}

fn shape(
    ExchangeDefinition { name, kind, delayed, auto_delete, internal, alternate, .. }: ExchangeDefinition,
) -> Exchange {
    Exchange { name, kind, delayed, auto_delete, internal, alternate }
}

async fn change(app: &App, command: RoutingCommand) -> StatusAnswer<Exchange> {
    let RoutingReply::Exchange(exchange, is_new) = ask(app, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    created_if(is_new, shape(exchange))
}

async fn bindings(app: &App, command: RoutingCommand) -> Result<Vec<Binding>, Problem> {
    let RoutingReply::Bindings(all) = ask(app, command).await? else { return Err(Problem::unexpected_reply()) };
    let shape = |it: BindingDefinition| Binding {
        destination: it.destination,
        to_exchange: Some(it.to_exchange),
        key: Some(it.key),
        arguments: Some(it.arguments.into_iter().collect()),
    };
    Ok(all.into_iter().map(shape).collect())
}

async fn change_binding(
    app: &App,
    request: ApiRequest,
    content: Body,
    command: fn(BindingDefinition) -> RoutingCommand,
) -> Answer<Binding> {
    request.query.allow(&[])?;
    request.caller.check_unchanged(&app.node.access())?;
    let (given, mut binding) = (Binding::parse(content)?, BindingDefinition::default());
    (binding.source, binding.destination, binding.to_exchange) =
        (request.name()?, given.destination, given.to_exchange == Some(true));
    (binding.key, binding.arguments) = (given.key.unwrap_or_default(), given.arguments.into_iter().flatten().collect());
    bindings(app, command(binding)).await?.pop().map(Json).ok_or_else(Problem::unexpected_reply)
}

/// List exchanges in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/exchanges",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = ExchangePage, description = "One page of exchanges"))
))]
pub(crate) async fn list_exchanges(State(app): Shared, request: ApiRequest) -> Answer<ExchangePage> {
    request.query.allow(&["limit", "after"])?;
    let (after, limit) = (request.query.get("after").cloned().unwrap_or_default(), request.query.limit()?);
    let RoutingReply::Exchanges(all) = ask(&app, RoutingCommand::ExchangeList(after, limit + 1)).await? else {
        return Err(Problem::unexpected_reply());
    };
    let next = (all.len() > limit).then(|| all[limit - 1].name.clone());
    Ok(Json(ExchangePage { exchanges: all.into_iter().take(limit).map(shape).collect(), next }))
}

/// Create an exchange
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/exchanges/{name}",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    request_body = Option<ExchangeArguments>,
    responses(
        (status = 200, body = Exchange, description = "The exchange exists with the same properties"),
        (status = 201, body = Exchange, description = "The exchange was created and is durable"),
    )
))]
pub(crate) async fn put_exchange(State(app): Shared, request: ApiRequest, content: Body) -> StatusAnswer<Exchange> {
    request.query.allow(&[])?;
    request.caller.check_unchanged(&app.node.access())?;
    let (given, mut exchange) = (ExchangeArguments::parse(content)?, ExchangeDefinition::default());
    (exchange.name, exchange.kind, exchange.alternate) =
        (request.name()?, given.kind.unwrap_or("direct".into()), given.alternate);
    [exchange.delayed, exchange.auto_delete, exchange.internal] =
        [given.delayed, given.auto_delete, given.internal].map(Option::unwrap_or_default);
    change(&app, RoutingCommand::ExchangePut(exchange)).await
}

/// Delete an exchange and its bindings
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/exchanges/{name}",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    responses((status = 200, body = Exchange, description = "The deletion is durable"))
))]
pub(crate) async fn delete_exchange(State(app): Shared, request: ApiRequest) -> StatusAnswer<Exchange> {
    request.query.allow(&[])?;
    change(&app, RoutingCommand::ExchangeDelete(request.name()?)).await
}

/// List the bindings from an exchange
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/exchanges/{name}/bindings",
    params(
        ("name" = String, Path, description = "Name of the exchange, percent-encoded"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = BindingPage, description = "One page of bindings"))
))]
pub(crate) async fn list_bindings(State(app): Shared, request: ApiRequest) -> Answer<BindingPage> {
    request.query.allow(&["limit", "after"])?;
    let parse = |text: &String| {
        text.parse::<u32>().map_err(|_| {
            Problem::bad("invalid-parameter", format!("after must be the next value of a page, got {text:?}"))
        })
    };
    let (start, limit) = (request.query.get("after").map_or(Ok(0), parse)? as usize, request.query.limit()?);
    let mut bindings = bindings(&app, RoutingCommand::BindingList(request.name()?, start..start + limit + 1)).await?;
    let next = (bindings.len() > limit).then(|| (start + limit).to_string());
    bindings.truncate(limit);
    Ok(Json(BindingPage { bindings, next }))
}

/// Bind a queue or another exchange to an exchange
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/exchanges/{name}/bind",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    request_body = Binding,
    responses((status = 200, body = Binding, description = "The change is durable"))
))]
pub(crate) async fn bind(State(app): Shared, request: ApiRequest, content: Body) -> Answer<Binding> {
    change_binding(&app, request, content, RoutingCommand::Bind).await
}

/// Remove a binding
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/exchanges/{name}/unbind",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    request_body = Binding,
    responses((status = 200, body = Binding, description = "The change is durable"))
))]
pub(crate) async fn unbind(State(app): Shared, request: ApiRequest, content: Body) -> Answer<Binding> {
    change_binding(&app, request, content, RoutingCommand::Unbind).await
}
