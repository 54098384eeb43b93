//! A disk in memory, whose power can be cut at any operation.

use super::{Disk, Name};
use crate::lock;
use crate::tests::Random;
use bytes::Bytes;
use packhorse_journal::Volume;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

const SECTOR_BYTES: usize = 512;

#[derive(Default)]
pub(crate) struct SimulatedDisk(Mutex<State>);

#[derive(Default)]
struct State {
    files: BTreeMap<Name, Vec<u8>>,
    /// The content of each file at its last sync.
    synced: BTreeMap<Name, Vec<u8>>,
    durable_names: BTreeSet<Name>,
    changes: u64,
    /// The number of changes after which every further one fails.
    limit: Option<u64>,
    /// A write beyond this total length finds the disk full.
    capacity_bytes: Option<usize>,
}

impl SimulatedDisk {
    pub(crate) fn failing_after(changes: u64) -> Arc<SimulatedDisk> {
        let disk = SimulatedDisk::default();
        lock(&disk.0).limit = Some(changes);
        Arc::new(disk)
    }

    /// Returns the disk as it is after a power cut. Each sector, length and name that was not synced
    /// is old or new.
    pub(crate) fn cut_power(&self, seed: u64) -> Arc<SimulatedDisk> {
        let state = lock(&self.0);
        let mut random = Random(seed);
        let mut files = BTreeMap::new();

        let names = BTreeSet::from_iter(state.files.keys().chain(&state.durable_names));
        for name in names {
            let is_certain = state.files.contains_key(name) && state.durable_names.contains(name);
            if !is_certain && random.below(2) == 0 {
                continue;
            }

            let old = state.synced.get(name).cloned().unwrap_or_default();
            let new = state.files.get(name).unwrap_or(&old);
            files.insert(*name, mix(&old, new, &mut random));
        }

        Arc::new(SimulatedDisk(Mutex::new(State {
            durable_names: files.keys().copied().collect(),
            synced: files.clone(),
            files,
            ..State::default()
        })))
    }

    pub(crate) fn leave_free(&self, bytes: usize) {
        let mut state = lock(&self.0);
        state.capacity_bytes = Some(state.used_bytes() + bytes);
    }

    pub(crate) fn flip_bit(&self, name: Name, offset: usize) {
        let mut state = lock(&self.0);
        state.files.get_mut(&name).unwrap()[offset] ^= 1;
        state.synced.get_mut(&name).unwrap()[offset] ^= 1;
    }

    fn begin_change(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = lock(&self.0);
        if state.limit == Some(state.changes) {
            return Err(io::Error::other("the power is cut"));
        }
        state.changes += 1;
        Ok(state)
    }
}

fn mix(old: &[u8], new: &[u8], random: &mut Random) -> Vec<u8> {
    // Out of four sectors, this many have reached the disk.
    let share = random.below(5);
    let length = if random.below(4) < share {
        new.len()
    } else {
        old.len()
    };

    let mut content = old.to_vec();
    content.resize(length, 0);
    for (sector, written) in content
        .chunks_mut(SECTOR_BYTES)
        .zip(new.chunks(SECTOR_BYTES))
    {
        if random.below(4) < share {
            let count = sector.len().min(written.len());
            sector[..count].copy_from_slice(&written[..count]);
        }
    }
    content
}

impl State {
    fn used_bytes(&self) -> usize {
        self.files.values().map(Vec::len).sum()
    }

    fn free_bytes(&self) -> Option<usize> {
        Some(self.capacity_bytes?.saturating_sub(self.used_bytes()))
    }

    fn file(&mut self, name: Name) -> io::Result<&mut Vec<u8>> {
        self.files.get_mut(&name).ok_or(ErrorKind::NotFound.into())
    }
}

fn extend_to(file: &mut Vec<u8>, length: usize) {
    file.extend_from_slice(&vec![0; length.saturating_sub(file.len())]);
}

impl Disk for SimulatedDisk {
    fn list(&self) -> io::Result<Vec<Name>> {
        Ok(lock(&self.0).files.keys().copied().collect())
    }

    fn allocate(&self, name: Name, length: u64) -> io::Result<()> {
        let mut state = self.begin_change()?;
        extend_to(state.files.entry(name).or_default(), length as usize);
        Ok(())
    }

    fn read(&self, name: Name, offset: u64, length: u32) -> io::Result<Bytes> {
        let mut state = lock(&self.0);
        let rest = state.file(name)?.get(offset as usize..).unwrap_or_default();
        Ok(Bytes::copy_from_slice(
            &rest[..rest.len().min(length as usize)],
        ))
    }

    fn write(&self, name: Name, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.begin_change()?;
        let free_bytes = state.free_bytes();
        let file = state.file(name)?;
        let range = offset as usize..offset as usize + bytes.len();
        if free_bytes.is_some_and(|free| range.end > file.len() + free) {
            return Err(ErrorKind::StorageFull.into());
        }
        extend_to(file, range.end);
        file[range].copy_from_slice(bytes);
        Ok(())
    }

    fn set_length(&self, name: Name, length: u64) -> io::Result<()> {
        let mut state = self.begin_change()?;
        let file = state.file(name)?;
        file.truncate(length as usize);
        extend_to(file, length as usize);
        Ok(())
    }

    fn sync(&self, name: Name) -> io::Result<()> {
        let mut state = self.begin_change()?;
        let content = state.file(name)?.clone();
        state.synced.insert(name, content);
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.durable_names = state.files.keys().copied().collect();
        Ok(())
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        self.begin_change()?.files.remove(&name);
        Ok(())
    }

    fn volume(&self) -> Option<Volume> {
        let state = lock(&self.0);
        Some(Volume {
            total_bytes: state.capacity_bytes? as u64,
            free_bytes: state.free_bytes()? as u64,
        })
    }
}
