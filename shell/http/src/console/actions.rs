//! Changes. A `GET` shows what an action would do and asks; only a `POST` with the CSRF token
//! performs it.

mod broker;
mod definitions;
mod edit;
mod impact;
mod input;
mod messages;
mod policies;
mod queues;
mod results;
mod retention;
mod rights;
mod routing;
mod scope;
mod users;

use super::form::{Fields, url};
use super::format::{Number, Text};
use super::layout::Page;
use super::sessions::check_csrf;
use super::visit::Visit;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, Field, Request, Untyped};
use askama::Template;
use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use input::{FLAG, Input, Kind};
use packhorse_api::Response as _;
use packhorse_api::config::Reloaded;
use packhorse_api::impact::DRY_RUN;
use packhorse_api::messages::Enqueued;
use packhorse_api::nodes::{CLUSTER, NODES_BEHIND, WARNINGS, items};
use packhorse_api::operations::Operation;
use packhorse_api::queues::Removed;
use packhorse_api::users::NewToken;
use results::Results;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Mutex;

/// Enough for a percent-encoded body of 1 MiB.
const FORM_BYTES: usize = 4 << 20;
const MAX_NOTICES: usize = 64;

/// One request to the API, and the words that describe it.
///
/// `B` is the body that the route takes. An input for a field of another body does not compile.
struct Action<B = Untyped> {
    title: String,
    consequence: String,
    button: &'static str,
    destructive: bool,
    inputs: Vec<Input<B>>,
    /// Empty unless the action is about a user.
    rights: rights::Grid,
    preview: Option<definitions::Preview>,
    /// The field that makes the request only count. The form then has a button for that.
    dry_run: Option<Field<B>>,
    /// The result of that count.
    selected: Option<String>,
    /// The request reports what it does to queues, also as a dry run. The form has a button for that.
    has_impact: bool,
    /// The result of that dry run.
    impact: Option<impact::Report>,
    request: Request<Untyped, B>,
    /// The fixed part of the request's body, to which the inputs are added.
    body: Draft<B>,
    /// The notice after success.
    done: &'static str,
    /// The page to return to.
    back: String,
}

#[derive(Template)]
#[template(path = "action.html")]
struct Dialog<'a> {
    visit: &'a Visit,
    action: &'a Action,
    error: Option<&'a str>,
}

/// Builds the action called `name`, on the object that the query names. `form` is empty until it is
/// submitted.
async fn describe(visit: &Visit, name: &str, form: &Fields) -> Result<Action, Problem> {
    let query = &visit.query;
    let mut action = match name {
        "create-queue" => queues::create(form).untyped(),
        "limit-queue" => queues::limit(visit).await?.untyped(),
        "configure-queue" => queues::configure(visit).await?.untyped(),
        "pause-queue" => queues::pause(query),
        "resume-queue" => queues::resume(query),
        "purge-queue" => queues::purge(visit).await?,
        "delete-queue" => queues::delete(visit).await?,
        "retain" => retention::retain(visit).await?.untyped(),
        "replay" => retention::replay(query).untyped(),
        "restore" => retention::restore(query, form).untyped(),
        "erase" => retention::erase(query).untyped(),
        "create-topic" => queues::create_topic(form),
        "delete-topic" => queues::delete_topic(query),
        "create-subscription" => queues::create_subscription(query).untyped(),
        "delete-subscription" => queues::delete_subscription(query),
        "create-policy" => policies::create(form).untyped(),
        "edit-policy" => policies::edit(visit).await?.untyped(),
        "delete-policy" => policies::delete(visit, form).await?,
        "create-vhost" => routing::create_vhost(form).untyped(),
        "delete-vhost" => routing::delete_vhost(query),
        "create-exchange" => routing::create_exchange(form).untyped(),
        "delete-exchange" => routing::delete_exchange(query),
        "bind" => routing::bind(query).untyped(),
        "unbind" => routing::unbind(query).untyped(),
        "create-forward" => routing::create_forward(form).untyped(),
        "edit-forward" => routing::edit_forward(visit).await?.untyped(),
        "delete-forward" => routing::delete_forward(query),
        "create-bridge" => routing::create_bridge(form).untyped(),
        "edit-bridge" => routing::edit_bridge(visit, form).await?.untyped(),
        "delete-bridge" => routing::delete_bridge(query),
        "send" => messages::send(query).untyped(),
        "publish-to-topic" => messages::publish_to_topic(query).untyped(),
        "publish-to-exchange" => messages::publish_to_exchange(query, form).untyped(),
        "retry-message" => messages::edit_and_retry(visit).await?.untyped(),
        "retry-messages" => messages::retry(query).untyped(),
        "move-messages" => messages::relocate(query).untyped(),
        "delete-messages" => messages::delete(query).untyped(),
        "commit" => {
            broker::on_branch(query, routes::commit, "Commit", "Branch committed").untyped()
        }
        "rollback" => {
            broker::on_branch(query, routes::rollback, "Roll back", "Branch rolled back").untyped()
        }
        "forget" => broker::forget(query).untyped(),
        "start-bridge" => broker::on_bridge(query, routes::start_bridge, "Start", "Bridge started"),
        "stop-bridge" => broker::stop_bridge(query),
        "close-connection" => broker::close("connection", routes::close_connection, query, form),
        "close-link" => broker::close("link", routes::close_link, query, form),
        "cancel-operation" => broker::cancel(query),
        definitions::IMPORT => definitions::import(),
        "reload" => broker::reload(),
        "add-user" => users::add(visit, form).untyped(),
        "edit-user" => users::edit(visit, form).await?.untyped(),
        "create-token" => users::create_token(query).untyped(),
        "revoke-token" => users::revoke_token(query),
        "remove-user" => users::remove(query),
        _ => {
            let detail = format!("there is no action {name:?}");
            return Err(Problem::not_found("unknown-path", detail));
        }
    };

    let is_bulk = name.ends_with("-messages") && query.get("sequence").is_empty();
    let is_submitted = form.find("csrf").is_some();
    if is_bulk && !is_submitted {
        action
            .consequence
            .insert_str(0, &messages::count(visit).await?);
    }

    retention::offer_undo(visit, name, form, &mut action).await;
    Ok(action)
}

