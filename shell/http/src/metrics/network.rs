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
    encode_log(out, cluster)?;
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

/// Encodes the health of the catalog's log. A broker that needs no log counts as healthy.
fn encode_log(out: &mut DescriptorEncoder<'_>, cluster: &ClusterReport) -> fmt::Result {
    let log = &cluster.log;
    let is_single = cluster.name.is_none();
    let voters = log.members.iter().filter(|member| member.is_voter);
    let not_current = log.members.iter().filter(|member| !member.is_current);
    let max_lag = log.members.iter().map(|member| member.lag).max();

    let gauges = [
        (
            "catalog_has_majority",
            "0 while this cluster node reaches no majority of the voters, or no database",
            u64::from(is_single || log.is_upgrading || log.has_majority),
        ),
        (
            "catalog_current",
            "0 while this cluster node may lack an acknowledged change to the catalog",
            u64::from(is_single || log.is_current),
        ),
        (
            "catalog_leader",
            "1 while this node is the leader of the catalog's log",
            u64::from(log.leader.as_ref() == Some(&cluster.node)),
        ),
        (
            "catalog_upgrading",
            "1 while changes to the catalog wait until the nodes have merged their data of version 0.2.0",
            u64::from(log.is_upgrading),
        ),
        (
            "catalog_voters",
            "Number of nodes that vote on the catalog's log",
            voters.count() as u64,
        ),
        (
            "catalog_nodes_not_current",
            "Number of nodes that may lack an acknowledged change to the catalog",
            not_current.count() as u64,
        ),
        (
            "catalog_max_lag_entries",
            "Entries of the catalog's log by which the slowest node is behind the latest change",
            max_lag.unwrap_or(0),
        ),
    ];
    for (name, help, value) in gauges {
        metric(out, name, help, value)?;
    }
    Ok(())
}
