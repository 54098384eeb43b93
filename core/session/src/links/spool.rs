//! Holds a body that cannot go to its queue's file as it arrives, because its length or its headers
//! come after it.
//!
//! A small body stays in memory. A large one moves to a temporary file, from which it is read once
//! it is complete.

use super::{Broker, LARGE_FROM_BYTES};
use bytes::Bytes;
use packhorse_content::stream::CHUNK_BYTES;
use packhorse_engine::error::Error;
use packhorse_engine::mail::LinkRef;
use packhorse_engine::storage::{Client, SpoolId};
use packhorse_model::ConnectionId;
use std::ops::Range;

#[derive(Debug, Default)]
enum Place {
    #[default]
    Memory,
    File(SpoolId),
    /// The body was refused. Further bytes add to its length, but are discarded.
    Refused(Box<Error>),
}

/// A body that is arriving. It must end with [`Spool::clear`], or with its connection.
#[derive(Debug, Default)]
pub struct Spool {
    place: Place,
    /// The part of the body that is not in the file.
    buffer: Vec<u8>,
    length: u64,
}

impl Spool {
    /// Returns the body's length so far, in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the number of bytes in memory.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the body if all of it is in memory.
    #[inline]
    pub fn in_memory(&self) -> Option<&[u8]> {
        matches!(self.place, Place::Memory).then_some(&self.buffer[..])
    }

    /// Adds bytes to the body. `origin` is the address of the connection. A full disk is reported
    /// by [`Spool::open_reader`].
    #[inline]
    pub fn append(&mut self, broker: &mut Broker<'_>, origin: LinkRef, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        if let Place::Refused(_) = self.place {
            return;
        }

        self.buffer.extend_from_slice(bytes);
        if self.length > LARGE_FROM_BYTES as u64 && self.buffer.len() as u64 >= CHUNK_BYTES {
            if let Place::Memory = self.place {
                broker.links.placement.pin(origin.connection);
                self.place = Place::File(broker.cx.storage.large().create_spool(origin));
            }
            self.flush(broker);
        }
    }

    fn flush(&mut self, broker: &mut Broker<'_>) {
        let Place::File(id) = self.place else { return };
        if !broker.cx.storage.can_store(self.buffer.len() as u64) {
            self.refuse(broker, Error::disk_full());
        } else if !self.buffer.is_empty() {
            broker
                .cx
                .storage
                .large()
                .append_to_spool(id, Bytes::copy_from_slice(&self.buffer));
            self.buffer.clear();
        }
    }

    /// Discards the body and all that follows. [`Spool::open_reader`] returns the error.
    pub fn refuse(&mut self, broker: &mut Broker<'_>, error: Error) {
        let length = self.length;
        self.clear(broker);
        self.length = length;
        self.place = Place::Refused(Box::new(error));
    }

    /// Returns a reader of the complete body, which remains valid after [`Spool::clear`].
    pub fn open_reader(&mut self, broker: &mut Broker<'_>) -> Result<SpoolReader, Error> {
        self.flush(broker);
        match &self.place {
            Place::Memory => Ok(SpoolReader::Memory(Bytes::copy_from_slice(&self.buffer))),
            Place::File(id) => {
                broker.cx.storage.large().add_spool_reader(*id);
                Ok(SpoolReader::File(*id))
            }
            Place::Refused(error) => Err(Error::clone(error)),
        }
    }

    /// Makes the spool ready for another body.
    #[inline]
    pub fn clear(&mut self, broker: &mut Broker<'_>) {
        if let Place::File(id) = std::mem::take(&mut self.place) {
            broker.cx.storage.large().drop_spool(id);
        }
        self.buffer.clear();
        self.length = 0;
    }

    /// Frees the buffer's spare capacity.
    pub fn shrink(&mut self) {
        self.buffer.shrink_to_fit();
    }
}

/// A complete body. It must end with [`SpoolReader::close`].
#[derive(Debug)]
pub enum SpoolReader {
    /// The body is in memory.
    Memory(Bytes),
    /// The body is in a file.
    File(SpoolId),
}

impl SpoolReader {
    /// Sends a range to the link as `ProducerSignal::SpoolRead`. That is always in a later turn, so
    /// that a long conversion does not hold up the shard.
    pub fn read(&self, broker: &mut Broker<'_>, link: LinkRef, range: Range<u64>) {
        let large = broker.cx.storage.large();
        match self {
            _ if range.is_empty() => large.defer(Client::Spool(link), Bytes::new()),
            SpoolReader::Memory(body) => large.defer(
                Client::Spool(link),
                body.slice(range.start as usize..range.end as usize),
            ),
            SpoolReader::File(id) => large.read_spool(link, *id, range),
        }
    }

    /// Releases the reader's hold on the file.
    pub fn close(self, broker: &mut Broker<'_>) {
        if let SpoolReader::File(id) = self {
            broker.cx.storage.large().remove_spool_reader(id);
        }
    }
}

impl Broker<'_> {
    /// Returns whether a connection must not be read until the store has written more of its
    /// spools.
    #[inline]
    pub(crate) fn is_spooling_behind(&mut self, connection: ConnectionId) -> bool {
        self.cx.storage.large().unwritten_spool_bytes(connection) > LARGE_FROM_BYTES as u64
    }

    /// Discards the incomplete bodies of a connection that has ended.
    pub(crate) fn drop_spools(&mut self, connection: ConnectionId) {
        self.cx.storage.large().drop_spools_of(connection);
    }
}
