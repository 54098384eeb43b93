//! Power loss for a real process: a file system that tracks what was synced, and loses the rest when the power is cut.
//!
//! The page cache survives `kill -9`, so a kill cannot reveal a missing flush. A [`Layer`] is a FUSE file system that
//! is mounted below a data directory. The kernel's page cache works on top of it as it does on a disk, while the layer
//! distinguishes synced data from data that was only written. A power cut has three steps:
//!
//! 1. [`Layer::freeze`] stops all requests from taking effect or being answered.
//! 2. The caller kills the process.
//! 3. [`Layer::cut`] draws from a seed which unsynced data survives, and mounts the result.
//!
//! Writes and syncs can also be made to fail, with both of the ways in which systems treat the pages of a failed sync.
//!
//! File contents are kept in memory. The layer must not depend on what the files are or who uses them.

mod content;
mod death;
mod fate;
mod fuse;
mod serve;
#[cfg(test)]
mod tests;
mod tree;

pub use death::{FailedFlush, PowerCut};
pub use fate::Cuts;

use crate::Random;
use fate::Drawn;
use fuse::Mount;
use serve::{Shared, State};
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// One write in this many is delayed by [`Options::stall`].
const STALL_ONE_IN: u64 = 32;

/// The timing and capacity of a layer.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Minimum duration of a sync.
    pub sync: Duration,
    /// Minimum duration of one write in 32. This makes flushes overlap: the kernel blocks other writers while a file is
    /// being synced, but after a write it hands the file's lock to a thread that has waited for 4 ms.
    pub stall: Duration,
    /// Total capacity of all files. A request that exceeds it fails with `ENOSPC`.
    pub bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            sync: Duration::from_micros(300),
            stall: Duration::from_millis(10),
            bytes: 4 << 30,
        }
    }
}

/// A kind of request at which the power may be cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A write.
    Write,
    /// A sync of a file or directory.
    Sync,
    /// The creation, renaming or removal of a file.
    Name,
    /// A write to a file that has unsynced writes from another thread, so that two flushes overlap. Only with
    /// [`Side::After`].
    Overlap,
}

/// Whether the power is cut before or after a request takes effect. The request is never answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The request has no effect.
    Before,
    /// The request takes effect.
    After,
}

/// A kind of request that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faulty {
    /// Syncs of files.
    Sync,
    /// Syncs of directories.
    SyncFolder,
    /// Creations, renames and removals. A failed one changes nothing.
    Name,
    /// Writes. A failed one writes nothing.
    Write,
}

/// What happens to the unsynced pages when a sync fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pages {
    /// The pages stay dirty, so a later sync can make them durable.
    Dirty,
    /// The pages are marked clean, and the page cache shows them until it evicts them. Only some have reached the
    /// medium, and the others never will.
    Dropped,
}

/// Selects requests that fail with `EIO`.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The kind of request.
    pub op: Faulty,
    /// Matches the files and directories whose path below the mount contains this text; empty matches all. A creation
    /// or removal has the path of its directory, and a rename that of its source directory.
    pub path: String,
    /// Number of matching requests that succeed first.
    pub after: u64,
    /// Number of matching requests that then fail. Later ones succeed.
    pub times: u64,
    /// The effect of a failed sync on its pages.
    pub pages: Pages,
}

/// The I/O that a layer has served since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Number of writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Number of syncs of files and directories.
    pub syncs: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Traffic) {
        self.writes += other.writes;
        self.bytes += other.bytes;
        self.syncs += other.syncs;
    }
}

/// A mounted file system that can lose unsynced data. Dropping it unmounts it and discards its contents.
pub struct Layer {
    at: PathBuf,
    shared: Arc<Shared>,
    /// `None` only in the middle of a cut.
    mount: Option<Mount>,
}

