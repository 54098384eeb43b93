//! The file systems that hold the members' data directories.

use super::fault::{Kind, Outage};
use super::files;
use crate::harness::topics::Stop;
use packhorse_test_support::{Volume, pause};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The image is sparse, so it takes only the space that is written.
pub(super) const VOLUME_BYTES: u64 = 1 << 30;
const PROBE_BYTES: u64 = 16 << 20;
/// How soon a filler takes the space that a member has freed.
const REFILL_INTERVAL: Duration = Duration::from_millis(50);
/// A filler grows in steps of each size until one fails.
const FILL_STEPS: [u64; 3] = [64 << 20, 1 << 20, 4 << 10];

/// The kind of file system that all members of a run have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    /// That of the run's directory.
    Plain,
    /// A [`Layer`](crate::power::Layer).
    LosesPower,
    /// A [`Volume`].
    Small,
}

impl Disk {
    pub(super) fn allows(self, kind: Kind) -> bool {
        match kind {
            Kind::Outage(Outage::PowerCut) => self == Disk::LosesPower,
            Kind::Outage(Outage::FullDisk) => self == Disk::Small,
            // A later power cut could undo a part of what the harness has done to the files.
            _ if kind.takes_data() => self != Disk::LosesPower,
            _ => true,
        }
    }
}

/// Returns whether the volumes for full disks can be mounted, by mounting one.
pub fn can_mount_volumes() -> bool {
    let dir = std::env::temp_dir().join(format!("packhorse-volume-{}", std::process::id()));
    if fs::create_dir_all(&dir).is_err() {
        return false;
    }

    let is_mounted = catch_unwind(|| drop(Volume::mount(&dir, PROBE_BYTES))).is_ok();
    // At worst, this leaves an empty image behind.
    let _ = fs::remove_dir_all(&dir);
    is_mounted
}

/// A file that keeps a volume full, although the member deletes files.
pub(super) struct Filler {
    path: PathBuf,
    stop: Stop,
    thread: JoinHandle<()>,
}

impl Filler {
    /// Returns once the file system of `dir` is full.
    pub(super) fn start(dir: &Path) -> Result<Filler, String> {
        let path = dir.join("filler");
        let file = File::create(&path).map_err(|error| files::describe(&path, &error))?;
        let mut length = fill(&file, 0);

        let stop = Stop::default();
        let is_stopped = Arc::clone(&stop.0);
        let thread = thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                length = fill(&file, length);
                pause(REFILL_INTERVAL);
            }
        });
        Ok(Filler { path, stop, thread })
    }

    /// Frees the space.
    pub(super) fn remove(self) -> Result<(), String> {
        drop(self.stop);
        self.thread.join().map_err(|_| "the filler panicked")?;
        fs::remove_file(&self.path).map_err(|error| files::describe(&self.path, &error))
    }
}

/// Extends a file from `length` for as long as there is space. Returns its new length.
fn fill(file: &File, mut length: u64) -> u64 {
    for step in FILL_STEPS {
        while fallocate(file, FallocateFlags::empty(), length, step).is_ok() {
            length += step;
        }
    }
    length
}
