//! Plans the worlds in which clients and operators use a cluster through a load balancer.

use super::network::join_cluster;
use super::{Fault, Plan, Settings, Topology, address_of, fault};
use crate::draw::Draw;
use crate::fault::Kind;
use crate::host::Setup;
use packhorse_workload::cluster::QUEUE;

/// Every seed above this one has such a world. `--cluster` adds it to the seeds.
pub const CLUSTER_SEEDS: u64 = 3_000_000_000;

/// In cluster worlds from this seed on, an operator purges and deletes the queue. `--removals` adds it to the seeds.
pub const REMOVAL_SEEDS: u64 = 125_000_000;

/// The period in which faults begin.
pub(crate) const FAULTS_US: u64 = 2_000_000;

/// Returns whether an operator purges and deletes the queue in the cluster world of a seed.
pub(crate) fn has_removals(seed: u64) -> bool {
    seed / REMOVAL_SEEDS % 2 == 1 && seed < 2 * CLUSTER_SEEDS
}

/// Returns the relative probability of a fault. No fault destroys stored messages.
pub(crate) fn weight(kind: Kind) -> u64 {
    match kind {
        Kind::Kill | Kind::Stop | Kind::Cut => 4,
        Kind::PowerLost
        | Kind::PowerTorn512
        | Kind::SlowStart
        | Kind::Pause
        | Kind::Delay
        | Kind::OldAlive => 2,
        Kind::HoleToBroker | Kind::HoleToClient | Kind::ClockHour | Kind::DiskSlow => 1,
        _ => 0,
    }
}

/// The plan has no clients, and its faults are in reserve, because both wait until the cluster has formed.
pub(super) fn draw(settings: &Settings) -> Plan {
    let mut draw = Draw::new(settings.seed, 2);
    let count = [2, 3, 3, 3, 3, 4][draw.below(6)];
    let mut hosts: Vec<_> = (0..count)
        .map(|host| setup(settings, host, &mut draw))
        .collect();
    if count > 2 && draw.chance(50) {
        hosts[count - 1].joins_at_us = draw.range(300_000, FAULTS_US);
        if let Some(cluster) = &mut hosts[count - 1].node.network.cluster {
            cluster.seeds = vec![address_of(1)];
        }
    }

    let mut reserve: Vec<Fault> = (0..draw.range(2, 6) as u32)
        .map(|number| fault(&mut draw, number, count, FAULTS_US, weight))
        .collect();
    reserve.retain(|fault| {
        settings
            .faults
            .as_ref()
            .is_none_or(|kept| kept.contains(&fault.number))
    });
    reserve.sort_by_key(|fault| std::cmp::Reverse((fault.at_us, fault.number)));

    let (clients, topics, faults, actions) = Default::default();
    Plan {
        hosts,
        topology: Some(Topology::Cluster),
        clients,
        topics,
        faults,
        reserve,
        actions,
    }
}

fn setup(settings: &Settings, host: usize, draw: &mut Draw) -> Setup {
    let shards = settings.shards.unwrap_or(1 + u16::from(draw.chance(40)));
    let mut setup = Setup {
        queues: vec![QUEUE.into()],
        delivery_limit: 0,
        ..Setup::draw(draw, shards)
    };
    setup.slow_mail = draw.chance(50);
    setup.checkpoint_us *= 10;
    join_cluster(settings.seed, host, &mut setup);
    setup
}
