//! The checker: merges the files of all processes by time, and checks the invariants of
//! `docs/internals/invariants.md`.
//!
//! This module has the merge and the options. It must not know about the broker or how files are
//! opened.

mod accounting;
mod atomic;
mod bounds;
mod brokers;
mod browse;
mod claims;
mod consumers;
mod dead_letters;
mod deadlines;
mod early;
mod explain;
mod judge;
mod messages;
mod operators;
mod order;
mod outcomes;
mod place;
mod prepared;
mod queues;
mod record;
mod replays;
mod subscriptions;
mod transactions;

use crate::error::HistoryError;
use crate::report::Report;
use crate::source::Source;
use record::Record;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::BufRead;

/// The checker's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a queue may deliver nothing before that violates I9, in nanoseconds. Default: one
    /// second.
    pub stuck_ns: u64,
    /// Events of different processes that are closer than this many nanoseconds are unordered,
    /// because a client may reuse one timestamp for several events. Default: two milliseconds.
    pub slack_ns: u64,
    /// How long a broker may take to notice that a link was lost, or closed without waiting for the
    /// reply, in nanoseconds. Until then it may send deliveries that nobody reads. Default: one
    /// second.
    pub unaware_ns: u64,
    /// The dead-letter queues. A message that was ever delivered counts as lost only if all of them
    /// were seen empty. Default: `DLQ`.
    pub dead_letter_queues: Vec<String>,
    /// The expiry queues. A message with a time to live counts as lost only if all of them were
    /// seen empty. Default: `Expiry`.
    pub expiry_queues: Vec<String>,
    /// How many violations of each invariant the report describes. Further ones are only counted.
    /// Default: 100.
    pub shown_most: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            stuck_ns: 1_000_000_000,
            slack_ns: 2_000_000,
            unaware_ns: 1_000_000_000,
            dead_letter_queues: vec!["DLQ".to_owned()],
            expiry_queues: vec!["Expiry".to_owned()],
            shown_most: 100,
        }
    }
}

/// How a queue spans several brokers. The history calls it by one name on all of them, and has no
/// `Host` event for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Each producer's messages take one route to the one broker with consumers. Their order is
    /// checked within each priority.
    OneRoute,
    /// Messages take several routes or return. Order is not checked, and a message may be
    /// redelivered to a link that declined it.
    AnyRoute,
}

/// What the merge takes next from a file.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Event,
    Header,
}

/// Reads and checks a history. `files` has one reader per client process, with the name to use in
/// the report. All files are read in parallel, merged by time.
///
/// Returns an error, and checks nothing, if a file is malformed or contradicts itself.
pub fn check_files<R: BufRead>(
    files: impl IntoIterator<Item = (String, R)>,
    options: &Options,
) -> Result<Report, HistoryError> {
    check_network(files, options, &[])
}

/// As [`check_files`], for a history in which the named queues span several brokers.
pub fn check_network<R: BufRead>(
    files: impl IntoIterator<Item = (String, R)>,
    options: &Options,
    shared: &[(String, Spread)],
) -> Result<Report, HistoryError> {
    let mut report = Report::new(options.shown_most);
    let mut record = Record::new(options.clone());
    for (name, spread) in shared {
        let queue = record.queues.index(name, 0);
        record.queues.get_mut(queue).spread = Some(*spread);
    }

    let mut sources: Vec<Source<R>> = Vec::new();

    // The next item of each file, earliest first: its time, its file, and its kind.
    let mut merge = BinaryHeap::new();
    for (name, reader) in files {
        let Some(source) = Source::open(name.clone(), reader)? else {
            report.note(format!(
                "{name}: skipped, because the file ends before the end of its header"
            ));
            continue;
        };
        check_same_run(&sources, &source)?;
        let index = record.add_file(source.name(), source.header());
        merge.push(Reverse((source.header().mono_ns, index, Item::Header)));
        sources.push(source);
    }

    while let Some(Reverse((at, index, item))) = merge.pop() {
        let source = &mut sources[index];
        if item == Item::Header {
            record
                .begin(index, at)
                .map_err(|what| HistoryError::new(source.name(), 1, what))?;
        } else {
            record_event(&mut record, index, source)?;
        }

        // Events of one file keep their order, even if their timestamps go backwards.
        let mut now = at;
        while source.advance()? {
            now = now.max(source.at_ns());
            if merge.peek().is_some_and(|Reverse((next, ..))| *next < now) {
                merge.push(Reverse((now, index, Item::Event)));
                break;
            }
            record_event(&mut record, index, source)?;
        }
    }

    record.finish();
    judge::judge(&record, &mut report);
    add_notes(&record, &sources, &mut report);
    report.sort();
    Ok(report)
}

fn record_event<R: BufRead>(
    record: &mut Record,
    index: usize,
    source: &Source<R>,
) -> Result<(), HistoryError> {
    let event = source.event()?;
    record
        .event(index, source.line(), source.at_ns(), &event)
        .map_err(|what| HistoryError::new(source.name(), source.line(), what))
}

/// Checks that a file has the same run and clock as the files before it.
fn check_same_run<R: BufRead>(
    sources: &[Source<R>],
    source: &Source<R>,
) -> Result<(), HistoryError> {
    let Some(first) = sources.first() else {
        return Ok(());
    };

    let expected = first.header();
    let actual = source.header();
    let differs = |what: &str| {
        HistoryError::new(
            source.name(),
            1,
            format!("this file belongs to another {what} than {}", first.name()),
        )
    };
    if expected.run != actual.run {
        return Err(differs("run"));
    }
    if expected.clock != actual.clock {
        // Times from different machines are not comparable, and comparing them would report false
        // violations.
        return Err(differs("clock"));
    }
    Ok(())
}

/// Tells the reader of the report what could not be checked.
fn add_notes<R: BufRead>(record: &Record, sources: &[Source<R>], report: &mut Report) {
    for source in sources.iter().filter(|source| source.is_cut()) {
        report.note(format!(
            "{}:{}: the last line is incomplete and was skipped",
            source.name(),
            source.line()
        ));
    }

    let killed = record.files.iter().filter(|file| !file.ended).count();
    if killed > 0 {
        report.note(format!(
            "{killed} of {} files have no `end`: their processes did not exit normally",
            record.files.len()
        ));
    }

    let silent = record
        .files
        .iter()
        .filter(|file| file.consumes && file.ticks == 0)
        .count();
    if silent > 0 {
        report.note(format!(
            "{silent} consuming processes recorded no `tick`: I9 is not checked for their queues"
        ));
    }

    let many = record
        .queues
        .all
        .iter()
        .filter(|queue| queue.quiet.len() > accounting::READINGS_MAX)
        .count();
    if many > 0 {
        report.note(format!(
            "{many} queues have more than {} quiet readings: I12 checked only the most recent ones",
            accounting::READINGS_MAX
        ));
    }
    if report.totals.not_judged_for_loss > 0 {
        report.note(format!(
            "{} confirmed messages were not judged for loss: a queue, dead-letter queue or expiry queue that could hold them was never recorded as drained",
            report.totals.not_judged_for_loss
        ));
    }
}
