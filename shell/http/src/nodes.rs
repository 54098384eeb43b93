//! Extends requests to the other nodes of a cluster (`docs/operations/cluster-view.md`).
//!
//! Handlers know only their own node. This layer runs a request on several nodes and combines the answers as JSON, so
//! fields of a newer node pass through.

mod answers;
mod calls;
mod changes;
mod explanations;
mod lists;
mod queue_deletion;
mod reach;
mod serving;
mod subscriptions;
pub(crate) mod survey;

pub(crate) use calls::{Nodes, SilentNodes};
pub(crate) use reach::Reach;
pub(crate) use serving::{FromNode, serve};

use crate::api::Shared;
use crate::problem::Problem;
use crate::request::{Parameters, invalid_parameter};
use answers::NodeAnswer;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use calls::Call;
use packhorse_api::nodes::{CLUSTER, NODE, split_id};
use packhorse_broker::MAX_MANAGEMENT_BYTES;
use percent_encoding::percent_decode_str;

/// Runs between the access check and the handler.
pub(crate) async fn extend(
    State(app): Shared,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let extensions = request.extensions();
    let route = extensions
        .get::<MatchedPath>()
        .map_or("", MatchedPath::as_str)
        .to_owned();
    let (is_forwarded, caller) = (
        extensions.get::<FromNode>().is_some(),
        extensions.get::<crate::access::Caller>(),
    );
    let (reach, principal) = match (Reach::of(request.method(), &route), caller) {
        (Some(reach), Some(caller)) if !is_forwarded => (reach, caller.principal().clone()),
        (None, _) if is_forwarded => {
            return Err(Problem::bad("not-forwardable", "ask that node directly"));
        }
        _ => return Ok(next.run(request).await),
    };
    let query = Parameters::of(request.uri());
    let on_all = query
        .get(CLUSTER)
        .map(|_| query.flag(CLUSTER))
        .transpose()?;
    let uri = with_parameter(
        &with_parameter(&path_and_query(request.uri()), CLUSTER, None),
        NODE,
        None,
    );
    *request.uri_mut() = uri.parse().map_err(|_| Problem::unexpected_reply())?;

    let nodes = Nodes::list(&app, &principal).await?;
    let (uri, owner) = take_owner(&nodes, &route, &uri);
    let target = match (query.get(NODE), &owner) {
        (Some(node), Some(owner)) if node != owner => {
            return Err(invalid_parameter(NODE, node, "the node in the id"));
        }
        (Some(node), _) if !nodes.contains(node) => {
            return Err(invalid_parameter(NODE, node, &nodes.choices()));
        }
        (node, owner) => node.or(owner.as_ref()),
    };
    if on_all == Some(true) && (target.is_some() || reach == Reach::One) {
        return Err(invalid_parameter(
            CLUSTER,
            "true",
            "omitted, because the request names something on one node",
        ));
    }
    let is_for_one = target.is_some() || on_all == Some(false);
    let remote = target.filter(|node| owner.is_some() || **node != app.node.name);
    // The nodes of a database find branches through it, which also tells whether a node that is down has any.
    let is_in_database = app.node.holder.get().is_some()
        && route.starts_with("/api/v1/transactions")
        && query.get("kind").is_none_or(|kind| kind != "local");
    if !nodes.is_alone() && !is_for_one && subscriptions::ends_some(request.method(), &route) {
        let call = Call {
            method: Method::DELETE,
            uri,
            ..Call::default()
        };
        let local =
            Box::pin(async { NodeAnswer::read(&app.node.name, next.run(request).await).await });
        let deletion = subscriptions::Deletion {
            is_forced: query.flag("force")?,
            needs_all: on_all == Some(true),
        };
        return Ok(deletion
            .run(&nodes, local, &route, &call)
            .await
            .into_response());
    }
    if !nodes.is_alone()
        && !is_for_one
        && let Some(queue) = queue_deletion::find(&nodes, request.method(), &route, &uri).await
    {
        let call = Call {
            method: Method::DELETE,
            uri,
            ..Call::default()
        };
        let local =
            Box::pin(async { NodeAnswer::read(&app.node.name, next.run(request).await).await });
        let deletion = subscriptions::Deletion {
            is_forced: query.flag("force")?,
            needs_all: on_all == Some(true),
        };
        return Ok(deletion
            .delete_queue(&nodes, local, &queue, &call)
            .await
            .into_response());
    }
    if reach == Reach::Change && !nodes.is_alone() && remote.is_none() && on_all != Some(true) {
        return Ok(changes::on_this_node(
            NodeAnswer::read(&app.node.name, next.run(request).await).await,
        ));
    }
    let stays_here =
        (is_for_one && reach != Reach::Change) || is_in_database || reach == Reach::One;
    if nodes.is_alone() || (remote.is_none() && stays_here) {
        return Ok(next.run(request).await);
    }

    let (mut head, body) = request.into_parts();
    let limit = if route.ends_with("{sequence}/retry") {
        MAX_MANAGEMENT_BYTES
    } else {
        crate::arguments::BODY_BYTES
    };
    let body = crate::upload::read_limited(body, limit).await?;
    let text = str::from_utf8(&body)
        .map_err(|_| Problem::bad("invalid-body", "the body must be UTF-8"))?;
    let mut call = Call {
        method: head.method.clone(),
        uri,
        body: text.into(),
        content_type: content_type(&head.headers),
    };
    if let Some(node) = remote {
        if let Some(after) = query
            .get("after")
            .and_then(|after| after.strip_suffix(&format!("@{node}")))
        {
            call.uri = with_parameter(&call.uri, "after", Some(after));
        }
        return Ok(nodes.ask(node, &call).await.labeled().into_response());
    }
    if reach == Reach::Change {
        changes::prepare(&route, &mut call)?;
        head.uri = call.uri.parse().map_err(|_| Problem::unexpected_reply())?;
    }
    let request = Request::from_parts(head, body.into());
    let local = Box::pin(async { NodeAnswer::read(&app.node.name, next.run(request).await).await });
    let answer = match reach {
        Reach::Sum(figures) => answers::sum(nodes.ask_all(local, &call).await, figures),
        Reach::Status => answers::status(nodes.ask_all(local, &call).await),
        Reach::Explanation => explanations::combine(nodes.ask_all(local, &call).await),
        Reach::Names => lists::unite(nodes.ask_all(local, &call).await),
        Reach::Merged(list, figures) => lists::merge(
            nodes.ask_all(local, &call).await,
            list,
            figures,
            query.limit()?,
        ),
        Reach::Chained(list) => lists::chain(&nodes, local, &call, list, &query).await?,
        Reach::Change => changes::combine(nodes.ask_all(local, &call).await, &call),
        Reach::Anywhere | Reach::One => match local.await {
            here if here.status != 404 => here,
            here if names_sequence(&route, &call.uri) => {
                here.with_note("for another node, write SEQUENCE@NODE")
            }
            here => answers::locate(nodes.ask_all(Box::pin(async { here }), &call).await),
        },
    };
    Ok(answer.into_response())
}

