//! Exchanges the old catalog with each connected node, one page at a time.
//! `docs/formats/upgrade.md` describes the frames.

use super::records;
use crate::cluster::framed;
use packhorse_catalog::legacy::{OldCatalog, Page};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, Due, PeersMail, SessionRef};
use packhorse_lane::wire::ClusterFrame;
use packhorse_model::{BrokerId, SortedMap};
use std::collections::VecDeque;

/// Limit on the wait for a node that stays connected but does not answer.
const TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Replication {
    streams: SortedMap<SessionRef, Stream>,
    waiters: VecDeque<Waiter>,
}

/// A reply that waits until the connected nodes have stored the old catalog up to `position`.
#[derive(Debug)]
struct Waiter {
    position: u64,
    deadline_ms: u64,
    due: Due,
}

/// The state of replication over one session, in both directions.
#[derive(Debug)]
struct Stream {
    node: BrokerId,
    /// The position of this node's catalog when the session began.
    initial_position: u64,
    /// How much of this node's catalog the peer has stored, once it has answered a page.
    stored: Option<u64>,
    /// The position at which the unanswered page ends.
    in_flight: Option<u64>,
    /// A page from the peer that this node has merged, but not yet answered.
    received: Option<ReceivedPage>,
    /// This node has reached the end of the peer's catalog at least once in this session.
    has_caught_up: bool,
}

#[derive(Clone, Copy, Debug)]
struct ReceivedPage {
    is_last: bool,
}

impl Stream {
    fn is_synchronized(&self) -> bool {
        self.has_caught_up && self.stored >= Some(self.initial_position)
    }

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

    /// Sends the changes that follow the position `after`.
    ///
    /// The page leaves only when it is durable here. Otherwise, after a crash, this node could give
    /// another change a position that the peer has already passed.
    fn send_page(&mut self, cx: &mut Context, old: &OldCatalog, session: SessionRef, after: u64) {
        let Page {
            definitions,
            through,
            is_last,
        } = old.page(after);
        self.in_flight = Some(through);

        let frame = ClusterFrame::Page {
            definitions,
            through,
            is_last,
        };
        cx.send_when_durable(session.shard, framed(session, frame));
    }
}

impl Replication {
    /// Subscribes to the whole catalog of a new session's peer.
    pub(super) fn insert(
        &mut self,
        cx: &mut Context,
        old: &OldCatalog,
        session: SessionRef,
        node: BrokerId,
    ) {
        cx.send_when_durable(
            session.shard,
            framed(session, ClusterFrame::Subscribe { after: 0 }),
        );

        let stream = Stream {
            node,
            initial_position: old.position(),
            stored: None,
            in_flight: None,
            received: None,
            has_caught_up: false,
        };
        self.streams.insert(session, stream);
    }

    pub(super) fn remove(&mut self, session: SessionRef) {
        self.streams.remove(&session);
    }

    /// Returns whether the two nodes of a session have yet to complete their first exchange.
    pub(super) fn is_synchronizing(&self, session: SessionRef) -> bool {
        self.streams
            .get(&session)
            .is_some_and(|stream| !stream.is_synchronized())
    }

    /// Returns whether this node and `node` have exchanged their catalogs in a present session.
    pub(super) fn has_exchanged_with(&self, node: BrokerId) -> bool {
        self.streams
            .values()
            .any(|stream| stream.node == node && stream.is_synchronized())
    }

    pub(super) fn on_frame(
        &mut self,
        cx: &mut Context,
        old: &mut OldCatalog,
        from: SessionRef,
        frame: ClusterFrame,
    ) {
        let Some(stream) = self.streams.get_mut(&from) else {
            return;
        };

        match frame {
            ClusterFrame::Subscribe { .. }
                if stream.stored.is_none() && stream.in_flight.is_none() =>
            {
                stream.send_page(cx, old, from, 0);
            }
            ClusterFrame::Page {
                definitions,
                is_last,
                ..
            } => {
                for definition in &definitions {
                    records::merge(cx, old, definition);
                }

                stream.received = Some(ReceivedPage { is_last });
                if !cx.members.is_complete {
                    // A node that is still starting is behind again until this page is in force.
                    let has_caught_up = false;
                    cx.outbox
                        .post(Body::Peers(PeersMail::CaughtUp(from, has_caught_up)));
                }
            }
            ClusterFrame::Stored => stream.stored = stream.in_flight.take().or(stream.stored),
            _ => {}
        }
    }

    /// Sends the pages and answers that are due.
    pub(super) fn update(&mut self, cx: &mut Context, old: &OldCatalog, is_in_force: bool) {
        for (&session, stream) in self.streams.iter_mut() {
            if is_in_force {
                stream.acknowledge_page(cx, session);
            }

            if let Some(stored) = stream.stored
                && stored < old.position()
                && stream.in_flight.is_none()
            {
                stream.send_page(cx, old, session, stored);
            }
        }
        self.release(cx);
    }

    pub(super) fn wait(&mut self, cx: &Context, old: &OldCatalog, due: Due) {
        self.waiters.push_back(Waiter {
            position: old.position(),
            deadline_ms: cx.now.mono_ms() + TIMEOUT_MS,
            due,
        });
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        Some(self.waiters.front()?.deadline_ms)
    }

    /// Stops replicating, and leaves the waiting replies to the log.
    pub(super) fn end(&mut self, cx: &mut Context) {
        self.streams.clear();
        self.release(cx);
    }

    fn release(&mut self, cx: &mut Context) {
        let now_ms = cx.now.mono_ms();
        let is_done = |waiter: &mut Waiter| {
            waiter.deadline_ms <= now_ms
                || self
                    .streams
                    .values()
                    .all(|stream| stream.stored >= Some(waiter.position))
        };
        while let Some(waiter) = self.waiters.pop_front_if(is_done) {
            cx.await_replication(waiter.due);
        }
    }
}
