//! Kills nodes and disturbs their connections while messages move, then checks every message.
//!
//! The messages are sent in one round per kill. Each fault waits until a random share of its round has been consumed,
//! so faults meet traffic at any speed, and a stuck message stops the run instead of being freed by the next kill.

use super::node::TIMEOUT;
use super::{Node, Running, judge, judge_unordered};
use crate::proxy::{Fault, Felt, Kind};
use crate::transact::Figures;
use crate::{Again, Consumer, Producer, Random, Receipt};
use packhorse_client_core::Numbering;
use packhorse_test_support::Wait;
use std::path::Path;
use std::sync::mpsc::Receiver;

/// Queue `n` has its producer on node `n`, and its consumer on the next node.
const DIRECT: [&str; 5] = ["direct.0", "direct.1", "direct.2", "direct.3", "direct.4"];
/// Gets one message per round, of a size that brokers stream from a file.
const LARGE: &str = "large";
/// Has no home, and consumers on all nodes but the producer's.
const SHARED: &str = "shared";
/// Has producers that change their nodes in each round and use duplicate ids, and one consumer that changes its node
/// now and then.
const ROAMING: &str = "roaming";
const CREDIT: u32 = 300;
/// How many confirmed messages a producer of [`ROAMING`] sends again through its next node.
const REPEATS: usize = 20;

/// How the nodes are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Messages follow the consumers.
    Cluster,
    /// Each node has a static bridge to the next.
    Bridges,
}

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How the nodes are connected.
    pub topology: Topology,
    /// From 2 to 5.
    pub nodes: usize,
    /// Number of rounds. Each kills one node, or sometimes two.
    pub kills: u64,
    /// Minimum number of messages in total.
    pub messages: u64,
    /// Determines the faults.
    pub seed: u64,
}

struct Campaign {
    nodes: Vec<Node>,
    /// The producers, each with the index of its node.
    producers: Vec<(usize, Producer)>,
    /// The consumer of [`ROAMING`] is the last.
    consumers: Vec<Running<Consumer>>,
    stopped: Vec<Consumer>,
    faults: Vec<(Kind, Receiver<Felt>)>,
    random: Random,
    figures: Figures,
}

/// Runs the plan in `dir`.
///
/// # Panics
/// If a broker ends by itself, or messages are stuck.
pub fn run(dir: &Path, plan: Plan) -> Figures {
    let mut campaign = Campaign::start(dir, plan);
    let share = plan
        .messages
        .div_ceil(plan.kills * (campaign.producers.len() as u64 - 1));
    for _ in 0..plan.kills {
        campaign.round(share as usize);
        if plan.topology == Topology::Cluster && campaign.random.below(3) == 0 {
            campaign.move_consumer();
        }
        campaign.await_empty_queues();
    }
    campaign.finish()
}

fn start_nodes(dir: &Path, plan: Plan) -> Vec<Node> {
    let mut nodes = Vec::new();
    for index in 0..plan.nodes {
        let node = Node::new(dir, &format!("node-{index}"))
            .with(&["--shards", &(1 + index % 2).to_string()]);
        let node = node.with(&[
            "--set",
            "data.checkpoint_bytes=2MiB",
            "--set",
            "queues.delivery_limit=0",
            "--set",
            "queues.duplicate_ids=500000",
        ]);
        nodes.push(
            if plan.topology == Topology::Cluster {
                node.member(nodes.first())
            } else {
                node
            }
            .started(),
        );
    }

    for (index, node) in nodes
        .iter()
        .enumerate()
        .filter(|_| plan.topology == Topology::Bridges)
    {
        let large = if index == 0 { LARGE } else { "" };
        node.bridge_to(
            &nodes[(index + 1) % nodes.len()],
            &format!("--include {},{large}", DIRECT[index]),
        );
    }
    nodes
}

impl Campaign {
    fn start(dir: &Path, plan: Plan) -> Campaign {
        let nodes = start_nodes(dir, plan);
        nodes.iter().for_each(Node::await_ready);

        // Each entry is a node and a queue. A direct queue is consumed on the node after its producer's.
        let mut sources = vec![(0, LARGE)];
        let mut sinks = vec![(1, LARGE)];
        for (node, queue) in (0..plan.nodes).zip(DIRECT) {
            sources.push((node, queue));
            sinks.push(((node + 1) % plan.nodes, queue));
        }

        if plan.topology == Topology::Cluster {
            nodes[0].cli(&format!("queue create {SHARED} --home none"));
            sources.extend((0..plan.nodes).map(|node| (node, ROAMING)));
            sources.push((0, SHARED));
            sinks.extend((1..plan.nodes).map(|node| (node, SHARED)));
            sinks.push((0, ROAMING));
        }

        let mut producers = Vec::new();
        for ((node, queue), id) in sources.into_iter().zip(1u8..) {
            let size = if queue == LARGE {
                1_200_000
            } else {
                100 * usize::from(id)
            };
            let again = if queue == ROAMING {
                Again::ByIds
            } else {
                Again::ByNumbers(Numbering::new([id; 16]))
            };
            let producer = Producer {
                most: 0,
                again,
                ..Producer::new(id.into(), queue, 200, size)
            };
            producers.push((node, producer));
        }

        let mut consumers = Vec::new();
        for (node, queue) in sinks {
            consumers.push(nodes[node].consume(Consumer::new(queue, CREDIT)));
        }

        Campaign {
            producers,
            consumers,
            nodes,
            stopped: Vec::new(),
            faults: Vec::new(),
            random: Random::new(plan.seed),
            figures: Figures::new(plan.seed),
        }
    }

