//! The clients and operators of a cluster behind a load balancer. Their host picks a node for every connection.

use crate::client::{
    Consumer, Grouping, In, Manager, Manner, Out, Producer, Publisher, Queue, Role, Routine,
    Subscriber, Transactor, Use, Visitor, Work,
};
use crate::draw::Draw;
use crate::message::Habits;
use crate::topics::{Listener, TOPIC, Topics};
use packhorse_history::{ClusterChecks, ClusterOracle};

/// The queue whose messages are recorded in the history.
pub const QUEUE: &str = "net.q0";

/// How long a message may wait for a consumer on another node.
pub const WAIT_LIMIT_US: u64 = 2_000_000;

/// The state that the clients of a cluster share.
#[derive(Debug, Default)]
pub struct Cluster {
    /// The brokers form a cluster, so a node may answer that it cannot reach another.
    pub exists: bool,
    /// Whether visitors send messages.
    pub is_sending: bool,
    /// What the visitors have observed.
    pub oracle: ClusterOracle,
    /// If present, collects what visitors do, for debugging: the connection, a verb and the message.
    pub trace: Option<Vec<(u32, &'static str, u64)>>,
}

impl Cluster {
    /// Adds what a visitor did to the trace, if there is one.
    pub(crate) fn note(&mut self, connection: u32, verb: &'static str, message: u64) {
        if let Some(trace) = &mut self.trace {
            trace.push((connection, verb, message));
        }
    }
}

/// A rule that visitors check, each on a queue of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Exclusive consumers work one at a time, and in order.
    Exclusive,
    /// A group has one consumer and keeps its order.
    Grouped,
    /// Messages keep their order and duplicate ids are recognized, while the producer and the only consumer change nodes.
    Ordered,
    /// Waiting is bounded although the only consumer keeps up a backlog of its own.
    Busy,
    /// Waiting is bounded although the only consumer connects once for each message.
    Brief,
    /// A client id has one connection at a time. Its queue has no home, so that rivals get confirms in a partition.
    ClientId,
}

impl Rule {
    /// All rules.
    pub const ALL: [Rule; 6] = [
        Rule::Exclusive,
        Rule::Grouped,
        Rule::Ordered,
        Rule::Busy,
        Rule::Brief,
        Rule::ClientId,
    ];

    fn routine(self) -> Routine {
        let (queue, grouping) = match self {
            Rule::Exclusive => ("net.exclusive", Grouping::Exclusive),
            Rule::Grouped => ("net.grouped", Grouping::Shared),
            Rule::Ordered => ("net.ordered", Grouping::SingleConsumer),
            Rule::Busy => ("net.busy", Grouping::None),
            Rule::Brief => ("net.brief", Grouping::None),
            Rule::ClientId => ("net.rivals", Grouping::None),
        };

        let step_us = 200_000;
        let stay_us = 500_000;
        Routine {
            queue,
            grouping,
            backlog: 0,
            credit: 0,
            step_us,
            stay_us,
            takes_one: false,
            client_id: None,
            // Without resends, the unconfirmed sends of a long partition would pile up ahead of a slow consumer.
            resends: matches!(self, Rule::Ordered | Rule::Busy),
        }
    }

    /// Returns the queue to declare before the visitors start, with a setting and its value.
    pub fn declaration(
        self,
        draw: &mut Draw,
    ) -> Option<(&'static str, &'static str, &'static str)> {
        match self {
            // Without the setting, only its consumers make the queue exclusive.
            Rule::Exclusive if draw.chance(50) => Some((self.routine().queue, "exclusive", "true")),
            Rule::ClientId => Some((self.routine().queue, "home", "none")),
            _ => None,
        }
    }

    /// Returns the clients that check the rule.
    pub fn visitors(self, draw: &mut Draw) -> Vec<Role> {
        let base = self.routine();
        let producer = Routine { backlog: 1, ..base };
        let consumer = Routine {
            credit: 3,
            step_us: 120_000,
            ..base
        };

        let rival = Routine {
            client_id: Some("rival"),
            backlog: 50,
            step_us: 500_000,
            ..base
        };
        let routines = match self {
            Rule::Ordered => vec![
                Routine {
                    backlog: 10,
                    ..base
                },
                consumer,
            ],
            Rule::Exclusive | Rule::Grouped => vec![
                Routine {
                    backlog: 10,
                    ..base
                },
                consumer,
                consumer,
            ],
            Rule::Busy => vec![
                producer,
                Routine {
                    backlog: 4,
                    credit: 1,
                    stay_us: 2 * WAIT_LIMIT_US,
                    ..consumer
                },
            ],
            Rule::Brief => vec![
                producer,
                Routine {
                    credit: 1,
                    takes_one: true,
                    ..base
                },
            ],
            Rule::ClientId => vec![
                rival,
                rival,
                Routine {
                    credit: 100,
                    step_us: 60_000,
                    ..base
                },
            ],
        };
        routines
            .into_iter()
            .map(|routine| visitor(routine, draw))
            .collect()
    }

