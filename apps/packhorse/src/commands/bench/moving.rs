//! The scenarios in which workers move messages between pairs of queues.
//!
//! A fixed set of messages circulates, so that only the moves are measured, and the order in each
//! queue reveals any loss, duplicate or reordering. The queues are filled before the run, and
//! emptied and counted after it. All connections share one thread.

mod branches;
mod ring;
mod worker;

pub(super) use branches::recover;

use super::clock::{self, Span};
use super::control::Shared;
use super::options::{Bench, Scenario};
use super::report::{Mover, Report, ScenarioSettings, Statistics};
use super::statistics::{Side, per_second};
use super::verifier::{Verifier, message_head};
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

/// The run fails after this long without progress.
const TIMEOUT_NS: u64 = 60_000_000_000;
/// The final count ends after this long without a message.
const COUNT_TIMEOUT_NS: u64 = 10_000_000_000;

/// A link's token is its worker's index on the connection times `KINDS`, plus one of these kinds.
const KINDS: u64 = 4;
const RECEIVER: u64 = 0;
const SENDER: u64 = 1;
const CONTROLLER: u64 = 2;

/// One connection and its workers, each with a session of its own.
struct Connection {
    wire: Wire,
    workers: Vec<Worker>,
}

/// All workers, with their links attached and their queues filled.
pub(super) struct Movers {
    connections: Vec<Connection>,
    buffer: Vec<u8>,
    run: u64,
}

impl Movers {
    /// Connects, attaches all links, and fills the queues.
    pub(super) fn attach(bench: &Bench, run: u64) -> Result<Movers, End> {
        let plan = plan(bench, run, bench.span(0));
        let mut connections = Vec::new();
        for index in 0..bench.connections {
            let (mut wire, first) = Wire::open(&bench.amqp, &format!("bench-mover-{index}"))?;
            let mut session = Some(first);
            let mut workers = Vec::new();
            for number in (index..bench.workers).step_by(bench.connections as usize) {
                // The first worker uses the session that was opened with the connection.
                let session = match session.take() {
                    Some(first) => first,
                    None => wire.client.begin(0)?,
                };
                let links = attach(
                    &mut wire.client,
                    session,
                    &plan,
                    number,
                    workers.len() as u64,
                )?;
                workers.push(Worker::new(&plan, number, links)?);
            }
            connections.push(Connection { wire, workers });
        }

        let mut movers = Movers {
            connections,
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
            for connection in &mut self.connections {
                for worker in &mut connection.workers {
                    let ready = worker
                        .links
                        .controller
                        .is_none_or(|link| connection.wire.client.sendable(link));
                    filled &= worker.fill(&mut connection.wire.client, plan)? && ready;
                }
            }
            if filled {
                return Ok(());
            }

            self.turn(plan, &mut moved)?;
            if clock::now_ns() - begun > TIMEOUT_NS {
                return Err(End::Refused(
                    "cannot fill the queues: the broker granted no credit or sent no confirms"
                        .into(),
                ));
            }
        }
    }

    /// Moves messages until the time or the count is reached, and then verifies the queues.
    pub(super) fn run(mut self, bench: &Bench, shared: &Shared, span: Span) -> Result<Report, End> {
        let plan = plan(bench, self.run, span);
        let mut moved = Moved::new(&plan);
        let mut last_done = 0;
        let mut last_progress_ns = clock::now_ns();
        let mut last_tick_ns = last_progress_ns;
        loop {
            if shared.abort.load(Ordering::Relaxed) {
                return Err(End::Code(1));
            }

            let mut over = true;
            for connection in &mut self.connections {
                for worker in &mut connection.workers {
                    worker.grant(&mut connection.wire.client, &plan)?;
                    worker.pump(&mut connection.wire.client, &plan)?;
                    over &= worker.is_finished();
                }
            }
            if over {
                break;
            }

            self.turn(&plan, &mut moved)?;
            let now = clock::now_ns();
            if moved.side.done > last_done {
                last_done = moved.side.done;
                last_progress_ns = now;
                shared.confirmed.store(moved.messages, Ordering::Relaxed);
            }
            if now.saturating_sub(last_progress_ns.max(span.start_ns)) > TIMEOUT_NS {
                return Err(End::Refused(format!(
                    "no message was moved for {} s",
                    TIMEOUT_NS / 1_000_000_000
                )));
            }

            if now - last_tick_ns > MAX_SLEEP_NS {
                last_tick_ns = now;
                for connection in &mut self.connections {
                    connection.wire.tick()?;
                }
            }
        }

        for connection in self.connections {
            connection.wire.close(&mut self.buffer)?;
        }
        if bench.scenario == Scenario::Prepare {
            branches::write_log(bench, &moved.prepared)?;
        } else {
            count(&plan, &mut self.buffer, &mut moved.ring)?;
        }
        Ok(moved.into_report(&plan))
    }

