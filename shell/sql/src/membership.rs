//! Announces this process in the table `member`, and reads what it needs to know about the others.

use crate::connection::runtime;
use crate::lease::Silence;
use crate::{Connection, Database, Error, Lease, Param, other_nodes};
use packhorse_model::SortedMap;
use packhorse_store::OtherNode;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio_postgres::types::Type;
use uuid::Uuid;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the release in `member.version`. Nodes without it cannot share a cluster with this one.
const VERSION_SUFFIX: &str = "+lanes.10";

/// Lists the other nodes that are held by a process whose version lacks the suffix `$2`.
const OUTDATED_NODES: &str = "
    SELECT name FROM packhorse.member JOIN packhorse.node ON node.id = member.node AND node.holder = member.holder
    WHERE name <> $1 AND expires > clock_timestamp() AND strpos(member.version, $2) = 0
    ORDER BY name";

/// Inserts or refreshes this process's row, and removes old members and requests. A member with an
/// advertised address stays for a week, because it may come back.
const HEARTBEAT: &str = "
    WITH old_members AS (
        DELETE FROM packhorse.member WHERE process IN (
            SELECT process FROM packhorse.member
            WHERE process <> $1 AND clock_timestamp() - last_seen > CASE
                WHEN advertised AND (host, port, tls_port) IS DISTINCT FROM ($5, $6, $7) THEN interval '7 days'
                ELSE '1 minute' END
            FOR UPDATE SKIP LOCKED)),
    old_requests AS (DELETE FROM packhorse.request WHERE clock_timestamp() - sent > '1 minute')
    INSERT INTO packhorse.member (process, node, role, holder, host, port, tls_port, advertised, version)
    SELECT $1, id, $3, $4, coalesce(nullif($5, ''), host(inet_client_addr()), '127.0.0.1'), $6, $7, $8, $9
    FROM packhorse.node WHERE name = $2
    ON CONFLICT (process) DO UPDATE SET role = $3, holder = $4, last_seen = clock_timestamp()
    RETURNING set_config('synchronous_commit', 'off', true)";

/// Lists the other processes, those of this node first. A peer is the holder of another node.
const MEMBERS: &str = "
    SELECT host, port, tls_port, advertised, (name <> $2 AND member.holder = node.holder) IS TRUE AS is_peer,
        name = $2 AND NOT EXISTS (SELECT FROM packhorse.member AS own
            WHERE (own.process, own.host, own.port) = ($1, member.host, member.port)) AS is_standby
    FROM packhorse.member JOIN packhorse.node ON node.id = member.node
    WHERE process <> $1 AND role <> 'adopter' AND state = 'active' AND NOT (draining AND node.holder IS NULL)
        AND NOT EXISTS (SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'removed'))
    ORDER BY name <> $2, clock_timestamp() - last_seen > '1 minute', is_peer DESC,
        NOT advertised AND role <> 'standby', host, port";

/// Lists the other nodes that may need an adopter, with the expiry of their leases. A node that was
/// removed, or drained and stopped, needs no adopter.
const OTHER_NODES: &str = "
    SELECT name, expires FROM packhorse.node
    WHERE name <> $1 AND state = 'active' AND (holder IS NOT NULL OR NOT draining
        OR id = (SELECT outbox_node FROM packhorse.meta)
        OR packhorse.has_messages(node.id)
        OR EXISTS (SELECT FROM packhorse.prepared WHERE prepared.node = node.id))
        AND NOT EXISTS (SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'removed'))";

/// Lists the nodes that have started in the cluster (kind 20) and store its catalog (21 or 61).
const WITH_CATALOG: &str = "
    SELECT ARRAY(SELECT broker FROM packhorse.node
        WHERE EXISTS (SELECT FROM packhorse.definition WHERE definition.node = node.id AND kind = 20)
            AND (EXISTS (SELECT FROM packhorse.definition WHERE definition.node = node.id AND kind = 21)
                OR EXISTS (SELECT FROM packhorse.definition WHERE definition.node = node.id AND kind = 61)))";

