//! Any member serves any client, with the users and the guarantees of one broker.

use super::fixture::{ADMIN_PASSWORD_FLAG, FOUNDERS, Name, ReplicaSet, await_some};
use crate::cluster_view::has;
use packhorse_test_support::{HANG_TIMEOUT, Link, Signal, read_ready_file, until};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn each_member_of_a_set_with_tls_is_ready_and_serves_clients() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=replication.always_tls=true");
    set.start_all();

    for name in FOUNDERS {
        let ready_file = set.home(name).join("ready.json");
        let facts = await_some("the ready file", || read_ready_file(&ready_file).ok());
        assert_eq!(facts["amqp"][0], set.ports[name].amqp.address().to_string());
        assert_eq!(set.report(name)["name"], name);

        let status = set.done(name, "replica status");
        for address in set.listed.values() {
            has(&status, &address.to_string());
        }
        set.send(name, name);
    }

    set.assert_orders("a", &FOUNDERS);
    set.await_identical_copies();
}

#[test]
fn added_and_removed_users_hold_after_a_take_over() {
    let mut set = ReplicaSet::new();
    set.flags.push(ADMIN_PASSWORD_FLAG);
    set.user = Some("admin");
    let leader = set.start_all();
    let follower = set.others(leader)[0];

    for user in ["ann", "bob"] {
        set.done(
            follower,
            &format!("user add {user} --password-file password --allow orders=all"),
        );
        let sent = set.run_as(follower, user, &format!("send orders {user}"));
        assert!(sent.status.success(), "{sent:?}");
    }
    set.done(follower, "user remove bob");

    set.kill(leader);
    set.await_leader();

    for member in set.others(leader) {
        for line in ["send orders again", "queue list"] {
            let removed = set.run_as(member, "bob", line);
            assert!(!removed.status.success(), "{line}: {removed:?}");
            let kept = set.run_as(member, "ann", line);
            assert!(kept.status.success(), "{line}: {kept:?}");
        }
    }
    set.assert_orders(follower, &["ann", "bob", "again", "again"]);
}

#[test]
fn a_prepared_branch_and_a_duplicate_id_survive_a_take_over() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    set.done(follower, "send orders original --property _AMQ_DUPL_ID=1");
    set.done(follower, "tx prepare 1:aa:bb --send orders=prepared");

    set.kill(leader);
    set.await_leader();

    set.done(follower, "send orders duplicate --property _AMQ_DUPL_ID=1");
    set.assert_orders(follower, &["original"]);
    set.done(follower, "tx commit 1:aa:bb --reason test");
    let committed = set.done(follower, "receive orders --count 1 --timeout 2min");
    assert_eq!(committed, "prepared\n");
    set.assert_orders(follower, &[]);
}

#[test]
fn a_relayed_connection_is_listed_with_the_address_of_its_client() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];

    let mut client = TcpStream::connect(set.ports[follower].stomp.address()).unwrap();
    client.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    client
        .write_all(b"CONNECT\naccept-version:1.2\n\n\0")
        .unwrap();
    let mut reply = String::new();
    BufReader::new(&client).read_line(&mut reply).unwrap();
    assert_eq!(reply, "CONNECTED\n");

    let connection = await_some("the connection", || {
        let page = set.get(follower, "/api/v1/connections")?;
        page["connections"].get(0).cloned()
    });
    assert_eq!(connection["peer"], client.local_addr().unwrap().to_string());
}

#[test]
fn a_follower_relays_a_burst_of_connections() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=replication.always_tls=true");
    let leader = set.start_all();
    let address = set.ports[set.others(leader)[0]].stomp.address();

    let connect = |_| {
        let mut client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        client
            .write_all(b"CONNECT\naccept-version:1.2\n\n\0")
            .unwrap();
        client
    };
    for client in Vec::from_iter((0..400).map(connect)) {
        let answer = BufReader::new(client).lines().next();
        assert_eq!(answer.unwrap().unwrap(), "CONNECTED");
    }
}

