//! One cluster with its clients, and one fault after another.

use super::Plan;
use super::clients::{PASSWORD, Ports, USER};
use super::messages::{DiskLoss, Messages};
use super::owners::{Claim, Owners};
use super::registers::Registers;
use super::relay::{Cut, NAMES, Relay, Switch};
use crate::Random;
use crate::nodes::{Node, SECRET};
use crate::transact::Figures;
use packhorse_postgres::{Postgres, libfaketime, url_at};
use packhorse_test_support::{Wait, pause};
use rustix::process::Signal;
use serde_json::json;
use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

/// Longer than a node keeps its claims without the log.
const LONG_FAULT_MS: usize = 9_000;
/// Short faults end on either side of an election and of a lease.
const SHORT_FAULT_MS: usize = 4_000;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    Partition,
    ClockStep,
    Restore,
    Wipe,
    /// A partition that also separates the node from its database.
    Isolation,
    DatabaseCrash,
}

/// What the clients know about the round.
pub(super) struct Scene {
    pub(super) ports: [Ports; 3],
    origin: Instant,
    victim: Mutex<Option<usize>>,
    has_ended: AtomicBool,
}

impl Scene {
    pub(super) fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    pub(super) fn is_victim(&self, node: usize) -> bool {
        *self.victim.lock().unwrap() == Some(node)
    }

    /// Waits for up to `max_ms`, and returns whether the round still runs.
    pub(super) fn rest(&self, random: &mut Random, max_ms: usize) -> bool {
        pause(Duration::from_millis(1 + random.below(max_ms) as u64));
        !self.has_ended.load(Ordering::Relaxed)
    }

    /// Waits for the next multiple of `period_ms`, so that the clients of all nodes act at once.
    fn await_beat(&self, period_ms: u64) -> bool {
        pause(Duration::from_millis(period_ms - self.now_ms() % period_ms));
        !self.has_ended.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct Clients {
    registers: Registers,
    owners: Owners,
    messages: Messages,
}

/// One attempt of a client on a node. `None` means that it failed, which faults can cause.
type Attempt = fn(&Clients, &Scene, usize, &mut Random) -> Option<()>;

/// The clients of each node, with the milliseconds between their attempts.
const ROLES: [(u64, Attempt); 6] = [
    (300, |all, scene, node, random| {
        all.registers.operate(scene, node, random)
    }),
    (600, |all, scene, node, random| {
        all.registers.operate(scene, node, random)
    }),
    (700, |all, scene, node, random| {
        all.owners
            .contend(scene, node, Claim::ExclusiveQueue, random)
    }),
    (700, |all, scene, node, random| {
        all.owners.contend(scene, node, Claim::ClientId, random)
    }),
    (2_500, |all, scene, node, random| {
        all.messages.add_route(scene, node, random)
    }),
    (500, |all, scene, node, random| {
        all.messages.publish(scene, node, random)
    }),
];

impl Clients {
    fn start<'a>(&'a self, scope: &'a Scope<'a, '_>, scene: &'a Scene, random: &mut Random) {
        for node in 0..NAMES.len() {
            for (period_ms, attempt) in ROLES {
                let mut random = Random::new(random.number());
                scope.spawn(move || {
                    while scene.await_beat(period_ms) {
                        attempt(self, scene, node, &mut random);
                    }
                });
            }
        }
    }
}

/// Runs a round. If the cluster gets stuck, that is a violation, and the histories still count.
pub(super) fn run(dir: &Path, plan: Plan<'_>) -> Figures {
    let scene = Scene {
        ports: NAMES.map(|_| Ports::reserve()),
        origin: Instant::now(),
        victim: Mutex::default(),
        has_ended: false.into(),
    };
    let clients = Clients::default();
    let mut cluster = Cluster::new(dir, &scene, plan);
    let mut figures = Figures::new(plan.seed);

    let outcome = thread::scope(|scope| {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            cluster.start();
            clients.start(scope, &scene, &mut cluster.random);
            for fault in cluster.draw_faults(plan.faults as usize) {
                figures.fault(cluster.inject(fault));
            }
        }));
        scene.has_ended.store(true, Ordering::Relaxed);
        outcome
    });
    let outcome = outcome.and_then(|()| {
        catch_unwind(AssertUnwindSafe(|| {
            cluster.check_end(&clients, &mut figures)
        }))
    });
    if outcome.is_err() {
        figures
            .found
            .push(format!("stuck or ended early: {}", dir.display()));
    }

    drop(cluster);
    clients
        .registers
        .check(dir, plan.users_lag_ms, &mut figures);
    clients.owners.check(&mut figures);
    figures
}

