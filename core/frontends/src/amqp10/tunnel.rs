//! Carries the byte streams of lane frames over one pre-settled link in each direction.
//!
//! The links always have credit. Flow control belongs to each lane, so nothing here can block one
//! queue for another.

use super::remote::lost;
use bytes::Bytes;
use packhorse_amqp10::codec::{Attach, AttachTarget, Role, SenderSettleMode, Source, Target};
use packhorse_amqp10::engine::{
    AttachEvent, Connection, Event, LinkId, LinkReply, Misuse, Piece, SendParams,
};
use packhorse_engine::command::Stall;
use packhorse_engine::mail::HEARTBEAT_MS;
use packhorse_lane::wire::Frame;
use packhorse_model::BrokerId;
use packhorse_session::links::Broker;
use std::collections::VecDeque;

pub(super) const CAPABILITY: &str = "packhorse:lanes";
const ADDRESS: Option<&str> = Some("$lanes");
/// The letters "PHL" and a version. The payload is not an AMQP message, so it has its own format.
const MESSAGE_FORMAT: u32 = 0x5048_4c01;
const CREDIT: u32 = 1 << 20;
const DELIVERY_BYTES: usize = 64 << 10;
/// Space for the `transfer` in a frame.
const OVERHEAD_BYTES: usize = 128;
/// The limit on unsent bytes, above which the connection closes. Each lane limits its own bytes in
/// flight, so only a peer that confirms messages without reading them can reach this.
const MAX_UNSENT_BYTES_PER_SHARD: usize = 128 << 20;
const SILENCE_MS: u64 = 10_000;
/// Replaces [`SILENCE_MS`] if the silence may have cost a node its lease. The two nodes must connect
/// through a third before its claims end too, and with them its exclusive and auto-delete queues.
const LAPSED_SILENCE_MS: u64 = 4_000;

pub(super) fn misused(misuse: Misuse) -> Stall {
    let text = format!("the connection cannot be set up: {misuse}");
    Stall::new("protocol-error", text)
}

fn termini() -> (Option<Source<'static>>, Option<AttachTarget<'static>>) {
    let target = Target {
        address: ADDRESS,
        ..Target::default()
    };
    let source = Source {
        address: ADDRESS,
        ..Source::default()
    };
    (Some(source), Some(AttachTarget::Target(target)))
}

#[derive(Default)]
pub(super) struct Tunnel {
    sender: Option<LinkId>,
    receiver: Option<LinkId>,
    received: Vec<u8>,
    unsent: VecDeque<Bytes>,
    unsent_bytes: usize,
    heard_ms: u64,
    heartbeat_ms: u64,
    has_sent_ready: bool,
}

impl Tunnel {
    /// Returns a tunnel whose links the peer attaches.
    pub(super) fn accept(now_ms: u64) -> Tunnel {
        Tunnel {
            heard_ms: now_ms,
            heartbeat_ms: now_ms + HEARTBEAT_MS,
            ..Tunnel::default()
        }
    }

    pub(super) fn dial(engine: &mut Connection, now_ms: u64) -> Result<Tunnel, Stall> {
        let session = engine.begin(0).map_err(misused)?;
        let (source, target) = termini();
        for role in [Role::Sender, Role::Receiver] {
            let attach = Attach {
                name: "lanes",
                role,
                snd_settle_mode: SenderSettleMode::Settled,
                source,
                target,
                ..Attach::default()
            };
            engine.attach(session, &attach, 0).map_err(misused)?;
        }
        Ok(Tunnel::accept(now_ms))
    }

    pub(super) fn on_engine_event(
        &mut self,
        engine: &mut Connection,
        event: &Event<'_>,
    ) -> Result<(), Stall> {
        match event {
            Event::Transfer(transfer) if transfer.settled && !transfer.aborted => {
                self.received.extend_from_slice(transfer.payload);
                Ok(())
            }
            Event::Attach(attach) => self.on_attach(engine, attach).map_err(misused),
            Event::SessionBegun { .. }
            | Event::Credit { .. }
            | Event::SenderFlow { .. }
            | Event::SessionFlow { .. } => Ok(()),
            _ => Err(Stall::new(
                "protocol-error",
                "the peer ended or misused a link that carries lanes",
            )),
        }
    }

