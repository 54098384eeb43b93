//! What memory holds of one section of a list: its totals, and when the messages of each *bucket*
//! of sequence numbers left and are due.

use super::io::Wait;
use super::timeline::Timeline;
use crate::retained::{RetainedScan, SectionReport};
use packhorse_model::{QueueId, Sequence, SortedMap, SortedSet};
use packhorse_store::{Displaced, RecoveredEntry, RecoveredPage, Ticket};

/// The sequence numbers in a bucket, which one load reads.
pub(super) const BUCKET_SPAN: u64 = 2048;

/// Trimming waits for this fraction of the period, and goes this fraction below the size limit, so
/// that each read of a bucket removes many messages.
pub(super) const SLACK_DIVISOR: u64 = 64;
const MAX_SLACK_MS: u64 = 60_000;

/// Returns the first sequence number of a message's bucket, which names the bucket.
pub(super) fn bucket_of(sequence: Sequence) -> Sequence {
    sequence - sequence % BUCKET_SPAN
}

/// The times may include messages that are gone, or that only share a page with the bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    pub(super) oldest_ms: u64,
    pub(super) newest_ms: u64,
    /// When the first of its messages must be trimmed, or earlier.
    due_ms: u64,
    /// The batch with the latest change, which a load must wait for.
    written: Ticket,
    /// The store may have some of its messages. Removing those of other buckets frees no disk space.
    is_stored: bool,
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    /// A change may raise the period of stored messages, but must not lower it.
    pub(super) timeline: Timeline,
    buckets: SortedMap<Sequence, Bucket>,
    /// The buckets by their `oldest_ms`.
    by_age: SortedSet<(u64, Sequence)>,
    /// The buckets by their `due_ms`.
    by_due: SortedSet<(u64, Sequence)>,
    /// The `oldest_ms` of the bucket that is checked out.
    checked_out_ms: Option<u64>,
    /// The buckets from which the store has deleted messages, and which must be read again.
    outdated: SortedSet<Sequence>,
    messages: u64,
    bytes: u64,
    newest_ms: u64,
}

impl Directory {
    pub(super) fn add(&mut self, sequence: Sequence, bytes: u64, left_ms: u64, written: Ticket) {
        self.messages += 1;
        self.bytes += bytes;

        // Most messages leave together with their predecessor, and change nothing more.
        if let Some((&first, last)) = self.buckets.last_key_value()
            && first == bucket_of(sequence)
            && last.newest_ms == left_ms
            && last.written == written
            && last.is_stored
        {
            return;
        }
        self.widen(bucket_of(sequence), self.bucket_for(left_ms, written));
    }

    /// Adds a message that only memory has.
    pub(super) fn add_unstored(
        &mut self,
        sequence: Sequence,
        bytes: u64,
        left_ms: u64,
        written: Ticket,
    ) {
        self.messages += 1;
        self.bytes += bytes;

        let bucket = Bucket {
            is_stored: false,
            ..self.bucket_for(left_ms, written)
        };
        self.widen(bucket_of(sequence), bucket);
    }

    fn bucket_for(&self, left_ms: u64, written: Ticket) -> Bucket {
        Bucket {
            oldest_ms: left_ms,
            newest_ms: left_ms,
            due_ms: self.due_ms(left_ms),
            written,
            is_stored: true,
        }
    }

    /// Returns when a message must be trimmed.
    fn due_ms(&self, left_ms: u64) -> u64 {
        let slack_ms = (self.timeline.period_ms(left_ms) / SLACK_DIVISOR).min(MAX_SLACK_MS);
        self.timeline.deadline_ms(left_ms).saturating_add(slack_ms)
    }

    /// Takes the stored timeline, which recovery reads after the entries.
    pub(super) fn recover_timeline(&mut self, timeline: Timeline) {
        self.timeline = timeline;
        self.by_due = SortedSet::new();

        for (first, bucket) in self.buckets.clone().iter() {
            let left_ms = self
                .timeline
                .first_to_end(bucket.oldest_ms..=bucket.newest_ms);
            let due_ms = self.due_ms(left_ms);
            self.buckets.insert(*first, Bucket { due_ms, ..*bucket });
            self.by_due.insert((due_ms, *first));
        }
    }

    pub(super) fn add_page(&mut self, page: &RecoveredPage) {
        for summary in &page.levels {
            self.messages += summary.count;
            self.bytes += summary.bytes;

            // A retained entry looks due one millisecond after it has left.
            let times = Bucket {
                oldest_ms: summary.arrived_ms,
                newest_ms: summary
                    .last_due_ms
                    .saturating_sub(1)
                    .max(summary.arrived_ms),
                due_ms: summary.arrived_ms,
                written: Ticket::default(),
                is_stored: true,
            };
            for range in &page.sequences {
                for first in (bucket_of(range.start)..range.end).step_by(BUCKET_SPAN as usize) {
                    self.widen(first, times);
                }
            }
        }
    }

    fn widen(&mut self, first: Sequence, times: Bucket) {
        let bucket = self.buckets.entry(first).or_insert(Bucket {
            oldest_ms: u64::MAX,
            due_ms: u64::MAX,
            ..times
        });
        if times.oldest_ms < bucket.oldest_ms {
            self.by_age.remove(&(bucket.oldest_ms, first));
            self.by_age.insert((times.oldest_ms, first));
            bucket.oldest_ms = times.oldest_ms;
        }
        if times.due_ms < bucket.due_ms {
            self.by_due.remove(&(bucket.due_ms, first));
            self.by_due.insert((times.due_ms, first));
            bucket.due_ms = times.due_ms;
        }

        bucket.newest_ms = bucket.newest_ms.max(times.newest_ms);
        bucket.written = times.written;
        bucket.is_stored |= times.is_stored;
        self.newest_ms = self.newest_ms.max(times.newest_ms);
    }

