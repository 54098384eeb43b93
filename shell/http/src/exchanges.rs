//! `/api/v1/exchanges`.

use crate::api::{Answer, App, Shared, StatusAnswer, created_if};
use crate::arguments::{Arguments, Body};
use crate::forwards::ask;
use crate::problem::Problem;
use crate::request::{ApiRequest, invalid_parameter};
use axum::Json;
use axum::extract::State;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_access::{Principal, Right};
use packhorse_api::routing::{
    Binding, BindingPage, Exchange, ExchangeArguments, ExchangePage, Route,
};
use packhorse_broker::{
    Argument, BindingDefinition, ExchangeDefinition, QueueDeclaration, RoutingCommand, RoutingReply,
};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

impl Arguments for ExchangeArguments {
    const RULES: &[(&str, &str)] = &[
        (
            "type",
            "direct, fanout, topic, headers or x-consistent-hash",
        ),
        ("delayed", "true or false"),
        ("durable", "true or false"),
        ("auto_delete", "true or false"),
        ("internal", "true or false"),
        ("alternate", "the name of an exchange"),
        ("hash_header", "the name of a header"),
        ("hash_property", "message_id, correlation_id or timestamp"),
        ("ignored_arguments", "an object"),
    ];
}

impl Arguments for Binding {
    const RULES: &[(&str, &str)] = &[
        ("destination", "a name"),
        ("to_exchange", "true or false"),
        ("key", "a string"),
        ("arguments", "an object"),
    ];
}

/// How clients of AMQP 0-9-1 declare a queue.
#[derive(Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeclarationArguments {
    pub(crate) durable: Option<bool>,
    pub(crate) auto_delete: bool,
    pub(crate) arguments: Map<String, Value>,
    pub(crate) ignored_arguments: Map<String, Value>,
}

impl DeclarationArguments {
    pub(crate) fn read(self) -> Result<QueueDeclaration, Problem> {
        Ok(QueueDeclaration {
            durable: self.durable != Some(false),
            auto_delete: self.auto_delete,
            arguments: read_arguments(self.arguments)?,
            ignored_arguments: read_arguments(self.ignored_arguments)?,
            exclusive: false,
        })
    }
}

/// Reads the arguments of a queue or a binding. A value of a type that JSON lacks is
/// `{"base64": ENCODED}`.
pub(crate) fn read_arguments(
    all: impl IntoIterator<Item = (String, Value)>,
) -> Result<packhorse_broker::Arguments, Problem> {
    let read = |(name, value): (String, Value)| {
        let argument = match value {
            Value::String(text) => Argument::Text(text),
            Value::Bool(flag) => Argument::Flag(flag),
            // In an AMQP 0-9-1 table, `V` is the tag of void and `d` that of a double.
            Value::Null => Argument::Encoded(b"V".into()),
            _ if let Some(number) = value.as_i64() => Argument::Integer(number),
            _ if let Some(number) = value.as_f64() => {
                Argument::Encoded([&b"d"[..], &number.to_be_bytes()].concat())
            }
            _ if let Some(Ok(bytes)) =
                value["base64"].as_str().map(|text| STANDARD.decode(text)) =>
            {
                Argument::Encoded(bytes)
            }
            _ => {
                let detail =
                    format!("arguments: {name} = {value}: must be a string, a number or a boolean");
                return Err(Problem::bad("invalid-argument", detail));
            }
        };
        Ok((name, argument))
    };

    all.into_iter().map(read).collect()
}

pub(crate) fn show_arguments(all: &packhorse_broker::Arguments) -> Map<String, Value> {
    let show = |argument: &Argument| match argument {
        Argument::Text(text) => json!(text),
        Argument::Integer(number) => json!(number),
        Argument::Flag(flag) => json!(flag),
        Argument::Encoded(bytes) => json!({ "base64": STANDARD.encode(bytes) }),
    };
    all.iter()
        .map(|(name, argument)| (name.clone(), show(argument)))
        .collect()
}

/// As [`show_arguments`], but a double reads back as the number that was given. Returns `None` if
/// there are no arguments.
pub(crate) fn show_ignored(all: &packhorse_broker::Arguments) -> Option<BTreeMap<String, Value>> {
    if all.is_empty() {
        return None;
    }

    let mut shown = BTreeMap::from_iter(show_arguments(all));
    for (name, argument) in all {
        if let Argument::Encoded(bytes) = argument
            && let Some(double) = bytes.strip_prefix(b"d")
            && let Ok(double) = <[u8; 8]>::try_from(double)
            && let Some(number) = serde_json::Number::from_f64(f64::from_be_bytes(double))
        {
            shown.insert(name.clone(), number.into());
        }
    }
    Some(shown)
}

