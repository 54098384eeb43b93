//! The status, the console, the metrics and the log agree with what has happened.

use crate::cluster_view::has;
use crate::common::{Broker, serve};
use crate::rig::Rig;
use crate::users::wait_until;
use packhorse_test_support::Log;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

fn queue(name: &str, arguments: Value) -> Value {
    json!({ "name": name, "vhost": "/", "durable": true, "arguments": arguments })
}

fn exchange(name: &str) -> Value {
    json!({ "name": name, "vhost": "/", "type": "fanout", "durable": true })
}

fn binding(exchange: &str, queue: &str) -> Value {
    json!({
        "source": exchange,
        "vhost": "/",
        "destination": queue,
        "destination_type": "queue",
        "routing_key": "order.new",
    })
}

impl Rig {
    fn define(&self, queues: &[Value], bindings: &[Value]) {
        let definitions = json!({
            "rabbit_version": "3.13.0",
            "queues": queues,
            "exchanges": [exchange("shop"), exchange("failures")],
            "bindings": bindings,
        });

        self.write("rabbitmq.json", definitions.to_string());
        self.run("definitions import rabbitmq.json");
    }

    /// The queue `orders` sends its dead letters through an exchange to `parked`.
    fn with_dead_letter_exchange() -> Rig {
        let rig = Rig::start();
        rig.define(
            &[
                queue("orders", json!({ "x-dead-letter-exchange": "failures" })),
                queue("parked", json!({})),
            ],
            &[binding("shop", "orders"), binding("failures", "parked")],
        );
        rig
    }
}

#[tokio::test]
async fn dead_letters_behind_an_exchange_are_counted_readable_and_retriable() {
    let rig = Rig::with_dead_letter_exchange();
    rig.run("send orders saddle");
    rig.worker().await.reject("orders").await;
    rig.wait_for("parked", "ready", 1);
    let rig = rig.crash();

    // The crash may have left the original in the queue in which it waits for its exchange.
    wait_until(|| rig.call("GET", "/dead-letters", "").1["queues"] == json!(["parked"]));
    has(&rig.page("/console/dead-letters"), "rejected");
    has(
        &rig.page("/metrics"),
        "depth{queue=\"parked\",role=\"dead-letter\"} 1\n",
    );

    let letter = &rig.json("queue browse parked")["messages"][0];
    assert_eq!(letter["dead_letter"]["origin"], "orders", "{letter}");
    assert_eq!(
        letter["headers"]["x-death"][0]["reason"], "rejected",
        "{letter}"
    );

    rig.run("queue retry parked");
    assert_eq!([rig.bodies("orders"), rig.bodies("parked")], ["saddle", ""]);
}

#[tokio::test]
async fn the_page_of_a_queue_has_its_routes_its_consumers_rates_and_clock_times() {
    let rig = Rig::with_dead_letter_exchange();
    rig.run("send orders saddle");
    let client = rig.worker().await;
    let _held = client.take("orders").await;

    let page = rig.page("/console/queue?name=orders");
    for part in [
        "shop",
        "order.new",
        "Dead-letter exchange",
        "failures",
        "Messages/s",
    ] {
        has(&page, part);
    }

    wait_until(|| rig.page("/").contains("<time"));
}

#[tokio::test]
async fn the_status_the_console_and_the_explanation_give_one_verdict() {
    let rig = Rig::start();
    let verdicts = || {
        [
            rig.json("queue explain q")["stuck"] == true,
            rig.run("status").contains("1 queue stuck"),
            rig.page("/console/queues").contains("no consumer"),
        ]
    };

    rig.run("send q text");
    assert_eq!(verdicts(), [true; 3]);

    let client = rig.worker().await;
    let _held = client.take("q").await;
    assert_eq!(verdicts(), [false; 3]);
    has(&rig.run("status"), "healthy: ready");
}

