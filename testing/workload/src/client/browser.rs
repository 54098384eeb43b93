//! A client that browses a queue without consuming. It reattaches periodically, because a link that stays attached sees
//! only the messages after its position.

use super::{Around, ClientConnection, Lost, Queue};
use crate::Protocol;
use crate::connection::{self, Receiver};
use crate::draw::Draw;
use packhorse_client_core::Verdict;
use packhorse_history::Event;

/// Credit of a link.
const CREDIT: u32 = 40;

/// A client that browses a queue without consuming, and reattaches to start from its head again.
pub struct Browser {
    queue: Queue,
    draw: Draw,
    link: Option<u64>,
    /// A detach has been requested.
    ending: bool,
    number: u32,
    /// The time of the next detach or attach.
    next_at: u64,
    interval_us: u64,
    attach_count: u64,
}

impl Browser {
    /// Returns a browser of `queue`.
    pub fn new(queue: Queue, mut draw: Draw) -> Browser {
        let interval_us = draw.range(20_000, 500_000);
        Browser {
            queue,
            draw,
            link: None,
            ending: false,
            number: 0,
            next_at: 0,
            interval_us,
            attach_count: 0,
        }
    }

    fn schedule_next_step(&mut self, around: &Around<'_>) {
        self.next_at = around.now_us + self.draw.range(self.interval_us / 2, self.interval_us * 2);
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            connection::Event::Delivered(delivery) if !self.ending && !conn.closing => {
                let (message, crc_ok) = around.press.identify(delivery.body());
                around.put(&Event::Browsed {
                    message,
                    consumer: self.number,
                    crc_ok,
                });

                // No outcome of a browsed delivery may affect the queue.
                if !delivery.settled {
                    let verdict = match self.draw.range(0, 4) {
                        0 if conn.protocol != Protocol::Core => Verdict::Reject {
                            condition: "packhorse:sim",
                            description: "by the dice",
                        },
                        1 if conn.protocol == Protocol::Amqp => Verdict::Release,
                        2 if conn.protocol == Protocol::Amqp => Verdict::Modify {
                            failed: true,
                            undeliverable_here: true,
                        },
                        _ => Verdict::Accept,
                    };
                    conn.wire
                        .settle(delivery.link, delivery.number, verdict, None)?;
                }

                if conn
                    .wire
                    .credit(delivery.link)
                    .is_some_and(|credit| credit <= CREDIT / 2)
                {
                    conn.wire.grant(delivery.link, CREDIT)?;
                }
            }
            connection::Event::LinkEnded { .. } if self.ending => self.lost(around),
            connection::Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a browser's link: {error:?}"));
            }
            connection::Event::SessionEnded { .. } => {
                return Err("the broker ended a session".into());
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if leaving {
            return conn.close(around);
        }
        if around.now_us < self.next_at || self.ending {
            return Ok(());
        }
        if let Some(link) = self.link {
            self.ending = true;
            return conn.wire.close_receiver(link, None);
        }

        self.schedule_next_step(around);
        self.number = around.books.link();
        self.attach_count += 1;
        around.put(&Event::Browser {
            consumer: self.number,
            queue: &self.queue.full,
        });

        let address = self.queue.name.as_str();
        let presettled = self.draw.chance(50);
        let receiver = Receiver {
            address,
            credit: CREDIT,
            presettled,
            browses: true,
            ..Receiver::default()
        };
        conn.wire
            .open_receiver(*self.link.insert(self.attach_count), &receiver)
    }

    pub(super) fn lost(&mut self, around: &Around<'_>) {
        self.link = None;
        self.ending = false;
        self.schedule_next_step(around);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (!self.ending).then_some(self.next_at)
    }
}
