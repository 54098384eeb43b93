//! Sends each connected node the changes of the catalog, one page at a time. The reply to a command
//! that has changed the catalog waits here until the other nodes have stored the change.
//!
//! The receiver stores a *cursor*, its position in the sender's catalog, so a reconnect costs only
//! what has changed. `docs/formats/catalog.md` describes the frames.

use super::{framed, send};
use packhorse_catalog::Page;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, Due, NodeSession, PeersMail, SessionRef};
use packhorse_lane::wire::{ClusterFrame, Definition, Wire};
use packhorse_model::{BrokerId, SortedMap};
use packhorse_store::{Meta, MetaKind};
use std::collections::VecDeque;

/// Limit on the wait for a node that stays connected but does not answer, for example because its
/// disk is full.
const TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// How far this node has read the catalog of each other node.
    cursors: SortedMap<BrokerId, Cursor>,
    streams: SortedMap<SessionRef, Stream>,
    waiters: VecDeque<Waiter>,
    sent_total: u64,
    received_total: u64,
}

/// A position in another node's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    /// The cursor is valid only for sessions with this [`NodeSession::token`].
    token: u64,
    position: u64,
}

/// The state of replication over one session, in both directions.
#[derive(Debug)]
struct Stream {
    peer: NodeSession,
    /// How much of this node's catalog the peer has stored. `None` until the peer has subscribed.
    stored: Option<Progress>,
    /// How much of this node's catalog the peer has passed on to its own neighbors.
    relayed: Progress,
    /// A page from the peer that this node has merged, but not yet answered with `Stored`.
    received: Option<ReceivedPage>,
    /// The peer has sent `Relay`. It gets its answer when all neighbors have stored this node's
    /// catalog up to this position.
    relaying: Option<u64>,
    /// This node has reached the end of the peer's catalog at least once in this session.
    has_caught_up: bool,
    /// The position of this node's catalog when the session began.
    initial_position: u64,
}

#[derive(Clone, Copy, Debug)]
struct ReceivedPage {
    is_last: bool,
}

/// How far a peer has acknowledged this node's catalog. At most one request is in flight.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The position that the request in flight covers.
    asked: Option<u64>,
    /// The position that the peer has acknowledged.
    answered: u64,
}

impl Progress {
    fn on_answer(&mut self) {
        if let Some(position) = self.asked.take() {
            self.answered = position;
        }
    }
}

/// A reply that waits until the other nodes have stored the catalog up to `position`.
#[derive(Debug)]
struct Waiter {
    position: u64,
    deadline_ms: u64,
    due: Due,
}

impl Stream {
    /// Answers the page that the peer has sent, if any. Its definitions must be in force.
    fn acknowledge_page(&mut self, cx: &mut Context, session: SessionRef) {
        let Some(page) = self.received.take() else {
            return;
        };
        cx.send_when_durable(session.shard, framed(session, ClusterFrame::Stored));

        if page.is_last {
            // While this node is still starting, each new page withdraws `CaughtUp`, so it must be
            // reported again.
            let must_report = !self.has_caught_up || !cx.members.is_complete;
            self.has_caught_up = true;
            if must_report {
                let report = PeersMail::CaughtUp(session, self.has_caught_up);
                cx.outbox.post(Body::Peers(report));
            }
        }
    }

    fn has_stored(&self, position: u64) -> bool {
        self.stored
            .is_some_and(|stored| stored.answered >= position)
    }
}

impl Replication {
    pub(super) fn recover_cursor(&mut self, meta: &Meta) {
        let value = <(u64, u64)>::decode(meta.value.as_deref().unwrap_or_default());
        if let Ok(node) = BrokerId::decode(&meta.key)
            && let Ok((token, position)) = value
        {
            self.cursors.insert(node, Cursor { token, position });
        }
    }

