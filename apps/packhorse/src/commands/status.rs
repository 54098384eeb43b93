//! `packhorse status`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, call, get};
use crate::client::options::Online;
use crate::client::scope::Scope;
use crate::output::format::{blocked_producers, entries, text};
use crate::output::nodes;
use crate::output::table::Table;
use packhorse_api::deployment::Deployment;
use packhorse_api::field;
use packhorse_api::nodes::{items, parts};
use packhorse_api::replicas::ReplicaSetStatus;
use packhorse_api::status::{BrokerState, Status, StuckQueues};
use packhorse_model::SortedSet;

pub(crate) fn run(online: &Online) -> CommandResult {
    get(online, "/api/v1/status", |answer| {
        print_status(answer, stuck_queues(online))
    })
}

/// Returns `None` if the broker cannot tell, as a standby cannot.
fn stuck_queues(online: &Online) -> Option<StuckQueues> {
    // A queue is judged by its messages and consumers on all nodes.
    let everywhere = Online {
        scope: Scope::default(),
        ..online.clone()
    };
    let reply = call(&everywhere, Method::GET, "/api/v1/stuck-queues", "").ok()?;
    Some(reply.decode().ok()?.body)
}

fn print_status(answer: Answer<Status>, stuck: Option<StuckQueues>) {
    let status = &answer.body;
    let mut table = Table::new(&["STATUS", &verdict(&answer, stuck.as_ref())]);
    for cause in &status.blocked {
        let producers = blocked_producers(cause.producers);
        let full = cause.address.as_deref().unwrap_or("the data disk");
        let ids = cause.connections.join(", ");
        table.row(cells![
            "BLOCKED",
            format!("{producers} because {full} is full (connections: {ids})")
        ]);
    }

    for queue in stuck.iter().flat_map(|stuck| &stuck.queues) {
        let why = queue.explanation.as_ref().unwrap_or(&queue.symptom);
        table.row(cells!["STUCK", format!("{}: {why}", queue.name)]);
    }

    // Each row has the name of its field.
    macro_rules! rows {
            ($object:expr, $($field:ident),+) => {
                $(table.row(cells![stringify!($field), $object.$field.to_string()]);)+
            };
        }
    rows!(status, version, name);
    table.row(cells![
        field!(Status.broker_id),
        status.broker_id.as_deref().unwrap_or("null")
    ]);
    rows!(
        status,
        state,
        uptime_ms,
        shards,
        connections,
        sessions,
        links,
        queues
    );
    rows!(status.totals, ready, scheduled, acquired, depth, bytes);
    rows!(
        status.totals,
        enqueued_total,
        acknowledged_total,
        dead_lettered_total,
        expired_total
    );
    for (reason, count) in status.discarded.iter().filter(|(_, count)| **count != 0) {
        table.row(cells![format!("discarded.{reason}"), count]);
    }
    rows!(status, memory_bytes);

    for part in [
        field!(Status.retention),
        field!(Status.process),
        field!(Status.transactions),
        field!(Status.store),
        field!(Status.disk),
        field!(Status.compaction),
        field!(Status.scrub),
        field!(Status.database),
        field!(Status.redundancy),
    ] {
        for (name, value) in entries(&answer.json[part]).filter(|(_, value)| !value.is_null()) {
            table.row([format!("{part}.{name}"), text(value)]);
        }
    }

    if let Some(deployment) = &status.deployment {
        add_deployment_rows(&mut table, deployment);
    }
    if let Some(set) = &status.replica_set {
        add_replica_rows(&mut table, set);
    }

    for alarm in &status.alarms {
        table.row(cells![format!("ALARM {}", alarm.code), alarm.text]);
    }
    for warning in &status.warnings {
        table.row(cells![format!("WARNING {}", warning.code), warning.text]);
    }
    table.print();
    nodes::print_status(&answer.json);
}

fn add_deployment_rows(table: &mut Table, deployment: &Deployment) {
    let processes = &deployment.processes;
    let up = processes.iter().filter(|process| process.up).count();

    table.row(cells!["deployment.kind", deployment.kind.to_string()]);
    table.row(cells![
        "deployment.up",
        format!("{up} of {}", processes.len())
    ]);
    table.row(cells![
        "deployment.tolerated_failures",
        deployment.tolerated_failures
    ]);

    for process in processes {
        let mut description = format!("{} ({})", process.name, process.state());
        if let Some(address) = &process.address {
            description += &format!(" at {address}");
        }
        table.row(cells!["deployment.process", description]);
    }
}

fn add_replica_rows(table: &mut Table, set: &ReplicaSetStatus) {
    let members = set.members.iter();
    let members = members.map(|member| format!("{} ({})", member.name, member.role));
    let members = Vec::from_iter(members).join(", ");

    table.row(cells!["replica_set.leader", set.leader]);
    table.row(cells!["replica_set.members", members]);
    table.row(cells![
        "replica_set.tolerated_failures",
        set.tolerated_failures
    ]);
}

/// Says in one line whether the broker, or any node of its cluster, needs an operator.
fn verdict(status: &Answer<Status>, stuck: Option<&StuckQueues>) -> String {
    let nodes = parts(&status.json);
    let mut concerns = Vec::new();
    // The first part is this node, whose alarms are at the top level.
    let mut all = vec![&status.json];
    all.extend(nodes.iter().skip(1).map(|node| node.json));
    let listed = |list: &'static str| all.iter().flat_map(move |node| items(&node[list]));

    if !matches!(status.body.state, BrokerState::Ready | BrokerState::Standby) {
        concerns.push(status.body.state.to_string());
    }
    if let Some(set) = &status.body.replica_set
        && set.leader.is_none()
    {
        concerns.push("no leader".into());
    }
    let blocked = listed("blocked")
        .filter_map(|cause| cause["producers"].as_u64())
        .sum();
    if blocked > 0 {
        concerns.push(blocked_producers(blocked));
    }
    for node in nodes.iter().filter(|node| node.is_unknown()) {
        concerns.push(format!("node {} unknown", node.name));
    }
    for (list, kind) in [("alarms", "alarm"), ("warnings", "warning")] {
        let codes = SortedSet::from_iter(listed(list).filter_map(|alarm| alarm["code"].as_str()));
        concerns.extend(codes.iter().map(|code| format!("{kind} {code}")));
    }
    match stuck.map_or(0, |stuck| stuck.count) {
        0 => {}
        1 => concerns.push("1 queue stuck".into()),
        count => concerns.push(format!("{count} queues stuck")),
    }

    if concerns.is_empty() {
        format!(
            "healthy: {}, no alarm, no blocked producer",
            status.body.state
        )
    } else {
        format!("needs attention: {}", concerns.join(", "))
    }
}
