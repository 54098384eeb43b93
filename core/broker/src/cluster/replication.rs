//! Sends each connected node the changes of the catalog, one page at a time, and holds replies until they have arrived.
//!
//! The receiver stores a *cursor*, its position in the sender's catalog, so a reconnect costs only what has changed.

use super::{framed, send};
use packhorse_catalog::Page;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, Due, NodeSession, PeersMail, SessionRef};
use packhorse_lane::wire::{ClusterFrame, Definition, Wire};
use packhorse_model::{BrokerId, SortedMap};
use packhorse_store::{Meta, MetaKind};
use std::collections::VecDeque;

/// Limit on the wait for a node that stays connected but does not answer, for example because its disk is full.
const TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// For each node: the token of the handshake that the cursor is valid for, and the cursor.
    cursors: SortedMap<BrokerId, (u64, u64)>,
    streams: SortedMap<SessionRef, Stream>,
    waiters: VecDeque<Waiter>,
    sent_total: u64,
    received_total: u64,
}

#[derive(Debug)]
struct Stream {
    peer: NodeSession,
    /// `None` until the peer has subscribed.
    stored: Option<Progress>,
    /// What the peer has passed on to its own neighbors.
    relayed: Progress,
    /// A page awaits `Stored`. The flag says whether it was the last.
    received: Option<bool>,
    /// The peer has sent `Relay` at this position of the own catalog.
    relaying: Option<u64>,
    has_caught_up: bool,
    /// The position of the own catalog when the session began.
    first: u64,
}

/// Positions in the own catalog.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    asked: Option<u64>,
    answered: u64,
}

impl Progress {
    fn on_answer(&mut self) {
        self.answered = self.asked.take().unwrap_or(self.answered);
    }
}

#[derive(Debug)]
struct Waiter {
    position: u64,
    deadline_ms: u64,
    due: Due,
}

impl Stream {
    fn has_stored(&self, position: u64) -> bool {
        self.stored
            .is_some_and(|stored| stored.answered >= position)
    }
}

impl Replication {
    pub(super) fn recover_cursor(&mut self, meta: &Meta) {
        let cursor = Wire::decode(meta.value.as_deref().unwrap_or_default());
        self.cursors
            .extend(BrokerId::decode(&meta.key).ok().zip(cursor.ok()));
    }

    /// Returns how many records were sent and received.
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.sent_total, self.received_total)
    }

    pub(super) fn waiters(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn is_synchronizing(&self, session: SessionRef) -> bool {
        self.streams
            .get(&session)
            .is_some_and(|stream| !stream.has_caught_up || !stream.has_stored(stream.first))
    }

    pub(super) fn insert(&mut self, cx: &mut Context, session: SessionRef, peer: NodeSession) {
        if peer.is_legacy {
            return;
        }
        let after = self
            .cursors
            .get(&peer.node)
            .filter(|(token, _)| *token == peer.token)
            .map_or(0, |(_, at)| *at);
        cx.send_when_durable(
            session.shard,
            framed(session, ClusterFrame::Subscribe { after }),
        );
        let (stored, relayed, received, relaying) = Default::default();
        self.streams.insert(
            session,
            Stream {
                peer,
                stored,
                relayed,
                received,
                relaying,
                has_caught_up: false,
                first: cx.catalog.position(),
            },
        );
    }

    pub(super) fn remove(&mut self, session: SessionRef) {
        self.streams.remove(&session);
    }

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
                // A cursor beyond the end is from before a restore.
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
                if self.cursors.insert(node, (token, through)) != Some((token, through)) {
                    cx.storage.set_meta(
                        MetaKind::CatalogCursor,
                        node.encode(),
                        Some((token, through).encode()),
                    );
                }
                stream.received = Some(is_last);
                if !cx.members.is_complete {
                    cx.outbox
                        .post(Body::Peers(PeersMail::CaughtUp(from, false)));
                }
            }
            ClusterFrame::Stored => stream.stored.iter_mut().for_each(Progress::on_answer),
            ClusterFrame::Relay => stream.relaying = Some(cx.catalog.position()),
            ClusterFrame::Relayed => stream.relayed.on_answer(),
            _ => {}
        }
    }

    /// Sends the pages and answers that are due, and releases waiters. Returns the deadline of the next one.
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        is_in_force: bool,
        is_connecting: bool,
    ) -> Option<u64> {
        let everywhere = self
            .streams
            .values()
            .map(|it| it.stored.map_or(0, |stored| stored.answered))
            .min();
        for (&session, stream) in self.streams.iter_mut() {
            if let Some(is_last) = stream.received.take_if(|_| is_in_force) {
                cx.send_when_durable(session.shard, framed(session, ClusterFrame::Stored));
                if is_last
                    && !(std::mem::replace(&mut stream.has_caught_up, true)
                        && cx.members.is_complete)
                {
                    cx.outbox
                        .post(Body::Peers(PeersMail::CaughtUp(session, true)));
                }
            }
            if stream
                .relaying
                .take_if(|position| everywhere >= Some(*position))
                .is_some()
            {
                send(cx, session, ClusterFrame::Relayed);
            }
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
            let is_needed = !self.waiters.is_empty() && stream.relayed.answered < stored.answered;
            if is_needed && stream.relayed.asked.is_none() && is_relay(cx, session) {
                stream.relayed.asked = Some(stored.answered);
                send(cx, session, ClusterFrame::Relay);
            }
        }
        let has_caught_up_with = |node: &BrokerId| {
            self.streams
                .values()
                .any(|stream| stream.peer.node == *node && stream.has_caught_up)
        };
        if is_in_force
            && cx.members.is_complete == cx.network.cluster.is_some()
            && cx.members.others.keys().all(has_caught_up_with)
        {
            let wall_ms = cx.wall_ms();
            let is_alone = cx.members.others.is_empty();
            cx.catalog.forget_tombstones(
                cx.storage.batch(),
                wall_ms,
                everywhere.unwrap_or(u64::MAX),
                is_alone,
            );
        }
        self.release(cx, is_in_force && !is_connecting)
    }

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
                    || stream.relayed.answered < position && is_relay(cx, **session)
            });
            if (late.is_some() || !is_settled) && cx.now.mono_ms() < deadline_ms {
                return Some(deadline_ms);
            }
            if let Some(member) =
                late.and_then(|(_, stream)| cx.members.others.get(&stream.peer.node))
                && !std::mem::replace(&mut has_warned, true)
            {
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
        .filter_map(|it| it.path)
        .any(|path| path.session == session && path.relay.is_some())
}

/// Returns the position at which the page ends. It leaves when durable, so that no position is ever used twice.
fn send_page(
    cx: &mut Context,
    total: &mut u64,
    session: SessionRef,
    stream: &Stream,
    after: u64,
) -> u64 {
    // The peer may have been restored from a backup, and lack what it has sent in an earlier session.
    let is_known = |position, source| source == stream.peer.node && position > stream.first;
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
