//! Retains the stored entries of a deleted queue, one slice at a time.
//!
//! The queue leaves memory at once, but stays in the store under a mark. Each slice advances a
//! cursor in the list's record, so the work continues after a crash.

use super::io::{Reply, Wait};
use super::list::List;
use crate::context::Context;
use packhorse_queue::{RetainedOutcome, mark_ttl};
use packhorse_store::{LoadEntries, Op, Retain};

const SLICE_ENTRIES: u32 = 2048;
const LAST_LEVEL: u8 = 9;

/// Returns whether a load is for a slice. The queue's own last load may still be answered after
/// its deletion, but is never so wide.
pub(super) fn is_slice(load: &LoadEntries) -> bool {
    load.last == Retain::RESERVED
}

/// Requests the next slice, or retains it.
pub(super) fn step(list: &mut List, cx: &mut Context, reply: Reply<'_>) -> Option<Wait> {
    let mut remains = list.record.remains.clone()?;
    let Reply::Entries(entries) = reply else {
        let load = LoadEntries {
            queue: list.queue,
            level: remains.level,
            first: remains.next,
            last: Retain::RESERVED,
            count: SLICE_ENTRIES,
        };
        return Some(Wait::Entries(load, list.written));
    };

    let section = remains.section();
    let left_ms = list.record.deleted_ms.unwrap_or(0);
    for entry in &entries {
        let sequence = entry.key.sequence;
        let bytes = entry.content.length();
        remains.next = sequence + 1;
        remains.messages = remains.messages.saturating_sub(1);
        remains.bytes = remains.bytes.saturating_sub(bytes);

        if entry.head.persistent() || remains.is_for_undo {
            let own = entry.overlay.as_deref();
            let mut marked = None;
            if remains.is_for_undo {
                marked = mark_ttl(&entry.head, own);
            }

            let overlay = RetainedOutcome::attach(remains.outcome.clone(), marked.as_ref().or(own));
            cx.storage.batch().retain(Retain {
                to: section.of(list.queue),
                first: sequence,
                count: 1,
                left_ms,
                deliveries: entry.deliveries,
                overlay,
            });
            list.written = cx.storage.ticket();
            list.add_unindexed(section, sequence, bytes, left_ms);
            list.count_if_volatile(&entry.head, left_ms);
            list.is_changed = true;
        }
    }

    if entries.len() < SLICE_ENTRIES as usize {
        remains.level = remains.level.saturating_add(1);
        remains.next = 0;
    }

    if remains.level > LAST_LEVEL {
        cx.storage.batch().push(Op::QueueDelete { id: list.queue });
        list.record.remains = None;
        list.is_changed = true;
    } else {
        list.record.remains = Some(remains);
    }
    None
}
