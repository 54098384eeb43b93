//! The scenarios in which workers move messages between pairs of queues.
//!
//! A fixed set of messages circulates, so that only the moves are measured, and the order in each
//! queue reveals any loss, duplicate or reordering. The queues are filled before the run, and
//! emptied and counted after it. All connections share one thread.

mod branches;
mod final_count;
mod ring;
mod worker;

pub(super) use branches::recover;

use super::clock::{self, Span};
use super::control::Shared;
use super::options::{Bench, Scenario};
use super::report::{Mover, Report, ScenarioSettings, Statistics, settings};
use super::statistics::{Side, per_second};
use super::wire::{self, MAX_SLEEP_NS, READ_BYTES, Wire};
use crate::End;
use final_count::count;
use packhorse_client_core::{
    Client, ControllerOptions, Event, ReceiverOptions, SenderOptions, SenderSettleMode, SessionId,
};
use ring::Ring;
use std::sync::atomic::Ordering;
use worker::{Links, Mode, Moved, Plan, Worker, plan};

/// The run fails after this long without progress.
const TIMEOUT_NS: u64 = 60_000_000_000;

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
            settings: Some(settings(plan.bench, scenario)),
            mover: Some(mover),
            violations,
            ..Report::default()
        }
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
