//! Keeps a session's messages in order across its producers, as JMS requires.
//!
//! A message could overtake one that waits in another producer's backlog, or one whose copies are
//! on their way in a round. A front end with one producer per session needs none of this.

use super::Producer;
use crate::links::Broker;
use packhorse_engine::mail::{Body, LinkRef, LinksMail, ProducerSignal};
use packhorse_engine::publish::LastRound;
use packhorse_model::{ConnectionId, SortedMap};

/// A session of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    connection: ConnectionId,
    number: u64,
}

/// The place of a backlogged message among those of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    session: SessionKey,
    serial: u64,
}

/// The messages of a shard's sessions that have not reached their queues.
#[derive(Debug, Default)]
pub(crate) struct SendOrder {
    /// The producer of each backlogged message.
    backlogged: SortedMap<Position, LinkRef>,
    last_serial: u64,
    /// The last round of each session. Finished ones are removed when a new round begins.
    rounds: SortedMap<SessionKey, LastRound>,
    newest_round: LastRound,
}

impl SendOrder {
    pub(crate) fn len(&self) -> usize {
        self.backlogged.len()
    }

    /// Places a message behind the other backlogged ones of its producer's session.
    pub(super) fn push(&mut self, from: &Producer) -> Option<Position> {
        let session = from.session?;
        self.last_serial += 1;

        let position = Position {
            session,
            serial: self.last_serial,
        };
        self.backlogged.insert(position, from.link);
        Some(position)
    }

    /// Returns whether another producer of the session must publish first.
    #[inline]
    pub(super) fn must_wait(&self, from: &Producer) -> bool {
        if self.backlogged.is_empty() {
            return false;
        }

        let next = from.session.and_then(|session| self.next_producer(session));
        next.is_some_and(|link| link != from.link)
    }

    /// Returns the producer of a session's oldest backlogged message.
    #[cold]
    fn next_producer(&self, session: SessionKey) -> Option<LinkRef> {
        let [first, last] = [0, u64::MAX].map(|serial| Position { session, serial });
        let (_, link) = self.backlogged.range(first..=last).next()?;
        Some(*link)
    }

    /// Returns the round that the producer's next message must not overtake.
    #[inline]
    pub(super) fn last_round(&self, from: &Producer) -> LastRound {
        // No other producer can have a later one.
        if from.last_round == self.newest_round {
            return from.last_round;
        }

        let of_session = from.session.and_then(|session| self.rounds.get(&session));
        of_session.copied().unwrap_or(from.last_round)
    }
}

impl Producer {
    /// Orders the producer's messages with those of the connection's other producers that join the
    /// same `number`. A bridge's links stay independent.
    pub fn join_session(&mut self, number: u64) {
        if !self.credit.bridges() {
            let connection = self.link.connection;
            self.session = Some(SessionKey { connection, number });
        }
    }
}

impl Broker<'_> {
    /// Notes that a message has left the backlog of `link`, and signals the producer that is next.
    pub(super) fn release_position(&mut self, link: LinkRef, position: Option<Position>) {
        let Some(position) = position else {
            return;
        };
        let order = &mut self.links.send_order;
        order.backlogged.remove(&position);

        if let Some(next) = order.next_producer(position.session)
            && next != link
        {
            let signal = ProducerSignal::Backlogged;
            self.cx
                .outbox
                .post(Body::Links(LinksMail::Backlog { link: next, signal }));
        }
    }

    /// Notes that the producer's latest message has joined a later round than its session had.
    pub(super) fn record_round(&mut self, from: &Producer) {
        let Some(session) = from.session else {
            return;
        };

        let order = &mut self.links.send_order;
        if from.last_round != order.newest_round {
            let rounds = self.queues.rounds();
            order.rounds.retain(|_, round| rounds.is_unfinished(*round));
            order.newest_round = from.last_round;
        }
        order.rounds.insert(session, from.last_round);
    }
}
