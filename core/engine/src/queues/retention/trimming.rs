//! Removes retained messages, one bucket at a time: at their deadline, by size, or for disk space.

use super::directory::{SLACK_DIVISOR, disk_bytes};
use super::io::{Reply, Wait};
use super::list::List;
use super::removal::{check_in, check_out, remove};
use crate::context::Context;
use packhorse_model::{Sequence, sort_by_key};
use packhorse_queue::Section;
use packhorse_store::{RecoveredEntry, Shortfall};

/// A list that a job holds may exceed its size limit by this factor. Otherwise the consumers that free
/// a replay's target would push out what it has yet to copy.
const HELD_SIZE_FACTOR: u64 = 2;

/// Returns until when a job may need the list's oldest messages.
fn held_until_ms(list: &List) -> u64 {
    list.expiry_resumes_ms.max(list.grace_ends_ms)
}

fn max_bytes(list: &List, section: Section) -> u64 {
    match section {
        Section::History => list.record.retain_bytes.unwrap_or(u64::MAX),
        Section::Undo => u64::MAX,
    }
}

/// Returns the first message that a lack of space must leave to a running job. A replay's own copies
/// may have caused that lack.
fn spared_from(list: &List, section: Section, now_ms: u64) -> Option<Sequence> {
    let is_held = now_ms < list.expiry_resumes_ms;
    let is_read = now_ms < list.unread.until_ms;
    match section {
        Section::History => (is_held && is_read).then_some(list.unread.from),
        // A restore needs no space for bodies.
        Section::Undo => (is_held || is_read).then_some(0),
    }
}

/// The next bucket that a section must trim, and when.
#[derive(Clone, Copy)]
struct Due {
    at_ms: u64,
    bucket: Sequence,
}

fn next_due(list: &List, section: Section) -> Option<Due> {
    let directory = list.directory(section);
    let bytes = directory.report().bytes;
    let max_bytes = max_bytes(list, section);
    let is_owing = list.owed_bytes[section as usize] > 0;

    if (is_owing || bytes > max_bytes)
        && let Some((_, bucket)) = directory.oldest_stored_bucket()
    {
        let is_urgent = is_owing || bytes > max_bytes.saturating_mul(HELD_SIZE_FACTOR);
        let at_ms = if is_urgent { 0 } else { held_until_ms(list) };
        return Some(Due { at_ms, bucket });
    }

    let (due_ms, bucket) = directory.first_due_bucket()?;
    Some(Due {
        at_ms: due_ms.max(held_until_ms(list)),
        bucket,
    })
}

/// Returns when a section must be trimmed next.
pub(super) fn due_ms(list: &List, section: Section) -> Option<u64> {
    next_due(list, section).map(|due| due.at_ms)
}

