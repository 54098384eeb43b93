//! Per-queue metrics and exported spans.

use crate::common::{Broker, get_text, refused, serve};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

fn assert_metrics(broker: &Broker, expected: &[&str]) -> String {
    let metrics = get_text(&broker.url(), "/metrics");
    for line in expected {
        assert!(
            metrics.contains(&format!("\npackhorse_{line}\n")),
            "{line}\n{metrics}"
        );
    }
    metrics
}

#[test]
fn the_label_limit_prefers_stuck_queues_and_totals_survive_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards=2", "--set=metrics.max_queues=2"]);
    for (queue, count) in [("quiet", "3"), ("busy", "5")] {
        broker.done(&["send", queue, "text", "--count", count]);
        broker.done(&["receive", queue, "--count", count, "--timeout", "60s"]);
    }
    broker.done(&["send", "stuck\"", "text"]);
    let totals = [
        "queue_depth 1",
        "queue_enqueued_total 9",
        "queue_acknowledgement_latency_seconds_count 8",
    ];
    let details = [
        "queues_omitted 1",
        r#"queue_detail_depth{queue="stuck\"",role="work"} 1"#,
        r#"queue_detail_acknowledged_total{queue="busy",role="work"} 5"#,
        r#"queue_detail_delivery_latency_seconds_count{queue="busy",role="work"} 5"#,
    ];
    assert!(!assert_metrics(&broker, &[&totals[..], &details].concat()).contains("quiet"));
    broker.done(&["queue", "delete", "busy", "--force"]);
    assert!(assert_metrics(&broker, &totals).contains("quiet"));
}

/// Answers one request. Returns its head and body.
fn collect(mut stream: &TcpStream, status: u16) -> (Vec<String>, Value) {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(
        reader
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty()),
    );
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
        .unwrap();
    let body = serde_json::from_reader(reader.take(length)).unwrap();
    stream
        .write_all(format!("HTTP/1.1 {status} -\r\ncontent-length: 2\r\n\r\n{{}}").as_bytes())
        .unwrap();
    (head, body)
}

fn attribute<'a>(span: &'a Value, key: &str) -> &'a str {
    let mut attributes = span["attributes"].as_array().unwrap().iter();
    let found = attributes.find(|attribute| attribute["key"] == key);
    found
        .and_then(|attribute| attribute["value"]["stringValue"].as_str())
        .unwrap_or_default()
}

#[test]
fn spans_continue_a_sampled_trace_and_outlast_a_busy_collector() {
    let dir = tempfile::tempdir().unwrap();
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!(
        "--set=traces.endpoint=http://{}",
        collector.local_addr().unwrap()
    );
    let (sender, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        collect(&collector.accept().unwrap().0, 503);
        collector
            .incoming()
            .try_for_each(|stream| sender.send(collect(&stream.unwrap(), 200)))
    });
    let broker = Broker::start(
        dir.path(),
        &["--shards=2", &endpoint, "--set=traces.headers=X-Key=a%20b"],
    );
    let trace = "0a".repeat(16);
    let parent = "0b".repeat(8);
    for flags in ["00", "invalid", "01"] {
        broker.done(&[
            "send",
            "orders",
            "text",
            "--message-id=order-7",
            "--property",
            &format!("traceparent=00-{trace}-{parent}-{flags}"),
        ]);
    }
    broker.done(&["receive", "orders", "--count", "3", "--timeout", "60s"]);
    let mut names = Vec::new();
    while names.len() < 2 {
        let (head, body) = requests.recv_timeout(Duration::from_secs(120)).unwrap();
        assert!(
            head[0].starts_with("POST /v1/traces ") && head.contains(&"x-key: a b".into()),
            "{head:?}"
        );
        for span in body["resourceSpans"][0]["scopeSpans"][0]["spans"]
            .as_array()
            .unwrap()
        {
            assert!(
                span["traceId"] == *trace && span["parentSpanId"] == *parent,
                "{span}"
            );

            assert_eq!(attribute(span, "messaging.message.id"), "order-7");
            if span["name"] == "deliver orders" {
                assert_eq!(
                    attribute(span, "messaging.packhorse.outcome"),
                    "acknowledged"
                );
                assert!(
                    attribute(span, "messaging.packhorse.consumer").contains("127.0.0.1"),
                    "{span}"
                );
            }

            names.push(span["name"].clone());
        }
    }
    assert_eq!(names, ["enqueue orders", "deliver orders"]);
}

#[test]
fn invalid_trace_settings_are_refused_without_showing_secrets() {
    let dir = tempfile::tempdir().unwrap();
    for setting in [
        "--set=traces.headers=hunter2",
        "--set=traces.endpoint=http://me:hunter2@127.0.0.1",
    ] {
        let (code, error) = refused(serve(
            dir.path(),
            &["--set=traces.endpoint=127.0.0.1:0", setting],
        ));
        assert!(
            code == Some(64) && error.contains("must be") && !error.contains("hunter2"),
            "{error}"
        );
    }
}
