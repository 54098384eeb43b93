//! A policymaker who may not erase retained messages cannot do so with a policy.

use crate::cluster_view::has;
use crate::common::Broker;
use crate::users::{basic, call, online, start_with_admin};
use packhorse_test_support::until;
use serde_json::Value;
use std::path::Path;

#[track_caller]
fn admin(broker: &Broker, line: &str) -> String {
    online(broker, "admin", line).unwrap()
}

fn queue(broker: &Broker) -> Value {
    let (_, queue) = call(broker, &[basic("admin")], "GET", "/api/v1/queues/app.q", "");
    queue
}

/// Starts a broker with the policymaker `ann`, and three retained messages in `app.q`.
fn start(dir: &Path) -> Broker {
    let broker = start_with_admin(dir);
    for line in [
        "user add ann --password-stdin --tags policymaker --allow app.#=receive",
        "queue create app.q --retain 1h",
        "send app.q saddle --count 3",
        "receive app.q --count 3 --timeout 1min",
    ] {
        admin(&broker, line);
    }
    until("the retention", || queue(&broker)["retained"] == 3);
    broker
}

#[test]
fn a_size_limit_needs_the_right_manage_however_it_comes_into_force() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    let ann = |line: &str| online(&broker, "ann", line);

    for line in [
        "policy set p --match app.# retain_bytes=1",
        "policy set p --match app.# retain_bytes=1 --dry-run",
        "queue update app.q --retain-bytes 1 --dry-run",
    ] {
        has(&ann(line).unwrap_err(), "manage");
    }
    let policy = r#"{"pattern": "^app\\.", "definition": {"retain_bytes": 1}}"#;
    let (status, refusal) = call(
        &broker,
        &[basic("ann")],
        "PUT",
        "/api/policies/%2F/p",
        policy,
    );
    assert!([401, 403].contains(&status), "{refusal}");

    // The administrator's limit waits below her policy.
    ann("policy set p --match app.# --priority 1 retain_ms=1 undo_ms=1").unwrap();
    admin(&broker, "policy set low --match app.# retain_bytes=1");
    for line in ["policy delete p", "policy set p --match app.other"] {
        has(&ann(line).unwrap_err(), "erase retained messages");
    }
    assert_eq!(queue(&broker)["retained"], 3);

    admin(&broker, "permission grant ann app.# manage");
    ann("policy delete p").unwrap();
    until("the erasure", || queue(&broker)["retained"] == 0);
}

#[test]
fn a_size_limit_needs_the_right_manage_for_purged_messages_after_retention_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    let ann = |line: &str| online(&broker, "ann", line);

    ann("policy set p --match app.# --priority 1 retain_ms=1d").unwrap();
    admin(&broker, "policy set low --match app.# retain_bytes=1");
    admin(&broker, "send app.purged saddle --count 2");
    admin(&broker, "queue erase app.q --all");
    admin(&broker, "queue purge app.purged");

    // The purged messages join the history after an hour, whatever the setting is then.
    ann("policy set p --match app.# --priority 1 retain_ms=0").unwrap();
    has(
        &ann("policy delete p").unwrap_err(),
        "erase retained messages",
    );
}

#[test]
fn a_permanent_deletion_of_a_topic_needs_the_right_manage_for_its_subscriptions() {
    const DELETE: &str = "topic delete app.prices --force --permanent";
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    admin(&broker, "permission grant ann app.# receive,delete");
    admin(
        &broker,
        "subscription create audit --topic app.prices --retain 1h",
    );
    admin(&broker, "send topic://app.prices saddle");

    has(&online(&broker, "ann", DELETE).unwrap_err(), "manage");

    admin(&broker, "subscription update audit --retain 0");
    online(&broker, "ann", DELETE).unwrap();
}

#[test]
fn a_policymaker_who_shortens_the_periods_erases_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    admin(&broker, "queue update app.q --unset retain_ms");
    admin(&broker, "send app.q purged --count 2");
    admin(&broker, "queue purge app.q");

    let shorten = "policy set p --match app.# retain_ms=1 undo_ms=1";
    online(&broker, "ann", shorten).unwrap();
    assert_eq!(queue(&broker)["settings"]["undo_ms"], 1);

    broker.kill();
    let broker = start_with_admin(dir.path());
    assert_eq!(queue(&broker)["retained"], 5);
    has(
        &admin(&broker, "queue restore app.q"),
        "2 messages restored",
    );
}

#[test]
fn a_permanent_deletion_erases_history_only_with_the_right_manage() {
    const DELETE: &str = "queue delete app.q --permanent";
    const REPLAY: &str = "queue replay app.q --deleted --to copies --since 1h";
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    admin(&broker, "permission grant ann app.# receive,delete");

    has(&online(&broker, "ann", DELETE).unwrap_err(), "manage");

    admin(&broker, "queue update app.q --retain 0");
    online(&broker, "ann", DELETE).unwrap();
    has(&admin(&broker, REPLAY), "3 messages replayed");
}

#[test]
fn a_new_queue_can_lift_the_size_limit_of_a_policy() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_admin(dir.path());
    admin(&broker, "policy set p --match # retain_bytes=1000");

    admin(
        &broker,
        "queue create app.q --retain 1h --retain-bytes none",
    );
    assert_eq!(queue(&broker)["settings"]["retain_bytes"], Value::Null);
}

/// An earlier release has stored such policies without asking for the right.
#[test]
fn a_stored_size_limit_applies_only_while_its_author_may_erase() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    let limit = |broker: &Broker| queue(broker)["settings"]["retain_bytes"].as_u64();

    admin(&broker, "permission grant ann app.# receive,manage");
    online(
        &broker,
        "ann",
        "policy set p --match app.# retain_bytes=5000",
    )
    .unwrap();
    assert_eq!(limit(&broker), Some(5_000));

    admin(&broker, "user set ann --allow app.#=receive");
    until("the limit to end", || limit(&broker).is_none());

    broker.kill();
    let broker = start_with_admin(dir.path());
    assert_eq!(limit(&broker), None);

    admin(&broker, "permission grant ann app.# receive,manage");
    until("the limit to return", || limit(&broker) == Some(5_000));

    broker.kill();
    assert_eq!(limit(&start_with_admin(dir.path())), Some(5_000));
}

#[test]
fn a_preview_needs_the_rights_of_the_change() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path());
    admin(&broker, "policy set all --match # ttl=1h");

    for line in [
        "policy set p --match # --dry-run",
        "policy set p --match app.# --operator --dry-run",
        "policy delete all --dry-run",
    ] {
        let refusal = online(&broker, "ann", line).unwrap_err();
        assert!(!refusal.contains("app.q"), "{refusal}");
    }

    admin(&broker, "permission grant ann app.# receive,browse");
    let deletion = online(&broker, "ann", "message delete app.q --all --dry-run");
    has(&deletion.unwrap_err(), "manage");

    let preview = online(&broker, "ann", "policy set a --match app.# --dry-run").unwrap();
    has(&preview, "ttl_ms: 1h (policy all) -> 0 (default), on app.q");
}
