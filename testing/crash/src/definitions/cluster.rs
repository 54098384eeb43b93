//! Three nodes on journals or on one database, whose connections and clocks can be disturbed.

use super::clients::{PASSWORD, Ports, USER};
use super::relay::{Cut, NAMES, Relay, Switch};
use crate::nodes::{Node, SECRET};
use packhorse_postgres::{Postgres, libfaketime, url_at};
use packhorse_test_support::{Conditions, Link, SlowFlush};
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) ports: Arc<[Ports; 3]>,
    /// What each node advertises.
    pub(super) peer_relays: Vec<Relay>,
    database_relays: Vec<Relay>,
    pub(super) database: Option<Postgres>,
    /// Carries all connections between the nodes.
    link: Link,
    /// Delays the flushes of the nodes, or the commits of their database.
    disk: Option<SlowFlush>,
    peer_switch: Switch,
    database_switch: Switch,
}

/// Starts a server that asks for no password. Hashing one for each connection would take more CPU
/// time than the work under test.
fn start_database() -> Postgres {
    let database = Postgres::start().expect("needs PostgreSQL");
    let rules = "local all all trust\nlocal replication all trust\nhost packhorse packhorse 127.0.0.1/32 trust\n";
    database.write("data/pg_hba.conf", rules);
    database.query("SELECT pg_reload_conf()");
    database
}

impl Cluster {
    /// Prepares nodes that need no login, without starting them.
    pub(super) fn new(dir: &Path, on_postgres: bool) -> Cluster {
        let mut cluster = Cluster {
            nodes: Vec::new(),
            ports: Arc::new(NAMES.map(|_| Ports::reserve())),
            peer_relays: Vec::new(),
            database_relays: Vec::new(),
            database: on_postgres.then(start_database),
            link: Link::default(),
            disk: None,
            peer_switch: Switch::default(),
            database_switch: Switch::default(),
        };

        let dir = std::path::absolute(dir).expect("a path");
        for index in 0..NAMES.len() {
            let node = cluster.configure(&dir, index);
            cluster.nodes.push(node);
            cluster.set_clock(index, "+0");
        }
        cluster
    }

