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
use std::collections::VecDeque;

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
    /// Those of one connection, which has its own group.
    PerConnection,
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
}

/// A client that changes its connection often.
pub struct Visitor {
    pub(super) routine: Routine,
    draw: Draw,
    /// Its confirmed messages that may be undelivered.
    waiting: Vec<u64>,
    visit: Visit,
}

impl Visitor {
    pub(crate) fn new(routine: Routine, draw: Draw) -> Visitor {
        Visitor {
            routine,
            draw,
            waiting: Vec::new(),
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
        self.waiting.push(number);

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
        if self.draw.chance(25) {
            Err("the visitor crashes".into())
        } else {
            conn.close(around)
        }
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
        let visit = &mut self.visit;
        let Routine {
            queue,
            grouping,
            backlog,
            ..
        } = self.routine;
        self.waiting
            .retain(|number| cluster.oracle.is_waiting(*number));

        let missing = backlog.saturating_sub(self.waiting.len() + visit.unconfirmed.len());
        for _ in 0..missing.min(2) {
            if !cluster.is_sending || !conn.wire.can_send(SENDER) {
                break;
            }
            let group = match grouping {
                Grouping::None | Grouping::Exclusive => None,
                Grouping::Shared => Some(self.draw.below(2).to_string()),
                Grouping::PerConnection => Some(visit.id.to_string()),
            };

            let group = group.as_deref();
            let number = cluster.oracle.send(
                queue,
                group.or((grouping == Grouping::Exclusive).then_some("*")),
                visit.id,
            );
            let id = MessageId::new(visit.id, number);
            let body = number.to_be_bytes();
            let labels = Labels {
                group,
                ..Labels::default()
            };
            visit.unconfirmed.push((number, around.now_us));
            let outgoing = Outgoing {
                labels,
                ..Outgoing::new(id, Shape::default(), &body)
            };
            conn.wire.send(SENDER, &outgoing)?;
        }
        Ok(())
    }

    pub(super) fn lost(&mut self) {
        self.visit = Visit::default();
    }

    pub(super) fn next_at(&self) -> u64 {
        self.visit.steps_at.min(self.visit.leaves_at)
    }

    pub(super) fn in_flight(&self) -> u64 {
        (self.visit.unconfirmed.len() + self.visit.held.len() + self.visit.acknowledged.len())
            as u64
    }
}
