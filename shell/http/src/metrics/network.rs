//! Metrics of lanes, bridges and the cluster. Only bridge names become labels, because only
//! operators choose those.

use super::{labeled, metric};
use packhorse_broker::{BridgeReport, ClusterReport, LinkState, Traffic};
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

/// Maximum number of bridges that get series of their own.
const MAX_LABELED: usize = 100;

/// Name, help and value.
type Statistic = (&'static str, &'static str, fn(&Traffic) -> u64);

const TRAFFIC: [Statistic; 8] = [
    (
        "stalled",
        "Lanes that are refused or cannot move their backlog",
        |traffic| traffic.stalled,
    ),
    (
        "backlog",
        "Ready messages that wait to move between brokers",
        |traffic| traffic.backlog,
    ),
    (
        "moving",
        "Messages sent to other brokers and not yet confirmed",
        |traffic| traffic.moving,
    ),
    (
        "sent_total",
        "Messages sent to other brokers, including repeats",
        |traffic| traffic.sent_total,
    ),
    (
        "confirmed_total",
        "Messages confirmed by other brokers",
        |traffic| traffic.confirmed_total,
    ),
    (
        "received_total",
        "Messages received from other brokers",
        |traffic| traffic.received_total,
    ),
    (
        "refused_total",
        "Messages refused by the destination broker",
        |traffic| traffic.refused_total,
    ),
    (
        "reclaimed_total",
        "Unconfirmed messages taken back into their queue",
        |traffic| traffic.reclaimed_total,
    ),
];

/// The values of one scrape.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) bridges: Vec<BridgeReport>,
    pub(crate) cluster: ClusterReport,
}

pub(super) fn encode(
    out: &mut DescriptorEncoder<'_>,
    Network { bridges, cluster }: &Network,
) -> fmt::Result {
    let peers_up = cluster
        .peers
        .iter()
        .filter(|peer| peer.state == LinkState::Up)
        .count();
    metric(
        out,
        "cluster_peers",
        "Number of other cluster nodes that are known",
        cluster.peers.len() as u64,
    )?;
    metric(
        out,
        "cluster_peers_up",
        "Number of other cluster nodes that are connected",
        peers_up as u64,
    )?;
    metric(
        out,
        "cluster_draining",
        "1 while this node is draining",
        u64::from(cluster.draining),
    )?;
    metric(
        out,
        "lanes",
        "Number of incoming and outgoing lanes",
        cluster.traffic.lanes,
    )?;
    metric(
        out,
        "bridges",
        "Number of bridges that this broker defines",
        bridges.len() as u64,
    )?;

    let by_bridge = |out: &mut DescriptorEncoder<'_>,
                     name,
                     help: &str,
                     value: &dyn Fn(&BridgeReport) -> Option<u64>| {
        let bridges = bridges.iter().take(MAX_LABELED);
        let values =
            &mut bridges.filter_map(|bridge| Some((&*bridge.definition.name, value(bridge)?)));
        labeled(out, &format!("bridge_{name}"), help, "bridge", values)
    };

    for (name, help, value) in TRAFFIC {
        metric(out, &format!("lane_{name}"), help, value(&cluster.traffic))?;
        by_bridge(out, name, &format!("{help}, by bridge"), &|bridge| {
            Some(value(&bridge.traffic))
        })?;
    }

    by_bridge(out, "up", "1 while the bridge is up", &|bridge| {
        Some((bridge.state == LinkState::Up).into())
    })?;
    by_bridge(
        out,
        "connects_total",
        "Times that the bridge came up",
        &|bridge| Some(bridge.connects_total),
    )?;
    by_bridge(
        out,
        "idle_seconds",
        "Time since the bridge last moved a message, in seconds",
        &|bridge| Some(bridge.traffic.last_progress_ms? / 1000),
    )
}
