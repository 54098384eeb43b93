//! The nodes and clients of a run: starting and ending nodes, waiting, comparing catalogs, and the final check.

use super::clients::{ClientThread, Listeners};
use crate::nodes::Node;
use crate::transact::Figures;
use packhorse_history::{BrokerChange, Definitions, Event, Options, Spread, check_network};
use packhorse_test_support::Wait;
use packhorse_workload::books::{host_name, queue_name};
use packhorse_workload::client::{Consumer, In, Manner, Queue, Role, Stage, Use};
use packhorse_workload::cluster::{QUEUE, Rule};
use packhorse_workload::draw::Draw;
use packhorse_workload::topics::subscription_name;
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

/// Longer than the longest back-off of a broker.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Prepares the node with this number, without starting it.
pub(super) fn node(dir: &Path, number: usize) -> Node {
    let shards = 1 + number % 2;
    Node::new(dir, &host_name(number))
        .with(&["--shards", &shards.to_string()])
        .with(&["--openwire", "127.0.0.1:0"])
        .with(&["--stomp", "127.0.0.1:0"])
        .with(&["--set", "queues.delivery_limit=0"])
}

/// A running cluster with its clients. The methods panic if it gets stuck.
pub(super) struct Cluster {
    pub(super) clients: ClientThread,
    pub(super) nodes: Vec<Node>,
    pub(super) figures: Figures,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Cluster {
        Cluster {
            clients: ClientThread::start(seed),
            nodes: Vec::new(),
            figures: Figures::new(seed),
        }
    }

    pub(super) fn start(&mut self, index: usize) {
        self.nodes[index].start();
        self.record(index, BrokerChange::Start);
    }

    /// Waits until a node is ready, and gives it new connections from then on.
    pub(super) fn admit(&self, index: usize) {
        let broker = self.nodes[index].broker();
        self.until("a node to be ready", || broker.get("/readyz").0 == 200);
        let stomp = broker.facts()["stomp"][0]
            .as_str()
            .and_then(|text| text.parse().ok())
            .expect("a STOMP listener");
        let listeners = Listeners {
            amqp: broker.amqp(),
            openwire: broker.openwire(),
            stomp,
        };
        self.clients
            .with(move |clients| clients.nodes.insert(index, listeners));
    }

    /// Ends a node with SIGTERM or SIGKILL.
    pub(super) fn end(&mut self, index: usize, is_graceful: bool) {
        // Another process may get the node's ports.
        self.clients
            .with(move |clients| clients.nodes.remove(&index));

        // The process ends at some time between the two records.
        self.record(index, BrokerChange::Kill);
        if is_graceful {
            self.nodes[index].broker().signal(Signal::TERM);
            assert_eq!(
                self.nodes[index].await_exit(),
                Some(0),
                "the exit code of a graceful shutdown"
            );
        } else {
            self.nodes[index].kill();
        }
        self.record(index, BrokerChange::Kill);
    }

    pub(super) fn record(&self, index: usize, change: BrokerChange) {
        self.clients.with(move |clients| {
            clients.record(&Event::Node {
                broker: &host_name(index),
                change,
            })
        });
    }

