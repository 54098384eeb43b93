//! Finds the retained messages that a replay names by their sequence or their text.
//!
//! The broker gets only the sequence numbers, so that a search takes no time from a shard.

use super::listing::{Position, Source};
use super::selection::{Selection, invalid};
use super::{CLOCK_MARGIN_MS, ask, require_reports};
use crate::messages::QueueHandle;
use crate::problem::Problem;
use packhorse_api::messages::SequenceNumber;
use packhorse_api::nodes::split_id;
use packhorse_broker::{
    ReplayRequest, RetainedCommand, RetainedRange, RetainedReport, RetentionReport,
};
use packhorse_model::{Sequence, SortedSet};
use std::time::{Duration, Instant};

/// Maximum sequence numbers of one replay.
const MAX_MESSAGES: usize = 1_000;
/// The longest search, which is within the time limit of a request.
const SEARCH_TIME: Duration = Duration::from_secs(15);
/// No message has this number. To the broker, an empty list would mean all messages.
pub(super) const NO_MESSAGE: Sequence = 0;

/// Limits `replay` to the messages that match the selection and, if any are `named`, are among those.
pub(super) async fn choose(
    queue: &QueueHandle,
    selection: &Selection,
    named: Option<Vec<SequenceNumber>>,
    replay: &mut ReplayRequest,
) -> Result<(), Problem> {
    let named = named.map(parse).transpose()?;
    let mut sources = require_reports(queue).await?;
    if replay.is_from_deleted {
        sources.retain(|source| source.is_deleted);
    } else {
        sources.retain(|source| !source.is_replaced);
    }

    let _permit = queue.app.node.deep_scans.acquire().await;
    let mut search = Search {
        queue,
        selection,
        started: Instant::now(),
        chosen: SortedSet::new(),
        first_ms: i64::MAX,
        last_ms: 0,
    };
    match named {
        Some(named) => search.look_up(&sources, named).await?,
        None => search.scan(&sources).await?,
    }

    replay.sequences = search.sequences().into_iter().collect();
    if replay.sequences.is_empty() {
        replay.sequences.push(NO_MESSAGE);
    } else if sources.len() > 1 {
        search.exclude_other_lives(&sources, replay).await?;
    }
    Ok(())
}

/// Reads the sequences that another node has chosen, which all have the form `SEQUENCE@NODE`.
pub(super) fn of_another_node(named: &[SequenceNumber]) -> Option<(String, Vec<Sequence>)> {
    let mut source = None;
    let mut sequences = Vec::new();
    for sequence in named {
        let SequenceNumber::Text(text) = sequence else {
            return None;
        };
        let (number, node) = split_id(text)?;
        if *source.get_or_insert(node) != node {
            return None;
        }
        sequences.push(number.parse().ok()?);
    }
    Some((source?.to_owned(), sequences))
}

fn parse(named: Vec<SequenceNumber>) -> Result<SortedSet<Position>, Problem> {
    // An unset shell variable must not select every message.
    if !(1..=MAX_MESSAGES).contains(&named.len()) {
        return Err(invalid(format!(
            "sequences must have 1 to {MAX_MESSAGES} entries, got {}",
            named.len()
        )));
    }

    let positions = named
        .into_iter()
        .map(|sequence| Position::parse("sequence", &sequence.into_text()));
    positions.collect()
}

struct Search<'a> {
    queue: &'a QueueHandle,
    selection: &'a Selection,
    started: Instant,
    chosen: SortedSet<Position>,
    /// When the first and the last of the chosen messages left their queue.
    first_ms: i64,
    last_ms: i64,
}

