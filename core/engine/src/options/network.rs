//! Definitions of bridges and of the cluster, as plain data.

use crate::config::{ConfigError, check_range, invalid};
use packhorse_lane::wire::Patterns;
use packhorse_model::{Pattern, QueueName, SortedSet};
use packhorse_store::OtherNode;
use std::fmt;

/// Maximum number of include or exclude patterns of one bridge.
const MAX_PATTERNS: u64 = 10_000;
const DAY_MS: u64 = 86_400_000;

/// What a broker needs to detect that its store was restored from a backup. After a restore, it
/// runs no bridges and may stay out of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// The id of the backup that the data directory was created from. If the store has not seen
    /// this id before, it has just been restored.
    pub backup: Option<String>,
    /// Identifies the database that holds the store. If this changes, the store has been restored.
    pub database: Option<String>,
    /// Identifies the machine and the addresses of this node. A restored node rejoins its cluster
    /// by itself only if they are the same as when it last ran.
    pub site: Option<String>,
    /// The id of a restore. By setting it, an operator allows the node to rejoin its cluster after
    /// that restore, although `site` has changed.
    pub rejoin: String,
}

/// A password or shared secret. `Debug` hides it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret as plain text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A host name or IP address, and a port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// An IPv6 address has no brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl HostPort {
    /// Creates an address.
    pub fn new(host: impl Into<String>, port: u16) -> HostPort {
        HostPort {
            host: host.into(),
            port,
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostPort { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

/// TLS settings of an outgoing connection. The files are PEM, and are read again for each attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DialTls {
    /// The authorities to trust. `None` means those of the system.
    pub ca_file: Option<String>,
    /// The client certificate.
    pub cert_file: Option<String>,
    /// The key of the client certificate.
    pub key_file: Option<String>,
}

/// When a bridge forwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BridgeMode {
    /// Whenever the destination has capacity.
    #[default]
    Static,
    /// Only as far as consumers at the destination have credit.
    Dynamic,
}

/// Which way messages move, seen from the broker that defines the bridge and dials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BridgeDirection {
    /// To the peer.
    #[default]
    Push,
    /// From the peer.
    Pull,
    /// Both ways.
    Both,
}

/// What a bridge speaks to its peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BridgeProtocol {
    /// Lanes if the peer offers them, otherwise plain AMQP 1.0.
    #[default]
    Auto,
    /// Lanes, which deliver exactly once. Other peers are refused.
    Lanes,
    /// Plain AMQP 1.0, which delivers at least once.
    Amqp,
}

macro_rules! keywords {
    ($name:ident { $($variant:ident = $word:literal),+ }) => {
        impl $name {
            /// All values.
            pub const ALL: &[$name] = &[$($name::$variant),+];

            /// Returns the keyword for configuration and API.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word),+ }
            }

            /// Parses a keyword, ignoring case.
            pub fn parse(word: &str) -> Option<$name> {
                $name::ALL.iter().copied().find(|value| value.as_str().eq_ignore_ascii_case(word))
            }
        }
    };
}

keywords!(BridgeMode { Static = "static", Dynamic = "dynamic" });
keywords!(BridgeDirection { Push = "push", Pull = "pull", Both = "both" });
keywords!(BridgeProtocol { Auto = "auto", Lanes = "lanes", Amqp = "amqp" });

/// The definition of a bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// The bridge's name, which is unique on this broker.
    pub name: String,
    /// The peer's AMQP listener. The host is resolved for each attempt.
    pub peer: HostPort,
    /// Further addresses of the same peer, such as the other members of its replica set. After a
    /// failure, the bridge tries the next one.
    pub other_addresses: Vec<HostPort>,
    /// The TLS settings. `None` means plain TCP.
    pub tls: Option<DialTls>,
    /// The user to log in as. Without one, the bridge uses its client certificate or is anonymous.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// Patterns of the queues to forward.
    pub include: Vec<String>,
    /// Patterns of queues to leave out, which take precedence.
    pub exclude: Vec<String>,
    /// When to forward.
    pub mode: BridgeMode,
    /// Which way to forward.
    pub direction: BridgeDirection,
    /// The protocol to use with the peer.
    pub protocol: BridgeProtocol,
    /// How many hops from its first broker this bridge may take a message.
    pub max_hops: u8,
    /// Maximum unconfirmed messages per queue.
    pub window: u32,
    /// For a dynamic bridge: whether a queue forwards messages only once its local consumers have
    /// lagged for 100 ms.
    pub prefer_local: bool,
    /// Plain AMQP only: what precedes a queue's name in the peer's addresses. `None` chooses by the
    /// peer's product.
    pub address_prefix: Option<String>,
    /// The `hostname` in the `open` frame, by which some brokers select a virtual host. `None`
    /// means the peer's host.
    pub hostname: Option<String>,
    /// A disabled bridge is kept but does not connect.
    pub enabled: bool,
}

