//! A trace names who has sent a message, or says that no queue took it.

mod clients;

use super::{consume, exits, json, run};
use crate::cluster_view::{cluster, has};
use crate::common::{Broker, get_text, serve};
use crate::manual::words;
use crate::users::{basic, call, online};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

const USERS: [&str; 6] = [
    "amqp-1.0",
    "amqp-0-9-1",
    "openwire",
    "core",
    "stomp",
    "http",
];

/// Adds the listeners and the administrator that these tests need to a `serve` command.
pub(crate) fn with_logins(serve: &mut Command) -> &mut Command {
    serve
        .args(["--stomp", "127.0.0.1:0", "--openwire", "127.0.0.1:0"])
        .env("PACKHORSE_AUTH__ADMIN_PASSWORD", "hunter2")
}

fn start_with_logins(dir: &Path) -> Broker {
    let ready_file = dir.join("ready.json");
    let mut command = serve(dir, &["--shards", "2"]);
    command.arg("--ready-file").arg(&ready_file);
    Broker::spawn(with_logins(&mut command), &ready_file)
}

#[track_caller]
fn admin(broker: &Broker, line: &str) -> String {
    online(broker, "admin", line).unwrap()
}

fn add_user(broker: &Broker, name: &str, permission: &str) {
    admin(broker, &format!("user add {name} --password-stdin"));
    admin(broker, &format!("permission grant {name} {permission}"));
}

fn trace_as(broker: &Broker, user: &str, id: &str) -> Value {
    let path = format!("/api/v1/trace?id={id}");
    call(broker, &[basic(user)], "GET", &path, "").1
}

/// Checks that there are `count` copies of a message, and that each names the user and the protocol
/// `sender`. Returns the producer.
#[track_caller]
fn assert_sent_by(broker: &Broker, id: &str, sender: &str, count: usize) -> Value {
    let trace = trace_as(broker, "admin", id);
    let copies = trace["copies"].as_array().unwrap();
    assert_eq!(copies.len(), count, "{trace}");

    let producer = &copies[0]["producer"];
    assert_eq!(producer["user"], sender, "{trace}");
    assert_eq!(producer["protocol"], sender, "{trace}");
    assert!(copies.iter().all(|copy| copy["producer"] == *producer));
    producer.clone()
}

/// Sends over each protocol, and traces the messages before and after they have moved and the
/// broker has restarted.
pub(crate) fn trace_each_protocol(broker: Broker, restart: impl FnOnce(Broker) -> Broker) {
    for user in USERS {
        add_user(&broker, user, "# send");
    }
    admin(&broker, "queue create orders --retain 1h");
    admin(&broker, "queue create parked --retain 1h");

    let sockets = [
        ("stomp", clients::stomp(&broker, "orders", "stomp")),
        ("core", clients::core(&broker, "orders", "core")),
        ("openwire", clients::openwire(&broker, "orders", "openwire")),
        (
            "amqp-0-9-1",
            clients::amqp091(&broker, "", "orders", "amqp-0-9-1"),
        ),
    ];
    let large = "send orders --size 2MiB --message-id amqp-1.0";
    online(&broker, "amqp-1.0", large).unwrap();
    for (path, id) in [("queues", "http"), ("addresses", "published")] {
        let path = format!("/api/v1/{path}/orders/messages");
        let body = json!({ "body": id, "message_id": id }).to_string();
        assert_eq!(call(&broker, &[basic("http")], "POST", &path, &body).0, 201);
    }

    for (user, socket) in sockets {
        let producer = assert_sent_by(&broker, user, user, 1);
        assert_eq!(producer["peer"], socket.to_string());
        assert!(producer["connection_id"].is_string(), "{producer}");
    }
    let publisher = assert_sent_by(&broker, "published", "http", 1);
    assert_eq!(publisher["peer"], "127.0.0.1");
    let producers = USERS.map(|user| assert_sent_by(&broker, user, user, 1));

    admin(&broker, "queue move orders parked");
    let broker = restart(broker);
    admin(&broker, "receive parked --count 3 --timeout 1min");
    for (user, before) in USERS.into_iter().zip(producers) {
        assert_eq!(assert_sent_by(&broker, user, user, 2), before);
    }

    let printed = admin(&broker, "message trace openwire");
    has(
        &printed,
        "arrived; sent by user \"openwire\" on connection ",
    );
    has(&printed, "over openwire, client \"shop\"");
}

#[test]
fn a_trace_names_the_producer_over_each_protocol() {
    let dir = tempfile::tempdir().unwrap();
    trace_each_protocol(start_with_logins(dir.path()), |broker| {
        broker.kill();
        start_with_logins(dir.path())
    });
}

/// Returns the producer of each copy of a message.
#[track_caller]
fn producers(broker: &Broker, id: &str) -> Vec<Value> {
    let trace = json(broker, &format!("message trace {id}"));
    let copies = trace["copies"].as_array().unwrap();
    copies.iter().map(|copy| copy["producer"].clone()).collect()
}

