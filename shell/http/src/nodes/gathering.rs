//! Finds the nodes that a command on a whole queue needs, and has the queue's home
//! [gather](MessageCommand::Gather) it.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::holds::ask_node;
use crate::api::{App, refusal};
use crate::problem::Problem;
use crate::service::{PREFIX, encode};
use axum::Json;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use packhorse_access::Principal;
use packhorse_broker::{Command, MessageCommand, MessageReply, Placement, Reply};
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Only other nodes can request this path.
pub(super) const PATH: &str = "/gathering";

/// How many nodes are asked in turn for a home that is changing nodes.
const MAX_ATTEMPTS: u32 = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default, Serialize, Deserialize)]
struct Request {
    id: u64,
    queue: String,
}

/// A [`Placement`] with the names of its nodes.
#[derive(Serialize, Deserialize)]
#[serde(tag = "placement", rename_all = "snake_case")]
enum Found {
    Spread,
    Homeless,
    Named { home: String, is_leased: bool },
    Gathered,
}

/// Where a command finds the messages of a queue.
pub(super) enum Location {
    Home(Gathering),
    /// The command needs all nodes.
    Spread,
    /// The queue has no confirmed messages on a node that is missing.
    Homeless,
}

/// Keeps a queue gathered at its home until it is dropped.
pub(super) struct Gathering {
    pub(super) home: String,
    nodes: Nodes,
    call: Call,
}

impl Drop for Gathering {
    fn drop(&mut self) {
        self.call.method = Method::DELETE;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.nodes.ask(&self.home, &self.call));
        }
    }
}

/// Returns the error of a request that has changed nothing, because it lacks a node.
pub(super) fn not_carried_out(missing: &NodeAnswer) -> Problem {
    let detail = format!("carried out on no node; {}", missing.error());
    Problem::unavailable("cluster-incomplete", detail)
}

/// Finds a queue's home and gathers the queue. Fails if the home or one of its borrowers is missing.
pub(super) async fn locate(nodes: &Nodes, queue: &str) -> Result<Location, Problem> {
    let request = Request {
        id: RandomState::new().hash_one(Instant::now()),
        queue: queue.into(),
    };
    let call = Call {
        method: Method::POST,
        body: packhorse_api::to_json(&request).to_string(),
        ..Call::get(PATH)
    };

    let mut node = nodes.app.node.name.clone();
    let mut is_empty = false;
    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 1 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }

        let answer = ask_node(nodes, &node, &call).await;
        match answer.status {
            200 => {}
            // The request itself reports a missing queue or right.
            400..500 => break,
            _ if is_empty && answer.is_unavailable() => return Ok(Location::Homeless),
            _ => return Err(not_carried_out(&answer)),
        }

        match Found::deserialize(&answer.body).map_err(|_| Problem::unexpected_reply())? {
            Found::Spread => break,
            Found::Homeless => return Ok(Location::Homeless),
            Found::Named { home, is_leased } => {
                node = home;
                is_empty = is_leased;
            }
            Found::Gathered => {
                return Ok(Location::Home(Gathering {
                    home: node,
                    nodes: nodes.clone(),
                    call,
                }));
            }
        }
    }
    Ok(Location::Spread)
}

/// Returns the nodes that answer now, and the failures of the others.
pub(super) async fn roll_call(nodes: &Nodes, queue: &str) -> (Nodes, Vec<NodeAnswer>) {
    let call = Call::get(&format!("{PREFIX}/queues/{}", encode(queue)));
    let mut missing = nodes.ask_others("", &call).await;
    missing.retain(|answer| answer.status >= 500);

    let mut present = nodes.clone();
    present
        .others
        .retain(|node| !missing.iter().any(|answer| answer.node == *node));
    (present, missing)
}

/// Begins or ends the gathering that a node has asked this one for.
pub(super) async fn answer(
    app: &App,
    user: &Principal,
    method: &str,
    body: &str,
) -> Result<Response, Problem> {
    let Request { id, queue } = serde_json::from_str(body).unwrap_or_default();
    let command = Command::As {
        user: user.clone(),
        command: Box::new(Command::Messages {
            queue: queue.clone(),
            command: match method {
                "POST" => MessageCommand::Gather(id),
                _ => MessageCommand::EndGathering(id),
            },
        }),
    };

    let (placement, node) = match app.ask(command).await? {
        Reply::Messages(MessageReply::Placement { placement, node }) => (placement, node),
        Reply::Messages(MessageReply::Done { .. }) => {
            return Ok(Json(serde_json::json!({})).into_response());
        }
        other => return Err(refusal(other)),
    };
    let found = match placement {
        Placement::Spread => Found::Spread,
        Placement::Homeless => Found::Homeless,
        Placement::Gathered => Found::Gathered,
        Placement::Named { is_leased, .. } => Found::Named {
            home: node.unwrap_or_default(),
            is_leased,
        },
        Placement::Incomplete { .. } => {
            let detail = match node {
                Some(node) => format!(
                    "queue {queue:?} has lent messages to node {node}, which does not answer"
                ),
                None => format!("the messages of queue {queue:?} did not reach its home in time"),
            };
            return Err(Problem::unavailable("queue-not-gathered", detail));
        }
    };
    Ok(Json(found).into_response())
}
