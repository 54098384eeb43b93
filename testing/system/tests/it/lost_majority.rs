//! Only an operator founds a cluster without a listed node, or continues one without its majority.

use crate::cluster_view::has;
use crate::common::{Broker, get, packhorse, serve};
use packhorse_test_support::{ReservedPort, pause, until};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["a", "b", "c"];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
/// Longer than an election, and than every wait of a founder.
const OBSERVATION: Duration = Duration::from_secs(10);

/// Three journal nodes, each of which lists all in `cluster.join`.
struct Site {
    dir: TempDir,
    ports: [ReservedPort; 3],
    /// A library that delays the flushes of the nodes that start from now on.
    slow_flush: Option<PathBuf>,
}

impl Site {
    fn new() -> Site {
        Site {
            dir: tempfile::tempdir().unwrap(),
            ports: NAMES.map(|_| ReservedPort::any()),
            slow_flush: None,
        }
    }

    fn home(&self, node: usize) -> PathBuf {
        self.dir.path().join(NAMES[node])
    }

    fn data(&self, node: usize) -> PathBuf {
        self.home(node).join("data")
    }

    fn start(&self, node: usize) -> Broker {
        let home = self.home(node);
        fs::create_dir_all(&home).unwrap();

        let address = self.ports[node].address().to_string();
        let mut command = serve(&home, &["--listen", &address, "--advertise", &address]);
        command
            .args(["--node", NAMES[node], "--cluster", "shop", "--shards", "1"])
            .arg("--set=cluster.secret=a secret of the cluster")
            .args([
                "--set=auth.admin_password=secret",
                "--set=auth.failure_delay_ms=0",
            ]);
        for port in &self.ports {
            command.arg(format!("--join={}", port.address()));
        }
        if let Some(library) = &self.slow_flush {
            command
                .env("LD_PRELOAD", library)
                .arg("--set=data.io=threads");
        }

        let ready_file = home.join("ready.json");
        command.arg("--ready-file").arg(&ready_file);
        Broker::spawn(&mut command, &ready_file)
    }

    fn start_all(&self) -> [Broker; 3] {
        thread::scope(|scope| {
            let starts = [A, B, C].map(|node| scope.spawn(move || self.start(node)));
            starts.map(|start| start.join().unwrap())
        })
    }

    fn form(&self) -> [Broker; 3] {
        let nodes = self.start_all();
        for node in &nodes {
            await_ready(node);
            until("the voters", || {
                admin(node, "cluster status").contains("voters: a, b, c")
            });
        }
        nodes
    }

    /// Runs a command on a node that accepts no earlier administrator.
    fn rescue(&self, node: usize, broker: &Broker, line: &str) -> Output {
        let password = self.dir.path().join("password");
        fs::write(&password, "secret").unwrap();
        packhorse()
            .args([
                "user",
                "add",
                "rescue",
                "--role=admin",
                "--password-stdin",
                "--data",
            ])
            .arg(self.data(node))
            .stdin(fs::File::open(password).unwrap())
            .output()
            .unwrap();

        until("the rescue user", || {
            run_as(broker, "rescue", "user list").status.success()
        });
        run_as(broker, "rescue", line)
    }
}

fn run_as(broker: &Broker, user: &str, line: &str) -> Output {
    broker
        .command(&Vec::from_iter(line.split(' ')))
        .env("PACKHORSE_USER", user)
        .env("PACKHORSE_PASSWORD", "secret")
        .output()
        .unwrap()
}

#[track_caller]
fn admin(broker: &Broker, line: &str) -> String {
    let output = run_as(broker, "admin", line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn is_ready(broker: &Broker) -> bool {
    get(&format!("http://{}", broker.http()), "/readyz")["status"] == "ready"
}

fn await_ready(broker: &Broker) {
    until("readiness", || is_ready(broker));
}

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

/// Returns a library that adds `delay` to each flush.
fn compile_slow_flush(dir: &Path, delay: Duration) -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/slow-flush/preload.c");
    let library = dir.join("slow-flush.so");
    let status = Command::new("cc")
        .arg(format!("-DDELAY_US={}", delay.as_micros()))
        .args(["-O2", "-shared", "-fPIC", source, "-ldl", "-o"])
        .arg(&library)
        .status();
    assert!(status.unwrap().success());
    library
}

#[test]
#[cfg(target_os = "linux")]
fn a_leader_is_elected_although_each_flush_takes_400_ms() {
    let mut site = Site::new();
    drop(site.form());
    site.slow_flush = Some(compile_slow_flush(
        site.dir.path(),
        Duration::from_millis(400),
    ));

    let mut nodes = Vec::from(site.start_all());
    let mut leader = None;
    until("a leader", || {
        let status = run_as(&nodes[A], "admin", "cluster status").stdout;
        let status = String::from_utf8_lossy(&status);
        leader = NAMES
            .iter()
            .position(|name| status.contains(&format!("leader: {name}\n")));
        leader.is_some()
    });

    nodes.remove(leader.unwrap()).kill();
    until("a change", || {
        run_as(&nodes[0], "admin", "policy set p --match # ttl=1h")
            .status
            .success()
    });
}
