//! A client that consumes and sends to several queues in local transactions, which it commits or rolls back. It can
//! drop its connection at any step. If the response to a named commit is lost, it queries the outcome.

use super::controller::{self, Controller, Said, Tx};
use super::intake::Returned;
use super::work::Work;
use super::{Around, ClientConnection, Lost};
use crate::connection;
use crate::draw::Draw;
use packhorse_client_core::Commits;
use packhorse_client_core::codec::Discharge;
use packhorse_client_core::transaction::{Request, TxCommit, TxOutcome, TxStatus};
use packhorse_history::Event;

/// The probability that the client drops its connection at a step.
const CRASH_PERCENT: u64 = 3;

/// The client's progress through a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Declaring,
    /// Holds the number of remaining steps.
    Working(u64),
    /// A commit is in flight. Holds its number if it is a named commit.
    Committing(Option<u64>),
    RollingBack,
    /// A query for the outcome of a commit is in flight.
    Asking,
}

/// A client that runs local transactions, one at a time.
pub struct Transactor {
    pub(super) work: Work,
    controller: Controller,
    draw: Draw,
    host: usize,
    /// The number of transactions left to start.
    left: u64,
    state: State,
    /// The number of the transaction in the history.
    tx: u64,
    /// The time of the next step.
    next_at: u64,
    interval_us: u64,
    /// The session id for named commits, kept across connections. `counter` is the number of the next commit.
    session: [u8; 16],
    counter: u64,
    broker: Option<[u8; 16]>,
    /// The deliveries that were released, modified or rejected in the transaction being committed.
    returned: Vec<Returned>,
    /// The transaction number, commit number and broker of each named commit whose response was lost.
    unknown: Vec<(u64, u64, [u8; 16])>,
}

impl Transactor {
    /// Returns a client that runs `transactions` transactions, with a step about every `interval_us`.
    pub fn new(
        work: Work,
        host: usize,
        mut draw: Draw,
        transactions: u64,
        interval_us: u64,
    ) -> Transactor {
        let mut session = [0; 16];
        session[..8].copy_from_slice(&draw.number().to_be_bytes());
        session[8..].copy_from_slice(&draw.number().to_be_bytes());
        Transactor {
            work,
            controller: Controller::default(),
            draw,
            host,
            left: transactions,
            state: State::Idle,
            tx: 0,
            next_at: 0,
            interval_us,
            session,
            counter: 1,
            broker: None,
            returned: Vec::new(),
            unknown: Vec::new(),
        }
    }

