//! The file systems that hold the members' data directories.

use super::fault::{Kind, Outage};
use super::files;
use crate::harness::topics::Stop;
use packhorse_test_support::{Volume, pause};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use std::fs::{self, File};
use std::panic::catch_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The image is sparse, so it takes only the space that is written.
pub(super) const VOLUME_BYTES: u64 = 1 << 30;
/// The members' `data.min_free_bytes` in a run with unequal space.
pub(super) const WATERMARK_BYTES: u64 = 6 << 20;
const PROBE_BYTES: u64 = 16 << 20;
/// How soon a filler takes the space that a member has freed.
const REFILL_INTERVAL: Duration = Duration::from_millis(50);
/// A ballast grows in steps of each size until one fails.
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
            _ if kind.has_unequal_space() => self == Disk::Small,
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

/// A file that takes space from a volume. Space that the member frees later stays free.
pub(super) struct Ballast {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Ballast {
    /// Returns once about `free_bytes` are left.
    pub(super) fn leave_free(volume: &Volume, free_bytes: u64) -> Result<Ballast, String> {
        let path = volume.path().join("ballast");
        let file = File::create(&path).map_err(|error| files::describe(&path, &error))?;

        let mut ballast = Ballast {
            path,
            file,
            bytes: 0,
        };
        ballast.grow(free_bytes);
        Ok(ballast)
    }

    /// Frees the space.
    pub(super) fn remove(self) -> Result<(), String> {
        fs::remove_file(&self.path).map_err(|error| files::describe(&self.path, &error))
    }

    fn grow(&mut self, free_bytes: u64) {
        for step in FILL_STEPS {
            while self.free_bytes() >= free_bytes + step
                && fallocate(&self.file, FallocateFlags::empty(), self.bytes, step).is_ok()
            {
                self.bytes += step;
            }
        }
    }

    fn free_bytes(&self) -> u64 {
        let statistics = fstatvfs(&self.file).expect("the volume is mounted");
        statistics.f_bavail * statistics.f_frsize
    }
}

/// A ballast that also takes the space that the member frees.
pub(super) struct Filler {
    stop: Stop,
    thread: JoinHandle<Ballast>,
}

impl Filler {
    /// Returns once about `free_bytes` are left.
    pub(super) fn start(volume: &Volume, free_bytes: u64) -> Result<Filler, String> {
        let mut ballast = Ballast::leave_free(volume, free_bytes)?;

        let stop = Stop::default();
        let is_stopped = Arc::clone(&stop.0);
        let thread = thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                ballast.grow(free_bytes);
                pause(REFILL_INTERVAL);
            }
            ballast
        });
        Ok(Filler { stop, thread })
    }

    /// Frees the space.
    pub(super) fn remove(self) -> Result<(), String> {
        drop(self.stop);
        let ballast = self.thread.join().map_err(|_| "the filler panicked")?;
        ballast.remove()
    }
}
