//! `packhorse bench`: loads a broker with messages that say whose they are, measures, and checks what came of them.
//!
//! Speaks AMQP 1.0 and nothing else to the broker, so that any other broker can be put in its place. Each side is one thread over
//! all its connections. Must not do: start or look into a broker; that is `testing/bench`.

mod clock;
mod consumer;
mod control;
mod diary;
mod figures;
mod findings;
mod intact;
mod moving;
mod options;
mod producer;
mod report;
mod seen;
mod socket;
mod verdict;
mod wire;

pub(crate) use options::Bench;

use crate::{CommandResult, End};
use clock::Span;
use consumer::Consumers;
use control::Shared;
use diary::Diary;
use figures::Side;
use moving::Movers;
use options::{Role, Scenario};
use producer::Producers;
use report::{Figures, Report, ScenarioSettings, Settings};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Scope;
use std::time::Duration;

/// How often standard error hears of progress.
const PROGRESS: Duration = Duration::from_secs(1);
/// How often we look for the driver's order to begin.
const LOOK: Duration = Duration::from_millis(5);

pub(crate) fn run(args: &Bench) -> CommandResult {
    let bench = args.clone().checked()?;
    let run = bench.run.unwrap_or_else(|| match bench.role {
        Role::Both => clock::now_ns() ^ u64::from(std::process::id()) << 40,
        Role::Producer | Role::Consumer => 0,
    });
    let report = match bench.scenario {
        Scenario::Pipe => measure(&bench, run)?,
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

fn measure(bench: &Bench, run: u64) -> Result<Report, End> {
    let folder = bench.history.as_deref();
    let mut eating = Diary::new(
        folder.filter(|_| bench.role != Role::Producer),
        "consumer",
        run,
    )?;
    let sending = Diary::new(
        folder.filter(|_| bench.role != Role::Consumer),
        "producer",
        run,
    )?;
    // Consumers first: a queue that comes to be with its first use is then there, and empty.
    let consumers = (bench.role != Role::Producer)
        .then(|| Consumers::attach(bench, &mut eating))
        .transpose()?;
    let producers = (bench.role != Role::Consumer)
        .then(|| Producers::attach(bench, run))
        .transpose()?;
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
                let side = consumers.run(bench, run, shared, span, eating);
                shared.abort.fetch_or(side.is_err(), Ordering::Relaxed);
                side
            })
        });
        let producer = producers.map(|producers| {
            packhorse_os::use_precise_timers();
            let side = producers.run(bench, shared, span, sending);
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
            // Ended by the other side, which says why.
            (Some(Err(End::Code(_))), Some(Err(end))) => Err(end),
            (producer, consumer) => {
                render(bench, producer.transpose()?, consumer.transpose()?, span)
            }
        }
    })
}

/// The same where workers move messages.
fn move_messages(bench: &Bench, run: u64) -> Result<Report, End> {
    let movers = Movers::attach(bench, run)?;
    let (shared, span) = begin(bench)?;
    packhorse_os::use_precise_timers();
    std::thread::scope(|scope| {
        let _reporting = report_progress(scope, bench, &shared, span);
        movers.run(bench, &shared, span)
    })
}

/// Returns the span of the run. With `--control`, it reports readiness and waits for the start time.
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
        controlled.obey(std::io::stdin().lock(), counter, std::io::stdout());
    });
    outln!("ready");
    loop {
        match shared.start_ns.load(Ordering::Relaxed) {
            0 if shared.abort.load(Ordering::Relaxed) => return Err(End::Code(1)),
            0 => look(),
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
fn look() {
    std::thread::sleep(LOOK);
}

/// A line a second, until the other end of `ended` is dropped.
fn progress(bench: &Bench, shared: &Shared, span: Span, ended: &mpsc::Receiver<()>) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let mut before = (0, 0);
    while ended.recv_timeout(PROGRESS) == Err(RecvTimeoutError::Timeout) {
        let now = clock::now_ns();
        let sent = load(&shared.sent);
        let confirmed = load(&shared.confirmed);
        let received = load(&shared.received);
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
            errln!("{line}  moved {confirmed} ({}/s)", confirmed - before.0);
            before = (confirmed, received);
            continue;
        }
        if bench.role != Role::Consumer {
            line += &format!(
                "  confirmed {confirmed} ({}/s), {} in flight",
                confirmed - before.0,
                sent - confirmed
            );
        }
        if bench.role != Role::Producer {
            line += &format!("  received {received} ({}/s)", received - before.1);
        }
        before = (confirmed, received);
        errln!("{line}");
    }
}

fn render(
    bench: &Bench,
    producer: Option<Side>,
    consumer: Option<Side>,
    span: Span,
) -> Result<Report, End> {
    // One role alone has only half of the history.
    let history = bench
        .history
        .as_deref()
        .filter(|_| bench.role == Role::Both)
        .map(verdict::judge)
        .transpose()?;
    let seconds = (span.to_ns != u64::MAX).then(|| (span.to_ns - span.from_ns) as f64 / 1e9);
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
        producer: producer.map(|side| Figures {
            confirm_us: side.latencies(),
            ..side.figures(seconds)
        }),
        // Without a schedule, the consumer does not know when a message was sent.
        consumer: consumer.map(|side| Figures {
            end_to_end_us: rate.and(side.latencies()),
            ..side.figures(seconds)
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

fn settings(bench: &Bench, scenario: ScenarioSettings) -> Settings {
    let Bench {
        connections,
        credit,
        size,
        durable,
        count,
        ..
    } = *bench;
    Settings {
        connections,
        credit,
        size,
        durable,
        count,
        scenario,
    }
}
