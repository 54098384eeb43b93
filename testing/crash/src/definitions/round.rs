//! One cluster with its clients, and one fault after another.
//!
//! A slow round begins with a time without faults, in which no client may be refused or closed. A
//! backlog crosses the link between the nodes during that time, and another during each fault.

use super::Plan;
use super::backlog::Backlog;
use super::clients::Ports;
use super::cluster::Cluster;
use super::history::{LEASE_MS, LONGEST_LEASE_MS};
use super::messages::{DiskLoss, Messages};
use super::owners::{Claim, Owners};
use super::registers::Registers;
use super::relay::{Cut, NAMES};
use crate::Random;
use crate::transact::Figures;
use packhorse_postgres::Postgres;
use packhorse_test_support::{Conditions, Wait, pause};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

/// Longer than a node keeps its claims without the log.
const LONG_FAULT_MS: usize = 9_000;
/// The same on slow disks and links, where claims last longer.
const SLOW_LONG_FAULT_MS: usize = 15_000;
/// Short faults end on either side of an election and of a lease.
const SHORT_FAULT_MS: usize = 4_000;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(90);
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(120);
/// The least time for which a slow round runs without faults.
const CALM_TIME: Duration = Duration::from_secs(30);
/// At 20 Mbit/s, these take 15 s and 5 s.
const CALM_BACKLOG_BYTES: usize = 37_000_000;
const FAULT_BACKLOG_BYTES: usize = 12_000_000;
/// Beyond this flush time the disk is slower than the link, and backlogs shrink in proportion.
const DISK_BOUND_FLUSH: Duration = Duration::from_millis(200);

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
    pub(super) ports: Arc<[Ports; 3]>,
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
    let cluster = prepare(dir, plan);
    let scene = Scene {
        ports: Arc::clone(&cluster.ports),
        origin: Instant::now(),
        victim: Mutex::default(),
        has_ended: false.into(),
    };
    let clients = Clients::default();

    let mut injector = FaultInjector {
        scene: &scene,
        cluster,
        conditions: plan.is_slow.then(|| Conditions::of_seed(plan.seed)),
        losses: Vec::new(),
        random: Random::new(plan.seed),
        timeline: File::create(dir.join("faults.txt")).expect("the directory is writable"),
    };
    let mut figures = Figures::new(plan.seed);

    let outcome = thread::scope(|scope| {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            injector.start();
            clients.start(scope, &scene, &mut injector.random);
            if plan.is_slow {
                injector.check_slowness(dir, &mut figures);
            }
            for fault in injector.draw_faults(plan.faults as usize) {
                injector.inject(fault, &mut figures);
            }
        }));
        scene.has_ended.store(true, Ordering::Relaxed);
        outcome
    });

    let outcome = outcome.and_then(|()| {
        catch_unwind(AssertUnwindSafe(|| {
            injector.check_end(&clients, &mut figures)
        }))
    });
    if outcome.is_err() {
        figures
            .found
            .push(format!("stuck or ended early: {}", dir.display()));
    }

    drop(injector);
    let lease_ms = if plan.is_slow {
        LONGEST_LEASE_MS
    } else {
        LEASE_MS
    };
    clients.registers.check(dir, lease_ms, &mut figures);
    clients.owners.check(&mut figures);
    figures
}

fn prepare(dir: &Path, plan: Plan<'_>) -> Cluster {
    let mut cluster = Cluster::new(dir, plan.on_postgres);
    cluster.require_login();
    if plan.on_postgres {
        // A long fault outlasts the lease, so that the node is suspended and may be adopted.
        // The longer faults of a slow round outlast the default.
        if plan.is_slow {
            cluster.set("store.adopt_after_ms=10s");
        } else {
            cluster.set("store.lease_ms=5s");
            cluster.set("store.adopt_after_ms=3s");
        }
    }

    if plan.is_slow {
        cluster.install_slow_disk(dir);
        // The default. A new segment takes several flushes, so small ones would throttle a backlog.
        cluster.set("data.segment_bytes=64MiB");
    }

    for node in &mut cluster.nodes {
        node.binary = plan.binary.map(Path::to_owned);
    }
    cluster
}

/// A cluster that faults are injected into, with the record of what they did.
struct FaultInjector<'a> {
    scene: &'a Scene,
    cluster: Cluster,
    /// Present in a slow round.
    conditions: Option<Conditions>,
    losses: Vec<DiskLoss>,
    random: Random,
    timeline: File,
}

