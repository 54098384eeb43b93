//! Sends requests to other nodes (`docs/formats/management.md`).

use super::answers::NodeAnswer;
use super::deadlines::{self, Probe, Snapshot};
use crate::api::{App, ready};
use crate::problem::Problem;
use crate::service::PREFIX;
use axum::http::Method;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use packhorse_access::{Access, Principal, Token};
use packhorse_broker::{
    Command, MAX_MANAGEMENT_BYTES, ManagementCommand, ManagementReply, NoResponse, Reply,
};
use packhorse_model::{ShardId, SortedSet};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const READ_TIMEOUT_MS: u64 = 2_000;
/// The timeout for requests that read messages.
const SCAN_TIMEOUT_MS: u64 = 8_000;
/// The timeout for changes: above the longest wait for an operation, and below the time limit of a
/// request.
const CHANGE_TIMEOUT_MS: u64 = 25_000;
/// How long a read waits for a sign of life from a node that did not answer the last one.
const SILENT_TIMEOUT: Duration = Duration::from_millis(250);
/// Stands for the nodes that a joining node does not know yet.
const UNNAMED: &str = "(others)";
const UNREADABLE: &str = "sent a response that cannot be read";

/// A request to the API.
#[derive(Clone, Default)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) uri: String,
    pub(super) content_type: String,
    pub(super) body: String,
}

impl Call {
    pub(super) fn get(uri: &str) -> Call {
        Call {
            method: Method::GET,
            uri: uri.into(),
            ..Call::default()
        }
    }

    /// Returns whether the ids in the answer need the name of their node. No request takes the id of
    /// a queue or a transaction, and that of a lane is unique in the cluster.
    fn has_local_ids(&self) -> bool {
        let path = self.uri.split('?').next().unwrap_or_default();
        let segments = Vec::from_iter(path.trim_start_matches(PREFIX).split('/'));
        !matches!(
            segments[..],
            ["", "queues", _] | ["", "transactions" | "lanes", ..]
        )
    }

    fn timeout_ms(&self) -> u64 {
        if !self.method.is_safe() || super::parameter(&self.uri, "wait").is_some() {
            CHANGE_TIMEOUT_MS
        } else if [
            "/messages",
            "/dead-letters",
            "/trace?",
            super::previews::PATH,
        ]
        .iter()
        .any(|part| self.uri.contains(part))
        {
            SCAN_TIMEOUT_MS
        } else {
            READ_TIMEOUT_MS
        }
    }
}

/// The nodes that did not answer their last read.
#[derive(Default)]
pub(crate) struct SilentNodes(Mutex<SortedSet<String>>);

impl SilentNodes {
    fn lock(&self) -> MutexGuard<'_, SortedSet<String>> {
        self.0.lock().expect("a panic ends the process")
    }
}

/// The other nodes of the cluster, and the user in whose name they are asked.
#[derive(Clone)]
pub(crate) struct Nodes {
    pub(super) app: Arc<App>,
    pub(super) principal: Principal,
    pub(super) others: Vec<String>,
}

impl Nodes {
    pub(crate) async fn list(app: &Arc<App>, principal: &Principal) -> Result<Nodes, Problem> {
        let others = other_node_names(app).await?;
        Ok(Nodes {
            app: Arc::clone(app),
            principal: principal.clone(),
            others,
        })
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.others.is_empty()
    }

    /// Returns the name of this node, and then those of the others.
    pub(super) fn all(&self) -> Vec<String> {
        let mut names = vec![self.app.node.name.clone()];
        names.extend_from_slice(&self.others);
        names
    }

    pub(super) fn contains(&self, node: &str) -> bool {
        node == self.app.node.name || self.others.iter().any(|other| other == node)
    }

    /// Lists the valid values of the parameter `node`, for an error message.
    pub(super) fn choices(&self) -> String {
        let mut text = format!("one of the nodes {}", self.app.node.name);
        for node in &self.others {
            text += ", ";
            text += node;
        }
        text
    }

    /// Returns the answer of this node, and then those of the others.
    pub(super) async fn ask_all(
        &self,
        local: BoxFuture<'_, NodeAnswer>,
        call: &Call,
    ) -> Vec<NodeAnswer> {
        let mut answers = vec![local];
        for node in &self.others {
            answers.push(self.ask(node, call));
        }
        join_all(answers).await
    }

    /// Asks the other nodes whose names follow `after`.
    pub(super) async fn ask_others(&self, after: &str, call: &Call) -> Vec<NodeAnswer> {
        let later = self.others.iter().filter(|node| node.as_str() > after);
        join_all(Vec::from_iter(later.map(|node| self.ask(node, call)))).await
    }

    fn request(&self, call: &Call) -> Value {
        json!({
            "method": call.method.as_str(),
            "uri": call.uri,
            "content_type": call.content_type,
            "body": call.body,
            "node": self.app.node.name,
            "user": self.principal.for_other_node(),
            "account": account_digest(&self.app.node.access(), &self.principal),
        })
    }

    /// Sends a request whose successful response is not JSON.
    pub(super) async fn ask_bytes(&self, node: &str, call: &Call) -> Result<Bytes, NodeAnswer> {
        let app = Arc::clone(&self.app);
        match exchange(app, node.into(), CHANGE_TIMEOUT_MS, self.request(call)).await {
            Ok(payload) if payload.starts_with(&200_u16.to_be_bytes()) => Ok(payload.slice(2..)),
            failure => {
                let is_read = true;
                Err(read_answer(node.into(), failure, is_read))
            }
        }
    }

    pub(super) fn ask(&self, node: &str, call: &Call) -> BoxFuture<'static, NodeAnswer> {
        let app = Arc::clone(&self.app);
        let node = node.to_owned();
        let is_read = call.method.is_safe();
        let has_local_ids = call.has_local_ids();
        let is_removal = deadlines::is_removal(call.method.as_str(), &call.uri);
        let uri = call.uri.clone();
        let request = self.request(call);

