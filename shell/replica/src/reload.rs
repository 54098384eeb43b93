//! Asks the other members to reload their configuration.

use crate::local::Local;
use crate::transport::client::Caller;
use crate::transport::connection::unexpected;
use crate::transport::message::{Request, Response};
use futures_util::future::join_all;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Less than an operator's request may take.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The changed settings that need a restart, or why nothing was reloaded.
pub type Reloaded = Result<Vec<String>, String>;

pub(crate) async fn serve(local: &Arc<Local>) -> io::Result<Response> {
    let local = Arc::clone(local);
    let reload = move || match local.reloader.get() {
        Some(reload) => reload(),
        None => Err("it is still starting".into()),
    };
    let reloaded = spawn_blocking(reload).await?;
    Ok(reloaded.map_or_else(Response::NotReloaded, Response::Reloaded))
}

/// Returns the name and the result of each other member.
pub(crate) async fn reload_others(local: &Local) -> Vec<(String, Reloaded)> {
    let members = local.members();
    let names = members.all().iter().map(|member| &member.name);
    let others = names.filter(|name| **name != local.options.name);

    let reloads = others.map(async |name| {
        let reloaded = timeout(TIMEOUT, reload(local, name)).await;
        let late = |_| Err(format!("it has not finished within {TIMEOUT:?}"));
        (name.clone(), reloaded.unwrap_or_else(late))
    });
    join_all(reloads).await
}

async fn reload(local: &Local, name: &str) -> Reloaded {
    let unreachable = |why: String| format!("it is unreachable ({why})");
    let connected = Caller::connect(local, name).await;
    let mut caller = connected.map_err(|failure| unreachable(failure.to_string()))?;
    if caller.status.details.is_none() {
        return Err("it runs an older release, so send it SIGHUP".into());
    }

    match caller.call(local, Request::Reload).await {
        Ok(Response::Reloaded(restart_required)) => Ok(restart_required),
        Ok(Response::NotReloaded(why)) => Err(why),
        Ok(_) => Err(unreachable(unexpected().to_string())),
        Err(error) => Err(unreachable(error.to_string())),
    }
}
