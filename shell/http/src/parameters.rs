//! `/api/v1/global-parameters`.

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if};
use crate::arguments::{Arguments, Body};
use crate::forwards::{ask, ask_as};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::routing::{GlobalParameter, GlobalParameterArguments, GlobalParameterList};
use packhorse_broker::{GlobalParameter as StoredParameter, RoutingCommand, RoutingReply};

impl Arguments for GlobalParameterArguments {
    const RULES: &[(&str, &str)] = &[("value", "any JSON")];
}

pub(crate) fn shape(parameter: StoredParameter) -> GlobalParameter {
    GlobalParameter {
        value: serde_json::from_str(&parameter.json).unwrap_or_default(),
        name: parameter.name,
    }
}

pub(crate) async fn all(app: &App) -> Result<Vec<StoredParameter>, Problem> {
    match ask(app, RoutingCommand::ParameterList).await? {
        RoutingReply::Parameters(parameters) => Ok(parameters),
        _ => Err(Problem::unexpected_reply()),
    }
}

async fn change(
    app: &App,
    caller: &Caller,
    command: RoutingCommand,
) -> StatusAnswer<GlobalParameter> {
    match ask_as(app, caller, command).await? {
        RoutingReply::Parameter(parameter, is_new) => created_if(is_new, shape(parameter)),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// List global parameters in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/global-parameters",
    responses((status = 200, body = GlobalParameterList, description = "All global parameters"))
))]
pub(crate) async fn list_parameters(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<GlobalParameterList> {
    request.query.allow(&[])?;

    let parameters = all(&app).await?.into_iter().map(shape).collect();
    Ok(Json(GlobalParameterList { parameters }))
}

/// Create or replace a global parameter
///
/// Only `cluster_name` has an effect: RabbitMQ's clients and tools see it as the name of the cluster.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/global-parameters/{name}",
    params(("name" = String, Path, description = "Name of the parameter, percent-encoded")),
    request_body = GlobalParameterArguments,
    responses(
        (status = 200, body = GlobalParameter, description = "The value was replaced"),
        (status = 201, body = GlobalParameter, description = "The parameter was created and is durable"),
    )
))]
pub(crate) async fn put_parameter(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<GlobalParameter> {
    request.query.allow(&[])?;

    let parameter = StoredParameter {
        name: request.name()?,
        json: GlobalParameterArguments::parse(content)?.value.to_string(),
    };
    change(
        &app,
        &request.caller,
        RoutingCommand::ParameterPut(parameter),
    )
    .await
}

/// Delete a global parameter
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/global-parameters/{name}",
    params(("name" = String, Path, description = "Name of the parameter, percent-encoded")),
    responses((status = 200, body = GlobalParameter, description = "The deletion is durable"))
))]
pub(crate) async fn delete_parameter(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<GlobalParameter> {
    request.query.allow(&[])?;

    let command = RoutingCommand::ParameterDelete(request.name()?);
    change(&app, &request.caller, command).await
}
