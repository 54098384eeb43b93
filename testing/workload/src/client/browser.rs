//! A client that browses a queue without consuming. It reattaches periodically, because a link that stays attached sees
//! only the messages after its position.

use super::{Around, Line, Lost, Queue};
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
    every_us: u64,
    lives: u64,
}

impl Browser {
    /// Returns a browser of `queue`.
    pub fn new(queue: Queue, mut draw: Draw) -> Browser {
        let every_us = draw.range(20_000, 500_000);
        Browser { queue, draw, link: None, ending: false, number: 0, next_at: 0, every_us, lives: 0 }
    }

    fn wait(&mut self, around: &Around<'_>) {
        self.next_at = around.now_us + self.draw.range(self.every_us / 2, self.every_us * 2);
    }

    pub(super) fn on(
        &mut self,
        line: &mut Line,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            connection::Event::Delivered(delivery) if !self.ending && !line.closing => {
                let (message, crc_ok) = around.press.identify(delivery.body());
                around.put(&Event::Browsed { message, consumer: self.number, crc_ok });
                // No outcome of a browsed delivery may affect the queue.
                if !delivery.settled {
                    let verdict = match self.draw.range(0, 4) {
                        0 => Verdict::Reject { condition: "packhorse:sim", description: "by the dice" },
                        1 if line.protocol == Protocol::Amqp => Verdict::Release,
                        2 if line.protocol == Protocol::Amqp => {
                            Verdict::Modify { failed: true, undeliverable_here: true }
                        }
                        _ => Verdict::Accept,
                    };
                    line.wire.settle(delivery.link, delivery.number, verdict, None)?;
                }
                if line.wire.credit(delivery.link).is_some_and(|credit| credit <= CREDIT / 2) {
                    line.wire.grant(delivery.link, CREDIT)?;
                }
            }
            connection::Event::LinkEnded { .. } if self.ending => self.lost(around),
            connection::Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a browser's link: {error:?}"));
            }
            connection::Event::SessionEnded { .. } => return Err("the broker ended a session".into()),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn act(&mut self, line: &mut Line, leaving: bool, around: &mut Around<'_>) -> Result<(), Lost> {
        if leaving {
            return line.close(around);
        }
        if around.now_us < self.next_at || self.ending {
            return Ok(());
        }
        if let Some(link) = self.link {
            self.ending = true;
            return line.wire.close_receiver(link, None);
        }
        self.wait(around);
        self.number = around.books.link();
        self.lives += 1;
        around.put(&Event::Browser { consumer: self.number, queue: &self.queue.full });
        let (address, presettled) = (self.queue.name.as_str(), self.draw.chance(50));
        let receiver = Receiver { address, credit: CREDIT, presettled, browses: true, ..Receiver::default() };
        line.wire.open_receiver(*self.link.insert(self.lives), &receiver)
    }

    pub(super) fn lost(&mut self, around: &Around<'_>) {
        (self.link, self.ending) = (None, false);
        self.wait(around);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (!self.ending).then_some(self.next_at)
    }
}
