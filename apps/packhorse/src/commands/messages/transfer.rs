//! Export and import of messages as JSON Lines. Neither holds the whole file in memory.

use super::arguments::{Filter, Queue};
use super::period::Period;
use crate::client::http::{Answer, Method, download, try_get};
use crate::client::options::Online;
use crate::client::url::query;
use crate::client::{operation, scope};
use crate::output::destination::Destination;
use crate::output::escape;
use crate::output::format::count;
use crate::output::meter::Meter;
use crate::{CommandResult, End, input};
use clap::{Args, Subcommand};
use packhorse_api::field;
use packhorse_api::messages::ExportError;
use packhorse_api::network::ClusterStatus;
use packhorse_api::operations::{Operation, OperationState};
use packhorse_http::{MAX_IMPORT_BYTES, parse_message_line};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

/// An import sends requests of about this size.
const REQUEST_BYTES: usize = 2 << 20;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Write the messages of a queue as JSON Lines, and leave them in the queue
    #[command(args = scope::flags())]
    Export(Box<Export>),
    /// Append messages from JSON Lines to a queue; a bad line is reported before anything is imported
    Import(Box<Import>),
}

#[derive(Args)]
pub(crate) struct Export {
    #[command(flatten)]
    queue: Queue,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    filter: Filter,
    /// Export the retained messages of all nodes, with their outcomes; implied by --since, --until and --outcome
    #[arg(long, conflicts_with_all = ["state", "reason", "origin"])]
    retained: bool,
    #[command(flatten)]
    period: Period,
    /// Export at most N messages
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Start after this sequence number; in a cluster, this covers only the queue's home
    #[arg(long, value_name = "SEQUENCE")]
    after: Option<String>,
}

#[derive(Args)]
pub(crate) struct Import {
    #[command(flatten)]
    queue: Queue,
    /// File with one JSON object per line, such as {"body": "text"}, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Leave out the first N messages, to continue an import that has stopped
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip: u64,
}

pub(super) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::Export(export) => export.run(),
        Verb::Import(import) => import.run(),
    }
}

impl Export {
    fn run(&self) -> CommandResult {
        let limit = self.limit.map(|limit| limit.to_string());
        let is_retained = self.retained || self.period.is_given();
        let others = [
            ("retained", is_retained.then_some("true")),
            ("limit", limit.as_deref()),
            ("after", self.after.as_deref()),
        ];
        let path = self.queue.path("messages/export")
            + &query(
                &[
                    &self.filter.parameters()[..],
                    &self.period.parameters(),
                    &others,
                ]
                .concat(),
            );
        let online = &self.queue.online;
        if is_retained && self.after.is_some() && !online.scope.is_given() && is_clustered(online) {
            errln!(
                "packhorse: warning: each node has its own sequence numbers, so --after exports only those of this one; choose another with --node"
            );
        }

        let lines =
            BufReader::new(download(online, &Method::GET, &online.scope.apply(&path))?).lines();
        let mut sink = self.destination.open()?;

        let mut exported = 0;
        let mut meter = Meter::new();
        for line in lines {
            let incomplete =
                |why| format!("the export is incomplete, with {}: {why}", count(exported));
            let line = line.map_err(|error| End::Unreachable(incomplete(error.to_string())))?;
            if let Some(ExportError { export_error }) = ExportError::parse(&line) {
                return Err(End::Refused(incomplete(escape(&export_error).into())));
            }

            sink.write(&(line + "\n"))?;
            exported += 1;
            meter.show(|| format!("{} exported", count(exported)));
        }

        sink.finish()?;
        errln!("packhorse: {} exported", count(exported));
        Ok(())
    }
}

fn is_clustered(online: &Online) -> bool {
    try_get::<ClusterStatus>(online, "/api/v1/cluster")
        .is_some_and(|status| status.cluster.name.is_some())
}

