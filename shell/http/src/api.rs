//! Routes and handlers. A handler reads the request, asks shards, renders; it decides nothing about queues.

use crate::metrics::{self, About};
use crate::monitoring::survey;
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use crate::{Gateway, Node, Phase, network, render};
use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
#[cfg(test)]
use packhorse_api::config::Config;
use packhorse_api::status::{AlarmLine, BrokerState, Health, Status};
use packhorse_broker::{
    Command, DiscardReason, NetworkCommand, QueueFilter, QueueOrder, Refusal, Reply, ShardReport,
    SurveyQuery,
};
use packhorse_model::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// What handlers need.
pub(crate) struct App {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) node: Arc<Node>,
}

pub(crate) type Shared = State<Arc<App>>;
pub(crate) type Answer<T> = Result<Json<T>, Problem>;
/// An answer whose status is not always 200.
pub(crate) type StatusAnswer<T> = Result<(StatusCode, Json<T>), Problem>;

impl App {
    /// Asks shard 0, which passes a command on to its owner. Fails unless the shards run.
    pub(crate) async fn ask(&self, command: Command) -> Result<Reply, Problem> {
        ready(self)?;
        Ok(self.gateway.ask(ShardId(0), command).await?)
    }

    /// Asks every shard. Fails unless the shards run.
    pub(crate) async fn ask_each(&self, command: Command) -> Result<Vec<Reply>, Problem> {
        ready(self)?;
        Ok(self.gateway.ask_each(command).await?)
    }
}

/// Answers 201 if the resource is new, and otherwise 200.
pub(crate) fn created_if<T>(new: bool, body: T) -> StatusAnswer<T> {
    Ok((
        if new {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        },
        Json(body),
    ))
}

/// Limits the time of a request, including its login.
pub(crate) async fn limit_time(request: Request, next: Next, patience: Duration) -> Response {
    match tokio::time::timeout(patience, next.run(request)).await {
        Ok(response) => response,
        Err(_) => {
            let detail = format!(
                "the request was not complete within {} ms",
                patience.as_millis()
            );
            let mut response =
                Problem::new(StatusCode::REQUEST_TIMEOUT, "too-slow", detail).into_response();
            // The rest of its body may still come: this connection is of no further use.
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
            response
        }
    }
}

/// Check liveness
#[cfg_attr(test, utoipa::path(
    get, path = "/healthz",
    responses((status = 200, body = Health, description = "The process is running and its store has not failed"))
))]
pub(crate) async fn healthz(State(app): Shared) -> Answer<Health> {
    if let Phase::Failed(_) = app.node.phase() {
        ready(&app)?;
    }
    Ok(Json(Health {
        status: "ok".into(),
    }))
}

/// Check readiness
#[cfg_attr(test, utoipa::path(
    get, path = "/readyz",
    params(("standby" = Option<String>, Query, description = "With `ok`, a standby counts as ready")),
    responses((status = 200, body = Health, description = "Recovery is complete, all listeners are open, and a node has joined its cluster"))
))]
pub(crate) async fn readyz(State(app): Shared, uri: Uri) -> Answer<Health> {
    let status = match app.node.phase() {
        Phase::Standby
            if Parameters::of(&uri)
                .get("standby")
                .is_some_and(|value| value == "ok") =>
        {
            "standby"
        }
        Phase::Ready if app.node.is_suspended() => {
            let detail =
                "the lease was not renewed in time, so clients are refused; check the database";
            return Err(Problem::unavailable("suspended", detail));
        }
        Phase::Stopping => return Err(Problem::unavailable("stopping", "the broker is stopping")),
        _ => network::check_ready(&app).await.map(|()| "ready")?,
    };
    crate::database::require_available(&app.node)?;
    Ok(Json(Health {
        status: status.into(),
    }))
}

/// Commands reach shards only when these run.
pub(crate) fn ready(app: &App) -> Result<(), Problem> {
    let (code, detail) = match app.node.phase() {
        Phase::Ready | Phase::Stopping => return Ok(()),
        Phase::Standby => (
            "standby",
            "this process is a standby; ask the one that holds the node".into(),
        ),
        Phase::Recovering => (
            "recovering",
            "the broker is still reading its journal; try again soon".into(),
        ),
        Phase::Failed(what) => ("store-failed", format!("the store has failed: {what}")),
    };
    Err(Problem::unavailable(code, detail))
}

/// Get the status of the broker
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/status",
    responses((status = 200, body = Status, description = "Version, uptime, statistics and active alarms"))
))]
pub(crate) async fn status(State(app): Shared) -> Answer<Status> {
    let node = &app.node;
    let (state, report) = match node.phase() {
        // Answered from here, so that a person sees that it is not stuck.
        Phase::Recovering => (BrokerState::Recovering, ShardReport::default()),
        Phase::Failed(_) => {
            return Err(ready(&app).err().unwrap_or_else(Problem::unexpected_reply));
        }
        Phase::Standby => (
            BrokerState::Standby,
            ShardReport {
                alarms: node.database_alarms(),
                ..ShardReport::default()
            },
        ),
        Phase::Ready if node.is_suspended() => (BrokerState::Suspended, gathered(&app).await?),
        Phase::Ready => (BrokerState::Ready, gathered(&app).await?),
        Phase::Stopping => (BrokerState::Stopping, gathered(&app).await?),
    };
    let status = Status {
        version: env!("CARGO_PKG_VERSION").into(),
        name: node.name.clone(),
        broker_id: node.broker_id(),
        state,
        uptime_ms: uptime_ms(node),
        shards: app.gateway.shards(),
        connections: report.connections,
        sessions: report.sessions,
        links: report.links,
        queues: report.queues,
        totals: render::counts(&report.totals),
        discarded: DiscardReason::ALL
            .map(|reason| (reason.as_str().into(), report.discards.get(reason)))
            .into(),
        memory_bytes: report.memory_bytes,
        store: render::store(report.store),
        disk: node.directory.get().and_then(|directory| directory.disk()),
        compaction: node
            .directory
            .get()
            .and_then(|directory| directory.compaction()),
        scrub: node.directory.get().and_then(|directory| directory.scrub()),
        database: node.database.get().cloned(),
        redundancy: node.redundancy().map(|(_, figures)| figures),
        transactions: crate::transactions::figures(report.transactions),
        blocked: crate::clients::blocked_producers(&report.blocked),
        alarms: report
            .alarms
            .into_iter()
            .map(|alarm| AlarmLine {
                code: alarm.code.into(),
                text: alarm.text,
            })
            .collect(),
    };
    Ok(Json(status))
}

