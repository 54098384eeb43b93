//! Three nodes of Packhorse or RabbitMQ, whose connections to each other can cross a slow link.

use super::{Options, await_cluster, words};
use crate::system::{Running, System};
use packhorse_test_support::{Link, Relay};
use std::net::SocketAddr;
use tempfile::TempDir;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Where RabbitMQ listens for its nodes when a relay has the same port on 127.0.0.1.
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
            let address = cluster.add(options, &System::Ours { binary, arguments })?;
            if let Some(relay) = relay {
                relay.redirect(address);
                cluster.relays.push(relay);
            }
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
            let node = System::Peer {
                script: options.peers.join("rabbitmq"),
                name: "rabbitmq".into(),
                settings: settings.clone(),
            };
            let port = cluster.add(options, &node)?.port();
            if index == 0 {
                settings.push(("RABBITMQ_JOIN", port.to_string()));
            }

            // A node does not start if its port is taken on any address, so the relay comes second.
            if let Some(link) = link {
                let relay = Relay::unconnected(port + 1, link);
                relay.redirect(format!("{BEHIND_RELAY}:{}", port + 1));
                cluster.relays.push(relay);
            }
        }
        Ok(cluster)
    }

    /// Starts a node, and returns its address for clients.
    fn add(&mut self, options: &Options, system: &System) -> Result<SocketAddr, String> {
        let dir = options.temporary()?;
        let (node, _) = system.start(dir.path(), &[])?;
        let address = node.amqp.parse();
        let address = address.map_err(|error| format!("{}: {error}", node.amqp))?;

        self.nodes.push(node);
        self.dirs.push(dir);
        Ok(address)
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
