//! Scenarios with several brokers, and their shared helpers. Messages are sent to broker A unless stated otherwise.

mod connections;
mod crashes;
mod demand;
mod flow;
mod homes;
mod matching;
mod refusals;
mod replies;
mod times;
mod topics;

use crate::numbers;
use packhorse_broker::{
    Bridge, BridgeDirection, BridgeMode, BridgeReport, Command, LaneFilter, LaneReport,
    NetworkCommand, NetworkReply, QueuePatch, Reply, Traffic,
};
use packhorse_client_core::Verdict;
use packhorse_model::QueueLimits;
use packhorse_sim::{
    Got, NodeSetup, Receiver, Script, Sender, Shape, Who, bridge_to, cluster_member, spread_rule,
};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const Q: &str = "net.orders";
const OTHER: &str = "net.other";
const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;

fn node(bridges: impl IntoIterator<Item = Bridge>) -> NodeSetup {
    let mut node = NodeSetup::default();
    node.network.bridges.extend(bridges);
    node
}

/// Returns two brokers, of which A has a static bridge that pushes to B.
fn bridged(window: u32) -> Vec<NodeSetup> {
    let mut bridge = bridge_to(B);
    bridge.window = window;
    vec![node([bridge]), node([])]
}

fn on_demand(peer: usize, max_hops: u8) -> Bridge {
    let mut bridge = bridge_to(peer);
    bridge.mode = BridgeMode::Dynamic;
    bridge.direction = BridgeDirection::Both;
    bridge.max_hops = max_hops;
    bridge
}

fn cluster(size: usize) -> Vec<NodeSetup> {
    let mut nodes = vec![NodeSetup::default(); size];
    for (host, node) in nodes.iter_mut().enumerate() {
        node.network.cluster = Some(cluster_member(host));
    }
    nodes
}

/// Returns a cluster whose queues and subscriptions have no home, so that messages only follow demand.
fn spread_cluster(size: usize) -> Vec<NodeSetup> {
    let mut nodes = cluster(size);
    for node in &mut nodes {
        node.addresses.push(spread_rule("#"));
    }
    nodes
}

/// Starts brokers and lets them connect. Odd seeds have two shards.
fn start(seed: u64, nodes: &[NodeSetup]) -> Script {
    let mut script = Script::network(seed, 1 + (seed % 2) as u16, &[Q, OTHER], nodes);
    script.wait(SECOND);
    script
}

/// Runs a scenario with one shard and with two, and has the checker judge it.
fn run(seed: u64, nodes: &[NodeSetup], scenario: impl Fn(&mut Script)) {
    for seed in [2 * seed, 2 * seed + 1] {
        let mut script = start(seed, nodes);
        scenario(&mut script);
        script.finish();
    }
}

/// Runs a scenario in a cluster of two nodes without homes, and over a bridge that follows demand.
fn run_on_demand(seed: u64, scenario: impl Fn(&mut Script)) {
    run(seed, &spread_cluster(2), &scenario);
    run(seed, &[node([on_demand(B, 8)]), node([])], &scenario);
}

/// Checks a condition once per millisecond until it holds.
fn eventually(script: &mut Script, what: &str, mut holds: impl FnMut(&mut Script) -> bool) {
    script.until(what, |script| {
        script.wait(MS);
        holds(script)
    });
}

fn wait_until(script: &mut Script, at_us: u64) {
    script.wait(at_us.saturating_sub(script.now_us()));
}

fn producer(script: &mut Script, queue: &str) -> Sender {
    let who = script.client();
    script.producer(who, queue)
}

/// Sends messages and waits until they are confirmed.
fn send_all(script: &mut Script, sender: Sender, shapes: impl IntoIterator<Item = Shape>) {
    let mut expected = script.confirmed(sender).len();
    for shape in shapes {
        script.send_shaped(sender, shape);
        expected += 1;
    }
    eventually(script, "the messages are confirmed", |script| {
        script.confirmed(sender).len() == expected
    });
}

fn send(script: &mut Script, sender: Sender, count: usize) {
    send_all(script, sender, vec![Shape::default(); count]);
}

fn fill(script: &mut Script, queue: &str, count: usize) -> Sender {
    let sender = producer(script, queue);
    send(script, sender, count);
    sender
}

/// Attaches a consumer on a new connection.
fn consumer(script: &mut Script, queue: &str, credit: u32) -> (Who, Receiver) {
    let who = script.client();
    (who, script.consumer(who, queue, credit))
}

