//! Seeing a change of settings before it is made, and the limits on who can erase history by one.

mod rights;
mod values;

use crate::cluster_view::{cluster, has};
use crate::common::Broker;
use crate::manual::words;
use packhorse_test_support::until;
use serde_json::Value;
use tempfile::TempDir;

/// What a command has printed.
pub(crate) struct Printed {
    pub(crate) out: String,
    pub(crate) error: String,
}

fn start() -> (TempDir, Broker) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--shards", "2"]);
    (dir, broker)
}

#[track_caller]
fn exits(code: i32, broker: &Broker, line: &str) -> Printed {
    let output = broker.command(&[]).args(words(line)).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    Printed {
        out: String::from_utf8(output.stdout).unwrap(),
        error: String::from_utf8(output.stderr).unwrap(),
    }
}

#[track_caller]
pub(crate) fn run(broker: &Broker, line: &str) -> Printed {
    exits(0, broker, line)
}

/// Returns a statistic of a queue, summed over all nodes.
fn statistic(broker: &Broker, queue: &str, field: &str) -> Value {
    let mut queue = broker.queue(queue);
    packhorse_api::nodes::widen(&mut queue);
    queue[field].take()
}

fn await_statistic(broker: &Broker, queue: &str, field: &str, expected: u64) {
    until(field, || statistic(broker, queue, field) == expected);
}

/// Runs a command as a dry run and then for real, and returns the summary that both have printed.
#[track_caller]
fn preview_and_apply(broker: &Broker, line: &str) -> String {
    let definitions = run(broker, "definitions export").out;
    let preview = run(broker, &format!("{line} --dry-run")).out;
    assert_eq!(run(broker, "definitions export").out, definitions);

    let (headline, summary) = preview.split_once('\n').unwrap();
    let real = run(broker, line);
    let expected = headline.replace(" would be", "");
    assert_eq!(
        format!("{}; nothing was changed", real.out.trim()),
        expected
    );
    assert!(real.error.starts_with(summary), "{summary}{}", real.error);

    println!("{preview}");
    summary.into()
}

/// The applications use `apps`, and the operator uses `desk`, which may be another node.
pub(crate) fn preview_all(apps: &Broker, desk: &Broker) {
    a_policy_displaces_retention(apps, desk);
    limits_drop_waiting_messages(apps, desk);
    an_operator_policy_caps_retention(apps, desk);
    a_deletion_is_counted(apps, desk);
}

fn a_policy_displaces_retention(apps: &Broker, desk: &Broker) {
    run(desk, "policy set keep --match 'shop.#' retain=30d");
    run(desk, "queue create shop.orders");
    run(desk, "queue create shop.other");
    run(apps, "send shop.orders saddle --count 3");
    run(apps, "receive shop.orders --count 3 --timeout 1min");
    await_statistic(desk, "shop.orders", "retained", 3);

    let deletion = run(desk, "policy delete keep --dry-run").out;
    has(&deletion, "2 queues change");
    has(&deletion, "-> 0 (default), on shop.orders, shop.other");
    let erase = deletion.lines().last().unwrap();
    let erase = erase.strip_prefix("packhorse ").unwrap();
    has(&run(desk, &format!("{erase} --dry-run")).out, "3 messages");

    let summary = preview_and_apply(
        desk,
        "policy set cap --match shop.orders max_messages=100000",
    );
    for line in [
        "1 queue changes\n",
        "max_messages: none (default) -> 100000 (policy cap), on shop.orders\n",
        "retain_ms: 30d (policy keep) -> 0 (default), on shop.orders\n",
        "0 messages are removed\n3 retained messages (",
        "packhorse queue erase shop.orders --all\n",
    ] {
        has(&summary, line);
    }

    let summary = preview_and_apply(desk, "policy delete cap");
    has(&summary, "retain_ms: 0 (default) -> 30d (policy keep)");
}