pub(crate) fn shape(exchange: ExchangeDefinition) -> Exchange {
    Exchange {
        name: exchange.name,
        kind: exchange.kind,
        delayed: exchange.delayed,
        durable: exchange.durable,
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
        alternate: exchange.alternate,
        hash_header: exchange.hash_header,
        hash_property: exchange.hash_property,
        ignored_arguments: show_ignored(&exchange.ignored_arguments),
    }
}

pub(crate) fn definition(
    name: String,
    given: ExchangeArguments,
) -> Result<ExchangeDefinition, Problem> {
    Ok(ExchangeDefinition {
        name,
        kind: given.kind.unwrap_or("direct".into()),
        alternate: given.alternate,
        hash_header: given.hash_header,
        hash_property: given.hash_property,
        delayed: given.delayed.unwrap_or(false),
        auto_delete: given.auto_delete.unwrap_or(false),
        internal: given.internal.unwrap_or(false),
        durable: given.durable.unwrap_or(true),
        ignored_arguments: read_arguments(given.ignored_arguments.unwrap_or_default())?,
    })
}

pub(crate) fn binding_shape(binding: BindingDefinition) -> Binding {
    Binding {
        destination: binding.destination,
        to_exchange: Some(binding.to_exchange),
        key: Some(binding.key),
        arguments: Some(show_arguments(&binding.arguments).into_iter().collect()),
    }
}

pub(crate) fn binding_definition(
    source: String,
    given: Binding,
) -> Result<BindingDefinition, Problem> {
    Ok(BindingDefinition {
        source,
        destination: given.destination,
        to_exchange: given.to_exchange == Some(true),
        key: given.key.unwrap_or_default(),
        arguments: read_arguments(given.arguments.unwrap_or_default())?,
    })
}

pub(crate) async fn all(app: &App) -> Result<Vec<ExchangeDefinition>, Problem> {
    let RoutingReply::Exchanges(all) =
        ask(app, RoutingCommand::ExchangeList(String::new(), usize::MAX)).await?
    else {
        return Err(Problem::unexpected_reply());
    };
    Ok(all)
}

pub(crate) async fn declarations(
    app: &App,
    queues: Vec<String>,
) -> Result<Vec<Option<QueueDeclaration>>, Problem> {
    let RoutingReply::Declarations(all) = ask(app, RoutingCommand::Declarations(queues)).await?
    else {
        return Err(Problem::unexpected_reply());
    };
    Ok(all)
}

