//! Finding and replaying one retained message, and what the broker says about retention.

use super::{bodies, consume, exits, json, run, start, undo};
use crate::cluster_view::{cluster, has};
use crate::common::{Broker, get_text};
use crate::users::call;
use serde_json::Value;

/// The applications use `apps`, and the engineer uses `desk`, which may be another node.
pub(crate) fn do_all(apps: &Broker, desk: &Broker) {
    measure_the_space(apps, desk);
    replay_one_message(apps, desk);
    export_retained_messages(desk);
    explain_an_empty_result(apps, desk);
    say_what_a_permanent_removal_leaves(apps, desk);
    list_removals_in_pages(apps, desk);
}

#[test]
fn the_on_call_jobs_are_done_on_the_journal() {
    let (_dir, broker) = start();
    do_all(&broker, &broker);
}

#[test]
fn the_on_call_jobs_are_done_from_another_node() {
    let (_dir, [a, b]) = cluster();
    do_all(&a, &b);
}

fn page(broker: &Broker, path: &str) -> String {
    get_text(&broker.url(), path)
}

fn send_and_consume(broker: &Broker, queue: &str, body: &str) {
    run(broker, &format!("send {queue} {body}"));
    consume(broker, queue, 1);
}

fn measure_the_space(apps: &Broker, desk: &Broker) {
    run(desk, "queue create kept --retain 1h");
    run(desk, "queue create gone");
    for queue in ["kept", "gone"] {
        run(apps, &format!("send {queue} --size 1000 --count 3"));
    }
    consume(apps, "kept", 1);
    run(desk, "queue purge kept --cluster");
    run(desk, "queue delete gone --force");

    let list = json(desk, "queue list --sort retained");
    let kept = &list["queues"][0];
    let bytes = kept["retained_bytes"].as_u64().unwrap();
    assert!((3000..3500).contains(&bytes), "{kept}");
    assert_eq!([&kept["retained"], &kept["restorable"]], [3, 2]);
    has(&run(desk, "queue list"), "RETAINED BYTES");
    has(&run(desk, "queue list"), &format!(" {bytes}"));

    let space = &json(desk, "status")["retention"];
    assert_eq!([&space["retained"], &space["restorable"]], [6, 5]);
    assert_eq!(space["retained_bytes"], 2 * bytes);
    assert_eq!(space["deleted_queue_bytes"], bytes);
    has(&run(desk, "status"), "retention.retained_bytes");

    let metrics = page(apps, "/metrics");
    for line in [
        format!("packhorse_retained_bytes {}\n", 2 * bytes),
        format!("packhorse_retained_deleted_queue_bytes {bytes}\n"),
        format!("detail_retained_bytes{{queue=\"kept\",role=\"work\"}} {bytes}\n"),
        "packhorse_restorable_messages 5\n".into(),
    ] {
        has(&metrics, &line);
    }
    has(&page(desk, "/console/queues"), "3.0 KiB");
    has(&page(desk, "/"), "KiB retained");
}

fn replay_one_message(apps: &Broker, desk: &Broker) {
    run(desk, "queue create mail --retain 1h");
    send_and_consume(desk, "mail", "invoice-1");
    send_and_consume(apps, "mail", "invoice-2");
    send_and_consume(apps, "mail", "reminder");

    let found = run(desk, "queue browse mail --retained --search INVOICE-2");
    has(&undo(desk, &found), "1 message replayed");
    assert_eq!(bodies(desk, "mail"), "invoice-2");

    let search = "queue replay mail --search invoice --to copies";
    has(
        &run(desk, &format!("{search} --dry-run")),
        "2 messages would be replayed",
    );
    has(&run(desk, search), "2 messages replayed");
    has(&run(desk, search), "0 messages replayed");
    has(
        &run(desk, &format!("{search} --again")),
        "2 messages replayed",
    );
    assert_eq!(json(desk, "queue show copies")["depth"], 4);

    // A selection that is empty or wrong must not mean all messages.
    has(
        &run(desk, "queue replay mail --search nothing"),
        "none matches",
    );
    has(
        &exits(1, desk, "queue replay mail --sequence 1,999"),
        "retains no message 999",
    );
    exits(1, desk, "queue replay mail --search ''");
    let none = r#"{"sequences": []}"#;
    let (status, _) = call(desk, &[], "POST", "/api/v1/queues/mail/replay", none);
    assert_eq!(status, 400);
    assert_eq!(bodies(desk, "mail"), "invoice-2");
}

fn export_retained_messages(desk: &Broker) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("mail.jsonl");
    let path = file.display();
    has(
        &run(
            desk,
            &format!("queue export mail {path} --retained --search invoice"),
        ),
        "2 messages exported",
    );

    for line in std::fs::read_to_string(&file).unwrap().lines() {
        let message: Value = line.parse().unwrap();
        assert_eq!(message["retained"]["outcome"], "acknowledged");
    }
    run(desk, &format!("queue import imported {path}"));
    assert_eq!(bodies(desk, "imported"), "invoice-1 invoice-2");

    for (flags, count) in [("--retained --limit 1", 1), ("--outcome purged", 0)] {
        let printed = run(desk, &format!("queue export mail {flags}"));
        has(&printed, &format!("packhorse: {count} message"));
    }
}