pub(super) async fn ask(visit: Visit, Path(name): Path<String>) -> Response {
    if !visit.is_admin {
        return visit.respond(Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            "the role viewer is read-only",
        )));
    }
    let action = describe(&visit, &name, &Fields::default()).await;
    visit.respond(action.map(|action| action.dialog(&visit, None)))
}

pub(super) async fn perform(visit: Visit, Path(name): Path<String>, body: Body) -> Response {
    try_perform(&visit, &name, body)
        .await
        .unwrap_or_else(|problem| visit.respond(Err(problem)))
}

async fn try_perform(visit: &Visit, name: &str, body: Body) -> Result<Response, Problem> {
    let form = Fields::read(body, FORM_BYTES).await?;
    let token_check = check_csrf(&visit.csrf, form.get("csrf"));
    let mut action = match describe(visit, name, &form).await {
        Ok(action) => action,
        Err(problem) => return Err(token_check.err().unwrap_or(problem)),
    };

    // A token ends with its session or its process, which must not cost the user what was typed.
    let result = if let Err(problem) = token_check {
        Err(problem)
    } else if name == definitions::IMPORT {
        action.import(visit, &form).await
    } else {
        action.run(visit, &form).await
    };
    let problem = match result {
        Ok(Outcome::Previewed) => None,
        Ok(Outcome::Continues) => return Ok(Redirect::to("/console/operations").into_response()),
        Ok(Outcome::Done(mut notice)) => {
            retention::add_remains(visit, &form, &mut notice).await;
            visit.console.snapshots.clear();
            let notice = visit.console.notices.add(notice);
            return Ok(Redirect::to(&url(&action.back, &[("notice", &notice)])).into_response());
        }
        Err(problem) => Some(problem),
    };

    // Show the form again, with what the user has typed.
    for input in &mut action.inputs {
        input.value = form.get(input.name).into();
    }
    Ok(visit.respond(Ok(action.dialog(visit, problem.as_ref()))))
}

enum Outcome {
    /// The action has succeeded. The next page shows this notice.
    Done(Notice),
    /// The page of operations shows the progress or the failure.
    Continues,
    Previewed,
}

impl<B> Action<B> {
    /// Begins an action that has no texts and no inputs yet.
    fn new<T>(request: Request<T, B>) -> Self {
        Action {
            title: String::new(),
            consequence: String::new(),
            button: "",
            destructive: false,
            inputs: Vec::new(),
            rights: rights::Grid::default(),
            preview: None,
            dry_run: None,
            selected: None,
            has_impact: false,
            impact: None,
            request: request.any_response(),
            body: Draft::empty(),
            done: "",
            back: String::new(),
        }
    }

    /// Forgets the type of the body, so that all actions share the code that shows and runs them.
    fn untyped(self) -> Action {
        Action {
            title: self.title,
            consequence: self.consequence,
            button: self.button,
            destructive: self.destructive,
            inputs: self.inputs.into_iter().map(Input::untyped).collect(),
            rights: self.rights,
            preview: self.preview,
            dry_run: self.dry_run.map(|field| Field::unchecked(field.name())),
            selected: self.selected,
            has_impact: self.has_impact,
            impact: self.impact,
            request: self.request.untyped(),
            body: self.body.untyped(),
            done: self.done,
            back: self.back,
        }
    }
}

impl Action {
    fn has_advanced(&self) -> bool {
        self.inputs.iter().any(|input| input.advanced)
    }