    /// Notes that the store has got a message that was counted before.
    pub(super) fn on_written(&mut self, sequence: Sequence, written: Ticket) {
        if let Some(bucket) = self.buckets.get_mut(&bucket_of(sequence)) {
            bucket.written = written;
            bucket.is_stored = true;
        }
    }

    /// Deducts a message from the totals.
    pub(super) fn subtract(&mut self, bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn on_displaced(&mut self, displaced: &Displaced) {
        self.messages = self.messages.saturating_sub(displaced.messages);
        self.bytes = self.bytes.saturating_sub(displaced.bytes);

        let sequences = &displaced.sequences;
        for (&first, _) in self
            .buckets
            .range(bucket_of(sequences.start)..sequences.end)
        {
            self.outdated.insert(first);
        }
    }

    pub(super) fn outdated_bucket(&self) -> Option<Sequence> {
        self.outdated.first().copied()
    }

    /// Takes a bucket out, and returns the load of its entries. Messages that are added before
    /// [`Directory::check_in`] form the bucket anew, because the load may miss them.
    pub(super) fn check_out(&mut self, retention_queue: QueueId, first: Sequence) -> Option<Wait> {
        self.outdated.remove(&first);
        let bucket = self.buckets.remove(&first)?;
        self.by_age.remove(&(bucket.oldest_ms, first));
        self.by_due.remove(&(bucket.due_ms, first));
        self.checked_out_ms = Some(bucket.oldest_ms);
        Some(Wait::entries(
            retention_queue,
            first,
            first + BUCKET_SPAN - 1,
            BUCKET_SPAN as usize,
            bucket.written,
        ))
    }

    /// Puts back the entries of a bucket that stay. `written` covers the removal of the others.
    pub(super) fn check_in(
        &mut self,
        first: Sequence,
        kept: &[RecoveredEntry],
        is_stored: bool,
        written: Ticket,
    ) {
        self.checked_out_ms = None;
        let times = || kept.iter().map(|entry| entry.head.arrived_ms);

        if let Some((oldest_ms, newest_ms)) = times().min().zip(times().max()) {
            let due_ms = times().map(|left_ms| self.due_ms(left_ms)).min();
            self.widen(
                first,
                Bucket {
                    oldest_ms,
                    newest_ms,
                    due_ms: due_ms.unwrap_or(0),
                    written,
                    is_stored,
                },
            );
        } else if let Some(bucket) = self.buckets.get_mut(&first) {
            bucket.written = written;
        } else if self.buckets.is_empty() {
            *self = Directory {
                timeline: std::mem::take(&mut self.timeline),
                ..Directory::default()
            };
        }
    }

    pub(super) fn buckets(&self) -> &SortedMap<Sequence, Bucket> {
        &self.buckets
    }

    /// Returns the `oldest_ms` and the name of the oldest bucket that takes disk space, and is not
    /// checked out.
    pub(super) fn oldest_stored_bucket(&self) -> Option<(u64, Sequence)> {
        let is_stored = |first| {
            self.buckets
                .get(first)
                .is_some_and(|bucket| bucket.is_stored)
        };
        self.by_age
            .iter()
            .find(|(_, first)| is_stored(first))
            .copied()
    }

    /// Returns the `due_ms` and the name of the bucket that is due first.
    pub(super) fn first_due_bucket(&self) -> Option<(u64, Sequence)> {
        self.by_due.first().copied()
    }

    /// Returns the earliest deadline of the messages, or an earlier time.
    pub(super) fn first_deadline_ms(&self) -> Option<u64> {
        let left_ms = self
            .timeline
            .first_to_end(self.oldest_ms()?..=self.newest_ms);
        Some(self.timeline.deadline_ms(left_ms))
    }

    pub(super) fn oldest_ms(&self) -> Option<u64> {
        let listed = self.by_age.first().map(|(oldest_ms, _)| *oldest_ms);
        listed.into_iter().chain(self.checked_out_ms).min()
    }

    /// Returns the buckets that may have messages for a scan, in order.
    pub(super) fn matching(&self, scan: &RetainedScan) -> impl Iterator<Item = Sequence> {
        self.buckets
            .range(bucket_of(scan.from)..)
            .take_while(|(first, _)| scan.from.max(**first) < scan.below)
            .filter(|(_, bucket)| {
                bucket.newest_ms >= scan.since_ms && bucket.oldest_ms <= scan.until_ms
            })
            .map(|(first, _)| *first)
    }

    /// Estimates the disk space of the messages that left up to `until_ms`, as if they had left at
    /// an even rate. `unstored_bytes` is the part of their total that only memory has.
    pub(super) fn disk_bytes_until(&self, until_ms: u64, unstored_bytes: u64) -> u64 {
        let Some(oldest_ms) = self.oldest_ms().filter(|oldest_ms| *oldest_ms <= until_ms) else {
            return 0;
        };

        let part = u128::from(until_ms.min(self.newest_ms) - oldest_ms) + 1;
        let whole = u128::from(self.newest_ms - oldest_ms) + 1;
        let total = disk_bytes(self.messages, self.bytes).saturating_sub(unstored_bytes);
        (u128::from(total) * part / whole) as u64
    }

    pub(super) fn report(&self) -> SectionReport {
        SectionReport {
            messages: self.messages,
            bytes: self.bytes,
            oldest_ms: self.oldest_ms(),
        }
    }
}

/// Estimates the disk space of messages with `bytes` of content in all.
pub(super) fn disk_bytes(messages: u64, bytes: u64) -> u64 {
    const RECORD_BYTES: u64 = 64;
    bytes + messages * RECORD_BYTES
}
