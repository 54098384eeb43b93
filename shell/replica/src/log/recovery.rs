//! Reads the log's files at a start.

use super::files::UsedFile;
use super::frames::{Header, Item, Location};
use super::record::{Record, State, index};
use crate::disk::{Disk, Name};
use bytes::Bytes;
use openraft::LogIdOptionExt;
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
    /// The state differs from what the files say, because of damage.
    pub(super) is_damaged: bool,
    /// The damage may have hit the latest vote.
    pub(super) has_lost_state: bool,
    /// Flushed entries after the checkpoint are lost. The entries are those before the loss.
    pub(super) has_lost_entries: bool,
    /// Damaged frames have come since the last entry that was collected.
    follows_damage: bool,
}

/// The content of one file.
struct Scanned {
    slot: u32,
    header: Header,
    items: Vec<Item>,
    /// Where the last valid frame ends.
    end: usize,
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

        let (items, end) = header.scan(slot, &Bytes::from(content))?;
        Ok(Scanned {
            slot,
            header,
            items,
            end,
        })
    }

    /// Returns the state before this file, unless its first frame is damaged.
    fn initial_state(&self) -> Option<&State> {
        match self.items.first()? {
            Item::Record(Record::State(state), _) => Some(state),
            _ => None,
        }
    }
}

/// `checkpoint` is the last entry that the mirror has stored.
pub(super) fn recover(
    disk: &dyn Disk,
    slots: &[u32],
    checkpoint: Option<EntryId>,
) -> io::Result<Found> {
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
    let mut files = VecDeque::new();
    let mut has_state = false;
    for (slot, header) in headers.into_iter().rev() {
        // Without a valid frame, the first write to the file was interrupted, or it is damaged.
        let file = Scanned::read(disk, slot, header)?;
        if file.items.is_empty() {
            continue;
        }

        let predecessor = file.initial_state().map(|state| state.last);
        files.push_front(file);
        if !has_state {
            found.read_state(&files);
            has_state = predecessor.is_some();
        }
        if predecessor.is_some_and(|last| index(last) <= index(found.state.purged)) {
            break;
        }
    }

    if let Some(newest) = files.back() {
        // A killed process may have left its last frame unflushed.
        disk.sync(Name::Log(newest.slot))?;
        found.current = Some((newest.header, newest.end));
    }

    found.collect_entries(&files);
    found.is_damaged = found.has_lost_state || found.has_lost_entries;
    if found.has_lost_entries
        && let Some(checkpoint) = checkpoint.filter(|entry| Some(*entry) > found.state.purged)
    {
        found.state.apply(&Record::Purge(checkpoint));
        found.collect_entries(&files);
    }

    if found.has_lost_entries {
        found.state.last = found.last();
    }
    if index(found.state.committed) > index(found.state.last) {
        found.state.committed = found.state.last;
    }
    Ok(found)
}

impl Found {
    fn read_state(&mut self, files: &VecDeque<Scanned>) {
        self.state = State::default();
        for item in files.iter().flat_map(|file| &file.items) {
            match item {
                Item::Record(record, _) => self.state.apply(record),
                Item::Damage => self.has_lost_state = true,
            }
        }
    }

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

    /// Collects the entries that are not purged, up to the first one that is missing.
    fn collect_entries(&mut self, files: &VecDeque<Scanned>) {
        self.entries.clear();
        self.used.clear();
        self.has_lost_entries = false;
        self.follows_damage = false;

        for file in files {
            let mut used = UsedFile {
                slot: file.slot,
                last_index: None,
            };
            for item in &file.items {
                self.collect(item);
                if let Item::Record(Record::Entry(entry), _) = item {
                    used.last_index = used.last_index.max(Some(entry.log_id.index));
                }
            }
            self.used.push_back(used);
        }

        self.has_lost_entries |= !self.reaches(self.state.last);
    }

    /// After damage, entries count as lost until a record shows that none is missing.
    fn collect(&mut self, item: &Item) {
        let Item::Record(record, location) = item else {
            self.has_lost_entries = true;
            self.follows_damage = true;
            return;
        };

        match record {
            Record::State(state) => {
                self.truncate_after(index(state.last));
                self.has_lost_entries = !self.reaches(state.last);
                self.follows_damage = self.has_lost_entries;
            }
            Record::Entry(entry) => self.collect_entry(entry.log_id, *location),
            Record::Truncate(last) => self.truncate_after(index(*last)),
            Record::Committed(last) if self.follows_damage => {
                self.has_lost_entries = !self.reaches(*last)
            }
            _ => {}
        }
    }

    fn collect_entry(&mut self, entry: EntryId, location: Location) {
        let first_index = self.state.purged.next_index();
        if entry.index <= first_index {
            self.entries.clear();
            self.has_lost_entries = false;
            self.follows_damage = false;
        }
        if entry.index < first_index {
            return;
        }

        // Damaged frames may have replaced the last entries with those of a later leader.
        let last = self.last();
        let leader = last.map(|last| last.leader_id);
        let has_fitting_leader = if self.follows_damage {
            leader == Some(entry.leader_id)
        } else {
            leader <= Some(entry.leader_id)
        };

        self.has_lost_entries = entry.index != last.next_index() || !has_fitting_leader;
        self.follows_damage = self.has_lost_entries;
        if !self.has_lost_entries {
            self.entries.push_back((entry, location));
        }
    }
}
