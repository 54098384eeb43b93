//! Removes retained messages, one bucket at a time: by age, by size, for disk space, or on request.

use super::directory::{bucket_of, disk_bytes};
use super::forwarded::record_as_forwarded;
use super::io::{Reply, Wait};
use super::list::List;
use crate::context::Context;
use packhorse_model::{Sequence, SortedSet, sort_by_key};
use packhorse_queue::{Actor, Section};
use packhorse_store::{RecoveredEntry, Shortfall};

/// Trimming waits for this fraction of the period, and goes this fraction below the size limit, so
/// that each read of a bucket removes many messages.
const SLACK_DIVISOR: u64 = 64;
const MAX_SLACK_MS: u64 = 60_000;
/// A list that a job holds may exceed its size limit by this factor. Otherwise the consumers that free
/// a replay's target would push out what it has yet to copy.
const HELD_SIZE_FACTOR: u64 = 2;

/// Returns until when a job may need the list's oldest messages.
fn held_until_ms(list: &List) -> u64 {
    list.expiry_resumes_ms.max(list.grace_ends_ms)
}

fn period_ms(list: &List, section: Section) -> u64 {
    match section {
        Section::History => list.record.retain_ms,
        Section::Undo => list.record.undo_ms.max(list.record.retain_ms),
    }
}

fn max_bytes(list: &List, section: Section) -> u64 {
    match section {
        Section::History => list.record.retain_bytes.unwrap_or(u64::MAX),
        Section::Undo => u64::MAX,
    }
}

/// Returns the first message that a lack of space must leave to a running replay or restore, whose
/// own copies may have caused that lack.
fn spared_from(list: &List, section: Section, now_ms: u64) -> Option<Sequence> {
    let is_held = now_ms < list.expiry_resumes_ms;
    let is_read = now_ms < list.unread.until_ms;
    match section {
        Section::History => (is_held && is_read).then_some(list.unread.from),
        // A restore frees as much as it writes.
        Section::Undo => (is_held || is_read).then_some(0),
    }
}

/// Returns when a section must be trimmed next.
pub(super) fn due_ms(list: &List, section: Section) -> Option<u64> {
    let contents = list.directory(section).report();
    let oldest_ms = contents.oldest_ms?;
    let max_bytes = max_bytes(list, section);
    if contents.bytes > max_bytes.saturating_mul(HELD_SIZE_FACTOR)
        || list.owed_bytes[section as usize] > 0
    {
        return Some(0);
    }
    if contents.bytes > max_bytes {
        return Some(held_until_ms(list));
    }

    let period_ms = period_ms(list, section);
    let slack_ms = (period_ms / SLACK_DIVISOR).min(MAX_SLACK_MS);
    Some((oldest_ms + period_ms + slack_ms).max(held_until_ms(list)))
}

/// Trims the oldest bucket of a section, or one that is outdated.
pub(super) struct Trim {
    section: Section,
    bucket: Sequence,
}

impl Trim {
    pub(super) fn due(list: &List, now_ms: u64) -> Option<Trim> {
        for section in Section::ALL {
            if let Some(bucket) = list.directory(section).outdated_bucket() {
                return Some(Trim { section, bucket });
            }
        }

        let is_due =
            |section: &Section| due_ms(list, *section).is_some_and(|at_ms| at_ms <= now_ms);
        let section = Section::ALL.into_iter().find(is_due)?;
        let (_, bucket) = list.directory(section).oldest_bucket()?;
        Some(Trim { section, bucket })
    }

    pub(super) fn step(&self, list: &mut List, cx: &mut Context, reply: Reply<'_>) -> Option<Wait> {
        let Trim { section, bucket } = *self;
        let Reply::Entries(mut entries) = reply else {
            return check_out(list, section, bucket);
        };

        sort_by_key(&mut entries, |entry| entry.head.arrived_ms);
        let count = self.count_due(list, &entries, cx.broker_ms());
        let (removed, kept) = entries.split_at_mut(count);

        if let Some(newest) = removed.last()
            && let Some(since_ms) = &mut list.record.complete_since_ms
        {
            *since_ms = (newest.head.arrived_ms + 1).max(*since_ms);
            list.is_changed = true;
        }
        remove(list, cx, section, bucket, removed, kept);
        None
    }

    /// Returns how many of the entries, which are sorted by age, must go.
    fn count_due(&self, list: &mut List, entries: &[RecoveredEntry], now_ms: u64) -> usize {
        let period_ms = period_ms(list, self.section);
        let held_until_ms = held_until_ms(list);
        let mut max_bytes = max_bytes(list, self.section);
        if now_ms < held_until_ms {
            max_bytes = max_bytes.saturating_mul(HELD_SIZE_FACTOR);
        }

        let directory = list.directory(self.section);
        let bytes = directory.report().bytes;
        let mut excess = if bytes > max_bytes {
            bytes - max_bytes + max_bytes / SLACK_DIVISOR
        } else {
            0
        };

        // Messages that are clearly newer than those of another bucket wait for their turn.
        let turn_ends_ms = directory
            .oldest_bucket()
            .map_or(u64::MAX, |(oldest_ms, _)| {
                oldest_ms + now_ms.saturating_sub(oldest_ms) / SLACK_DIVISOR
            });
        let spared_from = spared_from(list, self.section, now_ms);
        let owed = &mut list.owed_bytes[self.section as usize];

        for (count, entry) in entries.iter().enumerate() {
            if spared_from.is_some_and(|from| entry.key.sequence >= from) {
                *owed = 0;
            }

            let left_ms = entry.head.arrived_ms;
            let is_displaced = (excess > 0 || *owed > 0) && left_ms <= turn_ends_ms;
            if !is_displaced && now_ms < (left_ms + period_ms).max(held_until_ms) {
                return count;
            }

            excess = excess.saturating_sub(entry.content.length());
            *owed = owed.saturating_sub(disk_bytes(1, entry.content.length()));
        }
        entries.len()
    }
}

