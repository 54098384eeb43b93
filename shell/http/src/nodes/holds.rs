//! Takes a [hold](HoldRequest) on all nodes, so that copies of them have each message once.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use crate::api::{App, refusal};
use crate::problem::Problem;
use axum::Json;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use packhorse_access::Principal;
use packhorse_broker::{Command, HoldRequest, HoldStep, NetworkCommand, NetworkReply, Reply};
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Only other nodes can request this path.
pub(super) const PATH: &str = "/hold";

/// How long messages wait for a client that has stalled or vanished.
const LEASE_MS: u32 = 10_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a node's answer, and for its moving messages. The leases of the other nodes
/// must outlast it.
const TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A hold of one queue, or of all, on every node.
pub(crate) struct ClusterHold {
    pub(crate) id: u64,
    /// Why the hold has failed on some nodes.
    pub(crate) errors: Vec<String>,
    nodes: Nodes,
    queue: Option<String>,
    /// The nodes that have answered all requests.
    reachable: Vec<String>,
    renewed: Instant,
}

impl ClusterHold {
    /// Refers to a hold without asking any node.
    pub(crate) fn with_id(nodes: Nodes, id: u64, queue: Option<String>) -> ClusterHold {
        let mut reachable = nodes.others.clone();
        if !nodes.is_alone() {
            reachable.insert(0, nodes.app.node.name.clone());
        }

        ClusterHold {
            id,
            errors: Vec::new(),
            nodes,
            queue,
            reachable,
            renewed: Instant::now(),
        }
    }

    /// Begins a hold, and waits for the messages that are between two nodes.
    pub(crate) async fn begin(nodes: Nodes, queue: Option<String>) -> ClusterHold {
        let started = Instant::now();
        let id = RandomState::new().hash_one(started);
        let mut hold = ClusterHold::with_id(nodes, id, queue);

        let mut unsettled = hold.ask(Method::POST).await;
        while !unsettled.is_empty() && hold.errors.is_empty() && started.elapsed() < TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            unsettled = hold.ask(Method::PUT).await;
        }

        for NodeAnswer { node, body, .. } in unsettled {
            hold.errors.push(format!(
                "node {node}: {} messages were still moving to other nodes (see `packhorse lane list`)",
                body["moving"]
            ));
        }
        hold
    }

    /// Extends the leases if that is due. A hold that has failed is left to expire.
    pub(super) async fn renew(&mut self) {
        if self.errors.is_empty() && self.renewed.elapsed() >= RENEWAL_INTERVAL {
            self.ask(Method::PUT).await;
        }
    }

    /// Ends the hold, and returns its errors. If there are none, no message has changed nodes.
    pub(crate) async fn end(mut self) -> Vec<String> {
        self.ask(Method::DELETE).await;
        self.errors
    }

    /// Runs a step on each node. Returns the answers of those that have moving messages.
    async fn ask(&mut self, method: Method) -> Vec<NodeAnswer> {
        let call = Call {
            method,
            body: json!({ "id": self.id, "queue": self.queue }).to_string(),
            ..Call::get(PATH)
        };
        let mut requests = Vec::new();
        for node in &self.reachable {
            requests.push(ask_node(&self.nodes, node, &call));
        }
        let mut answers = join_all(requests).await;
        self.renewed = Instant::now();

        for failure in answers.iter().filter(|answer| !answer.is_ok()) {
            if failure.is_unavailable() {
                self.reachable.retain(|node| *node != failure.node);
            }
            if !self.errors.contains(&failure.error()) {
                self.errors.push(failure.error());
            }
        }

        answers.retain(|answer| answer.is_ok() && answer.body["moving"] != 0);
        answers
    }
}

pub(super) async fn ask_node(nodes: &Nodes, node: &str, call: &Call) -> NodeAnswer {
    match tokio::time::timeout(TIMEOUT, nodes.ask(node, call)).await {
        Ok(answer) => answer,
        Err(_) => NodeAnswer::unavailable(node, format!("node {node} did not answer in time")),
    }
}

/// Runs the step that a node has asked this one for.
pub(super) async fn answer(
    app: &App,
    user: &Principal,
    method: &str,
    body: &str,
) -> Result<Response, Problem> {
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    let request = HoldRequest {
        id: body["id"].as_u64().unwrap_or_default(),
        queue: body["queue"].as_str().map(String::from),
        lease_ms: LEASE_MS,
        step: match method {
            "POST" => HoldStep::Begin,
            "PUT" => HoldStep::Renew,
            _ => HoldStep::End,
        },
    };

    let moving = match execute(app, user, request.clone()).await {
        Err(problem) if problem.status == StatusCode::FORBIDDEN => {
            execute_without_lease(app, user, request).await?
        }
        result => result?,
    };
    Ok(Json(json!({ "moving": moving })).into_response())
}

/// A user who may only browse delays no message, but still learns whether any has left.
async fn execute_without_lease(
    app: &App,
    user: &Principal,
    mut request: HoldRequest,
) -> Result<u64, Problem> {
    request.lease_ms = 0;
    match execute(app, user, request).await {
        Err(problem) if problem.code == "hold-lapsed" => Err(Problem::conflict(
            problem.code,
            "messages have changed nodes; preventing that needs the right manage on the queue",
        )),
        result => result,
    }
}

async fn execute(app: &App, user: &Principal, request: HoldRequest) -> Result<u64, Problem> {
    let command = Command::As {
        user: user.clone(),
        command: Box::new(Command::Network(NetworkCommand::Hold(Box::new(request)))),
    };
    match app.ask(command).await? {
        Reply::Network(NetworkReply::Held { moving }) => Ok(moving),
        other => Err(refusal(other)),
    }
}
