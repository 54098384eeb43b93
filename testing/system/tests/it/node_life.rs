//! Users, readiness and removal in a cluster of journal nodes.

use crate::cluster_view::await_voters;
use crate::common::{Broker, get, packhorse, refused};
use packhorse_test_support::until;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

const ADMIN: [&str; 2] = ["--set", "auth.admin_password=secret"];

fn start(dir: &Path, node: &str, seed: Option<&Broker>, more: &[&str]) -> Broker {
    let seed = seed.map(Broker::amqp);
    let mut flags = vec!["--node", node, "--cluster", "shop", "--shards", "2"];
    flags.extend([
        "--set",
        "cluster.secret=a secret of the cluster",
        "--set",
        "auth.failure_delay_ms=0",
    ]);
    flags.extend(
        seed.iter()
            .flat_map(|seed| ["--join", seed])
            .chain(more.iter().copied()),
    );
    std::fs::create_dir_all(dir.join(node)).unwrap();
    Broker::start(&dir.join(node), &flags)
}

fn readiness(broker: &Broker) -> String {
    get(&broker.url(), "/readyz")["code"]
        .as_str()
        .unwrap_or("ready")
        .into()
}

fn joined(dir: &Path, node: &str, seed: Option<&Broker>, more: &[&str]) -> Broker {
    let broker = start(dir, node, seed, more);
    until("readiness", || readiness(&broker) == "ready");
    broker
}

fn done(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn admin(broker: &Broker, line: &str) -> String {
    let mut command = broker.command(&Vec::from_iter(line.split(' ')));
    done(
        command
            .env("PACKHORSE_USER", "admin")
            .env("PACKHORSE_PASSWORD", "secret"),
    )
}

fn offline(dir: &Path, node: &str, line: &str) -> String {
    done(
        packhorse()
            .args(line.split(' '))
            .arg("--data")
            .arg(dir.join(node).join("data")),
    )
}

#[test]
fn all_nodes_have_the_same_users_whatever_happens_to_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let file = dir.join("b/data/users.toml");
    let a = joined(dir, "a", None, &ADMIN);
    let b = joined(dir, "b", Some(&a), &[]);
    let c = joined(dir, "c", Some(&a), &ADMIN);
    admin(&a, "send q x");
    assert!(!b.run(&["receive", "q"]).status.success());
    admin(&c, "user add ann --no-password");
    assert!(admin(&b, "user list").contains("ann"));
    let old = std::fs::read(&file).unwrap();
    offline(dir, "c", "user remove ann");
    until("the removal", || !admin(&b, "user list").contains("ann"));
    admin(&a, "user add bob --no-password");
    assert!(!admin(&a, "status").contains("ALARM"));
    drop((a, b, c));
    for is_deleted in [false, true] {
        if is_deleted {
            std::fs::remove_file(&file)
        } else {
            std::fs::write(&file, &old)
        }
        .unwrap();
        let b = start(dir, "b", None, &[]);
        assert!(!b.run(&["receive", "q"]).status.success());
        // Without its majority, the node lists its users to no login.
        let users = offline(dir, "b", "user list");
        assert!(users.contains("bob") && !users.contains("ann"), "{users}");
    }
}

#[test]
fn users_from_before_the_cluster_apply_on_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for node in ["a", "b"] {
        std::fs::create_dir(dir.join(node)).unwrap();
        Broker::start(&dir.join(node), &ADMIN).kill();
    }
    offline(dir, "a", "user add ann --no-password");
    offline(dir, "b", "user add bob --no-password");
    let a = joined(dir, "a", None, &ADMIN);
    let b = joined(dir, "b", Some(&a), &ADMIN);
    for node in [&a, &b] {
        let users = admin(node, "user list");
        assert!(users.contains("ann") && users.contains("bob"), "{users}");
    }
}

#[test]
fn a_change_of_users_names_the_node_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let a = joined(dir.path(), "a", None, &ADMIN);
    let b = joined(dir.path(), "b", Some(&a), &[]);
    assert!(!admin(&b, "user add ann --no-password --json").contains("nodes_behind"));
    b.signal(rustix::process::Signal::TERM);
    assert_eq!(b.wait(), Some(0));

    let remove = a.command(&["user", "remove", "ann", "--user=admin", "--password=secret"]);
    let (code, said) = refused(remove);
    assert!(
        code == Some(0) && said.contains("node b is down or cut off"),
        "{said}"
    );
}

#[test]
fn a_broker_whose_administrator_differs_stays_out_until_that_user_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::create_dir(dir.join("b")).unwrap();
    Broker::start(&dir.join("b"), &["--set", "auth.admin_password=its own"]).kill();
    let a = joined(dir, "a", None, &ADMIN);
    let b = start(dir, "b", Some(&a), &[]);
    until("the outcome", || readiness(&b) != "not-joined");

    assert_eq!(readiness(&b), "definition-conflict");
    assert!(admin(&a, "user list").contains("admin"));
    let mut status = b.command(&["cluster", "status"]);
    let status = done(
        status
            .env("PACKHORSE_USER", "admin")
            .env("PACKHORSE_PASSWORD", "its own"),
    );
    assert!(status.contains("user \"admin\""), "{status}");

    offline(dir, "b", "user add keeper --role admin --no-password");
    offline(dir, "b", "user remove admin");
    until("the join", || readiness(&b) == "ready");
    until("the users", || {
        let mut list = b.command(&["user", "list"]);
        list.env("PACKHORSE_USER", "admin")
            .env("PACKHORSE_PASSWORD", "secret")
            .output()
            .unwrap()
            .status
            .success()
    });
    assert!(admin(&a, "user list").contains("admin"));
}