    /// Writes all output, waits for input, and passes it to the workers.
    fn turn(&mut self, plan: &Plan<'_>, moved: &mut Moved) -> Result<(), End> {
        for connection in &mut self.connections {
            connection.wire.write()?;
        }

        let mut readable = Vec::new();
        wire::wait(
            self.connections.iter().map(|connection| &connection.wire),
            MAX_SLEEP_NS,
            &mut readable,
        )?;
        for (connection, is_readable) in self.connections.iter_mut().zip(readable) {
            if is_readable {
                connection.read(plan, &mut self.buffer, moved)?;
            }
        }
        Ok(())
    }
}

impl Connection {
    fn read(&mut self, plan: &Plan<'_>, buffer: &mut [u8], moved: &mut Moved) -> Result<(), End> {
        let Connection { wire, workers, .. } = self;
        let mut outcomes = Vec::new();
        wire.read(buffer, false, |client: &mut Client, event, now| {
            match event {
                Event::Message(transfer) => {
                    if let Some(worker) = workers.get_mut((transfer.token / KINDS) as usize) {
                        worker.on_message(plan, moved, &transfer)?;
                    }
                }
                Event::Outcomes { state } => {
                    outcomes.clear();
                    outcomes.extend_from_slice(client.outcomes());
                    for outcome in &outcomes {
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
        let seconds = plan.span.measured_seconds();
        self.side.findings = self.ring.findings;
        let violations = self.side.findings.violations.total();

        let statistics = Statistics {
            confirm_us: self.side.latencies(),
            ..self.side.statistics(seconds)
        };
        let mover = Mover {
            whole_us: self.whole.latencies(),
            messages: self.counted,
            messages_total: self.messages,
            messages_per_second: per_second(self.counted, statistics.seconds),
            statistics,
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
        Scenario::Pipe | Scenario::Transform => Mode::Untransacted,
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
        verifier: Verifier::new(bench, run),
    }
}

/// Attaches a worker's links. It gets messages only when it grants credit.
fn attach(
    client: &mut Client,
    session: SessionId,
    plan: &Plan<'_>,
    number: u32,
    worker_index: u64,
) -> Result<Links, End> {
    let queue = |number: u32| plan.bench.queue[number as usize].as_str();
    let name = format!("bench-{number}");
    let token = |kind| worker_index * KINDS + kind;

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
        controller: match plan.mode {
            Mode::Untransacted => None,
            _ => Some(client.controller(session, &controller)?),
        },
    })
}

/// Empties all queues, and checks that each message of the ring is there once and in order.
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
    let mut received = 0;
    let mut last = clock::now_ns();
    // Once a drain is requested, the number of links that the broker has answered.
    let mut drained: Option<usize> = None;

    while drained.is_none_or(|drained| drained < links.len())
        && clock::now_ns() - last < COUNT_TIMEOUT_NS
    {
        if received >= expected && drained.is_none() {
            // The drain reveals any surplus messages.
            for link in &links {
                wire.client.drain(*link)?;
            }
            drained = Some(0);
        }

        wire.write()?;
        wire::wait([&wire].into_iter(), MAX_SLEEP_NS, &mut Vec::new())?;
        let before = received;
        wire.read(buffer, false, |client, event, _| {
            match event {
                Event::Drained { .. } => drained = drained.map(|drained| drained + 1),
                Event::Message(transfer) => {
                    let queue = transfer.token as usize;
                    let Some(bytes) = joiners[queue].push(&transfer) else {
                        return Ok(());
                    };
                    match plan.verifier.check(bytes) {
                        Checked::Intact(message) => ring.on_leftover(queue, message),
                        Checked::Corrupt(message) => ring.findings.record_corrupt(message),
                        Checked::Unreadable | Checked::OtherRun(_) => {
                            return Err(super::verifier::not_empty(&plan.bench.queue[queue]));
                        }
                    }
                    received += 1;
                    client.settle(transfer.link, transfer.delivery_id, Verdict::Accept)?;
                }
                _ => {}
            }
            Ok(())
        })?;

        if received > before {
            last = clock::now_ns();
        }
        for link in &links {
            if drained.is_none() && wire.client.credit(*link) <= plan.bench.credit / 2 {
                wire.client.grant(*link, plan.bench.credit)?;
            }
        }
    }

    wire.close(buffer)?;
    ring.end();
    Ok(())
}
