//! *Spools*: temporary files that hold a large body in the form in which a client has sent it. They
//! are never synced, and no queue entry refers to them.

use super::large::{Client, LargeBodies};
use crate::mail::LinkRef;
use bytes::Bytes;
use packhorse_model::{ConnectionId, LargeId, SortedMap};
use packhorse_store::LoadLarge;
use std::ops::{Range, RangeInclusive};

/// Identifies the file of a spool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpoolId {
    connection: ConnectionId,
    file: LargeId,
}

fn all_of(connection: ConnectionId) -> RangeInclusive<SpoolId> {
    SpoolId {
        connection,
        file: LargeId(0),
    }..=SpoolId {
        connection,
        file: LargeId(u64::MAX),
    }
}

#[derive(Debug, Default)]
struct SpoolFile {
    submitted: u64,
    written: u64,
    /// The connection no longer needs the file. The file is removed once it has no readers either.
    is_dropped: bool,
    readers: u32,
    /// Reads that are held back until all submitted bytes are written. The store could otherwise
    /// run a read before an earlier write.
    waiting_reads: Vec<LoadLarge>,
}

#[derive(Debug, Default)]
pub(super) struct Spools(SortedMap<SpoolId, SpoolFile>);

impl Spools {
    fn get(&mut self, id: SpoolId) -> &mut SpoolFile {
        self.0
            .get_mut(&id)
            .expect("a spool is kept while it is in use")
    }
}

impl LargeBodies {
    /// Creates a spool. `origin` is woken whenever a part of it has been written.
    pub fn create_spool(&mut self, origin: LinkRef) -> SpoolId {
        let id = SpoolId {
            connection: origin.connection,
            file: self.create(Client::Spool(origin)),
        };
        self.spools.0.insert(id, SpoolFile::default());
        id
    }

    pub fn append_to_spool(&mut self, id: SpoolId, bytes: Bytes) {
        self.spools.get(id).submitted += bytes.len() as u64;
        self.append(id.file, bytes);
    }

    /// Returns how many bytes of a connection's spools still wait for the store.
    #[inline]
    pub fn unwritten_spool_bytes(&self, connection: ConnectionId) -> u64 {
        self.spools
            .0
            .range(all_of(connection))
            .map(|(_, spool)| spool.submitted - spool.written)
            .sum()
    }

    pub(super) fn on_spool_written(
        &mut self,
        connection: ConnectionId,
        file: LargeId,
        written: u64,
    ) {
        let spool = self.spools.get(SpoolId { connection, file });
        spool.written = written;
        if spool.written == spool.submitted {
            self.reads.append(&mut spool.waiting_reads);
        }
    }

    pub fn add_spool_reader(&mut self, id: SpoolId) {
        self.spools.get(id).readers += 1;
    }

    /// Reads a range, which arrives as `ProducerSignal::SpoolRead`.
    pub fn read_spool(&mut self, reader: LinkRef, id: SpoolId, range: Range<u64>) {
        let read = self.register_read(
            Client::Spool(reader),
            id.file,
            range.start,
            (range.end - range.start) as u32,
        );
        let spool = self.spools.get(id);
        if spool.written == spool.submitted {
            self.reads.push(read);
        } else {
            spool.waiting_reads.push(read);
        }
    }

    pub fn remove_spool_reader(&mut self, id: SpoolId) {
        self.spools.get(id).readers -= 1;
        self.remove_spool_if_unused(id);
    }

    /// Ends the connection's use of a spool.
    pub fn drop_spool(&mut self, id: SpoolId) {
        self.spools.get(id).is_dropped = true;
        self.remove_spool_if_unused(id);
    }

    /// Drops the spools of a connection that has ended.
    pub fn drop_spools_of(&mut self, connection: ConnectionId) {
        let ids: Vec<SpoolId> = self
            .spools
            .0
            .range(all_of(connection))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.drop_spool(id);
        }
    }

    fn remove_spool_if_unused(&mut self, id: SpoolId) {
        let spool = self.spools.get(id);
        if !spool.is_dropped || spool.readers > 0 {
            return;
        }

        for read in std::mem::take(&mut spool.waiting_reads) {
            self.readers.remove(&read.token);
        }
        self.spools.0.remove(&id);
        self.abort(id.file);
    }
}
