//! A consuming client. It holds deliveries, settles them with every outcome, closes its links in every possible way,
//! reads slowly or pauses, and repeats earlier settlements.

pub use super::intake::Use;
use super::intake::{In, Standing};
use super::{Around, Line, Lost};
use crate::Protocol;
use crate::connection::Event;
use crate::draw::Draw;
use packhorse_client_core::codec::Outcome;

/// A deliberate disruption.
#[derive(Clone, Copy, Debug)]
enum Mischief {
    /// Close the connection gracefully with unsettled deliveries.
    Close,
    /// End the session gracefully with unsettled deliveries.
    EndSession,
    /// Drain a link, then detach it with unsettled deliveries.
    Drain(usize),
    /// Detach a link while deliveries are in flight.
    Detach(usize),
    /// Stop reading for this many µs.
    Sleep(u64),
    /// Settle a delivery that is already finished or never existed.
    Settle(usize),
}

/// A client that consumes on one or more links and disrupts them at random.
pub struct Consumer {
    ins: Vec<In>,
    purpose: Use,
    draw: Draw,
    /// Disables disruptions and makes the consumer accept every delivery.
    pub calm: bool,
    /// Requests one message at a time instead of keeping credit open. STOMP does not support this.
    pub polls: bool,
    poll_at: u64,
    /// Picks a broker for each connection.
    pub roams: bool,
    mischief_at: u64,
    mischief_every: u64,
    /// The session is the first of its connection, so it uses channel 0.
    first_session: bool,
    /// The survey has drained all of its links.
    pub(super) surveyed: bool,
}

impl Consumer {
    /// Returns a consumer that misbehaves about every `mischief_every` µs.
    pub fn new(ins: Vec<In>, purpose: Use, draw: Draw, mischief_every: u64) -> Consumer {
        Consumer {
            ins,
            purpose,
            draw,
            calm: false,
            polls: false,
            poll_at: 0,
            roams: false,
            mischief_at: mischief_every,
            mischief_every,
            first_session: true,
            surveyed: false,
        }
    }

    /// Returns whether the consumer neither surveys nor reads dead letters.
    pub fn takes_ordinary_messages(&self) -> bool {
        self.purpose == Use::Consume
    }

