//! The routes that describe the broker as a whole: its health, status, metrics and configuration.

use crate::api::{Answer, App, Shared, ready, refusal};
use crate::messages::retention::space::RetentionUsage;
use crate::metrics::{self, ProcessInfo, ReplicaSeries};
use crate::monitoring::survey;
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use crate::resources::Resources;
use crate::{Node, Phase, network, render, replicas};
use axum::Json;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
#[cfg(test)]
use packhorse_api::config::Config;
use packhorse_api::status::{AlarmLine, BrokerState, Health, Status};
use packhorse_broker::{
    Command, DiscardReason, NetworkCommand, QueueFilter, QueueOrder, Reply, ShardReport,
    SurveyQuery,
};
use std::sync::Arc;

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
    params(
        ("standby" = Option<String>, Query, description = "With `ok`, a standby counts as ready"),
        ("relay" = Option<String>, Query, description = "With `ok`, a member of a replica set that only relays counts as ready"),
    ),
    responses((status = 200, body = Health, description = "Recovery is complete, all listeners are open, and a node has joined its cluster. A member of a replica set leads, or votes and has caught up"))
))]
pub(crate) async fn readyz(State(app): Shared, query: Parameters) -> Answer<Health> {
    let accepts_standby = query.get("standby").is_some_and(|value| value == "ok");
    let accepts_relay = query.get("relay").is_some_and(|value| value == "ok");
    let status = match app.node.phase() {
        Phase::Standby if accepts_standby => "standby",
        Phase::Ready if app.node.is_suspended() => {
            let detail = match app.node.replica_set() {
                Some(_) => {
                    "no majority of the members answers, so clients are refused; see `packhorse replica status`"
                }
                None => {
                    "the lease was not renewed in time, so clients are refused; check the database"
                }
            };
            return Err(Problem::unavailable("suspended", detail));
        }
        Phase::Stopping => return Err(Problem::unavailable("stopping", "the broker is stopping")),
        _ => {
            match app.node.replica_set() {
                Some(set) => replicas::check_ready(&app, set.as_ref(), accepts_relay)?,
                None => network::check_ready(&app).await?,
            }
            "ready"
        }
    };

    crate::database::require_available(&app.node)?;
    Ok(Json(Health {
        status: status.into(),
    }))
}

