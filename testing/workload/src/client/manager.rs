//! A transaction manager that uses two-phase commit. It can crash at any step. Its log survives, and determines how it
//! resolves prepared branches on a later connection. It sometimes suspends a branch and resumes it on its own
//! connection or on that of its helper, which can also join a branch.

use super::controller::{self, Branch, Controller, Said, Tx};
use super::desk::Verb;
use super::helper::{Board, Offer, Stage};
use super::work::Work;
use super::{Around, ClientConnection, Lost};
use crate::books::host_name;
use crate::connection;
use crate::draw::Draw;
use packhorse_client_core::transaction::{Request, XaRecover, flags};
use packhorse_history::{Event, XaVerb};
use std::collections::{BTreeMap, BTreeSet};

/// The probability of a simulated crash, applied before and after each step.
const CRASH_PERCENT: u64 = 5;

/// The number of steps for which the offer of a suspended branch stays open.
const OFFER_TIMEOUT_STEPS: u64 = 12;

/// The pause before `recover` is repeated.
const RETRY_US: u64 = 200_000;

// Return codes of the XA specification.
const XA_OK: i32 = 0;
const XA_RDONLY: i32 = 3;
const XA_RBBASE: i32 = 100;
const XA_RBEND: i32 = 107;
const XAER_NOTA: i32 = -4;
const XAER_PROTO: i32 = -6;
const XAER_RMFAIL: i32 = -7;

/// The log entry of a branch, kept from the prepare request until the branch is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Entry {
    /// Whether the manager decided to commit. An undecided branch is rolled back.
    commit: Option<bool>,
    /// An operator completed the branch heuristically, so it only needs to be forgotten.
    heuristic: bool,
}

/// The manager's progress through recovery or a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// Listing in-doubt branches. Holds those found so far; the next page starts after the last one.
    Recovering(Vec<Branch>),
    Idle,
    Starting,
    /// Holds the number of remaining steps.
    Working(u64),
    /// Holds the number of steps that remain after resuming.
    Suspending(u64),
    /// Holds the steps that remain after resuming, and the steps left for the helper to take the offer.
    Suspended(u64, u64),
    Resuming(u64),
    /// Ending the branch, before a prepare or a one-phase commit.
    Ending {
        one_phase: bool,
    },
    Preparing,
    /// Completing this branch with this verb.
    Deciding(u64, XaVerb),
}

/// A client that runs XA branches and recovers them after a crash.
pub struct Manager {
    pub(super) work: Work,
    controller: Controller,
    draw: Draw,
    host: usize,
    /// The number of branches left to start.
    left: u64,
    log: BTreeMap<u64, Entry>,
    /// The number of prepared branches to leave in doubt while working in the next one.
    pub postponed: usize,
    state: State,
    /// The transaction number of the current branch.
    tx: u64,
    /// The offer shared with the helper, if there is a helper.
    board: Option<Board>,
    /// The branches that were offered. Another connection may still be associated with them.
    shared: BTreeSet<u64>,
    /// A single broker has refused `recover` on this connection. Only a failed store explains that, so it must exit.
    expects_exit: bool,
    next_at: u64,
    interval_us: u64,
}

impl Manager {
    /// Returns a manager that runs `branches` branches, with a step about every `interval_us`.
    pub fn new(
        work: Work,
        host: usize,
        draw: Draw,
        branches: u64,
        interval_us: u64,
        board: Option<Board>,
    ) -> Manager {
        Manager {
            work,
            controller: Controller::default(),
            draw,
            host,
            left: branches,
            log: BTreeMap::new(),
            postponed: 0,
            state: State::Recovering(Vec::new()),
            tx: 0,
            board,
            shared: BTreeSet::new(),
            expects_exit: false,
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
            event => match self.controller.route_event(
                event,
                (&mut self.work, &mut self.draw),
                around,
            )? {
                Some(said) => self.on_response(said, around),
                None => Ok(()),
            },
        }
    }

    fn branch(&self, tx: u64) -> Branch {
        Branch::new(tx, self.host)
    }

    /// Records an XA request in the history, or its response if there is a `code`.
    fn record_xa(&self, verb: XaVerb, tx: u64, code: Option<i32>, around: &mut Around<'_>) {
        around.put(&Event::Xa {
            verb,
            xid: &self.branch(tx).name(),
            code,
        });
    }

    /// Records a verb and sends it.
    fn send_request(
        &mut self,
        conn: &mut ClientConnection,
        tx: u64,
        verb: Verb,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.record_xa(verb.history_verb(), tx, None, around);
        let branch = self.branch(tx);
        self.controller
            .send_request(conn, &verb.request(branch.parts()))
    }

