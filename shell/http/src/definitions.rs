//! `/api/v1/definitions`: all that operators define, as one TOML document.

mod earlier_imports;
mod export;
mod file;
mod import;
mod limits;
mod outline;
mod parse;
mod sections;
mod users;

pub use file::{DefinitionsFile, ImportError};
pub use outline::check_rabbitmq_outline;
pub use parse::check_definitions;

use crate::api::{App, Shared, StatusAnswer, ready};
use crate::erased::blocking;
use crate::messages::QueueHandle;
use crate::operations::{self, Progress, Wait};
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::upload;
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_api::definitions::Imported;
use packhorse_api::operations::OperationKind;
use packhorse_broker::{
    BindingDefinition, Bridge, Command, ExchangeDefinition, ForwardingRule, GlobalParameter,
    PolicyDefinition, QueueDeclaration, Reply, SubscriptionDefinition, VirtualHost,
};
use packhorse_model::{PolicyPatch, QueueName, ShardId};
use std::sync::Arc;

pub(crate) const MAX_BYTES: usize = 16 << 20;
/// Commands in flight. They share flushes.
const CONCURRENT: usize = 256;

/// One table of the document.
#[derive(PartialEq)]
enum Definition {
    Queue(String, QueueState),
    Topic(String),
    Subscription(SubscriptionDefinition, QueueState),
    Bridge(Box<Bridge>),
    Forward(ForwardingRule),
    Vhost(VirtualHost),
    Parameter(GlobalParameter),
    Policy(Box<PolicyDefinition>),
    Exchange(ExchangeDefinition),
    Binding(BindingDefinition),
    /// Never exported, and never changed by an import.
    User(String, Box<users::DefinedUser>),
}

/// What an operator has set on a queue, or on the queue of a subscription.
#[derive(Default, PartialEq)]
struct QueueState {
    /// The queue's own settings, without those that follow from the declaration.
    own: PolicyPatch,
    paused: bool,
    declaration: Option<QueueDeclaration>,
}

impl QueueState {
    /// Returns the settings that follow from the declaration.
    fn implied(&self, queue: &str) -> PolicyPatch {
        if let Some(declaration) = &self.declaration
            && let Ok((_, settings)) = declaration.normalized(queue)
        {
            return settings;
        }
        PolicyPatch::default()
    }

    fn drop_implied(&mut self, queue: &str) {
        for (setting, value) in self.implied(queue).iter() {
            if self.own.get(setting.name) == Some(value) {
                self.own.unset(setting.name);
            }
        }
    }
}

impl Definition {
    /// Returns whether the definition turns on retention, and does not limit its size.
    fn retains_without_limit(&self) -> bool {
        match self {
            Definition::Queue(_, state) | Definition::Subscription(_, state) => {
                crate::values::lacks_size_limit(&state.own)
            }
            Definition::Policy(policy) => crate::values::lacks_size_limit(&policy.settings),
            _ => false,
        }
    }

    /// Fails if the broker would not create a queue or topic with this name.
    fn check_new_name(&self) -> Result<(), String> {
        let (Definition::Queue(name, _) | Definition::Topic(name)) = self else {
            return Ok(());
        };

        let name = QueueName::new(name).map_err(|error| error.to_string())?;
        packhorse_broker::check_new_name(&name).map_err(|error| error.text)
    }

    /// Returns the kind and the name, which are unique together.
    fn identity(&self) -> String {
        match self {
            Definition::Queue(name, _) => format!("queue {name:?}"),
            Definition::Topic(name) => format!("topic {name:?}"),
            Definition::Subscription(subscription, _) => {
                let client = subscription
                    .client_id
                    .as_ref()
                    .map(|id| format!(" of client {id:?}"))
                    .unwrap_or_default();
                format!(
                    "subscription {:?}{client}",
                    subscription.name.as_deref().unwrap_or_default()
                )
            }
            Definition::Vhost(host) => format!("vhost {:?}", host.name),
            Definition::Parameter(parameter) => format!("global parameter {:?}", parameter.name),
            Definition::Policy(policy) => policy.id.to_string(),
            Definition::Exchange(exchange) => format!("exchange {:?}", exchange.name),
            Definition::Binding(binding) => binding_identity(binding),
            Definition::User(name, _) => format!("user {name:?}"),
            Definition::Forward(rule) => format!("forward {:?}", rule.name),
            Definition::Bridge(bridge) => format!("bridge {:?}", bridge.name),
        }
    }
}

/// Returns the fields of an API body, without its name.
fn fields_of(body: impl serde::Serialize) -> serde_json::Map<String, serde_json::Value> {
    let mut fields = serde_json::json!(body)
        .as_object()
        .cloned()
        .unwrap_or_default();
    fields.remove("name");
    fields
}

