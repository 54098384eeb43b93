//! Workers that move messages from queue to queue: the same messages go round all the time, so that nothing but the moving is
//! measured, and each queue's order shows whether any was lost, doubled or overtaken.
//!
//! All connections are on one thread. What goes round is filled in before the run, and counted and taken away after it.

mod branches;
mod ring;
mod worker;

pub(super) use branches::recover;

use super::clock::{self, Span};
use super::control::Shared;
use super::figures::{Side, per_second};
use super::intact::{Intact, message_head};
use super::options::{Bench, Scenario};
use super::report::{Figures, Mover, Report, ScenarioSettings};
use super::wire::{self, MAX_SLEEP_NS, READ_BYTES, Wire};
use crate::End;
use packhorse_client_core::{
    Client, ControllerOptions, Event, LinkId, ReceiverOptions, SenderOptions, SenderSettleMode,
    SessionId, Verdict,
};
use packhorse_history::body::Checked;
use ring::Ring;
use std::sync::atomic::Ordering;
use worker::{Links, Mode, Moved, Plan, Worker};

/// Without any progress for so long the run has failed.
const PATIENCE_NS: u64 = 60_000_000_000;
/// How long nothing may come from a queue before it is counted as it is.
const COUNT_PATIENCE_NS: u64 = 10_000_000_000;

/// Of the caller's number for a link, the kind; the rest is the worker's place on its connection.
const KINDS: u64 = 4;
const RECEIVER: u64 = 0;
const SENDER: u64 = 1;
const CONTROLLER: u64 = 2;

/// One connection and its workers, each with a session of its own.
struct Place {
    wire: Wire,
    workers: Vec<Worker>,
}

/// All workers, attached, with what they move in their queues.
pub(super) struct Movers {
    places: Vec<Place>,
    buffer: Vec<u8>,
    run: u64,
}

impl Movers {
    /// Connects, attaches all links, and fills the queues.
    pub(super) fn attach(bench: &Bench, run: u64) -> Result<Movers, End> {
        let plan = plan(bench, run, bench.span(0));
        let mut places = Vec::new();
        for connection in 0..bench.connections {
            let (mut wire, first) = Wire::open(&bench.amqp, &format!("bench-mover-{connection}"))?;
            let mut session = Some(first);
            let mut workers = Vec::new();
            for number in (connection..bench.workers).step_by(bench.connections as usize) {
                let session = session.take().map_or_else(|| wire.client.begin(0), Ok)?;
                let links = attach(
                    &mut wire.client,
                    session,
                    &plan,
                    number,
                    workers.len() as u64,
                )?;
                workers.push(Worker::new(&plan, number, links)?);
            }
            places.push(Place { wire, workers });
        }
        let mut movers = Movers {
            places,
            buffer: vec![0; READ_BYTES],
            run,
        };
        movers.fill(&plan)?;
        Ok(movers)
    }

    fn fill(&mut self, plan: &Plan<'_>) -> Result<(), End> {
        let mut moved = Moved::new(plan);
        let begun = clock::now_ns();
        loop {
            let mut filled = true;
            for place in &mut self.places {
                for worker in &mut place.workers {
                    let ready = worker
                        .links
                        .controller
                        .is_none_or(|link| place.wire.client.sendable(link));
                    filled &= worker.fill(&mut place.wire.client, plan)? && ready;
                }
            }
            if filled {
                return Ok(());
            }
            self.turn(plan, &mut moved)?;
            if clock::now_ns() - begun > PATIENCE_NS {
                return Err(End::Refused(
                    "cannot fill the queues: the broker granted no credit or sent no confirms"
                        .into(),
                ));
            }
        }
    }

