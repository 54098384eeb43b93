//! Commands that list and close connections, sessions and links. Each shard answers for its own
//! connections.

use std::fmt;

/// A command about connections, sessions or links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCommand {
    /// Lists the matching connections, sessions or links in the order of their ids.
    List(ClientKind, ClientFilter),
    /// Closes the connection, session or link with this id, and gives the peer the string as the
    /// reason. The reply lists what was closed, and is empty if this shard did not have it.
    Close(ClientKind, ClientId, String),
}

/// What a [`ClientCommand`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// Connections.
    Connection,
    /// Sessions.
    Session,
    /// Links.
    Link,
}

/// Identifies a connection (`7`) or one of its sessions or links (`7-2`) until the process ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId {
    /// The connection.
    pub connection: u64,
    /// The session or link, counted from 1, or 0 for the connection itself.
    pub number: u32,
}

impl ClientId {
    /// Parses an id. The log's notation for a connection, `c7`, is accepted too.
    pub fn parse(text: &str) -> Option<ClientId> {
        let text = text.strip_prefix('c').unwrap_or(text);
        let (connection, number) = text.split_once('-').unwrap_or((text, "0"));
        Some(ClientId {
            connection: connection.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            0 => write!(f, "{}", self.connection),
            number => write!(f, "{}-{number}", self.connection),
        }
    }
}

/// Producers that wait because of one destination, or because of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The address of the full queue or topic, or `None` if the data disk is full.
    pub address: Option<String>,
    /// The links of the blocked producers. A connection that waits only for the reply to a commit
    /// is listed with its own id.
    pub links: Vec<ClientId>,
}

/// Selects connections, sessions or links. The default matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// Only those with one of these ids, unless it is empty.
    pub ids: Vec<ClientId>,
    /// Only those of this connection.
    pub connection: Option<u64>,
    /// Only those of this user.
    pub user: Option<String>,
    /// Only links of the queue with this name.
    pub queue: Option<String>,
    /// Only those with a higher id.
    pub after: Option<ClientId>,
    /// Maximum number of results.
    pub limit: Option<usize>,
}

/// A connection, a session or a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientReport {
    /// The id of the connection, session or link.
    pub id: ClientId,
    /// The connection itself, or the connection that the session or link belongs to.
    pub connection: ConnectionReport,
    /// The number of links of a connection or session.
    pub links: u64,
    /// The details of a link.
    pub link: Option<LinkReport>,
}

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionReport {
    /// The peer's network address.
    pub peer: String,
    /// The user name that the client logged in with.
    pub user: String,
    /// The name that the client gave itself.
    pub container: String,
    /// The virtual host, which is `/` for all protocols but AMQP 0-9-1.
    pub virtual_host: String,
    /// What the client says about itself, such as its product.
    pub properties: Vec<(String, String)>,
    /// The protocol's name.
    pub protocol: &'static str,
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// Milliseconds since the connection was opened.
    pub age_ms: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// Messages that the client has published.
    pub published_total: u64,
    /// Messages that were delivered to the client.
    pub delivered_total: u64,
}

/// One link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    /// The link's session.
    pub session: ClientId,
    /// The name that the client gave the link.
    pub name: String,
    /// What the peer does: `producer`, `consumer`, `browser` or `coordinator`.
    pub role: &'static str,
    /// The queue or topic. A coordinator and an anonymous producer have none.
    pub address: Option<String>,
    /// The queue that the link sends to or receives from.
    pub queue: Option<String>,
    /// A consumer's selector.
    pub selector: Option<String>,
    /// Messages that the sending end of the link may still send.
    pub credit: u64,
    /// Deliveries that wait for an acknowledgement or a confirm.
    pub unsettled: u64,
    /// Whether a consumer's messages count as acknowledged when they are sent.
    pub auto_ack: bool,
    /// The prefetch count of a consumer of AMQP 0-9-1, if it has one.
    pub prefetch: Option<u32>,
}