impl Default for Bridge {
    fn default() -> Bridge {
        Bridge::new("", HostPort::default())
    }
}

impl Bridge {
    /// The most addresses that a peer can have.
    pub const MAX_ADDRESSES: u64 = 8;
    /// The highest valid [`Bridge::max_hops`].
    pub const MAX_HOPS: u8 = 16;
    /// The highest valid [`Bridge::window`].
    pub const MAX_WINDOW: u32 = 65_536;

    /// Returns a static push bridge that includes no queue yet.
    pub fn new(name: impl Into<String>, peer: HostPort) -> Bridge {
        Bridge {
            name: name.into(),
            peer,
            other_addresses: Vec::new(),
            tls: None,
            user: None,
            password: None,
            include: Vec::new(),
            exclude: Vec::new(),
            mode: BridgeMode::default(),
            direction: BridgeDirection::default(),
            protocol: BridgeProtocol::default(),
            max_hops: 8,
            window: 16_384,
            prefer_local: true,
            address_prefix: None,
            hostname: None,
            enabled: true,
        }
    }

    /// Returns all addresses of the peer.
    pub fn addresses(&self) -> impl Iterator<Item = &HostPort> {
        std::iter::once(&self.peer).chain(&self.other_addresses)
    }

    /// Returns all addresses of the peer, separated by commas.
    pub fn address_list(&self) -> String {
        Vec::from_iter(self.addresses().map(HostPort::to_string)).join(",")
    }

    /// Checks every field.
    pub fn check(&self) -> Result<(), ConfigError> {
        check_name("bridge.name", &self.name)?;
        for address in self.addresses() {
            check_address("bridge.peer", address)?;
        }
        check_range(
            "the number of addresses in bridge.peer",
            self.addresses().count() as u64,
            1..=Bridge::MAX_ADDRESSES,
        )?;
        check_patterns("bridge.include", &self.include, 1)?;
        check_patterns("bridge.exclude", &self.exclude, 0)?;

        if self.password.is_some() && self.user.is_none() {
            return Err(invalid(
                "bridge.user",
                "\"\"",
                "must be given together with a password",
            ));
        }
        check_range(
            "bridge.max_hops",
            self.max_hops.into(),
            1..=Bridge::MAX_HOPS.into(),
        )?;
        check_range(
            "bridge.window",
            self.window.into(),
            1..=Bridge::MAX_WINDOW.into(),
        )
    }
}

/// Which connections between nodes must be encrypted. Without [`Cluster::tls`], the shell uses TLS
/// without certificates for them, and reports its [`binding`](crate::io::Endpoint::binding).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// None.
    Optional,
    /// Those that leave the machine.
    BeyondLoopback,
    /// All.
    Always,
}

impl Encryption {
    /// Returns whether a connection must be encrypted.
    pub fn is_required(self, is_loopback: bool) -> bool {
        match self {
            Encryption::Optional => false,
            Encryption::BeyondLoopback => !is_loopback,
            Encryption::Always => true,
        }
    }
}

