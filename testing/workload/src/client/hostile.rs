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
            return match self.draw.chance(50) {
                true => conn.wire.open_sender(0, address, None),
                false => conn.wire.open_receiver(
                    0,
                    &Receiver {
                        address,
                        ..Receiver::default()
                    },
                ),
            };
        }

        self.write_violation(&mut conn.amqp().raw);
        Ok(())
    }

    fn write_violation(&mut self, raw: &mut Vec<u8>) {
        let draw = &mut self.draw;
        let handle = draw.range(1, 70_000) as u32;
        let mut amqp = |channel: u16, fill: &dyn Fn(&mut Vec<u8>)| {
            FrameHeader::encode(raw, FrameKind::Amqp, channel, |out| fill(out));
        };

        match draw.range(0, 9) {
            0 | 1 => {
                // A disposition for the deliveries of other clients.
                let first = draw.range(0, 50) as u32;
                let last = draw.range(50, u64::from(u32::MAX / 2)) as u32;
                let state = Some(DeliveryState::Accepted);
                let role = if draw.chance(70) {
                    Role::Receiver
                } else {
                    Role::Sender
                };

                let settled = draw.chance(70);
                let claim = Disposition {
                    role,
                    first,
                    last: Some(last),
                    settled,
                    state,
                    batchable: false,
                };
                amqp(0, &|out| claim.encode(out));
            }
            2 => {
                let transfer = Transfer {
                    handle,
                    delivery_id: Some(7),
                    delivery_tag: Some(b"x"),
                    ..Transfer::default()
                };
                amqp(0, &|out| {
                    transfer.encode(out);
                    out.extend_from_slice(b"no message at all");
                });
            }
            3 => amqp(0, &|out| {
                Detach {
                    handle,
                    closed: true,
                    error: None,
                }
                .encode(out)
            }),
            4 => {
                let flow = Flow {
                    handle: Some(handle),
                    link_credit: Some(5),
                    ..Flow::default()
                };
                amqp(0, &|out| flow.encode(out));
            }
            5 => {
                let channel = draw.range(1, 2_000) as u16;
                amqp(channel, &|out| {
                    Detach {
                        handle,
                        closed: true,
                        error: None,
                    }
                    .encode(out)
                });
            }
            6 => {
                // An attach without an address, which may also reuse the name of an attached link.
                let attach = Attach {
                    name: "in-0",
                    handle,
                    role: Role::Receiver,
                    source: Some(Source::default()),
                    target: Some(AttachTarget::Target(Target::default())),
                    ..Attach::default()
                };
                amqp(0, &|out| attach.encode(out));
            }
            7 => raw.extend_from_slice(&[0, 0, 0, 3, 2, 0, 0, 0]),
            8 => raw.extend_from_slice(&[0x7f, 0xff, 0xff, 0xff, 2, 0, 0, 0]),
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
