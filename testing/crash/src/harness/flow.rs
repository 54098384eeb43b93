//! Progress counters that the client processes publish during a run, in a small file with one slot per client.
//!
//! The coordinator reads them to time its kills and to see whether a command has been carried out. The final results
//! come from the histories instead.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Size of a slot: four little-endian u64 values.
const SLOT_BYTES: usize = 32;

/// The stage that a client has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The client runs its workload.
    #[default]
    Working,
    /// The client has closed its links, after the command `hold`.
    Held,
    /// The client accepts every message, after the command `finish`.
    Finishing,
}

impl Stage {
    fn of(number: u64) -> Stage {
        match number {
            1 => Stage::Held,
            2 => Stage::Finishing,
            _ => Stage::Working,
        }
    }
}

/// The counters that one client publishes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Confirmed sends or acknowledgements.
    pub(super) done: u64,
    /// Unconfirmed sends, unsettled deliveries, or a manager's in-doubt branches.
    pub(super) open: u64,
    /// The client's stage.
    pub(super) stage: Stage,
}

/// A client's slot in the file.
#[derive(Debug)]
pub(super) struct Slot {
    file: File,
    offset: u64,
    shown: Option<Progress>,
}

impl Slot {
    /// Opens the slot with this index in an existing file.
    pub(super) fn open(path: &Path, number: u32) -> io::Result<Slot> {
        let file = File::options().write(true).open(path)?;
        Ok(Slot {
            file,
            offset: u64::from(number) * SLOT_BYTES as u64,
            shown: None,
        })
    }

    /// Writes the counters to the slot, if they have changed.
    pub(super) fn publish(&mut self, progress: Progress) -> io::Result<()> {
        if self.shown == Some(progress) {
            return Ok(());
        }
        self.shown = Some(progress);
        let numbers = [progress.done, progress.open, progress.stage as u64, 0];
        let mut bytes = [0; SLOT_BYTES];
        for (at, number) in bytes.chunks_exact_mut(8).zip(numbers) {
            at.copy_from_slice(&number.to_le_bytes());
        }
        self.file.write_all_at(&bytes, self.offset)
    }
}

/// A reader for all slots.
#[derive(Debug)]
pub(super) struct Board {
    file: File,
    slots: usize,
}

impl Board {
    /// Creates the file with zeroed slots.
    pub(super) fn make(path: &Path, slots: usize) -> io::Result<Board> {
        let file = File::options()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(path)?;
        file.set_len((slots * SLOT_BYTES) as u64)?;
        Ok(Board { file, slots })
    }

    /// Opens an existing file for another reader.
    pub(super) fn open(path: &Path, slots: usize) -> io::Result<Board> {
        Ok(Board {
            file: File::open(path)?,
            slots,
        })
    }

    /// Returns the current counters of all clients, by index.
    pub(super) fn read(&self) -> io::Result<Vec<Progress>> {
        let mut bytes = vec![0; self.slots * SLOT_BYTES];
        self.file.read_exact_at(&mut bytes, 0)?;
        let number = |at: &[u8]| u64::from_le_bytes(at[..8].try_into().expect("eight bytes"));
        let slots = bytes.chunks_exact(SLOT_BYTES);
        Ok(slots
            .map(|at| Progress {
                done: number(at),
                open: number(&at[8..]),
                stage: Stage::of(number(&at[16..])),
            })
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_its_own_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flow");
        let board = Board::make(&path, 3).unwrap();
        let progress = Progress {
            done: 5,
            open: 7,
            stage: Stage::Held,
        };
        Slot::open(&path, 1).unwrap().publish(progress).unwrap();
        assert_eq!(
            board.read().unwrap(),
            [Progress::default(), progress, Progress::default()]
        );
    }
}
