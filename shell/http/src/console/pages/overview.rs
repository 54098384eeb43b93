//! The overview: alarms, stuck queues with their causes, rates and depth.

use super::queue::unexplained;
use crate::api::gathered;
use crate::console::chart::Chart;
use crate::console::form::encode;
use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use askama::Template;
use futures_util::future::join_all;
use packhorse_api::Response;
use packhorse_api::messages::Explanation;
use packhorse_api::nodes::{NodePart, items, parts};
use packhorse_api::status::{BlockedProducers, Redundancy, Status};
use packhorse_broker::{Alarm, QueueFilter, QueueOrder, ShardReport, Survey, SurveyQuery, SurveyedQueue};
use serde_json::Value;

/// Maximum queues that are explained, and maximum alarms that are shown.
const FINDINGS: usize = 10;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    status: ShardReport,
    nodes: Vec<NodePart<'a>>,
    /// The node, code and text of the alarms of other nodes.
    other_alarms: Vec<[&'a str; 3]>,
    blocked: Vec<BlockedProducers>,
    survey: &'a Survey,
    stuck: Vec<(&'a SurveyedQueue, Explanation)>,
    charts: [Chart; 2],
    /// With the replication mode.
    redundancy: Option<(String, Redundancy)>,
    uptime_ms: u64,
    is_complete: bool,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let console = &visit.console;
    let mut query = SurveyQuery::new(QueueFilter::Stuck, QueueOrder::Attention, FINDINGS);
    query.hides_temporary = !visit.is_admin;
    let mut survey = visit.survey(query, 0).await?;
    let mut status = gathered(&console.app).await?;
    if !visit.is_admin {
        status.alarms.iter_mut().for_each(|alarm| alarm.text = crate::access::hide_temporary_names(&alarm.text));
        let addresses = status.blocked.iter_mut().filter_map(|cause| cause.address.as_mut());
        addresses.for_each(|address| *address = crate::access::hide_temporary_names(address));
    }
    let mut cluster = Value::Null;
    if visit.is_cluster() {
        cluster = visit.call(axum::http::Method::GET, "/status", &Value::Null).await?;
        let sums = Status::from_json(&cluster).map_err(|_| Problem::unexpected_reply())?;
        (status.queues, status.connections) = (sums.queues, sums.connections);
        status.transactions.0.in_doubt = sums.transactions.in_doubt;
        (survey.all.counters.depth, survey.all.counters.bytes) = (sums.totals.depth, sums.totals.bytes);
    }
    let (nodes, mut other_alarms) = (parts(&cluster), Vec::new());
    for node in nodes.iter().skip(1) {
        for alarm in items(&node.json["alarms"]).iter().take(FINDINGS) {
            let [code, text] = ["code", "text"].map(|field| alarm[field].as_str().unwrap_or_default());
            other_alarms.push([node.name, code, text]);
        }
    }
    let explanations = join_all(survey.queues.iter().map(|queue| explain(visit, queue))).await;
    let stuck = survey.queues.iter().zip(explanations).filter_map(|(queue, why)| Some((queue, why?))).collect();
    let overview = Overview {
        blocked: crate::clients::blocked_producers(&status.blocked),
        status,
        survey: &survey,
        is_complete: visit.unknown_nodes().is_empty(),
        nodes,
        other_alarms,
        stuck,
        redundancy: console.app.node.redundancy(),
        charts: Chart::pair(&console.history.samples(None)),
        uptime_ms: console.app.node.started.elapsed().as_secs() * 1000,
    };
    Ok(Page::new("Overview", &overview))
}

/// Returns `None` if the queue was deleted after the survey.
async fn explain(visit: &Visit, queue: &SurveyedQueue) -> Option<Explanation> {
    let path = format!("/queues/{}/explain", encode(&queue.name));
    let found = unless_unavailable(&visit.console.app.node, visit.find(&path)).await;
    found.unwrap_or_else(|problem| Some(unexplained(&problem)))
}

/// Returns the page on which to follow up an alarm.
fn page_of(alarm: &Alarm) -> Option<&'static str> {
    match alarm.code.split('-').next()? {
        "bridge" | "peer" | "node" | "lane" | "messages" => Some("/console/network"),
        "transactions" => Some("/console/transactions"),
        "dead" | "expiry" => Some("/console/dead-letters"),
        "link" => Some("/console/connections"),
        _ => None,
    }
}