/// This node's membership of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's name, which must be the same on all nodes.
    pub name: String,
    /// The shared secret, which must be the same on all nodes. It is never sent.
    pub secret: Secret,
    /// The key for logins, which the shell derives from the secret. `None` means the secret itself.
    pub key: Option<Secret>,
    /// Which connections to and from other nodes must be encrypted.
    pub encryption: Encryption,
    /// The nodes to contact in order to join. The list may include this node. A node starts the
    /// cluster alone only if it is the first in the list.
    pub seeds: Vec<HostPort>,
    /// Further nodes to dial, which share this node's database. Unlike seeds, they are not needed
    /// to join.
    pub discovered: Vec<HostPort>,
    /// The address at which other nodes reach this one. If the host is empty, they use the address
    /// that this node connects from. With `None`, they wait for this node to dial.
    pub advertise: Option<HostPort>,
    /// The TLS settings for connections to other nodes. With `None`, they go to plain listeners.
    pub tls: Option<DialTls>,
    /// Whether this node sends messages to consumers on other nodes.
    pub redistribute: bool,
    /// How long a queue keeps its messages after its consumers have left or fallen behind.
    pub redistribution_delay_ms: u64,
    /// How long a node without a log waits before it founds one. If it has lost its disk, its
    /// former peers dial it meanwhile.
    pub founding_delay_ms: u64,
    /// Whether Artemis Core clients learn the addresses of the other nodes, to fail over.
    pub core_failover: bool,
    /// The factor for the times after which a node counts as failed, and requests time out.
    pub time_scale: u64,
    /// How long the queues stay that may have consumers on a silent node.
    pub silent_node_grace_ms: u64,
    /// Whether a journal node creates quorum queues, although it does not replicate them.
    pub allow_quorum_queues: bool,
}

impl Cluster {
    /// Returns a cluster without seeds.
    pub fn new(name: impl Into<String>, secret: Secret) -> Cluster {
        Cluster {
            name: name.into(),
            secret,
            key: None,
            encryption: Encryption::Optional,
            seeds: Vec::new(),
            discovered: Vec::new(),
            advertise: None,
            tls: None,
            redistribute: true,
            redistribution_delay_ms: 100,
            founding_delay_ms: 1_200,
            core_failover: true,
            time_scale: 1,
            silent_node_grace_ms: 60_000,
            allow_quorum_queues: false,
        }
    }

    fn check(&self) -> Result<(), ConfigError> {
        check_name("cluster.name", &self.name)?;
        if self.secret.0.is_empty() {
            return Err(invalid(
                "cluster.secret",
                "\"\"",
                "must be set, to the same value on every node",
            ));
        }
        for seed in &self.seeds {
            check_address("cluster.join", seed)?;
        }
        check_range("cluster.time_scale", self.time_scale, 1..=10)?;
        check_range(
            "cluster.redistribution_delay_ms",
            self.redistribution_delay_ms,
            0..=DAY_MS,
        )
    }
}

/// Settings of all lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneOptions {
    /// How long a queue must be without active consumers before messages return to a broker that
    /// they came from.
    pub return_delay_ms: u64,
    /// The number of transfers after which a message moves on only to consumers whose demand has
    /// been stable for a while. This keeps it from bouncing between brokers.
    pub max_bounces: u8,
    /// How long to wait for a disconnected peer to confirm the messages sent to it. After that they
    /// are delivered here, possibly a second time. 0 waits until an operator abandons the peer.
    pub reclaim_after_ms: u64,
}

impl Default for LaneOptions {
    fn default() -> LaneOptions {
        LaneOptions {
            return_delay_ms: 1_000,
            max_bounces: 8,
            reclaim_after_ms: 0,
        }
    }
}

/// Everything about other brokers that comes from the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkOptions {
    /// Bridges of the configuration file. They take precedence over stored bridges of the same
    /// name.
    pub bridges: Vec<Bridge>,
    /// The cluster that this node belongs to. Its name there is
    /// [`crate::config::Config::broker_name`].
    pub cluster: Option<Cluster>,
    /// Settings of all lanes.
    pub lanes: LaneOptions,
    /// Where clients can connect when this broker is lost, best first.
    pub failover_servers: Vec<FailoverServer>,
    /// Set if the broker runs on a replica set. Its members are the failover servers.
    pub replica_set: Option<ReplicaSetOptions>,
    /// The plain listeners of this node's standbys, advertised or not.
    pub standbys: Vec<HostPort>,
    /// Whether a transaction that this node does not know may belong to another node; see
    /// [`crate::io::Forward`].
    pub shares_database: bool,
    /// Whether the shell follows the users in the catalog; see [`crate::command::UserCommand`].
    pub shares_users: bool,
    /// The other nodes that share this node's database. Messages are kept for their subscriptions,
    /// even if those nodes have never connected.
    pub other_nodes: Vec<OtherNode>,
    /// What lets the broker notice that its store was restored from a backup.
    pub restore: RestoreOptions,
}