    fn configure(&mut self, dir: &Path, index: usize) -> Node {
        let ports = &self.ports[index];
        let relay = Relay::start(ports.amqp.address(), index, &self.peer_switch, &self.link);
        let mut node = Node::new(dir, NAMES[index])
            .with(&["--shards", &(1 + index % 2).to_string()])
            .with(&["--listen", &ports.amqp.address().to_string()])
            .with(&["--http", &ports.http.address().to_string()])
            .with(&["--stomp", &ports.stomp.address().to_string()])
            .with(&["--advertise", &relay.address.to_string()]);
        self.peer_relays.push(relay);

        node.environment.extend([
            ("LD_PRELOAD", libfaketime().expect("needs faketime")),
            (
                "FAKETIME_TIMESTAMP_FILE",
                node.dir.join("clock").display().to_string(),
            ),
            ("FAKETIME_CACHE_DURATION", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ]);

        if let Some(database) = &self.database {
            let server = (Ipv4Addr::LOCALHOST, database.port()).into();
            let relay = Relay::start(server, index, &self.database_switch, &Link::default());
            node.flags
                .push(format!("--store={}", url_at(&[relay.address.port()])));
            // A round takes its backup with a replica, for which confirms must not wait.
            node.flags.push("--set=store.replication=async".into());
            self.database_relays.push(relay);
            return node;
        }

        if index > 0 {
            node.flags
                .push(format!("--join={}", self.peer_relays[0].address));
        }

        node.with(&[
            "--cluster",
            "test",
            "--set",
            &format!("cluster.secret={SECRET}"),
        ])
    }

    /// Prepares for [`Cluster::slow_down`], before the nodes start.
    pub(super) fn install_slow_disk(&mut self, dir: &Path) {
        let ports = Arc::get_mut(&mut self.ports).expect("no client has started");
        ports.iter_mut().for_each(Ports::allow_for_slow_disk);

        if let Some(database) = &self.database {
            let disk = SlowFlush::build_for_postgres(database.dir()).expect("needs cc");
            database.stop();
            self.disk = Some(disk);
            return self.launch_database();
        }

        let disk = SlowFlush::build(dir).expect("needs cc");
        let (variable, library) = disk.variable();
        for node in &mut self.nodes {
            node.flags.push(SlowFlush::SERVE_ARGUMENT.into());
            for (name, libraries) in &mut node.environment {
                if *name == variable {
                    *libraries += &format!(":{library}");
                }
            }
        }
        self.disk = Some(disk);
    }

    pub(super) fn slow_down(&self, conditions: Conditions) {
        conditions.impose(
            &self.link,
            self.disk.as_ref().expect("the disk is installed"),
        );
    }

    pub(super) fn delayed_flushes(&self) -> u64 {
        self.disk.as_ref().map_or(0, SlowFlush::count)
    }

    /// Starts the stopped database.
    pub(super) fn launch_database(&self) {
        let database = self.database.as_ref().expect("the store is a database");
        match self.disk.as_ref().map(SlowFlush::variable) {
            Some((name, library)) => database.launch_with(&[(name, &library)]),
            None => database.launch(),
        }
    }

    /// Gives all nodes a setting from their next start on.
    pub(super) fn set(&mut self, setting: &str) {
        for node in &mut self.nodes {
            node.flags.push(format!("--set={setting}"));
        }
    }

    /// Adds the administrator that the clients log in as.
    pub(super) fn require_login(&mut self) {
        self.set(&format!("auth.admin_password={PASSWORD}"));
        self.set("auth.failure_delay_ms=0");
        for node in &mut self.nodes {
            node.login = Some((USER, PASSWORD));
        }
    }

    pub(super) fn start(&mut self) {
        for node in &mut self.nodes {
            node.start();
            node.await_ready();
        }
        self.await_health();
    }

    /// Waits until each node is ready, reaches the others, and has its vote if there are votes.
    pub(super) fn await_health(&self) {
        for (node, ports) in self.nodes.iter().zip(self.ports.iter()) {
            node.until("a healthy cluster", || {
                let (_, status) = ports.request("GET", "cluster", &json!(null));
                let peers = status["peers"].as_array().into_iter().flatten();
                let members = status["log"]["members"].as_array().into_iter().flatten();
                let voters = members.filter(|member| member["voter"] == true).count();

                peers.filter(|peer| peer["state"] == "up").count() == NAMES.len() - 1
                    && [0, NAMES.len()].contains(&voters)
                    && ports.readiness() == Some(true)
            });
        }
    }

    /// Separates a node from the others.
    pub(super) fn partition(&self, cut: Cut) {
        *self.peer_switch.lock().unwrap() = Some(cut);
    }

    /// Separates a node from the others, and from the database if there is one.
    pub(super) fn isolate(&self, cut: Cut) {
        self.partition(cut);
        *self.database_switch.lock().unwrap() = Some(cut);
    }

    pub(super) fn heal(&self) {
        *self.peer_switch.lock().unwrap() = None;
        *self.database_switch.lock().unwrap() = None;
    }

    /// Sets a node's time of day to an offset such as `+30` or `-1h`.
    pub(super) fn set_clock(&self, index: usize, offset: &str) {
        let dir = &self.nodes[index].dir;
        fs::write(dir.join("clock.new"), offset).expect("the directory is writable");
        fs::rename(dir.join("clock.new"), dir.join("clock")).expect("the directory is writable");
    }

    /// Kills a node and deletes its data directory. Returns its broker id.
    pub(super) fn wipe(&mut self, index: usize) -> Value {
        let node = &mut self.nodes[index];
        let id = node.get("status?cluster=false")["broker_id"].take();
        node.kill();

        let data = node.dir.join("data");
        if data.exists() {
            fs::remove_dir_all(data).expect("the directory is writable");
        }
        id
    }

    /// Has the node `at` give up the journal node with this broker id.
    pub(super) fn abandon(&self, at: usize, id: &Value) {
        let peer = json!({ "peer": id });
        self.nodes[at].until("the abandonment", || {
            self.ports[at]
                .call("POST", "cluster/abandon-peer", &peer)
                .is_some()
        });
    }

    pub(super) fn back_up(&self, index: usize) {
        let node = &self.nodes[index];
        let name = node.dir.file_name().expect("named after the node");
        node.cli(&format!("backup saved --node {}", name.display()));
    }

    /// Starts a wiped journal node on its backup.
    pub(super) fn restore(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        fs::rename(node.dir.join("saved"), node.dir.join("data")).expect("the backup exists");
        node.start();
    }
}
