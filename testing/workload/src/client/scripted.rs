//! A client that acts only on the commands of a script. It records the same history as other clients.

use super::controller::{FIRST_CONTROLLER_LINK, Tx};
use super::desk::{Desk, Identity, Question};
use super::intake::dead_letter_reason;
use super::{Around, ClientConnection, In, Lost, Manner, Out, Queue, Use};
use crate::connection::{self, Receiver};
use crate::matching::Terms;
use crate::message::{Habits, Shape};
use packhorse_client_core::codec::Outcome;
use packhorse_client_core::{Commits, Decision, Verdict};
use packhorse_history::Event;
use std::collections::{BTreeMap, VecDeque};

/// A command from a script.
#[derive(Clone, Debug)]
#[expect(
    missing_docs,
    reason = "links are named by their position, and the variants explain the other fields"
)]
pub enum Order {
    /// Attaches a producing link.
    Produce(Queue),
    /// Attaches a consuming link with this initial credit. With `careful`, the broker confirms settlements.
    Consume {
        queue: Queue,
        purpose: Use,
        credit: u32,
        careful: bool,
        terms: Option<Terms>,
    },
    /// Attaches a browsing link.
    Browse(Queue),
    /// Sends a message as soon as there is credit, optionally in a transaction.
    Send {
        out: usize,
        shape: Shape,
        tx: Option<Tx>,
    },
    /// Sends a malformed message in a transaction, and ignores its outcome.
    Spoil { out: usize, tx: Tx },
    /// Sets a link's credit.
    Grant { input: usize, credit: u32 },
    /// Settles a delivery. If `tx` is set, an accept is always part of that transaction.
    Decide {
        input: usize,
        delivery: u32,
        verdict: Verdict<'static>,
        tx: Option<Tx>,
    },
    /// Bypasses the engine to settle a delivery that is already settled or never existed.
    Claim {
        delivery: u32,
        accept: bool,
        tx: Option<Tx>,
    },
    /// Attaches a coordinator link.
    Control,
    /// Sends a request to the coordinator once the previous one has been answered.
    Ask { control: usize, question: Question },
    /// Detaches a link gracefully while deliveries may be in flight.
    Detach { input: usize },
    /// Ends the session and all its links gracefully.
    EndSession,
    /// Closes the connection gracefully.
    Close,
}

/// A delivery as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    /// The link that produced the message. Links are numbered from 1 in attach order, across the whole run.
    pub producer: u32,
    /// The sequence number on that link, from 0.
    pub number: u64,
    /// The number of earlier deliveries.
    pub deliveries: u32,
    /// The body is intact.
    pub whole: bool,
    /// The dead-letter reason, if any.
    pub reason: Option<String>,
    /// The broker has confirmed the settlement.
    pub answered: bool,
    /// The delivery's number in its session.
    pub delivery: u32,
}

/// A client that executes a script's commands in order and keeps their results.
#[derive(Default)]
pub struct Scripted {
    senders: Vec<Out>,
    receivers: Vec<In>,
    /// The commands left to execute.
    pub orders: VecDeque<Order>,
    /// The deliveries of each consuming link, in order.
    pub got: Vec<Vec<Got>>,
    /// The outcomes of each producing link, by sequence number.
    pub outcomes: Vec<BTreeMap<u64, Decision>>,
    /// The messages seen by each browsing link.
    pub shown: Vec<Shown>,
    /// Links to the coordinator.
    pub desks: Vec<Desk>,
    /// The named-commit state to announce in the `open` frame.
    pub commits: Option<Commits>,
    broker: Option<[u8; 16]>,
    draw: Option<crate::draw::Draw>,
}

/// The messages seen by a browsing link.
pub struct Shown {
    /// The producer and sequence number of each message, in order of arrival.
    pub seen: Vec<(u32, u64)>,
    consumer: u32,
}

impl Scripted {
    /// Returns a client with no commands queued.
    pub fn new(draw: crate::draw::Draw, commits: Option<Commits>) -> Scripted {
        Scripted {
            draw: Some(draw),
            commits,
            ..Scripted::default()
        }
    }

    /// Returns the number of a producing link in the history.
    pub fn producer(&self, out: usize) -> Option<u32> {
        self.senders.get(out).map(Out::producer)
    }

    /// Returns whether the broker has accepted a consuming link.
    pub fn is_attached(&self, input: usize) -> bool {
        self.receivers.get(input).is_some_and(In::is_attached)
    }

