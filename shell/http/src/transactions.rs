//! `/api/v1/transactions`: XA branches, their messages, and an operator's heuristic decisions.
//!
//! The shards carry out a decision. These handlers make sure that it records who made it, and why.

pub(crate) mod forward;
mod shapes;

use crate::api::{Answer, App, Shared, refusal};
use crate::arguments::{Arguments, Body, audit_record};
use crate::problem::Problem;
use crate::request::{ApiRequest, invalid_parameter};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::transactions::{Contents, Decided, DecisionArguments, Shown, TransactionPage};
#[cfg(test)]
use packhorse_api::transactions::{ForgetArguments, TransactionKind};
use packhorse_broker::{By, Command, Reply, TxAct, TxPage, TxReport, TxState};
use packhorse_model::{QueueId, Xid, sort_by_key};
pub(crate) use shapes::statistics;

#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "describes the path that `xid` reads")]
pub(crate) struct XidPath {
    /// XID of the branch, percent-encoded: `format:hex:hex`, `format_base64_base64` or `X'hex',X'hex',format`.
    xid: String,
}

/// List XA branches in XID order, or open local transactions
///
/// In `state`, `in-doubt` stands for `prepared,deciding`, and `heuristic` for all states that an operator decided.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/transactions",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
        ("state" = Option<String>, Query, description = "Comma-separated branch states to include"),
        ("kind" = inline(Option<TransactionKind>), Query, description = "What to list; `branch` by default"),
    ),
    responses((status = 200, body = TransactionPage, description = "One page of transactions"))
))]
pub(crate) async fn list_transactions(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<TransactionPage> {
    request.query.allow(&["limit", "after", "state", "kind"])?;
    let limit = request.query.limit()?;
    let local = match request.query.get("kind").map(String::as_str) {
        None | Some("branch") => false,
        Some("local") => true,
        Some(other) => return Err(invalid_parameter("kind", other, "branch or local")),
    };
    if local {
        if let Some(name) = ["after", "state"]
            .into_iter()
            .find(|name| request.query.get(name).is_some())
        {
            let detail = format!(
                "{name} applies only to branches; local transactions are listed on a single page"
            );
            return Err(Problem::bad("invalid-parameter", detail));
        }
        return local_transactions(&app, limit).await.map(Json);
    }

    let after = request
        .query
        .given("after")
        .map(|text| parse(text))
        .transpose()?;
    let states = request
        .query
        .get("state")
        .map_or(Ok(Vec::new()), |text| states(text))?;
    let command = Command::TxList {
        after,
        states,
        limit,
    };

    match app.ask(command).await? {
        Reply::Transactions(TxPage { transactions, next }) => {
            Ok(Json(shapes::page(transactions, next)))
        }
        other => Err(refusal(other)),
    }
}

/// Returns the first `limit` local transactions of all shards.
async fn local_transactions(app: &App, limit: usize) -> Result<TransactionPage, Problem> {
    let mut all: Vec<TxReport> = Vec::new();
    for reply in app.ask_each(Command::TxLocals { limit: limit + 1 }).await? {
        let Reply::Transactions(page) = reply else {
            return Err(refusal(reply));
        };
        all.extend(page.transactions);
    }

    sort_by_key(&mut all, |report| report.view.txn);
    let more = all.len() > limit;
    all.truncate(limit);
    Ok(TransactionPage {
        more,
        ..shapes::page(all, None)
    })
}

/// Get an XA branch and the messages that it adds and removes
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/transactions/{xid}",
    params(
        XidPath,
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
        ("queue" = Option<String>, Query, description = "Include only the queue with this name or address"),
    ),
    responses((status = 200, body = Shown, description = "The branch and one page of its messages"))
))]
pub(crate) async fn get_transaction(State(app): Shared, request: ApiRequest) -> Answer<Shown> {
    let xid = xid(&request)?;
    request.query.allow(&["limit", "after", "queue"])?;
    let limit = request.query.limit()?;
    let start = match request.query.given("after") {
        Some(text) => parse_cursor(text)?,
        None => Cursor {
            queue: QueueId(0),
            position: 0,
        },
    };

    let reply = app.ask(Command::TxShow { xid }).await?;
    let Reply::Transaction(report) = reply else {
        return Err(refusal(reply));
    };

    let only_queue = match request.query.get("queue") {
        Some(address) => Some(crate::queues::resolve(&app, address).await?),
        None => None,
    };

    read_contents(&app, *report, only_queue, start, limit)
        .await
        .map(Json)
}

/// A position among the messages that a branch has in a queue.
struct Cursor {
    queue: QueueId,
    position: u64,
}

/// Returns a branch with up to `limit` of its messages, queue after queue.
async fn read_contents(
    app: &App,
    report: TxReport,
    only_queue: Option<String>,
    start: Cursor,
    limit: usize,
) -> Result<Shown, Problem> {
    let mut contents = Vec::new();
    let mut remaining = limit;
    let mut next = None;
    let mut from = start.position;

    // A branch that an operator has decided has only its statistics left.
    let has_messages = report.view.state.heuristic().is_none();
    for part in report
        .parts
        .iter()
        .filter(|part| has_messages && part.queue >= start.queue)
    {
        if only_queue.is_some() && part.name != only_queue {
            continue;
        }

        if part.queue != start.queue {
            from = 0;
        }
        if remaining == 0 {
            next = Some(format!("{}:0", part.queue));
            break;
        }

        let command = Command::TxPart {
            txn: report.view.txn,
            queue: part.queue,
            from,
            limit: remaining,
        };
        let page = match app.ask(command).await? {
            Reply::TxContents(page) => page,
            // The branch has just been decided, or the queue was deleted.
            Reply::Refused(_) => continue,
            other => return Err(refusal(other)),
        };

        let found = page.messages.len();
        remaining -= found.min(remaining);
        contents.push(Contents {
            queue: part.name.clone(),
            queue_id: part.queue.to_string(),
            messages: page.messages.into_iter().map(shapes::message).collect(),
        });

        if page.more {
            next = Some(format!("{}:{}", part.queue, from + found as u64));
            break;
        }
    }

    Ok(Shown {
        transaction: shapes::transaction(report),
        contents,
        next,
    })
}