#[test]
fn a_backlog_crosses_a_slow_link_to_a_follower_without_an_election() {
    let link = Link::default();
    let mut set = ReplicaSet::new();
    set.route_through(&link);
    let leader = set.start_all();
    let follower = set.others(leader)[0];

    let bodies = [set.send_blob(leader, 10 << 20, 1)];
    set.await_identical_copies();
    let read_term = || await_some("the term", || set.report(leader)["term"].as_u64());
    let term = read_term();

    // The body would fill the link for 4 s.
    link.set_rate(20);
    link.set_delay(Duration::from_millis(15));
    set.assert_blobs(follower, &bodies);

    assert_eq!(read_term(), term);
    assert!(!set.log(leader).contains("lost the member that relays"));
}

/// Subscribes to `orders` over STOMP, and returns the connection once a message has arrived.
fn hold_an_order(set: &ReplicaSet, via: Name) -> TcpStream {
    let mut client = TcpStream::connect(set.ports[via].stomp.address()).unwrap();
    client.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let frames = "CONNECT\naccept-version:1.2\n\n\0\
                  SUBSCRIBE\nid:1\ndestination:/queue/orders\nack:client\n\n\0";
    client.write_all(frames.as_bytes()).unwrap();

    let mut lines = BufReader::new(&client).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("MESSAGE")));
    client
}

#[test]
fn a_lost_client_uses_a_delivery_attempt_and_a_lost_follower_does_not() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    set.done(leader, "queue create orders --max-deliveries 1");
    set.send(leader, "healthy");

    for signal in [Signal::TERM, Signal::KILL] {
        let _client = hold_an_order(&set, follower);
        set.signal(follower, signal);
        set.await_exit(follower);

        set.start(follower);
        set.await_healthy();
    }

    drop(hold_an_order(&set, follower));
    await_some("the dead letter", || set.get(leader, "/api/v1/queues/DLQ"));
}

#[test]
fn the_end_of_a_follower_uses_no_attempt_of_an_amqp_consumer() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    set.done(leader, "queue create orders --max-deliveries 1");
    set.send(leader, "healthy");

    let await_acquired = |set: &ReplicaSet, count: u64| {
        until("the change of the acquired messages", || {
            let queue = set.get(leader, "/api/v1/queues/orders").unwrap_or_default();
            queue["acquired"] == count
        });
    };
    let _consumer = set.begin(follower, "receive orders --no-ack --count 2 --timeout 5m");
    await_acquired(&set, 1);

    set.kill(follower);
    await_acquired(&set, 0);
    set.assert_orders(leader, &["healthy"]);
}

#[test]
fn a_follower_that_falls_silent_gives_up_its_deliveries_without_an_attempt() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    set.done(leader, "queue create orders --max-deliveries 1");
    set.send(leader, "healthy");

    let _client = hold_an_order(&set, follower);
    set.pause(follower);
    until("the return of the message", || {
        let queue = set.get(leader, "/api/v1/queues/orders").unwrap_or_default();
        queue["acquired"] == 0
    });

    set.assert_orders(leader, &["healthy"]);
}

#[test]
fn a_wiped_member_admits_no_guest_while_it_lacks_the_users() {
    let mut set = ReplicaSet::new();
    set.flags.push(ADMIN_PASSWORD_FLAG);
    set.user = Some("admin");
    set.start_all();
    set.await_identical_copies();

    // Without a leader, it cannot get the users.
    set.kill("b");
    set.kill("c");
    std::fs::remove_dir_all(set.data("c")).unwrap();
    set.start("c");

    until("the refusal", || {
        let output = set.run_as("c", "admin", "replica status");
        String::from_utf8_lossy(&output.stderr).contains("has yet to get the users")
    });
}

#[test]
fn a_wiped_member_that_reaches_no_other_requires_a_login() {
    let mut set = ReplicaSet::new();
    set.flags.push(ADMIN_PASSWORD_FLAG);
    set.user = Some("admin");
    set.start_all();
    set.wipe("c");
    set.kill_all();

    // The administrator's password is needed only for the first start of a set.
    set.flags.clear();
    set.start("c");
    await_some("the start", || set.get("c", "/healthz"));

    set.user = None;
    for path in ["/api/v1/replicas", "/metrics"] {
        assert_eq!(set.status_of("c", path), Some(401), "{path}");
    }

    set.user = Some("admin");
    let (status, problem) = set.request("c", "/api/v1/replicas").unwrap();
    assert_eq!(status, 503, "{problem}");
    has(&problem, "users-unavailable");
}
