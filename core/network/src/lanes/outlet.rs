//! This shard's frames for each session.
//!
//! A turn's frames leave together when its batch is durable. That one rule gives the protocol all
//! its orderings: a handover is durable before the message is sent, an arrival before its confirm,
//! and a fence before its answer. Only flow control may go at once, if it overtakes nothing.

use super::pacer::Pacer;
use super::visit_schedule::UniqueFifo;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, PeerEvent, PeersMail, REGISTRY, Session, SessionRef};
use packhorse_lane::wire::{Frame, LaneRefusal, ToSource, TopicFrame};
use packhorse_model::{BrokerId, Planted, QueueId, SortedMap, SortedSet, planted};
use packhorse_store::Ticket;
use std::collections::VecDeque;
use std::sync::Arc;

/// Unconfirmed bytes of all lanes of one shard and session. A full queue gets no credit, so it
/// holds none of them.
const IN_FLIGHT_BYTES: u64 = 24 << 20;
/// Only a peer that does not echo reaches this. Its frames then go to the connection, which has a limit.
const MAX_HELD_BYTES: u64 = 2 * IN_FLIGHT_BYTES;

/// The frames of an earlier turn, which wait for their batch and for the pacer's window.
#[derive(Debug)]
struct Held {
    frames: Vec<u8>,
    ticket: Ticket,
}

#[derive(Debug)]
pub(super) struct Outlet {
    pub(super) session: Arc<Session>,
    pub(super) frames: Vec<u8>,
    /// Whether `frames` holds more than flow control.
    needs_flush: bool,
    /// The batch that earlier frames wait for.
    held_until: Ticket,
    pub(super) has_transfers: bool,
    pub(super) in_flight_bytes: u64,
    /// `None` for a plain AMQP peer, which answers no probes.
    pacer: Option<Pacer>,
    held: VecDeque<Held>,
    held_bytes: u64,
    /// Queues that wait for [`Outlet::link_capacity`].
    paced: UniqueFifo,
    /// Queues that wait for `in_flight_bytes` to fall.
    waiting: UniqueFifo,
    ending: bool,
    /// While the session ends: the queues that may still have an open lane on it.
    unfinished: Option<SortedSet<QueueId>>,
}

impl Outlet {
    /// Returns how many bytes of new messages a queue may send. If none, it is visited when its
    /// turn has come.
    pub(super) fn admit(&mut self, id: QueueId, now_ms: u64) -> u64 {
        if self.in_flight_bytes >= IN_FLIGHT_BYTES {
            self.waiting.push(id);
            return 0;
        }
        self.admit_chunks(id, now_ms)
    }

    /// As [`Outlet::admit`], for the rest of a message that is in flight already.
    pub(super) fn admit_chunks(&mut self, id: QueueId, now_ms: u64) -> u64 {
        if let Some(pacer) = &mut self.pacer {
            pacer.restart_if_idle(now_ms);
        }

        let capacity = self.link_capacity();
        if capacity == 0 {
            self.paced.push(id);
        }
        capacity
    }

    /// Returns how many more bytes this turn may add without delaying later frames for long.
    fn link_capacity(&self) -> u64 {
        match &self.pacer {
            Some(pacer) => pacer
                .allowance(self.held_bytes)
                .saturating_sub(self.frames.len() as u64),
            None => u64::MAX,
        }
    }

    pub(super) fn on_echo(&mut self, offset: u64, now_ms: u64) {
        if let Some(pacer) = &mut self.pacer {
            pacer.on_echo(offset, now_ms);
        }
    }

    fn can_resume_waiting(&self) -> bool {
        self.waiting.len() > 0 && self.in_flight_bytes < IN_FLIGHT_BYTES
    }

    fn can_resume_paced(&self) -> bool {
        self.paced.len() > 0 && self.link_capacity() > 0
    }

    fn can_resume(&self) -> bool {
        self.can_resume_paced() || self.can_resume_waiting()
    }

