//! `/api/v1/policies`.

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if};
use crate::arguments::{Arguments, Body};
use crate::exchanges::{read_arguments, show_arguments};
use crate::forwards;
use crate::impact::{self, Proposal};
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::values::{
    find_address_setting, lacks_size_limit, parse_setting_value, require_unit, text_of,
};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::impact::DRY_RUN;
use packhorse_api::policies::{self as api, Definition, Policy, PolicyArguments, PolicyPage};
use packhorse_api::settings::settings_json;
use packhorse_broker::{
    AppliedPolicies, PolicyCommand, PolicyDefinition, PolicyId, PolicyReply, RoutingCommand,
    RoutingReply, SettingsReport,
};
use packhorse_model::PolicyPatch;
use serde_json::Value;
use std::sync::Arc;

impl Arguments for PolicyArguments {
    const RULES: &[(&str, &str)] = &[
        ("match", "a pattern"),
        ("regex", "a regular expression"),
        ("apply_to", "a string"),
        ("priority", "an integer"),
        ("definition", "an object"),
    ];
}

/// Reads and checks a policy.
pub(crate) fn definition(id: PolicyId, given: PolicyArguments) -> Result<PolicyDefinition, String> {
    let mut policy = match (&given.wildcards, &given.regex) {
        (Some(pattern), None) => PolicyDefinition::new(id, pattern, false),
        (None, Some(regex)) => PolicyDefinition::new(id, regex, true),
        _ => return Err("a policy must have either match or regex".into()),
    };
    if let Some(apply_to) = given.apply_to {
        policy.apply_to = apply_to.replace('-', "_");
    }
    policy.priority = given.priority.unwrap_or(0);

    for (key, value) in given.definition {
        add_value(&mut policy, key, value)?;
    }
    policy.normalized()
}

/// Adds a key of RabbitMQ's policies, or else an address setting.
fn add_value(policy: &mut PolicyDefinition, key: String, value: Value) -> Result<(), String> {
    if PolicyDefinition::is_argument(&key) {
        let argument = read_arguments([(key, value)]).map_err(|problem| problem.detail)?;
        policy.arguments.extend(argument);
        return Ok(());
    }

    let setting = find_address_setting(&key).map_err(|advice| {
        format!("{key} is not a supported key of RabbitMQ's policies; {advice}")
    })?;
    if policy.settings.get(setting.name).is_some() {
        return Err(format!("{key}: the policy sets it under another name too"));
    }

    let invalid = |rule| format!("{key} = {value}: {rule}");
    require_unit(setting, &key, &text_of(&value)).map_err(invalid)?;
    let text = parse_setting_value(setting, &value).map_err(invalid)?;
    policy.settings.set(setting.name, &text)
}

fn show_definition(settings: &PolicyPatch, arguments: &packhorse_broker::Arguments) -> Definition {
    let mut definition = Definition::from_iter(show_arguments(arguments));
    for (name, value) in settings_json(settings) {
        // The empty string lifts the setting of an address pattern.
        let value = if value.is_null() { "".into() } else { value };
        definition.insert(name, value);
    }
    definition
}

pub(crate) fn shape(policy: PolicyDefinition) -> Policy {
    let (wildcards, regex) = if policy.is_regex {
        (None, Some(policy.pattern))
    } else {
        (Some(policy.pattern), None)
    };
    Policy {
        name: policy.id.name,
        vhost: policy.id.vhost,
        operator: policy.id.is_operator,
        wildcards,
        regex,
        apply_to: policy.apply_to,
        priority: policy.priority,
        definition: show_definition(&policy.settings, &policy.arguments),
        impact: None,
        warnings: Vec::new(),
    }
}

pub(crate) fn applied_shape(applied: &AppliedPolicies) -> api::AppliedPolicies {
    api::AppliedPolicies {
        policy: applied.policy.clone(),
        operator_policy: applied.operator_policy.clone(),
        definition: show_definition(&applied.settings, &applied.arguments),
        sources: Default::default(),
    }
}

