//! What a member does about its disk every second. It may block, so it is not part of the replica's
//! own loop.

use crate::local::Local;
use crate::{copy, divergence};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(local: Arc<Local>) {
    loop {
        let shared = Arc::clone(&local);
        let _ = spawn_blocking(move || look_after_files(&shared)).await;

        if local.storage().mirror.reserve.take_exhaustion()
            && let Err(error) = copy::skip_obsolete_files(&local).await
            && local.may_warn()
        {
            tracing::warn!("the disk is full, and no space can be freed: {error}; trying again");
        }
        sleep(INTERVAL).await;
    }
}

fn look_after_files(local: &Local) {
    let data = &local.options.data;
    let copies = divergence::list(data);
    local.change(|state| state.diverged_copies = copies);

    local.credentials.resolver.save(data);

    let mirror = &local.storage().mirror;
    if let Some(volume) = mirror.disk().volume() {
        mirror.reserve.refill(local.watermark_bytes(volume));
    }
}