    /// Returns how many records were sent and received.
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.sent_total, self.received_total)
    }

    pub(super) fn waiters(&self) -> usize {
        self.waiters.len()
    }

    /// Returns whether the two nodes of a session have yet to complete their first exchange of
    /// catalogs.
    pub(super) fn is_synchronizing(&self, session: SessionRef) -> bool {
        self.streams.get(&session).is_some_and(|stream| {
            !stream.has_caught_up || !stream.has_stored(stream.initial_position)
        })
    }

    /// Starts replication over a new session, by subscribing to the peer's catalog.
    pub(super) fn insert(&mut self, cx: &mut Context, session: SessionRef, peer: NodeSession) {
        if peer.is_legacy {
            return;
        }

        let after = match self.cursors.get(&peer.node) {
            Some(cursor) if cursor.token == peer.token => cursor.position,
            _ => 0,
        };
        cx.send_when_durable(
            session.shard,
            framed(session, ClusterFrame::Subscribe { after }),
        );

        let stream = Stream {
            peer,
            stored: None,
            relayed: Progress::default(),
            received: None,
            relaying: None,
            has_caught_up: false,
            initial_position: cx.catalog.position(),
        };
        self.streams.insert(session, stream);
    }

    pub(super) fn remove(&mut self, session: SessionRef) {
        self.streams.remove(&session);
    }

    /// Holds back a reply until the other nodes have stored the catalog as it is now.
    pub(super) fn wait(&mut self, cx: &Context, due: Due) {
        self.waiters.push_back(Waiter {
            position: cx.catalog.position(),
            deadline_ms: cx.now.mono_ms() + TIMEOUT_MS,
            due,
        });
    }

    pub(super) fn on_frame(&mut self, cx: &mut Context, from: SessionRef, frame: ClusterFrame) {
        let Some(stream) = self.streams.get_mut(&from) else {
            return;
        };
        let NodeSession { node, token, .. } = stream.peer;

        match frame {
            ClusterFrame::Subscribe { after } if stream.stored.is_none() => {
                // If the peer's cursor is beyond the end of the catalog, this node was restored
                // from a backup. The peer must then read from the start.
                let after = if after > cx.catalog.position() {
                    0
                } else {
                    after
                };
                let through = send_page(cx, &mut self.sent_total, from, stream, after);
                stream.stored = Some(Progress {
                    asked: Some(through),
                    answered: 0,
                });
            }
            ClusterFrame::Page {
                definitions,
                through,
                is_last,
            } => {
                self.received_total += definitions.len() as u64;
                merge(cx, node, definitions);

                let cursor = Cursor {
                    token,
                    position: through,
                };
                let previous = self.cursors.insert(node, cursor);
                if previous != Some(cursor) {
                    cx.storage.set_meta(
                        MetaKind::CatalogCursor,
                        node.encode(),
                        Some((token, through).encode()),
                    );
                }

                stream.received = Some(ReceivedPage { is_last });
                if !cx.members.is_complete {
                    // A node that is still starting is behind again until this page is in force.
                    let has_caught_up = false;
                    cx.outbox
                        .post(Body::Peers(PeersMail::CaughtUp(from, has_caught_up)));
                }
            }
            ClusterFrame::Stored => {
                if let Some(stored) = &mut stream.stored {
                    stored.on_answer();
                }
            }
            ClusterFrame::Relay => stream.relaying = Some(cx.catalog.position()),
            ClusterFrame::Relayed => stream.relayed.on_answer(),
            _ => {}
        }
    }

    /// Sends the pages and answers that are due, and releases the replies that need wait no longer.
    /// Returns the deadline of the oldest reply that still waits.
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        is_in_force: bool,
        is_connecting: bool,
    ) -> Option<u64> {
        let stored_by_all = self
            .streams
            .values()
            .map(|stream| stream.stored.map_or(0, |stored| stored.answered))
            .min();

        for (&session, stream) in self.streams.iter_mut() {
            if is_in_force {
                stream.acknowledge_page(cx, session);
            }

            if let Some(position) = stream.relaying
                && stored_by_all >= Some(position)
            {
                stream.relaying = None;
                send(cx, session, ClusterFrame::Relayed);
            }

            // Send the next page once the peer has stored the previous one.
            let Some(mut stored) = stream.stored else {
                continue;
            };
            if stored.asked.is_none() && stored.answered < cx.catalog.position() {
                stored.asked = Some(send_page(
                    cx,
                    &mut self.sent_total,
                    session,
                    stream,
                    stored.answered,
                ));
                stream.stored = Some(stored);
            }

            // Replies also wait for nodes that are reachable only through this peer. Ask the peer
            // to report when its neighbors have the changes.
            let is_needed = !self.waiters.is_empty() && stream.relayed.answered < stored.answered;
            if is_needed && stream.relayed.asked.is_none() && is_relay(cx, session) {
                stream.relayed.asked = Some(stored.answered);
                send(cx, session, ClusterFrame::Relay);
            }
        }

        if is_in_force {
            self.forget_tombstones(cx, stored_by_all);
        }
        self.release(cx, is_in_force && !is_connecting)
    }

    /// Lets the catalog drop old tombstones, but only if this node has caught up with every member.
    /// Otherwise a member could still bring a deleted definition back.
    fn forget_tombstones(&self, cx: &mut Context, stored_by_all: Option<u64>) {
        let has_caught_up_with = |node: &BrokerId| {
            self.streams
                .values()
                .any(|stream| stream.peer.node == *node && stream.has_caught_up)
        };
        // A node of a cluster must have its complete list of members. A broker outside any cluster
        // has no members to learn of, and its list is never marked as complete.
        let is_in_cluster = cx.network.cluster.is_some();
        let knows_all_members = cx.members.is_complete == is_in_cluster;

        if knows_all_members && cx.members.others.keys().all(has_caught_up_with) {
            let wall_ms = cx.wall_ms();
            let is_alone = cx.members.others.is_empty();
            cx.catalog.forget_tombstones(
                cx.storage.batch(),
                wall_ms,
                stored_by_all.unwrap_or(u64::MAX),
                is_alone,
            );
        }
    }

    /// Releases the waiting replies whose change all nodes have stored, or whose time is up.
    /// Returns the deadline of the first reply that remains.
    ///
    /// `is_settled` says that the catalog is in force here and that no node is about to connect.
    /// Until then, only the timeout releases a reply.
    fn release(&mut self, cx: &mut Context, is_settled: bool) -> Option<u64> {
        let mut has_warned = false;
        loop {
            let &Waiter {
                position,
                deadline_ms,
                ..
            } = self.waiters.front()?;
            let late = self.streams.iter().find(|(session, stream)| {
                !stream.has_stored(position)
                    || (stream.relayed.answered < position && is_relay(cx, **session))
            });
            let is_replicated = late.is_none() && is_settled;
            if !is_replicated && cx.now.mono_ms() < deadline_ms {
                return Some(deadline_ms);
            }

            if let Some((_, stream)) = late
                && let Some(member) = cx.members.others.get(&stream.peer.node)
                && !has_warned
            {
                has_warned = true;
                cx.outbox.warn(format!(
                    "node \"{}\" has not stored a changed definition within {} s, and uses the old one until it does; \
                     check that node's disk and connections",
                    member.name,
                    TIMEOUT_MS / 1000
                ));
            }
            cx.when_durable(self.waiters.pop_front()?.due);
        }
    }
}

