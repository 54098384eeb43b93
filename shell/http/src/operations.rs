//! `/api/v1/operations`: long operations, their progress and their cancellation.
//!
//! An operation is a task that gives the broker one bounded command at a time. It outlives its
//! request, but not the process. Replays and restores are the exception; see [`Jobs`].

mod jobs;

pub(crate) use jobs::{Jobs, Questions};

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer};
use crate::messages::QueueHandle;
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use packhorse_access::{Principal, Role};
use packhorse_api::operations::{Operation, OperationKind, OperationList, OperationState};
use packhorse_model::SortedMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const MAX_RUNNING: usize = 16;
/// Beyond this many operations, the oldest finished one is forgotten.
const MAX_LISTED: usize = 256;
/// The longest wait for an operation, which is within the time limit of a request.
const MAX_WAIT_MS: u64 = 20_000;

struct Record {
    operation: Operation,
    owner: Principal,
    started: Instant,
    cancel_requested: bool,
    /// The task has stopped early because of that request.
    is_canceled: bool,
}

/// A shared handle on one operation.
#[derive(Clone)]
pub(crate) struct Progress(watch::Sender<Record>);

/// The operations of the process, by id.
#[derive(Default)]
pub(crate) struct Operations(Mutex<SortedMap<u64, Progress>>);

impl Operations {
    fn lock(&self) -> MutexGuard<'_, SortedMap<u64, Progress>> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Progress {
    /// Registers an operation, which must be passed to [`run`] or [`complete`] next.
    pub(crate) fn begin(
        queue: &QueueHandle,
        kind: OperationKind,
        target: Option<String>,
        total: u64,
    ) -> Result<Progress, Problem> {
        let mut all = queue.app.node.operations.lock();
        let running = all.values().filter(|progress| progress.is_running());
        if running.count() >= MAX_RUNNING {
            let detail = format!(
                "{MAX_RUNNING} operations are running, which is the limit; wait for one, or \
                 cancel it"
            );
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too-many-operations",
                detail,
            ));
        }

        let id = all.last_key_value().map_or(1, |(last, _)| last + 1);
        if all.len() >= MAX_LISTED {
            // Only the first match is removed, which is the oldest finished operation.
            all.extract_if(.., |_, progress| !progress.is_running())
                .next();
        }

        let operation = Operation {
            id: id.to_string(),
            kind,
            queue: queue.name.clone(),
            target,
            user: queue.user.name().into(),
            state: OperationState::Running,
            total,
            scanned: 0,
            messages: 0,
            skipped: 0,
            detail: None,
            elapsed_ms: 0,
            dry_run: false,
            created_queue: false,
            missing_nodes: Vec::new(),
        };

        let record = Record {
            operation,
            owner: queue.user.clone(),
            started: Instant::now(),
            cancel_requested: false,
            is_canceled: false,
        };
        Ok(all
            .entry(id)
            .or_insert(Progress(watch::Sender::new(record)))
            .clone())
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Operation)) {
        self.0.send_modify(|record| {
            record.operation.elapsed_ms = record.started.elapsed().as_millis() as u64;
            change(&mut record.operation);
        });
    }

    pub(crate) fn skip(&self, messages: u64, reason: &str) {
        if messages > 0 {
            self.update(|operation| {
                operation.skipped += messages;
                operation.detail.get_or_insert_with(|| reason.into());
            });
        }
    }

    /// Returns false if the operation is canceled. The task must then end.
    pub(crate) fn may_continue(&self) -> bool {
        self.0
            .send_modify(|record| record.is_canceled = record.cancel_requested);
        !self.0.borrow().is_canceled
    }

    fn finish(&self, result: &Result<(), Problem>) {
        let state = if self.0.borrow().is_canceled {
            OperationState::Canceled
        } else {
            OperationState::Done
        };
        self.update(|operation| match result {
            Ok(()) => operation.state = state,
            Err(problem) => {
                operation.state = OperationState::Failed;
                operation.detail = Some(problem.detail.clone());
            }
        });

        let Operation {
            id,
            kind,
            queue,
            target,
            user,
            state,
            messages,
            skipped,
            ..
        } = self.report();

        let what = format!("operation {id} ({kind}) {state}");
        tracing::info!(target: "audit", user, queue, to = target, messages, skipped, "audit: {what}");
    }

    fn is_running(&self) -> bool {
        self.0.borrow().operation.state == OperationState::Running
    }

    fn report(&self) -> Operation {
        self.0.borrow().operation.clone()
    }

    async fn report_at_end(&self, wait: Duration) -> Operation {
        let mut changes = self.0.subscribe();
        let _ = tokio::time::timeout(
            wait,
            changes.wait_for(|record| record.operation.state != OperationState::Running),
        )
        .await;
        self.report()
    }

    fn is_visible(&self, app: &App, caller: &Caller) -> bool {
        matches!(
            app.node.access().role(caller.principal()),
            Some(Role::Admin | Role::Viewer)
        ) || self.0.borrow().owner == *caller.principal()
    }
}

#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[derive(Default)]
pub(crate) struct Wait {
    /// How many milliseconds to wait for the end of the operation, at most 20000. That is the default, except for GET.
    wait: Option<u64>,
}

