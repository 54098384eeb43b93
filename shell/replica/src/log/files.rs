//! Appends records to the log's files, which are allocated in advance and reused in turn.

use super::frames::{Header, Location};
use super::record::{Record, State, index};
use super::recovery::{self, Found};
use crate::disk::{self, Disk, Name, PAGE_BYTES};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::Watermark;
use packhorse_consensus::types::{EntryId, random};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

const MIN_FILE_BYTES: u64 = 64 << 10;
const MAX_FILE_BYTES: u64 = 16 << 20;
const MIN_FILES: u64 = 16;
/// A flush into space that was written before is about twice as fast. So a small frame in a new file
/// takes this many zeros along.
const PRE_WRITE_BYTES: usize = 256 << 10;

/// The number and size of the files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) files: usize,
    pub(crate) file_bytes: u64,
}

impl Layout {
    pub(crate) fn of(capacity_bytes: u64) -> Layout {
        let file_bytes = (capacity_bytes / MIN_FILES).clamp(MIN_FILE_BYTES, MAX_FILE_BYTES);
        let file_bytes = file_bytes.next_multiple_of(PAGE_BYTES as u64);
        Layout {
            files: (capacity_bytes / file_bytes).max(MIN_FILES) as usize,
            file_bytes,
        }
    }

    /// Returns the number of used files from which the log is purged.
    pub(crate) fn purge_threshold(self) -> usize {
        (self.files * 3).div_ceil(4)
    }

    pub(crate) fn capacity_bytes(self) -> u64 {
        self.files as u64 * self.file_bytes
    }
}

/// A file that has entries which are not purged, or is the current one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsedFile {
    pub(super) slot: u32,
    /// The highest index of any entry in it.
    pub(crate) last_index: Option<u64>,
}

struct Current {
    header: Header,
    /// Where the next frame goes.
    end: usize,
    /// The end of the space that has been written before.
    written: usize,
}

pub(crate) struct LogFiles {
    disk: Arc<dyn Disk>,
    layout: Layout,
    /// The result of the records that are durable.
    state: State,
    /// Oldest first. The last one is current.
    used: VecDeque<UsedFile>,
    free: VecDeque<u32>,
    /// The slots that were written to before.
    written: Vec<u32>,
    next_slot: u32,
    last_epoch: u64,
    /// `None` if the next frame must begin a file.
    current: Option<Current>,
    watermark: Watermark,
    buffer: Vec<u8>,
}

/// What [`LogFiles::open`] has found.
pub(crate) struct Content {
    pub(crate) entries: VecDeque<(EntryId, Location)>,
    /// Flushed entries after the checkpoint were lost.
    pub(crate) has_lost_entries: bool,
    /// Damage has changed the state, which the next append stores.
    pub(crate) is_repaired: bool,
}