fn explain_an_empty_result(apps: &Broker, desk: &Broker) {
    run(desk, "queue create fleeting --retain 1h");
    run(apps, "send fleeting x --count 3 --durable false");
    has(&run(desk, "queue replay fleeting"), "still has 3 messages");

    consume(apps, "fleeting", 3);
    for line in [
        "queue replay fleeting --since 1h",
        "queue replay fleeting --dry-run --json",
        "queue browse fleeting --retained",
    ] {
        has(
            &run(desk, line),
            "3 messages left the queue without being persistent",
        );
    }
    has(
        &page(desk, "/console/retained?name=fleeting"),
        "without being persistent",
    );

    has(
        &run(desk, "queue replay mail --until 2h"),
        "the period ends before",
    );
    has(
        &run(desk, "queue browse imported --retained"),
        "has no retention",
    );
    let found = run(desk, "queue browse mail --retained --search reminder");
    assert!(!found.contains("none matches"), "{found}");
}

fn say_what_a_permanent_removal_leaves(apps: &Broker, desk: &Broker) {
    run(desk, "queue create reports");
    run(apps, "send reports x --count 2");
    run(desk, "queue purge reports --cluster");

    let printed = run(desk, "queue purge reports --cluster --permanent");
    has(&printed, "2 messages are still retained");
    has(&undo(desk, &printed), "2 messages");
    let printed = run(desk, "queue purge reports --cluster --permanent");
    assert!(!printed.contains("erase"), "{printed}");

    // An earlier queue of the same name outlasts a permanent deletion.
    run(desk, "queue create gone");
    has(
        &run(desk, "queue delete gone --permanent"),
        "packhorse queue erase gone --all",
    );

    run(desk, "subscription create s --topic news");
    run(apps, "send topic://news x");
    run(desk, "subscription delete s --force");
    has(
        &run(desk, "topic delete news --force --permanent"),
        "packhorse queue erase news::s --all",
    );
}

fn list_removals_in_pages(apps: &Broker, desk: &Broker) {
    run(desk, "queue create split --home none");
    for node in [apps, desk] {
        run(node, "send split x");
    }
    run(desk, "queue purge split --cluster");

    let mut listed = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let line = format!("queue restorable --limit 1 --after '{after}'");
        let page = json(desk, &line);
        let parts = page["removals"].as_array().unwrap();
        let messages: u64 = parts
            .iter()
            .filter_map(|part| part["messages"].as_u64())
            .sum();
        listed.push(format!(
            "{}={messages}",
            parts[0]["queue"].as_str().unwrap()
        ));
        next = page["next"].as_str().map(String::from);
    }
    assert_eq!(listed, ["news::s=1", "gone=3", "kept=2", "split=2"]);

    for line in ["queue restorable --limit 1", "queue list --limit 1"] {
        has(&run(desk, line), "there are more; continue with --after");
    }
}

#[test]
fn more_removals_than_one_page_are_all_listed() {
    const QUEUES: usize = 1003;
    let (dir, broker) = start();
    let file = dir.path().join("definitions.toml");
    let subscription = |n| format!("[[subscription]]\nname = 's{n}'\ntopic = 't'\n");
    std::fs::write(&file, String::from_iter((0..QUEUES).map(subscription))).unwrap();
    run(&broker, &format!("definitions import {}", file.display()));

    let printed = run(&broker, "topic delete t --force");
    assert_eq!(printed.matches("queue restore").count(), QUEUES);

    let listed = run(&broker, "queue restorable");
    assert_eq!(listed.matches("t::s").count(), QUEUES);
    let all = json(&broker, "queue restorable");
    assert_eq!(all["removals"].as_array().unwrap().len(), QUEUES);
    has(
        &page(&broker, "/console/queues"),
        "Show all that can be restored",
    );
    has(&page(&broker, "/console/restorable"), "1,003 removals");
}

#[test]
fn a_sequence_names_one_message_of_a_queue_that_was_deleted_and_restored() {
    let (_dir, broker) = start();
    run(&broker, "queue create q --retain 1h");
    send_and_consume(&broker, "q", "before");
    undo(&broker, &run(&broker, "queue delete q"));
    send_and_consume(&broker, "q", "after");

    for body in ["before", "after"] {
        let found = json(
            &broker,
            &format!("queue browse q --retained --search {body}"),
        );
        let sequence = found["messages"][0]["sequence"].as_str().unwrap();
        run(
            &broker,
            &format!("queue replay q --sequence {sequence} --to {body}"),
        );
        assert_eq!(bodies(&broker, body), body);
    }
    assert_eq!(
        json(&broker, "queue list --filter q")["queues"][0]["retained"],
        2
    );
}

#[test]
fn the_console_lists_the_brokers_own_queues_last() {
    let (_dir, broker) = start();
    let schedule = "--property AMQ_SCHEDULED_PERIOD=3600000 --property AMQ_SCHEDULED_REPEAT=3";
    run(&broker, &format!("send zebra x {schedule}"));

    for query in ["", "?sort=name", "?sort=name&reverse=1", "?sort=depth"] {
        let list = page(&broker, &format!("/console/queues{query}"));
        let position = |name| list.find(name).expect(name);
        assert!(
            position("zebra") < position("ActiveMQ.Scheduler"),
            "{query}"
        );
    }
}