/// Get the status of the broker
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/status",
    responses((status = 200, body = Status, description = "Version, uptime, statistics and active alarms"))
))]
pub(crate) async fn status(State(app): Shared) -> Answer<Status> {
    let node = &app.node;
    let (state, report) = match node.phase() {
        // The shards do not run yet, but an operator should see that the process is alive.
        Phase::Recovering => (
            BrokerState::Recovering,
            ShardReport {
                alarms: node
                    .replica_set()
                    .map(|set| set.alarms())
                    .unwrap_or_default(),
                ..ShardReport::default()
            },
        ),
        Phase::Failed(_) => {
            return Err(ready(&app).err().unwrap_or_else(Problem::unexpected_reply));
        }
        Phase::Standby => (
            BrokerState::Standby,
            ShardReport {
                alarms: node.process_alarms(),
                ..ShardReport::default()
            },
        ),
        Phase::Ready if node.is_suspended() => (BrokerState::Suspended, node_report(&app).await?),
        Phase::Ready => (BrokerState::Ready, node_report(&app).await?),
        Phase::Stopping => (BrokerState::Stopping, node_report(&app).await?),
    };

    let directory = node.directory.get();
    let resources = Resources::measure(node);
    let usage = RetentionUsage::of_all(&app).await;
    let status = Status {
        version: packhorse_model::broker_version!().into(),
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
        retention: usage.map(|usage| usage.total()),
        store: render::store(report.store),
        warnings: resources.warnings(),
        process: resources.process,
        disk: resources.disk,
        compaction: directory.and_then(|directory| directory.compaction()),
        scrub: directory.and_then(|directory| directory.scrub()),
        database: node.database.get().cloned(),
        redundancy: node.redundancy().map(|(_, redundancy)| redundancy),
        replica_set: node.replica_set().map(|set| set.status()),
        deployment: crate::deployment::describe(&app).await.ok(),
        transactions: crate::transactions::statistics(report.transactions),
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
    let about = describe_process(&app);
    let is_process_only = match app.node.phase() {
        Phase::Standby => true,
        // The state of a set matters most during a take-over.
        Phase::Recovering => app.node.replica_set().is_some(),
        _ => false,
    };
    let text = if is_process_only {
        metrics::render_standby(about, &app.node.process_alarms())
    } else {
        scrape_broker(&app, &request, about).await?
    };

    let content_type = HeaderValue::from_static(metrics::CONTENT_TYPE);
    Ok(([(header::CONTENT_TYPE, content_type)], text).into_response())
}

fn describe_process(app: &App) -> ProcessInfo {
    let directory = app.node.directory.get();
    let Resources { process, disk } = Resources::measure(&app.node);
    ProcessInfo {
        version: packhorse_model::broker_version!(),
        uptime_ms: uptime_ms(&app.node),
        shards: app.gateway.shards(),
        redundancy: app.node.redundancy(),
        replicas: app
            .node
            .replica_set()
            .map(|set| ReplicaSeries::of(set.status())),
        retention: None,
        certificate_expiry: app.node.certificate_expiry(),
        process,
        disk,
        compaction: directory.and_then(|directory| directory.compaction()),
        scrub: directory.and_then(|directory| directory.scrub()),
    }
}

/// Collects and renders the metrics of the shards and of the other nodes.
async fn scrape_broker(
    app: &Arc<App>,
    request: &ApiRequest,
    mut about: ProcessInfo,
) -> Result<String, Problem> {
    ready(app)?;
    let report = node_report(app).await?;
    let usage = RetentionUsage::of_all(app).await;
    about.retention = usage.map(|usage| usage.total());

    // The other metrics are useful even if those of the network or of topics are unavailable.
    let network = tokio::try_join!(
        network::bridges(app),
        network::cluster(app, NetworkCommand::ClusterStatus)
    );
    let network = network
        .ok()
        .map(|(bridges, cluster)| metrics::Network { bridges, cluster });
    let topics = metrics::Topics::gather(app).await;

    let monitoring = app.node.monitoring.get();
    let max_queues = monitoring.map(|monitoring| monitoring.max_queues);
    let survey = match max_queues {
        Some(limit) => {
            let query = SurveyQuery::new(QueueFilter::Lasting, QueueOrder::Attention, limit);
            Some(survey(app, query).await?)
        }
        None => None,
    };

    let others = crate::nodes::Nodes::list(app, request.caller.principal()).await?;
    let wants_cluster = request
        .query
        .get("cluster")
        .is_none_or(|value| value != "false");
    let nodes = if wants_cluster
        && !others.is_alone()
        && let Some(survey) = &survey
        && let Some(limit) = max_queues
    {
        Some(metrics::NodeSeries::gather(&others, &app.node.name, &report, survey, limit).await)
    } else {
        None
    };

    Ok(metrics::render(
        about, report, network, topics, survey, nodes,
    ))
}

/// Returns the sum of all shards' reports, with the alarms of the store and the replica set.
pub(crate) async fn node_report(app: &App) -> Result<ShardReport, Problem> {
    let mut reports = Vec::new();
    for reply in app.gateway.ask_each(Command::Status).await? {
        let Reply::Shard(report) = reply else {
            return Err(refusal(reply));
        };
        reports.push(*report);
    }

    let mut report = render::sum(reports);
    report.alarms.extend(app.node.process_alarms());
    if let Some(directory) = app.node.directory.get() {
        report.alarms.extend(directory.alarm());
    }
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
pub(crate) async fn openapi(_: Shared) -> Json<serde_json::Value> {
    Json(crate::openapi())
}