    fn on_response(&mut self, said: Said, around: &mut Around<'_>) -> Result<(), Lost> {
        let state = std::mem::replace(&mut self.state, State::Idle);

        match (state, said) {
            (State::Recovering(mut found), Said::Code(XA_OK, page, more)) if !self.expects_exit => {
                found.extend(page);
                if more {
                    self.state = State::Recovering(found);
                    return Ok(());
                }
                self.recovered(&found, around);
            }
            // The store has failed, or the list would lack the branches of an unreachable node.
            (State::Recovering(_), Said::Code(XAER_RMFAIL, ..)) => {
                self.expects_exit = !around.books.cluster.exists;
                self.state = State::Recovering(Vec::new());
                self.next_at = around.now_us + RETRY_US;
                return Ok(());
            }
            (State::Starting, Said::Declared(id)) => {
                self.on_started(id, around);
                self.state = State::Working(self.draw.range(0, 6));
            }
            (State::Starting, Said::Code(code, ..)) => {
                self.record_xa(XaVerb::Start, self.tx, Some(code), around)
            }
            (State::Suspending(left), Said::Code(code, ..)) => {
                self.on_suspended(left, code, around)
            }
            (State::Resuming(left), Said::Declared(id)) => {
                self.on_started(id, around);
                self.state = State::Working(left);
            }
            (State::Resuming(left), Said::Code(code, ..)) => {
                self.on_resume_failed(left, code, around)
            }
            (State::Ending { one_phase }, Said::Code(code, ..)) => {
                self.on_branch_ended(one_phase, code, around)
            }
            (State::Preparing, Said::Code(code, ..)) => self.on_vote(code, around),
            (State::Deciding(tx, verb), Said::Code(code, ..)) => {
                self.record_xa(verb, tx, Some(code), around);
                self.decided(tx, verb, code, around);
            }
            (state, said) => around
                .wrong
                .push(format!("a coordinator says {said:?} to {state:?}")),
        }

        self.schedule_next_step(around);
        Ok(())
    }

    /// Returns whether the helper's association with the current branch explains this error code.
    fn is_caused_by_helper(&self, code: i32) -> bool {
        code == XAER_PROTO && self.shared.contains(&self.tx)
    }

    /// Puts further work into the branch that the broker has started or resumed under `id`.
    fn on_started(&mut self, id: Vec<u8>, around: &mut Around<'_>) {
        let number = self.tx;
        self.record_xa(XaVerb::Start, number, Some(XA_OK), around);
        self.work.set_transaction(Some(&Tx { number, id }));
    }

    fn on_suspended(&mut self, steps_left: u64, code: i32, around: &mut Around<'_>) {
        self.record_xa(XaVerb::End, self.tx, Some(code), around);

        self.state = if code != XA_OK {
            State::Deciding(self.tx, XaVerb::Rollback)
        } else if self.offer(true) {
            State::Suspended(steps_left, OFFER_TIMEOUT_STEPS)
        } else {
            State::Suspended(steps_left, 0)
        };
    }

    fn on_resume_failed(&mut self, steps_left: u64, code: i32, around: &mut Around<'_>) {
        self.record_xa(XaVerb::Start, self.tx, Some(code), around);

        self.state = if self.is_caused_by_helper(code) {
            // The broker still considers the helper associated with the branch, so try again later.
            State::Suspended(steps_left, 0)
        } else {
            State::Deciding(self.tx, XaVerb::Rollback)
        };
    }

    fn on_branch_ended(&mut self, one_phase: bool, code: i32, around: &mut Around<'_>) {
        self.record_xa(XaVerb::End, self.tx, Some(code), around);

        self.state = match code {
            XA_OK if one_phase => State::Deciding(self.tx, XaVerb::Commit),
            XA_OK => State::Preparing,
            // The helper has already ended the branch.
            _ if self.is_caused_by_helper(code) => State::Preparing,
            // The branch can only be rolled back.
            _ => State::Deciding(self.tx, XaVerb::Rollback),
        };
    }

    /// Handles the response to a prepare. Logs the decision if the branch is now in doubt.
    fn on_vote(&mut self, code: i32, around: &mut Around<'_>) {
        let tx = self.tx;
        self.record_xa(XaVerb::Prepare, tx, Some(code), around);

        if code == XA_OK {
            let decision = Entry {
                commit: Some(self.draw.chance(65)),
                heuristic: false,
            };
            self.log.insert(tx, decision);
        } else if matches!(code, XA_RDONLY | XAER_NOTA | XA_RBBASE..=XA_RBEND) {
            self.log.remove(&tx);
        } else if self.is_caused_by_helper(code) {
            // The broker still considers the helper associated with the branch, so prepare again.
            self.log.remove(&tx);
            self.state = State::Preparing;
        }
    }

