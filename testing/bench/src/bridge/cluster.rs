//! Three nodes of Packhorse or RabbitMQ, whose connections to each other can cross a slow link.

use super::{Options, await_cluster, words};
use crate::rabbitmq::{join_setting, start_node};
use crate::system::{Running, System};
use packhorse_test_support::{Link, Relay};
use tempfile::TempDir;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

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
                "--node {name} --cluster bench --set cluster.secret=only-for-a-benchmark"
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
        let system = System::peer(&options.peers, "rabbitmq")?;
        system.install()?;

        for index in 0..NAMES.len() {
            let dir = options.temporary()?;
            let (node, relay) = start_node(&system, dir.path(), settings.clone(), link)?;
            cluster.relays.extend(relay);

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
