//! Shows replays and restores as operations. The broker runs these jobs itself, so that they
//! continue after a restart.

use super::{MAX_LISTED, MAX_WAIT_MS, Started, Wait};
use crate::access::Caller;
use crate::api::{App, refusal};
use crate::messages::QueueHandle;
use crate::messages::retention::empty::Question;
use crate::problem::Problem;
use axum::Json;
use axum::http::StatusCode;
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use packhorse_broker::{ReplayCommand, ReplayReply, ReplayReport, ReplayState, Reply};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the latest replays have looked for, by their id. It explains one that finds nothing.
#[derive(Default)]
pub(crate) struct Questions(Mutex<VecDeque<(u64, Question)>>);

impl Questions {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, Question)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, job: u64, question: Question) {
        let mut all = self.lock();
        all.push_front((job, question));
        all.truncate(MAX_LISTED);
    }

    fn get(&self, job: u64) -> Option<Question> {
        let all = self.lock();
        let (_, question) = all.iter().find(|(id, _)| *id == job)?;
        Some(*question)
    }
}

/// The jobs that one caller may see.
pub(crate) struct Jobs<'a> {
    app: &'a Arc<App>,
    caller: &'a Caller,
}

impl<'a> Jobs<'a> {
    pub(crate) fn new(app: &'a Arc<App>, caller: &'a Caller) -> Jobs<'a> {
        Jobs { app, caller }
    }

    pub(crate) async fn ask(
        &self,
        queue: &str,
        command: ReplayCommand,
    ) -> Result<ReplayReply, Problem> {
        match self.app.ask(self.caller.command(command.on(queue))).await? {
            Reply::Replay(reply) => Ok(reply),
            other => Err(refusal(other)),
        }
    }

    pub(crate) async fn start(
        &self,
        queue: &str,
        command: ReplayCommand,
        question: Option<Question>,
        wait: Wait,
    ) -> Started {
        let ReplayReply::Job(job) = self.ask(queue, command).await? else {
            return Err(Problem::unexpected_reply());
        };
        if let Some(question) = question {
            self.app.node.replay_questions.add(job.id, question);
        }

        // The job has begun. An error from here on would invite a second replay.
        let latest = self
            .follow(&job.id.to_string(), wait.duration_or(MAX_WAIT_MS))
            .await;
        let operation = latest.unwrap_or_else(|_| operation(*job));
        let status = if operation.state == OperationState::Running {
            StatusCode::ACCEPTED
        } else {
            StatusCode::OK
        };
        Ok((status, Json(operation)))
    }

    pub(super) async fn list(&self) -> Result<Vec<ReplayReport>, Problem> {
        // A gateway that is embedded without the runtime gets only the plain queue commands.
        if self.app.node.accounts().is_none() {
            return Ok(Vec::new());
        }

        match self.ask("", ReplayCommand::List).await? {
            ReplayReply::Jobs(jobs) => Ok(jobs),
            _ => Err(Problem::unexpected_reply()),
        }
    }

    /// Waits until the job has ended or needs a node that is down, but no longer than `wait`.
    pub(super) async fn follow(&self, id: &str, wait: Duration) -> Result<Operation, Problem> {
        let started = Instant::now();
        loop {
            let mut job = self.find(id).await?;
            self.explain_if_empty(&mut job).await;

            let operation = operation(job);
            let is_working =
                operation.state == OperationState::Running && operation.missing_nodes.is_empty();
            if !is_working || started.elapsed() >= wait {
                return Ok(operation);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds the likely cause to a replay that has ended without a message and without a reason.
    async fn explain_if_empty(&self, job: &mut ReplayReport) {
        let is_unexplained = job.state == ReplayState::Done
            && job.total == 0
            && job.detail.is_none()
            && job.missing_nodes.is_empty();
        if is_unexplained && let Some(question) = self.app.node.replay_questions.get(job.id) {
            let queue = QueueHandle::new(Arc::clone(self.app), self.caller, job.queue.clone());
            job.detail = Some(question.explain(&queue).await);
        }
    }

    pub(super) async fn cancel(&self, id: &str) -> Result<Operation, Problem> {
        let job = self.find(id).await?;
        match self.ask("", ReplayCommand::Cancel(job.id)).await? {
            ReplayReply::Job(job) => Ok(operation(*job)),
            _ => Err(Problem::unexpected_reply()),
        }
    }

    async fn find(&self, id: &str) -> Result<ReplayReport, Problem> {
        let jobs = self.list().await?;
        jobs.into_iter()
            .find(|job| id.parse() == Ok(job.id))
            .ok_or_else(|| {
                let detail = format!(
                    "there is no operation {id}; a restart of the broker ends and forgets all \
                 operations except replays and restores"
                );
                Problem::not_found("operation-not-found", detail)
            })
    }
}

pub(super) fn operation(job: ReplayReport) -> Operation {
    let state = match job.state {
        ReplayState::Running => OperationState::Running,
        ReplayState::Done => OperationState::Done,
        ReplayState::Canceled => OperationState::Canceled,
        ReplayState::Failed => OperationState::Failed,
    };
    let has_work =
        state == OperationState::Running && (job.is_counting || job.messages < job.total);

    Operation {
        id: job.id.to_string(),
        kind: if job.is_restore {
            OperationKind::Restore
        } else {
            OperationKind::Replay
        },
        target: (job.to != job.queue).then_some(job.to),
        queue: job.queue,
        user: job
            .user
            .unwrap_or_else(|| packhorse_access::Principal::Guest(None).name().into()),
        state,
        total: job.total,
        scanned: job.messages,
        messages: job.messages,
        skipped: 0,
        detail: job.detail,
        elapsed_ms: job.elapsed_ms,
        dry_run: job.is_dry_run,
        created_queue: job.has_created_queue,
        missing_nodes: if has_work {
            Vec::new()
        } else {
            job.missing_nodes
        },
    }
}
