//! Extends requests to the other nodes of a cluster (`docs/operations/cluster-view.md`).
//!
//! Handlers know only their own node. This module runs a request on several nodes and combines the
//! answers as JSON, so fields of a newer node pass through.

mod answers;
pub(crate) mod behind;
mod calls;
mod changes;
mod deadlines;
mod deletion;
mod downloads;
mod explanations;
mod gathering;
mod holds;
mod lists;
mod missing;
pub(crate) mod previews;
mod reach;
mod replays;
mod restoration;
mod serving;
mod streams;
pub(crate) mod survey;
mod whole_queue;

pub(crate) use calls::{Nodes, SilentNodes};
pub(crate) use explanations::NODE_UNKNOWN;
pub(crate) use holds::ClusterHold;
pub(crate) use reach::Reach;
pub(crate) use serving::{FromNode, serve};
pub(crate) use streams::Streams;

use crate::messages::QueueHandle;
use crate::problem::Problem;
use crate::request::{Parameters, invalid_parameter};
use crate::service::{Invocation, Output};
use crate::transactions::forward;
use answers::NodeAnswer;
use axum::http::{Method, Uri};
use calls::Call;
use futures_util::future::BoxFuture;
use packhorse_api::messages::Explanation;
use packhorse_api::nodes::{CLUSTER, NODE, split_id};
use packhorse_api::queues::Queue;
use packhorse_broker::{Command, MAX_MANAGEMENT_BYTES};
use percent_encoding::percent_decode_str;
use std::sync::Arc;

/// Runs an admitted invocation on the nodes that it concerns.
pub(crate) async fn run(invocation: Invocation) -> Output {
    let app = Arc::clone(invocation.app());
    let notice = behind::Notice::for_invocation(&invocation);

    let output = extend(invocation).await.unwrap_or_else(Output::from);
    match notice {
        Some(notice) => behind::name_nodes(&app, notice, output).await,
        None => output,
    }
}

/// Runs an invocation on this node. The nodes of a database find branches through it.
async fn run_locally(invocation: Invocation) -> Output {
    if forward::applies_to(&invocation) {
        let output = forward::include_other_nodes(invocation).await;
        return output.unwrap_or_else(Output::from);
    }
    invocation.run_handler().await
}

/// Runs this node's part of a request whose answers are combined, here or on another node.
async fn run_for_merging(invocation: Invocation) -> Output {
    if invocation.method != Method::POST {
        return run_locally(invocation).await;
    }

    let uri = path_and_query(&invocation.uri);
    missing::mark(run_locally(invocation).await, &uri)
}

/// Decides which nodes run an invocation.
async fn extend(mut invocation: Invocation) -> Result<Output, Problem> {
    let route = invocation.route().path;
    let reach = Reach::of(&invocation.method, route);
    if invocation.is_forwarded() {
        return match reach {
            Some(Reach::Download) => Ok(streams::mark(run_locally(invocation).await)),
            Some(_) => Ok(run_for_merging(invocation).await),
            None => Err(Problem::bad("not-forwardable", "ask that node directly")),
        };
    }

    let principal = invocation.caller().map(|caller| caller.principal().clone());
    let (Some(reach), Some(principal)) = (reach, principal) else {
        return Ok(run_locally(invocation).await);
    };

    let query = Parameters::of(&invocation.uri);
    let on_all = match query.get(CLUSTER) {
        Some(_) => Some(query.flag(CLUSTER)?),
        None if reach::defaults_to_all(route, &query) && query.get(NODE).is_none() => Some(true),
        None => None,
    };

    // Handlers reject parameters that they do not know.
    let uri = with_parameter(&path_and_query(&invocation.uri), CLUSTER, None);
    let uri = with_parameter(&uri, NODE, None);
    invocation.uri = uri.parse().map_err(|_| Problem::unexpected_reply())?;

    let app = Arc::clone(invocation.app());
    let nodes = Nodes::list(&app, &principal).await?;
    let (uri, owner) = take_owner(&nodes, route, &uri);
    let scope = Scope::new(&nodes, reach, on_all, query.get(NODE), owner.as_ref())?;
    if nodes.is_alone() {
        return Ok(run_locally(invocation).await);
    }

    let cluster_request = ClusterRequest {
        nodes,
        route: route.into(),
        reach,
        scope,
        uri,
        query,
    };
    cluster_request.run(invocation).await
}

