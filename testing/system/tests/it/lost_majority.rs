//! Only an operator founds a cluster without a listed node, or continues one without its majority.

use crate::cluster_view::has;
use crate::common::Broker;
use crate::three_nodes::{A, B, C, Site, admin, await_ready, is_ready, run_as};
use packhorse_test_support::{pause, until};
use std::fs;
use std::time::Duration;

/// Longer than an election, and than every wait of a founder.
const OBSERVATION: Duration = Duration::from_secs(10);

fn await_alarm(broker: &Broker, text: &str) {
    until(text, || {
        let status = run_as(broker, "admin", "status");
        String::from_utf8_lossy(&status.stdout).contains(text)
    });
}

fn assert_none_becomes_ready(brokers: &[&Broker]) {
    pause(OBSERVATION);
    assert!(brokers.iter().all(|broker| !is_ready(broker)));
}

#[test]
fn nodes_with_empty_disks_wait_for_the_one_that_has_the_cluster() {
    let site = Site::new();
    let [a, b, c] = site.form();
    admin(&a, "forward create audit --from orders --to audit");
    drop((a, b, c));
    for node in [A, B] {
        fs::remove_dir_all(site.data(node)).unwrap();
    }

    let [a, b] = [A, B].map(|node| site.start(node));
    await_alarm(&a, "packhorse cluster bootstrap");
    assert!(!is_ready(&a) && !is_ready(&b));
    assert!(!run_as(&a, "admin", "send orders early").status.success());

    // The two lost nodes may have had later definitions, such as the removal of a user.
    let c = site.start(C);
    await_alarm(&c, "abandon-peer NODE --force");
    assert_none_becomes_ready(&[&a, &b, &c]);
    let refused = site.rescue(C, &c, "cluster bootstrap");
    has(
        &String::from_utf8_lossy(&refused.stderr),
        "has lost its disk",
    );

    let forced = site.rescue(C, &c, "cluster abandon-peer a --force");
    assert!(forced.status.success(), "{forced:?}");
    await_ready(&a);
    admin(&a, "send orders saddle");
    has(
        &admin(&a, "receive audit --count 1 --timeout 1min"),
        "saddle",
    );
}

#[test]
fn an_operator_founds_a_cluster_without_a_listed_node() {
    let site = Site::new();
    let [a, b] = [A, B].map(|node| site.start(node));

    let founded = site.rescue(A, &a, "cluster bootstrap");
    assert!(founded.status.success(), "{founded:?}");
    await_ready(&b);
    admin(&b, "queue create orders");

    let c = site.start(C);
    await_ready(&c);
    has(&admin(&c, "queue list"), "orders");
}

#[test]
fn logs_that_have_all_lost_their_end_bring_back_no_removed_user() {
    let log_files = |site: &Site, node| {
        ["log.A", "log.B"].map(|name| site.data(node).join("catalog").join(name))
    };
    let site = Site::new();
    let [a, b, c] = site.form();
    admin(&a, "user add ann --no-password");

    // Each file is cut off at what it holds now. The store, which is whole, is the only witness.
    let mut old = Vec::new();
    for path in [A, B, C]
        .into_iter()
        .flat_map(|node| log_files(&site, node))
    {
        old.push((fs::read(&path).unwrap(), path));
    }
    admin(&a, "user remove ann");
    drop((a, b, c));
    for (content, path) in old {
        fs::write(path, content).unwrap();
    }

    let [a, b, c] = site.start_all();
    await_alarm(&a, "packhorse cluster bootstrap");
    assert_none_becomes_ready(&[&a, &b, &c]);

    // A node that was killed before it stored a later change names the one that is ahead.
    let nodes = [a, b, c];
    let continues = |node: &usize| {
        let output = site.rescue(*node, &nodes[*node], "cluster bootstrap");
        output.status.success()
    };
    assert!([A, B, C].iter().any(continues));
    for node in &nodes {
        await_ready(node);
        assert!(!admin(node, "user list").contains("ann"));
    }
}
