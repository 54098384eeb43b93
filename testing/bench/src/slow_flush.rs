//! A slower disk for all brokers alike, and the check that a measurement was subject to it.

use crate::row::Row;
use crate::scenario::Case;
use packhorse_test_support::SlowFlush;
use std::path::Path;
use std::time::Duration;

/// A library that delays each flush by a fixed time.
#[derive(Debug)]
pub(crate) struct FlushDelay {
    pub(crate) library: SlowFlush,
    delay_us: u32,
}

impl FlushDelay {
    /// Compiles the library into `dir`.
    pub(crate) fn build(dir: &Path, delay_us: u32) -> Result<FlushDelay, String> {
        let library = SlowFlush::build(dir)?;
        library.set_delay(Duration::from_micros(delay_us.into()));
        Ok(FlushDelay { library, delay_us })
    }

    /// Makes a measurement void if its confirms cannot have waited for delayed flushes.
    pub(crate) fn judge(&self, row: &mut Row, case: &Case) {
        // One flush covers at most the messages in flight. The tolerance is needed because flushes
        // and messages are not counted at the same instant.
        let least_per_1000 = 0.9 * 1000.0 / f64::from(case.max_in_flight());
        if let Some(delayed) = row.get("delayed_flushes_per_1000")
            && delayed < least_per_1000
        {
            row.make_void(&format!(
                "only {delayed:.2} flushes per 1,000 messages were delayed, expected at least {least_per_1000:.2}"
            ));
        }

        if let Some(p50_us) = row.get("confirm_p50_us")
            && p50_us < f64::from(self.delay_us)
        {
            row.make_void("the median confirm was faster than a delayed flush");
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn too_few_delayed_flushes_or_too_fast_confirms_make_a_row_void() {
        let dir = tempfile::tempdir().unwrap();
        let slow_flush = FlushDelay::build(dir.path(), 700).unwrap();
        let case = &crate::scenario::cases(&["B3".into()]).unwrap()[0];
        let is_void = |delayed, p50_us| {
            let mut row = Row::new(1, case.name, "artemis");
            row.set("delayed_flushes_per_1000", delayed);
            row.set("confirm_p50_us", p50_us);
            slow_flush.judge(&mut row, case);
            row.void.is_some()
        };

        assert!(!is_void(1000.0 / 64.0, 1000.0));
        assert!(is_void(10.0, 1000.0));
        assert!(is_void(1000.0, 699.0));
    }
}
