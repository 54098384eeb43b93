//! A client that acts only on the commands of a script. It records the same history as other clients.

use super::controller::{TOKEN, Tx};
use super::desk::{Desk, Identity, Question};
use super::intake::reason_of;
use super::{Around, In, Line, Lost, Manner, Out, Queue, Use};
use crate::connection::{self, Receiver};
use crate::matching::Terms;
use crate::message::{Habits, Shape};
use packhorse_client_core::codec::Outcome;
use packhorse_client_core::{Commits, Decision, Verdict};
use packhorse_history::Event;
use std::collections::{BTreeMap, VecDeque};

/// A command from a script.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "links are named by their position, and the variants explain the other fields")]
pub enum Order {
    /// Attaches a producing link.
    Produce(Queue),
    /// Attaches a consuming link with this initial credit. With `careful`, the broker confirms settlements.
    Consume { queue: Queue, purpose: Use, credit: u32, careful: bool, terms: Option<Terms> },
    /// Attaches a browsing link.
    Browse(Queue),
    /// Sends a message as soon as there is credit, optionally in a transaction.
    Send { out: usize, shape: Shape, tx: Option<Tx> },
    /// Sends a malformed message in a transaction, and ignores its outcome.
    Spoil { out: usize, tx: Tx },
    /// Sets a link's credit.
    Grant { input: usize, credit: u32 },
    /// Settles a delivery. If `tx` is set, an accept is always part of that transaction.
    Decide { input: usize, delivery: u32, verdict: Verdict<'static>, tx: Option<Tx> },
    /// Bypasses the engine to settle a delivery that is already settled or never existed.
    Claim { delivery: u32, accept: bool, tx: Option<Tx> },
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
    outs: Vec<Out>,
    ins: Vec<In>,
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
    dice: Option<crate::draw::Draw>,
}

/// The messages seen by a browsing link.
pub struct Shown {
    /// The producer and sequence number of each message, in order of arrival.
    pub seen: Vec<(u32, u64)>,
    consumer: u32,
}

impl Scripted {
    /// Returns a client with no commands queued.
    pub fn new(dice: crate::draw::Draw, commits: Option<Commits>) -> Scripted {
        Scripted { dice: Some(dice), commits, ..Scripted::default() }
    }

    /// Returns the number of a producing link in the history.
    pub fn producer(&self, out: usize) -> Option<u32> {
        self.outs.get(out).map(Out::producer)
    }

    /// Returns whether the broker has accepted a consuming link.
    pub fn is_attached(&self, input: usize) -> bool {
        self.ins.get(input).is_some_and(In::is_attached)
    }

    fn identity(&self) -> Identity {
        let session = self.commits.map_or([0; 16], |commits| commits.session);
        Identity { broker: self.broker.unwrap_or_default(), session }
    }