        let timeout_ms = call.timeout_ms();
        let is_silent = is_read && app.node.silent.lock().contains(&node);

        Box::pin(async move {
            let answer = if is_removal {
                ask_to_remove(app, node, request, &uri).await
            } else if is_silent && !probe(&app, &node).await {
                read_answer(node, Err(NoResponse::Unanswered), is_read)
            } else {
                let result = exchange(app, node.clone(), timeout_ms, request).await;
                read_answer(node, result, is_read)
            };

            if has_local_ids {
                answer.with_qualified_ids()
            } else {
                answer
            }
        })
    }
}

async fn other_node_names(app: &App) -> Result<Vec<String>, Problem> {
    // A gateway that is embedded without the runtime gets no commands for clusters.
    if app.node.monitoring.get().is_none() || ready(app).is_err() {
        return Ok(Vec::new());
    }

    let command = Command::Management(ManagementCommand::Nodes);
    match app.ask(command).await? {
        Reply::Management(ManagementReply::Nodes { names, is_joining }) => Ok(if is_joining {
            vec![UNNAMED.into()]
        } else {
            names
        }),
        other => Err(crate::api::refusal(other)),
    }
}

/// Decodes the response of a node, or explains why there is none.
fn read_answer(node: String, result: Result<Bytes, NoResponse>, is_read: bool) -> NodeAnswer {
    let why = match result {
        Ok(payload) => match decode(&payload) {
            Some((status, body)) => return NodeAnswer::new(&node, status, body),
            None => UNREADABLE,
        },
        Err(_) if node == UNNAMED => "cannot be asked before this node has joined its cluster",
        Err(NoResponse::Unreachable) => "is unreachable",
        Err(NoResponse::Busy) => "has too many requests of other nodes",
        Err(NoResponse::TooLarge) => {
            &format!("takes at most {MAX_MANAGEMENT_BYTES} bytes from another node")
        }
        Err(NoResponse::Unanswered) if is_read => "did not answer in time",
        Err(NoResponse::Unanswered) => {
            "did not answer in time, and may still carry out the request"
        }
    };
    NodeAnswer::unavailable(&node, format!("node {node} {why}"))
}

/// Sends a request with a [deadline](deadlines). Once this returns, the request cannot begin.
async fn ask_to_remove(app: Arc<App>, node: String, mut request: Value, uri: &str) -> NodeAnswer {
    let window_ms = deadlines::WINDOW.as_millis() as u64;
    let probe = json!(Probe::for_removal(uri));
    let response = exchange(Arc::clone(&app), node.clone(), window_ms, probe).await;

    let is_read = true;
    let probed = read_answer(node.clone(), response, is_read);
    if probed.status >= 500 {
        return probed;
    }

    let expiry = tokio::time::sleep(deadlines::WINDOW);
    let Ok(snapshot) = Snapshot::deserialize(&probed.body) else {
        return NodeAnswer::unavailable(&node, format!("node {node} {UNREADABLE}"));
    };
    snapshot.attach_to(&mut request);

    let result = exchange(app, node.clone(), CHANGE_TIMEOUT_MS, request).await;
    if result == Err(NoResponse::Unanswered) {
        expiry.await;
    }

    let is_read = false;
    read_answer(node, result, is_read)
}

/// Returns whether a node promptly answers an empty request. The request continues after the wait,
/// so that a slow node also stops counting as silent.
async fn probe(app: &Arc<App>, node: &str) -> bool {
    let task = tokio::spawn(exchange(
        Arc::clone(app),
        node.into(),
        READ_TIMEOUT_MS,
        json!({}),
    ));
    tokio::time::timeout(SILENT_TIMEOUT, task).await.is_ok()
}

/// Sends one request to a node, and records whether that node is silent.
async fn exchange(
    app: Arc<App>,
    node: String,
    timeout_ms: u64,
    request: Value,
) -> Result<Bytes, NoResponse> {
    let ask = ManagementCommand::Ask {
        node: node.clone(),
        timeout_ms,
        payload: request.to_string().into(),
    };
    let result = match command(&app, ask, Duration::from_millis(timeout_ms + 1000)).await {
        Some(ManagementReply::Response(result)) => result,
        _ => Err(NoResponse::Unanswered),
    };
    if result == Err(NoResponse::Unanswered) {
        app.node.silent.lock().insert(node);
    } else {
        app.node.silent.lock().remove(&node);
    }
    result
}

pub(super) async fn command(
    app: &App,
    command: ManagementCommand,
    timeout: Duration,
) -> Option<ManagementReply> {
    let command = Command::Management(command);
    match app.gateway.begin(ShardId(0), command).finish(timeout).await {
        Ok(Reply::Management(reply)) => Some(reply),
        _ => None,
    }
}

fn decode(payload: &[u8]) -> Option<(u16, Value)> {
    let (status, body) = payload.split_first_chunk()?;
    Some((
        u16::from_be_bytes(*status),
        serde_json::from_slice(body).ok().filter(Value::is_object)?,
    ))
}

/// Identifies a user's role and credentials. Until a conflict is resolved, one name can mean
/// different people on two nodes.
pub(super) fn account_digest(access: &Access, principal: &Principal) -> Option<String> {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
    };
    let user = access.account(principal).ok()??;
    let password = user
        .password
        .as_ref()
        .map_or("", |password| &password.argon2id);

    let tokens = String::from_iter(user.tokens.values().map(|token| hex(&token.digest)));
    let account = format!("{} {password} {tokens}", user.role);
    Some(hex(&Token::digest(&account)))
}
