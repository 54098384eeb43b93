//! What the task of a list can wait for, and what it then gets.

use crate::context::Context;
use crate::mail::{Body, QueuesMail};
use crate::storage::Client;
use bytes::Bytes;
use packhorse_model::{LargeId, QueueId, Sequence};
use packhorse_store::{LoadEntries, Loaded, RecoveredEntry, Retain, Ticket};

pub(super) enum Wait {
    /// Until everything that the shard has written is durable.
    Flush,
    /// For entries, which are read once the ticket is durable.
    Entries(LoadEntries, Ticket),
    Bodies {
        retention_queue: QueueId,
        from: Sequence,
        count: u32,
    },
    File {
        id: LargeId,
        offset: u64,
        length: u32,
    },
    /// Until the asker of a loan ends it.
    Borrower,
}

pub(crate) enum Reply<'a> {
    /// The task begins, or its [`Wait::Flush`] is over.
    Proceed,
    Entries(Vec<RecoveredEntry>),
    Bodies(&'a Loaded),
    /// A part of a file, unless that is unreadable.
    File(Option<Bytes>),
    /// The messages that a borrower has moved to a queue.
    Moved(Vec<Sequence>),
}

impl Wait {
    /// Waits for the first `count` entries of a retention queue in an inclusive range.
    pub(super) fn entries(
        retention_queue: QueueId,
        first: Sequence,
        last: Sequence,
        count: usize,
        after: Ticket,
    ) -> Wait {
        let load = LoadEntries {
            queue: retention_queue,
            level: Retain::LEVEL,
            first,
            last,
            count: count as u32,
        };
        Wait::Entries(load, after)
    }

    pub(super) fn submit(self, cx: &mut Context, queue: QueueId) {
        match self {
            Wait::Flush => {
                cx.send_when_durable(cx.shard(), Body::Queues(QueuesMail::RetainedFlushed(queue)))
            }
            Wait::Entries(load, after) => {
                if after == cx.storage.ticket() {
                    cx.storage.batch().require_flush();
                }
                cx.storage.load_entries(load, after);
            }
            Wait::Bodies {
                retention_queue,
                from,
                count,
            } => cx.storage.peek_retained(retention_queue, from, count),
            Wait::File { id, offset, length } => {
                cx.storage
                    .large()
                    .read(Client::Retained(queue), id, offset, length);
            }
            Wait::Borrower => {}
        }
    }
}

/// Returns a loaded body, unless it is missing or damaged.
pub(super) fn body_of(loaded: &Loaded, sequence: Sequence) -> Option<&[u8]> {
    let at = loaded
        .bodies
        .binary_search_by_key(&sequence, |body| body.sequence)
        .ok()?;
    let (offset, length) = loaded.bodies[at].range?;
    Some(&loaded.buffer[offset as usize..][..length as usize])
}
