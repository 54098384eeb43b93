//! The overview: the broker's health, and then what needs attention, with the most harmful first.

use super::queue::unexplained;
use crate::access::hide_temporary_names;
use crate::console::chart::Chart;
use crate::console::format::{Number, Text, amounts};
use crate::console::layout::Page;
use crate::console::nodes::NodeColumn;
use crate::console::snapshot::{QueueRow, Snapshot};
use crate::console::visit::Visit;
use crate::database::{outage, unless_unavailable};
use crate::problem::Problem;
use crate::resources::Resources;
use crate::routes;
use crate::stuck::OFFLINE;
use askama::Template;
use futures_util::future::join_all;
use packhorse_api::config::{Config, Setting};
use packhorse_api::deployment::DeploymentKind;
use packhorse_api::field;
use packhorse_api::nodes::{NodePart, items, parts};
use packhorse_api::queues::Counts;
use packhorse_api::replicas::ReplicaSetStatus;
use packhorse_api::status::{
    AlarmLine, BlockedProducers, DiskStatus, ProcessStatus, Redundancy, Status, Store,
};
use packhorse_api::transactions::TransactionStats;
use packhorse_model::{SortedMap, sort_by_key};
use std::cmp::Reverse;

/// Maximum full destinations that are named.
const CAUSES: usize = 3;

const NODE_COLUMNS: &[NodeColumn] = &[
    NodeColumn::new("State", &[field!(Status.state)]),
    NodeColumn::new("Messages", &[field!(Status.totals), field!(Counts.depth)]),
    NodeColumn::new(
        "Consumers",
        &[field!(Status.totals), field!(Counts.consumers)],
    ),
    NodeColumn::new("Connections", &[field!(Status.connections)]),
    NodeColumn::new(
        "In doubt",
        &[
            field!(Status.transactions),
            field!(TransactionStats.in_doubt),
        ],
    ),
    NodeColumn::size(
        "Memory",
        &[field!(Status.process), field!(ProcessStatus.resident_bytes)],
    ),
    NodeColumn::new(
        "Descriptors",
        &[
            field!(Status.process),
            field!(ProcessStatus.open_descriptors),
        ],
    ),
    NodeColumn::size(
        "Disk free",
        &[field!(Status.disk), field!(DiskStatus.free_bytes)],
    ),
];

/// The queues that have one symptom.
struct Finding<'a> {
    /// The one with the oldest message.
    worst: &'a QueueRow,
    queues: u64,
    messages: u64,
}

/// Describes the deployment, and would hide every other alarm if it decided the verdict.
const STANDING_ALARM: &str = "quorum-not-replicated";

/// The alarms that have one code, on all nodes.
struct Alarms<'a> {
    code: &'a str,
    /// The text of the first, and its node unless that is this one.
    text: String,
    node: Option<&'a str>,
    count: u64,
}

/// The main statistics of the cluster, or of this broker if it is in none.
struct Totals {
    messages: u64,
    bytes: u64,
    retained_bytes: u64,
    queues: u64,
    connections: u64,
    in_doubt: u64,
}

impl Totals {
    fn of(snapshot: &Snapshot) -> Totals {
        if let Some(reply) = &snapshot.cluster {
            let cluster = &reply.body;
            return Totals {
                messages: cluster.totals.depth,
                bytes: cluster.totals.bytes,
                retained_bytes: cluster
                    .retention
                    .as_ref()
                    .map_or(0, |space| space.retained_bytes),
                queues: cluster.queues,
                connections: cluster.connections,
                in_doubt: cluster.transactions.in_doubt,
            };
        }

        Totals {
            messages: snapshot.totals.depth,
            bytes: snapshot.totals.bytes,
            retained_bytes: snapshot.retained_bytes,
            queues: snapshot.status.queues,
            connections: snapshot.status.connections,
            in_doubt: snapshot.status.transactions.0.in_doubt,
        }
    }
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    visit: &'a Visit,
    snapshot: &'a Snapshot,
    totals: Totals,
    nodes: Vec<NodePart<'a>>,
    disk: Option<DiskStatus>,
    process: ProcessStatus,
    /// The resources that are running out on any node.
    warnings: Vec<String>,
    memory_budget: Option<u64>,
    store: Store,
    /// Whether the store is a database, and then whether that is available.
    database: Option<bool>,
    /// The replication mode, and the standbys and replicas.
    redundancy: Option<(String, Redundancy)>,
    replica_set: Option<ReplicaSetStatus>,
    rates: [String; 2],
    /// What is full, with the number of its blocked producers.
    blocked: Vec<(String, u64)>,
    alarms: Vec<Alarms<'a>>,
    findings: Vec<(Finding<'a>, Option<String>)>,
    charts: [Chart; 2],
    uptime_ms: u64,
}

impl Overview<'_> {
    fn unknown_nodes(&self) -> usize {
        self.visit.unknown_nodes().len()
    }

