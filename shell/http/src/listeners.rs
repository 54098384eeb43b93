//! `GET /api/v1/listeners`: lets a client that knows the management API find the same broker's AMQP
//! listeners.

use crate::api::{Shared, ready};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::status::Listeners;
use std::net::SocketAddr;

/// The addresses at which the broker serves AMQP.
#[derive(Clone, Default)]
pub(crate) struct AmqpAddresses {
    pub(crate) plain: Vec<SocketAddr>,
    pub(crate) tls: Vec<SocketAddr>,
}

/// Get the addresses of the AMQP listeners
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/listeners",
    responses((status = 200, body = Listeners, description = "The addresses as this node has bound them"))
))]
pub(crate) async fn get_listeners(
    State(app): Shared,
    request: ApiRequest,
) -> Result<Json<Listeners>, Problem> {
    request.query.allow(&[])?;
    ready(&app)?;

    let AmqpAddresses { plain, tls } = app.node.amqp.get().cloned().unwrap_or_default();
    let texts = |addresses: &[SocketAddr]| addresses.iter().map(SocketAddr::to_string).collect();
    Ok(Json(Listeners {
        broker_id: app.node.broker_id(),
        amqp: texts(&plain),
        amqps: texts(&tls),
    }))
}
