//! What definitions and request bodies cost in memory.
#![cfg(target_os = "linux")]

use crate::common::Broker;
use crate::users::call;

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