    /// Records the complete list of in-doubt branches.
    fn recovered(&self, found: &[Branch], around: &mut Around<'_>) {
        let names: Vec<String> = found.iter().map(Branch::name).collect();
        let broker = host_name(self.host);
        around.put(&Event::RecoverList {
            xids: Some(&names.join(" ")),
            broker: Some(&broker),
        });
        // Every branch in the log gets resolved, even one that is not listed: its prepare may still be in flight on a
        // connection that the broker considers alive.
    }

    fn decided(&mut self, tx: u64, verb: XaVerb, code: i32, around: &mut Around<'_>) {
        match code {
            // XA_RETRY or XAER_RMFAIL: the request had no effect or its outcome is unknown, so a logged branch is
            // retried.
            4 | -7 => {}
            // XAER_PROTO: the broker still considers the helper associated with the branch.
            -6 if self.shared.contains(&tx) => {
                if !self.log.contains_key(&tx) {
                    self.state = State::Deciding(tx, verb);
                }
            }
            // An operator's heuristic outcome must be forgotten, whether or not it matches the decision.
            5..=8 if verb != XaVerb::Forget => {
                let entry = Entry {
                    commit: None,
                    heuristic: true,
                };
                self.log.insert(tx, entry);
            }
            0 | -4 | 100..=107 => {
                self.log.remove(&tx);
            }
            code => around
                .wrong
                .push(format!("{verb:?} of a branch was answered with {code}")),
        }
    }

    /// Randomly offers the current branch for the helper to resume or join. Returns whether it was offered.
    fn offer(&mut self, suspended: bool) -> bool {
        let tx = self.tx;
        let percent = if suspended { 60 } else { 40 };
        let Some(board) = self.board.as_ref().filter(|board| board.offer().is_none()) else {
            return false;
        };

        let offers = self.draw.chance(percent);
        if offers {
            board.put(Some(Offer {
                tx,
                suspended,
                stage: Stage::Open,
            }));
            self.shared.insert(tx);
        }
        offers
    }

    /// Withdraws the offer unless the helper is working on it. Returns the stage that the offer had reached.
    fn withdraw(&self) -> Option<Stage> {
        let board = self.board.as_ref()?;
        let offer = board.offer()?;
        if offer.stage != Stage::Taken {
            board.put(None);
        }
        Some(offer.stage)
    }

    fn schedule_next_step(&mut self, around: &Around<'_>) {
        // An occasional long pause keeps a branch in doubt for a long time.
        let limit = if self.draw.chance(10) {
            self.interval_us * 40
        } else {
            self.interval_us * 2
        };
        self.next_at = around.now_us + self.draw.range(self.interval_us / 4, limit);
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let done = leaving && self.state == State::Idle && self.log.is_empty();
        if !self
            .work
            .prepare_step(&self.controller, conn, done, around)?
            || around.now_us < self.next_at
        {
            return Ok(());
        }

        self.schedule_next_step(around);
        if !leaving && self.draw.chance(CRASH_PERCENT) {
            return Err("the manager dies".into());
        }

        self.step(conn, around)?;
        // The request may still reach the broker after this crash.
        if !leaving && self.draw.chance(CRASH_PERCENT) {
            Err("the manager dies".into())
        } else {
            Ok(())
        }
    }

    fn step(&mut self, conn: &mut ClientConnection, around: &mut Around<'_>) -> Result<(), Lost> {
        let tx = self.tx;

        match self.state.clone() {
            State::Recovering(found) => self.request_recovery_page(&found, conn, around),
            State::Idle => match self.next_decision() {
                Some((tx, verb)) => self.decide(tx, verb, conn, around),
                None if self.left > 0 => self.start_branch(conn, around),
                None => Ok(()),
            },
            State::Working(left) if self.work.is_at_message_boundary() && self.draw.chance(6) => {
                self.work.leave_branch(around);
                self.withdraw();
                self.state = State::Suspending(left);
                self.send_request(conn, tx, Verb::End(flags::SUSPEND), around)
            }
            State::Suspended(left, offer_steps) => {
                self.step_suspended(left, offer_steps, conn, around)
            }
            State::Working(0) if self.work.is_at_message_boundary() => {
                self.work.leave_branch(around);
                let flags = if self.draw.chance(8) {
                    flags::FAIL
                } else {
                    flags::SUCCESS
                };
                self.end(conn, flags, around)
            }
            State::Working(steps) => {
                self.offer(false);
                self.state = State::Working(steps.saturating_sub(1));
                self.work.step(conn, &mut self.draw, around)
            }
            // Usually wait for the helper to finish, but sometimes race with it.
            State::Preparing | State::Deciding(_, XaVerb::Commit)
                if self.withdraw() == Some(Stage::Taken) && !self.draw.chance(10) =>
            {
                Ok(())
            }
            State::Preparing => {
                // Log before sending the prepare, so that the manager never loses track of a prepared branch.
                self.log.insert(tx, Entry::default());
                self.send_request(conn, tx, Verb::Prepare, around)
            }
            State::Deciding(tx, verb) => self.decide(tx, verb, conn, around),
            State::Starting | State::Suspending(_) | State::Resuming(_) | State::Ending { .. } => {
                Ok(())
            }
        }
    }