/// Returns the policies of an address, and the settings that come from each.
pub(crate) fn of_address(report: &SettingsReport) -> api::AppliedPolicies {
    let mut shown = applied_shape(&report.applied);
    for (setting, id) in &report.from_policies {
        let source = if id.is_operator {
            "operator_policy"
        } else {
            "policy"
        };
        shown.sources.insert((*setting).into(), source.into());
    }
    for setting in &report.ignored {
        shown.sources.insert((*setting).into(), "ignored".into());
    }
    shown
}

/// Runs a command with the rights of `caller`, or without checking any.
pub(crate) async fn ask(
    app: &App,
    caller: Option<&Caller>,
    command: PolicyCommand,
) -> Result<PolicyReply, Problem> {
    let command = RoutingCommand::Policies(command);
    let reply = match caller {
        Some(caller) => forwards::ask_as(app, caller, command).await?,
        None => forwards::ask(app, command).await?,
    };
    match reply {
        RoutingReply::Policies(reply) => Ok(reply),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// Returns the policies of one virtual host, or of all that `caller` may see.
pub(crate) async fn all(
    app: &App,
    caller: Option<&Caller>,
    vhost: Option<&str>,
) -> Result<Vec<PolicyDefinition>, Problem> {
    match ask(app, caller, PolicyCommand::List(vhost.map(String::from))).await? {
        PolicyReply::List(policies) => Ok(policies),
        _ => Err(Problem::unexpected_reply()),
    }
}

async fn run(app: &App, caller: &Caller, command: PolicyCommand) -> StatusAnswer<Policy> {
    match ask(app, Some(caller), command).await? {
        PolicyReply::Policy { definition, is_new } => created_if(is_new, shape(*definition)),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// Makes a change or its dry run, and reports what it does to the queues.
async fn change(
    app: &Arc<App>,
    caller: &Caller,
    command: PolicyCommand,
    proposal: &Proposal,
    is_dry_run: bool,
) -> StatusAnswer<Policy> {
    let (status, Json(mut policy)) = if is_dry_run {
        let dry_run = PolicyCommand::DryRun(Box::new(command));
        let (status, mut policy) = run(app, caller, dry_run).await?;
        policy.impact = Some(impact::preview(app, caller, proposal, is_dry_run).await?);
        (status, policy)
    } else {
        let impact = impact::before_change(app, caller, proposal).await?;
        let (status, mut policy) = run(app, caller, command).await?;
        policy.impact = impact;
        (status, policy)
    };

    if let Some(impact) = &mut policy.impact {
        impact.creates_policy = status == StatusCode::CREATED;
    }
    policy.warnings = impact::warnings(app, policy.impact.as_ref());

    let status = if is_dry_run { StatusCode::OK } else { status };
    Ok((status, Json(policy)))
}

fn take_dry_run(request: &mut ApiRequest) -> Result<bool, Problem> {
    request.query.allow(&["vhost", "operator", DRY_RUN])?;
    request.query.split_off(DRY_RUN).flag(DRY_RUN)
}

fn requested_id(request: &ApiRequest) -> Result<PolicyId, Problem> {
    request.query.allow(&["vhost", "operator"])?;
    let vhost = request.query.get("vhost").map_or("/", String::as_str);
    let is_operator = request.query.flag("operator")?;
    Ok(PolicyId::new(vhost, &request.name()?, is_operator))
}

/// List policies and operator policies
///
/// A user sees those of the virtual hosts in which it may set policies.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/policies",
    params(
        ("vhost" = Option<String>, Query, description = "Only the policies of this virtual host"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = PolicyPage, description = "One page of policies"))
))]
pub(crate) async fn list_policies(State(app): Shared, request: ApiRequest) -> Answer<PolicyPage> {
    let query = &request.query;
    query.allow(&["vhost", "limit", "after"])?;
    let limit = query.limit()?;

    let vhost = query.get("vhost").map(String::as_str);
    let mut page = all(&app, Some(&request.caller), vhost).await?;
    if let Some(after) = query.get("after") {
        page.retain(|policy| policy.id.key() > *after);
    }

    let mut next = None;
    if page.len() > limit {
        page.truncate(limit);
        next = page.last().map(|last| last.id.key());
    }
    let policies = page.into_iter().map(shape).collect();
    Ok(Json(PolicyPage { policies, next }))
}

/// Get a policy
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/policies/{name}",
    params(
        ("name" = String, Path, description = "Name of the policy, percent-encoded"),
        ("vhost" = Option<String>, Query, description = "Its virtual host; / by default"),
        ("operator" = Option<bool>, Query, description = "It is an operator policy"),
    ),
    responses((status = 200, body = Policy, description = "The policy"))
))]
pub(crate) async fn get_policy(State(app): Shared, request: ApiRequest) -> StatusAnswer<Policy> {
    let command = PolicyCommand::Get(requested_id(&request)?);
    run(&app, &request.caller, command).await
}

