//! A client that publishes to the topic in bursts, some of them local transactions.

use super::controller::{Controller, Said};
use super::{Around, ClientConnection, Lost};
use crate::connection::Event;
use crate::draw::Draw;
use crate::message::{Outgoing, Shape};
use crate::topics::{PROBE, TOPIC, published};
use packhorse_client_core::Decision;
use packhorse_client_core::codec::Discharge;
use packhorse_client_core::transaction::Request;
use packhorse_history::{self as history, FanOut, MessageId};
use std::ops::Range;

const LINK: u64 = 0;

/// The first sequence number of the messages whose outcome is ignored: probes, and those in a transaction.
const FIRST_UNCHECKED: u64 = 1 << 32;

const PROBE_EVERY_US: u64 = 50_000;

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Declaring,
    Sending {
        txn: Vec<u8>,
        first: u64,
        unsent: Range<u64>,
    },
    Discharging {
        numbers: Range<u64>,
        commits: bool,
    },
}

/// A client that publishes.
pub struct Publisher {
    host: usize,
    draw: Draw,
    left: u64,
    /// The share of bursts that are transactions, in percent.
    transacted: u64,
    pause_us: u64,
    next_at: u64,
    /// The link's number for the oracle.
    link: Option<u32>,
    /// The number of ids allocated for messages whose outcome is ignored.
    unchecked: u64,
    controller: Controller,
    step: Step,
    unconfirmed: u64,
    uses_exchange: bool,
}

impl Publisher {
    /// Returns a client that publishes `left` messages, with pauses of up to `pause_us` between bursts.
    pub fn new(host: usize, draw: Draw, left: u64, transacted: u64, pause_us: u64) -> Publisher {
        let (controller, step) = Default::default();
        Publisher {
            host,
            draw,
            left,
            transacted,
            pause_us,
            next_at: 0,
            link: None,
            unchecked: 0,
            controller,
            step,
            unconfirmed: 0,
            uses_exchange: false,
        }
    }