    /// Moves until the span or the count says stop, then counts what is there.
    pub(super) fn run(mut self, bench: &Bench, shared: &Shared, span: Span) -> Result<Report, End> {
        let plan = plan(bench, self.run, span);
        let mut moved = Moved::new(&plan);
        let mut last = (0, clock::now_ns());
        let mut ticked = last.1;
        loop {
            if shared.abort.load(Ordering::Relaxed) {
                return Err(End::Code(1));
            }
            let mut over = true;
            for place in &mut self.places {
                for worker in &mut place.workers {
                    worker.grant(&mut place.wire.client, &plan)?;
                    worker.pump(&mut place.wire.client, &plan)?;
                    over &= worker.over();
                }
            }
            if over {
                break;
            }
            self.turn(&plan, &mut moved)?;
            let now = clock::now_ns();
            if moved.side.done > last.0 {
                last = (moved.side.done, now);
                shared.confirmed.store(moved.messages, Ordering::Relaxed);
            }
            if now.saturating_sub(last.1.max(span.start_ns)) > PATIENCE_NS {
                return Err(End::Refused(format!(
                    "no message was moved for {} s",
                    PATIENCE_NS / 1_000_000_000
                )));
            }
            if now - ticked > MAX_SLEEP_NS {
                ticked = now;
                for place in &mut self.places {
                    place.wire.tick()?;
                }
            }
        }
        for place in self.places {
            place.wire.close(&mut self.buffer)?;
        }
        if bench.scenario == Scenario::Prepare {
            branches::write_log(bench, &moved.prepared)?;
        } else {
            count(&plan, &mut self.buffer, &mut moved.ring)?;
        }
        Ok(moved.into_report(&plan))
    }

    /// Writes, waits, reads.
    fn turn(&mut self, plan: &Plan<'_>, moved: &mut Moved) -> Result<(), End> {
        for place in &mut self.places {
            place.wire.write()?;
        }
        let mut readable = Vec::new();
        wire::wait(
            self.places.iter().map(|place| &place.wire),
            MAX_SLEEP_NS,
            &mut readable,
        )?;
        for (place, _) in self
            .places
            .iter_mut()
            .zip(&readable)
            .filter(|(_, readable)| **readable)
        {
            place.read(plan, &mut self.buffer, moved)?;
        }
        Ok(())
    }
}

