//! A *circuit* carries the session of two nodes through a third one, the *relay*, while they cannot
//! connect directly.
//!
//! The circuit takes the place of a socket. The handshake and the lanes run from end to end, and
//! the relay stores nothing.
//!
//! A circuit uses one session on each side of the relay, and is never rerouted: it ends when either
//! session ends. Its stream therefore has no gaps. Those sessions may be circuits themselves, but
//! they are always older ones, so no loop can form.

use super::membership::Membership;
use super::send;
use bytes::Bytes;
use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, HEARTBEAT_MS, LanesMail, Opened, Path, PeerEvent, PeersMail, Principal, SessionRef,
};
use packhorse_lane::wire::{ClusterFrame, Frame, Segment};
use packhorse_model::{BrokerId, SortedMap};
use packhorse_network::lanes::node_name;

/// The wait before a circuit is opened, which gives a node that has just started time to connect
/// directly.
const DELAY_MS: u64 = 250;
/// The wait before another attempt after a node has refused a circuit. It is long because that node
/// logs each attempt.
const REFUSED_DELAY_MS: u64 = 10_000;
const SEGMENT_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Circuits {
    open: SortedMap<SessionRef, Circuit>,
    /// When to open a circuit to each node that needs one, in monotonic milliseconds.
    due: SortedMap<BrokerId, u64>,
    last_number: u64,
}

#[derive(Debug)]
struct Circuit {
    peer: BrokerId,
    hop: Hop,
    /// Chosen by the node that has opened the circuit.
    number: u64,
    /// When to send the next `Ready` frame. The peer uses its timestamp to measure how long frames
    /// are in transit.
    heartbeat_ms: Option<u64>,
}

/// The session to the relay, and the relay's connection to the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) session: SessionRef,
    pub(super) connection: u64,
}

impl Circuit {
    fn send(&self, cx: &mut Context, segment: Segment) {
        let frame = ClusterFrame::Forward {
            connection: self.hop.connection,
            circuit: self.number,
            segment,
        };
        send(cx, self.hop.session, frame);
    }

    fn send_frames(&self, cx: &mut Context, mut frames: Bytes) {
        while !frames.is_empty() {
            let length = frames.len().min(SEGMENT_BYTES);
            self.send(cx, Segment::Data(frames.split_to(length)));
        }
    }

    fn send_ready(&mut self, cx: &mut Context) {
        let mut frame = Vec::new();
        Frame::Ready.write_stamped(Some(cx.now.mono_ms()), &mut frame);
        self.send_frames(cx, frame.into());
        self.heartbeat_ms = Some(cx.now.mono_ms() + HEARTBEAT_MS);
    }
}

impl Circuits {
    pub(super) fn len(&self) -> usize {
        self.open.len() + self.due.len()
    }

    pub(super) fn on_event(&mut self, cx: &mut Context, session: SessionRef, event: PeerEvent) {
        let Some(circuit) = self.open.get_mut(&session) else {
            return;
        };
        match event {
            PeerEvent::Send(frames) => circuit.send_frames(cx, frames),
            PeerEvent::Ready => circuit.send_ready(cx),
            PeerEvent::Close(why) => self.close(cx, session, *why),
            PeerEvent::Window { .. } => unreachable!("nodes do not speak plain AMQP"),
        }
    }

    pub(super) fn on_segment(
        &mut self,
        cx: &mut Context,
        nodes: &Membership,
        hop: Hop,
        number: u64,
        segment: Segment,
    ) {
        let known = self.find(|circuit| circuit.hop == hop && circuit.number == number);
        match (segment, known) {
            (Segment::Open, None) => self.insert(cx, nodes, hop, Some(number)),
            (Segment::Data(bytes), Some(session)) => cx
                .outbox
                .post(Body::Lanes(LanesMail::Received(session, bytes.into()))),
            (Segment::Close { code, text }, Some(session)) => {
                self.remove(cx, session, Stall::by_peer(&code, &text))
            }
            // The peer sent this segment before it learned that this node has closed the circuit.
            _ => {}
        }
    }