/// Waits until the link has `count` deliveries in total, and accepts them.
fn accept(script: &mut Script, receiver: Receiver, count: usize) -> Vec<Got> {
    let got = script.receive(receiver, 0, count);
    crate::decide(script, receiver, &got, Verdict::Accept);
    eventually(script, "the acknowledgements are answered", |script| {
        script.got(receiver)[..got.len()]
            .iter()
            .all(|got| got.answered)
    });
    got
}

/// Consumes `count` messages with a new client, at most `prefetch` at a time, and disconnects.
fn consume(script: &mut Script, queue: &str, count: usize, prefetch: usize) -> Vec<Got> {
    let (who, receiver) = consumer(script, queue, 0);
    let mut taken = 0;
    while taken < count {
        let batch = prefetch.min(count - taken);
        script.grant(receiver, batch as u32);
        let end = taken + batch;
        while taken < end {
            let got = script.receive(receiver, taken, 1);
            crate::decide(script, receiver, &got, Verdict::Accept);
            taken += got.len();
        }
    }

    leave(script, who);
    script.got(receiver).to_vec()
}

fn leave(script: &mut Script, who: Who) {
    script.close(who);
    script.until("a client leaves", |script| !script.is_there(who));
}

/// Asserts that exactly these messages arrived, in this order, intact and not flagged as redelivered.
#[track_caller]
fn assert_fresh(got: &[Got], expected: impl IntoIterator<Item = u64>) {
    assert_eq!(numbers(got), Vec::from_iter(expected));
    assert_eq!(
        got.iter().find(|got| got.deliveries > 0 || !got.whole),
        None
    );
}

/// As [`assert_fresh`], for messages that a consumer held when it closed, and that are therefore flagged once.
#[track_caller]
fn assert_flagged(got: &[Got], expected: impl IntoIterator<Item = u64>) {
    assert_eq!(numbers(got), Vec::from_iter(expected));
    assert_eq!(
        got.iter().find(|got| got.deliveries != 1 || !got.whole),
        None
    );
}

/// Returns the numbers of ready and of moving messages in a queue.
fn counts(script: &mut Script, queue: &str) -> (u64, u64) {
    script.until("the broker runs", |script| script.machine().is_running());
    script.queue(queue).map_or((0, 0), |report| {
        (report.counters.ready, report.counters.moving)
    })
}

fn await_counts(script: &mut Script, queue: &str, expected: (u64, u64)) {
    eventually(
        script,
        &format!("{queue} has {expected:?} ready and moving"),
        |script| counts(script, queue) == expected,
    );
}

fn limit(script: &mut Script, queue: &str, limits: QueueLimits) {
    script.operate(Command::QueuePut {
        name: queue.into(),
        patch: QueuePatch::default(),
    });
    let reply = script.operate(Command::QueueChange {
        name: queue.into(),
        limits,
    });
    assert!(matches!(reply, Some(Reply::Changed { .. })), "{reply:?}");
}

fn max_messages(count: u64) -> QueueLimits {
    QueueLimits {
        max_messages: Some(count),
        ..QueueLimits::default()
    }
}

fn traffic(script: &mut Script) -> Traffic {
    let NetworkReply::Cluster(report) = script.network_command(NetworkCommand::ClusterStatus)
    else {
        panic!("no status")
    };
    report.traffic
}

fn bridge(script: &mut Script) -> BridgeReport {
    let NetworkReply::Bridges(mut all) = script.network_command(NetworkCommand::BridgeList) else {
        panic!("no list")
    };
    all.remove(0)
}

fn outgoing_lane(script: &mut Script, queue: &str) -> Option<LaneReport> {
    let command = NetworkCommand::LaneList(LaneFilter::default());
    let NetworkReply::Lanes { lanes, .. } = script.network_command(command) else {
        panic!("no list")
    };
    lanes
        .into_iter()
        .find(|lane| lane.outgoing && lane.queue == queue)
}

fn stall(script: &mut Script, queue: &str) -> Option<&'static str> {
    outgoing_lane(script, queue)?.stall.map(|stall| stall.code)
}

/// Opens the lane from A to B by consuming message 0 at B. The consumer has `credit` left afterwards.
fn open_lane(script: &mut Script, credit: u32) -> (Sender, Who, Receiver) {
    let (who, receiver) = consumer(script.at(B), Q, 1 + credit);
    let sender = fill(script.at(A), Q, 1);
    accept(script, receiver, 1);
    script.wait(100 * MS);
    (sender, who, receiver)
}