    fn pop_resumable(&mut self) -> Option<QueueId> {
        if self.can_resume_paced() {
            self.paced.pop()
        } else if self.can_resume_waiting() {
            self.waiting.pop()
        } else {
            None
        }
    }

    /// Sends the turn's frames: at once if they are only flow control and overtake nothing, or else
    /// when the turn's batch is durable. Frames beyond the window are held.
    fn send_frames(&mut self, cx: &mut Context) {
        let must_wait =
            std::mem::take(&mut self.needs_flush) || cx.storage.durable() < self.held_until;
        // `SendBeforeLeave` is a deliberate fault, which only tests enable.
        let leaves_at_once = !must_wait
            || std::mem::take(&mut self.has_transfers) && planted(Planted::SendBeforeLeave);
        if !leaves_at_once {
            self.held_until = cx.storage.require_flush();
            if let Some(pacer) = &mut self.pacer {
                pacer.time_flush(self.held_until, cx.now.mono_ms());
            }
        }

        let frames = std::mem::take(&mut self.frames);
        let ticket = self.held_until;
        if !self.held.is_empty() || !self.has_window() {
            self.held_bytes += frames.len() as u64;
            return self.held.push_back(Held { frames, ticket });
        }

        let mail = self.add_probe(cx, frames, ticket);
        if leaves_at_once {
            cx.outbox.send(self.session.id.shard, mail);
        } else {
            cx.send_when_durable(self.session.id.shard, mail);
        }
    }

    fn has_window(&self) -> bool {
        self.pacer.as_ref().is_none_or(|pacer| pacer.capacity() > 0)
    }

    /// Sends the held frames that are durable, as far as the window allows.
    fn send_held(&mut self, cx: &mut Context) {
        let durable = cx.storage.durable();
        while self.has_window() || self.held_bytes > MAX_HELD_BYTES {
            let Some(held) = self.held.pop_front_if(|held| held.ticket <= durable) else {
                return;
            };

            self.held_bytes -= held.frames.len() as u64;
            let mail = self.add_probe(cx, held.frames, held.ticket);
            cx.outbox.send(self.session.id.shard, mail);
        }
    }

    /// Counts frames against the window, and returns the mail for their connection.
    fn add_probe(&mut self, cx: &Context, mut frames: Vec<u8>, ticket: Ticket) -> Body {
        if let Some(pacer) = &mut self.pacer
            && let Some(offset) = pacer.on_written(frames.len() as u64, ticket)
        {
            let shard = cx.shard().0;
            Frame::Probe { shard, offset }.write(&mut frames);
        }
        self.session.id.event(PeerEvent::Send(frames.into()))
    }