/// The nodes that a request asks for.
struct Scope {
    /// The request has `cluster=true`.
    needs_all: bool,
    /// The request names a node, or has `cluster=false`.
    is_for_one: bool,
    /// The node to forward the request to.
    remote: Option<String>,
}

impl Scope {
    /// `on_all` and `named` are the parameters `cluster` and `node`. `owner` is the node in an id
    /// such as `7@b`.
    fn new(
        nodes: &Nodes,
        reach: Reach,
        on_all: Option<bool>,
        named: Option<&String>,
        owner: Option<&String>,
    ) -> Result<Scope, Problem> {
        if let Some(node) = named {
            if owner.is_some_and(|owner| owner != node) {
                return Err(invalid_parameter(NODE, node, "the node in the id"));
            }
            if !nodes.contains(node) {
                return Err(invalid_parameter(NODE, node, &nodes.choices()));
            }
        }

        let target = named.or(owner);
        let needs_all = on_all == Some(true);
        if needs_all && (target.is_some() || matches!(reach, Reach::One)) {
            let rule = "omitted, because the request names something on one node";
            return Err(invalid_parameter(CLUSTER, "true", rule));
        }

        // An id with a node is forwarded even to this node, because the route was matched with
        // `@NODE` in its path.
        let remote = target.filter(|node| owner.is_some() || **node != nodes.app.node.name);
        Ok(Scope {
            needs_all,
            is_for_one: target.is_some() || on_all == Some(false),
            remote: remote.cloned(),
        })
    }
}

/// A request at a node of a cluster, for a route that extends to the other nodes.
struct ClusterRequest {
    nodes: Nodes,
    route: String,
    reach: Reach,
    scope: Scope,
    /// The URI for other nodes, without the parts that select a node.
    uri: String,
    /// The query as the client sent it.
    query: Parameters,
}

impl ClusterRequest {
    async fn run(&self, invocation: Invocation) -> Result<Output, Problem> {
        if matches!(self.reach, Reach::Download) {
            return downloads::run(self, invocation).await;
        }
        let method = invocation.method.clone();
        if deletion::is_shared(self, &method).await {
            let answer = deletion::run(self, invocation).await?;
            return Ok(answer.into());
        }

        let scope = &self.scope;
        if scope.remote.is_none() && !self.is_replay() {
            if matches!(self.reach, Reach::Change) && !scope.needs_all && !self.is_for_whole_queue()
            {
                return Ok(changes::on_this_node(self.run_here(invocation).await).into());
            }
            if self.stays_here() {
                return Ok(run_locally(invocation).await);
            }
        }

        Ok(self.forward(invocation).await?.into())
    }

    /// Returns the name of this node.
    fn here(&self) -> &str {
        &self.nodes.app.node.name
    }

    fn is_for_whole_queue(&self) -> bool {
        matches!(self.reach, Reach::Change)
            && !self.scope.is_for_one
            && whole_queue::covers(&self.route)
    }

    /// Returns whether the request begins a replay, whose body says which nodes must run it.
    fn is_replay(&self) -> bool {
        self.route.ends_with("/replay")
    }

