//! What definitions and request bodies cost in memory.
#![cfg(target_os = "linux")]

use crate::common::Broker;
use crate::users::call;
use serde_json::{Value, json};

/// Returns a figure of the broker's memory, such as `VmRSS`, in MiB.
fn memory_mib(broker: &Broker, figure: &str) -> u64 {
    let path = format!("/proc/{}/status", broker.facts["pid"]);
    let status = std::fs::read_to_string(path).unwrap();
    let line = status.lines().find(|line| line.starts_with(figure));
    let kib = line.unwrap().split_whitespace().nth(1).unwrap();
    kib.parse::<u64>().unwrap() / 1024
}

#[test]
fn bindings_are_in_memory_once_with_any_number_of_shards() {
    // Each word of a key is a node of the index, so one copy of these has over 10 MiB.
    let words = ".a".repeat(100);
    let mut definitions = String::from("[[queue]]\nname = 'q'\n");
    for number in 0..1_000 {
        definitions += "[[binding]]\nsource = 'amq.topic'\ndestination = 'q'\n";
        definitions += &format!("key = '{number}{words}'\n");
    }

    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path(), &["--shards", "16"]);
    let limit = memory_mib(&broker, "RssAnon") + 90;
    let (status, answer) = call(&broker, &[], "POST", "/api/v1/definitions", &definitions);
    assert_eq!(status, 200, "{answer}");

    let message = format!(
        r#"{{"routing_key": "7{words}", "payload": "x", "payload_encoding": "string",
            "properties": {{"delivery_mode": 2}}}}"#
    );
    for shards in ["16", "4", "1"] {
        let path = "/api/exchanges/%2F/amq.topic/publish";
        call(&broker, &[], "POST", path, &message);

        let used = memory_mib(&broker, "RssAnon");
        assert!(used < limit, "{used} MiB, expected under {limit}");

        broker.kill();
        broker = Broker::start(dir.path(), &["--shards", shards]);
    }

    let (_, queue) = call(&broker, &[], "GET", "/api/queues/%2F/q", "");
    assert_eq!(queue["messages"], 3);
}

/// Imports definitions into 16 shards. They must fit in `limit_mib`, also after a restart.
fn assert_definitions_fit(path: &str, definitions: &str, limit_mib: u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path(), &["--shards", "16"]);
    let limit = memory_mib(&broker, "RssAnon") + limit_mib;

    let (status, answer) = call(&broker, &[], "POST", path, definitions);
    assert!(matches!(status, 200 | 204), "{status}: {answer}");
    let used = memory_mib(&broker, "RssAnon");
    assert!(used < limit, "{used} MiB, expected under {limit}");

    broker.kill();
    broker = Broker::start(dir.path(), &["--shards", "16"]);
    let used = memory_mib(&broker, "RssAnon");
    assert!(
        used < limit,
        "{used} MiB after a restart, expected under {limit}"
    );
}

/// As [`assert_definitions_fit`], for copies of `template` in a list of RabbitMQ's definitions.
fn assert_copies_fit(list: &str, count: usize, mut template: Value, limit_mib: u64) {
    let mut copies = Vec::new();
    for number in 0..count {
        template["name"] = format!("n{number}").into();
        copies.push(template.clone());
    }

    let definitions = json!({ list: copies }).to_string();
    assert_definitions_fit("/api/definitions", &definitions, limit_mib);
}

#[test]
fn exchanges_are_in_memory_once() {
    let arguments = json!({"note": "x".repeat(1_900)});
    let exchange = json!({"vhost": "/", "type": "direct", "durable": true, "arguments": arguments});
    assert_copies_fit("exchanges", 2_000, exchange, 65);
}

#[test]
fn queue_declarations_are_in_memory_once() {
    let arguments = json!({"note": "x".repeat(1_900)});
    let queue = json!({"vhost": "/", "durable": true, "arguments": arguments});
    assert_copies_fit("queues", 2_000, queue, 90);
}

#[test]
fn policies_are_in_memory_once() {
    let keys = json!({"max-length": 5});
    let policy = json!({"vhost": "/", "pattern": "^p[a-z]{1,100}x$", "definition": keys});
    assert_copies_fit("policies", 200, policy, 30);
}

#[test]
fn virtual_hosts_are_in_memory_once() {
    let host = json!({"description": "x".repeat(4_000)});
    assert_copies_fit("vhosts", 500, host, 45);
}

#[test]
fn subscriptions_and_forwarding_rules_are_in_memory_once() {
    let selector = ["a = 1"; 100].join(" OR ");

    for table in [
        "[[subscription]]\ntopic = 't'",
        "[[forward]]\nfrom = 'a'\nto = ['b']",
    ] {
        let mut definitions = String::new();
        for number in 0..500 {
            definitions += &format!("{table}\nname = 'n{number}'\nselector = '{selector}'\n");
        }
        assert_definitions_fit("/api/v1/definitions", &definitions, 80);
    }
}

#[test]
fn a_body_of_tiny_values_is_refused_before_it_is_parsed() {
    let objects = r#"{"a":1},"#.repeat(400_000);
    let definitions = format!(r#"{{"queues": [{objects} 1]}}"#);
    let message = format!(r#"{{"body": [{objects} 1]}}"#);
    let lines = "{}\n".repeat(1_000_000);
    let inline_tables = format!("queue = [{}]", "{a=1},".repeat(400_000));
    let tables = "[[queue]]\na=1\n".repeat(400_000);

    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    broker.done(&["queue", "create", "q"]);
    let limit = memory_mib(&broker, "VmHWM") + 120;

    for (path, body) in [
        ("/api/definitions", &definitions),
        ("/api/definitions/%2F", &definitions),
        ("/api/v1/definitions", &definitions),
        ("/api/v1/definitions", &inline_tables),
        ("/api/v1/definitions", &tables),
        ("/api/v1/queues/q/messages", &message),
        ("/api/v1/addresses/q/messages", &message),
        ("/api/v1/queues/q/messages/1/retry", &message),
        ("/api/v1/queues/q/messages/import", &message),
        ("/api/v1/queues/q/messages/import", &lines),
    ] {
        let (status, _) = call(&broker, &[], "POST", path, body);
        let peak = memory_mib(&broker, "VmHWM");
        assert!(peak < limit, "{path}: {peak} MiB, expected under {limit}");
        assert!(matches!(status, 400 | 413), "{path}: {status}");
    }
}
