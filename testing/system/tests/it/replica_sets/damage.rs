//! A message is damaged on all members that run, and the member with the intact copy is away.

use super::fixture::{ReplicaSet, await_that};

/// Returns a set whose queue `orders` waits at "<saddle>", which only the stopped "c" has intact.
fn wait_at_damage() -> ReplicaSet {
    let mut set = ReplicaSet::new();
    // Otherwise one member could repair the other before both are damaged.
    set.flags.push("--set=data.scrub_bytes_per_second=0");
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "<saddle>");
    set.send("a", "last");

    // A start would repair the damage from the log, unless a checkpoint follows. The blob causes one.
    let sent_at = set.member("a", "a")["applied"].as_u64();
    set.send_blob("a", 1 << 20, 1);
    for name in ["a", "b"] {
        await_that("a checkpoint", || set.checkpointed_index(name) >= sent_at);
    }

    // The next leader has no body in its cache, and its recovery reads none.
    set.hand_over_to("b");
    set.await_identical_copies();
    set.kill("c");
    for name in ["a", "b"] {
        set.damage(name, "file.", b"<saddle>");
    }

    let assert_nothing_arrives = || {
        let output = set.run("b", "receive orders --count 1 --timeout 1s");
        let received = String::from_utf8_lossy(&output.stdout);
        assert_eq!(received, "", "the damaged message was overtaken");
    };
    await_that("the alarm", || {
        assert_nothing_arrives();
        set.has_alarm("b", "replica-damage")
    });
    for _ in 0..2 {
        set.await_leader();
        assert_nothing_arrives();
    }
    set
}

/// Receives until "last" has arrived, and returns all bodies. The leader may change meanwhile, so
/// immediate repeats are left out.
fn receive_until_last(set: &ReplicaSet) -> Vec<String> {
    let mut bodies = Vec::new();
    await_that("the last message", || {
        let output = set.run("b", "receive orders --count 1 --timeout 2s");
        let received = String::from_utf8(output.stdout).unwrap();
        bodies.extend(received.lines().map(String::from));
        bodies.iter().any(|body| body == "last")
    });
    bodies.dedup();
    bodies
}

#[test]
fn a_queue_waits_at_a_damaged_message_until_the_intact_copy_returns() {
    let mut set = wait_at_damage();

    set.start("c");

    assert_eq!(receive_until_last(&set), ["<saddle>", "last"]);
}

#[test]
fn an_operator_can_skip_a_damaged_message_whose_intact_copy_is_away() {
    let set = wait_at_damage();

    let unconfirmed = set.run("a", "replica skip-damage");
    assert_eq!(unconfirmed.status.code(), Some(1), "{unconfirmed:?}");
    set.done("a", "replica skip-damage --force");

    assert_eq!(receive_until_last(&set), ["last"]);
}
