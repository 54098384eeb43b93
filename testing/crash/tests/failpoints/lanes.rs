//! A broker dies at one step of a handover, and every message still arrives exactly once.

use crate::{ask, counter};
use packhorse_crash::nodes::{Node, judge, judge_unordered};
use packhorse_crash::{Consumer, Producer, Receipt};
use tempfile::TempDir;

const QUEUE: &str = "q";
const MESSAGES: u64 = 300;
const NONE: [&str; 0] = [];

/// A source with messages, and a target that its bridge cannot reach yet.
struct Scene {
    a: Node,
    b: Node,
    sent: Producer,
    _dir: TempDir,
}

fn arm(node: &Node, point: &str, action: &str) {
    ask(node.broker(), "PUT", &format!("/lane.{point}"), action);
}

impl Scene {
    fn new() -> Scene {
        let dir = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| {
            Node::new(dir.path(), name)
                .with(&["--shards", "1"])
                .started()
        });
        b.isolate();

        let sent = a.fill(QUEUE, MESSAGES as usize);
        a.bridge_to(&b, "--include q --window 50");
        Scene {
            a,
            b,
            sent,
            _dir: dir,
        }
    }

    /// Connects the brokers until the source dies at `point`, and restarts it without a connection.
    fn crash_source(&mut self, point: &str) {
        arm(&self.a, point, "crash");
        self.b.heal();
        assert_eq!(self.a.await_exit(), None);
        self.b.isolate();
        self.a.start();
    }

    /// Like `crash_source`, for the target.
    fn crash_target(&mut self, point: &str) {
        arm(&self.b, point, "crash");
        self.b.heal();
        assert_eq!(self.b.await_exit(), None);
        self.b.start_isolated();
    }

    /// Returns the number of messages in doubt, after checking that the source withholds exactly those.
    fn moving(&self) -> u64 {
        let queue = self.a.broker().queue(QUEUE);
        let moving = queue["moving"].as_u64().unwrap();
        assert!(moving > 0 && queue["ready"] == MESSAGES - moving, "{queue}");
        moving
    }

    /// Connects the brokers, and returns everything that the target delivers.
    fn deliver(&self) -> Vec<Receipt> {
        self.b.heal();
        self.a.await_depth(QUEUE, 0);
        self.b.take(QUEUE, self.b.count(QUEUE, "depth"))
    }

    fn assert_exactly_once(&self) {
        let received = self.deliver();
        assert!(
            received.iter().all(|receipt| receipt.deliveries == 0),
            "flagged: {received:?}"
        );
        assert_eq!(judge([&self.sent], received), NONE);
    }
}

/// Fault scenario FS-03.
#[test]
fn the_source_dies_before_it_sends() {
    let mut scene = Scene::new();
    scene.crash_source("src.before_leave_sync");
    assert_eq!(scene.a.count(QUEUE, "ready"), MESSAGES);
    scene.crash_source("src.after_leave_sync");
    scene.moving();
    assert_eq!(scene.b.count(QUEUE, "depth"), 0);
    scene.assert_exactly_once();
}

/// Fault scenario FS-04.
#[test]
fn a_local_consumer_gets_only_what_was_never_sent() {
    let mut scene = Scene::new();
    arm(&scene.a, "src.after_send", "pause");
    scene.b.heal();
    scene
        .b
        .until("an arrival", || scene.b.count(QUEUE, "depth") > 0);
    scene.a.broker().until("the pause", |broker| {
        counter(broker, "lane.src.after_send", "waiting") == 1
    });
    scene.a.kill();
    scene.b.isolate();
    scene.a.start();

    let local = scene.a.take(QUEUE, MESSAGES - scene.moving());
    assert_eq!(
        judge([&scene.sent], [scene.deliver(), local].concat()),
        NONE
    );
}

/// Fault scenario FS-05.
#[test]
fn the_target_dies_before_it_stores() {
    let mut scene = Scene::new();
    scene.crash_target("attach.after_fence_sync");
    scene.crash_target("dst.before_store_sync");
    assert_eq!(scene.b.count(QUEUE, "depth"), 0);
    scene.assert_exactly_once();
}

/// Fault scenario FS-06.
#[test]
fn messages_that_the_target_has_stored_are_not_sent_again() {
    let mut scene = Scene::new();
    scene.crash_target("dst.after_store_sync");
    let sent_total = || scene.a.get("bridges/link")["sent_total"].as_u64().unwrap();
    scene.a.until("the disconnect", || {
        scene.a.get("bridges/link")["state"] != "up"
    });
    let stored = scene.b.count(QUEUE, "depth");
    let before = sent_total();
    assert!((1..=scene.moving()).contains(&stored));
    scene.assert_exactly_once();
    assert_eq!(sent_total() - before, MESSAGES - stored);
}