    fn on_attach(
        &mut self,
        engine: &mut Connection,
        attach: &AttachEvent<'_>,
    ) -> Result<(), Misuse> {
        let link = if attach.role == Role::Sender {
            &mut self.sender
        } else {
            &mut self.receiver
        };
        if link.replace(attach.link).is_some() {
            return Err(Misuse::NameInUse);
        }

        let (source, target) = termini();
        let reply = LinkReply {
            source,
            target,
            snd_settle_mode: Some(SenderSettleMode::Settled),
            ..LinkReply::default()
        };
        if attach.answer {
            Ok(())
        } else {
            engine.accept_link(attach.link, &reply)
        }
    }

    /// Notes that the peer is alive, and returns the bytes that it has sent.
    pub(super) fn take_received(&mut self, now_ms: u64) -> Option<Vec<u8>> {
        self.heard_ms = now_ms;
        if self.received.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut self.received))
    }

    pub(super) fn push(&mut self, frames: Bytes) {
        self.unsent_bytes += frames.len();
        self.unsent.push_back(frames);
    }

    /// Sends `Ready` with this broker's time. Each heartbeat repeats it, so that the peer can
    /// measure time in transit.
    pub(super) fn push_ready(&mut self, now_ms: u64) {
        let mut frame = Vec::new();
        Frame::Ready.write_stamped(Some(now_ms), &mut frame);
        self.push(frame.into());
        self.has_sent_ready = true;
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Sends as many waiting frames as the output takes. The pieces are small enough to keep the
    /// output below twice its limit, because at that size the broker would stop reading the socket.
    pub(super) fn write(&mut self, engine: &mut Connection, broker: &Broker<'_>) {
        let frame_bytes = engine.peer_max_frame_size() as usize - OVERHEAD_BYTES;
        let max_bytes = DELIVERY_BYTES
            .min(frame_bytes)
            .min(broker.env().config.max_output_bytes / 2);
        let params = SendParams {
            settled: true,
            format: MESSAGE_FORMAT,
            ..SendParams::default()
        };

        while let (Some(link), Some(frames)) = (self.sender, self.unsent.front_mut()) {
            let piece = frames.slice(..frames.len().min(max_bytes));
            if engine.send(link, &params, &[Piece::Share(&piece)]).is_err() {
                return;
            }
            *frames = frames.slice(piece.len()..);
            self.unsent_bytes -= piece.len();
            self.unsent.pop_front_if(|frames| frames.is_empty());
        }
    }

    /// Checks the peer's health, and sends heartbeats, credit and frames. Returns when the tunnel
    /// needs another turn, in monotonic milliseconds.
    pub(super) fn end_turn(
        &mut self,
        engine: &mut Connection,
        broker: &Broker<'_>,
        node: Option<BrokerId>,
    ) -> Result<u64, Stall> {
        let now_ms = broker.env().mono_ms;
        let silence_due_ms = self.check_silence(broker, node)?;

        let held_bytes = self.unsent_bytes + self.unsent.len() * OVERHEAD_BYTES;
        if held_bytes / usize::from(broker.env().config.shards) > MAX_UNSENT_BYTES_PER_SHARD {
            return Err(lost("the peer does not read"));
        }

        if now_ms >= self.heartbeat_ms {
            self.heartbeat_ms = now_ms + HEARTBEAT_MS;
            if self.has_sent_ready {
                self.push_ready(now_ms);
            } else if self.unsent.is_empty() {
                // Before `Ready`, an empty delivery serves as the heartbeat.
                self.unsent.push_back(Bytes::new());
            }
        }

        if let Some(link) = self.receiver
            && engine.credit(link) < CREDIT / 2
        {
            engine.grant(link, CREDIT).map_err(misused)?;
        }
        self.write(engine, broker);
        Ok(self.heartbeat_ms.min(silence_due_ms))
    }

    /// Fails if the peer has been silent for too long. Otherwise returns when to check again.
    fn check_silence(&self, broker: &Broker<'_>, node: Option<BrokerId>) -> Result<u64, Stall> {
        let silent_ms = broker.env().mono_ms.saturating_sub(self.heard_ms);
        let scale = match (node, &broker.env().network.cluster) {
            (Some(_), Some(cluster)) => cluster.time_scale,
            _ => 1,
        };
        if node.is_some() && silent_ms < LAPSED_SILENCE_MS * scale {
            return Ok(self.heard_ms + LAPSED_SILENCE_MS * scale);
        }

        let needs_relay =
            self.has_sent_ready && node.is_some_and(|node| broker.may_need_relay_to(node));
        if needs_relay || silent_ms >= SILENCE_MS * scale {
            let seconds = silent_ms / 1000;
            return Err(lost(format!("the peer has been silent for {seconds} s")));
        }
        Ok(self.heard_ms + SILENCE_MS * scale)
    }
}
