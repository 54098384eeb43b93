//! Kills, separates, removes and adds nodes while clients and operators use all of them.

use super::clients::now_us;
use super::cluster::{Cluster, node, plain_queue};
use crate::nodes::Node;
use crate::transact::Figures;
use packhorse_postgres::Postgres;
use packhorse_test_support::pause;
use packhorse_workload::books::host_name;
use packhorse_workload::client::Role;
use packhorse_workload::cluster::{self, Change, Rule, WAIT_LIMIT_US};
use packhorse_workload::draw::Draw;
use serde_json::{Value, json};
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::Duration;

const NODES: usize = 3;
/// After so many kills, a node is replaced and a period without faults follows.
const KILLS_PER_ROUND: u64 = 10;

/// The size of a run.
#[derive(Clone, Copy)]
pub struct Plan<'a> {
    /// Number of kills.
    pub kills: u64,
    /// The store of all nodes. Without one, each has a journal.
    pub database: Option<&'a Postgres>,
    /// How long a message may wait while there is no fault.
    pub wait_limit: Duration,
    /// Determines the faults and the clients.
    pub seed: u64,
    /// Most clients speak AMQP 0-9-1, and an exchange takes the place of the topic.
    pub amqp091: bool,
    /// There is one broker instead of three nodes.
    pub alone: bool,
}

struct Campaign<'a> {
    cluster: Cluster,
    /// The number in the name of each node. A replacement gets a new one.
    numbers: Vec<usize>,
    removed: Vec<Node>,
    dir: &'a Path,
    plan: Plan<'a>,
    draw: Draw,
}

/// Runs the plan in `dir`.
///
/// # Panics
/// If a broker ends by itself, messages are stuck, or the catalogs stay different.
pub fn run(dir: &Path, plan: Plan<'_>) -> Figures {
    let cluster = Cluster::new(plan.seed);
    let draw = Draw::new(plan.seed, 2);
    let mut campaign = Campaign {
        cluster,
        numbers: (0..NODES).collect(),
        removed: Vec::new(),
        dir,
        plan,
        draw,
    };

    let nodes = if plan.alone { 1 } else { NODES };
    for index in 0..nodes {
        campaign.join(index);
    }

    campaign.start_clients();
    for kill in 1..=plan.kills {
        campaign.cluster.await_traffic(campaign.draw.range(10, 60));
        if plan.alone {
            campaign.kill();
            continue;
        }
        if kill % 3 == 1 {
            campaign.partition();
        }

        campaign.kill();
        if kill % KILLS_PER_ROUND == 0 || kill == plan.kills {
            campaign.replace_node();
            campaign.calm();
        }
    }
    campaign.cluster.finish(dir)
}

/// An operator's change, and the thread that waits for its answer.
struct PendingChange {
    change: Change,
    response: JoinHandle<Result<(u16, Value), String>>,
}

