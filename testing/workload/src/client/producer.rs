//! A producing client. It sends as fast as its rate, windows and credit allow, and occasionally closes its connection
//! gracefully.

use super::outlet::Out;
use super::{Around, ClientConnection, Lost};
use crate::connection::Event;
use crate::draw::Draw;

/// A client that sends bursts of messages on one or more links.
pub struct Producer {
    senders: Vec<Out>,
    draw: Draw,
    /// The approximate number of messages per link in a burst. Bursts are about `interval_us` apart.
    burst: u64,
    interval_us: u64,
    left: u64,
    next_burst_at: u64,
    /// When to close the connection gracefully and reconnect.
    disruption_at: u64,
    disruption_interval_us: u64,
}

impl Producer {
    /// Returns a producer that sends about `burst` messages on each link every `interval_us`.
    pub fn new(
        senders: Vec<Out>,
        draw: Draw,
        burst: u64,
        interval_us: u64,
        disruption_interval_us: u64,
    ) -> Producer {
        Producer {
            senders,
            draw,
            burst,
            interval_us,
            left: 0,
            next_burst_at: 0,
            disruption_at: disruption_interval_us,
            disruption_interval_us,
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            Event::Opened { .. } => {
                for (link, out) in self.senders.iter_mut().enumerate() {
                    out.attach(conn, link as u64, around)?;
                }
            }
            Event::Outcome {
                link,
                sequence,
                decision,
                reason,
            } if self.senders[link as usize].link.is_some() => {
                self.senders[link as usize].on_outcome(sequence, decision, &reason, around);
            }
            Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a producer's link: {error:?}"));
            }
            Event::SessionEnded { error } => {
                return Err(format!("the broker ended a session: {error:?}"));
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
        if around.now_us >= self.next_burst_at {
            self.next_burst_at = around.now_us
                + self
                    .draw
                    .range(self.interval_us / 2, self.interval_us * 3 / 2);
            self.left = self.draw.range(1, self.burst * 2);
        }

        let mut limit = self.left;
        for out in &mut self.senders {
            limit = limit.min(self.left - out.send(conn, self.left, &mut self.draw, around)?);
        }

        self.left = limit;
        let answered = self.senders.iter().all(|out| out.unconfirmed() == 0);
        if leaving && (answered || !self.senders.iter().all(Out::is_sent)) {
            self.close(conn, around)?;
        } else if around.now_us >= self.disruption_at {
            self.disruption_at = around.now_us
                + self.draw.range(
                    self.disruption_interval_us / 2,
                    self.disruption_interval_us * 2,
                );
            self.close(conn, around)?;
        }
        Ok(())
    }

    fn close(&mut self, conn: &mut ClientConnection, around: &mut Around<'_>) -> Result<(), Lost> {
        for out in &mut self.senders {
            out.lost(around);
        }
        conn.close(around)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        for out in &mut self.senders {
            out.lost(around);
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (!self.senders.iter().all(Out::is_sent)).then_some(self.next_burst_at)
    }

    /// Adds to the number of messages to send on each link.
    pub fn more(&mut self, messages: u64) {
        for out in &mut self.senders {
            out.more(messages);
        }
    }

    pub(super) fn wind_down(&mut self) {
        self.senders.iter_mut().for_each(Out::wind_down);
    }

    pub(super) fn unconfirmed(&self) -> u64 {
        self.senders.iter().map(Out::unconfirmed).sum()
    }

    pub(super) fn is_done(&self) -> bool {
        self.senders
            .iter()
            .all(|out| out.is_sent() && out.unconfirmed() == 0)
    }
}