/// Create or replace a policy
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/policies/{name}",
    params(
        ("name" = String, Path, description = "Name of the policy, percent-encoded"),
        ("vhost" = Option<String>, Query, description = "Its virtual host; / by default"),
        ("operator" = Option<bool>, Query, description = "It is an operator policy"),
        ("dry_run" = Option<bool>, Query, description = "Only report what would change, with status 200"),
    ),
    request_body = PolicyArguments,
    responses(
        (status = 200, body = Policy, description = "The policy was replaced, and is in force"),
        (status = 201, body = Policy, description = "The policy was created, and is in force"),
    )
))]
pub(crate) async fn put_policy(
    State(app): Shared,
    mut request: ApiRequest,
    content: Body,
) -> StatusAnswer<Policy> {
    let is_dry_run = take_dry_run(&mut request)?;
    let id = requested_id(&request)?;
    let arguments = PolicyArguments::parse(content)?;
    let proposal = Proposal::of_policy(&id, Some(arguments.clone()));
    let policy = definition(id, arguments).map_err(|why| Problem::bad("invalid-policy", why))?;
    request.caller.check_unchanged(&app.node.access())?;

    let shown = serde_json::json!(shape(policy.clone())).to_string();
    request.caller.record_change(format!("{shown:.1000}"));

    let is_unlimited = lacks_size_limit(&policy.settings);
    let command = PolicyCommand::Put(Box::new(policy));
    let (status, mut policy) =
        change(&app, &request.caller, command, &proposal, is_dry_run).await?;

    // If no existing queue shows which limit the retention gets, the policy itself must have one.
    let mut settings = policy.impact.iter().flat_map(|impact| &impact.settings);
    if policy.warnings.is_empty() && !settings.any(|change| change.setting == "retain_ms") {
        policy.warnings = impact::retention_warnings(&app, is_unlimited);
    }
    Ok((status, policy))
}

/// Delete a policy
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/policies/{name}",
    params(
        ("name" = String, Path, description = "Name of the policy, percent-encoded"),
        ("vhost" = Option<String>, Query, description = "Its virtual host; / by default"),
        ("operator" = Option<bool>, Query, description = "It is an operator policy"),
        ("dry_run" = Option<bool>, Query, description = "Only report what would change, with status 200"),
    ),
    responses((status = 200, body = Policy, description = "The deletion is durable and in force"))
))]
pub(crate) async fn delete_policy(
    State(app): Shared,
    mut request: ApiRequest,
) -> StatusAnswer<Policy> {
    let is_dry_run = take_dry_run(&mut request)?;
    let id = requested_id(&request)?;
    let proposal = Proposal::of_policy(&id, None);

    let command = PolicyCommand::Delete(id);
    change(&app, &request.caller, command, &proposal, is_dry_run).await
}
