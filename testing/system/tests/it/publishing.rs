//! Publishing, requests and downloads through the command line and the API.

use crate::common::get_text;
use crate::rig::Rig;
use crate::users::{basic, call, online, start_with_admin};
use serde_json::{Value, json};
use std::process::Stdio;

#[test]
fn a_file_is_sent_byte_for_byte_and_a_new_queue_is_pointed_out() {
    let rig = Rig::start();
    let notice = || String::from_utf8(rig.output("receive files").stderr).unwrap();
    assert_eq!(
        [notice(), notice()],
        ["packhorse: files did not exist and has been created\n", ""]
    );

    for content in [&b"a\r\n"[..], b"\xff\xfe\0", b""] {
        rig.write("body", content);
        rig.run("send files --file body");
        assert_eq!(rig.output("receive files --raw --count 1").stdout, content);
    }
    rig.assert_refused("send files --file absent", "cannot read absent");
}

#[tokio::test]
async fn a_request_prints_its_reply_or_times_out() {
    let rig = Rig::start();
    let request = rig
        .broker
        .command(&["request", "shout", "hello", "--timeout", "2m"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let client = rig.worker().await;
    let (_consumer, asked) = client.take("shout").await;
    let reply = asked.text().unwrap().to_uppercase();
    client
        .session
        .responder()
        .reply(&asked, reply)
        .await
        .unwrap();
    assert_eq!(request.wait_with_output().unwrap().stdout, b"HELLO\n");

    let page = rig.json("connection list");
    let mut connections = page["connections"].as_array().unwrap().iter();
    let worker = connections
        .find(|connection| connection["container"] == "worker")
        .unwrap();
    assert_eq!(
        [&worker["published_total"], &worker["delivered_total"]],
        [1, 1]
    );

    rig.assert_refused(
        "request nobody hello --timeout 200ms",
        "no reply from nobody within 200 ms",
    );
}

#[test]
fn a_published_message_is_routed_like_any_other_and_survives_a_crash() {
    let rig = Rig::start();
    rig.run("subscription create audit --topic prices");
    rig.run("queue create full --max-messages 0 --full reject");
    let (status, _) = rig.call("PUT", "/forwards/copy", r#"{"from": "a", "to": ["b"]}"#);
    assert_eq!(status, 201);

    let publish = |to: &str, message: Value| {
        let path = format!("/addresses/{}/messages", to.replace('/', "%2F"));
        let (status, _) = rig.call("POST", &path, &message.to_string());
        status
    };

    for _ in 0..2 {
        let message = json!({ "body": "once", "properties": { "_AMQ_DUPL_ID": "1" } });
        assert_eq!(publish("a", message), 201);
    }
    assert_eq!(publish("topic://prices", json!({ "body": "price" })), 201);
    assert_eq!(
        publish("/exchanges/amq.direct/k", json!({ "body": "lost" })),
        404
    );

    for queue in ["b", "c"] {
        rig.run(&format!("queue create {queue}"));
        rig.call(
            "POST",
            "/exchanges/amq.direct/bind",
            &json!({ "destination": queue, "key": "k" }).to_string(),
        );
    }
    let delayed = json!({ "body": "later", "delay_ms": "1h" });
    assert_eq!(publish("/exchanges/amq.direct/k", delayed), 201);

    assert_eq!(publish("full", json!({ "body": "" })), 409);
    assert_eq!(publish("a", json!({ "body": "x".repeat(1 << 20) })), 400);

    let rig = rig.crash();
    assert_eq!(rig.bodies("a"), "once");
    assert_eq!(rig.bodies("b"), "once later");
    assert_eq!(rig.bodies("c --state scheduled"), "later");
    assert_eq!(
        rig.run("receive topic://prices --subscription audit"),
        "price\n"
    );
    assert_eq!(
        rig.call("GET", "/queues/b/count?search=LATE", "").1,
        json!({ "messages": 1, "partial": false })
    );
}

#[test]
fn publishing_needs_the_rights_of_a_producer() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_admin(dir.path());
    let user = json!({ "password": "hunter2", "permissions": [{ "pattern": "own.#", "rights": ["send"] }] });
    let (status, _) = call(
        &broker,
        &[basic("admin")],
        "PUT",
        "/api/v1/users/ann",
        &user.to_string(),
    );
    assert_eq!(status, 201);
    for queue in ["own.q", "other"] {
        online(&broker, "admin", &format!("queue create {queue}")).unwrap();
    }

    for (to, user_id, status) in [
        ("own.q", "ann", 201),
        ("own.q", "admin", 403),
        ("own.new", "ann", 403),
        ("other", "ann", 403),
        ("/exchanges//other", "ann", 403),
        ("/exchanges/amq.fanout", "ann", 403),
        ("ActiveMQ.Statistics.Broker", "ann", 403),
    ] {
        let path = format!("/api/v1/addresses/{}/messages", to.replace('/', "%2F"));
        let message = json!({ "body": "", "user_id": user_id }).to_string();
        let (actual, answer) = call(&broker, &[basic("ann")], "POST", &path, &message);
        assert_eq!(actual, status, "{to}: {answer}");
    }
}

#[test]
fn a_large_body_is_downloaded_whole() {
    let rig = Rig::start();
    rig.run("send q --size 3MiB");
    assert!(get_text(&rig.broker.url(), "/api/v1/queues/q/messages/1/body") == "x".repeat(3 << 20));
}

#[test]
fn receiving_never_replaces_a_subscription() {
    let rig = Rig::start();
    rig.run("receive topic://prices --subscription audit");
    rig.run("send topic://prices first");

    assert_eq!(
        rig.run("receive topic://prices --subscription audit --selector a=1"),
        ""
    );
    rig.assert_refused("receive topic://pirces --subscription audit", "prices");
    assert_eq!(
        rig.run("receive topic://prices --subscription audit"),
        "first\n"
    );
}

#[test]
fn a_message_that_was_printed_returns_flagged() {
    let rig = Rig::start();
    rig.run("send q first");
    rig.run("receive q --no-ack");

    let message: serde_json::Value = serde_json::from_str(&rig.run("receive q --json")).unwrap();
    assert_eq!(message["delivery_count"], 1, "{message}");
}

#[test]
fn an_empty_duplicate_id_is_no_id() {
    let rig = Rig::start();
    for body in ["first", "second"] {
        rig.run(&format!("send q {body} --property _AMQ_DUPL_ID="));
    }
    assert_eq!(rig.bodies("q"), "first second");
}