/// Moves the outbox from a draining or sealed node to a running one.
const PASS_OUTBOX: &str = "
    UPDATE packhorse.meta SET outbox_node = $1
    WHERE NOT EXISTS (SELECT FROM packhorse.node WHERE id = outbox_node AND state = 'active' AND NOT draining
        AND NOT EXISTS (SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'removed')))";

/// Where a process accepts AMQP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddress {
    /// An empty host is announced as the address that the database sees.
    pub host: String,
    /// The port for plain TCP.
    pub port: Option<u16>,
    /// The port for TLS.
    pub tls_port: Option<u16>,
    /// Whether clients may be sent here.
    pub advertised: bool,
}

/// The other processes of a database, at one moment.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The secret with which nodes log in to each other.
    pub secret: String,
    /// Changes whenever the users do.
    pub users_revision: i64,
    /// The holders of other nodes.
    pub peers: Vec<MemberAddress>,
    /// Where clients can fail over to: this node's standbys first, including absent ones.
    pub alternates: Vec<MemberAddress>,
    /// The other processes of this node, including those that advertise no address.
    pub standbys: Vec<MemberAddress>,
    /// The subscriptions of the other nodes, also of those that are down, as of the last heartbeat.
    pub other_nodes: Vec<OtherNode>,
}

/// This process as a member of the cluster. Its methods block.
pub struct Membership {
    connection: Connection,
    runtime: Runtime,
    process: Uuid,
    name: String,
    address: Option<MemberAddress>,
    lease: Option<Lease>,
    /// When the last heartbeat was sent. `None` makes the next one due at once.
    announced: Option<Instant>,
    /// How long the lease of each other node has gone without renewal.
    silences: SortedMap<String, Silence>,
    other_nodes: Vec<OtherNode>,
}

impl Membership {
    /// Creates a member for the node `name`, without connecting. An adopter passes no `address`.
    pub fn new(
        database: &Database,
        name: &str,
        address: Option<MemberAddress>,
    ) -> Result<Membership, Error> {
        Ok(Membership {
            connection: Connection::for_heartbeats(database, "member"),
            runtime: runtime()?,
            process: Uuid::new_v4(),
            name: name.into(),
            address,
            lease: None,
            announced: None,
            silences: SortedMap::new(),
            other_nodes: Vec::new(),
        })
    }

    /// Announces this process as the holder from now on.
    pub fn set_lease(&mut self, lease: &Lease) {
        self.lease = Some(lease.clone());
        self.announced = None;
    }

    /// Sends a heartbeat if one is due, and reads the other members.
    pub fn poll(&mut self) -> Result<ClusterView, Error> {
        let is_heartbeat_due = self
            .announced
            .is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL);
        if is_heartbeat_due {
            self.read_other_nodes()?;
            self.announce()?;
        }

