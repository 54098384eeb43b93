//! The log's thread. It opens, founds or follows a log, and runs one replica at a time.

use crate::Host;
use crate::machine::decode_state;
use crate::replica::{Local, Replica};
use crate::storage::{Identity, Storage};
use packhorse_catalog::log::{Applied, LogEvent, LogRequest};
use packhorse_consensus::types::{ReplicaId, random};
use packhorse_model::BrokerId;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedReceiver;

/// Serves requests until their sender is dropped.
pub(crate) fn run(
    dir: Option<&Path>,
    host: &Arc<Host>,
    mut requests: UnboundedReceiver<LogRequest>,
) -> io::Result<()> {
    let storage = match dir {
        Some(dir) => Storage::open(dir, host)?,
        None => Storage::default(),
    };
    let mut local = Local {
        host: Arc::clone(host),
        storage,
        name: String::new(),
        peers: Vec::new(),
    };

    // Set while the log is open.
    let mut broker = None;
    let mut unhandled = None;
    while let Some(request) = unhandled.take().or_else(|| requests.blocking_recv()) {
        let Some(identity) = prepare(request, &mut broker, &mut local)? else {
            continue;
        };

        // Dropping the runtime ends every task of the replica, so none can touch its successor.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        unhandled = runtime.block_on(async {
            Replica::start(identity, &mut local)
                .await?
                .run(&mut requests)
                .await
        })?;
        drop(runtime);
        local.storage.write();
    }
    Ok(())
}

/// Handles a request while no replica runs. Returns the replica that should run now, if any.
fn prepare(
    request: LogRequest,
    broker: &mut Option<BrokerId>,
    local: &mut Local,
) -> io::Result<Option<Identity>> {
    match (request, *broker) {
        (
            LogRequest::Open {
                node,
                name,
                is_restored,
                applied,
            },
            _,
        ) => {
            *broker = Some(node);
            local.name = name;
            let is_outdated = is_restored || ends_before(&local.storage, applied)?;
            return Ok(resume(local, node, is_outdated));
        }
        (LogRequest::Found(state), Some(broker)) => {
            let identity = new_identity(decode_state(&state)?.log_id(), broker)?;
            local.storage.found(identity, &local.name, state);
            return Ok(Some(identity));
        }
        (LogRequest::Follow(log_id), Some(broker)) => {
            let identity = new_identity(log_id, broker)?;
            local.storage.reset(Some(identity));
            return Ok(Some(identity));
        }

        (LogRequest::Peers(peers), _) => local.peers = peers,
        (LogRequest::HandOver, _) => local.host.emit(LogEvent::HandedOver),
        (LogRequest::Close, _) => *broker = None,
        _ => {}
    }
    Ok(None)
}

/// Returns whether the files have lost entries that the node's store has applied. If a majority of
/// such replicas voted, they would undo those changes.
fn ends_before(storage: &Storage, applied: Applied) -> io::Result<bool> {
    let Some(snapshot) = storage.snapshot() else {
        return Ok(false);
    };
    let mut state = decode_state(&snapshot.snapshot)?;
    for proposal in storage.proposals_after(snapshot.meta.last_log_id) {
        state.apply(&proposal.0);
    }

    let has_lost_entries = state.log_id() == applied.log_id && state.position() < applied.position;
    if has_lost_entries {
        tracing::error!(
            "the catalog log lacks changes that this node has applied: this node votes again once it has fetched the log from its cluster; check the disk"
        );
    }
    Ok(has_lost_entries)
}

/// Returns the stored replica if it may continue, and otherwise reports that there is no log.
fn resume(local: &Local, broker: BrokerId, is_outdated: bool) -> Option<Identity> {
    if let Some(identity) = local.storage.identity() {
        // A replica without a snapshot has never voted, so nothing is lost with it.
        if identity.replica.broker == broker && !is_outdated && local.storage.snapshot().is_some() {
            return Some(identity);
        }
        local.storage.reset(None);
        local.storage.write();
    }

    local.host.emit(LogEvent::Missing);
    None
}

fn new_identity(log_id: u64, broker: BrokerId) -> io::Result<Identity> {
    Ok(Identity {
        log_id,
        replica: ReplicaId {
            broker,
            nonce: random()?,
        },
    })
}