impl Import {
    fn run(&self) -> CommandResult {
        let file =
            input::open_text(&self.file).map_err(|error| input::unreadable(&self.file, &error))?;

        // A first pass checks every line, so that a bad file imports nothing.
        let mut total = 0_u64;
        let mut meter = Meter::new();
        self.for_each_line(&file, |number, line| {
            let message =
                parse_message_line(number, line).map_err(|problem| self.invalid(&problem))?;
            if message.is_some() {
                total += 1;
            }
            meter.show(|| format!("{} checked", count(total)));
            Ok(())
        })?;

        let total = total.saturating_sub(self.skip);
        let mut upload = Upload {
            import: self,
            began: SystemTime::now(),
            request: String::new(),
            seen: 0,
            imported: 0,
            total,
            meter,
        };
        self.for_each_line(&file, |_, line| upload.add(&String::from_utf8_lossy(line)))?;
        operation::conclude(&self.queue.online, &upload.send()?)
    }

    fn invalid(&self, problem: &str) -> End {
        End::Refused(format!(
            "{}: {problem}; nothing was imported",
            self.file.display()
        ))
    }

    fn for_each_line(
        &self,
        file: &File,
        mut visit: impl FnMut(u64, &[u8]) -> CommandResult,
    ) -> CommandResult {
        let mut reader = BufReader::new(file);
        let mut line = Vec::new();
        let unreadable = |error| input::unreadable(&self.file, &error);
        reader.rewind().map_err(unreadable)?;

        for number in 1.. {
            line.clear();
            let mut limited = reader.by_ref().take(MAX_IMPORT_BYTES as u64);
            match limited.read_until(b'\n', &mut line).map_err(unreadable)? {
                0 => break,
                MAX_IMPORT_BYTES => {
                    return Err(self.invalid(&format!(
                        "line {number}: must be shorter than {MAX_IMPORT_BYTES} bytes"
                    )));
                }
                _ => visit(number, &line)?,
            }
        }
        Ok(())
    }
}

/// Sends checked lines in several requests, and reports them as one operation.
struct Upload<'a> {
    import: &'a Import,
    began: SystemTime,
    request: String,
    /// Messages read from the file, including those that `--skip` leaves out.
    seen: u64,
    imported: u64,
    total: u64,
    meter: Meter,
}

impl Upload<'_> {
    fn add(&mut self, line: &str) -> CommandResult {
        if !self.request.is_empty() && self.request.len() + line.len() > REQUEST_BYTES {
            self.send()?;
        }

        // A checked line without an object is blank.
        if line.contains('{') {
            self.seen += 1;
        }
        if self.seen > self.import.skip {
            self.request += line;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<Answer<Operation>, End> {
        let mut operation = self.exchange().map_err(|end| match end {
            End::Refused(why) if self.imported > 0 => self.stopped(&why),
            End::Unreachable(why) => {
                End::Unreachable(format!("{why}; at least {} imported", count(self.imported)))
            }
            other => other,
        })?;

        // Report the totals of all requests so far.
        self.imported += operation.body.messages;
        operation.body.messages = self.imported;
        operation.json[field!(Operation.messages)] = self.imported.into();
        operation.json[field!(Operation.scanned)] = self.imported.into();
        operation.json[field!(Operation.total)] = self.total.into();

        let is_cut_short = operation::is_interrupted() && self.imported < self.total;
        if operation.body.state != OperationState::Done || is_cut_short {
            return Err(self.stopped(operation.body.detail.as_deref().unwrap_or("canceled")));
        }

        self.meter
            .show(|| format!("{} of {} imported", self.imported, count(self.total)));
        Ok(operation)
    }

    fn exchange(&mut self) -> Result<Answer<Operation>, End> {
        let queue = &self.import.queue;
        let lines = std::mem::take(&mut self.request);
        let began = self.began.duration_since(UNIX_EPOCH).unwrap_or_default();
        let path = queue.path("messages/import");
        let operation = operation::begin(
            &queue.online,
            Method::POST,
            &format!("{path}?began={}", began.as_millis()),
            &lines,
        )?
        .decode()?;
        operation::follow(&queue.online, operation, &mut Meter::silent())
    }

    fn stopped(&self, why: &str) -> End {
        let skip = self.import.skip + self.imported;
        End::Refused(format!(
            "{why}; {} of {} imported; continue with --skip {skip}",
            self.imported,
            count(self.total)
        ))
    }
}
