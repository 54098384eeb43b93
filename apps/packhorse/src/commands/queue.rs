//! Verbs that speak HTTP to a running broker, and the screens they show.

pub(crate) mod list;

use crate::CommandResult;
use crate::cli::Online;
use crate::client::http::{Answer, Method, change, encode, get, query, text};
use crate::commands::operation::{self, count};
use crate::output::table::{Table, entries};
use crate::output::{escape, nodes};
use packhorse_api::nodes::{CLUSTER, NODE, items, parts};
use packhorse_api::operations::Operation;
use packhorse_api::queues::{Queue, Removed};
use packhorse_api::status::{BrokerState, Status};
use packhorse_api::{field, to_json};
use packhorse_model::SortedSet;
use serde_json::Value;

pub(crate) fn status(online: &Online) -> CommandResult {
    get(online, "/api/v1/status", print_status)
}

fn print_status(answer: Answer<Status>) {
    let status = &answer.body;
    let mut table = Table::new(&["STATUS", &verdict(&answer)]);
    for cause in &status.blocked {
        let producers = blocked_producers(cause.producers);
        let full = cause.address.as_deref().unwrap_or("the data disk");
        let ids = cause.connections.join(", ");
        table.row(cells![
            "BLOCKED",
            format!("{producers} because {full} is full (connections: {ids})")
        ]);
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

    for alarm in &status.alarms {
        table.row(cells![format!("ALARM {}", alarm.code), alarm.text]);
    }
    table.print();
    nodes::print_status(&answer.json);
}

/// Says in one line whether the broker, or any node of its cluster, needs an operator.
fn verdict(status: &Answer<Status>) -> String {
    let nodes = parts(&status.json);
    let mut concerns = Vec::new();
    // The first part is this node, whose alarms are at the top level.
    let mut all = vec![&status.json];
    all.extend(nodes.iter().skip(1).map(|node| node.json));
    let listed = |list: &'static str| all.iter().flat_map(move |node| items(&node[list]));

    if !matches!(status.body.state, BrokerState::Ready | BrokerState::Standby) {
        concerns.push(status.body.state.to_string());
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
    let codes = SortedSet::from_iter(listed("alarms").filter_map(|alarm| alarm["code"].as_str()));
    concerns.extend(codes.iter().map(|code| format!("alarm {code}")));

    if concerns.is_empty() {
        format!(
            "healthy: {}, no alarm, no blocked producer",
            status.body.state
        )
    } else {
        format!("needs attention: {}", concerns.join(", "))
    }
}

pub(crate) fn blocked_producers(count: u64) -> String {
    format!(
        "{count} {} blocked",
        if count == 1 { "producer" } else { "producers" }
    )
}

pub(crate) fn queue_show(name: &str, online: &Online) -> CommandResult {
    get(online, &queue_path(name), show)
}

fn show(queue: Answer<Queue>) {
    let mut table = Table::new(&["QUEUE", &queue.body.name]);
    for (name, value) in entries(&queue.json) {
        match value {
            _ if name == CLUSTER => {}
            Value::Object(settings) => {
                for (key, value) in settings {
                    table.row([format!("{name}.{key}"), value.to_string()]);
                }
            }
            _ if name == field!(Queue.name) => {}
            _ => table.row([
                name.clone(),
                nodes::field_text(&queue.json, name).unwrap_or_else(|| text(value)),
            ]),
        }
    }
    table.print();
    nodes::print_statistics(&queue.json, &[]);
}

/// `audit` is the query from [`audit_query`].
pub(crate) fn queue_delete(name: &str, audit: &str, online: &Online) -> CommandResult {
    let path = queue_path(name) + audit;
    change(
        online,
        Method::DELETE,
        &path,
        "",
        |answer: Answer<Removed>| {
            let name = escape(&answer.body.name);
            outln!("queue {name} deleted with {}", count(answer.body.messages));
        },
    )
}

pub(crate) fn queue_purge(name: &str, audit: &str, online: &Online) -> CommandResult {
    let path = queue_path(name) + "/messages" + audit;
    let reply = operation::begin(online, Method::DELETE, &path, "")?;
    if reply.json[CLUSTER].is_object() {
        return nodes::conclude_cluster(online, reply.json, true);
    }

    // A long purge continues as an operation. Its result is shown like that of a short one.
    let node = reply.json.get(NODE).cloned();
    let mut answer: Answer<Removed> = if reply.status == 202 {
        let done = operation::complete(online, &reply.decode::<Operation>()?.body.id)?;
        let body = Removed {
            name: done.queue,
            messages: done.messages,
        };
        Answer {
            status: 200,
            json: to_json(&body),
            body,
        }
    } else {
        reply.decode()?
    };
    if let Some(node) = node {
        answer.json[NODE] = node;
    }

    if online.json {
        outln!("{}", answer.json);
    } else {
        outln!(
            "{} of queue {} removed",
            count(answer.body.messages),
            escape(&answer.body.name)
        );
        nodes::print_affected_nodes(&answer.json);
    }
    Ok(())
}

/// Returns the query that says whether a removal is forced, why, and by whom.
pub(crate) fn audit_query(force: bool, reason: Option<&str>, who: Option<String>) -> String {
    let who = reason.and(who.or_else(operator));
    query(&[
        ("force", force.then_some("true")),
        ("reason", reason),
        ("who", who.as_deref()),
    ])
}

/// Returns the operator's name for audit records, from the environment.
pub(crate) fn operator() -> Option<String> {
    ["PACKHORSE_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|who| !who.is_empty()))
}

pub(crate) fn queue_path(name: &str) -> String {
    format!("/api/v1/queues/{}", encode(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_for_paths_and_queries() {
        assert_eq!(
            queue_path("a/b ü&c=%"),
            "/api/v1/queues/a%2Fb%20%C3%BC%26c%3D%25"
        );
        assert_eq!(queue_path("plain-1._~"), "/api/v1/queues/plain-1._~");
    }
}
