//! A cluster that has stopped during its upgrade from 0.2.0. `fixtures/upgrading-cluster.sh` makes
//! its data, and says which node has seen which change.

use crate::cluster_view::has;
use crate::common::{Broker, succeed};
use crate::three_nodes::{NAMES, Site, admin, run_as};
use packhorse_test_support::{Wait, until};
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

/// The ports at which the nodes of the fixture dial each other.
const STORED_PORTS: [u16; 3] = [11021, 11022, 11023];
/// Only the process that listens here uses those ports, so that concurrent test runs take turns.
const LOCK_ADDRESS: &str = "127.0.0.1:11020";

/// The queues that have messages, and the bodies in their order.
const MESSAGES: [(&str, &str); 6] = [
    ("at-a", "a1 a2 a3 a4"),
    ("at-b", "b1 b2 b3 b4"),
    ("at-c", "c1 c2 c3 c4"),
    ("missed-by-b", "m1 m2"),
    ("only-a", "x1 x2"),
    ("only-b", "y1 y2"),
];

fn check_definitions(node: &Broker, exported: &str) {
    assert_eq!(admin(node, "definitions export"), exported);
    assert!(!admin(node, "queue list").contains("deleted"));
    assert!(!admin(node, "exchange list").contains("deleted"));

    let users = admin(node, "user list");
    assert!(!users.contains("removed"), "{users}");
    for user in ["ann", "bob", "eve"] {
        has(&users, user);
    }
    has(&admin(node, "permission list bob"), "browse");
    assert!(run_as(node, "eve", "queue list").status.success());
}

/// Checks that a node sees each message once, wherever it is stored.
fn check_depths(node: &Broker) {
    for (queue, bodies) in MESSAGES {
        let count = bodies.split(' ').count();
        until(&format!("{count} messages in {queue}"), || {
            let shown = admin(node, &format!("queue show {queue} --json"));
            serde_json::from_str::<Value>(&shown).unwrap()["cluster"]["depth"] == count
        });
    }
}

/// Replaces the nodes' data by the fixture, and returns the definitions that the cluster must have.
fn unpack(site: &Site) -> String {
    for name in NAMES {
        let home = site.dir().join(name);
        if home.exists() {
            fs::remove_dir_all(home).unwrap();
        }
    }

    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/upgrading-cluster.tar.gz"
    );
    succeed(
        Command::new("tar")
            .args(["-xzf", archive])
            .current_dir(site.dir()),
    );
    fs::read_to_string(site.dir().join("definitions.toml")).unwrap()
}

fn check_messages(node: &Broker) {
    for (queue, bodies) in MESSAGES {
        let count = bodies.split(' ').count();
        let received = admin(
            node,
            &format!("receive {queue} --count {count} --timeout 1min"),
        );
        assert_eq!(Vec::from_iter(received.lines()).join(" "), bodies);
    }
}

fn check_new_declarations(node: &Broker, other: &Broker) {
    admin(node, "queue create fresh --max-deliveries 2");
    admin(node, "exchange bind shop fresh --routing-key new");
    until("the new binding", || {
        admin(other, "exchange bindings shop").contains("fresh")
    });

    admin(other, "send /exchanges/shop/new saddle");
    assert_eq!(
        admin(node, "receive fresh --count 1 --timeout 1min"),
        "saddle\n"
    );
}

#[test]
fn a_cluster_that_stopped_during_its_upgrade_opens_whole() {
    let _lock = Wait::up_to(Duration::from_secs(600))
        .until_some(|| TcpListener::bind(LOCK_ADDRESS).ok())
        .expect("no other process keeps the lock's port");
    let mut site = Site::new();
    site.advertise_ports(STORED_PORTS);

    // Receiving removes the messages, so each node receives them from a fresh copy.
    for receiver in 0..3 {
        let exported = unpack(&site);
        let start_and_check = || {
            let nodes = site.form();
            for node in &nodes {
                check_definitions(node, &exported);
                check_depths(node);
            }
            nodes
        };

        // The first start ends the upgrade, whose result must survive a kill.
        drop(start_and_check());
        let nodes = start_and_check();

        check_messages(&nodes[receiver]);
        check_new_declarations(&nodes[receiver], &nodes[(receiver + 1) % 3]);
    }
}
