//! Keeps a bridge from moving the messages of a virtual host into `/` by mistake.

use packhorse_engine::command::{Refusal, invalid};
use packhorse_engine::options::Bridge;
use packhorse_engine::topology::Topology;
use packhorse_model::host_prefix;

/// Refuses a bridge that enters a virtual host of its peer, and includes a queue by a name that
/// exists here only within that host. The bridge would create the queue in `/`, whose users could
/// then read the host's messages.
pub(super) fn check(topology: &Topology, bridge: &Bridge) -> Result<(), Refusal> {
    let hostname = bridge.hostname.as_deref().unwrap_or_default();
    let Some(host) = hostname.strip_prefix("vhost:") else {
        return Ok(());
    };

    let exists = |name: &str| topology.directory().by_name(name).is_some();
    let prefix = host_prefix(host);
    for name in &bridge.include {
        let full_name = format!("{prefix}{name}");
        if exists(&full_name) && !exists(name) {
            let detail = format!(
                "\"{name}\" would be a new queue in the virtual host '/'; include \"{full_name}\" \
                 for the queue in '{host}', or create \"{name}\" first"
            );
            return Err(invalid("invalid-bridge", detail));
        }
    }
    Ok(())
}
