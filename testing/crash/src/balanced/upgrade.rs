//! Upgrades a cluster whose nodes have different users and settings, one node at a time and under load.

use super::cluster::{Cluster, node};
use crate::nodes::Node;
use crate::transact::Figures;
use packhorse_workload::client::Role;
use packhorse_workload::cluster;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

const ADMIN: (&str, &str) = ("admin", "admin-password");

/// The other users of each node: name, password and flags of `user add`.
const USERS: [&[(&str, &str, &str)]; 3] = [
    &[
        ("shop", "shop-password", "--allow orders=browse"),
        ("ops", "first-password", "--role admin"),
    ],
    &[
        ("shop", "shop-password", "--allow payroll=browse"),
        ("ops", "second-password", "--role viewer"),
    ],
    &[
        ("shop", "shop-password", "--no-permissions"),
        ("audit", "audit-password", "--role viewer"),
    ],
];

/// Resources that need different rights.
const RESOURCES: [&str; 5] = [
    "openapi.json",
    "queues/orders/messages",
    "queues/payroll/messages",
    "config",
    "users",
];

/// The settings of the queue `orders` on each node.
const SETTINGS: [&str; 3] = [
    "--max-deliveries 2",
    "--max-deliveries 5 --ttl 1h",
    "--max-messages 100",
];

/// Messages between two steps.
const TRAFFIC: u64 = 300;

/// What an upgrade must not change on a node.
#[derive(Debug, PartialEq)]
struct Behavior {
    /// Which name and password may read which resource.
    access: BTreeSet<String>,
    settings: [Value; 3],
}

impl Behavior {
    fn of(node: &Node) -> Behavior {
        let logins: BTreeSet<_> = USERS
            .concat()
            .into_iter()
            .map(|(name, password, _)| Some((name, password)))
            .collect();
        let mut access = BTreeSet::new();
        for login in logins.into_iter().chain([None]) {
            for resource in RESOURCES {
                match node.get_as(login, resource) {
                    (200, _) => drop(access.insert(format!("{login:?} reads {resource}"))),
                    (401, _) => break,
                    (403 | 404, _) => {}
                    other => panic!("{resource} is answered with {other:?}"),
                }
            }
        }
        let address = node.get("addresses/orders");
        Behavior {
            access,
            settings: ["max_deliveries", "ttl_ms", "max_messages"]
                .map(|key| address["settings"][key].clone()),
        }
    }
}

/// Upgrades `count` clusters of three nodes in `dir`. Six clusters cover every order of the nodes. The binary `old` must
/// be of a version whose nodes keep their own definitions.
///
/// # Panics
/// If a broker ends by itself, messages are stuck, or the conflicts are not reported or cannot be resolved.
pub fn upgrade(dir: &Path, old: &Path, count: u64, seed: u64) -> Figures {
    (seed..seed + count).fold(Figures::new(seed), |figures, seed| {
        upgrade_one(&dir.join(seed.to_string()), old, seed, figures)
    })
}

fn upgrade_one(dir: &Path, old: &Path, seed: u64, figures: Figures) -> Figures {
    let mut cluster = Cluster {
        figures,
        ..start(dir, old, seed)
    };
    let before: Vec<_> = cluster.nodes.iter().map(Behavior::of).collect();
    assert!(
        before[0].access != before[1].access && before[0].settings != before[1].settings,
        "{before:?}"
    );
    // The last step restarts an upgraded node, which must have stored the conflicts.
    for (step, index) in
        (0..4).map(|step| (step, ((seed % 3 + step * (1 + seed / 3 % 2)) % 3) as usize))
    {
        cluster.await_traffic(TRAFFIC);
        cluster.end(index, step < 3);
        cluster.nodes[index].binary = None;
        cluster.start(index);
        cluster.admit(index);
        cluster.await_mesh();
        cluster.await_traffic(TRAFFIC);
        cluster
            .figures
            .fault(if step < 3 { "upgrades" } else { "kills" });
        for (node, (now, before)) in cluster
            .nodes
            .iter()
            .map(Behavior::of)
            .zip(&before)
            .enumerate()
        {
            if now != *before {
                cluster.figures.found.push(format!(
                    "after step {step}, node {node} has {now:?} instead of {before:?}"
                ));
            }
        }
    }
    let has_alarm = |node: &Node| {
        node.get("status")["alarms"]
            .to_string()
            .contains("catalog-conflict")
    };
    cluster.until("the alarm catalog-conflict", || {
        cluster.nodes.iter().all(has_alarm)
    });
    cluster.nodes[1].cli("cluster resolve --from n0");
    cluster.until("the end of the alarm", || {
        !cluster.nodes.iter().any(has_alarm)
    });
    cluster.until_none(|| {
        let other = cluster
            .nodes
            .iter()
            .map(Behavior::of)
            .find(|now| *now != before[0])?;
        Some(format!(
            "after the resolution, a node has {other:?} instead of {:?}",
            before[0]
        ))
    });
    cluster.await_equal_catalogs();
    cluster.finish(dir)
}

fn start(dir: &Path, old: &Path, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    for (index, users) in USERS.into_iter().enumerate() {
        // The clients of the workload have no account. HTTP needs a login all the same.
        let flags = [
            "--set=auth.anonymous=loopback",
            "--set=auth.failure_delay_ms=10",
        ];
        let mut node = node(dir, index).member(cluster.nodes.first()).with(&flags);
        node.binary = Some(old.into());
        for (name, password, flags) in [(ADMIN.0, ADMIN.1, "--role admin")].iter().chain(users) {
            std::fs::write(node.dir.join("password"), password).expect("the directory is writable");
            node.cli(&format!(
                "user add {name} {flags} --password-file password --data data"
            ));
        }
        node.login = Some(ADMIN);
        cluster.nodes.push(node);
        cluster.start(index);
        cluster.admit(index);
        cluster.nodes[index].cli(&format!("queue create orders {}", SETTINGS[index]));
        cluster.nodes[index].cli("queue create payroll");
    }
    cluster.await_mesh();
    cluster.clients.with(|clients| {
        // An old node knows only its own transactions and subscriptions, so their clients keep their nodes.
        for (node, role) in (1..).zip(cluster::subscribers(&mut clients.books.topics, false)) {
            clients.add(role, Some(node));
        }
        for role in cluster::workers(&mut clients.draw, 1 << 40, 10_000) {
            let node = clients.draw.below(USERS.len());
            let roams = matches!(role, Role::Produce(_) | Role::Consume(_));
            clients.add(role, (!roams).then_some(node));
        }
    });
    cluster.until("topic messages", || {
        cluster
            .clients
            .with(|clients| clients.books.topics.oracle.sent() > 0)
    });
    cluster
}