    /// Renders the form, with the error of its last submission.
    fn dialog(&self, visit: &Visit, problem: Option<&Problem>) -> Page {
        let dialog = Dialog {
            visit,
            action: self,
            error: problem.map(|problem| problem.detail.as_str()),
        };
        let status = problem.map_or(StatusCode::OK, |problem| problem.status);
        Page::new(&self.title, &dialog).with_status(status)
    }

    async fn import(&mut self, visit: &Visit, form: &Fields) -> Result<Outcome, Problem> {
        let (is_applied, preview) = definitions::submit(visit, form).await?;
        if !is_applied {
            self.button = "Import";
            self.preview = Some(preview);
            return Ok(Outcome::Previewed);
        }
        if preview.changes.operation.is_some() {
            return Ok(Outcome::Continues);
        }

        Ok(Outcome::Done(Notice {
            text: format!("Definitions imported: {}.", preview.summary()),
            is_warning: false,
        }))
    }

    async fn run(&mut self, visit: &Visit, form: &Fields) -> Result<Outcome, Problem> {
        let mut body = self.body.clone();
        for input in self
            .inputs
            .iter()
            .filter(|input| ![Permanence::PARAMETER, policies::OPERATOR].contains(&input.name))
        {
            let invalid =
                |rule| Problem::bad("invalid-argument", format!("{} must {rule}", input.label));
            if let Some(value) = input.parse(form.get(input.name)).map_err(invalid)? {
                body.set(input.field(), value);
            }
        }

        retention::convert_period(visit, &mut body);

        let is_dry_run = form.find("count").is_some();
        if is_dry_run && let Some(field) = self.dry_run {
            body.set(field, true);
        }

        let request = self.request.clone().draft(&body);
        let cautions = impact::cautions(&self.inputs, form);
        if self.has_impact && form.find(impact::PREVIEW).is_some() {
            let reply = visit.call_for_json(request.flag(DRY_RUN)).await?;
            self.impact = Some(impact::Report::of(&reply, cautions));
            return Ok(Outcome::Previewed);
        }

        let reply = visit.call_for_json(request).await?;
        let results = Results::of(&reply);
        Ok(if !results.are_done() {
            Outcome::Continues
        } else if is_dry_run {
            self.selected = Some(results.describe_selection());
            Outcome::Previewed
        } else {
            let mut lines = vec![self.notice(&reply, &results)];
            lines.extend(impact::Report::of(&reply, cautions).into_lines());
            Outcome::Done(Notice {
                text: lines.join("\n"),
                is_warning: results.deserve_warning(),
            })
        })
    }

    /// Describes a success, with the details that the type of its response offers.
    fn notice(&self, answer: &Value, results: &Results) -> String {
        if let Ok(NewToken { name, token, .. }) = NewToken::from_json(answer) {
            return format!("Copy the token {name} now, because it cannot be shown again: {token}");
        }

        let mut details = Vec::new();
        if Operation::from_json(answer).is_ok() {
            details.extend(results.describe());
        } else if let Ok(Removed { messages, .. }) = Removed::from_json(answer) {
            details.push(messages.of("message"));
        } else if let Ok(Enqueued { messages, .. }) = Enqueued::from_json(answer) {
            details.push(messages.of("message"));
        } else if let Ok(Reloaded {
            restart_required: names,
        }) = Reloaded::from_json(answer)
            && !names.is_empty()
        {
            details.push(format!("restart to apply {}", names.join(", ")));
        }

        details.extend(scope::describe(answer));
        for node in items(&answer[NODES_BEHIND])
            .iter()
            .filter_map(Value::as_str)
        {
            details.push(format!("node {node} has not applied it yet"));
        }
        let warnings = items(&answer[CLUSTER][WARNINGS]).iter();
        details.extend(warnings.filter_map(Value::as_str).map(String::from));

        let details = details.join("; ");
        if details.is_empty() {
            format!("{}.", self.done)
        } else {
            format!("{}: {details}.", self.done)
        }
    }
}

/// The result of an action, as the next page shows it.
pub(super) struct Notice {
    pub(super) text: String,
    /// The action has done less than the user may expect.
    pub(super) is_warning: bool,
}

/// Results that wait for the page after a redirect. A URL carries only a random id, so a link
/// cannot forge one.
#[derive(Default)]
pub(super) struct Notices(Mutex<VecDeque<(String, Notice)>>);

impl Notices {
    fn add(&self, notice: Notice) -> String {
        let mut notices = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let id = uuid::Uuid::new_v4().to_string();
        notices.push_front((id.clone(), notice));
        notices.truncate(MAX_NOTICES);
        id
    }

    pub(super) fn take(&self, id: &str) -> Option<Notice> {
        let mut notices = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let index = notices.iter().position(|(known, _)| known == id)?;
        notices.remove(index).map(|(_, notice)| notice)
    }
}
