//! Upgrades a cluster of version 0.2.0, one node at a time and under load.

use super::cluster::{Cluster, node};
use crate::nodes::Node;
use crate::transact::Figures;
use packhorse_postgres::Postgres;
use packhorse_test_support::serve_with;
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

/// Upgrades `count` clusters of three journal nodes in `dir` from the binary `old`. Six clusters
/// cover every order of the nodes. With an odd seed, the nodes have different users and settings.
///
/// # Panics
/// If a broker ends by itself, messages are stuck, or the upgrade does not complete.
pub fn upgrade(dir: &Path, old: &Path, count: u64, seed: u64) -> Figures {
    (seed..seed + count).fold(Figures::new(seed), |figures, seed| {
        let plan = Plan {
            dir: &dir.join(seed.to_string()),
            old,
            database: None,
            has_conflicts: seed % 2 == 1,
            seed,
        };
        plan.run(figures)
    })
}

/// Like [`upgrade`], for nodes that share a database.
///
/// # Panics
/// Also if PostgreSQL's server programs are missing.
pub fn upgrade_on_postgres(dir: &Path, old: &Path, count: u64, seed: u64) -> Figures {
    (seed..seed + count).fold(Figures::new(seed), |figures, seed| {
        let server = Postgres::start().expect("PostgreSQL's server programs are installed");
        let plan = Plan {
            dir: &dir.join(seed.to_string()),
            old,
            database: Some(&server),
            has_conflicts: false,
            seed,
        };
        plan.run(figures)
    })
}

/// The upgrade of one cluster.
struct Plan<'a> {
    dir: &'a Path,
    old: &'a Path,
    database: Option<&'a Postgres>,
    /// Each node has had users and settings of its own before it joined.
    has_conflicts: bool,
    seed: u64,
}

impl Plan<'_> {
    fn run(&self, figures: Figures) -> Figures {
        let mut cluster = Cluster {
            figures,
            ..self.start()
        };
        let before = Vec::from_iter(cluster.nodes.iter().map(Behavior::of));
        assert_eq!(before[0] != before[1], self.has_conflicts, "{before:?}");

        let stride = 1 + self.seed / 3 % 2;
        let [first, second, last] =
            [0, 1, 2].map(|step| ((self.seed % 3 + step * stride) % 3) as usize);

        // The first node is also killed twice: among old nodes, and when the upgrade is complete.
        for (step, index) in [first, first, second, last, first].into_iter().enumerate() {
            cluster.nodes[second].cli(&format!("send topic://backlog {step}"));
            if cluster.nodes[last].binary.is_some() {
                cluster.nodes[last].cli(&format!("exchange create step-{step} --type fanout"));
            }
            self.restart(&mut cluster, index);

            let now = Vec::from_iter(cluster.nodes.iter().map(Behavior::of));
            assert_eq!(now, before, "after step {step}");
        }

        if self.has_conflicts {
            resolve(&cluster, &before[0]);
        }
        check_upgraded(&mut cluster, first);
        cluster.finish(self.dir)
    }

    /// Upgrades an old node, or kills and starts one that is upgraded.
    fn restart(&self, cluster: &mut Cluster, index: usize) {
        let is_old = cluster.nodes[index].binary.is_some();
        cluster.await_traffic(TRAFFIC);
        cluster.end(index, is_old);
        if !is_old {
            self.check_refused(&cluster.nodes[index]);
        }

        cluster.nodes[index].binary = None;
        cluster.start(index);
        cluster.admit(index);
        cluster.await_mesh();
        cluster.await_traffic(TRAFFIC);
        cluster
            .figures
            .fault(if is_old { "upgrades" } else { "kills" });
    }

    /// Checks that the old release refuses the data of an upgraded node, and names the reason.
    fn check_refused(&self, node: &Node) {
        let flags = Vec::from_iter(node.flags.iter().map(String::as_str));
        let old = std::path::absolute(self.old).expect("a path");
        let mut command = serve_with(&old, &node.dir, &flags);
        command.envs(node.environment.clone());

        let Err(ended) = crate::Broker::from_command(&node.dir, command) else {
            panic!("the old release has started on upgraded data");
        };
        let reason = if self.database.is_some() {
            "schema"
        } else {
            "holds format"
        };
        assert!(ended.log.contains(reason), "{}", ended.log);
    }

    fn start(&self) -> Cluster {
        let mut cluster = Cluster::new(self.seed);
        for index in 0..USERS.len() {
            let node = self.prepare(index, cluster.nodes.first());
            cluster.nodes.push(node);
            cluster.start(index);
            cluster.admit(index);
        }
        cluster.await_mesh();
        cluster.nodes[0].cli("subscription create backlog --topic backlog");

        cluster.clients.with(|clients| {
            let mut roles = cluster::subscribers(&mut clients.books.topics, true);
            roles.extend(cluster::workers(&mut clients.draw, 1 << 40, 10_000));
            for role in roles {
                clients.add(role, None);
            }
        });
        cluster.until("topic messages", || {
            cluster
                .clients
                .with(|clients| clients.books.topics.oracle.sent() > 0)
        });
        cluster
    }

    /// Returns a node of the old release, with the definitions that it brings to the cluster.
    fn prepare(&self, index: usize, seed: Option<&Node>) -> Node {
        // The clients of the workload have no account. HTTP needs a login all the same.
        let mut node = node(self.dir, index).with(&[
            "--set=auth.anonymous=loopback",
            "--set=auth.failure_delay_ms=10",
        ]);
        node.binary = Some(self.old.into());
        node.login = Some(ADMIN);

        let mut store = "--data=data".to_owned();
        if let Some(server) = self.database {
            store = format!("--store={}", server.url());
            let address = node.address();
            node = node.with(&[&store, "--advertise", &address]);
        }

        if index == 0 || self.has_conflicts {
            let (admin, admin_password) = ADMIN;
            let administrator = [(admin, admin_password, "--role admin")];
            for (name, password, flags) in administrator.iter().chain(USERS[index]) {
                std::fs::write(node.dir.join("password"), password)
                    .expect("the directory is writable");
                node.cli(&format!(
                    "user add {name} {flags} --password-file password {store}"
                ));
            }

            node.start();
            node.cli(&format!("queue create orders {}", SETTINGS[index]));
            node.cli("queue create payroll");
            node.kill();
        }

        if self.database.is_some() {
            node
        } else {
            node.member(seed)
        }
    }
}

/// Gives all nodes the definitions of the first.
fn resolve(cluster: &Cluster, expected: &Behavior) {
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
            .find(|now| now != expected)?;
        Some(format!(
            "after the resolution, a node has {other:?} instead of {expected:?}"
        ))
    });
}

/// Checks that changes work again, and that what was defined and sent during the upgrade is there.
fn check_upgraded(cluster: &mut Cluster, index: usize) {
    let node = &cluster.nodes[index];
    cluster.until("the log", || {
        node.try_cli("exchange create upgraded --type fanout")
            .status
            .success()
    });

    let exchanges = node.cli("exchange list");
    assert_eq!(exchanges.matches("step-").count(), 4, "{exchanges}");
    let backlog =
        node.cli("receive topic://backlog --subscription backlog --count 5 --timeout 1min");
    assert_eq!(backlog, "0\n1\n2\n3\n4\n");

    cluster.await_equal_catalogs();
}
