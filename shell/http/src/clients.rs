//! `/api/v1/connections`, `/sessions` and `/links`.

mod blocked;
mod shapes;

pub(crate) use blocked::blocked_producers;

use crate::api::{Answer, App, Shared, refusal};
use crate::arguments::audit_record;
use crate::problem::Problem;
use crate::queues::resolve;
use crate::request::{ApiRequest, invalid_parameter};
use axum::Json;
use axum::extract::State;
use blocked::BlockedLinks;
use packhorse_access::{Principal, Role};
use packhorse_api::clients::{
    BlockedState, Connection, ConnectionPage, Link, LinkPage, Session, SessionPage,
};
use packhorse_api::transactions::DecisionArguments;
use packhorse_broker::{
    ClientCommand, ClientFilter, ClientId, ClientKind, ClientReport, Command, Reply,
};
use packhorse_model::sort_by_key;

/// A report, and whether its producers are blocked.
struct Found {
    report: ClientReport,
    blocked: BlockedState,
}

type Request = (Shared, ApiRequest);

#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes the query that `list` reads")]
struct ListQuery {
    /// Page size; 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
    /// The `next` value of the previous page.
    after: Option<String>,
    /// Only those of the connection with this ID.
    connection: Option<String>,
    /// Only those of this user.
    user: Option<String>,
}

/// The links that a response refers to, in the order of their ids.
#[derive(Default)]
pub(crate) struct Links(Vec<ClientReport>);

impl Links {
    /// Looks up links by id. Finds none for a user who may not list links.
    pub(crate) async fn fetch(
        app: &App,
        user: &Principal,
        mut ids: Vec<ClientId>,
    ) -> Result<Links, Problem> {
        if ids.is_empty() {
            return Ok(Links(Vec::new()));
        }

        let role = app.node.access().role(user);
        if !matches!(role, Some(Role::Admin | Role::Viewer)) {
            return Ok(Links(Vec::new()));
        }

        ids.sort_unstable();
        ids.dedup();
        ask(app, by_ids(ClientKind::Link, ids)).await.map(Links)
    }

    pub(crate) fn get(&self, id: ClientId) -> Option<&ClientReport> {
        self.0
            .binary_search_by_key(&id, |link| link.id)
            .ok()
            .map(|index| &self.0[index])
    }
}

fn by_ids(kind: ClientKind, ids: Vec<ClientId>) -> ClientCommand {
    let filter = ClientFilter {
        ids,
        ..ClientFilter::default()
    };
    ClientCommand::List(kind, filter)
}

/// Merges the replies of all shards.
async fn ask(app: &App, command: ClientCommand) -> Result<Vec<ClientReport>, Problem> {
    let mut all = Vec::new();
    for reply in app.ask_each(Command::Clients(command)).await? {
        let Reply::Clients(reports) = reply else {
            return Err(refusal(reply));
        };
        all.extend(reports);
    }
    sort_by_key(&mut all, |report| report.id);
    // Two shards may report a connection that has moved between them.
    all.dedup_by_key(|report| report.id);
    Ok(all)
}

/// Returns a page and the `after` value of the next.
async fn list(
    kind: ClientKind,
    (State(app), request): Request,
) -> Result<(Vec<Found>, Option<String>), Problem> {
    let query = request.query;
    if kind == ClientKind::Link {
        query.allow(&["queue", "limit", "after", "connection", "user"])?;
    } else {
        query.allow(&["limit", "after", "connection", "user"])?;
    }

    let id = |key| {
        let invalid = |text| invalid_parameter(key, text, "an id, such as 7 or 7-2");
        query
            .given(key)
            .map(|text| ClientId::parse(text).ok_or_else(|| invalid(text)))
            .transpose()
    };

    let limit = query.limit()?;
    let mut filter = ClientFilter {
        limit: Some(limit + 1),
        after: id("after")?,
        connection: id("connection")?.map(|id| id.connection),
        user: query.given("user").cloned(),
        ..ClientFilter::default()
    };
    if let Some(address) = query.given("queue") {
        filter.queue = Some(resolve(&app, address).await?);
    }

    let reports = ask(&app, ClientCommand::List(kind, filter)).await?;
    let next = (reports.len() > limit).then(|| reports[limit - 1].id.to_string());
    let blocked = BlockedLinks::fetch(&app).await?;
    let page = reports.into_iter().take(limit).map(|report| Found {
        blocked: blocked.state(report.id),
        report,
    });
    Ok((page.collect(), next))
}

async fn show(kind: ClientKind, (State(app), request): Request) -> Result<Found, Problem> {
    request.query.allow(&[])?;
    ask_one(&app, kind, &request.name()?, |id| by_ids(kind, vec![id])).await
}

async fn close(kind: ClientKind, (State(app), request): Request) -> Result<Found, Problem> {
    request.query.allow(&["reason", "exact_reason"])?;
    let audit = audit_record(DecisionArguments {
        reason: request.query.get("reason").cloned(),
        who: None,
    })?;

    let mut reason = audit.reason.unwrap_or_else(|| "no reason given".into());
    if !request.query.flag("exact_reason")? {
        reason = format!("closed by {}: {reason}", request.caller.who(None));
    }

    ask_one(&app, kind, &request.name()?, |id| {
        ClientCommand::Close(kind, id, reason)
    })
    .await
}