pub(super) fn merge(cx: &mut Context, from: BrokerId, definitions: Vec<Definition>) {
    let wall_ms = cx.wall_ms();
    cx.catalog
        .merge_page(cx.storage.batch(), wall_ms, from, definitions);
}

/// Returns whether the path to a third node leads over this session.
fn is_relay(cx: &Context, session: SessionRef) -> bool {
    cx.members
        .others
        .values()
        .filter_map(|member| member.path)
        .any(|path| path.session == session && path.relay.is_some())
}

/// Sends the changes that follow the position `after`, and returns the position at which the page
/// ends.
///
/// The page leaves only when it is durable here. Otherwise, after a crash, this node could give
/// another change a position that the peer's cursor has already passed.
fn send_page(
    cx: &mut Context,
    total: &mut u64,
    session: SessionRef,
    stream: &Stream,
    after: u64,
) -> u64 {
    // Leave out the records that the peer itself has sent in this session. It does get those from
    // earlier sessions, because it may have been restored from a backup since.
    let is_known =
        |position, source| source == stream.peer.node && position > stream.initial_position;
    let Page {
        definitions,
        through,
        is_last,
    } = cx.catalog.page(after, &is_known);

    *total += definitions.len() as u64;
    cx.send_when_durable(
        session.shard,
        framed(
            session,
            ClusterFrame::Page {
                definitions,
                through,
                is_last,
            },
        ),
    );
    through
}