fn uptime_ms(node: &Node) -> u64 {
    u64::try_from(node.started.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Get Prometheus metrics
#[cfg_attr(test, utoipa::path(
    get, path = "/metrics",
    params(("cluster" = Option<String>, Query, description = "With `false`, other nodes are not asked")),
    responses((status = 200, body = String, description = "Prometheus text format 0.0.4"))
))]
pub(crate) async fn metrics(State(app): Shared, request: ApiRequest) -> Result<Response, Problem> {
    let headers = [(
        header::CONTENT_TYPE,
        HeaderValue::from_static(metrics::CONTENT_TYPE),
    )];
    let about = About {
        version: env!("CARGO_PKG_VERSION"),
        uptime_ms: uptime_ms(&app.node),
        shards: app.gateway.shards(),
        redundancy: app.node.redundancy(),
        certificate_expiry: app.node.certificate_expiry(),
        disk: app
            .node
            .directory
            .get()
            .and_then(|directory| directory.disk()),
        compaction: app
            .node
            .directory
            .get()
            .and_then(|directory| directory.compaction()),
        scrub: app
            .node
            .directory
            .get()
            .and_then(|directory| directory.scrub()),
    };
    if app.node.phase() == Phase::Standby {
        return Ok((
            headers,
            metrics::render_standby(about, &app.node.database_alarms()),
        )
            .into_response());
    }
    ready(&app)?;
    let report = gathered(&app).await?;
    // The other metrics are useful even if these are unavailable.
    let network = tokio::try_join!(
        network::bridges(&app),
        network::cluster(&app, NetworkCommand::ClusterStatus)
    );
    let network = network
        .ok()
        .map(|(bridges, cluster)| metrics::Network { bridges, cluster });
    let topics = metrics::Topics::gather(&app).await;
    let survey = match app
        .node
        .monitoring
        .get()
        .map(|monitoring| monitoring.max_queues)
    {
        Some(limit) => Some(
            survey(
                &app,
                SurveyQuery::new(QueueFilter::Lasting, QueueOrder::Attention, limit),
            )
            .await?,
        ),
        None => None,
    };
    let others = crate::nodes::Nodes::list(&app, request.caller.principal()).await?;
    let is_wanted = request
        .query
        .get("cluster")
        .is_none_or(|value| value != "false")
        && !others.is_alone();
    let mut nodes = None;
    if let Some((survey, monitoring)) = survey
        .as_ref()
        .zip(app.node.monitoring.get())
        .filter(|_| is_wanted)
    {
        nodes = Some(
            metrics::NodeSeries::gather(
                &others,
                &app.node.name,
                &report,
                survey,
                monitoring.max_queues,
            )
            .await,
        );
    }
    Ok((
        headers,
        metrics::render(about, report, network, topics, survey, nodes),
    )
        .into_response())
}

pub(crate) async fn gathered(app: &App) -> Result<ShardReport, Problem> {
    let mut reports = Vec::new();
    for reply in app.gateway.ask_each(Command::Status).await? {
        let Reply::Shard(report) = reply else {
            return Err(refusal(reply));
        };
        reports.push(*report);
    }
    let mut report = render::sum(reports);
    report.alarms.extend(app.node.database_alarms());
    report.alarms.extend(
        app.node
            .directory
            .get()
            .and_then(|directory| directory.alarm()),
    );
    Ok(report)
}

/// Get the effective configuration
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/config",
    responses((status = 200, body = Config, description = "Every setting, with its value and origin"))
))]
pub(crate) async fn config(State(app): Shared) -> Json<serde_json::Value> {
    Json(app.node.current_config())
}

/// Get this API description
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/openapi.json",
    responses((status = 200, body = Object, description = "An OpenAPI 3.1 document"))
))]
pub(crate) async fn openapi() -> Json<serde_json::Value> {
    Json(crate::openapi())
}

pub(crate) async fn no_route(uri: Uri) -> Problem {
    let detail = format!(
        "there is nothing at {}; see /api/v1/openapi.json",
        uri.path()
    );
    Problem::not_found("unknown-path", detail)
}

pub(crate) async fn no_method(method: Method, uri: Uri) -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method-not-allowed",
        format!("{} does not take {method}", uri.path()),
    )
}

pub(crate) fn refusal(reply: Reply) -> Problem {
    match reply {
        Reply::Refused(refusal) => Refusal::into(refusal),
        _ => Problem::unexpected_reply(),
    }
}
