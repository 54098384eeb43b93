//! Three nodes of Packhorse or RabbitMQ, whose connections to each other can cross a slow link.

use super::{Options, await_cluster, words};
use crate::rabbitmq::join_setting;
use crate::system::{Running, System};
use packhorse_test_support::{Link, Relay, Wait};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};
use tempfile::TempDir;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// The address on which RabbitMQ listens for its nodes while a relay has the same port on 127.0.0.1.
const BEHIND_RELAY: &str = "127.0.0.2";

#[derive(Default)]
pub(super) struct Cluster {
    /// Declared before `dirs`, so that the processes end before their files are removed.
    pub(super) nodes: Vec<Running>,
    dirs: Vec<TempDir>,
    relays: Vec<Relay>,
}

impl Cluster {
    pub(super) fn packhorse(options: &Options, link: Option<&Link>) -> Result<Cluster, String> {
        let mut cluster = Cluster::default();
        for name in NAMES {
            let mut arguments = words(&format!(
                "--node {name} --cluster bench --set cluster.secret=for-a-benchmark"
            ));
            if let Some(relay) = cluster.relays.first() {
                arguments.push(format!("--join={}", relay.address()));
            } else if let Some(first) = cluster.nodes.first() {
                arguments.push(format!("--join={}", first.amqp));
            }

            let relay = link.map(|link| Relay::unconnected(0, link));
            if let Some(relay) = &relay {
                arguments.push(format!("--advertise={}", relay.address()));
            }

            let binary = options.broker.clone();
            let dir = options.temporary()?;
            let (node, _) = System::Ours { binary, arguments }.start(dir.path(), &[])?;
            if let Some(relay) = relay {
                relay.redirect(&node.amqp);
                cluster.relays.push(relay);
            }
            cluster.add(node, dir);
        }

        cluster.nodes.iter().try_for_each(await_cluster)?;
        Ok(cluster)
    }

    /// Uses classic queues, which like ours have a replicated definition and their messages on one node.
    pub(super) fn rabbitmq(options: &Options, link: Option<&Link>) -> Result<Cluster, String> {
        let mut cluster = Cluster::default();
        let mut settings = vec![("RABBITMQ_QUEUE", "classic".into())];
        if link.is_some() {
            settings.push(("RABBITMQ_DIST_ADDRESS", BEHIND_RELAY.into()));
        }

        for index in 0..NAMES.len() {
            let system = System::Peer {
                script: options.peers.join("rabbitmq"),
                name: "rabbitmq".into(),
                settings: settings.clone(),
            };
            system.install()?;

            let dir = options.temporary()?;
            let (started, relay) = thread::scope(|scope| {
                let start = scope.spawn(|| system.start(dir.path(), &[]));
                let relay = link.map(|link| front_rabbitmq(dir.path(), link));
                (start.join().expect("a start does not panic"), relay)
            });
            let (node, _) = started?;
            cluster.relays.extend(relay.transpose()?);

            if index == 0 {
                settings.push(join_setting(&node)?);
            }
            cluster.add(node, dir);
        }
        Ok(cluster)
    }

    fn add(&mut self, node: Running, dir: TempDir) {
        self.nodes.push(node);
        self.dirs.push(dir);
    }

    /// Returns the index of the node of Packhorse that leads the log. No node may have been removed.
    pub(super) fn leader(&self) -> Result<usize, String> {
        let status = self.nodes[0].get("cluster")?;
        let leader = NAMES
            .iter()
            .position(|name| status["log"]["leader"] == *name);
        leader.ok_or_else(|| format!("there is no leader: {status}"))
    }
}

/// Puts a relay before the RabbitMQ node that is starting in `dir`. It cannot be there earlier or
/// later: the node first checks that its port is free on all addresses, and then dials itself.
fn front_rabbitmq(dir: &Path, link: &Link) -> Result<Relay, String> {
    let port = Wait::up_to(Duration::from_secs(90)).until_some(|| {
        let first_port: u16 = fs::read_to_string(dir.join("data/port"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        let port = first_port + 1;
        TcpStream::connect((BEHIND_RELAY, port)).ok()?;
        Some(port)
    });
    let port = port.ok_or("RabbitMQ does not listen for other nodes")?;

    let relay = Relay::unconnected(port, link);
    relay.redirect(format!("{BEHIND_RELAY}:{port}"));
    Ok(relay)
}