    /// Returns the named-commit state to announce in the `open` frame.
    pub(super) fn commits(&self) -> Commits {
        Commits {
            session: self.session,
            next: self.counter,
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            connection::Event::Opened { broker } => {
                self.broker = broker;
                self.controller.attach(conn, false)?;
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

    fn on_response(&mut self, said: Said, around: &mut Around<'_>) -> Result<(), Lost> {
        let tx = self.tx;
        let state = std::mem::replace(&mut self.state, State::Idle);
        match (state, said) {
            (State::Declaring, Said::Declared(id)) => {
                self.work.set_transaction(Some(&Tx { number: tx, id }));
                self.state = State::Working(self.draw.range(0, 6));
            }
            // The broker may refuse a declare because of its limits.
            (State::Declaring, Said::Refused(_)) => {}
            (State::Committing(_), Said::Done) => {
                around.put(&Event::CommitOk { tx });
                for returned in &self.returned {
                    returned.on_committed(around);
                }
            }
            (State::RollingBack, Said::Done) => around.put(&Event::RollbackOk { tx }),
            (State::Committing(_) | State::RollingBack, Said::Refused(condition)) => {
                around.put(&Event::RollbackOk { tx });
                if !condition.starts_with("amqp:transaction:") {
                    return Err(format!("the end of a transaction was refused: {condition}"));
                }
            }
            (State::Asking, Said::Became(outcome)) => {
                if let Some((tx, ..)) = self.unknown.pop() {
                    match outcome {
                        TxOutcome::Committed => around.put(&Event::CommitOk { tx }),
                        TxOutcome::RolledBack => around.put(&Event::RollbackOk { tx }),
                        TxOutcome::NotMine | TxOutcome::Expired => {}
                    }
                }
            }
            // The node that ran the commit is unreachable, so the query is repeated.
            (State::Asking, Said::Refused(_)) if around.books.cluster.exists => {}
            (state, said) => around
                .wrong
                .push(format!("a coordinator says {said:?} to {state:?}")),
        }

        self.schedule_next_step(around);
        Ok(())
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
        let done = leaving && self.state == State::Idle && self.unknown.is_empty();
        let is_ready = self
            .work
            .prepare_step(&self.controller, conn, done, around)?;
        if !is_ready || around.now_us < self.next_at {
            return Ok(());
        }

        self.schedule_next_step(around);
        if !leaving && self.draw.chance(CRASH_PERCENT) {
            return Err("its client dies".into());
        }

        match self.state {
            State::Idle => match self.unknown.last() {
                Some(&(_, counter, broker)) => {
                    self.state = State::Asking;
                    let status = TxStatus {
                        broker,
                        session: self.session,
                        counter,
                    };
                    self.controller
                        .send_request(conn, &Request::TxStatus(status))
                }
                _ if self.left > 0 => {
                    self.left -= 1;
                    self.tx = around.books.tx();
                    self.state = State::Declaring;
                    controller::record_begin(self.tx, None, self.host, around);
                    self.controller.send_request(conn, &Request::Declare)
                }
                _ => Ok(()),
            },
            State::Working(0) if self.work.is_at_message_boundary() => {
                self.end(conn, leaving, around)
            }
            State::Working(steps) => {
                self.state = State::Working(steps.saturating_sub(1));
                self.work.step(conn, &mut self.draw, around)
            }
            State::Declaring | State::Committing(_) | State::RollingBack | State::Asking => Ok(()),
        }
    }

    fn end(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let id = self.work.tx_id();
        let choice = if leaving { 0 } else { self.draw.range(0, 99) };

        match choice {
            0..=69 => {
                self.send_commit(&id, conn, around)?;

                // The request may still reach the broker after this crash.
                if !leaving && self.draw.chance(8) {
                    return Err("its client dies".into());
                }
                Ok(())
            }
            70..=91 => self.send_rollback(&id, conn, around),
            92..=95 => {
                // Closing the connection rolls the transaction back.
                drop(self.work.take_returned());
                self.state = State::Idle;
                self.work.set_transaction(None);
                self.work.close(conn, around)
            }
            _ => Err("its client dies".into()),
        }
    }

    /// Sends a named commit or a plain discharge. Only a named commit's outcome can be queried later.
    fn send_commit(
        &mut self,
        txn_id: &[u8],
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        around.put(&Event::CommitSent { tx: self.tx });
        self.returned = self.work.take_returned();
        for returned in &self.returned {
            returned.on_commit_possible(around);
        }

        let request = if let Some(broker) = self.broker
            && self.draw.chance(70)
        {
            let counter = self.counter;
            self.counter += 1;
            self.state = State::Committing(Some(counter));
            Request::TxCommit(TxCommit {
                txn_id,
                broker,
                session: self.session,
                counter,
            })
        } else {
            self.state = State::Committing(None);
            Request::Discharge(Discharge {
                txn_id,
                fail: false,
            })
        };

        self.controller.send_request(conn, &request)?;
        self.work.set_transaction(None);
        Ok(())
    }

    fn send_rollback(
        &mut self,
        txn_id: &[u8],
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.state = State::RollingBack;
        drop(self.work.take_returned());

        let request = Request::Discharge(Discharge { txn_id, fail: true });
        self.controller.send_request(conn, &request)?;
        self.work.set_transaction(None);

        // A Core rollback releases all prefetched messages, which the history can express only as a close.
        if conn.protocol == crate::Protocol::Core {
            self.work.close(conn, around)?;
        }
        Ok(())
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        if let State::Committing(counter) = self.state {
            around.put(&Event::CommitUnknown { tx: self.tx });
            self.unknown.extend(
                counter
                    .zip(self.broker)
                    .map(|(counter, broker)| (self.tx, counter, broker)),
            );
        }
        self.state = State::Idle;
        self.controller.lost();
        self.work.lost(around);
        self.schedule_next_step(around);
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let busy = !matches!(self.state, State::Idle) || self.left > 0 || !self.unknown.is_empty();
        busy.then_some(self.next_at)
    }

    /// Adds to the number of transactions to run.
    pub fn more(&mut self, transactions: u64) {
        self.left += transactions;
    }

    pub(super) fn wind_down(&mut self) {
        self.left = 0;
    }

    /// Returns the number of outstanding sends and deliveries, plus one unless the client is idle.
    pub(super) fn in_flight(&self) -> u64 {
        self.work.in_flight() + u64::from(self.state != State::Idle)
    }

    pub(super) fn is_done(&self) -> bool {
        self.left == 0 && self.state == State::Idle && self.unknown.is_empty()
    }
}
