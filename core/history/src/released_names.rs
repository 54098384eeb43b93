//! The names that earlier releases have for items of this crate.

use crate::ClusterOracle;

impl ClusterOracle {
    /// See [`Self::begin_quiet_period`].
    #[deprecated(note = "use `begin_quiet_period`")]
    pub fn begin_calm(&mut self, now: u64, limit: u64) {
        self.begin_quiet_period(now, limit);
    }

    /// See [`Self::end_quiet_period`].
    #[deprecated(note = "use `end_quiet_period`")]
    pub fn end_calm(&mut self, now: u64) {
        self.end_quiet_period(now);
    }
}