    pub(super) fn on(&mut self, line: &mut Line, event: Event, around: &mut Around<'_>) -> Result<(), Lost> {
        if let Some(link) = event.link() {
            return self.ins[link as usize].on(event, &mut self.draw, around);
        }
        match event {
            Event::Opened { .. } => {
                self.first_session = true;
                self.polls &= line.protocol != Protocol::Stomp;
            }
            Event::Closed { error } => {
                for input in self.ins.iter_mut().filter(|input| input.standing == Standing::Closing) {
                    input.ended(error.is_none(), around);
                }
            }
            Event::SessionEnded { error } => {
                if self.ins.iter().any(|input| !matches!(input.standing, Standing::None | Standing::Closing)) {
                    return Err("the broker ended a session".into());
                }
                self.ins.iter_mut().for_each(|input| input.ended(error.is_none(), around));
                self.first_session = false;
                line.amqp().begin_session()?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Performs the actions that are due. Returns the time until which reading pauses, or 0 for no pause.
    pub(super) fn act(&mut self, line: &mut Line, leaving: bool, around: &mut Around<'_>) -> Result<u64, Lost> {
        if !leaving && !self.calm && around.now_us >= self.mischief_at {
            self.mischief_at = around.now_us + self.draw.range(self.mischief_every / 2, self.mischief_every * 2);
            if let Some(until) = self.mischief(line, around)? {
                return Ok(until);
            }
            if line.closing || !line.wire.is_open() {
                return Ok(0);
            }
        }
        let (polls, poll_is_due) = (self.polls && !leaving, self.poll_at <= around.now_us);
        if polls && poll_is_due {
            self.poll_at = around.now_us + self.draw.range(2_000, 60_000);
        }
        for (token, input) in self.ins.iter_mut().enumerate() {
            match input.standing {
                Standing::None if !leaving && !self.surveyed => {
                    let differs = self.purpose == Use::Consume && !self.calm;
                    input.terms =
                        differs.then(|| around.press.matching(&input.queue.name).draw_terms(&mut self.draw)).flatten();
                    input.polls = polls;
                    input.attach(line, token as u64, around)?;
                }
                // The last consumers of a run must take every message, so they reattach without a selector.
                Standing::Up if self.calm && input.terms.is_some() => input.drain(line)?,
                Standing::Drained if self.calm && input.terms.is_some() => input.detach(line, around)?,
                Standing::Up if self.purpose == Use::Survey || polls => input.drain(line)?,
                Standing::Drained if polls => {
                    input.settle(line, self.calm, &mut self.draw, around)?;
                    if poll_is_due {
                        input.poll(line, around)?;
                    }
                }
                Standing::Up => {
                    input.settle(line, self.calm, &mut self.draw, around)?;
                    if leaving && input.is_answered() {
                        input.drain(line)?;
                    } else if !leaving {
                        input.grant(line, around)?;
                    }
                }
                Standing::Drained if self.purpose != Use::Survey => input.detach(line, around)?,
                _ => {}
            }
        }
        if self.purpose == Use::Survey && self.ins.iter().all(|input| input.standing == Standing::Drained) {
            self.surveyed = true;
            for input in &mut self.ins {
                input.detach(line, around)?;
            }
        }
        if (leaving || self.surveyed) && self.ins.iter().all(|input| input.standing == Standing::None) {
            line.close(around)?;
        }
        Ok(0)
    }

    fn mischief(&mut self, line: &mut Line, around: &mut Around<'_>) -> Result<Option<u64>, Lost> {
        let (which, is_amqp) = (self.draw.below(self.ins.len()), line.protocol == Protocol::Amqp);
        let mischief = match self.draw.range(0, 11) {
            0 => Mischief::Close,
            1..=3 if self.roams => Mischief::Close,
            1 if is_amqp => Mischief::EndSession,
            1..=3 => Mischief::Drain(which),
            4 | 5 => Mischief::Detach(which),
            6..=8 => Mischief::Sleep(self.draw.range(2_000, 500_000)),
            _ => Mischief::Settle(which),
        };
        match mischief {
            Mischief::Close => {
                for input in &mut self.ins {
                    input.ends(true, around);
                }
                line.close(around)?;
            }
            Mischief::EndSession => {
                self.ins.iter_mut().for_each(|input| input.ends(true, around));
                line.amqp().end_session()?;
            }
            Mischief::Drain(which) => self.ins[which].drain(line)?,
            Mischief::Detach(which) => self.ins[which].detach(line, around)?,
            Mischief::Sleep(us) => return Ok(Some(around.now_us + us)),
            Mischief::Settle(which) if is_amqp && self.first_session => {
                let stale: Vec<u32> = self.ins[which].stale.iter().copied().collect();
                let first = match stale.len() {
                    // A delivery id that never existed.
                    0 => 1 << 30,
                    many => stale[self.draw.below(many)],
                };
                let outcome = if self.draw.chance(50) { Outcome::Accepted } else { Outcome::Released };
                line.amqp().claim(first, outcome, None, self.draw.chance(80));
            }
            Mischief::Settle(_) => {}
        }
        Ok(None)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        for input in &mut self.ins {
            input.ends(false, around);
            input.standing = Standing::None;
            input.stale.clear();
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let settles = self.ins.iter().filter_map(|input| input.settle_at).min();
        let mischief = (!self.calm && self.purpose == Use::Consume).then_some(self.mischief_at);
        [settles, mischief, self.polls.then_some(self.poll_at)].into_iter().flatten().min()
    }

    pub(super) fn open(&self) -> u64 {
        self.ins.iter().map(In::open).sum()
    }
}
