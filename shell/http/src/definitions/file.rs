//! The file of `serve --definitions`, which is imported before the broker serves anyone.

use super::import::Change;
use super::{Definition, import, parse, plan_import};
use crate::access::Caller;
use crate::api::App;
use crate::messages::QueueHandle;
use crate::operations::Progress;
use crate::problem::Problem;
use crate::{Gateway, Node, Phase, check_definitions, check_rabbitmq_outline};
use axum::http::{Method, Uri};
use packhorse_access::{Access, Channel, Principal};
use packhorse_api::definitions::Imported;
use packhorse_api::operations::OperationKind;
use packhorse_auth::{Accounts, Checker};
use packhorse_import::rabbitmq::{self, SourceLines};
use std::fmt;
use std::sync::Arc;

/// A file of definitions without a mistake that shows before it is compared with a broker.
pub struct DefinitionsFile {
    name: String,
    toml: String,
    /// `None` unless the file is RabbitMQ's.
    source_lines: Option<SourceLines>,
    /// What the translation from RabbitMQ has left out or changed.
    omissions: Vec<String>,
}

/// Why a [`DefinitionsFile`] was not imported, or only in part. The text names the file.
#[derive(Debug)]
pub enum ImportError {
    /// The file conflicts with the broker's definitions or limits.
    Refused(String),
    /// The broker or the system has failed.
    Failed(String),
}

/// Omits the content, which may have passwords.
impl fmt::Debug for DefinitionsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DefinitionsFile").field(&self.name).finish()
    }
}

impl DefinitionsFile {
    /// Checks `text`, which is TOML or RabbitMQ's JSON. `name` stands for the file in messages.
    ///
    /// # Errors
    /// The first mistake, with the name and the line.
    pub fn parse(name: String, text: String) -> Result<DefinitionsFile, String> {
        let mut file = DefinitionsFile {
            name,
            toml: text,
            source_lines: None,
            omissions: Vec::new(),
        };

        if rabbitmq::is_json(file.toml.as_bytes()) {
            check_rabbitmq_outline(&file.toml).map_err(|why| file.locate(&why))?;
            let (translation, source_lines) =
                rabbitmq::translate_strictly(&file.toml, &check_definitions)
                    .map_err(|why| file.locate(&why))?;
            file.toml = translation.definitions;
            file.omissions = translation.omissions;
            file.source_lines = Some(source_lines);
        }

        file.document()?;
        Ok(file)
    }

    /// Returns the name that stands for the file in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Imports the file into a broker whose shards are running, and blocks until the changes are
    /// durable. The warnings of the result name the file.
    ///
    /// If the broker `may_have_messages`, a change that could remove some refuses the whole file.
    /// Skipping only that change could leave a queue without its dead-letter policy.
    pub fn import(
        &self,
        gateway: Arc<Gateway>,
        accounts: Arc<Accounts>,
        checker: Checker,
        may_have_messages: bool,
    ) -> Result<Imported, ImportError> {
        // The node of the process is still recovering, so that HTTP clients are refused. The import
        // has a node of its own, which lets its commands pass.
        let node = Arc::new(Node::new(String::new(), serde_json::Value::Null));
        node.set_users(accounts, checker);
        node.enter(Phase::Ready);
        let app = Arc::new(App { gateway, node });

        let document = self.document().map_err(ImportError::Refused)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .map_err(|error| ImportError::Failed(self.locate(&error.to_string())))?;
        let mut summary = runtime
            .block_on(import_as_system(app, document, may_have_messages))
            .map_err(|problem| self.explain(&problem))?;

        let warnings = self.omissions.iter().chain(&summary.warnings);
        summary.warnings = warnings.map(|warning| self.locate(warning)).collect();
        Ok(summary)
    }

    fn document(&self) -> Result<parse::Document, String> {
        parse::document(self.toml.as_bytes()).map_err(|why| self.locate(&why))
    }

    fn explain(&self, problem: &Problem) -> ImportError {
        let text = self.locate(&problem.detail);
        if problem.status.is_server_error() {
            ImportError::Failed(text)
        } else {
            ImportError::Refused(text)
        }
    }

