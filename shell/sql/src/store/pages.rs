//! Keeps the table `page` true: a block that touches a message also deletes the summary that covers
//! it.
//!
//! The writer chooses pages that have been idle for a while, and the maintenance task reads them.
//! The result is stored unless a block has touched the page meanwhile.

use super::Tasks;
use super::block::Block;
use super::message::Message;
use super::reader::{PAGE_ROWS, Reader, parse_row};
use super::summary::{PageKey, PageSummary};
use super::writer::Write;
use crate::{Error, Param};
use packhorse_model::{EntryKey, QueueId, Sequence, SortedMap, SortedSet};
use serde::Serialize;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

/// How long a page must be untouched before it is read, if at least half of it is new.
const SHORT_IDLE_TIME: Duration = Duration::from_secs(1);
/// How long any other page must be untouched before it is read.
const LONG_IDLE_TIME: Duration = Duration::from_secs(60);
const PAGES_PER_ROUND: usize = 64;
/// The most pages that one touched range makes pending. A wider range has few rows, if any.
const MAX_PAGES_PER_RANGE: usize = 1 << 14;

/// The argument of `packhorse.update_pages`, which applies the fields in this order.
#[derive(Default, Serialize)]
pub(super) struct PageChanges {
    /// Set in the first block of a run.
    pub(super) span: Option<u64>,
    pub(super) added: Vec<PageSummary>,
    pub(super) dropped: Vec<PageKey>,
}

/// A page that probably has messages, and no summary.
struct Pending {
    touched: Instant,
    /// About how many messages it has gained since it was last read.
    growth: u64,
    was_read: bool,
}

#[derive(Default)]
pub(super) struct Pages {
    span: u64,
    /// The pages that have a summary.
    stored: SortedSet<PageKey>,
    /// The pages of the current round that no block has touched since it began.
    reading: SortedSet<PageKey>,
    pending: SortedMap<PageKey, Pending>,
    /// What the next block changes in the table.
    changes: Option<PageChanges>,
}

impl Pages {
    pub(super) fn new(span: u64) -> Pages {
        Pages {
            span: span.max(1),
            ..Pages::default()
        }
    }

    /// Returns the sequence numbers per page.
    pub(super) fn span(&self) -> u64 {
        self.span
    }

    /// Returns the usable summaries in order, and deletes the others.
    pub(super) async fn recover(
        &mut self,
        reader: &mut Reader,
        is_usable: impl Fn(QueueId, RangeInclusive<Sequence>) -> bool,
    ) -> Result<Vec<PageSummary>, Error> {
        // The reader binds `$1` to the node, `$2` to this lease's holder, and the given parameters
        // from `$4` on.
        let sql = "SELECT 1 FROM packhorse.paged_run WHERE node = $1 AND span = $4 \
                   AND run = (SELECT max(run) FROM packhorse.run WHERE node = $1 AND holder <> $2)";
        // Summaries are current only if the previous run maintained them, with the same span.
        let runs = reader
            .query(sql, &[(&(self.span as i64), Type::INT8)])
            .await?;
        let are_current = !runs.is_empty();
        let changes = self.changes.insert(PageChanges {
            span: Some(self.span),
            ..PageChanges::default()
        });

        let mut summaries = Vec::new();
        let mut next = Some((-1i64, 0i64));
        while let Some((queue, first)) = next {
            let sql = "SELECT queue, first, summary::text FROM packhorse.page \
                       WHERE node = $1 AND (queue, first) > ($4, $5) ORDER BY 1, 2 LIMIT $6";
            let params: [Param<'_>; _] = [
                (&queue, Type::INT8),
                (&first, Type::INT8),
                (&PAGE_ROWS, Type::INT8),
            ];
            let rows = reader.query(sql, &params).await?;

            // Only a full result is followed by another query.
            next = rows
                .get(PAGE_ROWS as usize - 1)
                .map(|row| (row.get(0), row.get(1)));
            for row in rows {
                let queue = row.get::<_, i64>(0) as u64;
                let first = row.get::<_, i64>(1) as u64;
                let key = (queue, first);

                match parse_row("page", row.get(2)) {
                    Ok(summary)
                        if are_current
                            && is_usable(QueueId(queue), first..=first + self.span - 1) =>
                    {
                        self.stored.insert(key);
                        summaries.push(summary);
                    }
                    _ => changes.dropped.push(key),
                }
            }
        }
        Ok(summaries)
    }

    /// Notes that a start has found so many messages in the page of `key`.
    pub(super) fn note_scanned(&mut self, key: EntryKey, messages: u64) {
        let first = key.sequence / self.span * self.span;
        self.touch((key.queue.0, first)).growth += messages;
    }

    fn touch(&mut self, key: PageKey) -> &mut Pending {
        let touched = Instant::now();
        self.pending
            .entry(key)
            .and_modify(|page| page.touched = touched)
            .or_insert(Pending {
                touched,
                growth: 0,
                was_read: false,
            })
    }

