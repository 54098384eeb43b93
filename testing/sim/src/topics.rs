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
    if number >= 2 * MESSAGES || !message.ends_with(&FanOut::body(number)) {
        return None;
    }
    Some(published(number))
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
    let is_for_topics = seed > TOPIC_SEEDS;
    if hosts[0].kills_are_crashes || (!draw.chance(70) && !is_for_topics) {
        return topics;
    }

    lift_delivery_limit(hosts);
    if matches!(topology, Some(Topology::Static | Topology::Dynamic)) {
        topics.oracle.allow_any_order();
    }

    // A node that joins late gets no grace period: its clients publish as soon as the other nodes have acknowledged the
    // subscriptions.
    let last = hosts.len() - 1;
    let newcomer = (hosts[last].joins_at_us > 0).then_some(last);

    let is_two_way = matches!(topology, Some(Topology::Dynamic | Topology::Cluster));
    let subscribers = if is_for_topics { 8 } else { 3 };
    for number in 0..subscribers {
        let host = if is_two_way {
            draw.below(newcomer.unwrap_or(hosts.len()))
        } else {
            last
        };
        let index = topics.add(listener(number, host, newcomer));
        let credit = [1, 10, 200][draw.below(3)];

        clients.push(PlannedClient {
            host,
            role: Role::Subscribe(Subscriber::new(index, credit)),
            connects_at: draw.range(0, 10_000),
        });
    }

    for stream in [65, 66] {
        let mut host = if topology.is_some() {
            draw.below(hosts.len())
        } else {
            last
        };
        if stream == 65
            && let Some(newcomer) = newcomer
        {
            host = newcomer;
        }

        let beat_us = 4 * work_us / MESSAGES;
        let publisher = Publisher::new(host, Draw::new(seed, stream), MESSAGES, 40, beat_us);
        clients.push(PlannedClient {
            host,
            role: Role::Publish(Box::new(publisher)),
            connects_at: draw.range(0, 20_000),
        });
    }
    topics
}

/// Lets subscriptions redeliver without a limit, so that they never dead-letter a message.
fn lift_delivery_limit(hosts: &mut [Setup]) {
    let mut unlimited = PolicyPatch::default();
    unlimited
        .set("max_deliveries", "0")
        .expect("the setting exists");

    let rule = AddressRule::new("net.topics.#".parse().expect("a valid pattern"), unlimited);
    for setup in hosts {
        setup.node.addresses.push(rule.clone());
    }
}

/// Returns a durable subscription. In turn, these are plain, have a selector, or use a wildcard.
fn listener(number: usize, host: usize, newcomer: Option<usize>) -> Listener {
    Listener {
        host,
        address: if number % 3 == 2 { WILDCARD } else { TOPIC },
        is_durable: true,
        is_selective: number % 3 == 1,
        reached_from: newcomer.into_iter().collect(),
        ..Listener::default()
    }
}
