//! Bridges to the latest release, and the upgrade of its clusters.
//!
//! `.config/nextest.toml` leaves these tests out by the end of their names.

use crate::cluster_view::await_voters;
use crate::common::{Broker, get, succeed};
use crate::three_nodes::await_ready;
use packhorse_client::ConnectOptions;
use packhorse_test_support::{
    Link, Relay, ReservedPort, Signal, binary, clean_command, serve_with, until,
};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The messages that cross a bridge in each direction for each kill.
const BATCH: u64 = 1000;

fn released_binary() -> PathBuf {
    std::env::var_os("PACKHORSE_RELEASED_BIN")
        .expect("PACKHORSE_RELEASED_BIN must be the path of the latest release's binary")
        .into()
}

/// A broker that keeps its data and AMQP address over restarts. Commands use its own binary.
struct Node {
    broker: Option<Broker>,
    binary: PathBuf,
    port: ReservedPort,
    flags: Vec<String>,
    dir: TempDir,
}

impl Node {
    fn new(name: &str, binary: &Path) -> Node {
        Node {
            broker: None,
            binary: binary.into(),
            port: ReservedPort::any(),
            flags: vec![format!("--node={name}"), "--shards=2".into()],
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn start(&mut self) {
        let address = self.port.address().to_string();
        let ready_file = self.dir.path().join("ready.json");
        let mut command = serve_with(&self.binary, self.dir.path(), &["--listen", &address]);
        command
            .args(&self.flags)
            .arg("--ready-file")
            .arg(&ready_file);
        self.broker = Some(Broker::spawn(&mut command, &ready_file));
    }

    fn kill_and_restart(&mut self) {
        self.broker.take().unwrap().kill();
        self.start();
    }

    fn stop(&mut self) {
        let broker = self.broker.take().unwrap();
        broker.signal(Signal::TERM);
        assert_eq!(broker.wait(), Some(0));
    }

    fn start_upgraded(&mut self) {
        self.binary = binary();
        self.start();
    }

    fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = clean_command(&self.binary);
        command
            .args(line.split(' '))
            .env("PACKHORSE_URL", self.broker().url())
            .env("PACKHORSE_AMQP", self.broker().amqp());
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        succeed(&mut self.command(line))
    }

    /// Sends persistent messages whose bodies are `numbers`. They have no ids that could hide a duplicate.
    fn send(&self, queue: &str, numbers: Range<u64>) {
        self.send_padded(queue, numbers, 0);
    }

    /// Pads each body with zeros to `width` bytes.
    fn send_padded(&self, queue: &str, numbers: Range<u64>, width: usize) {
        let file = self.dir.path().join("messages.jsonl");
        let lines =
            numbers.map(|number| format!("{{\"body\":\"{number:0width$}\",\"durable\":true}}\n"));
        fs::write(&file, String::from_iter(lines)).unwrap();
        succeed(self.command(&format!("queue import {queue}")).arg(file));
    }

    #[track_caller]
    fn receive(&self, queue: &str, count: u64) -> Vec<u64> {
        let bodies = self.run(&format!("receive {queue} --count {count} --timeout 2min"));
        bodies.lines().map(|body| body.parse().unwrap()).collect()
    }

    /// Returns a count of this broker's part of a queue, such as `ready`.
    fn count(&self, queue: &str, field: &str) -> u64 {
        self.broker().queue(queue)[field].as_u64().unwrap()
    }

    fn depth(&self, queue: &str) -> u64 {
        self.count(queue, "depth")
    }
}

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn a_dialed_bridge_moves_messages_once_with_a_node_of_the_latest_release() {
    check_bridges(&binary(), &released_binary());
}

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn an_accepted_bridge_moves_messages_once_with_a_node_of_the_latest_release() {
    check_bridges(&released_binary(), &binary());
}

/// Moves messages in both directions, and kills each broker twice while they move.
fn check_bridges(dialing_binary: &Path, accepting_binary: &Path) {
    let mut dialer = Node::new("dialer", dialing_binary);
    let mut acceptor = Node::new("acceptor", accepting_binary);
    for node in [&mut dialer, &mut acceptor] {
        node.start();
        node.run("queue create pushed");
        node.run("queue create pulled");
    }

    // With this delay and window, a batch takes over two seconds, so that a kill interrupts it.
    let link = Link::new(100, Duration::from_millis(20));
    let relay = Relay::to(acceptor.port.address(), &link);
    let flags = format!("--peer {} --protocol lanes --window 16", relay.address());
    dialer.run(&format!("bridge add out {flags} --include pushed"));
    dialer.run(&format!(
        "bridge add in {flags} --include pulled --direction pull"
    ));

    let mut sent = 0;
    for kills_dialer in [true, false, true, false] {
        dialer.send("pushed", sent..sent + BATCH);
        acceptor.send("pulled", sent..sent + BATCH);
        until("the batches to begin arriving", || {
            acceptor.depth("pushed") > sent && dialer.depth("pulled") > sent
        });
        sent += BATCH;

        if kills_dialer {
            dialer.kill_and_restart();
        } else {
            acceptor.kill_and_restart();
        }
    }

    until("empty sources", || {
        dialer.depth("pushed") == 0 && acceptor.depth("pulled") == 0
    });
    for (destination, queue) in [(&acceptor, "pushed"), (&dialer, "pulled")] {
        assert_eq!(destination.depth(queue), sent, "{queue}");
        assert_eq!(
            destination.receive(queue, sent),
            Vec::from_iter(0..sent),
            "{queue}"
        );
    }
}

/// Starts three nodes of the latest release, which reach each other over `link`.
fn released_cluster(link: &Link) -> ([Node; 3], [Relay; 3]) {
    let mut nodes = ["a", "b", "c"].map(|name| Node::new(name, &released_binary()));
    let relays = nodes
        .each_ref()
        .map(|node| Relay::to(node.port.address(), link));
    for (node, own) in nodes.iter_mut().zip(&relays) {
        node.flags.extend([
            "--cluster=shop".into(),
            "--set=cluster.secret=a secret of the cluster".into(),
            format!("--advertise={}", own.address()),
        ]);
        node.flags.extend(
            relays
                .iter()
                .map(|relay| format!("--join={}", relay.address())),
        );
        node.start();
    }
    await_cluster(&nodes);
    (nodes, relays)
}

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn no_cluster_forms_with_a_node_of_the_latest_release() {
    let (mut nodes, _relays) = released_cluster(&Link::default());
    nodes[0].stop();
    // The upgraded node then dials as it does beyond loopback.
    nodes[0].flags.push("--set=cluster.always_tls=true".into());
    nodes[0].start_upgraded();

    for node in &nodes {
        until("an alarm that names the upgrade step", || {
            let output = node.command("status").output().unwrap();
            let status = String::from_utf8_lossy(&output.stdout);
            status.contains("stop all nodes, upgrade them, and start them again")
        });
    }
}

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn an_upgrade_gathers_the_messages_that_were_stored_with_a_node_of_the_latest_release() {
    let link = Link::new(1000, Duration::from_millis(1));
    let (mut nodes, relays) = released_cluster(&link);
    nodes[0].run("queue create orders");
    let sent = [0..200, 200..400, 400..405];
    for (node, numbers) in nodes.iter().zip(&sent) {
        node.send_padded("orders", numbers.clone(), 10_000);
    }

    // A consumer at c, which settles nothing, draws messages over a link that is slow and then fails.
    link.set_rate(2);
    let runtime = Runtime::new().unwrap();
    let options = ConnectOptions::new(format!("amqp://{}", nodes[2].broker().amqp())).unwrap();
    let connection = runtime
        .block_on(options.reconnect(false).connect())
        .unwrap();
    let session = runtime.block_on(connection.session()).unwrap();
    let _consumer = runtime.block_on(session.consumer("orders")).unwrap();
    let moving = || nodes[0].count("orders", "moving") + nodes[1].count("orders", "moving");
    until("messages in transit", || moving() > 0);
    for relay in &relays {
        relay.cut();
    }
    assert!(moving() > 0);

    // Messages leave a node from the front, so those that are still there are its last ones.
    let mut stayed = sent.clone();
    for (node, numbers) in nodes.iter().zip(&mut stayed).take(2) {
        numbers.start = numbers.end - node.count("orders", "ready");
    }

    for node in &mut nodes {
        node.stop();
    }
    link.set_rate(1000);
    for relay in &relays {
        relay.heal();
    }
    for node in &mut nodes {
        node.start_upgraded();
    }
    await_cluster(&nodes);

    let mut received = nodes[1].receive("orders", 405);
    for numbers in stayed {
        let of_node = received
            .iter()
            .copied()
            .filter(|number| numbers.contains(number));
        assert_eq!(Vec::from_iter(of_node), Vec::from_iter(numbers));
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..405));
    until("empty nodes", || {
        nodes.iter().all(|node| node.depth("orders") == 0)
    });
}

/// Waits until each node is ready and reaches the others.
fn await_cluster(nodes: &[Node; 3]) {
    for node in nodes {
        let broker = node.broker();
        await_ready(broker);
        await_voters(broker, 3);
        until("answers from all nodes", || {
            get(&broker.url(), "/api/v1/status")["cluster"]["complete"] == true
        });
    }
}
