//! Three RabbitMQ nodes, whose quorum queues have a replica on each.

use crate::system::{Running, System};
use packhorse_test_support::{Link, Relay, Wait};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};
use tempfile::TempDir;

/// The address on which a node listens for the others while a relay has the same port on 127.0.0.1.
const BEHIND_RELAY: &str = "127.0.0.2";
/// The distances of a node's other ports from its first.
const DISTRIBUTION_PORT: u16 = 1;
const TLS_PORT: u16 = 5;

/// Environment variables for the peer's script.
type Settings = Vec<(&'static str, String)>;

pub(crate) const RABBITMQ: &str = "rabbitmq";

/// The index of the node that declares the queues, and therefore leads them. It cannot be the first
/// node, which runs the port mapper for all.
pub(crate) const LEADER: usize = 2;

pub(crate) struct RabbitCluster {
    /// Declared before `dirs`, so that the processes end before their files are removed.
    pub(crate) nodes: Vec<Running>,
    dirs: Vec<TempDir>,
    settings: Settings,
    link: Option<Link>,
    relays: Vec<Relay>,
}

/// Returns the variable of the peer's script that makes a node join `first`.
pub(crate) fn join_setting(first: &Running) -> Result<(&'static str, String), String> {
    let (_, port) = first
        .amqp
        .rsplit_once(':')
        .ok_or("the address of RabbitMQ has no port")?;
    Ok(("RABBITMQ_JOIN", port.into()))
}

/// Returns the TLS listener of a node that was given a certificate.
pub(crate) fn tls_address(node: &Running) -> Result<String, String> {
    let parsed = node.amqp.parse::<SocketAddr>();
    let mut address = parsed.map_err(|error| format!("{}: {error}", node.amqp))?;
    address.set_port(address.port() + TLS_PORT);
    Ok(address.to_string())
}

/// Starts a node in `dir`. With a link, the other nodes reach it through the relay that is returned.
pub(crate) fn start_node(
    system: &System,
    dir: &Path,
    mut settings: Settings,
    link: Option<&Link>,
) -> Result<(Running, Option<Relay>), String> {
    if link.is_some() {
        settings.push(("RABBITMQ_DIST_ADDRESS", BEHIND_RELAY.into()));
    }

    let (started, relay) = thread::scope(|scope| {
        let start = scope.spawn(|| system.start_with(dir, &[], &settings));
        let relay = link.map(|link| put_relay_before(dir, link));
        (start.join().expect("a start does not panic"), relay)
    });
    let (node, _) = started?;
    Ok((node, relay.transpose()?))
}

/// Puts a relay before the node that is starting in `dir`. It cannot be there earlier or later: the
/// node first checks that its port is free on all addresses, and then dials itself.
fn put_relay_before(dir: &Path, link: &Link) -> Result<Relay, String> {
    let port = Wait::up_to(Duration::from_secs(90)).until_some(|| {
        let text = fs::read_to_string(dir.join("data/port")).ok()?;
        let port = text.trim().parse::<u16>().ok()? + DISTRIBUTION_PORT;
        TcpStream::connect((BEHIND_RELAY, port)).ok()?;
        Some(port)
    });
    let port = port.ok_or("RabbitMQ does not listen for other nodes")?;

    let relay = Relay::unconnected(port, link);
    relay.redirect(format!("{BEHIND_RELAY}:{port}"));
    Ok(relay)
}

pub(crate) fn system() -> Result<System, String> {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers");
    System::peer(&scripts, RABBITMQ)
}

impl RabbitCluster {
    /// Starts the nodes in new directories below `parent`.
    pub(crate) fn start(parent: &Path) -> Result<RabbitCluster, String> {
        RabbitCluster::start_with(parent, Vec::new(), None)
    }

    /// As [`RabbitCluster::start`], with further settings, and a link between the nodes.
    pub(crate) fn start_with(
        parent: &Path,
        mut settings: Settings,
        link: Option<Link>,
    ) -> Result<RabbitCluster, String> {
        settings.push(("RABBITMQ_QUEUE", "quorum".into()));
        let mut cluster = RabbitCluster {
            nodes: Vec::new(),
            dirs: Vec::new(),
            settings,
            link,
            relays: Vec::new(),
        };

        for _ in 0..=LEADER {
            let dir = tempfile::tempdir_in(parent).map_err(|error| error.to_string())?;
            cluster.dirs.push(dir);
            cluster.start_next_node()?;
        }
        Ok(cluster)
    }

    fn start_next_node(&mut self) -> Result<(), String> {
        let mut settings = self.settings.clone();
        if let Some(first) = self.nodes.first() {
            settings.push(join_setting(first)?);
        }

        let dir = self.dirs[self.nodes.len()].path();
        let (node, relay) = start_node(&system()?, dir, settings, self.link.as_ref())?;
        self.nodes.push(node);
        self.relays.extend(relay);
        Ok(())
    }

    /// Kills the [`LEADER`] if it still runs, and starts it with its data. Other nodes lead the
    /// existing queues afterwards.
    pub(crate) fn restart_leader(&mut self) -> Result<(), String> {
        self.nodes.remove(LEADER).kill();
        self.start_next_node()
    }
}