    pub(super) fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        self.until_none(|| (!holds()).then(|| format!("waiting for {what}")));
    }

    /// Waits until `obstacle` returns none.
    pub(super) fn until_none(&self, mut obstacle: impl FnMut() -> Option<String>) {
        let mut last = None;
        let is_clear = Wait::up_to(TIMEOUT).backing_off_ms(10, 500).until(|| {
            last = obstacle();
            last.is_none()
        });

        assert!(
            is_clear,
            "stuck: {}\n{}",
            last.unwrap_or_default(),
            self.describe()
        );
    }

    fn describe(&self) -> String {
        let clients: String = self.clients.with(|clients| {
            clients
                .people()
                .map(|person| person.state() + "\n")
                .collect()
        });
        clients + &self.nodes.iter().map(Node::describe).collect::<String>()
    }

    /// Waits until each node is connected to all others.
    pub(super) fn await_mesh(&self) {
        for node in &self.nodes {
            self.until("the nodes to connect", || {
                let status = node.get("cluster");
                let peers = status["peers"].as_array().into_iter().flatten();
                peers.filter(|peer| peer["state"] == "up").count() + 1 == self.nodes.len()
            });
        }
    }

    /// Waits until `count` more messages have been confirmed, and as many acknowledged.
    pub(super) fn await_traffic(&self, count: u64) {
        let read = || {
            self.clients
                .with(|clients| [clients.books.confirmed, clients.books.acknowledged])
        };
        let before = read();
        self.until("traffic", || {
            read()
                .into_iter()
                .zip(before)
                .all(|(now, before)| now >= before + count)
        });
    }

    pub(super) fn await_subscriptions(&self) {
        self.until("the subscriptions", || {
            self.clients
                .with(|clients| clients.books.topics.are_subscribed())
        });
    }

    pub(super) fn await_equal_catalogs(&mut self) {
        self.until_none(|| {
            let all: Vec<_> = self.nodes.iter().map(definitions).collect();
            self.clients
                .with(move |clients| clients.books.cluster.oracle.catalog_difference(&all))
        });
        self.figures.count("catalog comparisons", 1);
    }

    /// Lets the clients finish their work, and empties all queues.
    fn drain(&self) {
        self.clients.with(|clients| {
            clients.books.cluster.is_sending = false;
            for person in clients.people() {
                person.role.wind_down();
            }
        });
        self.until("the clients to finish", || {
            self.clients
                .with(|clients| clients.people().all(|person| person.is_done()))
        });
        self.dismiss(|role| !matches!(role, Role::Subscribe(_)));

        self.add_final_consumers();
        self.until("empty queues", || self.are_queues_empty());
        self.dismiss(|_| true);
    }

    /// Adds consumers that empty the shared queue, each node's dead-letter queue and the visitors' queues.
    fn add_final_consumers(&self) {
        self.clients.with(|clients| {
            let nodes: Vec<_> = clients.nodes.keys().copied().collect();
            for node in nodes {
                clients.add(final_consumer("DLQ", Use::DeadLetters), Some(node));
            }
            clients.add(final_consumer(QUEUE, Use::Consume), Some(0));

            let visitors = Rule::ALL.map(|rule| rule.final_visitor(&mut clients.draw));
            for visitor in visitors {
                clients.add(visitor, None);
            }
        });
    }

    fn are_queues_empty(&self) -> bool {
        let read_totals = || -> Vec<_> {
            self.nodes
                .iter()
                .map(|node| node.get("status")["totals"].take())
                .collect()
        };

        let totals = read_totals();
        let are_empty = totals
            .iter()
            .all(|node| node["depth"] == 0 && node["staged"] == 0);
        // The nodes are read one after another, so only two equal readings show that no message passed between them.
        are_empty && totals == read_totals()
    }

    /// Tells the selected clients to disconnect, and waits until they have.
    fn dismiss(&self, selects: fn(&Role) -> bool) {
        self.clients.with(move |clients| {
            for person in clients.people() {
                if selects(&person.role) {
                    person.dismiss();
                }
            }
        });

        self.until("the clients to leave", || {
            self.clients.with(|clients| {
                clients
                    .people()
                    .all(|person| person.stage != Stage::Leaving)
            })
        });
    }

    /// Ends the run, writes the histories to `dir`, and checks everything that the clients have observed.
    pub(super) fn finish(self, dir: &Path) -> Figures {
        self.drain();
        let Cluster {
            clients,
            mut figures,
            ..
        } = self;

        let (books, protocol_errors, connections) = clients.with(|clients| {
            let subscriptions = (0..clients.books.topics.listeners.len()).map(subscription_name);
            for queue in subscriptions.chain([QUEUE.into(), queue_name(0, "DLQ")]) {
                clients.record(&Event::Drained { queue: &queue });
            }

            let books = std::mem::take(&mut clients.books);
            (books, clients.wrong.clone(), clients.connections)
        });

        let oracle = &books.cluster.oracle;
        let topic = &books.topics.oracle;
        figures.found.extend(oracle.violations());
        figures.found.extend(topic.violations());
        figures.found.extend(protocol_errors);
        figures.found.extend_from_slice(&books.contents.wrong);

        let checks = oracle.checks();
        let counts = [
            ("connections", connections as u64),
            ("confirmed", books.confirmed),
            ("topic messages", topic.sent()),
            ("ordered deliveries", checks.ordered),
            ("uses of a client id", checks.client_ids),
            ("timed deliveries", checks.timed),
            ("ms of longest wait", checks.longest_wait_us / 1000),
        ];
        for (name, count) in counts {
            if count > 0 {
                figures.count(name, count);
            }
        }

        check_histories(dir, &books.into_files(), &mut figures);
        figures
    }
}

fn check_histories(dir: &Path, files: &[(String, Vec<u8>)], figures: &mut Figures) {
    for (name, bytes) in files {
        std::fs::write(dir.join(format!("{name}.bin")), bytes).expect("the directory is writable");
    }

    let limit_ns = TIMEOUT.as_nanos() as u64;
    let dead_letter_queues = vec![queue_name(0, "DLQ")];
    let options = Options {
        stuck_ns: limit_ns,
        unaware_ns: limit_ns,
        dead_letter_queues,
        shown_most: 5,
        ..Options::default()
    };

    let sources = files
        .iter()
        .map(|(name, bytes)| (name.clone(), bytes.as_slice()));
    let report = check_network(sources, &options, &[(QUEUE.into(), Spread::AnyRoute)])
        .expect("a valid history");
    assert_eq!(
        report.totals.not_judged_for_loss, 0,
        "every confirmed message is checked"
    );

    figures.count(
        "committed transactions",
        report.totals.transactions_committed,
    );
    figures
        .found
        .extend(report.violations().iter().map(ToString::to_string));
}

/// Returns the digest of a node's catalog, and the queues, settings, topics and subscriptions in force there.
fn definitions(node: &Node) -> Definitions {
    let catalog = node.get("cluster/catalog");
    assert!(
        !catalog["digest"].is_null(),
        "the catalog has no digest: {catalog}"
    );
    let export = node.cli("definitions export");
    let tables = export
        .split("\n\n")
        .map(|table| (table.split_whitespace().collect(), String::new()));
    tables
        .chain([("the digest".into(), catalog["digest"].to_string())])
        .collect()
}

/// Returns how [`definitions`] names a queue without settings.
pub(super) fn plain_queue(name: &str) -> String {
    format!("[[queue]]name={name:?}")
}

/// Returns a consumer that accepts every message of a queue at once.
fn final_consumer(queue: &str, purpose: Use) -> Role {
    let manner = Manner {
        careful: true,
        presettled: false,
        credit: 200,
        hold: 1,
        hold_us: 1,
        accepts: 100,
    };
    let links = vec![In::new(Queue::new(0, queue), purpose, manner)];

    let mut consumer = Consumer::new(links, purpose, Draw::new(0, 0), u64::MAX);
    consumer.calm = true;
    Role::Consume(consumer)
}
