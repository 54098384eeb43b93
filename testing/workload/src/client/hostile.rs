//! A client that violates AMQP with invalid frames, dispositions for deliveries that it does not own, and random bytes.
//! It has no messages of its own, so it must have no effect on other clients.

use super::{Around, ClientConnection, Lost, Queue};
use crate::connection::Receiver;
use crate::draw::Draw;
use packhorse_client_core::codec::{
    Attach, AttachTarget, DeliveryState, Detach, Disposition, Flow, FrameHeader, FrameKind, Role,
    Source, Target, Transfer,
};

/// A client that attaches one link and then sends random protocol violations.
pub struct Hostile {
    queue: Queue,
    draw: Draw,
    next_at: u64,
    attached: bool,
}

impl Hostile {
    /// Returns a client that attaches to `queue`.
    pub fn new(queue: Queue, draw: Draw) -> Hostile {
        Hostile {
            queue,
            draw,
            next_at: 0,
            attached: false,
        }
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if leaving {
            // Close regardless of what was sent before.
            return conn.close(around);
        }
        if around.now_us < self.next_at {
            return Ok(());
        }

        self.next_at = around.now_us + self.draw.range(20_000, 200_000);
        if !std::mem::replace(&mut self.attached, true) {
            let address = &self.queue.name;
            if self.draw.chance(50) {
                return conn.wire.open_sender(0, address, None);
            }

            let receiver = Receiver {
                address,
                ..Receiver::default()
            };
            return conn.wire.open_receiver(0, &receiver);
        }

        self.write_violation(&mut conn.amqp().raw);
        Ok(())
    }

    /// Appends a frame, or bytes that are not a frame, which a broker must refuse or ignore.
    fn write_violation(&mut self, raw: &mut Vec<u8>) {
        const FRAME_SHORTER_THAN_ITS_HEADER: [u8; 8] = [0, 0, 0, 3, 2, 0, 0, 0];
        const FRAME_OF_TWO_GIGABYTES: [u8; 8] = [0x7f, 0xff, 0xff, 0xff, 2, 0, 0, 0];

        let draw = &mut self.draw;
        let handle = draw.range(1, 70_000) as u32;
        let detach = Detach {
            handle,
            closed: true,
            error: None,
        };

        match draw.range(0, 9) {
            0 | 1 => {
                let disposition = foreign_disposition(draw);
                write_frame(raw, 0, |out| disposition.encode(out));
            }
            2 => {
                let transfer = Transfer {
                    handle,
                    delivery_id: Some(7),
                    delivery_tag: Some(b"x"),
                    ..Transfer::default()
                };
                write_frame(raw, 0, |out| {
                    transfer.encode(out);
                    out.extend_from_slice(b"no message at all");
                });
            }
            3 => write_frame(raw, 0, |out| detach.encode(out)),
            4 => {
                let flow = Flow {
                    handle: Some(handle),
                    link_credit: Some(5),
                    ..Flow::default()
                };
                write_frame(raw, 0, |out| flow.encode(out));
            }
            5 => {
                let unknown_channel = draw.range(1, 2_000) as u16;
                write_frame(raw, unknown_channel, |out| detach.encode(out));
            }
            6 => write_frame(raw, 0, |out| attach_without_address(handle).encode(out)),
            7 => raw.extend_from_slice(&FRAME_SHORTER_THAN_ITS_HEADER),
            8 => raw.extend_from_slice(&FRAME_OF_TWO_GIGABYTES),
            _ => {
                for _ in 0..draw.range(1, 200) {
                    raw.push(draw.number() as u8);
                }
            }
        }
    }

    pub(super) fn lost(&mut self) {
        self.attached = false;
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        Some(self.next_at)
    }
}

fn write_frame(raw: &mut Vec<u8>, channel: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    FrameHeader::encode(raw, FrameKind::Amqp, channel, fill);
}

/// Draws a disposition for the deliveries of other clients.
fn foreign_disposition(draw: &mut Draw) -> Disposition<'static> {
    let first = draw.range(0, 50) as u32;
    let last = draw.range(50, u64::from(u32::MAX / 2)) as u32;
    let role = if draw.chance(70) {
        Role::Receiver
    } else {
        Role::Sender
    };

    Disposition {
        role,
        first,
        last: Some(last),
        settled: draw.chance(70),
        state: Some(DeliveryState::Accepted),
        batchable: false,
    }
}

/// Returns an attach without an address, which may also reuse the name of an attached link.
fn attach_without_address(handle: u32) -> Attach<'static> {
    Attach {
        name: "in-0",
        handle,
        role: Role::Receiver,
        source: Some(Source::default()),
        target: Some(AttachTarget::Target(Target::default())),
        ..Attach::default()
    }
}
