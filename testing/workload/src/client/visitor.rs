//! A client that stays on a node of a cluster for a short time, and reports what it sends, receives and owns to the
//! cluster oracle.

use super::{Around, ClientConnection, Lost};
use crate::cluster::Cluster;
use crate::connection::{Event, Receiver};
use crate::draw::Draw;
use crate::matching::Labels;
use crate::message::{Outgoing, Shape};
use packhorse_client_core::{Decision, Verdict};
use packhorse_history::MessageId;
use std::collections::{BTreeSet, VecDeque};

const SENDER: u64 = 0;
const RECEIVER: u64 = 1;

/// Which messages of a queue must have one consumer at a time, and keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grouping {
    None,
    /// All, because the consumers are exclusive.
    Exclusive,
    /// Those of each of two groups, to which all connections send.
    Shared,
    /// All, because the queue has a single consumer, although that is not exclusive.
    SingleConsumer,
}

/// What a visitor does on each connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routine {
    pub(crate) queue: &'static str,
    pub(crate) grouping: Grouping,
    /// It sends while fewer of its messages are undelivered.
    pub(crate) backlog: usize,
    /// The most deliveries that it holds. With 0, it does not consume.
    pub(crate) credit: u32,
    /// The mean time between two steps. A step sends up to two messages and acknowledges one.
    pub(crate) step_us: u64,
    /// It leaves after this time, or up to twice as much.
    pub(crate) stay_us: u64,
    /// It leaves after one message.
    pub(crate) takes_one: bool,
    pub(crate) client_id: Option<&'static str>,
    /// Its messages have duplicate ids. On each new connection it resends the unconfirmed ones, and the latest
    /// confirmed one.
    pub(crate) resends: bool,
}

struct Held {
    delivery: u32,
    number: u64,
    since: u64,
}

/// The state of one connection.
#[derive(Default)]
struct Visit {
    id: u32,
    opened_at: u64,
    leaves_at: u64,
    steps_at: u64,
    /// The number and time of each send that has no answer.
    unconfirmed: Vec<(u64, u64)>,
    held: VecDeque<Held>,
    /// The acknowledgements that have no answer, each with its time.
    acknowledged: Vec<(Held, u64)>,
    /// The visitor has asked to close the connection.
    is_closing: bool,
    /// The broker has answered that request, so it holds no delivery for this connection.
    is_closed: bool,
}

/// A client that changes its connection often.
pub struct Visitor {
    pub(super) routine: Routine,
    draw: Draw,
    /// Its confirmed messages that may be undelivered.
    waiting: Vec<u64>,
    latest_confirmed: Option<u64>,
    /// The messages of earlier connections that it has yet to send again.
    resends: BTreeSet<u64>,
    visit: Visit,
}