    /// Ends the circuits that have lost one of their two sessions.
    pub(super) fn remove_broken(&mut self, cx: &mut Context, nodes: &Membership) {
        while let Some(session) = self.find(|circuit| nodes.along(circuit.hop).is_none()) {
            self.remove(
                cx,
                session,
                Stall::new(
                    "connection-lost",
                    "a connection of the node in between has ended",
                ),
            );
        }
    }

    /// Opens the circuits and sends the heartbeats that are due. Returns the time of the next.
    pub(super) fn update(&mut self, cx: &mut Context, nodes: &Membership) -> Option<u64> {
        let members = cx.members.clone();
        let now_ms = cx.now.mono_ms();
        let due = std::mem::take(&mut self.due);

        for (&peer, member) in members.others.iter() {
            // Two nodes need only one circuit, so the one with the lower broker id opens it.
            if let Some(Path {
                session,
                relay: Some((_, connection)),
                ..
            }) = member.path
                && cx.storage.broker_id() < peer
                && self.find(|circuit| circuit.peer == peer).is_none()
            {
                let at_ms = due.get(&peer).copied().unwrap_or(now_ms + DELAY_MS);
                if at_ms <= now_ms {
                    let hop = Hop {
                        session,
                        connection,
                    };
                    self.insert(cx, nodes, hop, None);
                } else {
                    self.due.insert(peer, at_ms);
                }
            }
        }

        for circuit in self.open.values_mut() {
            if circuit.heartbeat_ms.is_some_and(|at_ms| at_ms <= now_ms) {
                circuit.send_ready(cx);
            }
        }

        self.open
            .values()
            .filter_map(|circuit| circuit.heartbeat_ms)
            .chain(self.due.values().copied())
            .min()
    }

    fn find(&self, is_wanted: impl Fn(&Circuit) -> bool) -> Option<SessionRef> {
        self.open
            .iter()
            .find(|(_, circuit)| is_wanted(circuit))
            .map(|(session, _)| *session)
    }

    /// Adds a circuit, which replaces any other to the same peer. `accepted` is the circuit's
    /// number if the peer has opened it, and `None` if this node opens it.
    fn insert(&mut self, cx: &mut Context, nodes: &Membership, hop: Hop, accepted: Option<u64>) {
        let Some((relay, peer)) = nodes.along(hop) else {
            return;
        };
        if let Some(old) = self.find(|circuit| circuit.peer == peer) {
            self.close(cx, old, Stall::superseded());
        }

        self.last_number += 1;
        let session = SessionRef::circuit(self.last_number);
        let circuit = Circuit {
            peer,
            hop,
            number: accepted.unwrap_or(self.last_number),
            heartbeat_ms: None,
        };
        if accepted.is_none() {
            circuit.send(cx, Segment::Open);
        }
        self.open.insert(session, circuit);

        // The handshake now runs as it would on a new socket.
        let address = format!("by way of node \"{}\"", node_name(cx, relay)).into();
        let opened = Opened {
            session,
            dial: None,
            principal: Principal::System,
            address,
            member: Some(peer),
            plain: None,
        };
        cx.outbox
            .post(Body::Peers(PeersMail::Opened(Box::new(opened))));
    }

    /// Ends a circuit and tells the peer why.
    fn close(&mut self, cx: &mut Context, session: SessionRef, why: Stall) {
        self.open[&session].send(
            cx,
            Segment::Close {
                code: why.code.into(),
                text: why.text.clone(),
            },
        );
        self.remove(cx, session, why);
    }

    /// Ends a circuit on this node only.
    fn remove(&mut self, cx: &mut Context, session: SessionRef, why: Stall) {
        if let Some(circuit) = self.open.remove(&session)
            && why.is_refusal()
        {
            self.due
                .insert(circuit.peer, cx.now.mono_ms() + REFUSED_DELAY_MS);
        }

        cx.outbox
            .send_to_all(|| Body::Lanes(LanesMail::Down(session)));
        cx.outbox.post(Body::Peers(PeersMail::Closed {
            session,
            dial: None,
            why: Box::new(why),
        }));
    }
}
