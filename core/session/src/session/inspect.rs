//! A connection, its sessions and its links as operators see them.

use super::{Pump, Session};
use crate::links::{Broker, Producer};
use packhorse_engine::command::{
    ClientFilter, ClientId, ClientReport, ConnectionReport, LinkReport,
};
use packhorse_model::sort_by_key;

const KEPT_PROPERTIES: usize = 16;

/// The first few properties that a client has stated, shortened for reports. Users with the viewer
/// role can see them.
#[derive(Default)]
pub struct ClientProperties(Box<[(String, String)]>);

impl<'a, V: AsRef<str>> FromIterator<(&'a str, V)> for ClientProperties {
    fn from_iter<I: IntoIterator<Item = (&'a str, V)>>(all: I) -> ClientProperties {
        let kept = all.into_iter().take(KEPT_PROPERTIES);
        ClientProperties(
            kept.map(|(name, value)| (clip(name).into(), clip(value.as_ref()).into()))
                .collect(),
        )
    }
}

/// The connection itself, one of its sessions or one of its links.
pub struct Part<'a> {
    /// Unique within the connection, whose own number is 0.
    pub number: u32,
    /// How many links belong to a connection or a session.
    pub links: usize,
    /// Set if the part is a link.
    pub link: Option<LinkPart<'a>>,
}

/// What only the front end knows about a link.
pub struct LinkPart<'a> {
    /// The link's role and state.
    pub end: LinkEnd<'a>,
    /// The number of its session.
    pub session: u32,
    /// The link's name.
    pub name: String,
    /// The link's remaining credit.
    pub credit: u32,
}

/// The broker's end of a link, for a report.
pub enum LinkEnd<'a> {
    /// A producer, and the number of confirms that the peer waits for.
    Producer(&'a Producer, u32),
    /// The client receives messages.
    Consumer(&'a Pump),
    /// A consumer whose front end acknowledges for it, or limits its unacknowledged messages.
    LimitedConsumer {
        /// Sends the messages.
        pump: &'a Pump,
        /// Whether the front end acknowledges each message that it sends.
        auto_ack: bool,
        /// The maximum of unacknowledged messages.
        prefetch: Option<u32>,
    },
    /// The client controls transactions.
    Coordinator,
}

impl Session {
    /// Returns reports on the `parts` that match, in the order of their ids.
    pub fn describe_parts<'a>(
        &'a self,
        broker: &'a Broker<'_>,
        protocol: &'static str,
        sessions: usize,
        mut parts: Vec<Part<'a>>,
        filter: &'a ClientFilter,
    ) -> impl Iterator<Item = ClientReport> {
        let matches_user = filter
            .user
            .as_deref()
            .is_none_or(|user| user == self.peer.user.name());
        parts.retain(|part| {
            let id = self.part_id(part.number);
            let is_selected = filter.ids.is_empty() || filter.ids.contains(&id);
            matches_user && is_selected && filter.after < Some(id)
        });
        sort_by_key(&mut parts, |part| part.number);

        parts.into_iter().filter_map(move |part| {
            let link = part.link.map(|link| self.describe_link(broker, link));
            if let Some(link) = &link
                && filter.queue.is_some()
                && link.queue != filter.queue
            {
                return None;
            }

            Some(ClientReport {
                id: self.part_id(part.number),
                connection: self.describe_connection(broker, protocol, sessions),
                links: part.links as u64,
                link,
            })
        })
    }

    fn part_id(&self, number: u32) -> ClientId {
        ClientId {
            number,
            ..self.peer.origin.id()
        }
    }

    fn describe_link(&self, broker: &Broker<'_>, link: LinkPart<'_>) -> LinkReport {
        let mut report = match link.end {
            LinkEnd::Producer(producer, unconfirmed) => {
                let mut report = broker.producer_report(producer);
                report.unsettled = unconfirmed.into();
                report
            }
            LinkEnd::Consumer(pump) => pump.consumer.consumer_report(broker),
            LinkEnd::LimitedConsumer {
                pump,
                auto_ack,
                prefetch,
            } => {
                let mut report = pump.consumer.consumer_report(broker);
                report.auto_ack = auto_ack;
                report.prefetch = prefetch;
                report
            }
            LinkEnd::Coordinator => LinkReport {
                role: "coordinator",
                ..LinkReport::default()
            },
        };

        report.session = self.part_id(link.session);
        report.name = link.name;
        report.credit = link.credit.into();
        report
    }

    fn describe_connection(
        &self,
        broker: &Broker<'_>,
        protocol: &'static str,
        sessions: usize,
    ) -> ConnectionReport {
        let peer = &self.peer;
        ConnectionReport {
            protocol,
            peer: peer.address.to_string(),
            user: clip(peer.user.name()).into(),
            container: clip(&peer.client_id).into(),
            properties: peer.properties.0.to_vec(),
            virtual_host: packhorse_model::Host::of(&peer.host_prefix).name().into(),
            encrypted: self.is_encrypted(),
            age_ms: broker.mono_ms().saturating_sub(self.began_ms),
            sessions: sessions as u64,
            published_total: self.txns.published,
            delivered_total: self.txns.delivered,
        }
    }
}

/// Shortens a peer's text for a log line, an error or a report.
pub fn clip(text: &str) -> &str {
    text.char_indices()
        .nth(200)
        .map_or(text, |(end, _)| &text[..end])
}
