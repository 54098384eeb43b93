//! `POST /api/v1/config/reload`. The runtime does the work.

use crate::api::{Answer, Shared, ready};
use crate::erased::{blocking, panicked};
use crate::problem::Problem;
use crate::{Phase, ReplicaSet};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::config::Reloaded;
use std::sync::Arc;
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
///
/// A member of a replica set then has all others reload theirs, and fails if any of them does not.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/config/reload",
    responses((status = 200, body = Reloaded, description = "Everything was reloaded. After an error, a process keeps all of its previous configuration"))
))]
pub(crate) async fn reload(State(app): Shared) -> Answer<Reloaded> {
    if app.node.phase() != Phase::Standby {
        ready(&app)?;
    }

    let (sender, result) = oneshot::channel();
    app.node.request_reload(ReloadRequest(sender));
    let Ok(result) = result.await else {
        let detail = "this process cannot reload";
        return Err(Problem::new(
            StatusCode::NOT_IMPLEMENTED,
            "not-implemented",
            detail,
        ));
    };

    let restart_required = match app.node.replica_set() {
        Some(set) => reload_set(set, &app.node.name, result).await?,
        None => result.map_err(failure)?,
    };
    Ok(Json(Reloaded { restart_required }))
}

fn failure(reason: String) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "reload-failed", reason)
}

/// Reloads the other members after this one. Returns the settings that need a restart on any.
async fn reload_set(
    set: &Arc<dyn ReplicaSet>,
    own_name: &str,
    own: Result<Vec<String>, String>,
) -> Result<Vec<String>, Problem> {
    let mut restart_required = own.map_err(|why| {
        failure(format!(
            "member {own_name}: {why}; the other members were not asked"
        ))
    })?;

    let set = Arc::clone(set);
    let others = blocking(move || set.reload_others()).await;

    let mut reloaded = vec![own_name.to_owned()];
    let mut failures = Vec::new();
    for (name, result) in others.ok_or_else(panicked)? {
        match result {
            Ok(settings) => {
                reloaded.push(name);
                restart_required.extend(settings);
            }
            Err(why) => failures.push(format!("member {name}: {why}")),
        }
    }
    if !failures.is_empty() {
        return Err(failure(format!(
            "{}; only these members have reloaded: {}",
            failures.join("; "),
            reloaded.join(", ")
        )));
    }

    restart_required.sort();
    restart_required.dedup();
    Ok(restart_required)
}
