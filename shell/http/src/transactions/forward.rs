//! Extends the transaction routes to the other nodes of a database, so that a branch can be decided
//! at any of them.

use super::{shapes, xid};
use crate::access::Caller;
use crate::api::App;
use crate::arguments::BODY_BYTES;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use crate::request::Parameters;
use crate::service::{Content, Invocation, Output, PREFIX, router};
use crate::{Gateway, Node, routes};
use axum::body::to_bytes;
use axum::http::{Request, StatusCode, Uri, header};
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
    /// Without the [`PREFIX`].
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
    async fn of(output: Output) -> Answer {
        Answer {
            status: output.status.as_u16(),
            body: output.content.into_json().await,
        }
    }

    fn parse(text: Option<String>) -> Option<Answer> {
        serde_json::from_str(&text?).ok()
    }
}

impl From<Answer> for Output {
    fn from(answer: Answer) -> Output {
        let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
        Output::new(status, Content::Merged(answer.body))
    }
}

/// Returns whether an invocation is about branches, which other nodes of a database may have.
pub(crate) fn applies_to(invocation: &Invocation) -> bool {
    let path = invocation.route().path;
    if !routes::TRANSACTIONS.iter().any(|route| route.path == path) {
        return false;
    }

    let query = Parameters::of(&invocation.uri);
    query.get("kind").is_none_or(|kind| kind != "local")
}

/// Forwards a request for a branch that is not here, and adds the other nodes' branches to a list.
pub(crate) async fn include_other_nodes(mut invocation: Invocation) -> Result<Output, Problem> {
    let app = Arc::clone(invocation.app());
    let Some(holder) = app.node.holder.get() else {
        return Ok(invocation.run_handler().await);
    };

    let asked = invocation.head()?;
    let body = std::mem::take(&mut invocation.body);
    let too_large = |_| {
        let detail = format!("the limit is {BODY_BYTES} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
    };
    let body = to_bytes(body, BODY_BYTES).await.map_err(too_large)?;
    let target = invocation
        .uri
        .path_and_query()
        .map_or("", |text| text.as_str());
    let forwarded = json!(Forwarded {
        method: invocation.method.to_string(),
        uri: target.strip_prefix(PREFIX).unwrap_or(target).into(),
        body: String::from_utf8_lossy(&body).into(),
        user: asked.caller.principal().for_other_node(),
        node: app.node.name.clone(),
    });

    invocation.body = body.into();
    let local = invocation.run_handler().await;

    let unavailable = |detail| Problem::unavailable("node-unavailable", detail);
    let ask = async |xid| {
        holder
            .forward(xid, forwarded.to_string())
            .await
            .map_err(unavailable)
    };
    match (xid(&asked).ok(), local.status) {
        (Some(xid), StatusCode::NOT_FOUND) => {
            let Some((node, answer)) = ask(Some(xid)).await?.pop() else {
                return Ok(local);
            };
            match Answer::parse(answer) {
                Some(answer) => Ok(answer.into()),
                None => Err(unavailable(format!(
                    "node {node:?} has the branch and does not answer; try again when it is back \
                     or adopted"
                ))),
            }
        }
        (None, StatusCode::OK) => {
            let mut page = local.content.into_json().await;
            match unless_unavailable(&app.node, ask(None)).await {
                Ok(others) => page = merge(page, others, asked.query.limit()?),
                Err(problem) => {
                    page[field!(TransactionPage.other_nodes_error)] = json!(problem.detail)
                }
            }
            Ok(Output::new(StatusCode::OK, Content::Merged(page)))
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

    let principal = match user {
        Some(name) => node.access().principal_from_node(&name)?,
        None => Principal::Guest(None),
    };
    let audited_uri: Uri = uri.parse().ok()?;
    let request = Request::builder()
        .method(&*method)
        .uri(format!("{PREFIX}{uri}"))
        .header(header::CONTENT_TYPE, "application/json")
        .body(body)
        .ok()?;

    let channel = Channel {
        peer: format!("node {origin}").into(),
        ..Channel::default()
    };
    let caller = Caller::new(
        principal,
        node.accounts(),
        &channel,
        request.method(),
        &audited_uri,
    );

    let app = Arc::new(App { gateway, node });
    let response = router::run_authorized(app, routes::TRANSACTIONS, caller, request).await;
    serde_json::to_string(&Answer::of(response.into()).await).ok()
}