    /// Returns a future that runs the handler of this node.
    fn run_here(&self, invocation: Invocation) -> BoxFuture<'_, NodeAnswer> {
        Box::pin(async move {
            let output = run_for_merging(invocation).await;
            NodeAnswer::of(&self.nodes.app.node.name, output).await
        })
    }

    /// Returns whether this node's handler gives the whole answer.
    fn stays_here(&self) -> bool {
        // The nodes of a database find branches through it, which also tells whether a node that is
        // down has any.
        let is_in_database = self.nodes.app.node.holder.get().is_some()
            && self.route.starts_with("/api/v1/transactions")
            && self.query.get("kind").is_none_or(|kind| kind != "local");
        let is_limited_to_here = self.scope.is_for_one && !matches!(self.reach, Reach::Change);

        is_limited_to_here || is_in_database || matches!(self.reach, Reach::One)
    }

    /// Reads the body, and sends the request to the node that it names, or else to all.
    async fn forward(&self, mut invocation: Invocation) -> Result<NodeAnswer, Problem> {
        let body = std::mem::take(&mut invocation.body);
        let limit = if self.route.ends_with("{sequence}/retry") {
            MAX_MANAGEMENT_BYTES
        } else {
            crate::arguments::BODY_BYTES
        };
        let body = crate::upload::read_limited(body, limit).await?;
        let text = str::from_utf8(&body)
            .map_err(|_| Problem::bad("invalid-body", "the body must be UTF-8"))?;
        let mut call = Call {
            method: invocation.method.clone(),
            uri: self.uri.clone(),
            body: text.into(),
            content_type: invocation.content_type.clone(),
        };

        if self.is_replay()
            && let Some(answer) = replays::run(self, &call).await?
        {
            return Ok(answer);
        }

        if let Some(node) = &self.scope.remote {
            if let Some(cursor) = self.query.get("after")
                && let Some(after) = cursor.strip_suffix(&format!("@{node}"))
            {
                call.uri = with_parameter(&call.uri, "after", Some(after));
            }
            return Ok(self.nodes.ask(node, &call).await.labeled());
        }

        if self.is_for_whole_queue() {
            return whole_queue::run(self, invocation, call).await;
        }
        if matches!(self.reach, Reach::Change) {
            changes::prepare(&self.route, &mut call)?;
            invocation.uri = call.uri.parse().map_err(|_| Problem::unexpected_reply())?;
        }

        invocation.body = body.into();
        let local = self.run_here(invocation);
        if self.is_replay() {
            return Ok(local.await);
        }
        self.combine(local, &call).await
    }

    /// Asks the nodes, and combines their answers as the route's [`Reach`] says.
    async fn combine(
        &self,
        local: BoxFuture<'_, NodeAnswer>,
        call: &Call,
    ) -> Result<NodeAnswer, Problem> {
        let nodes = &self.nodes;
        Ok(match self.reach {
            Reach::Sum(statistics) => answers::sum(nodes.ask_all(local, call).await, statistics),
            Reach::Status => answers::status(nodes.ask_all(local, call).await),
            Reach::Explanation => explanations::combine(nodes.ask_all(local, call).await),
            Reach::Names => lists::unite(nodes.ask_all(local, call).await),
            Reach::Merged(list, statistics) => {
                let answers = nodes.ask_all(local, call).await;
                lists::merge(answers, list, statistics, self.query.limit()?)
            }
            Reach::Chained(list) => lists::chain(nodes, local, call, list, &self.query).await?,
            Reach::Trace => lists::join_traces(nodes.ask_all(local, call).await),
            Reach::Restorable => lists::join_removals(nodes.ask_all(local, call).await),
            Reach::Change if self.route.ends_with("/restore") => {
                restoration::run(self, local, call).await?
            }
            Reach::Change => changes::combine(nodes.ask_all(local, call).await, call),
            Reach::Anywhere | Reach::One | Reach::Download => {
                let here = local.await;
                // A message that has left this node may since have returned on another.
                let may_be_outdated =
                    here.left_ms().is_some() && !names_sequence(&self.route, &call.uri);
                if here.status != 404 && !may_be_outdated {
                    here
                } else if names_sequence(&self.route, &call.uri) {
                    here.with_note("for another node, write SEQUENCE@NODE")
                } else {
                    answers::locate(nodes.ask_all(Box::pin(async { here }), call).await)
                }
            }
        })
    }
}

fn path_and_query(uri: &Uri) -> String {
    uri.path_and_query()
        .map_or("/", |text| text.as_str())
        .into()
}

/// Replaces or removes a parameter of the query.
fn with_parameter(uri: &str, key: &str, value: Option<&str>) -> String {
    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    let added = value.map(|value| {
        form_urlencoded::Serializer::new(String::new())
            .append_pair(key, value)
            .finish()
    });

    let is_kept =
        |pair: &&str| form_urlencoded::parse(pair.as_bytes()).any(|(name, _)| name != key);
    let query = Vec::from_iter(query.split('&').filter(is_kept).chain(added.as_deref())).join("&");
    if query.is_empty() {
        path.into()
    } else {
        format!("{path}?{query}")
    }
}

