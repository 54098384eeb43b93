//! What a power cut leaves of the simulated disk.

use super::{CrashMode, File, NameOp, SimDisk, Unsynced, put};
use crate::bytes_io::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

impl SimDisk {
    /// Returns the disk as it is after a crash. No operation is running and, after a power cut,
    /// nothing is unsynced.
    #[must_use]
    pub fn crash(&self, mode: CrashMode, seed: u64) -> SimDisk {
        let mut rng = Rng::new(seed);
        if mode == CrashMode::Kill {
            return SimDisk {
                rng: Rng::new(rng.next()),
                crash_at: None,
                crash_on: None,
                crashed: false,
                running: BTreeMap::new(),
                faults: Vec::new(),
                injected_faults: self.injected_faults.lasting(),
                slow: 1,
                ..self.clone()
            };
        }

        // Decide which unsynced directory changes survive, and then what each file still holds.
        let mut names = self.synced_names.clone();
        for (_, op) in &self.name_ops {
            let kept = mode != CrashMode::Lose && rng.next().is_multiple_of(2);
            // A rename cannot survive if the creation of its file was lost.
            let possible = match op {
                NameOp::Rename(_, file) => names.values().any(|named| named == file),
                NameOp::Create(..) | NameOp::Unlink(_) => true,
            };
            if kept && possible {
                op.apply(&mut names);
            }
        }

        let mut after = SimDisk::new(rng.next());
        after.now_us = self.now_us;
        after.next_file = self.next_file;
        after.free_bytes = self.free_bytes;
        after.volume = self.volume;
        after.injected_faults = self.injected_faults.lasting();
        for file in names.values() {
            let before = &self.files[file];
            let data = match mode {
                CrashMode::Torn(grain) => Arc::new(torn(before, grain, &mut rng)),
                CrashMode::Kill | CrashMode::Lose => before.synced.clone(),
            };
            after.files.insert(
                *file,
                File {
                    synced: data.clone(),
                    data,
                    ..File::default()
                },
            );
        }
        after.synced_names = names.clone();
        after.names = names;
        after
    }
}

/// Returns a file's content after a power cut. Each unsynced write is lost, kept, or kept in random
/// pieces of `grain` bytes.
fn torn(file: &File, grain: usize, rng: &mut Rng) -> Vec<u8> {
    let mut data = file.synced.to_vec();
    // The file's new size may be durable without its data.
    if rng.next().is_multiple_of(2) {
        data.resize(file.data.len().max(data.len()), 0);
    }

    for Unsynced { offset, bytes, .. } in &file.unsynced {
        let fate = rng.next() % 4;
        let mut at = 0;
        while at < bytes.len() {
            // Pieces are aligned to the device's boundaries, not to the start of the write.
            let place = offset + at;
            let n = (grain - place % grain).min(bytes.len() - at);
            let kept = match fate {
                0 => false,
                1 => true,
                _ => rng.next().is_multiple_of(2),
            };
            if kept {
                put(&mut data, place, &bytes[at..at + n]);
            }
            at += n;
        }
    }
    data
}
