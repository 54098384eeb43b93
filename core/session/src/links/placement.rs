//! Decides whether a connection moves to the shard of its queue, and moves the link layer's part.
//!
//! A connection moves at most once, while its first link is opening:
//!
//! 1. The link finds its queue on another shard, and waits while it reserves a place there.
//! 2. At the end of a turn, the shard mails the connection, provided that it awaits nothing else.
//! 3. The queue's shard opens the link again, beginning with the claim to its name.
//! 4. The first shard forwards what is still addressed to it, until the connection ends.

use super::directory::TemporaryInfo;
use super::host_limits::ConnectionHosts;
use super::open::Opening;
use super::presence::MovedPresence;
use super::{Broker, Event, Links, TxnWork};
use packhorse_engine::mail::{Body, LinkRef, LinksMail, OpenStep, PlacementMail};
use packhorse_model::{
    ClientSession, ConnectionId, QueueId, QueueKind, ShardId, SortedMap, SortedSet,
};

/// How far a connection that may still move has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unlinked,
    OpeningFirstLink,
}

#[derive(Debug)]
struct Departed {
    to: ShardId,
    client_session: Option<ClientSession>,
}

#[derive(Debug)]
struct Arrived {
    from: ShardId,
    queue: QueueId,
}

/// A place on a queue's shard for the connection of a link. It must be passed to
/// [`Broker::depart`] or [`Broker::cancel_move`].
#[derive(Clone, Copy, Debug)]
pub struct Reservation {
    /// The connection's first link.
    pub link: LinkRef,
    /// The queue's shard.
    pub to: ShardId,
    queue: QueueId,
}

/// What the link layer knows about a connection that is between two shards.
#[derive(Debug)]
pub struct MovedLinks {
    reservation: Reservation,
    opening: Opening,
    presence: MovedPresence,
    hosts: Option<ConnectionHosts>,
    client_session: Option<ClientSession>,
    /// The temporary destinations that the connection has heard of, if it watches them.
    known_temporaries: Option<Vec<TemporaryInfo>>,
}

#[derive(Debug, Default)]
pub(super) struct Placement {
    places_per_queue: usize,
    /// The connections that may still move.
    candidates: SortedMap<ConnectionId, Stage>,
    /// The moves to make at the end of the turn.
    due: Vec<Reservation>,
    departed: SortedMap<ConnectionId, Departed>,
    /// The places at this shard's queues that are reserved or in use.
    places: SortedSet<(QueueId, ConnectionId)>,
    arrived: SortedMap<ConnectionId, Arrived>,
}

impl Placement {
    pub(super) fn len(&self) -> usize {
        self.candidates.len() + self.departed.len() + self.places.len() + self.arrived.len()
    }

    /// Keeps a connection on this shard, because it has state that cannot move.
    pub(super) fn pin(&mut self, connection: ConnectionId) {
        self.candidates.remove(&connection);
    }

    /// Notes that a link begins to open. A second link pins its connection.
    pub(super) fn on_link(&mut self, connection: ConnectionId) {
        if self.candidates.remove(&connection) == Some(Stage::Unlinked) {
            self.candidates.insert(connection, Stage::OpeningFirstLink);
        }
    }

    fn is_candidate(&self, link: LinkRef) -> bool {
        self.candidates.contains_key(&link.connection)
    }

    fn has_free_place(&self, queue: QueueId) -> bool {
        let all = (queue, ConnectionId(0))..=(queue, ConnectionId(u64::MAX));
        self.places.range(all).count() < self.places_per_queue
    }
}

impl Links {
    /// Sets how many connections may move to the shard of one queue.
    pub fn limit_moves(&mut self, per_queue: u32) {
        self.placement.places_per_queue = per_queue as usize;
    }

    /// Notes a client's new connection, which may move later.
    pub fn allow_move(&mut self, connection: ConnectionId) {
        if self.placement.places_per_queue > 0 {
            self.placement
                .candidates
                .insert(connection, Stage::Unlinked);
        }
    }

    /// Returns whether [`Links::take_due_moves`] has anything.
    #[inline]
    pub fn has_due_moves(&self) -> bool {
        !self.placement.due.is_empty()
    }

    /// Takes the reservations that other shards have granted.
    pub fn take_due_moves(&mut self) -> Vec<Reservation> {
        std::mem::take(&mut self.placement.due)
    }

    /// Returns the shard to which a connection has moved from this one.
    pub fn moved_to(&self, connection: ConnectionId) -> Option<ShardId> {
        Some(self.placement.departed.get(&connection)?.to)
    }
}