async fn ask_one(
    app: &App,
    kind: ClientKind,
    id: &str,
    command: impl FnOnce(ClientId) -> ClientCommand,
) -> Result<Found, Problem> {
    let (noun, code) = match kind {
        ClientKind::Connection => ("connection", "connection-not-found"),
        ClientKind::Session => ("session", "session-not-found"),
        ClientKind::Link => ("link", "link-not-found"),
    };
    let missing = || {
        let detail = format!("there is no {noun} {id}; see `packhorse {noun} list`");
        Problem::not_found(code, detail)
    };
    let mut found = ask(app, command(ClientId::parse(id).ok_or_else(missing)?)).await?;
    let report = found.pop().ok_or_else(missing)?;
    let blocked = BlockedLinks::fetch(app).await?.state(report.id);
    Ok(Found { report, blocked })
}

/// List connections
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/connections",
    params(ListQuery),
    responses((status = 200, body = ConnectionPage, description = "One page of connections"))
))]
pub(crate) async fn list_connections(request: Request) -> Answer<ConnectionPage> {
    let (found, next) = list(ClientKind::Connection, request).await?;
    Ok(Json(ConnectionPage {
        connections: found.into_iter().map(shapes::connection).collect(),
        next,
    }))
}

/// Get a connection
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/connections/{id}",
    params(("id" = String, Path, description = "ID of the connection")),
    responses((status = 200, body = Connection, description = "The connection"))
))]
pub(crate) async fn get_connection(request: Request) -> Answer<Connection> {
    show(ClientKind::Connection, request)
        .await
        .map(shapes::connection)
        .map(Json)
}

/// Close a connection
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/connections/{id}",
    params(
        ("id" = String, Path, description = "ID of the connection"),
        ("reason" = Option<String>, Query, description = "Sent to the client and logged"),
        ("exact_reason" = Option<bool>, Query, description = "Send the client only the reason, without the name of the user"),
    ),
    responses((status = 200, body = Connection, description = "What was closed. Its unsettled messages are requeued"))
))]
pub(crate) async fn close_connection(request: Request) -> Answer<Connection> {
    close(ClientKind::Connection, request)
        .await
        .map(shapes::connection)
        .map(Json)
}

/// List sessions
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/sessions",
    params(ListQuery),
    responses((status = 200, body = SessionPage, description = "One page of sessions"))
))]
pub(crate) async fn list_sessions(request: Request) -> Answer<SessionPage> {
    let (found, next) = list(ClientKind::Session, request).await?;
    Ok(Json(SessionPage {
        sessions: found.into_iter().map(shapes::session).collect(),
        next,
    }))
}

/// Get a session
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/sessions/{id}",
    params(("id" = String, Path, description = "ID of the session")),
    responses((status = 200, body = Session, description = "The session"))
))]
pub(crate) async fn get_session(request: Request) -> Answer<Session> {
    show(ClientKind::Session, request)
        .await
        .map(shapes::session)
        .map(Json)
}

/// Close a session
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/sessions/{id}",
    params(
        ("id" = String, Path, description = "ID of the session"),
        ("reason" = Option<String>, Query, description = "Sent to the client and logged"),
        ("exact_reason" = Option<bool>, Query, description = "Send the client only the reason, without the name of the user"),
    ),
    responses((status = 200, body = Session, description = "What was closed. Its unsettled messages are requeued"))
))]
pub(crate) async fn close_session(request: Request) -> Answer<Session> {
    close(ClientKind::Session, request)
        .await
        .map(shapes::session)
        .map(Json)
}

/// List links
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/links",
    params(ListQuery, ("queue" = Option<String>, Query, description = "Only links of this queue")),
    responses((status = 200, body = LinkPage, description = "One page of links"))
))]
pub(crate) async fn list_links(request: Request) -> Answer<LinkPage> {
    let (found, next) = list(ClientKind::Link, request).await?;
    Ok(Json(LinkPage {
        links: found.into_iter().map(shapes::link).collect(),
        next,
    }))
}

/// Get a link
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/links/{id}",
    params(("id" = String, Path, description = "ID of the link")),
    responses((status = 200, body = Link, description = "The link"))
))]
pub(crate) async fn get_link(request: Request) -> Answer<Link> {
    show(ClientKind::Link, request)
        .await
        .map(shapes::link)
        .map(Json)
}

/// Close a link
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/links/{id}",
    params(
        ("id" = String, Path, description = "ID of the link"),
        ("reason" = Option<String>, Query, description = "Sent to the client and logged"),
        ("exact_reason" = Option<bool>, Query, description = "Send the client only the reason, without the name of the user"),
    ),
    responses((status = 200, body = Link, description = "What was closed. Its unsettled messages are requeued"))
))]
pub(crate) async fn close_link(request: Request) -> Answer<Link> {
    close(ClientKind::Link, request)
        .await
        .map(shapes::link)
        .map(Json)
}