/// Trims a bucket that is due or outdated.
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

        for section in Section::ALL {
            if let Some(Due { at_ms, bucket }) = next_due(list, section)
                && at_ms <= now_ms
            {
                return Some(Trim { section, bucket });
            }
        }
        None
    }

    pub(super) fn step(&self, list: &mut List, cx: &mut Context, reply: Reply<'_>) -> Option<Wait> {
        let Trim { section, bucket } = *self;
        let Reply::Entries(mut kept) = reply else {
            return check_out(list, section, bucket);
        };

        let mut ended = self.take_ended(list, &mut kept, cx.broker_ms());
        if section == Section::Undo {
            keep_as_history(list, cx, &mut ended);
        }
        self.discard(list, cx, &mut ended);

        // Dropping a message that only memory has would free no disk space, so those come last.
        let is_unstored = |entry: &RecoveredEntry| list.is_unstored(section, entry.key.sequence);
        sort_by_key(&mut kept, |entry| {
            (is_unstored(entry), entry.head.arrived_ms)
        });
        let stored = kept.partition_point(|entry| !is_unstored(entry));

        let count = self.count_displaced(list, &ended, &kept[..stored], cx.broker_ms());
        let (displaced, kept) = kept.split_at_mut(count);
        if section == Section::Undo {
            for entry in displaced.iter() {
                list.count_dropped(entry.head.arrived_ms);
            }
        }
        self.discard(list, cx, displaced);

        check_in(list, cx, section, bucket, kept);
        None
    }

    /// Takes out the entries whose deadline has passed.
    fn take_ended(
        &self,
        list: &List,
        entries: &mut Vec<RecoveredEntry>,
        now_ms: u64,
    ) -> Vec<RecoveredEntry> {
        if now_ms < held_until_ms(list) {
            return Vec::new();
        }

        let timeline = &list.directory(self.section).timeline;
        let has_ended =
            |entry: &mut RecoveredEntry| timeline.deadline_ms(entry.head.arrived_ms) <= now_ms;
        entries.extract_if(.., has_ended).collect()
    }

    fn discard(&self, list: &mut List, cx: &mut Context, entries: &mut [RecoveredEntry]) {
        let persistent = entries.iter().filter(|entry| entry.head.persistent());
        if let Some(newest_ms) = persistent.map(|entry| entry.head.arrived_ms).max()
            && let Some(since_ms) = &mut list.record.complete_since_ms
        {
            *since_ms = (newest_ms + 1).max(*since_ms);
            list.is_changed = true;
        }
        remove(list, cx, self.section, entries);
    }

    /// Returns how many of the `entries`, which are sorted by age, must go for the size limit or for
    /// disk space, now that the `ended` ones are gone.
    fn count_displaced(
        &self,
        list: &mut List,
        ended: &[RecoveredEntry],
        entries: &[RecoveredEntry],
        now_ms: u64,
    ) -> usize {
        let mut max_bytes = max_bytes(list, self.section);
        if now_ms < held_until_ms(list) {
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
            .oldest_stored_bucket()
            .map_or(u64::MAX, |(oldest_ms, _)| {
                oldest_ms + now_ms.saturating_sub(oldest_ms) / SLACK_DIVISOR
            });
        let spared_from = spared_from(list, self.section, now_ms);

        let owed = &mut list.owed_bytes[self.section as usize];
        for entry in ended {
            *owed = owed.saturating_sub(disk_bytes(1, entry.content.length()));
        }

        for (count, entry) in entries.iter().enumerate() {
            if spared_from.is_some_and(|from| entry.key.sequence >= from) {
                *owed = 0;
            }
            if (excess == 0 && *owed == 0) || entry.head.arrived_ms > turn_ends_ms {
                return count;
            }

            excess = excess.saturating_sub(entry.content.length());
            *owed = owed.saturating_sub(disk_bytes(1, entry.content.length()));
        }
        entries.len()
    }
}

/// Takes those entries whose undo has `ended` that the queue's retention keeps for longer, and moves
/// them to the history.
fn keep_as_history(list: &mut List, cx: &mut Context, ended: &mut Vec<RecoveredEntry>) {
    let is_history = |entry: &mut RecoveredEntry| list.history_keeps(cx, &entry.head);
    let mut entries = Vec::from_iter(ended.extract_if(.., is_history));
    sort_by_key(&mut entries, |entry| entry.key.sequence);

    // A message that came back over a bridge while retention was off still has its first outcome
    // under that key.
    let history = Section::History.of(list.queue);
    for entry in &entries {
        cx.storage.batch().acknowledge(history, entry.key.sequence);
    }

    for mut entry in entries {
        let overlay = entry.overlay.take().unwrap_or_default();
        list.move_to_history(cx, &entry, overlay);
    }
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
        in_use.retain(|list| list.directory(section).oldest_stored_bucket().is_some());
        // These lists give only what their jobs have read, which may be nothing.
        for list in &mut in_use {
            list.owed_bytes[section as usize] = wanted;
        }

        let until_ms = time_that_frees(&idle, section, wanted, now_ms);
        for list in &mut idle {
            let owed = list.disk_bytes_until(section, until_ms).min(wanted);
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
        .map(|list| list.disk_bytes_until(section, until_ms))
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