    /// Counts the nodes or members that are up. One that is connected but does not answer is not.
    fn nodes_up(&self) -> usize {
        let nodes = self.snapshot.deployment.nodes();
        nodes
            .filter(|node| node.up && !self.visit.is_unknown(&node.name))
            .count()
    }

    fn blocked_producers(&self) -> u64 {
        self.blocked.iter().map(|(_, producers)| producers).sum()
    }

    /// Returns a CSS class and a one-line summary of the broker's health.
    fn verdict(&self) -> (&'static str, String) {
        let blocked = self.blocked_producers();
        let failures = self
            .alarms
            .iter()
            .filter(|alarms| alarms.code != STANDING_ALARM);
        let alarms: u64 = failures.map(|alarms| alarms.count).sum();
        let unknown = self.unknown_nodes() as u64;
        let stuck: u64 = self
            .findings
            .iter()
            .filter(|(finding, _)| finding.worst.symptom != Some(OFFLINE))
            .map(|(finding, _)| finding.queues)
            .sum();

        let mut concerns = Vec::new();
        if blocked > 0 {
            concerns.push(blocked.of("producer") + " blocked");
        }
        if alarms > 0 {
            concerns.push(alarms.of("alarm"));
        }
        if unknown > 0 {
            concerns.push(unknown.of("node") + " unknown");
        }

        // Stuck queues alone are only a warning.
        let tone = if concerns.is_empty() { "warn" } else { "bad" };
        if !self.warnings.is_empty() {
            concerns.push((self.warnings.len() as u64).of("warning"));
        }
        if stuck > 0 {
            concerns.push(stuck.of("queue") + " stuck");
        }

        if concerns.is_empty() {
            return ("good", "No alarm is active and no queue is stuck".into());
        }
        (tone, concerns.join(", "))
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let node = &visit.console.app.node;
    let snapshot = &*visit.console.snapshots.get(visit).await?;
    let nodes = match &snapshot.cluster {
        Some(reply) => parts(&reply.by_node),
        None => Vec::new(),
    };

    let findings = findings(snapshot);
    let config = node.current_config();
    let explanations = join_all(findings.iter().map(|finding| explain(visit, finding.worst))).await;
    let mut blocked = blocked(snapshot, &nodes);
    let mut alarms = alarms(snapshot, &nodes);
    if !visit.is_admin {
        for alarm in &mut alarms {
            alarm.text = hide_temporary_names(&alarm.text);
        }
        for (destination, _) in &mut blocked {
            *destination = hide_temporary_names(destination);
        }
    }

    let budget = items(&config[field!(Config.settings)])
        .iter()
        .find(|setting| setting[field!(Setting.name)] == "limits.memory_bytes");
    let resources = Resources::measure(node);
    let overview = Overview {
        visit,
        snapshot,
        totals: Totals::of(snapshot),
        warnings: warnings(&resources, &nodes),
        process: resources.process,
        nodes,
        disk: resources.disk,
        memory_budget: budget.and_then(|setting| setting[field!(Setting.value)].as_u64()),
        store: crate::render::store(snapshot.status.store),
        database: node.database.get().map(|_| outage(node).is_none()),
        redundancy: node.redundancy(),
        replica_set: node.replica_set().map(|set| set.status()),
        rates: amounts(&visit.console.history.rates(None)),
        blocked,
        alarms,
        findings: findings.into_iter().zip(explanations).collect(),
        charts: Chart::pair(visit, None),
        uptime_ms: node.started.elapsed().as_secs() * 1000,
    };
    Ok(Page::new("Overview", &overview))
}

fn findings(snapshot: &Snapshot) -> Vec<Finding<'_>> {
    let mut by_severity = SortedMap::new();
    for queue in snapshot.queues.iter().filter(|queue| queue.severity > 0) {
        let finding = by_severity
            .entry(Reverse(queue.severity))
            .or_insert(Finding {
                worst: queue,
                queues: 0,
                messages: 0,
            });
        finding.queues += 1;
        finding.messages += queue.statistics.counters.depth;
        if queue.statistics.oldest_age_ms > finding.worst.statistics.oldest_age_ms {
            finding.worst = queue;
        }
    }
    by_severity.into_values().collect()
}

