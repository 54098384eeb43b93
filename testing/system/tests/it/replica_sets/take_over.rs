//! Confirmed messages survive the loss of the leader, and nothing is confirmed without a majority.

use super::fixture::{FOUNDERS, ReplicaSet, SECOND_SPARE, SPARE, await_some, await_that};
use crate::cluster_view::has;
use packhorse_amqp091::{Method, Table, Value};
use packhorse_amqp091_client::{Client, Login, Publish};
use packhorse_test_support::{Signal, pause, until};
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn confirmed_messages_survive_the_kill_of_each_leader_in_turn() {
    let bodies = ["one", "two", "three"];
    let mut set = ReplicaSet::new();
    let mut leader = set.start_all();

    let mut blobs = Vec::new();
    for (seed, body) in (0..).zip(bodies) {
        let followers = set.others(leader);
        blobs.push(set.send_blob(followers[0], 3 << 20, seed));
        set.send(followers[1], body);

        set.kill(leader);
        set.await_leader();
        set.start(leader);
        leader = set.await_healthy();
    }

    let followers = set.others(leader);
    set.assert_orders(followers[0], &bodies);
    set.assert_blobs(followers[1], &blobs);
    set.await_identical_copies();
}

#[test]
fn confirmed_messages_survive_the_kill_of_all_members() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let blob = set.send_blob(leader, 3 << 20, 1);
    set.send(leader, "one");
    set.send(leader, "two");

    set.kill_all();
    let leader = set.start_all();

    set.send(leader, "three");
    set.assert_orders(leader, &["one", "two", "three"]);
    set.assert_blobs(leader, &[blob]);
    set.await_identical_copies();
}

#[test]
fn a_paused_leader_is_replaced_and_rejoins_as_a_follower() {
    let mut set = ReplicaSet::new();
    let deposed = set.start_all();
    set.send(deposed, "before");

    set.pause(deposed);
    let successor = set.await_leader();
    set.send(successor, "meanwhile");

    set.resume(deposed);
    assert_ne!(set.await_healthy(), deposed);
    set.send(deposed, "after");
    set.assert_orders(deposed, &["before", "meanwhile", "after"]);
    set.await_identical_copies();
}

#[test]
fn nothing_is_confirmed_without_a_majority() {
    let mut set = ReplicaSet::new();
    let survivor = set.start_all();
    set.send(survivor, "before");

    let followers = set.others(survivor);
    for &follower in &followers {
        set.kill(follower);
    }

    // The leader may still accept this message, and commit it later. So it has a queue of its own.
    let early = set.run(survivor, "send undecided early");
    assert!(!early.status.success(), "{early:?}");

    until("the alarm", || {
        set.has_alarm(survivor, "replica-no-majority")
    });
    assert!(!set.is_ready(survivor));
    assert!(!set.takes_clients(survivor));
    let late = set.run(survivor, "send orders late");
    assert!(!late.status.success(), "{late:?}");

    set.start(followers[0]);
    set.await_leader();
    assert!(!set.has_alarm(survivor, "replica-no-majority"));
    let amqp = set.ports[survivor].amqp.address();
    until("the listener", || TcpStream::connect(amqp).is_ok());
    set.send(survivor, "after");
    set.assert_orders(survivor, &["before", "after"]);
}

#[test]
fn a_queue_does_not_expire_without_a_majority_and_then_leaves_dead_letters() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let socket = TcpStream::connect(set.ports[leader].amqp.address()).unwrap();
    let mut client = Client::new(socket, &Login::new("guest", "guest"));

    let mut arguments = Vec::new();
    Value::I64(8_000).put_entry("x-expires", &mut arguments);
    client.send(Method::QueueDeclare {
        queue: "work",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: true,
        arguments: Table(&arguments),
    });
    client.consume("work", 1).unwrap();
    client.select_confirms().unwrap();
    for _ in 0..50 {
        client.publish(&Publish::persistent("", "work", b"job"));
    }
    client.wait_for_confirms().unwrap();

    let followers = set.others(leader);
    for &follower in &followers {
        set.kill(follower);
    }
    until("the alarm", || set.has_alarm(leader, "replica-no-majority"));
    pause(Duration::from_secs(15));

    set.start(followers[0]);
    let leader = set.await_leader();
    let depth = |queue: &str| {
        let report = set.get(leader, &format!("/api/v1/queues/{queue}"));
        report.and_then(|report| report["depth"].as_u64())
    };
    assert_eq!(depth("work"), Some(50));

    until("the dead letters", || depth("DLQ") == Some(50));
    assert_eq!(depth("work"), None);
}

