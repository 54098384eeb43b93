//! The connections of this node that have or want one client id.

use super::wire::Tenure;
use packhorse_engine::mail::{Body, ClientIdClaim, ClientIdEvent, Exclusivity, LinksMail};
use packhorse_engine::outbox::Outbox;
use packhorse_model::{ConnectionId, SortedMap};
use std::collections::VecDeque;

/// There is at least one holder, and an exclusive holder is the only one.
#[derive(Debug)]
pub(super) struct Rivals {
    holders: SortedMap<ConnectionId, ClientIdClaim>,
    waiting: VecDeque<ClientIdClaim>,
    exclusivity: Option<Exclusivity>,
    /// False while the holders wait for other nodes.
    is_granted: bool,
    /// Orders the first holder's claim among those of all nodes. It is unique on this node.
    pub(super) stamp: u64,
}

impl Rivals {
    pub(super) fn new(claim: ClientIdClaim, stamp: u64) -> Rivals {
        let (exclusivity, holders) = (
            claim.exclusivity,
            SortedMap::from_iter([(claim.connection, claim)]),
        );
        Rivals {
            holders,
            waiting: VecDeque::new(),
            exclusivity,
            is_granted: false,
            stamp,
        }
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.exclusivity.is_some()
    }

    pub(super) fn is_granted(&self) -> bool {
        self.is_granted
    }

    pub(super) fn belongs_to(&self, user: Option<&str>) -> bool {
        self.holders
            .values()
            .all(|holder| holder.user.as_deref() == user)
    }

    pub(super) fn tenure(&self, id: &str) -> Tenure {
        Tenure {
            id: id.into(),
            stamp: self.stamp,
            user: self
                .holders
                .values()
                .next()
                .and_then(|holder| holder.user.as_deref())
                .map(Into::into),
            is_exclusive: self.is_exclusive(),
            closes_old: self.exclusivity == Some(Exclusivity::CloseOld),
        }
    }

    pub(super) fn grant(&mut self, outbox: &mut Outbox) {
        self.is_granted = true;
        self.tell_holders(outbox, ClientIdEvent::Granted);
    }

    pub(super) fn add(&mut self, outbox: &mut Outbox, claim: ClientIdClaim) {
        if self.is_exclusive() || claim.exclusivity.is_some() {
            if !self.contest(
                outbox,
                claim.user.as_deref(),
                claim.exclusivity == Some(Exclusivity::CloseOld),
            ) {
                tell(outbox, &claim, ClientIdEvent::InUse);
            }
            return self.waiting.push_back(claim);
        }
        if self.is_granted {
            tell(outbox, &claim, ClientIdEvent::Granted);
        }
        self.holders.insert(claim.connection, claim);
    }

    /// Confronts the holders with a conflicting claim, and returns whether they must close.
    pub(super) fn contest(
        &self,
        outbox: &mut Outbox,
        user: Option<&str>,
        closes_old: bool,
    ) -> bool {
        // The policy of a holder that has asked for one prevails. Nobody may close another user's connection.
        let evicts = self
            .exclusivity
            .map_or(closes_old, |own| own == Exclusivity::CloseOld)
            && self.belongs_to(user);
        if evicts {
            self.tell_holders(outbox, ClientIdEvent::Evicted);
        } else if self.is_granted {
            self.holders
                .values()
                .take(1)
                .for_each(|holder| tell(outbox, holder, ClientIdEvent::Contested));
        }
        evicts
    }

    /// Withdraws a claim. If that was the last holder's, returns the claims that have waited.
    pub(super) fn remove(&mut self, connection: ConnectionId) -> Option<VecDeque<ClientIdClaim>> {
        if self.holders.remove(&connection).is_none() {
            self.waiting.retain(|claim| claim.connection != connection);
        }
        self.holders
            .is_empty()
            .then(|| std::mem::take(&mut self.waiting))
    }

    pub(super) fn tell_holders(&self, outbox: &mut Outbox, event: ClientIdEvent) {
        self.holders
            .values()
            .for_each(|holder| tell(outbox, holder, event));
    }
}

fn tell(outbox: &mut Outbox, to: &ClientIdClaim, event: ClientIdEvent) {
    outbox.send(
        to.shard,
        Body::Links(LinksMail::ClientId {
            connection: to.connection,
            event,
        }),
    );
}