    fn identity(&self) -> Identity {
        let session = self.commits.map_or([0; 16], |commits| commits.session);
        Identity {
            broker: self.broker.unwrap_or_default(),
            session,
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        use connection::Event::*;

        if let Some(link) = event.link()
            && let Some(index) = link.checked_sub(FIRST_RECEIVER_LINK)
        {
            return match index.checked_sub(BROWSER_LINK_OFFSET) {
                Some(browser) => self.on_browser_event(browser as usize, event, conn, around),
                None => self.on_input(index as usize, event, around),
            };
        }

        match event {
            Opened { broker } => self.broker = broker,
            Answer { link, said } => {
                let identity = self.identity();
                let desk = &mut self.desks[(link - FIRST_CONTROLLER_LINK) as usize];
                desk.on_response(said, identity, conn, around)?;
            }
            Outcome {
                link,
                sequence,
                mut decision,
                reason,
            } if sequence != MALFORMED_SEQUENCE => {
                self.senders[link as usize].on_outcome(sequence, decision, &reason, around);

                if decision == Decision::Transactional {
                    decision = Decision::Accepted;
                }
                self.outcomes[link as usize].insert(sequence, decision);
            }
            LinkEnded { link, error } => {
                return Err(format!("the broker ended link {link}: {error:?}"));
            }
            SessionEnded { error } | Closed { error } => {
                for input in &mut self.receivers {
                    input.on_ended(error.is_none(), around);
                }
                for desk in &mut self.desks {
                    desk.lost(around);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_browser_event(
        &mut self,
        browser: usize,
        event: connection::Event,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let connection::Event::Delivered(delivery) = event else {
            return Ok(());
        };

        let shown = &mut self.shown[browser];
        let (message, crc_ok) = around.press.identify(delivery.body());
        around.put(&Event::Browsed {
            message,
            consumer: shown.consumer,
            crc_ok,
        });
        shown.seen.push((message.producer, message.sequence));

        conn.wire.grant(delivery.link, BROWSER_CREDIT)
    }

    fn on_input(
        &mut self,
        at: usize,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        use connection::Event::*;
        let input = &mut self.receivers[at];
        let got = &mut self.got[at];
        match &event {
            Delivered(delivery) if input.is_receiving() => {
                let (id, whole) = around.press.identify(delivery.body());
                let reason = dead_letter_reason(delivery);
                let deliveries = delivery.count;
                let delivery = delivery.number;
                got.push(Got {
                    producer: id.producer,
                    number: id.sequence,
                    deliveries,
                    whole,
                    reason,
                    answered: false,
                    delivery,
                });
            }
            Confirmed { delivery, .. } => {
                got.iter_mut()
                    .rfind(|got| got.delivery == *delivery)
                    .into_iter()
                    .for_each(|got| got.answered = true);
            }
            // A script goes on when the broker ends a link.
            LinkEnded { error, .. } => {
                input.on_ended(error.is_none(), around);
                return Ok(());
            }
            _ => {}
        }
        input.on_event(event, self.draw.as_mut().expect("it has dice"), around)
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if leaving {
            self.orders = [Order::Close].into();
        }
        for out in &mut self.senders {
            out.push(conn)?;
        }

        while !conn.closing
            && let Some(order) = self.orders.front().cloned()
        {
            if !self.execute(order, conn, around)? {
                break;
            }
            self.orders.pop_front();
        }
        Ok(())
    }

    /// Executes a command. Returns false if it must be retried later.
    fn execute(
        &mut self,
        order: Order,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<bool, Lost> {
        if !conn.wire.is_open() {
            return Ok(false);
        }

        match order {
            Order::Produce(queue) => self.attach_sender(queue, conn, around)?,
            Order::Consume {
                queue,
                purpose,
                credit,
                careful,
                terms,
            } => {
                let manner = Manner {
                    careful,
                    presettled: false,
                    credit,
                    hold: 0,
                    hold_us: 1,
                    accepts: 100,
                };
                let mut input = In::new(queue, purpose, manner);
                input.terms = terms;
                self.attach_receiver(input, conn, around)?;
            }
            Order::Browse(queue) => self.attach_browser(&queue, conn, around)?,
            Order::Send { out, shape, tx } => {
                self.senders[out].tx = tx;
                return self.senders[out].send_one(conn, shape, around);
            }
            Order::Spoil { out, tx } => {
                let amqp = conn.amqp();
                return amqp.send_bytes(out as u64, MALFORMED_SEQUENCE, &[0xff; 5], Some(&tx.id));
            }
            Order::Control => self.desks.push(Desk::attach(self.desks.len(), conn)?),
            Order::Ask { control, question } => {
                let identity = self.identity();
                let desk = &mut self.desks[control];
                if !desk.is_answered() {
                    return Ok(false);
                }
                return desk.send_request(question, identity, conn, around);
            }
            Order::Grant { input, credit } => {
                self.receivers[input].give_credit(conn, credit, around)?
            }
            Order::Decide {
                input,
                delivery,
                verdict,
                tx,
            } => {
                let receiver = &mut self.receivers[input];
                receiver.tx = tx;
                receiver.decide(conn, delivery, verdict, around)?;
                receiver.tx = None;
            }
            Order::Claim {
                delivery,
                accept,
                tx,
            } => {
                let outcome = if accept {
                    Outcome::Accepted
                } else {
                    Outcome::Released
                };
                let tx_id = tx.as_ref().map(|tx| &tx.id[..]);
                conn.amqp().claim(delivery, outcome, tx_id, true);
            }
            Order::Detach { input } => self.receivers[input].detach(conn, around)?,
            Order::EndSession => {
                self.end_links(around);
                conn.amqp().end_session()?;
                // Later commands need a session.
                conn.amqp().begin_session()?;
            }
            Order::Close => {
                self.end_links(around);
                conn.close(around)?;
            }
        }
        Ok(true)
    }

    fn attach_sender(
        &mut self,
        queue: Queue,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let habits = Habits {
            volatile: 0,
            priorities: 0,
            settled: 0,
            huge: 0,
            huge_percent: 0,
        };
        let mut out = Out::new(queue, habits, usize::MAX >> 1, u64::MAX);
        out.attach(conn, self.senders.len() as u64, around)?;

        self.senders.push(out);
        self.outcomes.push(BTreeMap::new());
        Ok(())
    }

    fn attach_receiver(
        &mut self,
        mut input: In,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let link = FIRST_RECEIVER_LINK + self.receivers.len() as u64;
        input.attach(conn, link, around)?;

        self.receivers.push(input);
        self.got.push(Vec::new());
        Ok(())
    }

    fn attach_browser(
        &mut self,
        queue: &Queue,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let consumer = around.books.link();
        around.put(&Event::Browser {
            consumer,
            queue: &queue.full,
        });

        let link = FIRST_RECEIVER_LINK + BROWSER_LINK_OFFSET + self.shown.len() as u64;
        let receiver = Receiver {
            address: &queue.name,
            credit: BROWSER_CREDIT,
            presettled: true,
            browses: true,
            ..Receiver::default()
        };
        conn.wire.open_receiver(link, &receiver)?;

        self.shown.push(Shown {
            seen: Vec::new(),
            consumer,
        });
        Ok(())
    }

    /// Records that all sending and receiving links end with their session.
    fn end_links(&mut self, around: &mut Around<'_>) {
        for input in &mut self.receivers {
            input.end_with_session(true, around);
        }
        for out in &mut self.senders {
            out.lost(around);
        }
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        for out in &mut self.senders {
            out.lost(around);
        }
        for input in &mut self.receivers {
            input.end_with_session(false, around);
        }
        for desk in &mut self.desks {
            desk.lost(around);
        }
        self.orders.clear();
    }

    /// Returns whether the client has a consuming link, in which case it records ticks.
    pub(super) fn consumes(&self) -> bool {
        !self.receivers.is_empty()
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.senders.iter().map(Out::unconfirmed).sum::<u64>()
            + self.receivers.iter().map(In::in_flight).sum::<u64>()
    }

    /// Returns whether all commands have run and no send, settlement or request awaits a response.
    pub fn is_answered(&self) -> bool {
        self.orders.is_empty()
            && self.senders.iter().all(|out| out.unconfirmed() == 0)
            && self.receivers.iter().all(In::is_answered)
            && self.desks.iter().all(Desk::is_answered)
    }
}

/// The first link number for consuming links.
const FIRST_RECEIVER_LINK: u64 = 1 << 32;

/// The offset of browsing links within the numbers of consuming links.
const BROWSER_LINK_OFFSET: u64 = 1 << 31;

/// The credit of a browsing link, restored after each delivery.
const BROWSER_CREDIT: u32 = 1_000;

/// The sequence number of every malformed message.
const MALFORMED_SEQUENCE: u64 = u64::MAX;
