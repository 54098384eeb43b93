//! Three RabbitMQ nodes, whose quorum queues have a replica on each.

use crate::system::{Running, System};
use std::path::Path;
use tempfile::TempDir;

pub(crate) const RABBITMQ: &str = "rabbitmq";

/// The index of the node that declares the queues, and therefore leads them. It cannot be the first
/// node, which runs the port mapper for all.
pub(crate) const LEADER: usize = 2;

pub(crate) struct RabbitCluster {
    /// Declared before `dirs`, so that the processes end before their files are removed.
    pub(crate) nodes: Vec<Running>,
    dirs: Vec<TempDir>,
}

/// Returns the variable of the peer's script that makes a node join `first`.
pub(crate) fn join_setting(first: &Running) -> Result<(&'static str, String), String> {
    let (_, port) = first
        .amqp
        .rsplit_once(':')
        .ok_or("the address of RabbitMQ has no port")?;
    Ok(("RABBITMQ_JOIN", port.into()))
}

pub(crate) fn system() -> Result<System, String> {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers");
    System::peer(&scripts, RABBITMQ)
}

impl RabbitCluster {
    /// Starts the nodes in new directories below `parent`.
    pub(crate) fn start(parent: &Path) -> Result<RabbitCluster, String> {
        let mut cluster = RabbitCluster {
            nodes: Vec::new(),
            dirs: Vec::new(),
        };

        for _ in 0..=LEADER {
            let dir = tempfile::tempdir_in(parent).map_err(|error| error.to_string())?;
            cluster.dirs.push(dir);
            cluster.start_next_node()?;
        }
        Ok(cluster)
    }

    fn start_next_node(&mut self) -> Result<(), String> {
        let mut settings = vec![("RABBITMQ_QUEUE", "quorum".into())];
        if let Some(first) = self.nodes.first() {
            settings.push(join_setting(first)?);
        }

        let dir = self.dirs[self.nodes.len()].path();
        let (node, _) = system()?.start_with(dir, &[], &settings)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Kills the [`LEADER`] if it still runs, and starts it with its data. Other nodes lead the
    /// existing queues afterwards.
    pub(crate) fn restart_leader(&mut self) -> Result<(), String> {
        self.nodes.remove(LEADER).kill();
        self.start_next_node()
    }
}
