//! The times of commits whose messages were stored earlier, because they were written ahead or
//! prepared.
//!
//! The stored heads of such messages count their time to live from the send. A keyed value has the
//! time of the commit, and corrects each head that is read from the store.

use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{QueueId, Sequence, SortedMap};
use packhorse_store::{Batch, Meta, MetaKind, Op};

/// The messages that one commit has added to a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commit {
    pub(crate) first: Sequence,
    /// The first sequence number after them.
    pub(crate) end: Sequence,
    /// Broker time of the commit.
    pub(crate) at_ms: u64,
    /// Broker time at which all of them have expired.
    pub(crate) until_ms: u64,
}

impl Commit {
    /// Decodes a stored commit. The key is the queue id and `first`, and the value is the other
    /// three fields. Each number has eight bytes.
    pub(crate) fn decode(meta: &Meta) -> Option<Commit> {
        let first = u64::from_be_bytes(meta.key.get(8..)?.try_into().ok()?);
        let (&[end, at_ms, until_ms], []) = meta.value.as_ref()?.as_chunks::<8>() else {
            return None;
        };
        let [end, at_ms, until_ms] = [end, at_ms, until_ms].map(u64::from_be_bytes);
        Some(Commit {
            first,
            end,
            at_ms,
            until_ms,
        })
    }
}

fn encode(numbers: &[u64]) -> Bytes {
    numbers
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect::<Vec<u8>>()
        .into()
}

/// Returns the operation that stores a commit, or with `None` deletes it.
fn record(queue: QueueId, first: Sequence, value: Option<Bytes>) -> Op {
    Op::meta(MetaKind::CommitTime, encode(&[queue.0, first]), value)
}

/// Commits by their first sequence number.
#[derive(Debug, Default)]
pub(crate) struct Commits(SortedMap<Sequence, Commit>);

impl Commits {
    pub(crate) const EMPTY: Commits = Commits(SortedMap::new());

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns when an entry was committed, if its stored head does not reflect that.
    pub(crate) fn time_of(&self, sequence: Sequence) -> Option<u64> {
        let (_, commit) = self.0.range(..=sequence).next_back()?;
        (sequence < commit.end).then_some(commit.at_ms)
    }

    pub(crate) fn recover(&mut self, commit: Commit) {
        self.0.insert(commit.first, commit);
    }

    /// Stores a commit, and deletes the oldest commits whose messages have all expired or left.
    /// `floor` is a lower bound of the sequence numbers in the queue.
    pub(crate) fn store(
        &mut self,
        queue: QueueId,
        commit: Commit,
        floor: Sequence,
        batch: &mut Batch,
    ) {
        while let Some((_, &oldest)) = self.0.first_key_value()
            && (oldest.end <= floor || oldest.until_ms <= commit.at_ms)
        {
            self.0.remove(&oldest.first);
            batch.push(record(queue, oldest.first, None));
        }

        batch.push(record(
            queue,
            commit.first,
            Some(encode(&[commit.end, commit.at_ms, commit.until_ms])),
        ));
        self.0.insert(commit.first, commit);
    }

    /// Deletes the stored commits along with the queue.
    pub(crate) fn delete_all(&self, queue: QueueId, batch: &mut Batch) {
        for &first in self.0.keys() {
            batch.push(record(queue, first, None));
        }
    }
}
