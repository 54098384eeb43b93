//! `packhorse bench`: measures throughput and latency, and verifies every message.
//!
//! It uses only AMQP 1.0, so it works with other brokers too. The producers share one thread, and
//! the consumers another. Starting and inspecting brokers is the job of `testing/bench`.

mod clock;
mod consumer;
mod control;
mod findings;
mod history;
mod moving;
mod options;
mod producer;
mod report;
mod seen;
mod socket;
mod statistics;
mod verdict;
mod verifier;
mod wire;

pub(crate) use options::Bench;

use crate::{CommandResult, End};
use clock::Span;
use consumer::Consumers;
use control::Shared;
use history::HistoryWriter;
use moving::Movers;
use options::{Role, Scenario};
use producer::Producers;
use report::{Report, ScenarioSettings, Statistics, settings};
use statistics::Side;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Scope;
use std::time::Duration;

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks for the driver's `start` command.
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) fn run(args: &Bench) -> CommandResult {
    let bench = args.clone().checked()?;
    let run = bench.run.unwrap_or_else(|| match bench.role {
        Role::Both => clock::now_ns() ^ u64::from(std::process::id()) << 40,
        Role::Producer | Role::Consumer => 0,
    });

    let report = match bench.scenario {
        Scenario::Pipe => run_pipe(&bench, run)?,
        Scenario::Recover => moving::recover(&bench)?,
        _ => move_messages(&bench, run)?,
    };

    if args.json {
        outln!("{}", packhorse_api::to_json(&report));
    } else {
        report.print();
    }
    if report.violations == 0 {
        Ok(())
    } else {
        Err(End::Refused(format!("{} violations", report.violations)))
    }
}

/// Runs the scenario `pipe`: the producers on this thread, and the consumers on another.
fn run_pipe(bench: &Bench, run: u64) -> Result<Report, End> {
    let has_consumers = bench.role != Role::Producer;
    let has_producers = bench.role != Role::Consumer;
    let history_of = |name, is_active| {
        let folder = if is_active {
            bench.history.as_deref()
        } else {
            None
        };
        HistoryWriter::new(folder, name, run)
    };
    let mut consumer_history = history_of("consumer", has_consumers)?;
    let producer_history = history_of("producer", has_producers)?;

    // Consumers attach first, so that an auto-created queue exists before the first send.
    let mut consumers = None;
    if has_consumers {
        consumers = Some(Consumers::attach(bench, &mut consumer_history)?);
    }
    let mut producers = None;
    if has_producers {
        producers = Some(Producers::attach(bench, run)?);
    }

    let (shared, span) = begin(bench)?;
    if let (Some(count), Role::Consumer) = (bench.count, bench.role) {
        shared.expect.store(count, Ordering::Relaxed);
    }

    let shared = &*shared;
    std::thread::scope(|scope| {
        let reporting = report_progress(scope, bench, shared, span);
        let receiving = consumers.map(|consumers| {
            scope.spawn(move || {
                packhorse_os::use_precise_timers();
                let side = consumers.run(bench, run, shared, span, consumer_history);
                shared.abort.fetch_or(side.is_err(), Ordering::Relaxed);
                side
            })
        });

        let producer = producers.map(|producers| {
            packhorse_os::use_precise_timers();
            let side = producers.run(bench, shared, span, producer_history);
            shared.abort.fetch_or(side.is_err(), Ordering::Relaxed);
            side
        });
        if let (Some(Ok(side)), Role::Both) = (&producer, bench.role) {
            shared.expect.store(side.done, Ordering::Relaxed);
        }

        let consumer = receiving.map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        drop(reporting);

        match (producer, consumer) {
            // The producers were aborted because the consumers failed, so report that failure.
            (Some(Err(End::Code(_))), Some(Err(end))) => Err(end),
            (producer, consumer) => {
                pipe_report(bench, producer.transpose()?, consumer.transpose()?, span)
            }
        }
    })
}

/// Runs a scenario in which workers move messages between queues.
fn move_messages(bench: &Bench, run: u64) -> Result<Report, End> {
    let movers = Movers::attach(bench, run)?;
    let (shared, span) = begin(bench)?;
    packhorse_os::use_precise_timers();
    std::thread::scope(|scope| {
        let _reporting = report_progress(scope, bench, &shared, span);
        movers.run(bench, &shared, span)
    })
}