#[test]
fn five_members_tolerate_two_failures_but_not_three() {
    let mut set = ReplicaSet::new();
    for name in [SPARE, SECOND_SPARE] {
        let address = set.ports[name].replication.address();
        set.listed.insert(name, address);
    }
    set.start(SPARE);
    set.start(SECOND_SPARE);
    let first_leader = set.start_all();
    assert_eq!(set.report(first_leader)["tolerated_failures"], 2);
    set.send(first_leader, "five");

    let first_follower = set.others(first_leader)[0];
    set.kill(first_leader);
    set.kill(first_follower);
    let leader = set.await_leader();
    set.send(leader, "three");
    until("the report of both failures", || {
        set.report(leader)["tolerated_failures"] == 0
    });

    // The leader and one follower remain, which would be a majority of three.
    let second_follower = set.others(leader)[0];
    set.kill(second_follower);
    let unconfirmed = set.run(leader, "send undecided two");
    assert!(!unconfirmed.status.success(), "{unconfirmed:?}");
    until("the alarm", || set.has_alarm(leader, "replica-no-majority"));

    set.start(first_leader);
    set.await_leader();
    until("the end of the outage", || {
        set.run(first_leader, "send undecided again")
            .status
            .success()
    });
    set.assert_orders(first_leader, &["five", "three"]);
}

#[test]
fn another_member_leads_after_a_graceful_stop() {
    let mut set = ReplicaSet::new();
    let stopped = set.start_all();
    set.send(stopped, "before");

    set.signal(stopped, Signal::TERM);
    assert_eq!(set.await_exit(stopped), Some(0));

    let successor = set.await_leader();
    until("the alarm", || set.has_alarm(successor, "replica-degraded"));
    assert_eq!(set.report(successor)["tolerated_failures"], 0);
    set.send(successor, "after");
    set.assert_orders(successor, &["before", "after"]);
}

#[test]
fn a_hand_over_makes_the_named_member_the_leader() {
    let mut set = ReplicaSet::new();
    let first = set.start_all();
    let followers = set.others(first);
    let second = followers[0];
    let third = followers[1];
    set.send(first, "one");

    set.done(first, &format!("replica hand-over --to {second}"));
    assert_eq!(set.await_healthy(), second);
    set.send(first, "two");

    // This request reaches the leader through a follower.
    set.done(first, &format!("replica hand-over --to {third}"));
    assert_eq!(set.await_healthy(), third);
    set.assert_orders(second, &["one", "two"]);
}

#[test]
fn a_leader_without_a_majority_reports_only_its_state() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    set.send(leader, "secret");
    assert!(set.get(leader, "/api/v1/queues/orders/messages").is_some());

    for follower in set.others(leader) {
        set.kill(follower);
    }
    await_some("the lease's end", || (!set.is_ready(leader)).then_some(()));

    for path in ["/api/v1/queues/orders/messages", "/api/v1/users"] {
        assert_eq!(set.get(leader, path), None, "{path}");
    }
    assert!(set.get(leader, "/api/v1/replicas").is_some());
}

#[test]
fn a_leader_without_a_majority_stops_without_the_timeout() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    set.send(leader, "kept");
    for follower in set.others(leader) {
        set.kill(follower);
    }

    set.signal(leader, Signal::TERM);
    assert_eq!(set.await_exit(leader), Some(0));
    assert!(!set.log(leader).contains("did not stop"));
}

#[test]
fn a_hand_over_fails_if_the_named_member_is_not_elected() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");

    // The leader takes seconds to notice the pause.
    set.pause("b");
    let output = set.run("a", "replica hand-over --to b");

    assert_eq!(output.status.code(), Some(1), "{output:?}");
    has(&String::from_utf8_lossy(&output.stderr), "member b");
    let leader = set.await_leader();
    set.send(leader, "served");
}

#[test]
fn a_rolling_restart_that_follows_readiness_changes_the_leader_at_most_twice() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("c");

    // The worst order takes the leader whenever that has yet to restart.
    let mut pending = Vec::from(FOUNDERS);
    let mut leaders = vec!["c"];
    let mut sent = Vec::new();
    while !pending.is_empty() {
        let leader = leaders.last();
        let position = pending.iter().position(|name| Some(name) == leader);
        let name = pending.remove(position.unwrap_or(0));

        set.terminate(name);
        let leader = set.await_leader();
        set.send(leader, name);
        sent.push(name);

        set.start(name);
        await_that("its readiness", || set.is_ready(name));
        leaders.push(set.await_leader());
    }

    leaders.dedup();
    assert!(leaders.len() <= 3, "the leaders were {leaders:?}");
    set.assert_orders("a", &sent);
}
