//! `/api/global-parameters` and `/api/cluster-name`.

use super::Call;
use crate::problem::Problem;
use crate::{deployment, parameters, routes};
use axum::http::StatusCode;
use packhorse_api::routing::GlobalParameterArguments;
use packhorse_broker::GlobalParameter;
use serde_json::{Value, json};

const CLUSTER_NAME: &str = GlobalParameter::CLUSTER_NAME;
pub(super) const CLUSTER_TAGS: &str = "cluster_tags";

/// Lists the parameters that have been set.
pub(super) async fn stored(call: &Call) -> Result<Vec<Value>, Problem> {
    let list = call.get(routes::list_parameters()).await?;
    Ok(list.parameters.iter().map(packhorse_api::to_json).collect())
}

/// Lists all parameters. As in RabbitMQ, the cluster's tags are there even if nobody has set them.
pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Problem> {
    let mut all = stored(call).await?;
    if !all
        .iter()
        .any(|parameter| parameter["name"] == CLUSTER_TAGS)
    {
        all.push(json!({ "name": CLUSTER_TAGS, "value": [] }));
    }
    Ok(all)
}

/// Returns the value of a parameter that every user may see, if it is set.
pub(super) async fn public_value(call: &Call, name: &str) -> Result<Option<Value>, Problem> {
    let mut all = parameters::all(call.app()).await?.into_iter();
    let found = all.find(|parameter| parameter.name == name);
    Ok(found.map(|parameter| parameters::shape(parameter).value))
}

/// Returns the name that was set, or else that of the deployment.
pub(super) async fn cluster_name(call: &Call) -> Result<Value, Problem> {
    if let Some(name) = public_value(call, CLUSTER_NAME).await? {
        return Ok(name);
    }

    Ok(deployment::describe(call.app()).await?.name.into())
}

pub(super) async fn set_cluster_name(call: &Call) -> Result<StatusCode, Problem> {
    put(call, CLUSTER_NAME, "name").await?;
    Ok(StatusCode::OK)
}

/// Sets a parameter to a field of the body.
pub(super) async fn put(call: &Call, name: &str, field: &str) -> Result<StatusCode, Problem> {
    let Some(value) = call.body.get(field).cloned() else {
        let detail = format!("the body must have the field {field}");
        return Err(Problem::bad("invalid-argument", detail));
    };

    let request = routes::put_parameter(name).json(&GlobalParameterArguments { value });
    call.client.execute(request).await
}

pub(super) async fn delete(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    call.client.execute(routes::delete_parameter(name)).await
}
