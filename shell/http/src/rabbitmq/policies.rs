//! `/api/policies` and `/api/operator-policies`, and the policies of queues and exchanges.

use super::Call;
use super::patterns::to_regex;
use crate::policies::{applied_shape, ask};
use crate::problem::Problem;
use crate::routes;
use crate::service::Request;
use axum::http::StatusCode;
use packhorse_api::policies::{Definition, Policy, PolicyArguments};
use packhorse_broker::{PolicyCommand, PolicyReply};
use packhorse_model::host_prefix;
use serde_json::{Value, json};

/// The first segment of the path for operator policies.
pub(super) const OPERATOR_POLICIES: &str = "operator-policies";

/// Names per lookup, which a shard answers in one turn.
const LOOKUP_NAMES: usize = 256;

fn show(policy: Policy) -> Value {
    let pattern = policy
        .regex
        .or_else(|| policy.wildcards.as_deref().map(to_regex));
    json!({
        "vhost": policy.vhost,
        "name": policy.name,
        "pattern": pattern,
        "apply-to": policy.apply_to,
        "definition": policy.definition,
        "priority": policy.priority,
    })
}

/// Adds the virtual host and the sort of policy to a request.
fn scoped<T, B>(request: Request<T, B>, host: &str, is_operator: bool) -> Request<T, B> {
    let request = request.query("vhost", host);
    if is_operator {
        request.query("operator", "true")
    } else {
        request
    }
}

/// Lists the policies or the operator policies of one virtual host, or of all.
pub(super) async fn list(
    call: &Call,
    host: Option<&str>,
    is_operator: bool,
) -> Result<Vec<Value>, Problem> {
    let request = routes::list_policies().optional("vhost", host.unwrap_or_default());
    let mut all = call.list(request, "").await?;
    all.retain(|policy| policy.operator == is_operator);
    Ok(all.into_iter().map(show).collect())
}

pub(super) async fn get(
    call: &Call,
    host: &str,
    name: &str,
    is_operator: bool,
) -> Result<Value, Problem> {
    let request = scoped(routes::get_policy(name), host, is_operator);
    call.get(request).await.map(show)
}

pub(super) async fn put(
    call: &Call,
    host: &str,
    name: &str,
    is_operator: bool,
) -> Result<StatusCode, Problem> {
    let request = scoped(routes::put_policy(name), host, is_operator);
    call.client
        .execute(request.json(&read_body(&call.body)?))
        .await
}

fn read_body(body: &Value) -> Result<PolicyArguments, Problem> {
    let invalid = |field: &str, rule: &str| {
        let detail = format!("{field} = {}: must be {rule}", body[field]);
        Problem::bad("invalid-argument", detail)
    };

    let pattern = body["pattern"]
        .as_str()
        .ok_or_else(|| invalid("pattern", "a regular expression"))?;
    let definition = match body["definition"].as_object() {
        Some(definition) if !definition.is_empty() => Definition::from_iter(definition.clone()),
        _ => return Err(invalid("definition", "an object with at least one key")),
    };
    let apply_to = match &body["apply-to"] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        _ => return Err(invalid("apply-to", "a string")),
    };
    let priority = match &body["priority"] {
        Value::Null => 0,
        given => given
            .as_i64()
            .ok_or_else(|| invalid("priority", "an integer"))?,
    };

    Ok(PolicyArguments {
        wildcards: None,
        regex: Some(pattern.into()),
        apply_to,
        priority: Some(priority),
        definition,
    })
}

pub(super) async fn delete(
    call: &Call,
    host: &str,
    name: &str,
    is_operator: bool,
) -> Result<StatusCode, Problem> {
    let request = scoped(routes::delete_policy(name), host, is_operator);
    call.client.execute(request).await
}

/// Adds `policy`, `operator_policy` and `effective_policy_definition` to queues or exchanges in
/// RabbitMQ's form. `lookup` is the command for their sort.
pub(super) async fn add_applied(
    call: &Call,
    items: &mut [Value],
    lookup: fn(Vec<String>) -> PolicyCommand,
) -> Result<(), Problem> {
    let full_name = |item: &Value| {
        let text = |field: &str| item[field].as_str().unwrap_or_default();
        host_prefix(text("vhost")) + text("name")
    };

    for items in items.chunks_mut(LOOKUP_NAMES) {
        let command = lookup(items.iter().map(full_name).collect());
        let PolicyReply::Applied(all) = ask(call.app(), Some(&call.caller), command).await? else {
            return Err(Problem::unexpected_reply());
        };

        for (item, applied) in items.iter_mut().zip(&all) {
            let applied = applied_shape(applied);
            if let Some(name) = applied.policy {
                item["policy"] = name.into();
            }
            if let Some(name) = applied.operator_policy {
                item["operator_policy"] = name.into();
            }

            // An import may have given a declaration the arguments of a policy, and its type.
            let field = &mut item["effective_policy_definition"];
            let mut effective = field.as_object().cloned().unwrap_or_default();
            effective.remove("queue-type");
            effective.extend(applied.definition);
            *field = effective.into();
        }
    }
    Ok(())
}
