//! The second connection of a transaction manager. It joins or resumes the branches that the manager offers, and can
//! crash at any step.

use super::controller::{Branch, Controller, Said, Tx};
use super::work::Work;
use super::{Around, ClientConnection, Lost};
use crate::connection;
use crate::draw::Draw;
use packhorse_client_core::transaction::{Request, XaEnd, XaStart, flags};
use packhorse_history::{Event, XaVerb};
use std::cell::Cell;
use std::rc::Rc;

/// The probability of a simulated crash, applied before and after each step in a branch.
const CRASH_PERCENT: u64 = 4;

/// A branch that a manager offers to its helper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) tx: u64,
    /// Whether the helper must resume the branch rather than join it.
    pub(super) suspended: bool,
    pub(super) stage: Stage,
}

/// The progress of an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The helper has not taken the offer yet.
    Open,
    /// The helper is working on the branch.
    Taken,
    /// The helper has finished, successfully or not.
    Done,
}

/// The current offer, shared between a manager and its helper.
#[derive(Clone, Debug, Default)]
pub struct Board(Rc<Cell<Option<Offer>>>);

impl Board {
    pub(super) fn offer(&self) -> Option<Offer> {
        self.0.get()
    }

    pub(super) fn put(&self, offer: Option<Offer>) {
        self.0.set(offer);
    }

    fn set(&self, stage: Stage) {
        self.0
            .set(self.0.get().map(|offer| Offer { stage, ..offer }));
    }
}

/// The helper's progress through a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Entering,
    /// Holds the number of remaining steps.
    Working(u64),
    Ending,
}

/// A client that works in a manager's XA branches over a separate connection.
pub struct Helper {
    pub(super) work: Work,
    controller: Controller,
    draw: Draw,
    host: usize,
    board: Board,
    state: State,
    /// The transaction number of the current branch.
    tx: u64,
    next_at: u64,
    interval_us: u64,
}

impl Helper {
    /// Returns the helper of the manager that has the same `board`.
    pub fn new(work: Work, host: usize, draw: Draw, board: Board, interval_us: u64) -> Helper {
        let controller = Controller::default();
        Helper {
            work,
            controller,
            draw,
            host,
            board,
            state: State::Idle,
            tx: 0,
            next_at: 0,
            interval_us,
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            connection::Event::Opened { .. } => {
                self.controller.attach(conn, true)?;
                self.work.attach(conn, around)
            }
            event => {
                if let Some(said) =
                    self.controller
                        .route_event(event, (&mut self.work, &mut self.draw), around)?
                {
                    self.on_response(said, around);
                }
                Ok(())
            }
        }
    }

    fn record_xa(&self, verb: XaVerb, code: Option<i32>, around: &mut Around<'_>) {
        around.put(&Event::Xa {
            verb,
            xid: &Branch::new(self.tx, self.host).name(),
            code,
        });
    }

    fn on_response(&mut self, said: Said, around: &mut Around<'_>) {
        match (std::mem::replace(&mut self.state, State::Idle), said) {
            (State::Entering, Said::Declared(id)) => {
                self.record_xa(XaVerb::Start, Some(0), around);
                self.work.set_transaction(Some(&Tx {
                    number: self.tx,
                    id,
                }));
                self.state = State::Working(self.draw.range(0, 4));
            }
            // The manager won the race, or a participant crashed.
            (State::Entering, Said::Code(code, ..)) => {
                self.record_xa(XaVerb::Start, Some(code), around);
                self.board.set(Stage::Done);
            }
            (State::Ending, Said::Code(code, ..)) => {
                self.record_xa(XaVerb::End, Some(code), around);
                self.board.set(Stage::Done);
            }
            (state, said) => around.wrong.push(format!(
                "a coordinator says {said:?} to a helper in {state:?}"
            )),
        }
        self.schedule_next_step(around);
    }

    fn schedule_next_step(&mut self, around: &Around<'_>) {
        self.next_at = around.now_us + self.draw.range(self.interval_us / 4, self.interval_us * 2);
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let done = leaving && self.state == State::Idle;
        if !self
            .work
            .prepare_step(&self.controller, conn, done, around)?
            || around.now_us < self.next_at
        {
            return Ok(());
        }

        self.schedule_next_step(around);
        let crashes = |draw: &mut Draw| !leaving && draw.chance(CRASH_PERCENT);
        if self.state != State::Idle && crashes(&mut self.draw) {
            return Err("the helper dies".into());
        }

        self.step(conn, around)?;
        // The request may still reach the broker after this crash.
        if self.state != State::Idle && crashes(&mut self.draw) {
            Err("the helper dies".into())
        } else {
            Ok(())
        }
    }

    fn step(&mut self, conn: &mut ClientConnection, around: &mut Around<'_>) -> Result<(), Lost> {
        match self.state {
            State::Idle => {
                let Some(offer) = self
                    .board
                    .offer()
                    .filter(|offer| offer.stage == Stage::Open)
                else {
                    return Ok(());
                };

                self.board.set(Stage::Taken);
                self.tx = offer.tx;
                self.state = State::Entering;
                self.record_xa(XaVerb::Start, None, around);

                let branch = Branch::new(self.tx, self.host);
                let (format_id, global_id, branch_qualifier) = branch.parts();
                let flags = if offer.suspended {
                    flags::RESUME
                } else {
                    flags::JOIN
                };

                let start = XaStart {
                    format_id,
                    global_id,
                    branch_qualifier,
                    flags,
                    timeout: 0,
                };
                self.controller.send_request(conn, &Request::Start(start))
            }
            State::Working(0) if self.work.is_at_message_boundary() => {
                self.work.leave_branch(around);
                self.state = State::Ending;
                self.record_xa(XaVerb::End, None, around);
                let branch = Branch::new(self.tx, self.host);
                let (format_id, global_id, branch_qualifier) = branch.parts();
                let flags = if self.draw.chance(8) {
                    flags::FAIL
                } else {
                    flags::SUCCESS
                };

                self.controller.send_request(
                    conn,
                    &Request::End(XaEnd {
                        format_id,
                        global_id,
                        branch_qualifier,
                        flags,
                    }),
                )
            }
            State::Working(steps) => {
                self.state = State::Working(steps.saturating_sub(1));
                self.work.step(conn, &mut self.draw, around)
            }
            State::Entering | State::Ending => Ok(()),
        }
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        if self.state != State::Idle {
            self.board.set(Stage::Done);
        }
        self.state = State::Idle;
        self.controller.lost();
        self.work.lost(around);
        self.schedule_next_step(around);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        Some(self.next_at)
    }

    /// Returns the number of outstanding sends and deliveries, plus one while in a branch.
    pub(super) fn in_flight(&self) -> u64 {
        self.work.in_flight() + u64::from(self.state != State::Idle)
    }

    /// Returns whether the helper is outside any branch.
    pub(super) fn is_done(&self) -> bool {
        self.state == State::Idle
    }
}