    /// Asks for the prepared branches that follow those already `found`.
    fn request_recovery_page(
        &mut self,
        found: &[Branch],
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if found.is_empty() {
            let broker = host_name(self.host);
            around.put(&Event::RecoverList {
                xids: None,
                broker: Some(&broker),
            });
        }

        let recover = XaRecover {
            after: found.last().map(Branch::xid),
            max: [1, 3, 100][self.draw.below(3)],
        };
        self.controller
            .send_request(conn, &Request::Recover(recover))
    }

    /// Returns a logged branch that should be completed now, and the verb that completes it.
    fn next_decision(&self) -> Option<(u64, XaVerb)> {
        let postpones = self.left > 0 && self.in_doubt() <= self.postponed;
        let (&tx, entry) = if postpones {
            // A branch without a decision is still rolled back at once.
            self.log.iter().find(|(_, entry)| entry.commit.is_none())?
        } else {
            self.log.iter().next()?
        };

        let verb = if entry.heuristic {
            XaVerb::Forget
        } else if entry.commit == Some(true) {
            XaVerb::Commit
        } else {
            XaVerb::Rollback
        };
        Some((tx, verb))
    }

    fn start_branch(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.left -= 1;
        self.tx = around.books.tx();
        let branch = self.branch(self.tx);
        controller::record_begin(self.tx, Some(&branch), self.host, around);

        let timeout_ms = if self.draw.chance(15) {
            self.draw.range(1, 200)
        } else {
            0
        };
        let start = Verb::Start {
            flags: flags::NONE,
            timeout_ms,
        };
        self.state = State::Starting;
        self.send_request(conn, self.tx, start, around)
    }

    /// Waits for the helper to take or finish the suspended branch. Otherwise resumes or ends the branch.
    fn step_suspended(
        &mut self,
        steps_left: u64,
        offer_steps: u64,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let offer = self.board.as_ref().and_then(Board::offer);
        let stage = offer
            .filter(|offer| offer.tx == self.tx && offer.suspended)
            .map(|offer| offer.stage);

        if stage == Some(Stage::Taken) {
            return Ok(());
        }
        if stage == Some(Stage::Open) && offer_steps > 0 {
            self.state = State::Suspended(steps_left, offer_steps - 1);
            return Ok(());
        }

        self.withdraw();
        if stage == Some(Stage::Done) || self.draw.chance(20) {
            return self.end(conn, flags::SUCCESS, around);
        }

        let resume = Verb::Start {
            flags: flags::RESUME,
            timeout_ms: 0,
        };
        self.state = State::Resuming(steps_left);
        self.send_request(conn, self.tx, resume, around)
    }

    /// Sends `xa_end` for the current branch.
    fn end(
        &mut self,
        conn: &mut ClientConnection,
        flags: u32,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.state = State::Ending {
            one_phase: self.draw.chance(15),
        };
        self.send_request(conn, self.tx, Verb::End(flags), around)
    }

    fn decide(
        &mut self,
        tx: u64,
        verb: XaVerb,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.state = State::Deciding(tx, verb);
        let verb = match verb {
            XaVerb::Commit => Verb::Commit {
                one_phase: !self.log.contains_key(&tx),
            },
            XaVerb::Forget => Verb::Forget,
            _ => Verb::Rollback,
        };
        self.send_request(conn, tx, verb, around)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        self.expects_exit = false;
        self.state = State::Recovering(Vec::new());
        self.withdraw();
        self.controller.lost();
        self.work.lost(around);
        self.schedule_next_step(around);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let busy = self.state != State::Idle || self.left > 0 || !self.log.is_empty();
        busy.then_some(self.next_at)
    }

    /// Adds to the number of branches to run.
    pub fn more(&mut self, branches: u64) {
        self.left += branches;
    }

    pub(super) fn wind_down(&mut self) {
        self.left = 0;
    }

    /// Returns the number of branches that are known to be prepared.
    pub fn in_doubt(&self) -> usize {
        self.log
            .values()
            .filter(|entry| entry.commit.is_some())
            .count()
    }

    /// Returns the number of outstanding sends and deliveries, plus one while a branch is in progress.
    pub(super) fn in_flight(&self) -> u64 {
        self.work.in_flight() + u64::from(!matches!(self.state, State::Idle | State::Recovering(_)))
    }

    /// Returns whether all branches have run and none is in doubt.
    pub(super) fn is_done(&self) -> bool {
        self.left == 0 && self.state == State::Idle && self.log.is_empty()
    }
}
