//! Creating, editing and deleting policies.

use super::{Action, FLAG, Input, Kind};
use crate::console::form::Fields;
use crate::console::format::Json;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, Field, Request, body_field};
use crate::values::format_period;
use packhorse_api::impact::DRY_RUN;
use packhorse_api::policies::{Definition, Policy, PolicyArguments};

/// The input that chooses an operator policy. It goes into the URL.
pub(super) const OPERATOR: &str = "operator";
pub(super) const DEFINITION: Field<PolicyArguments> = body_field!(PolicyArguments.definition);

const PAGE: &str = "/console/policies";
const PRECEDENCE: &str = "Of the matching policies, only the one with the highest priority \
                          applies. Preview shows which settings this one displaces.";
const APPLY_TO: &[&str] = &[
    "all",
    "queues",
    "classic_queues",
    "quorum_queues",
    "streams",
    "topics",
    "exchanges",
];

/// Builds a request for the policy that a form or a query names.
fn request<T, B>(fields: &Fields, route: impl FnOnce(&str) -> Request<T, B>) -> Request<T, B> {
    let request = route(fields.get("name")).optional("vhost", fields.get("vhost"));
    if matches!(fields.get(OPERATOR), "yes" | "true") {
        request.flag(OPERATOR)
    } else {
        request
    }
}

/// Returns one `key=value` line for each setting.
fn lines(definition: &Definition) -> String {
    let mut lines = Vec::new();
    for (key, value) in definition {
        let text = match value.as_u64() {
            Some(millis) if key.ends_with("_ms") => format_period(millis),
            _ => value.plain(),
        };
        lines.push(format!("{key}={text}"));
    }
    lines.join("\n")
}

/// Begins the form that replaces the fields in `current`.
fn form(
    request: Request<Policy, PolicyArguments>,
    current: &PolicyArguments,
) -> Action<PolicyArguments> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let inputs = vec![
        Input::new(Field::unchecked("match"), "Match", Kind::Text)
            .value(text(&current.wildcards))
            .hint("A pattern such as orders.#, in which * is one segment and # any number."),
        Input::new(
            body_field!(PolicyArguments.regex),
            "Regular expression",
            Kind::Text,
        )
        .value(text(&current.regex))
        .hint("In place of a pattern."),
        Input::new(
            body_field!(PolicyArguments.apply_to),
            "Apply to",
            Kind::Choice(APPLY_TO),
        )
        .value(text(&current.apply_to)),
        Input::new(
            body_field!(PolicyArguments.priority),
            "Priority",
            Kind::Text,
        )
        .value(current.priority.unwrap_or(0).to_string()),
        Input::new(DEFINITION, "Definition", Kind::Properties)
            .value(lines(&current.definition))
            .hint("One setting on each line, such as retain=30d or max_messages=100000."),
    ];

    Action {
        consequence: PRECEDENCE.into(),
        inputs,
        body: Draft::of(current),
        has_impact: true,
        back: PAGE.into(),
        ..Action::new(request)
    }
}

pub(super) fn create(typed: &Fields) -> Action<PolicyArguments> {
    let request = request(typed, |name| routes::put_policy(name.trim()));
    let mut action = Action {
        title: "Create a policy".into(),
        button: "Create",
        done: "The policy is in force",
        ..form(request, &PolicyArguments::default())
    };

    let name = Input::named("name", "Name", Kind::Parameter)
        .required()
        .hint("A policy that has this name is replaced.");
    action.inputs.insert(0, name);
    action.inputs.extend([
        Input::named("vhost", "Virtual host", Kind::Parameter).value("/"),
        Input::named(OPERATOR, "Operator policy", FLAG)
            .hint("It applies beside the ordinary policy, and caps the limits that others set."),
    ]);
    action
}

pub(super) async fn edit(visit: &Visit) -> Result<Action<PolicyArguments>, Problem> {
    let policy = visit.get(request(&visit.query, routes::get_policy)).await?;
    let title = format!("Edit {}", describe(&policy));
    let current = PolicyArguments {
        wildcards: policy.wildcards,
        regex: policy.regex,
        apply_to: Some(policy.apply_to),
        priority: Some(policy.priority),
        definition: policy.definition,
    };

    Ok(Action {
        title,
        button: "Save",
        done: "Policy changed",
        ..form(request(&visit.query, routes::put_policy), &current)
    })
}

/// The dialog has nothing to fill in, so it shows the preview at once.
pub(super) async fn delete(visit: &Visit, typed: &Fields) -> Result<Action, Problem> {
    let deletion = request(&visit.query, routes::delete_policy);
    let policy = visit.get(request(&visit.query, routes::get_policy)).await?;
    let mut action = Action {
        title: format!("Delete {}?", describe(&policy)),
        consequence: "Its queues get the next policy that matches, or none.".into(),
        button: "Delete",
        destructive: true,
        done: "Policy deleted",
        back: PAGE.into(),
        ..Action::new(deletion.clone())
    };

    if typed.find("csrf").is_none() {
        let reply = visit.call_for_json(deletion.flag(DRY_RUN)).await?;
        action.impact = Some(super::impact::Report::of(&reply, Vec::new()));
    }
    Ok(action)
}

fn describe(policy: &Policy) -> String {
    let sort = if policy.operator {
        "operator policy"
    } else {
        "policy"
    };
    format!("the {sort} {} in {}", policy.name, policy.vhost)
}
