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
    /// What was given up and not taken back.
    deficit_bytes: AtomicU64,
    /// When a write has last found the disk full. Held while the file changes.
    full_at: Mutex<Option<Instant>>,
    is_pausing: AtomicBool,
    is_exhausted: AtomicBool,
}

impl Reserve {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Reserve {
        Reserve {
            disk,
            target_bytes: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            deficit_bytes: AtomicU64::new(0),
            full_at: Mutex::default(),
            is_pausing: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
        }
    }

    /// Sets the size, and takes over the space that an earlier run has kept.
    pub(crate) fn start(&self, target_bytes: u64) {
        self.target_bytes.store(target_bytes, Ordering::Relaxed);
        let before = self.free_bytes();
        if self.disk.set_length(Name::Reserve, 0).is_ok() {
            let kept = self.free_bytes().saturating_sub(before);
            self.grow(kept.min(target_bytes));
        }
    }

    fn free_bytes(&self) -> u64 {
        self.disk.volume().map_or(0, |volume| volume.free_bytes)
    }

    pub(crate) fn target_bytes(&self) -> u64 {
        self.target_bytes.load(Ordering::Relaxed)
    }

    /// Returns how much of the free space is owed to the reserve.
    pub(crate) fn deficit_bytes(&self) -> u64 {
        self.deficit_bytes.load(Ordering::Relaxed)
    }

    /// Takes back what was given up, as far as that is free. Beyond that it grows only from the space
    /// above `watermark_bytes`, because the journal needs the rest to let consumers go on.
    pub(crate) fn refill(&self, watermark_bytes: u64) {
        let full_at = lock(&self.full_at);
        if full_at.is_some_and(|at| at.elapsed() < RECOVERY) {
            return;
        }

        let free_bytes = self.free_bytes();
        let owed = self
            .deficit_bytes()
            .min(free_bytes.saturating_sub(STEP_BYTES));
        let missing = self.target_bytes() - self.bytes.load(Ordering::Relaxed);
        let spare = free_bytes.saturating_sub(watermark_bytes + watermark_bytes / 2);
        self.grow(owed.max(spare).min(missing));
    }

    fn grow(&self, growth: u64) {
        let bytes = self.bytes.load(Ordering::Relaxed) + growth;
        if growth > 0 && self.disk.allocate(Name::Reserve, bytes).is_ok() {
            self.bytes.store(bytes, Ordering::Relaxed);
            let deficit = self.deficit_bytes().saturating_sub(growth);
            self.deficit_bytes.store(deficit, Ordering::Relaxed);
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
            self.deficit_bytes
                .fetch_add(bytes - rest, Ordering::Relaxed);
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
