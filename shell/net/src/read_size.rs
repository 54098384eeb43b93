//! How many bytes one read of a connection may return.
//!
//! The shard handles a read without interruption, and its cost per byte depends on the frames: 64
//! KiB hold 64 messages of 1 KiB, or over 1,000 dispositions. The size therefore follows the time
//! that earlier reads took.

use std::time::Duration;

pub(crate) const MAX_READ_BYTES: usize = 64 << 10;
const MIN_READ_BYTES: usize = 8 << 10;
/// How long the handling of one read should take at most.
const READ_TIME: Duration = Duration::from_micros(500);

/// The most bytes that the next read may return. It starts at the minimum, because the cost of a
/// connection's first burst is unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadSize(usize);

impl ReadSize {
    pub(crate) fn new() -> ReadSize {
        ReadSize(MIN_READ_BYTES)
    }

    pub(crate) fn bytes(self) -> usize {
        self.0
    }

    /// Halves the size after a slow read, and doubles it after a fast one that used at least half
    /// of it.
    pub(crate) fn adapt(&mut self, read_bytes: usize, took: Duration) {
        if took > READ_TIME {
            self.0 = (self.0 / 2).max(MIN_READ_BYTES);
        } else if took < READ_TIME / 2 && read_bytes >= self.0 / 2 {
            self.0 = (self.0 * 2).min(MAX_READ_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_follows_the_cost_of_reads() {
        let mut size = ReadSize::new();
        let mut kib_after = |read_kib: usize, us| {
            size.adapt(read_kib << 10, Duration::from_micros(us));
            size.bytes() >> 10
        };
        assert_eq!(
            [(1, 5), (8, 300)].map(|(kib, us)| kib_after(kib, us)),
            [8, 8]
        );
        assert_eq!(
            [8, 16, 32, 64].map(|kib| kib_after(kib, 100)),
            [16, 32, 64, 64]
        );
        assert_eq!(
            [64, 32, 16, 8].map(|kib| kib_after(kib, 900)),
            [32, 16, 8, 8]
        );
    }
}