/// Fault scenario FS-07.
#[test]
fn the_floor_outlives_consumed_messages() {
    let mut scene = Scene::new();
    scene.crash_target("dst.after_store_sync");
    let early = scene.b.take(QUEUE, scene.b.count(QUEUE, "depth"));
    assert!((1..=scene.moving()).contains(&(early.len() as u64)));
    scene.b.kill();
    scene.b.start();
    assert_eq!(
        judge([&scene.sent], [early, scene.deliver()].concat()),
        NONE
    );
}

/// Fault scenario FS-08.
#[test]
fn the_source_dies_after_the_confirm_and_after_two_reconciles() {
    let mut scene = Scene::new();
    for _ in 0..3 {
        scene.crash_source("src.after_confirm_recv");
        assert!((1..=scene.moving()).contains(&scene.b.count(QUEUE, "depth")));
    }
    scene.assert_exactly_once();
}

/// Fault scenario FS-72.
#[test]
fn both_die_between_store_and_removal() {
    let mut scene = Scene::new();
    scene.crash_target("dst.after_store_sync");
    scene.crash_source("src.after_confirm_recv");
    scene.crash_target("dst.after_confirm_sent");
    scene.crash_source("src.after_left_sync");
    scene.assert_exactly_once();
}

#[test]
fn removing_a_bridge_warns_of_messages_in_doubt() {
    let mut scene = Scene::new();
    scene.crash_source("src.after_confirm_recv");
    let warning = String::from_utf8(scene.a.try_cli("bridge remove link").stderr).unwrap();
    assert!(
        warning.contains(&format!(" {} messages are held", scene.moving())),
        "{warning}"
    );
    scene.a.bridge_to(&scene.b, "--include q");
    scene.assert_exactly_once();
}

/// Returns a cluster of a node with messages and a node that died while some were moving to it. Also returns their
/// number, and the nodes named `others`, which join first because that needs a majority.
fn cluster_with_lost_node<const N: usize>(others: [&str; N]) -> (Scene, u64, [Node; N]) {
    let dir = tempfile::tempdir().unwrap();
    let a = Node::new(dir.path(), "a").member(None).started();
    let mut b = Node::new(dir.path(), "b").member(Some(&a)).started();
    let others = others.map(|name| Node::new(dir.path(), name).member(Some(&a)).started());
    others.iter().chain([&a, &b]).for_each(Node::await_ready);

    // With a home, the next consumer would wait for the lost node.
    a.cli(&format!("queue create {QUEUE} --home none"));
    let sent = a.fill(QUEUE, MESSAGES as usize);
    arm(&b, "dst.before_store_sync", "crash");
    let consumer = b.consume(Consumer::new(QUEUE, 50));
    assert_eq!(b.await_exit(), None);
    assert_eq!(consumer.stop().received, []);

    a.until("the disconnect", || {
        let status = a.get("cluster");
        let mut peers = status["peers"].as_array().into_iter().flatten();
        peers.any(|peer| peer["state"] != "up")
    });

    let scene = Scene {
        a,
        b,
        sent,
        _dir: dir,
    };
    let moving = scene.moving();
    (scene, moving, others)
}

/// Fault scenario FS-11.
#[test]
fn messages_in_doubt_go_to_no_other_node() {
    let (mut scene, moving, [c]) = cluster_with_lost_node(["c"]);
    let others = c.take(QUEUE, MESSAGES - moving);
    assert!(others.iter().all(|receipt| receipt.number >= moving));
    scene.a.await_depth(QUEUE, moving);
    scene.b.start();
    assert_eq!(
        judge_unordered(
            [&scene.sent],
            [others, scene.b.take(QUEUE, moving)].concat()
        ),
        NONE
    );
}

/// Fault scenario FS-12.
#[test]
fn abandoning_a_peer_returns_its_messages_flagged_and_in_order() {
    let (mut scene, moving, []) = cluster_with_lost_node([]);
    assert!(
        scene
            .a
            .cli("cluster abandon-peer b")
            .contains(&format!("; {moving} messages"))
    );

    scene.a.kill();
    scene.a.start();
    let received = scene.a.take(QUEUE, MESSAGES);
    assert!(
        received
            .iter()
            .all(|receipt| (receipt.deliveries > 0) == (receipt.number < moving)),
        "{received:?}"
    );
    assert_eq!(judge([&scene.sent], received), NONE);
}