impl Wait {
    pub(crate) fn parse(query: &Parameters) -> Result<Wait, Problem> {
        query.allow(&["wait"])?;
        Ok(Wait {
            wait: query.whole_number("wait")?,
        })
    }

    /// Removes the parameter from a query that has others too.
    pub(crate) fn take(query: &mut Parameters) -> Result<Wait, Problem> {
        Wait::parse(&query.split_off("wait"))
    }

    fn duration_or(&self, default_ms: u64) -> Duration {
        Duration::from_millis(self.wait.unwrap_or(default_ms).min(MAX_WAIT_MS))
    }
}

/// The task of an operation.
type Work = BoxFuture<'static, Result<(), Problem>>;

pub(crate) type Started = StatusAnswer<Operation>;

/// Runs `work` in the background. If it fails within the wait and has changed nothing, the request
/// fails.
pub(crate) async fn run(progress: Progress, wait: Wait, work: Work) -> Started {
    let task = spawn(progress.clone(), work);
    let Ok(joined) = tokio::time::timeout(wait.duration_or(MAX_WAIT_MS), task).await else {
        return Ok((StatusCode::ACCEPTED, Json(progress.report())));
    };

    let operation = progress.report();
    if let Ok(Err(problem)) = joined
        && operation.messages == 0
    {
        return Err(problem);
    }
    Ok((StatusCode::OK, Json(operation)))
}

/// Like [`run`], but answers 200 only if all the work is done, and 202 only if the request has
/// limited the wait.
pub(crate) async fn complete(progress: Progress, wait: Wait, work: Work) -> Started {
    let limit = if wait.wait.is_some() {
        wait.duration_or(0)
    } else {
        Duration::MAX
    };
    let task = spawn(progress.clone(), work);
    let Ok(joined) = tokio::time::timeout(limit, task).await else {
        return Ok((StatusCode::ACCEPTED, Json(progress.report())));
    };
    if let Ok(Err(problem)) = joined {
        return Err(problem);
    }

    let operation = progress.report();
    if operation.state == OperationState::Canceled {
        let Operation { id, messages, .. } = operation;
        let detail = format!("operation {id} was canceled after {messages} changes");
        return Err(Problem::conflict("canceled", detail));
    }
    Ok((StatusCode::OK, Json(operation)))
}

fn spawn(progress: Progress, work: Work) -> JoinHandle<Result<(), Problem>> {
    tokio::spawn(async move {
        let result = crate::erased::catch_panic(work).await.flatten();
        progress.finish(&result);
        result
    })
}

/// List running and recent operations
///
/// The role `user` sees only its own.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/operations",
    responses((status = 200, body = OperationList, description = "The last 256 operations since the broker started, and the latest replays and restores"))
))]
pub(crate) async fn list_operations(
    State(app): Shared,
    request: ApiRequest,
) -> Json<OperationList> {
    let mut by_age = Vec::new();
    for progress in app.node.operations.lock().values().rev() {
        if progress.is_visible(&app, &request.caller) {
            let age = progress.0.borrow().started.elapsed();
            by_age.push((age, progress.report()));
        }
    }

    // A standby, or a node that is closed to clients, runs no jobs and refuses to list them.
    let now_ms = crate::node::wall_ms().cast_unsigned();
    for job in Jobs::new(&app, &request.caller)
        .list()
        .await
        .unwrap_or_default()
    {
        let age = Duration::from_millis(now_ms.saturating_sub(job.started_ms));
        by_age.push((age, jobs::operation(job)));
    }

    packhorse_model::sort_by_key(&mut by_age, |(age, _)| *age);
    Json(OperationList {
        operations: by_age.into_iter().map(|(_, operation)| operation).collect(),
    })
}

/// Get the progress of an operation
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/operations/{id}",
    params(("id" = String, Path, description = "ID of the operation"), Wait),
    responses((status = 200, body = Operation, description = "The operation"))
))]
pub(crate) async fn get_operation(State(app): Shared, request: ApiRequest) -> Answer<Operation> {
    let id = request.name()?;
    let wait = Wait::parse(&request.query)?.duration_or(0);
    Ok(Json(match find(&app, &request.caller, &id) {
        Some(progress) => progress.report_at_end(wait).await,
        None => Jobs::new(&app, &request.caller).follow(&id, wait).await?,
    }))
}

/// Cancel an operation
///
/// It ends after its current slice of messages. Nothing is undone.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/operations/{id}",
    params(("id" = String, Path, description = "ID of the operation"), Wait),
    responses((status = 200, body = Operation, description = "The operation"))
))]
pub(crate) async fn cancel_operation(State(app): Shared, request: ApiRequest) -> Answer<Operation> {
    let id = request.name()?;
    let wait = Wait::parse(&request.query)?;
    let Some(progress) = find(&app, &request.caller, &id) else {
        return Jobs::new(&app, &request.caller).cancel(&id).await.map(Json);
    };

    progress
        .0
        .send_modify(|record| record.cancel_requested = true);
    Ok(Json(
        progress.report_at_end(wait.duration_or(MAX_WAIT_MS)).await,
    ))
}

fn find(app: &App, caller: &Caller, id: &str) -> Option<Progress> {
    let id: u64 = id.parse().ok()?;
    let progress = app.node.operations.lock().get(&id).cloned()?;
    progress.is_visible(app, caller).then_some(progress)
}