    /// Adds the file's name to a message, and replaces a line of the translation with the file's.
    fn locate(&self, message: &str) -> String {
        let name = &self.name;
        let (Some(source_lines), Some((line, rest))) = (&self.source_lines, split_line(message))
        else {
            return format!("{name}: {message}");
        };

        match source_lines.of_translated(line) {
            Some(line) => format!("{name}: line {line}: {rest}"),
            None => format!("{name}: {rest}"),
        }
    }
}

/// Splits a message of the form `line 3: text`.
fn split_line(message: &str) -> Option<(usize, &str)> {
    let (line, rest) = message.strip_prefix("line ")?.split_once(": ")?;
    Some((line.parse().ok()?, rest))
}

/// Returns whether a change alters an existing definition, or can act on existing queues.
fn can_remove_messages(change: &Change) -> bool {
    match change.definition {
        Definition::Policy(_) | Definition::Bridge(_) | Definition::Forward(_) => true,
        Definition::Queue(..)
        | Definition::Topic(_)
        | Definition::Subscription(..)
        | Definition::Vhost(_)
        | Definition::Parameter(_)
        | Definition::Exchange(_)
        | Definition::Binding(_)
        | Definition::User(..) => !change.is_new,
    }
}

fn refuse_change(change: &Change) -> Problem {
    let difference = if change.is_new {
        "is new"
    } else {
        "differs from the broker's"
    };
    let detail = format!(
        "line {}: {} {difference}, and could remove stored messages; nothing was imported; correct \
         the file, or start without --definitions and run `packhorse definitions import`",
        change.line,
        change.definition.identity()
    );
    Problem::conflict("invalid-definitions", detail)
}

/// Returns the names of the file's users that no earlier start has seen. Fails at a user who was
/// removed since such a start.
fn unrecorded_users(document: &parse::Document, access: &Access) -> Result<Vec<String>, Problem> {
    let mut unrecorded = Vec::new();
    for (line, definition) in &document.definitions {
        let Definition::User(name, _) = definition else {
            continue;
        };

        let is_recorded = access
            .users()
            .is_some_and(|users| users.defined_at_start.contains(name));
        if !is_recorded {
            unrecorded.push(name.clone());
        } else if access.user(name).is_none() {
            let detail = format!(
                "line {line}: user {name:?} was removed from the broker; nothing was imported; \
                 delete it from the file, or start without --definitions and run `packhorse \
                 definitions import` to add it again"
            );
            return Err(Problem::conflict("invalid-definitions", detail));
        }
    }
    Ok(unrecorded)
}

async fn import_as_system(
    app: Arc<App>,
    document: parse::Document,
    may_have_messages: bool,
) -> Result<Imported, Problem> {
    if import::locks_operator_out(&document.definitions, &app.node.access()) {
        let detail = format!(
            "{}; add one to the file, or set auth.admin_password",
            import::NO_ADMINISTRATOR
        );
        return Err(Problem::conflict("no-administrator", detail));
    }

    let unrecorded = unrecorded_users(&document, &app.node.access())?;
    let (changes, summary) = plan_import(&app, document).await?;
    if may_have_messages
        && let Some(change) = changes.iter().find(|change| can_remove_messages(change))
    {
        return Err(refuse_change(change));
    }
    if !changes.is_empty() {
        apply_as_system(&app, changes, &summary).await?;
    }

    if !unrecorded.is_empty()
        && let Some(accounts) = app.node.accounts()
    {
        accounts.edit(|users| {
            users.defined_at_start.extend(unrecorded);
            Ok(())
        })?;
    }
    Ok(summary)
}

async fn apply_as_system(
    app: &Arc<App>,
    changes: Vec<Change>,
    summary: &Imported,
) -> Result<(), Problem> {
    // The caller writes the same audit line as an import over HTTP.
    let caller = Caller::new(
        Principal::System,
        app.node.accounts(),
        &Channel::default(),
        &Method::POST,
        &Uri::from_static("/api/v1/definitions"),
    );
    caller.record_change(format!("{:.1000}", format!("{summary:?}")));

    let no_queue = QueueHandle::new(Arc::clone(app), &caller, String::new());
    let total = changes.len() as u64;
    let progress = Progress::begin(&no_queue, OperationKind::Definitions, None, total)?;
    import::apply(app, caller, changes, &progress).await
}