    /// Completes a block with the changes to summaries.
    pub(super) fn write(&mut self, block: &mut Block) {
        for (queue, range, is_deleted) in block.touched() {
            self.note_touched(queue, range, is_deleted);
        }

        for &queue in &block.more.deleted_queues {
            self.invalidate((queue, 0)..=(queue, u64::MAX));
            self.pending
                .extract_if((queue, 0)..=(queue, u64::MAX), |_, _| true)
                .for_each(drop);
        }

        block.more.pages = self.changes.take();
    }

    /// Drops the summaries that cover `range`, and counts its messages as lost or gained by their
    /// pages. A page that was never read is forgotten once it appears to be empty.
    pub(super) fn note_touched(&mut self, queue: u64, range: Range<Sequence>, is_deleted: bool) {
        let span = self.span;
        let start = range.start / span * span;
        self.invalidate((queue, start)..=(queue, range.end - 1));

        for first in (start..range.end)
            .step_by(span as usize)
            .take(MAX_PAGES_PER_RANGE)
        {
            let rows = range.end.min(first + span) - range.start.max(first);
            let page = self.touch((queue, first));
            page.growth = if is_deleted {
                page.growth.saturating_sub(rows)
            } else {
                page.growth + rows
            };
            if page.growth == 0 && !page.was_read {
                self.pending.remove(&(queue, first));
            }
        }
    }

    /// Drops the summaries of these pages, whether stored or being read, and makes the pages
    /// pending again.
    fn invalidate(&mut self, keys: RangeInclusive<PageKey>) {
        let stored = self
            .stored
            .extract(keys.clone())
            .inspect(|key| self.changes.get_or_insert_default().dropped.push(*key));
        for key in stored.chain(self.reading.extract(keys)) {
            self.pending.insert(
                key,
                Pending {
                    touched: Instant::now(),
                    growth: 0,
                    was_read: true,
                },
            );
        }
    }

    /// Takes the results of a round. Returns whether the next block has one to store.
    pub(super) fn finish_round(&mut self, summaries: Vec<PageSummary>) -> bool {
        let untouched = std::mem::take(&mut self.reading);
        for summary in summaries {
            if untouched.contains(&summary.key) {
                self.stored.insert(summary.key);
                self.changes.get_or_insert_default().added.push(summary);
            }
        }

        self.changes.is_some()
    }

    /// Returns the pages to read next.
    pub(super) fn begin_round(&mut self, now: Instant) -> Vec<PageKey> {
        let idle_time = |page: &Pending| {
            if page.growth * 2 >= self.span {
                SHORT_IDLE_TIME
            } else {
                LONG_IDLE_TIME
            }
        };
        let idle = self
            .pending
            .extract_if(.., |_, page| page.touched + idle_time(page) <= now);

        self.reading = idle.take(PAGES_PER_ROUND).map(|(key, _)| key).collect();
        self.reading.iter().copied().collect()
    }
}

/// Reads the pages that the writer chooses, and sends their summaries back with the request for the
/// next round.
pub(super) async fn summarize(tasks: &Tasks, reader: &Mutex<Reader>) -> Result<(), Error> {
    let Some(span) = tasks.options.page_entries.map(|span| span.max(1)) else {
        return Ok(());
    };

    let mut summaries = Vec::new();
    loop {
        let (reply, next) = oneshot::channel();
        let _ = tasks
            .writes
            .send(Write::Summaries(std::mem::take(&mut summaries), reply));
        let keys = next.await.unwrap_or_default();

        for &(queue, first) in &keys {
            let messages = Message::read(
                &mut *reader.lock().await,
                QueueId(queue),
                None,
                first..=first + span - 1,
                u32::MAX,
            )
            .await?;
            summaries.extend(PageSummary::new((queue, first), &messages));
        }

        if keys.len() < PAGES_PER_ROUND {
            sleep(SHORT_IDLE_TIME / 2).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_changes_while_it_is_read_keeps_no_summary() {
        let mut pages = Pages::new(10);
        let key = |sequence| EntryKey {
            queue: QueueId(1),
            sequence,
        };
        let delete = |pages: &mut Pages, sequence| {
            let mut block = Block::default();
            block.delete(key(sequence));
            pages.write(&mut block);
            block
                .more
                .pages
                .map(|changes| (changes.added.len(), changes.dropped))
        };

        for first in [0, 10, 20] {
            pages.note_scanned(key(first), 10);
        }
        let summaries = pages
            .begin_round(Instant::now() + SHORT_IDLE_TIME)
            .into_iter()
            .map(|key| {
                serde_json::from_value(
                    serde_json::json!({"key": key, "sequences": [], "levels": [], "origins": []}),
                )
                .unwrap()
            });

        assert_eq!(delete(&mut pages, 9), None);
        assert!(pages.finish_round(summaries.collect()));
        assert_eq!(delete(&mut pages, 10), Some((2, vec![(1, 10)])));
        assert_eq!(pages.stored, SortedSet::from_iter([(1, 20)]));
        assert_eq!(
            pages.begin_round(Instant::now() + LONG_IDLE_TIME),
            [(1, 0), (1, 10)]
        );
    }
}
