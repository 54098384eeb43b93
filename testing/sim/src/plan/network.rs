//! Plans worlds whose brokers exchange messages: which seeds have them, how the brokers are linked and where the consumers are.

use super::PlannedClient;
use super::cluster::CLUSTER_SEEDS;
use crate::books::{SHARED_PREFIX, host_name};
use crate::client::Role;
use crate::draw::Draw;
use crate::host::Setup;
use crate::matching::Matching;
use crate::topics::TOPIC_SEEDS;
use packhorse_broker::{Bridge, BridgeDirection, BridgeMode, Cluster, HostPort, Secret};
use packhorse_model::{AddressRule, PolicyPatch};

/// Every seed between this one and [`TOPIC_SEEDS`] has linked brokers. `--network` adds it to the seeds.
pub const NETWORK_SEEDS: u64 = 1_000_000_000;

/// Seeds up to this one never have linked brokers, because tests of single brokers use them.
const UNLINKED_SEEDS: u64 = 20;

/// How the brokers of a world are linked. Every message can reach the last broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// Static bridges lead to the last broker, which has all consumers. Only this topology promises order.
    Pipeline,
    /// The same bridges, with consumers on the way.
    Static,
    /// Bridges follow demand in both directions, and may form a ring.
    Dynamic,
    Cluster,
}

/// The address of a simulated broker.
pub fn address_of(host: usize) -> HostPort {
    HostPort::new(host_name(host), 5672)
}

/// Returns a static bridge that pushes all shared queues to `peer`.
pub fn bridge_to(peer: usize) -> Bridge {
    let mut bridge = Bridge::new(format!("to-{}", host_name(peer)), address_of(peer));
    bridge.include = vec![format!("{SHARED_PREFIX}#")];
    bridge
}

/// Returns the settings with which `host` joins a cluster through the first broker.
pub fn cluster_member(host: usize) -> Cluster {
    let mut cluster = Cluster::new("simulated", Secret::new("secret of the simulated cluster"));
    cluster.seeds = vec![address_of(0)];
    cluster.advertise = Some(address_of(host));
    // The wait for former peers would take most of a world's time, and a replaced node gets other seeds.
    cluster.founding_delay_ms = 0;
    cluster
}

/// Returns the rule `home = "none"` for the queues and subscriptions that match `pattern`.
///
/// # Panics
/// If the pattern is invalid.
pub fn spread_rule(pattern: &str) -> AddressRule {
    let mut settings = PolicyPatch::default();
    settings.set("home", "none").expect("the setting is valid");
    AddressRule::new(pattern.parse().expect("a valid pattern"), settings)
}

/// Returns whether a queue has no home in the cluster of this seed. A quarter of the queues have none.
pub(crate) fn is_spread(seed: u64, queue: &str) -> bool {
    // A last-value queue needs a home.
    let has_last_values = seed <= CLUSTER_SEEDS && Matching::of_seed(seed) == Matching::Neutral;
    let stream = 6_000 + queue.bytes().map(u64::from).sum::<u64>();
    !has_last_values && Draw::new(seed, stream).chance(25)
}

/// Makes a broker a node of the cluster of this seed.
pub(super) fn join_cluster(seed: u64, host: usize, setup: &mut Setup) {
    setup.node.network.cluster = Some(cluster_member(host));
    for queue in &setup.queues {
        if is_spread(seed, queue) {
            setup.node.addresses.push(spread_rule(queue));
        }
    }
}

impl Topology {
    pub(crate) fn of(seed: u64) -> Option<Topology> {
        use Topology::{Cluster, Dynamic, Pipeline, Static};
        const WEIGHTED: [Topology; 8] = [
            Pipeline, Pipeline, Static, Dynamic, Dynamic, Cluster, Cluster, Cluster,
        ];

        let is_linked = (NETWORK_SEEDS + 1..=TOPIC_SEEDS).contains(&seed)
            || (seed > UNLINKED_SEEDS && seed.is_multiple_of(5));
        if !is_linked {
            return None;
        }
        Some(WEIGHTED[Draw::new(seed, 60).below(WEIGHTED.len())])
    }

    /// Gives all brokers the same queues, and links them.
    pub(super) fn link(self, seed: u64, hosts: &mut [Setup]) {
        let mut draw = Draw::new(seed, 61);
        let queues: Vec<String> = hosts[0]
            .queues
            .iter()
            .map(|name| format!("{SHARED_PREFIX}{name}"))
            .collect();
        let return_delay_ms = [0, 20, 200, 1_000][draw.below(4)];

        for (host, setup) in hosts.iter_mut().enumerate() {
            setup.queues.clone_from(&queues);
            setup.node.network.lanes.return_delay_ms = return_delay_ms;
            if self == Topology::Cluster {
                join_cluster(seed, host, setup);
            }
        }

        let last = hosts.len() - 1;
        if self == Topology::Cluster {
            hosts[last].joins_at_us = if draw.chance(60) {
                draw.range(200_000, 3_500_000)
            } else {
                0
            };
            return;
        }

        let mut edges: Vec<_> = (0..last)
            .map(|from| (from, from + 1 + draw.below(last - from)))
            .collect();
        if self != Topology::Pipeline && !edges.contains(&(0, last)) && draw.chance(50) {
            edges.push((0, last));
        }

        for (from, to) in edges {
            let (dialer, peer, direction) = if draw.chance(60) {
                (from, to, BridgeDirection::Push)
            } else {
                (to, from, BridgeDirection::Pull)
            };
            let mut bridge = bridge_to(peer);
            bridge.direction = direction;
            bridge.window = [2, 10, 100, bridge.window][draw.below(4)];
            if self == Topology::Dynamic {
                bridge.mode = BridgeMode::Dynamic;
                bridge.direction = BridgeDirection::Both;
                bridge.prefer_local = draw.chance(60);
            }
            hosts[dialer].node.network.bridges.push(bridge);
        }
    }

    /// Moves consumers away from producers, and lets some of them poll or change brokers.
    pub(super) fn place_clients(self, seed: u64, hosts: usize, clients: &mut Vec<PlannedClient>) {
        let mut draw = Draw::new(seed, 62);
        // A browser sees only its own broker's part of a queue.
        clients.retain(|client| !matches!(client.role, Role::Browse(_)));
        let stay_percent = if self == Topology::Pipeline {
            0
        } else {
            [0, 20, 60][draw.below(3)]
        };

        for client in clients {
            match &mut client.role {
                Role::Consume(consumer) if consumer.takes_ordinary_messages() => {
                    consumer.polls = draw.chance(25);
                    consumer.roams = self != Topology::Pipeline && draw.chance(50);
                }
                Role::Annoy(_) => {}
                _ => continue,
            }
            if !draw.chance(stay_percent) {
                client.host = hosts - 1;
            }
        }
    }
}