    pub(super) fn on(
        &mut self,
        line: &mut Line,
        event: connection::Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        use connection::Event::*;
        match (event.link().and_then(|link| link.checked_sub(INS)), event) {
            (Some(at @ ..BROWSERS), event) => self.on_input(at as usize, event, around)?,
            (Some(at), Delivered(delivery)) => {
                let shown = &mut self.shown[(at - BROWSERS) as usize];
                let (message, crc_ok) = around.press.identify(delivery.body());
                around.put(&Event::Browsed { message, consumer: shown.consumer, crc_ok });
                shown.seen.push((message.producer, message.sequence));
                line.wire.grant(delivery.link, SHOWN)?;
            }
            (None, Opened { broker }) => self.broker = broker,
            (None, Answer { link, said }) => {
                let identity = self.identity();
                self.desks[(link - TOKEN) as usize].heard(said, identity, line, around)?;
            }
            (None, Outcome { link, sequence, decision, reason }) if sequence != SPOILED => {
                self.outs[link as usize].answered(sequence, decision, &reason, around);
                let decision = if decision == Decision::Transactional { Decision::Accepted } else { decision };
                self.outcomes[link as usize].insert(sequence, decision);
            }
            (None, LinkEnded { link, error }) => return Err(format!("the broker ended link {link}: {error:?}")),
            (None, SessionEnded { error } | Closed { error }) => {
                self.ins.iter_mut().for_each(|input| input.ended(error.is_none(), around));
                self.desks.iter_mut().for_each(|desk| desk.lost(around));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_input(&mut self, at: usize, event: connection::Event, around: &mut Around<'_>) -> Result<(), Lost> {
        use connection::Event::*;
        let (input, got) = (&mut self.ins[at], &mut self.got[at]);
        match &event {
            Delivered(delivery) if input.is_receiving() => {
                let ((id, whole), reason) = (around.press.identify(delivery.body()), reason_of(delivery));
                let (deliveries, delivery) = (delivery.count, delivery.number);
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
                got.iter_mut().rfind(|got| got.delivery == *delivery).into_iter().for_each(|got| got.answered = true);
            }
            // A script goes on when the broker ends a link.
            LinkEnded { error, .. } => {
                input.ended(error.is_none(), around);
                return Ok(());
            }
            _ => {}
        }
        input.on(event, self.dice.as_mut().expect("it has dice"), around)
    }

    pub(super) fn act(&mut self, line: &mut Line, leaving: bool, around: &mut Around<'_>) -> Result<(), Lost> {
        if leaving {
            self.orders = [Order::Close].into();
        }
        for out in &mut self.outs {
            out.push(line)?;
        }
        while !line.closing
            && let Some(order) = self.orders.front().cloned()
        {
            if !self.obey(order, line, around)? {
                break;
            }
            self.orders.pop_front();
        }
        Ok(())
    }

    /// Executes a command. Returns false if it must be retried later.
    fn obey(&mut self, order: Order, line: &mut Line, around: &mut Around<'_>) -> Result<bool, Lost> {
        if !line.wire.is_open() {
            return Ok(false);
        }
        match order {
            Order::Produce(queue) => {
                let habits = Habits { volatile: 0, priorities: 0, settled: 0, huge: 0, huge_percent: 0 };
                let mut out = Out::new(queue, habits, usize::MAX >> 1, u64::MAX);
                out.attach(line, self.outs.len() as u64, around)?;
                self.outs.push(out);
                self.outcomes.push(BTreeMap::new());
            }
            Order::Consume { queue, purpose, credit, careful, terms } => {
                let manner = Manner { careful, presettled: false, credit, hold: 0, hold_us: 1, accepts: 100 };
                let mut input = In::new(queue, purpose, manner);
                input.terms = terms;
                input.attach(line, INS + self.ins.len() as u64, around)?;
                self.ins.push(input);
                self.got.push(Vec::new());
            }
            Order::Browse(queue) => {
                let (consumer, nth) = (around.books.link(), self.shown.len() as u64);
                around.put(&Event::Browser { consumer, queue: &queue.full });
                let receiver = Receiver {
                    address: &queue.name,
                    credit: SHOWN,
                    presettled: true,
                    browses: true,
                    ..Receiver::default()
                };
                line.wire.open_receiver(INS + BROWSERS + nth, &receiver)?;
                self.shown.push(Shown { seen: Vec::new(), consumer });
            }
            Order::Send { out, shape, tx } => {
                self.outs[out].tx = tx;
                return self.outs[out].send_one(line, shape, around);
            }
            Order::Spoil { out, tx } => {
                return line.amqp().send_bytes(out as u64, SPOILED, &[0xff; 5], Some(&tx.id));
            }
            Order::Control => {
                self.desks.push(Desk::attach(self.desks.len(), line)?);
            }
            Order::Ask { control, question } => {
                let identity = self.identity();
                let desk = &mut self.desks[control];
                return Ok(desk.is_answered() && desk.ask(question, identity, line, around)?);
            }
            Order::Grant { input, credit } => self.ins[input].give_credit(line, credit, around)?,
            Order::Decide { input, delivery, verdict, tx } => {
                self.ins[input].tx = tx;
                self.ins[input].decide(line, delivery, verdict, around)?;
                self.ins[input].tx = None;
            }
            Order::Claim { delivery, accept, tx } => {
                let outcome = if accept { Outcome::Accepted } else { Outcome::Released };
                line.amqp().claim(delivery, outcome, tx.as_ref().map(|tx| &tx.id[..]), true);
            }
            Order::Detach { input } => self.ins[input].detach(line, around)?,
            Order::EndSession => {
                self.ins.iter_mut().for_each(|input| input.ends(true, around));
                self.outs.iter_mut().for_each(|out| out.lost(around));
                line.amqp().end_session()?;
                // Later commands need a session.
                line.amqp().begin_session()?;
            }
            Order::Close => {
                self.ins.iter_mut().for_each(|input| input.ends(true, around));
                self.outs.iter_mut().for_each(|out| out.lost(around));
                line.close(around)?;
            }
        }
        Ok(true)
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        self.outs.iter_mut().for_each(|out| out.lost(around));
        self.ins.iter_mut().for_each(|input| input.ends(false, around));
        self.desks.iter_mut().for_each(|desk| desk.lost(around));
        self.orders.clear();
    }

    /// Returns whether the client has a consuming link, in which case it records ticks.
    pub(super) fn consumes(&self) -> bool {
        !self.ins.is_empty()
    }

    pub(super) fn open(&self) -> u64 {
        self.outs.iter().map(Out::unconfirmed).sum::<u64>() + self.ins.iter().map(In::open).sum::<u64>()
    }

    /// Returns whether all commands have run and no send, settlement or request awaits a response.
    pub fn is_answered(&self) -> bool {
        self.orders.is_empty()
            && self.outs.iter().all(|o| o.unconfirmed() == 0)
            && self.ins.iter().all(In::is_answered)
            && self.desks.iter().all(Desk::is_answered)
    }
}

/// The first link number for consuming links.
const INS: u64 = 1 << 32;

/// The offset of browsing links within the numbers of consuming links.
const BROWSERS: u64 = 1 << 31;

/// The credit of a browsing link, restored after each delivery.
const SHOWN: u32 = 1_000;

/// The sequence number of every malformed message.
const SPOILED: u64 = u64::MAX;
