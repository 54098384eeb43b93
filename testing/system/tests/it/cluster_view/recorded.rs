//! Every route that involves other nodes answers as recorded, on three real nodes.
//!
//! Each test sends `recorded/requests.txt` to a cluster in one situation. `recorded/healthy.txt`
//! has the answers of a healthy cluster, and the other recordings have only what differs from it.
//! `testing/README.md` says how to record them again.

mod masks;
mod recording;
mod routes;
mod script;

use super::{api, await_queue, cluster, run, spread_queues};
use crate::common::Broker;
use packhorse_client::{ConnectOptions, Connection, Session};
use packhorse_test_support::{Signal, until};
use recording::Recording;
use script::Player;
use serde_json::json;
use tokio::runtime::Runtime;

#[derive(Clone, Copy, PartialEq)]
enum Situation {
    Healthy,
    /// The process of node c is stopped.
    Silent,
    /// `orders` stands for a temporary queue of node b, which the other nodes lack.
    Absent,
}

impl Situation {
    fn name(self) -> &'static str {
        match self {
            Situation::Healthy => "healthy",
            Situation::Silent => "silent",
            Situation::Absent => "absent",
        }
    }
}

#[test]
fn on_a_healthy_cluster() {
    check(Situation::Healthy);
}

#[test]
fn with_a_silent_node() {
    check(Situation::Silent);
}

#[test]
fn with_nodes_that_lack_the_queue() {
    check(Situation::Absent);
}

fn check(situation: Situation) {
    let (_dir, nodes) = cluster::<3>();
    let [a, b, c] = &nodes;
    let mut player = Player::new(&nodes);

    let runtime = Runtime::new().unwrap();
    let (_connection, session) = runtime.block_on(connect(b, "owner"));
    let temporary = runtime.block_on(session.temporary_consumer()).unwrap();
    if situation == Situation::Absent {
        player.orders = runtime.block_on(temporary.address()).unwrap();
    }

    prepare(situation, &player, &nodes);
    let (_connection, session) = runtime.block_on(connect(b, "worker"));
    let _idle = runtime.block_on(session.consumer("idle")).unwrap();

    if situation == Situation::Silent {
        c.signal(Signal::STOP);
        await_unreachable(a);
        await_unreachable(b);
    }

    let mut recording = Recording::open(situation);
    for request in script::requests() {
        let answer = player.answer(&request, recording.expected(&request));
        recording.add(&request, &answer);
    }
    recording.finish();
}

async fn connect(node: &Broker, client_id: &str) -> (Connection, Session) {
    let options = ConnectOptions::new(format!("amqp://{}", node.amqp())).unwrap();
    let options = options.client_id(client_id).reconnect(false);
    let connection = options.connect().await.unwrap();
    let session = connection.session().await.unwrap();
    (connection, session)
}

/// Creates what the requests refer to. The id and the body of a message are its node and a number.
fn prepare(situation: Situation, player: &Player<'_>, nodes: &[Broker; 3]) {
    let [a, b, c] = nodes;
    spread_queues(a);
    if situation != Situation::Absent {
        player.require(r#"a PUT /queues/orders {"retain_ms":3600000}"#);
    }
    for line in [
        r#"a PUT /policies/locked {"match":"locked.#","definition":{"auto_create":false}}"#,
        r#"a PUT /queues/short {"max_messages":1}"#,
        r#"a PUT /queues/lossy {"max_messages":1,"full":"drop-oldest"}"#,
        r#"a POST /subscriptions {"topic":"prices","name":"audit"}"#,
        "a PUT /queues/DLQ {}",
        "a PUT /queues/idle {}",
        "a PUT /queues/pending {}",
        "a PUT /queues/plain {}",
        "a PUT /queues/staged {}",
    ] {
        player.require(line);
    }
    for node in nodes {
        await_queue(node, "staged");
    }

    for node in ["a", "b", "c"] {
        if situation != Situation::Absent {
            send(player, node, "/queues/orders", 6);
        }
        send(player, node, "/queues/lossy", 3);
        send(player, node, "/addresses/topic:%2F%2Fprices", 1);
    }
    until("the dead letters", || {
        api(a, "queues/DLQ")["cluster"]["ready"] == 6
    });

    if situation == Situation::Absent {
        // The delay keeps the messages from the consumer that owns the queue.
        for number in 1..=6 {
            let id = format!("b{number}");
            let message = json!({ "message_id": id, "body": id, "delay_ms": 1_800_000 });
            player.require(&format!("b POST /queues/orders/messages {message}"));
        }
    }

    send(player, "b", "/queues/short", 1);
    player.require("b POST /queues/short/pause?node=b");

    run(b, "tx prepare 7:0b:01 --send staged=b1");
    run(c, "tx prepare 7:0c:01 --send pending=c1");
}

fn send(player: &Player<'_>, node: &str, path: &str, count: usize) {
    for number in 1..=count {
        let id = format!("{node}{number}");
        let message = json!({ "message_id": id, "body": id });
        player.require(&format!("{node} POST {path}/messages {message}"));
    }
}

/// Waits until a node has dropped its connection to c. Before that, its answers depend on timing.
fn await_unreachable(node: &Broker) {
    until("node c to be unreachable", || {
        api(node, "status?node=c")["detail"] == "node c is unreachable"
    });
}