/// Erases the messages that a query has named.
pub(super) struct Erase {
    sequences: SortedSet<Sequence>,
    /// The buckets to visit. The first one is being read.
    buckets: SortedSet<(Section, Sequence)>,
    /// The bridge that has forwarded the messages. The history then keeps them with that outcome.
    bridge: Option<Actor>,
    pub(super) erased: u64,
}

impl Erase {
    pub(super) fn new(sequences: Vec<Sequence>, bridge: Option<Actor>) -> Erase {
        let buckets = sequences
            .iter()
            .flat_map(|sequence| Section::ALL.map(|section| (section, bucket_of(*sequence))))
            .collect();
        Erase {
            buckets,
            sequences: sequences.into_iter().collect(),
            bridge,
            erased: 0,
        }
    }

    pub(super) fn step(
        &mut self,
        list: &mut List,
        cx: &mut Context,
        reply: Reply<'_>,
    ) -> Option<Wait> {
        if let Reply::Entries(entries) = reply {
            let (section, bucket) = self.buckets.pop_first()?;
            let (mut removed, mut kept): (Vec<_>, Vec<_>) = entries
                .into_iter()
                .partition(|entry| self.sequences.contains(&entry.key.sequence));

            if let Some(bridge) = &self.bridge
                && list.record.retain_ms > 0
            {
                for entry in removed.extract_if(.., |entry| entry.head.persistent()) {
                    record_as_forwarded(list, cx, section, &entry, bridge);
                    if section == Section::History {
                        kept.push(entry);
                    }
                }
            }

            self.erased += removed.len() as u64;
            remove(list, cx, section, bucket, &mut removed, &kept);
        }

        while let Some(&(section, bucket)) = self.buckets.first() {
            if let Some(wait) = check_out(list, section, bucket) {
                return Some(wait);
            }
            self.buckets.pop_first();
        }
        None
    }
}

fn check_out(list: &mut List, section: Section, bucket: Sequence) -> Option<Wait> {
    let companion = section.of(list.queue);
    list.directory_mut(section).check_out(companion, bucket)
}

/// Removes some entries of a bucket that is checked out, and checks the others in.
fn remove(
    list: &mut List,
    cx: &mut Context,
    section: Section,
    bucket: Sequence,
    removed: &mut [RecoveredEntry],
    kept: &[RecoveredEntry],
) {
    let directory = list.directory_mut(section);
    sort_by_key(removed, |entry| entry.key.sequence);
    for entry in removed {
        cx.storage
            .batch()
            .acknowledge(entry.key.queue, entry.key.sequence);
        cx.storage.batch().require_flush();
        directory.subtract(entry.content.length());
    }

    let written = cx.storage.last_written();
    directory.check_in(bucket, kept, written);
    let is_empty = directory.buckets().is_empty();
    if !directory.buckets().contains_key(&bucket) {
        list.index.remove_gap(section, bucket);
    }
    if is_empty {
        list.owed_bytes[section as usize] = 0;
    }
    list.written = written;
}

/// Divides this shard's share of a shortfall among its lists, so that the oldest messages go first.
/// Messages that can be restored go only if producers would otherwise be stopped.
pub(super) fn assign_shortfall(lists: &mut [&mut List], shortfall: Shortfall, now_ms: u64) {
    let mut wanted = shortfall.bytes;
    if !shortfall.is_urgent {
        let own = disk_bytes_until(lists, Section::History, now_ms);
        let all = shortfall.stored_bytes.max(own).max(1);
        wanted = (u128::from(wanted) * u128::from(own) / u128::from(all)) as u64;
    }

    for section in Section::ALL {
        let (mut in_use, mut idle): (Vec<_>, Vec<_>) = lists
            .iter_mut()
            .map(|list| &mut **list)
            .partition(|list| spared_from(list, section, now_ms).is_some());
        in_use.retain(|list| list.directory(section).oldest_ms().is_some());
        // These lists give only what their jobs have read, which may be nothing.
        for list in &mut in_use {
            list.owed_bytes[section as usize] = wanted;
        }

        let until_ms = time_that_frees(&idle, section, wanted, now_ms);
        for list in &mut idle {
            let owed = list
                .directory(section)
                .disk_bytes_until(until_ms)
                .min(wanted);
            list.owed_bytes[section as usize] = owed;
            wanted -= owed;
        }
        if !shortfall.is_urgent || !in_use.is_empty() {
            wanted = 0;
        }
    }
}

fn disk_bytes_until(lists: &[&mut List], section: Section, until_ms: u64) -> u64 {
    lists
        .iter()
        .map(|list| list.directory(section).disk_bytes_until(until_ms))
        .sum()
}

/// Returns the earliest time up to which the lists have `bytes` of messages, or else `now_ms`.
fn time_that_frees(lists: &[&mut List], section: Section, bytes: u64, now_ms: u64) -> u64 {
    let mut range = 0..now_ms;
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        if disk_bytes_until(lists, section, middle) < bytes {
            range.start = middle + 1;
        } else {
            range.end = middle;
        }
    }
    range.end
}
