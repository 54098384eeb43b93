//! A disk loses its newest writes while the only other member that has them is away.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_that, read_tree, write_tree};
use crate::cluster_view::has;
use std::fs;

const DIVERGED: &str = "replica-diverged";

/// Returns a stopped set in which only "a" has `bodies`. "b" has confirmed them and was rolled back,
/// and "c" was away. All have the message "common".
fn lose_writes(bodies: &[&str]) -> ReplicaSet {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "common");
    set.await_identical_copies();

    set.kill("c");
    set.pause("b");
    let older_files = read_tree(&set.data("b"));
    set.resume("b");
    for body in bodies {
        set.send("a", body);
    }

    set.kill_all();
    write_tree(&set.data("b"), &older_files);
    set
}

/// Lets the two members without the writes continue, and returns their leader.
fn continue_without_keeper(set: &mut ReplicaSet) -> Name {
    set.start("b");
    set.start("c");
    let leader = set.await_leader();
    set.send(leader, "later");
    leader
}

/// Starts "a", which must rejoin, and keep `bodies` in a directory that all members name.
#[track_caller]
fn assert_keeper_sets_aside(set: &mut ReplicaSet, bodies: &[&str]) {
    set.start("a");
    await_that("the return of the member", || {
        assert!(!set.has_exited("a"), "the member has exited");
        set.is_ready("a")
    });
    set.await_identical_copies();
    let diverged = set.data("a").join("diverged.1");
    assert!(diverged.exists(), "the only copy is overwritten");

    for name in FOUNDERS {
        has(&set.await_alarm(name, DIVERGED, "diverged.1"), "member a");
    }
    set.await_healthy();
    set.assert_orders("a", &["common", "later"]);

    set.done("a", "replica recover --data a/data/diverged.1 --force");
    fs::create_dir(set.home("rescued")).unwrap();
    fs::rename(diverged, set.data("rescued")).unwrap();
    let rescued = set.start_single("rescued", &[]);
    let received = rescued.done(&["receive", "orders"]);
    assert_eq!(
        Vec::from_iter(received.lines()),
        [&["common"], bodies].concat()
    );

    for name in FOUNDERS {
        await_that("the end of the alarm", || !set.has_alarm(name, DIVERGED));
    }
}

#[test]
fn the_last_confirmed_message_is_delivered_if_its_keeper_starts_first() {
    let mut set = lose_writes(&["<lost>"]);

    set.start("a");
    set.await_alarm("a", "replica-no-majority", "");
    set.start("b");
    set.start("c");

    let leader = set.await_healthy();
    set.assert_orders(leader, &["common", "<lost>"]);
    assert!(!set.has_alarm(leader, DIVERGED));
}

#[test]
fn the_last_confirmed_message_is_set_aside_if_its_keeper_starts_last() {
    let bodies = ["<lost>"];
    let mut set = lose_writes(&bodies);

    continue_without_keeper(&mut set);

    assert_keeper_sets_aside(&mut set, &bodies);
}

#[test]
fn a_member_with_messages_that_the_majority_has_lost_sets_them_aside_and_rejoins() {
    let bodies = ["<lost>"; 3];
    let mut set = lose_writes(&bodies);

    continue_without_keeper(&mut set);

    assert_keeper_sets_aside(&mut set, &bodies);
}

#[test]
fn lost_messages_are_set_aside_even_if_the_log_no_longer_reaches_back_to_them() {
    let bodies = ["<lost>"; 20];
    let mut set = lose_writes(&bodies);

    let leader = continue_without_keeper(&mut set);
    set.overrun_log(leader);

    assert_keeper_sets_aside(&mut set, &bodies);
}