        let sql = "SELECT cluster_secret, revision FROM packhorse.meta, packhorse.users";
        let shared = self.runtime.block_on(self.connection.query_one(sql, &[]))?;
        let mut view = ClusterView {
            secret: shared.get(0),
            users_revision: shared.get(1),
            ..ClusterView::default()
        };
        view.other_nodes.clone_from(&self.other_nodes);
        self.add_members(&mut view)?;
        Ok(view)
    }

    /// Reads the subscriptions and virtual queues of the other nodes.
    fn read_other_nodes(&mut self) -> Result<(), Error> {
        // The catalog has a node's subscriptions, and also tells which of them have ended while the
        // node was down.
        let row = self
            .runtime
            .block_on(self.connection.query_one(WITH_CATALOG, &[]))?;
        let with_catalog: Vec<Uuid> = row.get(0);

        let sql = other_nodes::query("name <> $1", "broker <> ALL ($2)");
        let params: [Param<'_>; 2] = [(&self.name, Type::TEXT), (&with_catalog, Type::UUID_ARRAY)];
        let rows = self
            .runtime
            .block_on(self.connection.query(&sql, &params))?;

        self.other_nodes = other_nodes::parse(&rows);
        for node in &mut self.other_nodes {
            if with_catalog.contains(&Uuid::from_bytes(node.broker.0)) {
                node.virtual_queues.clear();
            }
        }
        Ok(())
    }

    /// Adds the other processes to `view`, as peers and as alternates.
    fn add_members(&mut self, view: &mut ClusterView) -> Result<(), Error> {
        let params: [Param<'_>; 2] = [(&self.process, Type::UUID), (&self.name, Type::TEXT)];
        let members = self
            .runtime
            .block_on(self.connection.query(MEMBERS, &params))?;

        for row in members {
            let port = |column| row.get::<_, Option<i32>>(column)?.try_into().ok();
            let address = MemberAddress {
                host: row.get("host"),
                port: port("port"),
                tls_port: port("tls_port"),
                advertised: row.get("advertised"),
            };

            if row.get("is_peer") {
                view.peers.push(address.clone());
            }
            if row.get("is_standby") && !view.standbys.contains(&address) {
                view.standbys.push(address.clone());
            }
            if address.advertised
                && self.address.as_ref() != Some(&address)
                && !view.alternates.contains(&address)
            {
                view.alternates.push(address);
            }
        }
        Ok(())
    }

    /// Sends a heartbeat.
    fn announce(&mut self) -> Result<(), Error> {
        let role = match (&self.address, &self.lease) {
            (None, _) => "adopter",
            (_, Some(_)) => "holder",
            (_, None) => "standby",
        };
        let MemberAddress {
            host,
            port,
            tls_port,
            advertised,
        } = self.address.clone().unwrap_or_default();
        let version = format!("{}{VERSION_SUFFIX}", packhorse_model::broker_version!());
        let params: [Param<'_>; 9] = [
            (&self.process, Type::UUID),
            (&self.name, Type::TEXT),
            (&role, Type::TEXT),
            (&self.lease.as_ref().map(Lease::holder), Type::UUID),
            (&host, Type::TEXT),
            (&port.map(i32::from), Type::INT4),
            (&tls_port.map(i32::from), Type::INT4),
            (&advertised, Type::BOOL),
            (&version, Type::TEXT),
        ];

        self.runtime
            .block_on(self.connection.query(HEARTBEAT, &params))?;
        self.announced = Some(Instant::now());
        Ok(())
    }

    /// Returns the other nodes that are running version 0.3.0 or earlier. The schema keeps further ones
    /// from starting.
    pub fn outdated_nodes(&mut self) -> Result<Vec<String>, Error> {
        let params: [Param<'_>; _] = [(&self.name, Type::TEXT), (&VERSION_SUFFIX, Type::TEXT)];
        let nodes = self
            .runtime
            .block_on(self.connection.query(OUTDATED_NODES, &params))?;
        Ok(nodes.iter().map(|row| row.get("name")).collect())
    }

    /// Returns the nodes whose leases have been silent for `after`. Each is reported again after
    /// another such period.
    pub fn orphans(&mut self, after: Duration) -> Result<Vec<String>, Error> {
        let mut previous = std::mem::take(&mut self.silences);
        let params: [Param<'_>; _] = [(&self.name, Type::TEXT)];
        let nodes = self
            .runtime
            .block_on(self.connection.query(OTHER_NODES, &params))?;

        let mut orphans = Vec::new();
        for row in nodes {
            let name: String = row.get("name");
            let mut silence = previous.remove(&name).unwrap_or_default();
            if silence.observe(row.get("expires")) >= after {
                orphans.push(name);
            } else {
                self.silences.insert(name, silence);
            }
        }
        Ok(orphans)
    }

    /// Records whether the held node is draining. If it is not, it takes the outbox from a node
    /// that is.
    pub fn set_draining(&mut self, draining: bool) -> Result<(), Error> {
        let Some(lease) = &self.lease else {
            return Ok(());
        };

        self.runtime.block_on(async {
            let record =
                "UPDATE packhorse.node SET draining = $2 WHERE holder = $1 AND draining <> $2";
            let params: [Param<'_>; _] = [(&lease.holder(), Type::UUID), (&draining, Type::BOOL)];
            self.connection.query(record, &params).await?;

            if !draining {
                self.connection
                    .query(PASS_OUTBOX, &[(&lease.node(), Type::INT4)])
                    .await?;
            }
            Ok(())
        })
    }
}