/// How the members of a replica set are announced to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaSetOptions {
    /// No member is missing from [`NetworkOptions::failover_servers`].
    pub has_all_servers: bool,
    /// Like [`Cluster::core_failover`], but for all protocols.
    pub core_failover: bool,
}

/// The messaging protocol of a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// AMQP 1.0.
    #[default]
    Amqp10,
    /// The protocol of ActiveMQ Classic.
    OpenWire,
    /// STOMP 1.0 to 1.2.
    Stomp,
}

impl Protocol {
    /// Returns the name for messages to operators.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Amqp10 => "AMQP",
            Protocol::OpenWire => "OpenWire",
            Protocol::Stomp => "STOMP",
        }
    }
}

/// The listener of another broker, to which clients can fail over. A client is told only of the
/// listeners that match its own use of TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverServer {
    /// The listener's address.
    pub address: HostPort,
    /// Whether the listener uses TLS.
    pub tls: bool,
    /// A listener for AMQP also serves Core.
    pub protocol: Protocol,
    /// The member of a replica set that has the listener.
    pub member: Option<String>,
    /// An operator has set the address. Otherwise clients may be unable to reach it.
    pub is_advertised: bool,
}

impl FailoverServer {
    /// Describes an advertised AMQP listener with or without TLS.
    pub fn new(address: HostPort, tls: bool) -> FailoverServer {
        FailoverServer {
            address,
            tls,
            protocol: Protocol::Amqp10,
            member: None,
            is_advertised: true,
        }
    }
}

impl NetworkOptions {
    /// Returns whether another process can serve a client that loses this one.
    pub fn has_other_servers(&self) -> bool {
        self.cluster.is_some() || self.shares_database || self.replica_set.is_some()
    }

    /// Returns whether Core clients are told where to fail over.
    pub fn has_core_failover(&self) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_none_or(|cluster| cluster.core_failover)
            && self.replica_set.is_none_or(|set| set.core_failover)
    }

    /// Checks every setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        let mut names = SortedSet::default();
        for bridge in &self.bridges {
            bridge.check()?;
            if !names.insert(&bridge.name) {
                return Err(invalid(
                    "bridge.name",
                    format!("{:?}", bridge.name),
                    "must be unique",
                ));
            }
        }

        check_range(
            "lanes.return_delay_ms",
            self.lanes.return_delay_ms,
            0..=DAY_MS,
        )?;
        check_range("lanes.max_bounces", self.lanes.max_bounces.into(), 1..=200)?;
        check_range(
            "lanes.reclaim_after_ms",
            self.lanes.reclaim_after_ms,
            0..=365 * DAY_MS,
        )?;
        self.cluster.as_ref().map_or(Ok(()), Cluster::check)
    }
}

fn check_patterns(
    setting: &'static str,
    patterns: &[String],
    least: u64,
) -> Result<(), ConfigError> {
    let count = patterns.len() as u64;
    if !(least..=MAX_PATTERNS).contains(&count) {
        let rule =
            format!("must have {least} to {MAX_PATTERNS} patterns; \"#\" matches every queue");
        return Err(invalid(setting, format!("{count} patterns"), rule));
    }

    let wildcards = patterns
        .iter()
        .filter(|pattern| pattern.contains(['*', '#']))
        .count();
    if wildcards > Patterns::MAX_WILDCARDS {
        let value = format!("{wildcards} patterns with wildcards");
        let rule = format!("must have at most {} of them", Patterns::MAX_WILDCARDS);
        return Err(invalid(setting, value, rule));
    }

    for pattern in patterns {
        Pattern::new(pattern).map_err(|why| invalid(setting, format!("{pattern:?}"), why))?;
    }
    Ok(())
}

fn check_name(setting: &'static str, name: &str) -> Result<(), ConfigError> {
    QueueName::new(name)
        .map(drop)
        .map_err(|why| invalid(setting, format!("{name:?}"), why))
}

fn check_address(setting: &'static str, address: &HostPort) -> Result<(), ConfigError> {
    if address.port == 0 || QueueName::new(&address.host).is_err() {
        return Err(invalid(
            setting,
            format!("{:?}", address.to_string()),
            "must have a host and a port of 1 to 65535",
        ));
    }
    Ok(())
}
