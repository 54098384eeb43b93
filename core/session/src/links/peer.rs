//! What the front end of a connection to another broker reports. It gets [`super::Event::Peer`] in
//! return.

use super::Broker;
use packhorse_engine::command::Stall;
use packhorse_engine::mail::{
    Body, LanesMail, LinkRole, Opened, PeersMail, PlainStatus, REGISTRY, SessionRef,
};
use packhorse_model::QueueId;

/// What a front end reports about its connection to another broker.
pub enum PeerReport {
    /// The connection is open.
    Opened(Box<Opened>),
    /// The next bytes of the peer's lane frames.
    Received(Vec<u8>),
    /// The state of one link of a plain bridge.
    Plain(QueueId, LinkRole, Box<PlainStatus>),
    /// The connection has ended, perhaps before it opened. `dial` is its token if this broker
    /// dialed.
    Closed {
        /// The token of the dial, if this broker has dialed.
        dial: Option<u64>,
        /// The reason, for operators.
        why: Box<Stall>,
    },
}

impl Broker<'_> {
    /// Returns 16 bytes from the shard's random generator.
    pub fn nonce(&mut self) -> [u8; 16] {
        (u128::from(self.cx.random()) << 64 | u128::from(self.cx.random())).to_be_bytes()
    }

    /// Passes a front end's report to the peers or the lanes.
    pub fn report_peer(&mut self, session: SessionRef, report: PeerReport) {
        let outbox = &mut self.cx.outbox;
        match report {
            PeerReport::Opened(opened) => {
                outbox.send(REGISTRY, Body::Peers(PeersMail::Opened(opened)))
            }
            PeerReport::Received(bytes) => {
                outbox.post(Body::Lanes(LanesMail::Received(session, bytes)))
            }
            PeerReport::Plain(queue, role, status) => outbox.send(
                outbox.owner(queue),
                Body::Lanes(LanesMail::Plain(session, queue, role, status)),
            ),
            PeerReport::Closed { dial, why } => {
                outbox.send_to_all(|| Body::Lanes(LanesMail::Down(session)));
                outbox.send(
                    REGISTRY,
                    Body::Peers(PeersMail::Closed { session, dial, why }),
                );
            }
        }
    }
}