impl Layer {
    /// Mounts an empty layer on the directory `at`, which is created if necessary.
    ///
    /// # Errors
    /// The reason why it cannot be mounted, worded to follow a colon.
    pub fn mount(at: &Path, options: Options) -> Result<Layer, String> {
        let state = State {
            tree: tree::Tree::new(),
            mounted: false,
            frozen: false,
            at: None,
            faults: Vec::new(),
            failed: None,
            traffic: Traffic::default(),
            listings: Default::default(),
            next_listing: 0,
            random: Random::new(1),
        };

        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            options,
        });
        std::fs::create_dir_all(at).map_err(|error| format!("{}: {error}", at.display()))?;

        let mount = Some(Mount::new(at, &shared)?);
        Ok(Layer {
            at: at.into(),
            shared,
            mount,
        })
    }

    /// Checks that a layer can be mounted, by mounting one.
    ///
    /// # Errors
    /// The reason why it cannot be mounted.
    pub fn probe() -> Result<(), String> {
        let at = std::env::temp_dir().join(format!("packhorse-power-{}", std::process::id()));
        let tried = Layer::mount(&at, Options::default()).map(drop);
        // At worst, this leaves an empty directory behind.
        let _ = std::fs::remove_dir(&at);
        tried
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Cuts the power now: no further request takes effect or is answered. Callers stay blocked until [`Layer::cut`].
    pub fn freeze(&self) {
        self.shared.lock().frozen = true;
    }

    /// Freezes the layer at a request of kind `moment`, after letting `more` of them pass. Returns false, without
    /// freezing, if that request does not arrive within `timeout`.
    pub fn freeze_at(&self, moment: Moment, side: Side, more: u32, timeout: Duration) -> bool {
        let mut state = self.shared.lock();
        state.at = Some((moment, side, more));
        let until = Instant::now() + timeout;
        while !state.frozen {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                state.at = None;
                return false;
            }
            state = self
                .shared
                .changed
                .wait_timeout(state, left)
                .expect("no thread panics under this lock")
                .0;
        }
        true
    }

    /// Freezes the layer if necessary, aborts all pending requests, draws which unsynced data survives, and mounts the
    /// result. Send `SIGKILL` to the processes that use the layer first, or they will see errors. They can be reaped
    /// afterwards.
    ///
    /// # Panics
    /// If the layer cannot be mounted again.
    pub fn cut(&mut self, random: &mut Random) -> Cuts {
        self.cut_as(Drawn::new(random))
    }

    /// Like [`Layer::cut`], but all unsynced data is lost.
    pub fn lose(&mut self) -> Cuts {
        self.cut_as(Drawn::nothing(&mut Random::new(0)))
    }

    fn cut_as(&mut self, mut drawn: Drawn<'_>) -> Cuts {
        self.freeze();
        self.mount = None;
        let mut state = self.shared.lock();

        // Resolve the names first, because a file whose name is lost disappears with its contents.
        let names = state.tree.cut(|bound| drawn.below(bound));
        for content in state.tree.files_mut() {
            drawn.effects.overlaps += u64::from(content.overlaps());
            content.cut(&mut drawn);
        }

        let effects = drawn.end(names);
        state.frozen = false;
        state.at = None;
        state.listings.clear();
        drop(state);
        self.mount = Some(
            Mount::new(&self.at, &self.shared)
                .unwrap_or_else(|why| panic!("after a power cut: {why}")),
        );
        effects
    }

    /// Adds a fault. Earlier faults stay in effect.
    pub fn fail(&self, fault: Fault) {
        self.shared.lock().faults.push(fault);
    }

    /// Removes all faults, and resets the failure count.
    pub fn heal(&self) {
        let mut state = self.shared.lock();
        state.faults.clear();
        state.failed = None;
    }

    /// Waits until a fault has triggered. Returns the time of the first failure, or `None` after `timeout`.
    pub fn until_failed(&self, timeout: Duration) -> Option<Instant> {
        let state = self.shared.lock();
        let waited = self
            .shared
            .changed
            .wait_timeout_while(state, timeout, |state| state.failed.is_none());
        waited
            .expect("no thread panics under this lock")
            .0
            .failed
            .map(|(since, _)| since)
    }

    /// Returns the number of requests that have failed since the layer was created or last healed.
    pub fn failures(&self) -> u64 {
        self.shared.lock().failed.map_or(0, |(_, times)| times)
    }

    /// Returns the I/O served so far.
    pub fn traffic(&self) -> Traffic {
        self.shared.lock().traffic
    }

    /// Returns what a cut could undo now: the numbers of writes, of their bytes, and of directory changes.
    pub fn unsynced(&self) -> (usize, usize, usize) {
        let state = self.shared.lock();

        let mut writes = 0;
        let mut bytes = 0;
        for file in state.tree.files() {
            let (file_writes, file_bytes) = file.unsynced();
            writes += file_writes;
            bytes += file_bytes;
        }
        (writes, bytes, state.tree.unsynced())
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        self.freeze();
    }
}
