//! A connection's table of links. A *token* names a link in the engine: its generation and its
//! slot.

use super::attach::Opening;
use super::consumer::Outbound;
use super::coordinator::Coordinator;
use super::producer::Inbound;
use packhorse_amqp10::engine::{self, LinkId, SessionId};
use packhorse_engine::mail::LinkRef;
use packhorse_model::SortedSet;
use packhorse_session::links::Settling;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Link {
    pub(super) wire: Wire,
    pub(super) kind: Kind,
    pub(super) generation: u32,
}

/// The state that links of all kinds have.
#[derive(Debug)]
pub(super) struct Wire {
    pub(super) id: LinkId,
    pub(super) session: SessionId,
    pub(super) name: Arc<str>,
    /// Whether the link's receiver settles only after the sender has.
    pub(super) settles_second: bool,
    /// Whether the link's sender settles every delivery as it sends it.
    pub(super) is_pre_settled: bool,
    /// Whether the source allows the outcome `rejected`. If not, a refusal detaches the link.
    pub(super) may_reject: bool,
    /// Whether the consumer follows the JMS mapping, and so reads its annotations.
    pub(super) is_jms: bool,
    /// Answers that the peer is still owed. The reply to its `detach`, `end` or `close` waits for
    /// them.
    pub(super) owed: u32,
}

#[derive(Debug)]
pub(super) enum Kind {
    /// The peer's `attach` is not answered yet.
    Opening(Box<Opening>),
    /// A bridge's link that waits for the peer's `attach`, and then for its queue.
    Attaching,
    Producer(Inbound),
    Consumer(Outbound),
    Coordinator(Box<Coordinator>),
    /// Closed in the broker, but not yet detached by both sides.
    Closed,
}

impl Wire {
    /// Confirms the settlement of an outgoing delivery, or notes that the confirmation is owed.
    #[inline]
    pub(super) fn after_settlement(&mut self, engine: &mut engine::Connection, settling: Settling) {
        match settling {
            Settling::Pending => self.owed += 1,
            Settling::Confirm(tag) => _ = engine.settle_outgoing(self.session, tag as u32),
            Settling::Silent => {}
        }
    }

    /// Notes that `count` owed answers were given or have become void.
    #[inline]
    pub(super) fn answered(&mut self, count: u32) {
        debug_assert!(self.owed >= count, "every answer was owed");
        self.owed = self.owed.saturating_sub(count);
    }
}

impl Link {
    pub(super) fn has_pending_work(&self) -> bool {
        self.wire.owed > 0
            || matches!(&self.kind, Kind::Producer(inbound) if inbound.producer.producer_state().has_backlog)
    }
}

#[derive(Debug)]
pub(super) struct LinkTable {
    origin: LinkRef,
    last_generation: u32,
    slots: slab::Slab<Link>,
    by_session: SortedSet<(SessionId, u64)>,
}

pub(super) fn token_of(link: LinkRef) -> u64 {
    u64::from(link.generation) << 32 | u64::from(link.link)
}

#[inline]
fn slot_of(token: u64) -> u32 {
    token as u32
}

#[inline]
fn generation_of(token: u64) -> u32 {
    (token >> 32) as u32
}

impl LinkTable {
    pub(super) fn new(origin: LinkRef) -> LinkTable {
        LinkTable {
            origin,
            last_generation: 0,
            slots: slab::Slab::new(),
            by_session: SortedSet::new(),
        }
    }

    /// Returns whether exactly one link was ever attached, counting those to the coordinator.
    pub(super) fn has_only_first(&self) -> bool {
        self.last_generation == 1
    }

    pub(super) fn on_moved(&mut self, origin: LinkRef) {
        self.origin = origin;
    }

    /// Adds a link of kind `Closed`, and returns its token.
    pub(super) fn insert(&mut self, wire: Wire) -> u64 {
        self.last_generation = self.last_generation.wrapping_add(1);
        let generation = self.last_generation;
        let session = wire.session;
        let link = self.slots.insert(Link {
            wire,
            kind: Kind::Closed,
            generation,
        }) as u32;
        let token = token_of(LinkRef {
            link,
            generation,
            ..self.origin
        });
        self.by_session.insert((session, token));
        token
    }

    pub(super) fn remove(&mut self, token: u64) {
        if self.get(token).is_some() {
            let link = self.slots.remove(slot_of(token) as usize);
            self.by_session.remove(&(link.wire.session, token));
        }
    }

    pub(super) fn link_ref(&self, token: u64) -> LinkRef {
        LinkRef {
            link: slot_of(token),
            generation: generation_of(token),
            ..self.origin
        }
    }

    #[inline]
    pub(super) fn get(&mut self, token: u64) -> Option<&mut Link> {
        self.slots
            .get_mut(slot_of(token) as usize)
            .filter(|link| link.generation == generation_of(token))
    }

    #[inline]
    pub(super) fn inbound(&mut self, token: u64) -> Option<(&mut Wire, &mut Inbound)> {
        let link = self.get(token)?;
        match &mut link.kind {
            Kind::Producer(inbound) => Some((&mut link.wire, inbound)),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn outbound(&mut self, token: u64) -> Option<(&mut Wire, &mut Outbound)> {
        let link = self.get(token)?;
        match &mut link.kind {
            Kind::Consumer(outbound) => Some((&mut link.wire, outbound)),
            _ => None,
        }
    }

    pub(super) fn coordinator(&mut self, token: u64) -> Option<(&mut Wire, &mut Coordinator)> {
        let link = self.get(token)?;
        match &mut link.kind {
            Kind::Coordinator(coordinator) => Some((&mut link.wire, coordinator)),
            _ => None,
        }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Link> {
        self.slots.iter().map(|(_, link)| link)
    }

    pub(super) fn shrink_to_fit(&mut self) {
        for (_, link) in &mut self.slots {
            if let Kind::Consumer(outbound) = &mut link.kind {
                outbound.shrink_to_fit();
            }
        }
    }

    /// Returns the tokens of one session's links, or of all links.
    pub(super) fn tokens(&self, session: Option<SessionId>) -> Vec<u64> {
        let pairs = match session {
            Some(session) => self.by_session.range((session, 0)..=(session, u64::MAX)),
            None => self.by_session.range(..),
        };
        pairs.map(|(_, token)| *token).collect()
    }

    /// As [`Wire::answered`], unless the link is gone.
    #[inline]
    pub(super) fn answered(&mut self, token: u64, count: u32) {
        if let Some(link) = self.get(token) {
            link.wire.answered(count);
        }
    }
}