impl Visitor {
    pub(crate) fn new(routine: Routine, draw: Draw) -> Visitor {
        Visitor {
            routine,
            draw,
            waiting: Vec::new(),
            latest_confirmed: None,
            resends: BTreeSet::new(),
            visit: Visit::default(),
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let now = around.now_us;
        let cluster = &mut around.books.cluster;

        match event {
            Event::Opened { .. } => return self.open(conn, around),
            Event::Outcome {
                sequence, decision, ..
            } => self.on_outcome(sequence, decision, now, cluster),
            Event::Delivered(delivery) if !conn.closing => {
                let number = delivery
                    .body()
                    .try_into()
                    .map_or(u64::MAX, u64::from_be_bytes);
                self.on_delivery(delivery.number, number, now, cluster);
            }
            Event::Confirmed { delivery, .. } => self.on_ack_confirmed(delivery, cluster),
            Event::Closed { error: None } => self.visit.is_closed = self.visit.is_closing,
            Event::LinkEnded { error, .. } | Event::SessionEnded { error } if !conn.closing => {
                return Err(format!("the broker ended a visitor's link: {error:?}"));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_outcome(&mut self, number: u64, decision: Decision, now: u64, cluster: &mut Cluster) {
        let visit = &mut self.visit;
        let Some(position) = visit
            .unconfirmed
            .iter()
            .position(|(sent, _)| *sent == number)
        else {
            return;
        };
        let (_, sent_at) = visit.unconfirmed.remove(position);
        if decision != Decision::Accepted {
            return;
        }

        cluster.note(visit.id, "sent", number);
        cluster.oracle.confirm(number, now);
        self.latest_confirmed = Some(number);
        if !self.waiting.contains(&number) {
            self.waiting.push(number);
        }

        if let Some(id) = self.routine.client_id {
            cluster
                .oracle
                .use_client_id(id, visit.id, visit.opened_at..sent_at);
        }
    }

    fn on_delivery(&mut self, delivery: u32, number: u64, now: u64, cluster: &mut Cluster) {
        let visit = &mut self.visit;
        cluster.note(visit.id, "received", number);
        if cluster.oracle.deliver(number, visit.id, now) {
            visit.held.push_back(Held {
                delivery,
                number,
                since: now,
            });
        }

        if self.routine.takes_one {
            visit.steps_at = now;
            visit.leaves_at = now;
        }
    }

    fn on_ack_confirmed(&mut self, delivery: u32, cluster: &mut Cluster) {
        let visit = &mut self.visit;
        let confirmed = visit
            .acknowledged
            .extract_if(.., |(held, _)| held.delivery == delivery);

        for (held, until) in confirmed {
            cluster.note(visit.id, "consumed", held.number);
            cluster
                .oracle
                .consume(held.number, visit.id, held.since..until);
        }
    }

    fn open(&mut self, conn: &mut ClientConnection, around: &mut Around<'_>) -> Result<(), Lost> {
        let Routine {
            queue,
            grouping,
            backlog,
            credit,
            stay_us,
            ..
        } = self.routine;

        let leaves_at = around.now_us + self.draw.range(stay_us, 2 * stay_us);
        self.visit = Visit {
            id: around.books.link(),
            opened_at: around.now_us,
            leaves_at,
            ..Visit::default()
        };
        if backlog > 0 {
            conn.wire.open_sender(SENDER, queue, None)?;
        }

        if credit > 0 {
            let exclusive = grouping == Grouping::Exclusive;
            let receiver = Receiver {
                address: queue,
                credit,
                confirms: true,
                exclusive,
                ..Receiver::default()
            };
            conn.wire.open_receiver(RECEIVER, &receiver)?;
        }
        Ok(())
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if around.now_us >= self.visit.steps_at {
            let step_us = self.routine.step_us;
            self.visit.steps_at = around.now_us + self.draw.range(step_us / 2, step_us * 3 / 2);
            self.acknowledge(conn, around)?;
            self.send(conn, around)?;
        }

        if !leaving && around.now_us < self.visit.leaves_at {
            return Ok(());
        }
        // Each crash of a single consumer would excuse some late messages.
        let may_crash =
            self.routine.grouping != Grouping::SingleConsumer || self.routine.credit == 0;
        if may_crash && self.draw.chance(25) {
            return Err("the visitor crashes".into());
        }
        self.visit.is_closing = true;
        conn.close(around)
    }

    fn acknowledge(
        &mut self,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        let Some(held) = self.visit.held.pop_front() else {
            return Ok(());
        };

        around.books.cluster.oracle.acknowledge(held.number);
        conn.wire
            .settle(RECEIVER, held.delivery, Verdict::Accept, None)?;
        self.visit.acknowledged.push((held, around.now_us));
        if self.routine.takes_one {
            return Ok(());
        }

        let held = self.visit.held.len() as u32;
        conn.wire
            .grant(RECEIVER, self.routine.credit.saturating_sub(held))
    }

    fn send(&mut self, conn: &mut ClientConnection, around: &mut Around<'_>) -> Result<(), Lost> {
        let cluster = &mut around.books.cluster;
        let Routine {
            queue,
            grouping,
            backlog,
            ..
        } = self.routine;
        self.waiting
            .retain(|number| cluster.oracle.is_waiting(*number));

        while let Some(&number) = self.resends.first() {
            if !conn.wire.can_send(SENDER) {
                return Ok(());
            }
            self.resends.remove(&number);
            self.transmit(conn, number, None, around.now_us)?;
        }

        let missing = backlog.saturating_sub(self.waiting.len() + self.visit.unconfirmed.len());
        for _ in 0..missing.min(2) {
            if !cluster.is_sending || !conn.wire.can_send(SENDER) {
                break;
            }

            let sender = self.visit.id;
            let group = (grouping == Grouping::Shared).then(|| self.draw.below(2).to_string());
            let number = match grouping {
                Grouping::None | Grouping::Shared => {
                    cluster.oracle.send(queue, group.as_deref(), sender)
                }
                Grouping::Exclusive => cluster.oracle.send(queue, Some("*"), sender),
                Grouping::SingleConsumer => cluster.oracle.send_to_single_consumer(queue, sender),
            };
            self.transmit(conn, number, group.as_deref(), around.now_us)?;
        }
        Ok(())
    }

    fn transmit(
        &mut self,
        conn: &mut ClientConnection,
        number: u64,
        group: Option<&str>,
        now: u64,
    ) -> Result<(), Lost> {
        // The id is also the duplicate id, so it must not depend on the connection.
        let producer = if self.routine.resends {
            0
        } else {
            self.visit.id
        };
        let body = number.to_be_bytes();
        let outgoing = Outgoing {
            labels: Labels {
                group,
                ..Labels::default()
            },
            has_duplicate_id: self.routine.resends,
            ..Outgoing::new(MessageId::new(producer, number), Shape::default(), &body)
        };

        self.visit.unconfirmed.push((number, now));
        conn.wire.send(SENDER, &outgoing)?;
        Ok(())
    }

    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        let visit = std::mem::take(&mut self.visit);
        let routine = self.routine;
        if routine.resends {
            self.resends.extend(self.latest_confirmed);
            self.resends
                .extend(visit.unconfirmed.iter().map(|(number, _)| *number));
        }

        let has_attached = visit.leaves_at > 0;
        if routine.grouping == Grouping::SingleConsumer && has_attached && !visit.is_closed {
            let oracle = &mut around.books.cluster.oracle;
            oracle.lose_consumer(routine.queue, routine.credit);
        }
    }

    pub(super) fn next_at(&self) -> u64 {
        self.visit.steps_at.min(self.visit.leaves_at)
    }

    pub(super) fn in_flight(&self) -> u64 {
        (self.visit.unconfirmed.len() + self.visit.held.len() + self.visit.acknowledged.len())
            as u64
    }
}
