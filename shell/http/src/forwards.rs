//! `/api/v1/forwards`.

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if, refusal};
use crate::arguments::{Arguments, Body};
use crate::problem::Problem;
use crate::request::{ApiRequest, next_cursor};
use axum::Json;
use axum::extract::State;
use packhorse_api::routing::{Forward, ForwardArguments, ForwardPage};
use packhorse_broker::{Command, ForwardingRule, Reply, RoutingCommand, RoutingReply};

impl Arguments for ForwardArguments {
    const RULES: &[(&str, &str)] = &[
        ("from", "an address"),
        ("to", "an address, or a list of them"),
        ("selector", "a string"),
        ("redirect", "true or false"),
    ];
}

pub(crate) fn definition(name: String, arguments: ForwardArguments) -> ForwardingRule {
    ForwardingRule {
        name,
        from: arguments.from,
        to: arguments.to,
        selector: arguments.selector,
        redirect: arguments.redirect == Some(true),
    }
}

pub(crate) fn shape(rule: ForwardingRule) -> Forward {
    Forward {
        name: rule.name,
        from: rule.from,
        to: rule.to,
        selector: rule.selector,
        redirect: rule.redirect,
    }
}

/// Runs a routing command without checking any user's rights.
pub(crate) async fn ask(app: &App, command: RoutingCommand) -> Result<RoutingReply, Problem> {
    let command = Command::Routing(command);
    routing_reply(app.ask(command).await?)
}

/// As [`ask`], with the caller's rights.
pub(crate) async fn ask_as(
    app: &App,
    caller: &Caller,
    command: RoutingCommand,
) -> Result<RoutingReply, Problem> {
    let command = Command::Routing(command);
    routing_reply(app.ask(caller.command(command)).await?)
}

fn routing_reply(reply: Reply) -> Result<RoutingReply, Problem> {
    match reply {
        Reply::Routing(reply) => Ok(reply),
        other => Err(refusal(other)),
    }
}

pub(crate) async fn all(app: &App) -> Result<Vec<ForwardingRule>, Problem> {
    let RoutingReply::Rules(rules) = ask(app, RoutingCommand::RuleList).await? else {
        return Err(Problem::unexpected_reply());
    };
    Ok(rules)
}

async fn change(app: &App, command: RoutingCommand) -> StatusAnswer<Forward> {
    let RoutingReply::Rule(rule, is_new) = ask(app, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    created_if(is_new, shape(rule))
}

/// List forwarding rules in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/forwards",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = ForwardPage, description = "One page of rules"))
))]
pub(crate) async fn list_forwards(State(app): Shared, request: ApiRequest) -> Answer<ForwardPage> {
    request.query.allow(&["limit", "after"])?;
    let mut rest = all(&app)
        .await?
        .into_iter()
        .filter(|rule| Some(&rule.name) > request.query.get("after"));
    let forwards = Vec::from_iter(rest.by_ref().take(request.query.limit()?).map(shape));
    let has_more = rest.next().is_some();
    let next = next_cursor(&forwards, has_more, |rule| &rule.name);
    Ok(Json(ForwardPage { forwards, next }))
}

/// Create or replace a forwarding rule
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/forwards/{name}",
    params(("name" = String, Path, description = "Name of the rule, percent-encoded")),
    request_body = ForwardArguments,
    responses(
        (status = 200, body = Forward, description = "The rule was replaced"),
        (status = 201, body = Forward, description = "The rule was created and is durable"),
    )
))]
pub(crate) async fn put_forward(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<Forward> {
    request.query.allow(&[])?;
    request.caller.check_unchanged(&app.node.access())?;

    let rule = definition(request.name()?, ForwardArguments::parse(content)?);
    change(&app, RoutingCommand::RulePut(rule)).await
}

/// Delete a forwarding rule
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/forwards/{name}",
    params(("name" = String, Path, description = "Name of the rule, percent-encoded")),
    responses((status = 200, body = Forward, description = "The deletion is durable"))
))]
pub(crate) async fn delete_forward(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<Forward> {
    request.query.allow(&[])?;
    change(&app, RoutingCommand::RuleDelete(request.name()?)).await
}
