//! A slow disk: builds `testing/bench/slow-flush/preload.c`, which delays the flushes of the
//! processes that load it. It needs a C compiler.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The positions of the fields of `struct shared` in `preload.c`.
const DELAY_OFFSET: u64 = 0;
const COUNT_OFFSET: u64 = 8;
const SHARED_BYTES: u64 = 16;

/// The compiled library. It delays nothing until [`SlowFlush::set_delay`].
#[derive(Debug)]
pub struct SlowFlush {
    library: PathBuf,
    /// The file that all processes with the library map.
    shared: File,
}

impl SlowFlush {
    /// The argument of `packhorse serve` without which its flushes could bypass the C library.
    pub const SERVE_ARGUMENT: &str = "--set=data.io=threads";

    /// Compiles the library into `dir`.
    pub fn build(dir: &Path) -> Result<SlowFlush, String> {
        SlowFlush::compile(dir, &[])
    }

    /// Compiles a library for PostgreSQL that delays its commits. It leaves `fsync` alone, which a
    /// recovery calls for each of a thousand files.
    pub fn build_for_postgres(dir: &Path) -> Result<SlowFlush, String> {
        SlowFlush::compile(dir, &["-DSKIP_FSYNC"])
    }

    fn compile(dir: &Path, flags: &[&str]) -> Result<SlowFlush, String> {
        let failed = |error| format!("cannot build slow-flush.so in {}: {error}", dir.display());
        let dir = std::path::absolute(dir).map_err(failed)?;
        let shared_path = dir.join("slow-flush.shared");
        let shared = create_shared(&shared_path).map_err(failed)?;

        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/slow-flush/preload.c");
        let library = dir.join("slow-flush.so");
        let output = Command::new("cc")
            .arg(format!("-DSHARED_FILE=\"{}\"", shared_path.display()))
            .args(flags)
            .args(["-O2", "-shared", "-fPIC", source, "-ldl", "-o"])
            .arg(&library)
            .output()
            .map_err(failed)?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(failed(io::Error::other(errors)));
        }

        Ok(SlowFlush { library, shared })
    }

    /// Returns the environment variable that makes a process load the library.
    pub fn variable(&self) -> (&'static str, String) {
        ("LD_PRELOAD", self.library.display().to_string())
    }

    /// Sets what is added to each flush, also in the processes that are running.
    pub fn set_delay(&self, delay: Duration) {
        let delay_us = delay.as_micros() as u64;
        self.shared
            .write_all_at(&delay_us.to_ne_bytes(), DELAY_OFFSET)
            .expect("the file is writable");
    }

    /// Returns how many flushes were delayed so far.
    pub fn count(&self) -> u64 {
        let mut count = [0; 8];
        self.shared
            .read_exact_at(&mut count, COUNT_OFFSET)
            .expect("the file is complete");
        u64::from_ne_bytes(count)
    }
}

fn create_shared(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)?;
    file.set_len(SHARED_BYTES)?;

    // PostgreSQL runs as another user.
    file.set_permissions(PermissionsExt::from_mode(0o666))?;
    Ok(file)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn the_flushes_of_another_process_are_delayed_and_counted() {
        let dir = tempfile::tempdir().unwrap();
        let slow_flush = SlowFlush::build(dir.path()).unwrap();
        let delay = Duration::from_millis(50);
        slow_flush.set_delay(delay);

        let start = Instant::now();
        for (conversion, total) in [("notrunc", 0), ("fsync", 1), ("fdatasync", 2)] {
            let mut dd = Command::new("dd");
            dd.current_dir(&dir).envs([slow_flush.variable()]);
            dd.args(["if=/dev/zero", "of=file", "count=1", "status=none"]);
            dd.arg(format!("conv={conversion}"));

            assert!(dd.status().unwrap().success());
            assert_eq!(slow_flush.count(), total, "{conversion}");
        }
        assert!(start.elapsed() >= 2 * delay);
    }
}
