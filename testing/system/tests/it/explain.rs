//! `queue explain` and `message explain`, with one test for each cause.

use crate::rig::Rig;
use crate::users::wait_until;
use packhorse_client::{AckMode, ConsumerOptions, Message, Outcome};
use rustix::process::Signal;
use serde_json::Value;
use std::os::unix::fs::FileExt;

impl Rig {
    /// Waits until `line` reports the cause, and checks its sentence.
    #[track_caller]
    fn assert_cause(&self, line: &str, cause: &str, phrases: &[&str]) {
        let mut answer = Value::Null;
        wait_until(|| {
            let previous = std::mem::replace(&mut answer, self.json(line));
            if previous["cause"] != answer["cause"] {
                println!("{line}: {}", answer["explanation"]);
            }
            let sentence = answer["explanation"].as_str().unwrap_or_default();
            answer["cause"] == cause && phrases.iter().all(|phrase| sentence.contains(phrase))
        });
        let sentence = answer["explanation"].as_str().unwrap();
        assert!(
            sentence.ends_with('.') && !sentence.contains(". "),
            "{sentence}"
        );
    }

    #[track_caller]
    fn assert_both(&self, sequence: u64, cause: &str, phrases: &[&str]) {
        self.assert_cause(&format!("message explain q {sequence}"), cause, phrases);
        self.assert_cause("queue explain q", cause, phrases);
    }
}

fn with_messages(count: u32) -> Rig {
    let rig = Rig::start();
    rig.run(&format!("send q text --count {count}"));
    rig
}

#[tokio::test]
async fn no_consumer() {
    let rig = with_messages(1);
    let client = rig.worker().await;
    let _browser = client.session.browser("q").await.unwrap();
    rig.assert_both(1, "no-consumer", &["has no consumer", "start a consumer"]);
    rig.run("receive q");
    rig.assert_cause("queue explain q", "empty", &["is empty"]);
    rig.assert_refused("message explain q 1", "has no message 1");
}

#[tokio::test]
async fn no_credit() {
    let rig = with_messages(2);
    let client = rig.worker().await;
    let _held = client.take("q").await;
    rig.assert_both(
        2,
        "no-credit",
        &["no credit", "\"worker\"", "held message 1"],
    );
}

#[tokio::test]
async fn no_matching_selector() {
    let rig = with_messages(1).crash();
    let client = rig.worker().await;
    let selecting = |selector| {
        client
            .session
            .consumer_with("q", ConsumerOptions::new().selector(selector).prefetch(0))
    };
    let _red = selecting("color = 'red'").await.unwrap();
    rig.assert_both(1, "no-matching-selector", &["color = 'red'"]);
    assert_eq!(
        rig.json("link list --queue q")["links"][0]["selector"],
        "color = 'red'"
    );
    let _plain = selecting("color IS NULL").await.unwrap();
    rig.assert_both(1, "no-credit", &["grant credit"]);
}

#[tokio::test]
async fn held() {
    let rig = with_messages(1);
    let client = rig.worker().await;
    let _held = client.take("q").await;
    let holder = &rig.json("queue unacked q")["messages"][0]["holder"];
    let remedy = format!("link close {}", holder["link"].as_str().unwrap());
    rig.assert_both(
        1,
        "held",
        &[
            "held by \"worker\"",
            holder["peer"].as_str().unwrap(),
            &remedy,
        ],
    );
    rig.assert_refused("message delete q 1", "is acquired");
    rig.run(&remedy);
    rig.assert_both(1, "no-consumer", &[]);
}

#[tokio::test]
async fn refused() {
    let rig = with_messages(1);
    let client = rig.worker().await;
    let (_consumer, delivery) = client.take("q").await;
    delivery
        .settle(Outcome::Modify {
            failed: true,
            undeliverable_here: true,
        })
        .unwrap();
    client.flush().await;
    rig.assert_both(1, "refused", &["undeliverable", "\"worker\""]);
}

#[tokio::test]
async fn group_owner() {
    let rig = Rig::start();
    rig.import(
        "q",
        ["a", "b"].map(|body| serde_json::json!({ "body": body, "group_id": "cart-7" })),
    );
    let owner = rig.worker().await;
    let other = rig.client("other", AckMode::Individual).await;
    let _held = owner.take("q").await;
    let _idle = other.session.consumer("q").await.unwrap();
    other.flush().await;
    rig.assert_both(2, "group-owner", &["\"cart-7\"", "\"worker\""]);
}