    /// Returns a client that empties the rule's queue.
    pub fn final_visitor(self, draw: &mut Draw) -> Role {
        visitor(
            Routine {
                credit: 20,
                step_us: 20_000,
                stay_us: 1 << 40,
                ..self.routine()
            },
            draw,
        )
    }

    /// Returns how often the rule has been checked.
    pub fn count(self, checks: ClusterChecks) -> u64 {
        match self {
            Rule::Exclusive | Rule::Grouped | Rule::Ordered => checks.ordered,
            Rule::Busy | Rule::Brief => checks.timed,
            Rule::ClientId => checks.client_ids,
        }
    }
}

fn visitor(routine: Routine, draw: &mut Draw) -> Role {
    Role::Visit(Visitor::new(routine, fork(draw)))
}

fn fork(draw: &mut Draw) -> Draw {
    Draw::new(draw.number(), 0)
}

/// Adds two durable subscriptions, and returns their clients. With `is_immediate`, a subscription must get the messages
/// of every node as soon as it is acknowledged. Otherwise the publisher first sends probes.
pub fn subscribers(topics: &mut Topics, is_immediate: bool) -> Vec<Role> {
    // A subscriber that changes its node gets messages by several routes.
    topics.oracle.allow_any_order();

    let mut roles = Vec::new();
    for (address, is_selective) in [(TOPIC, false), ("topic://net.topics.*", true)] {
        let mut listener = Listener {
            address,
            is_durable: true,
            is_selective,
            ..Listener::default()
        };
        if is_immediate {
            listener.reached_from.insert(0);
        }
        roles.push(Role::Subscribe(Subscriber::new(topics.add(listener), 10)));
    }
    roles
}

/// Returns the clients of [`QUEUE`] and a publisher, which work for about `steps` times `step_us`. No producer resends,
/// because the queue may have no home, and then does not recognize a duplicate from another node.
pub fn workers(draw: &mut Draw, steps: u64, step_us: u64) -> Vec<Role> {
    let habits = Habits {
        volatile: 0,
        priorities: 20,
        settled: 0,
        huge: 0,
        huge_percent: 0,
    };

    let outs = |messages| vec![Out::new(Queue::new(0, QUEUE), habits, 20, messages)];
    let ins = |careful| {
        let manner = Manner {
            careful,
            presettled: false,
            credit: 10,
            hold: 4,
            hold_us: step_us,
            accepts: 90,
        };
        vec![In::new(Queue::new(0, QUEUE), Use::Consume, manner)]
    };

    let mut consumer = Consumer::new(ins(true), Use::Consume, fork(draw), 400_000);
    consumer.roams = true;
    let work = || Work::new(outs(0), ins(false));
    let mut manager = Manager::new(work(), 0, fork(draw), steps / 6, step_us / 8, None);
    manager.postponed = draw.below(3);

    let producer = Producer::new(outs(2 * steps), fork(draw), 2, step_us, 600_000);
    let transactor = Transactor::new(work(), 0, fork(draw), steps / 6, step_us / 2);
    let publisher = Publisher::new(0, fork(draw), steps, 40, 7 * step_us);
    vec![
        Role::Produce(producer),
        Role::Consume(consumer),
        Role::Transact(Box::new(transactor)),
        Role::Manage(Box::new(manager)),
        Role::Publish(Box::new(publisher)),
    ]
}

/// An operator's change to the catalog. Most changes use a few names, so that they conflict.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates a queue that nobody deletes.
    Keep(String),
    /// Creates a queue with a delivery limit.
    Declare(String, u32),
    /// Changes the delivery limit of a queue.
    Update(String, u32),
    /// Deletes a queue.
    Delete(String),
    /// Creates a durable subscription that has the name of its topic.
    Subscribe(String),
    /// Deletes the subscription with this queue.
    Unsubscribe(String),
}

impl Change {
    /// Returns a random change.
    pub fn draw(draw: &mut Draw) -> Change {
        let index = draw.below(2);
        let limit = draw.range(1, 99) as u32;
        let queue = format!("ops.q{index}");
        let topic = format!("ops.t{index}");
        match draw.below(10) {
            0 => Change::Keep(format!("ops.kept.{:x}", draw.number())),
            1..=3 => Change::Declare(queue, limit),
            4..=6 => Change::Update(queue, limit),
            7 => Change::Delete(queue),
            8 => Change::Subscribe(topic),
            _ => Change::Unsubscribe(format!("{topic}::{topic}")),
        }
    }
}
