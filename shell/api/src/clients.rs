//! Connections, sessions and links.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Who is at the other end of a connection.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Client {
    /// Its network address.
    pub peer: String,
    pub user: String,
    /// The name that it gave itself: the AMQP container id or JMS client id.
    pub container: String,
}

/// Whether a connection or link has a blocked producer.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BlockedState {
    /// Whether a producer waits because its destination or the data disk is full.
    pub blocked: bool,
    /// The full queues and topics that it waits for.
    pub blocked_by: BTreeSet<String>,
}

/// A connection of a client or another broker.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Connection {
    pub id: String,
    #[serde(flatten)]
    pub client: Client,
    pub protocol: String,
    /// The virtual host.
    pub vhost: Option<String>,
    /// The first 16 text properties of the client, such as `product`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// Whether it was accepted over TLS.
    pub encrypted: bool,
    pub age_ms: u64,
    pub sessions: u64,
    /// Messages that it has published.
    pub published_total: u64,
    /// Messages that were delivered to it, including redeliveries.
    pub delivered_total: u64,
    pub links: u64,
    #[serde(flatten)]
    pub blocked: BlockedState,
}

/// An AMQP session.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Session {
    pub id: String,
    pub connection: String,
    #[serde(flatten)]
    pub client: Client,
    pub links: u64,
}

/// A producer, a consumer, a browser or a transaction coordinator.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Link {
    pub id: String,
    pub connection: String,
    pub session: String,
    #[serde(flatten)]
    pub client: Client,
    pub name: String,
    /// `producer`, `consumer`, `browser` or `coordinator`.
    pub role: String,
    /// The queue or topic; null for a coordinator or an anonymous producer.
    pub address: Option<String>,
    /// The queue or subscription that it sends to or receives from.
    pub queue: Option<String>,
    pub selector: Option<String>,
    /// Messages that the link's sender may still send.
    pub credit: u64,
    /// Deliveries that wait for an acknowledgement or a confirm.
    pub unsettled: u64,
    /// Whether a consumer's messages count as acknowledged when they are sent; omitted if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_ack: bool,
    /// The prefetch count of a consumer of AMQP 0-9-1; omitted if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<u32>,
    #[serde(flatten)]
    pub blocked: BlockedState,
}

/// One page of connections.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConnectionPage {
    pub connections: Vec<Connection>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// One page of sessions.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SessionPage {
    pub sessions: Vec<Session>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// One page of links.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LinkPage {
    pub links: Vec<Link>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

responses!(
    Connection,
    Session,
    Link,
    ConnectionPage,
    SessionPage,
    LinkPage
);
pages!(ConnectionPage.connections: Connection, SessionPage.sessions: Session, LinkPage.links: Link);
