//! Decides when a second flush begins beside a running one, for a client that waits.
//!
//! On a fast disk, another flush costs more CPU time than the wait is worth. A network volume is
//! slow, but serves several flushes at once. There they are staggered: the second begins when the
//! first is half done, which halves the wait.

/// A flush that has taken this many times the usual time is starved or stalled.
const STALL_FACTOR: u64 = 4;
/// A disk is slow once [`SLOW_FLUSHES`] small flushes in a row have each taken this long.
const SLOW_US: u64 = 700;
const SLOW_FLUSHES: u32 = 32;
/// The time of a larger flush depends on the disk's bandwidth, which staggering does not add to.
const SMALL_BYTES: u64 = 128 << 10;
/// If overlapping makes flushes slower by this share, the disk serves them one after the other.
const SERIAL_PERCENT: u64 = 30;
/// Such a disk is tried again after this many flushes.
const RETRY_FLUSHES: u32 = 512;

/// A flush that has ended.
pub(super) struct Flush {
    pub(super) duration_us: u64,
    pub(super) bytes: u64,
    /// Another flush was running when it began.
    pub(super) is_overlapping: bool,
}

pub(super) struct OverlapPolicy {
    /// Moving averages of the time of all flushes, and of those that began alone.
    usual_us: u64,
    alone_us: u64,
    /// How many more slow flushes must follow before they are staggered.
    countdown: u32,
}

impl Default for OverlapPolicy {
    fn default() -> OverlapPolicy {
        OverlapPolicy {
            usual_us: 500,
            alone_us: 500,
            countdown: SLOW_FLUSHES,
        }
    }
}

impl OverlapPolicy {
    pub(super) fn is_staggering(&self) -> bool {
        self.countdown == 0
    }

    /// Returns how long a flush must have run before a second one begins.
    pub(super) fn delay_us(&self) -> u64 {
        if self.is_staggering() {
            self.usual_us.min(self.alone_us) / 2
        } else {
            self.usual_us * STALL_FACTOR
        }
    }

    pub(super) fn on_flushed(&mut self, flush: &Flush) {
        self.usual_us = average(self.usual_us, flush.duration_us);
        if !flush.is_overlapping {
            self.alone_us = average(self.alone_us, flush.duration_us);
        }

        let is_serial = self.usual_us * 100 > self.alone_us * (100 + SERIAL_PERCENT);
        if flush.duration_us < SLOW_US || flush.bytes > SMALL_BYTES {
            self.countdown = self.countdown.max(SLOW_FLUSHES);
        } else if self.is_staggering() && is_serial {
            self.countdown = RETRY_FLUSHES;
        } else {
            self.countdown = self.countdown.saturating_sub(1);
        }
    }
}

/// Adds a sample to a moving average. The sample is capped, so that one stall changes little.
fn average(average_us: u64, sample_us: u64) -> u64 {
    let cap_us = SLOW_US.max(2 * average_us);
    (average_us * 7 + sample_us.min(cap_us)) / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,000 flushes of a busy log are staggered on a disk with these times.
    fn staggered(bytes: u64, alone_us: u64, overlapping_us: u64) -> u32 {
        let mut policy = OverlapPolicy::default();
        let mut count = 0;

        for number in 1..=1000 {
            let is_overlapping = policy.is_staggering();
            let duration_us = if number % 100 == 0 {
                50_000
            } else if is_overlapping {
                overlapping_us
            } else {
                alone_us
            };

            policy.on_flushed(&Flush {
                duration_us,
                bytes,
                is_overlapping,
            });
            count += u32::from(is_overlapping);
        }
        count
    }

    #[test]
    fn a_slow_parallel_disk_is_staggered_despite_stalls() {
        assert_eq!(staggered(4096, 1000, 1050), 1000 - SLOW_FLUSHES);
    }

    #[test]
    fn a_fast_disk_and_large_blocks_are_not_staggered() {
        assert_eq!(staggered(4096, 150, 150), 0);
        assert_eq!(staggered(1 << 20, 4000, 4000), 0);
    }

    #[test]
    fn a_serial_disk_is_tried_only_briefly() {
        assert!((2..20).contains(&staggered(4096, 8000, 16_000)));
    }
}