#[track_caller]
fn assert_one_producer(broker: &Broker, id: &str, copies: usize) -> Value {
    let mut all = producers(broker, id);
    assert_eq!(all.len(), copies, "{id}: {all:?}");
    all.dedup();
    assert!(all.len() == 1 && all[0].is_object(), "{id}: {all:?}");
    all.remove(0)
}

#[test]
fn the_producer_follows_a_message_through_routes_and_dead_letters() {
    let (_dir, broker) = super::start();
    for line in [
        "queue create plain",
        "queue create left --retain 1h",
        "queue create right --retain 1h --dead-letter plain --max-messages 1 --full drop-oldest",
        "exchange bind amq.fanout left",
        "exchange bind amq.fanout right",
        "subscription create one --topic news --retain 1h",
        "subscription create two --topic news --retain 1h",
        "send /exchanges/amq.fanout/key x --message-id routed",
        "send topic://news x --message-id published",
        "send right x --message-id displacing",
        "send plain x --message-id unrecorded",
    ] {
        run(&broker, line);
    }

    // It waits in `left`, was pushed out of `right`, and is a dead letter in `plain`.
    packhorse_test_support::until("the dead letter", || broker.queue("plain")["depth"] == 2);
    let routed = assert_one_producer(&broker, "routed", 3);
    let published = assert_one_producer(&broker, "published", 2);
    assert_ne!(routed["connection_id"], published["connection_id"]);
    assert_eq!(routed["user"], Value::Null);

    run(&broker, "queue purge news::one");
    run(&broker, "queue restore news::one");
    assert_eq!(assert_one_producer(&broker, "published", 2), published);

    assert_eq!(producers(&broker, "unrecorded"), [Value::Null]);
    has(
        &run(&broker, "message trace unrecorded"),
        "its producer was not recorded, which needs retention",
    );

    let url = broker.url();
    let page = get_text(&url, "/console/trace?id=routed");
    has(&page, routed["peer"].as_str().unwrap());
}

#[test]
fn a_consumer_gets_the_same_message_whether_or_not_its_producer_is_recorded() {
    let (_dir, broker) = super::start();
    run(&broker, "queue create plain");
    run(&broker, "queue create kept --retain 1h");

    for durable in [true, false] {
        let [plain, kept] = ["plain", "kept"].map(|queue| {
            let send = format!("send {queue} x --message-id m --durable={durable}");
            run(&broker, &send);
            let received = run(&broker, &format!("receive {queue} --count 1 --json"));
            let mut message: Value = received.lines().next().unwrap().parse().unwrap();
            for varying in ["to", "creation_time"] {
                message[varying].take();
            }
            message
        });
        assert_eq!(plain, kept);
        assert_eq!(kept["durable"] == true, durable);
    }
}

#[test]
fn the_producer_follows_a_message_to_another_node() {
    let (_dir, [a, b]) = cluster();
    run(&a, "queue create orders --retain 1h");
    run(&a, "send orders x --message-id small");
    run(&a, "send orders --size 2MiB --message-id large");
    let sent = ["small", "large"].map(|id| assert_one_producer(&b, id, 1));
    assert_eq!(sent[0]["node"], "a");

    consume(&b, "orders", 2);
    run(&a, "queue replay orders");
    for (id, producer) in ["small", "large"].into_iter().zip(&sent) {
        assert_eq!(assert_one_producer(&a, id, 2), *producer);
    }

    // The node that has retained a message needs no other to name its producer.
    a.kill();
    assert_eq!(producers(&b, "small")[0], sent[0]);
}

#[test]
fn a_trace_names_the_exchange_that_had_no_binding() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_logins(dir.path());
    add_user(&broker, "amqp-0-9-1", "# send");
    add_user(&broker, "outsider", "other browse");
    admin(&broker, "exchange create events --type topic");
    clients::amqp091(&broker, "events", "order.creatd", "lost-1");
    clients::amqp091(&broker, "", "ordres", "lost-2");

    let trace = |id: &str| {
        let mut command = broker.command(&[]);
        command.args(words(&format!(
            "message trace {id} --user admin --password hunter2"
        )));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    let printed = trace("lost-1");
    for part in [
        "no binding of exchange \"events\" matched the routing key \"order.creatd\"",
        "sent by user \"amqp-0-9-1\"",
        "the likely cause is that it was unroutable",
    ] {
        has(&printed, part);
    }
    assert!(!printed.contains("transaction"), "{printed}");

    has(&trace("lost-2"), "there was no queue \"ordres\"");
    assert!(!trace("never-sent").contains("events"));
    assert_eq!(
        trace_as(&broker, "outsider", "lost-1")["unroutable"],
        json!([])
    );
}

#[test]
fn any_node_knows_that_a_message_was_unroutable() {
    let (_dir, [a, b]) = cluster();
    exits(1, &a, "send /exchanges/amq.direct/typo x --message-id lost");

    let printed = exits(1, &b, "message trace lost");
    has(&printed, "no queue on node a");
    has(&printed, "no binding of exchange \"amq.direct\" matched");

    let url = b.url();
    let page = get_text(&url, "/console/trace?id=lost");
    has(&page, "The likely cause is that no binding");
}
