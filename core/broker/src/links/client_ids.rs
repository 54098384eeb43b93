//! Exclusive client ids. The registry knows the client id of every connection, and decides between rivals.

use super::{Broker, Links};
use crate::mail::{Body, ClientIdClaim, ClientIdEvent, ClientIdMail, Exclusivity, LinksMail, Principal, REGISTRY};
use crate::outbox::Outbox;
use packhorse_model::{ConnectionId, SortedMap};
use std::collections::VecDeque;
use std::sync::Arc;

/// The connections with one client id. An exclusive holder is the only holder.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    holders: SortedMap<ConnectionId, ClientIdClaim>,
    waiting: VecDeque<ClientIdClaim>,
}

impl Rivals {
    fn add(&mut self, outbox: &mut Outbox, claim: ClientIdClaim) {
        let first_holder = self.holders.values().next();
        // The policy of a holder that has asked for one prevails.
        let Some(policy) = first_holder.and_then(|holder| holder.exclusivity.or(claim.exclusivity)) else {
            tell(outbox, &claim, ClientIdEvent::Granted);
            self.holders.insert(claim.connection, claim);
            return;
        };
        // Nobody may close another user's connection.
        if policy == Exclusivity::CloseOld && self.holders.values().all(|holder| holder.user == claim.user) {
            self.holders.values().for_each(|holder| tell(outbox, holder, ClientIdEvent::Evicted));
        } else {
            first_holder.into_iter().for_each(|holder| tell(outbox, holder, ClientIdEvent::Contested));
            tell(outbox, &claim, ClientIdEvent::InUse);
        }
        self.waiting.push_back(claim);
    }

    fn remove(&mut self, outbox: &mut Outbox, connection: ConnectionId) {
        if self.holders.remove(&connection).is_none() {
            self.waiting.retain(|claim| claim.connection != connection);
        } else if self.holders.is_empty() {
            std::mem::take(&mut self.waiting).into_iter().for_each(|claim| self.add(outbox, claim));
        }
    }
}

fn tell(outbox: &mut Outbox, to: &ClientIdClaim, event: ClientIdEvent) {
    outbox.send(to.shard, Body::Links(LinksMail::ClientId { connection: to.connection, event }));
}

impl Links {
    pub(super) fn on_client_id_mail(&mut self, outbox: &mut Outbox, client_id: Arc<str>, mail: ClientIdMail) {
        let rivals = self.client_ids.entry(client_id.clone()).or_default();
        match mail {
            ClientIdMail::Claim(claim) => rivals.add(outbox, claim),
            ClientIdMail::Release(connection) => rivals.remove(outbox, connection),
        }
        if rivals.holders.is_empty() {
            self.client_ids.remove(&client_id);
        }
    }
}

impl Broker<'_> {
    /// Registers a connection's client id. The connection must wait for [`ClientIdEvent::Granted`].
    pub(crate) fn claim_client_id(
        &mut self,
        connection: ConnectionId,
        client_id: Arc<str>,
        user: &Principal,
        exclusivity: Option<Exclusivity>,
    ) {
        let claim = ClientIdClaim { connection, shard: self.cx.shard(), user: user.user().cloned(), exclusivity };
        self.cx.outbox.send(REGISTRY, Body::Links(LinksMail::ClientIds(client_id, ClientIdMail::Claim(claim))));
    }

    pub(crate) fn has_durable_subscriptions(&self, client_id: &str) -> bool {
        self.topology.subscriptions().has_durable(client_id)
    }

    /// Withdraws a claim, granted or not, after the connection's links were closed.
    pub(crate) fn release_client_id(&mut self, connection: ConnectionId, client_id: Arc<str>) {
        self.cx.outbox.send(REGISTRY, Body::Links(LinksMail::ClientIds(client_id, ClientIdMail::Release(connection))));
    }
}