impl Campaign<'_> {
    /// Starts a new node, and inserts it at `index`.
    fn join(&mut self, index: usize) {
        let node = node(self.dir, self.numbers[index]);
        let address = node.address();
        let node = match self.plan.database {
            Some(server) => node.with(&[
                "--store",
                &server.url(),
                "--advertise",
                &address,
                "--set=store.lease_ms=10min",
            ]),
            None if self.plan.alone => node,
            None => node.member(self.cluster.nodes.last()),
        };
        self.cluster.nodes.insert(index, node);
        self.cluster.start(index);
        self.cluster.admit(index);
    }

    fn start_clients(&mut self) {
        let Campaign { cluster, draw, .. } = self;
        cluster.await_mesh();
        for (queue, setting, value) in Rule::ALL
            .map(|rule| rule.declaration(draw))
            .into_iter()
            .flatten()
        {
            cluster.nodes[draw.below(cluster.nodes.len())]
                .cli(&format!("queue create {queue} --{setting}={value}"));
        }

        let amqp091 = self.plan.amqp091;
        if amqp091 {
            cluster.nodes[0].cli(&format!("queue create {}", cluster::QUEUE));
        }

        cluster.clients.with(move |clients| {
            clients.prefers_amqp091 = amqp091;
            let mut roles = cluster::subscribers(&mut clients.books.topics, true);
            roles.extend(
                Rule::ALL
                    .into_iter()
                    .flat_map(|rule| rule.visitors(&mut clients.draw)),
            );
            for _ in 0..2 {
                roles.extend(cluster::workers(&mut clients.draw, 1 << 40, 40_000));
            }

            for role in roles {
                clients.add(role, None);
            }
            clients.books.cluster.is_sending = true;
        });
        cluster.await_subscriptions();
    }

    /// Changes the catalog on one node. A refusal is no violation, because the changes conflict.
    fn operate(&mut self, index: usize) {
        let pending = self.begin_change(index);
        self.finish_change(pending);
    }

    fn begin_change(&mut self, index: usize) -> PendingChange {
        let change = Change::draw(&mut self.draw);
        let limit = |limit: &u32| json!({ "max_deliveries": limit }).to_string();
        let (method, path, body) = match &change {
            Change::Keep(name) => ("PUT", format!("queues/{name}"), "{}".into()),
            Change::Declare(name, value) => ("PUT", format!("queues/{name}"), limit(value)),
            Change::Update(name, value) => ("PATCH", format!("queues/{name}"), limit(value)),
            Change::Delete(name) => ("DELETE", format!("queues/{name}"), String::new()),
            Change::Subscribe(name) => (
                "POST",
                "subscriptions".into(),
                json!({ "topic": name, "name": name, "shared": true }).to_string(),
            ),
            Change::Unsubscribe(queue) => {
                ("DELETE", format!("subscriptions/{queue}"), String::new())
            }
        };

        let address = self.cluster.nodes[index].broker().http();
        let response = thread::spawn(move || {
            crate::http::request(address, method, &format!("/api/v1/{path}"), &body)
        });
        PendingChange { change, response }
    }

    fn finish_change(&mut self, PendingChange { change, response }: PendingChange) {
        let response = response.join().expect("a request does not panic");
        let (status, answer) = response.expect("the node answers");
        assert!(
            matches!(status, 200..300 | 404 | 409 | 503),
            "{change:?} is answered with {status}: {answer}"
        );

        self.cluster
            .figures
            .count("catalog changes", (status < 300).into());
        if let (Change::Keep(name), 200..300) = (change, status) {
            self.cluster
                .clients
                .with(move |clients| clients.books.cluster.oracle.define(plain_queue(&name)));
        }
    }

    /// Separates two nodes or all of them for a while. Two nodes are apart if neither accepts the other's connections.
    fn partition(&mut self) {
        let first = self.draw.below(NODES);
        let count = 2 + self.draw.below(2);
        for index in first..first + count {
            self.cluster.nodes[index % NODES].isolate();
        }
        self.cluster
            .clients
            .with(|clients| clients.disconnect(|person| matches!(person.role, Role::Subscribe(_))));

        // Without a majority, a change waits for the end of the partition.
        let mut changes = Vec::new();
        for index in 0..2 * NODES {
            pause(Duration::from_millis(self.draw.range(20, 250)));
            changes.push(self.begin_change(index % NODES));
        }
        self.cluster.nodes.iter().for_each(Node::heal);
        for pending in changes {
            self.finish_change(pending);
        }

        self.cluster.figures.fault(if count == NODES {
            "partitions"
        } else {
            "broken links"
        });
        pause(Duration::from_millis(self.draw.range(0, 500)));
    }

    fn kill(&mut self) {
        let index = self.draw.below(self.cluster.nodes.len());
        self.operate(index);
        self.cluster.end(index, false);
        self.cluster.figures.fault("kills");
        pause(Duration::from_millis(self.draw.range(0, 300)));
        if !self.plan.alone {
            self.operate((index + 1) % NODES);
        }

        if let Some(server) = self.plan.database {
            // Spares the run the wait for the lease, which is long so that a busy machine suspends no node.
            let name = host_name(self.numbers[index]);
            server.query(&format!(
                "UPDATE packhorse.node SET holder = NULL WHERE name = '{name}'"
            ));
        }

        self.cluster.start(index);
        self.cluster.admit(index);
    }

    fn replace_node(&mut self) {
        let cluster = &mut self.cluster;
        let index = self.draw.below(NODES);
        cluster.await_mesh();
        cluster.clients.with(move |clients| {
            clients.nodes.remove(&index);
            clients.disconnect(|person| person.host == index);
        });

        let name = host_name(self.numbers[index]);
        cluster.nodes[self.draw.below(NODES)].cli(&format!("cluster remove {name} --timeout 90s"));
        cluster.end(index, true);

        // Other nodes may still dial the removed one as their seed, so its port stays reserved.
        self.removed.push(cluster.nodes.remove(index));
        cluster.figures.fault("nodes replaced");
        self.numbers[index] += NODES;
        self.join(index);
    }

    /// Lets the clients work without faults for long enough to notice a message that waits, and compares the catalogs.
    fn calm(&mut self) {
        let cluster = &mut self.cluster;
        let limit_us = self.plan.wait_limit.as_micros() as u64;
        let checks = || {
            cluster
                .clients
                .with(|clients| clients.books.cluster.oracle.checks())
        };
        cluster.await_mesh();

        let before = checks();
        cluster.clients.with(move |clients| {
            clients
                .books
                .cluster
                .oracle
                .begin_quiet_period(now_us(), limit_us)
        });
        pause(Duration::from_micros(WAIT_LIMIT_US * 3 / 2));
        cluster.until("every kind of visitor to make progress", || {
            Rule::ALL
                .iter()
                .all(|rule| rule.count(checks()) > rule.count(before))
        });
        cluster
            .clients
            .with(|clients| clients.books.cluster.oracle.end_quiet_period(now_us()));
        cluster.await_equal_catalogs();
    }
}