/// Returns the span of the run. With `--control`, it reports readiness and waits for the start
/// time.
fn begin(bench: &Bench) -> Result<(Arc<Shared>, Span), End> {
    let shared = Arc::new(Shared::new());
    if !bench.control {
        return Ok((shared, bench.span(clock::now_ns())));
    }

    let role = bench.role;
    let controlled = Arc::clone(&shared);
    // This thread ends with the process, because a read from standard input cannot be interrupted.
    std::thread::spawn(move || {
        let counter = if role == Role::Consumer {
            &controlled.received
        } else {
            &controlled.confirmed
        };
        controlled.serve_commands(std::io::stdin().lock(), counter, std::io::stdout());
    });

    outln!("ready");
    loop {
        match shared.start_ns.load(Ordering::Relaxed) {
            0 if shared.abort.load(Ordering::Relaxed) => return Err(End::Code(1)),
            0 => pause(),
            at => return Ok((shared, bench.span(at))),
        }
    }
}

/// Prints progress on another thread until the result is dropped.
fn report_progress<'s>(
    scope: &'s Scope<'s, '_>,
    bench: &'s Bench,
    shared: &'s Shared,
    span: Span,
) -> mpsc::Sender<()> {
    let (reporting, ended) = mpsc::channel();
    if !bench.quiet {
        scope.spawn(move || progress(bench, shared, span, &ended));
    }
    reporting
}

#[expect(
    clippy::disallowed_methods,
    reason = "the control thread has nobody to wake, and nothing is measured yet"
)]
fn pause() {
    std::thread::sleep(START_POLL_INTERVAL);
}

/// Prints a line of progress each second, until the sender of `ended` is dropped.
fn progress(bench: &Bench, shared: &Shared, span: Span, ended: &mpsc::Receiver<()>) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let mut last_confirmed = 0;
    let mut last_received = 0;
    while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = clock::now_ns();
        let sent = load(&shared.sent);
        let confirmed = load(&shared.confirmed);
        let received = load(&shared.received);
        let confirm_rate = confirmed - last_confirmed;
        let receive_rate = received - last_received;
        last_confirmed = confirmed;
        last_received = received;

        let phase = match now {
            now if now < span.from_ns => " (warm-up)",
            now if now < span.to_ns => "",
            _ => " (after)",
        };
        let mut line = format!(
            "{:>5.0} s{phase}",
            now.saturating_sub(span.start_ns) as f64 / 1e9
        );

        if bench.scenario != Scenario::Pipe {
            errln!("{line}  moved {confirmed} ({confirm_rate}/s)");
            continue;
        }

        if bench.role != Role::Consumer {
            let in_flight = sent - confirmed;
            line += &format!("  confirmed {confirmed} ({confirm_rate}/s), {in_flight} in flight");
        }
        if bench.role != Role::Producer {
            line += &format!("  received {received} ({receive_rate}/s)");
        }

        errln!("{line}");
    }
}

fn pipe_report(
    bench: &Bench,
    producer: Option<Side>,
    consumer: Option<Side>,
    span: Span,
) -> Result<Report, End> {
    // One role alone has only half of the history.
    let history = match &bench.history {
        Some(folder) if bench.role == Role::Both => Some(verdict::check_history(folder)?),
        _ => None,
    };

    let seconds = span.measured_seconds();
    let Bench {
        consumers,
        window,
        rate,
        ..
    } = *bench;
    let seen: u64 = producer
        .iter()
        .chain(&consumer)
        .map(|side| side.findings.violations.total())
        .sum();

    Ok(Report {
        settings: Some(settings(
            bench,
            ScenarioSettings::Pipe {
                queues: bench.queue.len(),
                consumers,
                window,
                rate,
            },
        )),
        producer: producer.map(|side| Statistics {
            confirm_us: side.latencies(),
            ..side.statistics(seconds)
        }),
        // Without a schedule, the consumer does not know when a message was sent.
        consumer: consumer.map(|side| Statistics {
            end_to_end_us: rate.and(side.latencies()),
            ..side.statistics(seconds)
        }),
        // The checker finds the same violations as the sides, so the counts are not added.
        violations: seen.max(
            history
                .as_ref()
                .map_or(0, |verdict| verdict.0.violation_count()),
        ),
        history,
        ..Report::default()
    })
}
