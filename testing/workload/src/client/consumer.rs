//! A consuming client. It holds deliveries, settles them with every outcome, closes its links in every possible way,
//! reads slowly or pauses, and repeats earlier settlements.

pub use super::intake::Use;
use super::intake::{In, LinkState};
use super::{Around, ClientConnection, Lost};
use crate::Protocol;
use crate::connection::Event;
use crate::draw::Draw;
use packhorse_client_core::codec::Outcome;

/// A deliberate disruption.
#[derive(Clone, Copy, Debug)]
enum Disruption {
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
    pub(super) receivers: Vec<In>,
    purpose: Use,
    draw: Draw,
    /// Disables disruptions and makes the consumer accept every delivery.
    pub calm: bool,
    /// Requests one message at a time instead of keeping credit open. STOMP does not support this.
    pub polls: bool,
    poll_at: u64,
    /// Picks a broker for each connection.
    pub roams: bool,
    disruption_at: u64,
    disruption_interval_us: u64,
    /// The session is the first of its connection, so it uses channel 0.
    first_session: bool,
    /// The survey has drained all of its links.
    pub(super) surveyed: bool,
}

impl Consumer {
    /// Returns a consumer that misbehaves about every `disruption_interval_us` µs.
    pub fn new(
        receivers: Vec<In>,
        purpose: Use,
        draw: Draw,
        disruption_interval_us: u64,
    ) -> Consumer {
        Consumer {
            receivers,
            purpose,
            draw,
            calm: false,
            polls: false,
            poll_at: 0,
            roams: false,
            disruption_at: disruption_interval_us,
            disruption_interval_us,
            first_session: true,
            surveyed: false,
        }
    }

