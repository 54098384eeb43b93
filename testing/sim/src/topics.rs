//! Plans the topic workload: one topic, a few subscriptions and two publishers, judged by [`FanOut`].

use crate::client::{Publisher, Role, Subscriber};
use crate::draw::Draw;
use crate::host::Setup;
use crate::plan::{PlannedClient, Topology};
use packhorse_history::{FanOut, MessageId};
use packhorse_model::{AddressRule, PolicyPatch};
use packhorse_workload::topics::published;
pub(crate) use packhorse_workload::topics::{
    Listener, PUBLISHER, TOPIC, Topics, subscription_name,
};

/// Between this seed and [`CLUSTER_SEEDS`](crate::CLUSTER_SEEDS), a topic feeds eight subscriptions on four shards.
/// `--topics` adds it to the seeds.
pub const TOPIC_SEEDS: u64 = 2_000_000_000;

const WILDCARD: &str = "topic://net.topics.*";

/// Messages per publisher.
const MESSAGES: u64 = 150;

/// Returns the id of a stored message, if it was published to the topic. Every stored form ends with the body.
pub(crate) fn identify_published(message: &[u8]) -> Option<MessageId> {
    let number = u64::from_be_bytes(*message.last_chunk()?);
    (number < 2 * MESSAGES && message.ends_with(&FanOut::body(number))).then(|| published(number))
}

/// Adds the workload to some of the worlds in which no message can become a dead letter through a crash.
pub(crate) fn draw(
    seed: u64,
    topology: Option<Topology>,
    hosts: &mut [Setup],
    work_us: u64,
    clients: &mut Vec<PlannedClient>,
) -> Topics {
    let mut draw = Draw::new(seed, 64);
    let mut topics = Topics::default();
    let last = hosts.len() - 1;
    if hosts[0].kills_are_crashes || !draw.chance(70) && seed <= TOPIC_SEEDS {
        return topics;
    }

    let mut unlimited = PolicyPatch::default();
    unlimited
        .set("max_deliveries", "0")
        .expect("the setting exists");

    let rule = AddressRule::new("net.topics.#".parse().expect("a valid pattern"), unlimited);
    for setup in hosts.iter_mut() {
        setup.node.addresses.push(rule.clone());
    }

    if matches!(topology, Some(Topology::Static | Topology::Dynamic)) {
        topics.oracle.allow_any_order();
    }
    let is_two_way = matches!(topology, Some(Topology::Dynamic | Topology::Cluster));

    // A node that joins late gets no grace period: its clients publish as soon as the other nodes have acknowledged the
    // subscriptions.
    let newcomer = (hosts[last].joins_at_us > 0).then_some(last);
    let kinds = [(TOPIC, false), (TOPIC, true), (WILDCARD, false)];

    for (address, is_selective) in
        kinds
            .into_iter()
            .cycle()
            .take(if seed > TOPIC_SEEDS { 8 } else { 3 })
    {
        let host = if is_two_way {
            draw.below(newcomer.unwrap_or(hosts.len()))
        } else {
            last
        };
        let reached_from = newcomer.into_iter().collect();
        let index = topics.add(Listener {
            host,
            address,
            is_durable: true,
            is_selective,
            reached_from,
            ..Listener::default()
        });

        let role = Role::Subscribe(Subscriber::new(index, [1, 10, 200][draw.below(3)]));
        clients.push(PlannedClient {
            host,
            role,
            connects_at: draw.range(0, 10_000),
        });
    }

    for stream in [65, 66] {
        let host = if topology.is_some() {
            draw.below(hosts.len())
        } else {
            last
        };
        let host = newcomer.filter(|_| stream == 65).unwrap_or(host);
        let publisher = Publisher::new(
            host,
            Draw::new(seed, stream),
            MESSAGES,
            40,
            4 * work_us / MESSAGES,
        );

        clients.push(PlannedClient {
            host,
            role: Role::Publish(Box::new(publisher)),
            connects_at: draw.range(0, 20_000),
        });
    }
    topics
}
