//! Reads the log's files at a start.

use super::files::UsedFile;
use super::frames::{End, Header, Location};
use super::record::{Record, State, index};
use crate::disk::{Disk, Name, PAGE_BYTES};
use bytes::Bytes;
use openraft::EntryPayload;
use packhorse_consensus::types::EntryId;
use std::collections::VecDeque;
use std::io;

/// A file is read in pieces of this size.
const READ_BYTES: u32 = 1 << 20;

/// What the files hold.
#[derive(Default)]
pub(super) struct Found {
    pub(super) state: State,
    pub(super) entries: VecDeque<(EntryId, Location)>,
    /// Oldest first.
    pub(super) used: VecDeque<UsedFile>,
    /// The header of the current file, and where its next frame goes.
    pub(super) current: Option<(Header, usize)>,
    pub(super) last_epoch: u64,
    /// The slots that have been written before.
    pub(super) written: Vec<u32>,
    /// Flushed records are lost. The entries are those before the loss.
    pub(super) is_damaged: bool,
}

/// The records of one file. Its entries lack their payloads.
struct Scanned {
    slot: u32,
    header: Header,
    records: Vec<(Record, Location)>,
    end: End,
}

impl Scanned {
    fn read(disk: &dyn Disk, slot: u32, header: Header) -> io::Result<Scanned> {
        let mut content = Vec::new();
        loop {
            let piece = disk.read(Name::Log(slot), content.len() as u64, READ_BYTES)?;
            content.extend_from_slice(&piece);
            if piece.len() < READ_BYTES as usize {
                break;
            }
        }

        let mut records = Vec::new();
        let end = header.scan(slot, &Bytes::from(content), |mut record, location| {
            if let Record::Entry(entry) = &mut record {
                entry.payload = EntryPayload::Blank;
            }
            records.push((record, location));
        })?;
        Ok(Scanned {
            slot,
            header,
            records,
            end,
        })
    }

    /// Returns the last entry before this file.
    fn predecessor(&self) -> Option<EntryId> {
        match self.records.first() {
            Some((Record::State(state), _)) => state.last,
            _ => None,
        }
    }
}

pub(super) fn recover(disk: &dyn Disk, slots: &[u32]) -> io::Result<Found> {
    let mut headers = Vec::new();
    for &slot in slots {
        headers.extend(Header::read(disk, slot)?.map(|header| (slot, header)));
    }
    headers.sort_by_key(|(_, header)| header.epoch);

    let mut found = Found {
        last_epoch: headers.last().map_or(0, |(_, header)| header.epoch),
        written: headers.iter().map(|(slot, _)| *slot).collect(),
        ..Found::default()
    };

    // The newest file has the state. Older ones are read back to the last purged entry.
    let mut files = Vec::new();
    for (slot, header) in headers.into_iter().rev() {
        let file = Scanned::read(disk, slot, header)?;
        if files.is_empty() {
            found.is_damaged |= file.end.is_damaged;
            for (record, _) in &file.records {
                found.state.apply(record);
            }
        }

        // Without a valid frame, the first write to the file was interrupted, or it is damaged.
        if file.end.offset == PAGE_BYTES {
            continue;
        }
        let has_all = index(file.predecessor()) <= index(found.state.purged);
        files.push(file);
        if has_all {
            break;
        }
    }

    if let Some(newest) = files.first() {
        // A killed process may have left its last frame unflushed.
        disk.sync(Name::Log(newest.slot))?;
        found.current = Some((newest.header, newest.end.offset));
    }
    for file in files.iter().rev() {
        found.collect_entries(file);
    }

    if !found.reaches(found.state.last) {
        found.is_damaged = true;
        found.state.last = found.last();
    }
    if index(found.state.committed) > index(found.state.last) {
        found.state.committed = found.state.last;
    }
    Ok(found)
}

impl Found {
    fn last(&self) -> Option<EntryId> {
        let last = self.entries.back().map(|(entry, _)| *entry);
        last.or(self.state.purged)
    }

    /// Returns whether the entries that were collected end with `last`, or all up to it are purged.
    fn reaches(&self, last: Option<EntryId>) -> bool {
        index(last) <= index(self.state.purged) || self.last() == last
    }

    fn truncate_after(&mut self, last: Option<u64>) {
        let count = self
            .entries
            .partition_point(|(entry, _)| Some(entry.index) <= last);
        self.entries.truncate(count);
    }

    /// Adds the entries of the next file, unless some before them are missing.
    fn collect_entries(&mut self, file: &Scanned) {
        let mut used = UsedFile {
            slot: file.slot,
            last_index: None,
        };

        self.truncate_after(index(file.predecessor()));
        if self.reaches(file.predecessor()) {
            for (record, location) in &file.records {
                match record {
                    Record::Entry(entry) if Some(entry.log_id.index) > index(self.state.purged) => {
                        self.entries.push_back((entry.log_id, *location));
                        used.last_index = used.last_index.max(Some(entry.log_id.index));
                    }
                    Record::Truncate(last) => self.truncate_after(index(*last)),
                    _ => {}
                }
            }
        }
        self.used.push_back(used);
    }
}