#[test]
fn a_broker_with_the_same_first_administrator_joins_and_locks_nobody_out() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::create_dir(dir.join("b")).unwrap();
    Broker::start(&dir.join("b"), &ADMIN).kill();
    let a = joined(dir, "a", None, &ADMIN);
    let b = joined(dir, "b", Some(&a), &ADMIN);

    admin(&b, "user add ann --no-password");
    assert!(admin(&a, "user list").contains("ann"));
}

#[test]
fn nodes_that_were_each_given_the_same_administrator_join() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let file = dir.join("password");
    let add = format!(
        "user add admin --role admin --password-file {}",
        file.display()
    );
    for (node, password) in [("a", "secret"), ("b", "secret"), ("c", "another")] {
        std::fs::write(&file, password).unwrap();
        offline(dir, node, &add);
    }

    let a = joined(dir, "a", None, &[]);
    let b = joined(dir, "b", Some(&a), &[]);
    admin(&b, "user add ann --no-password");
    assert!(admin(&a, "user list").contains("ann"));

    let c = start(dir, "c", Some(&a), &[]);
    until("the conflict", || readiness(&c) == "definition-conflict");
}

#[test]
fn a_guest_of_a_node_that_has_not_joined_defines_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let seed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let seed = seed.local_addr().unwrap().to_string();
    let b = start(dir.path(), "b", None, &["--join", &seed]);
    for line in [
        "user add eve --no-password",
        "queue create q",
        &format!("bridge add out --peer {seed} --include q"),
    ] {
        let (_, said) = refused(b.command(&Vec::from_iter(line.split(' '))));
        assert!(said.contains("has not caught up"), "{said}");
    }
}

#[test]
fn neither_a_copy_nor_a_removed_node_serves_clients() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let a = joined(dir, "a", None, &[]);
    joined(dir, "b", Some(&a), &[]).done(&["send", "q", "x"]);
    done(Command::new("cp").current_dir(dir).args(["-r", "b", "c"]));
    let b = joined(dir, "b", Some(&a), &[]);
    let copy = start(dir, "c", Some(&a), &[]);
    assert!(
        refused(copy.command(&["receive", "q"]))
            .1
            .contains("is a copy")
    );
    assert_eq!(
        [&a, &b, &copy].map(readiness),
        ["ready", "ready", "copied-directory"]
    );
    assert_eq!(
        a.done(&["cluster", "remove", "b", "--timeout", "2min"]),
        "node b is removed and can be stopped\n"
    );
    b.kill();
    let b = start(dir, "b", Some(&a), &[]);
    assert!(
        refused(b.command(&["send", "q", "y"]))
            .1
            .contains("was removed")
    );
    assert_eq!(
        (&*readiness(&b), &*a.done(&["receive", "q", "--count", "1"])),
        ("node-removed", "x\n")
    );
}

#[test]
fn a_revoked_token_gets_no_data_and_changes_nothing_on_a_refused_copy() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let a = joined(dir, "a", None, &ADMIN);
    let b = joined(dir, "b", Some(&a), &[]);
    let token = admin(&a, "token create admin stolen");
    b.kill();
    done(Command::new("cp").current_dir(dir).args(["-r", "b", "c"]));

    let _b = joined(dir, "b", Some(&a), &[]);
    admin(&a, "token revoke admin stolen");
    let copy = start(dir, "c", Some(&a), &[]);
    until("the refusal", || readiness(&copy) == "copied-directory");

    for line in ["user add eve --no-password", "queue list", "backup stolen"] {
        let mut command = copy.command(&Vec::from_iter(line.split(' ')));
        command
            .current_dir(dir)
            .env("PACKHORSE_TOKEN", token.trim());

        let (_, said) = refused(command);
        assert!(said.contains("is a copy"), "{line}: {said}");
    }
}

#[test]
fn a_graceful_shutdown_frees_the_client_ids_of_one_of_two_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let stomp = ["--stomp", "127.0.0.1:0"];
    let a = joined(dir.path(), "a", None, &stomp);
    let b = joined(dir.path(), "b", Some(&a), &stomp);
    await_voters(&b, 2);
    let connect = |node: &Broker| {
        let mut socket = TcpStream::connect(node.facts["stomp"][0].as_str().unwrap()).unwrap();
        socket
            .write_all(b"CONNECT\naccept-version:1.2\nclient-id:app\n\n\0")
            .unwrap();
        let mut command = String::new();
        BufReader::new(&socket).read_line(&mut command).unwrap();
        (socket, command)
    };
    let (_holder, command) = connect(&a);
    assert_eq!([command, connect(&b).1], ["CONNECTED\n", "ERROR\n"]);
    a.signal(rustix::process::Signal::TERM);
    assert_eq!(a.wait(), Some(0));
    assert_eq!(connect(&b).1, "CONNECTED\n");
}

#[test]
fn queues_get_homes_while_the_oldest_node_is_shut_down() {
    let dir = tempfile::tempdir().unwrap();
    let a = joined(dir.path(), "a", None, &[]);
    let b = joined(dir.path(), "b", Some(&a), &[]);
    await_voters(&b, 2);
    a.done(&["queue", "create", "known-to-both"]);
    a.signal(rustix::process::Signal::TERM);
    assert_eq!(a.wait(), Some(0));
    b.done(&["send", "q", "x"]);
    assert_eq!(
        b.done(&["receive", "q", "--count", "1", "--timeout", "1m"]),
        "x\n"
    );
}
