//! The members' names stop resolving, a member moves, or a second process claims a member's name.

use super::fixture::{
    FOUNDERS, Name, ReplicaSet, SPARE, await_some, await_that, read_tree, wrapped, write_tree,
};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Starts a member that knows the others by host names, which only the set's file `hosts` resolves.
fn start_with_host_names(set: &mut ReplicaSet, name: Name) {
    let list = FOUNDERS.map(|member| {
        let port = set.listed[member].port();
        format!("{member}={member}.replicas.test:{port}")
    });
    let mut member = set.serve_at(name, name, &list.join(","));
    member.arg(format!("--set=replication.listen={}", set.listed[name]));

    let setup = "mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf";
    let mut command = wrapped(&["unshare", "--mount"], setup, &member);
    command.current_dir(set.dir());
    set.spawn(name, &mut command);
}

#[test]
#[ignore = "needs root"]
fn the_last_good_addresses_are_used_while_the_names_do_not_resolve() {
    let mut set = ReplicaSet::new();
    let hosts = set.dir().join("hosts");
    let entry = "127.0.0.1 a.replicas.test b.replicas.test c.replicas.test\n";
    fs::write(&hosts, entry).unwrap();
    fs::write(set.dir().join("nsswitch.conf"), "hosts: files\n").unwrap();
    for name in FOUNDERS {
        start_with_host_names(&mut set, name);
    }
    let first = set.await_healthy();
    let second = set.others(first)[0];

    fs::write(&hosts, "").unwrap();
    set.send(second, "relayed");

    set.hand_over_to(second);
    set.send(first, "handed-over");

    set.kill(second);
    set.await_leader();
    start_with_host_names(&mut set, second);
    set.await_healthy();
    set.assert_orders(second, &["relayed", "handed-over"]);
}

/// Returns a set that has lost "c", and the command that moves it. "c" starts at the new address.
fn lose_member() -> (ReplicaSet, String) {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "before");
    set.wipe("c");
    set.await_alarm("a", "replica-degraded", "member c is unreachable");

    let address = set.ports[SPARE].replication.address();
    set.listed.insert("c", address);
    (set, format!("replica add c={address}"))
}

#[track_caller]
fn assert_votes_at_new_address(set: &mut ReplicaSet) {
    set.await_healthy();
    for name in FOUNDERS {
        assert_eq!(
            set.member(name, "c")["address"],
            set.listed["c"].to_string(),
            "as member {name} sees it"
        );
    }

    set.kill("a");
    set.await_leader();
    set.send("c", "after");
    set.assert_orders("c", &["before", "after"]);
}

#[test]
fn a_lost_member_is_given_a_new_address_before_it_starts_there() {
    let (mut set, move_member) = lose_member();

    set.done("b", &move_member);
    set.start("c");

    assert_votes_at_new_address(&mut set);
}

#[test]
fn a_lost_member_is_given_a_new_address_after_it_has_started_there() {
    let (mut set, move_member) = lose_member();

    let earlier_log = set.log("c").len();
    set.start("c");
    await_that("its first contact", || {
        set.log("c")[earlier_log..].contains("member a")
    });
    set.done("b", &move_member);

    assert_votes_at_new_address(&mut set);
}

/// Returns whether a member answers a STOMP login within two seconds.
fn answers_login(set: &ReplicaSet, via: Name) -> bool {
    let Ok(mut client) = TcpStream::connect(set.ports[via].stomp.address()) else {
        return false;
    };
    client
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();

    let mut reply = [0; 9];
    let sent = client.write_all(b"CONNECT\naccept-version:1.2\n\n\0");
    sent.is_ok() && client.read_exact(&mut reply).is_ok() && reply == *b"CONNECTED"
}

#[test]
fn a_copy_of_a_follower_that_starts_elsewhere_is_refused_and_named() {
    const DUPLICATE: &str = "replica-duplicate";

    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "production");
    set.await_identical_copies();

    set.pause("c");
    write_tree(&set.data(SPARE), &read_tree(&set.data("c")));
    set.resume("c");
    let mut command = set.serve_at(SPARE, "c", &set.list());
    let listener = set.ports[SPARE].replication.address();
    command.arg(format!("--set=replication.listen={listener}"));
    let copy = set.spawn_outsider(SPARE, &mut command);

    await_some("the alarm of the copy", || {
        assert!(!set.takes_clients(SPARE), "the copy is ready for clients");
        set.alarm(SPARE, DUPLICATE)
    });
    for name in ["a", "b"] {
        set.await_alarm(name, DUPLICATE, "member c");
    }
    assert!(!answers_login(&set, SPARE));
    assert!(!set.is_ready(SPARE));
    assert!(!set.takes_clients(SPARE));
    assert_eq!(set.status_of(SPARE, "/api/v1/queues/orders"), Some(503));

    // The real member is not affected.
    assert_eq!(set.await_healthy(), "a");
    set.assert_orders("c", &["production"]);

    drop(copy);
    await_that("the end of the alarm", || !set.has_alarm("a", DUPLICATE));
}
