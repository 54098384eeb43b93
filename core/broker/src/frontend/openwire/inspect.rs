//! A connection, its sessions, producers and consumers as operators see and close them.

use super::links::Owner;
use super::{Connection, Key};
use crate::command::{ClientFilter, ClientId, ClientKind, ClientReport, ConnectionReport, LinkReport};
use crate::error::{Error, ErrorKind};
use crate::frontend::{Report, clip};
use crate::io::Level;
use crate::links::Broker;

impl Connection {
    pub(crate) fn report(&self) -> Report {
        let transactions = self.txns.len() + self.consumers.enlisted.len();
        Report { sessions: self.links.sessions.len(), links: self.link_keys().count(), transactions }
    }

    /// Returns the producer or consumer of each link.
    fn link_keys(&self) -> impl Iterator<Item = Key> {
        self.links.open.values().filter_map(|owner| match owner {
            Owner::Producer(key) | Owner::Consumer(key) => Some(*key),
            Owner::Temporary(_) => None,
        })
    }

    /// Returns at most `limit` matching reports, in the order of their ids.
    pub(crate) fn inspect(
        &self,
        broker: &Broker<'_>,
        kind: ClientKind,
        filter: &ClientFilter,
        limit: usize,
    ) -> Vec<ClientReport> {
        if self.is_closing() || filter.user.as_deref().is_some_and(|user| user != self.peer.user.name()) {
            return Vec::new();
        }
        let mut parts: Vec<(u32, Option<i64>)> = match kind {
            ClientKind::Connection => vec![(0, None)],
            ClientKind::Session => self.links.sessions.iter().map(|(id, number)| (*number, Some(*id))).collect(),
            ClientKind::Link => self.links.open.keys().map(|number| (*number, None)).collect(),
        };
        parts.sort_unstable();
        let reports = parts.into_iter().filter_map(|(number, session)| {
            let id = self.client_id(number);
            (filter.after < Some(id) && (filter.ids.is_empty() || filter.ids.contains(&id))).then_some(())?;
            let (links, link) = if kind == ClientKind::Link {
                let is_wanted = |link: &LinkReport| filter.queue.is_none() || link.queue == filter.queue;
                (0, Some(self.link_report(broker, number).filter(is_wanted)?))
            } else {
                (self.link_keys().filter(|key| session.is_none_or(|id| id == key.session)).count() as u64, None)
            };
            Some(ClientReport { id, connection: self.connection_report(broker), links, link })
        });
        reports.take(limit).collect()
    }

    fn client_id(&self, number: u32) -> ClientId {
        ClientId { connection: self.id.0, number }
    }

    fn connection_report(&self, broker: &Broker<'_>) -> ConnectionReport {
        ConnectionReport {
            peer: self.peer.address.to_string(),
            user: clip(self.peer.user.name()).into(),
            container: clip(&self.peer.client_id).into(),
            protocol: "openwire",
            encrypted: self.peer.login.is_encrypted(),
            age_ms: broker.mono_ms().saturating_sub(self.began_ms),
            sessions: self.links.sessions.len() as u64,
        }
    }

    fn link_report(&self, broker: &Broker<'_>, number: u32) -> Option<LinkReport> {
        let (key, report) = match *self.links.open.get(&number)? {
            Owner::Producer(key) => (key, broker.producer_report(self.producers.link(key)?)),
            Owner::Consumer(key) => {
                let subscriber = self.consumers.get(key)?;
                let report = broker.consumer_report(&subscriber.sources.get(&number)?.link);
                (key, LinkReport { credit: subscriber.credit().into(), ..report })
            }
            Owner::Temporary(_) => return None,
        };
        Some(LinkReport {
            session: self.client_id(self.links.sessions.get(&key.session).copied().unwrap_or(0)),
            name: format!("{}:{}:{}", clip(&self.output.connection_id), key.session, key.value),
            ..report
        })
    }

    /// The protocol cannot end a session or a producer from the broker's side, so those close their connection.
    pub(crate) fn dismiss(&mut self, broker: &mut Broker<'_>, kind: ClientKind, number: u32, reason: &str) {
        let error = Error::new(ErrorKind::Stolen, reason);
        let (ClientKind::Link, Some(&Owner::Consumer(key))) = (kind, self.links.open.get(&number)) else {
            return self.fail(broker, &error);
        };
        broker.log(
            Level::Info,
            self.id,
            format!("link {} from {} {reason}", self.client_id(number), self.peer.address),
        );
        self.revoke_consumer(broker, key, &error);
        self.run_input(broker, &[]);
        self.serve_consumers(broker);
    }
}
