//! What operators see of slow consumers, blocked producers and discarded messages.

use crate::common::get_text;
use crate::rig::Rig;
use packhorse_client::ConsumerOptions;
use serde_json::Value;
use std::io::Write;
use std::net::TcpStream;

impl Rig {
    pub(super) fn page(&self, path: &str) -> String {
        get_text(&self.broker.url(), path)
    }
}

#[tokio::test]
async fn a_steady_but_slow_consumer_is_explained_by_the_two_rates() {
    for prefetch in [0, 10_000] {
        let rig = Rig::start();
        rig.run("queue create q --max-messages 100000");
        let client = rig.worker().await;
        let consumer = client
            .session
            .consumer_with("q", ConsumerOptions::new().prefetch(prefetch))
            .await
            .unwrap();
        let mut answer = Value::Null;
        for _ in 0..1_000 {
            rig.run("send q text --count 5");
            consumer.receive().await.unwrap().ack().unwrap();
            client.flush().await;
            answer = rig.json("queue explain q");
            if answer["cause"] == "slow-consumer" {
                break;
            }
        }
        let text = answer.to_string();
        let says = |words: &&str| text.contains(words);
        assert!(
            [
                "receives",
                "messages/s and its consumers take",
                "will be full in about"
            ]
            .iter()
            .all(says),
            "{text}"
        );
        assert!(
            !["must start receiving", "link close"].iter().any(says),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_blocked_producer_is_marked_and_listed_first() {
    let rig = Rig::start_in(
        tempfile::tempdir().unwrap(),
        &["--set", "stomp.listen=127.0.0.1:0"],
    );
    let _idle = rig.worker().await;
    rig.run("send a text");
    rig.run("queue create z --max-messages 1");
    rig.run("send z text");
    assert!(!rig.run("queue list").contains("STATE") && !rig.run("status").contains("BLOCKED"));
    assert!(
        rig.run("status")
            .lines()
            .next()
            .unwrap()
            .contains("needs attention: 2 queues stuck")
    );

    let mut stomp = TcpStream::connect(rig.broker.facts["stomp"][0].as_str().unwrap()).unwrap();
    stomp
        .write_all(b"CONNECT\naccept-version:1.2\nhost:x\nclient-id:stuck\n\n\0SEND\ndestination:z\nreceipt:1\n\nx\0")
        .unwrap();
    rig.wait_for("z", "blocked_producers", 1);
    assert!(
        rig.run("status")
            .lines()
            .next()
            .unwrap()
            .contains("needs attention: 1 producer blocked")
    );
    let first_row = |line| rig.run(line).lines().nth(1).unwrap().to_string();
    assert!(first_row("status").contains("1 producer blocked because z is full"));
    assert!(
        first_row("queue list").starts_with('z')
            && first_row("queue list").ends_with("1 producer blocked")
    );
    for list in ["connection list", "link list"] {
        assert!(
            first_row(list).contains("stuck") && first_row(list).ends_with("blocked by z"),
            "{}",
            rig.run(list)
        );
    }
    let id = rig.json("status")["blocked"][0]["connections"][0]
        .as_str()
        .unwrap()
        .to_string();
    assert_eq!(
        rig.json(&format!("connection show {id}"))["blocked_by"][0],
        "z"
    );
    assert!(
        rig.page("/metrics")
            .contains("\npackhorse_queue_blocked_producers 1\n")
    );
    for (path, marked, other) in [
        ("/", "1 producer blocked", "Needs attention"),
        ("/console/queues", "producers blocked", "name=a"),
        ("/console/connections", ">blocked<", "worker"),
    ] {
        let page = rig.page(path);
        assert!(
            page.find(marked).is_some() && page.find(marked) < page.find(other),
            "{path}: {page}"
        );
    }

    rig.run("queue purge z");
    rig.wait_for("z", "blocked_producers", 0);
    assert_eq!(rig.json("status")["blocked"], serde_json::json!([]));
}

#[test]
fn discarded_messages_are_counted_in_the_status_and_the_metrics_after_their_queue_is_gone() {
    let rig = Rig::start();
    rig.run("send q text --count 3");
    assert_eq!(
        rig.run("queue delete q --force"),
        "queue q deleted with 3 messages\n"
    );
    let discarded = &rig.json("status")["discarded"];
    assert_eq!(
        (&discarded["queue-deleted"], &discarded["purged"]),
        (&3.into(), &0.into())
    );
    assert!(rig.run("status").contains("discarded.queue-deleted"));
    assert!(
        rig.page("/metrics")
            .contains("\npackhorse_messages_discarded_total{reason=\"queue-deleted\"} 3\n")
    );
    let guarantees = include_str!("../../../../docs/getting-started/guarantees.md");
    assert!(
        discarded
            .as_object()
            .unwrap()
            .keys()
            .all(|reason| guarantees.contains(&format!("\n| `{reason}` |")))
    );
}
