//! A producing client. It sends as fast as its rate, windows and credit allow, and occasionally closes its connection
//! gracefully.

use super::outlet::Out;
use super::{Around, Line, Lost};
use crate::connection::Event;
use crate::draw::Draw;

/// A client that sends bursts of messages on one or more links.
pub struct Producer {
    outs: Vec<Out>,
    draw: Draw,
    /// The approximate number of messages per link in a burst. Bursts are about `beat_us` apart.
    burst: u64,
    beat_us: u64,
    left: u64,
    next_beat: u64,
    /// When to close the connection gracefully and reconnect.
    mischief_at: u64,
    mischief_every: u64,
}

impl Producer {
    /// Returns a producer that sends about `burst` messages on each link every `beat_us`.
    pub fn new(outs: Vec<Out>, draw: Draw, burst: u64, beat_us: u64, mischief_every: u64) -> Producer {
        Producer { outs, draw, burst, beat_us, left: 0, next_beat: 0, mischief_at: mischief_every, mischief_every }
    }

    pub(super) fn on(&mut self, line: &mut Line, event: Event, around: &mut Around<'_>) -> Result<(), Lost> {
        match event {
            Event::Opened { .. } => {
                for (link, out) in self.outs.iter_mut().enumerate() {
                    out.attach(line, link as u64, around)?;
                }
            }
            Event::Outcome { link, sequence, decision, reason } if self.outs[link as usize].link.is_some() => {
                self.outs[link as usize].answered(sequence, decision, &reason, around);
            }
            Event::LinkEnded { error, .. } => return Err(format!("the broker ended a producer's link: {error:?}")),
            Event::SessionEnded { error } => return Err(format!("the broker ended a session: {error:?}")),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn act(&mut self, line: &mut Line, leaving: bool, around: &mut Around<'_>) -> Result<(), Lost> {
        if around.now_us >= self.next_beat {
            self.next_beat = around.now_us + self.draw.range(self.beat_us / 2, self.beat_us * 3 / 2);
            self.left = self.draw.range(1, self.burst * 2);
        }
        let mut most = self.left;
        for out in &mut self.outs {
            most = most.min(self.left - out.send(line, self.left, &mut self.draw, around)?);
        }
        self.left = most;
        let answered = self.outs.iter().all(|out| out.unconfirmed() == 0);
        if leaving && (answered || !self.outs.iter().all(Out::is_sent)) {
            self.close(line, around)?;
        } else if around.now_us >= self.mischief_at {
            self.mischief_at = around.now_us + self.draw.range(self.mischief_every / 2, self.mischief_every * 2);
            self.close(line, around)?;
        }
        Ok(())
    }

    fn close(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<(), Lost> {
        for out in &mut self.outs {
            out.lost(around);
        }
        line.close(around)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        for out in &mut self.outs {
            out.lost(around);
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (!self.outs.iter().all(Out::is_sent)).then_some(self.next_beat)
    }

    /// Adds to the number of messages to send on each link.
    pub fn more(&mut self, messages: u64) {
        self.outs.iter_mut().for_each(|out| out.more(messages));
    }

    pub(super) fn wind_down(&mut self) {
        self.outs.iter_mut().for_each(Out::wind_down);
    }

    pub(super) fn unconfirmed(&self) -> u64 {
        self.outs.iter().map(Out::unconfirmed).sum()
    }

    pub(super) fn is_done(&self) -> bool {
        self.outs.iter().all(|out| out.is_sent() && out.unconfirmed() == 0)
    }
}
