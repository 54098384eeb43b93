//! The connections of this node that have or want one client id.

use super::wire::{Contest, Stage};
use packhorse_engine::mail::{Body, ClientIdClaim, ClientIdEvent, Exclusivity, LinksMail};
use packhorse_engine::outbox::Outbox;
use packhorse_model::{ConnectionId, SortedMap};
use std::collections::VecDeque;

/// The connections that hold one client id, and those that wait for it. There is always at least
/// one holder. If the id is held exclusively, there is exactly one.
#[derive(Debug)]
pub(super) struct Rivals {
    holders: SortedMap<ConnectionId, ClientIdClaim>,
    waiting: VecDeque<ClientIdClaim>,
    exclusivity: Option<Exclusivity>,
    /// False while the holders wait for other nodes.
    is_granted: bool,
    /// Orders the ids of this node by the arrival of their first holders.
    pub(super) serial: u64,
}

impl Rivals {
    pub(super) fn new(claim: ClientIdClaim, serial: u64) -> Rivals {
        let exclusivity = claim.exclusivity;
        let holders = SortedMap::from_iter([(claim.connection, claim)]);
        Rivals {
            holders,
            waiting: VecDeque::new(),
            exclusivity,
            is_granted: false,
            serial,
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

    /// Describes this node's use of the id for other nodes.
    pub(super) fn describe(&self, id: &str, stage: Stage) -> Contest {
        Contest {
            id: id.into(),
            stage,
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

    /// Adds a claim. It shares the id if neither side is exclusive, and otherwise waits for the
    /// holders to leave.
    pub(super) fn add(&mut self, outbox: &mut Outbox, claim: ClientIdClaim) {
        if self.is_exclusive() || claim.exclusivity.is_some() {
            let closes_old = claim.exclusivity == Some(Exclusivity::CloseOld);
            let evicts_holders = self.contest(outbox, claim.user.as_deref(), closes_old);
            if !evicts_holders {
                tell(outbox, &claim, ClientIdEvent::InUse);
            }
            return self.waiting.push_back(claim);
        }

        if self.is_granted {
            tell(outbox, &claim, ClientIdEvent::Granted);
        }
        self.holders.insert(claim.connection, claim);
    }

    /// Tells the holders of a conflicting claim by `user`, and returns whether they must close.
    /// `closes_old` says whether that claim asks to replace them.
    pub(super) fn contest(
        &self,
        outbox: &mut Outbox,
        user: Option<&str>,
        closes_old: bool,
    ) -> bool {
        // An exclusive holder's own policy takes precedence over the new claim's.
        let policy_evicts = match self.exclusivity {
            Some(own) => own == Exclusivity::CloseOld,
            None => closes_old,
        };
        // Nobody may close another user's connection.
        let evicts = policy_evicts && self.belongs_to(user);

        if evicts {
            self.tell_holders(outbox, ClientIdEvent::Evicted);
        } else if self.is_granted
            && let Some(holder) = self.holders.values().next()
        {
            tell(outbox, holder, ClientIdEvent::Contested);
        }
        evicts
    }

    /// Withdraws a connection's claim. If no holder remains, returns the waiting claims.
    pub(super) fn remove(&mut self, connection: ConnectionId) -> Option<VecDeque<ClientIdClaim>> {
        if self.holders.remove(&connection).is_none() {
            self.waiting.retain(|claim| claim.connection != connection);
        }

        if !self.holders.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut self.waiting))
    }

    pub(super) fn tell_holders(&self, outbox: &mut Outbox, event: ClientIdEvent) {
        for holder in self.holders.values() {
            tell(outbox, holder, event);
        }
    }
}

pub(super) fn tell(outbox: &mut Outbox, to: &ClientIdClaim, event: ClientIdEvent) {
    outbox.send(
        to.shard,
        Body::Links(LinksMail::ClientId {
            connection: to.connection,
            event,
        }),
    );
}
