//! `/api/v1/failpoints`: lists, arms and disarms failpoints. Only builds for tests have these
//! routes.

use crate::api::App;
use crate::erased::erase;
use crate::problem::Problem;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::Value;
use std::sync::Arc;

/// The failpoints of a process.
pub trait Failpoints: Send + Sync {
    /// Returns all failpoints as JSON.
    fn list(&self) -> Value;

    /// Makes the failpoint `name` perform `action`.
    ///
    /// # Errors
    /// The failpoint or the action is unknown.
    fn arm(&self, name: &str, action: &str) -> Result<(), String>;

    /// Disarms a failpoint, and releases the threads that wait at it.
    ///
    /// # Errors
    /// The failpoint is unknown.
    fn disarm(&self, name: &str) -> Result<(), String>;
}

type Answer = Result<Json<Value>, Problem>;

pub(crate) fn routes() -> Router<Arc<App>> {
    Router::new().route("/failpoints", get(erase(list))).route(
        "/failpoints/{name}",
        axum::routing::put(erase(arm)).delete(erase(disarm)),
    )
}

fn points(app: &App) -> Result<Arc<dyn Failpoints>, Problem> {
    let none = || Problem::not_found("no-failpoints", "this process has no failpoints");
    app.node.failpoints().ok_or_else(none)
}

fn refused(why: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-failpoint", why)
}

async fn list(State(app): State<Arc<App>>) -> Answer {
    Ok(Json(points(&app)?.list()))
}

async fn arm(State(app): State<Arc<App>>, Path(name): Path<String>, action: String) -> Answer {
    let points = points(&app)?;
    points.arm(&name, action.trim()).map_err(refused)?;
    Ok(Json(points.list()))
}

async fn disarm(State(app): State<Arc<App>>, Path(name): Path<String>) -> Answer {
    let points = points(&app)?;
    points.disarm(&name).map_err(refused)?;
    Ok(Json(points.list()))
}