/// Heuristically commit an in-doubt branch
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/transactions/{xid}/commit",
    params(
        XidPath,
    ),
    request_body = DecisionArguments,
    responses((status = 200, body = Decided, description = "The decision is durable"))
))]
pub(crate) async fn commit(app: Shared, request: ApiRequest, body: Body) -> Answer<Decided> {
    decide(TxAct::Commit, app, request, body).await
}

/// Heuristically roll back an in-doubt branch
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/transactions/{xid}/rollback",
    params(
        XidPath,
    ),
    request_body = DecisionArguments,
    responses((status = 200, body = Decided, description = "The decision is durable"))
))]
pub(crate) async fn rollback(app: Shared, request: ApiRequest, body: Body) -> Answer<Decided> {
    decide(TxAct::Rollback, app, request, body).await
}

/// Forget a heuristically completed branch
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/transactions/{xid}/forget",
    params(
        XidPath,
    ),
    request_body = ForgetArguments,
    responses((status = 200, body = Decided, description = "The decision is durable"))
))]
pub(crate) async fn forget(app: Shared, request: ApiRequest, body: Body) -> Answer<Decided> {
    decide(TxAct::Forget, app, request, body).await
}

async fn decide(
    act: TxAct,
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<Decided> {
    let xid = xid(&request)?;
    request.query.allow(&[])?;
    json_only(&request.content_type)?;

    let DecisionArguments { who, reason } = audit_record(DecisionArguments::parse(body)?)?;
    if reason.is_none() && act != TxAct::Forget {
        let detail = "a decision needs a reason: send {\"reason\": \"…\"}; it is kept with the \
                      branch, and in the log";
        return Err(Problem::bad("reason-missing", detail));
    }

    let by = By {
        who: request.caller.who(who),
        reason: reason.unwrap_or_default(),
    };
    let command = Command::TxDecide {
        xid: xid.clone(),
        act,
        by,
    };

    match app.ask(command).await? {
        Reply::Decided { branch } => Ok(Json(Decided {
            xid: xid.to_string(),
            transaction: branch.map(|branch| shapes::transaction(*branch)),
        })),
        other => Err(refusal(other)),
    }
}

/// Requires a JSON content type. A web page can post other types to any address without a CORS
/// preflight.
fn json_only(kind: &str) -> Result<(), Problem> {
    let media_type = kind.split(';').next().unwrap_or_default();
    if media_type.trim().eq_ignore_ascii_case("application/json") {
        return Ok(());
    }

    let detail = format!("content-type {kind:?}: must be application/json");
    Err(Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "not-json",
        detail,
    ))
}

fn xid(request: &ApiRequest) -> Result<Xid, Problem> {
    let invalid = |problem: Problem| {
        let detail = format!("the xid in the path: {}", problem.detail);
        Problem::bad("invalid-xid", detail)
    };
    let [xid] = request.names().map_err(invalid)?;
    parse(&xid)
}

fn parse(text: &str) -> Result<Xid, Problem> {
    Xid::parse(text).map_err(|e| Problem::bad("invalid-xid", format!("{text:?}: {e}")))
}

/// Parses the cursor of [`get_transaction`], which is `QUEUE-ID:POSITION`.
fn parse_cursor(text: &str) -> Result<Cursor, Problem> {
    if let Some((queue, position)) = text.split_once(':')
        && let Ok(queue) = queue.parse()
        && let Ok(position) = position.parse()
    {
        return Ok(Cursor {
            queue: QueueId(queue),
            position,
        });
    }

    let rule = "the `next` value of the previous page";
    Err(invalid_parameter("after", text, rule))
}

/// Parses a comma-separated list of states. `in-doubt` and `heuristic` each stand for several.
fn states(text: &str) -> Result<Vec<TxState>, Problem> {
    let mut states = Vec::new();
    for word in text.split(',').map(str::trim) {
        match word {
            "in-doubt" => states.extend(IN_DOUBT),
            "heuristic" => states.extend(
                TxState::ALL
                    .into_iter()
                    .filter(|state| state.heuristic().is_some()),
            ),
            _ if let Some(state) = TxState::ALL[1..].iter().find(|state| state.word() == word) => {
                states.push(*state)
            }
            _ => {
                let known = TxState::ALL.map(TxState::word)[1..].join(", ");
                return Err(invalid_parameter(
                    "state",
                    word,
                    &format!("one of in-doubt, heuristic, {known}"),
                ));
            }
        }
    }

    Ok(states)
}

/// The states of a prepared branch that has no durable outcome yet.
const IN_DOUBT: [TxState; 2] = [TxState::Prepared, TxState::Deciding];
