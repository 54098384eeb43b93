//! Three nodes behind a round-robin balancer for each protocol.

use crate::balancer::Balancer;
use crate::broker::{Broker, START_LIMIT, Source};
use packhorse_postgres::Postgres;
use packhorse_test_support::{Conditions, Link, Relay, ReservedPort, SlowFlush, Wait};
use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use tempfile::TempDir;

const NODES: [&str; 3] = ["a", "b", "c"];
const LISTENERS: [(&str, &str); 4] = [
    ("amqp", "PACKHORSE_AMQP__LISTEN"),
    ("openwire", "PACKHORSE_OPENWIRE__LISTEN"),
    ("stomp", "PACKHORSE_STOMP__LISTEN"),
    ("http", "PACKHORSE_HTTP__LISTEN"),
];

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Store {
    Journal,
    Postgres,
}

/// The store of a cluster, and its speed.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) store: Store,
    /// Without these, the nodes reach each other directly and their disks are not delayed.
    pub(crate) conditions: Option<Conditions>,
}

impl Setup {
    pub(crate) const JOURNAL: Setup = Setup {
        store: Store::Journal,
        conditions: None,
    };
}

/// The link and the disk of a slow cluster. Both are fast until [`Slowness::impose`].
struct Slowness {
    conditions: Conditions,
    link: Link,
    disk: SlowFlush,
    relays: Vec<Relay>,
    /// Holds the library that delays the flushes of journals.
    _dir: TempDir,
}

impl Slowness {
    fn prepare(conditions: Conditions, database: Option<&Postgres>) -> Result<Slowness, String> {
        let dir = TempDir::with_prefix("packhorse-interop-").map_err(|error| error.to_string())?;
        let disk = match database {
            Some(database) => {
                let disk = SlowFlush::build_for_postgres(database.dir())?;
                let (name, library) = disk.variable();
                database.stop();
                database.launch_with(&[(name, &library)]);
                disk
            }
            None => SlowFlush::build(dir.path())?,
        };

        Ok(Slowness {
            conditions,
            link: Link::default(),
            disk,
            relays: Vec::new(),
            _dir: dir,
        })
    }

    /// Returns an address that leads to a node over the link.
    fn add_relay(&mut self, node: SocketAddr) -> SocketAddr {
        let relay = Relay::to(node, &self.link);
        let address = relay.address();
        self.relays.push(relay);
        address
    }

    fn impose(&self) {
        self.conditions.impose(&self.link, &self.disk);
    }
}

/// The infrastructure around the nodes, which outlives their restarts.
pub(crate) struct Cluster {
    balancers: Vec<(&'static str, Balancer)>,
    _ports: [[ReservedPort; LISTENERS.len()]; NODES.len()],
    _database: Option<Postgres>,
    _slowness: Option<Slowness>,
}

impl Cluster {
    /// Returns when all nodes are ready and connected.
    pub(crate) fn start(
        binary: &Path,
        setup: Setup,
        environment: &[(&'static str, String)],
    ) -> Result<(Cluster, Vec<Broker>), String> {
        let database = if setup.store == Store::Postgres {
            Some(Postgres::start().ok_or("unavailable: there is no PostgreSQL on this machine")?)
        } else {
            None
        };
        let ports = NODES.map(|_| LISTENERS.map(|_| ReservedPort::any()));

        let prepare = |conditions| Slowness::prepare(conditions, database.as_ref());
        let mut slowness = setup.conditions.map(prepare).transpose()?;
        let advertised = ports.each_ref().map(|ports| match &mut slowness {
            Some(slowness) => slowness.add_relay(ports[0].address()),
            None => ports[0].address(),
        });

        let mut membership = match &database {
            Some(database) => vec![("PACKHORSE_STORE__URL", database.url())],
            None => vec![
                ("PACKHORSE_CLUSTER__NAME", "interop".into()),
                ("PACKHORSE_CLUSTER__SECRET", "a-secret-for-tests".into()),
                ("PACKHORSE_CLUSTER__ALLOW_QUORUM_QUEUES", "true".into()),
                ("PACKHORSE_CLUSTER__JOIN", advertised[0].to_string()),
            ],
        };
        if let Some(slowness) = &slowness
            && database.is_none()
        {
            membership.push(slowness.disk.variable());
            membership.push(("PACKHORSE_DATA__IO", "threads".into()));
        }

        let mut nodes = Vec::new();
        for ((name, ports), advertised) in NODES.into_iter().zip(&ports).zip(advertised) {
            let mut settings = [environment, &membership].concat();
            settings.push(("PACKHORSE_BROKER__NAME", name.into()));
            settings.push(("PACKHORSE_CLUSTER__ADVERTISE", advertised.to_string()));
            for ((_, variable), port) in LISTENERS.into_iter().zip(ports) {
                settings.push((variable, port.address().to_string()));
            }

            let source = Source::Binary(binary.into());
            nodes.push(Broker::start_with(&source, settings)?);
        }

        await_formation(&nodes)?;
        if let Some(slowness) = &slowness {
            slowness.impose();
        }

        let mut balancers = Vec::new();
        for (index, (scheme, _)) in LISTENERS.into_iter().enumerate() {
            let mut targets = Vec::from_iter(ports.iter().map(|ports| ports[index].address()));
            // The first clients of two protocols must not meet on one node.
            targets.rotate_left(index % NODES.len());
            let balancer =
                Balancer::start(targets).map_err(|error| format!("balancer: {error}"))?;
            balancers.push((scheme, balancer));
        }

        let cluster = Cluster {
            balancers,
            _ports: ports,
            _database: database,
            _slowness: slowness,
        };
        Ok((cluster, nodes))
    }

    pub(crate) fn listener(&self, scheme: &str) -> Result<SocketAddr, String> {
        let found = self.balancers.iter().find(|(name, _)| *name == scheme);
        found
            .map(|(_, balancer)| balancer.address)
            .ok_or_else(|| format!("unavailable: no balancer for {scheme}"))
    }
}

/// Runs an action on all nodes concurrently.
pub(crate) fn on_all_at_once(
    nodes: &mut [Broker],
    action: fn(&mut Broker) -> Result<(), String>,
) -> Result<(), String> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(
            nodes
                .iter_mut()
                .map(|node| scope.spawn(move || action(node))),
        );
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the action does not panic"))
    })
}

/// Returns when these nodes are ready and connected to each other.
pub(crate) fn await_formation(nodes: &[Broker]) -> Result<(), String> {
    nodes
        .iter()
        .try_for_each(|node| await_peers(node, nodes.len() - 1))
}

fn await_peers(node: &Broker, count: usize) -> Result<(), String> {
    let mut status = serde_json::Value::Null;
    let has_formed = Wait::up_to(START_LIMIT)
        .every_ms(20)
        .try_until::<String>(|| {
            (_, status) = node.get("/api/v1/cluster")?.unwrap_or_default();
            let peers = status["peers"].as_array().into_iter().flatten();
            let connected = peers.filter(|peer| peer["state"] == "up").count();
            Ok(connected == count && matches!(node.get("/readyz")?, Some((200, _))))
        })?;

    if !has_formed {
        return Err(format!(
            "the cluster has not formed: {status}\n{}",
            node.log_tail()
        ));
    }
    Ok(())
}
