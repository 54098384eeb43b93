//! Seeded random numbers (splitmix64). Each concern derives its own generator from the run's seed, so that its draws do
//! not affect the others.

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub struct Draw(u64);

impl Draw {
    /// Returns the generator for one concern.
    pub fn new(seed: u64, concern: u64) -> Draw {
        let mut draw = Draw(
            seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ concern.wrapping_mul(0xd6e8_feb8_6659_fd93),
        );
        draw.number();
        draw
    }

    /// Returns a random `u64`.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `low..=high`.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.number() % (high - low + 1)
    }

    /// Returns an index in `0..count`.
    pub fn below(&mut self, count: usize) -> usize {
        (self.number() % count as u64) as usize
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.number() % 100 < percent
    }
}