fn limits_drop_waiting_messages(apps: &Broker, desk: &Broker) {
    // The first dead letter would create it, and might do so between two exports.
    run(desk, "queue create DLQ");
    run(desk, "queue create jobs");
    run(apps, &format!("send jobs {} --count 2", "x".repeat(5_000)));
    run(apps, "send jobs small --count 20");

    // By the mean size, half of the messages would have to go.
    let summary = preview_and_apply(desk, "queue update jobs --max-bytes 4kB --full drop-oldest");
    has(&summary, "\n2 messages are dead-lettered by a length limit");
    await_statistic(desk, "jobs", "depth", 20);

    let summary = preview_and_apply(
        desk,
        "policy set few --operator --match jobs max_messages=5 ttl=1s",
    );
    has(
        &summary,
        "15 messages are dead-lettered by a length limit: 15 in jobs",
    );
    has(&summary, "waiting ones keep the expiry that they have");
    await_statistic(desk, "jobs", "depth", 5);
}

fn an_operator_policy_caps_retention(apps: &Broker, desk: &Broker) {
    run(desk, "queue create audit --retain 30d --retain-bytes 1GiB");
    run(
        apps,
        &format!("send audit {} --count 10", "x".repeat(10_000)),
    );
    run(apps, "receive audit --count 10 --timeout 1min");
    await_statistic(desk, "audit", "retained", 10);

    let summary = preview_and_apply(
        desk,
        "policy set size --operator --match audit retain_bytes=45kB retain=90d",
    );
    has(
        &summary,
        "retain_bytes: 1GiB (queue) -> 45kB (operator policy size)",
    );
    has(&summary, "about 6 retained messages (");
    assert!(!summary.contains("retain_ms"), "{summary}");
    await_statistic(desk, "audit", "retained", 4);

    let summary = preview_and_apply(desk, "queue update audit --retain-bytes none --retain 1y");
    has(&summary, "retain_bytes: stays 45kB (operator policy size)");
    has(
        &summary,
        "retain_ms: 30d (queue) -> 90d (operator policy size)",
    );
}

fn a_deletion_is_counted(apps: &Broker, desk: &Broker) {
    run(desk, "queue create mail");
    run(apps, "send mail a --property region=eu --count 3");
    run(apps, "send mail b --message-id last");

    for (selection, count) in [
        ("--selector \"region = 'eu'\"", "3 messages"),
        ("--all --permanent", "4 messages"),
        ("--limit 2", "2 messages"),
        ("last", "1 message"),
    ] {
        let printed = run(apps, &format!("message delete mail {selection} --dry-run"));
        has(&printed.out, &format!("{count} would be deleted from mail"));
    }

    let everywhere = run(desk, "message delete mail --all --cluster --dry-run");
    has(&everywhere.out, "4 messages");
    exits(1, apps, "message delete mail missing --dry-run");
    assert_eq!(statistic(desk, "mail", "depth"), 4);
}

#[test]
fn a_dry_run_prints_what_the_change_then_does() {
    let (_dir, broker) = start();
    preview_all(&broker, &broker);
}

#[test]
fn a_preview_counts_the_messages_of_other_nodes_and_names_a_missing_node() {
    let (_dir, [a, b]) = cluster();
    preview_all(&a, &b);

    a.kill();
    let printed = exits(1, &b, "queue update mail --max-messages 1 --dry-run");
    has(&printed.out, "the counts are incomplete: node a");
}

#[test]
fn a_subscription_is_previewed_as_a_queue_is() {
    let (_dir, broker) = start();
    run(
        &broker,
        "subscription create audit --topic prices --retain 1h",
    );
    run(&broker, "send topic://prices x --count 3");
    await_statistic(&broker, "prices::audit", "depth", 3);

    let line = "subscription update audit --max-messages 1 --full drop-oldest --unset retain";
    let summary = preview_and_apply(&broker, line);
    has(
        &summary,
        "retain_ms: 1h (queue) -> 0 (default), on prices::audit",
    );
    has(&summary, "2 messages are dead-lettered");
}

#[test]
fn the_preview_of_many_queues_is_short() {
    let (dir, broker) = start();
    let queues = (0..500).map(|n| format!("[[queue]]\nname = 'q.{n}'\n"));
    let file = dir.path().join("queues.toml");
    std::fs::write(&file, String::from_iter(queues)).unwrap();
    run(&broker, &format!("definitions import {}", file.display()));

    let line = "policy set all --match 'q.#' retain=1h 'dead_letter=DLQ.{queue}' --dry-run";
    let preview = run(&broker, line).out;
    has(&preview, "500 queues change");
    has(&preview, "and 480 more queues");
    has(&preview, "dead_letter: other values");
    assert!(preview.len() < 2_000, "{preview}");
}
