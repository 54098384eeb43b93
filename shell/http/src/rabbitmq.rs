//! The part of RabbitMQ's HTTP API that tools call (`docs/protocols/rabbitmq.md`).

mod administration;
mod call;
mod clients;
pub(crate) mod definitions;
mod exchanges;
mod features;
mod global_parameters;
mod health;
mod hosts;
mod lists;
mod messages;
mod node;
mod patterns;
mod permissions;
mod policies;
mod queues;
mod rates;
mod users;

use crate::access::middleware::{check_browser, guard_request};
use crate::api::{App, limit_time};
use crate::erased::erase;
use crate::problem::Problem;
use crate::service::Service;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use call::Call;
pub(crate) use health::is_process_check;
use percent_encoding::percent_decode_str;
use policies::OPERATOR_POLICIES;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const RESOURCES: [&str; 9] = [
    "overview",
    "whoami",
    "vhosts",
    "queues",
    "exchanges",
    "bindings",
    "connections",
    "policies",
    OPERATOR_POLICIES,
];

struct Server {
    app: Arc<App>,
    service: Service,
    rates: rates::Rates,
    /// Held while the settings of a virtual host are read and written back.
    host_edits: tokio::sync::Mutex<()>,
}

fn resources() -> impl Iterator<Item = &'static str> {
    RESOURCES.into_iter().chain(administration::RESOURCES)
}

pub(crate) fn has_route(route: &str) -> bool {
    route
        .strip_prefix("/api/")
        .and_then(|rest| rest.split('/').next())
        .is_some_and(|first| resources().any(|resource| resource == first))
}

/// Returns the routes of RabbitMQ's API.
pub(crate) fn router(app: Arc<App>, service: Service, timeout: Duration) -> Router {
    let mut router = Router::new();
    for resource in resources() {
        for rest in ["", "/", "/{*rest}"] {
            router = router.route(&format!("/api/{resource}{rest}"), any(erase(serve)));
        }
    }

    router
        .layer(from_fn_with_state(Arc::clone(&app), guard_request))
        .layer(from_fn_with_state(Arc::clone(&app), check_browser))
        .layer(from_fn(move |request: Request, next: Next| {
            limit_time(request, next, timeout)
        }))
        .with_state(Arc::new(Server {
            app,
            service,
            rates: Default::default(),
            host_edits: Default::default(),
        }))
}

async fn serve(State(server): State<Arc<Server>>, request: Request) -> Response {
    run(server, request).await.unwrap_or_else(error_response)
}

/// Returns the error for a feature of RabbitMQ that Packhorse lacks.
fn unsupported(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::NOT_IMPLEMENTED, "not-implemented", detail)
}

/// Renders an error as RabbitMQ does.
fn error_response(Problem { status, detail, .. }: Problem) -> Response {
    let (status, error, reason) = match status {
        StatusCode::NOT_FOUND => (status, "Object Not Found", "Not Found"),
        StatusCode::FORBIDDEN => (status, "not_authorised", &*detail),
        StatusCode::BAD_REQUEST | StatusCode::CONFLICT => {
            (StatusCode::BAD_REQUEST, "bad_request", &*detail)
        }
        _ => (
            status,
            status.canonical_reason().unwrap_or_default(),
            &*detail,
        ),
    };

    let body = json!({ "error": error, "reason": reason, "detail": detail });
    (status, Json(body)).into_response()
}