#[test]
fn the_log_names_each_queue_that_discards() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let ready = dir.path().join("ready.json");
    let mut command = serve(dir.path(), &["--ready-file", ready.to_str().unwrap()]);
    let broker = Broker::spawn_logging(&mut command, &ready, Log::File(log.clone()));
    let rig = Rig { broker, dir };

    let names = ["first", "second", "third"];
    let arguments = json!({ "x-max-length": 1 });
    rig.define(&names.map(|name| queue(name, arguments.clone())), &[]);
    for name in names {
        rig.run(&format!("send {name} text --count 2"));
    }

    for name in names {
        let blames = |line: &str| line.contains("discarded") && line.contains(name);
        wait_until(|| std::fs::read_to_string(&log).unwrap().lines().any(blames));
    }
}

#[test]
fn the_process_is_measured_and_a_filling_disk_is_reported_before_producers_block() {
    let free_bytes = Rig::start().json("status")["disk"]["free_bytes"]
        .as_u64()
        .unwrap();
    let watermark = format!("--set=data.min_free_bytes={}", free_bytes / 10 * 7);
    let rig = Rig::start_in(tempfile::tempdir().unwrap(), &[&watermark]);

    has(&rig.run("status"), "needs attention: warning disk-filling");
    has(&rig.page("/"), "producers will be blocked");
    rig.run("send q text");

    let process = &rig.json("status")["process"];
    assert!(
        process["resident_bytes"].as_u64() > Some(1 << 20),
        "{process}"
    );
    assert!(process["open_descriptors"].as_u64() > Some(3), "{process}");
    has(
        &rig.page("/metrics"),
        "\npackhorse_process_resident_memory_bytes ",
    );
}

#[test]
fn receive_follows_a_queue_until_it_is_interrupted() {
    let rig = Rig::start();
    rig.run("queue create q");
    let mut follower = rig
        .broker
        .command(&["receive", "q", "--follow"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();

    for body in ["saddle", "bridle"] {
        rig.run(&format!("send q {body}"));
        assert_eq!(lines.next().unwrap().unwrap(), body);
        rig.wait_for("q", "depth", 0);
    }

    let pid = rustix::process::Pid::from_child(&follower);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert!(follower.wait().unwrap().success());
}

#[test]
fn a_backup_counts_retained_messages_apart() {
    let rig = Rig::start();
    rig.run("queue create q --retain 1h");
    rig.run("send q text --count 3");
    rig.run("receive q --count 2 --timeout 60s");

    has(
        &rig.run("backup copy"),
        "1 message in 1 queue, 0 in-doubt branches, and 2 messages retained",
    );
}

#[test]
fn queues_are_filtered_sorted_and_watched() {
    let rig = Rig::start();
    for (queue, count) in [
        ("orders.eu", 2),
        ("orders.eu.late", 1),
        ("orders.us", 3),
        ("Refunds", 4),
    ] {
        rig.run(&format!("send {queue} x --count {count}"));
    }
    for (flags, expected) in [
        ("--filter orders.* --sort depth", "orders.us orders.eu"),
        (
            "--filter orders.# --sort Messages --reverse",
            "orders.eu.late orders.eu orders.us",
        ),
        ("--filter o*s*e", "orders.eu.late"),
        ("--filter REF", "Refunds"),
        ("--filter * --sort ready --limit 2", "Refunds orders.us"),
        ("--filter none", ""),
    ] {
        let table = rig.run(&format!("queue list {flags}"));
        assert_eq!(
            Vec::from_iter(
                table
                    .lines()
                    .skip(1)
                    .filter_map(|row| row.split(' ').next())
            )
            .join(" "),
            expected
        );
    }
    assert_eq!(
        rig.json("queue list --sort depth")["queues"][1]["name"],
        "orders.us"
    );

    let mut watch = rig
        .broker
        .command(&["queue", "list", "--watch", "100ms"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.next().unwrap().starts_with("QUEUE"));
    rig.run("queue create later");
    assert!(lines.take(10_000).any(|line| line.starts_with("later")));
    assert!(watch.wait().unwrap().success());
}
