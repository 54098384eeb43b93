//! Splits a peer's stream into frames on the connection's shard, and takes each to the shard that
//! it is for.

use super::ordering::duplicate_ids;
use super::pairing::{QUEUE_ADVERT, refusal_of, wants_answer};
use super::topics::SUBSCRIPTION_ADVERT;
use super::transit::{Transit, aged};
use super::{Host, Lanes, replies};
use packhorse_access::Right;
use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, LanesMail, PeerEvent, PeersMail, REGISTRY, Session, SessionRef,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::{Topology, Waiter, virtual_topic_of};
use packhorse_lane::wire::{Advert, Frame, LaneRefusal, Malformed, ToTarget};
use packhorse_model::{Address, QueueId, QueueKind, ShardId, SortedMap};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Inlet {
    /// The start of an incomplete frame.
    partial: Vec<u8>,
    /// The session, from when this side is ready until both are.
    accepted: Option<Arc<Session>>,
    peer_is_ready: bool,
    failed: bool,
    transit: Transit,
}

impl Lanes {
    pub(super) fn on_accepted(
        &mut self,
        cx: &mut Context,
        queues: &QueueSet,
        session: Arc<Session>,
    ) {
        let id = session.id;
        if let Some(inlet) = self.inlets.get_mut(&id) {
            inlet.accepted = Some(session);
            cx.outbox.post(id.event(PeerEvent::Ready));
            self.try_start(cx, queues, id);
        }
    }

    /// Starts a session on all shards, if both brokers are ready.
    fn try_start(&mut self, cx: &mut Context, queues: &QueueSet, id: SessionRef) {
        let inlet = self.inlets.get_mut(&id).filter(|inlet| inlet.peer_is_ready);
        let Some(session) = inlet.and_then(|inlet| inlet.accepted.take()) else {
            return;
        };

        // Other peers' demand for queues that do not exist here was ignored while it could not be
        // relayed. Now it can, so ask them to advertise again.
        for other in self.shared.outlets.sessions() {
            if relays(other, &session) {
                cx.outbox
                    .send(other.id.shard, other.id.frame(&Frame::Refresh));
            }
        }

        cx.outbox
            .send_to_others(|| Body::Lanes(LanesMail::Up(session.clone())));
        cx.outbox.send(REGISTRY, Body::Peers(PeersMail::Up(id)));
        self.on_up(cx, queues, session);
    }

    /// Handles the complete frames among the received bytes, and keeps the rest for the next call.
    /// Closes the connection if a frame is malformed.
    pub(super) fn on_received(&mut self, host: &mut Host<'_>, id: SessionRef, bytes: &[u8]) {
        let inlet = self.inlets.entry(id).or_default();
        if inlet.failed {
            return;
        }

        let mut partial = std::mem::take(&mut inlet.partial);
        let mut rest = bytes;
        let mut result = Ok(());
        if !partial.is_empty() {
            Frame::complete(&mut partial, &mut rest);
            let mut unread = &partial[..];
            result = self.split(host, id, &mut unread);
            if unread.is_empty() {
                partial = Vec::new();
            }
        }
        let result = result.and_then(|()| self.split(host, id, &mut rest));

        let inlet = self.inlets.entry(id).or_default();
        partial.extend_from_slice(rest);
        inlet.partial = partial;
        if let Err(malformed) = result {
            inlet.failed = true;
            let why = Stall::new("protocol-error", format!("a lane frame has an {malformed}"));
            host.cx
                .outbox
                .post(id.event(PeerEvent::Close(Box::new(why))));
        }
    }

