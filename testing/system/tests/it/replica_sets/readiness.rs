//! What `/readyz` and the alarms say is true of the set.

use super::fixture::{FOUNDERS, ReplicaSet, await_that, names_member};
use crate::cluster_view::has;
use packhorse_test_support::{Link, pause};
use std::fs;
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn a_wiped_member_relays_at_once_and_is_ready_only_when_it_votes() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");
    set.overrun_log("a");

    // At this rate, the copy takes at least 6 s.
    set.wipe("c");
    set.flags
        .push("--set=replication.copy_bytes_per_second=1MiB");
    set.start("c");
    await_that("the relaying", || set.takes_clients("c"));
    let status = set.status_of("c", "/readyz");
    assert_eq!(set.member("a", "c")["role"], "catching-up");
    assert_eq!(status, Some(503));
    set.send("c", "relayed");

    // A rolling update goes on with the next member at this moment.
    await_that("the readiness", || set.is_ready("c"));
    set.kill("a");
    set.await_leader();
    set.send("c", "after");
    set.assert_orders("c", &["relayed", "after"]);
}

#[test]
fn a_member_that_the_others_cannot_reach_relays_but_is_not_ready() {
    let mut set = ReplicaSet::new();
    set.route_through(&Link::default());
    set.start_all();
    set.hand_over_to("a");

    // As with a new address that the others do not resolve yet.
    set.terminate("c");
    set.proxy("c").cut();
    set.start("c");
    await_that("the relaying", || set.takes_clients("c"));
    assert_eq!(set.status_of("c", "/readyz"), Some(503));
    set.send("c", "relayed");
    assert_eq!(set.status_of("c", "/readyz"), Some(503));

    set.proxy("c").heal();
    await_that("the readiness", || set.is_ready("c"));
}

#[test]
fn a_set_with_two_wiped_members_says_that_it_cannot_heal_and_whom_to_recover() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.send("c", "kept");
    set.await_identical_copies();

    set.kill_all();
    for name in ["a", "b"] {
        fs::remove_dir_all(set.data(name)).unwrap();
    }
    for name in FOUNDERS {
        set.start(name);
    }

    for name in FOUNDERS {
        let text = set.await_alarm(name, "replica-no-majority", "cannot heal");
        has(&text, "recover");
        assert!(names_member(&text, "c"), "{text}");
        assert!(!set.takes_clients(name));
    }

    set.kill("c");
    fs::remove_dir_all(set.data("c")).unwrap();
    set.start("c");
    set.await_alarm("a", "replica-no-majority", "no member has a copy");
}

#[test]
fn a_member_refuses_connections_without_a_majority_and_serves_again_afterwards() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");

    set.kill("a");
    set.kill("b");
    let amqp = set.ports["c"].amqp.address();
    await_that("the refusal", || TcpStream::connect(amqp).is_err());
    // Refusing for a while must leave no trace on the listener.
    pause(Duration::from_millis(500));

    set.start("a");
    set.await_leader();
    await_that("the listener", || TcpStream::connect(amqp).is_ok());
    set.send("c", "served");
}