fn path_and_query(uri: &Uri) -> String {
    uri.path_and_query()
        .map_or("/", |text| text.as_str())
        .into()
}

fn content_type(headers: &axum::http::HeaderMap) -> String {
    headers
        .get(axum::http::header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default()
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
    Some((
        index,
        percent_decode_str(uri.split(['/', '?']).nth(index)?)
            .decode_utf8_lossy()
            .into(),
    ))
}

/// Each node numbers its own messages, so a sequence number must never be tried on another.
fn names_sequence(route: &str, uri: &str) -> bool {
    segment(route, uri, "{sequence}").is_some_and(|(_, text)| text.parse::<u64>().is_ok())
}

/// Removes the node from an id such as `7@b`, in the path or in the filter by connection, and returns it too.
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
    let segments = path
        .split('/')
        .enumerate()
        .map(|(at, segment)| if at == index { id } else { segment });
    (
        Vec::from_iter(segments).join("/") + query,
        Some(node.into()),
    )
}

/// Returns the status of each other node that answers, for metrics.
pub(crate) async fn statuses(nodes: &Nodes) -> Vec<(String, Option<serde_json::Value>)> {
    let call = Call {
        method: Method::GET,
        uri: "/api/v1/status".into(),
        ..Call::default()
    };
    let answers = nodes.ask_others("", &call).await.into_iter();
    answers
        .map(|answer| (answer.node, (answer.status == 200).then_some(answer.body)))
        .collect()
}
