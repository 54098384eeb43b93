//! Bridges and rolling upgrades between this binary and that of the latest release.
//!
//! `.config/nextest.toml` leaves these tests out by the end of their names.

use crate::cluster_view::{await_voters, has};
use crate::common::{Broker, get, succeed};
use crate::three_nodes::await_ready;
use packhorse_test_support::{
    Link, Relay, ReservedPort, Signal, binary, clean_command, serve_with, until,
};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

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

    fn upgrade(&mut self) {
        let broker = self.broker.take().unwrap();
        broker.signal(Signal::TERM);
        assert_eq!(broker.wait(), Some(0));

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
        let file = self.dir.path().join("messages.jsonl");
        let lines = numbers.map(|number| format!("{{\"body\":\"{number}\",\"durable\":true}}\n"));
        fs::write(&file, String::from_iter(lines)).unwrap();
        succeed(self.command(&format!("queue import {queue}")).arg(file));
    }

    #[track_caller]
    fn assert_receives(&self, queue: &str, numbers: Range<u64>) {
        let count = numbers.end - numbers.start;
        let bodies = self.run(&format!("receive {queue} --count {count} --timeout 1min"));
        let received = Vec::from_iter(bodies.lines().map(|body| body.parse::<u64>().unwrap()));
        assert_eq!(received, Vec::from_iter(numbers), "{queue}");
    }

    /// Returns the number of messages in this broker's part of a queue.
    fn depth(&self, queue: &str) -> u64 {
        self.broker().queue(queue)["depth"].as_u64().unwrap()
    }

    /// Waits until `queue list` shows a queue with this depth in the whole cluster.
    fn await_listed(&self, queue: &str, depth: u64) {
        until(&format!("a depth of {depth} in {queue}"), || {
            let output = self.run("queue list --json");
            let list: serde_json::Value = serde_json::from_str(&output).unwrap();
            let mut rows = list["queues"].as_array().unwrap().iter();
            rows.any(|row| row["name"] == queue && row["cluster"]["depth"] == depth)
        });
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
        destination.assert_receives(queue, 0..sent);
    }
}

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn a_cluster_serves_during_a_rolling_upgrade_with_a_node_of_the_latest_release() {
    let mut nodes = ["a", "b", "c"].map(|name| Node::new(name, &released_binary()));
    let addresses = nodes.each_ref().map(|node| node.port.address());
    for node in &mut nodes {
        node.flags.extend([
            "--cluster=shop".into(),
            "--set=cluster.secret=a secret of the cluster".into(),
        ]);
        node.flags
            .extend(addresses.map(|address| format!("--join={address}")));
        node.start();
    }
    await_cluster(&nodes);

    for (index, node) in nodes.iter().enumerate() {
        node.run(&format!("queue create backlog-{index}"));
        node.send(&format!("backlog-{index}"), 0..100);
    }

    // The last node runs the release until the end, and the last round has only upgraded nodes.
    for (index, other) in [(0, 2), (1, 2), (2, 0)] {
        nodes[index].upgrade();
        await_cluster(&nodes);
        check_service(&nodes[index], &nodes[other], &format!("from-{index}"));
        check_service(&nodes[other], &nodes[index], &format!("to-{index}"));
        check_new_definitions(&nodes[index], index == 2);
    }

    for index in 0..3 {
        let queue = format!("backlog-{index}");
        let other = &nodes[(index + 1) % 3];
        other.await_listed(&queue, 100);
        other.assert_receives(&queue, 0..100);
    }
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

/// The release cannot read these, so they are accepted only once no node runs it.
fn check_new_definitions(upgraded: &Node, are_all_upgraded: bool) {
    let file = upgraded.dir.path().join("definitions.toml");
    let users = "[[user]]\nname = \"root\"\nrole = \"admin\"\npassword = \"a long password\"\n\
                 [[user]]\nname = \"scraper\"\nrole = \"monitor\"\n";
    fs::write(&file, users).unwrap();

    for line in [
        "policy set retries --match none delayed-retry-type=all delayed-retry-min=1000",
        &format!("definitions import {} --dry-run", file.display()),
    ] {
        let output = upgraded.command(line).output().unwrap();
        assert_eq!(output.status.success(), are_all_upgraded, "{output:?}");
        if !are_all_upgraded {
            has(
                &String::from_utf8_lossy(&output.stderr),
                "upgrade all nodes first",
            );
        }
    }
}

/// Declares a queue at `near` and fills it there. Then lists, receives and purges it at `far`.
fn check_service(near: &Node, far: &Node, queue: &str) {
    near.run(&format!("queue create {queue} --max-deliveries 3"));
    near.run(&format!("exchange create {queue}-in --type fanout"));
    near.run(&format!("exchange bind {queue}-in {queue}"));
    far.await_listed(queue, 0);
    has(&far.run("exchange list"), &format!("{queue}-in"));

    // The purge comes first, because messages may follow a consumer that has just left.
    near.send(queue, 0..30);
    far.send(queue, 30..50);
    far.await_listed(queue, 50);
    far.run(&format!("queue purge {queue} --cluster"));
    assert_eq!([near.depth(queue), far.depth(queue)], [0, 0]);

    near.send(queue, 50..150);
    far.assert_receives(queue, 50..150);
    near.await_listed(queue, 0);
}