    /// Consumes the complete frames of `stream`. Handles those that are for this shard, and
    /// forwards the others in one mail per shard.
    fn split(
        &mut self,
        host: &mut Host<'_>,
        id: SessionRef,
        stream: &mut &[u8],
    ) -> Result<(), Malformed> {
        let mut forwarded = SortedMap::<ShardId, Vec<u8>>::default();
        let mut session = self.shared.outlets.session(id).cloned();
        let mut rewritten = Vec::new();
        while let Some((mut frame, mut bytes)) = Frame::read(stream)? {
            let Host {
                cx,
                topology,
                queues,
            } = host;

            // Time in transit shortens a message's time to live. Frames are forwarded as bytes, so
            // a changed one must be encoded again.
            let is_modified = self.count_transit(cx, id, &mut frame, bytes);
            if is_modified {
                rewritten.clear();
                frame.write(&mut rewritten);
                bytes = &rewritten;
            }

            let generation = generation_of(&frame, bytes);
            match (frame, &session) {
                // Only `Control` and `Ready` may arrive before the handshake has made a session.
                (Frame::Control(control), _) => cx
                    .outbox
                    .send(REGISTRY, Body::Peers(PeersMail::Control(id, control))),
                (Frame::Ready, _) => {
                    self.inlets.entry(id).or_default().peer_is_ready = true;
                    self.try_start(cx, queues, id);
                    session = self.shared.outlets.session(id).cloned();
                }
                (_, None) => return Err(Malformed("handshake before it")),
                (Frame::Refresh, _) => cx
                    .outbox
                    .send_to_all(|| Body::Lanes(LanesMail::Frames(id, bytes.to_vec()))),
                (Frame::Probe { shard, offset }, _) => {
                    cx.outbox.post(id.frame(&Frame::Echo { shard, offset }))
                }
                (Frame::Echo { shard, .. }, _) if shard >= cx.config.shards => {
                    return Err(Malformed("unknown shard"));
                }
                (Frame::Echo { shard, .. }, _) if ShardId(shard) != cx.shard() => forwarded
                    .entry(ShardId(shard))
                    .or_default()
                    .extend_from_slice(bytes),
                // Topics are handled on the registry shard.
                (Frame::Topic(frame), Some(from)) if cx.shard() == REGISTRY => {
                    self.on_topic_frame(host, from, frame)
                }
                (Frame::Topic(_), _) => forwarded
                    .entry(REGISTRY)
                    .or_default()
                    .extend_from_slice(bytes),
                // Any other frame is for one queue, and is handled on that queue's shard.
                (frame, Some(session)) => match (local_queue(topology, &frame), frame) {
                    (Some(queue), _) if !cx.owns(queue) => forwarded
                        .entry(cx.outbox.owner(queue))
                        .or_default()
                        .extend_from_slice(bytes),
                    // The registry looks up a temporary destination that this shard does not know.
                    (None, Frame::Advert(advert)) if advert.kind == replies::ADVERT_KIND => {
                        cx.outbox.send(
                            REGISTRY,
                            Body::Lanes(LanesMail::Lookup(id, Box::new(advert))),
                        )
                    }
                    // Only the catalog creates a queue that has a generation. It may be deleted.
                    (None, Frame::Advert(advert)) if generation.is_some() => {
                        self.answer_missing(session, advert, LaneRefusal::NotFound)
                    }
                    (None, Frame::Advert(advert)) => self.on_missing(cx, topology, session, advert),
                    (queue, frame) => self.on_frame(host, session, queue, frame, generation),
                },
            }
        }

        for (shard, bytes) in forwarded {
            host.cx
                .outbox
                .send(shard, Body::Lanes(LanesMail::Frames(id, bytes)));
        }
        Ok(())
    }

    /// Estimates a frame's time in transit from its timestamp, and deducts it from the time to live
    /// of the frame's message. Returns whether that has changed the frame.
    fn count_transit(
        &mut self,
        cx: &Context,
        id: SessionRef,
        frame: &mut Frame<'_>,
        bytes: &[u8],
    ) -> bool {
        // Only heartbeats (`Ready`) and expiring messages carry a timestamp.
        let head = match frame {
            Frame::Ready => None,
            Frame::ToTarget {
                body: ToTarget::Transfer(transfer) | ToTarget::Send { transfer, .. },
                ..
            } if transfer.head.ttl_ms != 0 => Some(&mut transfer.head),
            _ => return false,
        };

        let Some(stamp_ms) = Frame::stamp_ms(bytes) else {
            return false;
        };
        let inlet = self.inlets.entry(id).or_default();
        let transit_ms = inlet.transit.observe(stamp_ms, cx.now.mono_ms());
        let Some(head) = head else { return false };
        if transit_ms == 0 {
            return false;
        }

        *head = aged(*head, transit_ms);
        true
    }