async fn run(server: Arc<Server>, request: Request) -> Result<Response, Problem> {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let names = uri
        .path()
        .trim_end_matches('/')
        .split('/')
        .skip(2)
        .map(|name| percent_decode_str(name).decode_utf8());
    let names: Vec<_> = names
        .collect::<Result<_, _>>()
        .map_err(|_| Problem::bad("invalid-name", "the path must be UTF-8"))?;
    let path = Vec::from_iter(names.iter().map(|name| &**name));
    let mut call = Call::read(server, request).await?;

    if let ("POST" | "PUT", ["definitions", host @ ..]) = (method.as_str(), &path[..])
        && host.len() < 2
    {
        // A document is too large to copy.
        let document = call.body.take();
        return definitions::import(&call, document, host.first().copied()).await;
    }

    let call = &call;
    let status = match (method.as_str(), &path[..]) {
        ("GET" | "HEAD", path) if let Some(answer) = read(call, path).await? => {
            return Ok(Json(answer).into_response());
        }
        ("GET" | "HEAD", path) if let Some(response) = health::check(call, path).await? => {
            return Ok(response);
        }
        ("POST", ["exchanges", host, name, "publish"]) => {
            return Ok(Json(messages::publish(call, host, name).await?).into_response());
        }
        ("POST", ["queues", host, name, "get"]) => {
            let queue = queues::qualify_shared(call, host, name).await?;
            return Ok(Json(messages::get(call, &queue).await?).into_response());
        }
        ("PUT", ["vhosts", host]) => return hosts::put(call, host).await,
        ("DELETE", ["vhosts", host]) => hosts::delete(call, host).await?,
        ("DELETE", ["connections", name]) => clients::close(call, name).await?,
        ("PUT", [sort @ ("policies" | OPERATOR_POLICIES), host, name]) => {
            policies::put(call, host, name, *sort == OPERATOR_POLICIES).await?
        }
        ("DELETE", [sort @ ("policies" | OPERATOR_POLICIES), host, name]) => {
            policies::delete(call, host, name, *sort == OPERATOR_POLICIES).await?
        }
        ("PUT", ["queues", host, name]) => {
            queues::declare(call, queues::qualify_shared(call, host, name).await?).await?
        }
        ("DELETE", ["queues", host, name]) => {
            queues::delete(call, queues::qualify_shared(call, host, name).await?).await?
        }
        ("DELETE", ["queues", host, name, "contents"]) => {
            queues::purge(call, queues::qualify_shared(call, host, name).await?).await?
        }
        ("PUT", ["exchanges", host, name]) => {
            exchanges::declare(call, &call.qualify(host, name).await?).await?
        }
        ("DELETE", ["exchanges", host, name]) => {
            exchanges::delete(call, &call.qualify(host, name).await?).await?
        }
        ("POST", ["bindings", host, "e", from, kind @ ("q" | "e"), to]) => {
            if *kind == "q" {
                queues::qualify_shared(call, host, to).await?;
            }
            return exchanges::bind(call, [host, from, kind, to]).await;
        }
        ("DELETE", ["bindings", host, "e", from, kind @ ("q" | "e"), to, key]) => {
            if *kind == "q" {
                queues::qualify_shared(call, host, to).await?;
            }
            exchanges::unbind(call, [host, from, kind, to], key).await?
        }
        (method, path) if let Some(status) = administration::change(call, method, path).await? => {
            status
        }
        _ => {
            let detail = format!(
                "{method} {} of RabbitMQ's API is not supported; see /api/v1/openapi.json",
                uri.path()
            );
            return Err(unsupported(detail));
        }
    };

    Ok(change_response(status))
}

/// RabbitMQ answers a change with 204, unless it has created something.
fn change_response(status: StatusCode) -> Response {
    if status == StatusCode::OK {
        return StatusCode::NO_CONTENT.into_response();
    }
    status.into_response()
}

/// Answers a GET request. Returns `None` for a path that is not supported.
async fn read(call: &Call, path: &[&str]) -> Result<Option<serde_json::Value>, Problem> {
    let host = path.get(1).copied();
    let items = match path {
        ["overview"] => return node::overview(call).await.map(Some),
        ["whoami"] => return Ok(Some(users::whoami(call))),
        ["vhosts", name] => return lists::find(hosts::list(call).await?, "name", name).map(Some),
        ["connections", name] => {
            return lists::find(clients::connections(call).await?, "name", name).map(Some);
        }
        ["queues", host, name] => {
            return queues::get(call, &call.qualify(host, name).await?)
                .await
                .map(Some);
        }
        ["exchanges", _, name] => {
            let name = if *name == "amq.default" { "" } else { name };
            return lists::find(exchanges::list(call, host).await?, "name", name).map(Some);
        }
        ["vhosts"] => hosts::list(call).await?,
        ["connections"] => clients::connections(call).await?,
        ["vhosts", host, "connections"] => {
            lists::having(clients::connections(call).await?, "vhost", host)
        }
        [sort @ ("policies" | OPERATOR_POLICIES), host, name] => {
            return policies::get(call, host, name, *sort == OPERATOR_POLICIES)
                .await
                .map(Some);
        }
        [sort @ ("policies" | OPERATOR_POLICIES), rest @ ..] if rest.len() < 2 => {
            policies::list(call, host, *sort == OPERATOR_POLICIES).await?
        }
        ["queues", "detailed"] if call.scope(host).await.is_err() => {
            queues::list(call, None).await?
        }
        ["queues"] | ["queues", _] => queues::list(call, host).await?,
        ["exchanges"] | ["exchanges", _] => exchanges::list(call, host).await?,
        ["bindings"] | ["bindings", _] => exchanges::all_bindings(call, host).await?,
        ["queues", host, name, "bindings"] => {
            exchanges::bindings_to(call, call.qualify(host, name).await?, false).await?
        }
        ["exchanges", host, name, "bindings", "destination"] => {
            exchanges::bindings_to(call, call.qualify(host, name).await?, true).await?
        }
        ["exchanges", host, name, "bindings", "source"] => {
            exchanges::bindings_from(call, call.qualify(host, name).await?).await?
        }
        [
            "bindings",
            host,
            "e",
            from,
            kind @ ("q" | "e"),
            to,
            key @ ..,
        ] if key.len() < 2 => {
            let all = exchanges::between(call, [host, from, kind, to])
                .await?
                .iter()
                .map(exchanges::show_binding)
                .collect();
            if let [key] = key {
                return lists::find(all, "properties_key", key).map(Some);
            }
            all
        }
        _ => return administration::read(call, path).await,
    };

    lists::select(items, &call.query).map(Some)
}