impl Search<'_> {
    /// Chooses among the named messages. Fails if one of them is not retained.
    async fn look_up(
        &mut self,
        sources: &[RetentionReport],
        mut missing: SortedSet<Position>,
    ) -> Result<(), Problem> {
        for source in sources {
            let of_source = missing
                .iter()
                .filter(|position| position.source == Source::of(source));
            let wanted = Vec::from_iter(of_source.map(|position| position.sequence));

            // The scan has no period, because a message outside of it is not missing.
            let mut range = RetainedRange {
                content_bytes: self.selection.range.content_bytes,
                ..RetainedRange::default()
            };
            let mut rest = &wanted[..];
            while let Some(first) = rest.first() {
                range.from = range.from.max(*first);
                let (messages, next) = self.read(source, &range).await?;
                for retained in &messages {
                    let position = Position::new(source, retained.message.sequence);
                    if missing.remove(&position) && self.selection.is_in_period(retained) {
                        self.consider(source, retained)?;
                    }
                }

                let Some(next) = next else { break };
                range.from = next;
                rest = &rest[rest.partition_point(|sequence| *sequence < next)..];
            }
        }

        let Some(position) = missing.first() else {
            return Ok(());
        };
        let detail = format!(
            "queue \"{}\" retains no message {position}, so nothing was replayed; name each message \
             as `packhorse queue browse --retained` shows it",
            self.queue.name
        );
        Err(Problem::not_found("sequence-not-retained", detail))
    }

    /// Chooses among all messages of the period.
    async fn scan(&mut self, sources: &[RetentionReport]) -> Result<(), Problem> {
        for source in sources {
            let mut range = self.selection.range.clone();
            loop {
                let (messages, next) = self.read(source, &range).await?;
                for retained in &messages {
                    self.consider(source, retained)?;
                }

                let Some(next) = next else { break };
                range.from = next;
            }
        }
        Ok(())
    }

    /// Returns a slice of messages, and where the next one begins.
    async fn read(
        &self,
        source: &RetentionReport,
        range: &RetainedRange,
    ) -> Result<(Vec<RetainedReport>, Option<Sequence>), Problem> {
        if self.started.elapsed() >= SEARCH_TIME {
            let detail = format!(
                "the search did not end within {} s, so nothing was replayed; narrow it with since \
                 and until",
                SEARCH_TIME.as_secs()
            );
            return Err(Problem::conflict("search-too-long", detail));
        }

        let slice = ask(self.queue, RetainedCommand::Scan(source.id, range.clone())).await?;
        Ok((slice.messages, slice.next))
    }

    fn consider(
        &mut self,
        source: &RetentionReport,
        retained: &RetainedReport,
    ) -> Result<(), Problem> {
        if !self.selection.matches(retained) {
            return Ok(());
        }
        if self.chosen.len() == MAX_MESSAGES {
            return Err(invalid(format!(
                "search must match at most {MAX_MESSAGES} messages of a node, but matches more; \
                 narrow it with since and until, or use a selector instead"
            )));
        }

        self.chosen
            .insert(Position::new(source, retained.message.sequence));
        self.first_ms = self.first_ms.min(retained.left_ms);
        self.last_ms = self.last_ms.max(retained.left_ms);
        Ok(())
    }

    fn sequences(&self) -> SortedSet<Sequence> {
        self.chosen
            .iter()
            .map(|position| position.sequence)
            .collect()
    }

    /// A queue that was deleted and restored has used each number once in each life, and the broker
    /// would take them all. The period of the chosen messages usually tells them apart.
    async fn exclude_other_lives(
        &self,
        sources: &[RetentionReport],
        replay: &mut ReplayRequest,
    ) -> Result<(), Problem> {
        let since_ms = (self.first_ms - CLOCK_MARGIN_MS).max(0);
        let until_ms = self.last_ms + CLOCK_MARGIN_MS;
        replay.since_ms = Some(since_ms.cast_unsigned());
        replay.until_ms = Some(until_ms.cast_unsigned());

        let sequences = self.sequences();
        for source in sources {
            let mut range = RetainedRange {
                since_ms: Some(since_ms - CLOCK_MARGIN_MS),
                until_ms: Some(until_ms + CLOCK_MARGIN_MS),
                ..RetainedRange::default()
            };
            loop {
                let (messages, next) = self.read(source, &range).await?;
                for retained in &messages {
                    let position = Position::new(source, retained.message.sequence);
                    if sequences.contains(&position.sequence) && !self.chosen.contains(&position) {
                        let detail = format!(
                            "message {position} would be replayed too, so nothing was; replay the \
                             messages from before and after the queue's deletion separately"
                        );
                        return Err(Problem::conflict("ambiguous-sequence", detail));
                    }
                }

                let Some(next) = next else { break };
                range.from = next;
            }
        }
        Ok(())
    }
}
