//! `POST /api/v1/config/reload`. The runtime does the work.

use crate::Phase;
use crate::api::{Answer, Shared, ready};
use crate::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::config::Reloaded;
use tokio::sync::oneshot;

/// A request to reload that awaits its result.
pub struct ReloadRequest(oneshot::Sender<Result<Vec<String>, String>>);

impl ReloadRequest {
    /// Answers with the changed settings that need a restart, or with the reason why nothing was
    /// reloaded.
    pub fn finish(self, result: Result<Vec<String>, String>) {
        // The client may have disconnected.
        let _ = self.0.send(result);
    }
}

/// Reload certificates and the configuration file
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/config/reload",
    responses((status = 200, body = Reloaded, description = "Everything was reloaded. After an error, nothing was"))
))]
pub(crate) async fn reload(State(app): Shared) -> Answer<Reloaded> {
    if app.node.phase() != Phase::Standby {
        ready(&app)?;
    }

    let (sender, result) = oneshot::channel();
    app.node.request_reload(ReloadRequest(sender));
    match result.await {
        Ok(Ok(restart_required)) => Ok(Json(Reloaded { restart_required })),
        Ok(Err(reason)) => Err(Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "reload-failed",
            reason,
        )),
        Err(_) => Err(Problem::new(
            StatusCode::NOT_IMPLEMENTED,
            "not-implemented",
            "this process cannot reload",
        )),
    }
}
