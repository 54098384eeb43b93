//! A connection, its sessions and its links as operators see them.

use super::{Pump, Session};
use crate::command::{ClientFilter, ClientId, ClientReport, ConnectionReport, LinkReport};
use crate::links::{Broker, Producer};
use packhorse_model::sort_by_key;

const KEPT_PROPERTIES: usize = 16;

/// The first of a client's properties, shortened. Viewers see them.
#[derive(Default)]
pub(crate) struct ClientProperties(Box<[(String, String)]>);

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
pub(crate) struct Part<'a> {
    /// Unique within the connection, whose own number is 0.
    pub(crate) number: u32,
    /// How many links belong to a connection or a session.
    pub(crate) links: usize,
    pub(crate) link: Option<LinkPart<'a>>,
}

/// What only the front end knows about a link.
pub(crate) struct LinkPart<'a> {
    pub(crate) end: LinkEnd<'a>,
    /// The number of its session.
    pub(crate) session: u32,
    pub(crate) name: String,
    pub(crate) credit: u32,
}

pub(crate) enum LinkEnd<'a> {
    /// With the number of confirms that the peer waits for.
    Producer(&'a Producer, u32),
    Consumer(&'a Pump),
    Coordinator,
}

impl Session {
    /// Returns reports on the `parts` that match, in the order of their ids.
    pub(crate) fn describe_parts<'a>(
        &'a self,
        broker: &'a Broker<'_>,
        protocol: &'static str,
        sessions: usize,
        mut parts: Vec<Part<'a>>,
        filter: &'a ClientFilter,
    ) -> impl Iterator<Item = ClientReport> {
        let peer = &self.peer;
        let id = move |number| ClientId {
            number,
            ..peer.origin.id()
        };
        parts.retain(|part| {
            filter
                .user
                .as_deref()
                .is_none_or(|user| user == peer.user.name())
                && filter.after < Some(id(part.number))
                && (filter.ids.is_empty() || filter.ids.contains(&id(part.number)))
        });
        sort_by_key(&mut parts, |part| part.number);
        let describe_link = move |LinkPart {
                                      end,
                                      session,
                                      name,
                                      credit,
                                  }| {
            let report = match end {
                LinkEnd::Producer(producer, unconfirmed) => LinkReport {
                    unsettled: unconfirmed.into(),
                    ..broker.producer_report(producer)
                },
                LinkEnd::Consumer(pump) => pump.consumer.consumer_report(broker),
                LinkEnd::Coordinator => LinkReport {
                    role: "coordinator",
                    ..LinkReport::default()
                },
            };
            LinkReport {
                session: id(session),
                name,
                credit: credit.into(),
                ..report
            }
        };
        parts.into_iter().filter_map(
            move |Part {
                      number,
                      links,
                      link,
                  }| {
                let link = link.map(describe_link);
                link.as_ref()
                    .is_none_or(|link| filter.queue.is_none() || link.queue == filter.queue)
                    .then(|| {
                        let connection = ConnectionReport {
                            peer: peer.address.to_string(),
                            user: clip(peer.user.name()).into(),
                            container: clip(&peer.client_id).into(),
                            properties: peer.properties.0.to_vec(),
                            virtual_host: packhorse_model::host_of(&peer.host_prefix).into(),
                            protocol,
                            encrypted: self.login.channel.encrypted,
                            age_ms: broker.mono_ms().saturating_sub(self.began_ms),
                            sessions: sessions as u64,
                            published_total: self.txns.published,
                            delivered_total: self.txns.delivered,
                        };
                        ClientReport {
                            id: id(number),
                            connection,
                            links: links as u64,
                            link,
                        }
                    })
            },
        )
    }
}

/// Shortens a peer's text for a log line, an error or a report.
pub(crate) fn clip(text: &str) -> &str {
    text.char_indices()
        .nth(200)
        .map_or(text, |(end, _)| &text[..end])
}
