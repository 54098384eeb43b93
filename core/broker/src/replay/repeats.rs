//! Keeps a replay from copying a message while its copy from an earlier replay waits in the target.
//!
//! A job remembers the range of its copies. A new replay asks the target's shard which of those
//! ranges still have a message, and passes the selections of those jobs to its sources.

use super::jobs::Jobs;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    EarlierCursor, EarlierList, EarlierReplay, JobKind, JobRecord, ReplayCopies,
};
use packhorse_engine::queues::QueueSet;
use packhorse_model::{QueueId, sort_by};

/// Maximum earlier replays that a new one considers. Its record has the selection of each.
const MAX_EARLIER: usize = 16;

/// Returns where the copies of this node's replays are.
pub(crate) fn all_copies(jobs: &Jobs) -> Vec<ReplayCopies> {
    let mut all = Vec::new();
    for record in jobs.records() {
        let range = record.extension.0.copies;
        if let Some(target) = record.target
            && record.kind == JobKind::Replay
            && (record.end.is_none() || range.is_some())
        {
            all.push(ReplayCopies {
                job: record.id,
                target,
                range: range.filter(|_| record.end.is_some()),
            });
        }
    }
    all
}

/// Drops the replays whose copies have all left a queue of this shard.
pub(crate) fn keep_waiting(cx: &Context, queues: &QueueSet, copies: &mut Vec<ReplayCopies>) {
    copies.retain(|copies| {
        let Some(range) = copies.range.filter(|_| cx.owns(copies.target)) else {
            return true;
        };
        let queue = queues.get(copies.target);
        queue.is_some_and(|queue| queue.has_any_between(range.first, range.last))
    });
}

/// Returns the replays whose messages a `new` one must skip.
pub(crate) fn earlier_replays(
    jobs: &Jobs,
    waiting: &[ReplayCopies],
    new: &JobRecord,
    target: QueueId,
) -> Vec<EarlierReplay> {
    let mut records = Vec::new();
    for record in jobs.records() {
        let is_waiting = record.end.is_none() || waiting.iter().any(|other| other.job == record.id);
        // What a replay has skipped cannot be told from what it has copied. Copying both again is
        // the safe choice.
        let has_skipped = record.extension.0.skipped > 0;

        if record.kind == JobKind::Replay
            && record.target == Some(target)
            && record.queue == new.queue
            && is_waiting
            && !has_skipped
        {
            records.push(record);
        }
    }

    sort_by(&mut records, |a, b| b.started_ms.cmp(&a.started_ms));
    records
        .into_iter()
        .take(MAX_EARLIER)
        .map(describe)
        .collect()
}

/// Describes what a replay has copied, or will have copied at its end.
fn describe(record: &JobRecord) -> EarlierReplay {
    let mut lists = Vec::new();
    for list in &record.lists {
        let cursors = record
            .cursors
            .iter()
            .filter(|cursor| cursor.list == list.id);
        let cursors = cursors.map(|cursor| EarlierCursor {
            left_on: cursor.left_on,
            below: cursor.next,
        });
        lists.push(EarlierList {
            id: list.id,
            horizon_ms: list.horizon_ms,
            cursors: record.end.is_some().then(|| cursors.collect()),
        });
    }

    EarlierReplay {
        id: record.id,
        filter: record.filter.clone(),
        sequences: record.extension.0.sequences.clone(),
        lists,
    }
}