    /// Returns whether the consumer neither surveys nor reads dead letters.
    pub fn takes_ordinary_messages(&self) -> bool {
        self.purpose == Use::Consume
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if let Some(link) = event.link() {
            return self.receivers[link as usize].on_event(event, &mut self.draw, around);
        }
        match event {
            Event::Opened { .. } => {
                self.first_session = true;
                if matches!(
                    conn.protocol,
                    Protocol::Stomp | Protocol::Core | Protocol::Amqp091
                ) {
                    self.polls = false;
                }
            }
            Event::Closed { error } => {
                for input in &mut self.receivers {
                    if input.state == LinkState::Closing {
                        input.on_ended(error.is_none(), around);
                    }
                }
            }
            Event::SessionEnded { error } => {
                let was_requested = self
                    .receivers
                    .iter()
                    .all(|input| matches!(input.state, LinkState::Detached | LinkState::Closing));
                if !was_requested {
                    return Err("the broker ended a session".into());
                }
                for input in &mut self.receivers {
                    input.on_ended(error.is_none(), around);
                }
                self.first_session = false;
                conn.amqp().begin_session()?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Performs the actions that are due. Returns the time until which reading pauses, or 0 for no pause.
    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<u64, Lost> {
        if !leaving && !self.calm && around.now_us >= self.disruption_at {
            let interval_us = self.disruption_interval_us;
            self.disruption_at = around.now_us + self.draw.range(interval_us / 2, interval_us * 2);

            if let Some(until) = self.disrupt(conn, around)? {
                return Ok(until);
            }
            if conn.closing || !conn.wire.is_open() {
                return Ok(0);
            }
        }

        self.advance_links(conn, leaving, around)?;

        if self.purpose == Use::Survey && self.are_all_links(LinkState::Drained) {
            self.surveyed = true;
            for input in &mut self.receivers {
                input.detach(conn, around)?;
            }
        }

        if (leaving || self.surveyed) && self.are_all_links(LinkState::Detached) {
            conn.close(around)?;
        }
        Ok(0)
    }

    fn are_all_links(&self, state: LinkState) -> bool {
        self.receivers.iter().all(|input| input.state == state)
    }

    /// Attaches, settles, drains or detaches each link, as its state requires.
    fn advance_links(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let polls = self.polls && !leaving;
        let poll_is_due = self.poll_at <= around.now_us;
        if polls && poll_is_due {
            self.poll_at = around.now_us + self.draw.range(2_000, 60_000);
        }

        for (token, input) in self.receivers.iter_mut().enumerate() {
            // The last consumers of a run must take every message, so they reattach without a selector.
            let must_drop_terms = self.calm && input.terms.is_some();

            match input.state {
                LinkState::Detached if !leaving && !self.surveyed => {
                    input.terms = None;
                    if self.purpose == Use::Consume && !self.calm {
                        let matching = around.press.matching(&input.queue.name);
                        input.terms = matching.draw_terms(&mut self.draw);
                    }
                    if conn.protocol == Protocol::Core
                        && let Some(terms) = &mut input.terms
                    {
                        terms.exclusive = false;
                    }

                    input.polls = polls;
                    input.attach(conn, token as u64, around)?;
                }
                LinkState::Attached if must_drop_terms => input.drain(conn)?,
                LinkState::Drained if must_drop_terms => input.detach(conn, around)?,
                LinkState::Attached if self.purpose == Use::Survey || polls => input.drain(conn)?,
                LinkState::Drained if polls => {
                    input.settle(conn, self.calm, &mut self.draw, around)?;
                    if poll_is_due {
                        input.poll(conn, around)?;
                    }
                }
                LinkState::Attached => {
                    input.settle(conn, self.calm, &mut self.draw, around)?;
                    if !leaving {
                        input.grant(conn, around)?;
                    } else if input.is_answered() {
                        input.drain(conn)?;
                    }
                }
                LinkState::Drained if self.purpose != Use::Survey => input.detach(conn, around)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn disrupt(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<Option<u64>, Lost> {
        let which = self.draw.below(self.receivers.len());
        let is_amqp = conn.protocol == Protocol::Amqp;
        let disruption = match self.draw.range(0, 11) {
            0 => Disruption::Close,
            1..=3 if self.roams => Disruption::Close,
            1 if is_amqp => Disruption::EndSession,
            1..=3 => Disruption::Drain(which),
            4 | 5 => Disruption::Detach(which),
            6..=8 => Disruption::Sleep(self.draw.range(2_000, 500_000)),
            _ => Disruption::Settle(which),
        };

        match disruption {
            Disruption::Close => {
                for input in &mut self.receivers {
                    input.end_with_session(true, around);
                }
                conn.close(around)?;
            }
            Disruption::EndSession => {
                for input in &mut self.receivers {
                    input.end_with_session(true, around);
                }
                conn.amqp().end_session()?;
            }
            Disruption::Drain(which) => self.receivers[which].drain(conn)?,
            Disruption::Detach(which) => self.receivers[which].detach(conn, around)?,
            Disruption::Sleep(us) => return Ok(Some(around.now_us + us)),
            Disruption::Settle(which) if is_amqp && self.first_session => {
                let stale: Vec<u32> = self.receivers[which].stale.iter().copied().collect();
                let first = match stale.len() {
                    // A delivery id that never existed.
                    0 => 1 << 30,
                    many => stale[self.draw.below(many)],
                };
                let outcome = if self.draw.chance(50) {
                    Outcome::Accepted
                } else {
                    Outcome::Released
                };
                conn.amqp()
                    .claim(first, outcome, None, self.draw.chance(80));
            }
            Disruption::Settle(_) => {}
        }
        Ok(None)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        for input in &mut self.receivers {
            input.end_with_session(false, around);
            input.state = LinkState::Detached;
            input.stale.clear();
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let settlements = self.receivers.iter().filter_map(|input| input.settle_at);
        let disrupts = !self.calm && self.purpose == Use::Consume;
        let disruption = disrupts.then_some(self.disruption_at);
        let poll = self.polls.then_some(self.poll_at);

        settlements.chain(disruption).chain(poll).min()
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.receivers.iter().map(In::in_flight).sum()
    }
}
