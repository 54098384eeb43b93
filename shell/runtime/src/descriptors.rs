//! Divides the file descriptors of the process between the store, AMQP and HTTP.

use crate::config::ServeConfig;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the HTTP and handshake event loops, and for brief use: a refused connection, the
/// ready file, a reload.
const OVERHEAD: u64 = 10;
/// Connections beyond `amqp.max_connections` for the other nodes of a cluster. Each needs two.
pub(crate) const NODE_CONNECTIONS: usize = 64;

/// Maximum concurrent connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    pub(crate) amqp: usize,
    pub(crate) http: usize,
}

/// Raises the soft limit, often 1,024, to the hard limit.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if current != maximum && setrlimit(Resource::Nofile, raised).is_err() {
        tracing::debug!("the open file limit stays at {current:?}");
    }
}

/// Returns the configured limits, lowered so that connections cannot use the store's descriptors.
/// The listeners and the shards' event loops must exist already.
pub(crate) fn connection_limits(
    config: &ServeConfig,
    store_budget: impl FnOnce(u64) -> u64,
) -> ConnectionLimits {
    let wanted = ConnectionLimits {
        amqp: config.max_connections,
        http: config.http_max_connections,
    };
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return wanted;
    };

    // Counting also finds descriptors inherited from the parent process.
    let estimate = 8 + config.amqp.len() + 2 * usize::from(config.broker.shards);
    let open = packhorse_os::open_descriptors().unwrap_or(estimate) as u64;
    // Each shard may get an io_uring instance.
    let rings = u64::from(config.broker.shards);
    let mut reserved = open + rings + OVERHEAD + store_budget(limit);
    if !config.effective.text("cluster.name").is_empty() {
        reserved += NODE_CONNECTIONS as u64;
    }
    let limits = divide(wanted, limit, reserved);

    for (protocol, wanted, allowed) in [
        ("amqp", wanted.amqp, limits.amqp),
        ("http", wanted.http, limits.http),
    ] {
        if allowed < wanted {
            tracing::info!(
                "at most {allowed} connections instead of {protocol}.max_connections = {wanted}: the open file limit \
                 is {limit}; raise it with ulimit -n"
            );
        }
    }
    limits
}

/// Divides the descriptors that are not `reserved` between AMQP and HTTP connections. HTTP can
/// always claim a quarter of the unreserved descriptors, so that operators can reach a busy broker.
fn divide(wanted: ConnectionLimits, limit: u64, reserved: u64) -> ConnectionLimits {
    let available = usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX);
    let http_share = wanted.http.min(available.div_ceil(4));
    let amqp = connections_within(wanted.amqp, Some(limit))
        .min(available - http_share)
        .max(1);
    ConnectionLimits {
        amqp,
        http: wanted.http.min(available.saturating_sub(amqp)).max(1),
    }
}

/// Caps AMQP connections so that 512 descriptors, or half of a small limit, remain for everything
/// else.
fn connections_within(wanted: usize, limit: Option<u64>) -> usize {
    let available = limit.map_or(u64::MAX, |limit| limit - (limit / 2).min(512));
    wanted.min(usize::try_from(available).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_the_store() {
        assert_eq!(connections_within(16_384, None), 16_384);
        assert_eq!(connections_within(16_384, Some(1 << 20)), 16_384);
        assert_eq!(connections_within(16_384, Some(4096)), 4096 - 512);
        assert_eq!(connections_within(16_384, Some(60)), 30);
        assert_eq!(connections_within(16_384, Some(1)), 1);
    }

    #[test]
    fn amqp_and_http_together_stay_out_of_the_reserve() {
        for (amqp, http) in [(16_384, 256), (1, 100_000), (100_000, 1)] {
            let wanted = ConnectionLimits { amqp, http };
            for limit in 202..2000 {
                let limits = divide(wanted, limit, 200);
                assert!(
                    limits.amqp + limits.http + 200 <= limit as usize,
                    "{limits:?} of {limit}"
                );
            }
            assert_eq!(divide(wanted, 1 << 20, 200), wanted);
            assert_eq!(
                divide(wanted, 100, 200),
                ConnectionLimits { amqp: 1, http: 1 }
            );
        }
    }
}
