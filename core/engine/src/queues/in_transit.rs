//! The messages that were on their way to another broker when their queue was deleted
//! (`docs/decisions/0060-replay-and-undo.md`).
//!
//! Both brokers may have such a message. So no job takes this broker's copy until the other has said
//! whether it has stored the message. If it has, this copy is erased, or recorded as forwarded.

use crate::mail::Members;
use crate::storage::Storage;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{LaneId, LaneRole, QueueId, Sequence, SortedMap};
use packhorse_queue::Queue;
use packhorse_store::{Meta, MetaKind};
use std::ops::Range;

wire_struct! {
    /// Messages with consecutive numbers, both on their lane and in their queue.
    struct TransferRun {
        number: u64,
        sequence: Sequence,
        count: u64,
    }
}

impl TransferRun {
    fn sequences(&self) -> Range<Sequence> {
        self.sequence..self.sequence.saturating_add(self.count)
    }
}

wire_struct! {
    /// The stored state of one lane's unconfirmed messages.
    #[derive(Default)]
    pub struct TransitRecord {
        epoch: u64,
        /// The other node has answered, and `runs` has only the messages that it has stored.
        is_answered: bool,
        runs: Vec<TransferRun>,
    }
}

#[derive(Debug, Default)]
struct Transfers {
    record: TransitRecord,
    /// The other node is connected, and owes its answer.
    is_asking: bool,
    is_erasing: bool,
}

/// The unconfirmed messages of this shard's deleted queues, by their lane.
#[derive(Debug, Default)]
pub struct InTransit(SortedMap<LaneId, Transfers>);

impl InTransit {
    /// Remembers the moving messages of a queue whose deletion follows in this batch. Those from
    /// `first_letter` on become dead letters instead.
    pub(crate) fn record(&mut self, storage: &mut Storage, queue: &Queue, first_letter: Sequence) {
        for (lane, epoch, run) in queue.lanes().moving_runs() {
            let count = run.count.min(first_letter.saturating_sub(run.value));
            if count > 0 && !lane.queue.is_transient() {
                let record = &mut self.0.entry(lane).or_default().record;
                record.epoch = epoch;
                record.runs.push(TransferRun {
                    number: run.first,
                    sequence: run.value,
                    count,
                });
            }
        }

        for (lane, transfers) in self.of_queue(queue.id()) {
            save(storage, *lane, Some(&transfers.record));
        }
    }

    /// Restores a record, whose lane [`InTransit::lane_of`] has returned.
    pub fn recover(&mut self, lane: LaneId, meta: &Meta) {
        if let Ok(record) = TransitRecord::decode(meta.value.as_deref().unwrap_or_default()) {
            self.0.entry(lane).or_default().record = record;
        }
    }

    /// Returns the lane that a stored record belongs to.
    pub fn lane_of(meta: &Meta) -> Option<LaneId> {
        let (queue, (peer, peer_queue)) = Wire::decode(&meta.key).ok()?;
        Some(LaneId {
            queue,
            role: LaneRole::Source,
            peer,
            peer_queue,
        })
    }

    fn of_queue(&self, id: QueueId) -> impl Iterator<Item = (&LaneId, &Transfers)> {
        let following = self.0.range(LaneId::first_of(id)..);
        following.take_while(move |(lane, _)| lane.queue == id)
    }

    /// Returns the lanes of a deleted queue that have a record.
    pub fn lanes(&self, id: QueueId) -> Vec<LaneId> {
        self.of_queue(id).map(|(lane, _)| *lane).collect()
    }

    /// Returns the retained messages of a deleted queue that no job may take. A bridge may never
    /// connect again, so its messages do not wait for an answer.
    pub fn withheld(
        &self,
        id: QueueId,
        members: &Members,
    ) -> impl Iterator<Item = Range<Sequence>> {
        let runs = self
            .of_queue(id)
            .filter(|(lane, transfers)| {
                transfers.record.is_answered || members.others.contains_key(&lane.peer)
            })
            .flat_map(|(_, transfers)| &transfers.record.runs);
        runs.map(TransferRun::sequences)
    }

    /// Returns whether another broker may have this retained message of a deleted queue too.
    pub fn contains(&self, id: QueueId, sequence: Sequence) -> bool {
        self.of_queue(id)
            .flat_map(|(_, transfers)| &transfers.record.runs)
            .any(|run| run.sequences().contains(&sequence))
    }

    /// Returns whether an answer is about to come, so that a job should wait for it.
    pub fn is_asking(&self, id: QueueId) -> bool {
        self.of_queue(id).any(|(_, transfers)| transfers.is_asking)
    }

    /// Returns whether a lane has yet to learn which of its messages have arrived.
    pub fn is_unanswered(&self, lane: LaneId) -> bool {
        self.0
            .get(&lane)
            .is_some_and(|transfers| !transfers.record.is_answered)
    }

    /// Notes whether the other node can be asked now.
    pub fn set_asking(&mut self, lane: LaneId, is_asking: bool) {
        if let Some(transfers) = self.0.get_mut(&lane) {
            transfers.is_asking = is_asking;
        }
    }

    /// Takes the answer that the other node has stored the numbers of `epoch` below `floor`.
    pub fn on_answer(&mut self, storage: &mut Storage, lane: LaneId, epoch: u64, floor: u64) {
        let Some(Transfers {
            record, is_asking, ..
        }) = self.0.get_mut(&lane)
        else {
            return;
        };
        if record.epoch != epoch {
            return self.remove(storage, lane);
        }

        for run in &mut record.runs {
            run.count = run.count.min(floor.saturating_sub(run.number));
        }
        record.is_answered = true;
        *is_asking = false;
        save(storage, lane, Some(record));
    }

    /// Returns the copies that the other node has too, unless their erasure has begun.
    pub fn begin_erasure(&mut self, lane: LaneId) -> Option<Vec<Sequence>> {
        let transfers = self.0.get_mut(&lane)?;
        if !transfers.record.is_answered || transfers.is_erasing {
            return None;
        }

        transfers.is_erasing = true;
        Some(
            transfers
                .record
                .runs
                .iter()
                .flat_map(TransferRun::sequences)
                .collect(),
        )
    }

    /// Deletes a lane's record. Any copies that remain are ordinary retained messages from now on.
    pub fn remove(&mut self, storage: &mut Storage, lane: LaneId) {
        self.0.remove(&lane);
        save(storage, lane, None);
    }
}

fn save(storage: &mut Storage, lane: LaneId, record: Option<&TransitRecord>) {
    let key = (lane.queue, (lane.peer, lane.peer_queue)).encode();
    storage.set_meta(MetaKind::InTransit, key, record.map(Wire::encode));
}