#[tokio::test]
async fn exclusive_consumer() {
    let rig = with_messages(2);
    assert_eq!(
        rig.call("PATCH", "/queues/q", r#"{"exclusive": true}"#).0,
        200
    );
    let owner = rig.worker().await;
    let other = rig.client("other", AckMode::Individual).await;
    let _held = owner.take("q").await;
    let _idle = other.session.consumer("q").await.unwrap();
    rig.assert_both(2, "exclusive-consumer", &["\"worker\""]);
}

#[test]
fn scheduled() {
    let rig = Rig::start();
    rig.run("send q later --delay 330m");
    rig.assert_both(1, "scheduled", &["ready in 5 h"]);
    assert_eq!(
        rig.run("message delete q --state scheduled"),
        "1 message deleted from q\n"
    );
}

#[tokio::test]
async fn in_transaction() {
    let rig = Rig::start();
    let client = rig.client("worker", AckMode::Transacted).await;
    client.send("q", Message::new("text")).await;
    client.flush().await;
    rig.assert_cause(
        "queue explain q",
        "in-transaction",
        &["worker", "commit or roll back"],
    );
}

#[test]
fn branch_in_doubt() {
    let rig = with_messages(1);
    rig.run("tx prepare 1:aa:bb --receive q");
    rig.assert_both(1, "in-doubt", &["1:aa:bb", "tx commit"]);
    rig.crash().assert_both(1, "in-doubt", &["1:aa:bb"]);
}

/// Returns a broker that has forwarded one message, and its peer.
fn bridged(limit: u32) -> (Rig, Rig) {
    let rig = with_messages(1);
    let peer = Rig::start_in(tempfile::tempdir().unwrap(), &["--node", "west"]);
    peer.run(&format!("queue create q --max-messages {limit}"));
    rig.run(&format!(
        "bridge add out --peer {} --include q",
        peer.broker.amqp()
    ));
    rig.wait_for("q", "depth", 0);
    (rig, peer)
}

#[test]
fn moving_to_a_peer() {
    let (rig, peer) = bridged(1000);
    rig.run("queue pause q");
    rig.run("send q second");
    rig.assert_both(2, "paused", &[]);
    peer.broker.signal(Signal::STOP);
    rig.run("queue resume q");
    rig.wait_for("q", "moving", 1);
    rig.assert_both(2, "moving", &["peer \"west\""]);
    rig.run("send q barrier --delay 1d");
    rig.crash()
        .assert_both(2, "moving", &["peer \"west\"", "abandon-peer west"]);
}

#[test]
fn full_target_of_a_bridge_and_stopped_bridge() {
    let (rig, _peer) = bridged(1);
    rig.run("send q more --count 9");
    rig.assert_both(10, "target-full", &["\"west\""]);
    rig.run("bridge stop out");
    rig.assert_cause("message explain q 10", "bridge-down", &["bridge start out"]);
}

#[tokio::test]
async fn full_dead_letter_queue_and_dead_lettered() {
    let rig = Rig::start();
    rig.run("queue create DLQ --max-bytes 1");
    rig.import(
        "q",
        [serde_json::json!({ "body": "text", "message_id": "order/7" })],
    );
    rig.worker().await.reject("q").await;
    rig.assert_both(1, "target-full", &["\"DLQ\" is full"]);
    rig.run("queue update DLQ --max-bytes 1MB");
    rig.wait_for("DLQ", "ready", 1);
    rig.assert_cause("queue explain DLQ", "no-consumer", &["queue retry DLQ"]);
    for name in ["q 1", "q order/7", "q ID:AMQP_NO_PREFIX:order/7", "DLQ 1"] {
        rig.assert_cause(
            &format!("message explain {name}"),
            "dead-lettered",
            &["rejected", "message retry DLQ 1"],
        );
    }
}

#[test]
fn full_queue() {
    let rig = with_messages(1);
    rig.run("queue update q --max-messages 1");
    assert!(
        rig.run("queue explain q")
            .contains("\nAlso: Queue \"q\" is full at 1 message and blocks its producers")
    );
}

#[test]
fn paused() {
    let rig = with_messages(1);
    rig.run("queue pause q");
    let rig = rig.crash();
    rig.assert_both(1, "paused", &["queue resume q"]);
    assert_eq!(
        (
            rig.run("receive q"),
            &rig.json("queue list")["queues"][0]["paused"]
        ),
        (String::new(), &Value::Bool(true))
    );
    rig.run("queue resume q");
    assert_eq!(rig.crash().run("receive q"), "text\n");
}

#[test]
fn damaged() {
    let rig = Rig::start();
    rig.run("send q --size 2MiB");
    let path = std::fs::read_dir(rig.dir.path().join("data/large"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    std::fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(b"damage", 5000)
        .unwrap();
    rig.assert_cause("message explain q 1", "damaged", &["message delete q 1"]);
    rig.output("receive q");
    rig.wait_for("q", "damaged", 1);
    rig.assert_both(1, "damaged", &["checksum"]);
    rig.assert_refused("queue export q", "first sequence 1");
    rig.run("message delete q 1");
    rig.assert_cause("queue explain q", "empty", &[]);
}

#[test]
fn a_pause_is_reported_without_ready_messages_and_its_hint_can_be_pasted() {
    let rig = Rig::start();
    rig.run("send --delay 1d -- -x later");
    rig.run("queue pause -- -x");
    assert!(
        rig.run("queue explain -- -x")
            .starts_with("Queue \"-x\" is paused and has no ready messages")
    );
    let explanation = rig.run("message explain -- -x 1");
    assert!(
        explanation.contains("`packhorse queue resume -- -x`")
            && explanation.contains("is scheduled")
    );
    rig.run("queue resume -- -x");
}

#[tokio::test]
async fn consumer_without_credit_on_another_node() {
    let node = |flags: &[&str]| {
        let cluster = [
            "--cluster",
            "shop",
            "--set",
            "cluster.secret=0123456789abcdef0123456789abcdef",
        ];
        Rig::start_in(tempfile::tempdir().unwrap(), &[&cluster, flags].concat())
    };
    let east = node(&["--node", "east"]);
    let west = node(&["--node", "west", "--join", &east.broker.amqp()]);
    east.run("queue create q --home none");
    east.run("send q text --count 50");
    west.run("queue create q --home none");
    east.assert_cause(
        "queue explain q",
        "no-consumer",
        &["no consumer here", "another node"],
    );
    west.assert_cause("queue explain q", "empty", &["empty on this node"]);

    let client = west.worker().await;
    let (_consumer, delivery) = client.take("q").await;
    delivery.ack().unwrap();
    client.flush().await;
    east.assert_cause(
        "queue explain q",
        "no-credit",
        &["no consumer at peer \"west\" has credit"],
    );
    wait_until(|| {
        west.run("queue explain q")
            .contains("waiting at peer \"east\", because no consumer here has credit")
    });
}