    pub(super) fn on_frames(&mut self, host: &mut Host<'_>, id: SessionRef, mut stream: &[u8]) {
        let Some(session) = self.shared.outlets.session(id).cloned() else {
            return;
        };
        while let Ok(Some((frame, bytes))) = Frame::read(&mut stream) {
            let generation = generation_of(&frame, bytes);
            match frame {
                Frame::Topic(frame) => self.on_topic_frame(host, &session, frame),
                frame => self.on_frame(
                    host,
                    &session,
                    local_queue(host.topology, &frame),
                    frame,
                    generation,
                ),
            }
        }
    }

    /// Passes a frame to the lanes of its queue on this shard. An advert addresses its queue by
    /// name, and `to` is the id that was found for it.
    fn on_frame(
        &mut self,
        host: &mut Host<'_>,
        from: &Session,
        to: Option<QueueId>,
        frame: Frame<'_>,
        generation: Option<u64>,
    ) {
        match frame {
            Frame::ToTarget {
                source,
                target,
                body,
            } => self.at(host, target, |queue_lanes, env| {
                queue_lanes.on_source_frame(env, from, source, body)
            }),
            Frame::ToSource {
                source,
                target,
                body,
            } => self.at(host, source, |queue_lanes, env| {
                queue_lanes.on_target_frame(env, from, target, body)
            }),

            Frame::Advert(advert) => match to.filter(|id| host.queues.get(*id).is_some()) {
                Some(id) => self.at(host, id, |queue_lanes, env| {
                    queue_lanes.on_advert(env, from.id, advert, generation)
                }),
                None => self.answer_missing(from, advert, LaneRefusal::NotFound),
            },

            Frame::OrderStatus {
                source,
                target,
                report,
            } => self.at(host, target, |queue_lanes, env| {
                queue_lanes.on_report(env, from.id, source, report)
            }),

            Frame::Consumers {
                source,
                target,
                count,
                priority,
            } => self.at(host, target, |queue_lanes, _| {
                if let Some(pairing) = queue_lanes.pairing(from.id)
                    && pairing.is_node()
                {
                    pairing.on_contenders(source, count, priority);
                }
            }),

            Frame::Usage { target, usage } => self.at(host, target, |queue_lanes, _| {
                if let Some(pairing) = queue_lanes.pairing(from.id) {
                    pairing.reports.heard_usage = usage;
                }
            }),

            Frame::Borrowed { target, ranges } => self.at(host, target, |queue_lanes, env| {
                queue_lanes.on_borrowed(env, from, ranges)
            }),

            Frame::DuplicateIds { target, ids } if from.is_cluster() => {
                // A message of this turn may have one of the ids.
                self.take_sends(host.cx, host.queues);
                self.at(host, target, |queue_lanes, env| {
                    if queue_lanes
                        .pairing(from.id)
                        .is_some_and(|pairing| pairing.is_same_generation())
                    {
                        duplicate_ids::import(queue_lanes, env, &ids);
                    }
                })
            }
            Frame::DuplicateIds { .. } => {}

            Frame::Refresh => {
                for queue_lanes in self.by_queue.values_mut() {
                    if let Some(pairing) = queue_lanes.pairing(from.id) {
                        pairing.refresh();
                    }
                }
                self.review();
            }

            Frame::Echo { offset, .. } => {
                if let Some(outlet) = self.shared.outlets.get_mut(from.id) {
                    outlet.on_echo(offset, host.cx.now.mono_ms());
                }
            }

            Frame::Control(_) | Frame::Ready | Frame::Topic(_) | Frame::Probe { .. } => {
                unreachable!("it is not for a queue")
            }
        }
    }

