//! Recovers the messages: from their summaries where those are valid, and otherwise row by row.

use super::{Ledger, Start};
use crate::store::message::Message;
use crate::store::reader::{PAGE_ROWS, Reader};
use crate::store::recovered::RecoveredStore;
use crate::store::summary::page_of;
use crate::{Error, Param};
use packhorse_model::{EntryKey, QueueId, SortedMap, SortedSet};
use packhorse_store::{OriginRun, Recovered};
use std::ops::Range;
use tokio_postgres::types::Type;

/// The size of the first read between two summaries, where there may be no row at all.
const FIRST_ROWS: i64 = 64;
/// Messages that fill less than this fraction of a page take less memory when they are listed.
const MIN_FILL_DIVISOR: u64 = 32;

/// What the scan of the messages collects for later.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) held: SortedSet<EntryKey>,
    pub(super) origins: SortedMap<QueueId, Vec<OriginRun>>,
    /// The rows read so far of one page.
    page: Vec<Message>,
}

impl Scan {
    fn add_origins(&mut self, queue: QueueId, runs: impl IntoIterator<Item = OriginRun>) {
        for run in runs {
            run.append_to(self.origins.entry(queue).or_default());
        }
    }
}

/// Returns the lowest key of the queue with this id.
fn start_of_queue(queue: u64) -> EntryKey {
    EntryKey {
        queue: QueueId(queue),
        sequence: 0,
    }
}

impl Ledger {
    /// Recovers all messages into `out`: whole pages from their stored summaries, and the rest row
    /// by row. A summary is not used if one of its messages may have been delivered.
    pub(super) async fn recover_messages(
        &mut self,
        reader: &mut Reader,
        start: &Start,
        out: &mut RecoveredStore,
    ) -> Result<Scan, Error> {
        let is_usable =
            |queue, range| self.queues.contains(queue) && !self.queues.is_marked(queue, range);
        let summaries = match &mut self.pages {
            Some(pages) => pages.recover(reader, is_usable).await?,
            None => Vec::new(),
        };

        // Only the rows between the summaries are read.
        let mut scan = Scan::default();
        let mut from = start_of_queue(0);
        for summary in summaries {
            let (queue, sequence) = summary.key;
            let first = EntryKey {
                queue: QueueId(queue),
                sequence,
            };
            self.scan_rows(reader, from..first, start, &mut scan, out)
                .await?;

            scan.add_origins(first.queue, summary.origins());
            out.push(Recovered::Page(Box::new(summary.into_page())));
            from = EntryKey {
                sequence: first.sequence + self.page_span(),
                ..first
            };
        }

        let end = start_of_queue(u64::MAX);
        self.scan_rows(reader, from..end, start, &mut scan, out)
            .await?;
        Ok(scan)
    }

    fn page_span(&self) -> u64 {
        self.pages.as_ref().map_or(1, |pages| pages.span())
    }

    /// Reads the messages in `range` row by row, and applies the restart to each.
    async fn scan_rows(
        &mut self,
        reader: &mut Reader,
        range: Range<EntryKey>,
        start: &Start,
        scan: &mut Scan,
        out: &mut RecoveredStore,
    ) -> Result<(), Error> {
        let Range {
            start: mut next,
            end,
        } = range;
        let mut count = FIRST_ROWS;

        while next < end {
            let params: [Param<'_>; _] = [
                (&(next.queue.0 as i64), Type::INT8),
                (&(next.sequence as i64), Type::INT8),
                (&count, Type::INT8),
            ];

            // The reader binds `$1` to the node, and `params` from `$4` on.
            let rows = reader
                .query("SELECT * FROM packhorse.scan($1, $4, $5, $6)", &params)
                .await?;

            for row in &rows {
                let key = Message::key_of(row);
                if key < end && self.queues.contains(key.queue) {
                    next = EntryKey {
                        sequence: key.sequence + 1,
                        ..key
                    };
                    self.restart_message(Message::parse(row)?, start, scan, out);
                } else {
                    // The rest of a deleted queue is left to the sweeper.
                    next = start_of_queue(key.queue.0 + 1);
                }
            }

            if rows.len() < count as usize {
                break;
            }
            count = (count * 2).min(PAGE_ROWS);
        }

        self.finish_page(&mut scan.page, out);
        Ok(())
    }

    /// Deletes a non-persistent message. Any other gets the delivery count and blame that follow
    /// from the restart, and joins the page that is being collected.
    fn restart_message(
        &mut self,
        mut message: Message,
        start: &Start,
        scan: &mut Scan,
        out: &mut RecoveredStore,
    ) {
        let key = message.entry.key;
        if message.is_volatile() {
            self.block.delete(key);
            return;
        }

        let is_marked = self
            .queues
            .is_marked(key.queue, key.sequence..=key.sequence);
        if let Some(change) = message.restart(is_marked, start.crashed_ms) {
            self.block.change(key, change);
        }

        if message.is_held() {
            scan.held.insert(key);
        }
        scan.add_origins(key.queue, message.origin());

        let page = |key: EntryKey| (key.queue, key.sequence / self.page_span());
        if let Some(first) = scan.page.first()
            && page(first.entry.key) != page(key)
        {
            self.finish_page(&mut scan.page, out);
        }
        scan.page.push(message);
    }

    /// Moves the messages of one page to `out`. If enough of them are pageable, those go as one
    /// summary. The rest go one by one.
    fn finish_page(&mut self, messages: &mut Vec<Message>, out: &mut RecoveredStore) {
        if let Some(pages) = &mut self.pages
            && let Some(key) = messages.first().map(|first| first.entry.key)
            && let page = page_of(key.queue, messages)
            && page.count() > pages.span() / MIN_FILL_DIVISOR
        {
            pages.note_scanned(key, page.count());
            messages.retain(|message| !message.is_pageable());
            out.push(Recovered::Page(Box::new(page)));
        }

        for message in messages.drain(..) {
            out.push_entry(message.entry);
        }
    }
}