impl Place {
    fn read(&mut self, plan: &Plan<'_>, buffer: &mut [u8], moved: &mut Moved) -> Result<(), End> {
        let Place { wire, workers, .. } = self;
        let mut told = Vec::new();
        wire.read(buffer, false, |client: &mut Client, event, now| {
            match event {
                Event::Message(transfer) => {
                    if let Some(worker) = workers.get_mut((transfer.token / KINDS) as usize) {
                        worker.on_message(plan, moved, &transfer)?;
                    }
                }
                Event::Outcomes { state } => {
                    told.clear();
                    told.extend_from_slice(client.outcomes());
                    for outcome in &told {
                        let Some(worker) = workers.get_mut((outcome.link_token / KINDS) as usize)
                        else {
                            continue;
                        };
                        if outcome.link_token % KINDS == CONTROLLER {
                            worker.on_answer(client, plan, moved, outcome, state.as_ref(), now)?;
                        } else {
                            worker.on_sent(client, plan, moved, outcome, state.as_ref(), now)?;
                        }
                    }
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(())
    }
}

impl Moved {
    fn new(plan: &Plan<'_>) -> Moved {
        Moved {
            side: Side::new(plan.head.len() + plan.bench.size),
            whole: Side::new(0),
            ring: Ring::new(plan.bench.queue.len(), plan.bench.ring.unwrap_or(0)),
            messages: 0,
            counted: 0,
            prepared: Vec::new(),
        }
    }

    fn into_report(mut self, plan: &Plan<'_>) -> Report {
        let Span { from_ns, to_ns, .. } = plan.span;
        let seconds = (to_ns != u64::MAX).then(|| (to_ns - from_ns) as f64 / 1e9);
        self.side.findings = self.ring.findings;
        let violations = self.side.findings.violations.total();
        let figures = Figures {
            confirm_us: self.side.latencies(),
            ..self.side.figures(seconds)
        };
        let mover = Mover {
            whole_us: self.whole.latencies(),
            messages: self.counted,
            messages_total: self.messages,
            messages_per_second: per_second(self.counted, figures.seconds),
            figures,
        };
        let scenario = ScenarioSettings::Moving {
            workers: plan.bench.workers,
            batch: plan.batch,
            ring: plan.bench.ring,
        };
        Report {
            settings: Some(super::settings(plan.bench, scenario)),
            mover: Some(mover),
            violations,
            ..Report::default()
        }
    }
}

fn plan(bench: &Bench, run: u64, span: Span) -> Plan<'_> {
    let head = message_head(bench.size, Some(bench.durable));
    let mode = match bench.scenario {
        Scenario::Pipe | Scenario::Transform => Mode::Alone,
        Scenario::LocalTx => Mode::Local,
        Scenario::Xa => Mode::Branch { commit: true },
        Scenario::Prepare | Scenario::Recover => Mode::Branch { commit: false },
    };
    Plan {
        bench,
        run,
        mode,
        batch: bench.batch.unwrap_or(1),
        span,
        head,
        intact: Intact::new(bench, run),
    }
}

/// Attaches a worker's links. It gets messages only when it grants credit.
fn attach(
    client: &mut Client,
    session: SessionId,
    plan: &Plan<'_>,
    number: u32,
    place: u64,
) -> Result<Links, End> {
    let queue = |number: u32| plan.bench.queue[number as usize].as_str();
    let name = format!("bench-{number}");
    let token = |kind| place * KINDS + kind;
    let receiver = ReceiverOptions {
        name: &name,
        address: queue(number),
        presettled: false,
        credit: 0,
        token: token(RECEIVER),
    };
    let sender = SenderOptions {
        name: &name,
        address: Some(queue(number ^ 1)),
        settle: SenderSettleMode::Unsettled,
        token: token(SENDER),
    };
    let name = format!("bench-control-{number}");
    let xa = matches!(plan.mode, Mode::Branch { .. });
    let controller = ControllerOptions {
        name: &name,
        xa,
        token: token(CONTROLLER),
    };
    Ok(Links {
        receiver: client.receiver(session, &receiver)?,
        sender: client.sender(session, &sender)?,
        controller: (plan.mode != Mode::Alone)
            .then(|| client.controller(session, &controller))
            .transpose()?,
    })
}

/// Takes what is left from all queues: each message of the ring must be there once, in its order.
fn count(plan: &Plan<'_>, buffer: &mut [u8], ring: &mut Ring) -> Result<(), End> {
    ring.stop();
    let (mut wire, session) = Wire::open(&plan.bench.amqp, "bench-counter")?;
    let expected = plan.bench.ring.unwrap_or(0) * plan.bench.queue.len() as u64 / 2;
    let mut links: Vec<LinkId> = Vec::new();
    for (queue, address) in plan.bench.queue.iter().enumerate() {
        let credit = plan.bench.credit;
        let options = ReceiverOptions {
            name: address,
            address,
            presettled: false,
            credit,
            token: queue as u64,
        };
        links.push(wire.client.receiver(session, &options)?);
    }
    let mut joiners: Vec<_> = links
        .iter()
        .map(|_| packhorse_client_core::Joiner::default())
        .collect();
    let mut left = 0;
    let mut last = clock::now_ns();
    let mut drained: Option<usize> = None;
    while drained.is_none_or(|drained| drained < links.len())
        && clock::now_ns() - last < COUNT_PATIENCE_NS
    {
        if left >= expected && drained.is_none() {
            // What comes beyond is too much.
            for link in &links {
                wire.client.drain(*link)?;
            }
            drained = Some(0);
        }
        wire.write()?;
        wire::wait([&wire].into_iter(), MAX_SLEEP_NS, &mut Vec::new())?;
        let before = left;
        wire.read(buffer, false, |client, event, _| {
            match event {
                Event::Drained { .. } => drained = drained.map(|drained| drained + 1),
                Event::Message(transfer) => {
                    let queue = transfer.token as usize;
                    let Some(bytes) = joiners[queue].push(&transfer) else {
                        return Ok(());
                    };
                    match plan.intact.check(bytes) {
                        Checked::Intact(message) => ring.left(queue, message),
                        Checked::Corrupt(message) => ring.findings.record_corrupt(message),
                        Checked::Unreadable | Checked::OtherRun(_) => {
                            return Err(super::intact::not_empty(&plan.bench.queue[queue]));
                        }
                    }
                    left += 1;
                    client.settle(transfer.link, transfer.delivery_id, Verdict::Accept)?;
                }
                _ => {}
            }
            Ok(())
        })?;
        if left > before {
            last = clock::now_ns();
        }
        for link in links.iter().filter(|_| drained.is_none()) {
            if wire.client.credit(*link) <= plan.bench.credit / 2 {
                wire.client.grant(*link, plan.bench.credit)?;
            }
        }
    }
    wire.close(buffer)?;
    ring.end();
    Ok(())
}