    /// Creates the queue that an advert names, if messages are pushed to it or could pass through
    /// it.
    fn on_missing(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        from: &Session,
        advert: Advert,
    ) {
        let Advert { name, state, .. } = &advert;
        let terms = &from.terms;
        let is_pushed = terms.receives
            && (state.supply > 0 || state.withholds)
            && from.is_pushed(state.evacuates);
        let is_relayed = !state.demand.is_empty()
            && self
                .shared
                .outlets
                .sessions()
                .any(|other| relays(from, other) && other.terms.covers(name));
        // The queue of a virtual topic must exist wherever the topic has publishers.
        let is_subscribed =
            !state.demand.is_empty() && terms.sends && virtual_topic_of(name).is_some();

        let may_create = topology
            .address_policy(&cx.config, name.as_str())
            .auto_create
            && topology.directory().by_name(name.as_str()).is_none();
        let is_needed = is_pushed || is_relayed || is_subscribed;
        if !is_needed || advert.kind != QUEUE_ADVERT || !terms.covers(name) || !may_create {
            return self.answer_missing(from, advert, LaneRefusal::NotFound);
        }

        let rules = topology.forwarding();
        let has_right = |right| rules.allows(&cx.access, &from.principal, right, name.as_str());
        let right_to_use = if is_pushed {
            Right::Send
        } else {
            Right::Receive
        };
        if !has_right(Right::Create) || !has_right(right_to_use) {
            return self.answer_missing(from, advert, LaneRefusal::Unauthorized);
        }

        let address = Address::Queue(name.clone());
        let waiter = Waiter::Advert(from.id, Box::new(advert));
        topology.require_address(cx, &from.principal, address, waiter);
    }

    /// Passes an advert to the shard of its queue, after the attempt to find or create that queue.
    pub(super) fn on_resolved(&mut self, host: &mut Host<'_>, id: SessionRef, advert: Advert) {
        let frame = Frame::Advert(advert);
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        match local_queue(host.topology, &frame).filter(|queue| !host.cx.owns(*queue)) {
            Some(queue) => host.cx.outbox.send(
                host.cx.outbox.owner(queue),
                Body::Lanes(LanesMail::Frames(id, bytes)),
            ),
            None => self.on_frames(host, id, &bytes),
        }
    }

    /// Refuses an advert for a queue that does not exist here, if the peer has asked for an answer.
    fn answer_missing(&mut self, from: &Session, advert: Advert, refusal: LaneRefusal) {
        if wants_answer(&advert) {
            let answer = refusal_of(advert, refusal);
            self.shared
                .outlets
                .send(Some(from.id), &Frame::Advert(answer));
        }
    }
}

/// Returns the generation that an advert has in the place of a stamp.
#[inline]
fn generation_of(frame: &Frame<'_>, bytes: &[u8]) -> Option<u64> {
    if let Frame::Advert(_) = frame {
        Frame::stamp_ms(bytes)
    } else {
        None
    }
}

/// Returns the local queue that a frame is addressed to.
fn local_queue(topology: &Topology, frame: &Frame<'_>) -> Option<QueueId> {
    match frame {
        Frame::ToTarget { target: queue, .. }
        | Frame::DuplicateIds { target: queue, .. }
        | Frame::OrderStatus { target: queue, .. }
        | Frame::Consumers { target: queue, .. }
        | Frame::Usage { target: queue, .. }
        | Frame::Borrowed { target: queue, .. }
        | Frame::ToSource { source: queue, .. } => Some(*queue),
        Frame::Advert(Advert {
            kind: replies::ADVERT_KIND,
            name,
            ..
        }) if name.is_temporary() => topology.temporary(name),
        Frame::Advert(Advert {
            kind: kind @ (QUEUE_ADVERT | SUBSCRIPTION_ADVERT),
            name,
            ..
        }) => {
            let id = topology.directory().by_name(name.as_str())?.id;
            let is_subscription = id.kind() == QueueKind::Subscription;
            let wants_subscription = *kind == SUBSCRIPTION_ADVERT;
            (is_subscription == wants_subscription).then_some(id)
        }
        _ => None,
    }
}

/// Returns whether demand from `downstream` is passed on to `upstream`. Nodes of a cluster reach
/// each other directly.
pub(super) fn relays(downstream: &Session, upstream: &Session) -> bool {
    let is_chain =
        downstream.terms.sends && upstream.terms.receives && downstream.peer() != upstream.peer();
    is_chain
        && upstream.terms.on_demand
        && !downstream.plain
        && !(downstream.is_cluster() && upstream.is_cluster())
}