    pub(super) fn on_event(&mut self, event: Event, around: &mut Around<'_>) -> Result<(), Lost> {
        let (said, link) = match (event, self.link) {
            (Event::Answer { said, .. }, Some(link)) if self.controller.on_answer() => (said, link),
            (
                Event::Outcome {
                    sequence: number @ ..FIRST_UNCHECKED,
                    decision,
                    ..
                },
                _,
            ) => {
                // A nack says only that some queue has refused its copy.
                if decision == Decision::Accepted || !self.uses_exchange {
                    record_answer(around, number..number + 1, decision == Decision::Accepted);
                }
                self.unconfirmed -= 1;
                return Ok(());
            }
            (Event::LinkEnded { .. } | Event::SessionEnded { .. }, _) => {
                return Err("the broker ended a publisher".into());
            }
            _ => return Ok(()),
        };

        match (said, std::mem::take(&mut self.step)) {
            (Said::Declared(txn), _) => {
                let unsent = record_send(around, link, self.burst());
                self.left -= unsent.end - unsent.start;
                self.step = Step::Sending {
                    txn,
                    first: unsent.start,
                    unsent,
                };
            }
            (Said::Done, Step::Discharging { numbers, commits }) => {
                record_answer(around, numbers, commits)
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
        let Some(link) = self.link else {
            self.link = Some(around.books.link());
            self.uses_exchange = conn.protocol == crate::Protocol::Amqp091;
            if self.uses_exchange {
                around.books.topics.oracle.allow_separate_copies();
            }
            conn.wire.open_sender(LINK, TOPIC, None)?;
            return self.controller.attach(conn, false);
        };

        if !conn.wire.resume(LINK)? {
            return Ok(());
        }
        if self.next_at().is_some_and(|at| at <= around.now_us) {
            return self.begin_burst(conn, link, around);
        }
        self.continue_transaction(conn, link)
    }

    fn next_unchecked_id(&mut self, link: u32) -> MessageId {
        self.unchecked += 1;
        MessageId::new(link, FIRST_UNCHECKED + self.unchecked)
    }

    /// Until all subscriptions are known to get this broker's messages, only probes are sent.
    fn begin_burst(
        &mut self,
        conn: &mut ClientConnection,
        link: u32,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let topics = &around.books.topics;
        if !topics
            .listeners
            .iter()
            .all(|listener| listener.is_subscribed && listener.reached_from.contains(&self.host))
        {
            self.next_at = around.now_us + PROBE_EVERY_US;
            if topics.are_subscribed() && conn.wire.can_send(LINK) {
                send(
                    conn,
                    self.next_unchecked_id(link),
                    FanOut::priority(0),
                    &[PROBE, &[self.host as u8]].concat(),
                    None,
                )?;
            }
            return Ok(());
        }

        self.next_at = around.now_us + self.draw.range(1, self.pause_us);
        if self.controller.is_free(conn) && self.draw.chance(self.transacted) {
            self.step = Step::Declaring;
            return self.controller.send_request(conn, &Request::Declare);
        }

        let end = self.left - self.burst();
        while self.left > end && conn.wire.can_send(LINK) {
            let number = record_send(around, link, 1).start;
            send(
                conn,
                MessageId::new(link, number),
                FanOut::priority(number),
                &FanOut::body(number),
                None,
            )?;
            (self.left, self.unconfirmed) = (self.left - 1, self.unconfirmed + 1);
        }
        Ok(())
    }

    fn continue_transaction(&mut self, conn: &mut ClientConnection, link: u32) -> Result<(), Lost> {
        while conn.wire.can_send(LINK) {
            let id = self.next_unchecked_id(link);
            let Step::Sending { txn, unsent, .. } = &mut self.step else {
                return Ok(());
            };
            let Some(number) = unsent.next() else { break };
            send(
                conn,
                id,
                FanOut::priority(number),
                &FanOut::body(number),
                Some(txn),
            )?;
        }

        let Step::Sending { txn, first, unsent } = &self.step else {
            return Ok(());
        };

        if unsent.is_empty() && self.controller.is_free(conn) {
            let commits = self.draw.chance(80);
            self.controller.send_request(
                conn,
                &Request::Discharge(Discharge {
                    txn_id: txn,
                    fail: !commits,
                }),
            )?;
            self.step = Step::Discharging {
                numbers: *first..unsent.end,
                commits,
            };
        }
        Ok(())
    }

    fn burst(&mut self) -> u64 {
        self.draw.range(1, 6).min(self.left)
    }

    pub(super) fn wind_down(&mut self) {
        // A transaction that is being declared needs a message.
        self.left = self.left.min(1);
    }

    pub(super) fn lost(&mut self) {
        self.link = None;
        self.step = Step::Idle;
        self.unconfirmed = 0;
        self.controller.lost();
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (self.left > 0 && matches!(self.step, Step::Idle)).then_some(self.next_at)
    }

    pub(super) fn is_done(&self) -> bool {
        self.left + self.unconfirmed == 0 && matches!(self.step, Step::Idle)
    }
}

/// Records that a group of messages is about to be sent, and returns their numbers.
fn record_send(around: &mut Around<'_>, link: u32, count: u64) -> Range<u64> {
    let numbers = around.books.topics.oracle.send(link, count);
    for number in numbers.clone() {
        around.put(&history::Event::Publish {
            message: published(number),
            topic: TOPIC,
            priority: FanOut::priority(number),
        });
    }
    numbers
}

fn record_answer(around: &mut Around<'_>, numbers: Range<u64>, is_stored: bool) {
    around.books.topics.oracle.answer(numbers.start, is_stored);
    for number in numbers.filter(|_| is_stored) {
        around.put(&history::Event::Published {
            message: published(number),
        });
    }
}

fn send(
    conn: &mut ClientConnection,
    id: MessageId,
    priority: u8,
    body: &[u8],
    tx: Option<&[u8]>,
) -> Result<(), Lost> {
    let shape = Shape {
        size: body.len(),
        priority,
        ..Shape::default()
    };
    conn.wire
        .send(LINK, &Outgoing::new(id, shape, body).within(tx))
        .map(drop)
}
