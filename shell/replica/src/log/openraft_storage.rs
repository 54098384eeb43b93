//! The log as openraft uses it.

use super::{Log, Record};
use crate::lock;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use packhorse_consensus::types::{Entry, EntryId, Types, Vote};
use std::io;
use std::ops::RangeBounds;

/// The entries of one message to a follower end with the one that takes them to this size.
const BATCH_BYTES: u64 = 128 << 10;

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.read(range, u64::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, BATCH_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.with(|state| state.vote))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(self.with(|state| LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        }))
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.terms.send_replace(vote.leader_id.term);
        self.write(vec![Record::Vote(*vote)]).await
    }

    /// Waits for no flush: a member that loses this record learns it from the next leader.
    async fn save_committed(&mut self, committed: Option<EntryId>) -> io::Result<()> {
        self.note(&Record::Committed(committed));
        lock(&self.0.inner).is_commit_withheld = false;
        Ok(())
    }

    /// Raft applies the entries up to this one before it starts. A member that may lack the space for
    /// that must start nevertheless, because only the leader can tell it which files are obsolete.
    async fn read_committed(&mut self) -> io::Result<Option<EntryId>> {
        let volume = self.0.disk.volume();
        if volume.is_some_and(|volume| volume.free_bytes < self.layout().capacity_bytes()) {
            lock(&self.0.inner).is_commit_withheld = true;
            return Ok(None);
        }
        Ok(self.with(|state| state.committed))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let records = entries.into_iter().map(Record::Entry);
        self.submit(records, Box::new(move || callback.io_completed(Ok(()))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<EntryId>) -> io::Result<()> {
        self.write(vec![Record::Truncate(last)]).await
    }

    async fn purge(&mut self, last: EntryId) -> io::Result<()> {
        self.submit([Record::Purge(last)], Box::new(|| {}));
        Ok(())
    }
}
