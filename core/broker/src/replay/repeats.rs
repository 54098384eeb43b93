//! Keeps a replay from copying a message while its copy from an earlier replay waits in the target.
//!
//! A job remembers the range of its copies. A new replay asks the target's shard which of those
//! ranges still have a message, and passes the selections of those jobs to its sources. The other
//! nodes name theirs together with their lists.

use super::jobs::Jobs;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    EarlierCursor, EarlierList, EarlierReplay, JobEnd, JobKind, JobRecord, NewReplay, ReplayCopies,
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
        queue.is_some_and(|queue| queue.indexed().has_any_between(range.first, range.last))
    });
}

/// Describes a job to the nodes that may have earlier replays, unless it skips no message.
pub(crate) fn as_new_replay(record: &JobRecord) -> Option<NewReplay> {
    let skips = record.kind == JobKind::Replay && !record.extension.0.is_repeated;
    skips.then(|| NewReplay {
        id: record.id,
        started_ms: record.started_ms,
        queue: record.queue.clone(),
        to: record.to.clone(),
    })
}

/// Returns this node's replays whose messages a `new` one must skip.
pub(crate) fn earlier_replays(
    jobs: &Jobs,
    waiting: &[ReplayCopies],
    new: &NewReplay,
    target: QueueId,
) -> Vec<EarlierReplay> {
    let mut records = Vec::new();
    for record in jobs.records() {
        let is_waiting = record.end.is_none() || waiting.iter().any(|other| other.job == record.id);
        if record.kind == JobKind::Replay
            && record.target == Some(target)
            && record.queue == new.queue
            && is_waiting
            && precedes(record, new)
        {
            records.push(record);
        }
    }
    sort_by(&mut records, |a, b| b.started_ms.cmp(&a.started_ms));

    let mut all = Vec::new();
    for record in records {
        // A replay's filter also matches the messages that it skipped because earlier replays had
        // copied them. So it counts only together with those replays.
        if let Some(mut group) = skipped_for(jobs, record) {
            group.push(describe(record));
            add_earlier(&mut all, group);
        }
    }
    all
}

/// Adds a group of replays to `all`, if it fits as a whole.
pub(super) fn add_earlier(all: &mut Vec<EarlierReplay>, mut group: Vec<EarlierReplay>) {
    group.retain(|replay| all.iter().all(|other| other.id != replay.id));
    if all.len() + group.len() <= MAX_EARLIER {
        all.append(&mut group);
    }
}

/// Two replays that begin on different nodes at once must not each leave the messages to the other.
fn precedes(record: &JobRecord, new: &NewReplay) -> bool {
    let mut earlier = record.extension.0.earlier.iter();
    if earlier.any(|replay| replay.id == new.id) {
        return false;
    }
    record.end.is_some() || (record.started_ms, record.id) < (new.started_ms, new.id)
}

/// Returns the replays for which a job has skipped messages. Returns `None` if one of them may have
/// stopped before it had copied those.
fn skipped_for(jobs: &Jobs, record: &JobRecord) -> Option<Vec<EarlierReplay>> {
    let extension = &record.extension.0;
    if extension.skipped == 0 && record.end.is_some() {
        return Some(Vec::new());
    }

    for replay in &extension.earlier {
        let was_running = replay.lists.iter().any(|list| list.cursors.is_none());
        let is_unbroken = |other: &JobRecord| {
            other.id == replay.id && matches!(other.end, None | Some(JobEnd::Done))
        };
        if was_running && !jobs.records().any(is_unbroken) {
            return None;
        }
    }
    Some(extension.earlier.clone())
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