    /// Sends `share` messages from each producer, with two network faults and a kill on the way.
    fn round(&mut self, share: usize) {
        let mut threshold = self.received();
        let total = share * (self.producers.len() - 1);
        let mut running = Vec::new();
        for (mut node, mut producer) in self.producers.drain(..) {
            if producer.queue == ROAMING {
                node = (node + 1) % self.nodes.len();
                let kept = producer.sent.len().saturating_sub(REPEATS);
                producer.sent[kept..].fill(false);
            }
            producer.most += if producer.queue == LARGE { 1 } else { share };
            running.push((node, self.nodes[node].produce(producer)));
        }

        for fault in [Campaign::disturb, Campaign::disturb, Campaign::kill] {
            threshold += self.random.below(total / 4 + 1) as u64;
            self.until("deliveries", 1, || self.received() >= threshold);
            fault(self);
        }

        self.until("confirms", 1, || {
            running.iter().all(|(_, producer)| producer.is_finished())
        });
        self.producers.extend(
            running
                .into_iter()
                .map(|(node, producer)| (node, producer.stop())),
        );
    }

    /// Applies one kind of fault to the newest connection into each node.
    fn disturb(&mut self) {
        let kind = *self.random.pick(&Kind::ALL);
        for node in &self.nodes {
            self.faults.push((
                kind,
                node.proxy.begin(0, Fault::draw(kind, &mut self.random)),
            ));
        }
    }

    fn kill(&mut self) {
        let first = self.random.below(self.nodes.len());
        let count = 1 + usize::from(self.random.below(5) == 0);
        let victims: Vec<usize> = (first..first + count)
            .map(|node| node % self.nodes.len())
            .collect();
        let in_transit = self.nodes.iter().any(|node| total(node, "moving") > 0);

        for &node in &victims {
            self.nodes[node].kill();
            self.figures.fault("kills");
            self.figures
                .count("kills with messages in transit", in_transit.into());
        }

        for &node in victims.iter() {
            self.nodes[node].start();
        }
    }

    fn move_consumer(&mut self) {
        self.stopped.extend(self.consumers.pop().map(Running::stop));
        self.consumers.push(
            self.random
                .pick(&self.nodes)
                .consume(Consumer::new(ROAMING, CREDIT)),
        );
        self.figures.fault("consumer moves");
    }

    fn received(&self) -> u64 {
        self.consumers.iter().map(Running::count).sum()
    }

    /// Waits until all queues are empty. The nodes are read one after another, so only two equal readings show that no
    /// message passed between them.
    fn await_empty_queues(&self) {
        let read = || {
            self.nodes
                .iter()
                .map(|node| node.get("status")["totals"].take())
                .collect::<Vec<_>>()
        };
        self.until("empty queues", 20, || {
            let totals = read();
            totals
                .iter()
                .all(|node| node["depth"] == 0 && node["staged"] == 0)
                && totals == read()
        });
    }

    fn until(&self, what: &str, interval_ms: u64, holds: impl Fn() -> bool) {
        let wait = Wait::up_to(TIMEOUT).every_ms(interval_ms);
        assert!(
            wait.until(holds),
            "stuck waiting for {what}\n{}",
            self.nodes.iter().map(Node::describe).collect::<String>()
        );
    }

    fn finish(self) -> Figures {
        self.until("the removal of large files", 20, || {
            self.nodes
                .iter()
                .all(|node| node.broker().large_files() == 0)
        });

        let Campaign {
            nodes,
            producers,
            consumers,
            mut stopped,
            faults,
            mut figures,
            ..
        } = self;
        stopped.extend(consumers.into_iter().map(Running::stop));
        for node in &nodes {
            node.proxy.calm();
        }

        for (kind, result) in &faults {
            if result.try_recv().is_ok_and(|felt| felt.done) {
                figures.fault(kind.name());
            }
        }

        for queue in DIRECT.into_iter().chain([LARGE, SHARED, ROAMING]) {
            let senders = producers
                .iter()
                .map(|(_, producer)| producer)
                .filter(|producer| producer.queue == queue);
            let receivers = stopped.iter().filter(|consumer| consumer.queue == queue);
            let received: Vec<Receipt> = receivers
                .flat_map(|consumer| consumer.received.iter().copied())
                .collect();
            let confirmed = senders
                .clone()
                .flat_map(|producer| &producer.sent)
                .filter(|confirmed| **confirmed);
            figures.count("confirmed", confirmed.count() as u64);
            figures.count("deliveries", received.len() as u64);

            let found = if queue == SHARED {
                judge_unordered(senders, received)
            } else {
                judge(senders, received)
            };
            figures
                .found
                .extend(found.iter().take(10).map(|line| format!("{queue}: {line}")));
        }
        figures
    }
}

fn total(node: &Node, counter: &str) -> u64 {
    node.get("status")["totals"][counter]
        .as_u64()
        .expect("a counter of the status")
}