impl FaultInjector<'_> {
    fn start(&mut self) {
        self.cluster.start();

        self.cluster.nodes[0].until("the first definitions", || {
            Registers::prepare(&self.scene.ports[0]).is_some()
        });

        if let Some(conditions) = self.conditions {
            self.note(&conditions.to_string());
            self.cluster.slow_down(conditions);
        }
        self.take_refusals();
    }

    /// Returns a line for each refusal since the last call, in the order of time.
    fn take_refusals(&self) -> Vec<String> {
        let mut refusals = Vec::new();
        for (node, ports) in self.scene.ports.iter().enumerate() {
            for (time, text) in ports.refusals.take() {
                let at_ms = time.duration_since(self.scene.origin).as_millis();
                refusals.push((at_ms, format!("{at_ms} node {node}: {text}")));
            }
        }

        refusals.sort();
        refusals.into_iter().map(|(_, line)| line).collect()
    }

    /// Checks that slow links and disks alone make no node refuse or close a client.
    fn check_slowness(&mut self, dir: &Path, figures: &mut Figures) {
        let end = Instant::now() + CALM_TIME;
        // The first node has founded the cluster, and so leads its log.
        let backlog = self.start_backlog(0, 1, CALM_BACKLOG_BYTES);
        self.await_backlog(&backlog, figures);
        pause(end.saturating_duration_since(Instant::now()));

        let refusals = self.take_refusals();
        if let Some(first) = refusals.first() {
            fs::write(dir.join("refusals.txt"), refusals.join("\n") + "\n")
                .expect("the directory is writable");
            figures.found.push(format!(
                "refused: {} times without a fault, first at {first}",
                refusals.len()
            ));
        }
        assert!(self.cluster.delayed_flushes() > 0, "no flush was delayed");
    }

    fn start_backlog(&mut self, from: usize, to: usize, bytes: usize) -> Backlog {
        let flush = self.conditions.expect("the round is slow").flush;
        let share = DISK_BOUND_FLUSH.div_duration_f64(flush).min(1.0);
        let bytes = (bytes as f64 * share) as usize;

        let queue = format!("backlog-{}", self.scene.now_ms());
        let mut backlog = None;
        self.cluster.nodes[from].until("the confirms of a backlog", || {
            backlog = Backlog::publish(&self.scene.ports[from], &queue, bytes);
            backlog.is_some()
        });
        let backlog = backlog.expect("the wait has succeeded");

        self.note(&format!("{queue} goes from node {from} to node {to}"));
        backlog.consume(&self.scene.ports, to);
        backlog
    }

    fn await_backlog(&mut self, backlog: &Backlog, figures: &mut Figures) {
        if Wait::up_to(BACKLOG_TIMEOUT).until(|| backlog.missing() == 0) {
            self.note("the backlog has arrived");
            figures.count("backlogs", 1);
        } else {
            figures.found.push(format!(
                "loss: {} messages of a backlog have not arrived at {} ms",
                backlog.missing(),
                self.scene.now_ms()
            ));
        }
    }

    /// Returns up to ten faults in random order. Ten include every kind that the store has.
    fn draw_faults(&mut self, count: usize) -> Vec<Fault> {
        let mut deck = vec![
            Fault::Kill,
            Fault::Pause,
            Fault::Pause,
            Fault::Partition,
            Fault::ClockStep,
            Fault::Restore,
            Fault::Wipe,
        ];
        if self.cluster.database.is_some() {
            deck.extend([Fault::Isolation, Fault::Isolation, Fault::DatabaseCrash]);
        } else {
            deck.extend([Fault::Kill, Fault::Partition, Fault::Partition]);
        }

        (0..count)
            .map(|_| deck.swap_remove(self.random.below(deck.len())))
            .collect()
    }

    /// Applies a fault to a random node. In a slow round, a backlog is under way meanwhile.
    fn inject(&mut self, fault: Fault, figures: &mut Figures) {
        if self.conditions.is_none() {
            return figures.fault(self.disturb(fault));
        }

        let from = self.random.below(NAMES.len());
        let to = (from + 1 + self.random.below(NAMES.len() - 1)) % NAMES.len();
        let backlog = self.start_backlog(from, to, FAULT_BACKLOG_BYTES);

        let earlier_losses = self.losses.len();
        figures.fault(self.disturb(fault));

        let losses = &self.losses[earlier_losses..];
        if losses
            .iter()
            .all(|loss| loss.node != from && loss.node != to)
        {
            self.await_backlog(&backlog, figures);
        }
    }

    /// Applies a fault, ends it, and waits for the recovery. Returns its counter.
    fn disturb(&mut self, fault: Fault) -> &'static str {
        self.scene.rest(&mut self.random, 2_000);
        let index = self.random.below(NAMES.len());
        let duration = self.draw_duration(fault);

        self.note(&format!("{fault:?} of node {index} for {duration:?}"));
        *self.scene.victim.lock().unwrap() = Some(index);
        let counter = self.apply(fault, index, duration);

        self.note("ended");
        self.cluster.await_health();
        *self.scene.victim.lock().unwrap() = None;
        self.note("healthy");
        counter
    }

    fn draw_duration(&mut self, fault: Fault) -> Duration {
        let is_long = self.random.below(4) == 0;
        let is_pause = matches!(fault, Fault::Pause);
        let duration_ms = if self.conditions.is_some() && (is_long || is_pause) {
            SLOW_LONG_FAULT_MS
        } else if is_long {
            LONG_FAULT_MS
        } else {
            self.random.below(SHORT_FAULT_MS)
        };
        Duration::from_millis(duration_ms as u64)
    }

    fn note(&mut self, event: &str) {
        writeln!(self.timeline, "{} {event}", self.scene.now_ms()).expect("the file is writable");
    }

    fn apply(&mut self, fault: Fault, index: usize, duration: Duration) -> &'static str {
        let node = &mut self.cluster.nodes[index];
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
                self.cluster.partition(cut);
                pause(duration);
                self.cluster.heal();
                "partitions"
            }
            Fault::Isolation => {
                self.cluster.isolate(cut);
                pause(duration);
                self.cluster.heal();
                "partitions from the database too"
            }
            Fault::ClockStep => {
                // The clock stays wrong during the later faults.
                let offset = self.random.pick::<&str>(&["+30", "-30", "+1h", "-1h"]);
                self.cluster.set_clock(index, offset);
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
                let database = self
                    .cluster
                    .database
                    .as_ref()
                    .expect("drawn only with a database");
                database.crash();
                pause(duration);
                self.cluster.launch_database();
                "database crashes"
            }
        }
    }

    fn restore(&mut self, index: usize, age: Duration) {
        if let Some(database) = &self.cluster.database {
            restore_database(database, age);
            return self.cluster.launch_database();
        }

        let backup_ms = self.scene.now_ms();
        self.cluster.back_up(index);
        pause(age);

        self.cluster.wipe(index);
        self.record_loss(index, backup_ms);
        self.cluster.restore(index);
    }

    fn wipe(&mut self, index: usize) {
        let id = self.cluster.wipe(index);

        // The node of a database loses nothing with its machine. Another adopts it meanwhile.
        if let Some(database) = &self.cluster.database {
            let row = format!("FROM packhorse.node WHERE name = '{}'", NAMES[index]);
            let holder = || database.query(&format!("SELECT holder {row}"));
            let killed = holder();
            let wait = Wait::up_to(ADOPTION_TIMEOUT).every_ms(1_000);
            assert!(
                wait.until(|| holder() != killed),
                "node {index} is not adopted"
            );
            return self.cluster.nodes[index].start();
        }

        self.record_loss(index, 0);
        self.cluster.nodes[index].start();
        self.cluster.abandon((index + 1) % NAMES.len(), &id);
    }

    fn record_loss(&mut self, node: usize, from_ms: u64) {
        self.losses.push(DiskLoss {
            node,
            from_ms,
            until_ms: self.scene.now_ms(),
        });
    }

    /// Checks the cluster once its clients have left.
    fn check_end(&self, clients: &Clients, figures: &mut Figures) {
        self.cluster.nodes[0].until("the last reads", || clients.registers.read_all(self.scene));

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

/// Stops the database and replaces its files with a base backup of this age, recovered to the end of
/// its write-ahead log. An earlier point would rightly lose what was acknowledged.
fn restore_database(database: &Postgres, age: Duration) {
    let backup = database.replica();
    pause(age);
    database.stop();
    backup.promote();
    backup.stop();

    let data = database.dir().join("data");
    fs::remove_dir_all(&data).expect("the directory is writable");
    fs::rename(backup.dir().join("data"), data).expect("both are in one directory");
}