fn blocked(snapshot: &Snapshot, nodes: &[NodePart<'_>]) -> Vec<(String, u64)> {
    const DISK: &str = "the data disk";
    let own = crate::clients::blocked_producers(&snapshot.status.blocked).into_iter();
    let mut all =
        Vec::from_iter(own.map(|cause| (cause.address.unwrap_or(DISK.into()), cause.producers)));
    for node in nodes.iter().skip(1) {
        for cause in items(&node.json[field!(Status.blocked)]) {
            let address = cause[field!(BlockedProducers.address)].as_str();
            let producers = cause[field!(BlockedProducers.producers)].as_u64();
            let full = format!("{} on node {}", address.unwrap_or(DISK), node.name);
            all.push((full, producers.unwrap_or(0)));
        }
    }

    sort_by_key(&mut all, |(_, producers)| Reverse(*producers));
    all
}

fn warnings(here: &Resources, nodes: &[NodePart<'_>]) -> Vec<String> {
    let mut all = Vec::from_iter(here.warnings().into_iter().map(|warning| warning.text));
    for node in nodes.iter().skip(1) {
        for warning in items(&node.json[field!(Status.warnings)]) {
            let text = warning[field!(AlarmLine.text)].as_str().unwrap_or_default();
            all.push(format!("on node {}: {text}", node.name));
        }
    }
    all
}

fn alarms<'a>(snapshot: &'a Snapshot, nodes: &[NodePart<'a>]) -> Vec<Alarms<'a>> {
    let mut all: Vec<Alarms<'_>> = Vec::new();
    let mut add =
        |node, code: &'a str, text: &str| match all.iter_mut().find(|alarms| alarms.code == code) {
            Some(alarms) => alarms.count += 1,
            None => all.push(Alarms {
                code,
                text: text.into(),
                node,
                count: 1,
            }),
        };

    for alarm in snapshot.status.alarms.iter() {
        add(None, alarm.code, &alarm.text);
    }

    for node in nodes.iter().skip(1) {
        for alarm in items(&node.json[field!(Status.alarms)]) {
            let code = alarm[field!(AlarmLine.code)].as_str().unwrap_or_default();
            let text = alarm[field!(AlarmLine.text)].as_str().unwrap_or_default();
            add(Some(node.name), code, text);
        }
    }

    // An alarm without a page of its own concerns the store, and so all queues.
    sort_by_key(&mut all, |alarms| page_of(alarms.code).is_some());
    all
}

/// Returns `None` if the queue was deleted after the survey.
async fn explain(visit: &Visit, queue: &QueueRow) -> Option<String> {
    if queue.explanation.is_some() {
        return queue.explanation.clone();
    }

    let request = routes::explain_queue(&queue.name);
    let found = unless_unavailable(&visit.console.app.node, visit.find(request)).await;
    let why = found.unwrap_or_else(|problem| Some(unexplained(&problem)))?;
    Some(why.main.explanation)
}

/// Returns the page on which to follow up an alarm.
fn page_of(code: &str) -> Option<&'static str> {
    match code.split('-').next()? {
        "bridge" | "peer" | "node" | "lane" | "messages" => Some("/console/network"),
        "transactions" => Some("/console/transactions"),
        "dead" | "expiry" => Some("/console/dead-letters"),
        "link" => Some("/console/connections"),
        _ => None,
    }
}
