//! A slower disk for all brokers alike: builds the library `slow-flush/preload.c`, which delays
//! their flushes, and checks that a measurement was subject to it.

use crate::row::Row;
use crate::scenario::Case;
use crate::system::text;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The argument of `packhorse serve` without which its flushes could bypass the C library.
pub(crate) const SERVE_ARGUMENT: &str = "--set=data.io=threads";

/// The compiled library.
#[derive(Debug)]
pub(crate) struct SlowFlush {
    library: PathBuf,
    /// The file in which all processes that load the library count their delayed flushes.
    counter: PathBuf,
    delay_us: u32,
}

impl SlowFlush {
    /// Compiles the library into `dir`.
    pub(crate) fn build(dir: &Path, delay_us: u32) -> Result<SlowFlush, String> {
        let counter = dir.join("delayed-flushes");
        fs::write(&counter, 0u64.to_ne_bytes())
            .map_err(|error| format!("{}: {error}", counter.display()))?;

        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/slow-flush/preload.c");
        let library = dir.join("slow-flush.so");
        text(
            Command::new("cc")
                .arg(format!("-DDELAY_US={delay_us}"))
                .arg(format!("-DCOUNTER_FILE=\"{}\"", counter.display()))
                .args(["-O2", "-shared", "-fPIC", source, "-ldl", "-o"])
                .arg(&library),
        )?;

        Ok(SlowFlush {
            library,
            counter,
            delay_us,
        })
    }

    /// Returns the environment variable that makes a process load the library.
    pub(crate) fn variable(&self) -> (&'static str, String) {
        ("LD_PRELOAD", self.library.display().to_string())
    }

    /// Returns how many flushes were delayed so far.
    pub(crate) fn count(&self) -> Result<u64, String> {
        let path = self.counter.display();
        let bytes = fs::read(&self.counter).map_err(|error| format!("{path}: {error}"))?;
        let count = bytes.first_chunk().ok_or(format!("{path} is truncated"))?;
        Ok(u64::from_ne_bytes(*count))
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
    fn the_flushes_of_another_process_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let slow_flush = SlowFlush::build(dir.path(), 1).unwrap();

        for (conversion, total) in [("notrunc", 0), ("fsync", 1), ("fdatasync", 2)] {
            let mut dd = Command::new("dd");
            dd.current_dir(&dir).envs([slow_flush.variable()]);
            dd.args(["if=/dev/zero", "of=file", "count=1", "status=none"]);
            text(dd.arg(format!("conv={conversion}"))).unwrap();

            assert_eq!(slow_flush.count(), Ok(total), "{conversion}");
        }
    }

    #[test]
    fn too_few_delayed_flushes_or_too_fast_confirms_make_a_row_void() {
        let slow_flush = SlowFlush {
            library: PathBuf::new(),
            counter: PathBuf::new(),
            delay_us: 700,
        };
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