impl LogFiles {
    /// Reads the files, and allocates the missing ones as far as the disk has space. Damage to the
    /// entries up to `checkpoint` purges those. A log that may have lost anything else gets a new
    /// nonce, because it must not vote as before.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        layout: Layout,
        checkpoint: Option<EntryId>,
    ) -> io::Result<(LogFiles, Content)> {
        let mut slots = Vec::new();
        for name in disk.list()? {
            if let Name::Log(slot) = name {
                slots.push(slot);
            }
        }

        let Found {
            mut state,
            entries,
            used,
            current,
            last_epoch,
            written,
            is_damaged,
            has_lost_state,
            has_lost_entries,
            ..
        } = recovery::recover(&*disk, &slots, checkpoint)?;

        let watermark = current.map(|(header, end)| Watermark {
            epoch: header.epoch,
            offset: end as u64,
        });
        let mut current = current.map(|(header, end)| Current {
            header,
            end,
            written: end,
        });
        if is_damaged {
            // Begin a new file. Its first frame records the repair and the new nonce together, so a
            // crash cannot keep only one of them.
            current = None;
        }
        if (has_lost_state || has_lost_entries)
            && let Some(identity) = &mut state.identity
        {
            identity.replica.nonce = random()?;
        }

        let next_slot = slots.iter().max().map_or(0, |slot| slot + 1);
        slots.retain(|slot| used.iter().all(|file| file.slot != *slot));
        let mut files = LogFiles {
            disk,
            layout,
            state,
            used,
            free: slots.into(),
            written,
            next_slot,
            last_epoch,
            current,
            watermark: watermark.unwrap_or_default(),
            buffer: Vec::new(),
        };
        files.preallocate()?;

        let content = Content {
            entries,
            has_lost_entries,
            is_repaired: is_damaged,
        };
        Ok((files, content))
    }

    fn preallocate(&mut self) -> io::Result<()> {
        while self.used.len() + self.free.len() < self.layout.files {
            match self.add_file() {
                Err(error) if disk::is_full(&error) => break,
                result => result?,
            }
        }
        self.disk.sync_names()
    }

    fn add_file(&mut self) -> io::Result<()> {
        self.disk
            .allocate(Name::Log(self.next_slot), self.layout.file_bytes)?;
        self.free.push_back(self.next_slot);
        self.next_slot += 1;
        Ok(())
    }

    /// Makes an empty log continue where another has ended, so that it does not look rolled back.
    pub(crate) fn continue_after(&mut self, watermark: Watermark) {
        self.last_epoch = self.last_epoch.max(watermark.epoch);
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn watermark(&self) -> Watermark {
        self.watermark
    }

    pub(crate) fn layout(&self) -> Layout {
        self.layout
    }

    pub(crate) fn used(&self) -> &VecDeque<UsedFile> {
        &self.used
    }

    /// Writes and flushes one frame with at least the first of `records`. Returns the location of
    /// each that it has taken. After an error, the call can be repeated.
    pub(crate) fn append(&mut self, records: &[Record]) -> io::Result<Vec<Location>> {
        let file_bytes = self.layout.file_bytes as usize;
        let has_room = |current: &&Current| current.end + PAGE_BYTES <= file_bytes;
        let current = self.current.as_ref().filter(has_room);

        let locations = match current {
            Some(_) => self.continue_file(records)?,
            None => self.begin_file(records)?,
        };

        let file = self.used.back_mut().expect("a file is current");
        for record in &records[..locations.len()] {
            self.state.apply(record);
            if let Record::Entry(entry) = record {
                file.last_index = file.last_index.max(Some(entry.log_id.index));
            }
        }

        // A file is reused only after the purge of its entries is durable.
        while self.used.len() > 1 && self.used[0].last_index <= index(self.state.purged) {
            self.free
                .extend(self.used.pop_front().map(|file| file.slot));
        }
        Ok(locations)
    }

    fn continue_file(&mut self, records: &[Record]) -> io::Result<Vec<Location>> {
        let slot = self.used.back().expect("a file is current").slot;
        let Current { header, end, .. } = *self.current.as_ref().expect("it has room");

        self.buffer.clear();
        Header::begin_frame(&mut self.buffer);
        let locations = self.encode_records(records, slot, end, 0);
        if locations.is_empty() {
            return self.begin_file(records);
        }
        header.finish_frame(&mut self.buffer, 0);

        self.flush_buffer(slot)?;
        Ok(locations)
    }

    fn begin_file(&mut self, records: &[Record]) -> io::Result<Vec<Location>> {
        if self.free.is_empty() {
            self.add_file()?;
            self.disk.sync_names()?;
        }
        let slot = self.free[0];
        let header = Header::new(self.last_epoch + 1, random()?);

        self.buffer.clear();
        header.put_page(&mut self.buffer);
        Header::begin_frame(&mut self.buffer);
        Record::State(Box::new(self.state.clone())).encode(&mut self.buffer);
        // A record that is larger than a file makes the file grow.
        let locations = self.encode_records(records, slot, 0, 1);
        header.finish_frame(&mut self.buffer, PAGE_BYTES);

        let was_written = self.written.contains(&slot);
        self.current = Some(Current {
            header,
            end: 0,
            written: if was_written { usize::MAX } else { 0 },
        });
        self.flush_buffer(slot)
            .inspect_err(|_| self.current = None)?;

        if !was_written {
            self.written.push(slot);
        }
        self.last_epoch = header.epoch;
        self.free.pop_front();
        self.used.push_back(UsedFile {
            slot,
            last_index: None,
        });
        Ok(locations)
    }

    /// Adds the records that fit in the file to the buffer, which will be written at `offset`.
    fn encode_records(
        &mut self,
        records: &[Record],
        slot: u32,
        offset: usize,
        min_count: usize,
    ) -> Vec<Location> {
        let mut locations = Vec::new();
        for record in records {
            let start = self.buffer.len();
            record.encode(&mut self.buffer);

            let fits = (offset + self.buffer.len()) as u64 <= self.layout.file_bytes;
            if !fits && locations.len() >= min_count {
                self.buffer.truncate(start);
                break;
            }
            locations.push(Location::of(&self.buffer[start..], slot, offset + start));
        }
        locations
    }

    /// Writes the buffer at the end of the current file.
    fn flush_buffer(&mut self, slot: u32) -> io::Result<()> {
        let name = Name::Log(slot);
        let current = self.current.as_mut().expect("a file is current");
        let end = current.end + self.buffer.len();

        let mut zeros = 0;
        if end > current.written && self.buffer.len() < PRE_WRITE_BYTES / 8 {
            let room = (self.layout.file_bytes as usize).saturating_sub(end);
            zeros = PRE_WRITE_BYTES.min(room);
        }
        self.disk
            .write_pages(name, current.end as u64, &self.buffer, zeros)?;
        self.disk.sync(name)?;

        current.written = current.written.max(end + zeros);
        current.end = end;
        self.watermark = Watermark {
            epoch: current.header.epoch,
            offset: end as u64,
        };
        Ok(())
    }
}