struct Cluster<'a> {
    scene: &'a Scene,
    nodes: Vec<Node>,
    relays: Vec<Relay>,
    database: Option<Postgres>,
    peer_switch: Switch,
    database_switch: Switch,
    losses: Vec<DiskLoss>,
    random: Random,
    timeline: File,
}

impl<'a> Cluster<'a> {
    fn new(dir: &Path, scene: &'a Scene, plan: Plan<'_>) -> Cluster<'a> {
        fs::create_dir_all(dir).expect("the directory is writable");
        let mut cluster = Cluster {
            scene,
            nodes: Vec::new(),
            relays: Vec::new(),
            database: plan
                .on_postgres
                .then(|| Postgres::start().expect("needs PostgreSQL")),
            peer_switch: Switch::default(),
            database_switch: Switch::default(),
            losses: Vec::new(),
            random: Random::new(plan.seed),
            timeline: File::create(dir.join("faults.txt")).expect("the directory is writable"),
        };

        let dir = std::path::absolute(dir).expect("a path");
        for index in 0..NAMES.len() {
            let mut node = cluster.configure(&dir, index);
            node.binary = plan.binary.map(Path::to_owned);
            cluster.nodes.push(node);
        }
        cluster
    }

    fn configure(&mut self, dir: &Path, index: usize) -> Node {
        let ports = &self.scene.ports[index];
        let relay = Relay::start(ports.amqp.address(), index, &self.peer_switch);
        let mut node = Node::new(dir, NAMES[index])
            .with(&["--shards", &(1 + index % 2).to_string()])
            .with(&["--listen", &ports.amqp.address().to_string()])
            .with(&["--http", &ports.http.address().to_string()])
            .with(&["--stomp", &ports.stomp.address().to_string()])
            .with(&["--advertise", &relay.address.to_string()])
            .with(&["--set", &format!("auth.admin_password={PASSWORD}")]);
        node.login = Some((USER, PASSWORD));
        self.relays.push(relay);

        set_clock(&node, "+0");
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
            let relay = Relay::start(
                (Ipv4Addr::LOCALHOST, database.port()).into(),
                index,
                &self.database_switch,
            );
            node.flags
                .push(format!("--store={}", url_at(&[relay.address.port()])));
            self.relays.push(relay);
            return node;
        }
        if index > 0 {
            node.flags
                .push(format!("--join={}", self.relays[0].address));
        }
        node.with(&[
            "--cluster",
            "test",
            "--set",
            &format!("cluster.secret={SECRET}"),
        ])
    }

    fn start(&mut self) {
        for node in &mut self.nodes {
            node.start();
            node.await_ready();
        }
        self.await_health();
        self.nodes[0].until("the first definitions", || {
            Registers::prepare(&self.scene.ports[0]).is_some()
        });
    }

    /// Waits until each node is ready, reaches the others, and has its vote if there are votes.
    fn await_health(&self) {
        for (node, ports) in self.nodes.iter().zip(&self.scene.ports) {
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

    /// Returns up to ten faults in random order. Ten include every kind that the store has.
    fn draw_faults(&mut self, count: usize) -> Vec<Fault> {
        let mut deck = [Fault::Kill, Fault::Pause, Fault::Partition].repeat(2);
        deck.push(Fault::ClockStep);
        if self.database.is_some() {
            deck.extend([Fault::Isolation, Fault::Isolation, Fault::DatabaseCrash]);
        } else {
            deck.extend([Fault::Partition, Fault::Restore, Fault::Wipe]);
        }
        (0..count)
            .map(|_| deck.swap_remove(self.random.below(deck.len())))
            .collect()
    }

    /// Applies a fault to a random node, ends it, and waits for the recovery. Returns its counter.
    fn inject(&mut self, fault: Fault) -> &'static str {
        self.scene.rest(&mut self.random, 2_000);
        let index = self.random.below(NAMES.len());
        let is_long = self.random.below(4) == 0;
        let duration_ms = if is_long {
            LONG_FAULT_MS
        } else {
            self.random.below(SHORT_FAULT_MS)
        };
        let duration = Duration::from_millis(duration_ms as u64);

        self.note(&format!("{fault:?} of node {index} for {duration:?}"));
        *self.scene.victim.lock().unwrap() = Some(index);
        let counter = self.apply(fault, index, duration);

        self.note("ended");
        self.await_health();
        *self.scene.victim.lock().unwrap() = None;
        self.note("healthy");
        counter
    }

    fn note(&mut self, event: &str) {
        writeln!(self.timeline, "{} {event}", self.scene.now_ms()).expect("the file is writable");
    }

    fn apply(&mut self, fault: Fault, index: usize, duration: Duration) -> &'static str {
        let node = &mut self.nodes[index];
        let cut = Cut {
            node: index,
            is_silent: self.random.below(2) == 0,
        };
        match fault {
            Fault::Kill => {
                node.kill();
                pause(duration);
                node.start();
                "kills"
            }
            Fault::Pause => {
                node.broker().signal(Signal::STOP);
                pause(duration);
                node.broker().signal(Signal::CONT);
                "pauses"
            }
            Fault::Partition => {
                separate(&[&self.peer_switch], cut, duration);
                "partitions"
            }
            Fault::Isolation => {
                separate(&[&self.peer_switch, &self.database_switch], cut, duration);
                "partitions from the database too"
            }
            Fault::ClockStep => {
                // The clock stays wrong during the later faults.
                set_clock(
                    node,
                    self.random.pick::<&str>(&["+30", "-30", "+1h", "-1h"]),
                );
                "clock steps"
            }
            Fault::Restore => {
                self.restore(index, duration);
                "restores"
            }
            Fault::Wipe => {
                self.wipe(index);
                "wipes"
            }
            Fault::DatabaseCrash => {
                let database = self.database.as_ref().expect("drawn only with a database");
                database.crash();
                pause(duration);
                database.launch();
                "database crashes"
            }
        }
    }

    fn restore(&mut self, index: usize, age: Duration) {
        let backup_ms = self.scene.now_ms();
        self.nodes[index].cli("backup saved");
        pause(age);

        self.lose_disk(index, backup_ms);
        let node = &mut self.nodes[index];
        fs::rename(node.dir.join("saved"), node.dir.join("data")).expect("the backup exists");
        node.start();
    }

    fn wipe(&mut self, index: usize) {
        let lost = json!({ "peer": self.nodes[index].get("status?cluster=false")["broker_id"] });
        self.lose_disk(index, 0);
        self.nodes[index].start();

        let other = (index + 1) % NAMES.len();
        self.nodes[other].until("the abandonment", || {
            let (status, _) =
                self.scene.ports[other].request("POST", "cluster/abandon-peer", &lost);
            status == 200
        });
    }

    fn lose_disk(&mut self, node: usize, from_ms: u64) {
        self.nodes[node].kill();
        fs::remove_dir_all(self.nodes[node].dir.join("data")).expect("the directory exists");
        self.losses.push(DiskLoss {
            node,
            from_ms,
            until_ms: self.scene.now_ms(),
        });
    }

    /// Checks the cluster once its clients have left.
    fn check_end(&self, clients: &Clients, figures: &mut Figures) {
        self.nodes[0].until("the last reads", || clients.registers.read_all(self.scene));

        let wait = || Wait::up_to(SETTLE_TIMEOUT).backing_off_ms(500, 5_000);
        if !wait().until(|| Owners::are_free(self.scene)) {
            figures
                .found
                .push("owner: a claim has outlived its client".into());
        }

        let mut missing = Vec::new();
        let is_complete = wait().until(|| {
            missing = clients.messages.missing(self.scene, &self.losses);
            missing.is_empty()
        });
        clients.messages.count(&self.losses, figures);
        if !is_complete {
            let first = &missing[0];
            figures.found.push(format!(
                "loss: {} messages, the first of them {first}",
                missing.len()
            ));
        }
    }
}

fn separate(switches: &[&Switch], cut: Cut, duration: Duration) {
    let set = |cut| {
        for switch in switches {
            *switch.lock().unwrap() = cut;
        }
    };
    set(Some(cut));
    pause(duration);
    set(None);
}

fn set_clock(node: &Node, offset: &str) {
    let new = node.dir.join("clock.new");
    fs::write(&new, offset).expect("the directory is writable");
    fs::rename(new, node.dir.join("clock")).expect("the directory is writable");
}
