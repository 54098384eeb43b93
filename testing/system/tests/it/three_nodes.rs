//! A cluster of three processes, whose disks and links can be slow.

pub(crate) use packhorse_test_support::Link;

use crate::common::{Broker, get, packhorse, serve};
use packhorse_test_support::{Relay, ReservedPort, SlowFlush, until};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
pub(crate) const A: usize = 0;
pub(crate) const B: usize = 1;
pub(crate) const C: usize = 2;

/// Three journal nodes, each of which lists all in `cluster.join`.
pub(crate) struct Site {
    dir: TempDir,
    ports: [ReservedPort; 3],
    /// The addresses at which the nodes reach each other.
    advertised: [SocketAddr; 3],
    relays: Option<[Relay; 3]>,
    /// Further flags of the nodes that start from now on.
    pub(crate) flags: Vec<&'static str>,
    /// A library that delays the flushes of the nodes that start from now on.
    slow_flush: Option<SlowFlush>,
}

impl Site {
    pub(crate) fn new() -> Site {
        let ports = NAMES.map(|_| ReservedPort::any());
        Site {
            dir: tempfile::tempdir().unwrap(),
            advertised: ports.each_ref().map(ReservedPort::address),
            ports,
            relays: None,
            flags: Vec::new(),
            slow_flush: None,
        }
    }

    /// Makes all traffic between the nodes cross a link. Clients connect directly.
    pub(crate) fn route_through(&mut self, link: &Link) {
        let relays = self
            .ports
            .each_ref()
            .map(|port| Relay::to(port.address(), link));
        self.advertised = relays.each_ref().map(Relay::address);
        self.relays = Some(relays);
    }

    /// Makes the nodes reach each other at fixed loopback ports, such as those that a fixture has stored.
    pub(crate) fn advertise_ports(&mut self, ports: [u16; 3]) {
        let relays = ports.map(|port| Relay::unconnected(port, &Link::default()));
        for (relay, port) in relays.iter().zip(&self.ports) {
            relay.redirect(port.address());
        }
        self.advertised = relays.each_ref().map(Relay::address);
        self.relays = Some(relays);
    }

    /// Adds `delay` to each flush of the nodes that start from now on.
    pub(crate) fn delay_flushes(&mut self, delay: Duration) {
        let build = || SlowFlush::build(self.dir.path()).unwrap();
        self.slow_flush.get_or_insert_with(build).set_delay(delay);
    }

    /// Returns the directory that has a folder for each node.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn home(&self, node: usize) -> PathBuf {
        self.dir.path().join(NAMES[node])
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.home(node).join("data")
    }

    pub(crate) fn start(&self, node: usize) -> Broker {
        let home = self.home(node);
        fs::create_dir_all(&home).unwrap();

        let address = self.ports[node].address().to_string();
        let advertised = self.advertised[node].to_string();
        let mut command = serve(&home, &["--listen", &address, "--advertise", &advertised]);
        command
            .args(&self.flags)
            .args(["--node", NAMES[node], "--cluster", "shop", "--shards", "1"])
            .arg("--set=cluster.secret=a secret of the cluster")
            .args([
                "--set=auth.admin_password=secret",
                "--set=auth.failure_delay_ms=0",
            ]);
        for address in self.advertised {
            command.arg(format!("--join={address}"));
        }
        if let Some(slow_flush) = &self.slow_flush {
            command
                .envs([slow_flush.variable()])
                .arg(SlowFlush::SERVE_ARGUMENT);
        }

        let ready_file = home.join("ready.json");
        command.arg("--ready-file").arg(&ready_file);
        Broker::spawn(&mut command, &ready_file)
    }

    pub(crate) fn start_all(&self) -> [Broker; 3] {
        thread::scope(|scope| {
            let starts = [A, B, C].map(|node| scope.spawn(move || self.start(node)));
            starts.map(|start| start.join().unwrap())
        })
    }

    pub(crate) fn form(&self) -> [Broker; 3] {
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
    pub(crate) fn rescue(&self, node: usize, broker: &Broker, line: &str) -> Output {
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

pub(crate) fn command_as(broker: &Broker, user: &str, line: &str) -> Command {
    let mut command = broker.command(&Vec::from_iter(line.split(' ')));
    command
        .env("PACKHORSE_USER", user)
        .env("PACKHORSE_PASSWORD", "secret");
    command
}

pub(crate) fn run_as(broker: &Broker, user: &str, line: &str) -> Output {
    command_as(broker, user, line).output().unwrap()
}

#[track_caller]
pub(crate) fn admin(broker: &Broker, line: &str) -> String {
    let output = run_as(broker, "admin", line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn is_ready(broker: &Broker) -> bool {
    get(&broker.url(), "/readyz")["status"] == "ready"
}

pub(crate) fn await_ready(broker: &Broker) {
    until("readiness", || is_ready(broker));
}