    /// Returns whether the session is ending, and has neither lanes nor held frames left.
    fn is_quiet(&self) -> bool {
        self.unfinished.as_ref().is_some_and(SortedSet::is_empty) && self.held.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Outlets(SortedMap<SessionRef, Outlet>);

impl Outlets {
    pub(super) fn insert(&mut self, session: Arc<Session>) {
        let outlet = Outlet {
            pacer: (!session.plain).then(Pacer::new),
            held: VecDeque::new(),
            held_bytes: 0,
            paced: UniqueFifo::default(),
            session,
            frames: Vec::new(),
            needs_flush: false,
            held_until: Ticket(0),
            has_transfers: false,
            in_flight_bytes: 0,
            waiting: UniqueFifo::default(),
            ending: false,
            unfinished: None,
        };
        self.0.insert(outlet.session.id, outlet);
    }

    /// Removes the sessions that `is_gone` selects, and returns whether there were any.
    pub(super) fn remove(&mut self, is_gone: impl Fn(&Session) -> bool) -> bool {
        let removed = self.0.extract_if(.., |_, outlet| is_gone(&outlet.session));
        removed.count() > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get_mut(&mut self, id: SessionRef) -> Option<&mut Outlet> {
        self.0.get_mut(&id)
    }

    pub(super) fn session(&self, id: SessionRef) -> Option<&Arc<Session>> {
        self.0.get(&id).map(|outlet| &outlet.session)
    }

    pub(super) fn sessions(&self) -> impl DoubleEndedIterator<Item = &Arc<Session>> {
        self.0.values().map(|outlet| &outlet.session)
    }

    /// Returns the newest session to a peer. Any will do to close a lane.
    pub(super) fn newest_to(&self, peer: BrokerId) -> Option<SessionRef> {
        self.sessions()
            .rfind(|session| session.peer() == peer)
            .map(|session| session.id)
    }

    pub(super) fn send(&mut self, id: Option<SessionRef>, frame: &Frame<'_>) {
        self.send_stamped(id, frame, None);
    }

    pub(super) fn send_topic(&mut self, id: SessionRef, frame: TopicFrame) {
        self.send(Some(id), &Frame::Topic(frame));
    }

    /// Adds a frame to the session's output for this turn, and notes whether it must wait for the
    /// store. Does nothing without a session.
    pub(super) fn send_stamped(
        &mut self,
        id: Option<SessionRef>,
        frame: &Frame<'_>,
        stamp_ms: Option<u64>,
    ) {
        if let Some(outlet) = id.and_then(|id| self.0.get_mut(&id)) {
            frame.write_stamped(stamp_ms, &mut outlet.frames);
            outlet.needs_flush |= match frame {
                // The peer forgets its lanes to a deleted queue, so the deletion must be durable.
                Frame::Advert(advert) => advert.state.refusal == Some(LaneRefusal::Gone),
                Frame::ToSource {
                    body: ToSource::Credit(_) | ToSource::Written { .. },
                    ..
                }
                | Frame::Usage { .. }
                | Frame::Borrowed { .. } => false,
                _ => true,
            };
        }
    }

    pub(super) fn is_ending(&self, id: SessionRef) -> bool {
        self.0.get(&id).is_none_or(|outlet| outlet.ending)
    }

    /// Marks a session as ending. The registry gets `PeersMail::Quiet` once all `queues` have
    /// closed their lanes on it.
    pub(super) fn end<'a>(
        &mut self,
        cx: &mut Context,
        id: SessionRef,
        queues: impl Iterator<Item = &'a QueueId>,
    ) {
        let Some(outlet) = self.0.get_mut(&id) else {
            return cx.outbox.send(REGISTRY, Body::Peers(PeersMail::Quiet(id)));
        };

        outlet.ending = true;
        outlet.unfinished = Some(queues.copied().collect());
    }

    /// Notes which of the ending sessions a queue is done with.
    pub(super) fn finish(&mut self, queue: QueueId, is_in_use: impl Fn(SessionRef) -> bool) {
        for (id, outlet) in self.0.iter_mut() {
            if let Some(unfinished) = &mut outlet.unfinished
                && !is_in_use(*id)
            {
                unfinished.remove(&queue);
            }
        }
    }

    /// Takes a queue that has waited for capacity on a session which has some again.
    pub(super) fn pop_waiting(&mut self) -> Option<QueueId> {
        self.0.values_mut().find_map(Outlet::pop_resumable)
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.0.values().map(|outlet| outlet.frames.len()).sum()
    }

    pub(super) fn has_work(&self) -> bool {
        self.0
            .values()
            .any(|outlet| !outlet.frames.is_empty() || outlet.can_resume() || outlet.is_quiet())
    }

    /// Sends each session's frames, and reports the ending sessions that have no lanes left.
    pub(super) fn flush(&mut self, cx: &mut Context) {
        for (&id, outlet) in self.0.iter_mut() {
            if !outlet.frames.is_empty() {
                outlet.send_frames(cx);
            }
            outlet.send_held(cx);
            if let Some(pacer) = &mut outlet.pacer {
                pacer.on_durable(cx.storage.durable(), cx.now.mono_ms());
            }

            if outlet.is_quiet() {
                outlet.unfinished = None;
                cx.send_when_durable(REGISTRY, Body::Peers(PeersMail::Quiet(id)));
            }
        }
    }
}