fn parameter(uri: &str, key: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(uri.split_once('?')?.1.as_bytes());
    pairs
        .find(|(name, _)| name == key)
        .map(|(_, value)| value.into())
}

/// Returns the position and the decoded text of the path segment for a placeholder of the route.
fn segment(route: &str, uri: &str, placeholder: &str) -> Option<(usize, String)> {
    let index = route.split('/').position(|part| part == placeholder)?;
    let encoded = uri.split(['/', '?']).nth(index)?;
    let text = percent_decode_str(encoded).decode_utf8_lossy();
    Some((index, text.into()))
}

/// Returns whether the path has a sequence number. Each node numbers its own messages, so that
/// number must never be tried on another node.
fn names_sequence(route: &str, uri: &str) -> bool {
    segment(route, uri, "{sequence}").is_some_and(|(_, text)| text.parse::<u64>().is_ok())
}

/// Removes the node from an id such as `7@b`, in the path or in the parameter `connection`. Returns
/// the new URI and that node.
fn take_owner(nodes: &Nodes, route: &str, uri: &str) -> (String, Option<String>) {
    let in_path = segment(route, uri, "{id}").or_else(|| segment(route, uri, "{sequence}"));
    let (index, text) = in_path.unzip();
    let text = text
        .or_else(|| parameter(uri, "connection"))
        .unwrap_or_default();
    let Some((id, node)) =
        split_id(&text).filter(|(_, node)| !nodes.is_alone() && nodes.contains(node))
    else {
        return (uri.into(), None);
    };
    let Some(index) = index else {
        return (
            with_parameter(uri, "connection", Some(id)),
            Some(node.into()),
        );
    };

    let (path, query) = uri.split_at(uri.find('?').unwrap_or(uri.len()));
    let mut segments: Vec<_> = path.split('/').collect();
    if let Some(segment) = segments.get_mut(index) {
        *segment = id;
    }
    (segments.join("/") + query, Some(node.into()))
}

/// Explains a queue as the API does, for all nodes.
pub(crate) async fn explain(nodes: &Nodes, name: &str) -> Result<Explanation, Problem> {
    let queue = QueueHandle {
        permanence: Default::default(),
        bounds: Default::default(),
        app: nodes.app.clone(),
        user: nodes.principal.clone(),
        name: name.into(),
    };
    let here = crate::messages::explain::explain(&queue, None);
    if nodes.is_alone() {
        return here.await;
    }

    let local = Box::pin(async { NodeAnswer::of_result(&nodes.app.node.name, here.await) });
    let call = Call::get(&format!(
        "/api/v1/queues/{}/explain",
        crate::service::encode(name)
    ));
    let mut body = explanations::combine(nodes.ask_all(local, &call).await).body;
    packhorse_api::nodes::widen(&mut body);
    packhorse_api::Response::from_json(&body).map_err(crate::service::unreadable)
}

/// Returns a queue with its statistics on this node, or with their sums over all nodes.
pub(crate) async fn queue(nodes: &Nodes, name: &str, on_all: bool) -> Option<Queue> {
    let lookup = Command::As {
        user: nodes.principal.clone(),
        command: Box::new(Command::QueueGet { name: name.into() }),
    };
    let here = crate::queues::read(&nodes.app, lookup).await;
    if nodes.is_alone() || !on_all {
        return here.ok();
    }

    let local = Box::pin(async { NodeAnswer::of_result(&nodes.app.node.name, here) });
    let call = Call::get(&format!("/api/v1/queues/{}", crate::service::encode(name)));
    let answers = nodes.ask_all(local, &call).await;

    let mut body = answers::sum(answers, reach::Statistics::of::<Queue>(&[])).body;
    packhorse_api::nodes::widen(&mut body);
    packhorse_api::Response::from_json(&body).ok()
}

/// Returns the status of each other node that answers, for metrics.
pub(crate) async fn statuses(nodes: &Nodes) -> Vec<(String, Option<serde_json::Value>)> {
    let call = Call::get("/api/v1/status");
    let answers = nodes.ask_others("", &call).await.into_iter();
    answers
        .map(|answer| (answer.node, (answer.status == 200).then_some(answer.body)))
        .collect()
}