/// Returns the bindings from an exchange. One that was deleted since it was listed has none.
pub(crate) async fn bindings_from(
    app: &App,
    exchange: &str,
) -> Result<Vec<BindingDefinition>, Problem> {
    let command = RoutingCommand::BindingList(exchange.into(), 0..usize::MAX);
    match bindings(app, command).await {
        Err(problem) if problem.status == 404 => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the queues that a message would reach.
pub(crate) async fn route(
    app: &App,
    exchange: String,
    key: String,
    headers: packhorse_broker::Arguments,
) -> Result<Vec<String>, Problem> {
    match ask(app, RoutingCommand::Route(exchange, key, headers)).await? {
        RoutingReply::Queues(queues) => Ok(queues),
        _ => Err(Problem::unexpected_reply()),
    }
}

async fn ask_exchange(app: &App, command: RoutingCommand) -> StatusAnswer<Exchange> {
    let RoutingReply::Exchange(exchange, is_new) = ask(app, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    created_if(is_new, shape(exchange))
}

pub(crate) async fn bindings(
    app: &App,
    command: RoutingCommand,
) -> Result<Vec<BindingDefinition>, Problem> {
    let RoutingReply::Bindings(all) = ask(app, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    Ok(all)
}

async fn change_binding(
    app: &App,
    request: ApiRequest,
    content: Body,
    command: fn(BindingDefinition) -> RoutingCommand,
) -> Answer<Binding> {
    request.query.allow(&[])?;
    request.caller.check_unchanged(&app.node.access())?;
    let binding = binding_definition(request.name()?, Binding::parse(content)?)?;
    bindings(app, command(binding))
        .await?
        .pop()
        .map(binding_shape)
        .map(Json)
        .ok_or_else(Problem::unexpected_reply)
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
pub(crate) async fn list_exchanges(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<ExchangePage> {
    request.query.allow(&["limit", "after"])?;
    let after = request.query.get("after").cloned().unwrap_or_default();
    let limit = request.query.limit()?;
    let RoutingReply::Exchanges(all) =
        ask(&app, RoutingCommand::ExchangeList(after, limit + 1)).await?
    else {
        return Err(Problem::unexpected_reply());
    };

    let next = (all.len() > limit).then(|| all[limit - 1].name.clone());
    Ok(Json(ExchangePage {
        exchanges: all.into_iter().take(limit).map(shape).collect(),
        next,
    }))
}

/// Get an exchange
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/exchanges/{name}",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    responses((status = 200, body = Exchange, description = "The exchange"))
))]
pub(crate) async fn get_exchange(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<Exchange> {
    request.query.allow(&[])?;
    ask_exchange(&app, RoutingCommand::ExchangeGet(request.name()?)).await
}

/// Explain where an exchange would send a message
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/exchanges/{name}/explain",
    params(
        ("name" = String, Path, description = "Name of the exchange, percent-encoded"),
        ("key" = Option<String>, Query, description = "The routing key"),
        ("headers" = Option<String>, Query, description = "The headers, as a JSON object"),
    ),
    responses((status = 200, body = Route, description = "The queues that would get it"))
))]
pub(crate) async fn explain_route(State(app): Shared, request: ApiRequest) -> Answer<Route> {
    request.query.allow(&["key", "headers"])?;
    let name = request.name()?;
    let key = request.query.get("key").cloned().unwrap_or_default();
    let text = request.query.given("headers").map_or("{}", String::as_str);
    let headers: Map<_, _> = serde_json::from_str(text)
        .map_err(|_| invalid_parameter("headers", text, "a JSON object"))?;
    let subject = format!("A message for exchange {name:?} with the routing key {key:?}");
    let queues = route(&app, name, key, read_arguments(headers)?).await?;
    let explanation = match &queues[..] {
        [] => {
            format!(
                "{subject} reaches no queue, so it is dropped or returned; add a binding or an \
                 alternate exchange."
            )
        }
        [queue] => format!("{subject} reaches queue {queue:?}."),
        all => format!("{subject} reaches {} queues.", all.len()),
    };

    Ok(Json(Route {
        queues,
        explanation,
    }))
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
pub(crate) async fn put_exchange(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<Exchange> {
    request.query.allow(&[])?;
    request.caller.check_unchanged(&app.node.access())?;
    let exchange = definition(request.name()?, ExchangeArguments::parse(content)?)?;
    ask_exchange(&app, RoutingCommand::ExchangePut(exchange)).await
}

/// Delete an exchange and its bindings
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/exchanges/{name}",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    responses((status = 200, body = Exchange, description = "The deletion is durable"))
))]
pub(crate) async fn delete_exchange(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<Exchange> {
    request.query.allow(&[])?;
    ask_exchange(&app, RoutingCommand::ExchangeDelete(request.name()?)).await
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
            let detail = format!("after must be the next value of a page, got {text:?}");
            Problem::bad("invalid-parameter", detail)
        })
    };
    let start = request.query.get("after").map_or(Ok(0), parse)? as usize;
    let limit = request.query.limit()?;
    let bindings = bindings(
        &app,
        RoutingCommand::BindingList(request.name()?, start..start + limit + 1),
    )
    .await?;

    let next = (bindings.len() > limit).then(|| (start + limit).to_string());
    Ok(Json(BindingPage {
        bindings: bindings
            .into_iter()
            .take(limit)
            .map(binding_shape)
            .collect(),
        next,
    }))
}

/// Bind a queue or another exchange to an exchange
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/exchanges/{name}/bind",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    request_body = Binding,
    responses((status = 200, body = Binding, description = "The change is durable"))
))]
pub(crate) async fn bind(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> Answer<Binding> {
    change_binding(&app, request, content, RoutingCommand::Bind).await
}

/// Remove a binding
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/exchanges/{name}/unbind",
    params(("name" = String, Path, description = "Name of the exchange, percent-encoded")),
    request_body = Binding,
    responses((status = 200, body = Binding, description = "The change is durable"))
))]
pub(crate) async fn unbind(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> Answer<Binding> {
    change_binding(&app, request, content, RoutingCommand::Unbind).await
}

/// Returns whether a user has a right on an exchange or a declared queue, and so may learn of it.
pub(crate) fn has_any_right(app: &App, user: &Principal, name: &str) -> bool {
    let access = app.node.access();
    let mut rights = Right::ALL.iter().copied().chain([Right::Route]);

    !access.rights(user, name).is_empty()
        || rights.any(|right| access.matches_literally(user, right, name))
}
