//! Borrows a restore's batch from its list, on that list's shard. The target's shard then moves the
//! stored entries, and so needs no space for their contents.
//!
//! 1. The list lends those messages of the batch that it still has.
//! 2. The target's shard writes their moves together with the job's progress.
//! 3. Once that is durable, the loan ends, and the job gets the result.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{JobBatch, JobContent, REGISTRY, ReplayMail, StoreResult};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::{Asker, Found, Query};
use packhorse_model::{QueueId, Sequence, SortedMap};

/// The batches that wait for their list, by the id of their job.
#[derive(Debug, Default)]
pub(crate) struct Loans {
    waiting: SortedMap<u64, JobBatch>,
}

impl Loans {
    pub(super) fn borrow(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        list: QueueId,
        batch: JobBatch,
    ) {
        let job = batch.record.id;
        let sequences = batch.items.iter().map(|item| item.message.sequence);
        let query = Query::Lend(sequences.collect());

        self.waiting.insert(job, batch);
        queues.retention(cx).ask(list, Asker::Restore(job), query);
    }

    pub(crate) fn on_granted(&mut self, cx: &mut Context, job: u64, found: &Found) {
        let Some(mut batch) = self.waiting.remove(&job) else {
            return;
        };
        for item in &mut batch.items {
            let sequence = item.message.sequence;
            if found.lent.binary_search(&sequence).is_err() {
                item.message.content = JobContent::Unreadable;
            }
            item.is_unstored = found.unstored.binary_search(&sequence).is_ok();
        }

        batch.lender = Some(found.queue);
        let target = batch.record.target.expect("a dry run reads no message");
        cx.outbox
            .send(cx.outbox.owner(target), ReplayMail::Store(batch).into());
    }
}

/// Ends the loan from `list`, and passes the result on to its job.
pub(super) fn end(
    cx: &mut Context,
    queues: &mut QueueSet,
    list: QueueId,
    moved: Vec<Sequence>,
    result: StoreResult,
) {
    let borrower = Asker::Restore(result.record.id);
    queues.retention(cx).end_loan(list, borrower, moved);
    cx.outbox.send(REGISTRY, ReplayMail::Stored(result).into());
}
