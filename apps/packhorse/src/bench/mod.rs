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
use std::time::Duration;
use verdict::Verdict;

/// How often standard error hears of progress.
const PROGRESS: Duration = Duration::from_secs(1);
/// How often we look for the driver's order to begin.
const LOOK: Duration = Duration::from_millis(5);

pub(crate) fn run(args: &Bench) -> CommandResult {
    let bench = args.clone().checked()?;
    let report = match bench.scenario {
        Scenario::Pipe => {
            let sides = measure(&bench)?;
            // One role alone has half of the history; who starts both has it judged.
            let folder = bench.history.as_deref().filter(|_| bench.role == Role::Both);
            render(&bench, &sides, folder.map(verdict::judge).transpose()?)
        }
        Scenario::Recover => moving::recover(&bench)?,
        _ => move_messages(&bench)?,
    };
    if args.json {
        outln!("{}", packhorse_api::to_json(&report));
    } else {
        report.print();
    }
    if report.violations == 0 { Ok(()) } else { Err(End::Refused(format!("{} violations", report.violations))) }
}

/// What each side measured, and in which span.
struct Sides {
    producer: Option<Side>,
    consumer: Option<Side>,
    span: Span,
}

fn measure(bench: &Bench) -> Result<Sides, End> {
    let run = bench.run.unwrap_or_else(|| match bench.role {
        Role::Both => clock::now_ns() ^ u64::from(std::process::id()) << 40,
        Role::Producer | Role::Consumer => 0,
    });
    let shared = Arc::new(Shared::new());
    let folder = bench.history.as_deref();
    let mut eating = Diary::new(folder.filter(|_| bench.role != Role::Producer), "consumer", run)?;
    let sending = Diary::new(folder.filter(|_| bench.role != Role::Consumer), "producer", run)?;
    // Consumers first: a queue that comes to be with its first use is then there, and empty.
    let consumers = (bench.role != Role::Producer).then(|| Consumers::attach(bench, &mut eating)).transpose()?;
    let producers = (bench.role != Role::Consumer).then(|| Producers::attach(bench, run)).transpose()?;
    if bench.control {
        obey(bench.role, &shared);
    }
    let start_ns = begin(bench, &shared)?;
    let span = bench.span(start_ns);
    if let (Some(count), Role::Consumer) = (bench.count, bench.role) {
        shared.expect.store(count, Ordering::Relaxed);
    }
    let shared = &*shared;
    std::thread::scope(|scope| {
        let (over, ended) = mpsc::channel::<()>();
        if !bench.quiet {
            scope.spawn(move || progress(bench, shared, span, &ended));
        }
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
        let consumer = receiving.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        drop(over);
        match (producer, consumer) {
            // Ended by the other side, which says why.
            (Some(Err(End::Code(_))), Some(Err(end))) => Err(end),
            (producer, consumer) => {
                Ok(Sides { producer: producer.transpose()?, consumer: consumer.transpose()?, span })
            }
        }
    })
}

/// The same where workers move messages.
fn move_messages(bench: &Bench) -> Result<Report, End> {
    let run = bench.run.unwrap_or_else(|| clock::now_ns() ^ u64::from(std::process::id()) << 40);
    let shared = Arc::new(Shared::new());
    let movers = Movers::attach(bench, run)?;
    if bench.control {
        obey(bench.role, &shared);
    }
    let span = bench.span(begin(bench, &shared)?);
    let shared = &*shared;
    packhorse_os::use_precise_timers();
    std::thread::scope(|scope| {
        let (over, ended) = mpsc::channel::<()>();
        if !bench.quiet {
            scope.spawn(move || progress(bench, shared, span, &ended));
        }
        let moved = movers.run(bench, shared, span);
        drop(over);
        moved
    })
}

/// Follows the driver's orders on a thread that ends with the process: standard input cannot be woken from.
fn obey(role: Role, shared: &Arc<Shared>) {
    let shared = Arc::clone(shared);
    std::thread::spawn(move || {
        let counter = if role == Role::Consumer { &shared.received } else { &shared.confirmed };
        shared.obey(std::io::stdin().lock(), counter, std::io::stdout());
    });
}

/// Says that we are ready, and learns when to begin.
fn begin(bench: &Bench, shared: &Shared) -> Result<u64, End> {
    if !bench.control {
        return Ok(clock::now_ns());
    }
    outln!("ready");
    loop {
        match shared.start_ns.load(Ordering::Relaxed) {
            0 if shared.abort.load(Ordering::Relaxed) => return Err(End::Code(1)),
            0 => look(),
            at => return Ok(at),
        }
    }
}

fn look() {
    #[expect(
        clippy::disallowed_methods,
        reason = "orders come on a thread that knows no one to wake; this is before any measuring"
    )]
    std::thread::sleep(LOOK);
}

/// A line a second, until the other end of `ended` is dropped.
fn progress(bench: &Bench, shared: &Shared, span: Span, ended: &mpsc::Receiver<()>) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let mut before = (0, 0);
    while ended.recv_timeout(PROGRESS) == Err(RecvTimeoutError::Timeout) {
        let now = clock::now_ns();
        let (sent, confirmed, received) = (load(&shared.sent), load(&shared.confirmed), load(&shared.received));
        let phase = match now {
            now if now < span.from_ns => " (warm-up)",
            now if now < span.to_ns => "",
            _ => " (after)",
        };
        let mut line = format!("{:>5.0} s{phase}", now.saturating_sub(span.start_ns) as f64 / 1e9);
        if bench.scenario != Scenario::Pipe {
            errln!("{line}  moved {confirmed} ({}/s)", confirmed - before.0);
            before = (confirmed, received);
            continue;
        }
        if bench.role != Role::Consumer {
            line += &format!("  confirmed {confirmed} ({}/s), {} in flight", confirmed - before.0, sent - confirmed);
        }
        if bench.role != Role::Producer {
            line += &format!("  received {received} ({}/s)", received - before.1);
        }
        before = (confirmed, received);
        errln!("{line}");
    }
}

/// `history`: what the checker says of it, if there is one.
fn render(bench: &Bench, Sides { producer, consumer, span }: &Sides, history: Option<Verdict>) -> Report {
    let seconds = (span.to_ns != u64::MAX).then(|| (span.to_ns - span.from_ns) as f64 / 1e9);
    let Bench { consumers, window, rate, .. } = *bench;
    let seen: u64 = producer.iter().chain(consumer).map(|side| side.findings.violations.total()).sum();
    Report {
        settings: Some(settings(bench, ScenarioSettings::Pipe { queues: bench.queue.len(), consumers, window, rate })),
        producer: producer.as_ref().map(|side| Figures { confirm_us: side.latencies(), ..side.figures(seconds) }),
        // Without a schedule, the consumer does not know when a message was sent.
        consumer: consumer
            .as_ref()
            .map(|side| Figures { end_to_end_us: rate.and(side.latencies()), ..side.figures(seconds) }),
        // The checker finds the same violations as the sides, so the counts are not added.
        violations: seen.max(history.as_ref().map_or(0, |verdict| verdict.0.violation_count())),
        history,
        ..Report::default()
    }
}

fn settings(bench: &Bench, scenario: ScenarioSettings) -> Settings {
    let Bench { connections, credit, size, durable, count, .. } = *bench;
    Settings { connections, credit, size, durable, count, scenario }
}
