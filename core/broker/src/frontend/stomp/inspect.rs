//! A connection and its links as operators see and close them. STOMP has no sessions.

use super::Connection;
use super::connection::Phase;
use crate::command::{ClientFilter, ClientId, ClientKind, ClientReport, ConnectionReport, LinkReport};
use crate::frontend::{Report, clip};
use crate::links::Broker;
use crate::mail::CloseReason;

impl Connection {
    /// Returns at most `limit` matching reports, in the order of their ids.
    pub(crate) fn inspect(
        &self,
        broker: &Broker<'_>,
        kind: ClientKind,
        filter: &ClientFilter,
        limit: usize,
    ) -> Vec<ClientReport> {
        let mut parts: Vec<(ClientId, Option<LinkReport>)> = match kind {
            _ if self.phase == Phase::Closing
                || filter.user.as_deref().is_some_and(|user| user != self.peer.user.name()) =>
            {
                Vec::new()
            }
            ClientKind::Connection => vec![(self.origin.id(), None)],
            ClientKind::Session => Vec::new(),
            ClientKind::Link => self
                .link_reports(broker)
                .filter(|(_, link)| filter.queue.is_none() || link.queue == filter.queue)
                .map(|(id, link)| (id, Some(LinkReport { session: self.origin.id(), ..link })))
                .collect(),
        };
        parts.retain(|(id, _)| filter.after < Some(*id) && (filter.ids.is_empty() || filter.ids.contains(id)));
        parts.sort_unstable_by_key(|(id, _)| *id);
        let links = if kind == ClientKind::Connection { self.report().links as u64 } else { 0 };
        let report = |(id, link)| ClientReport { id, connection: self.connection_report(broker), links, link };
        parts.into_iter().take(limit).map(report).collect()
    }

    fn link_reports(&self, broker: &Broker<'_>) -> impl Iterator<Item = (ClientId, LinkReport)> {
        let consumers = self.subscribers.values().map(|subscriber| {
            let (name, credit) = (clip(&subscriber.terms.id).into(), subscriber.window().credit.into());
            (
                subscriber.consumer.link().id(),
                LinkReport { name, credit, ..broker.consumer_report(&subscriber.consumer) },
            )
        });
        consumers.chain(
            self.sender.iter().map(|sender| (sender.producer.link().id(), broker.producer_report(&sender.producer))),
        )
    }

    fn connection_report(&self, broker: &Broker<'_>) -> ConnectionReport {
        ConnectionReport {
            peer: self.peer.address.to_string(),
            user: clip(self.peer.user.name()).into(),
            container: clip(&self.peer.client_id()).into(),
            protocol: "stomp",
            encrypted: self.peer.login.is_encrypted(),
            age_ms: broker.mono_ms().saturating_sub(self.peer.began_ms),
            sessions: 0,
        }
    }

    /// Closes the whole connection, because STOMP cannot tell a client that one subscription has ended.
    pub(crate) fn dismiss(&mut self, broker: &mut Broker<'_>, reason: &str) {
        self.expel(broker, CloseReason::Stolen, reason);
    }

    pub(crate) fn report(&self) -> Report {
        let links = self.subscribers.len() + usize::from(self.sender.is_some());
        Report { sessions: 0, links, transactions: self.txns.len() }
    }
}
