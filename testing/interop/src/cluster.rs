//! Three nodes behind a round-robin balancer for each protocol.

use crate::balancer::Balancer;
use crate::broker::{Broker, START_LIMIT, Source};
use packhorse_postgres::Postgres;
use packhorse_test_support::{ReservedPort, Wait};
use std::net::SocketAddr;
use std::path::Path;
use std::thread;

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

/// What surrounds the nodes, and stays the same when one restarts.
pub(crate) struct Cluster {
    balancers: Vec<(&'static str, Balancer)>,
    _ports: [[ReservedPort; LISTENERS.len()]; NODES.len()],
    _database: Option<Postgres>,
}

impl Cluster {
    /// Returns when all nodes are ready and connected.
    pub(crate) fn start(
        binary: &Path,
        store: Store,
        environment: &[(&'static str, String)],
    ) -> Result<(Cluster, Vec<Broker>), String> {
        let start_database =
            || Postgres::start().ok_or("unavailable: there is no PostgreSQL on this machine");
        let database = (store == Store::Postgres)
            .then(start_database)
            .transpose()?;
        let ports = NODES.map(|_| LISTENERS.map(|_| ReservedPort::any()));
        let membership = match &database {
            Some(database) => vec![("PACKHORSE_STORE__URL", database.url())],
            None => vec![
                ("PACKHORSE_CLUSTER__NAME", "interop".into()),
                ("PACKHORSE_CLUSTER__SECRET", "a-secret-for-tests".into()),
                ("PACKHORSE_CLUSTER__JOIN", ports[0][0].address().to_string()),
            ],
        };
        let mut nodes = Vec::new();
        for (name, ports) in NODES.into_iter().zip(&ports) {
            let mut settings = [
                environment,
                &membership,
                &[("PACKHORSE_BROKER__NAME", name.into())],
            ]
            .concat();
            settings.extend(
                LISTENERS
                    .iter()
                    .zip(ports)
                    .map(|((_, key), port)| (*key, port.address().to_string())),
            );
            nodes.push(Broker::start_with(
                &Source::Binary(binary.into()),
                settings,
            )?);
        }
        await_formation(&nodes)?;
        let mut balancers = Vec::new();
        for (index, (scheme, _)) in LISTENERS.into_iter().enumerate() {
            let mut targets = Vec::from_iter(ports.iter().map(|ports| ports[index].address()));
            // The first clients of two protocols must not meet on one node.
            targets.rotate_left(index % NODES.len());
            balancers.push((
                scheme,
                Balancer::start(targets).map_err(|error| format!("balancer: {error}"))?,
            ));
        }
        Ok((
            Cluster {
                balancers,
                _ports: ports,
                _database: database,
            },
            nodes,
        ))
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