fn binding_identity(binding: &BindingDefinition) -> String {
    let BindingDefinition {
        source,
        destination,
        key,
        ..
    } = binding;

    let kind = if binding.to_exchange {
        "exchange"
    } else {
        "queue"
    };
    let mut identity = format!("binding from {source:?} to {kind} {destination:?} by {key:?}");

    let arguments = crate::exchanges::show_arguments(&binding.arguments);
    if !arguments.is_empty() {
        identity += &format!(" and {}", serde_json::json!(arguments));
    }
    identity
}

async fn ask(app: &App, command: Command) -> Result<Reply, Problem> {
    match app.gateway.ask(ShardId(0), command).await? {
        Reply::Refused(refusal) => Err(refusal.into()),
        reply => Ok(reply),
    }
}

/// Export the definitions of virtual hosts, policies, queues, topics, durable subscriptions, exchanges, forwarding rules and bridges
///
/// The document has no messages, users or passwords, and nothing from the configuration file.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/definitions",
    responses((status = 200, body = String, content_type = "application/toml", description = "The definitions"))
))]
pub(crate) async fn export_definitions(
    State(app): Shared,
    request: ApiRequest,
) -> Result<Response, Problem> {
    request.query.allow(&[])?;
    ready(&app)?;
    let tables: Vec<_> = export::current(&app)
        .await?
        .into_iter()
        .filter_map(export::table)
        .collect();
    let headers = [(header::CONTENT_TYPE, "application/toml")];
    Ok((headers, tables.join("\n")).into_response())
}

/// Returns the changes that a document needs, and their summary. Fails if the broker would refuse
/// any of them.
async fn plan_import(
    app: &Arc<App>,
    document: parse::Document,
) -> Result<(Vec<import::Change>, Imported), Problem> {
    let current = export::current(app).await?;
    let access = app.node.access();
    let definitions = document.definitions;
    // Comparing a user's password takes a hash.
    let planned = blocking(move || import::plan(definitions, current, &access)).await;
    let (changes, mut summary) = planned.ok_or_else(Problem::unexpected_reply)??;
    limits::check(app, &changes).await?;
    summary.warnings.extend(document.warnings);

    let mut changed = changes.iter().map(|change| &change.definition);
    let is_unlimited = changed.any(Definition::retains_without_limit);
    summary
        .warnings
        .extend(crate::impact::retention_warnings(app, is_unlimited));
    Ok((changes, summary))
}

/// Import definitions
///
/// Checks the whole document first. Creates what is missing, updates what differs, and deletes nothing.
/// A user who exists must be as the document says.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/definitions",
    params(
        ("dry_run" = Option<bool>, Query, description = "Only report what would change"),
        ("wait" = Option<u64>, Query, description = "Answer 202 if the import takes longer than this many milliseconds"),
    ),
    request_body(content = String, content_type = "application/toml"),
    responses(
        (status = 200, body = Imported, description = "The changes are durable"),
        (status = 202, body = Imported, description = "The import continues as `operation`"),
    )
))]
pub(crate) async fn import_definitions(
    State(app): Shared,
    mut request: ApiRequest,
    body: Body,
) -> StatusAnswer<Imported> {
    let mut wait = Wait::take(&mut request.query)?;
    request.query.allow(&["dry_run"])?;
    let dry_run = request.query.flag("dry_run")?;
    let caller = request.caller;
    let (bytes, permit) = upload::read(&app, body, MAX_BYTES).await?;
    let parsed = blocking(move || parse::document(&bytes))
        .await
        .ok_or_else(Problem::unexpected_reply)?;
    let document = parsed.map_err(|problem| {
        let detail = format!("{problem}; nothing was imported");
        Problem::bad("invalid-definitions", detail)
    })?;

    ready(&app)?;
    let (changes, mut summary) = plan_import(&app, document).await?;

    if app.node.access().is_open() && changes.iter().any(import::Change::adds_user) {
        // The first user locks the anonymous caller out, who could then not poll for the result.
        wait = Wait::default();
    }
    if dry_run {
        return Ok((StatusCode::OK, Json(summary)));
    }

    caller.check_unchanged(&app.node.access())?;
    let no_queue = QueueHandle::new(app.clone(), &caller, String::new());
    let progress = Progress::begin(
        &no_queue,
        OperationKind::Definitions,
        None,
        changes.len() as u64,
    )?;

    caller.record_change(format!("{:.1000}", format!("{summary:?}")));
    let reported = progress.clone();
    let work = async move {
        let _permit = permit;
        import::apply(&app, caller, changes, &progress).await
    };
    let (status, Json(operation)) = operations::complete(reported, wait, Box::pin(work)).await?;
    if status == StatusCode::ACCEPTED {
        summary.operation = Some(operation.id);
    }
    Ok((status, Json(summary)))
}
