//! Disk space that a member keeps for the entries that are on their way when its disk fills up.
//!
//! The leader checks the followers' space before it proposes a change, but another program can take
//! that space meanwhile. A committed change cannot be refused, and the acknowledgements that would
//! free space wait behind it.

use crate::disk::{Disk, Name};
use crate::lock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The reserve is given up in steps, because the other program may take whatever is free.
const STEP_BYTES: u64 = 256 << 10;
/// After this time without a failed write, the disk no longer counts as full.
const RECOVERY: Duration = Duration::from_secs(2);

pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    target_bytes: AtomicU64,
    bytes: AtomicU64,
    /// When a write has last found the disk full. Held while the file changes.
    full_at: Mutex<Option<Instant>>,
    is_pausing: AtomicBool,
    is_exhausted: AtomicBool,
}

impl Reserve {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Reserve {
        Reserve {
            disk,
            target_bytes: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            full_at: Mutex::default(),
            is_pausing: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
        }
    }

    /// Sets the size, and takes as much of it as is free.
    pub(crate) fn start(&self, target_bytes: u64) {
        self.target_bytes.store(target_bytes, Ordering::Relaxed);
        // A missing file has no space to give back.
        let _ = self.disk.set_length(Name::Reserve, 0);
        self.refill();
    }

    pub(crate) fn target_bytes(&self) -> u64 {
        self.target_bytes.load(Ordering::Relaxed)
    }

    /// Returns how much of the free space is owed to the reserve.
    pub(crate) fn deficit_bytes(&self) -> u64 {
        self.target_bytes()
            .saturating_sub(self.bytes.load(Ordering::Relaxed))
    }

    /// Takes back what was given up, as far as that is free.
    pub(crate) fn refill(&self) {
        let full_at = lock(&self.full_at);
        if full_at.is_some_and(|at| at.elapsed() < RECOVERY) {
            return;
        }

        let free_bytes = self.disk.volume().map_or(0, |volume| volume.free_bytes);
        let growth = self
            .deficit_bytes()
            .min(free_bytes.saturating_sub(STEP_BYTES));
        let bytes = self.bytes.load(Ordering::Relaxed) + growth;
        if growth > 0 && self.disk.allocate(Name::Reserve, bytes).is_ok() {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Frees a step after a write has found the disk full. Returns false if nothing is left.
    ///
    /// The first step waits for `pause`, which lets the leader learn of the full disk.
    pub(crate) fn release(&self, pause: impl FnOnce()) -> bool {
        let mut full_at = lock(&self.full_at);
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes > 0 && full_at.is_none_or(|at| at.elapsed() >= RECOVERY) {
            self.is_pausing.store(true, Ordering::Relaxed);
            pause();
            self.is_pausing.store(false, Ordering::Relaxed);
        }
        *full_at = Some(Instant::now());

        let rest = bytes.saturating_sub(STEP_BYTES);
        let has_freed = bytes > 0 && self.disk.set_length(Name::Reserve, rest).is_ok();
        if has_freed {
            self.bytes.store(rest, Ordering::Relaxed);
        }
        self.is_exhausted.store(!has_freed, Ordering::Relaxed);
        has_freed
    }

    /// Returns whether the member must take no entries, because the leader may not know yet that the
    /// disk is full.
    pub(crate) fn is_pausing(&self) -> bool {
        self.is_pausing.load(Ordering::Relaxed)
    }

    /// Returns whether a write has failed without any reserve since the last call.
    pub(crate) fn take_exhaustion(&self) -> bool {
        self.is_exhausted.swap(false, Ordering::Relaxed)
    }
}