impl Broker<'_> {
    /// Returns whether a link that has found its queue should take its connection there.
    pub(super) fn should_move(&self, link: LinkRef, queue: QueueId) -> bool {
        self.links.placement.is_candidate(link)
            && queue.kind() == QueueKind::Queue
            && !queue.is_transient()
            && !self.cx.owns(queue)
    }

    /// Asks the queue's shard for a place. The link waits for the answer.
    pub(super) fn reserve_place(&mut self, link: LinkRef, queue: QueueId) {
        let owner = self.cx.outbox.owner(queue);
        self.cx
            .outbox
            .send(owner, PlacementMail::Reserve(link, queue).into());
    }

    pub(super) fn on_placement_mail(
        &mut self,
        mail: PlacementMail,
        deliver: impl FnOnce(&mut Self, ConnectionId, Event),
    ) {
        let placement = &mut self.links.placement;
        match mail {
            PlacementMail::Reserve(link, queue) => {
                let answer = if placement.has_free_place(queue) {
                    placement.places.insert((queue, link.connection));
                    PlacementMail::Reserved(link, queue)
                } else {
                    PlacementMail::Refused(link)
                };
                self.cx.outbox.send(link.shard, answer.into());
            }
            PlacementMail::Reserved(link, queue) => {
                let to = self.cx.outbox.owner(queue);
                let reservation = Reservation { link, to, queue };
                if placement.is_candidate(link) {
                    placement.due.push(reservation);
                } else {
                    // Continue at once, so that a second link does not overtake this one.
                    self.cancel_move(reservation);
                }
            }
            PlacementMail::Refused(link) => self.open_here(link),
            PlacementMail::Cancel(connection, queue) => {
                placement.places.remove(&(queue, connection));
            }

            PlacementMail::Superseded(connection) => deliver(self, connection, Event::Superseded),
            PlacementMail::Ended(connection) => {
                if let Some(departed) = placement.departed.remove(&connection)
                    && let Some(session) = departed.client_session
                {
                    self.links.client_sessions.remove(&(session, connection));
                }
            }
        }
    }

    /// Gives up a place, and lets the link finish opening on this shard.
    pub fn cancel_move(&mut self, reservation: Reservation) {
        let Reservation { link, to, queue } = reservation;
        self.cx
            .outbox
            .send(to, PlacementMail::Cancel(link.connection, queue).into());
        self.open_here(link);
    }

    fn open_here(&mut self, link: LinkRef) {
        self.links.placement.pin(link.connection);
        self.cx.outbox.post(OpenStep::Resolve.of(link));
    }

    /// Returns whether a link is still opening, and nothing has pinned its connection.
    pub fn may_depart(&self, link: LinkRef) -> bool {
        self.links.placement.is_candidate(link)
            && self.links.opening.contains_key(&link)
            && !self.links.directory.watches_ordinary(link.connection)
    }

    /// Takes a connection out of the link layer. [`Broker::may_depart`] must hold.
    pub fn depart(&mut self, reservation: Reservation, txns: &TxnWork) -> MovedLinks {
        let Reservation { link, to, .. } = reservation;
        let connection = link.connection;

        // The connection stays listed in its client session. Otherwise both shards could miss it
        // when the session's other connections must close.
        let client_session = txns.client_session;
        let placement = &mut self.links.placement;
        placement.candidates.remove(&connection);
        placement
            .departed
            .insert(connection, Departed { to, client_session });

        let opening = self
            .links
            .opening
            .remove(&link)
            .expect("the link is opening");
        let presence = self.links.presence.depart(link);
        let known_temporaries = self.suspend_watch(connection);
        self.release_name(link);

        MovedLinks {
            reservation,
            opening,
            presence,
            hosts: self.links.hosts.remove(&connection),
            client_session,
            known_temporaries,
        }
    }

    /// Adds a connection that has moved to `origin`, and continues to open its link. Returns the
    /// events that it may have missed, which it must get before any other.
    pub fn arrive(&mut self, origin: LinkRef, moved: MovedLinks, txns: &TxnWork) -> Vec<Event> {
        let Reservation {
            mut link, queue, ..
        } = moved.reservation;
        let connection = link.connection;
        let arrived = Arrived {
            from: link.shard,
            queue,
        };
        self.links.placement.arrived.insert(connection, arrived);
        if let Some(session) = moved.client_session {
            self.links.client_sessions.insert((session, connection));
        }
        if let Some(hosts) = moved.hosts {
            self.links.hosts.insert(connection, hosts);
        }

        link.move_to(origin);
        self.links.presence.arrive(self.cx, link, moved.presence);
        self.links.opening.insert(link, moved.opening);
        self.claim_name(link);

        let mut missed = vec![Event::AccessChanged];
        if let Some(known) = moved.known_temporaries {
            let changes = self.resume_watch(connection, &txns.user, known);
            missed.extend(changes.into_iter().map(Event::Directory));
        }
        missed
    }

    /// Passes an event on if its connection has moved away.
    pub fn forward_event(&mut self, connection: ConnectionId, event: &Event) {
        let Some(to) = self.links.moved_to(connection) else {
            return;
        };
        let mail = match *event {
            Event::ClientId(event) => Body::Links(LinksMail::ClientId { connection, event }),
            Event::Superseded => PlacementMail::Superseded(connection).into(),
            // The connection awaited nothing else when it left.
            _ => return,
        };
        self.cx.outbox.send(to, mail);
    }

    /// Forgets a closed connection, and frees its place if it had moved here.
    pub fn end_placement(&mut self, connection: ConnectionId) {
        let placement = &mut self.links.placement;
        placement.candidates.remove(&connection);
        if let Some(Arrived { from, queue }) = placement.arrived.remove(&connection) {
            placement.places.remove(&(queue, connection));
            self.cx
                .outbox
                .send(from, PlacementMail::Ended(connection).into());
        }
    }
}
