//! Extends the transaction routes to the other nodes of a database, so that a branch can be decided
//! at any of them.

use super::{shapes, xid};
use crate::access::Caller;
use crate::api::{App, Shared};
use crate::arguments::BODY_BYTES;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::{Gateway, Node};
use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use packhorse_access::{Channel, Principal};
use packhorse_api::field;
use packhorse_api::transactions::{Transaction, TransactionPage};
use packhorse_model::Xid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// A request that the asking node has authorized.
#[derive(Deserialize, Serialize)]
struct Forwarded {
    method: String,
    uri: String,
    body: String,
    user: Option<String>,
    node: String,
}

#[derive(Deserialize, Serialize)]
struct Answer {
    status: u16,
    body: Value,
}

impl Answer {
    async fn read(response: Response) -> Answer {
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX)
            .await
            .unwrap_or_default();
        Answer {
            status,
            body: serde_json::from_slice(&body).unwrap_or_default(),
        }
    }

    fn parse(text: Option<String>) -> Option<Answer> {
        serde_json::from_str(&text?).ok()
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let kind = if status.is_success() {
            "application/json"
        } else {
            "application/problem+json"
        };
        (status, [(header::CONTENT_TYPE, kind)], Json(self.body)).into_response()
    }
}

/// Forwards a request for a branch that is not here, and adds the other nodes' branches to a list.
pub(crate) async fn include_other_nodes(
    State(app): Shared,
    asked: ApiRequest,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let Some(holder) = app.node.holder.get() else {
        return Ok(next.run(request).await);
    };
    if asked.query.get("kind").is_some_and(|kind| kind == "local") {
        return Ok(next.run(request).await);
    }

    let (head, body) = request.into_parts();
    let too_large = |_| {
        let detail = format!("the limit is {BODY_BYTES} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
    };
    let body = to_bytes(body, BODY_BYTES).await.map_err(too_large)?;
    let forwarded = json!(Forwarded {
        method: head.method.to_string(),
        uri: head.uri.to_string(),
        body: String::from_utf8_lossy(&body).into(),
        user: asked.caller.principal().for_other_node(),
        node: app.node.name.clone(),
    });

    let local = next.run(Request::from_parts(head, body.into())).await;
    let unavailable = |detail| Problem::unavailable("node-unavailable", detail);
    let ask = async |xid| {
        holder
            .forward(xid, forwarded.to_string())
            .await
            .map_err(unavailable)
    };
    match (xid(&asked).ok(), local.status()) {
        (Some(xid), StatusCode::NOT_FOUND) => {
            let Some((node, answer)) = ask(Some(xid)).await?.pop() else {
                return Ok(local);
            };
            match Answer::parse(answer) {
                Some(answer) => Ok(answer.into_response()),
                None => Err(unavailable(format!(
                    "node {node:?} has the branch and does not answer; try again when it is back \
                     or adopted"
                ))),
            }
        }
        (None, StatusCode::OK) => {
            let mut page = Answer::read(local).await.body;
            match unless_unavailable(&app.node, ask(None)).await {
                Ok(others) => page = merge(page, others, asked.query.limit()?),
                Err(problem) => {
                    page[field!(TransactionPage.other_nodes_error)] = json!(problem.detail)
                }
            }
            Ok(Json(page).into_response())
        }
        _ => Ok(local),
    }
}

/// Merges the nodes' pages by XID. The result ends at the lowest of their cursors, because that
/// node may have more branches from there on.
fn merge(local: Value, others: Vec<(String, Option<String>)>, limit: usize) -> Value {
    let mut pages = vec![local];
    let mut unavailable = Vec::new();
    for (node, answer) in others {
        match Answer::parse(answer) {
            Some(Answer {
                status: 200,
                mut body,
            }) => {
                if let Some(branches) = body[field!(TransactionPage.transactions)].as_array_mut() {
                    for branch in branches {
                        branch[field!(Transaction.node)] = json!(node);
                    }
                }
                pages.push(body);
            }
            _ => unavailable.push(node),
        }
    }

    let parse = |xid: &Value| Xid::parse(xid.as_str()?).ok();
    let mut next = pages
        .iter()
        .filter_map(|page| parse(&page[field!(TransactionPage.next)]))
        .min();
    let mut branches: Vec<_> = pages
        .iter()
        .filter_map(|page| page[field!(TransactionPage.transactions)].as_array())
        .flatten()
        .collect();
    branches.retain(|branch| next.is_none() || parse(&branch[field!(Transaction.xid)]) <= next);
    branches.sort_by_cached_key(|branch| parse(&branch[field!(Transaction.xid)]));
    if branches.len() > limit {
        branches.truncate(limit);
        next = branches
            .last()
            .and_then(|last| parse(&last[field!(Transaction.xid)]));
    }

    let unavailable_nodes = if unavailable.is_empty() {
        None
    } else {
        Some(unavailable)
    };
    let mut page = packhorse_api::to_json(&TransactionPage {
        unavailable_nodes,
        ..shapes::page(Vec::new(), next)
    });

    // The branches stay JSON, because a newer node may report fields that this one does not know.
    page[field!(TransactionPage.transactions)] = branches.into_iter().cloned().collect();
    page
}

/// Runs a request from [`LeaseHolder::forward`](crate::LeaseHolder::forward) on this node alone.
pub async fn answer_forwarded(
    gateway: Arc<Gateway>,
    node: Arc<Node>,
    request: &str,
) -> Option<String> {
    let Forwarded {
        method,
        uri,
        body,
        user,
        node: origin,
    } = serde_json::from_str(request).ok()?;

    let request = Request::builder()
        .method(&*method)
        .uri(uri)
        .header(header::CONTENT_TYPE, "application/json");
    let (mut head, body) = request.body(Body::from(body)).ok()?.into_parts();
    let principal = match user {
        Some(name) => node.access().principal_from_node(&name)?,
        None => Principal::Guest(None),
    };

    let channel = Channel {
        peer: format!("node {origin}").into(),
        ..Channel::default()
    };
    let caller = Caller::new(principal, node.accounts(), &channel, &head);
    head.extensions.insert(caller);

    let router: axum::Router =
        crate::routes::transactions().with_state(Arc::new(App { gateway, node }));
    let Ok(response) = TowerToHyperService::new(router)
        .call(Request::from_parts(head, body))
        .await;
    serde_json::to_string(&Answer::read(response).await).ok()
}
